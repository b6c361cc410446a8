-- Without IP multicast, members search for each other's addresses.

local raft = require "support.raft"

local OPTIONS = { hosts = "ann,bob,cho", learners = { "dan" } }

describe("a learner without IP multicast", function()
  for _, outage in ipairs { "300ms", "3s", "70s" } do
    it("soon finds a leader that has restarted unseen in " .. outage, raft.test(OPTIONS, function(c)
      c:run "5s"
      c:split { "dan" }
      c.sim:restart("ann", { silent = true })
      local leader = c:run("3s"):leader { "ann", "bob", "cho" }
      if leader ~= "ann" then assert(c[leader].raft:transfer "ann") end
      c:run(outage)
      c.sim:heal()
      -- Followers that miss a heartbeat send HELLO to all, so that the learner keeps hearing them.
      c:nominate "ann"
      c:drop("append", { probability = 0.3 })
      c.sim:partition({ "dan" }, { "ann" }) -- The first search after the outage is lost.
      local rule = c.sim:drop { layer = "tcpping", to = "dan" }
      c:run "3s"
      c.sim:heal()
      c.sim:clear(rule)
      c:run "6s"
      assert.equal("ann", c.dan.raft.leader)
    end))
  end
end)
