-- stack:effect, the history of metrics behind it, and the latency histograms.

local effect = require "neap.channel.effect"
local group = require "support.group"
local neap = require "neap"
local prometheus = require "support.prometheus"
local repl_session = require "support.repl_session"

describe("stack:effect", function()
  local g
  after_each(function() g:close() end)

  -- Lets ann multicast 100 messages per second.
  local function load(seconds, options)
    g.sim:spawn(function()
      for _ = 1, 100 * seconds do
        g.sim:spawn(function() g.ann:send(("x"):rep(1000), options) end)
        neap.sleep "10ms"
      end
    end)
    g:run(seconds .. "s")
  end

  local function samples_of(channel, name)
    local samples = prometheus.parse(neap.metrics.text(channel))
    return function(suffix, le)
      return samples[('neap_%s_seconds_%s{group="%s",member="%s"%s}'):format(name, suffix,
        channel.group, channel.name, le and (',le="%s"'):format(le) or "")]
    end
  end

  it("shows a switch to ack mode at the sender and at a receiver #slow", function()
    g = group.new { latency = "1ms" }
    load(3)
    g:call(function()
      assert(g.ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true }))
    end)
    load(2)
    g:run "20s"
    local ann, bob = g.ann.stack:effect(), g.bob.stack:effect()
    assert.near(3e9, ann.before, 0.6e9) -- The idle time on both sides is left out.
    assert.near(2e9, ann.after, 1e9)
    assert.near(100, ann.sent.before, 20)
    assert.same({ 0, 0 }, { ann.received.before, bob.sent.after })
    assert.is_true(ann.acks_received.before < 0.3 and bob.acks_sent.before < 0.15)
    assert.near(2, ann.acks_received.after, 0.2)
    assert.near(1, bob.acks_sent.after, 0.1)
    assert.is_nil(ann.acks_sent.after)
    assert.near(1, ann.packets.before, 0.4)
    assert.near(2, ann.packets.after - ann.packets.before, 0.7)
    assert.is_true(ann.retained.after < ann.retained.before / 10)
    assert.matches("nakack.retransmission: nak %-> ack.*\n  acks per message sent +[%d.]+ +[%d.]+",
      tostring(ann))
  end)

  it("marks the changes that are within the noise #slow", function()
    g = group.new { latency = "1ms" }
    g.sim:set { loss = 0.05 }
    load(4)
    g.ann.nakack.retransmission = "ack"
    load(4)
    local result = g.ann.stack:effect()
    assert.same({ true, false, false },
      { result.retransmissions.is_noise, result.packets.is_noise, result.retained.is_noise })
    assert.matches("packets per message [^\n?]*\n.*retransmissions [^\n]*%%%?\n", tostring(result))
  end)

  it("does not take a steady rise for a change #slow", function()
    g = group.new { latency = "1ms" }
    load(4)
    g.ann.rsvp.timeout = "9s"
    load(4)
    local retained = g.ann.stack:effect().retained
    assert(retained.after > 2 * retained.before and retained.is_noise)
  end)

  it("covers the whole group, and names the members that are left out", function()
    g = group.new { latency = "1ms" }
    load(3)
    g.bob.stable.interval = "5s"
    load(3)
    local function all()
      return g:call(function() return g.bob.stack:effect(nil, { all = true }) end)
    end
    local result = all()
    assert.equal("ann bob cho", result.member)
    assert.near(100, result.sent.after, 5)
    assert.near(200, result.received.after, 10)
    assert.near(g.bob.stack:effect().after, result.after, 0.1e9)
    g.cho:serve("neap.look", nil)
    result = all()
    assert.near(100, result.received.after, 5)
    assert.matches("at ann bob .*\nWithout cho: ", tostring(result))
  end)

  it("ends a period at a change of view, on either side", function()
    g = group.new {}
    load(2)
    g.sim:kill "cho"
    load(1)
    g.ann.stable.interval = "1s"
    load(2)
    g.sim:kill "bob"
    load(3)
    local result = g.ann.stack:effect()
    assert.near(1e9, result.before, 0.4e9)
    assert.near(2e9, result.after, 0.4e9)
    assert.matches("before begins at a change of view, to 2 members", result.notes[1])
    assert.matches("after ends at a change of view, to 1 member%.", result.notes[2])
  end)

  for _, idle in ipairs { "2s", "40s" } do
    it("names a view that lies between messages and " .. idle .. " without any", function()
      g = group.new {}
      load(1)
      g.ann.stable.interval = "1s"
      load(1)
      g:run "1s"
      g.sim:kill "cho"
      g:run(idle)
      assert.matches("after ends at a change of view", tostring(g.ann.stack:effect()))
    end)
  end

  it("shows no figures for a period that a view has cut too short", function()
    g = group.new {}
    load(1)
    g.ann.stable.interval = "1s"
    g.sim:spawn(function() g.cho:leave() end)
    load(2)
    local result = g.ann.stack:effect()
    assert.same({}, { result.after, result.sent.after })
    assert.matches("after is too short to measure, because of a change of view", tostring(result))
  end)

  it("begins a period at a merge", function()
    g = group.new {}
    g.sim:partition({ "ann", "bob" }, { "cho" })
    assert(g.sim:run_until(function() return #g.ann:view().members == 2 end, "60s"))
    g.sim:heal()
    assert(g.sim:run_until(function() return #g.ann:view().members == 3 end, "120s"))
    load(1)
    g.ann.stable.interval = "1s"
    assert.matches("before begins at a change of view, to 3", tostring(g.ann.stack:effect()))
  end)

  it("does not take the flush for a change of layers for a change of view", function()
    g = group.new { stack = "vsync" }
    load(1)
    local view = g.ann:view()
    g:call(function() assert(g.ann.stack:remove("state_transfer", { all = true })) end)
    assert.are_not.equal(view.id, g.ann:view().id)
    load(1)
    assert.near(1e9, g.ann.stack:effect().after, 0.4e9)
  end)

  it("ends a period at the neighbouring change, and joins simultaneous changes #slow", function()
    g = group.new { latency = "5ms" }
    load(1, { rsvp = true })
    g.ann.stable.interval = "1s"
    g.ann.stable.interval = "2s"
    g.sim:set { latency = "20ms" }
    load(2, { rsvp = true })
    local _, third = g.ann.stack:set { stable = { interval = "3s" } }
    load(1)
    for _, n in ipairs { 1, 2, g.ann.stack:journal()[1] } do
      local result = g.ann.stack:effect(n)
      assert.equal(2e9, result.after)
      assert.equal(100, result.sent.after)
      assert.near(10e6, result.rsvp_latency.before, 2e6)
      assert.near(40e6, result.rsvp_latency.after, 3e6)
      assert.equal(2, #result.notes) -- The first is about the view that has formed the group.
      assert.matches("^Together with .*stable.interval", result.notes[2])
    end
    assert.equal(2e9, g.ann.stack:effect(third).before)
    local sample = samples_of(g.ann, "rsvp_latency")
    assert.same({ 0, 100, 300, 300, 300 }, { sample("bucket", "0.005"), sample("bucket", "0.025"),
      sample("bucket", "0.1"), sample("bucket", "+Inf"), sample "count" })
    assert.near(9, sample "sum", 1)
  end)

  it("measures repairs, and continues across a change of layers", function()
    g = group.new { latency = "5ms" }
    load(1)
    assert(g.bob.stack:insert({ "discard", up = 0.1 }, { above = "udp" }))
    g.ann.stable.interval = "9s"
    load(2)
    assert(g.bob.stack:remove "discard")
    load(1)
    local inserted, removed = g.bob.stack:effect(1), g.bob.stack:effect(2)
    assert.is_nil(inserted.repair_time.before)
    assert.is_true(inserted.repair_time.after >= 10e6 and inserted.repair_time.after < 100e6)
    assert.equal(inserted.repair_time.after, removed.repair_time.before)
    assert.equal(0, g.ann.stack:effect().retransmissions.before)
    assert.is_true(g.ann.stack:effect().retransmissions.after > 2)
    assert.is_true(samples_of(g.bob, "nakack_repair_time") "count" > 5)
  end)

  it("counts the time blocked, also while the sender is still waiting", function()
    g = group.new { with = { mfc = { max_credits = "100kB" } } }
    load(1)
    g.ann.stable.interval = "9s"
    g.sim:pause(g.bob)
    load(2)
    local blocked = g.ann.stack:effect().blocked
    assert.equal(0, blocked.before)
    assert.near(70, blocked.after, 25)
    g.sim:resume(g.bob)
    g:run "1s"
    local sample = samples_of(g.ann, "channel_blocked_time")
    assert.is_true(sample "count" >= 1 and sample "sum" > 0.8 and sample "sum" < 2.1)
  end)

  it("counts the time blocked until the last of several destinations is free", function()
    g = group.new { with = { ufc = { max_credits = "100kB" } } }
    g.ann.stable.interval = "9s"
    for _, name in ipairs { "bob", "cho" } do
      g.sim:pause(g[name])
      g.sim:spawn(function()
        for _ = 1, 200 do g.ann:send(("x"):rep(1000), { to = name }) end
      end)
    end
    g:run "500ms"
    g.sim:resume(g.bob)
    g:run "2s"
    local function blocked() return samples_of(g.ann, "channel_blocked_time") "sum" end
    g:kill "cho":run "20s"
    assert.is_true(blocked() > 2.4, blocked())
  end)

  it("says why it has no values #slow", function()
    g = group.new { names = { "ann", "bob" } }
    local stack = g.ann.stack
    assert.same({ nil, "refused", "nothing has been changed at ann" }, { stack:effect() })
    g.ann.stable.interval = "9s"
    assert.is_nil(stack:effect().after)
    assert.matches("no messages before the change.\nThe change has only just been made",
      tostring(stack:effect()))
    assert.matches("no such entry; it has 1 change", select(3, stack:effect(2)))
    assert.error_matches(function() stack:effect "1" end, "expected a journal entry")
    g:run "5min"
    assert.near(30e9, stack:effect().after, 2e9)
    assert.matches("ann sent and received no messages after", tostring(stack:effect()))
    g:run "60min"
    assert.equal(1025, #effect.samples(g.ann))
    assert.matches("older than the samples of ann, which cover", select(3, stack:effect()))
    g.ann:close()
    assert.equal("closed", select(2, stack:effect()))
  end)

  it("is a REPL command, also in a read-only session and for a remote member", function()
    g = repl_session.new(nil, { readonly = true })
    assert.matches("nothing has been changed at ann", (g:eval "effect()"))
    g.members.ann.stable.interval = "1s"
    g.sim:run "1s"
    g.members.ann.stable.interval = "2s"
    g.members.bob.stable.interval = "3s"
    assert.matches("1s %-> 2s.*at ann", (g:eval "effect()"))
    assert.matches("%-> 1s.*at ann", (g:eval "effect(1)"))
    assert.matches("%-> 1s.*at ann", (g:eval "effect(journal(ann)[1])"))
    assert.matches("%-> 3s.*at bob", (g:eval "effect(bob, 1)"))
    local text
    g.sim:spawn(function()
      text = require("neap.debug.remote").member(g.members.bob, "ann").stack:effect(1)
    end)
    g.sim:run "1s"
    assert.matches("%-> 1s.*at ann", text)
  end)
end)
