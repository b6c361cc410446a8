-- The goal of a trial: a built-in measure, the calls of a service, or a metric of a layer or of the
-- application. An exposed name hides the others.
--
-- A counter is measured as its increase per second, and a histogram as the mean of its new values.
-- Both become the totals `goal_sum` and `goal_count` (runtime/measures.lua). For a percentile, each
-- member also sends the increase of the histogram's parts (csrc/base/histogram.h), and the
-- requester computes `goal_percentile` from their sum.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local exposed = require "neap.channel.exposed"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local meaning = require "neap.runtime.meaning"
local measures = require "neap.runtime.measures"
local quantity = require "neap.base.quantity"
local shape = require "neap.base.shape"
local suggest = require "neap.base.suggest"
local waits = require "neap.channel.waits"

local goal = {}

local PART_COUNT = C.NEAP_HISTOGRAM_ALL_BUCKETS * C.NEAP_HISTOGRAM_PARTS

--- The present totals of a metric at one member.
---@class MetricReading
---@field sum number
---@field count? number only for a histogram
---@field parts? number[] only for a percentile
---@field unit? string "ns" or "bytes"

local function fail(...) error(escape.format(...), 0) end

--- Splits a goal such as "call.post.p99.9".
---@param name string
---@return string|nil histogram the name without the percentile; nil if it has none
---@return number|nil fraction
function goal.split_percentile(name)
  local histogram, number = name:match "^(.+)%.p(%d+%.?%d*)$"
  if histogram then return histogram, tonumber(number) / 100 end
end

-- Returns the histograms of which a goal is the sum, or nil if it names none at this member.
---@param channel neap.Channel
---@param path string
---@return table[]|nil histograms pointers to struct neap_histogram
local function find_histograms(channel, path)
  local list, recorded = {}, waits.read(channel)
  local pointer = introspect.pointer(channel) --[[@as table]]
  if path == "latency" then return { pointer.samples.latency } end
  if path == "rsvp_latency" then return { recorded.sends.histogram } end
  for service, wait in keys.each(recorded.calls) do -- any order: they are added up
    local is_named = path == "call_latency" or path == "call." .. service
    if is_named then table.insert(list, wait.histogram) end
  end
  for _, name in ipairs(channel.stack:layers()) do
    local layer = introspect.layer(channel, name) --[[@as table]]
    for _, each in ipairs((meaning.attributes(layer.class))) do
      local is_named = path == name .. "." .. each.name
        or path == "repair_time" and each.adds_to == "repair_time"
      if is_named and each.attr.is_histogram then
        local address = ffi.cast("char *", layer) + each.attr.at
        table.insert(list, ffi.cast("struct neap_histogram *", address))
      end
    end
  end
  return (list[1] or path == "call_latency") and list or nil
end

---@param histograms table[]
---@param needs_parts boolean
---@return MetricReading
local function read_histograms(histograms, needs_parts)
  local sum, count, parts = 0, 0, {}
  for _, histogram in ipairs(histograms) do
    sum, count = sum + tonumber(histogram.sum), count + tonumber(histogram.count)
    for index = 1, needs_parts and PART_COUNT or 0 do
      parts[index] = (parts[index] or 0) + tonumber(histogram.parts[index - 1])
    end
  end
  return { sum = sum, count = count, parts = needs_parts and parts or nil, unit = "ns" }
end

---@param layer table struct neap_layer
---@param path string
---@return MetricReading
local function read_counter(layer, path)
  local name, known = path:match "%.(.*)" or "", {}
  local attr = attribute.find(layer, name) --[[@as table?]]
  if attr and attr.kind == C.NEAP_COUNTER then
    return { sum = attribute.number(layer, attr),
      unit = attr.unit ~= nil and ffi.string(attr.unit) or nil }
  end
  for _, each in ipairs((meaning.attributes(layer.class))) do
    if each.attr.is_histogram or each.attr.kind == C.NEAP_COUNTER then
      table.insert(known, each.name)
    end
  end
  error(escape.format("'%s' is not a counter or a histogram%s", path,
    attr and "" or suggest.nearest(name, known)), 0)
end

---@return number amount
---@return string? unit
local function read_amount(value, path)
  if quantity.is(value) then return tonumber(value.number) or 0, quantity.unit(value) end
  if type(value) ~= "number" or value ~= value or math.abs(value) == math.huge then
    fail("'%s' must be a finite number, or a table with such a 'sum' and 'count'", path)
  end
  return value
end

---@param value any the result of an exposed function
---@param path string
---@return MetricReading|nil
local function read_exposed(value, path)
  for key in path:gmatch "%.([^.]*)" do
    if type(value) ~= "table" then return nil end
    value = rawget(value, key)
  end
  if value == nil then return nil end
  local is_histogram = type(value) == "table"
  local sum, unit = read_amount(is_histogram and rawget(value, "sum") or value, path)
  local count = is_histogram and read_amount(rawget(value, "count"), path) or nil
  return { sum = sum, unit = unit, count = count }
end

---@param path string
local function reject_percentile(path)
  fail("'%s' has no percentiles; only latencies, calls and the histograms of layers do", path)
end

--- Reads a metric at this member. Returns nil if the member lacks it, and raises an error if the
--- path names something else.
---@param channel neap.Channel
---@param path string such as "nakack.xmit_reqs_sent"
---@param base? string `path` without its percentile, if any. nil for a requester of release 0.4,
---  which gets neither percentiles nor calls, since its own would be missing.
---@return MetricReading|nil reading nil for a built-in measure, unless it is hidden
function goal.read(channel, path, base)
  local name, is_percentile = path:match "^[^.]*", base ~= nil and base ~= path
  local layer = path:find "%." and introspect.layer(channel, name)
  if not layer and exposed.has(channel, name) then
    local value = exposed.call(channel, name)
    local reading = read_exposed(value, path)
    if not reading and base and read_exposed(value, base) then reject_percentile(base) end
    return reading
  end
  if measures.LIVE[path] or not (base or layer) then return nil end
  base = base or path
  local histograms = find_histograms(channel, base)
  if histograms then return read_histograms(histograms, is_percentile) end
  local reading = layer and read_counter(layer, base) or nil
  if is_percentile and (reading or measures.LIVE[base]) then reject_percentile(base) end
  return reading
end

--- Returns the parts of a histogram that have grown between two readings, and by how much.
---@param first number[]
---@param last number[]
---@return table<integer, number>
function goal.increase_of_parts(first, last)
  local parts = {}
  for index, count in ipairs(last) do
    local increase = count - (first[index] or 0)
    parts[index] = increase > 0 and increase or nil
  end
  return parts
end

local PARTS = shape.optional(shape.map(shape.integer(1, PART_COUNT + 1), shape.integer(1, 2 ^ 53)))

--- The shape of a member's totals for one slot.
---@type Shape
function goal.read_slot(value, path)
  local totals = measures.INCREASE(value, path)
  totals.parts = PARTS(value.parts, path .. ".parts")
  return totals
end

--- Returns the group's totals for one slot.
---@param measure Measure the goal
---@param list table[] the members' results of goal.read_slot
---@return table<string, number> totals
function goal.sum_slot(measure, list)
  local sum, histogram = measures.sum(list, true), ffi.new "struct neap_histogram" --[[@as table]]
  for _, totals in ipairs(list) do
    if totals.goal_sum % 1 ~= 0 then measure.is_continuous = true end
    for index, count in keys.each(totals.parts or {}) do -- any order: they are added up
      histogram.parts[index - 1] = histogram.parts[index - 1] + count
      histogram.count = histogram.count + count
    end
  end
  if not measure.min_count then return sum end
  sum.goal_count = tonumber(histogram.count) or 0
  if sum.goal_count >= measure.min_count then
    sum.goal_percentile = C.neap_histogram_percentile(histogram, measure.fraction)
  end
  return sum
end

--- Returns the measure for a metric. Raises a usage error if its percentile is out of range.
---@param path string
---@param metric { unit: any, count: any, has_parts: boolean } from any member
---@return Measure
function goal.measure_of(path, metric)
  local unit = (metric.unit == "ns" or metric.unit == "bytes") and metric.unit or nil
  local measure = { name = path, label = path, topic = "Goal", total = "goal_sum",
    per = "goal_count", unit = unit or "", doc = "Mean of the histogram's new values",
    needs_calls = unit == "ns" and path:find "^call%." ~= nil }
  local histogram, fraction = goal.split_percentile(path)
  if metric.has_parts and fraction then
    if fraction <= 0 or fraction >= 1 then
      errors.raise("tune: the percentile of the goal '%s' must be above 0 and below 100", path)
    end
    measure.total, measure.per, measure.fraction = "goal_percentile", nil, fraction
    measure.doc, measure.needs_clock = "Percentile of all members' waits", histogram == "latency"
    -- At least one wait must be above the percentile. The subtraction undoes a rounding error.
    measure.min_count = math.ceil(1 / (1 - fraction) - 1e-3)
  elseif not metric.count then
    measure.per, measure.scale, measure.unit = "time", 1e9, unit or "/s"
    measure.doc = "Increase of the counter per second"
    if unit then measure.label = path .. " per second" end
  end
  return measure
end

--- Lists the built-in goals at this member, and the p99 of those that have one.
---@param channel neap.Channel
---@return string[]
function goal.names(channel)
  local names = keys.sorted(measures.LIVE)
  for _, service in ipairs(keys.sorted(waits.read(channel).calls)) do
    table.insert(names, "call." .. service)
  end
  for _, name in ipairs(keys.copy(names)) do
    if find_histograms(channel, name) then table.insert(names, name .. ".p99") end
  end
  return names
end

--- Raises the usage error for a goal that no member has.
---@param channel neap.Channel
---@param name string
---@param old string[] the members of release 0.4
function goal.reject(channel, name, old)
  local histogram, names = goal.split_percentile(name) or name, exposed.names(channel)
  local service = histogram:match "^call%.(.*)"
  if service then
    errors.raise("tune: unknown goal '%s': no member has measured a call of the service '%s'%s%s",
      name, service, suggest.nearest(service, keys.sorted(waits.read(channel).calls)),
      old[1] and ". " .. measures.describe_old(old) or "")
  end
  errors.raise("tune: unknown goal '%s'%s; a goal can also be 'call.SERVICE', a percentile such "
    .. "as 'rsvp_latency.p99', a layer's counter or histogram, or a number from channel:expose",
    name, suggest.choices(histogram, keys.sorted(measures.LIVE))
    .. (names[1] and "; exposed here: " .. table.concat(names, ", ") or ""))
end

return goal
