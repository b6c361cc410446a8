-- Tests the rsvp sender: target selection, failure results, request limits and flush_sent.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

local SLOW_FD = { timeout = "1000s" } -- fd_all settings under which no member is suspected.

-- Calls f in a coroutine. Returns the elapsed milliseconds, then the results of f.
local function timed(g, f)
  local elapsed
  local results = { g:call(function()
    local started = neap.now()
    local inner = { f() }
    elapsed = (neap.now() - started) / 1e6
    return unpack(inner, 1, 4)
  end) }
  return elapsed, unpack(results, 1, 4)
end

local function internals(g, name) return g[name][PRIVATE] end

-- Makes member `name` treat `other` as a JGroups member. `other` then gets no extension headers
-- and acks according to its own ack_on setting.
local function treat_as_jgroups(g, name, other)
  internals(g, name).by_address[g[other].address].protocol_version = 0
end

describe("rsvp requests", function()
  it("keep their ack_on when the attribute changes immediately after the send", function()
    local g = group.new {
      message = function(_, name) if name == "bob" then neap.sleep "1s" end end,
    }
    local elapsed, ok = timed(g, function()
      local handle = g.ann:send("x", { rsvp = true, wait = false })
      g.ann.stack.rsvp.ack_on = "completion"
      return handle:wait()
    end)
    assert.is_true(ok)
    assert.equal(1002, elapsed)
    elapsed = timed(g, function() return g.ann:send("y", { rsvp = true }) end)
    assert.equal(2, elapsed)
    g.sim:close()
  end)

  it("wait for a suspected member unless release_on_suspect is set #slow", group.modes(function()
    for _, release in ipairs { false, true } do
      local g = group.new { with = { fd_all = { timeout = "2s", interval = "500ms" },
        verify_suspect = { timeout = "100ms" }, rsvp = { release_on_suspect = release } } }
      g.sim:pause "cho"
      local handle = g.bob:send("x", { rsvp = true, wait = false, timeout = "100s" })
      g.sim:run "1500ms"
      g.sim:cut { from = "ann", to = "bob" } -- Keep the view without cho from reaching bob.
      g.sim:run "1700ms"
      assert(g.bob.stack.verify_suspect.confirmed > 0)
      assert.equal(3, #g.bob:view().members)
      if release then
        local ok, detail = g:call(function() return handle:wait "10ms" end)
        assert.is_true(ok)
        assert.same({ "cho" }, detail.left)
      else
        assert.same({ "cho" }, handle.missing)
      end
      g.sim:close()
    end
  end))

  it("fail with reset when their connection closes with unacked messages", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = seed % 2 * 0.1, with = { fd_all = SLOW_FD,
        unicast = { retransmission = seed % 4 < 2 and "ack" or "nak" } } }
      g.sim:pause "cho"
      local to_cho = g.ann:send("x", { rsvp = "reception", to = "cho", wait = false, timeout = 0 })
      local to_bob = g.ann:send("x", { rsvp = true, to = "bob", wait = false, timeout = "100s" })
      local to_all = g.ann:send("y", { rsvp = true, wait = false, timeout = "100s" })
      g.sim:run "100ms"
      g.ann.stack.unicast:close "cho"
      g.sim:run "2s"
      local ok, code, detail = g:call(function() return to_cho:wait() end)
      assert.is_nil(ok)
      assert.equal("reset", code)
      assert.same({ "cho" }, detail.missing)
      assert.is_true((g:call(function() return to_bob:wait "1s" end)))
      assert.same({ "cho" }, to_all.missing)
      g.sim:resume "cho"
      assert.is_true((g:call(function() return to_all:wait "10s" end)))
      assert.equal(1, g.ann.stack.rsvp.resets)
    end)
  end)

  it("report targets that are absent from a merge view as split", function()
    local g = group.new { with = { fd_all = SLOW_FD } }
    g.sim:pause "cho"
    local to_all = g.ann:send("x", { rsvp = true, wait = false, timeout = "100s" })
    local to_cho = g.ann:send("x", { rsvp = true, to = "cho", wait = false, timeout = "100s" })
    g.sim:run "10ms"
    g.sim:inject_view("ann", { "ann", "bob" })
    -- Flag the injected view as the result of a merge.
    local gms = require("neap.base.cdef").neap_bind_layer_of(internals(g, "ann").pointer, "gms")
    gms.view.merged = true
    g.sim:run "10ms"
    local ok, detail = g:call(function() return to_all:wait "1s" end)
    assert.is_true(ok)
    assert.same({ "cho" }, detail.left)
    assert.same({ "cho" }, detail.split)
    local code
    ok, code = g:call(function() return to_cho:wait "1s" end)
    assert.is_nil(ok)
    assert.equal("split", code)
  end)

  it("complete when they are sent while members are joining #slow", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, names = { "ann" }, latency = "100us" }
      local handles = {}
      g.sim:spawn(function()
        for sent = 1, 400, 4 do
          for n = sent, sent + 3 do
            handles[n] = assert(g.ann:send("x", { rsvp = "delivery", wait = false }))
          end
          neap.sleep "50us"
        end
      end)
      for _, name in ipairs { "bob", "cho", "dee" } do g:join(name) end
      g.sim:run "10s"
      for _, handle in ipairs(handles) do assert.same({}, handle.missing) end
    end)
  end)

  it("block further synchronous sends at max_pending #slow", function()
    for _, mode in ipairs { "nak", "ack" } do
      local g = group.new { with = { fd_all = SLOW_FD, nakack = { retransmission = mode },
        rsvp = { max_pending = 100, timeout = "1000s" } } }
      local rsvp = g.ann.stack.rsvp
      g.sim:pause "cho"
      local sent, code = 0, nil
      for _ = 1, 1000 do
        local ok
        ok, code = g.ann:send("x", { rsvp = true, wait = false })
        if not ok then break end
        sent = sent + 1
      end
      assert.equal("would block", code)
      assert.equal(100, sent)
      g.sim:run "1s"
      assert.equal(100, rsvp.pending)
      assert.is_true((g.ann:send "plain")) -- Asynchronous sends are not blocked.
      local admitted = 0
      g.sim:spawn(function()
        for _ = 1, 500 do
          assert(g.ann:send("y", { rsvp = true, wait = false }))
          admitted = admitted + 1
        end
      end)
      g.sim:run "5s"
      assert.equal(0, admitted)
      assert.equal(100, rsvp.pending)
      rsvp.max_pending = 150
      g.sim:run "1s"
      assert.equal(50, admitted)
      assert.equal(150, rsvp.pending)
      g.sim:resume "cho"
      g.sim:run "20s"
      assert.equal(500, admitted)
      assert.equal(0, rsvp.pending)
      assert.equal(601, #g.bodies.cho)
      g.sim:close()
    end
  end)

  it("count time blocked at the send gate towards their timeout", function()
    local g = group.new { with = { fd_all = SLOW_FD, rsvp = { max_pending = 1, timeout = "2s" } } }
    g.sim:pause "cho"
    g.ann:send("x", { rsvp = true, wait = false, timeout = "5s" })
    local elapsed, ok, code, detail = timed(g, function()
      return g.ann:send("y", { rsvp = true })
    end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.is_false(detail.sent)
    assert.same({ "ann", "bob", "cho" }, detail.missing)
    assert.equal(2000, elapsed)
    -- This send blocks for 3 s, until the send of "x" times out, and has 1 s left for its acks.
    elapsed, ok, code, detail = timed(g, function()
      return g.ann:send("z", { rsvp = true, timeout = "4s" })
    end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.is_nil(detail.sent)
    assert.same({ "cho" }, detail.missing)
    assert.equal(4000, elapsed)
    g.sim:resume "cho"
    g.sim:run "5s"
    assert.equal("x z", g:received "cho")
  end)

  -- The JGroups header has no ack_on field, and identifies a request only by its id.
  it("to JGroups members use the receiver's ack_on and reserve their id until acked", function()
    local g = group.new { with = { fd_all = SLOW_FD, rsvp = { num_ids = 4, timeout = "1s" } },
      message = function(g, name, msg)
        if msg.body == "slow" and name == "cho" then neap.sleep "1s" end
        table.insert(g.bodies[name], msg.body)
      end }
    treat_as_jgroups(g, "ann", "cho")
    local elapsed, ok, detail = timed(g, function()
      return g.ann:send("x", { rsvp = "reception" })
    end)
    assert.is_true(ok)
    assert.equal(2, elapsed)
    -- A multicast that reaches a JGroups member (cho) cannot carry the ack policy, so bob also
    -- falls back to its own ack_on setting.
    assert.same({ "bob", "cho" }, detail.ignored_ack_on)
    elapsed, ok, detail = timed(g, function()
      return g.ann:send("slow", { rsvp = "reception", to = "cho", timeout = "5s" })
    end)
    assert.is_true(ok)
    assert.equal(1002, elapsed) -- cho uses its own ack_on setting, "delivery".
    assert.same({ "cho" }, detail.ignored_ack_on)

    g.sim:pause "cho"
    for _ = 1, 4 do
      assert.equal("timeout", (select(3, timed(g, function()
        return g.ann:send("y", { rsvp = true })
      end))))
    end
    assert.equal(4, g.ann.stack.rsvp.lingering)
    local blocked, code = g.ann:send("z", { rsvp = true, wait = false })
    assert.is_nil(blocked)
    assert.equal("would block", code)
    g.sim:resume "cho"
    g.sim:run "1s"
    assert.equal(0, g.ann.stack.rsvp.lingering)
    assert.is_true((g:call(function() return g.ann:send("z", { rsvp = true }) end)))
    assert.equal("x slow y y y y z", g:received "cho")
  end)

  it("keep their ids reserved after a success that has not needed all acks", function()
    local g = group.new { with = { rsvp = { wait_for = "majority" } } }
    treat_as_jgroups(g, "ann", "cho")
    g.sim:pause "cho"
    local _, result = g:call(function() return g.ann:send("x", { rsvp = true }) end)
    assert.same({ acked = { "ann", "bob" }, ignored_ack_on = { "bob" }, left = {} }, result)
    assert.equal(1, g.ann.stack.rsvp.lingering)
    g.sim:resume "cho"
    g.sim:run "1s"
    assert.same({ 0, 1 }, { g.ann.stack.rsvp.lingering, g.ann.stack.rsvp.completed })
  end)

  it("release their reserved ids when the JGroups member leaves", function()
    local g = group.new { with = { rsvp = { num_ids = 2, timeout = "1s" },
      fd_all = { timeout = "4s", interval = "500ms" } } }
    treat_as_jgroups(g, "ann", "cho")
    g.sim:kill("cho", { silent = true })
    for _ = 1, 2 do g:call(function() return g.ann:send("y", { rsvp = true }) end) end
    assert.equal(2, g.ann.stack.rsvp.lingering)
    assert.equal("would block", (select(2, g.ann:send("z", { rsvp = true, wait = false }))))
    g.sim:run "10s"
    assert.equal(0, g.ann.stack.rsvp.lingering)
    assert.is_true((g:call(function() return g.ann:send("z", { rsvp = true }) end)))
  end)

  it("ignore an ack for an older request with the same id", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = { fd_all = SLOW_FD,
        rsvp = { num_ids = 8, timeout = "200ms", resend_interval = 0 },
        nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" } } }
      g.sim:delay { from = "cho", to = "ann", layer = "rsvp", type = "response", by = "3s" }
      for _ = 1, 3 do
        assert.is_nil((g:call(function() return g.ann:send("old", { rsvp = "delivery" }) end)))
      end
      g.sim:pause "cho" -- Only the delayed acks can arrive from cho now.
      local handles = {}
      for n = 1, 8 do -- Use each of the 8 request ids once.
        handles[n] = assert(g.ann:send("new", { rsvp = "delivery", wait = false,
          timeout = "5s" }))
      end
      g.sim:run "4s"
      assert.equal(3, g.ann.stack.rsvp.stale)
      for n = 1, 8 do assert.same({ "cho" }, handles[n].missing) end
    end)
  end)
end)

describe("waiting for delivery inside a message callback", function()
  it("is refused if it could deadlock", function()
    local result, spawned_result, bob_result
    local g
    g = group.new { message = function(_, name, msg)
      if msg.body ~= "first" then return end
      if name == "ann" then
        local handle = g.ann:send("second", { rsvp = "delivery", wait = false })
        result = { handle:wait "1s" }
        neap.spawn(function() spawned_result = { handle:wait "1s" } end)
      elseif name == "bob" then
        local handle = g.bob:send("third", { rsvp = "delivery", wait = false, timeout = 0 })
        bob_result = { handle:wait() }
      end
    end }
    g.ann:send "first"
    g.sim:run "2s"
    local reason = "the message callback would wait for itself; use neap.spawn or wait = false"
    assert.same({ nil, "refused", reason }, result)
    assert.is_true(spawned_result[1])
    assert.equal("refused", bob_result[2])
    assert.matches("two members could deadlock", bob_result[3])
  end)

  it("is allowed for a message sent before the one being delivered", function()
    local result
    local g
    g = group.new { message = function(_, name, msg)
      if name ~= "ann" or msg.body ~= "after" then return end
      result = { g.handle:wait "1s" }
    end }
    g.handle = g.ann:send("before", { rsvp = "delivery", wait = false })
    g.ann:send "after"
    g.sim:run "2s"
    assert.is_true(result[1])
  end)
end)

describe("flush_sent", function()
  it("covers unicasts as well as multicasts", function()
    group.each_seed(20, function(seed)
      local mode = seed % 2 == 0 and "ack" or "nak"
      local g = group.new { seed = seed, loss = 0.2, reorder = 0.1,
        with = { nakack = { retransmission = mode }, unicast = { retransmission = mode } } }
      local seen
      g:call(function()
        for n = 1, 20 do
          g.ann:send(tostring(n), { to = n % 3 == 0 and "cho" or nil })
        end
        assert(g.ann:flush_sent { timeout = "60s" })
        neap.sleep "1ms" -- All messages have arrived; let their callbacks run.
        seen = #g.bodies.cho
      end)
      assert.equal(20, seen)
    end)
  end)

  it("times out and lists the missing members when the send window is full", function()
    local g = group.new { with = { fd_all = SLOW_FD, nakack = { window_bytes = "20KB" } } }
    g.sim:pause "cho"
    g.sim:spawn(function() for _ = 1, 100 do g.ann:send(("x"):rep(1000)) end end)
    g.sim:run "100ms"
    local elapsed, ok, code, detail = timed(g, function()
      return g.ann:flush_sent { timeout = "500ms" }
    end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.equal(500, elapsed)
    assert.is_truthy(table.concat(detail.missing, " "):find "cho")
  end)

  it("is refused if a target is a JGroups member", function()
    local g = group.new {}
    treat_as_jgroups(g, "ann", "cho")
    g.ann:send "x"
    local ok, code, detail = g:call(function() return g.ann:flush_sent() end)
    assert.is_nil(ok)
    assert.equal("refused", code)
    assert.matches("cannot ask a JGroups member for a confirmation", detail)
    assert.is_true((g:call(function() return g.ann:flush_sent { to = "bob" } end)))
  end)

  it("runs before leave, so that lost messages are still repaired", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = { gms = { leave_timeout = "1s" },
        nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" } } }
      for _, body in ipairs { "all", "one" } do
        g.sim:drop { from = "bob", to = "cho", body = body, times = 1 }
      end
      g:call(function()
        g.bob:send "all"
        g.bob:send("one", { to = "cho" })
        assert(g.bob:leave())
      end)
      g.sim:run "1s"
      local received = { unpack(g.bodies.cho) }
      table.sort(received)
      assert.same({ "all", "one" }, received)
    end)
  end)

  it("delays leave by at most its timeout", function()
    local g = group.new { with = { fd_all = SLOW_FD, nakack = { window_bytes = "20KB" },
      gms = { leave_timeout = "1s" } } }
    g.sim:pause "cho"
    g.sim:spawn(function() for _ = 1, 100 do g.ann:send(("x"):rep(1000)) end end)
    g.sim:run "100ms"
    local elapsed = timed(g, function() return g.ann:leave { timeout = "1s" } end)
    assert(elapsed <= 2000, elapsed) -- The leave itself has gms.leave_timeout.
  end)
end)
