-- A number reads back as the same number wherever Neap turns one into text.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local json = require "neap.base.json"
local neap = require "neap"
local sends = require "neap.scenario.sends"
local seeds = require "spec.support.seeds"
local to_text = require "neap.base.to_text"

local BITS = ffi.typeof "union { double number; uint32_t halves[2]; }"
local EDGES = { 0, 0.1, 0.1 + 0.2, 1 / 3, 1e14, 1e15, 2 ^ 53 - 1, 2 ^ 53, 2 ^ 53 + 2, -2 ^ 53,
  2 ^ 63, 2 ^ 64, 1736063861123457, 1736063861.123457, 5e-324, 1.7976931348623157e308 }

-- Returns the edge cases, and finite numbers that are random bits, integers and fractions.
local function numbers(seed, count)
  math.randomseed(seed)
  local list = { unpack(EDGES) }
  while #list < count do
    local bits = BITS { halves = { math.random(0, 2 ^ 32 - 1), math.random(0, 2 ^ 32 - 1) } }
    if bits.halves[1] % 2 ^ 31 < 0x7ff00000 then table.insert(list, bits.number) end
    table.insert(list, math.floor(math.random() * 2 ^ math.random(53)))
    table.insert(list, math.random(-1e6, 1e6) / 1000)
  end
  return list
end

local function assert_reads_back(number, text)
  assert(tonumber(text) == number, ("%.17g has become %s"):format(number, text))
end

describe("the text of a number", function()
  it("is that of tostring where that is exact, except that integers have no exponent", function()
    for value, text in pairs { [0.1] = "0.1", [-7] = "-7", [1e15] = "1000000000000000",
      [2 ^ 53] = "9007199254740992", [1e100] = "1e+100", [0.1 + 0.2] = "0.30000000000000004",
      [1 / 3] = "0.3333333333333333", [-math.huge] = "-inf", [true] = "true", x = "x" } do
      assert.equal(text, to_text(value))
    end
    assert.equal("nan", to_text(0 / 0))
    assert.equal("-0", to_text(-1 / math.huge))
  end)

  for seed = 1, seeds.count(3) do
    it("reads back from JSON and from errors, seed " .. seed .. " #slow", function()
      for _, number in ipairs(numbers(seed, 3000)) do
        assert_reads_back(number, to_text(number))
        assert_reads_back(number, json.encode(number))
        assert_reads_back(number, number == 1 and 1 or json.encode { [number] = 0 }:match '"(.-)"')
        assert_reads_back(number, argument.describe(number))
        assert_reads_back(number, errors.describe { n = number }:match "= (%S+)")
        assert_reads_back(number, select(2, pcall(errors.raise, "got %s", number)):match "%S+$")
        assert_reads_back(number, select(2, pcall(neap.assert, nil, "x", number)):match "%S+$")
      end
    end)

    it("reads back from a body, as a scenario expects it, seed " .. seed, function()
      local sim, sent, observed, received = neap.sim { seed = seed }, numbers(seed, 200), {}, {}
      finally(function() sim:close() end)
      local ann = sim:join("g", { stack = "lan", name = "ann",
        on = { message = function(msg) table.insert(received, msg.body) end } })
      sends.observe(ann, function(bytes) table.insert(observed, bytes) end)
      sim:run "3s"
      sim:spawn(function()
        for _, number in ipairs(sent) do assert(ann:send(number)) end
      end)
      sim:run "1s"
      assert.same(observed, received)
      for index, number in ipairs(sent) do assert_reads_back(number, received[index]) end
    end)
  end

  it("reads back from a parameter, the journal and a range error", function()
    local sim, number = neap.sim {}, 0.1 + 0.2
    finally(function() sim:close() end)
    local ann = sim:join("g", { stack = "lossy", name = "ann" })
    sim:run "3s"
    assert(ann.stack:set { discard = { up = number } })
    assert.matches("0.30000000000000004", tostring(ann.stack.discard), 1, true)
    assert.matches("0.30000000000000004", tostring(ann.stack:journal()), 1, true)
    local beyond = { discard = { up = 1 + 2 ^ -52 } }
    assert.error_matches(function() neap.assert(ann.stack:set(beyond)) end,
      "1.0000000000000002 is outside", 1, true)
  end)
end)
