-- The replicated map, neap.eventual_map: replicas converge despite joins, concurrent writes and
-- crashes.

local neap = require "neap"
local seeds = require "support.seeds"

local function contents(map)
  local entries = {}
  for index, key in ipairs(assert(map:keys())) do entries[index] = key .. "=" .. map:get(key) end
  return table.concat(entries, " ")
end

-- Starts a join in the background. maps[name] is set once the replica has its initial state.
local function join(sim, maps, name, with, options)
  sim:spawn(function()
    options = options or {}
    options.stack, options.name, options.with = "state", name, with
    maps[name] = assert(neap.eventual_map("prices", options))
  end)
end

local function pair(options)
  local sim, maps = neap.sim(options or { seed = 1, latency = "1ms" }), {}
  for _, name in ipairs { "ann", "bob" } do
    join(sim, maps, name)
    sim:run "3s"
  end
  return sim, maps
end

describe("neap.eventual_map", function()
  it("replicates puts and removals to current members and later joiners", function()
    local sim, maps = pair()
    maps.ann:put("tea", "3")
    maps.bob:put("rum", "9")
    maps.ann:put("a key\n7 with anything", "and a = value\n1 2 3 4\n")
    sim:run "100ms"
    maps.ann:remove "rum"
    sim:run "100ms"
    join(sim, maps, "cho")
    sim:run "3s"
    for _, name in ipairs { "ann", "bob", "cho" } do
      assert.equal("3", maps[name]:get "tea")
      assert.is_nil(maps[name]:get "rum")
      assert.equal("and a = value\n1 2 3 4\n", maps[name]:get "a key\n7 with anything")
      assert.equal(2, maps[name]:size())
    end
    assert.equal(contents(maps.ann), contents(maps.cho))
  end)

  it("lets a member read its own writes at once, and reports each to a watcher once", function()
    local sim, maps = pair()
    local ann, seen = maps.ann, {}
    ann:watch(function(_, value, old) table.insert(seen, ("%s>%s"):format(old, value)) end)
    for _ = 1, 3 do assert(ann:put("n", (ann:get "n" or 0) + 1)) end
    assert(ann:put("n", ann:get "n" + 1, { rsvp = true, wait = false }))
    assert.same({ 4, 1, { "n" } }, { ann:get "n", ann:size(), ann:keys() })
    sim:run "1s"
    assert.equal(4, maps.bob:get "n")
    assert(ann:remove "n")
    assert.same({ nil, 0 }, { ann:get "n", ann:size() })
    sim:run "1s"
    assert.equal("nil>1 1>2 2>3 3>4 4>nil", table.concat(seen, " "))
  end)

  it("reports the writes of a watcher once, and in order", function()
    local sim, maps = pair()
    local ann, seen = maps.ann, {}
    ann:put("a", 1)
    ann:watch(function(key, value)
      if key == "a" then ann:put("b", value) end
      table.insert(seen, key .. value)
    end)
    sim:run "1s"
    ann:put("a", 2)
    sim:run "1s"
    assert.equal("a1 b1 a2 b2", table.concat(seen, " "))
  end)

  it("does not apply a write that was refused", function()
    local _, maps = pair()
    local n = 0
    repeat n = n + 1 until not maps.ann:put("n", { n, ("x"):rep(50000) }, { block = false })
    assert.equal(n - 1, maps.ann:get("n")[1])
  end)

  it("returns from a synchronous put after all replicas have applied it", function()
    local sim, maps = pair()
    local done
    sim:spawn(function()
      assert(maps.ann:put("tea", "4", { rsvp = "delivery" }))
      done = maps.bob:get "tea"
    end)
    sim:run "1s"
    assert.equal("4", done)
  end)

  it("returns from a synchronous put with the acks that wait_for asks for", function()
    local sim, maps = pair()
    sim:pause "bob"
    local handle = maps.ann:put("tea", "4", { rsvp = true, wait_for = 1, wait = false })
    sim:run "1s"
    assert.same({ true, { acked = { "ann" }, left = {} } }, { handle:wait() })
  end)

  it("converges after concurrent writes to the same key", function()
    seeds.each(20, function(seed)
      local sim, maps = pair { seed = seed, latency = "5ms", jitter = "4ms" }
      for i = 1, 50 do
        local key = "k" .. i % 5
        maps.ann:put(key, "a" .. i)
        if i % 3 == 0 then maps.bob:remove(key) else maps.bob:put(key, "b" .. i) end
        sim:run "3ms"
      end
      sim:run "2s"
      assert.equal(contents(maps.ann), contents(maps.bob))
    end)
  end)

  it("spreads an update that reached only one survivor before its writer crashed", function()
    seeds.each(20, function(seed)
      local sim, maps = pair { seed = seed, latency = "1ms" }
      local with = { fd_all = { timeout = "600ms", interval = "100ms" },
        verify_suspect = { timeout = "200ms" } }
      for _, map in ipairs { maps.ann, maps.bob } do map.channel.stack:set(with) end
      join(sim, maps, "cho", with)
      sim:run "3s"
      sim:cut { from = "cho", to = seed % 2 == 0 and "ann" or "bob" }
      maps.cho:put("half", "heard")
      sim:run "20ms"
      sim:kill "cho"
      sim:heal()
      sim:run "5s"
      assert.equal("heard", maps.ann:get "half")
      assert.equal("heard", maps.bob:get "half")
    end)
  end)
end)
