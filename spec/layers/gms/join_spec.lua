-- Joining: founding a group, concurrent joins, lost messages and name resolution.

local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local function names(count)
  local list = {}
  for i = 1, count do list[i] = ("m%02d"):format(i) end
  return list
end

describe("gms join", function()
  it("founds a group with view 0 when discovery finds no members", function()
    local g = group.empty()
    g:join "ann":run "900ms"
    assert.equal("no view", g:view "ann")
    g:run "200ms"
    assert.equal("ann|0 {ann}", g:view "ann")
    assert.is_true(g:gms("ann").is_coordinator)
    g:close()
  end)

  it("admits a joiner promptly and installs the view at all members", function()
    local g = group.empty():form { "ann", "bob" }
    g:agree { "ann", "bob" }
    assert.equal("ann|1 {ann bob}", g:view "bob")
    local since = g.sim:now()
    g:join "cho"
    assert.is_true(g:wait({ "ann", "bob", "cho" }, 1e9) < 50e6)
    assert.equal("ann|2 {ann bob cho}", g:view "cho")
    assert.is_true(g.sim:now() - since < 50e6)
    g:close()
  end)

  it("batches concurrent join requests", function()
    local g = group.empty():form { "ann" }
    local all = names(10)
    for _, name in ipairs(all) do g:join(name) end
    all[#all + 1] = "ann"
    g:wait(all, 3e9)
    assert.equal(10, g:gms("ann").joins)
    assert.is_true(g:gms("ann").views <= 3, "ten joins should need at most two views")
    g:close()
  end)

  it("combines pending joins and leaves in one view", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    local before = g:gms("ann").views
    -- Stall the next view change by dropping its acks, so that later requests accumulate.
    local rule = g.sim:drop { to = "ann", layer = "gms", type = "view_ack" }
    g:join "eve":run "300ms"
    assert.equal(before + 1, g:gms("ann").views)
    g:leave "bob":leave "cho":join "fay":run "300ms"
    assert.equal(before + 1, g:gms("ann").views)
    g.sim:clear(rule)
    g:run "3s"
    assert.equal(before + 2, g:gms("ann").views)
    g:agree { "ann", "dee", "eve", "fay" }
    g:close()
  end)

  it("recovers from lost join requests and responses", function()
    for _, kind in ipairs { "join_req", "join_rsp" } do
      local g = group.empty():form { "ann", "bob" }
      local rule = g.sim:drop { layer = "gms", type = kind, times = 3 }
      g:join "cho"
      g:wait({ "ann", "bob", "cho" }, 5e9)
      assert.equal(3, g.sim:hits(rule))
      g:close()
    end
  end)

  it("accepts a join response that arrives after join_timeout (JGRP-621)", function()
    for _, late in ipairs { "900ms", "1100ms", "1500ms", "2500ms" } do
      local g = group.empty():form { "ann", "bob" }
      g.sim:delay { layer = "gms", type = "join_rsp", to = "cho", by = late, times = 1 }
      g:join "cho"
      g:wait({ "ann", "bob", "cho" }, 6e9)
      g:run "5s":agree { "ann", "bob", "cho" }
      g:close()
    end
  end)

  it("is refused with a reason when the group is full", function()
    local g = group.empty { with = { gms = { max_members = 2 } } }:form { "ann", "bob" }
    local joined, code, detail
    g.sim:spawn(function()
      joined, code, detail = neap.join("chat",
        { stack = group.MINIMAL, name = "cho", with = g.with })
    end)
    g:run "1s"
    assert.is_nil(joined)
    assert.equal("refused", code)
    assert.equal("the group is full", detail)
    g:agree { "ann", "bob" }
    g:gms("ann").max_members = 3
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    g:close()
  end)

  it("is not refused when a queued joiner repeats its request for the last place", function()
    local g = group.empty {
      latency = "1ms", with = { gms = { max_members = 3, join_timeout = "300ms" } },
    }
    g.sim:drop { layer = "gms", type = "view_ack" } -- Delays the next view change by 2 s.
    g:form { "ann", "bob" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 3e9)
    assert.is_true(g:gms("cho").join_retries > 0)
    g:close()
  end)

  it("founds a group after max_join_attempts and joins the existing group later", function()
    local g = group.empty { with = { gms = { max_join_attempts = 3 } } }:form { "ann", "bob" }
    local rule = g.sim:drop { layer = "gms", type = "join_req" }
    g:join "cho":run "2800ms"
    assert.equal("no view", g:view "cho")
    g:run "600ms"
    assert.equal("cho|0 {cho}", g:view "cho")
    g.sim:clear(rule)
    g:wait({ "ann", "bob", "cho" }, 15e9)
    g:close()
  end)

  it("queues 1024 unreliable messages behind a deferred view and drops the rest", function()
    local g, received = group.empty(), 0
    g:form { "ann" }
    g:join("bob", { message = function() received = received + 1 end })
    g:wait({ "ann", "bob" }, 1e9)
    g.sim:drop { layer = "ping", from = "cho", to = "bob" }
    g:join "cho"
    repeat g:run "1ms" until g:view("ann"):find "cho"
    g:run "5ms"
    g.sim:spawn(function()
      for i = 1, 1500 do
        g.ann:send(("%d"):format(i), { reliable = false })
        if i % 50 == 0 then neap.sleep "1ms" end
      end
    end)
    g:run "100ms"
    assert.equal(0, received)
    g:run "200ms"
    assert.equal(476, g:gms("bob").dropped_early)
    assert.equal(1024, received)
    g:close()
  end)

  it("does not found a group while existing members are replacing their coordinator", function()
    local g = group.empty { with = { fd_all = { timeout = "20s" } } }:form { "ann", "bob" }
    g:kill "ann":run "100ms":join "cho":run "15s"
    -- cho has not founded a group, although it has run discovery more than max_join_attempts times.
    assert.equal("no view", g:view "cho")
    g:wait({ "bob", "cho" }, 15e9)
    g:close()
  end)

  it("resolves member names before delivering the view", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed, loss = 0.2 }:form { "ann", "bob", "cho", "dee" }
      g:wait({ "ann", "bob", "cho", "dee" }, 30e9)
      local unnamed = 0
      for _, name in ipairs { "ann", "bob", "cho", "dee" } do
        unnamed = unnamed + g:gms(name).name_timeouts
      end
      assert.is_true(unnamed <= 1, "names missing in a view: " .. unnamed)
    end)
  end)

  it("resolves physical addresses before delivering the view #slow", function()
    local missing, checked = 0, 0
    seeds.all(20, function(seed)
      local g = group.empty { seed = seed, jitter = "5ms", loss = 0.2 }
      local function on_view(name, view)
        local addresses = g[name].stack.udp:list_addresses()
        for _, member in ipairs(view.members) do
          if member ~= name then
            checked = checked + 1
            local entry = addresses:get(member)
            if not (entry and entry.physical_address:find "^10%.") then missing = missing + 1 end
          end
        end
      end
      for _, name in ipairs { "ann", "bob", "cho", "dee" } do
        g:join(name)
        g[name]:on("view", function(view) on_view(name, view) end)
        repeat g:run "10ms" until g[name]:view()
      end
      g:run "1s"
      g:close()
    end)
    assert(checked > 200 and missing <= 1, ("%d of %d addresses missing"):format(missing, checked))
  end)

  it("sends the joiner all member names, including those of crashed members", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g:kill "bob"
    g.sim:drop { layer = "ping", from = "cho", to = "dee" }
    g:join "dee":wait({ "ann", "cho", "dee" }, 10e9)
    assert.equal(0, g:gms("dee").name_timeouts)
    assert.equal("ann bob cho dee", g:gms("dee"):history()[1].names)
    g:close()
  end)

  for _, use_delta_views in ipairs { true, false } do
    it(("sends the names of joiners with a %s view"):format(use_delta_views and "delta" or "full"),
      function()
        local g = group.empty { with = { gms = { use_delta_views = use_delta_views } } }
        g:form { "ann", "bob" }.sim:drop { layer = "ping", to = "bob" }
        g:join("cho"):join("dee"):join("eve"):wait({ "ann", "bob", "cho", "dee", "eve" }, 3e9)
        assert.same(g.ann:view().members, g.bob:view().members)
        assert.equal(0, g:gms("bob").name_timeouts)
        g:close()
      end)
  end

  it("defers a view and the messages after it for at most name_timeout", function()
    -- Even seeds enable the optimization that lets messages bypass layers. Two seeds therefore test
    -- with and without it.
    group.each_seed(2, function(seed)
      local g = group.empty { seed = seed }
      local received = {}
      g:form { "ann" }
      g:join("bob", { message = function(_, _, msg)
        received[#received + 1] = ("%s in %s"):format(msg.body, g:view "bob")
      end }):wait({ "ann", "bob" }, 1e9)
      g.sim:drop { layer = "ping", from = "cho", to = "bob" } -- bob cannot look up cho.
      g:join "cho"
      repeat g:run "1ms" until g:view "ann" == "ann|2 {ann bob cho}"
      local since = g.sim:now()
      g.sim:spawn(function()
        g.ann:send "early"
        neap.sleep "20ms"
        g.ann:send "later"
      end)
      repeat g:run "1ms" until g:view("bob"):find "ann|2"
      assert.is_near(200e6, g.sim:now() - since, 5e6)
      g:run "10ms"
      assert.equal(2, #received)
      assert.truthy(received[1]:find("early in ann|2", 1, true))
      assert.truthy(received[2]:find("later in ann|2", 1, true))
      -- bob still lacks cho's address, but the next view does not wait for it.
      g:leave("ann"):run "5ms"
      assert.truthy(g:view("bob"):find "^bob|3")
    end)
  end)
end)

describe("gms concurrent startup", function()
  for _, count in ipairs { 2, 3, 5, 8 } do
    it(("forms a single group of %d members"):format(count), function()
      group.each_seed(25, function(seed)
        local loss = seed % 5 == 0 and 0.1 or 0
        local g = group.empty { seed = seed, jitter = "2ms", loss = loss }
        for _, name in ipairs(names(count)) do g:join(name):run(seed % 3 .. "ms") end
        g:wait(names(count), 20e9)
      end)
    end)
  end
end)

describe("gms members that miss each other at startup", function()
  it("merge within three seconds of founding their groups", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms" }
      local rule = g.sim:drop { layer = "ping" }
      for _, name in ipairs(names(4)) do g:join(name) end
      repeat g:run "10ms" until g.m04:view()
      g.sim:clear(rule)
      g:wait(names(4), 3e9)
      assert.equal(4, #g.m01:view().parts)
    end)
  end)
end)

describe("gms choice of coordinator", function()
  it("prefers the coordinator with the largest view", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed }
      g.sim:partition({ "ann" }, { "bob", "cho" })
      g:join "ann":form { "bob", "cho" }:run "900ms"
      g.sim:heal()
      g:join "dee":run "100ms"
      assert.same({ "bob", "cho", "dee" }, g.dee:view().members)
    end)
  end)

  it("tries another coordinator when the first does not respond", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed }
      g.sim:partition({ "ann" }, { "bob" })
      g:join "ann":join "bob":run "1100ms"
      local small = g.ann.address < g.bob.address and "ann" or "bob"
      g.sim:partition({ "ann", "cho" }, { "bob" })
      g.sim:heal()
      g.sim:cut { from = "ann", to = "bob" }
      g.sim:cut { from = "bob", to = "ann" }
      g.sim:drop { layer = "gms", type = "join_req", to = small }
      g:join "cho":run "1300ms"
      assert.equal(2, #g.cho:view().members)
      assert.not_equal(small, g.cho:view().coordinator)
    end)
  end)

  it("declines a late join response after founding a group", function()
    local g = group.empty { with = { gms = { max_join_attempts = 1 } } }:form { "ann" }
    g.sim:drop { layer = "merge" } -- Keep the groups apart.
    g.sim:delay { layer = "gms", type = "join_rsp", by = "2500ms" }
    g:join "cho":run "3s"
    assert.same({ "cho" }, g.cho:view().members)
    assert.same({ "ann" }, g.ann:view().members)
    assert.equal(1, g:gms("ann").leaves)
    g:close()
  end)

  it("withdraws from one coordinator, and asks the next under a new address", function()
    local g = group.empty()
    g.sim:cut { from = "ann", to = "bob" }
    g.sim:cut { from = "bob", to = "ann" }
    g.sim:drop { layer = "merge" }
    g:join "ann":join "bob":run "1100ms"
    local lost = g.sim:drop { layer = "gms", type = "join_rsp" }
    g:join "cho":run "500ms"
    local first, address = g:gms("ann").joins == 1 and "ann" or "bob", g.cho.address
    g.sim:drop { layer = "gms", type = "join_rsp", from = first }
    g.sim:clear(lost)
    g:run_until(function() return g.cho:view() end)
    assert.not_equal(address, g.cho.address)
    assert.not_equal(first, g.cho:view().coordinator)
    assert.same({ first }, g[first]:view().members)
    g:close()
  end)
end)
