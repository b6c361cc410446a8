-- Receiving views: delta views, exclusion of live members, and competing coordinators.

local membership = require "support.membership"

describe("gms views", function()
  it("are sent in full by a new coordinator, then as deltas (JGRP-2159)", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee" }
    assert.equal(3, group:gms("ann").views_sent)
    assert.equal(2, group:gms("ann").delta_views_sent)
    group:leave("ann"):wait({ "bob", "cho", "dee" }, 1e9)
    group:leave("dee"):wait({ "bob", "cho" }, 1e9)
    assert.equal(2, group:gms("bob").views_sent)
    assert.equal(1, group:gms("bob").delta_views_sent)
    group:close()
  end)

  it("are sent in full once use_delta_views is turned off", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group:gms("ann").use_delta_views = false
    group:join "dee":wait({ "ann", "bob", "cho", "dee" }, 1e9)
    assert.equal(1, group:gms("ann").delta_views_sent)
    group:close()
  end)

  it("are requested in full when the base of a delta is missing (JGRP-2421)", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    assert(group.sim:inject_view("cho", { "bob", "ann", "cho" })) -- Only cho has this view, bob|3.
    group:join "dee":run "500ms"
    assert.equal("bob|3 {bob ann cho}", group:view "cho") -- ann|3 is not newer than bob|3.
    group:join "eve"
    repeat group:run "1ms" until group:view "ann":find "eve"
    group:wait({ "ann", "bob", "cho", "dee", "eve" }, 50e6) -- Too short for any timeout to expire.
    assert.is_true(group:gms("cho").delta_view_misses > 0)
    group:close()
  end)

  it("are delivered once and in order despite loss, duplication and reordering", function()
    membership.each_seed(20, function(seed)
      local group = membership.group {
        seed = seed, latency = "1ms", jitter = "20ms", loss = 0.1, duplicate = 0.1, reorder = 0.2,
      }
      group:form { "ann", "bob" }
      for _, name in ipairs { "cho", "dee", "eve", "fay" } do group:join(name):run "70ms" end
      group:run "500ms":leave "bob":run "100ms":leave "dee":run "5s"
      group.sim:set { loss = 0, duplicate = 0, reorder = 0 }
      group:wait({ "ann", "cho", "eve", "fay" }, 30e9)
      group:close() -- No assertion is needed: support/membership.lua checks every installed view.
    end)
  end)
end)

describe("gms, multicasts from an excluded member", function()
  it("are dropped even if they arrive together with the view that excludes it", function()
    local group, late = membership.group { latency = "1ms" }, 0
    group:form { "ann", "bob" }
    group:join("cho", { message = function(msg)
      local names = table.concat(group.channels.cho:view().members, " ")
      if not names:find(msg.from, 1, true) then late = late + 1 end
    end }):wait({ "ann", "bob", "cho" }, 1e9)
    group:run "100ms"
    group.sim:pause "cho" -- On resuming, cho reads the view and the multicasts together.
    group:gms("ann"):suspect "bob"
    -- Run until ann has excluded bob. bob does not know that yet and keeps multicasting.
    repeat group:run "100us" until group:view("ann"):match "{ann cho}"
    for i = 1, 10 do group.channels.bob:send(tostring(i)) end
    group:run "10ms"
    group.sim:resume "cho"
    group:run "10ms"
    assert.equal("ann|3 {ann cho}", group:view "cho")
    assert.equal(10, group:gms("cho").dropped_sender_left)
    assert.equal(0, late)
    group:close()
  end)
end)

describe("gms, an excluded member whose own view lists a member of the majority", function()
  it("drops that member and merges", function()
    membership.each_seed(5, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group:form { "ann", "bob", "cho" }
      group:run((300 + 50 * seed) .. "ms")
      for _, other in ipairs { "ann", "cho" } do group.sim:cut { from = "bob", to = other } end
      group.sim:cut { from = "ann", to = "bob" }
      group:run "3s" -- Stagger the failures, so that bob does not suspect ann and cho together.
      group.channels.cho:send "the last that bob hears"
      group:run "3ms"
      group.sim:partition({ "bob" }, { "ann", "cho" })
      for _ = 1, 1000 do
        group:run "10ms"
        if group:view "bob" ~= "ann|2 {ann bob cho}" and group:view "cho" == "ann|3 {ann cho}" then
          break
        end
      end
      assert.equal("bob|3 {bob cho}", group:view "bob")
      assert.equal("ann|3 {ann cho}", group:view "cho")
      group.sim:heal()
      group:wait({ "ann", "bob", "cho" }, 30e9)
      group:close()
    end)
  end)
end)

describe("gms, a paused member", function()
  it("keeps its address and merges after being excluded", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    local address = group.channels.bob.address
    group.sim:pause "bob"
    group:wait({ "ann", "cho" }, 8e9)
    group.sim:resume "bob"
    group:wait({ "ann", "bob", "cho" }, 3e9)
    assert.equal(address, group.channels.bob.address)
    assert.equal(1, group:gms("ann").exclusions)
    group:close()
  end)

  it("excludes no other member on resuming, even if it was the coordinator", function()
    for _, rest in ipairs { { "bob", "cho" }, { "bob" }, { "bob", "cho", "dee", "eve" } } do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", unpack(rest) }
      group.sim:pause "ann"
      group:wait(rest, 8e9)
      group:run "10s"
      group.sim:resume "ann"
      local all = { "ann", unpack(rest) }
      group:wait(all, 15e9)
      for _, name in ipairs(rest) do
        assert.equal(name == "bob" and 1 or 0, group:gms(name).exclusions)
      end
      group:close()
    end
  end)

  it("merges behind the majority, together with other paused members", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee", "eve" }
    for _, name in ipairs { "ann", "dee" } do group.sim:pause(name) end
    group:wait({ "bob", "cho", "eve" }, 10e9)
    for _, name in ipairs { "ann", "dee" } do group.sim:resume(name) end
    group:wait({ "ann", "bob", "cho", "dee", "eve" }, 10e9)
    assert.equal("bob", group.channels.ann:view().coordinator)
    group:close()
  end)

  it("receives an exclusion notice if it misses the view that excludes it", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    local rule = group.sim:drop { layer = "gms", type = "view", to = "bob" }
    group.sim:cut { from = "ann", to = "bob" }
    group:gms("ann"):suspect "bob"
    group:run "100ms":agree { "ann", "cho" }
    group.sim:heal()
    group.sim:drop { layer = "merge" } -- A merge could otherwise precede the notice.
    assert.equal("ann|2 {ann bob cho}", group:view "bob")
    group:wait({ "bob" }, 7e9)
    assert.equal(1, group:gms("bob").conflicts)
    assert.is_true(group.sim:hits(rule) > 0 and group:gms("ann").exclusion_notices_sent > 1)
    group:close()
  end)

  it("gives every other member a full timeout after resuming", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:pause "ann"
    group.sim:pause "bob"
    group:run "60s"
    group.sim:resume "ann"
    group:run "3s"
    group.sim:resume "bob"
    group:run "10s"
    group:agree { "ann", "bob" }
    assert.equal("ann|1 {ann bob}", group:view "ann")
    group:close()
  end)
end)

describe("gms, competing coordinators", function()
  it("converge when a crashed coordinator's last view reached only one member", function()
    for _, recipient in ipairs { "bob", "cho", "dee" } do
      membership.each_seed(5, function(seed)
        local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
        group:form { "ann", "bob", "cho", "dee" }
        for _, name in ipairs { "bob", "cho", "dee" } do
          if name ~= recipient then group.sim:drop { layer = "gms", type = "view", to = name } end
        end
        group:join "eve"
        repeat group:run "1ms" until group:view(recipient):find "ann|4"
        group:kill "ann"
        group:run "10ms"
        for rule = 1, 2 do group.sim:clear(rule) end
        group:wait({ "bob", "cho", "dee", "eve" }, 20e9)
        group:close()
      end)
    end
  end)

  it("converge by renumbering when two views have the same number", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
      group:form { "ann", "bob", "cho", "dee" }
      group.sim:drop { layer = "gms", type = "view", to = "bob" }
      local address = group.channels.cho.address
      group:leave "dee"
      repeat group:run "1ms" until group:view "cho" == "ann|4 {ann bob cho}"
      group:kill "ann":run "10ms"
      group.sim:clear(1)
      -- cho rejects view bob|4 and replies with its own, ann|4. bob then uses a higher view number.
      group:wait({ "bob", "cho" }, 8e9)
      assert.equal(address, group.channels.cho.address)
      assert.is_true(group:gms("bob").conflicts > 0)
      group:close()
    end)
  end)

  it("never install a view from a coordinator that they have excluded", function()
    membership.each_seed(5, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
      group:form { "ann", "bob", "cho", "dee", "eve" }
      group.sim:drop { layer = "gms", type = "view", to = "bob" }
      group.sim:drop { layer = "merge" } -- A merge would update bob before he takes over.
      group:leave("dee"):run("50ms"):leave "eve"
      repeat group:run "1ms" until group:view "cho" == "ann|6 {ann bob cho}"
      group:kill "ann":run "10ms"
      group.sim:clear(1)
      -- bob creates bob|5 without ann. cho replies with ann|6, which bob must not install.
      -- Three of five members are silent, so bob's fd_all waits for an extra timeout.
      group:wait({ "bob", "cho" }, 12e9)
      assert.equal("bob|7 {bob cho}", group:view "bob")
      assert.equal(1, group:gms("bob").conflicts)
      for _, line in ipairs(group.history) do
        assert.falsy(line:find "^bob.*ann|[56]", line)
      end
      group:close()
    end)
  end)

  it("do not bring back a member that a missed view has removed", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee" }
    group.sim:drop { layer = "gms", from = "ann", to = "bob" }
    group:leave("dee"):run("10ms"):kill "ann"
    local installed = #group.history
    group:gms("bob"):suspect "ann"
    group:wait({ "bob", "cho" }, 5e9)
    assert.is_true(group:gms("cho").views_refused > 0)
    assert.no.matches("cho at [^\n]*dee", table.concat(group.history, "\n", installed + 1))
    group:close()
  end)

  it("converge when the excluded half receives only the exclusion notices", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee" }
    -- bob excludes ann and dee, which receive none of his multicasts.
    for _, name in ipairs { "ann", "dee" } do
      group.sim:drop { layer = "nakack", from = "bob", to = name }
      group:gms("bob"):suspect(name)
    end
    repeat group:run "1ms" until group:view "bob" == "bob|4 {bob cho}"
    group:wait({ "ann", "bob", "cho", "dee" }, 10e9)
    assert.same({ "bob", "cho" }, group.channels.ann:view().reunited)
    group:close()
  end)

  it("converge when a member has to request the successor's view", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    -- Only ann knows that dee was admitted, and dee misses bob's first views.
    group.sim:drop { layer = "gms", type = "view", from = "ann" }
    local rule =
      group.sim:drop { layer = "gms", type = "view", to = "dee", from = "bob", times = 2 }
    group:join "dee"
    repeat group:run "100us" until group.channels.dee:view()
    group:kill "ann"
    group:wait({ "bob", "cho", "dee" }, 15e9)
    assert.is_true(group.sim:hits(rule) > 0)
    group:close()
  end)

  it("split during a one-way partition and reunite after it heals", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
      group:form { "ann", "bob", "cho", "dee" }
      for _, name in ipairs { "ann", "cho", "dee" } do
        group.sim:cut { from = name, to = "bob" } -- bob suspects all others and ends up alone.
      end
      group:wait({ "ann", "cho", "dee" }, 10e9)
      group:run "5s"
      for _, name in ipairs { "ann", "cho", "dee" } do
        assert.is_true(group:gms(name).exclusions <= 1)
      end
      group.sim:heal()
      group:wait({ "ann", "bob", "cho", "dee" }, 30e9)
      group:close()
    end)
  end)
end)
