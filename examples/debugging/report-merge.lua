-- Writes an HTML report of a partition and a merge. Four members share a replicated map. The
-- network splits, each half installs its own view and keeps writing, and after the network heals
-- the halves merge their views and their maps.
--
--     neap run examples/debugging/report-merge.lua [REPORT.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("state", { "The state stack with checkers and short timeouts.",
    s.before("gms", s.check_view {}),
    s.before("unicast", s.check_fifo {}),
    s.fd_all { timeout = "1s", interval = "250ms" },
    s.verify_suspect { timeout = "300ms" },
    s.merge { max_interval = "2s" },
  })
end)

local sim = neap.sim { seed = 18, latency = "2ms", jitter = "500us", report = true }
local maps = {}
for _, name in ipairs { "ann", "bob", "cho", "dee" } do
  sim:spawn(function()
    maps[name] = neap.assert(neap.map("prices", { stack = stack, name = name }))
  end)
  sim:run "1500ms"
end

local function show(title)
  print(title)
  for _, name in ipairs { "ann", "dee" } do
    local entries = {}
    for key, value in maps[name]:each() do entries[#entries + 1] = key .. "=" .. value end
    print(("  %s sees { %s } and has %s"):format(name,
      table.concat(maps[name].channel:view().members, " "), table.concat(entries, " ")))
  end
end

maps.ann:put("tea", "3")
maps.ann:put("rum", "9")
sim:run "1s"
show "before the partition:"

sim:partition({ "ann", "bob" }, { "cho", "dee" })
sim:run "4s"
maps.bob:remove "rum"
maps.cho:put("tea", "4")
maps.dee:put("gin", "12")
sim:run "2s"
show "during the partition:"

sim:heal()
sim:run "6s"
show "after the merge:"
for index, part in ipairs(maps.ann.channel:view().parts) do
  print(("  part %d was { %s }"):format(index, table.concat(part.members, " ")))
end

local path = arg[1] or "merge.html"
assert(sim:report(path, { title = "Partition and merge" }))
print(("wrote %s"):format(path))
