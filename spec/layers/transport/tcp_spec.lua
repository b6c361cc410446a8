-- The tcp transport in the simulator. system/tcp_spec.lua covers real sockets.

local build = require "support.build"
local expect = require "support.expect"
local group = require "support.group"
local ladder = require "neap.debug.ladder"
local neap = require "neap"
local tcp_peer = require "support.tcp_peer"
local why = require "neap.why"

local TWO, THREE = { "ann", "bob" }, { "ann", "bob", "cho" }
local ANN, BOB, NOBODY = "10.0.0.1:7800", "10.0.0.2:7800", "10.9.9.9:7800"
local FAST = 200e6 -- The time in which a crash must lead to a new view, in ns.
local greeting, multicast = tcp_peer.greeting, tcp_peer.multicast

local TRANSPORT_ONLY = neap.stack(function(s) return s.stack "only" { "Only tcp.", s.tcp {} } end)
local NO_FD_SOCK = neap.stack(function(s) return s.extend("tcp", { s.remove "fd_sock" }) end)
local SEALED = neap.stack(function(s) return s.extend("tcp", { s.before("tcp", s.encrypt {}) }) end)

-- Sends protocol messages, which neither windows nor credits hold back.
local filler = neap.layer "filler" { doc = "Fills queues.", headers = { { "filler" } },
  on = { filler = function() end },
  ops = { fill = { doc = "Sends a body to bob.", run = function(self, text)
    self:send("bob", "filler", {}, { body = text, reliable = false })
  end } } }
local FILLING = neap.stack(function(s) return s.extend("tcp", { s.before("rsvp", filler {}) }) end)

-- Returns a test body that calls f(g) for several seeds, after `names` have joined.
local function with_group(names, options, f)
  return function()
    group.each_seed(options.seeds or 5, function(seed)
      local g = group.empty { seed = seed, stack = options.stack or "tcp",
        jitter = "500us", with = options.with, log = options.log }
      for _, name in ipairs(names) do g:form { name } end
      f(g:agree(names))
      assert.same({}, g.sim:violations())
    end)
  end
end

local function tcp(g, name) return g[name].stack.tcp end

local function number(value) return type(value) == "number" and value or value.bytes end

local function route(g, name, address)
  for _, entry in ipairs(tcp(g, name):list_connections()) do
    if entry.address == address then return entry end
  end
end

local function reset_all(g, names)
  for _, from in ipairs(names) do
    for _, to in ipairs(names) do g.sim:reset { from = from, to = to } end
  end
end

local function body(n, size) return ("%08d"):format(n):rep(size / 8) end

local function flood(g, name, count, size, to)
  g.sim:spawn(function()
    for n = 1, count do assert(g[name]:send(body(n, size), { to = to })) end
  end)
end

local function assert_received(g, name, count, size)
  assert.equal(count, #g.bodies[name])
  for n, received in ipairs(g.bodies[name]) do assert(received == body(n, size), n) end
end

describe("tcp", function()
  it("uses one connection per pair, and settles #slow", with_group(THREE, {}, function(g)
    g:run "5s"
    flood(g, "ann", 100, 1000)
    g.sim:settle()
    for _, name in ipairs(THREE) do
      assert_received(g, name, 100, 1000)
      assert.equal(2, tcp(g, name).open_connections)
    end
    g:run("2min"):agree(THREE)
    assert.equal(0, g:total("tcp", "disconnects") + g:total("tcp", "path_checks") + #g.warnings)
  end))

  it("works over IPv6", with_group(THREE, { with = { tcp = { bind_addr = "::1" } } },
    function(g)
      assert.equal("[fd00::2]:7800", tcp(g, "bob"):status().physical_address)
      flood(g, "bob", 3, 200000)
      assert_received(g:run "1s", "cho", 3, 200000)
    end))

  for _, send_queue in ipairs { "8MB", "256kB" } do
    it("drops nothing in a flood with a send_queue of " .. send_queue .. " #slow",
      with_group(THREE, { seeds = 2, with = { tcp = { send_queue = send_queue } } }, function(g)
        flood(g, "ann", 6000, 1000)
        flood(g, "ann", 6000, 1000, "bob")
        g:run "20s"
        assert.equal(12000, #g.bodies.bob)
        assert.is_true(tcp(g, "ann").send_blocked > 0)
        assert.equal(0, g:total("tcp", "send_dropped"))
      end))
  end

  it("loses and repeats nothing when connections reset at any byte (N1) #slow",
    with_group(THREE, { seeds = 20 }, function(g)
      g.sim:set { capacity = "5MB" }
      flood(g, "ann", 150, 20000)
      flood(g, "bob", 300, 8000, "ann")
      for round = 1, 1000 do -- While a route backs off, it has no connection to reset.
        g:run(("%dus"):format(3000 + round * 7919 % 20000))
        reset_all(g, THREE)
        if round >= 100 and g:total("tcp", "disconnects") > 100 then break end
      end
      g:run("30s"):agree(THREE)
      assert.equal("ann|2 {ann bob cho}", g:view "cho")
      assert_received(g, "cho", 150, 20000)
      assert.equal(450, #g.bodies.ann)
      assert.is_true(g:total("tcp", "disconnects") > 100)
      for _, counter in ipairs { "rejected_length", "rejected_greeting", "bad_version" } do
        assert.equal(0, g:total("tcp", counter))
      end
    end))

  it("keeps a suspect whose answer waits behind a backlog (N3)", with_group(TWO, {}, function(g)
    g.sim:set { capacity = "300kB", middlebox = "proxy" }
    flood(g, "bob", 100, 20000)
    reset_all(g:run "100ms", TWO)
    assert.equal("ann|1 {ann bob}", g:run("30s"):view "bob")
    assert.is_true(g.ann.stack.verify_suspect.unsuspected > 0)
  end))

  for _, failure in ipairs { "lost power", "crashed in a partition" } do
    it(("reconnects to a member that %s while it was not reading"):format(failure),
      with_group(TWO, { seeds = 2 }, function(g)
        g.sim:pause "bob"
        for n = 1, 100 do assert(g.ann:send(body(n, 4000), { reliable = false })) end
        g:run "1s"
        assert.is_not_nil(route(g, "ann", BOB).blocked_for)
        g.sim:partition({ "ann" }, { "bob" })
        g.sim:kill("bob", { silent = failure == "lost power" })
        g:run "15s"
        assert.is_nil(route(g, "ann", BOB).blocked_for)
        g.sim:heal()
        g:form { "bob" }
        g:run("60s"):agree(TWO)
      end))
  end

  it("bounds the queue of a member that stops reading, and delays no other (N2) #slow",
    with_group(THREE, { seeds = 2, stack = FILLING, with = { tcp = { send_queue = "1MB" },
      mfc = { max_credits = "8MB" } } }, function(g)
      local ann = g.ann
      g.sim:pause "bob"
      for n = 1, 1000 do
        assert(ann:send(body(n, 4000), { reliable = false }))
        g:run "5ms"
        assert.equal(n, #g.bodies.cho)
      end
      local stuck = route(g, "ann", BOB)
      -- Heartbeats and pings may exceed the limit.
      assert.is_true(stuck.dropped > 700 and stuck.queued_bytes <= 1e6 + 4000)
      expect.has(tostring(why.suspected("bob", ann)), "the connection from ann to bob is backed up")

      -- Other packets have a limit of their own. Reach it too, and fill the last bytes with small
      -- packets. Heartbeats must still get in.
      for n = 1, 400 do
        ann.stack.filler:fill(("x"):rep(n <= 300 and 4000 or 1))
        g:run "1ms"
      end
      local full = route(g, "ann", BOB)
      assert.is_true(full.dropped > stuck.dropped and full.queued_bytes <= 2e6 + 4000)
      g:run "20s"
      assert.is_true(route(g, "ann", BOB).queued_bytes > math.max(full.queued_bytes, 2e6))
      g.sim:resume "bob"
      g:run("5s"):agree(THREE)
      assert.equal(0, number(tcp(g, "ann").queued_bytes))
      for n = 1, 200 do assert(g.bodies.bob[n] == body(n, 4000)) end
    end))

  it("closes one of two simultaneous connections without loss", with_group(TWO, {}, function(g)
    reset_all(g:run "3s", TWO)
    g:run "1ms"
    local before = g:total("tcp", "connects")
    for n = 1, 400 do
      for _, name in ipairs(TWO) do
        g[name]:send(body(n, 8), { reliable = false, loopback = false })
      end
      g:run "10ms"
    end
    assert.equal(before + 2, g:total("tcp", "connects"))
    g:run "2s"
    for _, name in ipairs(TWO) do
      assert_received(g, name, 400, 8)
      assert.equal(1, tcp(g, name).open_connections)
    end
    assert.is_true(route(g, "bob", ANN).outgoing) -- bob has the higher address.
  end))

  it("tells 50 leaves from 50 crashes while connections are closed #slow",
    with_group(TWO, { seeds = 2, with = { tcp = { idle_timeout = "1s" } } }, function(g)
      for round = 1, 100 do
        reset_all(g, TWO) -- ann and bob then connect to each other at the same moment.
        for _, name in ipairs(TWO) do g[name]:send "hello" end
        g:run("1500ms"):form { "cho" }
        reset_all(g, THREE)
        g:run("1500ms"):agree(THREE)
        if round % 2 == 1 then g:leave "cho" else g.sim:kill "cho" end
        g:wait(TWO, FAST)
        g:run "1s"
        assert.equal(("ann|%d {ann bob}"):format(1 + 2 * round), g:view "ann")
        assert.equal(math.ceil(round / 2), g:gms("ann").leaves)
        assert.equal(math.floor(round / 2), g:gms("ann").exclusions)
      end
      assert.same({}, g.warnings)
    end))

  it("reaps idle connections of non-members only #slow",
    with_group(TWO, { with = { tcp = { idle_timeout = "1s" } } }, function(g)
      local guest = tcp_peer.new(g.sim, "eve"):connect(ANN, greeting(NOBODY) .. multicast "hi")
      g:run "900ms"
      assert.is_true(guest:is_open())
      g:run "1min"
      assert.is_false(guest:is_open())
      assert.equal(tcp_peer.CLOSE, guest:input():sub(-4))
      assert.equal(1, g:total("tcp", "reaped"))
    end))

  for kind, stack in pairs { plain = "tcp", encrypted = SEALED } do
    it("admits a member that restarts after a power loss: " .. kind,
      with_group(THREE, { stack = stack }, function(g)
        g:run("3s"):kill("cho"):form { "cho" }
        assert.equal("ann", g.cho:view().members[1])
        g:wait(THREE, 60e9)
      end))

    it("delivers everything at 15 % loss: " .. kind .. " #slow",
      with_group(THREE, { stack = stack }, function(g)
        g.sim:set { loss = 0.15 }
        flood(g, "bob", 1000, 1000)
        assert_received(g:run "1min", "cho", 1000, 1000)
        assert.equal("ann|2 {ann bob cho}", g:view "cho")
      end))
  end

  it("forms one group of 80 members that start at once #once #slow", function()
    local g, names = group.empty { stack = SEALED,
      with = { tcpping = { port_range = 0 } } }, {}
    for n = 1, 80 do
      names[n] = "m" .. n
      g:join(names[n])
    end
    g:wait(names, 30e9)
    g:close()
  end)

  local PATIENT = { with = { fd_all = { timeout = "40s" } } }
  it("resumes soon after a long cut", with_group(TWO, PATIENT, function(g)
    g.sim:partition({ "ann" }, { "bob" })
    flood(g, "ann", 10, 1000)
    g:run "27s" -- TCP alone would next retransmit after 51 s.
    expect.has(table.concat(g.warnings), "cannot connect to bob at " .. BOB .. ": ")
    assert.is_true(#g.warnings <= 2)
    expect.has(tostring(why.suspected("bob", g.ann)), "ann cannot connect to bob at")
    g.sim:heal()
    assert.equal("connected", route(g:run "3s", "ann", BOB).state)
    assert_received(g:run "30s", "bob", 10, 1000)
    assert.equal("ann|1 {ann bob}", g:view "bob")
  end))

  it("merges after a partition", with_group(THREE, {}, function(g)
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g:run("3min"):agree({ "bob", "cho" }).sim:heal()
    g:wait(THREE, 30e9)
  end))

  it("backs off from a port that refuses connections", with_group(TWO, {}, function(g)
    g.sim:set { firewall = "reject_tcp" }
    reset_all(g, TWO)
    local before = tcp(g, "ann").connect_failures
    for _ = 1, 100 do
      g.ann:send("x", { reliable = false })
      g:run "1ms"
    end
    assert.is_true(tcp(g, "ann").connect_failures - before <= 4)
  end))

  it("follows a member to its new address", with_group(THREE, {}, function(g)
    g.sim:interface("bob", { address = "10.0.7.7" })
    flood(g, "ann", 10, 1000)
    assert_received(g:run "15s", "bob", 10, 1000)
    assert.equal("connected", route(g, "ann", "10.0.7.7:7800").state)
    assert.equal("ann|2 {ann bob cho}", g:run("2min"):view "bob")
  end))

  it("takes the next port, and names the port if none is free", function()
    local sim = neap.sim {}
    local function join(g, port_range)
      return sim:join(g, { stack = TRANSPORT_ONLY, name = "ann",
        with = { tcp = { port_range = port_range } } })
    end
    assert.equal(7800, join("a", 0).tcp.local_port)
    assert.equal(7801, join("b", 1).tcp.local_port)
    local ok, problem, _, detail = pcall(join, "c", 1)
    expect.has(ok and detail or problem, "10.0.0.1:7801: address in use")
    sim:close()
  end)
end)

describe("tcp after an outage", function()
  -- TCP's own retransmissions would come after 1.4, 3 and 6.2 s.
  for _, outage in ipairs { "1600ms", "3200ms", "5100ms" } do
    it("resumes within half a second, after " .. outage, with_group(TWO, { seeds = 2 }, function(g)
      g.sim:cut { from = "ann", to = "bob" }
      g.sim:cut { from = "bob", to = "ann" }
      flood(g, "ann", 100, 1000)
      g:run(outage).sim:heal()
      assert_received(g:run "500ms", "bob", 100, 1000)
      assert.is_true(g:total("tcp", "rescues") > 0)
      g:run("5s"):agree(TWO)
      assert.equal(2, g:total("tcp", "open_connections"))
    end))
  end

  it("does not wait for TCP to repeat a lost SYN", with_group(TWO, {}, function(g)
    g.sim:cut { from = "ann", to = "bob" }
    reset_all(g, TWO)
    flood(g, "ann", 100, 1000)
    g:run("100ms").sim:heal()
    assert_received(g:run "300ms", "bob", 100, 1000)
  end))

  it("warns of an unreachable member before it is excluded", with_group(TWO, {}, function(g)
    g:run("3s").sim:partition({ "ann" }, { "bob" })
    expect.has(table.concat(g:run("8s").warnings), "cannot connect to bob at " .. BOB)
  end))

  it("notices at once that a member has died during the outage",
    with_group(TWO, { with = { fd_all = { timeout = "40s" } } }, function(g)
      g:run("3s").sim:partition({ "ann" }, { "bob" })
      flood(g, "ann", 1, 1000)
      g:run("1s").sim:kill "bob"
      g:run("8s").sim:heal()
      g:wait({ "ann" }, 3e9)
    end))

  it("excludes a member that hangs, however often its host answers again",
    with_group(TWO, {}, function(g)
      g:run("3s").sim:pause "bob"
      for _ = 1, 5 do
        g.sim:partition({ "ann" }, { "bob" })
        flood(g, "ann", 1, 1000)
        g:run("2s").sim:heal()
        g:run "1s"
      end
      assert.same({ "ann" }, g.ann:view().members)
    end))

  it("soon replaces a member whose host has restarted #slow", function()
    for down = 5000, 10000, 250 do
      with_group(THREE, { seeds = 2 }, function(g)
        g:run("3s").sim:kill("cho", { silent = true })
        g:run(down .. "ms"):join("cho"):wait(THREE, 4e9)
      end)()
    end
  end)

  it("warns about the MTU if only small segments arrive", with_group(TWO, {}, function(g)
    g:run("3s").sim:set { mtu = "1472B", black_hole = "1172B" }
    flood(g, "ann", 10, 1000)
    expect.has(g:run("6s").warnings[1], "connections to bob keep opening and then stalling")
    g.sim:set { black_hole = 0 }
    assert_received(g:run "5s", "bob", 10, 1000)
  end))

  for _, limit in ipairs { "1040B", "1272B", "1420B" } do
    it("continues with small segments to a member whose paths end at " .. limit .. " #slow",
      with_group(THREE, {}, function(g)
        g:run("3s").sim:set { mtu = "1472B" }
        for _, name in ipairs(TWO) do g.sim:set { from = name, to = "cho", black_hole = limit } end
        flood(g, "ann", 100, 3000)
        assert_received(g:run "8s", "cho", 100, 3000)
        g:run("30s"):wait(THREE, 1e6)
      end))
  end

  it("does not blame the MTU for separate outages", with_group(TWO, {}, function(g)
    for _ = 1, 6 do
      g:run("6s").sim:partition({ "ann" }, { "bob" })
      flood(g, "ann", 10, 1000)
      g:run("2s").sim:heal()
    end
    assert.same({}, g:run("1s").warnings)
  end))

  it("keeps a connection that recovers by itself", with_group(TWO, {}, function(g)
    g.sim:cut { from = "ann", to = "bob" }
    flood(g, "ann", 100, 1000)
    g:run("300ms").sim:heal()
    assert_received(g:run "500ms", "bob", 100, 1000)
    assert.equal(0, g:total("tcp", "rescues") + g:total("nakack", "xmit_rsps_sent"))
  end))
end)

describe("a tcp joiner whose first SYN is lost", function()
  it("joins before TCP repeats it, which takes a second", function()
    local g = group.empty { seed = 1, stack = "tcp", latency = "1ms",
      with = { tcpping = { initial_hosts = "ann" } } }:form { "ann" }
    g.sim:set { loss = 1 }
    g:join("bob"):run("100ms").sim:set { loss = 0 }
    g:wait(TWO, 500e6)
    assert.same(TWO, { unpack(g.views.bob[1].members) })
  end)
end)

describe("tcp joiners under loss #slow", function()
  for _, case in ipairs { { latency = "1ms", loss = 0.2 }, { latency = "125ms", loss = 0.1 },
    { latency = "300ms", loss = 0.05 } } do
    it("found no group of their own: " .. case.latency, function()
      group.each_seed(2, function(seed)
        local g = group.empty { seed = seed, stack = "tcp", latency = case.latency,
          with = { tcpping = { initial_hosts = "m1" } } }:form { "m1" }
        local names = { "m1" }
        g.sim:set { loss = case.loss, tcp_window = "1MB" }
        for index = 2, 16 do
          names[index] = "m" .. index
          g:join(names[index])
        end
        g:wait(names, 30e9)
        for _, name in ipairs(names) do assert.equal("m1", g.views[name][1].members[1]) end
      end)
    end)
  end
end)

describe("tcp without loss on a long path", function()
  it("does not take a first connect between two members for overdue", function()
    local g = group.empty { seed = 1, stack = "tcp", latency = "300ms",
      with = { tcpping = { initial_hosts = "ann" } } }:form { "ann" }
    local function unused() return g:total("tcp", "accepts") - g:total("tcp", "connects") end
    g:join("bob"):join("cho"):wait(THREE, 30e9)
    assert.equal(0, unused())
    g:run "10s"
    assert.equal(6, g:total("tcp", "open_connections"))
    assert.equal(0, unused())
  end)
end)

describe("tcp with heavy loss on a long path #slow", function()
  -- Most pairs of a new group have yet to connect, so they have no round trip of their own.
  for _, case in ipairs { { latency = "150ms", loss = 0.5 }, { latency = "300ms", loss = 0.4 } } do
    it("connects the members of a new group: " .. case.latency, function()
      group.each_seed(4, function(seed)
        local g = group.empty { seed = seed, stack = "tcp", latency = case.latency,
          with = { tcpping = { initial_hosts = "m1" } } }
        local names = {}
        for index = 1, 16 do names[index] = "m" .. index end
        g:form { "m1" }
        for index = 2, #names do g:join(names[index]) end
        g:wait(names, 30e9)
        local view = g:view "m1"
        g.sim:set { loss = case.loss, tcp_window = "1MB" }
        assert.equal(view, g:run("30s"):view "m1")
        assert.equal(0, g:total("tcp", "rejected_greeting"))
      end)
    end)
  end
end)

local function forget_all(g, names)
  for _, from in ipairs(names) do
    for _, to in ipairs(names) do g.sim:reset { from = from, to = to, silent = true } end
  end
end

for _, middlebox in ipairs { "firewall", "proxy" } do
  describe("tcp behind a " .. middlebox, function()
    for kind, stack in pairs { plain = "tcp", encrypted = SEALED } do
      it("replaces forgotten connections before any suspicion: " .. kind .. " #slow",
        with_group(THREE, { seeds = 2, stack = stack }, function(g)
          g:run("3s").sim:set { middlebox = middlebox }
          forget_all(g, THREE)
          flood(g, "bob", 100, 1000)
          assert_received(g:run "7s", "cho", 100, 1000)
          assert.equal("ann|2 {ann bob cho}", g:run("1min"):view "cho")
          assert.equal(0, g:total("fd_all", "suspected") + g:total("fd_sock", "suspected"))
          assert.equal(6, g:total("tcp", "open_connections"))
        end))
    end

    it("replaces forgotten connections in time on a long path", with_group(THREE, {}, function(g)
      g.sim:set { middlebox = middlebox, latency = "300ms" }
      forget_all(g:run "10s", THREE)
      assert.equal("ann|2 {ann bob cho}", g:run("1min"):view "cho")
    end))

    it("merges although the connection between the subgroups is dead",
      with_group(TWO, { seeds = 2 }, function(g)
        g.sim:set { middlebox = middlebox }
        local rule = g.sim:drop {}
        g:run("20s"):agree { "ann" }
        forget_all(g, TWO)
        g.sim:clear(rule)
        g:wait(TWO, 40e9)
      end))

    for _, timeout in ipairs { "25s", "1min" } do
      it("detects a crash at once although idle connections last only " .. timeout .. " #slow",
        with_group(THREE, { seeds = 1 }, function(g)
          g.sim:set { middlebox = middlebox, middlebox_timeout = timeout }
          local connects = g:total("fd_sock", "connects")
          assert.equal(connects, g:run("150s"):total("fd_sock", "connects"))
          g.sim:kill "cho"
          g:wait(TWO, FAST)
        end))
    end

    it("replaces a forgotten connection of fd_sock", with_group(THREE, { seeds = 1 }, function(g)
      g.sim:set { middlebox = middlebox }
      forget_all(g, THREE)
      g:run("30s").sim:kill "cho"
      g:wait(TWO, FAST)
    end))

    it("needs a keepalive within middlebox_timeout", with_group(TWO, { seeds = 1 }, function(g)
      g.sim:set { middlebox = middlebox, middlebox_timeout = "10s" }
      local connects = g:total("fd_sock", "connects")
      assert.equal(connects + 2, g:run("30s"):total("fd_sock", "connects"))
      assert.same({ 0, 0 }, { g:total("fd_sock", "suspected"), g:total("tcp", "rescues") })
    end))
  end)
end

describe("tcp without a word from fd_sock", function()
  for _, victim in ipairs { "ann", "cho" } do
    local survivors = victim == "ann" and { "bob", "cho" } or TWO
    it("verifies a member whose port refuses connections: " .. victim,
      with_group(THREE, { seeds = 2, stack = NO_FD_SOCK }, function(g)
        g.sim:kill(victim)
        g:wait(survivors, 4e9)
      end))

    it("verifies a member whose address a joiner has: " .. victim,
      with_group(THREE, { seeds = 2 }, function(g)
        g:run("3s"):kill(victim):join(victim):wait(THREE, 4e9)
      end))
  end
end)

describe("tcp on a link of 1 Mbit/s", function()
  local function assert_sent_once(g, size, seconds)
    g:run(seconds .. "s")
    assert_received(g, "bob", 1, size)
    assert.equal(0, g:total("tcp", "send_dropped"))
    assert.equal(0, g:total("nakack", "xmit_rsps_sent") + g:total("unicast", "xmit_rsps_sent"))
  end

  it("sends a unicast that exceeds send_queue once #slow",
    with_group(TWO, { seeds = 1 }, function(g)
    g.sim:set { capacity = "125kB" }
    flood(g, "ann", 1, 12e6, "bob")
    assert_sent_once(g, 12e6, 110)
  end))

  for _, mode in ipairs { "nak", "ack" } do
    for _, to in ipairs { "bob", false } do
      local with = { nakack = { retransmission = mode }, unicast = { retransmission = mode } }
      it(("does not delay %s in %s mode behind unicasts in the other direction")
        :format(to and "unicasts" or "multicasts", mode) .. " #slow", function()
        local g = group.new { names = TWO, stack = "tcp", with = with, latency = "5ms",
          checking = false }
        local received, payload = 0, body(1, 50000)
        g.sim:set { capacity = "1250kB", tcp_window = "64kB" }
        g.sim:set { from = "bob", to = "ann", capacity = "125kB" }
        g.ann:on("message", function() end)
        g.bob:on("message", function(m) received = received + m.len end)
        g.sim:spawn(function() while g.bob:send(payload, { to = "ann" }) do end end)
        g.sim:spawn(function() while g.ann:send(payload, { to = to or nil }) do end end)
        g:run "25s"
        assert.is_true(received > 25 * 1000000, received)
      end)
    end
  end

  it("repeats no queued multicast that a stability round has overtaken #slow",
    with_group(THREE, { seeds = 1 }, function(g)
      g.sim:set { from = "cho", to = "bob", capacity = "100kB" }
      flood(g, "cho", 1, 6e6)
      assert_sent_once(g, 6e6, 70)
      assert.equal(1, #g.warnings)
      assert.matches("bob holds back this member's multicasts: %d+ in transit", g.warnings[1])
    end))
end)

describe("tcp with 100 silent hosts as seeds", function()
  -- Seeds are tried in the order of their addresses. `before` silent hosts precede the live one.
  local function new_group(latency, before)
    local g = group.empty { stack = "tcp", latency = latency,
      with = { tcpping = { initial_hosts = "10.0.0.1" } } } -- ann has no seed for bob.
    local hosts = {}
    for n = 1, 100 do hosts[n] = (n <= before and "9.0.0." or "11.0.0.") .. n end
    g:form { "ann" }
    g.with = { tcpping = { initial_hosts = table.concat(hosts, ",") .. ",10.0.0.1" } }
    return g
  end

  it("finds the live one in its first round, with a bounded number of connects #slow", function()
    local g, most = new_group("1ms", 100):join "bob", 0
    for _ = 1, 2000 do most = math.max(most, tcp(g:run "10ms", "bob").open_connections) end
    assert.equal("ann|1 {ann bob}", g:view "bob")
    assert.equal(0, #g.warnings)
    assert.is_true(most >= 128 and most <= 130, most)

    -- A member does not wait for the seeds.
    for _ = 1, 50 do
      reset_all(g, TWO)
      g:run("5ms").bob:send "hello"
      assert.equal("connected", route(g:run "10ms", "bob", ANN).state)
      g:run "200ms"
    end
    g:close()
  end)

  it("waits for the turn of the live one, even beyond join_timeout", function()
    local g = new_group("1ms", 100)
    g.with.tcpping.port_range, g.with.gms = 10, { join_timeout = "200ms" }
    assert.equal("ann|1 {ann bob}", g:join("bob"):run("500ms"):view "bob")
    g:close()
  end)

  it("reaches a distant one in the end #slow", function()
    local g = new_group("150ms", 50):form { "bob" }
    g:wait(TWO, 60e9)
    g:close()
  end)
end)

describe("a tcp connection that is identified by a relayed packet", function()
  it("gets no output if it names another member than the sender #slow",
    with_group(THREE, { stack = SEALED, seeds = 2, with = { tcpping = { port_range = 0,
      initial_hosts = "10.0.0.1,10.0.0.4" } } }, function(g)
      local eve, cho = tcp_peer.new(g.sim, "eve"), "10.0.0.3:7800"
      g.sim:set { from = "ann", to = "bob", latency = "500ms" } -- Lets the copy arrive first.
      g:run "3s" -- Older packets for the seed are dropped.
      local copy = eve:accept("10.0.0.4:7800", ANN):input():sub(#greeting(ANN) + 1)
      local accepted = g.bob.stack.encrypt.accepted
      local impostor = eve:connect(BOB, greeting(cho) .. copy)
      assert.is_true(g.bob.stack.encrypt.accepted > accepted)
      g.bob:send "hello"
      assert.same({ "hello" }, g:run("20ms").bodies.cho)
      assert.equal("", impostor:input())
    end))

  it("is closed if the member keeps using its own #slow", with_group(TWO, {}, function(g)
    local eve = tcp_peer.new(g:run("3s").sim, "eve")
    local impostor = eve:connect(ANN, greeting(BOB) .. multicast "hi")
    flood(g, "ann", 10, 1000)
    for _ = 1, 50 do g:run("100ms").bob:send "hello" end
    assert.is_false(impostor:is_open())
    assert.equal(60, #g:run("10ms").bodies.bob)
  end))

  it("cannot keep a dead member in the view with an endless frame #slow",
    with_group(TWO, { seeds = 2, with = { tcp = { idle_timeout = "20s" } } }, function(g)
      g:run("3s").sim:kill("bob", { silent = true })
      local impostor = tcp_peer.new(g.sim, "eve"):connect(ANN,
        greeting(BOB) .. multicast "hi" .. tcp_peer.u32(10000))
      for _ = 1, 40 do
        if impostor:is_open() then impostor:write "x" end
        g:run "1s"
      end
      g:agree { "ann" }
    end))
end)

describe("an unidentified tcp connection", function()
  local ONLY_GREETS = greeting(BOB) .. tcp_peer.frame "garbage"

  it("gets no output while there is a working one", with_group(TWO, {}, function(g)
    local impostor = tcp_peer.new(g:run("3s").sim, "eve"):connect(ANN, ONLY_GREETS)
    flood(g, "ann", 10, 1000)
    assert_received(g:run "20ms", "bob", 10, 1000)
    g:run "3s"
    assert.equal(tcp_peer.CLOSE, impostor:input())
    assert.equal(1, tcp(g, "ann").rejected_timeout)
    assert.equal(1, g:total("tcp", "connects"))
  end))

  it("stays open while its first frame is arriving", with_group(TWO, {}, function(g)
    local slow = tcp_peer.new(g.sim, "eve"):connect(ANN, greeting(NOBODY) .. tcp_peer.u32(1000))
    for _ = 1, 6 do slow:write("x").sim:run "1s" end
    assert.equal(0, tcp(g, "ann").rejected_timeout)
    g:run "3s"
    assert.equal(1, tcp(g, "ann").rejected_timeout)
  end))

  it("gets no output while the member cannot be reached",
    with_group(TWO, { stack = NO_FD_SOCK }, function(g)
      g.ann.stack.verify_suspect.timeout = "10s" -- Keeps bob in the view despite the refusals.
      local eve, connections = tcp_peer.new(g:run("3s").sim, "eve"), {}
      g.sim:pause "bob" -- Keeps bob from connecting to ann.
      g.sim:set { from = "ann", to = "bob", firewall = "reject_tcp" }
      reset_all(g, TWO)
      for n = 1, 8 do
        connections[n] = eve:connect(ANN, ONLY_GREETS)
        g.ann:send "secret"
        g:run "500ms"
      end
      for _, impostor in ipairs(connections) do assert.not_matches("secret", impostor:input()) end
      g.sim:set { from = "ann", to = "bob", firewall = "none" }
      g.ann:send "again"
      assert.equal("connected", route(g:run "1s", "ann", BOB).state)
    end))

  it("cannot prevent a merge by greeting with the addresses of the other side",
    with_group(TWO, { stack = SEALED, seeds = 2 }, function(g)
      local eve, connections = tcp_peer.new(g.sim, "eve"), {}
      g.sim:partition({ "ann" }, { "bob" })
      g:run("3min"):agree { "ann" }
      for round = 1, 70 do
        if round == 10 then g.sim:heal() end
        table.insert(connections, eve:connect(ANN, greeting(BOB)))
        table.insert(connections, eve:connect(BOB, greeting(ANN)))
        g:run "500ms"
      end
      g:agree(TWO)
      for _, connection in ipairs(connections) do assert.is_true(#connection:input() <= 4) end
    end))

  it("is closed if it sends garbage, with one log record per cause",
    with_group(TWO, {}, function(g)
      local eve, ann, reasons = tcp_peer.new(g.sim, "eve"), tcp(g, "ann"), {}
      neap.log.configure { level = "warning", sink = function(line)
        reasons[#reasons + 1] = line:find "closed a connection" and line or nil
      end }
      finally(function() neap.log.configure { level = false, sink = false } end)
      local slow = eve:connect(ANN, "b")
      for _ = 1, 5 do
        for _, bytes in ipairs { "GET / HTTP/1.1\r\n\r\n", "\22\3\1\2\0\1\0\1\252\3\3",
          "\127\255\255\255", "bela\41\70\255\255", greeting(NOBODY) .. tcp_peer.u32(40e6),
          greeting(NOBODY) .. tcp_peer.u32(200e3), greeting(NOBODY) .. tcp_peer.u32(0) } do
          assert.is_false(eve:connect(ANN, bytes):is_open())
        end
        eve:connect(ANN):close()
      end
      for byte in ("ela\41"):gmatch "." do slow:write(byte).sim:run "1s" end
      assert.is_false(slow:is_open())
      assert.same({ 20, 15, 1, 1 },
        { ann.rejected_greeting, ann.rejected_length, ann.rejected_timeout, ann.open_connections })
      assert.equal(3, #reasons)
      expect.has(reasons[1], "10.0.0.3")
      assert.equal("ann|1 {ann bob}", g:run("1min"):view "bob")
    end))

  it("gives way to newer ones, so that a flood keeps no member out",
    with_group(TWO, { with = { tcp = { connect_timeout = "1min" } } }, function(g)
      local eve = tcp_peer.new(g.sim, "eve")
      for n = 1, 200 do eve:connect(ANN, n % 2 == 0 and ONLY_GREETS or nil) end
      assert.equal(64, tcp(g, "ann").unidentified_connections)
      g:form({ "cho" }):agree(THREE)
      assert.equal(0, g:total("tcp", "disconnects"))
    end))
end)

describe("tcp input", function()
  local function receiver()
    local sim, bodies = neap.sim {}, {}
    sim:join("chat", { stack = TRANSPORT_ONLY, name = "ann", with = { tcp = { max_frame = "1MB" } },
      on = { message = function(m) bodies[#bodies + 1] = m.body end } })
    finally(function() sim:close() end)
    return sim, bodies
  end

  it("may have frames larger than any that Neap sends, up to max_frame #slow", function()
    local sim, bodies = receiver()
    local connection = tcp_peer.new(sim, "eve"):connect(ANN, greeting(NOBODY))
    local sizes = { 70000, 8, 65480, 65536, 900000, 8 }
    for n, size in ipairs(sizes) do connection:write(multicast(body(n, size))) end
    for n, size in ipairs(sizes) do assert(bodies[n] == body(n, size), n) end
    assert.is_true(connection:is_open())
    assert.is_false(connection:write(tcp_peer.u32(1e6 + 1)):is_open())
  end)

  it("from a seed that is no member is limited to small frames",
    with_group({ "ann" }, { with = { tcpping = { initial_hosts = BOB, port_range = 0 } } },
      function(g)
        local connection = tcp_peer.new(g.sim, "eve"):accept(BOB, ANN)
        assert.is_true(connection:is_open())
        assert.is_false(connection:write(tcp_peer.u32(200e3)):is_open())
        assert.equal(1, tcp(g, "ann").rejected_length)
      end))

  it("ends at a close frame", function()
    local sim, bodies = receiver()
    local bytes = greeting(NOBODY) .. multicast "a" .. tcp_peer.CLOSE .. multicast "b"
    assert.is_false(tcp_peer.new(sim, "eve"):connect(ANN, bytes):is_open())
    assert.same({ "a" }, bodies)
  end)

  it("comes from a limited number of non-members", function()
    local sim = receiver()
    local hosts, connections = { tcp_peer.new(sim, "eve"), tcp_peer.new(sim, "fay") }, {}
    for n = 1, 300 do
      connections[n] = hosts[n % 2 + 1]:connect(ANN, greeting("10.9.9.9:" .. n) .. multicast "a")
    end
    for n = 1, 300 do assert.equal(n > 300 - 256, connections[n]:is_open()) end
  end)
end)

describe("the simulator's tools over tcp", function()
  it("drop, delay and duplicate messages by rule", with_group(TWO, {}, function(g)
    g.sim:drop { from = "ann", to = "bob", body = "b" }
    g.sim:delay { from = "ann", to = "bob", body = "a", by = "10ms" }
    g.sim:duplicate { from = "ann", to = "bob", body = "c" }
    for text in ("abc"):gmatch "." do g.ann:send(text, { reliable = false }) end
    assert.same({ "c", "c", "a" }, g:run("1s").bodies.bob)
  end))

  it("show frames in a ladder and in a capture #slow", function()
    local path = build.write("tcp.pcapng", "")
    local sim = neap.sim { log = 1000 }
    sim:capture(path)
    for _, name in ipairs(TWO) do
      sim:join("chat", { stack = "tcp", name = name })
      sim:run "2s"
    end
    sim:capture(false)
    assert.matches("JOIN_REQ", ladder.text(sim:log(), TWO):upper())
    assert.matches("JOIN_REQ", (build.run(build.neap .. " decode " .. path)):upper())
    sim:close()
  end)
end)
