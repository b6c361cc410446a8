-- The merge layer: how soon subgroups are found, which member leads, and when a merge must wait.

local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local function merge(g, name) return g[name].stack.merge end

local function sort_by_address(g, names)
  table.sort(names, function(a, b) return g[a].address < g[b].address end)
end

-- Returns a group whose three members have each founded a view, and their names by address.
local function three_founders(seed)
  local g = group.empty { seed = seed }
  local names = { "ann", "bob", "cho" }
  g.sim:partition({ "ann" }, { "bob" }, { "cho" })
  for _, name in ipairs(names) do g:join(name) end
  g:run("1500ms").sim:heal()
  sort_by_address(g, names)
  return g, names
end

describe("merge", function()
  it("reunites 8 members within max_interval and one second, with default settings #slow",
    function()
    seeds.each(10, function(seed)
      local names = { "a", "b", "c", "d", "e", "f", "g", "h" }
      local left, right = { unpack(names, 1, 4) }, { unpack(names, 5) }
      local g = group.empty { seed = seed, stack = "lan" }
      g:form(names).sim:partition(left, right)
      g:run("2min"):agree(left):agree(right).sim:heal()
      g:wait(names, 11e9)
      g:close()
    end)
  end)

  it("unites groups that were founded at the same time within two seconds", function()
    seeds.each(20, function(seed)
      local g, names = three_founders(seed)
      g:wait(names, 2e9)
      assert.equal(0, merge(g, names[3]).merges_requested)
      g:close()
    end)
  end)

  -- Several leaders compete, and what they know of the others' views is often out of date.
  for _, case in ipairs {
    { stack = "lan", loners = 11, latency = "10ms", loss = 0.3 },
    { stack = "vsync", loners = 6, latency = "300ms", loss = 0.15 },
    { stack = "secure_tcp", loners = 6, latency = "300ms", loss = 0.15 },
  } do
    it("unites many subgroups under loss, and leaves no member out: " .. case.stack .. " #slow",
      function()
        group.each_seed(12, function(seed)
          local g = group.empty { seed = seed, stack = case.stack, latency = case.latency,
            with = case.stack == "secure_tcp" and { tcpping = { initial_hosts = "m1" } } or nil,
            checking = false }
          local names, parts = {}, { {} }
          for index = 1, 12 do
            names[index] = "m" .. index
            if index > 12 - case.loners then table.insert(parts, {}) end
            table.insert(parts[#parts], names[index])
          end
          g.sim:partition(unpack(parts))
          g:form { "m1" }
          for index = 2, #names do g:join(names[index]) end
          g:run("20s").sim:set { loss = case.loss, tcp_window = "1MB" }
          g.sim:heal()
          g:wait(names, 150e9)
          for _, name in ipairs(names) do
            for _, view in ipairs(g.views[name]) do assert.same({}, view.left) end
          end
        end)
      end)
  end

  it("leaves out no member whose view id dates from before its last merge", function()
    local names = { "ann", "bob", "cho", "dan", "eve" }
    local g = group.empty()
    g.sim:partition({ "ann", "bob", "cho" }, { "dan" }, { "eve" })
    g:form(names).sim:heal()
    local apart = g.sim:drop { from = "dan", to = "eve" }
    for _, to in ipairs { "dan", "eve" } do g.sim:cut { from = "cho", to = to } end
    local rule = g:run("15s").sim:drop { from = "eve", layer = "merge", to = "ann" }
    g.sim:clear(apart)
    g:wait({ "dan", "eve" }, 5e9)
    g.sim:heal()
    g:run("6s").sim:clear(rule)
    g:wait(names, 15e9)
    for _, view in ipairs(g.views.dan) do assert.same({}, view.left) end
    g:close()
  end)

  it("lets the larger subgroup lead, whatever the addresses", function()
    group.each_seed(6, function(seed)
      local g = group.empty { seed = seed }
      g.sim:partition({ "ann" }, { "bob", "cho" })
      g:form { "ann", "bob", "cho" }.sim:heal()
      g:wait({ "ann", "bob", "cho" }, 15e9)
      assert.equal(0, merge(g, "ann").merges_requested)
    end)
  end)

  it("finds a leader if only one subgroup hears a JGroups member", function()
    for _, listener in ipairs { "ann", "bob" } do
      group.each_seed(6, function(seed)
        local g = group.empty { seed = seed, log = 1024 }
        g.sim:partition({ "ann" }, { "bob", "cho" })
        g:form { "ann", "bob", "cho" }
        local eve = foreign.new(g.sim, "eve", "chat")
        eve:unreliable(g[listener].address,
          { foreign.header("merge", { type = 0, view = { creator = eve.address, number = 1 } }) })
        g:run("100ms").sim:heal()
        g:wait({ "ann", "bob", "cho" }, 13e9)
      end)
    end
  end)

  it("settles the contest of leaders that reach one subgroup, but not each other #slow", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed, stack = "lan", latency = "300ms", jitter = "20ms",
        checking = false }
      local parts = { {}, {}, {}, {}, {} }
      for index = 1, 20 do table.insert(parts[index % 5 + 1], "m" .. index) end
      g.sim:partition(unpack(parts))
      for index = 1, 20 do g:join("m" .. index):run(index == 5 and "3s" or "0s") end
      g:run("20s").sim:heal()
      for from = 1, 20 do
        for to = 1, 20 do
          if from % 5 * (to % 5) > 0 and from % 5 ~= to % 5 then
            g.sim:cut { from = "m" .. from, to = "m" .. to }
          end
        end
      end
      assert(g.sim:run_until(function() return #g.m5:view().members > 4 end, "15s"))
    end)
  end)

  it("announces the view id despite other traffic, and runs no check in one view", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:spawn(function()
      while g.bob:send "x" do neap.sleep "500ms" end
    end)
    g:run "60s"
    assert.is_near(9, merge(g, "bob").infos_sent, 3)
    assert.equal(0, merge(g, "ann").checks)
    g:close()
  end)

  it("does not wait for a leader that cannot merge with any subgroup", function()
    seeds.each(10, function(seed)
      local g, names = three_founders(seed)
      -- The lowest address answers view requests, but gets no evidence that its links work.
      g.sim:drop { layer = "merge", type = "ack", to = names[1] }
      g:wait({ names[2], names[3] }, 2e9)
      local sent = merge(g, names[1]).infos_sent
      g:run("20s"):agree { names[1] }
      assert.is_true(merge(g, names[1]).infos_sent - sent <= 20)
      g:close()
    end)
  end)

  it("does not wait for a leader whose subgroup is full", function()
    seeds.each(10, function(seed)
      local g = group.empty { seed = seed,
        with = { gms = { max_members = 2 } } }
      local names = { "ann", "bob", "cho", "dee" }
      g.sim:partition({ "ann" }, { "bob" }, { "cho" }, { "dee" })
      for _, name in ipairs(names) do g:join(name) end
      g:run("1500ms").sim:heal()
      sort_by_address(g, names)
      g:gms(names[1]).merge_priority = 1 -- The lowest address remains a coordinator.
      g:run "10s"
      for _, name in ipairs(names) do assert.equal(2, g:gms(name).members) end
      local attempts = g:gms(names[1]).merge_attempts
      assert.equal(attempts, g:run("20s"):gms(names[1]).merge_attempts)
      g:close()
    end)
  end)

  it("does not combine subgroups that reach the leader but not each other", function()
    local g, names = three_founders(1)
    g.sim:cut { from = names[2], to = names[3] }
    g:run "30s"
    assert.equal(2, #g[names[1]]:view().members)
    assert.equal(2, g:gms(names[1]).views)
    g:close()
  end)

  it("does not trust old evidence that a link works", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    g.sim:cut { from = "bob", to = "dee" }
    local views = #g:run("20s"):agree { "dee" }.history
    -- Only acks are lost, so that the leader still gets every member's view.
    g.sim:drop { layer = "merge", type = "ack", from = "cho", to = "dee" }
    g:run("6s").sim:heal()
    assert.equal(views, #g:run("20s").history)
    g:close()
  end)

  it("recovers a member that is left behind in a view with a crashed member", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g.sim:drop { layer = "gms", type = "view", to = "cho" }
    g:kill("bob"):wait({ "ann", "cho" }, 40e9)
    assert.is_true(g.cho:view().merged)
    g:close()
  end)

  it("delays repeated merges by under two minutes by default, with a warning #slow", function()
    local names, warnings = { "ann", "bob" }, {}
    local g = group.empty { stack = "lan" }:form(names)
    g.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    local function split_and_merge(limit)
      g.sim:partition({ "ann" }, { "bob" })
      g:run("1min"):agree({ "ann" }).sim:heal()
      g:wait(names, limit)
    end
    for round = 1, 10 do split_and_merge(round <= 3 and 12e9 or 120e9) end
    assert.matches("merge with bob is delayed by %d+ s", warnings[#warnings])
    assert.is_true(#warnings < 10)
    g:run "2min"
    split_and_merge(12e9)
    g:close()
  end)

  it("doubles the wait after each merge that does not last, up to max_backoff #slow", function()
    local names = { "ann", "bob", "cho" }
    local g = group.empty { with = { merge = { max_backoff = "1min" } } }
    local function flap(backoff)
      g.sim:cut { from = "bob", to = "cho" }
      g:wait({ "ann", "bob" }, 10e9)
      local lost_at = g.sim:now() -- The leader, ann, counts the backoff from its own view change.
      g:wait({ "cho" }, 6e9)
      g.sim:heal()
      local since = backoff > 0 and lost_at or g.sim:now()
      if backoff > 0 then
        g:run "3s"
        assert.matches("cho was lost soon after", tostring(why.not_joined(g.ann)))
      end
      g:wait(names, 70e9)
      assert.is_near(backoff + 1, (g.sim:now() - since) / 1e9, 1.1)
    end
    g:form(names)
    for _, backoff in ipairs { 0, 10, 20, 40, 60, 60 } do flap(backoff) end
    g:run "61s"
    flap(0)
    flap(10)
    g:close()
  end)

  -- Returns a group in which cho is apart from ann and bob, and the warnings of ann.
  local function two_subgroups()
    local g, warnings = group.empty(), {}
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:form { "ann", "bob" }:join "cho":run("2s").sim:heal()
    g.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    return g, warnings
  end

  for _, name in ipairs { "ann", "bob" } do
    it(("warns once if a subgroup stays apart because it cannot hear %s"):format(name), function()
      local g, warnings = two_subgroups()
      g.sim:cut { from = name, to = "cho" }
      g:run "2min"
      assert.equal(1, #warnings)
      assert.matches("cannot merge with cho: the link between", warnings[1])
      assert.matches(name, warnings[1])
      g:close()
    end)
  end

  it("does not blame the network if the other subgroup has stopped", function()
    local g, warnings = two_subgroups()
    g.sim:cut { from = "ann", to = "cho" }
    assert(g.sim:run_until(function() return merge(g, "ann").checks > 0 end, "20s"))
    g.sim:kill "cho"
    g:run "2min"
    assert.same({}, warnings)
    g:close()
  end)

  it("warns of a full subgroup although it has warned of a different stack", function()
    local g = group.empty { stack = "vsync", with = { gms = { max_members = 1 } } }
    g.sim:partition({ "ann", "eve" }, { "bob" })
    g:form { "ann", "bob" }
    local warnings, eve = {}, foreign.new(g.sim, "eve", "chat")
    g.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    eve:unreliable(nil,
      { foreign.header("merge", { type = 0, view = { creator = eve.address, number = 1 } }) })
    g:run("10ms").sim:heal()
    g:run "20s"
    assert.equal(2, #warnings)
    assert.matches("it lacks the flush layer", warnings[1])
    assert.matches("would exceed gms.max_members", warnings[2])
    g:close()
  end)
end)
