-- The goal of a trial: a built-in measure, or a metric of a layer or of the application.
--
-- A counter is measured as its increase per second, and a histogram as the mean of its new values.
-- Both become the totals `goal_sum` and `goal_count` (runtime/measures.lua).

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
local suggest = require "neap.base.suggest"

local goal = {}

--- The present totals of a metric at one member.
---@class MetricReading
---@field sum number
---@field count? number only for a histogram
---@field unit? string "ns" or "bytes"

local function fail(...) error(escape.format(...), 0) end

---@param layer table struct neap_layer
---@param path string
---@return MetricReading
local function read_attribute(layer, path)
  local name, known = path:match "%.(.*)" or "", {}
  local attr = attribute.find(layer, name) --[[@as table?]]
  if attr and attr.is_histogram then
    local histogram = ffi.cast("struct neap_histogram *", ffi.cast("char *", layer) + attr.at)
    ---@cast histogram table
    return { sum = tonumber(histogram.sum) or 0, count = tonumber(histogram.count), unit = "ns" }
  elseif attr and attr.kind == C.NEAP_COUNTER then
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

--- Reads a metric at this member. Returns nil if the member lacks it, and raises an error if the
--- path names something else.
---@param channel neap.Channel
---@param path string such as "nakack.xmit_reqs_sent"
---@return MetricReading|nil
function goal.read(channel, path)
  local name = path:match "^[^.]*"
  local layer = introspect.layer(channel, name)
  if layer then return read_attribute(layer, path) end
  return exposed.has(channel, name) and read_exposed(exposed.call(channel, name), path) or nil
end

--- Returns the measure for a metric.
---@param path string
---@param reading MetricReading from any member that has it
---@return Measure
function goal.measure_of(path, reading)
  local unit = (reading.unit == "ns" or reading.unit == "bytes") and reading.unit or nil
  local measure = { name = path, label = path, topic = "Goal", total = "goal_sum",
    per = "goal_count", unit = unit or "", doc = "Mean of the histogram's new values" }
  if reading.count then return measure end
  measure.per, measure.scale, measure.unit = "time", 1e9, unit or "/s"
  measure.doc = "Increase of the counter per second"
  if unit then measure.label = path .. " per second" end
  return measure
end

--- Raises the usage error for a goal that no member has.
---@param channel neap.Channel
---@param name string
function goal.reject(channel, name)
  local known, names = keys.sorted(measures.LIVE), exposed.names(channel)
  errors.raise("tune: unknown goal '%s'%s; a goal can also be a layer's counter or histogram, or a "
    .. "number from channel:expose", name, suggest.choices(name, known)
    .. (names[1] and "; exposed here: " .. table.concat(names, ", ") or ""))
end

return goal
