-- H30: groups that share a port (JGRP-836, JGRP-877).

local membership = require "support.membership"
local namespace = require "support.namespace"
local neap = require "neap"

local PORT = 20000 + 2 * (require("neap.core").pid() % 10000)

-- Messages of each sender.
local function count_of(seed) return seed == 1 and 1000 or 50 end

-- A group of three: its name, its address, what each of its members got and how much was strange.
local function gather(sim, name, address)
  local members = {}
  for index = 1, 3 do
    local member = { got = {} }
    member.channel = assert(sim:join(name, {
      stack = "lan", name = name .. index, with = { udp = { group = address } },
      on = { message = function(msg) member.got[#member.got + 1] = msg.body end },
    }))
    members[index] = member
  end
  return members
end

local function send(sim, members, text, count)
  local one, two, three = members[1].channel, members[2].channel, members[3].channel
  sim:spawn(function()
    for n = 1, count do assert(one:send(text .. n)) end
    for n = 1, count do assert(two:send(text .. n, { to = three.name })) end
  end)
end

local function assert_own(members, text, count)
  for index, member in ipairs(members) do
    assert.equal(3, #member.channel:view().members)
    assert.equal(index == 3 and 2 * count or count, #member.got)
    for _, body in ipairs(member.got) do assert.equal(text, body:sub(1, #text)) end
  end
end

describe("H30", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("keeps groups of two names on one address and port apart, and counts the other's", function()
    membership.each_seed(20, function(seed)
      local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
      local one, two = gather(sim, "one", "239.1.1.1:7600"), gather(sim, "two", "239.1.1.1:7600")
      sim:run "5s"
      send(sim, one, "1:", count_of(seed))
      send(sim, two, "2:", count_of(seed))
      sim:settle()
      assert_own(one, "1:", count_of(seed))
      assert_own(two, "2:", count_of(seed))
      for _, member in ipairs { one[1], one[2], one[3], two[1], two[2], two[3] } do
        assert.is_true(member.channel.stack.udp.bad_cluster > 0)
      end
      sim:close()
    end)
  end)

  it("knows nothing of a group of its own name on another address", function()
    membership.each_seed(20, function(seed)
      local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
      local here, there = gather(sim, "one", "239.1.1.1:7600"), gather(sim, "one", "239.1.1.2:7600")
      sim:run "5s"
      send(sim, here, "1:", count_of(seed))
      send(sim, there, "2:", count_of(seed))
      sim:settle()
      assert_own(here, "1:", count_of(seed))
      assert_own(there, "2:", count_of(seed))
      for _, member in ipairs(here) do assert.equal(0, member.channel.stack.udp.bad_cluster) end
      sim:close()
    end)
  end)

  -- Real sockets of one port, two multicast addresses: whoever binds the port hears both unless it
  -- says which one it wants.
  for _, names in ipairs { { "one", "two" }, { "one", "one" } } do
    it(("keeps groups called %s and %s apart on one port of one host #real"):format(unpack(names)),
      function()
        local port = PORT + (names[1] == names[2] and 1 or 0)
        local got, bad, members = { {}, {} }, {}, {}
        neap.run(function()
          for side, name in ipairs(names) do
            for n = 1, 2 do
              members[#members + 1] = assert(neap.join(name, {
                stack = "lan", name = side .. "." .. n,
                with = {
                  udp = { group = ("239.1.1.%d:%d"):format(side, port) },
                  gms = { join_timeout = "200ms" },
                },
                on = { message = function(msg) table.insert(got[side], msg.body) end },
              }))
            end
          end
          for side = 1, 2 do
            for n = 1, 100 do assert(members[2 * side]:send(side .. ":" .. n)) end
            assert(members[2 * side]:flush_sent { timeout = "2s" })
          end
          neap.sleep "20ms"
          for n, member in ipairs(members) do
            bad[n] = member.stack.udp.bad_cluster
            assert.equal(2, #member:view().members)
          end
          for _, member in ipairs(members) do member:close() end
        end)
        for side = 1, 2 do
          assert.equal(200, #got[side])
          for _, body in ipairs(got[side]) do assert.equal(side .. ":", body:sub(1, 2)) end
        end
        assert.same({ 0, 0, 0, 0 }, bad) -- The kernel has kept them apart.
      end)
  end
end)
