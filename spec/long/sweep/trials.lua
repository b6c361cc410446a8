-- The trials from which the properties are computed. Each runs on a fresh testbed.
--
-- A testbed (simulated.lua or real.lua) is the group of one point. Times are in seconds.
--
--     now(), run(seconds)         the clock, and waiting
--     send(name, load)            starts Member:send
--     status(name)                Member:status
--     set_faults(loss, reorder)   in percent, on the bad links
--     cut(both_ways), heal()      an outage of the bad links from, or also to, the sender
--     observe(), packets()        the packets sent between the two, with `from` and `summaries`
--     describe(name)              the metrics of the member's reliable layer, as text

local keys = require "neap.base.keys"
local points = require "long.sweep.points"

local trials = {}

local STALL_SECONDS = 30 -- Without any delivery for this long, the rest counts as missing.
local HEADERS = 100 -- Upper bound for the headers of a message that is sent alone.

-- Returns the `time`, and the senders' total bytes: `offered`, `sent`, and delivered at the
-- `slowest` and the `fastest` receiver. The list has each sender's part of `slowest`.
local function sample(bed)
  local now, statuses = { time = bed:now(), offered = 0, sent = 0, slowest = 0, fastest = 0 }, {}
  for index = 1, bed.point.members do statuses["m" .. index] = bed:status("m" .. index) end
  for index, sender in ipairs(bed.senders) do
    local delivered = {}
    for name, status in pairs(statuses) do
      if bed.point.cast ~= "ucast" or name == bed.target then
        table.insert(delivered, status.bytes[sender] or 0)
      end
    end
    now[index] = math.min(unpack(delivered))
    now.slowest = now.slowest + now[index]
    now.fastest = now.fastest + math.max(unpack(delivered))
    now.offered = now.offered + statuses[sender].offered
    now.sent = now.sent + statuses[sender].sent
    now.is_sending = now.is_sending or statuses[sender].is_sending
  end
  return now
end

-- Waits until everything has been sent and delivered, or delivery stalls. Returns the last sample,
-- which is late by at most `step` seconds or 2 %.
local function await_delivery(bed, step)
  local now = sample(bed)
  local start, progress = now.time, now
  while (now.is_sending or now.slowest < now.offered)
    and now.time < progress.time + STALL_SECONDS do
    bed:run(math.max(step, (now.time - start) / 50))
    now = sample(bed)
    if now.slowest > progress.slowest then progress = now end
  end
  return now
end

-- Returns the result of f(testbed). Adds the bytes that are `missing` or `surplus` in the end, and
-- the first `exclusion` from a view. No outage is long enough to justify one.
local function run(point, options, f)
  local bed = options.testbed.open(point, options)
  local ok, result = xpcall(function()
    bed:set_faults(point.loss, point.reorder)
    local result = f(bed)
    local last = await_delivery(bed, 0.1)
    assert(last.offered > 0, "nothing was sent")
    result.missing, result.surplus = last.offered - last.slowest, last.fastest - last.offered
    for index = 1, point.members do
      local name = bed:status("m" .. index).excluded
      result.exclusion = result.exclusion or name and ("m%d's view lost %s"):format(index, name)
    end
    for _, name in ipairs(options.verbose and { bed.senders[1], bed.target } or {}) do
      print(("  %s: %s"):format(name, bed:describe(name)))
    end
    return result
  end, debug.traceback)
  bed:close()
  return ok and result or error(result, 0)
end

local function send_from_all(bed, load)
  for _, sender in ipairs(bed.senders) do bed:send(sender, load) end
end

-- ---- Full speed ---------------------------------------------------------------------------------

-- After a loss, delivery stalls for some round trips and then catches up. A measurement must span
-- many such steps, and several rounds of credits and of stability.
local FLOOD_ROUND_TRIPS, FLOOD_BYTES = 150, 30e6
local INCAST_ROUNDS, INCAST_PAUSE = 20, 0.2

local function efficiency(point, first, last, seconds)
  local delivered, least = math.max(1, last.slowest - first.slowest), math.huge
  for index = 1, point.senders do least = math.min(least, last[index] - first[index]) end
  return { goodput = delivered / seconds / points.capacity(point),
    cost = (last.sent - first.sent) / points.copies(point) / delivered,
    share = least * point.senders / delivered }
end

local function flood(bed)
  local point = bed.point
  local seconds = math.max(FLOOD_ROUND_TRIPS * points.round_trip(point),
    math.min(FLOOD_BYTES / points.capacity(point), 30))
  send_from_all(bed, { size = point.size, seconds = 1.5 * seconds })
  bed:run(seconds / 2)
  local first = sample(bed)
  bed:run(seconds)
  local last = sample(bed)
  return efficiency(point, first, last, last.time - first.time)
end

local function incast(bed)
  local point, first, seconds = bed.point, sample(bed), 0
  for _ = 1, INCAST_ROUNDS do
    local start, step = bed:now(), points.round_trip(point)
    send_from_all(bed, { size = point.size, count = math.ceil(point.incast * 1000 / point.size) })
    bed:run(step)
    seconds = seconds + await_delivery(bed, step).time - start
    bed:run(INCAST_PAUSE)
  end
  return efficiency(point, first, sample(bed), seconds)
end

--- All senders send as fast as possible: steadily, or in rounds of `incast` kB.
---@param options table for all trials: `testbed`, stack parameters in `with`, and `verbose`
---@return table result `goodput` as a fraction of the capacity, `cost`, and the smallest `share`
function trials.saturation(point, options)
  return run(point, options, point.incast > 0 and incast or flood)
end

-- ---- Light traffic ------------------------------------------------------------------------------

local LIGHT_MESSAGES, MAX_LIGHT_SIZE = 1000, 1000
local MIN_STEADY_MESSAGES, MIN_STEADY_SECONDS = 200, 2

-- Returns the group's messages per second, which stay below half of the capacity, and their size.
local function light_rate(point)
  local size = math.min(point.size, MAX_LIGHT_SIZE)
  return math.min(point.rate, 0.49 * points.capacity(point) / (size + HEADERS)), size
end

-- Starts `seconds` of light traffic, and returns the time that it takes in whole messages.
local function send_light(bed, seconds)
  local rate, size = light_rate(bed.point)
  local interval = #bed.senders / rate
  local count = math.ceil(seconds / interval)
  send_from_all(bed, { size = size, count = count, interval = interval })
  return count * interval
end

--- Sends light traffic with the point's loss.
---@return table result the 99th percentile of the `delay` at the worst receiver, in seconds
function trials.lossy(point, options)
  return run(point, options, function(bed)
    bed:run(send_light(bed, LIGHT_MESSAGES / light_rate(point)))
    await_delivery(bed, 0.1)
    local worst = 0
    for index = 1, point.members do
      local delays = keys.copy(bed:status("m" .. index).delays)
      table.sort(delays)
      worst = math.max(worst, delays[math.ceil(0.99 * #delays)] or 0)
    end
    return { delay = worst }
  end)
end

--- One member sends light traffic during three outages, after which the loss ends too. The short
--- break before the last outage lets repairs begin and fail, and the last message is sent in it.
---@return table result the `backlog` in bytes when the faults end, and the `seconds` that it takes
function trials.outages(point, options)
  local long = point.outage
  local outages = { { up = 1, down = long, both_ways = true }, { up = 2, down = long / 5 },
    { up = 0.2, down = long } }
  return run(points.with(point, { senders = 1 }), options, function(bed)
    local seconds = -long / 2
    for _, outage in ipairs(outages) do seconds = seconds + outage.up + outage.down end
    send_light(bed, seconds)
    local delivered
    for _, outage in ipairs(outages) do
      bed:run(outage.up)
      bed:cut(outage.both_ways)
      bed:run(outage.down)
      delivered = sample(bed).slowest
      bed:heal()
    end
    bed:set_faults(0, 0)
    local start = bed:now()
    local last = await_delivery(bed, 0.005)
    assert(last.offered > delivered, "the last outage has met no message; raise rate or outage")
    return { backlog = last.offered - delivered, seconds = last.time - start }
  end)
end

-- Stability votes, failure detection, discovery and credits, by the start of a message's summary.
local PERIODIC = { "stable vote", "stable stability", "fd_all", "fd_sock", "verify_suspect", "ping",
  "tcpping", "merge", "mfc", "ufc" }

local function is_periodic(summary)
  for _, prefix in ipairs(PERIODIC) do
    if summary.text:sub(1, #prefix) == prefix then return true end
  end
  return false
end

-- Returns the highest number of packets with other than periodic messages that a receiver has sent,
-- and the summary of such a message.
local function count_feedback(bed)
  local counts, most, example = {}, 0, nil
  for _, packet in ipairs(bed:packets()) do
    for _, summary in ipairs(packet.from ~= bed.senders[1] and packet.summaries or {}) do
      if not is_periodic(summary) then
        counts[packet.from] = (counts[packet.from] or 0) + 1
        if counts[packet.from] > most then most, example = counts[packet.from], summary.text end
        break
      end
    end
  end
  return most, example
end

--- One member sends light traffic without loss. The first second and ten round trips do not count.
---@return table result per message, the `retransmissions` and the `feedback` packets of the busiest
---  receiver, with an `example`
function trials.lossless(point, options)
  local rate = light_rate(point)
  point = points.with(point, { senders = 1, loss = 0, burst = 0, outage = 0 })
  return run(point, points.with(options, { observes = true }), function(bed)
    bed:run(point.members ^ 2 / 1000) -- The coordinator announces its last view for this long.
    bed:run(send_light(bed, 1 + 10 * points.round_trip(point)))
    bed:observe()
    local before = bed:status(bed.senders[1]).retransmitted
    local seconds = send_light(bed, math.max(MIN_STEADY_MESSAGES / rate, MIN_STEADY_SECONDS))
    bed:run(seconds)
    local retransmitted = bed:status(bed.senders[1]).retransmitted - before
    local packets, example = count_feedback(bed)
    return { retransmissions = retransmitted / (seconds * rate),
      feedback = packets / (seconds * rate), example = example }
  end)
end

return trials
