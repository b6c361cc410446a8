-- Validation of the values that a Lua layer stores in header fields.
--
-- There is one checker for each field type of csrc/schema/header.h. It accepts exactly the values
-- that the receiver would read back unchanged. Compound types are built from simpler ones.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local slice = require "neap.wire.slice"
local suggest = require "neap.base.suggest"

local MAX_ITEMS = 32767 -- Lists have a signed 16-bit count on the wire.
local MAX_SEQNO_BITS = 2 ^ 18 -- A larger bitmap would not fit in a header.

-- A checker returns nil for a valid value. Otherwise it returns the problem, such as "must be a
-- string, got 5", and for a compound value the path to the invalid part, such as "[2].address".
---@type table<string, fun(value:any):string?,string?>
local checkers = {}

local function mismatch(expected, value)
  return ("must be %s, got %s"):format(expected, argument.describe(value))
end

local function integer(min, limit)
  return function(value)
    if argument.is_integer(value, min, limit) then return end
    return mismatch(argument.range(min, limit), value)
  end
end

local function of_type(name)
  return function(value) if type(value) ~= name then return mismatch("a " .. name, value) end end
end

local function optional(check)
  return function(value) if value ~= nil then return check(value) end end
end

-- Returns the checker of a table whose keys are those of `parts`, a table of checkers. If `item` is
-- given, the table also has a list part, with elements that `item` accepts.
local function compound(parts, item)
  local names = keys.sorted(parts)
  return function(value)
    if type(value) ~= "table" then return mismatch(item and "a list" or "a table", value) end
    local count = item and #value or 0
    if count > MAX_ITEMS then return ("has %d items; the limit is %d"):format(count, MAX_ITEMS) end
    for _, key in ipairs(keys.sorted(value)) do
      if not parts[key] and not (type(key) == "number" and argument.is_integer(key, 1, count + 1))
      then
        return ("has the unknown key %s%s"):format(argument.describe(key),
          type(names[1]) == "string" and suggest.choices(key, names) or "")
      end
    end
    for index = 1, #names + count do
      local key = names[index] or index - #names
      local problem, path = (parts[key] or item)(value[key])
      if problem then
        return problem, (type(key) == "string" and ".%s%s" or "[%d]%s"):format(key, path or "")
      end
    end
  end
end

local function list(item) return compound({}, item) end

-- Extends the checker of a table with two seqnos. The second is sent as its distance from the
-- first.
local function ascending(check, low, high)
  return function(value)
    local problem, path = check(value)
    if problem then return problem, path end
    if ffi.cast("uint64_t", value[low]) <= ffi.cast("uint64_t", value[high]) then return end
    return ("must have ascending seqnos, got %s and %s"):format(value[low], value[high])
  end
end

local parsed = ffi.new "struct neap_addr"

local function address(expected, only_ip)
  return function(value)
    local valid = type(value) == "string" and not value:find "%z"
      and C.neap_bind_addr_parse(value, parsed) and (not only_ip or parsed.kind == C.NEAP_ADDR_IP)
    if not valid then return mismatch(expected, value) end
  end
end

for _, bits in ipairs { 8, 16, 32, 64 } do
  checkers["i" .. bits] = integer(-2 ^ (bits - 1), 2 ^ (bits - 1))
  checkers["u" .. bits] = integer(0, 2 ^ bits)
end
checkers.cint, checkers.clong = checkers.u32, checkers.u64
checkers.flag = of_type "boolean"
checkers.seq2 = ascending(compound { checkers.clong, checkers.clong }, 1, 2)
checkers.addr = address "a member's address, such as self:address() or m.from_address"
checkers.ip = address("an IP address and port, such as '127.0.0.1:7800'", true)
for _, name in ipairs { "str", "utf", "ascii", "bytes" } do checkers[name] = of_type "string" end

-- Inside a compound value, the decoder returns integers from 2^63 as negative numbers, and an
-- address of an unknown kind as text. A layer must be able to send on what it has received.
local seqno = integer(-2 ^ 63, 2 ^ 64)
local function member(value)
  if type(value) ~= "string" or not value:find "^raw:%x%x+$" then return checkers.addr(value) end
end
local function member_or_index(value)
  return (type(value) == "number" and integer(0, MAX_ITEMS) or member)(value)
end

local members, creator = list(member), optional(member)
checkers.addrs, checkers.addrs32 = members, members
checkers.view_id = compound { creator = creator, number = seqno }
checkers.view = compound { creator = creator, number = seqno, members = members }
checkers.subviews =
  list(compound { creator = member_or_index, number = seqno, members = list(member_or_index) })
checkers.merge_view =
  compound { creator = creator, number = seqno, members = members, parts = checkers.subviews }
checkers.delta_view = compound { creator = creator, number = seqno, old_creator = creator,
  old_number = seqno, left = optional(members), joined = optional(members) }
checkers.seq2s =
  list(ascending(compound { delivered = seqno, received = seqno }, "delivered", "received"))
-- The rows of an event's digest also have a name, which is not sent.
checkers.digest = list(ascending(compound { address = member, name = optional(checkers.str),
  delivered = seqno, received = seqno }, "delivered", "received"))
checkers.frames = list(compound { class = optional(checkers.str), method = optional(checkers.str),
  file = optional(checkers.str), line = integer(-2 ^ 31, 2 ^ 32) })

function checkers.view_opt(value)
  return (type(value) == "table" and value.parts and checkers.merge_view or checkers.view)(value)
end

local bitmap = compound({ first = seqno, bits = integer(0, MAX_SEQNO_BITS) }, seqno)

function checkers.seqnos(value)
  local problem, path = bitmap(value)
  if problem then return problem, path end
  for index, number in ipairs(value) do
    if ffi.cast("uint64_t", ffi.cast("int64_t", number) - value.first) >= value.bits then
      return mismatch("from 'first' to 'first' + 'bits' - 1", number), ("[%d]"):format(index)
    end
  end
end

checkers.ip_opt, checkers.view_id_opt, checkers.digest_opt =
  checkers.ip, checkers.view_id, checkers.digest

-- The items of a list or map are read back like the parts of other compound values.
local item_checkers = keys.copy(checkers)
item_checkers.cint, item_checkers.clong = integer(-2 ^ 31, 2 ^ 32), seqno
item_checkers.addr = member
for _, name in ipairs { "str", "utf", "ascii", "bytes" } do
  item_checkers[name] = function(value)
    if type(value) == "string" and #value <= MAX_ITEMS then return end
    return mismatch(("a string of at most %d bytes"):format(MAX_ITEMS), value)
  end
end

function item_checkers.seq2(value)
  local problem, path = checkers.seq2(value)
  if problem or value[1] <= value[2] then return problem, path end
  return mismatch("at least the first number", value[2]), "[2]"
end

local function map(check_key, check_item)
  return function(value)
    if type(value) ~= "table" then return mismatch("a table", value) end
    local all = keys.sorted(value)
    if #all > MAX_ITEMS then return ("has %d items; the limit is %d"):format(#all, MAX_ITEMS) end
    for _, key in ipairs(all) do
      local key_problem = check_key(key)
      if key_problem then return "has a key that " .. key_problem end
      local problem, path = check_item(value[key])
      if problem then return problem, ("[%s]%s"):format(argument.describe(key), path or "") end
    end
  end
end

-- The checker of a list or map, such as "list(clong)", is built on first use.
return setmetatable(checkers, { __index = function(_, name)
  local item = slice.item_type(name)
  if not item then return nil end
  local parts = {}
  for index, field in ipairs(item.names or {}) do
    local check = item_checkers[item.types[index]]
    parts[field] = item.types[index] == "ip" and check or optional(check)
  end
  local check = item.names and compound(parts) or item_checkers[item.types[1]]
  checkers[name] = item.key and map(item_checkers[item.key], check) or list(check)
  return checkers[name]
end })
