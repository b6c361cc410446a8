-- Sets decoded fields of a packet to boundary values. These are the limits of the integer types,
-- seqnos at the edge of a window, and values so far apart that their signed difference overflows.
--
-- Messages are classified by their headers and header types. Each mutator attacks a random subset
-- of the classes (swarm testing, Groce et al. 2012), so that the group lives long enough to reach
-- later protocol states. Rare classes are mutated with a higher probability than frequent ones.

local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local field = require "neap.wire.field"
local payload = require "neap.wire.payload"
local serialize = require "neap.base.serialize"

local Mutator = {}
Mutator.__index = Mutator

local EXPONENTS = { 1, 7, 8, 14, 15, 16, 18, 20, 31, 32, 53, 61, 62, 62, 63, 63, 63, 63, 64, 64 }
local MAX_PACKET = 60000
local UPPER = { correlator = true, rsvp = true, settings = true }

-- Valid on the wire, but not member addresses: an IP address, and an extended UUID of 220 bytes.
local ODD_ADDRESSES = {
  "10.0.0.1:1", "raw:00000c" .. ("11"):rep(16) .. "0001" .. ("63" .. ("41"):rep(99)):rep(2),
}

local function pick(r, list) return list[1 + r:below(#list)] end

local function boundary_number(r, number)
  local power = 2ULL ^ pick(r, EXPONENTS) + (r:below(3) - 1)
  local old = ffi.cast("int64_t", number)
  return field.exact(ffi.cast("int64_t", pick(r, { power, power, old + power, old - power })))
end

-- Mutates bytes of an unknown format: a decimal number, as in the messages of a replicated map, a
-- 64-bit word, as in a congestion probe, or any byte.
local function mutate_bytes(r, bytes)
  if #bytes < 8 or r:below(4) == 0 then return r:mutated(bytes .. "x") end
  local first, last = bytes:find("%d+%f[%s]", 1 + r:below(#bytes))
  local new = ("%d"):format(boundary_number(r, 0))
  if not first then
    first = 1 + (#bytes % 8 == 0 and 8 * r:below(#bytes / 8) or r:below(#bytes - 7))
    last = first + 7
    new = field.write("i64", boundary_number(r, field.read("i64", bytes:sub(first))))
  end
  return bytes:sub(1, first - 1) .. new .. bytes:sub(last + 1)
end

-- Appends { container, key } to `slots` for every value nested in `container`.
local function collect_slots(container, slots)
  local names, key_of = {}, {}
  for key in pairs(container) do
    local name = tostring(key)
    names[#names + 1], key_of[name] = name, key
  end
  table.sort(names)
  for _, name in ipairs(names) do
    local key = key_of[name]
    slots[#slots + 1] = { container, key }
    if type(container[key]) == "table" then collect_slots(container[key], slots) end
  end
  return slots
end

local function is_number(value)
  return type(value) == "number" or ffi.istype("int64_t", value) or ffi.istype("uint64_t", value)
end

function Mutator:mutate_table(value)
  local r = self.random
  if #value > 0 and r:below(2) == 0 then
    local index = 1 + r:below(#value)
    if r:below(2) == 0 then table.remove(value, index) else table.insert(value, value[index]) end
    return
  end
  -- Shift all numbers together, so that ranges and seqno lists stay consistent.
  local shift = ffi.cast("int64_t", boundary_number(r, 0))
  for key, number in pairs(value) do -- any order: each field is updated independently
    if is_number(number) and key ~= "bits" then value[key] = field.exact(shift + number) end
  end
end

function Mutator:mutate_slot(container, key)
  local r, value = self.random, container[key]
  if key == "type" then
    container[key] = r:below(17)
  elseif key == "bits" then
    -- `bits` holds flags or the length of a seqno bitmap, which must stay small enough to encode.
    container[key] = pick(r, { 0, r:below(32), 63, 64, 65, 2049, 65536 })
  elseif is_number(value) then
    container[key] = boundary_number(r, value)
  elseif type(value) == "boolean" then
    container[key] = not value
  elseif type(value) == "table" then
    self:mutate_table(value)
  elseif type(value) == "cdata" then -- A duration or a size.
    container[key] = boundary_number(r, 0)
  elseif value and value:find "^%x+%-%x+%-" then
    container[key] = r:below(3) == 0 and pick(r, ODD_ADDRESSES) or self.pick_address()
  elseif value and r:below(2) == 0 then
    container[key] = mutate_bytes(r, value)
  elseif value then
    container[key] = pick(r, { "", ("\255"):rep(#value), ("x"):rep(64), ("x"):rep(32767) })
  end
end

-- Decodes a packet without its payloads. They can be expensive: a forged seqno makes the members
-- send many NAKs that each list thousands of seqnos.
local function decode_headers(bytes) return (dissect.packet(bytes, nil, nil, true)) end

-- Like decode_body, for the Lua values in a named call or its reply.
local function decode_values(body)
  local values, at = {}, 1
  while at and at <= #body do values[#values + 1], at = serialize.read(body, at) end
  if not at or #values == 0 then return nil end
  return values, function(list)
    for index, value in ipairs(list) do list[index] = serialize.write(value, "value") end
    return table.concat(list)
  end
end

-- Returns the decoded body of a message and a function that encodes it, or nil if it is opaque.
local function decode_body(message)
  local kind = not payload.forward_header(message) and payload.kind(message)
  local decoded = kind and kind ~= "digest" and payload.read(kind, message.body)
  if decoded then return decoded, function(value) return codec.write_payload(kind, value) end end
  -- State transfer bodies start with a digest, and the dissector skips the rest.
  local digest, length = field.read("digest", message.body or "")
  if not digest or #digest == 0 then return decode_values(message.body or "") end
  local rest = message.body:sub(length + 1)
  return digest, function(value) return field.write("digest", value) .. rest end
end

function Mutator:mutate_message(message)
  local r, slots = self.random, {}
  local decoded, encode = decode_body(message)
  if message.body and r:below(encode and 8 or 2) == 0 then
    message.body = mutate_bytes(r, message.body)
    return
  end
  local body = { decoded }
  collect_slots(body, slots)
  for _, header in ipairs(message.headers) do
    local is_target = header.name ~= "tp" and (not self.is_upper or UPPER[header.name])
    if is_target then collect_slots(header.fields, slots) end
  end
  if #slots == 0 then return end
  for _ = 0, r:below(2) do self:mutate_slot(unpack(pick(r, slots))) end
  if r:below(8) == 0 then message.flags = r:below(2048) end
  if not encode then return end
  local ok, bytes = pcall(encode, body[1])
  if ok then message.body = bytes end
end

local CALL_TYPES = { [0] = "request", "reply", "exception" }
local CORRELATORS = { [200] = "bytes", [1024] = "named", [1025] = "inspection", [1026] = "reset" }
local LEVELS = { [0] = "reception", "completion", "delivery" }

local function type_of(header)
  local fields = header.fields or {}
  if header.name ~= "correlator" then return header.type_name or LEVELS[fields.ack_on] or "" end
  return ("%s_%s%s"):format(CORRELATORS[fields.correlator], CALL_TYPES[fields.type],
    fields.excluded and "_excluding" or "")
end

-- Returns the class of a decoded message, for example "unicast:data map:sum".
local function class_of(message)
  local words = {}
  for _, header in ipairs(message.headers) do
    if header.name ~= "tp" then
      table.insert(words, header.name .. ":" .. type_of(header))
    end
  end
  local map_kind = message.body and message.body:match "^(%l%l%l)%x%x%x%x%x%x "
  words[#words + 1] = map_kind and "map:" .. map_kind
  return table.concat(words, " ")
end

--- Returns the class of each message in a packet.
function Mutator.classes_of(bytes)
  local classes = {}
  for index, message in ipairs(decode_headers(bytes).messages) do
    classes[index] = class_of(message)
  end
  return classes
end

local function has_upper_header(class)
  for name in class:gmatch "([%w_]+):" do
    if UPPER[name] then return true end
  end
end

function Mutator:is_target(class)
  if self.is_upper and not has_upper_header(class) then return false end
  if self.counts[class] == nil then
    self.counts[class] = self.random:below(self.rarity) == 0 and 0
  end
  if not self.counts[class] then return false end
  self.counts[class] = self.counts[class] + 1
  return self.random:below(self.counts[class]) < 8
end

--- Returns two mutated copies of a packet for each message in it that this mutator chooses to
--- attack. Copies that cannot be encoded or are too large are omitted.
---@param bytes string a valid packet
---@return string[] packets
---@return string[] classes of the original of each packet's mutated message
function Mutator:mutate(bytes)
  local packets, classes = {}, {}
  for index, class in ipairs(Mutator.classes_of(bytes)) do
    for _ = 1, self:is_target(class) and 2 or 0 do
      local packet = decode_headers(bytes)
      self:mutate_message(packet.messages[index])
      local ok, encoded = pcall(dissect.encode, packet) -- Not every value fits its field.
      if ok and #encoded < MAX_PACKET then
        packets[#packets + 1], classes[#classes + 1] = encoded, class
      end
    end
  end
  return packets, classes
end

--- Creates a mutator for one fuzzing round (one simulation).
---@param random table generator from support/random.lua
---@param pick_address function returns the address of a member or non-member
---@param rarity integer the mutator attacks one in this many classes
---@param is_upper? boolean Attack only calls, rsvp and settings. A forged seqno would stall the
---  group before their exchanges get far.
function Mutator.new(random, pick_address, rarity, is_upper)
  return setmetatable({ random = random, pick_address = pick_address, rarity = rarity,
    is_upper = is_upper, counts = {} }, Mutator)
end

return Mutator
