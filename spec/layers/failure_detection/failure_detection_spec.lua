-- With the default settings, a dead host is excluded within 12 s, and a live member is not.

local group = require "support.group"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho", "dee", "eve" }

-- Returns a group of the first `count` names, whose timers are out of phase.
local function form(stack, count, seed)
  local g = group.empty { stack = stack, seed = seed }
  g.names = { unpack(NAMES, 1, count) }
  for _, name in ipairs(g.names) do
    g:join(name, { message = function() end }):run(2000 + seed * 337 % 1600 .. "ms")
  end
  return g:agree(g.names)
end

-- Returns a test body which asserts that faults(g) causes no view in a group of `count` members.
local function keeps_view(stack, count, faults)
  return function()
    group.each_seed(3, function(seed)
      local g = form(stack, count, seed)
      local views = #g.history
      faults(g)
      assert.equal(views, #g:run("15s").history, table.concat(g.history, "\n"))
    end)
  end
end

describe("a dead host", function()
  for _, stack in ipairs { "lan", "tcp", "vsync", "total" } do
    for _, dead in ipairs { "eve", "ann", "ann bob dee", "bob cho dee eve" } do
      it(("is excluded within 12 s on %s: %s #slow"):format(stack, dead), function()
        group.each_seed(5, function(seed)
          local g, survivors = form(stack, 5, seed), {}
          for name in dead:gmatch "%S+" do assert(g[name]:send "last") end
          g:run "2ms"
          for _, name in ipairs(NAMES) do
            if dead:find(name) then g:kill(name) else table.insert(survivors, name) end
          end
          g:run("12s"):agree(survivors)
          assert.same(survivors, g:last_view(survivors[1]).members)
        end)
      end)
    end
  end

  it("has 40 s on the stacks for JGroups clusters #slow", function()
    for _, stack in ipairs { "jgroups_udp", "jgroups_udp_new", "jgroups_tcp" } do
      local g = group.empty { stack = stack }:join "ann"
      assert.equal("40s", tostring(g.ann.fd_all.timeout))
      g:close()
    end
  end)
end)

describe("a member whose messages a layer discards", function()
  for _, transport in ipairs { { "lan", "udp" }, { "tcp", "tcp" } } do
    it("is excluded like a dead host on " .. transport[1], function()
      local g = form(neap.stack(function(s)
        return s.extend(transport[1], { s.before(transport[2], s.discard {}) })
      end), 2, 1)
      g.bob.stack:set { discard = { up = 1, down = 1 } }
      g:wait({ "bob" }, 12e9)
    end)
  end
end)

describe("a live member", function()
  it("stays in the view at 50% loss #slow", keeps_view("lan", 2, function(g)
    g.sim:set { loss = 0.5 }
    g:run "30min"
  end))

  it("stays at 30% loss in bursts #slow", keeps_view("lan", 2, function(g)
    g.sim:set { loss = 0.3, loss_burst = 8 }
    g:run "30min"
  end))

  for _, stack in ipairs { "lan", "tcp" } do
    it("stays at 30% loss on " .. stack .. " #slow", keeps_view(stack, 2, function(g)
      g.sim:set { loss = 0.3 }
      g:run "30min"
    end))

    it("stays after pauses of 5 s on " .. stack, keeps_view(stack, 3, function(g)
      for round = 1, 12 do
        local paused = round % 4 == 0 and g.names or { g.names[round % 4] }
        for _, name in ipairs(paused) do g.sim:pause(name) end
        g:run "5s"
        for _, name in ipairs(paused) do g.sim:resume(name) end
        g:run(500 + 311 * round .. "ms")
      end
    end))

    it("stays after outages of 5 s on a long path on " .. stack, keeps_view(stack, 2, function(g)
      g.sim:set { latency = "300ms" }
      for round = 1, 12 do
        g:run(3000 + 311 * round .. "ms").sim:partition({ "ann" }, { "bob" })
        g:run("5s").sim:heal()
      end
    end))

    for _, to in ipairs { false, "ann" } do
      it(("stays while its %s fills the link on %s #slow")
        :format(to and "unicast" or "multicast", stack), keeps_view(stack, 3, function(g)
          g.sim:set { capacity = "125kB" }
          g.sim:spawn(function() g.bob:send(("x"):rep(4e6), { to = to or nil }) end)
          g:run "30s"
        end))
    end
  end

  for _, capacity in ipairs { "4kB", "10kB" } do
    it(("stays while a flood fills a link of %s/s on tcp #slow"):format(capacity),
      keeps_view("tcp", 3, function(g)
        g.sim:set { from = "ann", to = "cho", capacity = capacity }
        g.sim:spawn(function() for _ = 1, 20 do g.ann:send(("x"):rep(60000)) end end)
        g:run "60s"
      end))
  end

  for _, case in ipairs { { "125kB", 3e5 }, { "125kB", 1e6 }, { "1MB", 3e6 } } do
    local capacity, size = unpack(case)
    it(("stays if its connection is reset while %d B wait for a link of %s/s to it #slow")
      :format(size,
      capacity), keeps_view("lan", 2, function(g)
      g.sim:set { capacity = capacity }
      g.ann.unicast.congestion = "off"
      g.sim:spawn(function() g.ann:send(("x"):rep(size), { to = "bob" }) end)
      g:run "500ms"
      assert.equal(1, g.sim:reset { from = "ann", to = "bob" })
    end))
  end

  for _, reset_after in ipairs { 0, 1500, 3500 } do
    it(("stays if its connection is reset %d ms into a pause of 5 s"):format(reset_after),
      keeps_view("lan", 3, function(g)
        g.sim:pause "bob"
        assert.equal(1, g:run(reset_after .. "ms").sim:reset { from = "ann", to = "bob" })
        g:run(5000 - reset_after .. "ms").sim:resume "bob"
        assert.equal(3, g:run("3s"):total("fd_sock", "connected"))
      end))
  end

  it("stays if a proxy closes a connection while its answers wait in a full link's queue",
    keeps_view("lan", 2, function(g)
      g.sim:set { capacity = "125kB", middlebox = "proxy" }
      g.bob.nakack.congestion = "off"
      g.sim:spawn(function() g.bob:send(("x"):rep(2e6)) end)
      g:run "500ms"
      g.sim:reset { from = "ann", to = "bob" }
      g:run "5s"
      assert.is_true(g:total("verify_suspect", "requests_sent") > 20)
    end))

  it("stays while its data arrives, even if no ping is answered", keeps_view("lan", 2, function(g)
    g.sim:drop { layer = "fd_all" }
    for _, name in ipairs(g.names) do
      g.sim:spawn(function()
        local options = { to = name == "ann" and "bob" or "ann" }
        while g[name]:send "all" and g[name]:send("one", options) do neap.sleep "1s" end
      end)
    end
    g:run "1min"
  end))
end)
