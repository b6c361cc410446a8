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
  local g = merging.group { "ann", "bob", "cho", "dee", "eve", seed = seed, with = with }
  merging.split(g, { "ann", "bob" }, { "cho", "dee", "eve" })
  return g
end

local function assert_explained(g, name, expected)
  assert.matches(expected, tostring(why.not_joined(g[name])), 1, true)
end

describe("gms merge", function()
  it("unites the sides in one view change and keeps their addresses #slow", seeded(function(seed)
    local g, addresses = split_group(seed, { merge = {} }), {}
    for _, name in ipairs(g.names) do addresses[name] = g[name].address end
    merging.send(g, g.names, "apart", 5)
    g:run "1min"
    local installed = #g.history
    g.sim:heal()
    g:wait(g.names, 2 * 10e9 + 5e9) -- Twice merge.max_interval plus merge_timeout.
    assert.equal(installed + 5, #g.history)
    for _, name in ipairs(g.names) do
      assert.equal(addresses[name], g[name].address)
      assert.is_true(g[name]:view().merged)
      assert.equal("cho dee eve | ann bob", merging.parts(g, name))
      assert.equal(0, g[name].stack.nakack.holds)
    end
    assert.same({ "cho", "dee", "eve" }, g.bob:view().reunited)
    assert.same({ "ann", "bob" }, g.eve:view().reunited)
    merging.finish(g)
  end))

  it("unites many single members in one view change #slow", function()
    local options, sides = {}, {}
    for i = 1, 16 do options[i], sides[i] = "m" .. i, { "m" .. i } end
    local g = merging.group(options)
    merging.split(g, unpack(sides))
    merging.heal(g)
    assert.equal(16, #g.m1:view().parts)
    merging.finish(g)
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

  it("repeats lost messages #slow", function()
    for _, kind in ipairs { "merge_req", "merge_rsp", "install_merge", "lineage" } do
      local g = split_group(1)
      local rule = g.sim:drop { layer = "gms", type = kind, times = 4 }
      merging.heal(g)
      assert.equal(4, g.sim:hits(rule))
      assert.equal(1, g:gms("bob").merge_attempts)
      merging.finish(g)
    end
  end)

  it("completes while all reliable streams are stuck and full #slow", seeded(function(seed)
    local g = split_group(seed)
    local rules = { g.sim:drop { layer = "nakack" }, g.sim:drop { layer = "unicast" } }
    for _, name in ipairs { "ann", "cho" } do
      while g[name]:send(("x"):rep(1000), { block = false }) do g:run "10us" end
    end
    merging.heal(g)
    for _, rule in ipairs(rules) do g.sim:clear(rule) end
    g:run "10s"
    assert.equal(#g.by_sender.ann.ann, #g.by_sender.bob.ann)
    merging.finish(g)
  end))

  it("leaves out a silent member and merges it later #slow", seeded(function(seed)
    local g = split_group(seed)
    local rule = g.sim:drop { layer = "gms", type = "merge_rsp", from = "eve" }
    local leader, stall = merging.stall(g)
    g.sim:clear(stall)
    g:run "1s"
    assert_explained(g, leader, "a merge is waiting for eve (")
    assert_explained(g, "bob", "a merge is waiting for " .. leader)
    g:wait(merging.others(g, "eve"), 5e9)
    g.sim:clear(rule)
    g:wait(g.names, 10e9)
    merging.finish(g)
  end))

  it("is refused by members that are busy with another merge #slow", seeded(function(seed)
    local g = split_group(seed)
    local leader, rule = merging.stall(g)
    g:kill(leader).sim:clear(rule)
    local survivors = merging.others(g, leader)
    local busy = leader == "ann" and "dee" or "bob"
    g:run "9s"
    assert.equal(1, g:gms(busy).merge_attempts)
    for _, name in ipairs(survivors) do assert.equal(0, g:gms(name).merges) end
    g:wait(survivors, 5e9)
    merging.finish(g, survivors)
  end))

  it("limits the multicasts until it has ended or is cancelled #slow", function()
    for _, action in ipairs { "complete", "cancel" } do
      local g = split_group(1)
      local leader, rule = merging.stall(g)
      local function send() return g.bob:send(("x"):rep(8000), { block = false }) end
      local count = 0
      for _ = 1, 20 do
        count = count + (send() and 1 or 0)
        g:run "10ms"
      end
      assert.near(8, count, 1)
      assert.matches("limited during a merge, which waits for", tostring(why.blocked(g.bob)))
      if action == "cancel" then g:kill(leader) end
      g.sim:clear(rule)
      g:run_until(send, "100ms", 110)
      g:close()
    end
  end)

  for _, ending in ipairs { "one succeeds", "a long partition" } do
    it("relaxes that limit while merges fail, and restores it after " .. ending .. " #slow",
      function()
        local g, sent = split_group(1), 0
        local function sent_in(time)
          sent = 0
          g:run(time)
          return sent
        end
        local _, rule = merging.stall(g)
        g.sim:spawn(function()
          while g.bob:send(("x"):rep(8000)) do
            sent = sent + 1
            neap.sleep "20ms"
          end
        end)
        g:run "80s"
        assert.near(1000, sent_in "20s", 10)
        if ending == "one succeeds" then
          g.sim:clear(rule)
          g:wait(g.names, 30e9)
          g.sim:drop { layer = "gms", type = "merge_rsp" }
        end
        merging.split(g, { "ann", "bob" }, { "cho", "dee", "eve" })
        if ending == "a long partition" then g:run "80s" end
        g.sim:heal()
        merging.await(g, function() return g.bob.stack.nakack.holds > 0 end)
        assert.near(8, sent_in "2s", 1)
        g:close()
      end)
  end

  it("delays a join until it has ended #slow", seeded(function(seed)
    local g = split_group(seed)
    local _, rule = merging.stall(g)
    g:join("fay"):run "500ms"
    assert.equal(1, g:gms("cho").pending_joins)
    g.sim:clear(rule)
    g:wait({ "fay", unpack(g.names) }, 500e6)
    assert.equal(0, g:gms("cho").merges_cancelled)
    assert.is_false(g.fay:view().merged)
    -- The joiner has inherited the lineage, or it would refuse the next coordinator's view.
    g:leave("cho"):wait({ "fay", "ann", "bob", "dee", "eve" }, 500e6)
    g:close()
  end))

  it("does not delay a leave or the exclusion of a crashed member #slow", seeded(function(seed)
    for _, action in ipairs { "leave", "kill" } do
      local g = split_group(seed)
      local _, rule = merging.stall(g)
      if action == "kill" then g.sim:kill "eve" else g:leave "eve" end
      g:wait({ "cho", "dee" }, 200e6)
      g.sim:clear(rule)
      g:wait(merging.others(g, "eve"), 10e9)
      merging.finish(g, merging.others(g, "eve"))
    end
  end))

  it("includes a joiner whose join response was lost (JGRP-3033) #slow", seeded(function(seed)
    local g = split_group(seed)
    local rule = g.sim:drop { layer = "gms", type = "join_rsp" }
    g.sim:heal()
    g:join("fay"):run "4s"
    g.sim:clear(rule)
    g:wait({ "fay", unpack(g.names) }, 20e9)
    g:close()
  end))

  it("respects max_members, and each coordinator says so once #slow", seeded(function(seed)
    local g = split_group(seed)
    local leader, rule = merging.stall(g)
    for _, name in ipairs(g.names) do g:gms(name).max_members = 4 end
    local warnings = #g.warnings
    g.sim:clear(rule)
    g:run("20s"):agree({ "ann", "bob" }):agree { "cho", "dee", "eve" }
    assert.equal(warnings + 2, #g.warnings)
    assert_explained(g, leader, "would exceed gms.max_members")
    g:leave("eve"):wait(merging.others(g, "eve"), 10e9)
    g:close()
  end))

  it("is followed by a view in the order of the membership policy", seeded(function(seed)
    local g = split_group(seed)
    for _, name in ipairs(g.names) do
      g[name]:on("membership", function(change)
        table.sort(change.members)
        return change.members
      end)
    end
    merging.heal(g)
    g:run "100ms"
    assert.same(g.names, g.eve:view().members)
    merging.finish(g)
  end))
end)

describe("gms merge view", function()
  it("is fetched from another member if the leader's copy is lost", seeded(function(seed)
    local g = split_group(seed)
    g.sim:drop { layer = "gms", type = "install_merge", to = "dee" }
    merging.heal(g)
    assert.equal(1, g:gms("dee").merge_attempts)
    merging.finish(g)
  end))

  it("cannot be skipped by fetching a later view", seeded(function(seed)
    -- The sides have never met, so only the lineage shows that their members are not joiners.
    local g = merging.group { seed = seed }
    g.sim:partition({ "ann", "bob", "cho" }, { "dee" })
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do merging.join(g, name) end
    merging.send(g, g.names, "apart", 5)
    local rules = {}
    for i, kind in ipairs { "install_merge", "lineage_req" } do
      rules[i] = g.sim:drop { layer = "gms", type = kind, to = "bob" }
    end
    g:gms("bob").merge_timeout = "100ms"
    g.sim:heal()
    merging.await(g, function() return g.ann:view().merged end)
    local view = g:view "bob"
    g:leave("cho"):run "2500ms"
    assert.same({ "ann", "bob", "dee" }, g.ann:view().members)
    assert.equal(view, g:view "bob")
    assert.is_true(g:gms("bob").views_refused >= 2) -- The merge view and its successor.
    assert_explained(g, "ann", "has not been confirmed by bob")
    for _, rule in ipairs(rules) do g.sim:clear(rule) end
    g:wait({ "ann", "bob", "dee" }, 30e9)
    merging.finish(g, { "ann", "bob", "dee" })
  end))

  it("is undone for members that are heard but never confirm it", seeded(function(seed)
    local g = merging.group { seed = seed }
    g.sim:partition({ "ann" }, { "bob" })
    for _, name in ipairs { "ann", "bob" } do merging.join(g, name) end
    local leader, rule = merging.stall(g)
    g.sim:drop { layer = "gms", from = leader }
    g.sim:clear(rule)
    merging.await(g, function() return g[leader]:view().merged end)
    g:wait({ leader }, 11e9)
    g:close()
  end))

  it("is undone for an unconfirmed member even if no link counts as bad", seeded(function(seed)
    local g = merging.group { seed = seed, with = { fd_all = { timeout = "1h" } } }
    g.sim:partition({ "ann" }, { "bob" })
    for _, name in ipairs { "ann", "bob" } do merging.join(g, name) end
    local leader, rule = merging.stall(g)
    g.sim:drop { layer = "gms", from = leader }
    g.sim:clear(rule)
    merging.await(g, function() return g[leader]:view().merged end)
    g:wait({ leader }, 11e9)
    assert.matches("member of a competing view", tostring(g:gms(leader):decisions()))
    g:close()
  end))

  it("separates members whose views list each other if one missed a merge", function()
    local g = merging.group { "ann", "bob", "cho" }
    g.sim:drop { layer = "gms", type = "excluded" }
    for _, name in ipairs { "ann", "cho" } do g.sim:inject_view(name, { "ann", "cho" }) end
    g.sim:drop { layer = "gms", type = "lineage_req" }
    g.sim:drop { layer = "gms", type = "view" }
    g:gms("bob").merge_timeout = "100ms"
    local rule = g.sim:drop { layer = "gms", type = "install_merge", to = "bob" }
    merging.await(g, function() return g:gms("bob").merges_cancelled > 0 end)
    assert.equal(3, #g.ann:view().members)
    assert.equal(3, #g.bob:view().members)
    g.sim:clear(rule)
    g:wait(g.names, 9e9)
    assert.equal("ann cho | bob", merging.parts(g, "bob"))
    g:close()
  end)
end)

describe("gms merge ranks first", function()
  it("the part with the highest priority", seeded(function(seed)
    local g = split_group(seed)
    g.bob.stack.gms.merge_priority = 1
    merging.heal(g)
    assert.equal("ann bob | cho dee eve", merging.parts(g, "eve"))
    g:close()
  end))

  it("the last member of an old group, even if it joined after the newcomers", seeded(function(seed)
    local g = merging.group { seed = seed }
    g.sim:partition({ "ann", "dee" }, { "bob", "cho" })
    for _, name in ipairs { "ann", "bob", "cho", "dee" } do merging.join(g, name) end
    g:leave("ann"):wait({ "dee" }, 1e9)
    table.remove(g.names, 1)
    merging.heal(g)
    assert.equal("dee | bob cho", merging.parts(g, "bob"))
    -- The merged members now share one origin, so size decides the next time.
    merging.split(g, { "dee" }, { "bob", "cho" })
    merging.heal(g)
    assert.equal("bob cho | dee", merging.parts(g, "bob"))
    g:close()
  end))

  it("the lower address among equal halves", seeded(function(seed)
    local g = merging.group { "ann", "bob", seed = seed }
    merging.split(g, { "ann" }, { "bob" })
    merging.heal(g)
    local parts = g.ann:view().parts
    assert.is_true(parts[1].addresses[1] < parts[2].addresses[1])
    g:close()
  end))
end)

describe("gms merge of injected views #slow", function()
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
      local g = merging.group { "a", "b", "c", "d", seed = seed }
      local reunited = {} -- The parts may merge in several steps.
      for _, name in ipairs(g.names) do
        g[name]:on("view", function(view)
          for _, other in ipairs(view.reunited) do reunited[name .. other] = true end
        end)
      end
      merging.send(g, g.names, "before", 5)
      g.sim:drop { layer = "gms", type = "excluded" } -- Keeps the views overlapping.
      for holders, members in case[2]:gmatch "(%a+):(%a+)" do
        for name in holders:gmatch "." do assert(g.sim:inject_view(name, letters(members))) end
        g:run "1ms"
      end
      merging.send(g, g.names, "apart", 5)
      g:wait(g.names, 20e9)
      local expected = {}
      for part in case[3]:gmatch "%a+" do
        for name in part:gmatch "." do
          for other in case[3]:gmatch("[^|" .. part .. "]") do expected[name .. other] = true end
        end
      end
      assert.same(expected, reunited)
      merging.finish(g)
    end))
  end
end)
