-- The samples of a member's metrics (csrc/channel/samples.h), and stack:effect, which compares the
-- periods before and after a change.
--
-- Each period extends from the change to the nearest trial, or other change of a setting or of the
-- view's members, but for at most MAX_PERIOD. Idle time at the end that is away from the change is
-- left out. It would otherwise lower the rates of a load that started shortly before the change, or
-- ended soon after it.
--
-- To tell a change from noise, each period is split into PARTS, whose spread is its noise (the
-- method of batch means). A trend that continues is no change either. A load that drifts unevenly
-- can still pass for one, which stack:tune avoids.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local quantity = require "neap.base.quantity"
local reconfig = require "neap.channel.reconfig"
local shape = require "neap.base.shape"

local effect = {}

local MAX_PERIOD = 30e9 -- In ns. It is longer than a stability round at the default interval.
-- In ns. A shorter period is not measured, and changes that are closer together count as one.
local MIN_PERIOD = 100e6
-- In Lord's range test, the means of two sets of 5 independent values differ by more than this
-- share of the sum of their ranges once in 100 times.
local PARTS, CRITICAL_SHARE = 5, 0.448
local SIDES = { "before", "after" }

--- Returns the samples of an open channel, oldest first. The last one has the current totals.
---@param channel neap.Channel
---@return table[] samples results of measures.read_totals
function effect.samples(channel)
  local written, samples = tonumber(channel[PRIVATE].pointer.samples.written), {}
  for back = math.min(written, C.NEAP_MAX_SAMPLES), 0, -1 do
    samples[#samples + 1] = measures.read_totals(channel, back)
  end
  return samples
end

-- ---- Formatting ---------------------------------------------------------------------------------

local format_value = measures.format

local function format_change(before, after)
  if not (before and after) or before == 0 or before == after then return "" end
  if after >= 2 * before then return "x" .. format_value(after / before, "") end
  return (("%+.0f%%"):format(100 * (after / before - 1)):gsub("^.0%%", ""))
end

local Effect = {}

function Effect.__tostring(self)
  local rows = { { "at " .. self.member, "before", "after", "" },
    { "period", format_value(self.before, "ns"), format_value(self.after, "ns"), "" } }
  local legend
  for _, row in ipairs(self) do
    local change = format_change(row.before, row.after)
    if change ~= "" and row.is_noise then
      change, legend = change .. "?", "A change with ? is within the noise; tune() can tell more."
    end
    rows[#rows + 1] = { row.label, format_value(row.before, row.unit),
      format_value(row.after, row.unit), change }
  end
  for _, row in ipairs(rows) do row[2], row[3] = ("%8s"):format(row[2]), ("%8s"):format(row[3]) end
  local lines = { tostring(self.entry), format.columns(rows) }
  for _, note in ipairs(self.notes) do lines[#lines + 1] = format.wrap(note, 80, "") end
  lines[#lines + 1] = legend
  return table.concat(lines, "\n")
end

-- ---- Before and after ---------------------------------------------------------------------------

-- Returns the indexes of the samples that begin and end the period on one side of the change at
-- samples[at]. `step` is -1 for the period before it and 1 for the one after. If a change of view
-- has cut the period short, also returns the sample that was taken at that change.
local function find_period(samples, at, step)
  local function distance(a, b) return math.abs(samples[a].time - samples[b].time) end
  local function is_change(i) return i > 1 and samples[i].set ~= samples[i - 1].set end
  local function is_idle(a, b)
    return samples[a].messages == samples[b].messages
      and samples[a].blocked_time == samples[b].blocked_time
  end
  local function is_other_view(i) return samples[i].view_changes ~= samples[at].view_changes end
  -- `far` moves away from the change, one sample at a time. `near` is the end at the change; it
  -- moves past other changes that are within MIN_PERIOD.
  local near, far, view = at, at, nil
  while samples[far + step] do
    local earlier = math.min(far, far + step)
    view = is_other_view(earlier) and samples[far]
    if view or samples[earlier].is_on_trial then break end
    if far ~= near and distance(far + step, near) > MAX_PERIOD then break end
    far = far + step
    if is_change(far) and distance(far, near) >= MIN_PERIOD then break end
    if is_change(far) then near = far end
  end
  -- Trim the idle time at the far end, unless the whole period is idle.
  while not is_idle(near, far) and is_idle(far - step, far)
    and distance(far - step, near) >= MIN_PERIOD do
    far = far - step
  end
  return math.min(near, far), math.max(near, far), view
end

local function find_entry(journal, n)
  if n ~= nil and type(n) ~= "number" and not (type(n) == "table" and rawget(n, "set")) then
    errors.raise("stack:effect: expected a journal entry or its position, got %s", type(n))
  end
  for index = n and 0 or #journal, 1, -1 do
    if not journal[index].trial then return journal[index] end
  end
  if type(n) ~= "table" then return journal[n] end
  for _, entry in ipairs(journal) do
    if entry.set == n.set and entry.time == n.time then return entry end
  end
end

-- Says that a period is bounded by the change of view at `sample`.
local function describe_view(side, sample, is_too_short)
  local event = sample.view_size == 0 and "a rejoin"
    or "a change of view, to " .. format.count(sample.view_size, "member")
  if is_too_short then
    return ("The period %s is too short to measure, because of %s."):format(side, event)
  end
  if side == "before" then return ("The period before begins at %s."):format(event) end
  return ("The period after ends at %s.\nA crash or a partition affects traffic before the view "
    .. "changes, and so may be in these figures."):format(event)
end

-- Returns the totals of the period from samples[from] to samples[to], followed by those of its
-- PARTS if it has enough samples. Returns nil if it is too short.
local function split_period(samples, from, to)
  if samples[to].time - samples[from].time < MIN_PERIOD then return nil end
  local period = { measures.increase(samples[from], samples[to]) }
  for part = 1, PARTS do
    local first = samples[from + math.floor((to - from) * (part - 1) / PARTS)]
    local last = samples[from + math.floor((to - from) * part / PARTS)]
    if last.time == first.time then return { period[1] } end
    period[part + 1] = measures.increase(first, last)
  end
  return period
end

-- Returns the result of split_period for `side`, and the samples that bound the period. Adds what
-- is unusual about it to `result.notes`.
local function read_period(result, side, samples, at)
  local from, to, view = find_period(samples, at, side == "before" and -1 or 1)
  local period = split_period(samples, from, to)
  if view then
    table.insert(result.notes, describe_view(side, view, not period))
  elseif not period and (samples[side == "before" and from - 1 or to] or {}).is_on_trial then
    table.insert(result.notes, ("The period %s is too short to measure, because of a trial.")
      :format(side))
  elseif not period then
    table.insert(result.notes, side == "before" and "The samples begin with this change."
      or "The change has only just been made; ask again when the group has run for a while.")
  end
  if period and period[1].messages == 0 then
    table.insert(result.notes,
      ("%s sent and received no messages %s the change."):format(result.member, side))
  end
  return period, samples[from], samples[to]
end

local function is_noise(measure, periods)
  local means, slopes, ranges = {}, {}, 0
  for _, side in ipairs(SIDES) do
    local values, sum = {}, 0
    for part = 1, PARTS do
      values[part] = measures.value(measure, periods[side] and periods[side][part + 1] or {})
      if not values[part] then return true end
      sum = sum + values[part]
    end
    means[side], slopes[side] = sum / PARTS, (values[PARTS] - values[1]) / (PARTS - 1)
    ranges = ranges + math.max(unpack(values)) - math.min(unpack(values))
  end
  -- Retained memory, for one, rises steadily between STABLE rounds, whatever is changed.
  local trend = slopes.before * PARTS / 2 * (1 + periods.after[1].time / periods.before[1].time)
  local change = means.after - means.before
  return math.min(math.abs(change), math.abs(change - trend)) <= CRITICAL_SHARE * ranges
end

local function add_rows(result, periods, is_sim)
  local totals = {}
  for _, side in ipairs(SIDES) do
    totals[side] = periods[side] and periods[side][1] or {}
    result[side] = totals[side].time
  end
  for _, measure in ipairs(measures.SAMPLED) do
    local applies = measures.applies(measure, totals.before)
      or measures.applies(measure, totals.after)
    if applies and not (is_sim and measure.name == "cpu") then
      result[measure.name] = { name = measure.name, label = measure.label, unit = measure.unit,
        before = measures.value(measure, totals.before), is_noise = is_noise(measure, periods),
        after = measures.value(measure, totals.after) }
      table.insert(result, result[measure.name])
    end
  end
end

-- ---- The whole group ----------------------------------------------------------------------------

--- Answers another member's request for the periods around one of its changes.
---@param channel neap.Channel
---@param epoch integer|false that of a group-wide change
---@param age number how long ago the change was made, in ns
---@return table periods results of split_period, by side
function effect.answer(channel, epoch, age)
  local samples, at, periods = effect.samples(channel), 1, {}
  local entry = epoch and reconfig.last_entry(channel, function(e) return e.epoch == epoch end)
  local time = entry and entry.time or samples[#samples].time - age
  while samples[at + 1] and samples[at].time < time do at = at + 1 end
  for _, side in ipairs(SIDES) do
    periods[side] = read_period({ member = channel.name, notes = {} }, side, samples, at)
  end
  return periods
end

local PERIOD = shape.where(shape.list(measures.INCREASE), "a period with all parts or none",
  function(period) return #period == 1 or #period == PARTS + 1 end)

-- Adds the totals of the other members to `periods`, and names all in `result`. Yields.
local function add_other_members(channel, result, periods)
  local entry, names, missing, is_old = result.entry, { channel.name }, {}, {}
  local request = { "periods", entry.epoch or false, channel[PRIVATE].world:now() - entry.time }
  local reply_shape = shape.record { before = periods.before and PERIOD,
    after = periods.after and PERIOD }
  local replies = inquiry.ask_each(channel, nil, request, reply_shape,
    { loopback = false, timeout = inquiry.TIMEOUT })
  for _, reply in ipairs(replies) do
    table.insert(reply.code and missing or names, reply.member)
    for _, side in ipairs(keys.sorted(reply.value or {})) do
      if not reply.value[side][1].calls then is_old[reply.member] = true end
      for index, totals in ipairs(keys.copy(periods[side])) do
        local more = reply.value[side][index]
        periods[side][index] = more and measures.sum({ totals, more }, true)
      end
    end
  end
  table.sort(names)
  result.member = format.names(names)
  if next(is_old) then table.insert(result.notes, measures.describe_old(keys.sorted(is_old))) end
  if not missing[1] then return end
  table.insert(result.notes, ("Without %s: no answer, or no samples from both periods.")
    :format(format.names(missing)))
end

--- The result of stack:effect. Its array part has one `{ name, label, unit, before, after,
--- is_noise }` per measure, and each of these rows is also the field `name`. A value is nil if
--- there was nothing to measure. `is_noise` is true if the measure varies too much within the
--- periods to show a change, or if one is shorter than about 3 s. `tostring` formats a table.
---
--- - `sent`, `received`: the application's messages per second, without its own among the received
--- - `packets`: packets sent and received, per message sent or received
--- - `acks_received`, `acks_sent`: per message sent, and per message received; RSVP acks count too
--- - `retransmissions`: messages that this member sent again, per second
--- - `retained`: mean size of the messages that it kept for retransmission, in bytes
--- - `blocked`: percentage of the time in which a send had to wait
--- - `repair_time`: mean time from detecting a missing message to receiving it, in nanoseconds
--- - `rsvp_latency`: mean duration of its synchronous sends, in nanoseconds
--- - `cpu`: CPU time of its thread per message sent or received, in nanoseconds; not simulated
--- - `calls`, `call_latency`, `failed_calls`: its calls per second, their mean duration, and the
---   failed ones per second; only if there were calls
---@class neap.Effect
---@field entry neap.JournalEntry The change.
---@field member string The member at which it was measured, or the names of several.
---@field before? number Length of the period before the change, in nanoseconds.
---@field after? number The same for the period after it; nil during the first 100 ms.
---@field notes string[] Why values are missing, which other changes are included, and whether a
---  change of view has shortened a period.
---@field [string|integer] table<string, any> The rows.

--- Implements stack:effect.
function effect.of(channel, n, options)
  local world = channel[PRIVATE].world
  if type(n) == "table" and not rawget(n, "set") and options == nil then n, options = nil, n end
  local all = Options.check("effect", options, { all = "boolean" }).all
  if all then world:check_can_wait "effect with all = true" end
  if introspect.is_closed(channel) then return nil, "closed", channel.name .. " is closed" end
  local journal = reconfig.journal(channel)
  local entry = find_entry(journal, n)
  if not entry then
    return nil, "refused", not (n and journal[1]) and "nothing has been changed at " .. channel.name
      or ("the journal of %s has no such entry; it has %s"):format(channel.name,
        format.count(#journal, "change"))
  end
  local samples, at = effect.samples(channel), 1
  while samples[at].set < entry.set do at = at + 1 end
  if samples[at].time > entry.time and at == 1 then
    local age = math.floor((samples[#samples].time - samples[1].time) / 1e9)
    return nil, "refused", ("the change is older than the samples of %s, which cover the last %s")
      :format(channel.name, tostring(quantity.time(age * 1e9)))
  end
  local result = setmetatable({ entry = entry, member = channel.name, notes = {} }, Effect)
  local before, earliest = read_period(result, "before", samples, at)
  local after, _, latest = read_period(result, "after", samples, at)
  local periods = { before = before, after = after }
  if all then add_other_members(channel, result, periods) end
  add_rows(result, periods, world.is_sim)
  for _, other in ipairs(journal) do
    local is_inside = other.set >= earliest.set and other.set <= latest.set
    if is_inside and other ~= entry and not other.trial then
      table.insert(result.notes, "Together with " .. tostring(other))
    end
  end
  return result
end

return effect
