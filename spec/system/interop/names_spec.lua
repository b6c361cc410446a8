-- Names and strings beyond ASCII, which Java encodes in its own ways.

local interop = require "system.interop.harness"
local jgroups = require "support.jgroups"

local OPTIONS = { configs = { "tcp" }, roles = { "joiner" }, versions = jgroups.VERSIONS }

interop.each("names #short", OPTIONS, function(setting)
  it("of groups and members, and strings, are the same text on both sides", function()
    interop.with(setting, { cluster = "bücher" }, function(cluster)
      local j1 = cluster:start("j1", { alias = "j😀" })
      local n1 = cluster:start("n1", { alias = "n😀" })
      j1:connect()
      n1:connect()
      cluster:await(60, function()
        return table.concat(j1:view().members, " ") == "j😀 n😀"
          and table.concat(n1:view().members, " ") == "j😀 n😀"
      end, "no common view")
      j1:call("send_text", { text = "hi😀" })
      local first = cluster:await(60, function() return n1:strays().first[1] end, "no string")
      assert.equal("6 bytes from j😀: 6869f09f9880", first)
    end)
  end)
end)
