-- Tests that mfc returns credits in advance for multicasts buffered behind a lost message.

local group = require "support.group"

describe("mfc with a lost multicast", function()
  it("allows up to max_credits of additional data behind the gap", function()
    local g = group.new { with = { mfc = { max_credits = "100KB" } } }
    g.sim:run "1s"
    local lost = g.sim:drop { from = "ann", to = "cho", layer = "nakack",
      seqno = g.ann.stack.nakack.current_seqno + 5 }
    local sent = 0
    g.sim:spawn(function()
      for i = 1, 1000 do
        assert(g.ann:send(("x"):rep(1000)))
        sent = i
      end
    end)
    g.sim:run "2s"
    assert(#g.bodies.cho < 5, #g.bodies.cho)
    assert(sent > 170 and sent <= 210, sent) -- The sender blocks at about twice max_credits.
    g.sim:clear(lost)
    g:quiesce()
    assert.equal(1000, #g.bodies.cho)
    assert.equal(0, g.cho.stack.mfc.unapplied_bytes.bytes)
  end)
end)
