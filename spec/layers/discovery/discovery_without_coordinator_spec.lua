-- Discovery returns responses but no usable coordinator (JGRP-2262, JGRP-2506).
--
-- The coordinator has crashed, the only responder is itself joining, or the responses are truncated
-- or duplicated. The joiner must become a member in bounded time instead of retrying forever.

local group = require "support.group"
local neap = require "neap"

local JOIN_LIMIT_MS = 4 * 1000 -- max_join_attempts * join_timeout

local function new_group(seed, stack)
  return group.empty { seed = seed, jitter = "1ms", stack = stack,
    with = { gms = { join_timeout = "1s", max_join_attempts = 4 } } }
end

describe("a joiner that discovers no coordinator", function()
  it("joins the surviving member after the coordinator has crashed #slow", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed)
      g:form { "ann", "eve" }
      g.sim:cut { from = "ann", to = "bob" }
      g:kill "ann"
      -- bob finds no live coordinator until eve has detected ann's crash.
      g:join "bob"
      assert.is_true(g:wait({ "eve", "bob" }, 20e9) < 10e9)
      g:join "cho"
      g:wait({ "eve", "bob", "cho" }, 5e9)
    end)
  end)

  it("founds a group within its join attempts if the only responder crashes", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed)
      g:join "ann" -- bob discovers ann, but ann crashes before it has a view.
      g:run "10ms"
      g:join "bob"
      g:run "500ms"
      g:kill "ann"
      g:run(JOIN_LIMIT_MS .. "ms"):agree { "bob" }
      assert(g.bob.stack.udp.packets_sent < 50) -- No busy retry loop.
      g:join "cho"
      g:wait({ "bob", "cho" }, 3e9)
      assert.equal("bob", g.cho:view().coordinator)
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
    group.each_seed(20, function(seed)
      local g = new_group(seed, group.stack_with(cut {}, "ping"))
      g:form { "ann" }
      g:join "bob"
      g:wait({ "ann", "bob" }, JOIN_LIMIT_MS * 1e6)
      local function malformed(name) return g[name].stack.ping.malformed end
      assert.equal(2, malformed "ann") -- ann received two truncated discovery requests.
      assert.equal(2, malformed "bob") -- bob received two truncated discovery responses.
      g:join "cho":wait({ "ann", "bob", "cho" }, JOIN_LIMIT_MS * 1e6)
    end)
  end)

  it("tolerates duplicated discovery responses", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed)
      g:form { "ann" }
      local rule = g.sim:duplicate { layer = "ping", from = "ann" }
      g:join "bob"
      g:wait({ "ann", "bob" }, 3e9)
      g.sim:clear(rule)
    end)
  end)
end)
