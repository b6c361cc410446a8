-- Extreme parameter values, at all members or at one, lose no message and block nothing for ever.

local group = require "support.group"
local jgroups_member = require "support.fixtures.jgroups_member"
local neap = require "neap"

local function await(g, condition) g:run_until(condition, "2s", 300) end

local function await_view(g, count)
  await(g, function()
    for _, name in ipairs(g.names) do
      local view = g[name]:view()
      if not view or #view.members ~= count then return false end
    end
    return true
  end)
end

describe("a value that only one member has", function()
  local function exchange(g, from, to)
    for _, options in ipairs { {}, { to = to } } do
      local sent, received = {}, g.bodies[to]
      local before = #received
      for i = 1, 6 do sent[i] = tostring(i):rep(i % 3 == 0 and 9000 or 5) end
      g.sim:spawn(function()
        for _, body in ipairs(sent) do assert(g[from]:send(body, options)) end
      end)
      await(g, function() return #received >= before + #sent end)
      assert.same(sent, { unpack(received, before + 1) })
    end
    local state, fetched = ("s"):rep(30000), nil
    g[from]:on("state_request", function() return state end)
    g[to]:on("state", function(text) fetched = text end)
    g.sim:spawn(function() neap.assert(g[to]:get_state {}) end)
    await(g, function() return fetched == state end)
  end

  for _, case in ipairs {
    { "mfc", max_credits = "1000B" },
    { "ufc", max_credits = "1000B" },
    { "frag", frag_size = "256B", max_partials = 1, max_message = "9KB" },
    { "gms", hold_timeout = "100ms", merge_timeout = "10min" },
    { "merge", min_interval = "1min", max_interval = "1min" },
    { "nakack", window_bytes = "1B", max_in_flight_bytes = "1B", gap_delay = "10s" },
    { "unicast", window_messages = 1, window_bytes = "1000B", ack_delay = "10s",
      max_retransmit_time = 0, conn_expiry_timeout = "1ms", conn_close_timeout = "1ms" },
    { "state_transfer", chunk_size = "1MB", window_bytes = "1000B" },
    { "udp", max_packet = "512B" },
  } do
    local layer = table.remove(case)
    it("allows messages, state transfer and a merge: " .. layer .. " #slow", group.seeds(function()
      local g = group.new { names = { "ann" }, stack = "state", mtu = "1472B" }
      g:join("bob", { stack = "state", with = { [layer] = case } })
      g.names[2] = "bob"
      await_view(g, 2)
      g.sim:partition({ "ann" }, { "bob" })
      await_view(g, 1)
      g.sim:heal()
      await_view(g, 2)
      g.sim:set { loss = 0.05 }
      exchange(g, "ann", "bob")
      exchange(g, "bob", "ann")
    end))
  end
end)

describe("the largest send window #slow", function()
  for _, case in ipairs { { "unicast", "ufc", "bob" }, { "nakack", "mfc" } } do
    local size, layer, flow, to = 400, unpack(case)
    it("has a seqno for each of the smallest fragments #once: " .. layer, function()
      local g = group.new { names = { "ann", "bob" }, with = { [flow] = { max_credits = "1GB" },
        frag = { frag_size = "256B" },
        [layer] = { window_bytes = size .. "MB", congestion = "off" } } }
      assert.error_matches(function() g.ann[layer].window_bytes = size + 1 .. "MB" end, "outside")
      g.ann.nakack.max_in_flight_bytes = size .. "MB"
      local warnings, sent, body = {}, 0, ("x"):rep(16e6 - 1000)
      g.ann:on("warning", function(warning) table.insert(warnings, warning.text) end)
      g.sim:partition({ "ann" }, { "bob" })
      g.sim:spawn(function()
        while sent < 40 and g.ann:send(body, { to = to, loopback = false }) do sent = sent + 1 end
      end)
      g.sim:run "1ms"
      assert.same({ size / 16, 0, {} }, { sent, g.ann.unicast.resets, warnings })
      g.sim:close()
    end)
  end
end)

describe("a limit", function()
  it("on the receive queue lets the largest message pass #once #slow", function()
    local g = group.new { names = { "ann", "bob" }, with = { frag = { max_message = "64MiB" } } }
    local body = ("x"):rep(g.ann.frag.max_message.bytes)
    g.bob.stack:set { frag = { max_message = "1KB", max_partial_bytes = "1KB" } }
    assert(g.ann:send(body))
    assert(g.ann:send(body, { to = "bob" }))
    await(g, function() return #g.bodies.bob == 2 end)
    assert.is_true(g.bodies.bob[1] == body and g.bodies.bob[2] == body)
    g.sim:close()
  end)

  it("on silence that only one member lowers excludes nobody", group.seeds(function()
    local g = group.new {}
    local views = 0
    g.ann:on("view", function() views = views + 1 end)
    g.cho.fd_all.timeout = "2s"
    g.sim:run "3min"
    assert.equal(0, views)
  end))

  it("on the address cache does not delay a merge #once #slow", function()
    local NONMEMBERS_MAX = 1024
    local g = group.new { names = { "ann", "bob", "cho", "dan" }, direct = true }
    -- The invariant checks visit every peer, which is too slow here.
    g.sim.world.pointer.checking = false
    g.sim:partition({ "ann", "bob", "eve" }, { "cho", "dan" })
    g.sim:run "3min"
    for _ = 1, NONMEMBERS_MAX + 6 do -- Each join uses a new address.
      g:join "eve"
      g.sim:run "20ms"
      g.sim:spawn(function() g.eve:leave() end)
      g.sim:run "20ms"
    end
    assert.is_true(g.ann.udp.cached_addresses >= NONMEMBERS_MAX)
    g.sim:heal()
    g.sim:run "25s"
    assert.equal(4, #g.ann:view().members)
  end)

  it("on blocking cannot be disabled, because differing credits depend on it", function()
    assert.error_matches(function() group.new { with = { mfc = { max_block_time = 0 } } } end,
      "max_block_time: .* is outside")
  end)

  it("on the datagram size applies to chunks of state if frag is absent", group.seeds(function()
    local stack = neap.stack(function(s)
      return s.extend("state", { "Has no fragmentation.", s.remove "frag" })
    end)
    local g = group.new { stack = stack, with = { state_transfer = { chunk_size = "1MB" } } }
    local state, fetched = ("s"):rep(200000), nil
    g.ann:on("state_request", function() return state end)
    g.bob:on("state", function(text) fetched = text end)
    assert(g:call(function() return g.bob:get_state {} end))
    assert.is_true(fetched == state)
  end))

  it("on a join's hold only delays it until a crash is detected", group.seeds(function()
    local g = group.new { with = { gms = { hold_timeout = "1s" } } }
    g.sim:kill("cho", { silent = true })
    g:join "dan"
    g.names[3] = "dan"
    g.sim:run "90s"
    assert.same({ "ann", "bob", "dan" }, g.dan:view().members)
  end))
end)

describe("a long failure detection time", function()
  for _, timeout in ipairs { "1min", "10min" } do
    it("does not make a crash exclude a joiner: " .. timeout .. " #slow", group.seeds(function()
      local options = { with = { fd_all = { timeout = timeout } } }
      local g = group.new(options)
      g.sim:kill("cho", { silent = true })
      g:join("dan", options)
      g.sim:run "15min"
      assert.same({ "ann", "bob", "dan" }, g.dan:view().members)
      assert.same({ 0, 0, 0 },
        { g.ann.gms.hold_timeouts, g.ann.nakack.hold_timeouts, g.ann.gms.holds })
    end))
  end
end)

describe("a warning reports", function()
  local function warnings_of(channel)
    local texts = {}
    channel:on("warning", function(warning) table.insert(texts, warning.text) end)
    return texts
  end

  it("a join that is cancelled because a live member never acks the view", function()
    local g = group.new {}
    local warnings = warnings_of(g.ann)
    g.sim:drop { layer = "gms", type = "view_ack", from = "bob" }
    g:join "dan"
    g.sim:run "125s"
    assert.equal(1, g.ann.gms.hold_timeouts)
    assert.matches("join of dan is cancelled: bob did not ack the view", table.concat(warnings))
  end)

  it("merges that keep failing, with the reason and less and less often #slow", function()
    local g = group.new { names = { "ann", "bob" }, with = { gms = { merge_timeout = "50ms" } } }
    g.sim:partition({ "ann" }, { "bob" })
    await_view(g, 1)
    local ann, bob = warnings_of(g.ann), warnings_of(g.bob)
    g.sim:set { latency = "100ms" }
    g.sim:heal()
    g.sim:run "15min"
    assert.matches("4 merges in a row were cancelled; the last because %a+ did not answer within "
      .. "gms.merge_timeout", table.concat(ann) .. table.concat(bob))
    assert.is_true(#ann <= math.log(g.ann.gms.merges_cancelled, 2))
  end)

  it("a sender with a lower first_seqno", function()
    local g = group.new { names = { "ann" }, with = { nakack = { first_seqno = 1000 } } }
    local warnings = warnings_of(g.ann)
    g:join "bob"
    g.sim:run "2s"
    g.bob:send "x"
    g.sim:run "1s"
    assert.matches("bob, whose first_seqno is lower", table.concat(warnings))
  end)

  it("a member whose fragments exceed what any settings allow #once #slow", function()
    local g = group.new { names = { "ann" } }
    local fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
    local warnings, body = warnings_of(g.ann), ("x"):rep(60000)
    for index = 0, 2 ^ 28 / #body do
      assert.equal(0, g.ann.frag.abandoned)
      fay:reliable(g.ann.address, { jgroups_member.header("frag",
        { id = 1, index = index, count = 9999, encoded = false, type = 0 }) }, body)
      g.sim:run "2ms"
    end
    assert.equal(0, g.ann.frag.partials)
    assert.matches("increase max_partial_bytes", table.concat(warnings))
    g.sim:close()
  end)
end)

describe("nak mode", function()
  it("needs announcements or periodic stability rounds to repair the last message", function()
    assert.error_matches(function()
      group.new { with = { nakack = { resend_last_seqno = false }, stable = { interval = 0 } } }
    end, "idle_stable")
    local g = group.new { with = { nakack = { resend_last_seqno = false } } }
    assert.error_matches(function() g.ann.stable.interval = 0 end, "idle_stable")
    g.sim:drop { from = "ann", to = "bob", body = "last", times = 1 }
    g.ann:send "last"
    await(g, function() return g:received "bob" == "last" end)
  end)
end)

describe("a unicast that a long partition interrupts", function()
  -- Returns what bob delivers, and his warnings from frag. ann keeps the message throughout.
  local function interrupt(conn_close_timeout)
    local g = group.new { names = { "ann", "bob" },
      with = { frag = { frag_size = "1KB" }, unicast = { conn_close_timeout = 0 } } }
    g.bob.unicast.conn_close_timeout = conn_close_timeout
    local warnings = {}
    g.bob:on("warning", function(w) warnings[#warnings + 1] = w.text:match "^frag: (.*)" end)
    local gap = g.sim:drop { from = "ann", layer = "frag", index = 3 }
    g.ann:send(("x"):rep(6000), { to = "bob" })
    g.sim:run "20ms"
    g.sim:partition({ "ann" }, { "bob" })
    g.sim:run "10min"
    g.sim:clear(gap)
    g.sim:heal()
    await_view(g, 2)
    await(g, function() return g.ann.unicast.unacked == 0 end)
    return g:received "bob", warnings
  end

  it("is completed as long as its connection is kept", group.modes(function()
    assert.same({ ("x"):rep(6000), {} }, { interrupt "1h" })
  end))

  it("is reported as lost if only the receiver has given it up", group.modes(function()
    local received, warnings = interrupt "1min"
    assert.equal("", received)
    assert.matches("lost a unicast .*conn_close_timeout", warnings[1])
  end))
end)
