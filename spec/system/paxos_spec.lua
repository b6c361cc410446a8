-- Runs examples/protocols/paxos as three processes with real disks.

local build = require "support.build"
local netns = require "support.netns"

describe("the Paxos example #real #slow", function()
  it("keeps the chosen value when all processes are killed", function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    netns.with({ "host" }, function(net)
      local chosen
      for round, names in ipairs { { "ann", "bob", "cho" }, { "cho", "bob" } } do
        local members = {}
        for index, name in ipairs(names) do
          members[index] = net:spawn("host",
            ("env NEAP_DATA_DIR=%s/%s %s run examples/protocols/paxos/member.lua %s %s")
            :format(net.dir, name, build.neap, name, name .. round))
        end
        for _, member in ipairs(members) do
          local value = net:await(60, function() return member:output():match "chosen: (%w+)\n" end,
            "no value was chosen")
          chosen = chosen or value
          assert.equal(chosen, value)
        end
        for _, member in ipairs(members) do member:kill() end
      end
    end)
  end)
end)
