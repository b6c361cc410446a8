-- Two groups use the same multicast port (JGRP-836, JGRP-877).
--
-- Neither may see the other's members or messages. If they share the multicast address too, the
-- transport filters by cluster name. Otherwise the other group's packets must not arrive at all.

local group = require "support.group"
local namespace = require "support.namespace"
local neap = require "neap"

local PORT = 20000 + 2 * (require("neap.core").pid() % 10000)

-- Returns the number of messages per sender. Only the first seed runs at full size.
local function count_of(seed) return seed == 1 and 1000 or 50 end

-- Joins three members to the group `name`. Returns their channels and received message bodies.
local function join_group(sim, name, address)
  local members = {}
  for index = 1, 3 do
    local member = { received = {} }
    member.channel = assert(sim:join(name, {
      stack = "lan", name = name .. index, with = { udp = { group = address } },
      on = { message = function(msg) member.received[#member.received + 1] = msg.body end },
    }))
    members[index] = member
  end
  return members
end

local function send(sim, members, prefix, count)
  local one, two, three = members[1].channel, members[2].channel, members[3].channel
  sim:spawn(function()
    for n = 1, count do assert(one:send(prefix .. n)) end
    for n = 1, count do assert(two:send(prefix .. n, { to = three.name })) end
  end)
end

local function assert_isolated(members, prefix, count)
  for index, member in ipairs(members) do
    assert.equal(3, #member.channel:view().members)
    assert.equal(index == 3 and 2 * count or count, #member.received)
    for _, body in ipairs(member.received) do assert.equal(prefix, body:sub(1, #prefix)) end
  end
end

describe("groups that share a port", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("drop and count each other's packets if only their names differ #slow", function()
    group.each_seed(20, function(seed)
      local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
      local one = join_group(sim, "one", "239.1.1.1:7600")
      local two = join_group(sim, "two", "239.1.1.1:7600")
      sim:run "5s"
      send(sim, one, "1:", count_of(seed))
      send(sim, two, "2:", count_of(seed))
      sim:settle()
      assert_isolated(one, "1:", count_of(seed))
      assert_isolated(two, "2:", count_of(seed))
      for _, member in ipairs { one[1], one[2], one[3], two[1], two[2], two[3] } do
        assert.is_true(member.channel.stack.udp.bad_cluster > 0)
      end
      sim:close()
    end)
  end)

  it("receive nothing from each other if only their multicast addresses differ #slow", function()
    group.each_seed(20, function(seed)
      local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
      local first = join_group(sim, "one", "239.1.1.1:7600")
      local second = join_group(sim, "one", "239.1.1.2:7600")
      sim:run "5s"
      send(sim, first, "1:", count_of(seed))
      send(sim, second, "2:", count_of(seed))
      sim:settle()
      assert_isolated(first, "1:", count_of(seed))
      assert_isolated(second, "2:", count_of(seed))
      for _, member in ipairs(first) do assert.equal(0, member.channel.stack.udp.bad_cluster) end
      sim:close()
    end)
  end)

  -- By default, a real socket bound to the wildcard address receives the traffic of every multicast
  -- address that the host has joined on that port.
  for _, names in ipairs { { "one", "two" }, { "one", "one" } } do
    it(("stay separate on real sockets when named %s and %s #real"):format(unpack(names)),
      function()
        local port = PORT + (names[1] == names[2] and 1 or 0)
        local received, wrong_cluster, members = { {}, {} }, {}, {}
        neap.run(function()
          for side, name in ipairs(names) do
            for n = 1, 2 do
              members[#members + 1] = assert(neap.join(name, {
                stack = "lan", name = side .. "." .. n,
                with = {
                  udp = { group = ("239.1.1.%d:%d"):format(side, port) },
                  gms = { join_timeout = "200ms" },
                },
                on = { message = function(msg) table.insert(received[side], msg.body) end },
              }))
            end
          end
          for side = 1, 2 do
            for n = 1, 100 do assert(members[2 * side]:send(side .. ":" .. n)) end
            assert(members[2 * side]:flush_sent { timeout = "2s" })
          end
          local deadline = neap.now() + 5e9
          while #received[1] + #received[2] < 400 and neap.now() < deadline do neap.sleep "1ms" end
          for n, member in ipairs(members) do
            wrong_cluster[n] = member.stack.udp.bad_cluster
            assert.equal(2, #member:view().members)
          end
          for _, member in ipairs(members) do member:close() end
        end)
        for side = 1, 2 do
          assert.equal(200, #received[side])
          for _, body in ipairs(received[side]) do assert.equal(side .. ":", body:sub(1, 2)) end
        end
        assert.same({ 0, 0, 0, 0 }, wrong_cluster) -- The kernel filtered the packets.
      end)
  end
end)
