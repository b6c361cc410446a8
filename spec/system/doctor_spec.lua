-- neap doctor on real hosts, each with a fault that it must name.

local build = require "support.build"
local dnsmasq = require "support.dnsmasq"
local fs = require "neap.base.fs"
local has = require("support.expect").has_all
local netns = require "support.netns"

local TIMEOUT = 30 -- seconds

-- Returns the end of the summary if nothing is wrong, except perhaps for this machine's LuaJIT.
local function usual_warnings()
  local text = build.run(("NEAP_LUAJIT=-joff %s doctor --listen 100ms"):format(build.neap))
  return text:find "weak string hash" and "1 warning\n" or "0 warnings\n"
end

local Host = {}
Host.__index = Host

-- Writes a stack that extends `base` with `edits`, and returns its path.
function Host:stack(edits, base)
  self.stacks = self.stacks + 1
  local path = ("%s/stack%d.lua"):format(self.net.dir, self.stacks)
  assert(fs.write_file(path, ("return extend(%q, { %s })"):format(base or "lan", edits)))
  return path
end

-- Runs the command on the host ann. Returns its output with single spaces, and its exit status.
-- With the JIT off, only a weak string hash makes the output depend on the LuaJIT.
function Host:doctor(arguments, prefix)
  arguments = arguments or ""
  if not arguments:find "%-%-listen" then arguments = "--listen 100ms " .. arguments end
  local text, code = build.run(("NEAP_LUAJIT=-joff NEAP_INTERFACE=eth0 timeout %d nsenter --net=%s "
    .. "%s %s doctor %s"):format(TIMEOUT, self.net:path "ann", prefix or "",
    build.neap, arguments))
  return text:gsub("\n +", " "):gsub("  +", " "), code
end

-- Runs the command until its output contains `expected`, which it can miss on a loaded machine.
function Host:await_doctor(arguments, expected)
  local text, code
  pcall(self.net.await, self.net, TIMEOUT, function()
    text, code = self:doctor("--listen 500ms " .. arguments)
    return text:find(expected, 1, true)
  end, "")
  has(text, expected)
  return text, code
end

function Host:start(host, arguments, ready)
  local process = self.net:spawn(host,
    ("env NEAP_INTERFACE=eth0 NEAP_LOG=warning %s run %s"):format(build.neap, arguments))
  self.net:await(TIMEOUT, function() return process:output():find(ready) end, "no " .. ready)
  return process
end

function Host:member(host, group, stack, name)
  return self:start(host,
    ("spec/support/fixtures/busy_member.lua %s %s %s"):format(group, stack, name or host), "view ")
end

-- Makes bob multicast what JGroups members have sent.
function Host:replay(capture, version)
  return self:start("bob",
    ("spec/support/fixtures/resend_multicasts.lua spec/support/golden/%s.pcap 10.77.0.2 "
    .. "239.8.8.8 45588 %s"):format(capture, version or ""), "ready")
end

function Host:firewall(hook, rule)
  self.net:run("ann", ("nft 'table inet f { chain c { type filter hook %s priority 0; %s; }; }'")
    :format(hook, rule))
end

local function on_hosts(f)
  return function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    netns.with({ "ann", "bob" }, function(net)
      f(setmetatable({ net = net, stacks = 0 }, Host), net)
    end)
  end
end

local function expect(status, expected, text, code)
  for _, part in ipairs(expected) do has(text, part) end
  assert.equal(status, code, text)
end

describe("neap doctor on any host #real", function()
  it("runs its checks and sums them up #slow", function()
    local text = build.run(build.neap .. " doctor --listen 100ms")
    has(text, "interface", "multicast")
    assert.matches("lan: %d+ problems?, %d+ warnings?\n", text)
  end)

  it("reports an invalid stack or time", function()
    local text, code = build.run(build.neap .. " doctor lna")
    expect(1, { "no stack called 'lna' (did you mean 'lan'?)" }, text, code)
    expect(2, { "'--listen' must be a time from 100ms to 1h, got '3'" },
      build.run(build.neap .. " doctor --listen 3"))
  end)
end)

describe("neap doctor #real #slow", function()
  it("finds no problem on a healthy host", on_hosts(function(host)
    local text, code = host:doctor()
    local warnings = text:find "weak string hash" and "1 warning\n" or "0 warnings\n"
    expect(0, { "ok interface eth0, address 10.77.0.1\n", "ok ports fd_sock can listen",
      "ok mtu 1500, packets of up to 1472 bytes\n", "ok buffers receive buffer of 8MiB",
      "ok multicast 239.7.7.7:7600 works within this host, but no other host was heard",
      "ok group none heard", "lan: 0 problems, " .. warnings }, text, code)
  end))

  describe("checks the interface:", function()
    it("loopback", on_hosts(function(host)
      expect(0, { "warning interface lo, address 127.0.0.1: only members on this host",
        "Fix: set NEAP_INTERFACE", "(eth0)" }, host:doctor("", "env -u NEAP_INTERFACE"))
    end))

    it("a wrong name", on_hosts(function(host)
      expect(1, { "problem interface", "eth9: no such interface (available: lo, eth0)" },
        host:doctor("", "env NEAP_INTERFACE=eth9"))
    end))

    it("no carrier", on_hosts(function(host, net)
      net:run("ann", "ip link add near up type veth peer name far\n"
        .. "ip addr add 10.78.0.1/24 dev near")
      expect(1, { "problem interface near, address 10.78.0.1: the link has no carrier" },
        host:doctor("", "env NEAP_INTERFACE=near"))
    end))

    it("a link-local address", on_hosts(function(host, net)
      net:run("ann", "ip -4 addr flush dev eth0; ip addr add 169.254.1.1/16 dev eth0")
      expect(0, { "warning interface eth0, address 169.254.1.1: the address is link-local" },
        host:doctor())
    end))
  end)

  it("reports variables that the stack ignores", on_hosts(function(host)
    expect(1, { "problem keys NEAP_KEY_FILE is set, but the stack has no encrypt layer",
      "tcp: 1 problem" }, host:doctor("tcp", "env NEAP_KEY_FILE=group.key"))
    expect(1, { "warning seeds NEAP_HOSTS is set", "use the stack secure_tcp, or unset it" },
      host:doctor("secure", "env NEAP_HOSTS=db1"))
    expect(0, { "warning interface NEAP_INTERFACE is set, but the stack does not use it" },
      host:doctor(host:stack 'udp { interface = "eth0" }', "env NEAP_INTERFACE=eht0"))
  end))

  it("shows the external address", on_hosts(function(host)
    expect(0, { "ok interface advertised as 192.0.2.7; not checked" },
      host:doctor(host:stack('tcp { external_addr = "192.0.2.7" }', "tcp")))
  end))

  describe("checks multicast:", function()
    it("blocked on input", on_hosts(function(host)
      host:firewall("input", "udp dport 7600 drop")
      expect(1, { "problem multicast this host drops multicasts to 239.7.7.7:7600",
        "Fix: allow UDP port 7600 and IGMP" }, host:doctor())
    end))

    it("blocked on output, although another host is heard", on_hosts(function(host)
      host:firewall("output", "udp dport 7600 drop")
      host:member("bob", "chat", "lan")
      expect(1, { "problem multicast this host refuses to send multicasts" },
        host:await_doctor("", "'chat'"))
    end))

    it("a TTL of 0", on_hosts(function(host)
      expect(0, { "warning multicast multicasts do not leave this host", "Fix: raise udp.ip_ttl" },
        host:doctor(host:stack "udp { ip_ttl = 0 }"))
    end))

    it("an interface without it", on_hosts(function(host, net)
      net:run("ann", "ip link set eth0 multicast off")
      expect(0, { "warning multicast eth0 does not support multicast" }, host:doctor())
    end))

    it("over IPv6", on_hosts(function(host, net)
      net:run("ann", "ip addr add fd00::1/64 dev eth0 nodad")
      expect(0, { "ok interface eth0, address fd00::1\n", "packets of up to 1452 bytes",
        "ok multicast [ff05::7]:7600 works" },
        host:doctor(host:stack 'udp { group = "[ff05::7]:7600" }'))
    end))
  end)

  describe("checks ports:", function()
    it("those of the transport", on_hosts(function(host)
      host:member("ann", "chat", host:stack "udp { bind_port = 7800 }")
      expect(0, { "ok ports UDP port 7801 is the first free one of 7800-7810",
        "fd_sock can listen on TCP port 7901" }, host:doctor(host:stack "udp { bind_port = 7800 }"))
      expect(1, { "problem ports a new member cannot bind UDP port 7800: ", "address in use",
        "raise udp.port_range" },
        host:doctor(host:stack "udp { bind_port = 7800, port_range = 0 }"))
    end))

    it("those of fd_sock", on_hosts(function(host)
      host:member("ann", "chat", host:stack "udp { bind_port = 7800 }")
      expect(1, { "problem ports", "10.77.0.1:7900: address in use", "change fd_sock.offset" },
        host:doctor(host:stack "udp { bind_port = 7801 }, fd_sock { offset = 99, port_range = 0 }"))
    end))
  end)

  it("compares the packet size with the MTU", on_hosts(function(host, net)
    expect(0, { "warning mtu 1500, packets of up to 1473 bytes: IP must fragment them",
      'Fix: set udp.max_packet = "auto"' }, host:doctor(host:stack 'udp { max_packet = "1473B" }'))
    net:run("ann", "ip link set eth0 mtu 9000")
    expect(0, { "ok mtu 9000, packets of up to 8972 bytes", 'set udp.max_packet = "1472B"' },
      host:doctor())
  end))

  it("names the sysctl that limits a socket buffer", on_hosts(function(host)
    local stack = host:stack 'udp { receive_buffer = "900MB", send_buffer = "800MB" }'
    expect(0, { "warning buffers receive buffer of ", "instead of 900MB, because net.core.rmem_max",
      "Fix: sysctl -w net.core.rmem_max=900000000\n",
      "Fix: sysctl -w net.core.wmem_max=800000000\n",
    }, host:doctor(stack, "setpriv --bounding-set -net_admin"))
  end))

  describe("checks keys:", function()
    local function keygen(net, name)
      local path = net.dir .. "/" .. name
      assert.equal(0, select(2, build.run(("%s keygen %s"):format(build.neap, path))))
      return path, assert(fs.read_file(path)):match "(%x+) (%x+)"
    end

    it("a missing or corrupt file, without printing it", on_hosts(function(host, net)
      expect(1, { "problem keys", "no key file", "neap keygen" }, host:doctor "secure")
      local path, id, key = keygen(net, "a.key")
      assert(fs.write_file(path, ("%s %s0\n"):format(id, key)))
      local text, code = host:doctor("secure", "env NEAP_KEY_FILE=" .. path)
      expect(1, { "problem keys", path .. ": line 1: " }, text, code)
      assert.is_nil(text:find(key:sub(1, 16), 1, true))
    end))

    it("a file that everybody can read", on_hosts(function(host, net)
      local path, id, key = keygen(net, "a.key")
      build.run("chmod 644 " .. path)
      local text, code = host:doctor("secure", "env NEAP_KEY_FILE=" .. path)
      expect(0, { ("ok keys %s has the key ids %s\n"):format(path, id), "warning keys", "chmod" },
        text, code)
      assert.is_nil(text:find(key:sub(1, 16), 1, true))
    end))

    it("those of sealed traffic", on_hosts(function(host, net)
      local function stack_with(path)
        return host:stack(("encrypt { key_file = %q }"):format(path), "secure")
      end
      local path, id = keygen(net, "a.key")
      host:member("bob", "chat", stack_with(path))
      local sealed = ("group sealed packets at 239.7.7.7:7600 with key id %s"):format(id)
      expect(0, { "0 problems, " .. usual_warnings() },
        host:await_doctor(stack_with(path), "ok " .. sealed .. ", which is in the key file; heard"))
      host:await_doctor(stack_with((keygen(net, "b.key"))),
        "warning " .. sealed .. ", which is not in the key file; heard 10.77.0.2:")
      host:await_doctor("lan", "ok " .. sealed .. "; stack secure fits; heard")
    end))
  end)

  describe("checks seeds:", function()
    local function with_hosts(list) return "env NEAP_HOSTS=" .. list end

    it("none on another host", on_hosts(function(host)
      expect(0, { "warning seeds no seed is on another host Fix: set NEAP_HOSTS",
        "ok ports TCP port 7800 is the first free one" }, host:doctor "tcp")
    end))

    it("a layer that may supply its own", on_hosts(function(host, net)
      assert(fs.write_file(net.dir .. "/mine.lua",
        'return require("neap").layer "mine" { doc = "." }'))
      expect(0, { "not checked: any from mine", usual_warnings() },
        host:doctor(host:stack('before("tcpping", mine {})', "tcp")))
    end))

    it("a host with or without a member, which notices nothing", on_hosts(function(host, net)
      expect(0, { "ok seeds tcpping finds 1 other host: 10.77.0.2\n",
        "so a member would start a new group" }, host:doctor("tcp", with_hosts "10.77.0.2"))
      local bob = host:member("bob", "chat", "tcp")
      net:run("bob", "nft 'table ip f { chain c { type filter hook input priority 0; "
        .. "tcp flags psh counter; }; }'")
      expect(0, { "ok seeds connections are accepted at 10.77.0.2:7800\n" },
        host:doctor("tcp", with_hosts "10.77.0.2"))
      has(net:run("bob", "nft list ruleset"), "counter packets 0 ")
      assert.equal("view bob\n", bob:output())
    end))

    it("a firewall", on_hosts(function(host, net)
      net:cut { from = "ann", matching = "ip protocol tcp" }
      expect(1, { "problem seeds cannot connect to 10.77.0.2:7800: Connection timed out" },
        host:doctor("tcp", with_hosts "10.77.0.2"))
    end))

    it("other hosts from the loopback interface", on_hosts(function(host)
      expect(1, { "problem seeds 10.77.0.2 cannot be reached from the loopback interface" },
        host:doctor("tcp", "env -u NEAP_INTERFACE NEAP_HOSTS=10.77.0.2"))
    end))

    it("names in DNS", on_hosts(function(host, net)
      if dnsmasq.unavailable() then pending(dnsmasq.unavailable()) return end
      local dns = dnsmasq.start(net, "bob", { hosts = { ["group.test"] = { "10.77.0.2" } } })
      expect(1, { "ok seeds dns_ping finds 1 other host: 10.77.0.2\n",
        "problem seeds cannot resolve typo.test: " }, host:doctor(host:stack(
        ('replace("tcpping", dns_ping { dns_query = "group.test,typo.test", dns_address = %q })')
          :format(dns.address), "tcp")))
    end))

    it("a directory, which it leaves as it was", on_hosts(function(host, net)
      local location = net.dir .. "/members"
      local function stack_at(path)
        return host:stack(('replace("tcpping", file_ping { location = %q })'):format(path), "tcp")
      end
      expect(0, { "warning seeds " .. location .. " does not exist" },
        host:doctor(stack_at(location)))
      assert.is_nil(fs.type(location))
      expect(1, { "problem seeds cannot write to /proc/neap-doctor: " },
        host:doctor(stack_at "/proc"))

      host:member("bob", "chat", stack_at(location))
      net:await(TIMEOUT, function() return fs.find(location, "%.list$")[1] end, "no file")
      assert(fs.write_file(location .. "/chat/old.list", "corrupt\n"))
      local before = build.run("find " .. location)
      expect(0, { ("ok seeds %s is writable, and has the groups chat\n"):format(location),
        ("warning seeds ignoring corrupt lines in %s/chat/old.list"):format(location),
        "ok seeds connections are accepted at 10.77.0.2:7800\n" }, host:doctor(stack_at(location)))
      assert.equal(before, (build.run("find " .. location)))

      build.run(("ln -s chat %s/neap-doctor"):format(location))
      host:doctor(stack_at(location))
      assert.equal("file", fs.type(location .. "/chat/old.list"))
    end))

    it("the multicast of mping, and who uses it", on_hosts(function(host)
      local stack = host:stack('replace("tcpping", mping { refresh_interval = "100ms" })', "tcp")
      host:member("bob", "chat", stack)
      expect(0, { "ok multicast 232.5.6.7:7555 works", "0 problems, " .. usual_warnings() },
        host:await_doctor(stack, "group 'chat' at 232.5.6.7:7555: Neap, with mping; heard bob ("))
      host:firewall("input", "udp dport 7555 drop")
      expect(1, { "problem multicast this host drops multicasts" }, host:doctor(stack))
      expect(1, { "problem multicast cannot use the group [ff05::7]:7555" },
        host:doctor(host:stack('replace("tcpping", mping { group = "[ff05::7]:7555" })', "tcp")))
    end))
  end)

  describe("lists", function()
    it("Neap groups with their members and stacks", on_hosts(function(host)
      local announcing = 'merge { min_interval = "50ms", max_interval = "100ms" }'
      host:member("bob", "chat", host:stack(announcing))
      local total = host:stack(announcing, "total")
      host:member("bob", "ledger", total, "cho")
      host:member("bob", "ledger", total, "dan") -- The sequencer's own multicasts show no order.
      expect(0, { "ok multicast 239.7.7.7:7600 works, and packets arrive from 10.77.0.2" },
        host:await_doctor("", "ok group 'chat' at 239.7.7.7:7600: Neap, wire version 5.5.6; "
          .. "stack lan fits; heard bob (10.77.0.2:"))
      host:await_doctor("", "stack total fits; heard cho (10.77.0.2:")
    end))

    it("a group of another version of Neap", on_hosts(function(host)
      host:replay("udp-basic", 2)
      expect(0, { "Fix: to join it, install the same version on all hosts" },
        host:await_doctor("", "another version of Neap (protocol 2, not 4)"))
    end))

    it("a group with another wire version", on_hosts(function(host)
      host:member("bob", "old", host:stack 'udp { version = "5.4.12" }')
      expect(0, { 'Fix: to join it, set udp.version = "5.4.12"' },
        host:await_doctor("", "warning group 'old' at 239.7.7.7:7600: Neap, wire version 5.4.12"))
    end))

    it("a JGroups cluster", on_hosts(function(host)
      host:replay "udp-drops"
      host:await_doctor("", "ok group 'gold' at 239.8.8.8:45588: JGroups, wire version 5.5.6; "
        .. "stack jgroups_udp fits; heard A (10.77.0.2:")
    end))

    it("a JGroups cluster that another stack fits", on_hosts(function(host)
      host:replay "udp-drops"
      host:await_doctor("jgroups_udp", "ok group 'gold'")
      has(host:await_doctor("jgroups_udp_new", "warning group 'gold'"), "stack jgroups_udp fits",
        "this stack cannot join it, because it lacks the group's ", "nakack")
    end))

    it("a JGroups cluster that no shipped stack fits", on_hosts(function(host)
      host:replay "udp-nak4"
      host:await_doctor("", "jgroups_udp_new lacks the group's rsvp, so try neap import")
    end))

    it("undecodable packets, and names without control characters", on_hosts(function(host)
      host:member("bob", [["$(printf 'a\033b')"]], "lan")
      host:start("bob", build.write("doctor-garbage.lua", [[
        local uv = require "luv"
        local socket = uv.new_udp()
        socket:bind("10.77.0.2", 999)
        uv.new_timer():start(0, 20, function() socket:try_send("garbage", "239.7.7.7", 7600) end)
        io.stderr:write "ready"
        uv.run()]]), "ready")
      host:await_doctor("",
        "warning group packets at 239.7.7.7:7600 that Neap cannot decode, from 10.77.0.2:999")
      host:await_doctor("", "ok group 'a\\x1bb' at")
    end))
  end)

  it("sends nothing while a member runs on this host", on_hosts(function(host, net)
    local stack = host:stack "udp { bind_port = 7800 }"
    local ann = host:member("ann", "chat", stack)
    host:await_doctor(stack, "'chat'")
    host:firewall("output", "meta l4proto { tcp, udp } th sport != 7800 counter")
    expect(0, { "ok group 'chat'", "10.77.0.1:7800" }, host:doctor("--listen 3s " .. stack))
    has(net:run("ann", "nft list ruleset"), "counter packets 0 ")
    assert.equal("view ann\n", ann:output())
  end))

  it("keeps its test multicast on this host", on_hosts(function(host, net)
    net:run("bob", "nft 'table ip f { chain c { type filter hook prerouting priority 0; "
      .. "udp dport 7600 counter; }; }'")
    expect(0, { "ok multicast" }, host:doctor())
    expect(0, { "ok multicast" },
      host:doctor(host:stack('replace("tcpping", mping { group = "239.7.7.7:7600" })', "tcp")))
    has(net:run("bob", "nft list ruleset"), "counter packets 0 ")
  end))
end)
