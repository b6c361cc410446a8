-- A member's network interface goes down and comes back (corosync issues 36 and 569, PR 32).
--
-- ann loses all traffic, or only incoming traffic, for 30 s. It must not flood the network in the
-- meantime, and must merge back with the same logical and physical address.
-- spec/real/interface_spec.lua and multiprocess_spec.lua cover real interfaces and CPU usage.

local membership = require "support.membership"

local NAMES, REST = { "ann", "bob", "cho" }, { "bob", "cho" }
local MERGE_TIMEOUT = 20e9 -- Twice merge.max_interval.

local function disconnect_ann(group, both_directions)
  if both_directions then
    group.sim:interface("ann", { up = false })
    return
  end
  for _, name in ipairs(REST) do group.sim:cut { from = name, to = "ann" } end
end

local function run_scenario(seed, mode)
  local received = { ann = {}, bob = {}, cho = {} }
  local group = membership.group {
    seed = seed, latency = "1ms", jitter = "1ms", stack = "lan",
    with = { fd_all = { timeout = "5s", interval = "1s" }, nakack = { retransmission = mode } },
  }
  local function join(name)
    group:join(name, { message = function(msg) received[name][#received[name] + 1] = msg.body end })
    repeat group:run "10ms" until group.channels[name]:view()
  end
  -- With every third seed, ann is the coordinator.
  for _, name in ipairs(seed % 3 == 0 and NAMES or { "bob", "ann", "cho" }) do join(name) end
  group:wait(NAMES, 5e9)
  local address = group.channels.bob.stack.udp:list_addresses():get("ann").physical_address
  local identity = group.channels.ann.address
  disconnect_ann(group, seed % 2 == 0)
  group:run "20s"
  assert.same({ "ann" }, group.channels.ann:view().members)
  group:agree(REST)
  local udp = group.channels.ann.udp
  local packets = udp.packets_sent + udp.send_errors
  group:run "10s"
  assert(udp.packets_sent + udp.send_errors - packets < 100) -- No busy retry loop.
  group.sim:heal()
  group.sim:interface "ann"
  group:wait(NAMES, MERGE_TIMEOUT)
  assert.equal(identity, group.channels.ann.address)
  assert.equal(address, group.channels.bob.stack.udp:list_addresses():get("ann").physical_address)
  group.sim:spawn(function() assert(group.channels.ann:send("back", { rsvp = "delivery" })) end)
  group:run "1s"
  for _, name in ipairs(NAMES) do assert.equal("back", received[name][#received[name]]) end
  group:run("30s"):agree(NAMES)
  group:close()
end

describe("a member whose interface was down", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("merges back with the same addresses, in " .. mode .. " mode",
      function()
        membership.each_seed(20, function(seed) run_scenario(seed, mode) end)
      end)
  end
end)
