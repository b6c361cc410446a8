-- H29: an interface goes down and comes back (corosync 36, 569, PR 32).  Here the network of a
-- member is gone and comes back, all of it or its way in only; real interfaces: real/multiprocess_spec.
-- Merging of parts is not there yet: a member alone comes again, under a new address.

local membership = require "support.membership"

local NAMES, REST = { "ann", "bob", "cho" }, { "bob", "cho" }
local RETURNS = 20e9 -- A lone member searches every 10 s at least, and then joins.

local function down(group, whole)
  if whole then
    group.sim:partition({ "ann" }, REST)
    return
  end
  for _, name in ipairs(REST) do group.sim:cut { from = name, to = "ann" } end
end

local function story(seed, mode)
  local got = { ann = {}, bob = {}, cho = {} }
  local group = membership.group {
    seed = seed, latency = "1ms", jitter = "1ms", stack = "lan",
    with = { fd_all = { timeout = "5s", interval = "1s" }, nakack = { retransmission = mode } },
  }
  local function join(name)
    group:join(name, { message = function(msg) got[name][#got[name] + 1] = msg.body end })
    repeat group:run "10ms" until group.channels[name]:view()
  end
  -- In every third story the one whose interface goes down is the coordinator.
  for _, name in ipairs(seed % 3 == 0 and NAMES or { "bob", "ann", "cho" }) do join(name) end
  group:wait(NAMES, 5e9)
  local where = group.channels.bob.stack.udp:list_addresses():get("ann").physical_address
  down(group, seed % 2 == 0)
  group:run "30s"
  assert.same({ "ann" }, group.channels.ann:view().members)
  group:agree(REST)
  local packets = group.channels.ann.stack.udp.packets_sent
  group:run "10s"
  assert(group.channels.ann.stack.udp.packets_sent - packets < 100) -- It is not busy with it.
  group.sim:heal()
  group:wait(NAMES, RETURNS)
  assert.equal(where, group.channels.bob.stack.udp:list_addresses():get("ann").physical_address)
  group.sim:spawn(function() assert(group.channels.ann:send("back", { rsvp = "delivery" })) end)
  group:run "1s"
  for _, name in ipairs(NAMES) do assert.equal("back", got[name][#got[name]]) end
  group:run("30s"):agree(NAMES)
  group:close()
end

describe("H29", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("has a member back whose interface was down, at its old place, in " .. mode .. " mode",
      function()
        membership.each_seed(20, function(seed) story(seed, mode) end)
      end)
  end
end)
