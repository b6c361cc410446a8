-- Tests unicast flow control. The cases shared with mfc are in spec/support/credits.lua.

local credits = require "support.credits"
local group = require "support.group"

describe("ufc", function()
  for _, case in ipairs(credits.cases "ufc") do it(case.title .. " #slow", case.run) end

  it("blocks only the sends addressed to a slow member", function()
    local g = credits.members "ufc"
    credits.hold(g, "bob")
    credits.fill(g, "bob")
    g:call(function()
      for _ = 1, 100 do assert(g.ann:send(credits.body, { to = "cho" })) end
    end)
    g.sim:run "1s"
    assert.equal(100, #g.bodies.cho)
  end)

  it("returns no credits for a message that arrives after its sender has died", function()
    local g = group.new { with = { ufc = { max_credits = "10kB" } } }
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = "data", by = "30s" }
    g:call(function() assert(g.bob:send(("x"):rep(8000), { to = "ann" })) end)
    g:run "100ms":kill "bob":run "60s"
    assert.equal(0, g.ann.stack.ufc.credit_responses_sent)
    assert.equal(0, g.ann.stack.unicast.unacked)
  end)
end)
