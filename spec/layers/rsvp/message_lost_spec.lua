-- A synchronous (RSVP) multicast and an earlier message are lost at one receiver (JGRP-1389).
--
-- The ack policy decides when the send may return: when every receiver has the message
-- ("reception"), also has all earlier ones ("completion"), or has run its callback ("delivery").

local group = require "support.group"
local neap = require "neap"

local function new_group(seed, mode, message)
  return group.new { seed = seed, message = message, with = {
    rsvp = { resend_interval = "200ms", timeout = "5s" },
    nakack = { retransmission = mode },
    stable = { interval = 0, max_bytes = "2MB" },
  } }
end

-- Sends 1 to 4 normally and 5 with RSVP, dropping 2 and 5 once on the way to cho. Returns what cho
-- had delivered when the last send returned, and the duration of that send in seconds.
local function run_scenario(g, ack_on)
  local at_return, elapsed
  for _, lost in ipairs { "2", "5" } do
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", body = lost, times = 1 }
  end
  g:call(function()
    for n = 1, 4 do g.ann:send(tostring(n)) end
    local started = neap.now()
    assert(g.ann:send("5", { rsvp = ack_on }))
    elapsed, at_return = (neap.now() - started) / 1e9, g:received "cho"
  end)
  return at_return, elapsed
end

describe("a synchronous send with lost messages", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("with 'completion' waits for all earlier messages, mode " .. mode .. " #slow", function()
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode)
        local _, elapsed = run_scenario(g, "completion")
        assert(elapsed < 1, elapsed)
        -- cho has all five messages, so it delivers them without another round trip.
        g.sim:run "1ms"
        assert.equal("1 2 3 4 5", g:received "cho")
      end)
    end)

    it("with 'delivery' waits until the callback has returned, mode " .. mode, function()
      group.each_seed(20, function(seed)
        local done = {}
        local g = new_group(seed, mode, function(g, name, msg)
          local body = msg.body
          if name == "cho" then neap.sleep "20ms" end -- The send must wait for this delay.
          table.insert(g.bodies[name], body)
          done[name] = body
        end)
        local at_return, elapsed = run_scenario(g, "delivery")
        assert.equal("1 2 3 4 5", at_return)
        assert(elapsed >= 0.1 and elapsed < 1, elapsed)
        assert.equal("5", done.cho)
      end)
    end)
  end

  for _, mode in ipairs { "nak", "ack" } do
    it("with 'reception' returns while an earlier message is missing, mode " .. mode, function()
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode)
        local rule = g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "2" }
        local elapsed
        g:call(function()
          for n = 1, 4 do g.ann:send(tostring(n)) end
          local started = neap.now()
          assert(g.ann:send("5", { rsvp = "reception" }))
          elapsed = (neap.now() - started) / 1e6
        end)
        assert.equal("1", g:received "cho")
        assert.equal(2, elapsed)
        g.sim:clear(rule)
        g.sim:settle()
        assert.equal("1 2 3 4 5", g:received "cho")
      end)
    end)
  end

  it("sends no beacon in ACK mode, but does after a switch to NAK mode", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed, "ack")
      run_scenario(g, "completion")
      assert.equal(0, tonumber(g.ann.stack.rsvp.beacons_sent))
      g:call(function() assert(g.ann.stack:set { nakack = { retransmission = "nak",
        announce_delay = "60s", xmit_interval = "60s" } }) end)
      g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", body = "6", times = 1 }
      g:call(function() assert(g.ann:send("6", { rsvp = "delivery" })) end)
      assert(tonumber(g.ann.stack.rsvp.beacons_sent) > 0)
    end)
  end)
end)
