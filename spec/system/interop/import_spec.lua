-- Stacks that `neap import` makes of the XML files in the JGroups jar.

local build = require "support.build"
local interop = require "system.interop.harness"
local jgroups = require "support.jgroups"

-- The parameters on which a member must agree with the cluster, by layer.
local ON_THE_WIRE = { udp = "group multicast version", tcp = "bind_port version",
  fd_sock = "offset port_range", nakack = "protocol retransmission window_messages",
  unicast = "protocol", frag = "protocol" }

-- Lists the layers of a stack, and the values of those parameters. Credits may differ, as far as
-- flood_spec.lua allows.
local function wire_settings(stack, version)
  local text, code =
    build.run(("NEAP_JGROUPS_VERSION=%s %s show %s"):format(version, build.neap, stack))
  assert(code == 0, text)
  local list, wanted = {}, ""
  for indent, name, value in text:gmatch "\n( *)(%S+) +(%S+)" do
    if indent == "" then
      wanted = ON_THE_WIRE[name] or ""
      table.insert(list, name)
    elseif (" " .. wanted .. " "):find(" " .. name .. " ", 1, true) then
      table.insert(list, name .. " = " .. value)
    end
  end
  return list
end

interop.each("import", { roles = { "joiner" }, versions = jgroups.VERSIONS }, function(setting)
  local cluster, imported
  lazy_setup(function()
    cluster = interop.cluster(setting)
    imported = cluster.net.dir .. "/imported.lua"
    assert.same({ "", 0 }, { build.run(("%s import --jgroups %s %s >%s"):format(build.neap,
      setting.version, interop.xml_path(setting), imported)) })
    cluster:form({ "j1", "n1" }, { n1 = { stack = imported,
      env = "JGROUPS_TCPPING_INITIAL_HOSTS=" .. cluster.initial_hosts } })
  end)
  lazy_teardown(function() if cluster then cluster:close() end end)

  it("the imported stack joins the cluster and exchanges messages #short", function()
    cluster:exchange { count = 200 }
    cluster:exchange { count = 50, size = 150000 } -- Fragments, and more than the credits.
    cluster:assert_no_strays()
  end)

  it("it fetches the state", function()
    cluster.j1:provide_state { size = 100000 }
    assert.is_true(assert(cluster.n1:get_state()).intact)
  end)

  it("a member with the shipped stack joins too", function()
    cluster:join "n2"
    cluster:exchange()
    cluster:assert_no_strays()
  end)

  if setting.version == jgroups.VERSIONS[1] then
    it("it agrees with the shipped stack", function()
      assert.same(wire_settings(setting.stack, setting.version),
        wire_settings(imported, setting.version))
    end)
  end
end)
