-- Collects the members' samples of metrics for the report of a live group, in which
-- report/recent_samples.js draws them.
--
-- Each member reduces its own samples to at most MAX_INTERVALS values per measure. Times are sent
-- as ages, so the members' clocks need not agree. An answer is untrusted input.

local effect = require "neap.channel.effect"
local measures = require "neap.runtime.measures"
local reconfig = require "neap.channel.reconfig"
local shape = require "neap.base.shape"

local samples = {}

-- With these limits, an answer fits into a message of a stack without fragmentation.
local MAX_INTERVALS, MAX_CHANGES, MAX_TEXT_BYTES = 200, 32, 240
local NO_VALUE = -1
local MIN_INTERVAL = 100e6 -- In ns. Rates over a shorter time are mostly noise.

--- Answers the request for a member's samples.
---@param channel neap.Channel
---@return table answer `span` is the age of the first sample, `ends` has that of each interval's
---  end, and `series` the values in the intervals for each of measures.SAMPLED, or -1 for none.
---  `views` has the ages of the latest changes of view.
function samples.answer(channel)
  local taken = effect.samples(channel)
  local first, now = taken[1], taken[#taken].time
  local answer = { span = now - first.time, ends = {}, series = {}, changes = {}, views = {} }
  local length = math.max(answer.span / MAX_INTERVALS, MIN_INTERVAL)
  for index in ipairs(measures.SAMPLED) do answer.series[index] = {} end
  for _, sample in ipairs(taken) do
    if sample.time - first.time >= length then
      table.insert(answer.ends, now - sample.time)
      local totals = measures.increase(first, sample)
      for index, measure in ipairs(measures.SAMPLED) do
        local value = measures.applies(measure, taken[#taken]) and measures.value(measure, totals)
        table.insert(answer.series[index], value or NO_VALUE)
      end
      first = sample
    end
  end
  for index = #taken, 2, -1 do
    local is_view = taken[index].view_changes ~= taken[index - 1].view_changes
    if is_view and #answer.views < MAX_CHANGES then
      table.insert(answer.views, now - taken[index].time)
    end
  end
  local journal = channel.stack:journal()
  for index = math.max(1, #journal - MAX_CHANGES + 1), #journal do
    local entry = journal[index]
    if now - entry.time <= answer.span then
      table.insert(answer.changes, { age = now - entry.time, epoch = entry.epoch,
        text = reconfig.format_entry(entry):sub(1, MAX_TEXT_BYTES) })
    end
  end
  return answer
end

local VALUES = shape.cut_list(shape.range(-2 ^ 63, 2 ^ 63), MAX_INTERVALS)
local CHANGE = shape.record { age = shape.time, epoch = shape.optional(shape.time),
  text = shape.text }
local ANSWER = shape.record { span = shape.time, ends = shape.cut_list(shape.time, MAX_INTERVALS),
  series = shape.cut_list(VALUES, #measures.SAMPLED), -- Their number depends on the release.
  views = shape.cut_list(shape.time, MAX_CHANGES), changes = shape.cut_list(CHANGE, MAX_CHANGES) }

-- `delay` is the age of the answer itself, in ns. Raises an error if the answer is invalid.
local function read_answer(name, answer, delay)
  answer = ANSWER(answer, "answer")
  local span = answer.span
  local member = { name = name, span = span + delay, delay = delay, ends = {}, series = {},
    views = {} }
  for i, age in ipairs(answer.ends) do member.ends[i] = age + delay end
  for index in ipairs(measures.SAMPLED) do
    local given, values = answer.series[index] or {}, {}
    for i = 1, #member.ends do values[i] = (given[i] or NO_VALUE) >= 0 and given[i] end
    member.series[index] = values
  end
  for i, age in ipairs(answer.views) do member.views[i] = math.min(age, span) + delay end
  for _, change in ipairs(answer.changes) do
    change.age, change.epoch = math.min(change.age, span) + delay, change.epoch or false
  end
  return member, answer.changes
end

--- Combines the members' answers. A group-wide change is listed once.
---@param results table[] an InquiryResult for each member, whose `value` is not yet checked, with
---  `age` in ns if the answer is older than the report
---@return table data `measures`, `members` and `changes`, for the page
---@return string[] missing the members without a valid answer
function samples.combine(results)
  local data, missing, listed = { measures = measures.SAMPLED, members = {}, changes = {} }, {}, {}
  for _, result in ipairs(results) do
    local ok, member, changes = pcall(read_answer, result.member, result.value, result.age or 0)
    if ok then table.insert(data.members, member) else table.insert(missing, result.member) end
    for _, change in ipairs(ok and changes or {}) do
      if (listed[change.epoch] or member) == member then table.insert(data.changes, change) end
      if change.epoch then listed[change.epoch] = listed[change.epoch] or member end
    end
  end
  table.sort(data.changes, function(a, b) return a.age > b.age end)
  return data, missing
end

return samples
