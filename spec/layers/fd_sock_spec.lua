-- fd_sock detects crashes at once, and never causes the exclusion of a member that responds.

local dissect = require "neap.wire.dissect"
local expect = require "support.expect"
local golden = require "support.golden"
local jgroups_member = require "fixtures.jgroups_member"
local membership = require "support.membership"
local streams = require "support.streams"
local why = require "neap.why"

local THREE, FIVE = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dee", "eve" }
local FAST = 200e6 -- The time in which a crash must lead to a new view, in ns.

local function fd_sock(group, name) return group.channels[name].stack.fd_sock end

-- Returns the sum of a counter over the running members.
local function total(group, layer, counter)
  local sum = 0
  for _, channel in pairs(group.channels) do
    if channel:is_open() then sum = sum + channel.stack[layer][counter] end
  end
  return sum
end

-- Returns a test body that calls f(group) for several seeds, after `names` have joined.
local function with_group(names, f)
  return function()
    membership.each_seed(5, function(seed)
      local group = membership.group { seed = seed, stack = "lan", jitter = "1ms",
        with = { udp = { bind_port = 17800 } } }
      f(group:form(names))
      group:close()
    end)
  end
end

local function reset_all(group, names)
  local count = 0
  for _, from in ipairs(names) do
    for _, to in ipairs(names) do count = count + group.sim:reset { from = from, to = to } end
  end
  return count
end

-- Returns a layer with raw access to the streams of a host, which need not be a member.
local function raw_streams(group, host)
  local channel = group.sim:join("raw", { name = host, stack = streams.stack(),
    with = { udp = { group = "239.1.1.1:1" } } })
  group:run "1ms"
  return channel.stack.streams
end

describe("fd_sock", function()
  for _, victims in ipairs { "ann", "cho", "eve", "ann bob", "cho dee", "eve ann", "ann cho",
    "ann bob cho dee" } do
    it("detects the crash of " .. victims .. " at once", with_group(FIVE, function(group)
      local survivors = {}
      for _, name in ipairs(FIVE) do
        if victims:find(name) then group.sim:kill(name) else table.insert(survivors, name) end
      end
      group:wait(survivors, FAST)
      group:run "2s"
      assert.equal(#survivors > 1 and #survivors or 0, total(group, "fd_sock", "connected"))
      assert.equal(0, group.warnings)
    end))
  end

  it("detects a crash at any moment after a join", with_group(THREE, function(group)
    for delay = 0, 12 do
      group:join "dee"
      repeat group:run "500us" until #group.channels.ann:view().members == 4
      group:run(delay .. "ms").sim:kill "dee"
      group:wait(THREE, FAST)
      group:run "10s"
    end
  end))

  it("detects crashes after traffic has exhausted the ICMP limit", with_group(THREE, function(group)
    group.sim:set { from = "bob", to = "ann", latency = "20ms" }
    group.sim:kill "bob"
    group.sim:kill "cho"
    for _ = 1, 10 do
      assert(group.channels.ann:send("hello", { to = "cho" }))
      group:run "1ms"
    end
    assert.is_true(group:wait({ "ann" }, FAST) > 70e6)
  end))

  -- Forms a group in which ann and bob share a host.
  local function share_host(group)
    for index, name in ipairs { "ann", "bob", "cho", "dee" } do
      group.with.udp = { bind_addr = "10.9.9." .. math.max(index, 2), bind_port = 1000 * index }
      group:form { name }
    end
    return group:run "1s"
  end

  it("detects a crash when another member gets all ICMP errors", with_group({}, function(group)
    share_host(group).sim:set { from = "cho", to = "ann", latency = "20ms" }
    group.sim:kill "dee"
    for _ = 1, 10 do
      assert(group.channels.bob:send("hello", { to = "dee" }))
      group:run "1ms"
    end
    assert.is_true(group:wait(THREE, FAST) > 100e6)
  end))

  -- Makes `from` tell ann that dee's port is closed, as if a firewall had rejected its
  -- packets.
  local function relay_refusal(group, from)
    local message = { type = "empty", flags = 0, src = group.channels[from].address,
      dest = group.channels.ann.address, headers = {
        { protocol = 1035, class = 1035, fields = { type = 5, refused = "10.9.9.4:4000" } },
        jgroups_member.header("tp", { cluster = "chat", flag = 0 }),
      } }
    group.sim:inject { from = from, to = "ann",
      bytes = dissect.encode { version = 0x2946, messages = { message } } }
  end

  for _, case in ipairs { { "bob", "on this host", true }, { "cho", "elsewhere", false } } do
    local from, place, is_faster = unpack(case)
    it("keeps a suspect that rejects only a member " .. place, with_group({}, function(group)
      local view, verify = share_host(group):view "ann", group.channels.ann.stack.verify_suspect
      group.sim:drop { layer = "verify_suspect", from = "dee", to = "ann", times = 15 }
      assert.equal(1, group.sim:reset { from = "cho", to = "dee" })
      relay_refusal(group:run "10ms", from)
      group:run "150ms"
      assert.equal(is_faster, verify.unsuspected == 1)
      assert.equal(view, group:run("5s"):view "ann")
    end))
  end

  it("waits for the verification timeout if ICMP is filtered", with_group(THREE, function(group)
    group.sim:set { firewall = "drop_icmp" }
    group.sim:kill "cho"
    group:run "1s"
    expect.has(tostring(why.suspected("cho", group.channels.ann)),
      "cho is suspected by ann and bob: its connection closed")
    group:wait({ "ann", "bob" }, FAST)
  end))

  it("repeats a lost suspicion", with_group(THREE, function(group)
    group.sim:drop { layer = "fd_sock", type = "suspect", to = "ann", times = 2 }
    group.sim:kill "cho"
    assert.is_true(group:wait({ "ann", "bob" }, 1e9) >= 750e6)
  end))

  it("leaves a silent death to the heartbeats", with_group(THREE, function(group)
    group.sim:kill("cho", { silent = true })
    assert.is_true(group:wait({ "ann", "bob" }, 60e9) > 30e9)
    assert.equal(0, total(group, "fd_sock", "suspected"))
  end))

  it("does not suspect a paused member that becomes the neighbor", with_group(THREE, function(group)
    group.sim:pause "cho"
    group:leave("bob"):run "20s"
    group.sim:resume "cho"
    group:run("20s"):agree { "ann", "cho" }
    assert.same({ 0, 0 }, { total(group, "fd_sock", "suspected"), group.warnings })
    assert.equal(2, total(group, "fd_sock", "connected"))
  end))

  for _, loss in ipairs { 0, 0.15, 0.3 } do
    it("excludes nobody for resets at a loss of " .. loss, with_group(THREE, function(group)
      local view, resets = group:view "ann", 0
      group.sim:set { loss = loss }
      while resets < 100 do resets = resets + reset_all(group:run "700ms", THREE) end
      group.sim:set { loss = 0 }
      group:run("1min"):agree(THREE)
      assert.equal(view, group:view "ann")
      assert.is_true(total(group, "verify_suspect", "unsuspected") > 30)
      assert.equal(0, total(group, "fd_sock", "suspects"))
      assert.equal(3, total(group, "fd_sock", "connected"))
    end))
  end

  it("rebuilds the ring after a merge", with_group(THREE, function(group)
    group.sim:partition({ "ann" }, { "bob", "cho" })
    group:run("3min"):agree({ "bob", "cho" }).sim:heal()
    group:wait(THREE, 60e9)
    assert.equal(3, total(group:run "100ms", "fd_sock", "connected"))
    group.sim:kill "ann"
    group:wait({ "bob", "cho" }, FAST)
  end))

  it("ignores a suspicion from a non-member", with_group(THREE, function(group)
    group.sim:drop { from = "ann" }
    assert(group.sim:inject_view("ann", { "ann", "cho" }))
    assert.equal(1, group:run("1ms").sim:reset { from = "bob", to = "cho" })
    group:run "100ms"
    assert.same({ 0, 1 }, { fd_sock(group, "ann").suspected, fd_sock(group, "bob").suspected })
  end))

  it("suspects nobody when members leave together", with_group(FIVE, function(group)
    group:leave("ann"):leave("cho"):leave("dee"):run("5s"):agree { "bob", "eve" }
    assert.equal(0, total(group, "fd_sock", "suspected"))
    assert.equal(4, total(group, "fd_sock", "open_connections"))
  end))

  it("does not suspect a leaver whose view arrives late", with_group(THREE, function(group)
    group.sim:delay { from = "ann", to = "bob", by = "300ms" }
    group:leave("cho"):run("5s"):agree { "ann", "bob" }
    assert.equal(0, total(group, "fd_sock", "suspected"))
  end))

  it("tells 50 leaves from 50 crashes while connections are reaped",
    with_group({ "ann", "bob" }, function(group)
      for round = 1, 100 do
        reset_all(group, THREE) -- ann and bob then connect to each other at the same moment.
        group:run("1500ms"):form { "cho" }
        assert.equal(3, reset_all(group, THREE))
        group:run("1500ms"):agree(THREE)
        if round % 2 == 1 then group:leave "cho" else group.sim:kill "cho" end
        group:wait({ "ann", "bob" }, FAST)
        group:run "1s"
        assert.equal(("ann|%d {ann bob}"):format(1 + 2 * round), group:view "ann")
        assert.equal(math.ceil(round / 2), group:gms("ann").leaves)
        assert.equal(math.floor(round / 2), group:gms("ann").exclusions)
      end
    end))

  for _, firewall in ipairs { "drop_tcp", "reject_tcp" } do
    it("warns once and backs off with firewall = " .. firewall, with_group({}, function(group)
      local warnings = {}
      group.sim:set { from = "ann", to = "bob", firewall = firewall }
      group:form(THREE).channels.ann:on("warning", function(w) table.insert(warnings, w) end)
      group:run "10min"
      assert.equal("ann|2 {ann bob cho}", group:view "ann")
      assert.equal(1, #warnings)
      expect.has(warnings[1].text, "cannot connect to bob at TCP 10.0.0.2:17900 (firewall?)")
      assert.equal(0, total(group, "fd_sock", "suspected"))
      assert.is_true(fd_sock(group, "ann").connect_failures < 20)
      expect.has(tostring(why.suspected("bob", group.channels.ann)), "at ann: no TCP connection")
      group.sim:set { from = "ann", to = "bob", firewall = "none" }
      assert.equal(1, fd_sock(group:run "1min", "ann").connected)
    end))
  end

  it("joins although its ports are taken, and uses one later", with_group({}, function(group)
    local other = raw_streams(group, "ann")
    for port = 17900, 17903 do assert(other:listen("10.0.0.1:" .. port)) end
    group:form(THREE):run("2min"):agree(THREE)
    assert.equal(2, group.warnings) -- One at ann, and one at cho, which cannot connect to it.
    other:shut "3"
    group:run "2min"
    assert.equal(17902, fd_sock(group, "ann").local_port)
    assert.equal(0, total(group, "fd_sock", "suspected"))
    group.sim:kill "ann"
    group:wait({ "bob", "cho" }, FAST)
  end))

  it("skips a candidate port that belongs to another member", with_group({}, function(group)
    group.with.udp.bind_addr = "10.9.9.9"
    assert(raw_streams(group, "other"):listen "10.9.9.9:17900")
    group:form(THREE):run "5s" -- Each member listens on the first candidate port of the next.
    group.sim:kill "cho"
    group:wait({ "ann", "bob" }, FAST)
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

  local function send(group, raw, text)
    local id = tostring(raw:connect "10.0.0.1:17900")
    group:run "10ms"
    raw:write(id .. " " .. text)
    group:run "10ms"
    return id
  end

  it("has the frames of a JGroups capture", with_group({ "ann" }, function(group)
    local capture = hex(golden.text "udp-basic.pcap")
    for _, frame in ipairs { GREETING, CONNECT, CONNECT_RSP } do expect.has(capture, frame) end
    local raw, ann = raw_streams(group, "bob"), encoded(group.channels.ann)
    local response = CONNECT_RSP:gsub(B, ann):gsub(hex "gold", hex "chat")
    assert.equal(response:rep(2), raw:status(send(group, raw, GREETING .. CONNECT:rep(2))).hex)

    assert(raw:listen "10.0.0.2:17900")
    group:form({ "bob" }):run "2s"
    local request = CONNECT:gsub(A, ann):gsub(B, encoded(group.channels.bob))
    assert.equal(GREETING:gsub("7f", "0a") .. request .. "fffffffb", raw:status("3").hex)
  end))

  it("is shared with a JGroups member that greets as 127.0.0.1", with_group({}, function(group)
    local ann, raw = group:form({ "ann" }).channels.ann, raw_streams(group, "fay")
    local fay = jgroups_member.new(group.sim, "fay", "chat")
    fay:join(ann.address)
    group:run "50ms"
    local port = ann.stack.udp:list_addresses()[1].physical_address:match "%d+$" + 100
    local function connect(from, to)
      return (CONNECT:gsub(A, encoded(from)):gsub(B, encoded(to)))
    end
    local id = send(group, raw, GREETING:sub(1, -5) .. ("%04x"):format(port) .. connect(fay, ann))
    group:run "500ms"
    expect.has(raw:status(id).hex, connect(ann, fay))
    raw:write(id .. " " .. CONNECT_RSP:gsub(B, encoded(fay)))
    assert.equal(1, fd_sock(group:run "10ms", "ann").connected)

    -- JGroups would not notice a close during a partition, and would refuse the next connection.
    fay:stop()
    group:wait({ "ann" }, 60e9)
    group:run "1min"
    assert.equal("open", raw:status(id).state)
    raw:shut(id)
    assert.equal(0, fd_sock(group:run "10ms", "ann").open_connections)
  end))

  it("is closed on invalid input", with_group(THREE, function(group)
    local raw = raw_streams(group, "eve")
    for n, text in ipairs { hex "GET / HTTP/1.1", "62656c612946ffff" .. ("00"):rep(300),
      "62656c612946000105", GREETING .. "7fffffff", GREETING .. "80000000", GREETING .. "00000000",
      GREETING .. "000000050000000000", GREETING .. "000000fd",
      GREETING .. CONNECT:gsub("5d03", "5d01") } do
      assert.not_equal("open", raw:status(send(group, raw, text)).state)
      assert.equal(n, fd_sock(group, "ann").malformed)
    end
  end))

  it("survives a flood of corrupt and unfinished greetings", with_group(THREE, function(group)
    local raw, valid = raw_streams(group, "eve"), GREETING .. CONNECT
    local connects = total(group, "fd_sock", "connects")
    for at = 0, #valid - 2, 2 do
      send(group, raw, valid:sub(1, at) .. "ff" .. valid:sub(at + 3))
      send(group, raw, valid:sub(1, at) .. "04" .. valid:sub(at + 3))
      send(group, raw, valid:sub(1, at))
    end
    assert.equal(16, fd_sock(group, "ann").open_connections)
    assert.equal(2, fd_sock(group:run "2s", "ann").open_connections)
    assert.equal(connects, total(group, "fd_sock", "connects"))
    assert.same({ 0, 0 }, { total(group, "fd_sock", "suspected"), group.warnings })
  end))
end)
