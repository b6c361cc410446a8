-- Receiving views: delta views, exclusion of live members, and competing coordinators.

local group = require "support.group"

describe("gms views", function()
  it("are sent in full by a new coordinator, then as deltas (JGRP-2159)", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    assert.equal(3, g:gms("ann").views_sent)
    assert.equal(2, g:gms("ann").delta_views_sent)
    g:leave("ann"):wait({ "bob", "cho", "dee" }, 1e9)
    g:leave("dee"):wait({ "bob", "cho" }, 1e9)
    assert.equal(2, g:gms("bob").views_sent)
    assert.equal(1, g:gms("bob").delta_views_sent)
    g:close()
  end)

  it("are sent in full once use_delta_views is turned off", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g:gms("ann").use_delta_views = false
    g:join "dee":wait({ "ann", "bob", "cho", "dee" }, 1e9)
    assert.equal(1, g:gms("ann").delta_views_sent)
    g:close()
  end)

  it("are requested in full when the base of a delta is missing (JGRP-2421)", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    assert(g.sim:inject_view("cho", { "bob", "ann", "cho" })) -- Only cho has this view, bob|3.
    g:join "dee":run "500ms"
    assert.equal("bob|3 {bob ann cho}", g:view "cho") -- ann|3 is not newer than bob|3.
    g:join "eve"
    repeat g:run "1ms" until g:view "ann":find "eve"
    g:wait({ "ann", "bob", "cho", "dee", "eve" }, 50e6) -- Too short for any timeout to expire.
    assert.is_true(g:gms("cho").delta_view_misses > 0)
    g:close()
  end)

  it("are delivered once and in order despite loss, duplication and reordering", function()
    group.each_seed(20, function(seed)
      local g = group.empty {
        seed = seed, latency = "1ms", jitter = "20ms", loss = 0.1, duplicate = 0.1, reorder = 0.2,
      }
      g:form { "ann", "bob" }
      for _, name in ipairs { "cho", "dee", "eve", "fay" } do g:join(name):run "70ms" end
      g:run "500ms":leave "bob":run "100ms":leave "dee":run "5s"
      g.sim:set { loss = 0, duplicate = 0, reorder = 0 }
      g:wait({ "ann", "cho", "eve", "fay" }, 30e9)
      g:close() -- No assertion is needed: support/group.lua checks every installed view.
    end)
  end)
end)

describe("gms, multicasts from an excluded member", function()
  it("are dropped even if they arrive together with the view that excludes it", function()
    local g, late = group.empty(), 0
    g:form { "ann", "bob" }
    g:join("cho", { message = function(_, _, msg)
      local names = table.concat(g.cho:view().members, " ")
      if not names:find(msg.from, 1, true) then late = late + 1 end
    end }):wait({ "ann", "bob", "cho" }, 1e9)
    g:run "100ms"
    g.sim:pause "cho" -- On resuming, cho reads the view and the multicasts together.
    g:gms("ann"):suspect "bob"
    -- Run until ann has excluded bob. bob does not know that yet and keeps multicasting.
    repeat g:run "100us" until g:view("ann"):match "{ann cho}"
    for i = 1, 10 do g.bob:send(tostring(i)) end
    g:run "10ms"
    g.sim:resume "cho"
    g:run "10ms"
    assert.equal("ann|3 {ann cho}", g:view "cho")
    assert.equal(10, g:gms("cho").dropped_sender_left)
    assert.equal(0, late)
    g:close()
  end)
end)

describe("gms, an excluded member whose own view lists a member of the majority", function()
  it("drops that member and merges", function()
    group.each_seed(5, function(seed)
      local g = group.empty { seed = seed }:form { "ann", "bob", "cho" }
      g:run((300 + 50 * seed) .. "ms")
      for _, other in ipairs { "ann", "cho" } do g.sim:cut { from = "bob", to = other } end
      g.sim:cut { from = "ann", to = "bob" }
      g:run "3s" -- Stagger the failures, so that bob does not suspect ann and cho together.
      g.cho:send "the last that bob hears"
      g:run "3ms"
      g.sim:partition({ "bob" }, { "ann", "cho" })
      for _ = 1, 1000 do
        g:run "10ms"
        if g:view "bob" ~= "ann|2 {ann bob cho}" and g:view "cho" == "ann|3 {ann cho}" then
          break
        end
      end
      assert.equal("bob|3 {bob cho}", g:view "bob")
      assert.equal("ann|3 {ann cho}", g:view "cho")
      g.sim:heal()
      g:wait({ "ann", "bob", "cho" }, 30e9)
    end)
  end)
end)

describe("gms, a paused member", function()
  it("keeps its address and merges after being excluded", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    local address = g.bob.address
    g.sim:pause "bob"
    g:wait({ "ann", "cho" }, 8e9)
    g.sim:resume "bob"
    g:wait({ "ann", "bob", "cho" }, 3e9)
    assert.equal(address, g.bob.address)
    assert.equal(1, g:gms("ann").exclusions)
    g:close()
  end)

  it("excludes no other member on resuming, even if it was the coordinator", function()
    for _, rest in ipairs { { "bob", "cho" }, { "bob" }, { "bob", "cho", "dee", "eve" } } do
      local g = group.empty():form { "ann", unpack(rest) }
      g.sim:pause "ann"
      g:wait(rest, 8e9)
      g:run "10s"
      g.sim:resume "ann"
      local all = { "ann", unpack(rest) }
      g:wait(all, 15e9)
      for _, name in ipairs(rest) do
        assert.equal(name == "bob" and 1 or 0, g:gms(name).exclusions)
      end
      g:close()
    end
  end)

  it("merges behind the majority, together with other paused members", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee", "eve" }
    for _, name in ipairs { "ann", "dee" } do g.sim:pause(name) end
    g:wait({ "bob", "cho", "eve" }, 10e9)
    for _, name in ipairs { "ann", "dee" } do g.sim:resume(name) end
    g:wait({ "ann", "bob", "cho", "dee", "eve" }, 10e9)
    assert.equal("bob", g.ann:view().coordinator)
    g:close()
  end)

  it("receives an exclusion notice if it misses the view that excludes it", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    local rule = g.sim:drop { layer = "gms", type = "view", to = "bob" }
    g.sim:cut { from = "ann", to = "bob" }
    g:gms("ann"):suspect "bob"
    g:run "100ms":agree { "ann", "cho" }
    g.sim:heal()
    g.sim:drop { layer = "merge" } -- A merge could otherwise precede the notice.
    assert.equal("ann|2 {ann bob cho}", g:view "bob")
    g:wait({ "bob" }, 7e9)
    assert.equal(1, g:gms("bob").conflicts)
    assert.is_true(g.sim:hits(rule) > 0 and g:gms("ann").exclusion_notices_sent > 1)
    g:close()
  end)

  it("gives every other member a full timeout after resuming", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:pause "ann"
    g.sim:pause "bob"
    g:run "60s"
    g.sim:resume "ann"
    g:run "3s"
    g.sim:resume "bob"
    g:run "10s"
    g:agree { "ann", "bob" }
    assert.equal("ann|1 {ann bob}", g:view "ann")
    g:close()
  end)
end)

describe("gms, competing coordinators", function()
  it("converge when a crashed coordinator's last view reached only one member #slow", function()
    for _, recipient in ipairs { "bob", "cho", "dee" } do
      group.each_seed(5, function(seed)
        local g = group.empty { seed = seed, jitter = "1ms" }:form { "ann", "bob", "cho", "dee" }
        for _, name in ipairs { "bob", "cho", "dee" } do
          if name ~= recipient then g.sim:drop { layer = "gms", type = "view", to = name } end
        end
        g:join "eve"
        repeat g:run "1ms" until g:view(recipient):find "ann|4"
        g:kill "ann"
        g:run "10ms"
        for rule = 1, 2 do g.sim:clear(rule) end
        g:wait({ "bob", "cho", "dee", "eve" }, 20e9)
      end)
    end
  end)

  it("converge by renumbering when two views have the same number", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms" }:form { "ann", "bob", "cho", "dee" }
      g.sim:drop { layer = "gms", type = "view", to = "bob" }
      local address = g.cho.address
      g:leave "dee"
      repeat g:run "1ms" until g:view "cho" == "ann|4 {ann bob cho}"
      g:kill "ann":run "10ms"
      g.sim:clear(1)
      -- cho rejects view bob|4 and replies with its own, ann|4. bob then uses a higher view number.
      g:wait({ "bob", "cho" }, 8e9)
      assert.equal(address, g.cho.address)
      assert.is_true(g:gms("bob").conflicts > 0)
    end)
  end)

  it("never install a view from a coordinator that they have excluded", function()
    group.each_seed(5, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms" }
      g:form { "ann", "bob", "cho", "dee", "eve" }
      g.sim:drop { layer = "gms", type = "view", to = "bob" }
      g.sim:drop { layer = "merge" } -- A merge would update bob before he takes over.
      g:leave("dee"):run("50ms"):leave "eve"
      repeat g:run "1ms" until g:view "cho" == "ann|6 {ann bob cho}"
      g:kill "ann":run "10ms"
      g.sim:clear(1)
      -- bob creates bob|5 without ann. cho replies with ann|6, which bob must not install.
      -- Three of five members are silent, so bob's fd_all waits for an extra timeout.
      g:wait({ "bob", "cho" }, 12e9)
      assert.equal("bob|7 {bob cho}", g:view "bob")
      assert.equal(1, g:gms("bob").conflicts)
      for _, line in ipairs(g.history) do
        assert.falsy(line:find "^bob.*ann|[56]", line)
      end
    end)
  end)

  it("do not bring back a member that a missed view has removed", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    g.sim:drop { layer = "gms", from = "ann", to = "bob" }
    g.sim:set { firewall = "drop_icmp" } -- Otherwise bob would notice that dee is gone.
    g:leave("dee"):run("10ms"):kill "ann"
    local installed = #g.history
    g:gms("bob"):suspect "ann"
    g:wait({ "bob", "cho" }, 5e9)
    assert.is_true(g:gms("cho").views_refused > 0)
    assert.no.matches("cho at [^\n]*dee", table.concat(g.history, "\n", installed + 1))
    g:close()
  end)

  it("converge when the excluded half receives only the exclusion notices", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    -- bob excludes ann and dee, which receive none of his multicasts.
    for _, name in ipairs { "ann", "dee" } do
      g.sim:drop { layer = "nakack", from = "bob", to = name }
      g:gms("bob"):suspect(name)
    end
    repeat g:run "1ms" until g:view "bob" == "bob|4 {bob cho}"
    g:wait({ "ann", "bob", "cho", "dee" }, 10e9)
    assert.same({ "bob", "cho" }, g.ann:view().reunited)
    g:close()
  end)

  it("converge when a member has to request the successor's view", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    -- Only ann knows that dee was admitted, and dee misses bob's first views.
    g.sim:drop { layer = "gms", type = "view", from = "ann" }
    local rule =
      g.sim:drop { layer = "gms", type = "view", to = "dee", from = "bob", times = 2 }
    g:join "dee"
    repeat g:run "100us" until g.dee:view()
    g:kill "ann"
    g:wait({ "bob", "cho", "dee" }, 15e9)
    assert.is_true(g.sim:hits(rule) > 0)
    g:close()
  end)

  for _, stack in ipairs { "lan", "tcp" } do
    it(("converge when the successor has joined another group (%s) #slow"):format(stack), function()
      -- The answers to dee's requests for a view come often enough to prevent a suspicion.
      local fd_all = { timeout = "30s" }
      local g = group.empty { stack = stack, with = { fd_all = fd_all } }:form { "ann" }
      g.sim:drop { layer = "merge" }
      -- ann admits bob and cho, but they get no response, and cho founds a group.
      g.sim:drop { layer = "gms", from = "ann", to = "bob" }
      g.sim:drop { layer = "gms", from = "ann", to = "cho" }
      g:join("bob"):run "200ms"
      g:join("cho", { with = { fd_all = fd_all, gms = { max_join_attempts = 2 } } }):run "200ms"
      g:join "dee":run_until(function() return g.dee:view() end)
      g:kill "ann":wait({ "cho", "bob" }, 30e9)
      assert.equal("ann|2 {ann bob cho dee}", g:view "dee")
      assert.equal("cho|1 {cho bob}", g:view "bob")
      g:wait({ "dee" }, 60e9)
      g:close()
    end)
  end

  it("split during a one-way partition and reunite after it heals", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms" }:form { "ann", "bob", "cho", "dee" }
      for _, name in ipairs { "ann", "cho", "dee" } do
        g.sim:cut { from = name, to = "bob" } -- bob suspects all others and ends up alone.
      end
      g:wait({ "ann", "cho", "dee" }, 10e9)
      g:run "5s"
      for _, name in ipairs { "ann", "cho", "dee" } do
        assert.is_true(g:gms(name).exclusions <= 1)
      end
      g.sim:heal()
      g:wait({ "ann", "bob", "cho", "dee" }, 30e9)
    end)
  end)
end)
