-- flush_sent starts at a full window, and the default timeout measures the lack of progress.

local group = require "support.group"
local neap = require "neap"

local LARGE = ("x"):rep(1e6) -- 8 s at 1 Mbit/s.

describe("flush_sent", function()
  local g
  after_each(function() g:close() end)

  local function form(stack, with)
    g = group.empty { stack = stack, with = with, mtu = "1472B" }:form { "ann", "bob", "cho" }
    g:run "1s"
  end

  local function slow_down() g.sim:set { capacity = "125kB", queue = "32kB" } end

  local function flush_sent(name, to)
    g[name].rsvp.timeout = "2s"
    return g:timed(function() return g[name]:flush_sent { to = to } end)
  end

  for _, to in ipairs { false, "bob" } do
    to = to or nil
    local kind = to and "unicasts" or "multicasts"

    it("confirms a full window of " .. kind .. " without a reminder #slow", function()
      form("lan", { rsvp = { resend = "off" }, nakack = { window_messages = 64 },
        unicast = { window_messages = 64 } })
      local elapsed, ok = g:timed(function()
        while g.ann:send("x", { to = to, block = false }) do end
        return g.ann:flush_sent { to = to }
      end)
      assert.is_true(ok and elapsed < 50)
    end)

    for _, stack in ipairs { "lan", "tcp" } do
      it(("waits for %s on a slow link (%s) #slow"):format(kind, stack), function()
        form(stack)
        slow_down()
        assert(g.ann:send(LARGE, { to = to }))
        local elapsed, ok = flush_sent("ann", to)
        assert.is_true(ok and elapsed > 6000)
      end)
    end

    it("waits for " .. kind .. " that are queued behind a large one #slow", function()
      form "lan"
      slow_down()
      g.sim:spawn(function() for _ = 1, 3 do assert(g.ann:send(LARGE, { to = to })) end end)
      g:run "10ms"
      assert.is_true(select(2, flush_sent("ann", to)))
    end)

    it("times out when the receiver of " .. kind .. " hangs #slow", function()
      form("lan", { fd_all = { timeout = "30s" } })
      slow_down()
      assert(g.ann:send(LARGE, { to = to }))
      local started, last_progress = g.sim:now(), 3000 -- In ms. A multicast still reaches cho.
      g.cho:on("message", function() last_progress = (g.sim:now() - started) / 1e6 end)
      g.sim:spawn(function()
        neap.sleep "3s"
        g.sim:pause "bob"
      end)
      local elapsed, _, code = flush_sent("ann", to)
      assert.equal("timeout", code)
      assert.is_true(elapsed > math.max(4500, last_progress), elapsed)
      -- The timeout allows for the replies, which wait 256 ms in a full queue.
      assert.is_true(elapsed < last_progress + 4000 and last_progress < 11000, elapsed)
    end)
  end

  it("is answered ahead of the receiver's own unicasts", function()
    form "tcp"
    slow_down()
    assert(g.bob:send(LARGE, { to = "ann" }))
    g:run("1s"):send("ann", 1, 1)
    assert.is_true(select(2, flush_sent "ann"))
  end)

  it("waits for an order that follows the sequencer's backlog #slow", function()
    form "total"
    slow_down()
    assert(g.ann:send(LARGE))
    g:run("100ms"):send("bob", 1, 1)
    local elapsed, ok = flush_sent "bob"
    assert.is_true(ok and elapsed > 6000)
  end)

  it("sends a bounded number of beacons past the window of a member that hangs", function()
    form("lan", { rsvp = { max_pending = 4 }, nakack = { window_messages = 64 } })
    g.sim:pause "bob"
    g:call(function()
      while g.ann:send("x", { block = false }) do end
      for _ = 1, 20 do g.ann:flush_sent { timeout = "10ms" } end
    end)
    assert.equal(4, g.ann.rsvp.beacons_sent)
  end)

  it("keeps nothing after a timeout at a full window, and starts at once after an ack", function()
    form("lan", { rsvp = { max_pending = 4, resend = "off" }, nakack = { window_messages = 64 } })
    for _ = 1, 3 do
      g.sim:pause "bob"
      g:call(function()
        while g.ann:send("x", { block = false }) do end
        for _ = 1, 4 do g.ann:flush_sent { timeout = "10ms" } end
      end)
      assert.equal(0, g.ann.rsvp.lingering)
      g.sim:resume "bob"
      assert.is_true(select(2, g:run "1s":timed(function() return g.ann:flush_sent() end)))
    end
    assert.equal(15, g.ann.rsvp.beacons_sent)
  end)

  for _, resend in ipairs { "auto", "off" } do
    it("starts once a long stall ends, in spite of a flood, with resend = " .. resend .. " #slow",
      function()
      g = group.new { latency = "20ms",
        with = { rsvp = { max_pending = 4, resend = resend }, nakack = { window_messages = 64 } } }
      g.sim:pause "cho"
      g:call(function()
        while g.ann:send("x", { block = false }) do end
        for _ = 1, 6 do g.ann:flush_sent { timeout = "10ms" } end
      end)
      local ok
      g.sim:spawn(function() ok = g.ann:flush_sent() end)
      g.sim:spawn(function()
        while g.ann:send "x" do end
      end)
      g:run("1s").sim:resume "cho"
      g:run "1s"
      assert.is_true(ok)
    end)
  end

  for _, end_of_stall in ipairs { "resume", "kill" } do
    it("passes a flooding sender after many timeouts and a " .. end_of_stall .. " #slow", function()
      g = group.new { with = { rsvp = { max_pending = 4 }, nakack = { window_messages = 64 } } }
      g.sim:pause "cho"
      g:call(function()
        while g.ann:send("x", { block = false }) do end
        for _ = 1, 6 do g.ann:flush_sent { timeout = "10ms" } end
      end)
      g.sim[end_of_stall](g.sim, "cho")
      g:run("1min").sim:set { latency = "20ms" }
      g.sim:spawn(function()
        while g.ann:send "x" do end
      end)
      assert.is_true(select(2, g:run "1s":timed(function() return g.ann:flush_sent() end)))
    end)
  end
end)
