-- Validation of the values that a Lua layer stores in header fields.
--
-- There is one validator for each field type of csrc/schema/header.h. It accepts exactly the values
-- that the receiver would read back unchanged. Compound types are built from simpler ones.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local argument = require "neap.base.argument"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"
local slice = require "neap.wire.slice"
local suggest = require "neap.base.suggest"

local MAX_ITEMS = 32767 -- Lists have a signed 16-bit count on the wire.
local MAX_ITEM_BYTES = 32767 -- The longest `ascii` string; one limit serves all string items.
local MAX_SEQNO_BITS = 2 ^ 18 -- A larger bitmap would not fit in a header.

-- A validator returns nil for a valid value. Otherwise it returns the problem, such as "must be a
-- string, got 5", and for a compound value the path to the invalid part, such as "[2].address".
---@type table<string, fun(value:any):string?,string?>
local validators = {}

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

-- Returns the validator of a table whose keys are those of `parts`, a table of validators. If
-- `item` is given, the table also has a list part, with elements that `item` accepts.
local function compound(parts, item)
  local names = keys.sorted(parts)
  return function(value)
    if type(value) ~= "table" then return mismatch(item and "a list" or "a table", value) end
    if item and getmetatable(value) ~= nil and core.is_proxy(value) then
      return "has its items behind a metatable; use a plain copy"
    end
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

-- Extends the validator of a table with two seqnos. The second is sent as its distance from the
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

-- Tests for "raw:" followed by exactly one encoded address; see neap.wire.field.
local function is_raw_address(text)
  local hex = text:match "^raw:(%x+)$"
  return hex ~= nil and #hex % 2 == 0 and Field.read("addr", Field.bytes(hex)) == text
end

-- A layer must be able to send on any address that it has received.
local function address(expected, only_ip)
  return function(value)
    if type(value) ~= "string" or value:find "%z" then return mismatch(expected, value) end
    if C.neap_bind_field_addr_parse(value, parsed) then
      if not only_ip or parsed.kind == C.NEAP_ADDR_IP then return end
    elseif not only_ip and is_raw_address(value) then
      return
    end
    return mismatch(expected, value)
  end
end

for _, bits in ipairs { 8, 16, 32, 64 } do
  validators["i" .. bits] = integer(-2 ^ (bits - 1), 2 ^ (bits - 1))
  validators["u" .. bits] = integer(0, 2 ^ bits)
end
validators.cint, validators.clong = validators.u32, validators.u64
validators.flag = of_type "boolean"
validators.seq2 = ascending(compound { validators.clong, validators.clong }, 1, 2)
validators.addr = address "a member's address, such as self:address() or m.from_address"
validators.ip = address("an IP address and port, such as '127.0.0.1:7800'", true)
for _, name in ipairs { "str", "utf", "bytes" } do validators[name] = of_type "string" end

function validators.value(value)
  local _, problem = serialize.write(value)
  return problem and "has an invalid " .. problem
end

-- Inside a compound value, the decoder returns integers from 2^63 as negative numbers. A layer must
-- be able to send on what it has received.
local seqno = integer(-2 ^ 63, 2 ^ 64)
local member = validators.addr
local function member_or_index(value)
  return (type(value) == "number" and integer(0, MAX_ITEMS) or member)(value)
end

local members, creator = list(member), optional(member)
validators.addrs, validators.addrs32 = members, members
validators.view_id = compound { creator = creator, number = seqno }
validators.view = compound { creator = creator, number = seqno, members = members }
validators.subviews =
  list(compound { creator = member_or_index, number = seqno, members = list(member_or_index) })
validators.merge_view =
  compound { creator = creator, number = seqno, members = members, parts = validators.subviews }
validators.delta_view = compound { creator = creator, number = seqno, old_creator = creator,
  old_number = seqno, left = optional(members), joined = optional(members) }
validators.seq2s =
  list(ascending(compound { delivered = seqno, received = seqno }, "delivered", "received"))
local optional_text = optional(validators.str)
-- The rows of an event's digest also have a name, which is not sent.
validators.digest = list(ascending(compound { address = member, name = optional_text,
  delivered = seqno, received = seqno }, "delivered", "received"))
validators.frames = list(compound { class = optional_text, method = optional_text,
  file = optional_text, line = integer(-2 ^ 31, 2 ^ 32) })

function validators.view_opt(value)
  if type(value) == "table" and value.parts then return validators.merge_view(value) end
  return validators.view(value)
end

local bitmap = compound({ first = seqno, bits = integer(0, MAX_SEQNO_BITS) }, seqno)

function validators.seqnos(value)
  local problem, path = bitmap(value)
  if problem then return problem, path end
  for index, number in ipairs(value) do
    if ffi.cast("uint64_t", ffi.cast("int64_t", number) - value.first) >= value.bits then
      return mismatch("from 'first' to 'first' + 'bits' - 1", number), ("[%d]"):format(index)
    end
  end
end

validators.ip_opt, validators.view_id_opt, validators.digest_opt =
  validators.ip, validators.view_id, validators.digest

-- The items of a list or map are read back like the parts of other compound values.
local item_validators = keys.copy(validators)
item_validators.cint, item_validators.clong = integer(-2 ^ 31, 2 ^ 32), seqno
item_validators.seq2 = ascending(compound { seqno, seqno }, 1, 2)
for _, name in ipairs { "str", "utf", "ascii", "bytes" } do
  item_validators[name] = function(value)
    if type(value) == "string" and #value <= MAX_ITEM_BYTES then return end
    return mismatch(("a string of at most %d bytes"):format(MAX_ITEM_BYTES), value)
  end
end
validators.ascii = item_validators.ascii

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

-- The validator of a list or map, such as "list(clong)", is built on first use.
return setmetatable(validators, { __index = function(_, name)
  local item = slice.item_type(name)
  if not item then return nil end
  local parts = {}
  for index, field in ipairs(item.names or {}) do
    local check = item_validators[item.types[index]]
    parts[field] = item.types[index] == "ip" and check or optional(check)
  end
  local check = item.names and compound(parts) or item_validators[item.types[1]]
  validators[name] = item.key and map(item_validators[item.key], check) or list(check)
  return validators[name]
end })
