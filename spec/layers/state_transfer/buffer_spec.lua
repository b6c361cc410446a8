-- max_buffered_bytes, and no window or credit limit, decides when a state transfer blocks writers.

local group = require "support.group"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho" }
local LIMIT, WINDOW = 300000, 40000

-- Returns a group whose state is the number of multicasts delivered, and in which cho has begun a
-- transfer from ann. That ends when g.may_finish is set.
local function new(stack, mode, retransmission)
  local counts = {}
  local g = group.new { stack = stack, mtu = "1472B", with = {
    state_transfer = { mode = mode, max_buffered_bytes = LIMIT .. "B" },
    barrier = { max_buffered_bytes = "1kB" }, mfc = { max_credits = WINDOW .. "B" },
    nakack = { retransmission = retransmission, window_bytes = WINDOW .. "B",
      window_messages = 64 },
  }, message = function(g, name)
    if g.delay and name == "cho" then neap.sleep(g.delay) end
    counts[name] = counts[name] + 1
  end }
  g.counts, g.sent = counts, 0
  for _, name in ipairs(NAMES) do
    counts[name] = 0
    g[name]:on("state", function(text) counts[name] = tonumber(text) end)
    g[name]:on("state_request", function(out)
      out:write(tostring(counts[name]))
      while not g.may_finish do neap.sleep "100ms" end
    end)
  end
  g.sim:spawn(function() g.has_state = g.cho:get_state() end)
  return g:run "1s"
end

local function write(g, name, count, size)
  g.sim:spawn(function()
    for _ = 1, count do
      assert(g[name]:send(("x"):rep(size)))
      g.sent = g.sent + 1
    end
  end)
  g:run "5s"
end

local function expect_blocked_at(g, limit, size)
  local least = math.floor(limit / math.max(size, 64))
  local most = least + math.min(64, math.ceil(WINDOW / math.max(size, 1))) + 1
  assert(g.sent >= least and g.sent <= most, ("%d sent, not %d to %d"):format(g.sent, least, most))
end

local function finish(g, count)
  g.may_finish = true
  g:run "20s"
  assert.is_true(g.has_state)
  assert.same({ ann = count, bob = count, cho = count }, g.counts)
  g:close()
end

describe("the buffer limit of a state transfer", function()
  for _, case in ipairs {
    { "state", "applied", "nak", "bob", 1000 }, { "state", "applied", "ack", "cho", 5000 },
    { "state", "barrier", "nak", "ann", 70000 }, { "state", "barrier", "ack", "bob", 0 },
    { "tcp", "applied", "nak", "ann", 20000 }, { "tcp", "barrier", "ack", "cho", 300 },
    { "vsync", "flush", "nak", "bob", 5000 }, { "vsync", "applied", "ack", "bob", 1000 },
    { "vsync", "barrier", "nak", "cho", 1000 }, { "total", "flush", "ack", "ann", 70000 },
    { "total", "flush", "nak", "cho", 300 },
  } do
    local stack, mode, retransmission, writer, size = unpack(case)
    it(("blocks writers, and can be raised: %s, %s, %s, %s sends %d B #slow"):format(unpack(case)),
      function()
        local g, count = new(stack, mode, retransmission), math.ceil(3 * LIMIT / math.max(size, 64))
        write(g, writer, count, size)
        expect_blocked_at(g, LIMIT, size)
        assert.is_true(g.cho.state_transfer.backpressure)
        for _, name in ipairs { "ann", "cho" } do
          g[name].state_transfer.max_buffered_bytes = 2 * LIMIT .. "B"
        end
        g:run "5s"
        expect_blocked_at(g, 2 * LIMIT, size)
        finish(g, count)
      end)
  end

  for _, stack in ipairs { "state", "vsync" } do
    it("is processed before the requester provides a state, on " .. stack .. " #slow", function()
      local g = new(stack, stack == "vsync" and "flush" or "applied", "ack")
      write(g, "bob", 200, 1000)
      g.delay, g.may_finish = "400ms", true -- In total, longer than every timeout.
      g:run "1s"
      assert(g.has_state and g.counts.cho < 10)
      g.bob.state_transfer.mode = "applied"
      assert(g:call(function() return g.bob:get_state { from = "cho" } end))
      assert.equal(1, g.bob.state_transfer.requests_sent)
      finish(g, 200)
    end)
  end

  it("does not keep the packets of the buffered multicasts allocated", function()
    local g = new("state", "applied", "ack")
    local world = g.sim.world.pointer
    write(g, "bob", 20, 5000)
    assert(world.slabs_in_use < 60, tostring(world.slabs_in_use))
    finish(g, 20)
  end)
end)
