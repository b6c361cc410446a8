-- nakack under heavy traffic from other layers, which cannot be blocked as application sends can.

local group = require "support.group"
local neap = require "neap"

-- Starts ann and bob with an extra layer, called `name`, above nakack. The given function becomes
-- that layer's operation "run", so that a test can execute code inside the stack.
local function start(name, run)
  local layer = neap.layer(name) { doc = "Drives nakack.",
    ops = { run = { doc = "Runs the test's function.", run = run } } }
  return group.new { names = { "ann", "bob" }, stack = neap.stack(function(s)
    return s.extend("lan", { "Test.", s.before("nakack", layer {}) })
  end) }
end

describe("nakack", function()
  it("rejoins when unacknowledged internal multicasts fill the send window #once #slow", function()
    local BURST, SPAN = 2 ^ 13, 2 ^ 21
    local g = start("flood", function(self)
      for _ = 1, BURST do self:pass_down(self:new { loopback = false }) end
    end)
    local address, warnings = g.ann.address, {}
    g.ann:on("warning", function(warning) warnings[#warnings + 1] = warning.text end)
    g.sim:kill("bob", { silent = true })
    for _ = 1, SPAN / BURST + 1 do
      g.ann.flood:run()
      g.sim:run "10us"
      if g.ann.address ~= address then break end
    end
    g.sim:run "10s"
    assert.not_equal(address, g.ann.address)
    assert.matches("send window overflowed", table.concat(warnings))
    assert.same({ "ann" }, g.ann:view().members)
    g.sim:close()
  end)

  it("keeps each of many holds until it is released", function()
    local g = start("holder", function(self, action)
      if action == "release" then return self:event_down("release", { hold_id = 1050 }) end
      for id = 1001, 1100 do self:event_down("hold", { hold_id = id }) end
      for id = 1001, 1100 do
        if id ~= 1050 then self:event_down("release", { hold_id = id }) end
      end
    end)
    g.ann.nakack.hold_timeout = "1h"
    g.ann.holder:run "hold"
    g.sim:run "1ms"
    g.ann:send "x"
    g.sim:run "5min"
    assert.equal(1, g.ann.nakack.holds)
    assert.equal(1, g.ann.nakack.retained)
    g.ann.holder:run "release"
    g.sim:run "5min"
    assert.equal(0, g.ann.nakack.retained)
  end)

  it("ends a hold that is not renewed for hold_timeout, with a warning", function()
    local g = start("forgetful", function(self) self:event_down("hold", { hold_id = 1 }) end)
    local warnings = {}
    g.ann:on("warning", function(warning) table.insert(warnings, warning.text) end)
    g.ann.forgetful:run()
    g.sim:run "1ms"
    g.ann:send "x"
    g.sim:run "150s"
    g.ann.forgetful:run()
    g.sim:run "150s"
    assert.same({ 1, 1 }, { g.ann.nakack.holds, g.ann.nakack.retained })
    g.sim:run "150s"
    assert.same({ 0, 0 }, { g.ann.nakack.holds, g.ann.nakack.retained })
    assert.equal(1, g.ann.nakack.hold_timeouts)
    assert.matches("forgetful delayed purging for longer than hold_timeout", warnings[1])
  end)
end)
