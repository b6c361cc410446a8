-- Intervals and timeouts are set to 0 and back under continuous traffic (JGRP-2675, JGRP-2866).
--
-- Zero must disable a timer; it must not be ignored or cause a busy loop. Each change must take
-- effect promptly and appear in the journal, and every message must be delivered in the end.

local group = require "support.group"
local neap = require "neap"

local function new_group(seed, mode)
  return group.new { seed = seed, loss = 0.1, latency = "20ms", with = {
    nakack = { retransmission = mode, xmit_interval = "200ms" },
    stable = { interval = "1s", max_bytes = "1GB" },
    rsvp = { timeout = "5s" },
    fd_all = { timeout = "40s" },
  } }
end

local function set(g, layer, attr, value)
  for _, name in ipairs(g.names) do g[name].stack[layer][attr] = value end
end

-- Runs for `time` and returns the increase of a counter, summed over all members.
local function increase(g, layer, counter, time)
  local function sum()
    local all = 0
    for _, name in ipairs(g.names) do all = all + g[name].stack[layer][counter] end
    return all
  end
  local before = sum()
  g.sim:run(time)
  return sum() - before
end

-- Makes ann multicast consecutive numbers, one every 20 ms, for `seconds`.
local function start_sender(g, seconds)
  g.count = 0
  g.sim:spawn(function()
    while g.count < seconds * 50 do
      neap.sleep "20ms"
      g.count = g.count + 1
      assert(g.ann:send(tostring(g.count)))
    end
  end)
end

-- Drops every copy of message 5 on the way to cho. Returns the id of the drop rule.
local function open_gap(g)
  local rule = g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5" }
  g.sim:run "400ms"
  assert(g.sim:hits(rule) > 0)
  return rule
end

local function check_zero_stable_interval(g)
  set(g, "stable", "interval", 0)
  -- Let stability votes in transit arrive first, because they can make the coordinator vote too.
  g.sim:run "100ms"
  assert.equal(0, increase(g, "stable", "votes_sent", "10s"))
  set(g, "stable", "interval", "1s")
  local votes = increase(g, "stable", "votes_sent", "2s")
  assert(votes >= 1 and votes < 20, votes)
end

local function check_zero_loss_and_latency(g)
  local function lost() return g.sim:counts().lost.loss or 0 end
  g.sim:set { loss = 0 }
  local before = lost()
  g.sim:run "1s"
  assert.equal(before, lost())
  g.sim:set { latency = 0 }
  g.sim:run "100ms"
  local started = g.sim:now()
  assert.is_true((g:call(function() return g.ann:send("now", { rsvp = "reception" }) end)))
  assert(g.sim:now() - started < 200e6) -- g:call polls for completion every 100 ms.
end

-- With rsvp.timeout = 0, a synchronous send waits indefinitely for a paused member.
local function check_zero_rsvp_timeout(g)
  set(g, "rsvp", "timeout", 0)
  g.sim:pause "bob"
  local done
  g.sim:spawn(function() done = { g.ann:send("then", { rsvp = "delivery" }) } end)
  g.sim:run "20s"
  assert.is_nil(done)
  g.sim:resume "bob"
  g.sim:run "5s"
  assert.is_true(done[1])
end

local function journal_of(channel)
  local lines = {}
  for _, entry in ipairs(channel.stack:journal()) do
    for _, change in ipairs(entry) do lines[#lines + 1] = change.layer .. "." .. change.name end
  end
  return table.concat(lines, " ")
end

describe("setting a parameter to 0", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("disables its timer while messages flow, in " .. mode .. " mode #slow", function()
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode)
        start_sender(g, 15)
        local rule = open_gap(g)
        set(g, "nakack", "xmit_interval", 0)
        g.sim:run "200ms" -- Let the NAKs in flight be answered first.
        g.sim:clear(rule)
        assert.equal(0, increase(g, "nakack", "xmit_reqs_sent", "2s"))
        assert.equal(4, #g.bodies.cho) -- Message 5 is still missing.
        set(g, "nakack", "xmit_interval", "200ms")
        g.sim:run "3s" -- Allow for retries: NAKs and retransmissions also suffer 10 % loss.
        assert(#g.bodies.cho > 50, #g.bodies.cho)
        check_zero_stable_interval(g)
        check_zero_loss_and_latency(g)
        g.sim:run "2s"
        check_zero_rsvp_timeout(g)

        local expected = group.sequence(g.count)
        for _, name in ipairs(g.names) do
          -- Keep only the numbered messages, removing the bodies "now" and "then".
          local received = g:received(name):gsub(" %a+", "")
          assert.equal(expected, received, name)
          assert.equal("nakack.xmit_interval nakack.xmit_interval stable.interval "
            .. "stable.interval rsvp.timeout", journal_of(g[name]))
        end
      end)
    end)
  end

  it("is explained in the parameter's description", function()
    local g = group.new { names = { "ann" } }
    local function doc(layer, attr)
      local text = tostring(g.ann.stack[layer]):match("\n  " .. attr .. " (.-)\n  %a")
      return (text:gsub("%s+", " "))
    end
    assert.matches("With 0, NAKs and announcements are sent only",
      doc("nakack", "xmit_interval"))
    assert.matches("0 disables periodic votes", doc("stable", "interval"))
    assert.matches("0 disables this", doc("stable", "max_bytes"))
    assert.matches("0 means no limit", doc("rsvp", "timeout"))
  end)
end)
