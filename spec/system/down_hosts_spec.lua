-- Packets to a host that is switched off wait in the kernel for ARP or neighbour discovery. They
-- must not hold up those to live members.

local build = require "support.build"
local netns = require "support.netns"

-- Runs a program with `source` as the body of neap.run. Its host has further addresses, which
-- come after those of the seeds that are down.
---@param source string
---@return string output
local function run(source)
  return netns.with({ "ann" }, function(net)
    net:run("ann", [[ip addr add 10.77.0.251/24 dev eth0
      ip addr add fd77::1/64 dev eth0 nodad; ip addr add fd77::251/64 dev eth0 nodad]])
    local program = build.write("down_hosts.lua",
      ('local neap = require "neap"\nneap.run(function()\n%s\nend)'):format(source))
    local process = net:spawn("ann", ("env NEAP_LOG=off %s run %s"):format(build.neap, program))
    net:await(60, function() return not process:is_running() end, "the program did not end")
    return process:output()
  end)
end

describe("hosts that are switched off #real #slow", function()
  before_each(function()
    if netns.unavailable() then pending(netns.unavailable()) end
  end)

  for _, transport in ipairs { "udp", "tcp" } do
    for _, prefix in ipairs { "10.77.0.", "fd77::" } do
      it(("do not hide the last seed, %s251, over %s"):format(prefix, transport), function()
        assert.equal("2\t0\n", run(([[
          local transport, prefix, hosts = %q, %q, {}
          for n = 2, 180 do hosts[#hosts + 1] = prefix .. n end
          hosts[#hosts + 1] = prefix .. 251
          local with = { tcpping = {}, gms = { join_timeout = "500ms" },
            [transport] = { bind_addr = prefix .. 251, bind_port = 7800 } }
          local stack = transport == "tcp" and "tcp" or neap.stack(function(s)
            return s.extend("lan", { s.replace("ping", s.tcpping {}),
              s.udp { multicast = false, send_buffer = "64KB" } })
          end)
          local ann = neap.assert(neap.join("g", { stack = stack, name = "ann", with = with }))
          with.tcpping.initial_hosts = table.concat(hosts, ",") -- ann has no seed for bob.
          with[transport].bind_addr = prefix .. 1
          local bob = neap.assert(neap.join("g", { stack = stack, name = "bob", with = with }))
          print(#bob:view().members, ann[transport].send_dropped + bob[transport].send_dropped)
          bob:close()
          ann:close()]]):format(transport, prefix)))
      end)
    end
  end

  it("do not delay unicasts or multicasts while they are still members", function()
    assert.equal("100\t0\tfalse\n", run [[
      local function join(name, bind_addr, bind_port)
        return neap.join("g", { stack = "lan", name = name, with = {
          udp = { bind_addr = bind_addr, bind_port = bind_port, port_range = 0,
            interface = "eth0", send_buffer = "64KB" },
          gms = { join_timeout = "200ms" } } })
      end
      assert(os.execute "LD_PRELOAD= ip addr add 10.77.0.2/24 dev eth0" == 0)
      local ann = neap.assert(join("ann", "10.77.0.1", 7800))
      local bob = neap.assert(join("bob", "10.77.0.1", 7801))
      local cho = neap.assert(join("cho", "10.77.0.2", 7802))
      local received = 0
      bob:on("message", function() received = received + 1 end)
      for _, member in ipairs { ann, cho } do member:on("message", function() end) end
      assert(os.execute "LD_PRELOAD= ip addr del 10.77.0.2/24 dev eth0" == 0)
      for _ = 1, 50 do
        for _ = 1, 10 do ann:send(("x"):rep(1000), { to = "cho", reliable = false }) end
        neap.assert(ann:send("multicast", { reliable = false }))
        neap.assert(ann:send("unicast", { to = "bob", reliable = false }))
        neap.assert(bob:send("in the other direction", { to = "ann", rsvp = true }))
      end
      neap.assert(bob:send("last", { to = "ann", rsvp = true }))
      print(received, ann.udp.send_blocked, join("dee", "10.77.0.1", 7800) ~= nil)
      for _, member in ipairs { cho, bob, ann } do member:close() end]])
  end)
end)
