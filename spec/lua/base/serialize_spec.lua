-- Serialization of Lua values: round trips, unsupported values and malformed input.

local ffi = require "ffi"
local quantity = require "neap.base.quantity"
local random = require "support.random"
local serialize = require "neap.base.serialize"

local function round_trip(value)
  local text = assert(serialize.write(value))
  local decoded, at = serialize.read(text)
  assert.equal(#text + 1, at)
  return decoded
end

-- Returns a random value with at most `depth` levels of tables.
local function random_value(r, depth)
  local kind = r:below(depth > 0 and 7 or 5)
  if kind == 0 then return r:below(2) == 0 end
  if kind == 1 then return r:below(1000) - 500 end
  if kind == 2 then return (r:below(1e6) - 5e5) / 7 end
  if kind <= 4 then return ("x\0;:"):rep(r:below(4)) .. r:below(100) end
  local t = {}
  for i = 1, r:below(5) do t[i] = random_value(r, depth - 1) end
  for _ = 1, r:below(4) do t["k" .. r:below(9)] = random_value(r, depth - 1) end
  if r:below(3) == 0 then t[true], t[2.5], t["1"] = 1, "half", "text" end
  return t
end

describe("serialize", function()
  it("round-trips every supported type", function()
    assert.is_nil(round_trip(nil))
    for _, value in ipairs { true, false, 0, -1.5, 1 / 3, 2 ^ 53, 1e300, -1e-300, math.huge,
      -math.huge, "", "a\0b;:", { }, { 1, 2, { a = { b = false } } } } do
      assert.same(value, round_trip(value))
    end
    local nan = round_trip(0 / 0)
    assert(nan ~= nan)
    local large = round_trip(18446744073709551615ULL)
    assert(ffi.istype("uint64_t", large) and large == 18446744073709551615ULL)
    local small = round_trip(-9223372036854775807LL)
    assert(ffi.istype("int64_t", small) and small == -9223372036854775807LL)
    assert(round_trip(quantity.time(50e6)) == "50ms" and round_trip(quantity.size(4e6)) == "4MB")
  end)

  it("round-trips random tables with a canonical encoding #slow", function()
    local r = random.new(7)
    for _ = 1, 500 do
      local value = random_value(r, 4)
      assert.same(value, round_trip(value))
      assert.equal(serialize.write(value), serialize.write(round_trip(value)))
    end
  end)

  it("reports the path of a value that cannot be serialized", function()
    local deep = {}
    deep.deep = deep
    for expected, value in pairs {
      ["args.a.2: cannot serialize a function"] = { a = { 1, print } },
      ["args: cannot serialize a table as a table key"] = { [{}] = 1 },
      ["table nesting exceeds 32 levels"] = deep,
      ["serialized size exceeds 1000000 bytes"] = ("x"):rep(1000000),
      ["args: cannot serialize a cdata"] = ffi.new "char[3]",
    } do
      local text, err = serialize.write(value, "args")
      assert.is_nil(text)
      assert(err:find(expected, 1, true), err)
    end
  end)

  it("stays within bounds on truncated or corrupted input", function()
    local r, rejected = random.new(3), 0
    for _ = 1, 2000 do
      local text = serialize.write(random_value(r, 3))
      if r:below(2) == 0 then
        text = text:sub(1, r:below(#text))
      else
        local at = r:below(#text) + 1
        text = text:sub(1, at - 1) .. string.char(r:below(256)) .. text:sub(at + 1)
      end
      local _, at = serialize.read(text)
      if not at then rejected = rejected + 1 end
      assert(not at or at <= #text + 1)
    end
    assert(rejected > 500)
  end)

  it("rejects malformed input and lengths that exceed it", function()
    for _, text in ipairs { "T99999999:", "T4:d1;d2;", "s5:abcd", "s99999999:x", "d;", "dx;", "",
      "u999999999999999999999;", "Tx:", "T1:nt", "T1:dnan;t", ("T1:t"):rep(40), "q", "m-1;" } do
      local decoded, at = serialize.read(text)
      assert(decoded == nil and at == nil, text)
    end
  end)
end)
