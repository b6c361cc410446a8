-- The discovery layers with a real name server, real files and real multicast.

local build = require "support.build"
local dnsmasq = require "support.dnsmasq"
local fs = require "neap.base.fs"
local netns = require "support.netns"

local TIMEOUT = 40 -- seconds
local MEMBER = "spec/support/fixtures/discovery_member.lua"
local STALLING_DNS = "spec/support/fixtures/stalling_dns.lua"

local STACK = [[local base = extend("lan", { udp { multicast = false, bind_port = 7800 } })
return extend(base, {
  replace("ping", %s),
  udp { %s },
  gms { join_timeout = "500ms" },
  merge { min_interval = "200ms", max_interval = "1s" },
})]]

-- Returns a test body that calls f(net, start, expect). start(host, layer, options) starts a member
-- with that discovery layer, given as Lua source. options.etc maps files in /etc to the content
-- that it sees there, and options.udp has parameters. expect(process, text) waits for output.
local function with_hosts(f)
  return function()
    local reason = netns.unavailable() or dnsmasq.unavailable()
    if reason then pending(reason) return end
    netns.with({ "ann", "bob", "cho" }, function(net)
      local function start(host, layer, options)
        options = options or {}
        local path, mounts = ("%s/%s.lua"):format(net.dir, host), ""
        assert(fs.write_file(path, STACK:format(layer, options.udp or 'interface = "eth0"')))
        for name, content in pairs(options.etc or {}) do
          assert(fs.write_file(path .. name, content))
          mounts = ("%s mount --bind %s /etc/%s;"):format(mounts, path .. name, name)
        end
        -- After SIGTERM the Lua state is not closed, so its live objects would count as leaks.
        local environment = "env NEAP_LOG=info ASAN_OPTIONS=detect_leaks=0 "
        return net:spawn(host, environment .. ("%s sh -ec '%s exec %s run %s %s %s'")
          :format(options.etc and "unshare -m" or "", mounts, build.neap, MEMBER, host, path))
      end
      f(net, start, function(process, text)
        net:await(TIMEOUT, function() return process:output():find(text, 1, true) end,
          ("%s did not print %q"):format(process.host, text))
        return process
      end)
    end)
  end
end

describe("discovery on a real network #real #slow", function()
  it("uses A and SRV records", with_hosts(function(net, start, expect)
    local dns = dnsmasq.start(net, "cho", {
      hosts = { ["group.test"] = { "10.77.0.9", net:address "ann" } },
      srv = { ["_neap._udp.test"] = { "gone.test:7800", "group.test:7900" } } })
    local layer = ('dns_ping { dns_address = "%s", %%s }'):format(dns.address)
    local by_srv = layer:format 'dns_query = "_neap._udp.test", dns_record_type = "SRV"'
    local at_7900 = { udp = 'interface = "eth0", bind_port = 7900' }
    expect(start("ann", by_srv, at_7900), "view of 1")
    expect(start("bob", layer:format 'dns_query = "group.test"', at_7900), "view of 2 ann|1")
    local cho = expect(start("cho", by_srv), "view of 3 ann|2")
    expect(cho, "dns_ping: cannot resolve _neap._udp.test: target gone.test: Domain name not found")
  end))

  it("uses AAAA records", with_hosts(function(net, start, expect)
    net:run("ann", "ip addr add fd77::1/64 dev eth0 nodad")
    net:run("bob", "ip addr add fd77::2/64 dev eth0 nodad")
    dnsmasq.start(net, "ann", { hosts = { ["group.test"] = { "fd77::1" } } })
    local layer = [[dns_ping { dns_query = "group.test", dns_record_type = "AAAA",
      dns_address = "[fd77::1]:5353" }]]
    expect(start("ann", layer, { udp = 'bind_addr = "fd77::1"' }), "view of 1")
    expect(start("bob", layer, { udp = 'bind_addr = "fd77::2"' }), "view of 2 ann|1")
  end))

  it("moves to IPv6 if a name has only AAAA records", with_hosts(function(net, start, expect)
    net:run("ann", "ip addr add fd77::1/64 dev eth0 nodad")
    net:run("bob", "ip addr add fd77::2/64 dev eth0 nodad")
    dnsmasq.start(net, "ann", { hosts = { ["group.test"] = { "fd77::1" } } })
    local layer = 'dns_ping { dns_query = "group.test", dns_address = "10.77.0.1:5353" }'
    expect(start("ann", layer), "view of 1")
    expect(start("bob", layer), "view of 2 ann|1")
  end))

  it("uses /etc/hosts and search domains", with_hosts(function(net, start, expect)
    dnsmasq.start(net, "ann", { port = 53, hosts = { ["seed.corp.test"] = { net:address "ann" } } })
    local layer = 'tcpping { initial_hosts = "seed[7800]" }'
    local by_file = { etc = { hosts = net:address "ann" .. " seed\n" } }
    local resolv_conf = ("nameserver %s\nsearch other.test corp.test\n"):format(net:address "ann")
    expect(start("ann", layer, by_file), "view of 1")
    expect(start("bob", layer, by_file), "view of 2 ann|1")
    expect(start("cho", layer, { etc = { ["resolv.conf"] = resolv_conf } }), "view of 3 ann|2")
  end))

  -- cho drops all queries. The lookups that wait for it outlast the test.
  for problem, resolv_conf in pairs {
    ["a silent search domain"] = "nameserver 10.77.0.1\nsearch silent.test\n",
    ["a dead first server"] = "nameserver 10.77.0.3\nnameserver 10.77.0.1\nsearch a.test b.test\n",
  } do
    for record_type, name in pairs { A = "group.test", SRV = "_neap._udp.test" } do
      it(("finds %s records despite %s"):format(record_type, problem),
        with_hosts(function(net, start, expect)
          for _, host in ipairs { "ann", "bob" } do
            net:cut { from = host, to = "cho", matching = "udp dport 53" }
          end
          dnsmasq.start(net, "ann", { port = 53, forward = { ["silent.test"] = net:address "cho" },
            hosts = { ["group.test"] = { net:address "ann" } },
            srv = { ["_neap._udp.test"] = { "group.test:7800" } } })
          local layer = ('dns_ping { dns_query = "%s", dns_record_type = "%s", %s }')
            :format(name, record_type, 'refresh_timeout = "30s"')
          local etc = { ["resolv.conf"] = resolv_conf .. "options ndots:5 timeout:30 attempts:5\n" }
          expect(start("ann", "tcpping {}"), "view of 1")
          local bob = expect(start("bob", layer, { etc = etc }), "view of 2 ann|1")
          assert.is_nil(bob:output():find "cannot resolve")
          bob:terminate()
          net:await(20, function() return not bob:is_running() end, "bob did not exit")
          assert.equal(0, bob:exit_status())
        end))
    end
  end

  -- The server on bob stalls its first connections. That on cho is healthy.
  for name, case in pairs {
    ["a listed name"] = { layer = 'tcpping { initial_hosts = "seed.test" }', stalls = 1 },
    ["an SRV name"] = { stalls = 2, layer = [[dns_ping { dns_query = "_neap._udp.test",
      dns_record_type = "SRV", dns_address = "10.77.0.2", refresh_interval = "1s" }]] },
    ["a name that the next server knows"] = { layer = 'dns_ping { dns_query = "seed.test" }',
      stalls = math.huge, next_server = "nameserver 10.77.0.3\n" },
  } do
    it("ends a stalled TCP connection, and resolves " .. name,
      with_hosts(function(net, start, expect)
        local function serve(host, stalls)
          return expect(net:spawn(host, ("env -u LD_PRELOAD luajit %s %s %s")
            :format(STALLING_DNS, stalls, net:address "ann")), "ready")
        end
        local server = serve("bob", case.stalls)
        serve("cho", 0)
        expect(start("ann", "tcpping {}"), "view of 1")
        local resolv_conf = "nameserver 10.77.0.2\n" .. (case.next_server or "")
        expect(start("cho", case.layer, { etc = { ["resolv.conf"] = resolv_conf } }), "view of 2")
        expect(server, "stall ended")
      end))
  end

  it("needs no /etc/hosts for localhost, and notices a name with only AAAA records",
    with_hosts(function(net, start, expect)
      dnsmasq.start(net, "ann", { port = 53, hosts = { ["group.test"] = { "fd77::1" } } })
      local ann = start("ann", 'tcpping { initial_hosts = "localhost,group.test" }',
        { etc = { hosts = "", ["resolv.conf"] = "nameserver 10.77.0.1\n" } })
      expect(expect(ann, "group.test resolves only to IPv6 addresses"), "view of 1")
      assert.is_nil(ann:output():find "localhost")
    end))

  it("waits for a tentative address, but not a duplicate", with_hosts(function(net, start, expect)
    local layer = 'tcpping { initial_hosts = "[fd77::1]" }'
    net:run("ann", "ip addr add fd77::1/64 dev eth0 nodad")
    expect(start("ann", layer, { udp = 'bind_addr = "fd77::1"' }), "view of 1")
    local add = "cd /proc/sys/net/ipv6/conf/eth0; echo 1 >accept_dad; echo 2 >dad_transmits; "
      .. "ip addr add %s/64 dev eth0"
    net:run("cho", add:format "fd77::1")
    net:run("bob", add:format "fd77::2")
    expect(start("bob", layer, { udp = 'bind_addr = "fd77::2"' }), "view of 2 ann|1")
    net:await(TIMEOUT, function() return net:run("cho", "ip addr"):find "dadfailed" end,
      "cho did not detect the duplicate")
    expect(start("cho", layer, { udp = 'bind_addr = "fd77::1"' }), "another host has this address")
  end))

  it("names the interface that has the bind_addr", with_hosts(function(_, start, expect)
    expect(start("ann", "tcpping {}", { udp = 'interface = "lo", bind_addr = "10.77.0.1"' }),
      "the address belongs to eth0, not to interface lo")
  end))

  it("mentions multicast if no member answers", with_hosts(function(_, start, expect)
    expect(start("ann", "ping {}", { udp = 'interface = "eth0", multicast = true' }),
      "check that the network forwards IP multicast")
    expect(start("bob", "mping {}"), "check that the network forwards IP multicast")
  end))

  it("warns about a name server that is down, and merges once it answers",
    with_hosts(function(net, start, expect)
      local layer = [[dns_ping { dns_query = "group.test", dns_address = "10.77.0.3:5353",
        refresh_interval = "300ms", refresh_timeout = "1s" }]]
      net:cut { from = "ann", to = "cho", matching = "udp dport 5353" }
      local ann, bob = start("ann", layer), start("bob", layer)
      expect(expect(ann, "cannot resolve group.test: no answer from the name server"), "view of 1")
      expect(expect(bob, "cannot resolve group.test: the name server is unreachable"), "view of 1")
      dnsmasq.start(net, "cho", { hosts = { ["group.test"] = { net:address "ann" } } })
      expect(ann, "view of 2")
      ann:terminate() -- Its query is almost always in progress.
      net:await(TIMEOUT, function() return not ann:is_running() end, "ann did not exit")
      assert.equal(0, ann:exit_status())
    end))

  it("uses a shared directory, and leaves it clean", with_hosts(function(net, start, expect)
    local layer = ('file_ping { location = "%s/a/b" }'):format(net.dir)
    local function await_files(pattern)
      net:await(TIMEOUT, function()
        return build.run(("ls -A %s/a/b/chat"):format(net.dir)):find(pattern)
      end, "the directory did not match " .. pattern)
    end
    local ann = expect(start("ann", layer), "view of 1")
    await_files "^%S+%.ann%.list\n$"
    net:run("ann", ("cd %s/a/b/chat; echo junk >bad.list; mkfifo fifo.list; mkdir dir.list; "
      .. "head -c 300000 /dev/zero >big.list"):format(net.dir))
    net:run("ann", ("cd %s/a/b/chat; mkfifo $(echo *.ann.list).tmp"):format(net.dir))
    local bob = expect(start("bob", layer), "view of 2 ann|1")
    expect(expect(bob, "/chat/bad.list"), "/chat/big.list: File too large")
    net:run("ann", ("cd %s/a/b/chat; rm -r bad.list fifo.list dir.list big.list"):format(net.dir))
    ann:terminate()
    await_files "^%S+%.bob%.list\n$"
    bob:terminate()
    await_files "^$"
  end))

  it("warns about a location that it cannot use", with_hosts(function(_, start, expect)
    local ann = expect(start("ann", 'file_ping { location = "/dev/null" }'), "view of 1")
    expect(ann, "file_ping: cannot write to /dev/null/chat: Not a directory")
  end))

  it("uses multicast, and merges groups that never met",
    with_hosts(function(net, start, expect)
      local layer = 'mping { refresh_interval = "500ms" }'
      net:partition({ "ann", "bob" }, { "cho" })
      local cho = expect(start("cho", layer), "view of 1")
      expect(start("ann", layer), "view of 1")
      expect(start("bob", layer), "view of 2 ann|1")
      net:heal()
      expect(cho, "view of 3")
    end))
end)
