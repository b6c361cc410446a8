-- gates: how fast the rules are where nothing costs CPU, in virtual time.  `make bench` prints
-- them, specs hold them to their goals (that of the crowd by a harder story of its own).
--
--     gates.toggle { seed = 3, first = "nak" }  ->  { live = 0.15, drained = 4.1 }     ms
--
-- Every network is 1 ms wide, one way, unless a gate says otherwise.

local gates = {}

local MS = 1e6

-- A group in one view, its members joined one by one; those of a crowd all at once.
local function group(options)
  local neap = require "neap"
  local g = { names = options.names, sim = neap.sim { seed = options.seed or 1, latency = "1ms",
    jitter = options.jitter or "0ms", checking = options.checking } }
  for index, name in ipairs(g.names) do
    g[name] = g.sim:join("gates", { stack = "lan", name = name, with = options.with,
      on = { message = function(msg) if g.heard then g.heard(name, msg) end end } })
    if index == 1 or not options.crowd then g.sim:run "2s" end
  end
  for _ = 1, 60 do
    if #g[g.names[1]]:view().members == #g.names then break end
    g.sim:run "1s"
  end
  g.sim:settle()
  return g
end

local FEW = { "ann", "bob", "cho" }

-- Until f has returned, in virtual time; what it returned.
local function call(g, f)
  local result
  g.sim:spawn(function() result = { f() } end)
  for _ = 1, 1000 do
    if result then return unpack(result) end
    g.sim:run "100ms"
  end
  error "it did not return within 100 s"
end

-- ---- a toggle under load ------------------------------------------------------------------------

-- The longest pause in ms between two deliveries at a receiver, while ann sends each 100 us for
-- 20 ms and `switch` runs in the middle; if it waits, so does she.
local function longest_pause(options, switch)
  local neap = require "neap"
  local g = group { names = FEW, seed = options.seed, jitter = "50us",
    with = { nakack = { retransmission = options.first } } }
  local last, longest, got = {}, 0, 0
  function g.heard(name)
    local now = g.sim:now() / MS
    if last[name] and name ~= "ann" then longest = math.max(longest, now - last[name]) end
    last[name], got = now, got + 1
  end
  call(g, function()
    for i = 1, 200 do
      assert(g.ann:send(tostring(i)))
      if i == 100 then switch(g) end
      neap.sleep "100us"
    end
  end)
  g.sim:run "1s"
  assert(got == 600, got)
  g.sim:close()
  return longest
end

-- `first`: the mode that it begins in.  `drained`: the same where everybody has to have everything
-- before the mode changes, which is how protocols are switched elsewhere.
function gates.toggle(options)
  local other = { nakack = { retransmission = options.first == "nak" and "ack" or "nak" } }
  return {
    live = longest_pause(options, function(g)
      g.sim:spawn(function() assert(g.ann.stack:set(other)) end)
    end),
    drained = longest_pause(options, function(g)
      assert(g.ann:flush_sent { timeout = "1s" })
      assert(g.ann.stack:set(other))
    end),
  }
end

-- ---- a lost last message, and silence -----------------------------------------------------------

-- How much later than the others it is there, in ms.
function gates.last_lost(options)
  local g = group { names = FEW, seed = options.seed,
    with = { nakack = { retransmission = options.mode } } }
  local came
  function g.heard(name, msg) if name == "cho" and msg.body == "5" then came = g.sim:now() end end
  g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
  local sent = g.sim:now()
  for i = 1, 5 do g.ann:send(tostring(i)) end
  g.sim:run "100ms"
  g.sim:close()
  return (came - sent) / MS - 1
end

-- What a group of three says in ten minutes of silence: packets in all, those that heartbeats and
-- votes account for, and announcements, requests and reports.
function gates.idle(options)
  local g = group { names = FEW, seed = options.seed,
    with = { nakack = { retransmission = options.mode } } }
  g.sim:set { loss = 0.1 }
  for i = 1, 50 do
    for _, name in ipairs(g.names) do g[name]:send(tostring(i)) end
    g.sim:run "2ms"
  end
  g.sim:set { loss = 0 }
  g.sim:run "1min"
  g.sim:settle()
  local function said()
    local sum = { packets = 0, known = 0, repairs = 0 }
    for _, name in ipairs(g.names) do
      local s = g[name].stack
      sum.packets = sum.packets + s.udp.packets_sent
      sum.known = sum.known + s.fd_all.heartbeats_sent + s.stable.votes_sent + s.stable.rounds
      sum.repairs = sum.repairs + s.nakack.announcements_sent + s.nakack.xmit_reqs_sent
        + s.nakack.acks_sent
    end
    return sum
  end
  local before = said()
  g.sim:run "10min"
  local after = said()
  g.sim:close()
  return { packets = after.packets - before.packets, known = after.known - before.known,
    repairs = after.repairs - before.repairs }
end

-- ---- synchronous sends, tables that are lost, crowds --------------------------------------------

-- Round trips until a multicast to five members returns.
function gates.synchronous(options)
  local neap = require "neap"
  local g = group { names = { "ann", "bob", "cho", "dee", "eve" }, seed = options.seed }
  local took = call(g, function()
    local sent = neap.now()
    assert(g.ann:send("now", { rsvp = "delivery" }))
    return neap.now() - sent
  end)
  g.sim:close()
  return took / (2 * MS)
end

-- bob has lost his table of connections: ms from ann's next message until ten are there, what he
-- asked, and what went again.  `sync`: the kind of question.
function gates.table_lost(options)
  local g = group { names = { "ann", "bob" }, seed = options.seed,
    with = { unicast = { sync = options.sync } } }
  local ann, bob = g.ann.stack.unicast, g.bob.stack.unicast
  g.ann:send("0", { to = "bob" })
  g.sim:settle()
  bob:drop_receiver "ann"
  local before, got, came = ann.xmit_rsps_sent, 0, nil
  function g.heard()
    got = got + 1
    if got == 10 then came = g.sim:now() end
  end
  local sent = g.sim:now()
  for i = 1, 10 do g.ann:send(tostring(i), { to = "bob" }) end
  g.sim:settle()
  local result = { late = (came - sent) / MS, asked = bob.first_seqno_reqs_sent + bob.syncs_sent,
    again = ann.xmit_rsps_sent - before }
  g.sim:close()
  return result
end

-- Requests, and answers, for each message that 63 of 64 members have lost, once these know how far
-- away they are: the first twenty losses do not count.
function gates.crowd(options)
  local names = {}
  for i = 1, 64 do names[i] = ("m%02d"):format(i) end
  local g = group { names = names, seed = options.seed, crowd = true, checking = false }
  g.sim:set { latency = options.latency }
  local function lose()
    for i = 1, 100 do
      if i % 5 == 3 then
        g.sim:drop { from = "m01", layer = "nakack", type = "msg", body = tostring(i), times = 63 }
      end
      g.m01:send(tostring(i))
      g.sim:run "4ms"
    end
    g.sim:run "2s"
    local sum = { requests = 0, answers = 0 }
    for _, name in ipairs(names) do
      sum.requests = sum.requests + g[name].stack.nakack.xmit_reqs_sent
      sum.answers = sum.answers + g[name].stack.nakack.xmit_rsps_sent
    end
    return sum
  end
  local before, after = lose(), lose()
  g.sim:close()
  return { requests = (after.requests - before.requests) / 20,
    answers = (after.answers - before.answers) / 20 }
end

return gates
