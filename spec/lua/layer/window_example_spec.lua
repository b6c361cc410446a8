-- The flow control of examples/layers/flow-control, which uses self:done and send limits.

local group = require "support.group"
local neap = require "neap"
local scenario = require "neap.scenario"

local STACK = "examples/layers/flow-control/stack.lua" -- With a window of 10.

-- Returns a group in which cho's application is stuck until g.is_stuck is false, and ann has
-- started to send 100 multicasts. g.sent counts them.
local function stuck_group(loss)
  local g = group.new { stack = STACK, loss = loss, with = { fd_all = { timeout = "20s" } } }
  g.is_stuck, g.sent = true, 0
  g.cho:on("message", function(msg)
    while g.is_stuck do neap.sleep "100ms" end
    table.insert(g.bodies.cho, msg.body)
  end)
  g.sim:spawn(function()
    for n = 1, 100 do
      assert(g.ann:send(tostring(n)))
      g.sent = n
    end
  end)
  return g:run "5s"
end

describe("the flow control example", function()
  it("blocks a sender until the slowest application continues, despite loss #slow",
    group.seeds(function()
    local g = stuck_group(0.1)
    assert.same({ 10, 10 }, { g.sent, g.ann.window.unacked })
    g.is_stuck = false
    g:run("10s"):quiesce()
    for _, name in ipairs(g.names) do assert.equal(group.sequence(100), g:received(name)) end
    assert.equal(0, g.ann.window.unacked)
  end))

  it("applies a new size at once", function()
    local g = stuck_group()
    g.ann.stack.window.size = 25
    assert.equal(25, g:run("1s").sent)
    g:close()
  end)

  it("does not count unicasts and out-of-band multicasts", function()
    local g = group.new { stack = STACK }
    g.sim:pause "cho"
    g:call(function()
      g:send("ann", 1, 30, { to = "bob" }):send("ann", 31, 60, { oob = true })
    end)
    assert.same({ 60, 0 }, { #g:run("1s").bodies.bob, g.ann.window.unacked })
    g:close()
  end)

  it("stops waiting for a member that has crashed", function()
    local g = stuck_group():kill("cho"):run "40s"
    assert.equal(group.sequence(100), g:received "bob")
    g:close()
  end)

  it("waits for a member that has joined or merged #slow", group.seeds(function()
    local g = stuck_group()
    g.is_stuck = false
    g:run("1s"):join("dee", { stack = STACK, with = { fd_all = { timeout = "20s" } } }):run "2s"
    g.sim:partition({ "ann", "bob" }, { "cho", "dee" })
    g:wait({ "ann", "bob" }, 60e9)
    g:wait({ "cho", "dee" }, 10e9) -- Or dee would still request ann's multicasts after the heal.
    g:call(function() g:send("ann", 101, 150) end)
    g.sim:heal()
    g:wait({ "ann", "bob", "cho", "dee" }, 120e9)
    g:run "1s"
    g:call(function() g:send("ann", 1, 50) end)
    assert.equal(group.sequence(50), g:run("1s"):received "dee")
    g.sim:pause "dee"
    g:send("ann", 1, 10):run "1s"
    assert.is_nil((g.ann:send("x", { block = false })))
  end))

  it("follows the rules for layers #slow", function()
    local window = dofile "examples/layers/flow-control/window.lua"
    local result = scenario.conformance { window { size = 4 }, stacks = { "lan", "total" } }
    assert.is_true(#result.passed > 0)
  end)
end)
