-- Serialization of Lua values: round trips, unsupported values and malformed input.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local random = require "support.random"
local seeds = require "support.seeds"
local serialize = require "neap.base.serialize"

ffi.cdef 'void *spec_malloc(size_t) asm("malloc"); void spec_free(void *) asm("free");'
local libc = ffi.C

local SYNTAX = "0123456789-+.e;:dsTiumzntf"
local RARE = { 0 / 0, -math.huge, 1e300, 2 ^ 53, -7LL, 18446744073709551615ULL, quantity.time(5),
  quantity.size(6), ("long"):rep(600) }

local function round_trip(value)
  local text = assert(serialize.write(value))
  local decoded, at = serialize.read(text)
  assert.equal(#text + 1, at)
  return decoded
end

-- Returns a random value with at most `depth` levels of tables.
local function random_value(r, depth)
  local kind = r:below(depth > 0 and 7 or 5)
  if r:below(20) == 0 then return RARE[r:below(#RARE) + 1] end
  if kind == 0 then return r:below(2) == 0 end
  if kind == 1 then return r:below(1000) - 500 end
  if kind == 2 then return (r:below(1e6) - 5e5) / 7 end
  if kind <= 4 then return ("x\0;:"):rep(r:below(4)) .. r:below(100) end
  local t = {}
  for i = 1, r:below(depth == 1 and 24 or 5) do t[i] = random_value(r, depth - 1) end
  for _ = 1, r:below(4) do t["k" .. r:below(9)] = random_value(r, depth - 1) end
  if r:below(3) == 0 then t[true], t[2.5], t["1"] = 1, "half", "text" end
  return t
end

-- Truncates a text, or replaces or inserts up to three bytes.
local function damage(r, text)
  if r:below(4) == 0 then return text:sub(1, r:below(#text)) end
  for _ = 0, r:below(3) do
    local at, pick = r:below(#text) + 1, r:below(#SYNTAX) + 1
    local byte = r:below(3) == 0 and string.char(r:below(256)) or SYNTAX:sub(pick, pick)
    text = text:sub(1, at - 1) .. byte .. text:sub(at + r:below(2))
  end
  return text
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
      assert(keys.deep_equal(value, round_trip(value)))
      assert.equal(serialize.write(value), serialize.write(round_trip(value)))
    end
  end)

  it("writes the bytes that stores and other members rely on", function()
    for _, case in ipairs {
      { "T7:fd1;td2;d-1.5;s0:d1;ts0:fs1:ats1:\255T0:",
        { [true] = 2, [false] = 1, [-1.5] = "", true, [""] = false, a = true, ["\255"] = {} } },
      { "d-0;", -1 / math.huge }, { "d-999999999999999;", 1 - 1e15 }, { "d1e+17;", 1e17 },
      { "d0.10000000000000001;", 0.1 }, { "dnan;", 0 / 0 }, { "d-inf;", -math.huge },
      { "d2.9802322387695313e-08;", 2 ^ -25 }, -- snprintf() would round this tie down.
      { "i-9223372036854775808;", -9223372036854775807LL - 1 }, { "u7;", 7ULL },
      { "i-7;", ffi.new("const long long", -7) }, { "u7;", ffi.new("unsigned long long", 7) },
      { "m20;", quantity.time(20) }, { "z4000;", quantity.size(4000) },
    } do
      assert.equal(case[1], serialize.write(case[2]))
      assert.equal(case[1], serialize.write(round_trip(case[2])))
    end
  end)

  it("survives a finalizer that empties the table and serializes another", function()
    local value, cycles, nested = {}, 0, nil
    for index = 1, 30 do value[("%d."):format(index):rep(20)] = index + 0LL end
    local function on_cycle() -- It must not use `pairs`, even through `assert`; see keys.each.
      cycles = cycles + 1
      if cycles < 10 then return ffi.gc(ffi.new "char[1]", on_cycle) end
      for key in keys.each(value) do value[key] = nil end
      nested = serialize.write { 0.5, { "x" } }
    end
    -- With these settings, every allocation runs a whole cycle of the collector.
    local pause, step = collectgarbage("setpause", 0), collectgarbage("setstepmul", 0)
    collectgarbage()
    ffi.gc(ffi.new "char[1]", on_cycle)
    local text = serialize.write(value)
    collectgarbage("setpause", pause)
    collectgarbage("setstepmul", step)
    assert.equal("T2:d1;d0.5;d2;T1:d1;s1:x", nested)
    assert.equal(30, select(2, text:gsub("s%d+:[%d.]+i%d+;", ""))) -- The entries are intact.
  end)

  it("converts numbers exactly, as tonumber does #slow", function()
    local r, pun = random.new(3), ffi.new "union { double number; uint32_t halves[2]; }"
    for index = 1, 30000 do
      pun.halves[0], pun.halves[1] = r:below(2 ^ 32), r:below(0x7ff00000) -- Not NaN.
      local number = index % 3 == 0 and pun.number or (r:below(2 ^ 31) - 2 ^ 30)
        * (index % 3 == 1 and 2 ^ (r:below(90) - 60) or 10 ^ (r:below(30) - 20))
      local text = ("d%.17g;"):format(number)
      local written = serialize.write(number) -- The versions of LuaJIT round ties differently.
      assert(tonumber(written:sub(2, -2)) == number and #written <= #text + 1, text)
      assert(serialize.read(text) == number and serialize.read(written) == number, text)
    end
  end)

  it("rounds a tie in the 17th digit up, as all releases do", function()
    assert.equal("d1.0000076293945313;", serialize.write(1 + 2 ^ -17))
    assert.equal("d2.9802322387695313e-08;", serialize.write(2 ^ -25))
  end)

  it("reports the path of a value that cannot be serialized", function()
    local deep = {}
    deep.deep = deep
    for expected, value in pairs {
      ["args.a.2: cannot serialize a function"] = { a = { 1, print } },
      ["args: cannot serialize a table as a table key"] = { [{}] = 1 },
      ["args.true.1.5: cannot serialize a thread"] =
        { [true] = { [1.5] = coroutine.create(print) } },
      ["args.b: serialized size exceeds"] = { a = ("x"):rep(6e5), b = ("x"):rep(6e5), c = print },
      ["table nesting exceeds 32 levels"] = deep,
      ["serialized size exceeds 1000000 bytes"] = ("x"):rep(1000000),
      ["args: cannot serialize a cdata"] = ffi.new "char[3]",
    } do
      local text, err = serialize.write(value, "args")
      assert.is_nil(text)
      assert(err:find(expected, 1, true), err)
    end
  end)

  -- The sanitizers cannot see the end of a Lua string, so the input is in memory from malloc().
  local function fuzz(seed)
    local r, rejected = random.new(seed), 0
    for _ = 1, 2000 do
      local text = damage(r, serialize.to_body({ random_value(r, 3) }, "send"))
      local copy = libc.spec_malloc(#text)
      ffi.copy(copy, text, #text)
      local value = serialize.read_body(copy, #text)
      libc.spec_free(copy)
      if not value then rejected = rejected + 1 end
      if value then
        assert(C.neap_value_is_valid(text:sub(5), #text - 4), text)
        assert.equal(serialize.write(value), serialize.write(round_trip(value)))
      end
    end
    assert(rejected > 500 and rejected < 1950, rejected)
  end

  it("stays within bounds on truncated or corrupted input #slow",
    function() seeds.each(20, fuzz) end)

  it("skips entries without a value, each of which could rehash the table", function()
    local parts = {}
    for index = 1, 2 ^ 13 - 1 do parts[index] = serialize.write(index + 0.5) .. "t" end
    for index = 1, 2 ^ 13 do parts[#parts + 1] = serialize.write(-index) .. "n" end
    local began = os.clock()
    local value = serialize.read(("T%d:"):format(#parts) .. table.concat(parts))
    assert.is_true(os.clock() - began < 0.25) -- With rehashing, it takes over a second.
    assert.equal(2 ^ 13 - 1, #keys.sorted(value))
  end)

  it("appends a suffix, which does not count towards the limit", function()
    local function reverse(bytes, len) return ffi.string(bytes, len):reverse() end
    assert.equal("s2:abba:2s", serialize.write("ab", "value", 5, reverse))
  end)

  it("allocates little for tables that claim more entries than follow", function()
    local text = ("T400000:t"):rep(31) .. ("?"):rep(1e6)
    collectgarbage "stop"
    finally(function() collectgarbage "restart" end)
    local before = collectgarbage "count"
    assert.is_nil((serialize.read(text)))
    assert.is_true(collectgarbage "count" - before < 500)
  end)

  it("rejects malformed input and lengths that exceed it", function()
    for _, text in ipairs { "T99999999:", "T4:d1;d2;", "s5:abcd", "s99999999:x", "d;", "dx;", "",
      "u999999999999999999999;", "Tx:", "T1:nt", "T1:dnan;t", ("T1:t"):rep(40), "q", "m-1;" } do
      local decoded, at = serialize.read(text)
      assert(decoded == nil and at == nil, text)
    end
    assert.has_error(function() serialize.read { 1, 2, 3 } end, "expected a string")
  end)
end)
