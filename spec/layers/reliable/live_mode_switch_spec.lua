-- A running group switches between ACK and NAK retransmission (JGRP-1389, JGRP-2542).
--
-- A group-wide change must be accepted by all members or refused as a whole. Each multicast stream
-- and unicast connection switches at its own seqno. No message may be lost, duplicated or
-- reordered, despite packet loss, a coordinator crash, a paused member or full send windows.

local settings_group = require "support.settings_group"
local group = require "support.group"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho", "dee" }

local function mode_settings(mode)
  return { nakack = { retransmission = mode }, unicast = { retransmission = mode } }
end

local function assert_mode(g, mode)
  for _, name in ipairs(settings_group.alive(g)) do
    assert.equal(mode, g[name].nakack.retransmission)
    assert.equal(mode, g[name].unicast.retransmission)
  end
end

-- Sets the mode for the whole group, retrying after a view change or a timeout.
local function switch_group(g, name, mode)
  for _ = 1, 100 do
    local ok, code, detail = g[name].stack:set(mode_settings(mode), { all = true })
    if ok then return end
    -- The mode change was committed and only some members' confirmations are late, so do not retry.
    if code == "timeout" and detail.committed then return end
    assert(code == "reset" or code == "timeout", code)
    neap.sleep "50ms"
  end
  error "the mode change was not committed after 100 attempts"
end

-- Switches to ACK, NAK and ACK mode. The coordinator crashes during the second switch, and dee is
-- paused during the third.
local function run_scenario(seed)
  local g = settings_group.group { seed = seed, names = { "ann", "bob", "cho", "dee" }, loss = 0.1,
    latency = "2ms", with = { unicast = { retransmission = "nak" } } }
  -- Every tenth seed sends 200 multicasts and unicasts per member and second; the rest, 50.
  if seed % 10 == 0 then
    settings_group.traffic(g, 2000, "5ms")
  else
    settings_group.traffic(g, 500, "20ms")
  end
  g.sim:spawn(function()
    switch_group(g, "bob", "ack")
    assert_mode(g, "ack")
    neap.sleep "1s"
    g.sim:spawn(function()
      neap.sleep(seed * 2 % 50 .. "ms")
      settings_group.kill(g, "ann")
    end)
    switch_group(g, "bob", "nak")
    neap.sleep "5s" -- Long enough for ann to be excluded.
    assert_mode(g, "nak")
    g.sim:pause "dee"
    g.sim:spawn(function()
      neap.sleep "2s"
      g.sim:resume "dee"
    end)
    switch_group(g, "bob", "ack")
    g.switches_done = true
  end)
  g.sim:run "25s"
  assert.is_true(g.switches_done)
  assert_mode(g, "ack")
  settings_group.await_view(g)
  g:quiesce()
  settings_group.assert_consistent(g)
  settings_group.assert_delivered(g)
  g.sim:close()
end

-- Makes each member multicast, and unicast to its neighbour, as fast as its windows allow.
local function flood(g, bytes, messages)
  g.traffic = { count = messages }
  for index, name in ipairs(g.names) do
    local neighbour = g.names[index % #g.names + 1]
    local filler = (" "):rep(bytes)
    g[name]:on("message", function(m)
      table.insert(g.bodies[name], m.body:match "^(.-) *$")
    end)
    g.sim:spawn(function()
      for n = 1, messages do
        assert(g[name]:send(("%s all %d%s"):format(name, n, filler)))
        assert(g[name]:send(("%s one %d%s"):format(name, n, filler), { to = neighbour }))
      end
      g.sent = (g.sent or 0) + 1
    end)
  end
end

-- Calls set(mode, n) `count` times, 20 ms apart, with alternating modes.
local function alternate_modes(g, count, set)
  g.sim:spawn(function()
    for n = 1, count do
      set(n % 2 == 1 and "ack" or "nak", n)
      neap.sleep "20ms"
    end
    g.switches_done = true
  end)
end

local function under_load(set)
  group.each_seed(20, function(seed)
    local g = settings_group.group { seed = seed, loss = seed % 3 * 0.05, reorder = 0.05,
      with = {
        nakack = { window_bytes = "100KB" }, unicast = { window_bytes = "50KB" },
        settings = { timeout = "20s" },
      } }
    flood(g, 1000, 150)
    alternate_modes(g, 8, function(mode, n) set(g, mode, n) end)
    g.sim:run "40s"
    assert.equal(3, g.sent)
    assert.is_true(g.switches_done)
    g:quiesce()
    settings_group.assert_consistent(g)
    settings_group.assert_delivered(g)
    for _, name in ipairs(g.names) do
      assert.equal(0, g[name].nakack.mode_pending)
      assert.equal(0, g[name].unicast.mode_pending)
    end
  end)
end

describe("a group-wide change of the retransmission mode", function()
  it("reaches all streams despite a coordinator crash and a paused member #slow", function()
    group.each_seed(20, run_scenario)
  end)

  it("changes nothing if one member refuses it", group.seeds(function()
    local g = settings_group.group { names = NAMES, with = { stable = { interval = "20s" } } }
    for _, name in ipairs(g.names) do
      assert(g[name].stack:set { nakack = { retransmission = "ack" } })
    end
    g.sim:run "1s"
    assert(g.cho.stack:set { stable = { interval = 0, max_bytes = 0 } })
    local ok, code, reason = g:call(function()
      return g.bob.stack:set(mode_settings "nak", { all = true })
    end)
    assert.same({ nil, "refused" }, { ok, code })
    assert.truthy(reason:match "^cho: nakack requires a higher layer to provide 'stable'", reason)
    for _, name in ipairs(NAMES) do
      assert.equal("ack", g[name].nakack.retransmission)
      assert.equal("ack", g[name].unicast.retransmission)
    end
  end))
end)

describe("a mode change under full load", function()
  it("preserves reliable FIFO delivery when one member switches #slow", function()
    under_load(function(g, mode, n)
      assert(g[g.names[n % 3 + 1]].stack:set(mode_settings(mode)))
    end)
  end)

  it("preserves reliable FIFO delivery when the whole group switches #slow", function()
    under_load(function(g, mode, n)
      assert(g[g.names[n % 3 + 1]].stack:set(mode_settings(mode), { all = true }))
    end)
  end)

  it("preserves reliable FIFO delivery when it is undone #slow", function()
    under_load(function(g, _, n)
      if n % 2 == 1 then
        assert(g.bob.stack:set({ nakack = { retransmission = "ack" } }, { all = true }))
      else
        assert(g.bob.stack:undo())
      end
    end)
  end)
end)
