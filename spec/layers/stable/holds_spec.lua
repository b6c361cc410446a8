-- How stable delays purging: a hold in nakack limits the seqnos that a member reports as stable,
-- and the suspend operation stops its reports (votes) altogether.

local jgroups_member = require "support.fixtures.jgroups_member"
local group = require "support.group"
local voting = require "support.voting"

local coordinator, all_purged, other, quiet, total =
  voting.coordinator, voting.all_purged, voting.other, voting.quiet, voting.total

describe("stable", function()
  it("caps its votes at a join digest until the hold is released #slow", function()
    local g = group.new { with = quiet() }
    local coord = g.ann:view().coordinator
    local sender = coord == "ann" and "bob" or "ann"
    local acks = g.sim:drop { to = coord, layer = "gms", type = "view_ack" }
    g:join("dee", { with = quiet() })
    g.sim:run "500ms"
    assert.equal(1, g[coord].stack.nakack.holds)
    for i = 1, 10 do g[sender]:send(tostring(i)) end
    g.sim:run "100ms"
    g[sender].stack.stable:gossip_now()
    g.sim:run "200ms"
    -- All ten messages were sent after dee was admitted, so they are retained for dee.
    assert.equal(10, g[sender].stack.nakack.retained)
    g.sim:clear(acks)
    g.sim:run "2s"
    assert.equal(0, g[coord].stack.nakack.holds)
    g[sender].stack.stable:gossip_now()
    g.sim:run "200ms"
    assert.equal(0, g[sender].stack.nakack.retained)
  end)

  it("resumes purging after a member crashes while joining", function()
    -- The coordinator delays purging during a join. It must stop doing so if the joiner crashes.
    local g = group.new { with = quiet({ interval = "500ms" },
      { fd_all = { timeout = "3s", interval = "500ms" } }) }
    g:join("dee", { with = { fd_all = { timeout = "3s", interval = "500ms" } } })
    g.sim:run "1500us"
    g.sim:kill("dee", { silent = true })
    for i = 1, 10 do g.ann:send(tostring(i)) end
    g.sim:run "20s"
    for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.nakack.holds) end
    assert.equal(3, #g.ann:view().members)
    assert.is_true(all_purged(g))
  end)

  it("stops voting on suspend and sends no burst of votes on resume", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = quiet({ interval = "100ms" }) }
      for _, name in ipairs(g.names) do g[name].stack.stable:suspend() end
      local votes, rounds = total(g, "votes_sent"), total(g, "rounds")
      for i = 1, 10 do g.ann:send(tostring(i)) end
      g.sim:run "60s"
      assert.equal(votes, total(g, "votes_sent"))
      assert.is_false(all_purged(g))
      for _, name in ipairs(g.names) do
        assert.is_true(g[name].stack.stable.suspended)
        g[name].stack.stable.interval = "1h"
        g[name].stack.stable:resume()
      end
      g.sim:run "1s"
      assert.is_true(all_purged(g))
      assert(total(g, "rounds") - rounds <= 2, "too many rounds after resuming")
      assert(total(g, "votes_sent") - votes <= 6, "too many votes after resuming")
    end)
  end)

  it("drops votes and STABILITY while suspended and starts a round on resume", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = quiet() }
      local coord, member = coordinator(g), other(g)
      -- A sender requests acks after its first message. Trigger that now, because those acks would
      -- otherwise purge the messages that this test counts.
      member:send "0"
      g.sim:run "1s"
      local received = coord.stack.stable.votes_received
      for i = 1, 10 do member:send(tostring(i)) end
      assert(coord.stack.stable:suspend "1h")
      member.stack.stable:gossip_now()
      g.sim:run "50ms"
      member.stack.stable.max_bytes = "1B" -- Makes the member send a stability vote on its own.
      g.sim:run "1s"
      assert(coord.stack.stable.dropped_suspended > 0)
      assert.equal(received, coord.stack.stable.votes_received)
      assert.is_false(all_purged(g))
      member.stack.stable.max_bytes = "1GB"
      coord.stack.stable:resume()
      g.sim:run "100ms"
      assert.is_true(all_purged(g)) -- Purged long before the next periodic stability vote.

      local ignored = member.stack.stable.dropped_suspended
      member:send "x"
      g.sim:run "100ms"
      local stability = g.sim:delay { to = member.name, layer = "stable", type = "stability",
        by = "1s", times = 1 }
      coord.stack.stable:gossip_now()
      g.sim:run "500ms"
      assert.equal(1, g.sim:hits(stability))
      member.stack.stable:suspend()
      g.sim:run "1s"
      assert.equal(ignored + 1, member.stack.stable.dropped_suspended)
      assert.is_false(all_purged(g))
    end)
  end)

  it("ends a suspension after its duration or 200 s #slow", group.modes(function()
    for mode, duration in pairs { timed = "3s", untimed = "" } do
      local warnings = {}
      local g = group.new { with = quiet() }
      for _, name in ipairs(g.names) do
        g[name]:on("warning", function(t) warnings[#warnings + 1] = t.text end)
        g[name].stack.stable:suspend(duration)
      end
      for i = 1, 10 do g.ann:send(tostring(i)) end
      g.ann.stack.stable:gossip_now()
      g.sim:run(mode == "timed" and "2900ms" or "199900ms")
      assert.is_false(all_purged(g))
      g.sim:run "200ms"
      assert.is_false(g.ann.stack.stable.suspended)
      assert.is_true(all_purged(g), mode)
      assert.equal(mode == "timed" and 0 or 3, total(g, "suspend_timeouts"))
      if mode == "untimed" then
        assert.matches("suspended for too long", warnings[1])
      end
    end
  end))

  it("replaces a suspension with a later one", function()
    local g = group.new { with = quiet() }
    g.ann.stack.stable:suspend()
    assert.is_true(g.ann.stack.stable.suspended)
    g.ann.stack.stable:suspend "2s"
    g.sim:run "1s"
    assert.is_true(g.ann.stack.stable.suspended)
    g.sim:run "2s"
    assert.is_false(g.ann.stack.stable.suspended)
    local ok, code, detail = g.ann.stack.stable:suspend "2 parsecs"
    assert.is_nil(ok)
    assert.equal("refused", code)
    assert.matches("a time such as", detail)
  end)

  it("treats a hold as a suspension while the view has a JGroups member #slow", function()
    local g = group.new { names = { "ann", "bob" }, with = quiet { interval = "100ms" } }
    local fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
    assert.equal(3, #g.bob:view().members)
    fay:stop() -- fay never acks the next view, so purging is delayed until she is excluded.
    g:join("dee", { with = quiet { interval = "100ms" } })
    g.sim:run "1s"
    local coord = coordinator(g)
    local votes, ignored = coord.stack.stable.votes_received, coord.stack.stable.dropped_suspended
    for i = 1, 10 do g.bob:send(tostring(i)) end
    g.sim:run "3s"
    assert.equal(1, coord.stack.nakack.holds)
    assert(coord.stack.stable.dropped_suspended > ignored + 10)
    assert.equal(votes, coord.stack.stable.votes_received)
    assert.is_false(all_purged(g))
    g.sim:run "60s"
    assert.equal(3, #g.bob:view().members)
    assert.equal(0, coord.stack.nakack.holds)
    assert(coord.stack.stable.votes_received > votes + 10)
    assert.is_true(all_purged(g))
  end)
end)
