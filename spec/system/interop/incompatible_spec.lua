-- A mismatch between the stacks fails the join, or causes a warning if it shows only later.

local interop = require "system.interop.harness"

local function replace(from, to)
  return function(xml) return (xml:gsub(from, to)) end
end

local function await_warning(cluster, pattern)
  cluster:await(60, function()
    for _, warning in ipairs(cluster.n1:events "warning") do
      if warning.text:find(pattern) then return true end
    end
  end, "no warning that matches " .. pattern)
end

-- Connects j1 and n1 in the order of the setting. Returns the error of the second.
local function refusal(cluster, neap_options)
  cluster:start("n1", neap_options)
  local first, second = cluster.j1 or cluster:start "j1", cluster.n1
  if cluster.setting.role == "coordinator" then first, second = second, first end
  if not first.active then first:connect() end
  local joined, problem = second:try_connect()
  assert.is_nil(joined)
  cluster:await_view { first }
  cluster:assert_no_strays()
  return problem
end

local function assert_contains(text, part) assert(text:find(part, 1, true), text) end

interop.each("incompatible stacks", function(setting)
  local is_new = setting.config == "udp-new"

  it("another UNICAST protocol fails the join #short", function()
    interop.with(setting, function(cluster)
      local problem = refusal(cluster,
        { edits = ("unicast { protocol = %q }"):format(is_new and "UNICAST3" or "UNICAST4") })
      assert_contains(problem, is_new and "j1 uses UNICAST4, but n1 uses UNICAST3"
        or "j1 uses UNICAST3, but n1 uses UNICAST4")
    end)
  end)

  it("a missing or extra stable layer fails the join", function()
    interop.with(setting, function(cluster)
      local problem = refusal(cluster, { edits = is_new and 'before("unicast", stable {})'
        or 'remove "stable", nakack { retransmission = "ack" }' })
      assert_contains(problem, is_new and "no STABLE with NAKACK4" or "needs STABLE with NAKACK2")
    end)
  end)

  it("another NAKACK protocol fails the join, or warns a Neap coordinator", function()
    local options = { xml = replace("<[%a.]*NAKACK%d[^>]*>", "<NAKACK3/>") }
    interop.with(setting, options, function(cluster)
      if setting.role == "joiner" then
        return assert_contains(refusal(cluster), "j1 uses NAKACK3, but n1 uses NAKACK")
      end
      cluster:form { "n1", "j1" }.j1:send {}
      await_warning(cluster, "j1 uses NAKACK3, but n1 uses NAKACK")
    end)
  end)

  it("FRAG3 and RSVP cause warnings", function()
    interop.with(setting, { xml = replace("<FRAG2[^>]*>", "<FRAG3/><RSVP/>") }, function(cluster)
      cluster:form(setting.role == "joiner" and { "j1", "n1" } or { "n1", "j1" })
      cluster.j1:send { size = 150000 }
      await_warning(cluster, 'j1 uses FRAG3, but n1 uses FRAG2 and needs frag.protocol = "FRAG3"')
      cluster.j1:send { rsvp = true }
      await_warning(cluster, "j1 uses RSVP, but n1 does not and needs the layer rsvp")
      assert.is_true(cluster.n1:get(setting.config == "tcp" and "tcp" or "udp", "stray_rsvp") > 0)
    end)
  end)

  it("SEQUENCER and missing or extra flow control cause warnings", function()
    local function xml(text)
      return (text:gsub("<UFC[^>]*>", ""):gsub("<FRAG2",
        (is_new and '<UFC max_credits="1M"/>' or "") .. "<SEQUENCER/><FRAG2"))
    end
    interop.with(setting, { xml = xml }, function(cluster)
      cluster:form(setting.role == "joiner" and { "j1", "n1" } or { "n1", "j1" })
      cluster.j1:send {}
      await_warning(cluster, "j1 uses SEQUENCER, which Neap does not support")
      cluster.j1:send { to = cluster.n1, size = 1000, count = 1500 }
      await_warning(cluster, is_new and "j1 uses UFC, but n1 does not and needs the layer ufc"
        or "j1 does not answer credit requests; if its JGroups stack has no UFC")
    end)
  end)
end)

interop.each("the wrong shipped stack", { configs = { "udp", "udp-new" } }, function(setting)
  it("fails the join with the name of the right one #short", function()
    interop.with(setting, function(cluster)
      local wrong = setting.config == "udp" and "jgroups_udp_new" or "jgroups_udp"
      assert.matches("j1 uses %u+%d, .* the stack " .. setting.stack .. "%f[^%w_]",
        refusal(cluster, { stack = wrong }))
    end)
  end)
end)

interop.each("unreachable members", { configs = { "udp" }, roles = { "joiner" } }, function(setting)
  it("another wire version fails the join of a cluster with traffic", function()
    interop.with(setting, function(cluster)
      cluster:join("j1"):send { count = math.huge, interval_ms = 50 }
      assert.matches("uses JGroups 5.5; set udp.version, or NEAP_JGROUPS_VERSION .* to "
        .. setting.version, refusal(cluster, { edits = 'udp { version = "5.4.12" }' }))
    end)
  end)

  it("another discovery protocol causes a warning when its member starts", function()
    interop.with(setting, function(cluster)
      cluster:join "n1"
      cluster:start("j1", { xml = replace("<PING */>",
        ('<TCPPING initial_hosts="%s[%d]" port_range="0"/>'):format(cluster.net:address "n1",
          cluster.n1:get("udp", "local_port"))) }):connect()
      await_warning(cluster, "uses TCPPING, but n1 .* and needs the layer tcpping")
    end)
  end)
end)
