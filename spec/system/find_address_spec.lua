-- find_address in stack files, on a host with several interfaces.

local build = require "support.build"
local has = require("support.expect").has
local netns = require "support.netns"

describe("find_address on any host #real", function()
  it("selects the loopback address", function()
    local path = build.write("find-loopback.lua",
      'return stack "s" { "S.", udp { bind_addr = find_address "match-interface:lo" } }')
    assert.matches("bind_addr +127%.0%.0%.1", (build.run(build.neap .. " show " .. path)))
  end)
end)

describe("find_address #real #slow", function()
  local net
  lazy_teardown(function() if net then net:close() end end)

  local function show(arguments)
    if not net then
      net = netns.new { "ann" }
      net:run("ann", [[
        ip -4 addr flush dev eth0
        for ip in 169.254.0.1/16 172.32.0.1/16 172.31.0.1/16 fd00::1/64; do
          ip addr add $ip dev eth0
        done
        ip link add unplugged up type veth peer name down
        ip addr add 10.0.0.1/24 dev unplugged
        ip addr add 10.0.1.1/24 dev down]])
    end
    local path = build.write("find-address.lua",
      ('return stack "s" { "S.", udp { bind_addr = find_address(%s) } }'):format(arguments))
    return (build.run(("nsenter --net=%s %s show %s"):format(net:path "ann", build.neap, path)))
  end

  it("selects by scope, name and pattern, in the order of the rules", function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    for arguments, expected in pairs {
      ['"SITE_LOCAL"'] = "172.31.0.1", ['"global"'] = "172.32.0.1", ['"loopback"'] = "127.0.0.1",
      ['"link_local"'] = "169.254.0.1", ['"non_loopback"'] = "172.32.0.1",
      ['"eth9, down, unplugged, eth0"'] = "10.0.0.1", ['"10.9.9.9,172.31.0.1"'] = "172.31.0.1",
      ['"match-interface:eth,match-interface:(l|x)o"'] = "127.0.0.1",
      [ [["match-address:172\\.\\d1\\..*"]] ] = "172.31.0.1", ['"eth0", 6'] = "fd00::1",
    } do
      assert.equal(expected, show(arguments):match "bind_addr +(%S+)", arguments)
    end
  end)

  it("reports rules that are invalid or do not apply", function()
    if netns.unavailable() then pending(netns.unavailable()) return end
    has(show '"eth9"', "find-address.lua:1: find_address: no IPv4 address of this host matches "
      .. "'eth9' (available: lo 127.0.0.1, eth0 ")
    has(show '"lo,custom:x"', "'custom:x' is not an interface name")
    has(show '"match-interface:("', "find_address: 'match-interface:(': ")
    has(show '"lo", 5', "expected a string of rules and optionally the IP version")
  end)
end)
