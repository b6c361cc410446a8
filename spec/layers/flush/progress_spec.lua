-- A flush waits for as long as the data that it needs keeps moving, and no longer.

local group = require "support.group"
local neap = require "neap"

local THREE, FOUR = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan" }

-- 1 MB takes 8 s at this rate, which is four timeouts.
local SLOW = { capacity = "125kB", queue = "32kB" }
local WITH = { flush = { timeout = "2s" } }
local LARGE = ("x"):rep(1e6)

local VSYNC_OVER_TCP = neap.stack(function(s) return s.extend("vsync", { s.over_tcp {} }) end)
local TOTAL_OVER_TCP = neap.stack(function(s) return s.extend("total", { s.over_tcp {} }) end)

describe("a flush behind a transfer", function()
  local g
  after_each(function() g:close() end)

  local function form(names, stack, with)
    g = group.synchronous(names, { stack = stack, with = with or WITH, mtu = "1472B" })
  end

  local function assert_no_exclusion(names)
    for _, name in ipairs(names) do
      for _, view in ipairs(g.views[name]) do
        assert.is_true(#view.left == 0 and not view.merged, table.concat(g.history, "\n"))
      end
    end
  end

  it("keeps a sender whose own timeout is much longer #slow", function()
    form(THREE, "vsync", {})
    g.cho.flush.timeout = "10min"
    g.sim:set(SLOW)
    assert(g.cho:send(LARGE:rep(4)))
    g:run("1s"):join("dan"):wait_idle(FOUR)
    assert_no_exclusion(FOUR)
  end)

  for _, case in ipairs {
    { "a member's large multicast", stack = "vsync", senders = { "bob" } },
    { "the sequencer's large multicast", stack = "total", senders = { "ann" } },
    { "three senders that share a link", stack = "total", senders = THREE, bottleneck = 1 },
  } do
    it("admits a joiner after " .. case[1] .. " #slow", function()
      form(THREE, case.stack)
      g.sim:set { capacity = SLOW.capacity, queue = SLOW.queue, bottleneck = case.bottleneck }
      for _, name in ipairs(case.senders) do assert(g[name]:send(LARGE)) end
      g:run("200ms"):join("dan"):wait_idle(FOUR)
      for _, name in ipairs(THREE) do assert.equal(#case.senders, #g.bodies[name]) end
      assert_no_exclusion(FOUR)
    end)
  end

  for _, stack in ipairs { "vsync", "total" } do
    it("keeps a joiner that alone waits behind the coordinator's backlog, on " .. stack .. " #slow",
      function()
      form({ "ann", "bob" }, stack)
      g.sim:set(SLOW)
      assert(g.ann:send(LARGE:rep(3)))
      g:run("200ms"):join("dan"):run("3s"):kill("bob"):run "12s"
      assert.equal("reporting", g:phase "dan")
      g:wait_idle { "ann", "dan" }
      assert.equal(0, g.dan.flush.timeouts)
    end)

    it("delivers unicasts at the member whose multicast it waits for, on " .. stack .. " #slow",
      function()
      form(THREE, stack)
      g.sim:set(SLOW)
      assert(g.ann:send(LARGE))
      g:run("200ms"):join("dan"):run "3s"
      assert.equal("ready", g:phase "ann")
      assert.is_true(g:call(function()
        return g.bob:send("hello", { to = "ann", rsvp = true, timeout = "1s" })
      end))
      assert.equal("hello", g.bodies.ann[#g.bodies.ann])
      assert.equal("ready", g:phase "ann")
    end)
  end

  it("does not time out at a member that provides or fetches a state #slow", function()
    form(THREE, "total")
    g.sim:set(SLOW)
    g.ann:on("state_request", function(out)
      for _ = 1, 300 do out:write(("s"):rep(20000)) end
    end)
    g.bob:on("state", function() end)
    g.sim:spawn(function() assert(g.bob:get_state()) end)
    g:run "1s"
    local flushed = {}
    for _, name in ipairs { "ann", "bob" } do
      g.sim:spawn(function() flushed[name] = g[name]:flush_group() or false end)
    end
    g:run "31s"
    assert.same({}, flushed)
    g:run "40s"
    assert.same({ ann = true, bob = true }, flushed)
  end)

  it("waits for a member that is still receiving a third member's data #slow", function()
    form(THREE, TOTAL_OVER_TCP, { flush = { timeout = "3s" } })
    g.sim:set { from = "bob", to = "cho", capacity = SLOW.capacity }
    assert(g.bob:send(LARGE:rep(7)))
    g:run "200ms"
    local elapsed, ok = g:timed(function() return g.ann:flush_group() end)
    assert.is_true(ok)
    assert.is_true(elapsed > 30000) -- The default limit.
    g:wait_idle(THREE)
    assert_no_exclusion(THREE)
  end)

  for _, window in ipairs { { window_bytes = "20kB" }, { window_messages = 8 } } do
    it(("waits for a multicast that exceeds %s and has a gap #slow"):format((next(window))),
      function()
      form(THREE, TOTAL_OVER_TCP,
        { flush = WITH.flush, nakack = window, frag = { frag_size = "8kB" } })
      g.sim:set { from = "ann", to = "cho", capacity = SLOW.capacity }
      local lost = g.sim:drop {
        from = "ann", to = "cho", layer = "nakack", seqno = g.ann.nakack.current_seqno + 2 }
      assert(g.ann:send(LARGE:rep(3)))
      g:run("200ms"):join("dan"):run "6s"
      g.sim:clear(lost)
      g:wait_idle(FOUR)
      assert.equal(1, #g.bodies.cho)
      assert_no_exclusion(FOUR)
    end)
  end

  for _, case in ipairs { { "ann", "bob" }, { "bob", "ann" }, { "ann", "bob", to = "bob" },
    { "bob", "ann", to = "ann" }, { "bob" } } do
    it(("waits for %s's %s in TCP's buffers towards %s #slow"):format(case[1],
      case.to and "unicasts" or "multicasts", case[2] or "all"), function()
      form(THREE, TOTAL_OVER_TCP)
      g.sim:set { tcp_window = "4MB" }
      g.sim:set { from = case[2] and case[1], to = case[2], capacity = SLOW.capacity }
      for _ = 1, 100 do assert(g[case[1]]:send(LARGE:sub(1, 15000), { to = case.to })) end
      g:run("200ms"):join("dan"):wait_idle(FOUR)
      assert.is_true(g.cho.flush.last_duration > neap.duration "8s")
      assert_no_exclusion(FOUR)
    end)
  end

  for _, to in ipairs { false, "ann" } do
    it(("excludes a member that keeps sending %s over TCP and does not report #slow"):format(
      to and "unicasts" or "multicasts"), function()
      form(THREE, TOTAL_OVER_TCP)
      g.sim:spawn(function()
        repeat neap.sleep "100ms" until not g.bob:send("x", { to = to or nil })
      end)
      g.sim:drop { to = "bob", layer = "gms" }
      g:kill("cho"):run_until(function() return g:phase "ann" == "reporting" end)
      assert(g:wait({ "ann" }, 5e9) > 2e9)
    end)
  end

  it("excludes a member that keeps sending over TCP and gets no flush message #slow", function()
    form(THREE, TOTAL_OVER_TCP)
    g.sim:spawn(function() repeat neap.sleep "500ms" until not g.bob:send "x" end)
    for _, layer in ipairs { "gms", "flush" } do g.sim:drop { to = "bob", layer = layer } end
    g:kill("cho"):run_until(function() return g:phase "ann" == "reporting" end)
    g:run "610s"
    assert.same({ "ann" }, g.views.ann[4].members)
  end)

  for _, pair in ipairs { { "bob", "cho" }, { "cho", "bob" }, { "bob", "ann" } } do
    local function start_unicasts()
      form(FOUR, VSYNC_OVER_TCP, {})
      g.sim:set { capacity = SLOW.capacity }
      assert(g[pair[1]]:send(LARGE:rep(3), { to = pair[2] }))
      g:run "200ms"
    end

    it(("does not wait for %s's unicasts to %s over TCP #slow"):format(unpack(pair)), function()
      start_unicasts()
      local elapsed, ok = g:timed(function() return g.bob:flush_group() end)
      assert.is_true(ok and elapsed < 5000)
    end)

    it(("forwards ahead of %s's unicasts to %s over TCP #slow"):format(unpack(pair)), function()
      start_unicasts()
      for _, name in ipairs { "ann", "bob" } do g.sim:cut { from = "dan", to = name } end
      assert(g.dan:send "last")
      g:run("100ms"):kill("dan").ann.gms:suspect "dan"
      g:run "6s"
      assert.same({ "last" }, g.bodies.bob)
    end)
  end

  it("does not wait for a backlog of unicasts over TCP with total order", function()
    form(THREE, TOTAL_OVER_TCP, {})
    g.sim:set { capacity = SLOW.capacity }
    assert(g.bob:send(LARGE:rep(3), { to = "cho" }))
    g:run "200ms"
    local elapsed, ok = g:timed(function() return g.ann:flush_group() end)
    assert.is_true(ok and elapsed < 5000)
  end)

  it("completes a merge that skips the backlog #slow", function()
    form({ "ann", "bob" }, "vsync")
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:join "cho"
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:wait_idle { "cho" }
    g.sim:heal()
    g.sim:set(SLOW)
    assert(g.ann:send(LARGE:rep(4)))
    assert(g.bob:send(LARGE:rep(4)))
    g:run_until(function() return g:phase "cho" ~= "idle" end)
    g:wait_idle(THREE)
    assert.is_true(g.cho.flush.last_duration > neap.duration "4s")
    assert.equal(0, g:total("flush", "timeouts"))
  end)

  describe("after the sender's crash", function()
    local function start_forwarding(names, body)
      form(names, "vsync")
      g.sim:set { from = "ann", to = "cho", capacity = SLOW.capacity, queue = SLOW.queue }
      g.sim:cut { from = "bob", to = "cho" }
      assert(g.bob:send(body or LARGE))
      g:run_until(function() return g.bodies.ann[1] end)
      g.sim:kill "bob"
      g:run_until(function() return g.ann.flush.forwarded > 0 end)
    end

    local function assert_forwarded_once(names)
      g:wait_idle(names)
      assert.is_true(g.bodies.cho[1] == LARGE)
      assert.equal(1, g.ann.flush.forwarded)
    end

    it("forwards a large multicast once", function()
      start_forwarding(THREE)
      assert_forwarded_once { "ann", "cho" }
      -- Sent in one burst, nearly all of its 766 fragments would overflow the link's queue.
      assert.is_true(g.ann.unicast.xmit_rsps_sent < 200, g.ann.unicast.xmit_rsps_sent)
    end)

    it("does not let a small last fragment overtake the others #slow", function()
      for size = 50000, 51200, 200 do -- The range covers the size of a fragment.
        if size > 50000 then g:close() end
        start_forwarding(THREE, LARGE:sub(1, size))
        g:wait_idle { "ann", "cho" }
        assert.equal(size, #(g.bodies.cho[1] or ""))
      end
    end)

    it("does not forward it again when a join restarts the flush #slow", function()
      start_forwarding(THREE)
      g:run("1s"):join "dan"
      assert_forwarded_once { "ann", "cho", "dan" }
      assert.is_true(g.cho.flush.restarts > 0)
    end)

    it("does not forward it again after an outage", function()
      start_forwarding(THREE)
      for _, name in ipairs { "ann", "cho" } do g[name].flush.timeout = "4s" end
      g:run "1s"
      g.sim:partition({ "ann" }, { "cho" })
      g:run "2500ms"
      g.sim:heal()
      assert_forwarded_once { "ann", "cho" }
    end)

    it("forwards it again after a connection reset", function()
      start_forwarding(THREE)
      g:run "1s"
      g.ann.unicast:close "cho"
      g:wait_idle { "ann", "cho" }
      assert.is_true(g.bodies.cho[1] == LARGE)
      assert.equal(2, g.ann.flush.forwarded)
    end)
  end)

  it("excludes a member that keeps multicasting and does not report #slow", function()
    for _, stack in ipairs { "vsync", "total" } do
      form(THREE, stack)
      g.sim:spawn(function() repeat neap.sleep "100ms" until not g.bob:send "x" end)
      g.sim:drop { to = "bob", layer = "gms" }
      g:kill("cho"):run_until(function() return g:phase "ann" == "reporting" end)
      assert(g:wait({ "ann" }, 5e9) > 2e9)
      if stack == "vsync" then g:close() end
    end
  end)

  it("excludes a sender that hangs during its transfer", function()
    form(THREE, "vsync")
    g.sim:set(SLOW)
    assert(g.bob:send(LARGE))
    g:run("200ms"):join("dan"):run "4s"
    g.sim:pause "bob"
    assert.is_true(g:wait({ "ann", "cho", "dan" }, 4e9) > 1e9)
  end)
end)
