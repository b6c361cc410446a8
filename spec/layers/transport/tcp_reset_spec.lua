-- Connections that are reset while they carry a backlog.

local group = require "support.group"

describe("a reset of the connections of a busy sender", function()
  it("excludes nobody, although the response waits behind data on a slow link", function()
    for _, capacity in ipairs { "20kB", "40kB" } do
      local g = group.new { stack = "tcp", names = { "ann", "bob" } }
      g.sim:set { capacity = capacity, middlebox = "proxy" } -- This also raises a suspicion.
      assert(g.ann:send(("x"):rep(1e6)))
      g:run "4s"
      local views = #g.history
      assert(g.sim:reset { from = "bob", to = "ann" } > 0)
      g:run "1min"
      assert.equal(views, #g.history, table.concat(g.history, "\n"))
      assert.equal(1, #g.bodies.bob)
      g:close()
    end
  end)

  for _, gap_delay in ipairs { "1ms", "tick" } do
    for _, mode in ipairs { "nak", "ack" } do
      local name = "repeats no repair that is still queued, in %s mode with gap_delay = %s"
      it(name:format(mode, gap_delay), function()
        local g = group.new { stack = "tcp", names = { "ann", "bob", "cho" },
          with = { nakack = { gap_delay = gap_delay, retransmission = mode } } }
        g.sim:set { capacity = "125kB" }
        local rule = g.sim:drop { layer = "nakack", type = "msg", from = "ann", to = "bob" }
        g.sim:spawn(function()
          for _ = 1, 200 do assert(g.ann:send(("x"):rep(10000))) end
        end)
        g:run("8s").sim:clear(rule)
        g.sim:reset { from = "bob", to = "ann" }
        g.sim:reset { from = "ann", to = "bob" }
        g:run "1min"
        assert.equal(200, #g.bodies.bob)
        assert.equal(0, g.bob.nakack.duplicates)
        g:close()
      end)
    end
  end
end)
