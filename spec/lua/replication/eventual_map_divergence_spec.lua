-- The replicas of a neap.eventual_map become equal once their members share a view, whatever has
-- happened before.

local PRIVATE = require "neap.runtime.private"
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

local function count_ranges(map)
  for _, field in pairs(map) do
    if rawget(field, "store") then return (field.store.seen:size()) end
  end
end

describe("neap.eventual_map keeps its replicas equal", function()
  it("when a put arrives after its removal and 2100 others #slow", function()
    local sim, maps = new_group(1, { "ann", "bob", "cho" })
    sim:cut { from = "bob", to = "ann" }
    maps.bob:put("tea", "3")
    sim:run "10ms"
    maps.cho:remove "tea"
    for n = 1, 2100 do maps.cho:remove("key " .. n) end
    maps.ann:watch(function(key) error(key .. " has returned") end)
    sim:run "100ms"
    sim:heal()
    sim:run "1min"
    for _, map in pairs(maps) do assert.equal(0, map:size()) end
  end)

  it("when a removal overtakes the put that has replaced a member's value", function()
    local sim, maps = new_group(1, { "ann", "bob", "cho" })
    maps.ann:put("token", "first")
    sim:run "10ms"
    sim:cut { from = "bob", to = "ann" }
    maps.bob:put("token", "second")
    sim:run "10ms"
    maps.cho:remove "token"
    sim:run "10ms"
    assert.equal(0, maps.ann:size())
  end)

  it("when a put has timed out before it was sent, and later ones have not #slow", function()
    local sim, maps = new_group(1, { "ann", "bob" })
    local result
    sim:pause "bob"
    sim:spawn(function()
      for n = 1, 10000 do
        if not maps.ann:put("filler", ("x"):rep(10000) .. n, { block = false }) then break end
      end
      sim:spawn(function()
        neap.sleep "1ms"
        maps.ann:put("later", 2)
      end)
      result = { maps.ann:put("unsent", ("x"):rep(20000), { rsvp = true, timeout = "100ms" }) }
    end)
    sim:run "500ms"
    sim:resume "bob"
    sim:run "10s"
    assert.same({ "timeout", false }, { result[2], result[3].sent })
    for _, map in pairs(maps) do
      assert.same({ "filler", "later" }, map:keys())
      assert.equal(1, count_ranges(map))
    end
  end)

  it("without gaps in their dots, when puts are rejected", function()
    local sim, maps = new_group(1, { "ann", "bob" })
    for _, options in ipairs { { rsvp = "bogus" }, { rsvp = true }, { wait = false } } do
      assert.is_true(maps.ann:put("tea", 1))
      assert.is_false(pcall(maps.ann.put, maps.ann, "tea", 2, options)) -- It cannot yield here.
    end
    assert.equal("too big", select(2, maps.ann:put("tea", ("x"):rep(2 ^ 24))))
    maps.ann:put("tea", 3)
    sim:run "1s"
    assert.same({ 3, 1 }, { maps.bob:get "tea", count_ranges(maps.bob) })
  end)

  it("after a long malformed request to delete writes", function()
    local sim, maps = new_group(1, { "ann", "bob" })
    maps.ann:put("tea", 1)
    for _, body in ipairs { "cmp000001 other", "del000002 " .. ("1"):rep(48000) } do
      maps.ann.channel:send(body, { to = "bob" })
    end
    sim:run "1s"
    assert.equal(1, maps.bob:get "tea")
  end)

  it("when the program sets or removes handlers of the map's channel", function()
    local sim, maps = new_group(1, { "ann", "bob" })
    for _, event in ipairs { "message", "batch", "state", "state_request" } do
      for _, handler in ipairs { { print }, {} } do
        assert.error_matches(function() maps.ann.channel:on(event, handler[1]) end,
          "on: the '" .. event .. "' handler is reserved by neap.eventual_map")
      end
    end
    local views = 0
    maps.ann.channel:on("view", function() views = views + 1 end)
    maps.bob.channel:on("view", nil)
    sim:partition({ "ann" }, { "bob" })
    maps.ann:put("tea", 3)
    maps.bob:put("rum", 9)
    sim:run "10s"
    sim:heal()
    sim:run "30s"
    assert.same({ 2, 9, 3 }, { views, maps.ann:get "rum", maps.bob:get "tea" })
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
      maps.ann.channel[PRIVATE].handlers.state_request = nil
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
