-- The udp transport on real sockets: multiple processes, namespaces, system errors, malformed
-- packets and descriptor leaks. Simulated tests are in spec/layers/transport/udp_spec.lua.

local bit = require "bit"
local ffi = require "ffi"
local neap = require "neap"
local netns = require "support.netns"
local processes = require "support.processes"

pcall(ffi.cdef, [[
  int socket(int, int, int);
  int close(int);
  struct neap_spec_in { uint16_t family, port; uint8_t addr[4]; uint8_t zero[8]; };
  int bind(int, const struct neap_spec_in *, unsigned);
  long sendto(int, const void *, size_t, int, const struct neap_spec_in *, unsigned);
]])

local INET, DGRAM = 2, 2

-- Names and ports are derived from the pid to isolate concurrent runs on one machine.
local pid = require("neap.core").pid()
local PORT = 20000 + pid % 20000

local function group(n) return ("239.7.7.%d:%d"):format(n, PORT) end

local function sockaddr(a, b, c, d, port)
  local name = ffi.new "struct neap_spec_in"
  name.family = INET
  name.port = bit.bor(bit.lshift(port % 256, 8), math.floor(port / 256))
  name.addr[0], name.addr[1], name.addr[2], name.addr[3] = a, b, c, d
  return name
end

-- Opens a plain UDP socket and binds it to the socket address `name`, if given.
local function socket(name)
  local fd = ffi.C.socket(INET, DGRAM, 0)
  assert(fd >= 0)
  if name then assert.equal(0, ffi.C.bind(fd, name, ffi.sizeof(name))) end
  return fd
end

-- Joins with the "bare" stack and passes the results of neap.join to f. Errors propagate.
local function with_channel(with, f)
  neap.run(function()
    local channel, code, detail = neap.join("alone", { stack = "bare", name = "ann", with = with })
    f(channel, code, detail)
    if channel then channel:close() end
  end)
end

local function count_descriptors()
  collectgarbage() -- Close the descriptors of worlds left by earlier specs.
  collectgarbage()
  local pipe = io.popen("ls -l /proc/" .. pid .. "/fd")
  local text = pipe:read "*a"
  pipe:close()
  -- Ignore pipes: the write end of the popen pipe may still be open while ls runs.
  local _, all = text:gsub("%->", "")
  local _, pipes = text:gsub("%-> pipe", "")
  return all - pipes, text
end

-- Asserts that every member received all messages from every sender, in order.
local function assert_complete(results, names, multicasts, unicasts)
  for _, name in ipairs(names) do
    for _, from in ipairs(names) do
      local counts = results[name].received[from]
      assert(counts, ("%s received nothing from %s:\n%s"):format(name, from, results.text))
      local expected = from == name and 0 or unicasts
      assert.same({ multicasts = multicasts, unicasts = expected, wrong = 0 }, counts)
    end
  end
end

local function group_of(names, args, each)
  local members = {}
  for n, name in ipairs(names) do
    members[n] = { name = name, members = #names, ["udp.group"] = group(41),
      cluster = "processes" .. pid }
    for key, value in pairs(args) do members[n][key] = value end
    for key, value in pairs(each and each(n) or {}) do members[n][key] = value end
  end
  return members
end

describe("members in separate processes #real", function()
  it("deliver all messages between two members #slow", function()
    local results = processes.run(group_of({ "ann", "bob" },
      { multicasts = 2000, unicasts = 200,  }))
    assert_complete(results, { "ann", "bob" }, 2000, 200)
    assert(results.ann.attr["udp.effective_receive_buffer"] > 0)
  end)

  it("deliver all messages among three members with 10% loss #slow", function()
    local results = processes.run(group_of({ "ann", "bob", "cho" },
      { multicasts = 1000, unicasts = 100, stack = "lossy", show = "discard" }))
    assert_complete(results, { "ann", "bob", "cho" }, 1000, 100)
    assert(results.bob.attr["discard.dropped_up"] > 20)
  end)

  it("work without offload, with small buffers and with 1472-byte packets #slow", function()
    local results = processes.run(group_of({ "ann", "bob" }, { multicasts = 20000, size = 1000,
      ["udp.offload"] = "off", ["udp.receive_buffer"] = "104KiB",
      ["udp.max_packet"] = "1472B" }))
    assert_complete(results, { "ann", "bob" }, 20000, 0)
    -- Linux doubles the requested SO_RCVBUF, which here gives its usual default of 212992 bytes.
    assert.equal(212992, results.ann.attr["udp.effective_receive_buffer"])
  end)
end)

describe("members in separate network namespaces #real #slow", function()
  local names = { "ann", "bob", "cho" }
  local net, skip_reason

  setup(function()
    skip_reason = netns.unavailable()
    net = not skip_reason and netns.new(names)
  end)

  teardown(function()
    if net then net:close() end
  end)

  local function members(args)
    args["udp.interface"] = "eth0"
    return group_of(names, args, function(n) return { ns = net:path(names[n]) } end)
  end

  for _, offload in ipairs { "on", "off" } do
    it("bundle messages up to the interface MTU, offload " .. offload, function()
      if skip_reason then pending(skip_reason) return end
      local results = processes.run(members { multicasts = 5000, unicasts = 200, size = 200,
        ["udp.offload"] = offload })
      assert_complete(results, names, 5000, 200)
      assert.equal(1472, results.ann.attr["udp.effective_max_packet"])
      local packets, bytes =
        results.ann.attr["udp.packets_sent"], results.ann.attr["udp.bytes_sent"]
      assert(bytes / packets > 700 and bytes / packets <= 1472, bytes / packets)
      assert.equal(0, results.ann.attr["udp.oversize"])
    end)
  end

  it("communicate over IPv6", function()
    if skip_reason then pending(skip_reason) return end
    local ipv6 = members { multicasts = 500, unicasts = 50,  }
    for _, member in ipairs(ipv6) do member["udp.group"] = "[ff02::7:7]:" .. PORT end
    assert_complete(processes.run(ipv6), names, 500, 50)
  end)

  it("recover from sends that a firewall rejects", function()
    if skip_reason then pending(skip_reason) return end
    net:run("ann", [[nft '
      table inet neap {
        chain out {
          type filter hook output priority 0;
          ip protocol udp numgen inc mod 5 == 0 drop
        }
      }
    ']])
    local results = processes.run(members { multicasts = 300, unicasts = 30, size = 500,
      ["udp.offload"] = "off" })
    net:run("ann", "nft flush ruleset")
    assert_complete(results, names, 300, 30)
    assert(results.ann.attr["udp.send_refused"] > 0) -- The exact count depends on timing.
    assert.equal(0, results.ann.attr["udp.send_errors"])
  end)

  it("find an interface by an alternative name, and an address that has a label", function()
    if skip_reason then pending(skip_reason) return end
    netns.with({ "dee" }, function(own)
      own:run("dee", "ip link property add dev eth0 altname uplink && ip -4 addr flush dev eth0 "
        .. "&& ip addr add 10.77.0.9/24 dev eth0 label eth0:0")
      for _, name in ipairs { "uplink", "eth0", "eth0:0" } do
        local member = { name = "dee", ns = own:path "dee", ["udp.interface"] = name }
        assert.is_nil(processes.run({ member }).dee.failed)
      end
    end)
  end)

  it("report a missing multicast route and an interface that is down", function()
    if skip_reason then pending(skip_reason) return end
    local results =
      processes.run { { name = "ann", ns = net:path "ann", ["udp.bind_addr"] = "0.0.0.0" } }
    assert.matches("group 239.7.7.7:7600: no route %(name an interface", results.ann.failed)
    net:run("ann", "ip link set eth0 down")
    results = processes.run { { name = "ann", ns = net:path "ann", ["udp.interface"] = "eth0" } }
    net:run("ann", "ip link set eth0 up")
    assert.matches("interface eth0: link is down", results.ann.failed)
  end)
end)

describe("udp socket setup #real", function()
  it("reports an unknown interface and a non-local address", function()
    with_channel({ udp = { interface = "eth77" } }, function(channel, code, detail)
      assert.is_nil(channel)
      assert.equal("system", code)
      assert.matches("^udp: cannot open: interface eth77: no such interface %(available: lo[,)]",
        detail)
    end)
    with_channel({ udp = { interface = "10.9.0.4" } }, function(_, _, detail)
      assert.equal("udp: cannot open: interface 10.9.0.4: no such interface "
        .. "(to select one by IP address, set bind_addr)", detail)
    end)
    with_channel({ udp = { bind_addr = "10.99.98.97" } }, function(_, code, detail)
      assert.equal("system", code)
      assert.equal("udp: cannot open: bind 10.99.98.97:0: no interface has this address", detail)
    end)
  end)

  it("reports a port in use, or tries the next one within port_range", function()
    local fd = socket(sockaddr(127, 0, 0, 1, PORT))
    with_channel({ udp = { bind_port = PORT, port_range = 0 } }, function(_, code, detail)
      assert.equal("system", code)
      assert.equal(("udp: cannot open: bind 127.0.0.1:%d: address in use"):format(PORT), detail)
    end)
    with_channel({ udp = { bind_port = PORT, port_range = 5 } }, function(channel)
      assert.equal(PORT + 1, channel.udp.local_port)
    end)
    ffi.C.close(fd)
  end)

  it("reports a multicast port that another socket has bound exclusively", function()
    local fd = socket(sockaddr(239, 7, 7, 42, PORT))
    with_channel({ udp = { group = group(42) } }, function(_, code, detail)
      assert.equal("system", code)
      assert.equal(("udp: cannot open: bind %s: address in use"):format(group(42)), detail)
    end)
    ffi.C.close(fd)
  end)
end)

describe("udp receiving untrusted packets #real", function()
  -- Sends raw packets to a member's unicast port and returns the increases of its metrics.
  local function feed(packets)
    local deltas = {}
    with_channel({ udp = { group = group(43) } }, function(channel)
      local fd, to = socket(), sockaddr(127, 0, 0, 1, channel.udp.local_port)
      local before = channel.stack:metrics().udp
      for _, packet in ipairs(packets) do
        ffi.C.sendto(fd, packet, #packet, 0, to, ffi.sizeof(to))
      end
      local deadline = neap.now() + 5e9
      repeat
        neap.sleep "1ms"
      until channel.udp.packets_received - before.packets_received >= #packets
        or neap.now() > deadline
      ffi.C.close(fd)
      local after = channel.stack:metrics().udp
      for _, reason in ipairs { "short", "length", "value", "version", "cluster", "header", "type",
        "address", "trailing", "target", "java" } do
        local delta = after["bad_" .. reason] - before["bad_" .. reason]
        if delta > 0 then deltas[reason] = delta end
      end
      deltas.messages = after.messages_received - before.messages_received
    end)
    return deltas
  end

  local VERSION = "\41\70" -- JGroups version 5.5.6, as encoded at the start of a packet.
  local UUID = "\2" .. ("u"):rep(16)
  local TP = "\0\57\0\60\0\5alone\0"
  local function single(rest) return VERSION .. "\2" .. rest end
  local function list(dest, cluster, count, rest)
    return VERSION .. "\3" .. dest .. UUID .. "\0" .. string.char(#cluster) .. cluster
      .. "\0\0\0" .. string.char(count) .. rest
  end
  -- An EMPTY message with a source and one header.
  local good = "\0\2\2\0\0" .. UUID .. "\0\1" .. TP

  it("accepts a valid message and counts malformed ones by reason", function()
    assert.same({ messages = 1 }, feed { single(good) })
    assert.same({ messages = 0, short = 2 }, feed { "", "\41" })
    assert.same({ messages = 0, short = 1 }, feed { single(good:sub(1, 12)) })
    assert.same({ messages = 0, length = 1 }, feed { single(good:sub(1, -3)) })
    assert.same({ messages = 0, version = 1 }, feed { "\42\70\2" .. good })
    assert.same({ messages = 0, type = 1 }, feed { single("\0\77" .. good:sub(3)) })
    assert.same({ messages = 1, trailing = 1 }, feed { single(good .. "x") })
    assert.same({ messages = 0, cluster = 1 }, feed { single(good:gsub("alone", "other")) })
    assert.same({ messages = 0, cluster = 1 }, feed { list("\1", "other", 0, "") })
    assert.same({ messages = 0, length = 1 }, feed { list("\1", "alone", 200, "") })
    assert.same({ messages = 0, target = 1 }, feed { list("\2" .. ("t"):rep(16), "alone", 0, "") })
    assert.same({ messages = 0, header = 1 }, feed { single(good:gsub("\57\0\60", "\57\0\61")) })
    assert.same({ messages = 0, address = 1 }, feed { single("\0\2\2\0\0\99" .. good:sub(7)) })
  end)

  it("survives random and corrupted packets", function()
    local packets = {}
    math.randomseed(4)
    for n = 1, 300 do
      local bytes = { VERSION }
      for b = 2, math.random(2, 60) do bytes[b] = string.char(math.random(0, 255)) end
      packets[n] = table.concat(bytes)
    end
    for n = 1, 300 do -- Valid packets with one byte replaced.
      local text, at = single(good), math.random(1, #good)
      packets[300 + n] = text:sub(1, at - 1) .. string.char(math.random(0, 255)) .. text:sub(at + 1)
    end
    local deltas, all = feed(packets), 0
    for _, count in pairs(deltas) do all = all + count end
    assert(all > 400, all)
  end)
end)

describe("the real clock #real #slow #serial", function()
  it("ends a 1 ms sleep in under 1.5 ms (median), and never early", function()
    local elapsed = {}
    neap.run(function()
      for n = 1, 50 do
        local before = neap.now()
        neap.sleep "1ms"
        elapsed[n] = neap.now() - before
      end
    end)
    table.sort(elapsed)
    assert(elapsed[1] >= 1e6, elapsed[1])
    assert(elapsed[25] < 1.5e6, elapsed[25])
  end)
end)

describe("repeatedly opening and closing a channel #real #slow", function()
  it("leaks no descriptors, even when opening fails", function()
    local fd, counts, lists = socket(sockaddr(127, 0, 0, 1, PORT + 2)), {}, {}
    neap.run(function()
      for n = 1, 200 do
        local in_use = n % 10 == 0
        local udp = { group = group(44), bind_port = in_use and PORT + 2 or 0, port_range = 0 }
        local channel, code =
          neap.join("loop", { stack = "bare", name = "ann", with = { udp = udp } })
        assert.equal(in_use, channel == nil)
        if channel then
          for m = 1, 10 do channel:send(tostring(m)) end
          channel:close()
          channel:close() -- Closing is idempotent.
        else
          assert.equal("system", code)
        end
        if n == 20 or n == 200 then
          counts[#counts + 1], lists[#lists + 1] = count_descriptors()
        end
      end
    end)
    ffi.C.close(fd)
    assert(counts[1] == counts[2], lists[1] .. lists[2])
  end)

  it("works from a message callback", function()
    local received, views = 0, 0
    neap.run(function()
      local channel
      local function open()
        channel = assert(neap.join("nest", { stack = "bare", name = "ann",
          with = { udp = { group = group(45) } } }))
        channel:on("view", function() views = views + 1 end)
        channel:on("message", function()
          received = received + 1
          for n = 1, 100 do channel:send(tostring(n)) end -- Still queued at close.
          channel:close()
          channel:close()
          if received < 5 then
            open()
            channel:send "again"
          end
        end)
      end
      open()
      channel:send "first"
      while received < 5 do neap.sleep "5ms" end
    end)
    assert.equal(5, received)
  end)
end)
