-- Runs the same tests against the C and Lua versions of fifo, then checks that both deliver exactly
-- the same messages for each seed.

local build = require "support.build"
local group = require "support.group"
local neap = require "neap"

local function stack_of(layer)
  return build.write(("teaching_%s.lua"):format(layer), ([[return stack "teaching_%s" {
  "FIFO multicast without retransmission.",
  %s { window = 32, gap_timeout = "20ms" },
  udp { group = "239.7.7.7:7777" },
}]]):format(layer, layer))
end

-- Starts two members. Unless `net` is given, the network drops, duplicates and reorders packets.
local function new_pair(layer, seed, net)
  local sim = neap.sim { seed = seed, latency = "1ms" }
  sim:set(net or { loss = 0.1, duplicate = 0.05, jitter = "8ms" })
  local received = {}
  local stack = stack_of(layer)
  local ann = sim:join("fifo", { stack = stack, name = "ann" })
  local bob = sim:join("fifo", { stack = stack, name = "bob" })
  bob:on("message", function(msg) received[#received + 1] = tonumber(msg.body) end)
  return sim, ann, bob, received
end

local function send_numbers(sim, ann, count)
  sim:spawn(function()
    for i = 1, count do
      ann:send(tostring(i))
      neap.sleep(i % 10 == 0 and "30ms" or "1ms")
    end
  end)
  sim:settle()
end

local function is_increasing(received)
  for i = 2, #received do if received[i] <= received[i - 1] then return false end end
  return true
end

-- Sends 50 messages. Returns the delivered numbers, the receiver's layer and a summary of the run.
local function run_scenario(layer, seed)
  local sim, ann, bob, received = new_pair(layer, seed)
  send_numbers(sim, ann, 50)
  local metrics = bob.stack[layer]
  return received, metrics, ("%s skipped=%d stale=%d at %d"):format(
    table.concat(received, " "), metrics.skipped, metrics.stale, sim:now())
end

for _, layer in ipairs { "fifo", "fifo_lua" } do
  describe(layer, function()
    it("delivers in order despite loss, duplication and reordering #slow", function()
      group.each_seed(50, function(seed)
        local received = run_scenario(layer, seed)
        assert(is_increasing(received), table.concat(received, " "))
      end)
    end)

    it("leaves no message buffered once the network is idle", function()
      group.each_seed(50, function(seed)
        local received, metrics = run_scenario(layer, seed)
        assert.equal(0, metrics.buffered)
        -- The sum can be below 50, because losing the last messages leaves no visible gap.
        assert(#received + metrics.skipped <= 50)
        assert(#received + metrics.skipped > 40)
      end)
    end)

    it("skips a gap after gap_timeout and not earlier", function()
      local sim, ann, _, received = new_pair(layer, 1, {})
      sim:drop { from = "ann", to = "bob", body = "2", times = 1 }
      for i = 1, 3 do ann:send(tostring(i)) end
      sim:run "20ms"
      assert.same({ 1 }, received)
      sim:run "2ms"
      assert.same({ 1, 3 }, received)
    end)

    it("skips only the lost message when a burst overruns the window", function()
      local sim, ann, bob, received = new_pair(layer, 1, {})
      sim:drop { from = "ann", to = "bob", body = "1", times = 1 }
      for i = 1, 500 do ann:send(tostring(i)) end
      sim:settle()
      assert.equal(499, #received)
      assert.equal(500, received[#received])
      assert.equal(1, bob.stack[layer].skipped)
    end)

    it("drops a duplicate of a message that was delivered while skipping a gap", function()
      local sim, ann, bob, received = new_pair(layer, 1, {})
      bob.stack[layer].window = 4
      sim:drop { to = "bob", body = "0" }
      sim:drop { to = "bob", body = "4" }
      sim:duplicate { to = "bob", body = "2", by = "3ms" }
      for i = 0, 5 do ann:send(tostring(i)) end
      sim:settle()
      assert.same({ 1, 2, 3, 5 }, received)
      assert.equal(2, bob.stack[layer].skipped)
    end)

    it("delivers to a member that joins late", function()
      local sim, ann = new_pair(layer, 1, {})
      for i = 1, 1000 do ann:send(tostring(i)) end
      sim:settle()
      local received = {}
      local cho = sim:join("fifo", { stack = stack_of(layer), name = "cho" })
      cho:on("message", function(msg) received[#received + 1] = tonumber(msg.body) end)
      for i = 1001, 1003 do ann:send(tostring(i)) end
      sim:settle()
      assert.same({ 1001, 1002, 1003 }, received)
    end)
  end)
end

describe("fifo and fifo_lua", function()
  it("behave identically for every seed", function()
    local summaries = { fifo = {}, fifo_lua = {} }
    for _, layer in ipairs { "fifo", "fifo_lua" } do
      group.each_seed(50, function(seed)
        summaries[layer][seed] = select(3, run_scenario(layer, seed))
      end)
    end
    assert.same(summaries.fifo, summaries.fifo_lua)
  end)
end)
