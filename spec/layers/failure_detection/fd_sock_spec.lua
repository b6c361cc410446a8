-- fd_sock detects crashes at once, and never causes the exclusion of a member that responds.

local dissect = require "neap.wire.dissect"
local expect = require "support.expect"
local golden = require "support.golden"
local group = require "support.group"
local jgroups_member = require "support.fixtures.jgroups_member"
local neap = require "neap"
local sockets = require "support.sockets"
local why = require "neap.why"

local THREE, FIVE = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dee", "eve" }
local FAST = 200e6 -- The time in which a crash must lead to a new view, in ns.

local function fd_sock(g, name) return g[name].stack.fd_sock end

-- Returns a test body that calls f(group) for several seeds, after `names` have joined.
local function with_group(names, f)
  return function()
    group.each_seed(5, function(seed)
      local g = group.empty { seed = seed, stack = "lan", jitter = "1ms",
        with = { udp = { bind_port = 17800 } } }
      f(g:form(names))
    end)
  end
end

local function reset_all(g, names)
  local count = 0
  for _, from in ipairs(names) do
    for _, to in ipairs(names) do count = count + g.sim:reset { from = from, to = to } end
  end
  return count
end

-- Returns a layer with raw access to the sockets of a host, which need not be a member.
local function raw_sockets(g, host)
  local channel = g.sim:join("raw", { name = host, stack = sockets.stack(),
    with = { udp = { group = "239.1.1.1:1" } } })
  g:run "1ms"
  return channel.stack.sockets
end

describe("fd_sock", function()
  for _, victims in ipairs { "ann", "cho", "eve", "ann bob", "cho dee", "eve ann", "ann cho",
    "ann bob cho dee" } do
    it("detects the crash of " .. victims .. " at once #slow", with_group(FIVE, function(g)
      local survivors = {}
      for _, name in ipairs(FIVE) do
        if victims:find(name) then g.sim:kill(name) else table.insert(survivors, name) end
      end
      g:wait(survivors, FAST)
      g:run "2s"
      assert.equal(#survivors > 1 and #survivors or 0, g:total("fd_sock", "connected"))
      assert.equal(0, #g.warnings)
    end))
  end

  it("detects a crash at any moment after a join #slow", with_group(THREE, function(g)
    for delay = 0, 12 do
      g:join "dee"
      repeat g:run "500us" until #g.ann:view().members == 4
      g:run(delay .. "ms").sim:kill "dee"
      g:wait(THREE, FAST)
      g:run "10s"
    end
  end))

  it("detects crashes after traffic has exhausted the ICMP limit", with_group(THREE, function(g)
    g.sim:set { from = "bob", to = "ann", latency = "20ms" }
    g.sim:kill "bob"
    g.sim:kill "cho"
    for _ = 1, 10 do
      assert(g.ann:send("hello", { to = "cho" }))
      g:run "1ms"
    end
    assert.is_true(g:wait({ "ann" }, FAST) > 70e6)
  end))

  -- Forms a group in which ann and bob share a host.
  local function share_host(g)
    for index, name in ipairs { "ann", "bob", "cho", "dee" } do
      g.with.udp = { bind_addr = "10.9.9." .. math.max(index, 2), bind_port = 1000 * index }
      g:form { name }
    end
    return g:run "1s"
  end

  it("detects a crash when another member gets all ICMP errors", with_group({}, function(g)
    share_host(g).sim:set { from = "cho", to = "ann", latency = "20ms" }
    g.sim:kill "dee"
    for _ = 1, 10 do
      assert(g.bob:send("hello", { to = "dee" }))
      g:run "1ms"
    end
    assert.is_true(g:wait(THREE, FAST) > 100e6)
  end))

  -- Makes `from` tell ann that dee's port is closed, as if a firewall had rejected its
  -- packets.
  local function relay_refusal(g, from)
    local message = { type = "empty", flags = 0, src = g[from].address,
      dest = g.ann.address, headers = {
        { protocol = 1035, class = 1035, fields = { type = 5, refused = "10.9.9.4:4000" } },
        jgroups_member.header("tp", { cluster = "chat", flag = 0 }),
      } }
    g.sim:inject { from = from, to = "ann",
      bytes = dissect.encode { version = 0x2946, messages = { message } } }
  end

  for _, case in ipairs { { "bob", "on this host", true }, { "cho", "elsewhere", false } } do
    local from, place, is_faster = unpack(case)
    it("keeps a suspect that rejects only a member " .. place, with_group({}, function(g)
      local view, verify = share_host(g):view "ann", g.ann.stack.verify_suspect
      g.sim:set { middlebox = "proxy" }
      g.sim:drop { layer = "verify_suspect", from = "dee", to = "ann", times = 15 }
      assert.equal(1, g.sim:reset { from = "cho", to = "dee" })
      relay_refusal(g:run "10ms", from)
      g:run "150ms"
      assert.equal(is_faster, verify.unsuspected == 1)
      assert.equal(view, g:run("5s"):view "ann")
    end))
  end

  it("waits for the verification timeout if ICMP is filtered", with_group(THREE, function(g)
    g.sim:set { firewall = "drop_icmp" }
    g.sim:kill "cho"
    g:run "1s"
    expect.has(tostring(why.suspected("cho", g.ann)),
      "cho is suspected by ann and bob: its connection closed")
    g:wait({ "ann", "bob" }, FAST)
  end))

  it("repeats a lost suspicion", with_group(THREE, function(g)
    g.sim:drop { layer = "fd_sock", type = "suspect", to = "ann", times = 2 }
    g.sim:kill "cho"
    assert.is_true(g:wait({ "ann", "bob" }, 1e9) >= 750e6)
  end))

  it("leaves a silent death to the heartbeats", with_group(THREE, function(g)
    g.sim:kill("cho", { silent = true })
    assert.is_true(g:wait({ "ann", "bob" }, 12e9) > 6e9)
    assert.equal(0, g:total("fd_sock", "suspected"))
  end))

  it("does not suspect a paused member that becomes the neighbor", with_group(THREE, function(g)
    g.sim:pause "cho"
    g:leave("bob"):run "20s"
    g.sim:resume "cho"
    g:run("20s"):agree { "ann", "cho" }
    assert.same({ 0, 0 }, { g:total("fd_sock", "suspected"), #g.warnings })
    assert.equal(2, g:total("fd_sock", "connected"))
  end))

  it("does not suspect a paused member whose connection is reset", with_group(THREE, function(g)
    for _, name in ipairs(THREE) do g[name].stack.fd_all.timeout = "40s" end
    local view = g:view "ann"
    g.sim:pause "cho"
    assert.equal(1, g.sim:reset { from = "bob", to = "cho" })
    g:run("25s").sim:resume "cho"
    assert.equal(view, g:run("20s"):view "ann")
    assert.equal(0, g:total("fd_sock", "suspected"))
  end))

  for _, case in ipairs { { "proxy", 0 }, { "proxy", 0.15 }, { "proxy", 0.3 }, { "firewall", 0 },
    { "firewall", 0.3 } } do
    local middlebox, loss = unpack(case)
    it(("excludes nobody if a %s ends connections at a loss of %g #slow"):format(middlebox, loss),
      with_group(THREE, function(g)
        local view, resets = g:view "ann", 0
        g.sim:set { loss = loss, middlebox = middlebox }
        while resets < 100 do resets = resets + reset_all(g:run "700ms", THREE) end
        g.sim:set { loss = 0 }
        g:run("1min"):agree(THREE)
        assert.equal(view, g:view "ann")
        if middlebox == "proxy" then
          assert.is_true(g:total("verify_suspect", "unsuspected") > 30)
        elseif loss == 0 then -- With loss, the next reset can hit the new connection's handshake.
          assert.equal(0, g:total("fd_sock", "suspected"))
        end
        assert.equal(0, g:total("fd_sock", "suspects"))
        assert.equal(3, g:total("fd_sock", "connected"))
      end))
  end

  for _, case in ipairs { { "none", 1e9 + FAST }, { "drop_icmp", 3e9 + FAST } } do
    local firewall, limit = unpack(case)
    it("detects a crash that resets the connection, with firewall = " .. firewall,
      with_group(THREE, function(g)
        g.sim:set { firewall = firewall }
        g:run("18s").sim:pause "cho" -- It does not read the keepalive.
        g:run("3s").sim:kill "cho"
        assert.is_true(g:wait({ "ann", "bob" }, limit) > 1e9)
      end))
  end

  it("rebuilds the ring after a merge", with_group(THREE, function(g)
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g:run("3min"):agree({ "bob", "cho" }).sim:heal()
    g:wait(THREE, 60e9)
    assert.equal(3, g:run("100ms"):total("fd_sock", "connected"))
    g.sim:kill "ann"
    g:wait({ "bob", "cho" }, FAST)
  end))

  it("ignores a suspicion from a non-member", with_group(THREE, function(g)
    g.sim:set { middlebox = "proxy" }
    g.sim:drop { from = "ann" }
    assert(g.sim:inject_view("ann", { "ann", "cho" }))
    assert.equal(1, g:run("1ms").sim:reset { from = "bob", to = "cho" })
    g:run "100ms"
    assert.same({ 0, 1 }, { fd_sock(g, "ann").suspected, fd_sock(g, "bob").suspected })
  end))

  it("suspects nobody when members leave together", with_group(FIVE, function(g)
    g:leave("ann"):leave("cho"):leave("dee"):run("5s"):agree { "bob", "eve" }
    assert.equal(0, g:total("fd_sock", "suspected"))
    assert.equal(4, g:total("fd_sock", "open_connections"))
  end))

  it("does not suspect a leaver whose view arrives late", with_group(THREE, function(g)
    g.sim:delay { from = "ann", to = "bob", by = "300ms" }
    g:leave("cho"):run("5s"):agree { "ann", "bob" }
    assert.equal(0, g:total("fd_sock", "suspected"))
  end))

  it("tells 50 leaves from 50 crashes while connections are reaped #slow",
    with_group({ "ann", "bob" }, function(g)
      for round = 1, 100 do
        reset_all(g, { "ann", "bob" }) -- They then connect to each other at the same moment.
        g:run("1500ms"):form { "cho" }
        assert.equal(3, reset_all(g, THREE))
        g:run("1500ms"):agree(THREE)
        if round % 2 == 1 then g:leave "cho" else g.sim:kill "cho" end
        g:wait({ "ann", "bob" }, FAST)
        g:run "1s"
        assert.equal(("ann|%d {ann bob}"):format(1 + 2 * round), g:view "ann")
        assert.equal(math.ceil(round / 2), g:gms("ann").leaves)
        assert.equal(math.floor(round / 2), g:gms("ann").exclusions)
      end
    end))

  for _, firewall in ipairs { "drop_tcp", "reject_tcp" } do
    it("warns once and backs off with firewall = " .. firewall .. " #slow",
      with_group({}, function(g)
      local warnings = {}
      g.sim:set { from = "ann", to = "bob", firewall = firewall }
      g:form(THREE).ann:on("warning", function(w) table.insert(warnings, w) end)
      g:run "10min"
      assert.equal("ann|2 {ann bob cho}", g:view "ann")
      assert.equal(1, #warnings)
      expect.has(warnings[1].text, "cannot connect to bob at TCP 10.0.0.2:17900 (firewall?)")
      assert.equal(0, g:total("fd_sock", "suspected"))
      assert.is_true(fd_sock(g, "ann").connect_failures < 20)
      expect.has(tostring(why.suspected("bob", g.ann)), "at ann: no TCP connection")
      g.sim:set { from = "ann", to = "bob", firewall = "none" }
      assert.equal(1, fd_sock(g:run "1min", "ann").connected)
    end))
  end

  for _, case in ipairs { { "lan", "from the start" }, { "lan", "later" },
    { "tcp", "from the start" }, { "tcp", "later" } } do
    local stack, when = unpack(case)
    it(("takes ports that are rejected %s for no sign of a crash, on %s #slow"):format(when, stack),
      group.seeds(function()
        local g = group.empty { stack = stack }
        local function set(firewall) g.sim:set { from = "ann", to = "bob", firewall = firewall } end
        if when == "later" then g:form(THREE):run "1s" end
        set "reject_tcp"
        if when == "later" then g.sim:reset { from = "ann", to = "bob" } else g:form(THREE) end
        local view = g:run("1500ms"):view "ann"
        for _ = 1, 3 do
          set "reject"
          reset_all(g, stack == "tcp" and { "ann", "bob" } or {})
          for _ = 1, 10 do
            assert(g.ann:send("hello", { to = "bob" }))
            assert(g:run("100ms").bob:send("hello", { to = "ann" }))
          end
          set "reject_tcp"
          assert.equal(view, g:run("5s"):view "ann")
        end
        set "none"
        g:run("1min").sim:kill "bob"
        g:wait({ "ann", "cho" }, FAST)
      end))
  end

  it("joins although its ports are taken, and uses one later #slow", with_group({}, function(g)
    local other = raw_sockets(g, "ann")
    for port = 17900, 17903 do assert(other:listen("10.0.0.1:" .. port)) end
    g:form(THREE):run("2min"):agree(THREE)
    assert.equal(2, #g.warnings) -- One at ann, and one at cho, which cannot connect to it.
    other:shut "3"
    g:run "2min"
    assert.equal(17902, fd_sock(g, "ann").local_port)
    assert.equal(0, g:total("fd_sock", "suspected"))
    g.sim:kill "ann"
    g:wait({ "bob", "cho" }, FAST)
  end))

  it("skips a candidate port that belongs to another member #slow", with_group({}, function(g)
    g.with.udp.bind_addr = "10.9.9.9"
    assert(raw_sockets(g, "other"):listen "10.9.9.9:17900")
    g:form(THREE):run "5s" -- Each member listens on the first candidate port of the next.
    g.sim:kill "cho"
    g:wait({ "ann", "bob" }, FAST)
  end))
end)

describe("a connection of fd_sock", function()
  local function hex(bytes)
    return (bytes:gsub(".", function(c) return ("%02x"):format(c:byte()) end))
  end

  -- The start of a connection between two JGroups members, A and B, of the cluster "gold".
  local A, B = "80000000000000014a47000000000001", "80000000000000024a47000000000002"
  local GREETING = "62656c6129460007047f00000145ec"
  local CONNECT = "0000003102000002" .. A .. "00010047005d03000000000002" .. B
  local CONNECT_RSP = "0000003702000002" .. B .. "00010047005d0400000000010004676f6c6402" .. B

  local function encoded(channel)
    local digits = channel.address:gsub("-", "")
    return digits:sub(17) .. digits:sub(1, 16)
  end

  local function send(g, raw, text)
    local id = tostring(raw:connect "10.0.0.1:17900")
    g:run "10ms"
    raw:write(id .. " " .. text)
    g:run "10ms"
    return id
  end

  it("has the frames of a JGroups capture #slow", with_group({ "ann" }, function(g)
    local capture = hex(golden.text "udp-basic.pcap")
    for _, frame in ipairs { GREETING, CONNECT, CONNECT_RSP } do expect.has(capture, frame) end
    local raw, ann = raw_sockets(g, "bob"), encoded(g.ann)
    local response = CONNECT_RSP:gsub(B, ann):gsub(hex "gold", hex "chat")
    assert.equal(response:rep(2), raw:status(send(g, raw, GREETING .. CONNECT:rep(2))).hex)

    assert(raw:listen "10.0.0.2:17900")
    g:form({ "bob" }):run "5500ms"
    local request = CONNECT:gsub(A, ann):gsub(B, encoded(g.bob))
    assert.equal(GREETING:gsub("7f", "0a") .. request .. "fffffffb", raw:status("3").hex)
  end))

  it("is shared with a JGroups member that greets as 127.0.0.1 #slow", with_group({}, function(g)
    local ann, raw = g:form({ "ann" }).ann, raw_sockets(g, "fay")
    local fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(ann.address)
    g:run "50ms"
    local port = ann.stack.udp:list_addresses()[1].physical_address:match "%d+$" + 100
    local function connect(from, to)
      return (CONNECT:gsub(A, encoded(from)):gsub(B, encoded(to)))
    end
    local id = send(g, raw, GREETING:sub(1, -5) .. ("%04x"):format(port) .. connect(fay, ann))
    g:run "500ms"
    expect.has(raw:status(id).hex, connect(ann, fay))
    raw:write(id .. " " .. CONNECT_RSP:gsub(B, encoded(fay)))
    assert.equal(1, fd_sock(g:run "10ms", "ann").connected)

    -- JGroups would not notice a close during a partition, and would refuse the next connection.
    fay:stop()
    g:wait({ "ann" }, 60e9)
    g:run "1min"
    assert.equal("open", raw:status(id).state)
    raw:shut(id)
    assert.equal(0, fd_sock(g:run "10ms", "ann").open_connections)
  end))

  it("is closed on invalid input", with_group(THREE, function(g)
    local raw = raw_sockets(g, "eve")
    for n, text in ipairs { hex "GET / HTTP/1.1", "62656c612946ffff" .. ("00"):rep(300),
      "62656c612946000105", GREETING .. "7fffffff", GREETING .. "80000000", GREETING .. "00000000",
      GREETING .. "000000050000000000", GREETING .. "000000fd",
      GREETING .. CONNECT:gsub("5d03", "5d01") } do
      assert.not_equal("open", raw:status(send(g, raw, text)).state)
      assert.equal(n, fd_sock(g, "ann").malformed)
    end
  end))

  it("logs the source of a port scan, at a limited rate", with_group(THREE, function(g)
    local raw, records = raw_sockets(g, "eve"), {}
    neap.log.configure { level = "warning", sink = function(_, record)
      table.insert(records, record.event .. " " .. tostring(record.from))
    end }
    finally(function() neap.log.configure { level = false, sink = false } end)
    for _ = 1, 5 do send(g:run "1s", raw, hex "GET / HTTP/1.1") end
    assert.same({ "bad_connection 10.0.0.4:0" }, records)
  end))

  it("survives a flood of corrupt and unfinished greetings", with_group(THREE, function(g)
    local raw, valid = raw_sockets(g, "eve"), GREETING .. CONNECT
    local connects = g:total("fd_sock", "connects")
    for at = 0, #valid - 2, 2 do
      send(g, raw, valid:sub(1, at) .. "ff" .. valid:sub(at + 3))
      send(g, raw, valid:sub(1, at) .. "04" .. valid:sub(at + 3))
      send(g, raw, valid:sub(1, at))
    end
    assert.equal(16, fd_sock(g, "ann").open_connections)
    assert.equal(2, fd_sock(g:run "6s", "ann").open_connections)
    assert.equal(connects, g:total("fd_sock", "connects"))
    assert.same({ 0, 0 }, { g:total("fd_sock", "suspected"), #g.warnings })
  end))
end)
