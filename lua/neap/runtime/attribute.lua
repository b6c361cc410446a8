-- Converts the attributes of running layers between C and Lua values.
--
-- attribute.read and attribute.text give a mask in place of a secret, so a tool cannot show one by
-- accident. Code that needs the real value calls attribute.reveal or attribute.secret_text.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local quantity = require "neap.base.quantity"

local attribute = {}

--- The key under which channel.stack stores its layer lookup function: stack[attribute.LAYER](name)
--- returns the layer's proxy object or nil. The key is a table, so no layer name can clash with it.
attribute.LAYER = {}

--- The text that is shown in place of a secret.
attribute.MASK = ffi.string(C.neap_attr_mask())

--- Phrases that tell the user when a change to a parameter takes effect. The key is the `live`
--- field of the parameter's declaration.
attribute.TAKES_EFFECT = { now = "applies at its next use", tick = "applies from the next round",
  timer = "reschedules its timer immediately", no = "set in the stack file only" }

--- Says when a change of a parameter takes effect.
---@param name string
---@param live string a key of attribute.TAKES_EFFECT
---@return string phrase
function attribute.effect(name, live)
  return name == "retransmission" and "applies per stream as receivers switch"
    or attribute.TAKES_EFFECT[live]
end

local reading, error_text = ffi.new "struct neap_reading", ffi.new "char[512]"

--- Finds a layer of a channel. Raises an error if there is none, or if the channel has no stack.
---@param channel neap.Channel
---@param name string
---@return ffi.cdata* layer struct neap_layer, valid until the stack closes
function attribute.layer(channel, name)
  if not introspect.has_stack(channel) then
    local rejoining = channel:is_open()
    errors.raise(rejoining and "%s has no stack while it is trying to rejoin" or "%s is closed",
      channel.name)
  end
  return introspect.layer(channel, name) or errors.raise("%s has no layer '%s'", channel.name, name)
end

-- Converts the attribute value that C last stored in the `reading` buffer to a Lua value. Also
-- returns the value as text.
local function convert_reading()
  local text = ffi.string(reading.text)
  if reading.type == C.NEAP_BOOL then return reading.number ~= 0, text end
  if reading.type == C.NEAP_REAL then return reading.real, text end
  if reading.type ~= C.NEAP_NUMBER then return text, text end
  if reading.kind == C.NEAP_COUNTER then return quantity.exact(reading.number), text end
  if text:byte() > ("9"):byte() then return text, text end -- a keyword such as "auto"
  if reading.unit == C.NEAP_UNIT_TIME then return quantity.time(reading.number), text end
  if reading.unit == C.NEAP_UNIT_SIZE then return quantity.size(reading.number), text end
  return quantity.exact(reading.number), text
end

local text_buffer = ffi.new "char[256]"

local function format_value(attr, value)
  if attr.type == C.NEAP_TEXT then return value.text ~= nil and ffi.string(value.text) or "" end
  return ffi.string(C.neap_attr_text(attr, value, text_buffer, ffi.sizeof(text_buffer)))
end

--- Looks up an attribute of a layer by name.
---@param layer ffi.cdata* a struct neap_layer
---@param name any
---@return ffi.cdata*|nil attr its struct neap_attr, or nil if there is no such attribute
function attribute.find(layer, name)
  if type(name) ~= "string" then return nil end
  local attr = C.neap_attr_find(layer.class, name)
  return attr ~= nil and attr or nil
end

--- Reads an attribute, even a secret.
---@param layer ffi.cdata* struct neap_layer
---@param attr ffi.cdata* struct neap_attr
---@return any value a duration, size, number, boolean or string
function attribute.reveal(layer, attr)
  if attr.type == C.NEAP_TEXT and attr.kind == C.NEAP_PARAM then -- It may exceed the buffer.
    return format_value(attr, C.neap_attr_get(layer, attr))
  end
  local has_unit = attr.unit ~= nil and attr.unit[0] ~= 0
  if attr.type == C.NEAP_NUMBER and attr.words == nil and not has_unit then
    local number = C.neap_bind_attr_number(layer, attr) -- Saves formatting it.
    if number < 2 ^ 53 then return number end
  end
  C.neap_bind_attr_read(layer, attr, reading)
  return (convert_reading())
end

--- Like attribute.reveal, but returns attribute.MASK for a secret.
function attribute.read(layer, attr)
  if attr.secret then return attribute.MASK end
  return (attribute.reveal(layer, attr))
end

--- Like attribute.reveal, but returns a number: 0 or 1 for a boolean, and the index of a choice.
---@return number
function attribute.number(layer, attr) return (C.neap_bind_attr_number(layer, attr)) end

--- Formats a parameter value so that equal values have equal texts. A secret is masked.
---@param attr ffi.cdata* struct neap_attr
---@param value ffi.cdata* struct neap_value
---@return string text
function attribute.text(attr, value)
  return attr.secret and attribute.MASK or format_value(attr, value)
end

--- Returns the text that attribute.text masks, or nil if the parameter is not secret.
---@param attr ffi.cdata* struct neap_attr
---@param value ffi.cdata* struct neap_value
---@return string|nil text
function attribute.secret_text(attr, value)
  return attr.secret and format_value(attr, value) or nil
end

--- Tests whether an error may quote the value given for an attribute. An unknown one may be a
--- misspelled secret.
---@param attr ffi.cdata* struct neap_attr; may be NULL
---@return boolean
function attribute.is_public(attr) return attr ~= nil and not attr.secret end

--- Quotes an invalid value for an error message.
---@param attr ffi.cdata* struct neap_attr; may be NULL
---@param text string
---@return string quoted
function attribute.quote(attr, text)
  return attribute.is_public(attr) and escape.format("%q", text) or attribute.MASK
end

--- Converts a boolean to "on" or "off" if the attribute has that choice, else to "true" or "false".
---@param attr ffi.cdata* struct neap_attr; may be NULL
---@param value boolean
function attribute.boolean_text(attr, value)
  local word = value and "on" or "off"
  if attr == nil or attr.type == C.NEAP_BOOL then return word end
  local choices = attr.type == C.NEAP_CHOICE and attr.choices or attr.words
  local is_choice = choices ~= nil and (" " .. ffi.string(choices)):find(" " .. word .. "%f[^%w_]")
  return is_choice and word or tostring(value)
end

--- Parses and validates a parameter value, by the same rules as in a stack file.
---@param attr ffi.cdata* struct neap_attr
---@param given any
---@param into ffi.cdata* struct neap_value that receives the result; it may point into `given`
---@return string|nil problem nil on success
function attribute.parse(attr, given, into)
  if type(given) == "boolean" then given = attribute.boolean_text(attr, given) end
  if quantity.is(given) then given = tostring(given) end
  local code
  if type(given) == "number" then
    code = C.neap_attr_number(attr, given, into, error_text, ffi.sizeof(error_text))
  elseif type(given) == "string" then
    if given:find "%${" then
      return attribute.quote(attr, given)
        .. " is not expanded; use env(\"NAME\", default) in a stack file"
    elseif given:find "%z" then
      return attribute.quote(attr, given) .. " must not contain a zero byte"
    end
    code = C.neap_attr_parse(attr, given, into, error_text, ffi.sizeof(error_text))
  else
    return ("expected a string, number or boolean, got %s"):format(type(given))
  end
  if code < 0 then return ffi.string(error_text) end
end

local parsed = ffi.new "struct neap_value"

--- Converts a parameter value from text, as stored in the journal of changes, to a Lua value.
---@param channel neap.Channel
---@param layer_name string
---@param name string
---@param text string
---@return any value `text` itself if the layer no longer exists or the text cannot be parsed
function attribute.from_text(channel, layer_name, name, text)
  local layer = introspect.layer(channel, layer_name)
  local attr = layer and C.neap_attr_find(layer.class, name)
  if attr == nil or attribute.parse(attr, text, parsed) then return text end
  C.neap_bind_attr_value(attr, parsed, reading)
  return (convert_reading())
end

return attribute
