-- The result of a `why` query. It prints as a summary, indented evidence, and suggestions:
--
--     waiting for bob to acknowledge ann#6, sent 1.0 s ago
--       bob is paused and processes no packets or timers
--     Try: sim:resume "bob"
--
-- The evidence is ordered by rank: faults, likely causes, the other observations, and the past.
-- Within a rank, the lines that have an age are newest first. Apart from that, the lists of an
-- answer keep their insertion order. They contain no duplicates.

local escape = require "neap.base.escape"
local format_text = require "neap.base.format"

--- A diagnosis returned by `why`. `tostring` formats it. The wording of the texts may change
--- between releases, so programs should test `stuck`, `cause` and `responsible`.
---@class neap.Answer
---@field summary string one-line summary
---@field stuck boolean False if nothing is held up. A lossy link, or a handler that fails or is
---  busy, then still shows in `cause`.
---@field cause? string The first fault that was found, if any: "paused", "killed", "restarted",
---  "cut", "loss", "fault rule", "network", "encryption", "no handler", "slow callback",
---  "handler error", "held by layer", "layer error", "state transfer", "incompatible member",
---  "purged", "diverged", "failed call" or "no response".
---@field responsible string[] names of the members that are responsible
---@field evidence string[] observations that support the summary, with the causes first
---@field try string[] suggested commands or actions
local Answer = {}
Answer.__index = Answer

local MAX_PRINTED_EVIDENCE = 24 -- Lines of evidence printed per diagnosis: about one screen.
local FAULT, LIKELY_CAUSE, OBSERVATION, PAST = 1, 2, 3, 4
local SAME_EVENT_NS = 5e9 -- A fault that begins this soon after a stall's cause may be its result.
local UNKNOWN_AGE_NS = 300e9 -- For a fault that release 0.4 reports, which it does for this long.

-- By answer, a note for each of its lines: its `rank`, and the `age`, `member` and `cause` of its
-- Finding. The note of the line that has set the answer's cause is also at the key CAUSE.
local notes_of = setmetatable({}, { __mode = "k" })
local CAUSE, PLAIN = {}, { rank = OBSERVATION }

--- Creates a diagnosis (the result of a `why` query) that reports a problem.
---@param format? string the summary, formatted with `...`; the caller sets it later if omitted
---@return neap.Answer answer
function Answer.problem(format, ...)
  local answer = setmetatable({ summary = format and format:format(...), stuck = true,
    evidence = {}, responsible = {}, try = {} }, Answer)
  notes_of[answer] = {}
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

local function precedes(a, b)
  if a.rank ~= b.rank then return a.rank < b.rank end
  return a.age and b.age and a.age < b.age
end

-- Inserts a line in its place. A line that is repeated keeps its best rank.
local function add_evidence(answer, text, note)
  local notes, evidence = notes_of[answer], answer.evidence
  note = note or PLAIN
  if notes[text] and notes[text].rank <= note.rank then return end
  notes[text] = note
  if text == answer.summary then return end
  local position = #evidence + 1
  for index = #evidence, 1, -1 do
    if evidence[index] == text then
      table.remove(evidence, index)
      position = index
    elseif precedes(note, notes[evidence[index]]) then
      position = index
    end
  end
  table.insert(evidence, position, text)
end

local function rank_of(finding)
  if finding.is_healed or finding.is_change then return PAST end
  if finding.cause and not finding.is_likely then return FAULT end
  return (finding.is_likely or finding.age) and LIKELY_CAUSE or OBSERVATION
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
    local note = { rank = rank_of(finding), age = finding.age, member = finding.member,
      cause = finding.cause }
    if note.cause and not self.cause then self.cause, notes_of[self][CAUSE] = note.cause, note end
    add_evidence(self, (finding.is_healed and "healed: " or "") .. finding.text, note)
    if finding.try then add_unique(self.try, finding.try) end
  end
  return self
end

--- Adds another diagnosis as a cause of this one; its summary becomes evidence. Returns self.
---@param other neap.Answer|nil
function Answer:include(other)
  if not other then return self end
  local notes = notes_of[other]
  if not self.cause then self.cause, notes_of[self][CAUSE] = other.cause, notes[CAUSE] end
  add_evidence(self, other.summary, notes[other.summary])
  for _, text in ipairs(other.evidence) do add_evidence(self, text, notes[text]) end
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

--- Returns for how many ns the answer's cause has lasted, or 0 if that is unknown.
---@private
function Answer:cause_age() return (notes_of[self][CAUSE] or PLAIN).age or 0 end

--- Makes the newest fault that has not healed the summary. Returns self.
---@private
---@param stall_age? number if the summary is a stall, the age of its cause
function Answer:lead_with_newest(stall_age)
  local notes, lead, newest = notes_of[self], self.summary, math.huge
  local lines, has_fault = { lead, unpack(self.evidence) }, {}
  for _, line in ipairs(lines) do
    local note = notes[line] or PLAIN
    if note.member and note.rank < PAST and note.cause ~= "failed call" then
      has_fault[note.member] = true
    end
  end
  if stall_age then newest = stall_age - SAME_EVENT_NS end
  for _, line in ipairs(lines) do
    local note = notes[line] or PLAIN
    local is_symptom = note.cause == "failed call" and (stall_age or has_fault[note.member])
    local age = note.age or not stall_age and note.cause and UNKNOWN_AGE_NS
    if age and age < newest and note.rank < PAST and not is_symptom then
      lead, newest = line, age
    end
  end
  if lead == self.summary then return self end
  local former, note = self.summary, notes[self.summary]
  for index = #self.evidence, 1, -1 do
    if self.evidence[index] == lead then table.remove(self.evidence, index) end
  end
  self.summary, self.cause, notes[former] = lead, notes[lead].cause or self.cause, nil
  add_evidence(self, former, stall_age and { rank = FAULT } or note)
  return self
end

-- The REPL calls this for a terminal, with its number of columns.
function Answer:__wrap(columns)
  return (tostring(self):gsub("[^\n]+", function(line)
    return format_text.wrap(line, columns, (line:match "^ +" or "  ") .. "  ")
  end))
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
