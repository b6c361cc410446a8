-- Views and joins while the members' data waits for a slow link.

local group = require "support.group"
local neap = require "neap"

local THREE, FOUR = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan" }
local BACKLOG = ("x"):rep(2e6) -- 16 s at 1 Mbit/s.

describe("gms with a backlog", function()
  local g
  after_each(function() g:close() end)

  local function form(stack, with)
    g = group.empty { stack = stack, with = with, mtu = "1472B" }:form(THREE):run "2s"
    g.sim:set { capacity = "125kB", queue = "128kB" }
  end

  for _, stack in ipairs { "lan", "state", "tcp", "secure" } do
    it(stack .. ": sends a view ahead of the coordinator's multicasts and unicasts #slow",
      function()
        form(stack)
        g.sim:set { queue = "32kB" } -- Nothing can overtake the packets in the link's queue.
        assert(g.ann:send(BACKLOG))
        assert(g.ann:send(BACKLOG, { to = "bob" }))
        g:run "1s"
        g.ann.gms:suspect "cho"
        g:kill("cho"):wait({ "ann", "bob" }, stack == "tcp" and 3e9 or 1.5e9)
        assert.same({}, g.bodies.bob)
        g:run_until(function() return #g.bodies.bob == 2 end, "100ms")
      end)

    it(stack .. ": admits a joiner over a round trip of 600 ms #slow", function()
      form(stack)
      g.sim:set { latency = "300ms" }
      assert(g.ann:send(BACKLOG))
      g:run("3s"):join("dan"):wait(FOUR, 10e9)
      assert.equal(1, #g.views.dan)
    end)
  end

  it("admits a joiner behind a queue that outlasts join_timeout", function()
    form("lan", { gms = { join_timeout = "200ms" }, nakack = { congestion = "off" } })
    g.sim:set { bottleneck = 1 }
    assert(g.ann:send(BACKLOG:sub(1, 1e5)))
    g:join("dan"):wait(FOUR, 10e9)
    assert.equal(1, #g.views.dan)
  end)

  for _, stack in ipairs { "lan", "vsync" } do
    it(stack .. ": merges two sites whose multicasts overload the link between them #slow",
      function()
        g = group.empty { stack = stack, mtu = "1472B", checking = false }:form(FOUR)
        local link = { capacity = "125kB", queue = "512kB", latency = "10ms" }
        local sites = { { "ann", "cho" }, { "bob", "dan" } }
        g.sim:partition(unpack(sites))
        g:run "30s"
        for i, site in ipairs(sites) do
          for _, from in ipairs(site) do
            for _, to in ipairs(sites[3 - i]) do
              link.from, link.to, link.bottleneck = from, to, i
              g.sim:set(link)
            end
          end
          g.sim:spawn(function()
            while g[site[1]]:send(("x"):rep(4000)) do neap.sleep "10ms" end
          end)
        end
        g.sim:heal()
        g:wait(FOUR, 35e9)
      end)
  end

  -- Makes ann and bob keep about `seconds` of data in the queue of a link that all members share.
  local function fill_shared_link(seconds)
    g.sim:set { capacity = "125kB", bottleneck = 1, latency = "10ms",
      tcp_window = math.floor(seconds * 125000 / (2 * (#g.ann:view().members - 1))) .. "B" }
    for _, name in ipairs { "ann", "bob" } do
      g.sim:spawn(function()
        while g[name]:send(("x"):rep(8000)) do neap.sleep "5ms" end
      end)
    end
  end

  it("tcp: excludes no member behind a shared queue of several seconds #slow", function()
    g = group.empty { stack = "tcp", mtu = "1472B" }:form(FOUR):run "2s"
    local id = g.ann:view().id
    fill_shared_link(4)
    g:run "90s"
    for _, name in ipairs(FOUR) do assert.equal(id, g[name]:view().id) end
  end)

  for stack, limit in pairs { tcp = 30e9, secure_tcp = 50e9 } do
    it(stack .. ": merges with a joiner whose round trip exceeds connect_timeout #slow", function()
      g = group.empty { stack = stack, mtu = "1472B" }:form(THREE):run "2s"
      fill_shared_link(2)
      g:run("20s"):join("dan"):wait(FOUR, limit)
    end)
  end

  -- Most pairs of a new group have yet to connect, and their handshakes wait in the queues.
  for stack, queue in pairs { tcp = "300kB", secure_tcp = "200kB" } do
    it(stack .. ": excludes no member of a new group that fills its links at once #slow", function()
      local names = {}
      for index = 1, 24 do names[index] = "m" .. index end
      g = group.empty { stack = stack, mtu = "1472B", latency = "10ms", checking = false,
        with = { tcpping = { initial_hosts = "m1" } } }:form { "m1" }
      for index = 2, #names do g:join(names[index]) end
      g:wait(names, 30e9)
      local id = g.m1:view().id
      g.sim:set { capacity = "125kB", tcp_window = queue }
      for index, to in ipairs(names) do
        for _, from in ipairs(names) do
          if from ~= to then g.sim:set { from = from, to = to, bottleneck = index } end
        end
      end
      g.sim:spawn(function()
        while g.m2:send(("x"):rep(8000)) do neap.sleep "5ms" end
      end)
      assert.equal(id, g:run("30s").m1:view().id)
    end)
  end

  -- Many connections that share one uplink are as slow as these. In a new group, the first frames
  -- between cho and dan are large, and so neither connection is identified in time.
  for _, case in ipairs { { "tcp", "4kB", "5s" }, { "secure_tcp", "5kB", "5s" },
    { "tcp", "12kB", "0s" }, { "secure_tcp", "16kB", "0s" } } do
    local stack, capacity, age = unpack(case)
    it(("%s: excludes no member at %s/s from %s on #slow"):format(stack, capacity, age), function()
      g = group.empty { stack = stack, mtu = "1472B",
        with = { tcpping = { initial_hosts = "ann" } } }
      local id = g:run("2min"):form(FOUR):run(age).ann:view().id
      g.sim:set { capacity = capacity, tcp_window = "9kB" }
      for _, name in ipairs { "cho", "dan" } do
        g.sim:spawn(function() for _ = 1, 1500 do g[name]:send(("x"):rep(1000)) end end)
      end
      assert.equal(id, g:run("1min").ann:view().id)
    end)
  end

  it("merges with a member that was alone and multicasts as fast as it can #slow", function()
    form "vsync"
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g:wait({ "ann" }, 30e9)
    g:wait({ "bob", "cho" }, 30e9)
    g.sim:spawn(function()
      while g.ann:send(("x"):rep(4000)) do neap.sleep "2ms" end
    end)
    g.sim:heal()
    g:wait(THREE, 12e9)
    assert((g.sim:counts().lost["link queue full"] or 0) < 50)
  end)

  for _, case in ipairs { { "lan", "ann" }, { "vsync", "ann" }, { "vsync", "bob" },
    { "total", "bob" }, { "lan", "bob", merges = true }, { "vsync", "bob", merges = true } } do
    local stack, sender = unpack(case)
    it(("%s: does not send the earlier backlog of %s at the rate of a slow member that %s #slow")
      :format(stack, sender, case.merges and "merges" or "joins"), function()
      local max_age, count = 0, 0
      g = group.empty { stack = stack, mtu = "1472B", checking = false, capacity = "20MB",
        queue = "1MB" }
      local function join(name)
        g:join(name, { message = function(_, _, msg)
          if name ~= "cho" then return end
          count = count + 1
          max_age = math.max(max_age, g.sim:now() - tonumber(msg.body:match "%d+"))
        end }):run "2s"
      end
      join "ann"
      join "bob"
      if case.merges then
        join "cho"
        g.sim:partition({ "ann", "bob" }, { "cho" })
        g:wait({ "ann", "bob" }, 30e9)
        g:wait({ "cho" }, 30e9)
      end
      for _, from in ipairs { "ann", "bob" } do
        g.sim:set { from = from, to = "cho", capacity = "125kB", queue = "32kB", latency = "20ms",
          bottleneck = 1 }
      end
      g.sim:spawn(function()
        while g[sender]:send(("%.0f"):format(g.sim:now()) .. ("x"):rep(10000)) do end
      end)
      g:run "500ms"
      if case.merges then g.sim:heal() else join "cho" end
      g:run "14s"
      assert(count > 50, count)
      assert(max_age < 4e9, max_age)
    end)
  end

  it("keeps a slow joiner in the view while a long backlog could fill its deep queue #slow",
    function()
    g = group.empty { stack = "lan", mtu = "1472B", checking = false, capacity = "625kB",
      queue = "128kB" }:form { "ann", "bob" }
    for _, from in ipairs { "ann", "bob" } do
      g.sim:set { from = from, to = "cho", capacity = "125kB", queue = "2MB", bottleneck = 1 }
    end
    assert(g.ann:send(("x"):rep(15e6)))
    g:run "300ms":join "cho":run "40s"
    assert.equal(1, #g.views.cho)
    g:agree(THREE)
  end)

  it("accepts bursts again from a sender that was busy during a join #slow", function()
    g = group.empty { stack = "lan", mtu = "1472B", checking = false, capacity = "40MB",
      queue = "128kB" }:form { "ann", "bob" }
    local body, count = ("x"):rep(10000), 0
    g.sim:spawn(function()
      while #g.ann:view().members < 3 do g.ann:send(body) end
    end)
    g:run "200ms":join "cho":run "5s"
    assert(g.ann:send "after a pause")
    g:run "1s"
    while g.ann:send(body, { block = false }) do count = count + 1 end
    assert(count > 20, count) -- The minimum backlog has 6.
  end)

  it("does not let a forged notice skip the multicasts of an established member", function()
    form "vsync"
    for _, to in ipairs { false, "bob" } do
      g.sim:inject { from = "ann", to = to or nil, nakack = { type = "start", low = 500000 } }
      g:run "1min"
    end
    g:send("ann", 1, 5)
    g:run "1s"
    assert.equal(group.sequence(5), g:received "bob")
    assert.equal(1, g.bob.stack.nakack.malformed) -- The multicast.
  end)

  it("founds a group in bounded time if the members that it hears cannot hear it #slow", function()
    form "lan"
    g:join "dan"
    g.sim:drop { from = "dan" }
    assert(g.ann:send(BACKLOG))
    assert.is_true(g:wait({ "dan" }, 11e9) > 5e9)
  end)

  it("keeps a joiner while a view ack waits behind unicasts", function()
    form("tcp", { gms = { hold_timeout = "2s" }, fd_all = { timeout = "3s" } })
    assert(g.bob:send(BACKLOG, { to = "ann" }))
    g:run("200ms"):join "dan"
    g:run_until(function() return g.bodies.ann[1] end, "100ms")
    g:run("1s"):agree(FOUR)
    assert.same({ 0, 0 }, { g.ann.gms.hold_timeouts, g.ann.gms.holds })
  end)

  it("keeps a joiner while its view waits in TCP's buffers towards another member #slow", function()
    form "tcp"
    g.sim:set { tcp_window = "4MB" }
    for _, name in ipairs { "cho", "dan" } do
      g.sim:set { from = "ann", to = name, capacity = "100MB" }
    end
    assert(g.ann:send(BACKLOG:rep(2)))
    g:run("200ms"):join("dan"):run "20s"
    assert.same(THREE, g.bob:view().members)
    g:wait(FOUR, 30e9)
    assert.equal(1, #g.views.dan)
  end)

  it("keeps a TCP link whose pings would wait behind unicasts", function()
    form("tcp", { fd_all = { timeout = "4s" } })
    assert(g.bob:send(BACKLOG, { to = "ann" }))
    g:run_until(function() return g.bodies.ann[1] end, "100ms", 300)
    assert.equal(1, #g.views.cho)
  end)
end)
