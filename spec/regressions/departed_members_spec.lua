-- Members come and go, each under an address of its own: what stays of them has a bound.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"

describe("of members that left", function()
  it("a sender keeps no queue and no note", function()
    local g = group.new { with = { unicast = { window_messages = 8 } } }
    repeat until not g.ann:send("x", { to = "cho", block = false })
    g:call(function() g.cho:leave() end)
    local sending = g.ann[PRIVATE].sender
    assert.same({ {}, {}, {}, {} },
      { sending.used, sending.is_used, sending.streams, sending.queues })
  end)

  it("so few are remembered that joiners find room #once", function()
    local g = group.new { names = { "ann" }, direct = true }
    g.sim.world.pointer.checking = false -- It walks all peers in each turn.
    for _ = 1, 1030 do
      g:join "bob"
      g.sim:run "20ms"
      g.sim:spawn(function() g.bob:leave() end)
      g.sim:run "20ms"
    end
    assert.equal(512, g.ann.unicast.receive_connections)
    assert.equal(1025, g.ann.udp.cached_addresses)
  end)
end)
