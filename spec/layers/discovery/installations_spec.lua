-- Two installations of one program stay apart, when addresses are reused and by their labels.

local discovery = require "support.discovery"
local expect = require "support.expect"
local group = require "support.group"
local sealing = require "support.sealing"

local function size(channel) return #channel:view().members end

for _, transport in ipairs { "tcp", "udp" } do
  -- The staging member xia founds a group at 10.0.0.99, and yan joins it from `address`.
  local function start_staging(g, address, layer)
    local params = layer == "file_ping" and { location = "/staging" }
      or { initial_hosts = "10.0.0.99", port_range = 0 }
    local stack = discovery.stack(layer or "tcpping", params, { transport = transport })
    g.sim:interface("xia", { address = "10.0.0.99" })
    g.sim:interface("yan", { address = address })
    return g:join("xia", { stack = stack }):run("2s"):join("yan", { stack = stack })
  end

  local function production(with)
    return discovery.group("tcpping", { initial_hosts = "10.0.0.1", port_range = 0 },
      { transport = transport, with = with }):form { "ann", "bob", "cho" }
  end

  describe("an address that is reused over " .. transport, function()
    for _, case in ipairs {
      { "has just left", "leave", "100ms" }, { "crashed a minute ago", "kill", "1min" },
      { "crashed ten minutes ago", "kill", "10min" }, { "is still in the view", "kill", "1ms" },
    } do
      local title, method, delay = unpack(case)
      it("does not count for a member that " .. title .. " #slow", group.seeds(function()
        local g = production { fd_all = { timeout = "30s", interval = "5s" } }
        start_staging(g[method](g, "cho"):run(delay), "10.0.0.3"):run "1min"
        g:agree({ "ann", "bob" }):agree { "xia", "yan" }
      end))
    end

    it("does not count for a member in a stale file", group.seeds(function()
      local g = discovery.group("file_ping", { location = "/prod" }, { transport = transport })
      g:form({ "cho" }):kill "cho"
      start_staging(g, "10.0.0.1", "file_ping"):run("1s"):form({ "ann", "bob" }):run "1min"
      g:agree({ "ann", "bob" }):agree { "xia", "yan" }
    end))

    it("is forgotten by all after a leave, but not after a partition", group.seeds(function()
      local g = production():form { "dee" }
      g:leave("cho"):leave("ann"):wait({ "bob", "dee" }, 10e9)
      g.sim:partition({ "bob" }, { "dee" })
      g:run "10min"
      assert.same({ "10.0.0.1:7800", "10.0.0.4:7800" }, g.bob.stack[transport]:list_seeds())
      assert.same({ "10.0.0.1:7800", "10.0.0.2:7800" }, g.dee.stack[transport]:list_seeds())
      g.sim:heal()
      g:wait({ "bob", "dee" }, 30e9)
    end))
  end)
end

describe("a label", function()
  local function join(g, name, group_name, stack)
    local channel = assert(g.sim:join(group_name, { name = name, stack = stack }))
    g:run "2s"
    return channel
  end

  local function label_warnings(warnings)
    local found = {}
    for _, text in ipairs(warnings) do
      if text:find "NEAP_CLUSTER_LABEL" then table.insert(found, text) end
    end
    return found
  end

  for title, stack in pairs {
    udp = "lan", tcp = "tcp", mping = discovery.stack("mping", {}, { transport = "tcp" }),
  } do
    it("separates installations over " .. title .. ", with one warning #slow",
      group.seeds(function()
      local g = group.empty()
      local ann = join(g, "ann", "shop@prod", stack)
      local warnings = sealing.warnings(ann)
      local bob, cho = join(g, "bob", "shop@prod", stack), join(g, "cho", "shop@staging", stack)
      join(g, "dee", "bank@staging", stack)
      g:run "1min"
      assert.same({ 2, 2, 1, 1 }, { size(ann), size(bob), size(cho), #label_warnings(warnings) })
      expect.has(label_warnings(warnings)[1], "ignoring another installation at 10.0.0.3:",
        "it has label 'staging' and this member has label 'prod'")
    end))
  end

  it("separates a member that has none", function()
    local g = group.empty()
    local warnings = sealing.warnings(join(g, "ann", "shop", "lan"))
    assert.equal(1, size(join(g, "bob", "shop@prod", "lan")))
    expect.has(warnings[1], "it has label 'prod' and this member has no label")
    g:close()
  end)

  for _, stack in ipairs { "secure", "secure_tcp" } do
    it("separates installations that share a key on " .. stack, function()
      local g = group.empty()
      local warnings = sealing.warnings(join(g, "ann", "shop@prod", stack))
      local bob = join(g, "bob", "shop@staging", stack)
      g:run "20s"
      assert.equal(1, size(bob))
      expect.has(label_warnings(warnings)[1], "dropping packets from 10.0.0.2:")
      g:close()
    end)
  end
end)
