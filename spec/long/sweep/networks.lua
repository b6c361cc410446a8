-- The networks of the sweep: fixed ones of each kind, and random ones.

local Random = require "neap.sim.random"

local networks = {}

--- Lists of the names of points.
networks.FIXED = {
  { kind = "datacentre",
    "members=3,mbit=1000,queue=256,outage=0.2,rate=1000",
    "members=3,mbit=1000,queue=32",
    "ack,members=3,mbit=1000,queue=256,loss=1,outage=1",
    "members=3,mbit=1000,queue=256,loss=5,rate=200",
    "ucast,senders=8,mbit=1000,queue=128",
    "ucast,senders=24,mbit=1000,queue=128",
    "senders=8,mbit=100,rtt=0.5,queue=128",
    "members=32,mbit=100,rtt=0.5,queue=128,loss=0.1,outage=1",
    "ucast,size=100,mbit=100,rtt=0.5,queue=128",
    "tcp,members=3,mbit=1000,outage=1",
    "raft,members=3,mbit=100,rtt=0.5,queue=128" },
  { kind = "incast",
    "ucast,senders=24,mbit=1000,queue=128,incast=64",
    "ucast,ack,senders=8,mbit=1000,queue=32,incast=256",
    "senders=8,mbit=1000,queue=128,incast=64" },
  { kind = "region",
    "members=3,mbit=50,rtt=70,outage=5",
    "members=3,mbit=50,rtt=70,queue=44",
    "one,members=5,mbit=50,rtt=70,loss=0.1,reorder=1",
    "ucast,ack,size=1000000,mbit=50,rtt=70,loss=1,outage=1",
    "ucast,size=30000,mbit=100,rtt=250,loss=0.1,outage=1",
    "tcp,ucast,mbit=50,rtt=70,loss=1,outage=1",
    "raft,members=3,mbit=20,rtt=40,queue=12",
    "raft,members=5,mbit=20,rtt=70,loss=1" },
  { kind = "vpn",
    "ucast,mbit=20,rtt=30,queue=100,jitter=2,loss=0.5,outage=5",
    "ucast,mbit=20,rtt=30,queue=100,jitter=2,loss=5,outage=1",
    "ucast,mbit=10,rtt=30,queue=2000",
    "ucast,senders=8,mbit=20,rtt=40,queue=12",
    "ucast,senders=24,mbit=20,rtt=20,queue=50",
    "ack,one,members=4,mbit=2,rtt=50,loss=2,outage=1" },
  { kind = "wifi",
    "shared,members=3,mbit=30,rtt=4,queue=200,jitter=5,loss=1,outage=0.2",
    "shared,members=3,mbit=30,rtt=4,queue=200,jitter=5,loss=2,burst=4",
    "shared,members=3,mbit=30,rtt=4,queue=200,jitter=5,loss=5,outage=5",
    "mbit=20,rtt=6,queue=200,jitter=40,loss=1", -- The jitter makes the loss count as congestion.
    "shared,senders=6,mbit=2,rtt=10,queue=32",
    "shared,senders=16,mbit=10,rtt=10,queue=64" },
  { kind = "policed",
    "members=3,mbit=20,rtt=1,policer=64",
    "ucast,mbit=20,rtt=20,policer=64,outage=1",
    "ucast,mbit=20,rtt=20,policer=2500",
    "ucast,senders=4,mbit=20,rtt=20,policer=64",
    "raft,members=3,mbit=20,rtt=2,policer=64" },
  { kind = "tolerant",
    "ucast,mbit=20,rtt=20,queue=64,loss=20,tolerance=60",
    "ucast,mbit=20,rtt=20,queue=64,loss=50,tolerance=60",
    "mbit=20,rtt=20,queue=64,loss=20,tolerance=60",
    "mbit=20,rtt=20,queue=64,loss=50,tolerance=60",
    "ucast,mbit=100,rtt=0.5,queue=128,loss=20,tolerance=60" },
  { kind = "lossy", -- Without `mbit`, a point has only light traffic.
    "senders=4,rtt=2,loss=30,outage=1",
    "ack,senders=4,rtt=20,loss=30",
    "members=12,rtt=20,loss=30,rate=10",
    "members=3,rtt=70,loss=30,rate=10,outage=1",
    "ucast,rtt=20,loss=30,outage=1",
    "ucast,ack,rtt=70,loss=30,rate=10",
    "raft,members=3,rtt=2,loss=30,rate=10",
    "members=3,mbit=20,rtt=20,loss=20" },
}

--- For real sockets. They are slow enough for wirefilter, which copies frames through processes.
networks.REAL = {
  { kind = "real",
    "one,members=3,mbit=10,rtt=100,loss=5,outage=5",
    "ack,one,members=5,size=30000,mbit=20,rtt=4,jitter=3,loss=1",
    "ucast,one,senders=4,mbit=20,rtt=40,queue=15",
    "ucast,ack,one,mbit=20,rtt=2,policer=64",
    "tcp,one,members=3,mbit=10,rtt=50,outage=1" },
}

-- The ranges of the random networks. `queue_ms` is the time in which a full queue empties.
local KINDS = {
  datacentre = { mbit = { 100, 1000 }, rtt = { 0.1, 1 }, jitter = { 0.001, 0.05 },
    queue_ms = { 0.25, 10 } },
  region = { mbit = { 20, 100 }, rtt = { 20, 150 }, jitter = { 0.1, 1 }, queue_ms = { 5, 150 } },
  vpn = { mbit = { 5, 50 }, rtt = { 10, 60 }, jitter = { 0.5, 3 }, queue_ms = { 10, 500 } },
  wifi = { mbit = { 10, 100 }, rtt = { 2, 10 }, jitter = { 1, 8 }, queue_ms = { 10, 200 } },
}
local SENDERS, LOSS_PERCENT, POLICER_MS = { 1, 9 }, { 0.1, 5 }, { 5, 100 }
local LOSSY_SHARE, POLICED_SHARE, MIN_BUFFER_KB = 2 / 3, 1 / 6, 16

local function draw(random)
  local function log_uniform(range)
    return range[1] * (range[2] / range[1]) ^ (random:below(1000) / 1000)
  end
  local kind = random:pick { "datacentre", "region", "vpn", "wifi" }
  local ranges = KINDS[kind]
  local terms = { random:pick { "mcast", "ucast" }, random:pick { "nak", "ack" },
    kind == "wifi" and "shared" or "all" }
  local function add(name, value)
    table.insert(terms, name .. "=" .. tonumber(("%.3g"):format(value)))
  end
  local mbit, is_policed = log_uniform(ranges.mbit), random:chance(POLICED_SHARE)
  local buffer_kb = mbit / 8 * log_uniform(is_policed and POLICER_MS or ranges.queue_ms)
  add("members", random:between(3, 5))
  add("senders", math.floor(log_uniform(SENDERS)))
  add("size", random:pick { 1000, 4000, 30000 })
  add("mbit", mbit)
  add("rtt", log_uniform(ranges.rtt))
  add("jitter", log_uniform(ranges.jitter))
  add(is_policed and "policer" or "queue", math.max(MIN_BUFFER_KB, buffer_kb))
  add("outage", random:pick { 0.2, 1, 5 })
  if random:chance(LOSSY_SHARE) then
    add("loss", log_uniform(LOSS_PERCENT))
    if kind == "wifi" then add("burst", random:between(1, 4)) end
  end
  return table.concat(terms, ",")
end

--- Returns a list of `count` random networks. Those of a smaller count come first.
function networks.random(count, seed)
  local list, random = { kind = "random" }, Random.new(seed)
  for index = 1, count do list[index] = draw(random) end
  return list
end

return networks
