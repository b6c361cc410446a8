-- The leader of a merge fails between its requests and the merge view (JGRP-2276).
--
-- The other members must not wait for it for ever. If it was only paused, it resumes with responses
-- that are out of date, and no member may install a view that is based on them.

local merging = require "support.merging"
local seeds = require "support.seeds"

-- Calls sim:kill or sim:pause on the leader, and waits until the others have merged.
local function interrupt_merge(seed, fault, options)
  local g = merging.group { "ann", "bob", "cho", "dee", seed = seed }
  merging.split(g, { "ann", "bob" }, { "cho", "dee" })
  local leader, rule = merging.stall(g)
  g.sim[fault](g.sim, leader, options)
  g.sim:clear(rule)
  return g, leader, g:wait(merging.others(g, leader), 15e9)
end

describe("a merge leader that fails during the merge", function()
  it("does not keep the survivors apart", function()
    seeds.each(20, function(seed)
      local g, leader = interrupt_merge(seed, "kill", { silent = true })
      merging.finish(g, merging.others(g, leader))
    end)
  end)

  it("abandons its merge after a pause, and is merged in afterwards #slow", function()
    seeds.each(20, function(seed)
      local g, leader, elapsed = interrupt_merge(seed, "pause")
      g:run(("%dms"):format((30e9 - elapsed) / 1e6))
      g.sim:resume(leader)
      g:wait(g.names, 15e9)
      for _, name in ipairs(g.names) do
        assert.equal(name == leader and 1 or 2, g:gms(name).merges)
        assert.same({ leader }, g[name]:view().parts[2].members)
      end
      merging.finish(g)
    end)
  end)
end)
