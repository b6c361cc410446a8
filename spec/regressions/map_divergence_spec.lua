-- Ways in which the maps of members in one view came to differ, and stayed so.

local neap = require "neap"
local seeds = require "support.seeds"

local WITH = { fd_all = { timeout = "2s", interval = "500ms" } }

local function join(sim, maps, name, options)
  options = options or {}
  options.stack, options.name, options.with = "state", name, WITH
  sim:spawn(function() maps[name] = neap.map("prices", options) end)
end

local function new(seed, names)
  local sim, maps = neap.sim { seed = seed, latency = "1ms" }, {}
  for _, name in ipairs(names) do
    join(sim, maps, name)
    sim:run "2s"
  end
  return sim, maps
end

describe("neap.map is the same everywhere", function()
  it("when a put meets a removal that many have followed", function()
    local sim, maps = new(1, { "ann", "bob" })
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

  it("when its only holder joins a newcomer that began alone, or the other way round", function()
    seeds.each(20, function(seed)
      local sim, maps = new(seed, { "ann" })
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

  it("when a coordinator dies that has told some what a dead writer left", function()
    seeds.each(20, function(seed)
      local sim, maps = new(seed, { "ann", "bob", "cho", "dee" })
      sim:cut { from = "dee", to = "cho" }
      maps.dee:put("half", "heard")
      sim:run "20ms"
      sim:kill "dee"
      assert(sim:run_until(function() return maps.ann.channel.gms.members == 3 end, "10s"))
      sim:cut { from = "ann", to = "cho" }
      sim:run "20ms"
      sim:kill "ann"
      sim:run "20s"
      assert.equal("heard", maps.bob:get "half")
      assert.equal("heard", maps.cho:get "half")
      sim:close()
    end)
  end)

  it("when newcomers ask each other, for who has it cannot give it now", function()
    seeds.each(20, function(seed)
      local sim, maps = new(seed, { "ann" })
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

  it("when a watcher raises", function()
    local sim, maps = new(1, { "ann" })
    local errors = 0
    maps.ann:put("rum", "9")
    maps.ann:put("tea", "3")
    join(sim, maps, "bob", { watch = function() error "not now" end,
      on = { error = function() errors = errors + 1 end } })
    sim:run "2s"
    assert.equal(2, maps.bob:size())
    assert.equal(2, errors)
  end)

  it("since a put that would not reach all is a mistake", function()
    local _, maps = new(1, { "ann", "bob" })
    for _, options in ipairs { { to = "bob" }, { loopback = false }, { reliable = false } } do
      assert.error_matches(function() maps.ann:put("tea", "3", options) end, "must reach every member")
    end
  end)
end)
