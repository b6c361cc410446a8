-- Joining: founding a group, concurrent joins, lost messages and name resolution.

local membership = require "support.membership"
local neap = require "neap"
local seeds = require "support.seeds"

local function names(count)
  local list = {}
  for i = 1, count do list[i] = ("m%02d"):format(i) end
  return list
end

describe("gms join", function()
  it("founds a group with view 0 when discovery finds no members", function()
    local group = membership.group()
    group:join "ann":run "900ms"
    assert.equal("no view", group:view "ann")
    group:run "200ms"
    assert.equal("ann|0 {ann}", group:view "ann")
    assert.is_true(group:gms("ann").is_coordinator)
    group:close()
  end)

  it("admits a joiner promptly and installs the view at all members", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group:agree { "ann", "bob" }
    assert.equal("ann|1 {ann bob}", group:view "bob")
    local since = group.sim:now()
    group:join "cho"
    assert.is_true(group:wait({ "ann", "bob", "cho" }, 1e9) < 50e6)
    assert.equal("ann|2 {ann bob cho}", group:view "cho")
    assert.is_true(group.sim:now() - since < 50e6)
    group:close()
  end)

  it("batches concurrent join requests", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann" }
    local all = names(10)
    for _, name in ipairs(all) do group:join(name) end
    all[#all + 1] = "ann"
    group:wait(all, 3e9)
    assert.equal(10, group:gms("ann").joins)
    assert.is_true(group:gms("ann").views <= 3, "ten joins should need at most two views")
    group:close()
  end)

  it("combines pending joins and leaves in one view", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee" }
    local before = group:gms("ann").views
    -- Stall the next view change by dropping its acks, so that later requests accumulate.
    local rule = group.sim:drop { to = "ann", layer = "gms", type = "view_ack" }
    group:join "eve":run "300ms"
    assert.equal(before + 1, group:gms("ann").views)
    group:leave "bob":leave "cho":join "fay":run "300ms"
    assert.equal(before + 1, group:gms("ann").views)
    group.sim:clear(rule)
    group:run "3s"
    assert.equal(before + 2, group:gms("ann").views)
    group:agree { "ann", "dee", "eve", "fay" }
    group:close()
  end)

  it("recovers from lost join requests and responses", function()
    for _, kind in ipairs { "join_req", "join_rsp" } do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", "bob" }
      local rule = group.sim:drop { layer = "gms", type = kind, times = 3 }
      group:join "cho"
      group:wait({ "ann", "bob", "cho" }, 5e9)
      assert.equal(3, group.sim:hits(rule))
      group:close()
    end
  end)

  it("accepts a join response that arrives after join_timeout (JGRP-621)", function()
    for _, late in ipairs { "900ms", "1100ms", "1500ms", "2500ms" } do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", "bob" }
      group.sim:delay { layer = "gms", type = "join_rsp", to = "cho", by = late, times = 1 }
      group:join "cho"
      group:wait({ "ann", "bob", "cho" }, 6e9)
      group:run "5s":agree { "ann", "bob", "cho" }
      group:close()
    end
  end)

  it("is refused with a reason when the group is full", function()
    local group = membership.group { latency = "1ms", with = { gms = { max_members = 2 } } }
    group:form { "ann", "bob" }
    local joined, code, detail
    group.sim:spawn(function()
      joined, code, detail = neap.join("chat",
        { stack = membership.stack, name = "cho", with = group.with })
    end)
    group:run "1s"
    assert.is_nil(joined)
    assert.equal("refused", code)
    assert.equal("the group is full", detail)
    group:agree { "ann", "bob" }
    group:gms("ann").max_members = 3
    group:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    group:close()
  end)

  it("is not refused when a queued joiner repeats its request for the last place", function()
    local group = membership.group {
      latency = "1ms", with = { gms = { max_members = 3, join_timeout = "300ms" } },
    }
    group.sim:drop { layer = "gms", type = "view_ack" } -- Delays the next view change by 2 s.
    group:form { "ann", "bob" }
    group:join "cho":wait({ "ann", "bob", "cho" }, 3e9)
    assert.is_true(group:gms("cho").join_retries > 0)
    group:close()
  end)

  it("founds a group after max_join_attempts and joins the existing group later", function()
    local group = membership.group { latency = "1ms", with = { gms = { max_join_attempts = 3 } } }
    group:form { "ann", "bob" }
    local rule = group.sim:drop { layer = "gms", type = "join_req" }
    group:join "cho":run "2800ms"
    assert.equal("no view", group:view "cho")
    group:run "600ms"
    assert.equal("cho|0 {cho}", group:view "cho")
    group.sim:clear(rule)
    group:wait({ "ann", "bob", "cho" }, 15e9)
    group:close()
  end)

  it("queues 1024 unreliable messages behind a deferred view and drops the rest", function()
    local group, received = membership.group { latency = "1ms" }, 0
    group:form { "ann" }
    group:join("bob", { message = function() received = received + 1 end })
    group:wait({ "ann", "bob" }, 1e9)
    group.sim:drop { layer = "ping", from = "cho", to = "bob" }
    group:join "cho"
    repeat group:run "1ms" until group:view("ann"):find "cho"
    group:run "5ms"
    group.sim:spawn(function()
      for i = 1, 1500 do
        group.channels.ann:send(("%d"):format(i), { reliable = false })
        if i % 50 == 0 then neap.sleep "1ms" end
      end
    end)
    group:run "100ms"
    assert.equal(0, received)
    group:run "200ms"
    assert.equal(476, group:gms("bob").dropped_early)
    assert.equal(1024, received)
    group:close()
  end)

  it("does not found a group while existing members are replacing their coordinator", function()
    local group = membership.group { latency = "1ms", with = { fd_all = { timeout = "20s" } } }
    group:form { "ann", "bob" }
    group:kill "ann":run "100ms":join "cho":run "15s"
    -- cho has not founded a group, although it has run discovery more than max_join_attempts times.
    assert.equal("no view", group:view "cho")
    group:wait({ "bob", "cho" }, 15e9)
    group:close()
  end)

  it("resolves member names before delivering the view", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", loss = 0.2 }
      group:form { "ann", "bob", "cho", "dee" }
      group:wait({ "ann", "bob", "cho", "dee" }, 30e9)
      local unnamed = 0
      for _, name in ipairs { "ann", "bob", "cho", "dee" } do
        unnamed = unnamed + group:gms(name).name_timeouts
      end
      assert.is_true(unnamed <= 1, "names missing in a view: " .. unnamed)
      group:close()
    end)
  end)

  it("resolves physical addresses before delivering the view", function()
    local missing, checked = 0, 0
    seeds.all(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "5ms", loss = 0.2 }
      local function on_view(name, view)
        local addresses = group.channels[name].stack.udp:list_addresses()
        for _, member in ipairs(view.members) do
          if member ~= name then
            checked = checked + 1
            local entry = addresses:get(member)
            if not (entry and entry.physical_address:find "^10%.") then missing = missing + 1 end
          end
        end
      end
      for _, name in ipairs { "ann", "bob", "cho", "dee" } do
        group:join(name)
        group.channels[name]:on("view", function(view) on_view(name, view) end)
        repeat group:run "10ms" until group.channels[name]:view()
      end
      group:run "1s"
      group:close()
    end)
    assert(checked > 200 and missing <= 1, ("%d of %d addresses missing"):format(missing, checked))
  end)

  it("sends the joiner all member names, including those of crashed members", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group:kill "bob"
    group.sim:drop { layer = "ping", from = "cho", to = "dee" }
    group:join "dee":wait({ "ann", "cho", "dee" }, 10e9)
    assert.equal(0, group:gms("dee").name_timeouts)
    assert.equal("ann bob cho dee", group:gms("dee"):history()[1].names)
    group:close()
  end)

  it("defers a view and the messages after it for at most name_timeout", function()
    -- Even seeds enable the optimization that lets messages bypass layers. Two seeds therefore test
    -- with and without it.
    membership.each_seed(2, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      local received = {}
      group:form { "ann" }
      group:join("bob", { message = function(msg)
        received[#received + 1] = ("%s in %s"):format(msg.body, group:view "bob")
      end }):wait({ "ann", "bob" }, 1e9)
      group.sim:drop { layer = "ping", from = "cho", to = "bob" } -- bob cannot resolve cho's name.
      group:join "cho"
      repeat group:run "1ms" until group:view "ann" == "ann|2 {ann bob cho}"
      local since = group.sim:now()
      group.sim:spawn(function()
        group.channels.ann:send "early"
        neap.sleep "20ms"
        group.channels.ann:send "later"
      end)
      repeat group:run "1ms" until group:view("bob"):find "ann|2"
      assert.is_near(200e6, group.sim:now() - since, 5e6)
      group:run "10ms"
      assert.equal(2, #received)
      assert.truthy(received[1]:find("early in ann|2", 1, true))
      assert.truthy(received[2]:find("later in ann|2", 1, true))
      assert.equal(1, group:gms("bob").name_timeouts)
      -- bob still lacks cho's name, but does not wait for it again before passing up the next view.
      group:leave("ann"):run "5ms"
      assert.truthy(group:view("bob"):find "^bob|3")
      group:close()
    end)
  end)
end)

describe("gms concurrent startup", function()
  for _, count in ipairs { 2, 3, 5, 8 } do
    it(("forms a single group of %d members"):format(count), function()
      membership.each_seed(25, function(seed)
        local loss = seed % 5 == 0 and 0.1 or 0
        local group = membership.group { seed = seed, latency = "1ms", jitter = "2ms", loss = loss }
        for _, name in ipairs(names(count)) do group:join(name):run(seed % 3 .. "ms") end
        group:wait(names(count), 20e9)
        group:close()
      end)
    end)
  end
end)

describe("gms members that miss each other at startup", function()
  it("merge within three seconds of founding their groups", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
      local rule = group.sim:drop { layer = "ping" }
      for _, name in ipairs(names(4)) do group:join(name) end
      repeat group:run "10ms" until group.channels.m04:view()
      group.sim:clear(rule)
      group:wait(names(4), 3e9)
      assert.equal(4, #group.channels.m01:view().parts)
      group:close()
    end)
  end)
end)

describe("gms choice of coordinator", function()
  it("prefers the coordinator with the largest view", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group.sim:partition({ "ann" }, { "bob", "cho" })
      group:join "ann":form { "bob", "cho" }:run "900ms"
      group.sim:heal()
      group:join "dee":run "100ms"
      assert.same({ "bob", "cho", "dee" }, group.channels.dee:view().members)
      group:close()
    end)
  end)

  it("tries another coordinator when the first does not respond", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group.sim:partition({ "ann" }, { "bob" })
      group:join "ann":join "bob":run "1100ms"
      local small = group.channels.ann.address < group.channels.bob.address and "ann" or "bob"
      group.sim:partition({ "ann", "cho" }, { "bob" })
      group.sim:heal()
      group.sim:cut { from = "ann", to = "bob" }
      group.sim:cut { from = "bob", to = "ann" }
      group.sim:drop { layer = "gms", type = "join_req", to = small }
      group:join "cho":run "1300ms"
      assert.equal(2, #group.channels.cho:view().members)
      assert.not_equal(small, group.channels.cho:view().coordinator)
      group:close()
    end)
  end)

  it("declines a late join response after joining another group", function()
    local group = membership.group { latency = "1ms" }
    group.sim:partition({ "ann", "cho" }, { "bob" })
    group:join "ann":join "bob":run "1100ms"
    -- ann admits cho, but her join response is delayed until cho has joined bob's group instead.
    group.sim:delay { layer = "gms", type = "join_rsp", from = "ann", by = "2500ms", times = 10 }
    group:join "cho"
    repeat group:run "1ms" until group:view "ann":find "cho"
    group:run "100ms"
    group.sim:heal()
    group.sim:partition({ "ann" }, { "bob", "cho" })
    group.sim:drop { layer = "merge" } -- Keep the groups apart.
    repeat group:run "10ms" until group.channels.cho:view()
    assert.equal("bob", group.channels.cho:view().coordinator)
    group.sim:heal()
    group:run "1500ms"
    assert.is_true(group:gms("cho").dropped_non_member > 0)
    assert.same({ "ann" }, group.channels.ann:view().members)
    assert.equal(1, group:gms("ann").leaves)
    group:close()
  end)
end)
