-- The leader of a merge fails between its requests and the merge view (JGRP-2276).
--
-- The other members must not wait for it for ever. If it was only paused, it resumes with responses
-- that are out of date, and no member may install a view that is based on them.

local merging = require "support.merging"
local seeds = require "support.seeds"

-- Calls sim:kill or sim:pause on the leader, and waits until the others have merged.
local function interrupt_merge(seed, fault, options)
  local group = merging.group { "ann", "bob", "cho", "dee", seed = seed }
  merging.split(group, { "ann", "bob" }, { "cho", "dee" })
  local leader, rule = merging.stall(group)
  group.sim[fault](group.sim, leader, options)
  group.sim:clear(rule)
  return group, leader, group:wait(merging.others(group, leader), 15e9)
end

describe("a merge leader that fails during the merge", function()
  it("does not keep the survivors apart", function()
    seeds.each(20, function(seed)
      local group, leader = interrupt_merge(seed, "kill", { silent = true })
      merging.finish(group, merging.others(group, leader))
    end)
  end)

  it("abandons its merge after a pause, and is merged in afterwards", function()
    seeds.each(20, function(seed)
      local group, leader, elapsed = interrupt_merge(seed, "pause")
      group:run(("%dms"):format((30e9 - elapsed) / 1e6))
      group.sim:resume(leader)
      group:wait(group.names, 15e9)
      for _, name in ipairs(group.names) do
        assert.equal(name == leader and 1 or 2, group:gms(name).merges)
        assert.same({ leader }, group.channels[name]:view().parts[2].members)
      end
      merging.finish(group)
    end)
  end)
end)
