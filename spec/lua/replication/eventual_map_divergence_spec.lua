-- The replicas of a neap.eventual_map become equal once their members share a view, whatever has
-- happened before.

local neap = require "neap"
local seeds = require "support.seeds"

local WITH = { fd_all = { timeout = "2s", interval = "500ms" } }

local function join(sim, maps, name, options)
  options = options or {}
  options.stack, options.name, options.with = "state", name, WITH
  sim:spawn(function() maps[name] = neap.eventual_map("prices", options) end)
end

local function new_group(seed, names)
  local sim, maps = neap.sim { seed = seed, latency = "1ms" }, {}
  for _, name in ipairs(names) do
    join(sim, maps, name)
    sim:run "2s"
  end
  return sim, maps
end

describe("neap.eventual_map keeps its replicas equal", function()
  it("when a delayed put arrives after its key and 2100 others were removed #slow", function()
    local sim, maps = new_group(1, { "ann", "bob" })
    sim:cut { from = "bob", to = "ann" }
    maps.bob:put("tea", "3")
    maps.ann:put("tea", "4")
    maps.ann:remove "tea"
    for n = 1, 2100 do maps.ann:remove("key " .. n) end
    sim:run "100ms"
    sim:heal()
    sim:run "1min"
    assert.is_nil(maps.bob:get "tea")
    assert.is_nil(maps.ann:get "tea")
  end)

  it("when two members that each wrote in a group of their own come together", function()
    seeds.each(20, function(seed)
      local sim, maps = new_group(seed, { "ann" })
      maps.ann:put("tea", "3")
      sim:run "1s"
      sim:pause "ann"
      join(sim, maps, "bob")
      sim:run "3s"
      maps.bob:put("rum", "9")
      sim:resume "ann"
      sim:run "1min"
      for _, map in ipairs { maps.ann, maps.bob } do
        assert.same({ 2, "3", "9" }, { map:size(), map:get "tea", map:get "rum" })
      end
      sim:close()
    end)
  end)

  it("when the coordinator crashes while relaying a crashed member's last write", function()
    seeds.each(20, function(seed)
      local sim, maps = new_group(seed, { "ann", "bob", "cho", "dee" })
      sim:cut { from = "dee", to = "cho" }
      maps.dee:put("half", "heard")
      sim:run "20ms"
      sim:kill("dee", { silent = true })
      assert(sim:run_until(function() return maps.ann.channel.gms.members == 3 end, "10s"))
      sim:cut { from = "ann", to = "cho" }
      sim:run "20ms"
      sim:kill("ann", { silent = true })
      sim:run "20s"
      assert.equal("heard", maps.bob:get "half")
      assert.equal("heard", maps.cho:get "half")
      sim:close()
    end)
  end)

  it("when only other joiners, which have no state yet, could provide the state", function()
    seeds.each(20, function(seed)
      local sim, maps = new_group(seed, { "ann" })
      maps.ann:put("tea", "3")
      maps.ann.channel:on("state_request", nil)
      join(sim, maps, "bob")
      sim:run "250ms"
      join(sim, maps, "cho")
      sim:run "1s"
      assert.is_nil(maps.bob or maps.cho)
      sim:close()
    end)
  end)

  it("when a watch callback raises during a merge", function()
    local sim, maps = new_group(1, { "ann" })
    local errors = 0
    join(sim, maps, "bob", { on = { error = function() errors = errors + 1 end } })
    sim:run "2s"
    maps.bob:watch(function() error "not now" end)
    sim:partition({ "ann" }, { "bob" })
    sim:run "10s"
    maps.ann:put("rum", "9")
    maps.ann:put("tea", "3")
    sim:heal()
    sim:run "30s"
    assert.equal(2, maps.bob:size())
    assert.equal(2, errors)
  end)

  it("by rejecting put options that could skip a member", function()
    local _, maps = new_group(1, { "ann", "bob" })
    for _, options in ipairs { { to = "bob" }, { loopback = false }, { reliable = false } } do
      assert.error_matches(function() maps.ann:put("tea", "3", options) end,
        "put: unknown option '" .. next(options))
    end
  end)
end)
