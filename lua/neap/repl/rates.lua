-- Formats successive values of an expression for `watch`, and adds the rates of counters.
--
-- A number counts as a counter if its name is that of a layer's counter. A number with the name of
-- a gauge or parameter does not. Any other, such as a variable of the application, is taken for a
-- counter if it has risen and never fallen.

local attribute = require "neap.runtime.attribute"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local layers = require "neap.repl.layers"
local reference = require "neap.stack.reference"
local result = require "neap.runtime.result"
local show = require "neap.repl.show"
local to_text = require "neap.base.to_text"

local Rates = {}
Rates.__index = Rates

-- Larger or deeper values are shown without rates; show.lua truncates them anyway.
local MAX_DEPTH, MAX_VALUES = 4, 5000

-- Returns the classes of the local members' layers, by layer name.
local function layer_classes(session)
  local classes = {}
  for _, member in ipairs(session.names()) do
    local channel = session.members[member]
    local is_running, names = pcall(channel.stack.layers, channel.stack)
    if is_running then
      for _, name in ipairs(names) do classes[name] = attribute.layer(channel, name).class end
    end
  end
  return classes
end

-- Maps "layer.attribute" and "attribute" to true for a counter and to false for other attributes.
-- Leaves out a name that is a counter in only some layers.
local function known_counters(session)
  local known, ambiguous, classes = {}, {}, layer_classes(session)
  for _, layer in ipairs(keys.sorted(classes)) do
    for _, attr in ipairs(reference.attributes(classes[layer])) do
      local is_counter = attr.kind == "counter"
      if known[attr.name] == not is_counter then ambiguous[#ambiguous + 1] = attr.name end
      known[layer .. "." .. attr.name], known[attr.name] = is_counter, is_counter
    end
  end
  for _, name in ipairs(ambiguous) do known[name] = nil end
  return known
end

--- Creates the formatter for one `watch`.
---@param session ReplSession
---@param source? string the expression, whose end may name an attribute
---@return table rates
function Rates.new(session, source)
  local name = (source or ""):match "([%w_]+%.[%w_]+)[\"')%s]*$"
  return setmetatable({ counters = known_counters(session), samples = {}, name = name }, Rates)
end

-- Stores a sample of the number at `path`. Returns its rate, such as "+12.5/s", or nil.
local function sample(self, path, number, is_counter)
  local last = self.previous[path]
  local change = last and number - last.number or 0
  local now = { number = number, has_risen = last and last.has_risen or change > 0,
    has_fallen = last and last.has_fallen or change < 0 }
  self.samples[path] = now
  if is_counter == nil then is_counter = now.has_risen and not now.has_fallen end
  -- A counter falls if its member has restarted.
  if not (last and is_counter and change >= 0 and self.seconds > 0) then return nil end
  local rate = change / self.seconds
  return (("+%." .. (rate < 100 and 1 or 0) .. "f/s"):format(rate):gsub("%.0/", "/"))
end

local function to_number(value)
  if type(value) == "cdata" and to_text(value):find "^%d+U?LL$" then return tonumber(value) end
  return type(value) == "number" and value or nil
end

-- Lists a layer's gauges and counters. Most counters are for rare events, so zeros are left out.
local function format_layer(self, layer)
  local rows, gauges, zeros, definition = {}, {}, 0, reference.layer(layers.class_of(layer))
  for _, attr in ipairs(definition and definition.attrs or {}) do
    local value, is_counter = layer[attr.name], attr.kind == "counter"
    local number = to_number(value)
    local rate = number and sample(self, attr.name, number, is_counter)
    if is_counter and number == 0 then
      zeros = zeros + 1
    elseif attr.kind ~= "param" then
      table.insert(is_counter and rows or gauges, { attr.name, show.value(value), rate or "" })
    end
  end
  for _, row in ipairs(gauges) do rows[#rows + 1] = row end
  if not rows[1] and zeros == 0 then return tostring(layer) end
  local text = format.columns(rows) .. "\n"
  return text .. (zeros > 0 and ("  (%d counters are 0)"):format(zeros) or "")
end

local Cell = { __tostring = function(cell) return cell.text end }

local function is_counter_name(self, name)
  if self.counters[name] ~= nil then return self.counters[name] end
  return self.counters[name:match "[^.]*$"]
end

-- Returns a copy of `value` in which counters print with their rates. `name` is "layer.attribute"
-- as far as it is known. The records of a neap.Result, `is_result`, have no room for spaces.
local function annotate(self, value, path, name, depth, is_result)
  self.budget = self.budget - 1
  local number = to_number(value)
  if number then
    local rate = sample(self, path, number, is_counter_name(self, name))
    if not rate then return value end
    if is_result then return ("%s(%s)"):format(show.value(value), rate) end
    return setmetatable({ text = ("%s (%s)"):format(show.value(value), rate) }, Cell)
  end
  local order = result.field_order(value)
  if type(value) ~= "table" or debug.getmetatable(value) and not order or depth > MAX_DEPTH then
    return value
  end
  local copy = {}
  for key, field in keys.each(value) do -- any order: the fields are independent
    if self.budget < 0 then return value end
    -- Identify a row by its member, because its position changes with the view.
    local id = type(field) == "table" and type(key) == "number"
      and (rawget(field, "member") or rawget(field, "name")) or key
    local field_name = (key == "value" or type(key) ~= "string") and name
      or name:match "[^.]*$" .. "." .. key
    copy[key] = annotate(self, field, path .. "\0" .. to_text(id), field_name, depth + 1, order)
  end
  return order and not is_result and result.wrap(copy, order) or copy
end

--- Formats the next results of the expression.
---@param values table a list with its length in `n`
---@param now number the time of the evaluation, in nanoseconds
---@return string text
function Rates:format(values, now)
  self.seconds, self.time = (now - (self.time or now)) / 1e9, now
  self.previous, self.samples, self.budget = self.samples, {}, MAX_VALUES
  if values.n == 1 and layers.class_of(values[1]) then return format_layer(self, values[1]) end
  local shown = { n = math.max(values.n, 1) }
  for index = 1, values.n do
    shown[index] = annotate(self, values[index], tostring(index),
      index == values.n and self.name or "", 0)
  end
  return show.results(shown)
end

return Rates
