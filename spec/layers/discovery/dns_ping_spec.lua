-- dns_ping with the simulated name server. system/discovery_spec.lua uses a real one.

local discovery = require "support.discovery"

local function seeds_of(params, records, options)
  params.dns_query = "group.test"
  local g = discovery.group("dns_ping", params, options)
  g.sim:dns { name = "group.test", records = records }
  local list = g:form({ "ann" }).ann.stack.udp:list_seeds()
  g:close()
  return list
end

describe("dns_ping", function()
  local records = { "10.9.9.1", "fd00::91", "10.9.9.2:9000" }

  it("tries the addresses of A and AAAA records at the transport's ports #slow", function()
    assert.same({ "10.9.9.1:7800", "10.9.9.1:7801" }, seeds_of({ port_range = 1 }, records))
    assert.same({ "[fd00::91]:7800" },
      seeds_of({ port_range = 0, dns_record_type = "AAAA" }, records, { bind_addr = "::1" }))
  end)

  it("tries the target of an SRV record at its port, and on request at the transport's", function()
    assert.same({ "10.9.9.2:9000" }, seeds_of({ dns_record_type = "SRV" }, records))
    assert.same({ "10.9.9.2:9000", "10.9.9.2:7800" },
      seeds_of({ dns_record_type = "SRV", probe_transport_ports = true, port_range = 0 }, records))
  end)

  it("finds members that enter DNS during its discovery round", function()
    local g = discovery.group("dns_ping", { dns_query = "group.test" })
    g.sim:drop { layer = "merge" }
    g:join("ann"):join("bob"):run "300ms"
    g.sim:dns { name = "group.test", records = { "ann", "bob" } }
    g:wait({ "ann", "bob" }, 3e9)
    g:close()
  end)

  it("merges with a member whose address has changed during a partition", function()
    local g = discovery.group("dns_ping", { dns_query = "group.test" })
    g.sim:dns { name = "group.test", records = { "ann", "bob" } }
    g:form { "ann", "bob" }
    g.sim:partition({ "ann" }, { "bob" })
    g:wait({ "ann" }, 20e9)
    g.sim:interface("ann", { address = "10.1.0.1" })
    g.sim:interface("bob", { address = "10.1.0.2" })
    g.sim:heal()
    g:wait({ "ann", "bob" }, 60e9)
    g:close()
  end)

  it("rejects bad parameters", function()
    for pattern, params in pairs {
      ["'dns_query' is required"] = {},
      ["dns_address.*an IP address"] = { dns_query = "a", dns_address = "ns.test" },
      ["dns_record_type"] = { dns_query = "a", dns_record_type = "MX" },
    } do
      assert.error_matches(function() discovery.group("dns_ping", params):join "ann" end, pattern)
    end
  end)
end)
