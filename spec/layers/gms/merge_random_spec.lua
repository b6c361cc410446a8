-- Random partitions, joins and crashes while single members lose single kinds of gms messages, so
-- that many merges complete at only some members. The checkers run throughout.

local merging = require "support.merging"
local seeds = require "support.seeds"

local LOSSES = {
  { "merge_req" }, { "merge_rsp" }, { "cancel_merge" }, { "excluded" }, { "view" }, { "lineage" },
  { "install_merge", "view" }, { "install_merge", "lineage_req" },
  { "install_merge", "view", "excluded" },
}

local function run_scenario(seed)
  local state = seed * 7919
  local function random(n)
    state = state * 48271 % 2147483647
    return state % n + 1
  end
  local g = merging.group { "ann", "bob", "cho", "dee", "eve", seed = seed,
    mode = seed % 3 == 0 and "ack" or "nak", with = { gms = { merge_timeout = "1s" } } }
  local names = g.names
  for step = 1, 12 do
    local rules = {}
    g.sim:heal()
    if random(5) == 1 then
      g.sim:kill(table.remove(names, random(#names)))
      merging.join(g, "m" .. step)
    end
    if random(5) <= 2 then
      local sides = { { names[1] }, { names[2] } }
      for i = 3, #names do table.insert(sides[random(2)], names[i]) end
      g.sim:partition(unpack(sides))
    end
    for _ = 1, 3 do
      local to = names[random(#names)]
      for _, kind in ipairs(LOSSES[random(#LOSSES)]) do
        rules[#rules + 1] = g.sim:drop { layer = "gms", type = kind, to = to }
      end
    end
    g:gms(names[random(#names)]):suspect(names[random(#names)])
    for n = 1, random(30) do
      for _, name in ipairs(names) do g[name]:send(tostring(n), { block = false }) end
      g:run "300ms"
    end
    for _, rule in ipairs(rules) do g.sim:clear(rule) end
  end
  g.sim:heal()
  g:run("30s"):agree(names)
  merging.finish(g)
end

describe("gms merges that are interrupted at random", function()
  it("end in one view in which all streams work", function() seeds.each(10, run_scenario) end)
end)
