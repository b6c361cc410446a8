-- mping in the simulator. real/discovery_spec.lua uses real sockets.

local discovery = require "support.discovery"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho" }

local function mping(group, name) return group.channels[name].stack.mping end

describe("mping", function()
  it("joins without seeds, over IPv4 and IPv6", function()
    for _, bind_addr in ipairs { "127.0.0.1", "::1" } do
      local group = discovery.group("mping", {}, { latency = "1ms", bind_addr = bind_addr })
      assert.is_true(group:form({ "ann", "bob" }):join("cho"):wait(NAMES, 1e9) <= 20e6)
      for _, name in ipairs(NAMES) do assert.equal(2, discovery.known_addresses(group, name)) end
      assert.same({}, group.warned)
      group:close()
    end
  end)

  it("merges groups that never met", function()
    seeds.each(10, function(seed)
      local group = discovery.group("mping", {}, { latency = "1ms", seed = seed })
      group.sim:partition({ "ann", "bob" }, { "cho" })
      group:form(NAMES):agree { "cho" }
      group.sim:heal()
      group:wait(NAMES, 60e9)
      group:close()
    end)
  end)

  it("gets no responses to its periodic announcements", function()
    local group = discovery.group("mping", {}):form(NAMES)
    local ann = mping(group, "ann")
    local sent, received = ann.requests_sent, ann.responses_received
    group:run "30s"
    assert.same({ sent + 3, received }, { ann.requests_sent, ann.responses_received })
    group:close()
  end)

  it("follows the transport to a new address", function()
    local group = discovery.group("mping", {}):form { "ann" }
    group.sim:interface("ann", { address = "10.1.0.1" })
    group:run("100ms"):join("bob"):wait({ "ann", "bob" }, 0.1e9)
    group:close()
  end)

  it("ignores other groups, other clusters and garbage", function()
    local group = discovery.group("mping", {}):form { "ann" }
    assert(group.sim:join("other", { stack = group.stack, name = "zed" }))
    group.with = { mping = { group = "232.1.1.1:7555" } }
    group:form({ "bob" }):agree({ "ann" }):agree { "bob" }
    assert.is_true(mping(group, "ann").dropped_wrong_cluster > 0)
    assert.equal(0, discovery.known_addresses(group, "ann"))
    group.sim:inject { from = "eve", to = "ann", bytes = "\2\0\0garbage" }
    assert.equal(1, mping(group:run "10ms", "ann").malformed)
    group:close()
  end)

  it("rejects a group that is no multicast address, and warns about its IP version", function()
    local invalid = discovery.group("mping", { group = "10.0.0.1:7555" })
    assert.error_matches(function() invalid:join "ann" end, "a multicast address and port")
    invalid:close()
    local group = discovery.group("mping", { group = "[ff0e::1]:7555" }):form { "ann" }
    assert.same({ "mping: cannot use the group [ff0e::1]:7555: the transport has another IP "
      .. "version" }, group.warned)
    group:close()
  end)
end)
