-- The IP addresses and metadata in the views of a mixed group.

local interop = require "system.interop.harness"

interop.each("metadata", function(setting)
  local cluster
  lazy_teardown(function() if cluster then cluster:close() end end)

  it("reaches the Neap members, and does not disturb JGroups", function()
    local names = setting.role == "joiner" and { "j1", "n1", "n2" } or { "n1", "j1", "n2" }
    local metadata = { j1 = "", n1 = "port=1", n2 = ("x"):rep(512) }
    cluster = interop.cluster(setting)
    cluster:form(names, { n1 = { metadata = metadata.n1 }, n2 = { metadata = metadata.n2 } })
    cluster:exchange()
    for index, name in ipairs(names) do
      assert.equal(metadata[name], cluster.n1:view().metadata[index])
      assert.equal(metadata[name], cluster.n2:view().metadata[index])
      assert.matches("^[%d.]+$", cluster.n1:view().ips[index])
    end
    assert.same(cluster.n1:view().ips, cluster.n2:view().ips)
    for _, warning in ipairs(cluster.j1:events "warning") do
      -- A JVM gives these at its start, about the size of socket buffers and about udp-new.xml.
      assert(warning.text:find "JGRP000015" or warning.text:find "in preview state", warning.text)
    end
    cluster:assert_no_strays()
  end)
end)
