-- The barrier layer: buffering while closed, timeouts and backpressure.

local group = require "support.group"
local neap = require "neap"

local function members(options)
  options = options or {}
  options.stack = options.stack or "state"
  return group.new(options)
end

local function send_range(g, from, to)
  for i = from, to do g.ann:send(tostring(i)) end
end

describe("barrier", function()
  it("buffers messages while closed and delivers them in order, despite network faults #slow",
    function()
    group.each_seed(20, function(seed)
      local g = members { seed = seed, loss = 0.1, jitter = "2ms", duplicate = 0.05 }
      send_range(g, 1, 20)
      g.sim:run "300ms"
      g.bob.barrier:close()
      local before = g:received "bob"
      send_range(g, 21, 60)
      g.sim:run "300ms"
      g.cho:send "from cho"
      g.cho:send("to bob", { to = "bob" })
      g.sim:run "2s"
      assert.equal(before, g:received "bob")
      assert.equal(42 + 20 - select(2, before:gsub("%d+", "")), tonumber(g.bob.barrier.buffered))
      assert.is_true(g.bob.barrier.drained)
      g.bob.barrier:open()
      g:quiesce()
      local numbers = {}
      for _, body in ipairs(g.bodies.bob) do numbers[#numbers + 1] = body:match "^%d+$" end
      assert.equal(group.sequence(60), table.concat(numbers, " "))
      assert.equal(62, #g.bodies.bob)
      assert.equal(0, tonumber(g.bob.barrier.buffered))
    end)
  end)

  local LARGE = group.sequence(5000)

  -- Closes bob's barrier between the fragments of a multicast from cho, which then sends another.
  local function close_within_message(stack)
    local g = members { stack = stack, mtu = "1472B",
      with = { barrier = { max_close_time = "10min" } } }
    g.sim:set { from = "cho", to = "bob", capacity = "100kB" }
    g.cho:send(LARGE)
    g.cho:send "next"
    assert(g.sim:run_until(function() return g.bob.frag.partials == 1 end, "1s"))
    g.bob.barrier:close()
    g.sim:run "1s"
    return g
  end

  local function leave_unconfirmed(g)
    local _, _, detail = g:call(function() return g.cho:leave { timeout = "2s" } end)
    assert.same({ "bob" }, detail.missing)
  end

  it("completes a fragmented multicast whose sender leaves while it is closed", function()
    local g = close_within_message()
    leave_unconfirmed(g)
    g.sim:run "5min"
    g.bob.barrier:open()
    g.sim:run "1s"
    assert.same({ LARGE, "next" }, g.bodies.bob)
  end)

  it("completes a former member's multicast whose fragments a Lua layer above delays", function()
    local layer = neap.layer "slow_above_barrier" { doc = "Delays messages once `slow` is set.",
      attrs = { neap.param { "slow", default = false, live = "now", doc = "Delays by 1 s." } },
      each_up = function(self, m)
        if not self.slow then return self:pass_up(m) end
        local held = self:hold(m)
        self:after("1s", function() self:pass_up(held) end)
      end }
    local g = close_within_message(neap.stack(function(s)
      return s.extend("state", { "Test.", s.before("barrier", layer {}) })
    end))
    leave_unconfirmed(g)
    g.sim:run "5s"
    g.bob.slow_above_barrier.slow = true
    g.bob.barrier:open()
    g.sim:run "5s"
    assert.same({ LARGE, "next" }, g.bodies.bob)
  end)

  it("lets await_queued from a lower layer pass while it buffers messages", function()
    local answers = 0
    local layer = neap.layer "query_below_barrier" { doc = "Sends a query after each message.",
      each_up = function(self, m)
        local is_trigger = m.body == "trigger"
        self:pass_up(m)
        if is_trigger then self:event_up("await_queued", { query = true }) end
      end,
      event = function(_, e)
        if e.kind == "await_queued" and e.answered then answers = answers + 1 end
      end }
    local g = members { stack = group.stack_with(layer {}, "barrier", "state") }
    g.bob.barrier:close()
    g.ann:send("trigger", { to = "bob" })
    g:run "1s"
    assert.same({ 1, 1 }, { g.bob.barrier.buffered, answers })
    g.bob.barrier:open()
    g:run "1s"
    assert.same({ "trigger", 1 }, { g:received "bob", answers })
    g:close()
  end)

  it("completes a fragmented multicast whose sender merges while it is closed", function()
    local g = close_within_message()
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g.sim:run "2min"
    g.cho:send "apart"
    g.sim:heal()
    g.sim:run "30s"
    g.cho:send "merged"
    g.bob.barrier:open()
    g.sim:run "1s"
    assert.same({ LARGE, "next", "merged" }, g.bodies.bob)
  end)

  it("discards the fragments that a crashed sender leaves behind, once it opens", function()
    local g = members { mtu = "1472B" }
    g.cho:send(LARGE)
    assert(g.sim:run_until(function() return g.bob.frag.partials == 1 end, "1s"))
    g.bob.barrier:close()
    g.sim:kill "cho"
    g.sim:run "1s"
    g.bob.barrier:open()
    g.sim:run "1ms"
    assert.equal(0, g.bob.frag.partials)
  end)

  it("discards a crashed sender's fragments if it has buffered all of them", function()
    local g = members { mtu = "1472B" }
    g.bob.barrier:close()
    g.cho:send(LARGE)
    assert(g.sim:run_until(function() return g.bob.barrier.buffered > 0 end, "1s"))
    g.sim:kill "cho"
    g.sim:run "1s"
    g.bob.barrier:open()
    g.sim:run "1ms"
    assert.same({ 0, 1 }, { g.bob.frag.partials, g.bob.frag.abandoned })
  end)

  it("lets OOB unicasts pass, but not OOB multicasts", group.seeds(function()
    local g = members()
    g.bob.barrier:close()
    g.ann:send("one", { to = "bob", oob = true })
    g.ann:send("all", { oob = true })
    g.ann:send("later", { to = "bob" })
    g.sim:run "1s"
    assert.equal("one", g:received "bob")
    g.bob.barrier:open()
    g.sim:run "100ms"
    assert.equal("one all later", g:received "bob")
  end))

  it("reopens with a warning after max_close_time", group.seeds(function()
    local g = members { with = { barrier = { max_close_time = "300ms" } } }
    local warning
    g.bob:on("warning", function(t) warning = t.text end)
    g.bob.barrier:close()
    send_range(g, 1, 3)
    g.sim:run "200ms"
    assert.equal("", g:received "bob")
    g.sim:run "200ms"
    assert.equal("1 2 3", g:received "bob")
    assert.equal(1, tonumber(g.bob.barrier.forced_opens))
    assert.matches("closed for longer than max_close_time %(300 ms%); reopened", warning)
  end))

  it("remains usable after a drain timeout", group.seeds(function()
    local g = members { with = { barrier = { drain_timeout = "200ms" } },
      message = function(self, name, msg)
        if msg.body == "wait" then neap.sleep "1s" end
        table.insert(self.bodies[name], msg.body)
      end }
    g.ann:send "wait"
    g.sim:run "100ms"
    g.bob.barrier:close()
    g.sim:run "500ms"
    assert.equal(1, tonumber(g.bob.barrier.drain_timeouts))
    assert.is_true(g.bob.barrier.closed)
    assert.is_false(g.bob.barrier.drained)
    g.sim:run "1s"
    -- The slow message callback has now returned, although the wait for it had timed out.
    assert.is_true(g.bob.barrier.drained)
    g.bob.barrier:open()
    g.bob.barrier:close()
    send_range(g, 1, 2)
    g.sim:run "100ms"
    assert.is_true(g.bob.barrier.drained)
    g.bob.barrier:open()
    g.sim:run "100ms"
    assert.equal("wait 1 2", g:received "bob")
  end))

  it("refuses the close operation if it is already closed", function()
    local g = members()
    assert.is_true(g.bob.barrier:close())
    local ok, code = g.bob.barrier:close()
    assert.is_nil(ok)
    assert.equal("refused", code)
  end)

  for _, mode in ipairs { "ack", "nak" } do
    it("keeps up its backpressure beyond nakack.hold_timeout, in " .. mode .. " mode #slow",
      function()
      local g = members { with = { barrier = { max_buffered_bytes = "1kB", max_close_time = 0 },
        nakack = { retransmission = mode } } }
      g.bob.barrier:close()
      g.ann:send(("x"):rep(2000))
      g.sim:run "10min"
      assert.same({ 1, 0 }, { g.bob.nakack.holds, g.bob.nakack.hold_timeouts })
      g.bob.barrier:open()
      g.sim:run "1min"
      assert.same({ 0, 0 }, { g.bob.nakack.holds, g.ann.nakack.retained })
    end)
  end

  it("blocks senders above max_buffered_bytes and loses no message", group.seeds(function()
    local g = members { with = { barrier = { max_buffered_bytes = "20kB" },
      nakack = { window_bytes = "100kB", retransmission = "ack" } } }
    g.bob.barrier:close()
    local sent = 0
    g.sim:spawn(function()
      for _ = 1, 400 do
        g.ann:send(("x"):rep(1000))
        sent = sent + 1
      end
    end)
    g.sim:run "5s"
    assert(sent < 250, ("%d messages were sent despite the closed barrier"):format(sent))
    assert.equal(1, tonumber(g.bob.barrier.backpressure_events))
    g.bob.barrier:open()
    g.sim:run "5s"
    assert.equal(400, sent)
    g:quiesce()
    assert.equal(400, #g.bodies.bob)
  end))
end)
