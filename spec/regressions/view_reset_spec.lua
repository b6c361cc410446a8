-- The ack of a view was said once.  Lost with a connection, the join digest was held for a minute,
-- in which nothing was purged, and then the newcomer was put out.

local group = require "support.group"

describe("a connection that is reset while a view is installed", function()
  for _, case in ipairs {
    { "bob", "ann", "view_ack" }, { "dee", "ann", "view_ack" }, { "ann", "bob", "view" },
  } do
    local from, to, what = unpack(case)
    it(("costs nobody its place: %s from %s"):format(what, from), group.seeds(function()
      local g = group.new {}
      local rule = g.sim:drop { from = from, to = to, layer = "gms", type = what }
      g:join "dee"
      g.sim:run "3s"
      assert.equal(1, g.ann.gms.holds)
      g[from].unicast:drop_sender(to)
      g.sim:clear(rule)
      g.sim:run "100ms"
      assert.equal(0, g.ann.gms.holds)
      assert.equal(0, g.ann.gms.hold_timeouts)
    end))
  end
end)
