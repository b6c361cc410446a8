-- Draws a packet log as a ladder diagram (a message sequence chart) in text.
--
--          ms  ann     bob     cho
--        12.4   o------>------->       nakack msg seqno=5, 15 B {n=12}
--        12.6   o------>-------x       nakack msg seqno=6          [cho: dropped by a rule]
--        18.9   <--------------o       nakack xmit_req sender=ann
--
-- Each line is one packet at its send time: "o" marks the sender, ">" and "<" the receivers, and
-- "x" a loss. On a real network, "?" marks a receiver that was not observed. The brackets give the
-- packet's role in retransmission, the cause of a loss, and the arrival time of an unusually slow
-- packet. They also show a merged view and its parts, the counts of a flush report, and the runs of
-- an order.
--
-- In a large group, only the members involved in the latest packets get their own lanes. The rest
-- share one lane, which is labelled with their number, such as "+193".

local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local dissect = require "neap.wire.dissect"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local kinds = require "neap.debug.report.kinds"
local packets = require "neap.debug.report.packets"
local payload = require "neap.wire.payload"
local time_slice = require "neap.base.time_slice"
local user_headers = require "neap.wire.user_headers"
local wire_format = require "neap.wire.format"

local ladder = {}

local LANE_WIDTH = 8
local MAX_LANES = 8
local MAX_REMARKS = 8
local MAX_DIGEST_ENTRIES = 8
local DEFAULT_PACKETS = 30
local MAX_ENTRIES = 64 -- Maximum number of message descriptions printed for one packet.
local LATE_FACTOR = 2 -- A packet is late if its delay exceeds the median by this factor.
local MIN_LATE = 5e5 -- Nanoseconds. Real networks and hosts vary by this much in any case.
local MAX_LOOKBACK = 1000 -- Earlier packets that are searched for the original of a repair.

local OPTIONS = { last = "number", layer = "string", member = "string", lost = "boolean",
  background = "boolean" }

-- A merge is background work, because periodic messages start it, but it is always drawn.
local MERGE_TYPES = { merge_req = true, merge_rsp = true, install_merge = true,
  cancel_merge = true }

local function is_merge_step(packet)
  for _, message in ipairs(packet.summaries) do
    if MERGE_TYPES[message.types.gms] then return true end
  end
  return false
end

-- A checkpoint follows every answer to a NAK, and matters only if a repair is lost.
local function is_checkpoint(packet)
  local types = packet.summaries[1] and packet.summaries[1].types or {}
  return (types.nakack or types.unicast) == "checkpoint"
end

-- The periodic packets of a user's layer are the subject of the test, and may be all that it sends.
local function has_user_header(packet)
  if not user_headers.list()[1] then return false end
  for _, message in ipairs(dissect.packet(packet.plaintext).messages) do
    for _, header in ipairs(message.headers) do
      if kinds.is_custom(header) then return true end
    end
  end
  return false
end

local function is_detail(packet)
  if packet.background then return not (is_merge_step(packet) or has_user_header(packet)) end
  return is_checkpoint(packet)
end

-- Adds `packet` to the list for its multicast, or starts a list. The lists stay in the order of
-- sending, although the frames of tcp are logged when they arrive.
local function add_to_group(groups, packet)
  local last = #groups
  while groups[last] and groups[last][1].sent > packet.sent do last = last - 1 end
  for index = last, 1, -1 do
    local first = groups[index][1]
    if not first.duplicate and packets.is_same_multicast(first, packet) then
      return table.insert(groups[index], packet)
    end
    -- Only duplicates and changed copies come between the copies of a multicast.
    if first.sent ~= packet.sent or not (first.duplicate or first.modified) then break end
  end
  table.insert(groups, last + 1, { packet })
end

-- Replaces the periodic packets that repeat the previous one of their sender to the same
-- destination, and have the same fate, by a count in the field `repeats` of the first one's list.
local function fold_repeats(groups)
  local folded, latest = {}, {}
  for _, group in ipairs(groups) do
    local packet, fates = group[1], {}
    for index, copy in ipairs(group) do
      fates[index] = copy.lost or tostring(copy.duplicate or copy.modified)
    end
    local link = packet.from .. " " .. (packet.multicast and "" or packet.to)
    group.signature = packet.background and packet.text .. table.concat(fates, " ")
    local first = latest[link]
    if first and group.signature and group.signature == first.signature then
      first.repeats, first.last_sent = (first.repeats or 0) + 1, packet.sent
    else
      latest[link], folded[#folded + 1] = group, group
    end
  end
  return folded
end

-- Selects the entries of the packet log that match `options`. Returns one list per sent packet,
-- holding the log entries for all of its receivers.
local function group_packets(log, options)
  local groups = {}
  for _, packet in ipairs(log) do
    time_slice.pause()
    local matches = (options.background or not is_detail(packet))
      and (not options.member or packet.from == options.member or packet.to == options.member)
      and (not options.layer or packet.text:find(options.layer, 1, true))
    if matches then add_to_group(groups, packet) end
  end
  if not options.background then groups = fold_repeats(groups) end
  if not options.lost then return groups end
  local lossy = {}
  for _, group in ipairs(groups) do
    for _, packet in ipairs(group) do
      local has_loss = packet.lost or packet.removed
      if has_loss and lossy[#lossy] ~= group then lossy[#lossy + 1] = group end
    end
  end
  return lossy
end

-- Returns the set of members that get their own lane (vertical line) in the diagram: `member` if
-- given, then the senders and receivers of the latest packets, as many as fit.
local function choose_lane_members(groups, first, member)
  local has_lane, count = {}, 0
  local function add(name)
    if name and not has_lane[name] and count < MAX_LANES - 1 then
      has_lane[name], count = true, count + 1
    end
  end
  add(member)
  for index = #groups, first, -1 do
    local packet = groups[index][1]
    add(packet.from)
    add(not packet.multicast and packet.to)
  end
  return has_lane
end

-- Returns the headings of the diagram's lanes, and a map from heading or member to text column.
local function layout_lanes(members, has_lane)
  local names, lanes = {}, {}
  for _, name in ipairs(members) do
    if not has_lane or has_lane[name] then names[#names + 1] = name end
  end
  local others = #members - #names
  if has_lane then names[#names + 1] = "+" .. others end
  for _, name in ipairs(members) do lanes[name] = (#names - 1) * LANE_WIDTH + 1 end
  for index, name in ipairs(names) do lanes[name] = (index - 1) * LANE_WIDTH + 1 end
  return names, lanes
end

-- Returns the lines of the heading. If a name is wider than a lane, each gets a line of its own.
local function heading(names)
  local labels, is_too_wide = {}, false
  for index, name in ipairs(names) do
    local label = format.printable(name)
    is_too_wide = is_too_wide or #label >= LANE_WIDTH
    labels[index] = label .. (" "):rep(LANE_WIDTH - #label)
  end
  local rows = { (table.concat(labels):gsub("%s+$", "")) }
  if is_too_wide then
    local lane = "|" .. (" "):rep(LANE_WIDTH - 1)
    for index, name in ipairs(names) do rows[index] = lane:rep(index - 1) .. name end
  end
  for index, row in ipairs(rows) do
    rows[index] = ("%10s  "):format(index == #rows and "ms" or "") .. row
  end
  return rows
end

-- Returns "sender -> destination: " if either has no lane of its own in the diagram, otherwise "".
local function endpoints(packet, has_lane)
  if not has_lane then return "" end
  if has_lane[packet.from] and (packet.multicast or has_lane[packet.to]) then return "" end
  return ("%s -> %s: "):format(packet.from, packet.multicast and "all" or packet.to)
end

-- Draws the arrows of one packet across the lanes.
local function arrow(group, names, lanes)
  local cells = {}
  for column = 1, #names * LANE_WIDTH do cells[column] = " " end
  for _, name in ipairs(names) do cells[lanes[name]] = "|" end
  local from = lanes[group[1].from]
  if not from then return table.concat(cells) end
  for _, packet in ipairs(group) do
    local to = lanes[packet.to]
    if to and to ~= from then
      local step = to > from and 1 or -1
      for column = from + step, to - step, step do
        if cells[column] == " " then cells[column] = "-" end
      end
      cells[to] = packet.lost and "x" or packet.unknown and "?" or (to > from and ">" or "<")
    end
  end
  cells[from] = "o"
  return table.concat(cells)
end

local function prefix(message) return message.seqno and message.text:sub(1, message.prefix_len) end

-- Formats a digest as "{ann: 3, bob: 5 (received 7)}", but with addresses; see join_lines.
local function digest_text(digest)
  local parts = {}
  for rank = 1, math.min(#digest, MAX_DIGEST_ENTRIES) do
    local entry = digest[rank]
    parts[rank] = ("%s: %s"):format(entry.address or "member " .. rank,
      wire_format.number(entry.delivered))
    if entry.received ~= entry.delivered then
      parts[rank] = ("%s (received %s)"):format(parts[rank], wire_format.number(entry.received))
    end
  end
  local omitted = #digest - #parts
  if omitted > 0 then table.insert(parts, omitted .. " more") end
  return "{" .. table.concat(parts, ", ") .. "}"
end

-- Describes a message by its summary, and by the table or digest in `decoded` (a wire.Message).
local function message_text(summary, decoded)
  local text = summary.text:gsub(", 0 B$", "") -- Most control messages have no body.
  local digest = decoded and payload.digest(decoded)
  local carried = decoded and wire_format.table_body(decoded.body, wire_format.is_literal(decoded))
  if not digest then return carried and text .. " " .. carried or text end
  if decoded.payload then text = text:sub(1, summary.headers_len) end
  return text .. ", digest " .. digest_text(digest)
end

-- Describes a packet. Messages of one kind with consecutive seqnos are combined into one entry.
local function describe(packet)
  local messages, entries, index = packet.summaries, {}, 1
  local decoded = dissect.packet(packet.plaintext).messages
  while messages[index] and #entries < MAX_ENTRIES do
    local first, count = messages[index], 1
    for i = index + 1, first.seqno and #messages or 0 do
      local message = messages[i]
      if prefix(message) ~= prefix(first) or message.seqno ~= first.seqno + count then break end
      count = count + 1
    end
    local text = message_text(first, decoded[index])
    entries[#entries + 1] = count == 1 and text or ("%s%d..%d (%d messages)"):format(
      prefix(first), first.seqno, first.seqno + count - 1, count)
    index = index + count
  end
  if messages[index] or messages.truncated then entries[#entries + 1] = "..." end
  return entries[1] and table.concat(entries, " | ") or packet.text
end

-- Returns the median network delay, ignoring loopback and lost packets.
local function median_delay(log)
  local times = {}
  for _, packet in ipairs(log) do
    if packet.arrives and packet.from ~= packet.to and not packet.estimated then
      times[#times + 1] = packet.arrives - packet.sent
    end
  end
  table.sort(times)
  return times[math.ceil(#times / 2)] or 0
end

local CONGESTION_ROLES = { highest = "congestion probe", ack = "congestion report" }

-- Labels a packet as an "announcement" of the highest seqno, a "request" for messages or credits,
-- or a "repair" (a retransmission).
-- An announcement with a body is a "congestion probe", and the ack that answers it is a "congestion
-- report". Returns nil for other packets. `has` is the set of the kinds of its messages.
local function role(packet, has)
  local congestion_role
  for _, message in ipairs(packet.summaries) do
    congestion_role = message.body_len > 0 and CONGESTION_ROLES[message.types.nakack]
      or congestion_role
  end
  return has.announcement and not congestion_role and "announcement" or has.request and "request"
    or has.retransmission and "repair" or congestion_role
end

-- Returns host names by address, from as many of the latest packets as `addresses` need.
local function find_names(log, addresses)
  local names, index = {}, #log
  for _, address in ipairs(addresses) do
    while not names[address] and index > 0 do
      local packet = dissect.packet(log[index].plaintext)
      local source = packet.src or packet.messages[1] and packet.messages[1].src
      if source then names[source] = names[source] or log[index].from end
      index = index - 1
    end
  end
  return names
end

-- Formats the merged view with its parts, the flush report or the order that a packet carries.
-- Returns nil if there is none.
local function payload_label(packet, log)
  for _, message in ipairs(dissect.packet(packet.plaintext).messages) do
    local view = type(message.payload) == "table" and message.payload.merge_view
    if view then return "merge " .. wire_format.value(find_names(log, view.members), view) end
    if message.payload and message.payload_kind == "report" then
      return "has multicasts "
        .. wire_format.abbreviate(wire_format.value({}, message.payload.counts))
    elseif message.payload and message.payload_kind == "order" then
      return "order " .. wire_format.abbreviate(wire_format.value({}, message.payload))
    end
  end
end

-- Names the messages that a fault rule has dropped from a packet.
local function describe_removed(packet)
  if not packet.removed then return "a rule removed some messages" end
  local texts = {}
  for index, part in ipairs(packet.removed.summaries) do
    texts[index] = part.text:sub(1, part.headers_len)
  end
  return "a rule dropped " .. table.concat(texts, " | ")
end

-- Returns a remark if the packet was lost, late, duplicated or changed by a fault rule on its way
-- to one receiver. Otherwise returns nil or false.
local function remark(packet, median)
  if packet.lost then return packet.lost end
  local late = packet.arrives and not packet.estimated
    and packet.arrives - packet.sent > math.max(median * LATE_FACTOR, MIN_LATE)
  local arrival = late and ("arrives at %.1f"):format(packet.arrives / 1e6)
  if packet.duplicate then return late and "duplicate, " .. arrival or "duplicate" end
  if packet.modified and late then return "delayed by a rule, " .. arrival end
  if packet.modified then return describe_removed(packet) end
  return arrival
end

-- Formats the remarks at the end of a packet's line in the diagram. Receivers with the same remark
-- are combined, as in "[bob cho: duplicate]".
local function remarks(group, median, log)
  local list, names = {}, {}
  for _, packet in ipairs(group) do
    local text = packet.from ~= packet.to and remark(packet, median)
    if text then
      if not names[text] then
        names[text] = {}
        list[#list + 1] = text
      end
      table.insert(names[text], packet.to)
    end
  end
  for index, text in ipairs(list) do
    list[index] = format.names(names[text]) .. ": " .. text
  end
  if #list > MAX_REMARKS then list = { list[1], list[2], ("%d more remarks"):format(#list - 2) } end
  local label = payload_label(group[1], log) or role(group[1], group.kinds)
  if label then table.insert(list, 1, label) end
  list[#list + 1] = group.repeats
    and ("%d more until %.1f"):format(group.repeats, group.last_sent / 1e6)
  return #list > 0 and "   [" .. table.concat(list, "; ") .. "]" or ""
end

-- Joins the lines of the diagram. Replaces the addresses in header fields by the names of the hosts
-- that sent from them. Names and fields come from the network, so the result is made printable.
local function join_lines(lines, log)
  local addresses, printable = {}, {}
  for _, line in ipairs(lines) do
    for address in line:gmatch(wire_format.ADDRESS) do addresses[#addresses + 1] = address end
  end
  local names = find_names(log, addresses)
  for index, line in ipairs(lines) do
    printable[index] = format.printable((line:gsub(wire_format.ADDRESS, names)))
  end
  return table.concat(printable, "\n")
end

local function is_packet(value) return type(value) == "table" and type(value.sent) == "number" end
local function is_name(value) return type(value) == "string" end

--- Selects the packets of a ladder diagram.
---@class neap.LadderOptions: NeapStrict
---@field last? integer number of most recent packets to draw (default 30)
---@field member? string only packets from or to this member
---@field layer? string only packets whose description contains this text
---@field lost? boolean only packets that did not reach one of their receivers
---@field background? boolean include background traffic such as heartbeats, and checkpoints.
---  By default it is included only if it has a user's header, or if `layer` matches nothing else.
---  Identical repetitions then share a line.

--- Draws a packet log as a ladder diagram, with one lane per member and one line per packet.
--- With more than 8 members, the least recently active ones share a lane.
---@param log neap.LoggedPacket[] result of sim:log
---@param members string[] member names in lane order
---@param options? neap.LadderOptions
---@return string diagram
function ladder.text(log, members, options)
  options = Options.check("ladder", options, OPTIONS)
  if not argument.is_list(log, is_packet) then
    argument.reject("ladder", "the log", "a list of packets from sim:log", log)
  elseif not argument.is_list(members, is_name) then
    argument.reject("ladder", "the members", "a list of names", members)
  end
  local groups, median = group_packets(log, options), median_delay(log)
  if not groups[1] and options.layer and options.background == nil then
    options = keys.copy(options)
    options.background = true -- All packets of a protocol that timers drive are background traffic.
    groups = group_packets(log, options)
  end
  local last = options.last or DEFAULT_PACKETS
  if last ~= math.huge then argument.integer("ladder", "option 'last'", last, 0, 2 ^ 53) end
  local first = math.max(1, #groups - last + 1)
  local has_lane = #members > MAX_LANES and choose_lane_members(groups, first, options.member)
  local names, lanes = layout_lanes(members, has_lane)
  local out = heading(names)
  if #groups > last then out[#out + 1] = ("%10s  (%d earlier)"):format("", #groups - last) end
  local unknown, classify = {}, packets.classifier()
  for index = math.max(1, first - MAX_LOOKBACK), #groups do
    time_slice.pause()
    groups[index].kinds = classify(groups[index][1])
  end
  for index = first, #groups do
    local group = groups[index]
    for _, message in ipairs(dissect.packet(group[1].plaintext).messages) do
      user_headers.add_unknown(unknown, message)
    end
    out[#out + 1] = ("%10.1f  %s %s%s"):format(group[1].sent / 1e6, arrow(group, names, lanes),
      endpoints(group[1], has_lane) .. describe(group[1]), remarks(group, median, log))
  end
  if #groups == 0 then
    local hint = options.background and "" or "; background = true includes heartbeats"
    out[#out + 1] = ("%10s  %s"):format("", #log == 0 and "the packet log is empty"
      or ("no match among the last %d packets%s"):format(#log, hint))
  end
  out[#out + 1] = user_headers.hint(unknown, true)
  return join_lines(out, log)
end

return ladder
