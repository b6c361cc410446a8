-- The result of a `why` query. It prints as a summary, indented evidence, and suggestions:
--
--     waiting for bob to acknowledge ann#6, sent 1.0 s ago
--       bob is paused and processes no packets or timers
--     Try: sim:resume "bob"
--
-- The evidence is ordered by rank: faults, then likely causes, then the other observations. Apart
-- from that, the lists of an answer keep their insertion order. They contain no duplicates.

local escape = require "neap.base.escape"

--- A diagnosis returned by `why`. `tostring` formats it. The wording of the texts may change
--- between releases, so programs should test `stuck`, `cause` and `responsible`.
---@class neap.Answer
---@field summary string one-line summary
---@field stuck boolean False if nothing is held up. A lossy link, or a handler that fails or is
---  busy, then still shows in `cause`.
---@field cause? string The first fault that was found, if any: "paused", "killed", "restarted",
---  "cut", "loss", "fault rule", "network", "encryption", "no handler", "slow callback",
---  "handler error", "held by layer", "layer error", "state transfer", "incompatible member",
---  "purged", "diverged" or "no response".
---@field responsible string[] names of the members that are responsible
---@field evidence string[] observations that support the summary, with the causes first
---@field try string[] suggested commands or actions
local Answer = {}
Answer.__index = Answer

local MAX_PRINTED_EVIDENCE = 24 -- Lines of evidence printed per diagnosis: about one screen.
local FAULT, LIKELY_CAUSE, OBSERVATION = 1, 2, 3

local ranks_of = setmetatable({}, { __mode = "k" }) -- By answer, the rank of each of its lines.

--- Creates a diagnosis (the result of a `why` query) that reports a problem.
---@param format? string the summary, formatted with `...`; the caller sets it later if omitted
---@return neap.Answer answer
function Answer.problem(format, ...)
  local answer = setmetatable({ summary = format and format:format(...), stuck = true,
    evidence = {}, responsible = {}, try = {} }, Answer)
  ranks_of[answer] = {}
  return answer
end

--- Creates a diagnosis (the result of a `why` query) that reports no problem.
---@param format? string as for Answer.problem
---@return neap.Answer answer
function Answer.ok(format, ...)
  local answer = Answer.problem(format, ...)
  answer.stuck = false
  return answer
end

local function add_unique(list, text)
  for _, other in ipairs(list) do
    if other == text then return end
  end
  list[#list + 1] = text
end

-- Inserts a line after the others of its rank. A line that is repeated keeps its best rank.
local function add_evidence(answer, text, rank)
  local ranks, evidence = ranks_of[answer], answer.evidence
  rank = rank or OBSERVATION
  if ranks[text] and ranks[text] <= rank then return end
  ranks[text] = rank
  if text == answer.summary then return end
  local position = #evidence + 1
  for index = #evidence, 1, -1 do
    if evidence[index] == text then
      table.remove(evidence, index)
      position = index
    elseif ranks[evidence[index]] > rank then
      position = index
    end
  end
  table.insert(evidence, position, text)
end

--- Adds a line of supporting evidence to the diagnosis. Returns self.
---@param format string formatted with `...`
function Answer:add(format, ...)
  add_evidence(self, format:format(...))
  return self
end

--- Names a member as a cause of the diagnosed problem. Returns self.
---@param name string
function Answer:blame(name)
  add_unique(self.responsible, name)
  return self
end

--- Adds a suggested remedy, which is printed after "Try:". Returns self.
---@param format string formatted with `...`
function Answer:suggest(format, ...)
  add_unique(self.try, format:format(...))
  return self
end

--- Adds findings (observations about a member) and their suggested remedies to this answer.
--- Returns self.
---@param findings Finding[] see member.lua
function Answer:add_findings(findings)
  for _, finding in ipairs(findings) do
    self.cause = self.cause or finding.cause
    add_evidence(self, finding.text, finding.is_likely and LIKELY_CAUSE or finding.cause and FAULT)
    if finding.try then add_unique(self.try, finding.try) end
  end
  return self
end

--- Adds another diagnosis as a cause of this one; its summary becomes evidence. Returns self.
---@param other neap.Answer|nil
function Answer:include(other)
  if not other then return self end
  self.cause = self.cause or other.cause
  local ranks = ranks_of[other]
  add_evidence(self, other.summary, ranks[other.summary])
  for _, text in ipairs(other.evidence) do add_evidence(self, text, ranks[text]) end
  for _, field in ipairs { "responsible", "try" } do
    for _, text in ipairs(other[field]) do add_unique(self[field], text) end
  end
  return self
end

--- Merges several diagnoses into one. The first provides the summary line; the summaries of the
--- others are listed as evidence.
---@param answers neap.Answer[]
---@return neap.Answer merged has no summary if the list is empty
function Answer.merge(answers)
  local merged = Answer.problem()
  merged.summary = answers[1] and answers[1].summary
  for _, answer in ipairs(answers) do merged:include(answer) end
  return merged
end

function Answer:__tostring()
  local lines, omitted = { self.summary }, #self.evidence - MAX_PRINTED_EVIDENCE
  for index = 1, math.min(#self.evidence, MAX_PRINTED_EVIDENCE) do
    lines[#lines + 1] = "  " .. self.evidence[index]
  end
  if omitted > 0 then
    lines[#lines + 1] = ("  ... and %d more in the answer's `evidence` field"):format(omitted)
  end
  for index, line in ipairs(self.try) do
    lines[#lines + 1] = (index == 1 and "Try: " or "     ") .. line
  end
  -- Member names and message bodies come from the network.
  return escape.lines(table.concat(lines, "\n"))
end

return Answer
