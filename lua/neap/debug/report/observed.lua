-- Derives the source of a report from the packets of a live group or a capture.
--
-- Packets show what was sent, views, NAKs and retransmissions. They do not show deliveries to the
-- application, window sizes or violated guarantees. Latency is therefore measured up to the first
-- arrival of a message, and only where both its send and that arrival were observed.
--
-- Totals, charts and the timeline cover all packets, including those that the diagram omits.

local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local kinds = require "neap.debug.report.kinds"
local packets = require "neap.debug.report.packets"
local sealed = require "neap.wire.sealed"
local time_slice = require "neap.base.time_slice"
local user_headers = require "neap.wire.user_headers"

local observed = {}

local NOT_RECEIVED = packets.NOT_RECEIVED
local SAMPLES = 1000 -- Number of equal intervals at which the counters are sampled.
local MAX_TOTAL_SAMPLES = 64 * SAMPLES -- For all members together; bounds the size of the page.
local MAX_MARKS = 4096 -- For views, and again for NAKs.
local MAX_TEXT_BYTES = 240
local METRICS = { "packets", "bytes", "sent", "retransmissions", "xmit_requests" }

local function name_of(self, address) return self.merged.names[address] or address:sub(-8) end

local function add_mark(self, kind, time, member, text, label)
  self.mark_counts[kind] = (self.mark_counts[kind] or 0) + 1
  if self.mark_counts[kind] > MAX_MARKS then
    self.marks_omitted = self.marks_omitted + 1
    return
  end
  table.insert(self.marks, { time = time, kind = kind, member = member, label = label,
    text = text:sub(1, MAX_TEXT_BYTES), number = #self.marks })
end

-- ---- Views --------------------------------------------------------------------------------------

local function view_id(self, creator, number)
  return ("%s|%s"):format(name_of(self, creator or "?"), tostring(number))
end

-- Returns the id and the member addresses of the view that a message installs. The members of a
-- delta view are nil if its predecessor was not seen.
local function read_view(self, message, header)
  local payload = type(message.payload) == "table" and message.payload
  if not payload or header.type_name ~= "view" and header.type_name ~= "join_rsp" then return end
  local view = payload.view or payload.merge_view or payload.delta_view
  if not view then return end
  local id, members = view_id(self, view.creator, view.number), view.members
  local old = not members and self.views[view_id(self, view.old_creator, view.old_number)]
  if old then
    local left = keys.set(view.left or {})
    members = {}
    for _, address in ipairs(old) do
      if not left[address] then members[#members + 1] = address end
    end
    for _, address in ipairs(view.joined or {}) do members[#members + 1] = address end
  end
  self.views[id] = members or self.views[id]
  return id, self.views[id]
end

-- Marks a view at its sender, and at each of its members when the first copy is not lost.
local function scan_view(self, index, message, header)
  local id, addresses = read_view(self, message, header)
  if not id then return end
  local from, sent = self.merged:packet(index)
  local names = {}
  for n, address in ipairs(addresses or {}) do names[n] = name_of(self, address) end
  local text = addresses and id .. ": " .. table.concat(names, " ") or id
  local is_member = keys.set(names)
  local function install(name, time)
    local member = self.by_name[name]
    if not member or member.views[id] or addresses and not is_member[name] then return end
    member.views[id], member.view = true, id
    add_mark(self, "view", time, name, text, id)
  end
  install(from, sent)
  self.merged:each_copy(index, function(to, arrives, unknown)
    if arrives or unknown then install(to, arrives or sent) end
  end)
end

-- Marks the term and the role that a message of the raft layer reveals of its sender.
local function scan_term(self, member, time, header)
  local term, type_name = tostring(header.fields.term), header.type_name
  if type_name == "append" then self.leaders[term] = member.name end
  local role = type_name == "append" and "leader"
    or type_name == "ack" and self.leaders[term] and "follows " .. self.leaders[term]
    or (type_name == "prevote" or type_name == "vote") and "no leader"
  if not role or member.role == term .. role then return end
  member.role = term .. role
  add_mark(self, "term", time, member.name, term .. ": " .. role,
    role ~= "no leader" and term or "")
end

-- ---- Messages -----------------------------------------------------------------------------------

local function scan_request(self, member, time, message, packet, header)
  local requested = packets.requested_seqnos(message)
  if not requested then return end
  local sender = header.fields.sender or message.dest or packet.dest
  local ranges = packets.format_ranges(requested)
  member.totals.xmit_requests = member.totals.xmit_requests + 1
  add_mark(self, "nak", time, member.name, ("%s %s from %s"):format(
    header.name == "nakack" and "multicast" or "unicast", ranges, name_of(self, sender or "?")),
    ranges)
end

-- Packets do not tell whether the application or a user-defined layer has made a message with a
-- body. Such messages are therefore also counted by their topmost user-defined header.
local function count_custom_header(self, message)
  for _, header in ipairs(message.headers) do
    if kinds.is_custom(header) then
      local name = header.label and header.name .. " " .. header.label or header.name
      self.counts.custom[name] = (self.counts.custom[name] or 0) + 1
      return
    end
  end
end

-- Counts a message as sent or retransmitted. Over tcp, a multicast is sent once to each receiver.
local function scan_data(self, member, index, kind, message, packet, header)
  local stream, seqno = packets.stream_position(message, packet, header)
  local totals, is_first = member.totals, true
  if stream then
    local seen = self.streams[stream] or {}
    local to = self.merged:destination(index)
    local first = seen[seqno]
    self.streams[stream], seen[seqno] = seen, first or to
    if first and kind == "data" and packets.is_fan_out(first, to) then return end
    is_first = not first
  end
  local metric = is_first and kind == "data" and "sent" or "retransmissions"
  totals[metric] = totals[metric] + 1
  if metric == "sent" then count_custom_header(self, message) end
end

local function scan_packet(self, index)
  local from, sent, bytes = self.merged:packet(index)
  local member, counts = self.by_name[from], self.counts
  member.totals.packets = member.totals.packets + 1
  member.totals.bytes = member.totals.bytes + #bytes
  if sealed.kind(bytes) then
    counts.encrypted = counts.encrypted + 1
    return
  end
  local packet = dissect.packet(bytes)
  if packet.fault then counts.malformed = counts.malformed + 1 end
  for _, message in ipairs(packet.messages) do
    local kind, header = kinds.classify(message)
    user_headers.add_unknown(self.unknown_headers, message)
    for _, each in ipairs(message.headers) do
      if each.name == "gms" then scan_view(self, index, message, each) end
      if each.name == "raft" then scan_term(self, member, sent, each) end
      if not member.has_layer[each.name] and each.name ~= "tp" then
        member.has_layer[each.name], member.layers[#member.layers + 1] = true, each.name
      end
    end
    if kind == "data" or kind == "retransmission" then
      scan_data(self, member, index, kind, message, packet, header)
    elseif kind == "request" then
      scan_request(self, member, sent, message, packet, header)
    end
  end
end

-- ---- Source -------------------------------------------------------------------------------------

local function take_sample(self, time)
  table.insert(self.times, time)
  for _, member in ipairs(self.members) do
    for n, metric in ipairs(METRICS) do table.insert(member.series[n], member.totals[metric]) end
  end
end

local function scan(merged)
  local self = { merged = merged, members = {}, by_name = {}, views = {}, streams = {},
    leaders = {}, marks = {}, mark_counts = {}, marks_omitted = 0, times = {},
    unknown_headers = {},
    counts = { sent = #merged.packets, arrived = 0, unknown = 0, lost = { [NOT_RECEIVED] = 0 },
      encrypted = 0, malformed = 0, custom = {} } }
  for index, name in ipairs(merged.members) do
    local member = { name = name, totals = {}, series = {}, views = {}, layers = {},
      has_layer = {} }
    for n, metric in ipairs(METRICS) do member.totals[metric], member.series[n] = 0, {} end
    self.members[index], self.by_name[name] = member, member
  end
  local samples = math.min(SAMPLES, MAX_TOTAL_SAMPLES / #merged.members)
  local counts, step, due = self.counts, math.max(1, math.ceil(merged.duration / samples)), 0
  local function count_copy(_, arrives, unknown)
    if arrives then
      counts.arrived = counts.arrived + 1
    elseif unknown then
      counts.unknown = counts.unknown + 1
    else
      counts.lost[NOT_RECEIVED] = counts.lost[NOT_RECEIVED] + 1
    end
  end
  for index = 1, #merged.packets do
    time_slice.pause()
    local _, sent = merged:packet(index)
    while due <= sent do
      take_sample(self, due)
      due = due + step
    end
    merged:each_copy(index, count_copy)
    scan_packet(self, index)
  end
  take_sample(self, math.max(due, merged.duration))
  table.sort(self.marks, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    return a.number < b.number
  end)
  return self
end

local function describe_vantages(vantages)
  local list = {}
  for index, vantage in ipairs(vantages) do
    list[index] = { name = vantage.name, members = vantage.members, packets = #vantage.observations,
      truncated = vantage.truncated or false, ahead = vantage.ahead, error = vantage.error }
  end
  return list
end

--- Returns the source of a report of packets that were observed on a real network.
---@param merged debug.MergedLog the third result of packet_log.merge
---@param about table `kind` is "live", "capture" or "incident". Optional: `title`; `warnings`,
---  a list of sentences for the top of the page; and `members`, which maps a name to what is known
---  of that member: `stack` (a name), `layers` (a list of names) and `view` (an id).
---  `recent_samples` is the data of debug/samples.lua.
---@return report.Source source
function observed.source(merged, about)
  local self, members, samples, metrics = scan(merged), {}, {}, {}
  local warnings = { unpack(about.warnings or {}) }
  for index, member in ipairs(self.members) do
    local known = about.members and about.members[member.name] or {}
    members[index] = { name = member.name, stack = known.stack or "headers seen",
      layers = known.layers or member.layers, view = known.view or member.view or "",
      observed = merged.vantage_of[member.name] ~= nil }
    samples[index] = { name = member.name, series = member.series }
  end
  for index, name in ipairs(METRICS) do metrics[index] = { name = name, counter = true } end
  if self.counts.encrypted > 0 then
    table.insert(warnings, ("%d of %d packets are encrypted. Only their senders, times and sizes "
      .. "are shown."):format(self.counts.encrypted, #merged.packets))
  end
  if self.counts.malformed > 0 then
    table.insert(warnings, ("%d of %d packets cannot be decoded completely."):format(
      self.counts.malformed, #merged.packets))
  end
  local hint = user_headers.hint(self.unknown_headers, about.kind == "live")
  if hint then table.insert(warnings, hint:gsub("^%l", string.upper) .. ".") end
  for _, warning in ipairs(merged.warnings) do table.insert(warnings, warning) end
  local dropped = 0 -- See debug/rule_drops.lua.
  for _, entry in ipairs(merged.log) do
    if (rawget(entry, "lost") or NOT_RECEIVED) ~= NOT_RECEIVED then dropped = dropped + 1 end
  end
  return {
    title = about.title or (about.kind == "live" and "Live group" or "Packet capture"),
    log = merged.log, skipped = merged.omitted, lanes = merged.members, names = merged.names,
    marks = self.marks,
    page = { source = about.kind, now = merged.duration, members = members, counts = self.counts,
      observers = describe_vantages(merged.vantages), warnings = warnings,
      marks_omitted = self.marks_omitted, ends_early = merged.ends_early,
      dropped = dropped, recent_samples = about.recent_samples,
      samples = { times = self.times, metrics = metrics, members = samples } },
  }
end

return observed
