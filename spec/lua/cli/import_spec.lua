-- neap import: the stacks that it prints, and its errors. spec/interop/import_spec.lua runs it on
-- the files of JGroups.

local build = require "support.build"
local has = require("support.expect").has

local UDP = '<UDP bind_addr="127.0.0.1"/><PING/>'
local RELIABLE = "<FD_ALL3/><pbcast.NAKACK2/><UNICAST3/><pbcast.STABLE/><pbcast.GMS/>"

local function config(...) return "<config>\n" .. table.concat({ ... }, "\n") .. "\n</config>" end

-- Returns the standard output, the standard error without directories, and the exit status.
local function import(text, options)
  local path, out = build.write("import/in.xml", text), build.scratch .. "/import/out.lua"
  local messages, code =
    build.run(("timeout 60 %s import %s %s >%s"):format(build.neap, options or "", path, out))
  return build.run("cat " .. out), messages:gsub("%S*/import/", ""), code
end

-- Imports a file and returns the parameters of the result, as { layer = { name = text } }, and the
-- names of the layers. `environment` is a prefix for the command that loads it.
local function parameters(text, environment, options)
  local source, messages, code = import(text, options)
  assert(code == 0, messages)
  local shown, status = build.run(("%s %s show %s"):format(environment or "", build.neap,
    build.write("import/stack.lua", source)))
  assert(status == 0, shown .. source)
  local layers, order = {}, {}
  for line in shown:gmatch "\n([^\n]+)" do
    local name, value = line:match "^  (%S+) +(.-) +%S+$"
    if name then
      layers[order[#order]][name] = value
    else
      layers[line:match "%S+"] = {}
      table.insert(order, line:match "%S+")
    end
  end
  return layers, table.concat(order, " ")
end

local function errors(text)
  local source, messages, code = import(text)
  assert.equal("", source)
  assert.equal(1, code)
  return messages
end

local function assert_includes(expected, actual)
  for name, value in pairs(expected) do assert.equal(value, actual[name], name) end
end

describe("neap import #once", function()
  it("puts rsvp below state_transfer, whichever comes first", function()
    for _, top in ipairs { "<RSVP/><pbcast.STATE_TRANSFER/>", "<pbcast.STATE_TRANSFER/><RSVP/>" } do
      local _, order = parameters(config(UDP, RELIABLE, "<FRAG2/>", top))
      assert.matches("^state_transfer rsvp frag ", order)
    end
  end)

  it("prints a stack, and names what it leaves out", function()
    local source, messages, code = import(config(
      '<UDP mcast_port="${app.port:4000}" thread_pool.max_threads="9" bind_addr="10.0.0.1"/>',
      '<RED enabled="true"/><PING/><FD_ALL3 timeout="9000" interval="1.5s"/><BARRIER/>',
      '<pbcast.NAKACK2/><UNICAST3/><pbcast.STABLE max_bytes="1m"/>',
      '<org.jgroups.protocols.pbcast.GMS print_local_addr="false" level="trace"/><FRAG3/>'))
    assert.equal([[
-- Imported from in.xml by `neap import`.
--
-- Protocols that act only inside a JVM, and are left out:
--   RED
--
-- Settings that affect only a JVM or its own tuning, and are left out:
--   UDP: thread_pool.max_threads
--   pbcast.GMS: print_local_addr, level

return stack "in" {
  "Joins a JGroups 5.5 cluster that runs in.xml.",

  frag { protocol = "FRAG3", frag_size = "60KB" },
  settings {},
  barrier {},
  gms { join_timeout = "2s" },
  stable { interval = "20s", max_bytes = "1MB" },
  unicast { protocol = "UNICAST3" },
  nakack { protocol = "NAKACK2" },
  fd_all { timeout = "9s", interval = "1.5s" },
  ping {},
  udp { group = "239.8.8.8:" .. env("APP_PORT", 4000), bind_addr = "10.0.0.1", version = "5.5.6" },
}
]], source)
    assert.same({ "", 0 }, { messages, code })
  end)

  it("leaves out the attributes that Neap lacks or has as constants", function()
    local source, messages, code = import(config('<UDP who_has_cache_timeout="1s"/><PING/>',
      '<FD_SOCK2 suspect_msg_interval="1s"/><FD_ALL3/><VERIFY_SUSPECT2 num_msgs="2"/>',
      '<pbcast.NAKACK2 xmit_from_random_member="true"/><UNICAST3/><pbcast.STABLE/>',
      '<pbcast.GMS all_clients_retry_timeout="1s" num_prev_mbrs="5"/>'))
    has(source, [[
--   UDP: who_has_cache_timeout
--   FD_SOCK2: suspect_msg_interval
--   VERIFY_SUSPECT2: num_msgs
--   pbcast.NAKACK2: xmit_from_random_member
--   pbcast.GMS: all_clients_retry_timeout, num_prev_mbrs
]])
    assert.same({ "", 0 }, { messages, code })
  end)

  it("uses the defaults of JGroups, not those of Neap", function()
    local layers = parameters(config(UDP, "<FD_ALL3/><NAKACK4/><UNICAST4/><pbcast.GMS/><MFC/>"))
    assert.equal("239.8.8.8:7600", layers.udp.group)
    assert.equal("8s", layers.fd_all.interval)
    assert_includes({ max_credits = "5MB", min_threshold = "0.2" }, layers.mfc)
    assert_includes({ protocol = "NAKACK4", retransmission = "ack" }, layers.nakack)
    assert_includes({ protocol = "UNICAST4", window_messages = "2048" }, layers.unicast)
  end)

  it("takes the version and its default address from --jgroups", function()
    assert_includes({ version = "5.2.19", group = "228.8.8.8:7600" },
      parameters(config(UDP), "", "--jgroups 5.2.19.Final").udp)
    local _, messages, code = import(config(UDP), "--jgroups 4.2.0")
    has(messages, "must be a JGroups 5 version such as 5.4.12, got '4.2.0'")
    assert.equal(2, code)
  end)

  it("converts units", function()
    local layers = parameters(config(UDP, '<MERGE3 min_interval="2m" max_interval="1d"/>',
      '<FD_ALL3 timeout="1H" interval=" 250 "/><NAKACK4 capacity="6k"/><UNICAST3/><pbcast.GMS/>',
      '<MFC max_credits="1.5M"/><UFC max_credits="64KiB"/><FRAG2 frag_size="1400"/>',
      '<RSVP ack_on_delivery="FALSE"/>'))
    assert.same({ "2min", "24h", "1h", "250ms", "6000", "1.5MB", "64KB", "1.4KB", "reception" },
      { layers.merge.min_interval, layers.merge.max_interval, layers.fd_all.timeout,
        layers.fd_all.interval, layers.nakack.window_messages, layers.mfc.max_credits,
        layers.ufc.max_credits, layers.frag.frag_size, layers.rsvp.ack_on })
  end)

  it("keeps the order of the protocols", function()
    assert.equal("state_transfer mfc frag settings gms stable unicast nakack fd_all ping udp",
      select(2, parameters(config(UDP, RELIABLE, "<FRAG2/><MFC/><pbcast.STATE_TRANSFER/>"))))
  end)

  it("converts TCP and each kind of discovery", function()
    local function tcp(discovery, environment)
      return (parameters(config('<TCP_NIO2 bind_addr="127.0.0.1" bind_port="7900" port_range="5"/>',
        discovery, RELIABLE), environment))
    end
    local layers = tcp '<TCPPING initial_hosts="${h:a}[7900],b[7900]"/>'
    assert_includes({ bind_port = "7900", port_range = "5" }, layers.tcp)
    assert_includes({ initial_hosts = "a[7900],b[7900]", port_range = "1" }, layers.tcpping)
    assert.equal("232.5.6.7:7555", tcp("<MPING/>").mping.group)
    assert.equal("/tmp/jgroups", tcp("<FILE_PING/>").file_ping.location)
    assert_includes({ dns_query = "a.test", dns_record_type = "SRV", port_range = "5" },
      tcp('<dns.DNS_PING dns_query="${dns.query}" dns_record_type="srv"/>', "DNS_QUERY=a.test")
        .dns_ping)
    has(errors(config('<TCP tls.enabled="true"/>')), 'in.xml:2: TCP: tls.enabled="true" is not')
    has(errors(config("<TCP/>", "<dns.DNS_PING/>")), "in.xml:3: dns_ping")
  end)

  it("warns if a variable decides whether an attribute is supported", function()
    for _, variable in ipairs { "${use.tls}", "${use.tls:false}" } do
      local _, messages, code = import(config(('<TCP tls.enabled="%s"/>'):format(variable),
        "<TCPPING/>", RELIABLE))
      assert.equal(0, code, messages)
      has(messages, ('in.xml:2: warning: TCP: tls.enabled="%s" is supported only if its value is '
        .. '"false"'):format(variable))
    end
  end)

  it("names the JGroups protocols for failure detection if there are none", function()
    has(errors "<config><UDP/><PING/><NAKACK4/><UNICAST4/><pbcast.GMS/></config>",
      "in.xml:1: pbcast.GMS needs failure detection below it: FD_ALL3, or FD_SOCK2")
  end)

  describe("turns variables into env:", function()
    local function udp(attributes, environment)
      return parameters(config(("<UDP bind_addr='127.0.0.1' %s/>"):format(attributes)),
        environment).udp
    end

    it("with several names", function()
      local attribute = 'bind_port="${my.port,env.Port,other-port:7800}"'
      assert.equal("7800", udp(attribute).bind_port)
      assert.equal("3", udp(attribute, "OTHER_PORT=3").bind_port)
      assert.equal("2", udp(attribute, "Port=2 OTHER_PORT=3").bind_port)
      assert.equal("1", udp(attribute, "MY_PORT=1 Port=2").bind_port)
    end)

    it("within text", function()
      assert.equal("239.1.5.3:7600", udp('mcast_addr="239.${a:1}.${b:2}.3"', "b=5").group)
      assert.equal("[ff05::9]:7600", parameters(config(
        '<UDP bind_addr="::1" mcast_addr="${group:ff05::1}"/>'), "group=ff05::9").udp.group)
      local heartbeats = config(UDP, '<FD_ALL3 timeout="${t:2}m" interval="${i:1}000"/>',
        (RELIABLE:gsub("<FD_ALL3/>", "")))
      assert_includes({ timeout = "3min", interval = "1000ms" },
        parameters(heartbeats, "t=3").fd_all)
    end)

    it("without a default, where the attribute has one", function()
      local attributes = 'mcast_port="${port}" ip_ttl="${ttl:}" external_addr="${nat}"'
      assert_includes({ group = "239.8.8.8:7600", ip_ttl = "8" }, udp(attributes))
      assert_includes({ group = "239.8.8.8:1", ip_ttl = "2", external_addr = "10.0.0.3" },
        udp(attributes, "port=1 ttl=2 nat=10.0.0.3"))
    end)

    it("without a default, where one of the names must be set", function()
      assert.equal("239.1.1.4:7600", udp('mcast_addr="239.1.1.${a,b}"', "a=4").group)
      assert.equal("239.1.1.5:7600", udp('mcast_addr="239.1.1.${a,b}"', "b=5").group)
      has(build.run(("%s check %s/import/stack.lua"):format(build.neap, build.scratch)),
        "the environment variable b is not set")
    end)

    it("for booleans", function()
      local text = config('<UDP bind_addr="127.0.0.1"/><PING break_on_coord_rsp="${b:true}"/>',
        RELIABLE, '<RSVP ack_on_delivery="${b:true}"/>')
      assert.equal("delivery", parameters(text).rsvp.ack_on)
      assert.equal("reception", parameters(text, "b=false").rsvp.ack_on)
    end)
  end)

  it("leaves the choice of bind_addr to the host that runs the stack", function()
    local function bind_addr(attributes)
      return (import(config(("<UDP %s/>"):format(attributes)))):match "bind_addr = ([^\n]*),\n"
    end
    assert.equal('find_address(env("NEAP_INTERFACE", "non_loopback,loopback"))', bind_addr "")
    assert.equal('find_address(env("NEAP_INTERFACE", "eth1,match-interface:en\\\\d,loopback"))',
      bind_addr 'bind_addr="match-interface:eth1,match-interface:en\\d,localhost"')
    assert.equal('find_address(env("JGROUPS_BIND_ADDR", "site_local"), 6)',
      bind_addr 'bind_addr="${jgroups.bind_addr:SITE_LOCAL}" mcast_addr="ff05::1"')
    assert.equal("127.0.0.1", parameters(config '<UDP bind_addr="LOOPBACK"/>').udp.bind_addr)
    has(errors(config '<UDP bind_addr="db"/>'), "in.xml:2: UDP.bind_addr: host names such as 'db'")
    has(errors(config '<UDP bind_addr="match-host:a.*"/>'), "'match-host:a.*' is not an interface")
  end)

  it("reads includes and their overrides", function()
    build.write("import/base.xml", config '<UDP bind_addr="127.0.0.1" ip_ttl="1" bind_port="2"/>')
    assert_includes({ ip_ttl = "3", bind_port = "2", port_range = "4" }, parameters(
      config '<include file="${transport:base.xml}" ip_ttl="3" port_range="4"/>').udp)
    build.write("import/base.xml", config("", "<TUNNEL/>"))
    has(errors(config '<include file="base.xml"/>'), "base.xml:3: TUNNEL is not supported")
    has(errors(config '<include file="none.xml"/>'), "in.xml:2: cannot include none.xml: No such")
    has(errors(config '<include file="in.xml"/>'), "in.xml:2: includes cannot be nested")
    has(errors(config '<include file="${name}"/>'), "in.xml:2: include: expected a file name")
  end)

  it("limits what includes can add, and does not wait for a FIFO", function()
    build.write("import/base.xml", config(("<RED/>"):rep(60)))
    has(errors(config(('<include file="base.xml"/>'):rep(2))), "in.xml:2: more than 100 protocols")
    build.write("import/base.xml", config())
    has(errors(config(('<include file="base.xml"/>'):rep(101))), "more than 100 protocols")
    build.run(("mkfifo %s/import/fifo"):format(build.scratch))
    has(errors(config '<include file="fifo"/>'), "in.xml:2: cannot include fifo: not a regular")
    os.remove(build.scratch .. "/import/fifo")
  end)

  it("warns about an unknown attribute, and names it in the stack", function()
    local source, messages, code = import(config '<UDP ip_ttl="1"\n\n mcast_prot="2"/>')
    assert.equal("in.xml:4: warning: UDP: unknown attribute 'mcast_prot' is not imported "
      .. "(did you mean 'mcast_port'?)\n", messages)
    has(source, "left out but may matter:\n--   UDP: mcast_prot\n")
    assert.equal(0, code)
  end)

  it("reports all that it cannot convert, each with its line", function()
    assert.equal([[
in.xml:3: UDP.ip_ttl: expected a number, got 'many'
in.xml:4: UDP.ip_mcast: malformed or nested variable in '${a:${b}}'
in.xml:5: JDBC_PING2 is not supported
in.xml:6: FD_SOCK2: min_port="9000" is not supported
in.xml:7: UNICAST3: a custom protocol id is not supported
in.xml:9: pbcast.GMS: the nested element <policy> is not supported
in.xml:10: MFC_NB is not supported (Neap can join if all members use MFC instead)
in.xml:11: com.example.AUDIT is not supported
]], errors(config('<UDP tos="a=b\n" ip_ttl="many"', ' ip_mcast="${a:${b}}"/>', "<JDBC_PING2/>",
      '<FD_SOCK2 min_port="9000" max_port="65536"/>', '<UNICAST3 id="5"/>', "<pbcast.GMS>",
      "<policy/></pbcast.GMS>", "<MFC_NB/>", "<com.example.AUDIT/>")))
  end)

  it("reports an invalid stack at the lines of the XML file", function()
    has(errors(config('<UDP ip_ttl="1"', 'mcast_addr="10.0.0.1"/>')), "in.xml:3: udp.group: ")
    has(errors(config('<UDP', 'ip_ttl="300"/>')), "in.xml:3: udp.ip_ttl: ")
    has(errors(config(UDP, "<FRAG2/>", RELIABLE)), "in.xml:3: frag requires 'mcast_reliable'")
  end)

  it("does not let the file inject code", function()
    local source = import(config [[<UDP mcast_addr="${a:&quot;..error()..'&#10;\}${b}"/>]])
    has(source, [[env("a", "\"..error()..'\n\\") .. env("b")]])
  end)

  it("refuses malformed XML", function()
    has(errors "<config>\n<UDP>\n</config>", "in.xml:3: malformed XML: mismatched tag")
    has(errors "<config><UDP/>", "in.xml:1: malformed XML: no element found")
    has(errors "", "in.xml:1: malformed XML: no element found")
    has(errors(config "<UDP <!-- a -->/>"), "JGroups accepts a comment inside a tag")
    has(errors "<infinispan/>", "in.xml:1: the root element must be <config>, got <infinispan>")
    has(errors "<config/>", "in.xml:1: the configuration has no protocols")
  end)

  it("refuses entities", function()
    local laughs = { '<!ENTITY e0 "ha">' }
    for n = 1, 30 do laughs[n + 1] = ('<!ENTITY e%d "&e%d;&e%d;">'):format(n, n - 1, n - 1) end
    for _, entities in ipairs { table.concat(laughs), '<!ENTITY e30 SYSTEM "/etc/passwd">' } do
      assert.equal("in.xml:2: a DOCTYPE and its entities are not allowed\n",
        errors(('\n<!DOCTYPE config [%s]><config><UDP tos="&e30;"/></config>'):format(entities)))
    end
    has(errors(config '<UDP tos="&e30;"/>'), "in.xml:2: malformed XML: undefined entity")
  end)

  it("reports a file that it cannot read", function()
    for path, expected in pairs { ["none.xml"] = "none.xml: No such file or directory\n",
      spec = "spec: Is a directory\n",
      ["/dev/zero"] = "/dev/zero: too large for a configuration (over 262144 bytes)\n" } do
      assert.same({ expected, 1 }, { build.run(build.neap .. " import " .. path) })
    end
  end)

  it("names the package of a missing lxp, which no other command needs", function()
    local without = ("LUA_CPATH=none %s "):format(build.neap)
    assert.same({ "neap import: cannot load the Lua module lxp; install lua-expat "
      .. "(LuaRocks: luaexpat)\n", 1 }, { build.run(without .. "import a.xml") })
    assert.equal(0, select(2, build.run(without .. "check lan")))
  end)
end)
