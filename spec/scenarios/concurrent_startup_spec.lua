-- H32: everybody starts at once (Keycloak 41290, ISPN-15586); discovery by multicast.  There are
-- never two who lead.

local membership = require "support.membership"

-- How many think that they lead.
local function leaders(group, names)
  local count = 0
  for _, name in ipairs(names) do
    local channel = group.channels[name]
    if channel:is_open() and channel:view() and channel.stack.gms.is_coordinator then
      count = count + 1
    end
  end
  return count
end

-- Returns for how long there were two or more, in ms.
local function story(seed, count)
  local names, both = {}, 0
  local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms", stack = "lan" }
  for i = 1, count do
    names[i] = ("m%02d"):format(i)
    group:join(names[i])
    group:run(("%dus"):format(seed * 7919 * i % math.floor(10000 / count)))
  end
  while not group:agrees(names) do
    assert(group.sim:now() < 10e9, "no agreement")
    group:run "4ms"
    if leaders(group, names) > 1 then both = both + 4 end
  end
  group:run("12s"):agree(names)
  group:close()
  return both
end

describe("H32", function()
  for _, count in ipairs { 2, 5, 10 } do
    it(("makes one group of %d that begin within 10 ms"):format(count), function()
      local both = 0
      membership.each_seed(100, function(seed) both = both + story(seed, count) end)
      assert.equal(0, both)
    end)
  end
end)
