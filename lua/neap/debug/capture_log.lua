-- Reads capture files into a packet log (see packet_log/init.lua). Each file is one vantage.
--
-- The log has the packets that the transports of one group have sent. It leaves out other groups,
-- unrelated traffic, and the separate connections of fd_sock and mping.

local capture_reader = require "neap.wire.capture_reader"
local count_of = require("neap.base.format").count
local group_name = require("neap.wire.format").group_name
local keys = require "neap.base.keys"
local observations = require "neap.debug.packet_log.observations"
local packet_log = require "neap.debug.packet_log"
local printable = require("neap.base.format").printable

local capture_log = {}

-- A capture of several interfaces has a packet once for each that it crosses, such as a bridge and
-- its port. Those copies are microseconds apart, unless the packet waits in a queue. In seconds.
local COPY_WINDOW = 0.005
-- Version 1 of the Linux cooked format does not name the interface. There, only the time tells a
-- copy from a retransmission, which takes at least a round trip.
local UNNAMED_COPY_WINDOW = 50e-6
local ENCRYPTED = "(encrypted)" -- Stands for the name of a group that seals its packets.
local MAX_GROUPS_LISTED = 8

local function group_of(item)
  if item.sealed then return ENCRYPTED end
  local packet = item.packet
  local message = packet.messages[1]
  if packet.cluster or not message then return group_name(packet.cluster) end
  for _, header in ipairs(message.headers) do
    if header.name == "tp" then return group_name(header.fields.cluster) end
  end
end

-- Tests whether an item is the packet of `first` again, on an interface that has not shown it yet.
local function is_on_other_interface(item, first)
  if item.is_interface_unknown then return item.time - first.time <= UNNAMED_COPY_WINDOW end
  return item.time - first.time <= COPY_WINDOW and not first.seen_on[item.interface]
end

-- Returns a function that tests whether an item repeats a recent record on another interface.
local function new_copy_filter()
  local recent, older, since = {}, {}, 0
  return function(item, record)
    if not item.interface and not item.is_interface_unknown then return false end
    if math.abs(item.time - since) > COPY_WINDOW then
      recent, older, since = {}, recent, item.time
    end
    local key, bytes = item.to .. item.from, record.bytes
    local first = recent[key] and recent[key][bytes] or older[key] and older[key][bytes]
    local is_copy = first and is_on_other_interface(item, first)
    if not is_copy then
      first, recent[key] = { record = record, time = item.time, seen_on = {} }, recent[key] or {}
      recent[key][bytes] = first
    elseif item.direction == "sent" and first.record.direction == "received" then
      first.record.direction = nil -- The host has only forwarded the packet.
    end
    if item.interface then first.seen_on[item.interface] = true end
    return is_copy
  end
end

-- ---- TCP connections ----------------------------------------------------------------------------

-- The port from which a member opens a TCP connection is not the one at which it listens, and
-- another member may use it later. A socket is therefore one end of one connection. Its `endpoint`
-- stands for the member, and comes from its greeting or its session of `encrypt`.

-- Returns the current socket at `endpoint` that is connected to `remote`.
local function find_socket(file, endpoint, remote)
  local key = endpoint .. " " .. remote
  file.sockets[key] = file.sockets[key] or { key = key }
  return file.sockets[key]
end

-- Notes which member has sent a TCP item, if the item tells.
local function identify_sender(state, file, item)
  local endpoint = item.kind == "greeting" and item.peer
  if item.sealed then -- There is no greeting, so the session's first endpoint has to do.
    endpoint = state.sessions[item.sealed.session] or item.from
    state.sessions[item.sealed.session] = endpoint
  end
  if not endpoint then return end
  local socket = find_socket(file, item.from, item.to)
  if socket.endpoint == endpoint then return end
  if socket.endpoint or socket.has_sent then -- That was an earlier connection.
    socket = { key = socket.key }
    file.sockets[socket.key] = socket
  end
  socket.endpoint = endpoint
  file.first_endpoints[socket.key] = file.first_endpoints[socket.key] or endpoint
end

-- Returns the endpoint that stands for a socket's member, or nil. If its own file lacks the start
-- of the connection, another file may have that.
local function resolve_socket(socket, file, files)
  if socket.endpoint then return socket.endpoint end
  for _, other in ipairs(files) do
    if other ~= file and other.first_endpoints[socket.key] then
      return other.first_endpoints[socket.key]
    end
  end
end

-- ---- Files --------------------------------------------------------------------------------------

-- Tests whether an item is a packet between transports.
local function is_transport_packet(item)
  if item.transport == "fd_sock2" or item.fault == "version" then return false end
  return item.packet ~= nil or item.sealed ~= nil and item.sealed.kind ~= "bare"
end

-- Returns nil and an error message, or a table with the `records` of all groups in a file. For TCP,
-- it also has the current `sockets` and the `first_endpoints` of any, both by key.
local function read_file(state, path)
  local records, is_copy, time = {}, new_copy_filter(), 0
  local file = { records = records, sockets = {}, first_endpoints = {} }
  local counts, problem = capture_reader.read_file(path, function(item)
    if item.transport == "tcp" then identify_sender(state, file, item) end
    if not is_transport_packet(item) then return end
    -- A packet that cannot be decoded belongs to the group of its sender, if that has one.
    local group = group_of(item) or state.group_at[item.from]
    if not group then return end
    state.group_at[item.from], time = group, item.time or time
    local record = { time = time, direction = item.direction, from = item.from, to = item.to,
      bytes = item.bytes:sub(-item.len), group = group }
    if item.packet then record.address = observations.read_packet(item.packet, state.names) end
    if item.transport == "tcp" then
      record.over_tcp = true
      record.from_socket = find_socket(file, item.from, item.to)
      record.to_socket = find_socket(file, item.to, item.from)
      record.from_socket.has_sent = true
    elseif is_copy(item, record) then
      return
    end
    records[#records + 1] = record
    state.sizes[group] = (state.sizes[group] or 0) + 1
  end)
  if not counts then return nil, problem end
  local summary, warnings = capture_reader.summarize(counts)
  table.insert(state.summaries, ("%s: %s"):format(path, summary))
  for _, text in ipairs(warnings) do table.insert(state.warnings, path .. ": " .. text .. ".") end
  for _, version in ipairs(keys.sorted(counts.unsupported)) do state.unsupported[version] = true end
  file.has_gaps, state.is_incomplete = counts.has_gaps, state.is_incomplete or counts.is_incomplete
  state.frames, state.start = state.frames + counts.frames, state.start or counts.start
  for _, record in ipairs(records) do
    record.time = math.floor((counts.start - state.start + record.time) * 1e9 + 0.5)
  end
  return file
end

-- Returns the group to show: the one that was asked for, or else the one with the most packets.
local function choose_group(state, wanted, paths)
  local groups, listed = keys.sorted(state.sizes), {}
  table.sort(groups, function(a, b)
    if state.sizes[a] ~= state.sizes[b] then return state.sizes[a] > state.sizes[b] end
    return a < b
  end)
  local unsupported = capture_reader.explain_versions(state.unsupported)
  if not groups[1] then
    local reason = unsupported or ("no %sNeap or JGroups packets in %s"):format(
      state.is_incomplete and "readable " or "", count_of(state.frames, "frame"))
    local lines = { ("%s: %s"):format(table.concat(paths, ", "), reason),
      table.concat(state.summaries, "\n"), unpack(state.warnings) }
    return nil, table.concat(lines, "\n")
  end
  if unsupported then table.insert(state.warnings, unsupported .. ".") end
  for index = 1, math.min(#groups, MAX_GROUPS_LISTED) do
    listed[index] = ("'%s' (%s)"):format(printable(groups[index]),
      count_of(state.sizes[groups[index]], "packet"))
  end
  local list = table.concat(listed, ", ") .. (#groups > #listed and ", ..." or "")
  if wanted and not state.sizes[wanted] then
    return nil, ("no packets of the group '%s'; found %s%s"):format(wanted, list,
      unsupported and "\n" .. unsupported or "")
  elseif not wanted and groups[2] then
    table.insert(state.warnings, ("Only the first of these groups is shown: %s. Choose another "
      .. "with --group."):format(list))
  end
  return wanted or groups[1]
end

--- Reads and merges captures. A damaged file yields its readable part and a warning.
---@param paths string[] pcap or pcapng files, for example one for each host
---@param options table `group`: the name of the group (default: the one with the most packets).
---  `limit` and `stop` are as for packet_log.merge.
---@return debug.MergedLog? merged
---@return table|string details `group`, `warnings`, a `summary` with a line for each file, and
---  `is_incomplete` as for capture_reader.read; or an error message
function capture_log.read(paths, options)
  local state = { sessions = {}, group_at = {}, sizes = {}, warnings = {}, frames = 0,
    unsupported = {}, summaries = {}, names = {} }
  local files, inputs = {}, {}
  for index, path in ipairs(paths) do
    local file, problem = read_file(state, path)
    if not file then return nil, problem end
    files[index] = file
  end
  local group, problem = choose_group(state, options.group, paths)
  if not group then return nil, problem end
  for index, file in ipairs(files) do
    local records = {}
    for _, record in ipairs(file.records) do
      if record.from_socket then
        record.from = resolve_socket(record.from_socket, file, files) or record.from
        record.to = resolve_socket(record.to_socket, file, files) or record.to
      end
      if record.group == group then records[#records + 1] = record end
    end
    inputs[index] = { name = paths[index], records = records, is_capture = true,
      has_gaps = file.has_gaps }
  end
  local _, _, merged = packet_log.merge(inputs,
    { limit = options.limit, stop = options.stop, names = state.names })
  return merged, { group = group, warnings = state.warnings, is_incomplete = state.is_incomplete,
    summary = table.concat(state.summaries, "\n") }
end

return capture_log
