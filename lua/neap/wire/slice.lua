-- Parsers for compound fields: lists, maps, views, digests, seqno bitmaps and stack traces.
--
-- The caller supplies the function that reads primitive fields. This lets the C-based decoder
-- (field.lua) and the Wireshark dissector share this module, which must therefore run on any
-- version of Lua. The caller has already validated the bytes, so the parsers cannot fail.

local slice = {}

local slices = {}

local function read_list(r, cursor, count, name)
  local list = {}
  for n = 1, count do list[n] = r.read(cursor, name) end
  return list
end

local function to_digest_entries(list)
  for n, pair in ipairs(list) do list[n] = { delivered = pair[1], received = pair[2] } end
  return list
end

function slices.addrs(r, cursor) return read_list(r, cursor, r.read(cursor, "i16"), "addr") end
function slices.addrs32(r, cursor) return read_list(r, cursor, r.read(cursor, "i32"), "addr") end

function slices.seq2s(r, cursor)
  return to_digest_entries(read_list(r, cursor, r.read(cursor, "i16"), "seq2"))
end

function slices.digest(r, cursor)
  local members = slices.addrs(r, cursor)
  local list = to_digest_entries(read_list(r, cursor, #members, "seq2"))
  for n, address in ipairs(members) do list[n].address = address end
  return list
end

function slices.view_id(r, cursor)
  return { creator = r.read(cursor, "addr"), number = r.read(cursor, "clong") }
end

-- A header field of type "view" has the same encoding as a view in a message payload.
function slices.view(r, cursor) return (r.read(cursor, "view", true)) end
function slices.delta_view(r, cursor) return (r.read(cursor, "delta_view", true)) end

-- Subgroups refer to members by their index in the merged view. Resolves valid indexes to
-- addresses.
function slices.merge_view(r, cursor)
  local view = r.read(cursor, "merge_view", true)
  local function member(ref)
    return type(ref) == "number" and view.members[ref + 1] or ref
  end
  for _, part in ipairs(view.parts) do
    part.creator = member(part.creator)
    for n, ref in ipairs(part.members) do part.members[n] = member(ref) end
  end
  return view
end

local function read_member_ref(r, cursor)
  local index = r.read(cursor, "i16")
  if index >= 0 then return index end
  return r.read(cursor, "addr")
end

function slices.subviews(r, cursor)
  local list = {}
  for n = 1, r.read(cursor, "i16") do
    list[n] = { creator = read_member_ref(r, cursor), number = r.read(cursor, "i64"), members = {} }
    for m = 1, r.read(cursor, "i16") do list[n].members[m] = read_member_ref(r, cursor) end
  end
  return list
end

function slices.view_opt(r, cursor)
  return r.read(cursor, r.read(cursor, "flag") and "merge_view" or "view")
end

function slices.seqnos(r, cursor)
  local list = { bits = r.read(cursor, "i32"), first = r.read(cursor, "i64") }
  for word = 0, math.ceil(list.bits / 64) - 1 do
    local bytes = read_list(r, cursor, 8, "u8") -- A big-endian 64-bit word.
    for bit = 0, 63 do
      local set = math.floor(bytes[8 - math.floor(bit / 8)] / 2 ^ (bit % 8)) % 2 == 1
      if set and word * 64 + bit < list.bits then
        list[#list + 1] = r.add(list.first, word * 64 + bit)
      end
    end
  end
  return list
end

function slices.frames(r, cursor)
  local list = {}
  for n = 1, r.read(cursor, "i16") do
    list[n] = { class = r.read(cursor, "str"), method = r.read(cursor, "str"),
      file = r.read(cursor, "str"), line = r.read(cursor, "cint") }
  end
  return list
end

slices.view_id_opt, slices.digest_opt = slices.view_id, slices.digest

--- Parses the type name of a list or map, such as "list(clong)" or "map(addr=state:u8,n:clong)".
--- The text in parentheses is described in csrc/schema/items.h.
---@param name string
---@return { key: string?, types: string[], names: string[]? }? item the type of the key, the types
---  of the other values, and their names if they form a record; nil for any other type
function slice.item_type(name)
  local of = name:match "^%a+%((.*)%)$"
  if not of then return nil end
  local key, value = of:match "^(.*)=(.*)$"
  local item = { key = key, types = { value or of } }
  for field, type_name in (value or of):gmatch "([^:,]+):([^,]+)" do
    item.names = item.names or {}
    item.names[#item.names + 1] = field
    item.types[#item.names] = type_name
  end
  return item
end

-- Returns the parser of a list or map, or nil for any other type. For format.lua, the metatable of
-- a record has its `field_names`, and that of a map its `wire_keys` in order.
local function items_parser(name)
  local item = slice.item_type(name)
  if not item then return nil end
  local record_meta = { field_names = item.names }
  local function read_item(r, cursor)
    if not item.names then return r.read(cursor, item.types[1]) end
    local record = {}
    for n, field in ipairs(item.names) do record[field] = r.read(cursor, item.types[n]) end
    return setmetatable(record, record_meta)
  end
  return function(r, cursor)
    local result, wire_keys = {}, item.key and {}
    for n = 1, r.read(cursor, "u16") do
      local key = n
      if wire_keys then
        key = r.read(cursor, item.key)
        wire_keys[n] = key
      end
      result[key] = read_item(r, cursor)
    end
    return wire_keys and setmetatable(result, { wire_keys = wire_keys }) or result
  end
end

--- Returns the parsers of compound fields, set up to read primitive fields with `read`.
---@param read fun(cursor: any, type: string, as_struct: boolean?): any reads the next value
---@param add fun(seqno: any, offset: integer): any adds without rounding, even above 2^53
---@return table<string, fun(cursor: any): any> parsers by type name
function slice.readers(read, add)
  local r = { read = read, add = add }
  return setmetatable({}, { __index = function(readers, name)
    local parse = slices[name] or items_parser(name)
    local reader = parse and function(cursor) return parse(r, cursor) end or false
    rawset(readers, name, reader)
    return reader
  end })
end

return slice
