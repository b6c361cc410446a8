-- Discovery returns responses but no usable coordinator (JGRP-2262, JGRP-2506).
--
-- The coordinator has crashed, the only responder is itself joining, or the responses are truncated
-- or duplicated. The joiner must become a member in bounded time instead of retrying forever.

local membership = require "support.membership"
local neap = require "neap"

local JOIN_LIMIT_MS = 4 * 1000 -- max_join_attempts * join_timeout

local function new_group(seed, stack)
  return membership.group { seed = seed, latency = "1ms", jitter = "1ms", stack = stack,
    with = { gms = { join_timeout = "1s", max_join_attempts = 4 } } }
end

describe("a joiner that discovers no coordinator", function()
  it("joins the surviving member after the coordinator has crashed", function()
    membership.each_seed(20, function(seed)
      local group = new_group(seed)
      group:form { "ann", "eve" }
      group.sim:cut { from = "ann", to = "bob" }
      group:kill "ann"
      -- bob finds no live coordinator until eve has detected ann's crash.
      group:join "bob"
      assert.is_true(group:wait({ "eve", "bob" }, 20e9) < 10e9)
      group:join "cho"
      group:wait({ "eve", "bob", "cho" }, 5e9)
      group:close()
    end)
  end)

  it("founds a group within its join attempts if the only responder crashes", function()
    membership.each_seed(20, function(seed)
      local group = new_group(seed)
      group:join "ann" -- bob discovers ann, but ann crashes before it has a view.
      group:run "10ms"
      group:join "bob"
      group:run "500ms"
      group:kill "ann"
      group:run(JOIN_LIMIT_MS .. "ms"):agree { "bob" }
      assert(group.channels.bob.stack.udp.packets_sent < 50) -- No busy retry loop.
      group:join "cho"
      group:wait({ "bob", "cho" }, 3e9)
      assert.equal("bob", group.channels.cho:view().coordinator)
      group:close()
    end)
  end)

  it("drops and counts truncated discovery messages, then retries", function()
    local cut = neap.layer "cut_short" {
      doc = "Truncates the first two payloads received from each member.",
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
      local group = new_group(seed, membership.stack_with(cut {}, "ping"))
      group:form { "ann" }
      group:join "bob"
      group:wait({ "ann", "bob" }, JOIN_LIMIT_MS * 1e6)
      local function malformed(name) return group.channels[name].stack.ping.malformed end
      assert.equal(2, malformed "ann") -- ann received two truncated discovery requests.
      assert.equal(2, malformed "bob") -- bob received two truncated discovery responses.
      group:join "cho":wait({ "ann", "bob", "cho" }, JOIN_LIMIT_MS * 1e6)
      group:close()
    end)
  end)

  it("tolerates duplicated discovery responses", function()
    membership.each_seed(20, function(seed)
      local group = new_group(seed)
      group:form { "ann" }
      local rule = group.sim:duplicate { layer = "ping", from = "ann" }
      group:join "bob"
      group:wait({ "ann", "bob" }, 3e9)
      group.sim:clear(rule)
      group:close()
    end)
  end)
end)
