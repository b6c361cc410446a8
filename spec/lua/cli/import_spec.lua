-- neap import: the stacks that it prints, and its errors. spec/system/interop/import_spec.lua runs
-- it on the files of JGroups.

local build = require "support.build"
local has = require("support.expect").has

local UDP = '<UDP bind_addr="127.0.0.1"/><PING/>'
local RELIABLE = "<FD_ALL3/><pbcast.NAKACK2/><UNICAST3/><pbcast.STABLE/><pbcast.GMS/>"

local function config(...) return "<config>\n" .. table.concat({ ... }, "\n") .. "\n</config>" end

-- Returns the standard output, the standard error without directories, and the exit status.
local function import(text, options)
  local path, out = build.write("import/in.xml", text), build.scratch .. "/import/out.lua"
  local messages, code =
    build.run(("$LIMIT %s import %s %s >%s"):format(build.neap, options or "", path, out))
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
    local name, value = line:match "^  (%S+) +(%S+)"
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
  it("puts rsvp below state_transfer, whichever comes first #slow", function()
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
  udp {
    group = "239.8.8.8:" .. from_jgroups("integer", env("APP_PORT", "4000")),
    bind_addr = "10.0.0.1",
    version = "5.5.6",
  },
}
]], source)
    assert.same({ "", 0 }, { messages, code })
  end)

  it("leaves out the attributes that Neap lacks or has as constants #slow", function()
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

  it("uses the defaults of JGroups, not those of Neap #slow", function()
    local layers = parameters(config(UDP, "<FD_ALL3/><NAKACK4/><UNICAST4/><pbcast.GMS/><MFC/>"))
    assert.equal("239.8.8.8:7600", layers.udp.group)
    assert.equal("8s", layers.fd_all.interval)
    assert_includes({ max_credits = "5MB", min_threshold = "0.2" }, layers.mfc)
    assert_includes({ protocol = "NAKACK4", retransmission = "ack" }, layers.nakack)
    assert_includes({ protocol = "UNICAST4", window_messages = "2048" }, layers.unicast)
  end)

  it("uses the defaults of the version that it is given #slow", function()
    local text = config(UDP, "<FD_ALL3/><NAKACK4/><UNICAST4/><pbcast.GMS/><MFC/>")
    for version, expected in pairs { ["5.3.10"] = { "2048", "2min", "0.4", "500ms" },
      ["5.4.13"] = { "2048", "2min", "0.2", "5s" }, ["5.5.0"] = { "16384", "10s", "0.2", "5s" } } do
      local layers = parameters(text, "", "--jgroups " .. version)
      assert.same(expected, { layers.nakack.window_messages, layers.unicast.conn_expiry_timeout,
        layers.mfc.min_threshold, layers.mfc.max_block_time })
    end
  end)

  it("reads variables in the syntax of JGroups #slow", function()
    local text = config('<UDP bind_addr="${BIND:127.0.0.1}" ip_ttl="${TTL}"/><PING/>',
      '<FD_ALL3 timeout="${TIMEOUT:40s}" interval="${INTERVAL:8}s"/><pbcast.NAKACK2/><UNICAST3/>',
      '<pbcast.STABLE max_bytes="${BYTES}" desired_avg_gossip="${GOSSIP}"/><pbcast.GMS/>',
      '<RSVP ack_on_delivery="${DELIVERY:false}"/>')
    local layers = parameters(text,
      "BIND=LOOPBACK TIMEOUT=20000 INTERVAL=1.5 BYTES=8M GOSSIP=1m DELIVERY=True")
    assert.same({ "127.0.0.1", "20s", "1.5s", "8MB", "60s", "delivery" },
      { layers.udp.bind_addr, layers.fd_all.timeout, layers.fd_all.interval,
        layers.stable.max_bytes, layers.stable.interval, layers.rsvp.ack_on })
    local show = ("%s show %s/import/stack.lua"):format(build.neap, build.scratch)
    assert.matches("max_bytes +2MB", (build.run(show)))
    has(build.run("DELIVERY=yes " .. show), "expected true or false, got 'yes'")
  end)

  it("gives an IPv6 configuration the IPv6 groups of JGroups #slow", function()
    assert.equal("[ff0e::8:8:8]:7600", parameters(config '<UDP bind_addr="fd00::1"/>').udp.group)
    assert.equal("[ff0e::5:6:7]:7555",
      parameters(config '<TCP bind_addr="[fd00::1]"/><MPING/>').mping.group)
    assert.equal("[ff05::9]:7600", parameters(
      config '<UDP bind_addr="fd00::1" mcast_addr="${GROUP}"/>', "GROUP=ff05::9").udp.group)
  end)

  it("refuses a file with an attribute that only old versions have #slow", function()
    for name, element in pairs { ["UDP.max_bundle_size"] = '<UDP max_bundle_size="64K"/>',
      ["TCP.thread_pool.use_fork_join_pool"] = '<TCP thread_pool.use_fork_join_pool="true"/>',
      ["TCPPING.timeout"] = '<TCP/><TCPPING timeout="2000"/>',
      ["pbcast.GMS.view_bundling"] = '<UDP/><pbcast.GMS view_bundling="true"/>' } do
      has(errors(config(element)), ("in.xml:2: %s exists only in old versions"):format(name))
    end
  end)

  it("takes the version from --jgroups, and refuses one that cannot be joined #slow", function()
    assert.equal("5.3.8", parameters(config(UDP), "", "--jgroups 5.3.8.Final").udp.version)
    for _, version in ipairs { "4.2.0", "5.0.0", "5.2.29", "5.3.7", "6.0.0" } do
      assert.same({ "", ("a cluster that runs JGroups %s cannot be joined: Neap can join only "
        .. "JGroups 5, from 5.3.8 on\n"):format(version), 1 },
        { import(config(UDP, "<FD_ALL/>"), "--jgroups " .. version) })
    end
    local _, messages, code = import(config(UDP), "--jgroups 5.4")
    has(messages, "must be a JGroups version such as 5.4.12, got '5.4'")
    assert.equal(2, code)
  end)

  it("recognizes a file for an old version, and suggests no other protocols #slow", function()
    local function with_schema(schema, ...)
      return (config(UDP, ...):gsub("<config",
        ('%%0 xsi:schemaLocation="urn:org:jgroups %s"'):format(schema)))
    end
    for schema, version in pairs { ["jgroups-4.0.xsd"] = "4.0", ["x/JGroups-3.6.xsd"] = "3.6",
      ["jgroups-5.2.xsd"] = "5.2" } do
      assert.equal(("in.xml:1: the file is for JGroups %s; Neap can join only JGroups 5, from "
        .. "5.3.8 on. If the cluster runs such a version, give it with --jgroups\n")
        :format(version), errors(with_schema(schema, "<FD_ALL/>")))
    end
    assert.equal("in.xml:4: UNICAST2 exists only in old versions of JGroups; Neap can join only "
      .. "JGroups 5, from 5.3.8 on\n", errors(config(UDP, "<FD_SOCK/>", "<UNICAST2/>")))
    assert.same({ "", 0 }, { select(2, import(with_schema "jgroups-4.0.xsd", "--jgroups 5.4.1")) })
    assert.same({ "", 0 }, { select(2, import(with_schema "jgroups-5.5.xsd")) })
    has(select(2, import(with_schema "jgroups-5.3.xsd")),
      "warning: the file is for JGroups 5.3, but the stack is for 5.5.6")
  end)

  it("reads the version that a file declares #slow", function()
    local function declaring(version, schema)
      local location = schema and (' xsi:schemaLocation="urn:org:jgroups %s"'):format(schema) or ""
      return (config(UDP):gsub("<config", ('%%0 version="%s"%s'):format(version, location)))
    end
    for _, version in ipairs { "5.4.8", "5.4.8.Final", " 5.4.8-SNAPSHOT", "${jgroups:5.4.8}" } do
      local source, messages, code = import(declaring(version))
      assert.same({ "", 0 }, { messages, code })
      has(source, 'version = "5.4.8"', "Joins a JGroups 5.4 cluster")
    end
    for _, version in ipairs { "5.0.0", "5.3.7", "4.2", "6.0.0" } do
      has(errors(declaring(version)), "in.xml:1: the file is for JGroups " .. version, "--jgroups")
    end
    has(errors(declaring("5.0.0", "jgroups-5.5.xsd")), "the file is for JGroups 5.0.0")
    local source, messages = import(declaring("5.4.8", "jgroups-4.0.xsd"))
    has(source, 'version = "5.4.8"')
    has(messages, "warning: the schema is that of JGroups 4.0, but the file declares 5.4.8")
    has(select(2, import(declaring "5.4")), "warning: the file is for JGroups 5.4, but the stack")
    for _, version in ipairs { "${version}", "latest", "${", "" } do
      has(select(2, import(declaring(version))), "warning: cannot tell the version", "--jgroups")
    end
    has(import(declaring "5.0.0", "--jgroups 5.4.1"), 'version = "5.4.1"')
  end)

  it("reads comments inside tags and other comments, and keeps the line numbers #slow", function()
    local text = config('<!-- a -- b <!-- c\n --> <PING/> -->', '<UDP <!-- ip_ttl="4"\n-->',
      'ip_ttl="7"<!--x-->bind_port="%s"/>')
    local layers, order = parameters(text:format "7000")
    assert.same({ "udp", "7", "7000" }, { order, layers.udp.ip_ttl, layers.udp.bind_port })
    has(errors(text:format "x"), "in.xml:6: UDP.bind_port")
  end)

  it("leaves out FORK and its stacks, with a warning", function()
    local source, messages, code =
      import(config(UDP, RELIABLE, "<FORK><fork-stacks><COUNTER/></fork-stacks></FORK>"))
    has(source, "--   FORK\n")
    assert.same({ "in.xml:4: warning: FORK: Neap members use only the main channel, and drop the "
      .. "messages of fork channels\n", 0 }, { messages, code })
  end)

  it("selects the older failure detectors, with the defaults of JGroups #slow", function()
    for _, name in ipairs { "FD_ALL", "FD_ALL2" } do
      local layers = parameters(config(UDP,
        (RELIABLE:gsub("<FD_ALL3/>", "<" .. name .. "/><VERIFY_SUSPECT/>"))))
      assert_includes({ protocol = name, timeout = "40s", interval = "8s" }, layers.fd_all)
      assert_includes({ protocol = "VERIFY_SUSPECT", timeout = "2s" }, layers.verify_suspect)
    end
  end)

  it("leaves out FD_SOCK, and says what is lost", function()
    local source, messages, code = import(config(UDP, '<FD_SOCK start_port="9000"/>', RELIABLE))
    has(source, "Neap lacks, and can join the cluster without:\n--   FD_SOCK\n")
    assert.is_nil(source:find "fd_sock")
    assert.matches("^in.xml:3: warning: FD_SOCK: [^\n]* Only heartbeats[^\n]*\n$", messages)
    assert.equal(0, code)
  end)

  it("refuses a file whose only failure detector is FD_SOCK", function()
    has(errors(config(UDP, (RELIABLE:gsub("<FD_ALL3/>", "<FD_SOCK/><VERIFY_SUSPECT/>")))),
      "in.xml:3: pbcast.GMS needs failure detection below it: FD_ALL3")
  end)

  it("says that a WildFly subsystem cannot be imported #slow", function()
    local subsystem = '<subsystem><stack><transport type="UDP"/></stack></subsystem>'
    for _, text in ipairs { subsystem, config("<extension-module/>", subsystem),
      "<server><profile>" .. subsystem .. "</profile></server>" } do
      assert.matches("^in.xml:%d: this is a WildFly subsystem[^\n]*\n$", errors(text))
    end
  end)

  it("says that an Infinispan file cannot be imported, and warns against joining", function()
    local text = '<infinispan><jgroups><stack name="a">' .. UDP .. "</stack></jgroups></infinispan>"
    assert.matches("^in.xml:1: this is an Infinispan configuration[^\n]*Do not join[^\n]*\n$",
      errors(text))
  end)

  it("warns about an unknown attribute, and names it in the stack", function()
    local source, messages, code = import(config '<UDP ip_ttl="1"\n\n mcast_prot="2"/>')
    assert.equal("in.xml:4: warning: UDP: unknown attribute 'mcast_prot' is not imported "
      .. "(did you mean 'mcast_port'?)\n", messages)
    has(source, "left out but may matter:\n--   UDP: mcast_prot\n")
    assert.equal(0, code)
  end)

  it("reports all that it cannot convert, each with its line", function()
    local function instead(names)
      return ("(Neap can join if all members use %s instead, and JGroups 5.3.8 or later)")
        :format(names)
    end
    assert.equal(([[
in.xml:3: UDP.ip_ttl: expected a number, got 'many'
in.xml:4: UDP.ip_mcast: malformed or nested variable in '${a:${b}}'
in.xml:5: JDBC_PING2 is not supported %s
in.xml:6: FD_SOCK2: min_port="9000" is not supported
in.xml:7: UNICAST3: a custom protocol id is not supported
in.xml:9: pbcast.GMS: the nested element <policy> is not supported
in.xml:10: MFC_NB is not supported %s
in.xml:11: com.example.AUDIT is not supported
]]):format(instead "TCPPING, dns.DNS_PING or FILE_PING", instead "MFC"),
      errors(config('<UDP tos="a=b\n" ip_ttl="many"', ' ip_mcast="${a:${b}}"/>', "<JDBC_PING2/>",
      '<FD_SOCK2 min_port="9000" max_port="65536"/>', '<UNICAST3 id="5"/>', "<pbcast.GMS>",
      "<policy/></pbcast.GMS>", "<MFC_NB/>", "<com.example.AUDIT/>")))
  end)

  it("reports an invalid stack at the lines of the XML file #slow", function()
    has(errors(config('<UDP ip_ttl="1"', 'mcast_addr="10.0.0.1"/>')), "in.xml:3: udp.group: ")
    has(errors(config('<UDP', 'ip_ttl="300"/>')), "in.xml:3: udp.ip_ttl: ")
    has(errors(config(UDP, "<FRAG2/>", RELIABLE)), "in.xml:3: frag requires 'mcast_reliable'")
  end)

  it("does not let the file inject code", function()
    local source = import(config [[<UDP mcast_addr="${a:&quot;..error()..'&#10;\}${b}"/>]])
    has(source, [[env("a", "\"..error()..'\n\\") .. env("b")]])
  end)

  it("follows the declared encoding, and ignores a byte order mark and CRLF #slow", function()
    local function file(encoding, location)
      return ('<?xml version="1.0" encoding="%s"?>\r\n<config><TCP/>\r\n<FILE_PING location="%s"/>'
        .. "</config>\r\n"):format(encoding, location)
    end
    for _, text in ipairs { "\239\187\191" .. file("UTF-8", "/bü"), file("ISO-8859-1", "/b\252"),
      "\255\254" .. file("UTF-16", "/b\252"):gsub(".", "%0\0"),
      file("windows-1252", "/b&#252;") } do
      has(import(text), 'location = "/bü"')
    end
  end)

  it("refuses malformed XML #slow", function()
    has(errors "<config>\n<UDP>\n</config>", "in.xml:3: malformed XML: mismatched tag")
    has(errors "<config><UDP/>", "in.xml:1: malformed XML: no element found")
    has(errors "", "in.xml:1: malformed XML: no element found")
    has(errors(config "<UDP/><!-- <!-- -->"), "in.xml:2: malformed XML: the comment is not closed")
    has(errors "<a/>", "in.xml:1: the root element must be <config>, got <a>")
    has(errors "<config/>", "in.xml:1: the configuration has no protocols")
  end)

  it("refuses entities #slow", function()
    local laughs = { '<!ENTITY e0 "ha">' }
    for n = 1, 30 do laughs[n + 1] = ('<!ENTITY e%d "&e%d;&e%d;">'):format(n, n - 1, n - 1) end
    for _, entities in ipairs { table.concat(laughs), '<!ENTITY e30 SYSTEM "/etc/passwd">' } do
      assert.equal("in.xml:2: a DOCTYPE and its entities are not allowed\n",
        errors(('\n<!DOCTYPE config [%s]><config><UDP tos="&e30;"/></config>'):format(entities)))
    end
    has(errors(config '<UDP tos="&e30;"/>'), "in.xml:2: malformed XML: undefined entity")
  end)

  it("reports a file that it cannot read #slow", function()
    for path, expected in pairs { ["none.xml"] = "none.xml: No such file or directory\n",
      spec = "spec: Is a directory\n",
      ["/dev/zero"] = "/dev/zero: too large for a configuration (over 262144 bytes)\n" } do
      assert.same({ expected, 1 }, { build.run(build.neap .. " import " .. path) })
    end
  end)

  it("names the package of a missing lxp, which no other command needs #slow", function()
    local without = ("LUA_CPATH=none %s "):format(build.neap)
    assert.same({ "neap import: cannot load the Lua module lxp; install lua-expat "
      .. "(LuaRocks: luaexpat)\n", 1 }, { build.run(without .. "import a.xml") })
    assert.equal(0, select(2, build.run(without .. "check lan")))
  end)
end)
