-- Protocol latency and overhead in virtual time. `make bench` prints these measurements, and
-- latency_spec.lua in spec/layers/nakack and spec/layers/flush assert limits on them.
--
-- Every function accepts `options.seed`. The one-way latency is 1 ms unless stated otherwise.

local measure = {}

local MS = 1e6

-- Forms a group. Members join one at a time unless `options.concurrent` is set.
local function group(options)
  local neap = require "neap"
  local g = { names = options.names, sim = neap.sim { seed = options.seed or 1, latency = "1ms",
    jitter = options.jitter or "0ms", checking = options.checking } }
  for index, name in ipairs(g.names) do
    g[name] = g.sim:join("gates", { stack = options.stack or "lan", name = name,
      with = options.with,
      on = { message = function(msg) if g.on_message then g.on_message(name, msg) end end } })
    if index == 1 or not options.concurrent then g.sim:run "2s" end
  end
  for _ = 1, 60 do
    if #g[g.names[1]]:view().members == #g.names then break end
    g.sim:run "1s"
  end
  g.sim:settle()
  return g
end

local function numbered_names(count)
  local names = {}
  for i = 1, count do names[i] = ("m%02d"):format(i) end
  return names
end

local THREE_MEMBERS = { "ann", "bob", "cho" }

-- Runs f in a coroutine, advances the simulation until it finishes, and returns its results.
local function call(g, f)
  local result
  g.sim:spawn(function() result = { f() } end)
  for _ = 1, 1000 do
    if result then return unpack(result) end
    g.sim:run "100ms"
  end
  error "the measured call did not return within 100 s of virtual time"
end

-- Returns the longest gap in ms between deliveries at a receiver. ann sends 200 messages, 100 us
-- apart. Halfway, she calls the function `switch`, and sends nothing until it returns.
local function longest_pause(options, switch)
  local neap = require "neap"
  local g = group { names = THREE_MEMBERS, seed = options.seed, jitter = "50us",
    with = { nakack = { retransmission = options.first } } }
  local last, longest, received = {}, 0, 0
  function g.on_message(name)
    local now = g.sim:now() / MS
    if last[name] and name ~= "ann" then longest = math.max(longest, now - last[name]) end
    last[name], received = now, received + 1
  end
  call(g, function()
    for i = 1, 200 do
      assert(g.ann:send(tostring(i)))
      if i == 100 then switch(g) end
      neap.sleep "100us"
    end
  end)
  g.sim:run "1s"
  assert(received == 600, received)
  g.sim:close()
  return longest
end

--- Measures the longest delivery gap while nakack changes its retransmission mode under load.
---@param options table `first`: the initial mode, "nak" or "ack"
---@return table gaps in ms: `live`, and `drained` for a sender that flushes before switching
function measure.mode_switch(options)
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

--- Measures recovery when the last message of a burst is lost.
---@param options table `mode`: "nak" or "ack"
---@return number delay in ms, beyond the network latency
function measure.last_lost(options)
  local g = group { names = THREE_MEMBERS, seed = options.seed,
    with = { nakack = { retransmission = options.mode } } }
  local arrival
  function g.on_message(name, msg)
    if name == "cho" and msg.body == "5" then arrival = g.sim:now() end
  end
  g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
  local sent = g.sim:now()
  for i = 1, 5 do g.ann:send(tostring(i)) end
  g.sim:run "100ms"
  g.sim:close()
  return (arrival - sent) / MS - 1
end

--- Counts the traffic of three members that are idle for ten minutes after a period of loss.
---@param options table `mode`: "nak" or "ack"
---@return table counts `packets` (total), `periodic` (heartbeats and stability messages) and
---  `repairs` (seqno announcements, NAKs and acks)
function measure.idle(options)
  local g = group { names = THREE_MEMBERS, seed = options.seed,
    with = { nakack = { retransmission = options.mode } } }
  g.sim:set { loss = 0.1 }
  for i = 1, 50 do
    for _, name in ipairs(g.names) do g[name]:send(tostring(i)) end
    g.sim:run "2ms"
  end
  g.sim:set { loss = 0 }
  g.sim:run "1min"
  g.sim:settle()
  local function totals()
    local sum = { packets = 0, periodic = 0, repairs = 0, pings = 0 }
    for _, name in ipairs(g.names) do
      local s = g[name].stack
      sum.packets = sum.packets + s.udp.packets_sent
      sum.periodic = sum.periodic + s.fd_all.heartbeats_sent + s.stable.votes_sent + s.stable.rounds
        + s.merge.infos_sent + 2 * s.fd_all.pings_sent -- Each link ping gets a reply.
      sum.pings = sum.pings + s.fd_all.pings_sent
      sum.repairs = sum.repairs + s.nakack.announcements_sent + s.nakack.xmit_reqs_sent
        + s.nakack.acks_sent
    end
    return sum
  end
  local before = totals()
  g.sim:run "10min"
  local after = totals()
  g.sim:close()
  return { packets = after.packets - before.packets, periodic = after.periodic - before.periodic,
    repairs = after.repairs - before.repairs, pings = after.pings - before.pings }
end

--- Measures an RSVP multicast to five members.
---@return number duration in round trips
function measure.synchronous(options)
  local neap = require "neap"
  local g = group { names = { "ann", "bob", "cho", "dee", "eve" }, seed = options.seed }
  local elapsed = call(g, function()
    local sent = neap.now()
    assert(g.ann:send("now", { rsvp = "delivery" }))
    return neap.now() - sent
  end)
  g.sim:close()
  return elapsed / (2 * MS)
end

--- Measures how the last member of a group confirms that all members have a multicast.
---@param options table `members`: their number; `by`: "rsvp" or "flush"; `stack`
---@return table result `round_trips` until the call returns, `blocked` (the longest time for which
---  a member cannot multicast, in round trips), and the `packets` that all members send in 50 ms
function measure.confirmation(options)
  local neap = require "neap"
  local names = numbered_names(options.members)
  local g = group { names = names, stack = options.stack, seed = options.seed, concurrent = true,
    checking = false }
  local result, sender = { blocked = 0 }, g[names[#names]]
  for _, name in ipairs(names) do
    local blocked_at
    g[name]:on("block", function() blocked_at = neap.now() end)
    g[name]:on("unblock", function()
      result.blocked = math.max(result.blocked, (neap.now() - blocked_at) / (2 * MS))
    end)
  end
  local function count_packets()
    local sum = 0
    for _, name in ipairs(names) do sum = sum + g[name].stack.udp.packets_sent end
    return sum
  end
  call(g, function()
    local start, packets_before = neap.now(), count_packets()
    assert(sender:send("now", { rsvp = options.by == "rsvp" }))
    if options.by == "flush" then assert(sender:flush_group()) end
    result.round_trips = (neap.now() - start) / (2 * MS)
    neap.sleep "50ms" -- Long enough for the announcements of last messages, and their acks.
    result.packets = count_packets() - packets_before
  end)
  g.sim:close()
  return result
end

--- Measures recovery after a unicast receiver loses its connection state.
---@param options table `sync`: the value of unicast.sync
---@return table result `delay_ms` until ten messages are delivered, the receiver's sync `requests`
---  and the sender's `retransmissions`
function measure.connection_lost(options)
  local g = group { names = { "ann", "bob" }, seed = options.seed,
    with = { unicast = { sync = options.sync } } }
  local ann, bob = g.ann.stack.unicast, g.bob.stack.unicast
  g.ann:send("0", { to = "bob" })
  g.sim:settle()
  bob:drop_receiver "ann"
  local before, received, arrival = ann.xmit_rsps_sent, 0, nil
  function g.on_message()
    received = received + 1
    if received == 10 then arrival = g.sim:now() end
  end
  local sent = g.sim:now()
  for i = 1, 10 do g.ann:send(tostring(i), { to = "bob" }) end
  g.sim:settle()
  local result = { delay_ms = (arrival - sent) / MS, retransmissions = ann.xmit_rsps_sent - before,
    requests = bob.first_seqno_reqs_sent + bob.syncs_sent }
  g.sim:close()
  return result
end

--- Measures NAK suppression when all 63 receivers lose the same message. The first 20 losses only
--- train the RTT estimates; the next 20 are measured.
---@param options table `latency`: the one-way latency, for example "5ms"
---@return table averages `requests` and `responses` per lost message
function measure.shared_loss(options)
  local names = numbered_names(64)
  local g = group { names = names, seed = options.seed, concurrent = true, checking = false }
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
    local sum = { requests = 0, responses = 0 }
    for _, name in ipairs(names) do
      sum.requests = sum.requests + g[name].stack.nakack.xmit_reqs_sent
      sum.responses = sum.responses + g[name].stack.nakack.xmit_rsps_sent
    end
    return sum
  end
  local before, after = lose(), lose()
  g.sim:close()
  return { requests = (after.requests - before.requests) / 20,
    responses = (after.responses - before.responses) / 20 }
end

return measure
