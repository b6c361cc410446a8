-- A replicated map. Three members write to it, a fourth joins later and fetches the contents, and
-- a synchronous write returns once all replicas have applied it.
--
--     neap run examples/basics/map.lua

local neap = require "neap"

local sim = neap.sim { seed = 7, latency = "1ms", loss = 0.05 }
local maps = {}

local function join(name)
  sim:spawn(function()
    maps[name] = assert(neap.eventual_map("prices", { stack = "state", name = name }))
  end)
  sim:run "5s"
end

local function show(name)
  local map, entries = maps[name], {}
  for index, key in ipairs(assert(map:keys())) do entries[index] = key .. " " .. map:get(key) end
  print(("%s has: %s"):format(name, table.concat(entries, ", ")))
end

for _, name in ipairs { "ann", "bob", "cho" } do join(name) end

maps.bob:watch(function(key, value, previous)
  print(("changed at bob: %s %s -> %s"):format(key, previous or "nil", value or "nil"))
end)

maps.ann:put("tea", "3")
maps.cho:put("rum", "9")
sim:run "1s"
maps.ann:put("tea", "4") -- Two concurrent writes: all replicas choose the same winner.
maps.cho:put("tea", "5")
maps.bob:remove "rum"
sim:run "1s"

join "dee"
show "ann"
show "dee"
print("replicas agree: " .. tostring(maps.ann:get "tea" == maps.dee:get "tea"))

sim:spawn(function()
  local start = neap.now()
  maps.dee:put("gin", "12", { rsvp = "delivery" })
  print(("synchronous put: bob reads gin = %s after %.0f ms"):format(
    maps.bob:get "gin", (neap.now() - start) / 1e6))
end)
sim:run "5s"
