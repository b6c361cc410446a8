-- Merges of large groups with the default stack. Every link between the sides must be known to work
-- at one moment, which packet loss makes harder the more links there are.

local neap = require "neap"
local seeds = require "support.seeds"

local SIZE = 32

-- Splits a group into `count` sides, and heals the network with the given packet loss.
local function split_and_merge(seed, count, loss, limit)
  local sim, channels, sides = neap.sim { seed = seed, latency = "1ms", checking = false }, {}, {}
  local function all_have(size)
    for _, channel in ipairs(channels) do
      if channel.gms.members ~= size then return false end
    end
    return true
  end
  for i = 1, SIZE do
    local side = i % count + 1
    channels[i] = sim:join("g", { stack = "lan", name = "m" .. i })
    sides[side] = sides[side] or {}
    table.insert(sides[side], channels[i])
  end
  sim:run "5s"
  assert.is_true(all_have(SIZE))
  sim:partition(unpack(sides))
  sim:run "70s"
  assert.is_true(all_have(SIZE / count))
  sim:heal()
  sim:set { loss = loss }
  sim:run(limit)
  assert.is_true(all_have(SIZE))
  sim:close()
end

describe("a group of 32 members", function()
  it("merges from single members within max_interval", function()
    seeds.each(2, function(seed) split_and_merge(seed, SIZE, 0, "10s") end)
  end)

  for _, percent in ipairs { 30, 40 } do
    it(("merges from two halves at %d%% packet loss #slow"):format(percent), function()
      seeds.each(2, function(seed) split_and_merge(seed, 2, percent / 100, "1min") end)
    end)
  end
end)
