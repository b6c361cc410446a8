-- The samples of a member's metrics (csrc/channel/samples.h), and stack:effect, which compares the
-- periods before and after a change.
--
-- Each period extends from the change to the nearest other change of a setting or of the view's
-- members, but for at most MAX_PERIOD. Idle time at the end that is away from the change is left
-- out. It would otherwise lower the rates of a load that started shortly before the change, or
-- ended soon after it.
--
-- All measures are those of one member. The acks that it receives are divided by the messages that
-- it has sent, and the acks that it sends by the messages that it has received.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local quantity = require "neap.base.quantity"
local reconfig = require "neap.channel.reconfig"

local effect = {}

local MAX_PERIOD = 30e9 -- In ns. It is longer than a stability round at the default interval.
-- In ns. A shorter period is not measured, and changes that are closer together count as one.
local MIN_PERIOD = 100e6

local TOTALS = { "time", "set", "sent", "received", "packets", "acks_sent", "acks_received",
  "retransmissions", "blocked_time", "repair_time", "repairs", "rsvp_time", "rsvps", "retained",
  "view_changes", "view_size" }

--- The measures of a period. Each is the increase of `total` divided by that of `per`, times
--- `scale`. `unit` is "ns", "bytes", "%", "/s" or "".
effect.MEASURES = {
  { name = "sent", label = "messages sent", total = "sent", per = "time", scale = 1e9,
    unit = "/s" },
  { name = "received", label = "messages received", total = "received", per = "time", scale = 1e9,
    unit = "/s" },
  { name = "packets", label = "packets per message", total = "packets", per = "messages",
    unit = "" },
  { name = "acks_received", label = "acks per message sent", total = "acks_received", per = "sent",
    unit = "" },
  { name = "acks_sent", label = "acks per message received", total = "acks_sent", per = "received",
    unit = "" },
  { name = "retransmissions", label = "retransmissions", total = "retransmissions", per = "time",
    scale = 1e9, unit = "/s" },
  { name = "retained", label = "retained bytes", total = "retained", per = "time", unit = "bytes" },
  { name = "blocked", label = "time blocked", total = "blocked_time", per = "time", scale = 100,
    unit = "%" },
  { name = "repair_time", label = "repair time", total = "repair_time", per = "repairs",
    unit = "ns" },
  { name = "rsvp_latency", label = "RSVP latency", total = "rsvp_time", per = "rsvps",
    unit = "ns" },
}

--- Returns the samples of an open channel, oldest first. The last one has the current totals.
---@param channel neap.Channel
---@return table[] samples the fields of struct neap_sampled_totals, and `messages`
function effect.samples(channel)
  local pointer, c = channel[PRIVATE].pointer, ffi.new "struct neap_sampled_totals"
  local count, samples = math.min(tonumber(pointer.samples.written), C.NEAP_MAX_SAMPLES), {}
  for back = count, 0, -1 do
    C.neap_samples_read(pointer, back, c)
    local sample = { messages = tonumber(c.sent + c.received) }
    for _, name in ipairs(TOTALS) do sample[name] = tonumber(c[name]) end
    samples[#samples + 1] = sample
  end
  return samples
end

--- Returns an item of effect.MEASURES between two samples, or nil if there was nothing to measure.
---@return number|nil value
function effect.measure(measure, first, last)
  local divisor = last[measure.per] - first[measure.per]
  if divisor == 0 then return nil end
  return (last[measure.total] - first[measure.total]) / divisor * (measure.scale or 1)
end

-- ---- Formatting ---------------------------------------------------------------------------------

local UNITS = { ns = { "ns", "us", "ms", "s" }, bytes = { "B", "kB", "MB", "GB" } }

-- Formats a value with three significant digits.
local function format_value(value, unit)
  if not value then return "-" end
  local names, index = UNITS[unit] or { unit }, 1
  while value >= 999.5 and names[index + 1] do value, index = value / 1000, index + 1 end
  return (value >= 100 and "%.0f%s" or value < 0.001 and "%.1g%s" or "%.3g%s"):format(value,
    names[index])
end

local function format_change(before, after)
  if not (before and after) or before == 0 or before == after then return "" end
  if after >= 2 * before then return "x" .. format_value(after / before, "") end
  return (("%+.0f%%"):format(100 * (after / before - 1)):gsub("^.0%%", ""))
end

local Effect = {}

function Effect.__tostring(self)
  local rows = { { "at " .. self.member, "before", "after", "" },
    { "period", format_value(self.before, "ns"), format_value(self.after, "ns"), "" } }
  for _, row in ipairs(self) do
    rows[#rows + 1] = { row.label, format_value(row.before, row.unit),
      format_value(row.after, row.unit), format_change(row.before, row.after) }
  end
  for _, row in ipairs(rows) do row[2], row[3] = ("%8s"):format(row[2]), ("%8s"):format(row[3]) end
  local lines = { tostring(self.entry), (format.columns(rows):gsub(" +%f[\n%z]", "")) }
  for _, note in ipairs(self.notes) do lines[#lines + 1] = note end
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
    view = is_other_view(math.min(far, far + step)) and samples[far]
    if view or far ~= near and distance(far + step, near) > MAX_PERIOD then break end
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
  if type(n) ~= "table" then return journal[n or #journal] end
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

-- Fills in the column `side`, "before" or "after". Returns the samples that bound its period.
local function add_period(result, side, samples, at)
  local from, to, view = find_period(samples, at, side == "before" and -1 or 1)
  local first, last = samples[from], samples[to]
  local duration = last.time - first.time
  if view then table.insert(result.notes, describe_view(side, view, duration < MIN_PERIOD)) end
  if duration < MIN_PERIOD and view then return first, last end
  if duration < MIN_PERIOD then
    table.insert(result.notes, side == "before" and "The samples begin with this change."
      or "The change has only just been made; ask again when the group has run for a while.")
    return first, last
  end
  result[side] = duration
  for index, measure in ipairs(effect.MEASURES) do
    result[index][side] = effect.measure(measure, first, last)
  end
  if first.messages == last.messages then
    table.insert(result.notes,
      ("%s sent and received no messages %s the change."):format(result.member, side))
  end
  return first, last
end

--- The result of stack:effect. Its array part has one `{ name, label, unit, before, after }` per
--- measure, and each of these rows is also the field `name`. A value is nil if there was nothing to
--- measure. `tostring` formats it as a table.
---
--- - `sent`, `received`: the application's messages per second, without its own among the received
--- - `packets`: packets sent and received, per message sent or received
--- - `acks_received`, `acks_sent`: per message sent, and per message received; RSVP acks count too
--- - `retransmissions`: messages that this member sent again, per second
--- - `retained`: mean size of the messages that it kept for retransmission, in bytes
--- - `blocked`: percentage of the time in which a send had to wait
--- - `repair_time`: mean time from detecting a missing message to receiving it, in nanoseconds
--- - `rsvp_latency`: mean duration of its synchronous sends, in nanoseconds
---@class neap.Effect
---@field entry neap.JournalEntry The change.
---@field member string The member at which it was measured.
---@field before? number Length of the period before the change, in nanoseconds.
---@field after? number The same for the period after it; nil during the first 100 ms.
---@field notes string[] Why values are missing, which other changes are included, and whether a
---  change of view has shortened a period.
---@field [string|integer] { name:string, label:string, unit:string, before?:number, after?:number }

--- Implements stack:effect.
function effect.of(channel, n)
  if introspect.is_closed(channel) then return nil, "closed", channel.name .. " is closed" end
  local journal = reconfig.journal(channel)
  local entry = find_entry(journal, n)
  if not entry then
    return nil, "refused", not journal[1] and "nothing has been changed at " .. channel.name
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
  for index, measure in ipairs(effect.MEASURES) do
    result[index] = { name = measure.name, label = measure.label, unit = measure.unit }
    result[measure.name] = result[index]
  end
  local _, earliest = add_period(result, "before", samples, at)
  local latest = add_period(result, "after", samples, at)
  for _, other in ipairs(journal) do
    if other ~= entry and other.set >= earliest.set and other.set <= latest.set then
      table.insert(result.notes, "Together with " .. tostring(other))
    end
  end
  return result
end

return effect
