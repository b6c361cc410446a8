-- Tests that an rsvp receiver acks as soon as the ack condition is met, and never earlier.

local group = require "support.group"
local neap = require "neap"

local SLOW_FD = { timeout = "1000s" } -- fd_all settings under which no member is suspected.
local MODES = { "nak", "ack" }

describe("an rsvp receiver", function()
  it("acks within one round trip, plus the callback time for delivery #slow", function()
    for _, mode in ipairs(MODES) do
      for _, ack_on in ipairs { "reception", "completion", "delivery" } do
        local g = group.new { names = { "ann", "bob", "cho", "dee", "eve" },
          with = { nakack = { retransmission = mode } },
          message = function(g, name, msg)
            if msg.body == "slow" and name == "eve" then neap.sleep "7ms" end
            table.insert(g.bodies[name], msg.body)
          end }
        assert.equal(2, (g:timed_send("x", { rsvp = ack_on })))
        assert.equal(ack_on == "delivery" and 9 or 2, (g:timed_send("slow", { rsvp = ack_on })))
        assert.equal(2, (g:timed_send("y", { rsvp = ack_on, to = "dee" })))
        g.sim:close()
      end
    end
  end)

  it("acks delivery even if the callback raises an error #slow", group.seeds(function()
    for _, mode in ipairs(MODES) do
      local g = group.new { with = { nakack = { retransmission = mode } },
        message = function(_, name, msg)
          if name == "bob" then neap.sleep "100ms" end
          if msg.body == "callback failed" then error "no good" end
        end }
      for _, name in ipairs(g.names) do g[name]:on("error", function() end) end
      local elapsed, ok = g:timed_send("bad", { rsvp = "delivery" })
      assert.is_true(ok)
      assert.equal(102, elapsed)
      assert.equal(2, (g:timed_send("bad", { rsvp = "reception" })))
      g.sim:close()
    end
  end))

  it("acks each message of a batch as soon as it is processed", group.modes(function()
    local g = group.new {
      message = function(_, name) if name == "bob" then neap.sleep "10ms" end end,
    }
    local handles = {}
    for n = 1, 5 do handles[n] = g.ann:send(tostring(n), { rsvp = "delivery", wait = false }) end
    g.sim:run "200ms"
    for n = 1, 5 do
      assert.equal(10 * n + 2, handles[n].acked.bob.ns / 1e6)
      assert.equal(2, handles[n].acked.cho.ns / 1e6)
    end
  end))

  it("acks all messages of a batch when the batch handler returns", group.modes(function()
    local g = group.new {}
    g.cho:on("message", nil)
    g.cho:on("batch", function(list) neap.sleep(("%dms"):format(10 * #list)) end)
    local handles = {}
    for n = 1, 5 do handles[n] = g.ann:send(tostring(n), { rsvp = "delivery", wait = false }) end
    g.sim:run "200ms"
    for n = 1, 5 do assert.equal(52, handles[n].acked.cho.ns / 1e6) end
  end))

  it("acks an OOB message behind a gap unless ack_on is completion", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed,
        with = { nakack = { retransmission = MODES[seed % 2 + 1] } } }
      local gap = g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "1" }
      g.ann:send "1"
      local handles = {}
      for _, ack_on in ipairs { "reception", "completion", "delivery" } do
        handles[ack_on] = g.ann:send(ack_on, { rsvp = ack_on, oob = true, wait = false })
      end
      g.sim:run "50ms"
      assert.equal("reception completion delivery", g:received "cho")
      assert.same({}, handles.reception.missing)
      assert.same({}, handles.delivery.missing)
      assert.same({ "cho" }, handles.completion.missing)
      g.sim:clear(gap)
      g.sim:run "2s"
      assert.same({}, handles.completion.missing)
      assert.equal("reception completion delivery 1", g:received "cho")
    end)
  end)

  it("acks reception once all fragments are stored, and completion once no gap remains", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = { frag = { frag_size = "1KB" },
        nakack = { retransmission = MODES[seed % 2 + 1] } } }
      local base = tonumber(g.ann.stack.nakack.current_seqno)
      local first = g.sim:drop { from = "ann", to = "cho", layer = "nakack", seqno = base + 1 }
      local fragment = g.sim:drop { from = "ann", to = "cho", layer = "nakack", seqno = base + 3 }
      g.ann:send "1"
      local stored = g.ann:send(("x"):rep(3000), { rsvp = "reception", wait = false })
      local complete = g.ann:send(("y"):rep(3000), { rsvp = "completion", wait = false })
      g.sim:run "50ms"
      assert.same({ "cho" }, stored.missing)
      g.sim:clear(fragment)
      g.sim:run "1s"
      assert.same({}, stored.missing)
      assert.same({ "cho" }, complete.missing)
      assert.equal(0, #g.bodies.cho)
      g.sim:clear(first)
      g.sim:run "2s"
      assert.same({}, complete.missing)
      assert.equal(3, #g.bodies.cho)
    end)
  end)

  it("frees all ack records, including those of fragmented OOB messages", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, jitter = "3ms", reorder = 0.3, loss = 0.1,
        with = { frag = { frag_size = "1KB" }, fd_all = SLOW_FD,
          nakack = { retransmission = MODES[seed % 2 + 1] } } }
      for n = 1, 24 do
        g.ann:send(("x"):rep(n % 2 == 0 and 4000 or 10), { oob = n % 3 > 0, wait = false,
          rsvp = ({ "reception", "completion", "delivery" })[n % 3 + 1],
          to = n % 5 == 0 and "cho" or nil, timeout = "60s" })
        if n % 4 == 0 then g.sim:run "3ms" end
      end
      g.sim:set { loss = 0, reorder = 0 }
      g.sim:run "20s"
      assert.equal(24, #g.bodies.cho)
      for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.rsvp.pending_acks) end
      assert.equal(0, g.ann.stack.rsvp.pending)
    end)
  end)

  it("does not ack beacons before the request's ack condition is met", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, stack = "spec/support/fixtures/checked.lua",
        with = { fd_all = SLOW_FD, rsvp = { resend = "beacon", resend_interval = "50ms" },
          nakack = { retransmission = MODES[seed % 2 + 1] } },
        message = function(_, name) if name == "cho" then neap.sleep "500ms" end end }
      local to = seed % 3 == 0 and "cho" or nil
      local elapsed, ok = g:timed_send("x", { rsvp = "delivery", to = to })
      assert.is_true(ok)
      assert.equal(502, elapsed)
      assert(g.ann.stack.rsvp.beacons_sent >= 9)
      assert.same({}, g.sim:violations())
    end)
  end)

  it("does not ack early when the sender leaves its view and returns", function()
    for _, to in ipairs { false, "cho" } do
      local g = group.new { with = { fd_all = SLOW_FD, rsvp = { resend = "beacon",
        resend_interval = "100ms", timeout = "60s" } },
        message = function(_, name) if name == "cho" then neap.sleep "3s" end end }
      local handle = g.ann:send("x", { rsvp = "delivery", wait = false, to = to or nil })
      g.sim:drop { from = "cho", layer = "gms", type = "excluded" } -- ann must keep her view.
      g.sim:run "10ms"
      g.sim:inject_view("cho", { "cho" })
      g.sim:run "10ms"
      g.sim:inject_view("cho", { "ann", "bob", "cho" })
      g.sim:run "2500ms"
      assert.same({ "cho" }, handle.missing)
      assert(g.ann.stack.rsvp.beacons_sent > 10)
      g.sim:run "2s"
      assert.equal(0, g.cho.stack.rsvp.pending_acks)
      g.sim:close()
    end
  end)

  -- Checks that during a slow state transfer from ann, cho withholds only acks on delivery, and
  -- sends them once `end_transfer(g)` has completed or aborted the transfer.
  local function check_acks(seed, ack_on, end_transfer)
    local mode = MODES[seed % 2 + 1]
    local g = group.new { seed = seed, stack = "state", with = {
      fd_all = { timeout = "4s", interval = "500ms" }, nakack = { retransmission = mode },
      rsvp = { resend = seed % 4 < 2 and "beacon" or "off", resend_interval = "50ms",
        timeout = "60s" } } }
    g.ann:on("state_request", function()
      neap.sleep "1s"
      return "state"
    end)
    g.cho:on("state", function(text) g.state = text end)
    local lost = {}
    for n, body in ipairs { "gap", "x" } do
      lost[n] = g.sim:drop { from = "bob", to = "cho", layer = "nakack", body = body }
    end
    g.bob:send "gap"
    local handles = { g.bob:send("x", { rsvp = ack_on, wait = false }) }
    g.sim:run "20ms"
    g.sim:spawn(function() g.result = { g.cho:get_state { from = "ann", timeout = "10s" } } end)
    g.sim:run "300ms"
    for _, rule in ipairs(lost) do g.sim:clear(rule) end
    handles[2] = g.bob:send("y", { rsvp = ack_on, wait = false })
    g.sim:run "600ms"
    assert.same(ack_on == "delivery" and { "cho" } or {}, handles[1].missing)
    assert.same(ack_on == "delivery" and { "ann", "cho" } or {}, handles[2].missing)
    assert.is_true(g:call(function() return g.bob:flush_sent { timeout = "20ms" } end))
    end_transfer(g)
    for _, handle in ipairs(handles) do assert.same({}, handle.missing) end
    assert.equal(0, g.cho.stack.rsvp.pending_acks)
    g.sim:close()
  end

  it("waits for a state transfer only with acks on delivery", function()
    group.each_seed(20, function(seed)
      local ack_on = ({ "reception", "completion", "delivery" })[seed % 3 + 1]
      check_acks(seed, ack_on, function(g)
        assert.is_nil(g.state)
        g.sim:run "200ms"
        assert.equal("state", g.state)
        assert.equal("y", g:received "cho") -- The state already covers "gap" and "x".
      end)
    end)
  end)

  it("acks normally after a state transfer is aborted", function()
    group.each_seed(20, function(seed)
      check_acks(seed, ({ "completion", "delivery" })[seed % 2 + 1], function(g)
        g.sim:kill("ann", { silent = true })
        g.sim:run "20s"
        assert.is_nil(g.result[1])
        assert.is_nil(g.state)
        assert.equal("gap x y", g:received "cho")
      end)
    end)
  end)

  it("frees the ack records of a departed sender's undeliverable messages", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = { fd_all = { timeout = "4s", interval = "500ms" },
        nakack = { retransmission = MODES[seed % 2 + 1] } } }
      g.sim:drop { from = "ann", to = "cho", body = "1" }
      g.ann:send "1"
      for n = 1, 9 do
        g.ann:send("x", { rsvp = ({ "reception", "completion", "delivery" })[n % 3 + 1],
          wait = false, oob = n > 6 })
      end
      g.sim:run "20ms"
      assert(tonumber(g.cho.stack.rsvp.pending_acks) > 0)
      g.sim:kill("ann", { silent = true })
      g.sim:run "20s"
      assert.equal(2, #g.cho:view().members)
      assert.equal(0, g.cho.stack.rsvp.pending_acks)
    end)
  end)

  it("leaks no ack records for a burst of fragmented OOB messages", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = 0.2, jitter = "3ms", reorder = 0.3,
        with = { frag = { frag_size = "1KB" } } }
      g.sim:spawn(function()
        for n = 1, 10 do
          assert(g.ann:send("before " .. n))
          assert(g.ann:send(("x"):rep(3500), { oob = true, rsvp = "completion", wait = false }))
        end
      end)
      g.sim:settle()
      for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.rsvp.pending_acks) end
      assert.equal(0, g.ann.stack.rsvp.pending)
    end)
  end)
end)
