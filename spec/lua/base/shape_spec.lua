-- The checker of untrusted data.

local Random = require "neap.sim.random"
local fails = require("support.expect").fails
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local shape = require "neap.base.shape"

describe("a shape", function()
  it("keeps a string exact, and makes a text short and printable", function()
    local evil = "\27[2J\n" .. ("x"):rep(1000)
    assert.equal(evil, shape.string(evil, "v"))
    assert.equal("\\x1b[2J\\x0a" .. ("x"):rep(shape.MAX_TEXT - 5) .. "...", shape.text(evil, "v"))
  end)

  it("drops unlisted fields, and keeps false", function()
    local row = shape.record { a = shape.optional(shape.any), b = shape.optional(shape.text) }
    assert.same({ a = false }, row({ a = false, c = 1 }, "v"))
  end)

  it("refuses the long list that cut_list cuts, and a list with gaps or other keys", function()
    assert.same({ 1, 2 }, shape.cut_list(shape.number, 2)({ 1, 2, "x" }, "v"))
    fails("v's length must be at most 2, got 3", shape.list(shape.number, 2), { 1, 2, 3 }, "v")
    local sparse = {}
    for power = 0, 30 do sparse[2 ^ power] = true end -- The operator # may return 2^30.
    for _, value in ipairs { sparse, { 1, x = 2 }, { [2] = 1 } } do
      fails("v must be a list", shape.list(shape.any), value, "v")
    end
  end)

  it("converts a 64-bit integer only to a number that is exact, or is a time", function()
    assert.equal("number", type(shape.integer(0, 100)(7ULL, "v")))
    assert.equal("18446744073709551615ULL", tostring(shape.integer(0, 2 ^ 64)(-1ULL, "v")))
    assert.equal(2 ^ 60, shape.time(2LL ^ 60, "v"))
    fails("v must be a number", shape.time, -1LL, "v")
  end)

  it("names the invalid part and what it expects", function()
    local even = shape.where(shape.number, "even", function(n) return n % 2 == 0 end)
    local row = shape.record { sizes = shape.map(shape.text, shape.list(even)) }
    fails("v.sizes['a\\x0a'][2] must be even, got 3", row, { sizes = { ["a\n"] = { 2, 3 } } }, "v")
    fails("v.sizes[1]'s key must be a string, got 1", row, { sizes = { {} } }, "v")
  end)
end)

describe("a random shape", function()
  local function is_number(value, limit)
    return type(value) == "number" and value >= 0 and value < limit
  end

  -- A model has a `shape`, a `sample` that this must accept unchanged, and an independent test.
  local LEAVES = {
    { shape = shape.string, sample = "\27\0\n", allows = function(v)
      return type(v) == "string"
    end },
    { shape = shape.text, sample = "ann", allows = function(v)
      return type(v) == "string" and not v:find "%c" and #v <= 4 * shape.MAX_TEXT + 3
    end },
    { shape = shape.number, sample = 0.5, allows = function(v) return is_number(v, 2 ^ 53) end },
    { shape = shape.time, sample = 2 ^ 62, allows = function(v) return is_number(v, 2 ^ 63) end },
    { shape = shape.integer(0, 10), sample = 9, allows = function(v)
      return is_number(v, 10) and v % 1 == 0
    end },
    { shape = shape.flag, sample = true, allows = function(v) return type(v) == "boolean" end },
    { shape = shape.duration, sample = quantity.time(5), allows = quantity.is },
  }

  -- Returns the test for a table whose entries all pass allows(key, item).
  local function table_of(allows)
    return function(value)
      if type(value) ~= "table" then return false end
      for key, item in pairs(value) do
        if not allows(key, item) then return false end
      end
      return true
    end
  end

  local function new_model(random, depth)
    if depth == 0 then return random:pick(LEAVES) end
    local a, b = new_model(random, depth - 1), new_model(random, random:below(depth))
    local kind = random:pick { "record", "map", "list", "cut_list" }
    if kind == "record" then
      local fields = { a = a, b = b }
      local has_fields = table_of(function(k, v) return fields[k] and fields[k].allows(v) end)
      return { shape = shape.record { a = a.shape, b = shape.optional(b.shape) },
        sample = { a = a.sample, b = b.sample },
        allows = function(v) return has_fields(v) and v.a ~= nil end }
    elseif kind == "map" then
      return { shape = shape.map(shape.string, a.shape), sample = { x = a.sample, y = a.sample },
        allows = table_of(function(k, v) return type(k) == "string" and a.allows(v) end) }
    end
    return { shape = shape[kind](a.shape, 2), sample = { a.sample, a.sample },
      allows = table_of(function(k, v) return (k == 1 or k == 2) and a.allows(v) end) }
  end

  local CYCLE = {}
  CYCLE[1], CYCLE.a, CYCLE.b = CYCLE, CYCLE, CYCLE
  local RING = {}
  RING[1] = RING
  local JUNK = { false, -1, 0 / 0, math.huge, 2 ^ 53, 1.5, -1LL, 3ULL, "", "\27[2J",
    ("\255"):rep(500), {}, CYCLE, RING, print, quantity.size(1) }

  -- Replaces, adds or removes one entry somewhere in `holder`.
  local function damage(random, holder)
    local key = random:pick(keys.sorted(holder))
    if type(holder[key]) == "table" and random:chance(0.7) then
      return damage(random, holder[key])
    end
    if random:chance(0.2) then key = random:pick { 3, 2 ^ 30, true, "\27" } end
    holder[key] = nil
    if random:chance(0.9) then holder[key] = random:pick(JUNK) end
  end

  -- Raises an error instead of hanging if the shape takes too many instructions.
  local function check_bounded(model, value)
    local co = coroutine.create(model.shape)
    debug.sethook(co, function() error("too slow", 0) end, "", 1e6)
    local ok, result = coroutine.resume(co, value, "root")
    debug.sethook(co)
    return ok, result
  end

  it("keeps valid data, and gives a conforming copy of damaged data or its path", function()
    local outcomes = { [true] = 0, [false] = 0 }
    for seed = 1, 300 do
      local random, case = Random.new(seed), "seed " .. seed
      local model = new_model(random, seed % 4)
      local copy = model.shape(model.sample, "root")
      assert(keys.deep_equal(model.sample, copy), case)
      assert(type(copy) ~= "table" or copy ~= model.sample, case)
      local holder = { copy }
      damage(random, holder)
      local ok, result = check_bounded(model, holder[1])
      outcomes[ok] = outcomes[ok] + 1
      if ok then
        assert(model.allows(result), case)
      else
        assert(result:find "^root%C* must be %C+, got %C+$", case .. ": " .. result)
      end
    end
    assert.is_true(outcomes[true] > 30 and outcomes[false] > 30)
  end)
end)
