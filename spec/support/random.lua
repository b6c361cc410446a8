-- A seeded random generator for specs, with generators for every header field type.

local Field = require "neap.wire.field"

local random = {}
random.__index = random

--- Creates a Park-Miller generator. Its arithmetic is exact in doubles, so a seed gives the same
--- sequence on every machine.
function random.new(seed)
  return setmetatable({ state = seed * 7919 % 2147483646 + 1 }, random)
end

--- Returns an integer in [0, bound).
function random:below(bound)
  self.state = self.state * 48271 % 2147483647
  return self.state % bound
end

--- Returns `len` lowercase letters.
function random:text(len)
  local parts = {}
  for n = 1, len do parts[n] = string.char(97 + self:below(26)) end
  return table.concat(parts)
end

--- Returns a non-negative integer that fits in `width` bits.
function random:bits(width)
  return self:below(2 ^ math.min(width, 30)) * (width > 30 and 2 ^ self:below(width - 30) or 1)
end

local hex = "%02x%02x%02x%02x-%02x%02x-%02x%02x-%02x%02x-%02x%02x%02x%02x%02x%02x"

--- Returns a member address (a UUID) as text.
function random:member()
  local bytes = {}
  for n = 1, 16 do bytes[n] = self:below(256) end
  return hex:format(unpack(bytes))
end

--- Returns an IPv4 or IPv6 address with a port, as text.
function random:physical_addr()
  if self:below(2) == 0 then
    return ("%d.%d.%d.%d:%d"):format(self:below(256), self:below(256), self:below(256),
      self:below(256), self:below(65536))
  end
  return ("[fe80::%x:%x:1:%x]:%d"):format(1 + self:below(65535), 1 + self:below(65535),
    1 + self:below(65535), self:below(65536))
end

--- Returns a list of up to four values produced by generate(self).
function random:list(generate)
  local all = {}
  for n = 1, self:below(5) do all[n] = generate(self) end
  return all
end

local function maybe(generate)
  return function(self)
    if self:below(4) > 0 then return generate(self) end
  end
end

local function signed(width)
  return function(self)
    local value = self:bits(width - 1)
    return self:below(2) == 0 and value or -value
  end
end

local function unsigned(width)
  return function(self) return self:bits(width) end
end

local function view_id(self) return { creator = self:member(), number = self:bits(40) } end

local function digest_entry(self)
  local delivered = self:bits(30)
  return { delivered = delivered, received = delivered + self:bits(20) }
end

local function view(self)
  local value = view_id(self)
  value.members = self:list(self.member)
  value.members[1] = value.members[1] or self:member()
  return value
end

local generators = {
  -- An 8-bit field is usually a header type, so use small values, which are likely to be valid.
  i8 = function(self) return self:below(12) end,
  u8 = function(self) return self:below(9) end,
  i16 = signed(16), u16 = unsigned(16), i32 = signed(32), u32 = unsigned(32), i64 = signed(52),
  cint = unsigned(31), clong = unsigned(52),
  flag = function(self) return self:below(2) == 1 end,
  seq2 = function(self)
    local value = digest_entry(self)
    return { value.delivered, value.received }
  end,
  addr = maybe(function(self)
    return self:below(3) > 0 and self:member() or self:physical_addr()
  end),
  ip = random.physical_addr,
  ip_opt = maybe(random.physical_addr),
  str = maybe(function(self) return self:text(self:below(20)) end),
  utf = function(self) return self:text(self:below(20)) end,
  ascii = maybe(function(self) return self:text(self:below(20)) end),
  bytes = maybe(function(self) return self:text(self:below(40)) end),
  addrs = maybe(function(self) return self:list(self.member) end),
  addrs32 = function(self) return self:list(self.member) end,
  view_id = view_id, view_id_opt = maybe(view_id), view = view, view_opt = maybe(view),
  digest = function(self)
    local all = self:list(digest_entry)
    for _, entry in ipairs(all) do entry.address = self:member() end
    return all
  end,
  seq2s = function(self) return self:list(digest_entry) end,
  seqnos = function(self)
    local first = self:bits(40)
    local all = { first = first, bits = 1 + self:below(200) }
    for bit = 0, all.bits - 1 do
      if self:below(3) == 0 then all[#all + 1] = first + bit end
    end
    return all
  end,
}
generators.digest_opt = maybe(generators.digest)

--- Returns a value of the named header field type.
function random:field(name)
  return assert(generators[name], name)(self)
end

--- Returns `bytes` with one to three mutations: a changed byte, a deleted or repeated range, or
--- an extreme integer.
function random:mutated(bytes)
  for _ = 1, 1 + self:below(3) do
    local at, mutation = 1 + self:below(#bytes), self:below(4)
    if mutation == 0 then
      local byte = (bytes:byte(at) + 2 ^ self:below(8)) % 256
      bytes = bytes:sub(1, at - 1) .. string.char(byte) .. bytes:sub(at + 1)
    elseif mutation == 1 then
      bytes = bytes:sub(1, at) .. bytes:sub(at + 1 + self:below(16))
    elseif mutation == 2 then
      bytes = bytes:sub(1, at) .. bytes:sub(math.max(1, at - self:below(16)))
    else
      local extremes = ({ "\127\255\255\255", "\255\255", "\128\0\0\0", "\127\255", "\255" })
      bytes = bytes:sub(1, at - 1) .. extremes[1 + self:below(5)] .. bytes:sub(at + 4)
    end
    if #bytes == 0 then return bytes end
  end
  return bytes
end

random.hex = Field.hex

return random
