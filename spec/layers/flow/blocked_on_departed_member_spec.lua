-- A sender is blocked by a member that no longer responds (JGRP-2853, 2854, 2873, 2929).
--
-- All packets from cho are dropped, so ann's multicast and unicast windows fill up. The blocked
-- sends must return promptly when cho is excluded from the view or when ann closes its channel.

local group = require "support.group"

local BODY = ("x"):rep(1000)

-- Creates a group in which a multicast and a unicast to cho are blocked at ann. Returns the group
-- and a table that tracks the latest completed send by destination ("all" or "cho").
local function blocked_group(seed, mode)
  local g = group.new { seed = seed, with = {
    nakack = { retransmission = mode, window_messages = 10 },
    unicast = { retransmission = mode, window_messages = 10 },
    fd_all = { timeout = "5s", interval = "1s" },
  } }
  for _, name in ipairs { "ann", "bob" } do g.sim:cut { from = "cho", to = name } end
  local latest = {}
  for _, to in ipairs { "all", "cho" } do
    g.sim:spawn(function()
      for n = 1, 1000 do
        local ok, code = g.ann:send(BODY, { to = to == "cho" and to or nil })
        latest[to] = { at = g.sim:now(), ok = ok, code = code, sent = n }
        if not ok then return end
      end
    end)
  end
  g.sim:run "1s"
  assert.is_true(g.sim:now() - latest.cho.at > 900e6, "the unicast sender is not blocked")
  assert.is_true(g.sim:now() - latest.all.at > 900e6, "the multicast sender is not blocked")
  return g, latest
end

describe("a sender blocked by an unresponsive member", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("resumes when that member is excluded, in " .. mode .. " mode #slow", function()
      group.each_seed(20, function(seed)
        local g, latest = blocked_group(seed, mode)
        assert.same({ nil, "would block" },
          { unpack({ g.ann:send(BODY, { to = "cho", block = false }) }, 1, 2) })
        assert.same({ nil, "would block" },
          { unpack({ g.ann:send(BODY, { block = false }) }, 1, 2) })
        local view_time
        g.ann:on("view", function() view_time = g.sim:now() end)
        for _ = 1, 4000 do
          g.sim:run "5ms"
          if view_time and g.sim:now() - view_time >= 100e6 then break end
        end
        assert.same({ "ann", "bob" }, g.ann:view().members)
        assert.is_nil(latest.cho.ok)
        assert.truthy(latest.cho.code == "not a member" or latest.cho.code == "left",
          tostring(latest.cho.code))
        assert.is_true(latest.cho.at - view_time <= 100e6)
        assert.is_true(latest.all.ok)
        assert.is_true(latest.all.at >= view_time - 5e6)
        for _ = 1, 20 do
          local ok, code = g.ann:send(BODY, { to = "cho", block = false })
          assert.same({ nil, "not a member" }, { ok, code })
        end
        g:call(function()
          for n = 1, 50 do assert(g.ann:send(tostring(n))) end
        end)
        g.sim:run "30s"
        assert.equal(1000 + 50, #g.bodies.bob)
      end)
    end)

    it("fails with 'closed' when its channel is closed, in " .. mode .. " mode", function()
      group.each_seed(20, function(seed)
        local g, latest = blocked_group(seed, mode)
        g.ann:close()
        g.sim:run "10ms"
        assert.same({ nil, "closed" }, { latest.cho.ok, latest.cho.code })
        assert.same({ nil, "closed" }, { latest.all.ok, latest.all.code })
        assert.same({ nil, "closed", "the channel is closed" }, { g.ann:send(BODY) })
      end)
    end)
  end
end)
