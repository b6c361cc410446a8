-- Each case used to stall a state transfer between healthy members forever. The requests have no
-- timeout, because a timeout would hide the stall.

local state_group = require "support.state_group"
local group = require "support.group"
local neap = require "neap"

describe("a state transfer without a timeout", function()
  it("completes if the provider's view does not yet contain the requester #slow",
    group.seeds(function()
    local g = state_group.new {}
    local rule = g.sim:drop { to = "bob", layer = "gms", type = "view" }
    g:join("dee", { stack = "state" })
    g.sim:run "300ms"
    state_group.serve(g, "dee")
    local result = state_group.get(g, "dee", { from = "bob" })
    g.sim:run "100ms"
    assert.equal(3, #g.bob:view().members)
    g.sim:clear(rule)
    state_group.assert_transferred(g, result)
  end))

  it("completes if the provider's window_bytes is lowered midway", group.seeds(function()
    local g = state_group.new {}
    g.ann.state_transfer.chunk_size = "2kB"
    local result = state_group.get(g, "bob")
    g.sim:run "4ms"
    g.ann.state_transfer.window_bytes = "1kB"
    state_group.assert_transferred(g, result)
  end))

  it("switches provider if the first leaves during a progress callback", group.seeds(function()
    local g = state_group.new {}
    state_group.assert_transferred(g, state_group.get(g, "cho", { progress = function(done)
      if done < 20000 or not g.ann:is_open() then return end
      g.ann:leave { timeout = "1ms" }
      neap.sleep "1s"
    end }))
  end))

  for _, case in ipairs { { "stuck", "10min", "refused" }, { "slow", "5s", true } } do
    it("completes when queued behind a requester that is " .. case[1] .. " #slow", function()
      local g = state_group.new {}
      local first = state_group.get(g, "bob",
        { from = "ann", progress = function() neap.sleep(case[2]) end })
      g.sim:run "70s"
      assert.equal(0, g.ann.state_transfer.refused) -- No other requester is waiting yet.
      local second = state_group.get(g, "cho")
      g.sim:run "3min"
      state_group.assert_transferred(g, second)
      g.sim:run "10min"
      assert.equal(case[3], first.ok or first.code)
    end)
  end

  it("fails with a warning for each provider if none gets the request #slow", function()
    local g, peers = group.new { stack = "state" }, {}
    g:join("dee", { stack = "state" })
    g.sim:run "2s"
    g.sim:drop { from = "dee", layer = "state_transfer" }
    state_group.serve(g, "dee")
    g.dee:on("warning", function(warning) table.insert(peers, warning.peer) end)
    local result = state_group.get(g, "dee")
    g.sim:run "4min"
    assert.same({ "ann", "bob", "cho" }, peers)
    assert.equal("timeout", result.code)
    assert.matches("^cho has not answered the state request", result.detail)
  end)
end)
