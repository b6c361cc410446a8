-- mping in the simulator. system/discovery_spec.lua uses real sockets.

local discovery = require "support.discovery"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho" }

local function mping(g, name) return g[name].stack.mping end

describe("mping", function()
  it("joins without seeds, over IPv4 and IPv6 #slow", function()
    for _, bind_addr in ipairs { "127.0.0.1", "::1" } do
      local g = discovery.group("mping", {}, { latency = "1ms", bind_addr = bind_addr })
      assert.is_true(g:form({ "ann", "bob" }):join("cho"):wait(NAMES, 1e9) <= 20e6)
      for _, name in ipairs(NAMES) do assert.equal(2, discovery.known_addresses(g, name)) end
      assert.same({}, g.warnings)
      g:close()
    end
  end)

  it("merges groups that never met", function()
    seeds.each(10, function(seed)
      local g = discovery.group("mping", {}, { latency = "1ms", seed = seed })
      g.sim:partition({ "ann", "bob" }, { "cho" })
      g:form(NAMES):agree { "cho" }
      g.sim:heal()
      g:wait(NAMES, 60e9)
      g:close()
    end)
  end)

  it("gets no responses to its periodic announcements", function()
    local g = discovery.group("mping", {}):form(NAMES)
    local ann = mping(g, "ann")
    local sent, received = ann.requests_sent, ann.responses_received
    g:run "30s"
    assert.same({ sent + 3, received }, { ann.requests_sent, ann.responses_received })
    g:close()
  end)

  it("follows the transport to a new address", function()
    local g = discovery.group("mping", {}):form { "ann" }
    g.sim:interface("ann", { address = "10.1.0.1" })
    g:run("100ms"):join("bob"):wait({ "ann", "bob" }, 0.1e9)
    g:close()
  end)

  it("ignores other groups, other clusters and garbage", function()
    local g = discovery.group("mping", {}):form { "ann" }
    assert(g.sim:join("other", { stack = g.stack, name = "zed" }))
    g.with = { mping = { group = "232.1.1.1:7555" } }
    g:form({ "bob" }):agree({ "ann" }):agree { "bob" }
    assert.is_true(mping(g, "ann").dropped_wrong_cluster > 0)
    assert.equal(0, discovery.known_addresses(g, "ann"))
    g.sim:inject { from = "eve", to = "ann", bytes = "\2\0\0garbage" }
    assert.equal(1, mping(g:run "10ms", "ann").malformed)
    g:close()
  end)

  it("warns about a request from another version of Neap", function()
    local g = discovery.group("mping", {}, { latency = "1ms", log = 100 }):form { "ann" }
    local request = g.sim:log()[1].bytes:gsub("neap.", "neap\5")
    g.sim:inject { from = "eve", to = "ann", bytes = request }
    g:run "10ms"
    assert.matches("^mping: .* runs an incompatible, newer version of Neap", g.warnings[1])
    g:close()
  end)

  it("rejects a group that is no multicast address, and warns about its IP version", function()
    local invalid = discovery.group("mping", { group = "10.0.0.1:7555" })
    assert.error_matches(function() invalid:join "ann" end, "a multicast address and port")
    invalid:close()
    local g = discovery.group("mping", { group = "[ff0e::1]:7555" }):form { "ann" }
    assert.same({ "mping: cannot use the group [ff0e::1]:7555: the transport has another IP "
      .. "version" }, g.warnings)
    g:close()
  end)
end)
