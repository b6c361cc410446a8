-- What a member that stays alone says about the hosts of its seeds.

local build = require "support.build"
local has = require("support.expect").has_all
local namespace = require "support.namespace"
local neap = require "neap"
local why = require "neap.why"

local SILENT = "10.0.0.1:7800 accepts connections but does not answer"

describe("a founder with seeds on other hosts", function()
  local sim, warnings
  before_each(function() sim, warnings = neap.sim { latency = "1ms" }, {} end)
  after_each(function() sim:close() end)

  local function start_ann(stack)
    local ann = sim:join("chat", { name = "ann", stack = stack or "tcp",
      with = { tcpping = { initial_hosts = "ann" } } })
    sim:run "3s"
    return ann
  end

  local function start_bob(hosts, options)
    options = options or {}
    return sim:join(options.cluster or "chat", { name = "bob", stack = options.stack or "tcp",
      with = { tcpping = { initial_hosts = hosts, port_range = 2 }, tcp = options.tcp },
      on = { warning = function(warning) table.insert(warnings, warning.text) end } })
  end

  for _, case in ipairs {
    { "another cluster name", "tcp", { cluster = "caht" } },
    { "another wire version", "tcp", { tcp = { version = "5.4.12" } } },
    { "no encrypt layer", "secure_tcp", {} },
    { "an encrypt layer that the group lacks", "tcp", { stack = "secure_tcp" } },
  } do
    it("warns once if it has " .. case[1] .. " #slow", function()
      start_ann(case[2])
      local bob = start_bob("ann", case[3])
      sim:run "2min"
      assert.same({ "tcp: found no other member: " .. SILENT .. "; compare the group name, "
        .. "label, key, encrypt layer and wire version" }, warnings)
      has(tostring(why.not_joined(bob)), "seed " .. SILENT, "compare the group name, label, key")
    end)
  end

  it("waits for connects to time out, and gives why() the same facts", function()
    sim:kill(start_ann(), { silent = true })
    sim:cut { from = "ann", to = "bob" }
    local bob = start_bob("ann", { tcp = { connect_timeout = "8s" } })
    sim:run "20s"
    local text = "10.0.0.1:7800 is unreachable (Connection timed out)"
    assert.same({ "tcp: found no other member: " .. text .. "; check the addresses and firewalls" },
      warnings)
    has(tostring(why(nil, bob)), "bob is alone", "seed " .. text)
  end)

  it("does not warn if the other members have not started", function()
    start_ann():close()
    local bob = start_bob "ann"
    sim:run "20s"
    assert.same({}, warnings)
    assert.is_false(why(nil, bob).stuck)
    assert.equal("10.0.0.1:7800 refuses connections", bob.tcp:list_seed_hosts()[1].text)
  end)

  it("does not warn about a seed that is down if it has found the group", function()
    start_ann "secure_tcp"
    local bob = start_bob("ann,10.9.9.9", { stack = "secure_tcp" })
    sim:run "20s"
    assert.equal(2, #bob:view().members)
    assert.same({}, warnings)
  end)

  it("keeps the advice if there are many hosts", function()
    start_ann()
    local hosts = { "ann" }
    for n = 1, 20 do hosts[n + 1] = "10.9.9." .. n end
    local bob = start_bob(table.concat(hosts, ","), { cluster = "caht" })
    sim:run "20s"
    assert.matches(SILENT .. ", 10.9.9.1:7800 .* %(and %d+ more%); compare .* firewalls$",
      warnings[1])
    has(tostring(why.not_joined(bob)), "13 more hosts have seeds")
  end)
end)

describe("a founder that is bound to loopback #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("warns that it cannot reach its seeds", function()
    local path = build.write("seed_hosts/member.lua", [[
      local neap = require "neap"
      neap.run(function()
        neap.join("chat", { stack = "tcp", on = { warning = function(warning)
          print(warning.text)
          neap.stop()
        end } })
      end)]])
    has(build.run(("NEAP_HOSTS=192.0.2.1 timeout 60 %s run %s"):format(build.neap, path)),
      "found no other member: 192.0.2.1:7800 cannot be reached from loopback; set the transport's "
      .. "interface, or NEAP_INTERFACE")
  end)
end)
