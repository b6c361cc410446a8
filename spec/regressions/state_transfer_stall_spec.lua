-- Transfers that stood still for good among healthy members; a time limit used to hide them.

local giving = require "support.state_group"
local group = require "support.group"
local neap = require "neap"

describe("a state without a time limit", function()
  it("comes from a giver that has yet to hear of the taker", group.seeds(function()
    local g = giving.new {}
    local rule = g.sim:drop { to = "bob", layer = "gms", type = "view" }
    g:join("dee", { stack = "state" })
    g.sim:run "300ms"
    giving.serve(g, "dee")
    local result = giving.get(g, "dee", { from = "bob" })
    g.sim:run "100ms"
    assert.equal(3, #g.bob:view().members)
    g.sim:clear(rule)
    giving.whole(g, result)
  end))

  it("comes though the giver's window is lowered meanwhile", group.seeds(function()
    local g = giving.new {}
    g.ann.state_transfer.chunk_size = "2kB"
    local result = giving.get(g, "bob")
    g.sim:run "4ms"
    g.ann.state_transfer.window = "1kB"
    giving.whole(g, result)
  end))

  it("comes from the next giver when one left while a chunk was taken", group.seeds(function()
    local g = giving.new {}
    giving.whole(g, giving.get(g, "cho", { progress = function(done)
      if done < 20000 or not g.ann:is_open() then return end
      g.ann:leave()
      neap.sleep "1s"
    end }))
  end))

  for _, case in ipairs { { "stuck", "10min", "refused" }, { "slow", "5s", true } } do
    it("comes behind a taker that is " .. case[1], function()
      local g = giving.new {}
      local first = giving.get(g, "bob",
        { from = "ann", progress = function() neap.sleep(case[2]) end })
      g.sim:run "70s"
      assert.equal(0, g.ann.state_transfer.refused) -- It was in nobody's way.
      local second = giving.get(g, "cho")
      g.sim:run "3min"
      giving.whole(g, second)
      g.sim:run "10min"
      assert.equal(case[3], first.ok or first.code)
    end)
  end

  it("says once whom it waits for where the giver has no such layer", function()
    local g, blamed = group.new {}, {}
    g:join("dee", { stack = "state" })
    g.sim:run "2s"
    giving.serve(g, "dee")
    g.dee:on("trouble", function(trouble) table.insert(blamed, trouble.peer) end)
    giving.get(g, "dee")
    g.sim:run "3min"
    assert.same({ "ann" }, blamed)
  end)
end)
