-- Tests unicast flow control. The cases shared with mfc are in spec/support/credits.lua.

local credits = require "support.credits"

describe("ufc", function()
  for _, case in ipairs(credits.cases "ufc") do it(case.title, case.run) end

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
end)
