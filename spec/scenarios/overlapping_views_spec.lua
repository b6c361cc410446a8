-- Overlapping views merge (JGRP-940).
--
-- bob and cho have dropped ann, but ann still has all three in her view, and everybody keeps
-- sending. After the merge, unicasts and multicasts must flow in all directions again.

local merging = require "support.merging"
local seeds = require "support.seeds"

local function run_scenario(seed, mode)
  local group = merging.group { "ann", "bob", "cho", seed = seed, mode = mode }
  local no_merge = group.sim:drop { layer = "merge" }
  group.sim:drop { layer = "gms", type = "excluded" } -- ann must not learn of her exclusion.
  merging.send(group, group.names, "before", 5)
  for _, name in ipairs { "bob", "cho" } do group.sim:inject_view(name, { "bob", "cho" }) end
  group:run "1ms"
  merging.send(group, group.names, "apart", 5)
  assert.same(group.names, group.channels.ann:view().members)
  group.sim:clear(no_merge)
  group:wait(group.names, 2 * merging.INTERVAL)
  for _, name in ipairs(group.names) do
    assert.equal("bob cho | ann", merging.parts(group, name))
  end
  assert.equal("", table.concat(group.sim:violations(), "\n"))
  assert.same({ "bob", "cho" }, group.channels.ann:view().reunited)
  assert.same({}, group.channels.ann:view().joined)
  merging.finish(group)
end

describe("overlapping views", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("merge into one view that carries traffic, in " .. mode .. " mode", function()
      seeds.each(20, function(seed) run_scenario(seed, mode) end)
    end)
  end
end)
