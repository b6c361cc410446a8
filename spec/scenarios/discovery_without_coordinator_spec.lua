-- H33: answers without a coordinator (JGRP-2262, JGRP-2506): of the dead, of nobody, of those who
-- search themselves.

local membership = require "support.membership"
local neap = require "neap"

local LIMIT = 4 * 1000 -- ms: attempts times join_timeout

local function group_of(seed, stack)
  return membership.group { seed = seed, latency = "1ms", jitter = "1ms", stack = stack,
    with = { gms = { join_timeout = "1s", max_join_attempts = 4 } } }
end

describe("H33", function()
  it("begins alone when only members answer whose coordinator died, and others follow", function()
    membership.each_seed(20, function(seed)
      local group = group_of(seed)
      group:form { "ann", "eve" }
      group.sim:cut { from = "ann", to = "bob" }
      group:kill "ann"
      -- Eve still believes in ann, and says so; until she sees it bob finds no coordinator.
      group:join "bob"
      assert.is_true(group:wait({ "eve", "bob" }, 20e9) < 10e9)
      group:join "cho"
      group:wait({ "eve", "bob", "cho" }, 5e9)
      group:close()
    end)
  end)

  it("begins alone when nobody who answers stays, in the time of its attempts", function()
    membership.each_seed(20, function(seed)
      local group = group_of(seed)
      group:join "ann" -- Searches, is seen by bob, and is gone before it has a view.
      group:run "10ms"
      group:join "bob"
      group:run "500ms"
      group:kill "ann"
      group:run(LIMIT .. "ms"):agree { "bob" }
      assert(group.channels.bob.stack.udp.packets_sent < 50) -- It was not busy with it.
      group:join "cho"
      group:wait({ "bob", "cho" }, 3e9)
      assert.equal("bob", group.channels.cho:view().coordinator)
      group:close()
    end)
  end)

  it("takes nothing of words that are cut short, counts them, and goes by the next", function()
    local cut = neap.layer "cut_short" {
      doc = "Cuts the first two bodies from each member short.",
      each_up = function(self, box, peer)
        if box.m.len > 1 and peer.cut < 2 then
          peer.cut = peer.cut + 1
          box.m.len = math.floor(box.m.len / 2)
        end
        self:pass_up(box)
      end,
      peer = function() return { cut = 0 } end,
    }
    membership.each_seed(20, function(seed)
      local group = group_of(seed, membership.stack_with(cut {}, "ping"))
      group:form { "ann" }
      group:join "bob"
      group:wait({ "ann", "bob" }, LIMIT * 1e6)
      local function malformed(name) return group.channels[name].stack.ping.malformed end
      assert.equal(2, malformed "ann") -- What was asked,
      assert.equal(2, malformed "bob") -- and what was answered.
      group:join "cho":wait({ "ann", "bob", "cho" }, LIMIT * 1e6)
      group:close()
    end)
  end)

  it("is not confused by answers that come twice", function()
    membership.each_seed(20, function(seed)
      local group = group_of(seed)
      group:form { "ann" }
      local rule = group.sim:duplicate { layer = "ping", from = "ann" }
      group:join "bob"
      group:wait({ "ann", "bob" }, 3e9)
      group.sim:clear(rule)
      group:close()
    end)
  end)
end)
