-- Connections that are reset while they carry a backlog.

local group = require "support.group"

describe("a reset of the connections of a busy sender", function()
  it("excludes nobody, although the response waits behind data on a slow link", function()
    for _, capacity in ipairs { "20kB", "40kB" } do
      local g = group.new { stack = "tcp", names = { "ann", "bob" } }
      g.sim:set { capacity = capacity }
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
end)
