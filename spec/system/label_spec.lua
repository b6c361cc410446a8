-- NEAP_CLUSTER_LABEL, which simulations ignore. layers/discovery/installations_spec.lua shows its
-- effect.

local build = require "support.build"
local expect = require "support.expect"

describe("NEAP_CLUSTER_LABEL #real", function()
  local function join(label, group)
    local script = build.write("label/join.lua", [[
      local neap = require "neap"
      neap.run(function()
        local channel = neap.assert(neap.join(arg[1], {
          stack = function(s) return s.stack "quiet" { "", s.udp { multicast = false } } end }))
        print("<" .. channel.group .. ">")
        channel:close()
      end)]])
    return (build.run(("NEAP_CLUSTER_LABEL='%s' timeout 60 %s run %s %s")
      :format(label, build.neap, script, group)))
  end

  it("is added to the name of a group once, unless it is empty #slow", function()
    expect.has(join("eu-1", "shop"), "<shop@eu-1>")
    expect.has(join("eu-1", "shop@eu-1"), "<shop@eu-1>")
    expect.has(join("eu-1", "shop@other"), "<shop@other@eu-1>")
    expect.has(join("", "shop"), "<shop>")
  end)

  it("fails the join if it is invalid or too long", function()
    expect.has(join("../x", "shop"), "NEAP_CLUSTER_LABEL may have only letters", "got '../x'")
    expect.has(join(("x"):rep(59), "shop"), "at most 63 bytes, got 64")
  end)
end)
