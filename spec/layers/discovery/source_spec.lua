-- What holds for every source of seeds, including one in Lua.

local discovery = require "support.discovery"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local NAMES = { "ann", "bob", "cho", "dee" }
local LAYERS = {
  { "tcpping", { initial_hosts = "group.test" } },
  { "dns_ping", { dns_query = "group.test" } },
  { "file_ping", { location = "/shared" } },
  { "mping", {} },
}

-- Starts four members at once under loss, splits and heals them, and replaces the coordinator.
local function run_scenario(layer, options)
  options.latency, options.loss = "1ms", 0.05
  local g = discovery.group(layer[1], layer[2], options)
  g.sim:dns { name = "group.test", records = { "ann", "bob" }, delay = "30ms" }
  for _, name in ipairs(NAMES) do g:join(name) end
  g:wait(NAMES, 60e9)
  g.sim:partition({ "ann", "bob" }, { "cho", "dee" })
  g:wait({ "cho", "dee" }, 60e9)
  g.sim:heal()
  g:wait(NAMES, 60e9)
  g:kill("ann"):join("eve"):wait({ "bob", "cho", "dee", "eve" }, 60e9)
  local hash = g.sim:hash()
  g:close()
  return hash
end

describe("a discovery layer", function()
  for _, layer in ipairs(LAYERS) do
    for _, transport in ipairs { "udp", "tcp" } do
      it(("%s over %s forms and heals a group, reproducibly #slow"):format(layer[1], transport),
        function()
          seeds.each(10, function(seed)
            assert.equal(run_scenario(layer, { seed = seed, transport = transport }),
              run_scenario(layer, { seed = seed, transport = transport }))
          end)
        end)
    end
  end

  for _, transport in ipairs { "udp", "tcp" } do
    it(("mping over %s sends and accepts no plaintext with encrypt #slow"):format(transport),
      function()
      local options = { transport = transport, latency = "1ms", log = 10000 }
      local plain = discovery.stack("mping", {}, options)
      local g = discovery.group("mping", {}, options)
      g.stack = neap.stack(function(s)
        return s.extend(plain, { s.before(transport, s.encrypt {}) })
      end)
      g.sim:partition({ "ann", "bob" }, { "cho" })
      g:form({ "ann", "bob", "cho" }):agree { "ann", "bob" }
      g.sim:heal()
      g:wait({ "ann", "bob", "cho" }, 60e9)
      local multicasts = 0
      for _, packet in ipairs(g.sim:log()) do
        assert.is_nil(packet.bytes:find "chat")
        if packet.multicast then multicasts = multicasts + 1 end
      end
      assert.is_true(multicasts > 0)
      g.stack = plain
      g:form({ "eve" }):agree { "eve" }
      assert.equal(2, discovery.known_addresses(g, "ann"))
      g:close()
    end)
  end

  it("asks a seed from a Lua layer at once", function()
    local function add_seed(self) self:event_down("add_seed", { addr = "10.0.0.1:7800" }) end
    local source = neap.layer "late_seed" {
      doc = "Supplies a seed in the middle of the first discovery round.",
      open = function(self) self:after("10ms", add_seed) end,
    }
    local g = discovery.group("tcpping", {}, { above = source {}, latency = "1ms" })
    g:form({ "ann" }):join("bob"):wait({ "ann", "bob" }, 40e6)
    g:close()
  end)
end)

describe("why, for a member that is alone,", function()
  local function explain(g, name) return tostring(why.not_joined(g[name])) end

  it("lists the seeds that it has tried and the names that have failed", function()
    local g = discovery.group("tcpping", { initial_hosts = "10.9.9.9,typo", port_range = 0 })
    local text = explain(g:form { "ann", "bob" }, "bob")
    assert.matches("seed 10.9.9.9:7800 has not answered\n", text, 1, true)
    assert.matches("tcpping: cannot resolve typo: Domain name not found", text, 1, true)
    g:close()
  end)

  it("says that it is waiting for the name server", function()
    local g = discovery.group("dns_ping", { dns_query = "group.test" })
    g.sim:dns { name = "group.test", answer = false }
    local text = explain(g:join("ann"):run "2s", "ann")
    assert.matches("dns_ping is still looking up its seeds", text)
    assert.matches("dns_ping has no seeds", text)
    g:close()
  end)

  it("notices that another member has a different discovery layer", function()
    local g = discovery.group("mping", {}):form { "ann" }
    g.stack = discovery.stack("tcpping", {})
    assert.matches("ann uses mping, but bob uses tcpping", explain(g:form { "bob" }, "bob"))
    g:close()
  end)
end)
