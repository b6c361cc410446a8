-- Synchronous (RSVP) sends are blocked by a member that no longer responds (JGRP-2853).
--
-- Some sends wait for cho's ack, and the rest wait for space in a send window or in the table of
-- pending requests. All must return when cho is excluded or the sender closes its channel.

local group = require "support.group"
local neap = require "neap"

local MODES = { "nak", "ack" }

-- Pauses cho and starts 30 synchronous sends at ann; every third is a unicast to cho. Returns the
-- group and a table that receives the result of each send when it returns.
local function blocked_group(seed, mode)
  local g = group.new { seed = seed, with = { fd_all = { timeout = "1000s" },
    nakack = { retransmission = mode, window_messages = 10 },
    unicast = { retransmission = mode, window_messages = 10 },
    rsvp = { timeout = "100s", max_pending = 12 } } }
  g.sim:pause "cho"
  local results = {}
  for n = 1, 30 do
    g.sim:spawn(function()
      local ok, code = g.ann:send("x", { rsvp = true, to = n % 3 == 0 and "cho" or nil })
      results[n] = { ok = ok, code = type(code) == "string" and code, at = neap.now() }
    end)
  end
  g.sim:run "200ms"
  for n = 1, 30 do assert.is_nil(results[n]) end
  return g, results
end

local function both_modes(f)
  for _, mode in ipairs(MODES) do
    group.each_seed(20, function(seed) f(seed, mode) end)
  end
end

describe("synchronous sends blocked by an unresponsive member", function()
  it("return within 100 ms of its exclusion, and unicasts to it fail #slow", function()
    both_modes(function(seed, mode)
      local g, results = blocked_group(seed, mode)
      assert.equal("would block", (select(2, g.ann:send("y", { rsvp = true, wait = false }))))
      g.sim:inject_view("bob", { "ann", "bob" })
      local started = g.sim:now()
      g.sim:inject_view("ann", { "ann", "bob" })
      g.sim:run "100ms"
      for n = 1, 30 do
        assert(results[n], n)
        assert(results[n].at - started <= 100e6)
        if n % 3 ~= 0 then
          assert.is_true(results[n].ok)
        else
          assert(results[n].code == "left" or results[n].code == "not a member", results[n].code)
        end
      end
      for _ = 1, 20 do
        local ok, code = g.ann:send("y", { to = "cho", rsvp = true, wait = false })
        assert.is_nil(ok)
        assert.equal("not a member", code)
      end
      assert.is_true((g:call(function() return g.ann:send("z", { rsvp = true }) end)))
      assert.equal(0, g.ann.stack.rsvp.pending)
      g.sim:close()
    end)
  end)

  it("fail with 'closed' when the channel is closed", function()
    both_modes(function(seed, mode)
      local g, results = blocked_group(seed, mode)
      g.ann:close()
      g.sim:run "1ms"
      for n = 1, 30 do assert.equal("closed", results[n].code) end
      g.sim:close()
    end)
  end)
end)
