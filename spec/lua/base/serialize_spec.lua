-- value: what goes in comes out; what is not one of ours comes out as nothing.

local ffi = require "ffi"
local quantity = require "neap.base.quantity"
local random = require "support.random"
local serialize = require "neap.base.serialize"

local function back(given)
  local text = assert(serialize.write(given))
  local got, at = serialize.read(text)
  assert.equal(#text + 1, at)
  return got
end

-- Any value, at most `depth` tables deep.
local function any(r, depth)
  local kind = r:below(depth > 0 and 7 or 5)
  if kind == 0 then return r:below(2) == 0 end
  if kind == 1 then return r:below(1000) - 500 end
  if kind == 2 then return (r:below(1e6) - 5e5) / 7 end
  if kind <= 4 then return ("x\0;:"):rep(r:below(4)) .. r:below(100) end
  local t = {}
  for i = 1, r:below(5) do t[i] = any(r, depth - 1) end
  for _ = 1, r:below(4) do t["k" .. r:below(9)] = any(r, depth - 1) end
  if r:below(3) == 0 then t[true], t[2.5], t["1"] = 1, "half", "text" end
  return t
end

describe("value", function()
  it("gives back what it was given", function()
    assert.is_nil(back(nil))
    for _, one in ipairs { true, false, 0, -1.5, 1 / 3, 2 ^ 53, 1e300, -1e-300, math.huge,
      -math.huge, "", "a\0b;:", { }, { 1, 2, { a = { b = false } } } } do
      assert.same(one, back(one))
    end
    local nan = back(0 / 0)
    assert(nan ~= nan)
    local large = back(18446744073709551615ULL)
    assert(ffi.istype("uint64_t", large) and large == 18446744073709551615ULL)
    local small = back(-9223372036854775807LL)
    assert(ffi.istype("int64_t", small) and small == -9223372036854775807LL)
    assert(back(quantity.time(50e6)) == "50ms" and back(quantity.size(4e6)) == "4MB")
  end)

  it("gives back any table, and the same bytes for it each time", function()
    local r = random.new(7)
    for _ = 1, 500 do
      local one = any(r, 4)
      assert.same(one, back(one))
      assert.equal(serialize.write(one), serialize.write(back(one)))
    end
  end)

  it("says what cannot be sent, and where it is", function()
    local deep = {}
    deep.deep = deep
    for what, given in pairs {
      ["args.a.2: a function cannot be sent"] = { a = { 1, print } },
      ["args: a table as a key cannot be sent"] = { [{}] = 1 },
      ["tables lie more than 32 deep"] = deep,
      ["more than 1000000 bytes in all"] = ("x"):rep(1000000),
      ["args: a cdata cannot be sent"] = ffi.new "char[3]",
    } do
      local text, why = serialize.write(given, "args")
      assert.is_nil(text)
      assert(why:find(what, 1, true), why)
    end
  end)

  it("reads nothing from what was cut short or changed, or reads a value", function()
    local r, nothing = random.new(3), 0
    for _ = 1, 2000 do
      local text = serialize.write(any(r, 3))
      if r:below(2) == 0 then
        text = text:sub(1, r:below(#text))
      else
        local at = r:below(#text) + 1
        text = text:sub(1, at - 1) .. string.char(r:below(256)) .. text:sub(at + 1)
      end
      local _, at = serialize.read(text)
      if not at then nothing = nothing + 1 end
      assert(not at or at <= #text + 1)
    end
    assert(nothing > 500)
  end)

  it("reads no more than is there, however much is said to be", function()
    for _, text in ipairs { "T99999999:", "T4:d1;d2;", "s5:abcd", "s99999999:x", "d;", "dx;", "",
      "u999999999999999999999;", "Tx:", "T1:nt", "T1:dnan;t", ("T1:t"):rep(40), "q", "m-1;" } do
      local got, at = serialize.read(text)
      assert(got == nil and at == nil, text)
    end
  end)
end)
