-- why() with several faults: the newest one that has not healed leads.

local from_own_process = require "support.fixtures.own_process"
local group = require "support.group"
local has_in_order = require("support.expect").has_in_order
local neap = require "neap"
local why = require "neap.why"
local writer = require "neap.channel.timeline"

describe("why() with several faults", function()
  local g

  before_each(function() g = group.new { names = { "ann", "bob", "cho", "dee" } } end)
  after_each(function() g.sim:close() end)

  local function block_loop(channel)
    writer.add(channel, "warning", "loop_blocked", "blocked", { length = "2000000000" })
  end

  local function fail_handler(channel)
    channel:on("error", function() end)
    channel:on("message", function() error "disk full" end)
    g.ann:send "x"
  end

  -- Checks the answers of the simulation and of ann's own process.
  local function check(summary, ...)
    for _, answer in ipairs { why(nil, g.ann), from_own_process(g, why.group) } do
      assert.matches(summary, answer.summary)
      has_in_order(answer, ...)
    end
  end

  it("leads with a crash, and lists the healed faults after it, newest first #slow", function()
    block_loop(g.bob)
    g.sim:run "30s"
    g.sim:pause "cho"
    g.sim:run "15s"
    g.sim:resume "cho"
    g.sim:run "60s"
    block_loop(g.ann)
    g.sim:run "30s"
    g.sim:kill "dee"
    g.sim:run "20s"
    check("^ann excluded dee .* has not returned$", "\n  nothing is stuck",
      "healed: ann's event loop", "healed: ann excluded cho", "healed: bob's event loop")
  end)

  it("does not lead with a blocked loop that has healed", function()
    block_loop(g.bob)
    g.sim:run "3s"
    check("^bob's event loop was blocked for 2s", "bob")
    g.sim:run "10s"
    check("^nothing is stuck$", "healed: bob's event loop was blocked for 2s")
  end)

  it("dates a fault that repeats by its start #slow", function()
    fail_handler(g.bob)
    g.sim:spawn(function() while g.ann:send "x" do neap.sleep "1s" end end)
    g.sim:run "30s"
    g.sim:kill "dee"
    g.sim:run "20s"
    check("^ann excluded dee", "bob has raised")
    fail_handler(g.cho)
    g.sim:run "1s"
    check("^cho has raised", "bob has raised", "ann excluded dee")
  end)

  it("leads with a stall, unless another fault is clearly newer than its cause #slow", function()
    g.sim:kill "dee"
    g.sim:run "20s"
    g.bob:on("message", function() neap.sleep "1h" end)
    g.ann:send "x"
    g.sim:run "20s"
    check("^bob", "bob's callback for ann#", "ann excluded dee")
    fail_handler(g.cho)
    g.sim:run "1s"
    check("^cho has raised", "bob's callback for ann#", "ann excluded dee")
    assert.is_true(why(nil, g.ann).stuck)
  end)
end)
