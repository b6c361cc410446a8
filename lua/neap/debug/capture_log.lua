-- Reads capture files into a packet log (see packet_log.lua). Each file is one observer.
--
-- The log has the packets that the transports of one group have sent. It leaves out other groups,
-- unrelated traffic, and the separate connections of fd_sock and mping.

local capture_reader = require "neap.wire.capture_reader"
local count_of = require("neap.why.text").count
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local packet_log = require "neap.debug.packet_log"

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
  for _, header in ipairs(not packet.cluster and message and message.headers or {}) do
    if header.name == "tp" then return header.fields.cluster end
  end
  return packet.cluster
end

-- Returns a function that tests whether an item repeats a recent record on another interface.
local function new_copy_filter()
  local recent, older, since = {}, {}, 0
  return function(item, record)
    if math.abs(item.time - since) > COPY_WINDOW then
      recent, older, since = {}, recent, item.time
    end
    local key, bytes = item.to .. item.from, record.bytes
    local first = recent[key] and recent[key][bytes] or older[key] and older[key][bytes]
    local is_unnamed = item.interface == true
    if first and item.time - first.time <= (is_unnamed and UNNAMED_COPY_WINDOW or COPY_WINDOW)
      and (is_unnamed or not first[item.interface]) then
      first[item.interface] = true
      if item.direction == "sent" and first.record.direction == "received" then
        first.record.direction = nil -- The host has only forwarded the packet.
      end
      return true
    end
    recent[key] = recent[key] or {}
    recent[key][record.bytes] = { record = record, time = item.time, [item.interface] = true }
    return false
  end
end

local function add_warnings(state, path, counts)
  local function warn(text, ...) table.insert(state.warnings, path .. ": " .. text:format(...)) end
  if counts.damage then
    warn("%s after %s; the rest is ignored.", counts.damage, count_of(counts.frames, "frame"))
  end
  if counts.cut > (counts.damage and 1 or 0) then -- A truncated file ends in a partial frame.
    warn("%s captured only in part; capture with a larger snapshot length.",
      count_of(counts.cut, "datagram") .. (counts.cut == 1 and " was" or " were"))
  end
  if counts.dropped then
    warn("the capturing program dropped %s, which may be shown as lost.",
      count_of(counts.dropped, "frame"))
  end
  if counts.lost > 0 then warn("the capture lacks %s.", count_of(counts.lost, "TCP byte")) end
end

-- Returns the observer of one file, with the records of all groups, or nil and an error message.
local function read_file(state, path)
  local contents, read_error = fs.read_file(path)
  if not contents then return nil, read_error end
  collectgarbage() -- Reading has left a buffer as large as the file.
  local records, is_copy, time = {}, new_copy_filter(), 0
  local counts, format_error = capture_reader.read(contents, function(item)
    if item.kind == "greeting" then state.aliases[item.from] = item.peer end
    if not item.packet and not item.sealed or item.transport == "fd_sock2"
      or item.sealed and item.sealed.kind == "bare" then
      return
    end
    if item.sealed and item.transport == "tcp" then -- Only its session identifies the sender.
      state.sessions[item.sealed.session] = state.sessions[item.sealed.session] or item.from
      state.aliases[item.from] = state.aliases[item.from] or state.sessions[item.sealed.session]
    end
    -- A packet that cannot be decoded belongs to the group of its sender, if that has one.
    local group = group_of(item) or state.group_at[item.from]
    if not group then return end
    state.group_at[item.from], time = group, item.time or time
    local record = { time = time, direction = item.direction, from = item.from, to = item.to,
      bytes = item.bytes:sub(-item.len), group = group }
    if item.transport == "udp" and item.interface and is_copy(item, record) then return end
    records[#records + 1] = record
    state.sizes[group] = (state.sizes[group] or 0) + 1
  end)
  if not counts then return nil, ("%s: %s"):format(path, format_error) end
  add_warnings(state, path, counts)
  state.frames, state.start = state.frames + counts.frames, state.start or counts.start
  for _, record in ipairs(records) do
    record.time = math.floor((counts.start - state.start + record.time) * 1e9 + 0.5)
  end
  return { name = path, records = records, is_capture = true }
end

-- Returns the group to show: the one that was asked for, or else the one with the most packets.
local function choose_group(state, wanted, paths)
  local groups, listed = keys.sorted(state.sizes), {}
  table.sort(groups, function(a, b)
    if state.sizes[a] ~= state.sizes[b] then return state.sizes[a] > state.sizes[b] end
    return a < b
  end)
  if not groups[1] then
    return nil, ("%s: no Neap or JGroups packets in %s%s"):format(table.concat(paths, ", "),
      count_of(state.frames, "frame"), state.warnings[1] and "\n" .. state.warnings[1] or "")
  end
  for index = 1, math.min(#groups, MAX_GROUPS_LISTED) do
    listed[index] = ("'%s' (%s)"):format(groups[index]:gsub("%c", "?"),
      count_of(state.sizes[groups[index]], "packet"))
  end
  local list = table.concat(listed, ", ") .. (#groups > #listed and ", ..." or "")
  if wanted and not state.sizes[wanted] then
    return nil, ("no packets of the group '%s'; found %s"):format(wanted, list)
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
---@return debug.MergedLog? run
---@return { group: string, warnings: string[] }|string details or an error message
function capture_log.read(paths, options)
  local state = { aliases = {}, sessions = {}, group_at = {}, sizes = {}, warnings = {},
    frames = 0 }
  local observers = {}
  for index, path in ipairs(paths) do
    local observer, problem = read_file(state, path)
    if not observer then return nil, problem end
    observers[index] = observer
    collectgarbage() -- Releases the contents of the file before the heap grows further.
  end
  local group, problem = choose_group(state, options.group, paths)
  if not group then return nil, problem end
  for _, observer in ipairs(observers) do
    local records = {}
    for _, record in ipairs(observer.records) do
      -- The port from which a member opens a TCP connection is not the one at which it listens.
      record.from = state.aliases[record.from] or record.from
      record.to = state.aliases[record.to] or record.to
      if record.group == group then records[#records + 1] = record end
    end
    observer.records = records
  end
  local _, _, run = packet_log.merge(observers, { limit = options.limit, stop = options.stop })
  return run, { group = group, warnings = state.warnings }
end

return capture_log
