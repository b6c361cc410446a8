-- Parts of a state have no numbers of their own.  Where a connection lost some or brought them
-- twice, get_state said true of a state that nobody had given, or never returned.

local state_group = require "support.state_group"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local TWO = { "ann", "bob" }

describe("a state whose connection breaks", function()
  for _, op in ipairs { "drop_sender", "drop_receiver", "close" } do
    for rank, name in ipairs(TWO) do
      it(("comes whole: %s at %s"):format(op, name), function()
        seeds.each(20, function(seed)
          local g = state_group.new { seed = seed, names = TWO, loss = 0.3, jitter = "500us",
            with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" },
              unicast = { retransmission = seed % 3 == 0 and "nak" or "ack" } } }
          local result = state_group.get(g, "bob")
          g.sim:run(("%dus"):format((seed % 20 + 1) ^ 2 * 100))
          g[name].unicast[op](g[name].unicast, TWO[3 - rank])
          g.sim:set { loss = 0 }
          state_group.assert_transferred(g, result)
          g.sim:close()
        end)
      end)
    end
  end

  it("comes whole when the end was lost, and the giver is done", group.seeds(function()
    local g = state_group.new { names = TWO }
    local rule = g.sim:drop { layer = "state_transfer", type = "end" }
    local result = state_group.get(g, "bob")
    g.sim:run "1s"
    g.ann.unicast:drop_sender "bob"
    g.sim:clear(rule)
    state_group.assert_transferred(g, result)
  end))

  it("is not given on to a taker that has given up", group.seeds(function()
    local g = state_group.new {}
    local rule = g.sim:drop { layer = "state_transfer", type = "over" }
    state_group.get(g, "bob", { timeout = "5ms" })
    g.sim:run "1s"
    g.bob.unicast:drop_sender "ann"
    g.sim:clear(rule)
    state_group.assert_transferred(g, state_group.get(g, "cho"))
  end))

  it("comes whole while a view waits for names", group.seeds(function()
    local g = state_group.new { names = TWO, with = { gms = { name_timeout = "2s" } } }
    g.sim:drop { layer = "ping", to = "bob" }
    g.sim:drop { from = "cho", to = "bob" }
    g:join("cho", { stack = "state" })
    g.sim:run "300ms"
    assert.equal(3, g.bob.gms.members)
    assert.equal(2, #g.bob:view().members)
    local result = state_group.get(g, "bob")
    g.sim:run "10ms"
    g.bob.unicast:drop_receiver "ann"
    state_group.assert_transferred(g, result)
  end))

  it("is given up when that happens each time", function()
    local g = state_group.new { names = TWO }
    g.ann:on("state_request", function()
      neap.sleep "100ms"
      g.ann.unicast:close "bob"
      return "late"
    end)
    local result = state_group.get(g, "bob")
    g.sim:run "30s" -- Each try waits for unicast.sync_min_interval.
    assert.equal("reset", result.code)
  end)
end)
