-- Step 1 of packet_log.merge: turns records into observations, and groups those into flows.
--
-- This file also declares the tables that the later steps share. A number in parentheses is the
-- step that sets a field; see init.lua. Times are in nanoseconds.

local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local time_slice = require "neap.base.time_slice"

--- A place at which packets were recorded: one member's packet buffer, or one capture file.
---@class debug.Vantage
---@field name string of the member or file
---@field index integer its position among the inputs
---@field observations debug.Observation[] in the order of recording
---@field member? string the member whose buffer this is; nil for a capture
---@field has_directions boolean the records say whether they were sent or received
---@field truncated? boolean older records were overwritten
---@field has_gaps? boolean some packets were not recorded
---@field start? number when the recording began, if it is complete; converted by (3)
---@field stop? number when it ended; converted by (3)
---@field members string[] (2) the members whose receptions it records
---@field first_time? number (3) the time of its first record on its own clock
---@field ahead? number (3) by how much its clock was ahead of the common clock at first
---@field error? number (3) a bound on the error of its times, if packets went both ways
---@field is_sure? boolean (3) its clock's offset is certain enough to prove a loss
---@field is_guess? boolean (3) no packet links its clock to the others

--- One record, and what the merge has concluded about it.
---@class debug.Observation
---@field record debug.Record
---@field vantage debug.Vantage
---@field index integer its position in vantage.observations
---@field flow debug.Flow
---@field time number on the vantage's clock, and from (3) on the common clock
---@field is_send boolean the packet left a member here; (2) infers it for records without direction
---@field receiver? string (2) the member that received the packet here, or ALL for all members on
---  the host of a capture. An observation of a packet in transit is neither send nor reception.
---@field send? debug.Observation (4) the send of the same packet

--- All observations with the same sender, destination and bytes.
---@class debug.Flow
---@field from string a member
---@field to string a member, ALL, or "" for a destination that never sent anything
---@field observations debug.Observation[] by vantage, and from (4) by time
---@field is_unique boolean several observations show what can only be one packet

local observations = {}

--- The destination of a multicast.
observations.ALL = "*"
--- Stands for the senders beyond MAX_SENDERS.
observations.OTHERS = "(others)"
--- A multicast has a copy for each member, so the work grows with the square of their number. In a
--- capture, any host can add to it.
observations.MAX_SENDERS = 256

-- Announcements of names are small. A larger packet is decoded only if its sender is unknown.
local MAX_ANNOUNCEMENT_BYTES = 512

-- ---- Senders ------------------------------------------------------------------------------------

--- Adds the names that a packet announces to `names`.
---@param packet wire.Packet
---@param names table<string, string> member names by address
---@return string|false address the logical address of its sender, if it has one
function observations.read_packet(packet, names)
  for _, message in ipairs(packet.messages) do dissect.learn_names(names, message) end
  return packet.src or packet.messages[1] and packet.messages[1].src or false
end

-- Returns the logical address of each record's sender, or false where it is unknown. Adds the names
-- that packets announce to `names`.
local function read_addresses(records, names)
  local addresses, by_endpoint, by_bytes = {}, {}, {}
  for index, record in ipairs(records) do
    time_slice.pause()
    local from, bytes = record.from, record.bytes
    if record.address ~= nil then
      by_endpoint[from] = record.address or by_endpoint[from]
    elseif not by_endpoint[from] or #bytes <= MAX_ANNOUNCEMENT_BYTES then
      if by_bytes[bytes] == nil then
        by_bytes[bytes] = observations.read_packet(dissect.packet(bytes), names)
      end
      by_endpoint[from] = by_bytes[bytes] or by_endpoint[from]
    end
    addresses[index] = by_endpoint[from] or false
  end
  return addresses
end

-- A member's own buffer shows its logical address and its endpoint ("ip:port").
local function learn_own_addresses(member, records, addresses, names, owners)
  for index, record in ipairs(records) do
    if record.direction == "sent" then
      owners[record.from] = owners[record.from] or member
      if addresses[index] then names[addresses[index]] = member end
    elseif record.direction == "received" then
      owners[record.to] = owners[record.to] or member
    end
  end
end

-- Returns the name of each record's sender. A member without a known name is named after its first
-- endpoint. Adds to `owners`, which has the first member that used each endpoint.
local function name_senders(records, addresses, names, owners)
  local senders = {}
  for index, record in ipairs(records) do
    local address = addresses[index]
    local name = names[address] or owners[record.from] or record.from
    if address then names[address] = name end
    senders[index], owners[record.from] = name, owners[record.from] or name
  end
  return senders
end

-- Returns the set of senders that OTHERS stands for, and its size. They are those with the fewest
-- records, but never a member whose buffer is an input.
local function find_excess_senders(vantages, senders)
  local counts = {}
  for _, list in ipairs(senders) do
    for _, name in ipairs(list) do counts[name] = (counts[name] or 0) + 1 end
  end
  for _, vantage in ipairs(vantages) do
    if vantage.member then counts[vantage.member] = nil end
  end
  local ranked, excess = keys.sorted(counts), {}
  table.sort(ranked, function(a, b)
    if counts[a] ~= counts[b] then return counts[a] > counts[b] end
    return a < b
  end)
  for rank = observations.MAX_SENDERS + 1, #ranked do excess[ranked[rank]] = true end
  return excess, math.max(0, #ranked - observations.MAX_SENDERS)
end

-- ---- Flows --------------------------------------------------------------------------------------

local function is_multicast(endpoint)
  local first = tonumber(endpoint:match "^(%d+)%.")
  if first then return first >= 224 and first <= 239 end
  return endpoint:find "^%[ff%x%x:" ~= nil
end

-- Returns a list of flows, and a function that finds a flow in it or adds one.
local function new_flow_list()
  local flows, by_sender = {}, {}
  return flows, function(from, to, bytes)
    local by_destination = by_sender[from] or {}
    local by_bytes = by_destination[to] or {}
    by_sender[from], by_destination[to] = by_destination, by_bytes
    if not by_bytes[bytes] then
      by_bytes[bytes] = { from = from, to = to, observations = {}, is_unique = false }
      flows[#flows + 1] = by_bytes[bytes]
    end
    return by_bytes[bytes]
  end
end

local function add_observations(vantage, records, senders, owners, excess, find_flow)
  local latest_owners = {} -- A restarted member may have the port of its predecessor.
  for index, record in ipairs(records) do
    time_slice.pause()
    local from = senders[index]
    latest_owners[record.from] = from
    local to = latest_owners[record.to] or owners[record.to] or ""
    if excess[from] then from = observations.OTHERS end
    if excess[to] then to = observations.OTHERS end
    if is_multicast(record.to) then to = observations.ALL end
    local flow = find_flow(from, to, record.bytes)
    local observation = { record = record, vantage = vantage, index = index, flow = flow,
      time = record.time, is_send = record.direction == "sent" }
    vantage.observations[index] = observation
    table.insert(flow.observations, observation)
  end
end

-- A flow is one packet if it was sent at most once and no vantage saw it twice, except that a
-- sender also receives its own multicast.
local function is_unique(flow)
  local sends, previous = 0, nil
  for _, observation in ipairs(flow.observations) do
    if observation.is_send then sends = sends + 1 end
    local is_repeated = previous and previous.vantage == observation.vantage
      and previous.is_send == observation.is_send
    if sends > 1 or is_repeated then return false end
    previous = observation
  end
  return #flow.observations > 1
end

local function new_vantage(input, index)
  local vantage = { name = input.name, index = index, observations = {}, members = {},
    has_directions = false, truncated = input.truncated, has_gaps = input.has_gaps,
    stop = input.stop }
  if not input.truncated then vantage.start = input.start end
  for _, record in ipairs(input.records) do
    if record.direction then vantage.has_directions = true end
  end
  if not input.is_capture and (vantage.has_directions or not input.records[1]) then
    vantage.member = input.name
  end
  return vantage
end

--- Attributes each record to a sender and a destination.
---@param inputs debug.Input[]
---@param known_names table<string, string> member names by address
---@return debug.Vantage[] vantages one for each input
---@return debug.Flow[] flows
---@return table<string, string> names `known_names` and those that the records show
---@return integer other_senders the number of senders that OTHERS stands for
function observations.read(inputs, known_names)
  local vantages, addresses, senders, names, owners = {}, {}, {}, {}, {}
  for index, input in ipairs(inputs) do
    vantages[index] = new_vantage(input, index)
    addresses[index] = read_addresses(input.records, names)
  end
  for _, address in ipairs(keys.sorted(known_names)) do names[address] = known_names[address] end
  for index, input in ipairs(inputs) do
    local member = vantages[index].member
    if member then learn_own_addresses(member, input.records, addresses[index], names, owners) end
  end
  for index, input in ipairs(inputs) do
    senders[index] = name_senders(input.records, addresses[index], names, owners)
  end
  local excess, other_senders = find_excess_senders(vantages, senders)
  local flows, find_flow = new_flow_list()
  for index, input in ipairs(inputs) do
    add_observations(vantages[index], input.records, senders[index], owners, excess, find_flow)
  end
  for _, flow in ipairs(flows) do flow.is_unique = is_unique(flow) end
  return vantages, flows, names, other_senders
end

return observations
