-- All packets from cho to bob are lost, but the coordinator reaches both.
-- cho's send window fills up. Its sends used to block indefinitely without any warning.

local group = require "support.group"

describe("a lasting one-way partition", function()
  it("removes one end, which unblocks the sender", function()
    local g, log = group.new { with = { nakack = { window_messages = 16 } } }, {}
    g.bob:on("warning", function(warning) table.insert(log, warning.text) end)
    g.sim:cut { from = "cho", to = "bob" }
    g.sim:spawn(function()
      for n = 1, 40 do g.cho:send(n) end
    end)
    g.sim:run "80s"
    assert.same(
      { "fd_all: no packets from cho, which is alive; one end of this link will be excluded" }, log)
    assert.same({ "ann", "bob" }, g.bob:view().members)
    assert.equal(group.sequence(40), g:received "cho")
  end)

  it("causes warnings at both ends and loses no message if it goes unreported #slow", function()
    local g, log = group.new { with = { nakack = { window_messages = 16 } } }, {}
    for _, name in ipairs(g.names) do
      g[name]:on("warning", function(warning) table.insert(log, name .. " " .. warning.text) end)
    end
    g.sim:cut { from = "cho", to = "bob" }
    g.sim:spawn(function()
      for n = 1, 40 do g.cho:send(n) end
    end)
    g.sim:drop { layer = "fd_all", type = "report" }
    g.sim:run "5min"
    assert.equal(3, #log)
    assert.matches("^cho nakack: bob holds back", log[1])
    assert.matches("^cho .*send to the group blocked for a minute", log[3])
    assert.matches("^bob .*no traffic from cho", log[2])
    g.sim:heal()
    g:quiesce()
    assert.equal(group.sequence(40), g:received "bob")
  end)
end)
