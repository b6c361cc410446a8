-- answer: what a question comes to.  As text:
--
--     waits for bob: has not acknowledged ann#6 for 1.0 s; ...        sentence
--       bob is paused: its packets and timers wait                    evidence, a line each
--     Try: sim:resume "bob"                                           what may help
--
-- For scripts: answer.sentence, .evidence, .who (names of those who hold it back), .try, and
-- .stuck, false when nothing is.

local Answer = {}
local meta = { __index = Answer } -- Apart: who has an answer cannot change all others.

local SHOWN = 24 -- lines of evidence that are printed

function Answer.new(sentence, stuck)
  return setmetatable({ sentence = sentence, stuck = stuck ~= false, evidence = {}, who = {},
    try = {} }, meta)
end

local function add_once(list, text)
  for _, other in ipairs(list) do
    if other == text then return end
  end
  list[#list + 1] = text
end

function Answer:add(format, ...)
  add_once(self.evidence, select("#", ...) > 0 and format:format(...) or format)
  return self
end

function Answer:held_by(name)
  add_once(self.who, name)
  return self
end

function Answer:attempt(text)
  if text then add_once(self.try, text) end
  return self
end

-- What was found out about somebody: { text =, try = }.
function Answer:found(findings)
  for _, finding in ipairs(findings) do
    self:add("%s", finding.text)
    self:attempt(finding.try)
  end
  return self
end

function meta:__tostring()
  local lines = { self.sentence }
  for index = 1, math.min(#self.evidence, SHOWN) do
    lines[#lines + 1] = "  " .. self.evidence[index]
  end
  if #self.evidence > SHOWN then
    lines[#lines + 1] = ("  ... and %d more, in its evidence"):format(#self.evidence - SHOWN)
  end
  for index, line in ipairs(self.try) do
    lines[#lines + 1] = (index == 1 and "Try: " or "     ") .. line
  end
  return table.concat(lines, "\n")
end

return Answer
