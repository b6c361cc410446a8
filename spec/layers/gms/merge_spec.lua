-- The merge exchange: parts and their order, overlapping views, and faults during a merge.

local merging = require "support.merging"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local function seeded(f)
  return function() seeds.each(10, f) end
end

-- Returns a group that is split into {ann bob} and {cho dee eve}.
local function split_group(seed, with)
  local group = merging.group { "ann", "bob", "cho", "dee", "eve", seed = seed, with = with }
  merging.split(group, { "ann", "bob" }, { "cho", "dee", "eve" })
  return group
end

local function assert_explained(group, name, expected)
  assert.matches(expected, tostring(why.not_joined(group.channels[name])), 1, true)
end

describe("gms merge", function()
  it("unites the sides in one view change and keeps their addresses", seeded(function(seed)
    local group, addresses = split_group(seed, { merge = {} }), {}
    for _, name in ipairs(group.names) do addresses[name] = group.channels[name].address end
    merging.send(group, group.names, "apart", 5)
    group:run "1min"
    local installed = #group.history
    group.sim:heal()
    group:wait(group.names, 2 * 10e9 + 5e9) -- Twice merge.max_interval plus merge_timeout.
    assert.equal(installed + 5, #group.history)
    for _, name in ipairs(group.names) do
      assert.equal(addresses[name], group.channels[name].address)
      assert.is_true(group.channels[name]:view().merged)
      assert.equal("cho dee eve | ann bob", merging.parts(group, name))
      assert.equal(0, group.channels[name].stack.nakack.holds)
    end
    assert.same({ "cho", "dee", "eve" }, group.channels.bob:view().reunited)
    assert.same({ "ann", "bob" }, group.channels.eve:view().reunited)
    merging.finish(group)
  end))

  it("unites many single members in one view change", function()
    local options, sides = {}, {}
    for i = 1, 16 do options[i], sides[i] = "m" .. i, { "m" .. i } end
    local group = merging.group(options)
    merging.split(group, unpack(sides))
    merging.heal(group)
    assert.equal(16, #group.channels.m1:view().parts)
    merging.finish(group)
  end)

  it("does not start again if a check ends in the turn that completes the merge", function()
    for _, direct in ipairs { true, false } do
      local sim, channels = neap.sim { seed = 1, latency = "1ms", direct = direct }, {}
      for index, name in ipairs { "ann", "bob" } do
        channels[index] = sim:join("g", { stack = "lan", name = name })
        sim:run "2s"
      end
      sim:partition({ "ann" }, { "bob" })
      sim:run "2min"
      -- With the round trip, the response takes merge.min_interval, the time between checks.
      sim:delay { layer = "gms", type = "merge_rsp", by = "998ms" }
      sim:heal()
      sim:run "30s"
      assert.equal(2, channels[1].stack.merge.merges_requested
        + channels[2].stack.merge.merges_requested)
      assert.equal(1, channels[1].stack.gms.merge_attempts)
      assert.equal(2, #channels[1]:view().members)
      sim:close()
    end
  end)

  it("does not skip the multicasts of a member that leaves its part just after a merge", function()
    local sim, channels, received = neap.sim { seed = 1, latency = "1ms" }, {}, {}
    for _, name in ipairs { "ann", "bob", "cho" } do
      channels[name] = sim:join("g", { stack = "lan", name = name, on = { message = function(msg)
        if name == "ann" then received[#received + 1] = msg.body end
      end } })
      sim:run "2s"
    end
    sim:partition({ "ann", "bob" }, { "cho" })
    sim:run "2min"
    local rule = sim:drop { from = "bob", to = "ann", layer = "nakack", body = "lost" }
    channels.bob:send "lost"
    sim:heal()
    assert(sim:run_until(function()
      return channels.bob:view().merged and channels.ann:view().merged
    end, "1min"))
    sim:drop { layer = "gms" }
    sim:inject_view("bob", { "bob" })
    sim:run "1s"
    assert.is_true(sim:hits(rule) > 0 and channels.ann.stack.nakack.purge_notices_received > 0)
    channels.bob:send "later"
    sim:run "1s"
    assert.equal(3, #channels.ann:view().members)
    assert.same({}, received)
    sim:close()
  end)

  it("repeats lost messages", function()
    for _, kind in ipairs { "merge_req", "merge_rsp", "install_merge", "lineage" } do
      local group = split_group(1)
      local rule = group.sim:drop { layer = "gms", type = kind, times = 4 }
      merging.heal(group)
      assert.equal(4, group.sim:hits(rule))
      assert.equal(1, group:gms("bob").merge_attempts)
      merging.finish(group)
    end
  end)

  it("completes while all reliable streams are stuck and full", seeded(function(seed)
    local group = split_group(seed)
    local rules = { group.sim:drop { layer = "nakack" }, group.sim:drop { layer = "unicast" } }
    for _, name in ipairs { "ann", "cho" } do
      while group.channels[name]:send(("x"):rep(1000), { block = false }) do group:run "10us" end
    end
    merging.heal(group)
    for _, rule in ipairs(rules) do group.sim:clear(rule) end
    group:run "10s"
    assert.equal(#group.received.ann.ann, #group.received.bob.ann)
    merging.finish(group)
  end))

  it("leaves out a silent member and merges it later", seeded(function(seed)
    local group = split_group(seed)
    local rule = group.sim:drop { layer = "gms", type = "merge_rsp", from = "eve" }
    local leader, stall = merging.stall(group)
    group.sim:clear(stall)
    group:run "1s"
    assert_explained(group, leader, "a merge is waiting for eve (")
    assert_explained(group, "bob", "a merge is waiting for " .. leader)
    group:wait(merging.others(group, "eve"), 5e9)
    group.sim:clear(rule)
    group:wait(group.names, 10e9)
    merging.finish(group)
  end))

  it("is refused by members that are busy with another merge", seeded(function(seed)
    local group = split_group(seed)
    local leader, rule = merging.stall(group)
    group:kill(leader).sim:clear(rule)
    local survivors = merging.others(group, leader)
    local busy = leader == "ann" and "dee" or "bob"
    group:run "9s"
    assert.equal(1, group:gms(busy).merge_attempts)
    for _, name in ipairs(survivors) do assert.equal(0, group:gms(name).merges) end
    group:wait(survivors, 5e9)
    merging.finish(group, survivors)
  end))

  it("delays a join until it has ended", seeded(function(seed)
    local group = split_group(seed)
    local _, rule = merging.stall(group)
    group:join("fay"):run "500ms"
    assert.equal(1, group:gms("cho").pending_joins)
    group.sim:clear(rule)
    group:wait({ "fay", unpack(group.names) }, 500e6)
    assert.equal(0, group:gms("cho").merges_cancelled)
    assert.is_false(group.channels.fay:view().merged)
    -- The joiner has inherited the lineage, or it would refuse the next coordinator's view.
    group:leave("cho"):wait({ "fay", "ann", "bob", "dee", "eve" }, 500e6)
    group:close()
  end))

  it("does not delay a leave or the exclusion of a crashed member", seeded(function(seed)
    for _, action in ipairs { "leave", "kill" } do
      local group = split_group(seed)
      local _, rule = merging.stall(group)
      if action == "kill" then group.sim:kill "eve" else group:leave "eve" end
      group:wait({ "cho", "dee" }, 200e6)
      group.sim:clear(rule)
      group:wait(merging.others(group, "eve"), 10e9)
      merging.finish(group, merging.others(group, "eve"))
    end
  end))

  it("includes a joiner whose join response was lost (JGRP-3033)", seeded(function(seed)
    local group = split_group(seed)
    local rule = group.sim:drop { layer = "gms", type = "join_rsp" }
    group.sim:heal()
    group:join("fay"):run "4s"
    group.sim:clear(rule)
    group:wait({ "fay", unpack(group.names) }, 20e9)
    group:close()
  end))

  it("respects max_members, and each coordinator says so once", seeded(function(seed)
    local group = split_group(seed)
    local leader, rule = merging.stall(group)
    for _, name in ipairs(group.names) do group:gms(name).max_members = 4 end
    local warnings = group.warnings
    group.sim:clear(rule)
    group:run("20s"):agree({ "ann", "bob" }):agree { "cho", "dee", "eve" }
    assert.equal(warnings + 2, group.warnings)
    assert_explained(group, leader, "would exceed gms.max_members")
    group:leave("eve"):wait(merging.others(group, "eve"), 10e9)
    group:close()
  end))

  it("is followed by a view in the order of the membership policy", seeded(function(seed)
    local group = split_group(seed)
    for _, name in ipairs(group.names) do
      group.channels[name]:on("membership", function(change)
        table.sort(change.members)
        return change.members
      end)
    end
    merging.heal(group)
    group:run "100ms"
    assert.same(group.names, group.channels.eve:view().members)
    merging.finish(group)
  end))
end)

describe("gms merge view", function()
  it("is fetched from another member if the leader's copy is lost", seeded(function(seed)
    local group = split_group(seed)
    group.sim:drop { layer = "gms", type = "install_merge", to = "dee" }
    merging.heal(group)
    assert.equal(1, group:gms("dee").merge_attempts)
    merging.finish(group)
  end))

  it("cannot be skipped by fetching a later view", seeded(function(seed)
    -- The sides have never met, so only the lineage shows that their members are not joiners.
    local group = merging.group { seed = seed }
    group.sim:partition({ "ann", "bob", "cho" }, { "dee" })
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do merging.join(group, name) end
    merging.send(group, group.names, "apart", 5)
    local rules = {}
    for i, kind in ipairs { "install_merge", "lineage_req" } do
      rules[i] = group.sim:drop { layer = "gms", type = kind, to = "bob" }
    end
    group:gms("bob").merge_timeout = "100ms"
    group.sim:heal()
    merging.await(group, function() return group.channels.ann:view().merged end)
    local view = group:view "bob"
    group:leave("cho"):run "2500ms"
    assert.same({ "ann", "bob", "dee" }, group.channels.ann:view().members)
    assert.equal(view, group:view "bob")
    assert.is_true(group:gms("bob").views_refused >= 2) -- The merge view and its successor.
    assert_explained(group, "ann", "has not been confirmed by bob")
    for _, rule in ipairs(rules) do group.sim:clear(rule) end
    group:wait({ "ann", "bob", "dee" }, 30e9)
    merging.finish(group, { "ann", "bob", "dee" })
  end))

  it("is undone for members that are heard but never confirm it", seeded(function(seed)
    local group = merging.group { seed = seed }
    group.sim:partition({ "ann" }, { "bob" })
    for _, name in ipairs { "ann", "bob" } do merging.join(group, name) end
    local leader, rule = merging.stall(group)
    group.sim:drop { layer = "gms", from = leader }
    group.sim:clear(rule)
    merging.await(group, function() return group.channels[leader]:view().merged end)
    group:wait({ leader }, 11e9)
    group:close()
  end))

  it("is undone for an unconfirmed member even if no link counts as bad", seeded(function(seed)
    local group = merging.group { seed = seed, with = { fd_all = { timeout = "1h" } } }
    group.sim:partition({ "ann" }, { "bob" })
    for _, name in ipairs { "ann", "bob" } do merging.join(group, name) end
    local leader, rule = merging.stall(group)
    group.sim:drop { layer = "gms", from = leader }
    group.sim:clear(rule)
    merging.await(group, function() return group.channels[leader]:view().merged end)
    group:wait({ leader }, 11e9)
    assert.matches("member of a competing view", tostring(group:gms(leader):decisions()))
    group:close()
  end))

  it("separates members whose views list each other if one missed a merge", function()
    local group = merging.group { "ann", "bob", "cho" }
    group.sim:drop { layer = "gms", type = "excluded" }
    for _, name in ipairs { "ann", "cho" } do group.sim:inject_view(name, { "ann", "cho" }) end
    group.sim:drop { layer = "gms", type = "lineage_req" }
    group.sim:drop { layer = "gms", type = "view" }
    group:gms("bob").merge_timeout = "100ms"
    local rule = group.sim:drop { layer = "gms", type = "install_merge", to = "bob" }
    merging.await(group, function() return group:gms("bob").merges_cancelled > 0 end)
    assert.equal(3, #group.channels.ann:view().members)
    assert.equal(3, #group.channels.bob:view().members)
    group.sim:clear(rule)
    group:wait(group.names, 9e9)
    assert.equal("ann cho | bob", merging.parts(group, "bob"))
    group:close()
  end)
end)

describe("gms merge ranks first", function()
  it("the part with the highest priority", seeded(function(seed)
    local group = split_group(seed)
    group.channels.bob.stack.merge.priority = 1
    merging.heal(group)
    assert.equal("ann bob | cho dee eve", merging.parts(group, "eve"))
    group:close()
  end))

  it("the last member of an old group, even if it joined after the newcomers", seeded(function(seed)
    local group = merging.group { seed = seed }
    group.sim:partition({ "ann", "dee" }, { "bob", "cho" })
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do merging.join(group, name) end
    group:leave("ann"):wait({ "dee" }, 1e9)
    table.remove(group.names, 1)
    merging.heal(group)
    assert.equal("dee | bob cho", merging.parts(group, "bob"))
    -- The merged members now share one origin, so size decides the next time.
    merging.split(group, { "dee" }, { "bob", "cho" })
    merging.heal(group)
    assert.equal("bob cho | dee", merging.parts(group, "bob"))
    group:close()
  end))

  it("the lower address among equal halves", seeded(function(seed)
    local group = merging.group { "ann", "bob", seed = seed }
    merging.split(group, { "ann" }, { "bob" })
    merging.heal(group)
    local parts = group.channels.ann:view().parts
    assert.is_true(parts[1].addresses[1] < parts[2].addresses[1])
    group:close()
  end))
end)

describe("gms merge of injected views", function()
  -- Each case lists the views to inject as "holders:members", and the expected parts.
  local CASES = {
    { "reunites an isolated coordinator", "a:a", "a|bcd" },
    { "reunites a coordinator that alone kept the old view", "bcd:bcd", "a|bcd" },
    { "reunites members that each dropped another one", "a:ab b:bc c:cd d:da", "a|b|c|d" },
    { "reunites members that follow a coordinator that dropped them", "ab:ab", "ab|cd" },
    { "handles several views of one creator", "abc:abc ab:ab a:a", "a|b|c|d" },
    { "handles views in which no holder is first", "ab:cab cd:acd", "ab|cd" },
    { "keeps members together whose views differ only in number", "abc:abcd", "abcd" },
  }
  local function letters(text)
    local list = {}
    for letter in text:gmatch "." do list[#list + 1] = letter end
    return list
  end

  for _, case in ipairs(CASES) do
    it(case[1], seeded(function(seed)
      local group = merging.group { "a", "b", "c", "d", seed = seed }
      local reunited = {} -- The parts may merge in several steps.
      for _, name in ipairs(group.names) do
        group.channels[name]:on("view", function(view)
          for _, other in ipairs(view.reunited) do reunited[name .. other] = true end
        end)
      end
      merging.send(group, group.names, "before", 5)
      group.sim:drop { layer = "gms", type = "excluded" } -- Keeps the views overlapping.
      for holders, members in case[2]:gmatch "(%a+):(%a+)" do
        for name in holders:gmatch "." do assert(group.sim:inject_view(name, letters(members))) end
        group:run "1ms"
      end
      merging.send(group, group.names, "apart", 5)
      group:wait(group.names, 20e9)
      local expected = {}
      for part in case[3]:gmatch "%a+" do
        for name in part:gmatch "." do
          for other in case[3]:gmatch("[^|" .. part .. "]") do expected[name .. other] = true end
        end
      end
      assert.same(expected, reunited)
      merging.finish(group)
    end))
  end
end)
