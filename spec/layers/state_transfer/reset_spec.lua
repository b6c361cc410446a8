-- The unicast connection is reset during a state transfer. Chunks have no seqnos of their own, so
-- the reset can lose or duplicate some. get_state used to succeed with a corrupt state, or hang.

local state_group = require "support.state_group"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob" }

describe("a state transfer whose connection is reset", function()
  for _, op in ipairs { "drop_sender", "drop_receiver", "close" } do
    for rank, name in ipairs(NAMES) do
      it(("delivers an intact state after %s at %s #slow"):format(op, name), function()
        seeds.each(20, function(seed)
          local g = state_group.new { seed = seed, names = NAMES, loss = 0.3, jitter = "500us",
            with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" },
              unicast = { retransmission = seed % 3 == 0 and "nak" or "ack" } } }
          local result = state_group.get(g, "bob")
          g.sim:run(("%dus"):format((seed % 20 + 1) ^ 2 * 100))
          g[name].unicast[op](g[name].unicast, NAMES[3 - rank])
          g.sim:set { loss = 0 }
          state_group.assert_transferred(g, result)
          g.sim:close()
        end)
      end)
    end
  end

  it("completes if the provider's end message was lost", group.seeds(function()
    local g = state_group.new { names = NAMES }
    local rule = g.sim:drop { layer = "state_transfer", type = "end" }
    local result = state_group.get(g, "bob")
    g.sim:run "1s"
    g.ann.unicast:drop_sender "bob"
    g.sim:clear(rule)
    state_group.assert_transferred(g, result)
  end))

  it("frees the provider if the requester's cancellation was lost", group.seeds(function()
    local g = state_group.new {}
    local rule = g.sim:drop { layer = "state_transfer", type = "cancel" }
    state_group.get(g, "bob", { timeout = "5ms" })
    g.sim:run "1s"
    g.bob.unicast:drop_sender "ann"
    g.sim:clear(rule)
    state_group.assert_transferred(g, state_group.get(g, "cho"))
  end))

  it("completes while a view is waiting for name resolution", group.seeds(function()
    local g = state_group.new { names = NAMES, with = { gms = { name_timeout = "2s" } } }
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

  it("fails with 'reset' if every attempt is reset", function()
    local g = state_group.new { names = NAMES }
    g.ann:on("state_request", function()
      neap.sleep "100ms"
      g.ann.unicast:close "bob"
      return "late"
    end)
    local result = state_group.get(g, "bob")
    g.sim:run "30s" -- Each attempt waits for unicast.sync_min_interval.
    assert.equal("reset", result.code)
  end)
end)
