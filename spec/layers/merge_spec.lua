-- The merge layer: how soon subgroups are found, which member leads, and when a merge must wait.

local foreign = require "fixtures.jgroups_member"
local membership = require "support.membership"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local function merge(group, name) return group.channels[name].stack.merge end

local function sort_by_address(group, names)
  table.sort(names, function(a, b) return group.channels[a].address < group.channels[b].address end)
end

-- Returns a group whose three members have each founded a view, and their names by address.
local function three_founders(seed)
  local group = membership.group { seed = seed, latency = "1ms" }
  local names = { "ann", "bob", "cho" }
  group.sim:partition({ "ann" }, { "bob" }, { "cho" })
  for _, name in ipairs(names) do group:join(name) end
  group:run("1500ms").sim:heal()
  sort_by_address(group, names)
  return group, names
end

describe("merge", function()
  it("reunites 8 members within max_interval and one second, with default settings", function()
    seeds.each(10, function(seed)
      local names = { "a", "b", "c", "d", "e", "f", "g", "h" }
      local left, right = { unpack(names, 1, 4) }, { unpack(names, 5) }
      local group = membership.group { seed = seed, latency = "1ms", stack = "lan" }
      group:form(names).sim:partition(left, right)
      group:run("2min"):agree(left):agree(right).sim:heal()
      group:wait(names, 11e9)
      group:close()
    end)
  end)

  it("unites groups that were founded at the same time within two seconds", function()
    seeds.each(20, function(seed)
      local group, names = three_founders(seed)
      group:wait(names, 2e9)
      assert.equal(0, merge(group, names[3]).merges_requested)
      group:close()
    end)
  end)

  it("announces the view id despite other traffic, and runs no check in one view", function()
    local group = membership.group { latency = "1ms" }:form { "ann", "bob" }
    group.sim:spawn(function()
      while group.channels.bob:send "x" do neap.sleep "500ms" end
    end)
    group:run "60s"
    assert.is_near(9, merge(group, "bob").infos_sent, 3)
    assert.equal(0, merge(group, "ann").checks)
    group:close()
  end)

  it("does not wait for a leader that cannot merge with any subgroup", function()
    seeds.each(10, function(seed)
      local group, names = three_founders(seed)
      -- The lowest address answers view requests, but gets no evidence that its links work.
      group.sim:drop { layer = "merge", type = "ack", to = names[1] }
      group:wait({ names[2], names[3] }, 2e9)
      local sent = merge(group, names[1]).infos_sent
      group:run("20s"):agree { names[1] }
      assert.is_true(merge(group, names[1]).infos_sent - sent <= 20)
      group:close()
    end)
  end)

  it("does not wait for a leader whose subgroup is full", function()
    seeds.each(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms",
        with = { gms = { max_members = 2 } } }
      local names = { "ann", "bob", "cho", "dee" }
      group.sim:partition({ "ann" }, { "bob" }, { "cho" }, { "dee" })
      for _, name in ipairs(names) do group:join(name) end
      group:run("1500ms").sim:heal()
      sort_by_address(group, names)
      merge(group, names[1]).priority = 1 -- The lowest address remains a coordinator.
      group:run "10s"
      for _, name in ipairs(names) do assert.equal(2, group:gms(name).members) end
      local attempts = group:gms(names[1]).merge_attempts
      assert.equal(attempts, group:run("20s"):gms(names[1]).merge_attempts)
      group:close()
    end)
  end)

  it("does not combine subgroups that reach the leader but not each other", function()
    local group, names = three_founders(1)
    group.sim:cut { from = names[2], to = names[3] }
    group:run "30s"
    assert.equal(2, #group.channels[names[1]]:view().members)
    assert.equal(2, group:gms(names[1]).views)
    group:close()
  end)

  it("does not trust old evidence that a link works", function()
    local group = membership.group { latency = "1ms" }:form { "ann", "bob", "cho", "dee" }
    group.sim:cut { from = "bob", to = "dee" }
    local views = #group:run("20s"):agree { "dee" }.history
    -- Only acks are lost, so that the leader still gets every member's view.
    group.sim:drop { layer = "merge", type = "ack", from = "cho", to = "dee" }
    group:run("6s").sim:heal()
    assert.equal(views, #group:run("20s").history)
    group:close()
  end)

  it("recovers a member that is left behind in a view with a crashed member", function()
    local group = membership.group { latency = "1ms" }:form { "ann", "bob", "cho" }
    group.sim:drop { layer = "gms", type = "view", to = "cho" }
    group:kill("bob"):wait({ "ann", "cho" }, 40e9)
    assert.is_true(group.channels.cho:view().merged)
    group:close()
  end)

  it("delays repeated merges by under two minutes by default, with a warning", function()
    local names, warnings = { "ann", "bob" }, {}
    local group = membership.group { latency = "1ms", stack = "lan" }:form(names)
    group.channels.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    local function split_and_merge(limit)
      group.sim:partition({ "ann" }, { "bob" })
      group:run("1min"):agree({ "ann" }).sim:heal()
      group:wait(names, limit)
    end
    for round = 1, 10 do split_and_merge(round <= 3 and 12e9 or 120e9) end
    assert.matches("merge with bob is delayed by %d+ s", warnings[#warnings])
    assert.is_true(#warnings < 10)
    group:run "90s"
    split_and_merge(12e9)
    group:close()
  end)

  it("doubles the wait after each merge that does not last, up to max_backoff", function()
    local names = { "ann", "bob", "cho" }
    local group = membership.group { latency = "1ms", with = { merge = { max_backoff = "1min" } } }
    local function flap(backoff)
      group.sim:cut { from = "bob", to = "cho" }
      group:wait({ "ann", "bob" }, 10e9)
      group:wait({ "cho" }, 6e9) -- Each side counts the backoff from its own view change.
      group.sim:heal()
      local since = group.sim:now()
      if backoff > 0 then
        group:run "3s"
        assert.matches("cho was lost soon after", tostring(why.not_joined(group.channels.ann)))
      end
      group:wait(names, 70e9)
      assert.is_near(backoff + 1, (group.sim:now() - since) / 1e9, 1.1)
    end
    group:form(names)
    for _, backoff in ipairs { 0, 10, 20, 40, 60, 60 } do flap(backoff) end
    group:run "61s"
    flap(0)
    flap(10)
    group:close()
  end)

  -- Returns a group in which cho is apart from ann and bob, and the warnings of ann.
  local function two_subgroups()
    local group, warnings = membership.group { latency = "1ms" }, {}
    group.sim:partition({ "ann", "bob" }, { "cho" })
    group:form { "ann", "bob" }:join "cho":run("2s").sim:heal()
    group.channels.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    return group, warnings
  end

  for _, name in ipairs { "ann", "bob" } do
    it(("warns once if a subgroup stays apart because it cannot hear %s"):format(name), function()
      local group, warnings = two_subgroups()
      group.sim:cut { from = name, to = "cho" }
      group:run "2min"
      assert.equal(1, #warnings)
      assert.matches("cannot merge with cho: the link between", warnings[1])
      assert.matches(name, warnings[1])
      group:close()
    end)
  end

  it("does not blame the network if the other subgroup has stopped", function()
    local group, warnings = two_subgroups()
    group.sim:cut { from = "ann", to = "cho" }
    assert(group.sim:run_until(function() return merge(group, "ann").checks > 0 end, "20s"))
    group.sim:kill "cho"
    group:run "2min"
    assert.same({}, warnings)
    group:close()
  end)

  it("warns of a full subgroup although it has warned of another protocol version", function()
    local group = membership.group { latency = "1ms", with = { gms = { max_members = 1 } } }
    group.sim:partition({ "ann", "eve" }, { "bob" })
    group:form { "ann", "bob" }
    local warnings, eve = {}, foreign.new(group.sim, "eve", "chat")
    group.channels.ann:on("warning", function(w) table.insert(warnings, w.text) end)
    eve.address = "6e656170-0300-0000-0000-000000000001"
    eve:unreliable(nil,
      { foreign.header("merge", { type = 0, view = { creator = eve.address, number = 1 } }) })
    group:run("10ms").sim:heal()
    group:run "20s"
    assert.equal(2, #warnings)
    assert.matches("protocol version 3", warnings[1])
    assert.matches("would exceed gms.max_members", warnings[2])
    group:close()
  end)
end)
