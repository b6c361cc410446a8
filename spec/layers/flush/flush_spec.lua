-- The flush protocol: the cut, interrupted flushes, merges and the timeout.

local form = require("support.group").synchronous
local neap = require "neap"
local seeds = require "support.seeds"

local THREE, FOUR = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan" }

local FAST_DETECTION = { fd_all = { timeout = "3s", interval = "1s" } }

local function names(list) return table.concat(list, " ") end

describe("flush", function()
  local g
  after_each(function() g:close() end)

  -- Makes `sender` multicast `body`, which reaches all but `deprived`, and crash.
  local function crash_while_sending(sender, deprived, body, options)
    g.sim:drop { from = sender, to = deprived }
    assert(g[sender]:send(body, options))
    g:run "1500us"
    g.sim:kill(sender)
  end

  describe("after a sender crashes", function()
    it("forwards a multicast that reached only some members #slow", function()
      g = form(THREE)
      crash_while_sending("cho", "bob", "c1")
      g:wait_idle { "ann", "bob" }
      assert.equal("c1 {ann bob}", g:log "ann")
      assert.equal("c1 {ann bob}", g:log "bob")
      assert.same({ 1, 1 }, { g.ann.stack.flush.forwarded, g.bob.stack.flush.recovered })
      assert.equal("ann bob", names(g:last_view("bob").transitional))
    end)

    it("delivers nothing that follows a multicast that no survivor has", function()
      g = form(THREE)
      g.sim:drop { body = "c2" }
      for _, body in ipairs { "c1", "c2", "c3" } do g.cho:send(body) end
      g:run "20ms"
      g.sim:kill "cho"
      g:wait_idle { "ann", "bob" }
      assert.equal("c1 {ann bob}", g:log "ann")
      assert.equal("c1 {ann bob}", g:log "bob")
    end)

    it("forwards fragmented, empty, out-of-band and synchronous multicasts", function()
      g = form(THREE)
      local large = ("x"):rep(9000)
      g.cho.stack.frag.frag_size = "1KB"
      g.sim:drop { from = "cho", to = "bob" }
      g.cho:send(large)
      g.cho:send ""
      g.cho:send("oob", { oob = true })
      g.cho:send("hidden", { loopback = false })
      g.cho:send(large .. "y", { rsvp = true, wait = false })
      g:run_until(function() return #g.logs.ann == 5 end, "1ms")
      assert.same({ large, "", "oob", large .. "y" }, g.logs.cho)
      g.sim:kill "cho"
      g:wait_idle { "ann", "bob" }
      assert.same({ large, "", "oob", "hidden", large .. "y", "{ann bob}" }, g.logs.bob)
      assert.same(g.logs.ann, g.logs.bob)
    end)

    it("forwards the headers of the layers above", function()
      local values = {}
      local tag = neap.layer "tag" {
        doc = "Adds a header to multicasts, and records the ones that it receives.",
        headers = { id = 2100, { "value", "u32", "a number" } },
        each_down = function(self, m)
          if not m.to then self:put(m, { value = 7 }) end
          self:pass_down(m)
        end,
        each_up = function(self, m)
          local hdr = self:get(m)
          if hdr then values[#values + 1] = hdr.value end
          self:pass_up(m)
        end,
      }
      g = form(THREE, { stack = neap.stack(function(s)
        return s.extend("vsync", { "Test.", s.before("flush", tag {}) })
      end) })
      crash_while_sending("cho", "bob", "c")
      g:wait_idle { "ann", "bob" }
      assert.equal("c {ann bob}", g:log "bob")
      assert.same({ 7, 7, 7 }, values)
    end)

    it("forwards a long backlog in several steps", function()
      g = form(THREE)
      g.cho.stack.nakack.congestion = "off"
      g.sim:drop { from = "cho", to = "bob" }
      for i = 1, 1500 do assert(g.cho:send("c" .. i)) end
      g:run_until(function() return #g.logs.ann == 1500 end, "1ms")
      local fetches = g.sim:delay { layer = "flush", type = "fetch", by = "1ms" }
      g.sim:kill "cho"
      g:wait_idle { "ann", "bob" }
      assert.same(g.logs.ann, g.logs.bob)
      assert.is_true(g.sim:hits(fetches) >= 3)
      assert.equal(1500, g.ann.stack.flush.forwarded)
    end)

    it("reorders forwarded multicasts", function()
      g = form(THREE)
      g.sim:drop { from = "cho", to = "bob" }
      local delay = g.sim:delay { layer = "flush", type = "forward", count = 1, by = "500us" }
      for _, body in ipairs { "c1", "c2", "c3" } do g.cho:send(body) end
      g:run "5ms"
      g.sim:kill "cho"
      g:run "100ms"
      assert.is_true(g.sim:hits(delay) > 0)
      assert.equal("c1 c2 c3 {ann bob}", g:log "bob")
    end)

    it("fetches from another member if the holder crashes too", function()
      g = form(FOUR)
      g:drop_flush("forward", "ann", "bob")
      crash_while_sending("dan", "bob", "d1")
      g:run_until(function() return g:phase "bob" == "fetching" end, "1ms")
      assert.same({ "ann" }, g.bob.stack.flush:status().waiting_for)
      g.sim:kill "ann"
      g:wait_idle { "bob", "cho" }
      assert.equal("d1 {bob cho}", g:log "bob")
      assert.equal("d1 {bob cho}", g:log "cho")
    end)
  end)

  it("lets a member provide its state when the sender of a forwarded multicast is back", function()
    g = form(THREE, { with = { state_transfer = { mode = "applied" } } })
    g.bob:on("state_request", function() return "state" end)
    g.ann:on("state", function() end)
    -- The unicast that forwards the multicast gets a higher seqno than any multicast of cho.
    for _ = 1, 100 do g.ann:send("filler", { to = "bob" }) end
    local rule = g.sim:drop { from = "cho", to = "bob" }
    g.cho:send "forwarded"
    g:run("5ms").sim:partition({ "ann", "bob" }, { "cho" })
    g:run "20s"
    assert.equal(1, g.bob.flush.recovered)
    g.sim:clear(rule)
    g.sim:heal()
    g:wait(THREE, 120e9)
    assert(g:call(function() return g.ann:get_state { from = "bob", timeout = "5s" } end))
  end)

  it("forwards nothing if the senders stay", function()
    g = form(THREE)
    local loss = g.sim:drop { from = "cho", to = "bob", body = "c1" }
    g.cho:send "c1"
    g:join "dan"
    g:run "200ms"
    assert.same({ "cho" }, g.bob.stack.flush:status().waiting_for)
    g.sim:clear(loss)
    g:wait_idle(FOUR)
    assert.equal("c1 {ann bob cho dan}", g:log "bob")
    assert.equal("{ann bob cho dan}", g:log "dan")
    assert.equal(0, g.bob.stack.flush.recovered)
    assert.equal("ann bob cho", names(g:last_view("bob").transitional))
    assert.equal("dan", names(g:last_view("dan").transitional))
  end)

  it("delivers nothing after its report that is not in the cut", function()
    g = form(THREE)
    -- Only bob gets c1, and his barrier holds it until he has reported.
    g.bob.stack.barrier:close()
    crash_while_sending("cho", "ann", "c1")
    g:run_until(function() return g:phase "bob" == "reporting" end, "1ms")
    g.bob.stack.barrier:open()
    g:wait_idle { "ann", "bob" }
    assert.equal("{ann bob}", g:log "ann")
    assert.equal("{ann bob}", g:log "bob")
    assert.equal(1, g.bob.stack.flush.dropped_other_view)
  end)

  it("installs no view until all members have stored the cut", function()
    g = form(FOUR)
    g:drop_flush("forward", "ann", "bob")
    crash_while_sending("dan", "bob", "d1")
    g:run "1s"
    assert.same({ "ready", "fetching" }, { g:phase "ann", g:phase "bob" })
    assert.same({ "bob" }, g.ann.stack.flush:status().waiting_for)
    assert.equal("d1", g:log "ann")
  end)

  it("installs a pending view that another member has installed", function()
    g = form(FOUR)
    g:drop_flush("ready", "cho", "bob")
    g.sim:kill "dan"
    g:run_until(function() return g:log "ann" == "{ann bob cho}" end, "1ms")
    g.ann:send "a1"
    g.cho:send "c1"
    g:run "50ms"
    assert.same({ "ready", "" }, { g:phase "bob", g:log "bob" })
    g.sim:kill "cho"
    g:wait_idle { "ann", "bob" }
    assert.equal("{ann bob cho} a1 c1 {ann bob}", g:log "bob")
    assert.equal(g:log "ann", g:log "bob")
    assert.equal(1, g.bob.stack.flush.late_installs)
    assert.is_false(g:last_view("bob").merged)
  end)

  it("skips a pending view that no member has installed", function()
    g = form(FOUR)
    g:drop_flush("ready", "cho")
    g.sim:kill "dan"
    g:run "100ms"
    g.sim:kill "cho"
    g:wait_idle { "ann", "bob" }
    assert.equal("{ann bob}", g:log "bob")
    assert.equal("cho dan", names(g:last_view("bob").left))
  end)

  it("does not let a unicast overtake the view in which it was sent", function()
    g = form(THREE)
    local loss = g:drop_flush("ready", "cho", "bob")
    g:join "dan"
    g:run_until(function() return g:last_view "dan" end, "1ms")
    g.dan:send("hello", { to = "bob" })
    g:run "50ms"
    g.sim:clear(loss)
    g:wait_idle(FOUR)
    assert.equal("{ann bob cho dan} hello", g:log "bob")
  end)

  it("blocks senders for one round trip if nothing is lost", function()
    g = form { "a", "b", "c", "d", "e", "f", "g", "h" }
    g.sim:spawn(function() assert(g.d:flush_group()) end)
    g:run "100ms"
    for _, name in ipairs { "a", "d", "h" } do
      assert.equal("{a b c d e f g h}", g:log(name))
      assert.is_true(g[name].stack.flush.last_duration.ns <= 3e6)
    end
  end)

  describe("in a merge", function()
    it("delivers neither side's multicasts to the other, and reports the parts", function()
      seeds.each(4, function(seed)
        g = form(FOUR, { seed = seed, with = FAST_DETECTION })
        g.dan.stack.gms.merge_priority = 5
        g.sim:partition({ "ann", "bob" }, { "cho", "dan" })
        g.ann:send "a1"
        g.dan:send "d1"
        g:wait_idle { "ann", "bob" }
        g:wait_idle { "cho", "dan" }
        g.bob:send "b1"
        g.sim:heal()
        g:wait_idle(FOUR)
        g.cho:send "c1"
        g:run "1s"
        assert.matches("^a1 {ann bob} b1 %b{} c1$", g:log "ann")
        assert.matches("^d1 {cho dan} %b{} c1$", g:log "cho")
        local view = g:last_view "ann"
        assert.same({ "cho dan", "ann bob" },
          { names(view.parts[1].members), names(view.parts[2].members) })
        assert.same({ "ann bob", "cho dan" }, { names(view.transitional), names(view.reunited) })
      end)
    end)

    it("reports the merge even if the flush of the merge view is interrupted", function()
      g = form(FOUR, { with = FAST_DETECTION })
      g.cho.stack.gms.merge_priority = 5
      g.sim:partition({ "ann", "bob" }, { "cho", "dan" })
      g:wait_idle { "ann", "bob" }
      g:wait_idle { "cho", "dan" }
      g:drop_flush("report", "dan")
      g.sim:heal()
      g:run_until(function() return g:phase "ann" == "reporting" end)
      g:run "500ms"
      -- The order of the next view must not affect the ranking of the parts.
      for _, name in ipairs(THREE) do g[name]:on("membership", function() return THREE end) end
      g.sim:kill "dan"
      g:wait_idle(THREE)
      assert.same(THREE, g:last_view("ann").members)
      for _, name in ipairs(THREE) do
        local view = g:last_view(name)
        assert.is_true(view.merged)
        assert.same({ "cho", "ann bob" },
          { names(view.parts[1].members), names(view.parts[2].members) })
      end
    end)
  end)

  describe("while a member leaves", function()
    it("does not hold up another member that leaves at the same time", function()
      g = form(FOUR)
      local rule = g:drop_flush("READY", "ann", "bob")
      g.sim:delay { from = "cho", to = "bob", by = "50ms" }
      g.cho:send "c1"
      g:leave("cho"):leave("dan"):run "200ms"
      assert.is_true(g.left.cho and g.left.cho.ok)
      g.sim:clear(rule)
      g:wait_idle { "ann", "bob" }
      assert.matches("^c1 ", g:log "bob")
      assert.same({}, g.warnings)
    end)

    it("keeps a later leaver waiting for as long as the flush advances", function()
      g = form(FOUR)
      local rules = { g:drop_flush("READY", "ann", "cho"), g:drop_flush("READY", "bob", "cho") }
      g.cho:send "c1"
      g:leave("dan"):run("100ms"):leave "cho"
      g:run("300ms").sim:clear(rules[1])
      g:run("850ms").sim:clear(rules[2]) -- More than gms.leave_timeout has passed.
      g:wait_idle { "ann", "bob" }
      assert.same({}, g.warnings)
    end)

    it("confirms no multicast of a view that only its sender has installed", function()
      g = form(FOUR)
      local rules = { g:drop_flush("READY", "ann", "bob"), g:drop_flush("READY", "bob", "ann") }
      g:leave("dan"):run "100ms"
      assert.same({ "ready", "ready", "idle" }, { g:phase "ann", g:phase "bob", g:phase "cho" })
      g.cho:send "c1"
      local confirmed
      g.sim:spawn(function() confirmed = g.cho:flush_sent() end)
      g:run "200ms"
      assert.is_nil(confirmed)
      for _, rule in ipairs(rules) do g.sim:clear(rule) end
      g:run_until(function() return confirmed end)
    end)
  end)

  describe("timeout", function()
    it("excludes the member that holds up a flush, and does not unblock before", function()
      g = form(FOUR, { with = { flush = { timeout = "2s" } } })
      g.sim:pause "dan"
      g.sim:kill "bob"
      g:run "100ms"
      g.sim:spawn(function() g.cho:send "c1" end)
      g:run "1700ms"
      assert.equal("", g:log "ann")
      assert.same({ "dan" }, g.ann.stack.flush:status().waiting_for)
      local warning
      g.ann:on("warning", function(w) warning = warning or w.text end)
      g:run "3s"
      assert.equal("{ann cho} c1", g:log "ann")
      assert.matches("dan has held up the flush of view ann|%d+", warning)
    end)

    it("excludes a coordinator that holds up a flush", function()
      g = form(THREE, { with = { flush = { timeout = "2s" } } })
      g:drop_flush("report", "ann")
      g.sim:kill "cho"
      g:run "9s"
      assert.equal("{bob}", g.logs.bob[1])
    end)

    it("gives a member whose report waits for its repair three timeouts", function()
      g = form(THREE, { with = { flush = { timeout = "2s" } } })
      local rule = g:drop_flush("report", "bob", "ann")
      g.sim:kill "cho"
      g:run("5s").sim:clear(rule)
      g:wait_idle { "ann", "bob" }
      assert.equal("{ann bob}", g:log "ann")
    end)

    it("does not exclude a member if most announcements of its report are lost", function()
      g = form(THREE, { with = { flush = { timeout = "2s" } } })
      local rule = g:drop_flush("report", "bob", "ann")
      g.sim:drop { layer = "flush", type = "reported", from = "bob", to = "ann", times = 7 }
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run("3s").sim:clear(rule)
      assert.equal("{ann bob cho}", g:run("2s"):log "ann")
    end)

    it("excludes a member whose report is never repaired, before that one blames it", function()
      g = form(THREE, { with = { flush = { timeout = "2s" } } })
      g:drop_flush("report", "bob", "ann")
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run "9s"
      assert.equal("{ann cho}", g.logs.cho[1])
      assert.equal(0, g.bob.stack.gms.exclusions)
    end)

    it("does not suspect a member whose report waits for its repair along with another", function()
      g = form(FOUR, { with = { flush = { timeout = "2s" } } })
      local rule = g:drop_flush("report", "bob", "ann")
      g:drop_flush("report", "dan")
      g:drop_flush("reported", "dan")
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run("3s").sim:clear(rule)
      assert.equal("{ann bob cho}", g:run("2s").logs.ann[1])
    end)

    it("withdraws the suspicion of a slow forwarder when the flush ends", function()
      g = form(FOUR, { with = { flush = { timeout = "2s" } } })
      local rule = g:drop_flush("forward", "ann", "cho")
      crash_while_sending("dan", "cho", "d1")
      g:run("3s").sim:clear(rule)
      assert.matches("ann has held up the flush", table.concat(g.warnings))
      assert.equal("d1 {ann bob cho}", g:run("3s"):log "cho")
      g:gms("cho"):suspect "bob" -- cho would take over if it still suspected ann.
      assert.equal(0, g:run("500ms"):gms("cho").exclusions)
    end)

    it("spares a member that is itself waiting for the report of a crashed one", function()
      g = form(FOUR, { with = { flush = { timeout = "2s" } } })
      g:drop_flush("report", "dan", "bob")
      g.sim:kill "cho"
      g:run_until(function() return g:phase "ann" == "ready" end)
      g.sim:kill("dan", { silent = true })
      g:wait_idle { "ann", "bob" }
      assert.equal("{ann bob}", g:log "ann")
    end)

    -- bob's flush times out without dan's READY, while bob hears nothing from cho.
    local function stall_bob(outage_from, outage)
      g = form(FOUR, { with = { flush = { timeout = "4s" }, fd_all = { timeout = "40s" } } })
      local stall = g:drop_flush("ready", "dan", "bob")
      g.sim:spawn(function() g.ann:flush_group() end)
      for _, name in ipairs { "cho", "dan" } do
        g.sim:spawn(function()
          while g[name]:send("chatter", { to = "bob" }) do neap.sleep "200ms" end
        end)
      end
      local cut = g:run(outage_from).sim:drop { from = "cho", to = "bob" }
      g:run(outage).sim:clear(cut)
      g.sim:clear(stall)
      assert.equal(1, g.bob.stack.flush.timeouts)
    end

    it("does not suspect a member for a short silence at the time of the timeout", function()
      stall_bob("3900ms", "2500ms")
      assert.equal(0, g.bob.stack.verify_suspect.confirmed)
    end)

    it("withdraws the suspicion of a silent member once it responds", function()
      stall_bob("500ms", "6s")
      assert.equal(1, g.bob.stack.verify_suspect.confirmed)
      g:run("1min").sim:kill "ann"
      assert.same({ "bob", "cho", "dan" }, g:run("500ms"):last_view("bob").members)
    end)

    it("does not delay the exclusion of a member that fails during a slow flush", function()
      g = form(FOUR)
      local stall = g:drop_flush("ready", "bob", "ann")
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run("2s").sim:kill("dan", { silent = true })
      g:run("8100ms").sim:clear(stall)
      assert.same(THREE, g:run("4s"):last_view("ann").members)
    end)

    it("excludes a member that reports but never becomes ready", function()
      g = form(THREE, { with = { flush = { timeout = "2s" } } })
      g:drop_flush("ready", "bob", "ann")
      g.sim:kill "cho"
      g:run "7s"
      assert.equal("", g:log "ann")
      g:run "2s"
      assert.equal("{ann}", g.logs.ann[1])
    end)

    it("does not blame the others while the member's own queue is full", function()
      g = form(THREE, { with = { flush = { timeout = "20s" } } })
      g.ann.stack.flush.timeout = "1s"
      g.ann[require "neap.runtime.private"].pointer.rx_limit = 300
      g.ann:on("message", function() neap.sleep "2s" end)
      g.bob:send "b1"
      g.bob:send(("x"):rep(2000))
      g:run "100ms"
      g.sim:kill "cho"
      g:wait_idle { "ann", "bob" }
      assert.equal("{ann bob}", g:log "ann")
      assert.equal(0, g.ann.stack.flush.timeouts)
    end)

    for _, route in ipairs { { "ann", "bob" }, { "bob", "ann" } } do
      it(("is not caused by a backlog of unicasts from %s to %s #slow"):format(unpack(route)),
        function()
        g = form(THREE, { with = { flush = { timeout = "1s" } } })
        local from, to = unpack(route)
        g.sim:drop { from = "cho", to = "bob" }
        g.cho:send "c1"
        g:run "5ms"
        -- The stack accepts these at once, and then takes about 2 s to send them.
        g.sim:set { capacity = "1MB" }
        assert(g[from]:send(("x"):rep(2000000), { to = to }))
        g.sim:kill "cho"
        g:run "10s"
        assert.same({ "ann", "bob" }, g:last_view("ann").members)
        assert.equal(1, g.bob.stack.flush.recovered)
        assert.is_false(g:last_view("ann").merged)
      end)
    end

    it("does not blame a member that has missed the view of a crashed coordinator", function()
      g = form(THREE)
      g.sim:drop { from = "ann", to = "bob" }
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run "5ms"
      g.sim:kill("ann", { silent = true })
      assert.same({ "idle", "reporting" }, { g:phase "bob", g:phase "cho" })
      g:run "15s"
      assert.equal("{bob cho}", g:log "bob")
      assert.equal("{bob cho}", g:log "cho")
    end)

    it("does not count the time for which the member itself was paused", function()
      g = form(THREE, { with = { flush = { timeout = "20s" } } })
      g.bob.stack.flush.timeout = "1s"
      local loss = g:drop_flush("report", "ann", "bob")
      g.sim:kill "cho"
      g:run "100ms"
      g.sim:pause "bob"
      g:run "1500ms"
      g.sim:resume "bob"
      g:run "1ms"
      g.sim:clear(loss)
      assert.equal(0, g.bob.stack.flush.timeouts)
    end)
  end)

  describe("copies", function()
    for _, mode in ipairs { "nak", "ack" } do
      it("are freed once all members have the multicasts, in " .. mode .. " mode", function()
        g = form(THREE,
          { with = { nakack = { retransmission = mode }, stable = { interval = "1s" } } })
        local loss = g.sim:drop { from = "ann", to = "cho", body = "a2" }
        g.ann:send "a1"
        g.ann:send "a2"
        g.ann:send(("x"):rep(100000))
        g:run "10s"
        assert.equal(2, g.bob.stack.flush.retained)
        g.sim:clear(loss)
        g:run "20s"
        for _, name in ipairs(THREE) do
          local flush = g[name].stack.flush
          assert.same({ 0, 0 }, { flush.retained, flush.retained_bytes })
        end
      end)
    end

    it("are kept if only the members of a newer view have the multicasts", function()
      g = form(FOUR,
        { with = { nakack = { retransmission = "ack" }, flush = { timeout = "60s" } } })
      -- bob lacks a1. ann excludes him, so that her nakack purges a1, but only she sees that view.
      g.sim:drop { from = "ann", to = "bob" }
      g.ann:send "a1"
      g:run "100ms"
      g.sim:drop { from = "ann", layer = "gms" }
      g.ann.stack.gms:suspect "bob"
      g:run "1s"
      assert.is_true(g.ann.stack.nakack.highest_purged > 0)
      assert.equal(1, g.ann.stack.flush.retained)
      g.sim:kill "ann"
      g:wait_idle { "bob", "cho", "dan" }
      assert.equal("a1 {bob cho dan}", g:log "bob")
    end)
  end)
end)
