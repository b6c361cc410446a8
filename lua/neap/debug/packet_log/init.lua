-- Builds a packet log, like the simulator's, from what real hosts have recorded.
--
--     local log, members, merged = packet_log.merge({ ann_buffer, bob_buffer }, { names = names })
--     print(ladder.text(log, members))
--     report.write(observed.source(merged, { kind = "live" }), "run.html")
--
-- Each input comes from one *vantage*: a member's packet buffer or a capture file. Each of its
-- records is an *observation*. Observations with the same sender, destination and bytes form a
-- *flow*, which consists of one or more *packets*. A packet has a *copy* for each receiver, and
-- each copy is an *entry* of the log.
--
-- 1. Records are attributed to members and grouped into flows (observations.lua).
-- 2. Observations are classified as sends and receptions (receivers.lua).
-- 3. The flows that are a single packet serve to align the clocks (clocks.lua).
-- 4. Receptions are matched with sends (matching.lua), and times are adjusted to respect causality.
-- 5. A copy without a reception is lost if the records prove that, or else unknown (losses.lua).

local NOT_RECEIVED = require("neap.debug.report.packets").NOT_RECEIVED
local clocks = require "neap.debug.packet_log.clocks"
local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local kinds = require "neap.debug.report.kinds"
local losses = require "neap.debug.packet_log.losses"
local matching = require "neap.debug.packet_log.matching"
local observations = require "neap.debug.packet_log.observations"
local receivers = require "neap.debug.packet_log.receivers"
local sealed = require "neap.wire.sealed"
local time_slice = require "neap.base.time_slice"

local packet_log = {}

local ALL = observations.ALL

--- One packet, as it was recorded at one vantage.
---@class debug.Record
---@field time number nanoseconds on the vantage's own clock
---@field direction? "sent"|"received" nil if unknown, as in most captures
---@field from string "ip:port"
---@field to string "ip:port"; the group's address for a multicast
---@field bytes string the packet, decrypted if possible
---@field address? string|false the result of observations.read_packet, which saves a decoding
---@field over_tcp? boolean it was sent over TCP

--- What was recorded at one vantage.
---@class debug.Input
---@field name string of the member or file
---@field records debug.Record[] in the order of recording
---@field truncated? boolean older records were overwritten
---@field has_gaps? boolean some packets were not recorded
---@field start? number when the recording began (default: the first record)
---@field stop? number when it ended, for example the time of a snapshot (default: the last record).
---  Without it, packets that were lost after a member's last record remain unknown.
---@field is_capture? boolean `name` is not a member's, and the records may be of several members.
---  Implied if no record has a direction.

--- The result of a merge. The log's times are nanoseconds since `origin`.
---@class debug.MergedLog
---@field log neap.LoggedPacket[] the latest entries
---@field omitted integer the number of packets before `log`
---@field ends_early boolean there are also packets after `log`
---@field packets debug.Packet[] all packets in the order of sending; read them with the methods
---@field members string[] observed members first, then the others in order of appearance
---@field names table<string, string> member names by address
---@field warnings string[] sentences about limits of the result
---@field vantages debug.Vantage[] in the order of the inputs
---@field vantage_of table<string, debug.Vantage> for each member whose receptions are recorded
---@field duration number the log's time of the last observation
---@field private origin number the time on the common clock at which the log's time is 0
---@field private periods table<string, { first: number, last: number }> when each member was
---  observed, on the common clock
---@field private judge function the result of losses.new_judge
local MergedLog = {}
MergedLog.__index = MergedLog

-- ---- Copies -------------------------------------------------------------------------------------

-- Returns why it is unknown whether `member` received a packet, or nil if the packet was lost.
local function why_unknown(self, packet, member)
  local first, vantage, period = packet.first, self.vantage_of[member], self.periods[member]
  -- A capture does not show whether a packet passed between two members on its own host.
  if not vantage or vantage == first.vantage and not vantage.member then
    return "receiver not observed"
  end
  if first.time < period.first then
    return vantage.truncated and "receiver's records overwritten" or "receiver not observed yet"
  end
  if first.time > period.last then return "receiver no longer observed" end
  return self.judge(first, vantage)
end

local function visit_copies(self, packet, member, visit)
  local count, vantage = 0, self.vantage_of[member]
  for _, reception in ipairs(packet.receptions) do
    local is_copy = reception.receiver == member
    if reception.receiver == ALL and reception.vantage == vantage then
      -- A process with several members records a multicast once for each; those are no duplicates.
      is_copy = count == 0 or #vantage.members == 1
    end
    if is_copy then
      count = count + 1
      visit(member, reception.time - self.origin, nil, count > 1)
    end
  end
  if count == 0 then visit(member, nil, why_unknown(self, packet, member), false) end
end

--- Calls visit(to, arrives, unknown, is_duplicate) for each copy of the packet at `index`. The copy
--- was lost if both `arrives` and `unknown` are nil.
---@param index integer from 1 to #self.packets
---@param visit function
function MergedLog:each_copy(index, visit)
  local packet = self.packets[index]
  local flow = packet.first.flow
  if flow.to ~= ALL then return visit_copies(self, packet, flow.to, visit) end
  if #self.members < 2 then return visit("", nil, "no other member is known", false) end
  for _, member in ipairs(self.members) do
    if member ~= flow.from then visit_copies(self, packet, member, visit) end
  end
end

--- Returns the sender, send time and bytes of the packet at `index`, and whether it is a multicast.
---@param index integer from 1 to #self.packets
---@return string from
---@return number sent
---@return string bytes
---@return boolean multicast
function MergedLog:packet(index)
  local first = self.packets[index].first
  return first.flow.from, first.time - self.origin, first.record.bytes, first.flow.to == ALL
end

--- Returns the receiver of the packet at `index`, or true for an IP multicast.
---@param index integer from 1 to #self.packets
---@return string|true to
function MergedLog:destination(index)
  local to = self.packets[index].first.flow.to
  return to == ALL or to
end

--- Converts a time on the clock of an input, which must have records, to the log's time. The result
--- keeps its place between the input's packets.
---@param index integer the position of the input
---@param time number nanoseconds
---@return number
function MergedLog:convert_time(index, time)
  local list = self.vantages[index].observations
  local low, high = 1, #list -- Finds the last record that is not later, or else the first.
  while low < high do
    local middle = math.ceil((low + high) / 2)
    if list[middle].record.time <= time then low = middle else high = middle - 1 end
  end
  local converted = list[low].time + time - list[low].record.time
  if list[low + 1] then converted = math.min(converted, list[low + 1].time) end
  return converted - self.origin
end

-- ---- Entries ------------------------------------------------------------------------------------

local function describe(bytes)
  local summaries = dissect.summaries(bytes)
  local text, header = table.concat(keys.pluck(summaries, "text"), " | "), sealed.header(bytes)
  if header then
    text = ("encrypted %s, %d B"):format(header.kind, header.len)
  elseif not summaries[1] then
    text = ("%d undecodable bytes"):format(#bytes)
  end
  return { summaries = summaries, text = text,
    background = kinds.is_periodic(dissect.packet(bytes)) }
end

-- Returns a metatable that computes the fields of a log entry that need decoding when first read.
local function lazy_fields()
  local cache, is_lazy = {}, keys.set { "summaries", "text", "background" }
  return { __index = function(entry, key)
    if key == "messages" then return dissect.messages(entry.plaintext) end
    if not is_lazy[key] then return nil end
    cache[entry.bytes] = cache[entry.bytes] or describe(entry.bytes)
    return cache[entry.bytes][key]
  end }
end

-- Appends the entries of the packet at `index`, with the duplicates last.
local function add_entries(self, index, lazy)
  local from, sent, bytes, multicast = self:packet(index)
  local duplicates = {}
  self:each_copy(index, function(to, arrives, unknown, is_duplicate)
    local entry = { from = from, to = to, sent = sent, arrives = arrives, unknown = unknown,
      bytes = bytes, plaintext = bytes, multicast = multicast, duplicate = is_duplicate,
      modified = false }
    if not arrives and not unknown then entry.lost = NOT_RECEIVED end
    if not self.packets[index].first.is_send then entry.estimated = true end
    table.insert(is_duplicate and duplicates or self.log, setmetatable(entry, lazy))
  end)
  for _, entry in ipairs(duplicates) do table.insert(self.log, entry) end
end

-- Fills self.log with the copies of the latest packets up to the time `stop`, about `limit` in all.
local function fill_log(self, limit, stop)
  local last = #self.packets
  while last > 0 and self.packets[last].first.time - self.origin > stop do last = last - 1 end
  local first, count = last + 1, 0
  local function tally() count = count + 1 end
  while first > 1 and count < limit do
    first = first - 1
    self:each_copy(first, tally)
  end
  local lazy = lazy_fields()
  for index = first, last do
    time_slice.pause()
    add_entries(self, index, lazy)
  end
  self.omitted, self.ends_early = first - 1, last < #self.packets
end

-- ---- Merging ------------------------------------------------------------------------------------

local function filter_packets(packets, keep)
  local kept = {}
  for _, packet in ipairs(packets) do
    time_slice.pause()
    local flow, has_arrived = packet.first.flow, #packet.receptions > 0
    if flow.to == ALL or keep(flow.from, flow.to, packet.first.record.bytes, has_arrived) then
      kept[#kept + 1] = packet
    end
  end
  return kept
end

-- Returns the members and the period in which each was observed. A capture can run for longer than
-- a member, so it counts only between the member's first and last packet.
local function find_members(vantages, vantage_of, packets, further_members)
  local members, periods = {}, {}
  local function add(name, time)
    if not periods[name] then
      periods[name] = { first = math.huge, last = -math.huge }
      table.insert(members, name)
    end
    if not time then return end
    local period = periods[name]
    period.first, period.last = math.min(period.first, time), math.max(period.last, time)
  end
  for _, vantage in ipairs(vantages) do
    for _, name in ipairs(vantage.members) do add(name) end
    if vantage.member then
      local first, last = vantage.observations[1], vantage.observations[#vantage.observations]
      add(vantage.member, vantage.start)
      add(vantage.member, first and first.time)
      add(vantage.member, last and last.time)
      add(vantage.member, vantage.stop)
    end
  end
  for _, name in ipairs(further_members) do add(name) end
  for _, packet in ipairs(packets) do
    local first = packet.first
    local is_own_capture = vantage_of[first.flow.from] == first.vantage and not first.vantage.member
    add(first.flow.from, is_own_capture and first.time)
  end
  return members, periods
end

-- Returns the time on the common clock at which the log's time is 0, and the log's duration.
local function find_extent(vantages, packets, wanted_origin)
  local origin, duration = 0, 0
  if wanted_origin and vantages[1].observations[1] then
    origin = wanted_origin - vantages[1].first_time
  elseif packets[1] then
    origin = packets[1].first.time
  end
  for _, vantage in ipairs(vantages) do
    local last = vantage.observations[#vantage.observations]
    if last then duration = math.max(duration, last.time - origin) end
  end
  return origin, duration
end

local function list_warnings(vantages, other_senders)
  local warnings = {}
  if other_senders > 0 then
    warnings[1] = ("Only the %d busiest senders are told apart; %d more are shown as '%s'.")
      :format(observations.MAX_SENDERS, other_senders, observations.OTHERS)
  end
  for _, vantage in ipairs(vantages) do
    if vantage.is_guess and vantage.observations[1] then
      table.insert(warnings, ("%s shares no unique packet with the others, so its clock offset is "
        .. "a guess."):format(vantage.name))
    end
  end
  return warnings
end

---@class debug.MergeOptions
---@field names? table<string, string> member names by address, which packets otherwise announce
---@field members? string[] members to include even if no packet is from them
---@field limit? integer the approximate maximum number of entries; the latest are kept
---@field stop? number the log's time at which it ends
---@field origin? number the time on the first input's clock that becomes 0 (default: that of the
---  first packet)
---@field keep? fun(from: string, to: string, bytes: string, has_arrived: boolean): boolean called
---  for each unicast in order; false omits it

--- Merges the records of several vantages into one log, in causal order.
--- An entry has exactly one of `arrives`, `lost` and `unknown`. Its fields `text`, `summaries` and
--- `background` are computed when they are first read. The inputs are not changed.
---@param inputs debug.Input[]
---@param options? debug.MergeOptions
---@return neap.LoggedPacket[] log
---@return string[] members
---@return debug.MergedLog merged the same and more, for neap.debug.report.observed
function packet_log.merge(inputs, options)
  options = options or {}
  -- Steps 1 to 3.
  local vantages, flows, names, other_senders = observations.read(inputs, options.names or {})
  local vantage_of = receivers.find(vantages)
  time_slice.pause()
  clocks.align(vantages)
  time_slice.pause()

  -- Step 4.
  local timing = matching.measure_timing(vantages, flows)
  matching.match(vantages, flows, timing)
  clocks.order(vantages)
  local packets = matching.list_packets(flows, timing)

  -- Step 5. A packet that `keep` omits still shows that earlier ones are no longer on their way.
  local judge = losses.new_judge(vantages, timing)
  if options.keep then packets = filter_packets(packets, options.keep) end
  local members, periods = find_members(vantages, vantage_of, packets, options.members or {})
  local origin, duration = find_extent(vantages, packets, options.origin)
  local merged = setmetatable({ log = {}, packets = packets, members = members, names = names,
    warnings = list_warnings(vantages, other_senders), vantages = vantages, vantage_of = vantage_of,
    duration = duration, origin = origin, periods = periods, judge = judge }, MergedLog)
  fill_log(merged, options.limit or math.huge, options.stop or math.huge)
  return merged.log, members, merged
end

return packet_log
