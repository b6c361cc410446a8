-- Neap members with different protocol versions (generations) must not share a group.

local neap = require "neap"
local why = require "neap.why"

-- Returns the bytes of an encoded address that begin with "neap" and the generation.
local function prefix_of(channel)
  return (channel.address:gsub("-", ""):sub(1, 16):gsub("..", function(hex)
    return string.char(tonumber(hex, 16))
  end))
end

-- Carries the packets of two partitioned members across for `seconds`, translating addresses so
-- that `disguised` appears to have another generation.
local function relay(sim, disguised, generation, seconds)
  local real, seen = prefix_of(disguised), sim:now() - 1
  local fake = "neap" .. string.char(generation) .. real:sub(6)
  for _ = 1, seconds * 100 do
    sim:run "10ms"
    for _, packet in ipairs(sim:log()) do
      if packet.sent > seen and packet.from ~= "relay" then
        sim:inject { from = "relay", to = packet.from == "ann" and "bob" or "ann",
          bytes = packet.bytes:gsub("neap....", { [real] = fake, [fake] = real }) }
      end
    end
    seen = sim:now()
  end
end

describe("a member of another protocol version", function()
  local sim, ann, bob, reported

  before_each(function()
    sim, reported = neap.sim { latency = "1ms", log = 20 }, {}
    sim:partition({ "ann" }, { "bob" })
    ann = sim:join("g", { stack = "lan", name = "ann" })
    sim:run "2s"
    bob = sim:join("g", { stack = "lan", name = "bob", on = {
      warning = function(warning) table.insert(reported, warning.text) end,
    } })
  end)

  after_each(function() sim:close() end)

  local function expect_refusal(text)
    assert.is_nil(bob:view())
    assert.matches(text, tostring(why.not_joined(bob)):gsub("%s+", " "), 1, true)
    assert.equal(1, ann.gms.views)
  end

  it("is refused by the coordinator", function()
    relay(sim, bob, 1, 2)
    expect_refusal "incompatible Neap protocol versions: bob has version 1, ann has version 2"
  end)

  it("is not asked for admission", function()
    relay(sim, ann, 1, 2)
    expect_refusal "incompatible Neap protocol versions: ann has version 1, bob has version 2"
    assert.equal(0, ann.gms.join_requests)
  end)

  it("is not merged with", function()
    sim:run "2s"
    relay(sim, ann, 3, 15)
    assert.same({ "bob" }, bob:view().members)
    assert.same({ "merge: cannot merge with ann: it has Neap protocol version 3, not 2" }, reported)
  end)
end)
