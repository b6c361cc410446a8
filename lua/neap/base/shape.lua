-- Shapes: the one way to check untrusted data, such as another member's reply or an incident file.
--
--     local ROW = shape.record { name = shape.text, sizes = shape.list(shape.number, 8) }
--     ROW(reply, "reply")  -->  a copy, or the error "reply.sizes[2] must be a number from ..."
--
-- A copy can differ from the original in three ways: a record drops the fields that it does not
-- list, `text` cuts and escapes, and `cut_list` cuts. The last two are for data that is only shown.
-- Data that is compared or applied needs `string` and `list`, which keep it exact or refuse it.
--
-- A shape only follows the nesting that it declares, so a cycle in the data does no harm.

local argument = require "neap.base.argument"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local shape = {}

--- Returns a checked copy of a value, or raises an error that starts with the path of the invalid
--- part. `path` names the value itself.
---@alias Shape fun(value: any, path: string): any

--- The bytes that shape.text keeps; twice as many as in a long diagnosis.
shape.MAX_TEXT = 400
--- The items that shape.lines keeps; more than an answer prints.
shape.MAX_LINES = 64

---@param is_valid any
---@param expected string
---@param value any
---@param path string
---@return any value
local function expect(is_valid, expected, value, path)
  if is_valid then return value end
  error(("%s must be %s, got %s"):format(path, expected, argument.describe(value)), 0)
end

-- ---- Single values ------------------------------------------------------------------------------

--- Any value, unchecked and not copied.
---@type Shape
function shape.any(value) return value end

--- True for the value true, and false for any other.
---@type Shape
function shape.flag(value) return value == true end

--- A string, unchanged. It is not safe to print.
---@type Shape
function shape.string(value, path)
  return expect(type(value) == "string", "a string", value, path)
end

--- A string, cut to MAX_TEXT bytes and made safe to print on one line.
---@type Shape
function shape.text(value, path)
  return format.printable(shape.string(value, path), shape.MAX_TEXT)
end

--- A duration (base/quantity.lua).
---@type Shape
function shape.duration(value, path)
  return expect(quantity.is(value) and quantity.unit(value) == "ns", "a duration", value, path)
end

--- A Lua number in a range.
---@param min number inclusive
---@param limit number exclusive
---@return Shape
function shape.range(min, limit)
  local expected = ("a number from %g to %g"):format(min, limit)
  return function(value, path)
    return expect(type(value) == "number" and value >= min and value < limit, expected, value, path)
  end
end

--- An integer in a range. A 64-bit integer stays one only if the range exceeds 2^53.
---@param min number inclusive
---@param limit number exclusive
---@return Shape
function shape.integer(min, limit)
  local expected = argument.range(min, limit)
  return function(value, path)
    expect(argument.is_integer(value, min, limit), expected, value, path)
    return limit <= 2 ^ 53 and tonumber(value) or value
  end
end

--- A number that is not negative, and small enough to count exactly.
shape.number = shape.range(0, 2 ^ 53)

local nanoseconds = shape.range(0, 2 ^ 63)

--- A time in ns, as a Lua number. A clock exceeds 2^53 after 104 days, and JSON then gives a 64-bit
--- integer.
---@type Shape
function shape.time(value, path)
  return nanoseconds(argument.is_integer(value, 0, 2 ^ 63) and tonumber(value) or value, path)
end

-- ---- Combinations -------------------------------------------------------------------------------

local is_optional = setmetatable({}, { __mode = "k" }) -- Lets a record skip the absent fields.

--- Either nil, or a value of another shape.
---@param base Shape
---@return Shape
function shape.optional(base)
  local function optional(value, path)
    if value ~= nil then return base(value, path) end
  end
  is_optional[optional] = true
  return optional
end

--- A value of another shape that also passes a test.
---@param base Shape
---@param expected string completes "... must be" in the error
---@param test fun(copy: any): any gets the result of `base`
---@return Shape
function shape.where(base, expected, test)
  return function(value, path)
    local copy = base(value, path)
    return expect(test(copy), expected, copy, path)
  end
end

--- A table with named fields. The copy has no others, so a later release can add some.
---@param fields table<string, Shape>
---@return Shape
function shape.record(fields)
  local names = keys.sorted(fields)
  return function(value, path)
    expect(type(value) == "table", "a table", value, path)
    local copy = {}
    for _, name in ipairs(names) do
      if value[name] ~= nil or not is_optional[fields[name]] then
        copy[name] = fields[name](value[name], path .. "." .. name)
      end
    end
    return copy
  end
end

--- A table with any number of entries.
---@param key Shape
---@param item Shape
---@return Shape
function shape.map(key, item)
  return function(value, path)
    expect(type(value) == "table", "a table", value, path)
    local copy = {}
    for _, name in ipairs(keys.sorted(value)) do -- Sorted, so that the error is always the same.
      local item_path = ("%s[%s]"):format(path, argument.describe(name))
      copy[key(name, item_path .. "'s key")] = item(value[name], item_path)
    end
    return copy
  end
end

--- The first items of a list. The others are dropped unchecked.
---@param item Shape
---@param max_items integer
---@return Shape
function shape.cut_list(item, max_items)
  return function(value, path)
    expect(type(value) == "table", "a list", value, path)
    local copy = {}
    for index = 1, math.min(#value, max_items) do
      copy[index] = item(value[index], ("%s[%d]"):format(path, index))
    end
    return copy
  end
end

--- A whole list. One that is too long, or has gaps or other keys, is refused.
---@param item Shape
---@param max_items? integer default: no limit
---@return Shape
function shape.list(item, max_items)
  max_items = max_items or math.huge
  local read_items = shape.cut_list(item, max_items)
  return function(value, path)
    expect(type(value) == "table", "a list", value, path)
    local count = 0
    for _ in keys.each(value) do count = count + 1 end -- any order: only counts
    for index = 1, count do expect(value[index] ~= nil, "a list", value, path) end
    expect(count <= max_items, "at most " .. max_items, count, path .. "'s length")
    return read_items(value, path)
  end
end

--- Lines of text for people.
shape.lines = shape.cut_list(shape.text, shape.MAX_LINES)

return shape
