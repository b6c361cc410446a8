-- Builds a packet log, like the simulator's, from what real hosts have observed.
--
--     local log, members, run = packet_log.merge({ ann_buffer, bob_buffer }, { names = names })
--     print(ladder.text(log, members))
--     report.write(observed.source(run, { kind = "live" }), "run.html")
--
-- 1. Each IP address and port is attributed to a member, by the packets that it sends.
-- 2. Records with the same bytes, sender and destination form a flow. A flow that no observer saw
--    twice is one packet, and serves to align the clocks (clocks.lua).
-- 3. In the other flows, such as heartbeats, receptions are matched with sends by time.
-- 4. Times are adjusted to respect causality.
-- 5. A copy without a reception is lost if its receiver was observed then. Otherwise it is unknown.

local clocks = require "neap.debug.clocks"
local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local kinds = require "neap.report.kinds"
local sealed = require "neap.wire.sealed"
local time_slice = require "neap.base.time_slice"

local packet_log = {}

-- Announcements of names are small. A larger packet is decoded only if its sender is unknown.
local MAX_ANNOUNCEMENT_BYTES = 512
-- Assumed bound on transit time and clock error, in ns, if no packet has measured them. A guess.
local DEFAULT_TRANSIT = 50e6
local MIN_TRANSIT = 1e6 -- Allows for scheduling delays on a network that is otherwise faster.
local MAX_STALL = 2e9 -- The longest time for which a receiver is assumed not to read. A guess.
local ALL = "*" -- The destination of a multicast, and the receivers of a host with several members.

--- One packet, as one observer saw it.
---@class debug.Record
---@field time number nanoseconds on the observer's own clock
---@field direction? "sent"|"received" nil if unknown, as in most captures
---@field from string "ip:port"
---@field to string "ip:port"; the group's address for a multicast
---@field bytes string the packet, decrypted if possible

--- What one member or one capture file saw.
---@class debug.Observer
---@field name string of the member or file
---@field records debug.Record[] in the order of observation
---@field truncated? boolean older records were overwritten
---@field start? number when the observation began (default: the first record)
---@field stop? number when it ended, for example the time of a snapshot (default: the last record).
---  Without it, packets that were lost after a member's last record remain unknown.
---@field is_capture? boolean `name` is not a member's, and the records may be of several members.
---  Implied if no record has a direction.

-- ---- Members ------------------------------------------------------------------------------------

local function host_of(endpoint) return endpoint:match "^(.*):" or endpoint end

local function is_multicast(endpoint)
  local first = tonumber(endpoint:match "^(%d+)%.")
  return first and first >= 224 and first <= 239 or endpoint:find "^%[ff%x%x:" ~= nil
end

-- Returns an event for each record. An event's `source` is the address of the member that sent it.
-- Adds the names that packets announce to `names`.
local function read_events(input, observer, names, wire)
  local events, sources, decoded = {}, {}, {}
  for index, record in ipairs(input.records) do
    time_slice.pause()
    local from, bytes = record.from, record.bytes
    if not sources[from] or #bytes <= MAX_ANNOUNCEMENT_BYTES then
      if decoded[bytes] == nil then
        local packet = dissect.packet(bytes, nil, wire)
        for _, message in ipairs(packet.messages) do dissect.learn_names(names, message) end
        decoded[bytes] = packet.src or packet.messages[1] and packet.messages[1].src or false
      end
      sources[from] = decoded[bytes] or sources[from]
    end
    events[index] = { time = record.time, observer = observer, record = record,
      source = sources[from] or false, is_send = record.direction == "sent" }
    observer.has_directions = observer.has_directions or record.direction ~= nil
  end
  return events
end

-- Sets `from` and `to` of every event to member names. A member without a known name is named after
-- its first IP address and port. A destination that never sent anything is "".
local function name_events(observers, names)
  local by_endpoint, multicast = {}, {}
  for _, observer in ipairs(observers) do
    for _, event in ipairs(observer.member and observer.events or {}) do
      local record = event.record
      if event.is_send and event.source then names[event.source] = observer.member end
      local own = event.is_send and record.from or record.direction and record.to
      if own and not by_endpoint[own] then by_endpoint[own] = observer.member end
    end
  end
  for _, observer in ipairs(observers) do
    for _, event in ipairs(observer.events) do
      local from, source = event.record.from, event.source
      if source then names[source] = names[source] or by_endpoint[from] or from end
      event.from = names[source] or by_endpoint[from] or from
      by_endpoint[from] = by_endpoint[from] or event.from
    end
  end
  for _, observer in ipairs(observers) do
    local current = {} -- A restarted member may have the port of its predecessor.
    for _, event in ipairs(observer.events) do
      local to = event.record.to
      if multicast[to] == nil then multicast[to] = is_multicast(to) end
      current[event.record.from] = event.from
      event.to = multicast[to] and ALL or current[to] or by_endpoint[to] or ""
    end
  end
end

-- ---- Flows --------------------------------------------------------------------------------------

-- Returns the lists of events that have the same bytes, sender and destination.
local function find_flows(observers)
  local flows, by_sender = {}, {}
  for _, observer in ipairs(observers) do
    for _, event in ipairs(observer.events) do
      local by_destination = by_sender[event.from] or {}
      local by_bytes = by_destination[event.to] or {}
      by_sender[event.from], by_destination[event.to] = by_destination, by_bytes
      local flow = by_bytes[event.record.bytes]
      if flow then
        flow[#flow + 1] = event
      else
        flow = { event }
        flows[#flows + 1], by_bytes[event.record.bytes] = flow, flow
      end
    end
  end
  return flows
end

-- Sets `anchor` in the events of each flow that is a single packet.
local function find_anchors(flows)
  for _, flow in ipairs(flows) do
    local is_single, sends = #flow > 1, 0
    for index, event in ipairs(flow) do
      local previous = flow[index - 1]
      if event.is_send then sends = sends + 1 end
      -- The sender also receives its own multicast.
      if sends > 1 or previous and previous.observer == event.observer
        and previous.is_send == event.is_send then
        is_single = false
      end
    end
    for _, event in ipairs(flow) do event.anchor = is_single and flow or nil end
  end
end

-- ---- Where a capture was taken ------------------------------------------------------------------

-- Returns the hosts that take part in nearly all unicasts of a capture. A loopback address
-- identifies no host.
local function candidate_hosts(observer)
  local counts, total = {}, 0
  for _, event in ipairs(observer.events) do
    if event.to ~= ALL then
      local from, to = host_of(event.record.from), host_of(event.record.to)
      total, counts[from] = total + 1, (counts[from] or 0) + 1
      if to ~= from then counts[to] = (counts[to] or 0) + 1 end
    end
  end
  local hosts = {}
  for _, host in ipairs(keys.sorted(counts)) do
    local is_loopback = host:find "^127%." or host == "[::1]"
    if counts[host] >= 0.99 * total and not is_loopback then hosts[#hosts + 1] = host end
  end
  return hosts
end

-- Decides at which of two hosts a capture was taken: compared with another capture, it sees the
-- packets of its own host earlier. Comparing consecutive packets cancels the clocks' offset.
local function nearer_host(observer, a, b)
  local votes, last = 0, {}
  for _, event in ipairs(observer.events) do
    local host = host_of(event.record.from)
    for _, other in ipairs((host == a or host == b) and event.anchor or {}) do
      local previous, lead = last[other.observer], other.time - event.time
      if previous and previous.host ~= host and lead ~= previous.lead then
        votes = votes + ((lead > previous.lead) == (host == a) and 1 or -1)
      end
      last[other.observer] = { host = host, lead = lead }
    end
  end
  return votes > 0 and a or votes < 0 and b or nil
end

-- Finds the sends among records that have no direction. A capture that was not taken at one host,
-- but at a switch for example, has none and only shows that its packets were on the way.
local function infer_directions(observer)
  local hosts = candidate_hosts(observer)
  local host = hosts[2] and nearer_host(observer, hosts[1], hosts[2]) or not hosts[2] and hosts[1]
  for _, event in ipairs(host and observer.events or {}) do
    event.is_send = host_of(event.record.from) == host
    event.is_inbound = not event.is_send and (event.to == ALL or host_of(event.record.to) == host)
  end
end

-- Returns the observer of each member whose receptions are recorded. Sets `receiver` in each
-- reception: a member's name, or ALL for a multicast that reached all members of a capture's host.
local function find_receivers(observers)
  local observer_of = {}
  for _, observer in ipairs(observers) do
    local hosted, has_receptions = {}, false
    for _, event in ipairs(observer.events) do
      if event.is_send then
        hosted[event.from] = true
      elseif event.is_inbound or event.record.direction == "received" then
        event.receiver, has_receptions = observer.member or event.to, true
        if event.to ~= ALL and event.to ~= "" then hosted[event.to] = true end
      end
    end
    if observer.member then
      observer_of[observer.member] = observer
    elseif has_receptions then
      for _, name in ipairs(keys.sorted(hosted)) do
        observer_of[name] = observer_of[name] or observer
        observer.members[#observer.members + 1] = name
      end
    end
  end
  return observer_of
end

-- ---- Matching -----------------------------------------------------------------------------------

local function by_time(a, b)
  if a.time ~= b.time then return a.time < b.time end
  return a.number < b.number
end

-- Returns the network's timing in nanoseconds: the `typical` transit time, the `clock_error`, and
-- the `transit` time within which nearly all packets arrive, including that error.
local function measure_timing(observers, flows)
  local transits, clock_error = {}, 0
  for _, flow in ipairs(flows) do
    for _, send in ipairs(flow[1].anchor or {}) do
      for _, event in ipairs(send.is_send and flow or {}) do
        if event.observer ~= send.observer then transits[#transits + 1] = event.time - send.time end
      end
    end
  end
  for _, observer in ipairs(observers) do
    clock_error = math.max(clock_error, observer.error or DEFAULT_TRANSIT)
  end
  table.sort(transits)
  local transit = transits[math.ceil(#transits * 0.99)] or DEFAULT_TRANSIT
  return { transit = math.max(MIN_TRANSIT, transit + clock_error), clock_error = clock_error,
    typical = transits[math.ceil(#transits / 2)] or 0 }
end

-- Tests whether a reception fits the later of two identical sends better, and the observer's next
-- reception cannot be of that send. The earlier send was then lost.
local function prefers_later(event, send, later, following, timing)
  local expected = event.time - timing.typical
  return later and math.abs(later.time - expected) < math.abs(send.time - expected)
    and not (following and following.time <= later.time + timing.transit)
end

-- Sets `send` in one observer's receptions of identical packets. A reception belongs to the
-- earliest recent send that has not been received yet. Failing that, it belongs to the nearest
-- send, if the sender was observed at the time. That covers late and duplicate copies, and clocks
-- that drift while a group sends nothing but heartbeats.
local function match_receptions(sends, receptions, timing)
  local index, sender = 1, sends[1].observer
  for n, event in ipairs(receptions) do
    while sends[index] and (sends[index].time < event.time - timing.transit
      or prefers_later(event, sends[index], sends[index + 1], receptions[n + 1], timing)) do
      index = index + 1
    end
    local send, before = sends[index], sends[index - 1]
    local is_next = send and (send.time <= event.time + timing.clock_error
      or event.time > sender.events[1].time + timing.transit
      and (not before or send.time - event.time < event.time - before.time))
    if is_next then
      event.send, index = send, index + 1
    elseif event.time <= sender.last + timing.transit then
      event.send = before
    end
  end
end

-- A receiver that has stalled reads several identical packets at once, which then look like losses
-- followed by duplicates. This gives each such duplicate a send, by moving the receptions before it
-- to earlier sends.
local function undo_false_duplicates(sends, receptions)
  local position, receiver_of = {}, {}
  for index, send in ipairs(sends) do position[send] = index end
  for _, event in ipairs(receptions) do
    local last = position[event.send]
    local free = last
    while free and receiver_of[free] and event.time - sends[free].time < MAX_STALL do
      free = free - 1
    end
    if free and free > 0 and not receiver_of[free]
      and (free == last or event.time - sends[free].time < MAX_STALL) then
      for index = free, last do
        receiver_of[index] = index < last and receiver_of[index + 1] or event
        receiver_of[index].send = sends[index]
      end
    end
  end
end

local function match_by_time(flow, timing)
  local sends, lists = {}, {}
  table.sort(flow, by_time)
  for _, event in ipairs(flow) do
    if not event.is_send and not lists[event.observer] then
      lists[event.observer] = {}
      lists[#lists + 1] = lists[event.observer]
    end
    table.insert(event.is_send and sends or lists[event.observer], event)
  end
  for _, receptions in ipairs(sends[1] and lists or {}) do
    match_receptions(sends, receptions, timing)
    undo_false_duplicates(sends, receptions)
  end
end

local function match(flows, timing)
  for _, flow in ipairs(flows) do
    if flow[1].anchor then
      local send
      for _, event in ipairs(flow) do send = event.is_send and event or send end
      for _, event in ipairs(flow) do event.send = not event.is_send and send or nil end
    elseif flow[2] then
      match_by_time(flow, timing)
    end
  end
end

-- Returns the packets in the order of sending. A packet is its send event, with its receptions in
-- the array part. If no send was observed, the first reception stands in for it.
local function list_packets(flows, transit)
  local packets = {}
  for _, flow in ipairs(flows) do
    local unsent, seen_by
    if flow[2] then table.sort(flow, by_time) end
    for _, event in ipairs(flow) do
      local packet = event.is_send and event or event.send
      if not packet then
        local is_same = unsent and (event.anchor
          or not seen_by[event.observer] and event.time - unsent.time <= transit)
        if not is_same then unsent, seen_by = event, flow[2] and {} end
        if seen_by then seen_by[event.observer] = true end
        packet = unsent
      end
      if packet == event then packets[#packets + 1] = packet end
      if event.receiver then packet[#packet + 1] = event end
    end
  end
  table.sort(packets, by_time)
  return packets
end

-- ---- The log ------------------------------------------------------------------------------------

--- The result of merging observers.
---@class debug.Run
---@field log neap.LoggedPacket[] the latest entries
---@field omitted integer the number of packets before `log`
---@field ends_early boolean there are also packets after `log`
---@field packets table[] all packets in the order of sending; read them with the methods below
---@field members string[] observed members first, then the others in order of appearance
---@field names table<string, string> member names by address
---@field observers table[] each with `name`, `truncated`, `members` (those whose receptions it
---  records), and `ahead`, `error` and `is_guess` as set by clocks.align
---@field duration number nanoseconds from the first event, which is at time 0, to the last
---@field wire? ffi.cdata* the option `wire`
local Run = {}
Run.__index = Run

-- Returns why it is unknown whether `member` received a packet, or nil if it was lost.
local function why_unknown(run, packet, member)
  local observer, span = run.observer_of[member], run.spans[member]
  if not observer or observer == packet.observer and not observer.member then
    return "receiver not observed"
  elseif packet.time < span.first + run.timing.clock_error then
    return observer.truncated and "receiver's records overwritten" or "receiver not observed yet"
  elseif packet.time > span.last - math.max(run.timing.transit, run.lag)
    and packet.time > (packet.path.last_received[member] or -math.huge) then
    return "receiver no longer observed"
  end
end

local function visit_copies(run, packet, member, visit)
  local count = 0
  for _, event in ipairs(packet) do
    local is_shared = event.receiver == ALL and run.observer_of[member] == event.observer
    -- A process with several members records a multicast once for each.
    if event.receiver == member or is_shared and (count == 0 or not event.observer.members[2]) then
      count = count + 1
      visit(member, event.time - run.origin, nil, count > 1)
    end
  end
  if count == 0 then visit(member, nil, why_unknown(run, packet, member), false) end
end

--- Calls visit(to, arrives, unknown, is_duplicate) for each copy of the packet at `index`. The copy
--- was lost if both `arrives` and `unknown` are nil.
---@param index integer from 1 to #run.packets
---@param visit function
function Run:each_copy(index, visit)
  local packet = self.packets[index]
  if packet.to ~= ALL then return visit_copies(self, packet, packet.to, visit) end
  if not self.members[2] then return visit("", nil, "no other member is known", false) end
  for _, member in ipairs(self.members) do
    if member ~= packet.from then visit_copies(self, packet, member, visit) end
  end
end

--- Returns the sender, send time and bytes of the packet at `index`, and whether it is a multicast.
---@param index integer from 1 to #run.packets
---@return string from
---@return number sent
---@return string bytes
---@return boolean multicast
function Run:packet(index)
  local packet = self.packets[index]
  return packet.from, packet.time - self.origin, packet.record.bytes, packet.to == ALL
end

--- Returns the receiver of the packet at `index`, or true for an IP multicast.
---@param index integer from 1 to #run.packets
---@return string|true to
function Run:destination(index) return self.packets[index].to == ALL or self.packets[index].to end

local function describe(bytes, wire)
  local summaries, texts = dissect.summaries(bytes), {}
  for index, summary in ipairs(summaries) do texts[index] = summary.text end
  local header = sealed.header(bytes)
  local text = texts[1] and table.concat(texts, " | ")
    or header and ("encrypted %s, %d B"):format(header.kind, header.len)
    or ("%d undecodable bytes"):format(#bytes)
  return { summaries = summaries, text = text,
    background = kinds.is_periodic(dissect.packet(bytes, nil, wire)) }
end

-- Returns a metatable that computes the fields of a log entry that need decoding when first read.
local function lazy_fields(wire)
  local cache, is_lazy = {}, keys.set { "summaries", "text", "background" }
  return { __index = function(entry, key)
    if key == "messages" then return dissect.messages(entry.plaintext) end
    if not is_lazy[key] then return nil end
    cache[entry.bytes] = cache[entry.bytes] or describe(entry.bytes, wire)
    return cache[entry.bytes][key]
  end }
end

-- Sets run.log to the copies of the latest packets, up to the time `stop`, about `limit` in all.
local function build_log(run, limit, stop)
  local last = #run.packets
  while last > 0 and run.packets[last].time - run.origin > stop do last = last - 1 end
  local first, count = last + 1, 0
  local function tally() count = count + 1 end
  while first > 1 and count < limit do
    first = first - 1
    run:each_copy(first, tally)
  end
  local log, lazy = {}, lazy_fields(run.wire)
  for index = first, last do
    time_slice.pause()
    local from, sent, bytes, multicast = run:packet(index)
    local duplicates = {}
    run:each_copy(index, function(to, arrives, unknown, is_duplicate)
      table.insert(is_duplicate and duplicates or log, setmetatable({ from = from, to = to,
        sent = sent, arrives = arrives, unknown = unknown,
        lost = not arrives and not unknown and "not received" or nil,
        estimated = not run.packets[index].is_send or nil, bytes = bytes, plaintext = bytes,
        multicast = multicast, duplicate = is_duplicate, modified = false }, lazy))
    end)
    for _, entry in ipairs(duplicates) do log[#log + 1] = entry end
  end
  run.log, run.omitted, run.ends_early = log, first - 1, last < #run.packets
end

-- Gives the packets with the same sender and destination a common `path`, which has the send time
-- of the last one that each member received. An earlier one that is missing is not on its way.
local function find_paths(packets)
  local paths = {}
  for _, packet in ipairs(packets) do
    local by_destination = paths[packet.from] or {}
    packet.path = by_destination[packet.to] or { last_received = {} }
    paths[packet.from], by_destination[packet.to] = by_destination, packet.path
    for _, event in ipairs(packet) do packet.path.last_received[event.receiver] = packet.time end
  end
end

local function filter_packets(packets, keep)
  local kept = {}
  for _, packet in ipairs(packets) do
    time_slice.pause()
    if packet.to == ALL or keep(packet.from, packet.to, packet.record.bytes, packet[1] ~= nil) then
      kept[#kept + 1] = packet
    end
  end
  return kept
end

-- Lists the members, and finds the period in which each was observed. A capture can run for longer
-- than a member, so it counts only between the member's first and last packet.
local function find_members(run, others)
  local function extend(name, time)
    local span = run.spans[name]
    if not span then
      span = { first = math.huge, last = -math.huge }
      run.spans[name], run.members[#run.members + 1] = span, name
    end
    if time then span.first, span.last = math.min(span.first, time), math.max(span.last, time) end
  end
  for _, observer in ipairs(run.observers) do
    local first, last = observer.events[1], observer.events[#observer.events]
    for _, name in ipairs(observer.members) do extend(name) end
    if observer.member then
      extend(observer.member, observer.start)
      extend(observer.member, first and first.time)
      extend(observer.member, last and last.time)
      extend(observer.member, observer.stop)
    end
  end
  for _, name in ipairs(others) do extend(name) end
  for _, packet in ipairs(run.packets) do
    local observer = run.observer_of[packet.from]
    local is_own = observer == packet.observer and not observer.member
    extend(packet.from, is_own and packet.time)
  end
end

--- Merges the records of several observers into one log, in causal order. Times start at 0.
--- An entry has exactly one of `arrives`, `lost` and `unknown`. Its fields `text`, `summaries` and
--- `background` are computed when they are first read. The input is not changed.
---@param inputs debug.Observer[]
---@param options? table `names`: member names by address, which packets otherwise announce.
---  `wire`: a codec context for dissect.packet. `limit`: the approximate maximum number of entries;
---  the latest are kept. `stop`: the time at which the log ends, in nanoseconds. `origin`: the
---  time on the first observer's clock that becomes 0 (default: that of the first packet). `lag`:
---  for how many nanoseconds a packet may have waited unread when an observation ended.
---  `keep(from, to, bytes, has_arrived)`: called for each unicast in order; false omits it.
---  `members`: the names of members to include even if no packet is from them.
---@return neap.LoggedPacket[] log
---@return string[] members
---@return debug.Run run the same and more, for neap.report.observed
function packet_log.merge(inputs, options)
  options = options or {}
  local observers, names, number = {}, {}, 0
  for index, input in ipairs(inputs) do
    local observer = { name = input.name, truncated = input.truncated, stop = input.stop,
      start = not input.truncated and input.start or nil, members = {} }
    observer.events = read_events(input, observer, names, options.wire)
    if not input.is_capture and (observer.has_directions or not input.records[1]) then
      observer.member, observer.members[1] = input.name, input.name
    end
    for _, event in ipairs(observer.events) do number, event.number = number + 1, number end
    observers[index] = observer
  end
  for _, address in ipairs(keys.sorted(options.names or {})) do
    names[address] = options.names[address]
  end
  name_events(observers, names)
  local flows = find_flows(observers)
  find_anchors(flows)
  time_slice.pause()
  for _, observer in ipairs(observers[2] and observers or {}) do
    if not observer.has_directions then infer_directions(observer) end
  end
  local run = setmetatable({ observers = observers, observer_of = find_receivers(observers),
    names = names, wire = options.wire, members = {}, spans = {}, duration = 0,
    lag = options.lag or 0 }, Run)
  clocks.align(observers)
  time_slice.pause()
  for _, observer in ipairs(observers) do
    observer.last = observer.stop or observer.events[1] and observer.events[#observer.events].time
  end
  run.timing = measure_timing(observers, flows)
  match(flows, run.timing)
  clocks.order(observers)
  time_slice.pause()
  run.packets = list_packets(flows, run.timing.transit)
  find_paths(run.packets)
  if options.keep then run.packets = filter_packets(run.packets, options.keep) end
  run.origin = options.origin and observers[1].events[1] and options.origin - observers[1].origin
    or run.packets[1] and run.packets[1].time or 0
  for _, observer in ipairs(observers) do
    local last = observer.events[#observer.events]
    if last then run.duration = math.max(run.duration, last.time - run.origin) end
  end
  find_members(run, options.members or {})
  build_log(run, options.limit or math.huge, options.stop or math.huge)
  return run.log, run.members, run
end

return packet_log
