-- Results of layer operations: conversion from C (csrc/core/result.h) and formatting.
--
-- A result consists of plain tables, so programs read its fields directly. A metatable adds
-- `tostring` and the method `get`:
--
--     print(ann.fd_all:last_heard())             member=bob age=120ms
--                                                member=cho age=41s suspected
--     ann.fd_all:last_heard():get("bob").age     120ms
--
-- A true boolean prints as its field name, and a false one is omitted.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local result = {}

--- A record, or a list of records, returned by a layer operation such as `ann.nakack:windows()`.
--- `tostring` formats it with one record per line. The per-member records of nakack, unicast,
--- fd_all and flow control also have `member_address`, which is printed only if a name repeats.
---@class neap.Result
---@field get (fun(self: neap.Result, member: string): table<string, any>?) returns the first record
---  with that name or address
---@field truncated? boolean true if elements were omitted because the result was too large

-- Limits on the nesting depth and number of values when a result is formatted; the rest is shown as
-- "...". They are needed because a Lua layer may return a huge or cyclic table.
local MAX_DEPTH, MAX_VALUES = 4, 20000

local function format_scalar(value)
  if quantity.is(value) then return quantity.short(value) end
  if type(value) == "cdata" then return (tostring(value):gsub("U?LL$", "")) end
  if type(value) == "string" then
    return escape.format(value:find "^[^%s%c]+$" and "%s" or "'%s'", value)
  end
  return to_text(value)
end

-- Returns the keys of a table: list indices, then the fields in `order`, then the rest sorted.
local function ordered_keys(value, order)
  local list, seen = {}, {}
  local function add(key)
    if rawget(value, key) == nil or seen[key] then return end
    list[#list + 1], seen[key] = key, true
  end
  for index = 1, #value do add(index) end
  for _, key in ipairs(order) do add(key) end
  for _, key in ipairs(keys.sorted(value)) do add(key) end
  return list
end

local function has_repeated_member(list)
  local seen = {}
  for _, record in ipairs(list) do
    local name = type(record) == "table" and rawget(record, "member")
    if seen[name] then return true end
    if type(name) == "string" then seen[name] = true end
  end
  return false
end

local function format(root, order)
  local budget, show_addresses = MAX_VALUES, has_repeated_member(root)
  local function visit(value, depth)
    if type(value) ~= "table" then return format_scalar(value) end
    local parts = {}
    for index, key in ipairs(ordered_keys(value, order)) do
      budget = budget - 1
      if budget < 0 or depth > MAX_DEPTH then
        parts[#parts + 1] = "..."
        break
      elseif key == index then
        parts[#parts + 1] = visit(value[key], depth + 1)
      elseif value[key] == true then
        parts[#parts + 1] = to_text(key)
      elseif value[key] and (show_addresses or key ~= "member_address") then
        parts[#parts + 1] = to_text(key) .. "=" .. visit(value[key], depth + 1)
      end
    end
    local line_depth = #root > 0 and 1 or 0
    local text = table.concat(parts, depth < line_depth and "\n" or " ")
    return depth > line_depth and "{" .. text .. "}" or text
  end
  return next(root) == nil and "(none)" or visit(root, 0)
end

local function get(list, member)
  for _, record in ipairs(list) do
    if record.member == member or member and record.member_address == member then return record end
  end
  return nil
end

local function new_metatable(order)
  return { order = order, __index = { get = get },
    __tostring = function(value) return format(value, order) end }
end

--- Turns a value from a Lua layer or a remote member into a neap.Result. Its tables then support
--- `tostring` and the method `get`, like the result of a C layer's operation.
---@param value any plain tables are copied; other values are returned as they are
---@param order? string[] fields to print first; by default only `member`
---@return any result
function result.wrap(value, order)
  local meta, copies = new_metatable(order or { "member" }), {}
  local function copy(original, depth)
    if not public.is_plain(original) or depth > MAX_DEPTH then return original end
    if copies[original] then return copies[original] end
    local new = setmetatable({}, meta)
    copies[original] = new
    for key, field in keys.each(original) do new[key] = copy(field, depth + 1) end -- any order
    return new
  end
  return copy(value, 0)
end

--- Returns the order in which the fields of a result are printed, for use with result.wrap.
---@param value any
---@return string[]|nil order nil if `value` is a scalar
function result.field_order(value)
  local meta = type(value) == "table" and getmetatable(value)
  return type(meta) == "table" and meta.order or nil
end

local number = ffi.new "uint64_t[1]"

local function decode_scalar(item_type, bytes)
  if item_type == C.NEAP_RESULT_STRING then return bytes end
  ffi.copy(number, bytes, ffi.sizeof(number))
  if item_type == C.NEAP_RESULT_BOOL then return number[0] ~= 0 end
  if item_type == C.NEAP_RESULT_INT then return quantity.exact(ffi.cast("int64_t", number[0])) end
  if item_type == C.NEAP_RESULT_DURATION then return quantity.time(number[0]) end
  return quantity.exact(number[0])
end

--- Converts the return values of core.op or core.inspect.
---@param code integer 0, or a negative error code
---@param items table|string type, name and bytes of each item in sequence; or the error message
---@return any result true if the operation returned no value, nil if it failed
---@return neap.ErrorCode? code the name of the error
---@return string? detail the error message
function result.decode(code, items)
  if code < 0 then return errors.failure(code, items) end
  local order, seen, top = {}, {}, {}
  local meta, open = new_metatable(order), { top }
  for i = 1, #items, 3 do
    local item_type, name, parent = items[i], items[i + 1], open[#open]
    if name and not seen[name] then order[#order + 1], seen[name] = name, true end
    if item_type == C.NEAP_RESULT_END then
      if parent ~= top then open[#open] = nil end
    elseif item_type == C.NEAP_RESULT_RECORD or item_type == C.NEAP_RESULT_LIST then
      open[#open + 1] = setmetatable({}, meta)
      parent[name or #parent + 1] = open[#open]
    else
      parent[name or #parent + 1] = decode_scalar(item_type, items[i + 2])
    end
  end
  local root = top[1]
  if root == nil then return true end
  if items.truncated and type(root) == "table" then
    if root[#root] == open[3] then root[#root] = nil end -- Remove the incomplete last element.
    root.truncated = true
  end
  return root
end

return result
