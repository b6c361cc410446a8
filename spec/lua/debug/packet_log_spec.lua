-- Turns simulated runs into observers with bad clocks, merges them, and compares the result with
-- the simulator's own log.

local ladder = require "neap.debug.ladder"
local observe = require "support.fixtures.observers"
local packet_log = require "neap.debug.packet_log"
local seeds = require "support.seeds"

local MS, HOUR = 1e6, 3600e9

-- Returns the entries between different members by link, each in the order of sending.
local function by_link(log)
  local links = {}
  for _, entry in ipairs(log) do
    if entry.from ~= entry.to and not entry.duplicate then
      local key = entry.from .. ">" .. entry.to
      links[key] = links[key] or {}
      table.insert(links[key], entry)
    end
  end
  return links
end

-- Asserts that no entry contradicts the truth, and returns the number of entries by outcome.
local function compare(truth, log)
  local counts, expected = { arrived = 0, lost = 0, unknown = 0 }, by_link(truth)
  for key, entries in pairs(by_link(log)) do
    local at = 1
    for _, entry in ipairs(entries) do
      local outcome = entry.lost and "lost" or entry.unknown and "unknown" or "arrived"
      counts[outcome] = counts[outcome] + 1
      if outcome ~= "unknown" then
        while assert(expected[key][at], entry.text).bytes ~= entry.bytes do at = at + 1 end
        assert.equal(expected[key][at].lost ~= nil, entry.lost ~= nil, key .. " " .. entry.text)
        at = at + 1
      elseif expected[key][at] and expected[key][at].bytes == entry.bytes then
        at = at + 1
      end
    end
  end
  return counts
end

-- Asserts that arrivals follow sends, and that each member sends and receives in its true order.
local function assert_causal(observers, log)
  for _, observer in ipairs(observers) do
    local events = {}
    for index, entry in ipairs(log) do
      assert(not entry.arrives or entry.arrives > entry.sent or entry.estimated)
      assert(index == 1 or log[index - 1].sent <= entry.sent)
      if entry.to == observer.name and entry.arrives then
        events[#events + 1] = { time = entry.arrives, bytes = entry.bytes }
      elseif entry.from == observer.name and entry.sent ~= (events.last_sent or -1) then
        events[#events + 1] = { time = entry.sent, bytes = entry.bytes }
        events.last_sent = entry.sent
      end
    end
    table.sort(events, function(a, b) return a.time < b.time end)
    assert.equal(#observer.records, #events)
    for index, record in ipairs(observer.records) do assert(record.bytes == events[index].bytes) end
  end
end

local function count(log, field)
  local sum = 0
  for _, entry in ipairs(log) do
    if entry[field] and entry.from ~= entry.to then sum = sum + 1 end
  end
  return sum
end

describe("packet_log.merge", function()
  local CLOCKS = {
    ["offsets of hours"] = { bob = function(t) return t + 5 * HOUR end,
      cho = function(t) return t - 2 * HOUR end },
    -- 500 ppm is the most that NTP tolerates.
    ["drift"] = { bob = function(t) return t * 1.0005 end,
      cho = function(t) return t * 0.9995 end },
    ["a step forward"] = { bob = function(t, middle) return t + (t > middle and HOUR or 0) end },
    ["a step back"] = { ann = function(t, middle) return t - (t > middle and HOUR or 0) end,
      cho = function(t, middle) return t - (t > middle + 9 * MS and 2000 * MS or 0) end },
  }

  for name, clocks in pairs(CLOCKS) do
    it("finds the losses and the causal order despite " .. name .. " #slow", function()
      seeds.each(10, function(seed)
        local truth, middle = observe.run { seed = seed, loss = 0.1, jitter = "300us" }
        local observers = observe.members(truth, clocks, middle)
        local log, members = packet_log.merge(observers)
        assert.same({ "ann", "bob", "cho" }, members)
        assert_causal(observers, log)
        local counts = compare(truth, log)
        local provable = 0 -- The receivers may not have read the last heartbeats yet.
        for _, entry in ipairs(truth) do
          if entry.lost and entry.sent < truth[#truth].sent - 2000 * MS then
            provable = provable + 1
          end
        end
        assert(counts.lost > 5 and counts.lost >= provable, counts.lost .. " of " .. provable)
        assert(log[#log].sent < 1.1 * (truth[#truth].sent - truth[1].sent))
        local transits = {}
        for _, entry in ipairs(log) do
          transits[#transits + 1] = entry.arrives and entry.arrives - entry.sent
        end
        table.sort(transits)
        local median = transits[math.ceil(#transits / 2)]
        assert(median > 0.7 * MS and median < 1.6 * MS, median)
      end)
    end)
  end

  -- ann sends packets at 10 ms intervals, which bob receives at the given times.
  local function merge_series(packets, arrivals, stop)
    local ann = { name = "ann", records = {}, stop = stop }
    local bob = { name = "bob", records = {}, stop = stop }
    local function add(observer, time, direction, from, to, bytes)
      table.insert(observer.records, { time = time * MS, direction = direction, from = from,
        to = to, bytes = bytes })
    end
    for index, bytes in ipairs { "ping", "pong", unpack(packets) } do
      local sender, receiver, from, to = ann, bob, "10.0.0.1:1", "10.0.0.2:1"
      if index == 2 then sender, receiver, from, to = bob, ann, to, from end
      add(sender, index * 10, "sent", from, to, bytes)
      local arrival = index <= 2 and index * 10 + 1 or arrivals[index - 2]
      if arrival then add(receiver, arrival, "received", from, to, bytes) end
    end
    local duplicate = arrivals[#packets + 1]
    if duplicate then add(bob, duplicate, "received", "10.0.0.1:1", "10.0.0.2:1", "beat") end
    return (packet_log.merge { ann, bob })
  end

  it("finds no loss when a stalled receiver reads identical packets at once", function()
    local log = merge_series({ "beat", "beat", "beat" }, { 90, 90, 90 }, 500 * MS)
    assert.same({ 5, 0, 0 }, { #log, count(log, "lost"), count(log, "duplicate") })
  end)

  it("finds no loss however long the receiver was stopped", function()
    local beats, arrivals = {}, {}
    for n = 1, 900 do beats[n], arrivals[n] = "beat", math.max(8000, (n + 2) * 10 + 1) end
    local log = merge_series(beats, arrivals, 10000 * MS)
    assert.same({ 902, 0, 0 }, { #log, count(log, "lost"), count(log, "duplicate") })
    assert.near(8000 * MS - 30 * MS, log[3].arrives - log[3].sent, MS)
  end)

  it("does not let a duplicate hide an old loss at a receiver that kept running", function()
    local beats, arrivals = {}, {}
    for n = 1, 900 do beats[n], arrivals[n] = "beat", (n + 2) * 10 + 1 end
    table.remove(arrivals, 5)
    arrivals[900] = arrivals[899]
    -- So far, every beat from the fifth on may just have been read 10 ms late.
    assert.is_string(merge_series(beats, arrivals, 10000 * MS)[7].unknown)
    table.insert(arrivals, 5, false)
    beats[100] = "unique"
    local log = merge_series(beats, arrivals, 10000 * MS)
    assert.same({ 1, 1 }, { count(log, "lost"), count(log, "duplicate") })
    assert.is_string(log[7].lost)
  end)

  it("knows that one of the last packets is lost if a later one has arrived", function()
    local log = merge_series({ "slow", "lost", "next" }, { 49, false, 51 })
    assert.equal("not received", log[4].lost)
  end)

  it("estimates the offset of a clock #slow", function()
    local run = select(3, packet_log.merge(observe.members(observe.run {},
      CLOCKS["offsets of hours"])))
    assert.near(5 * HOUR, run.vantages[2].ahead, 0.1 * MS)
    assert.near(-2 * HOUR, run.vantages[3].ahead, 0.1 * MS)
  end)

  it("describes packets as the simulator does #slow", function()
    local truth = observe.run { loss = 0.1 }
    local log, expected = packet_log.merge(observe.members(truth)), {}
    for _, entry in ipairs(truth) do expected[entry.bytes] = entry end
    for _, entry in ipairs(log) do
      assert.equal(expected[entry.bytes].text, entry.text)
      assert.same(expected[entry.bytes].summaries, entry.summaries)
      assert.equal(expected[entry.bytes].multicast, entry.multicast)
    end
  end)

  it("recognizes duplicates among reordered packets", function()
    local truth = observe.run { duplicate = 0.1, jitter = "3ms" }
    local observers = observe.members(truth, CLOCKS["offsets of hours"])
    local log = packet_log.merge(observers)
    assert_causal(observers, log)
    assert.equal(count(truth, "duplicate"), count(log, "duplicate"))
    assert.equal(0, count(log, "lost"))
  end)

  it("reports no loss at a member that is not observed #slow", function()
    local truth = observe.run { loss = 0.1 }
    local observers = observe.members(truth, CLOCKS["offsets of hours"])
    observers[3] = nil
    local log, members = packet_log.merge(observers)
    assert.same({ "ann", "bob", "cho" }, members)
    for _, entry in ipairs(log) do
      assert.equal(entry.to == "cho", entry.unknown == "receiver not observed")
      assert.equal(entry.from == "cho", entry.estimated == true)
    end
    assert.matches("o%-+>%-+%?", ladder.text(log, members, { last = 1000 }))
  end)

  it("reports no loss before the oldest record or after the snapshot", function()
    local truth = observe.run {}
    local observers = observe.members(truth, CLOCKS["offsets of hours"])
    local bob, cho = observers[2], observers[3]
    bob.records, bob.truncated = { unpack(bob.records, math.floor(#bob.records / 2)) }, true
    cho.records = { unpack(cho.records, 1, math.floor(#cho.records * 0.7)) }
    cho.stop = cho.records[#cho.records].time
    local log, reasons = packet_log.merge(observers), {}
    for _, entry in ipairs(log) do reasons[entry.to .. ": " .. (entry.unknown or "")] = true end
    assert.equal(0, count(log, "lost"))
    assert(reasons["bob: receiver's records overwritten"])
    assert(reasons["cho: receiver no longer observed"])
  end)

  it("finds the host of each capture that has no directions #slow", function()
    for _, names in ipairs { { "ann", "bob" }, { "ann", "bob", "cho" } } do
      local truth = observe.run({ loss = 0.1 }, names)
      local observers = observe.members(truth, CLOCKS["offsets of hours"])
      for _, observer in ipairs(observers) do
        observer.name = observer.name .. ".pcap"
        for _, record in ipairs(observer.records) do record.direction = nil end
      end
      local log, _, run = packet_log.merge(observers)
      for index, name in ipairs(names) do assert.same({ name }, run.vantages[index].members) end
      assert(compare(truth, log).lost > 5)
    end
  end)

  it("accepts observers without records, and bytes that are no packet", function()
    assert.same({}, (packet_log.merge { { name = "ann", records = {} } }))
    local log = packet_log.merge { { name = "bob", records = {} }, { name = "ann", records = {
      { time = 5, direction = "sent", from = "10.0.0.1:1", to = "10.0.0.2:1", bytes = "?" } } } }
    assert.same({ "ann", "", "1 undecodable bytes" }, { log[1].from, log[1].to, log[1].text })
  end)
end)
