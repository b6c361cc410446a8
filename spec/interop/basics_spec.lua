-- Joining, messages and leaving, with every release of JGroups that Neap supports.

local interop = require "interop.harness"
local jgroups = require "support.jgroups"

interop.each("basics", { versions = jgroups.VERSIONS }, function(setting)
  local cluster
  lazy_setup(function() cluster = interop.cluster(setting):form() end)
  lazy_teardown(function() if cluster then cluster:close() end end)

  it("members discover each other and install the same views #short", function()
    local view = cluster:await_view()
    assert.same(setting.role == "joiner" and { "j1", "j2", "n1" } or { "n1", "j1", "j2" },
      view.members)
    assert.is_false(view.merged)
  end)

  it("multicasts and unicasts arrive once and in order #short", function()
    cluster:exchange { count = 200 }
  end)
end)
