-- Extracts and decodes the JGroups traffic in a capture file.
--
-- A UDP datagram is a packet, several packets that offload has joined (see offload.lua), or a bare
-- message from mping. A JGroups TCP connection starts with a greeting and continues with
-- length-prefixed frames:
--
--     greeting   "bela" | version (2) | address length (2) | IP address of the sender
--     frame      length (4) | packet, or a bare message on an FD_SOCK2 connection
--     close      the length -5
--     keepalive  the length 0
--
-- If the capture missed the start of a connection or a part of it, decoding resumes at the next
-- segment that looks like a frame. A connection without such a segment is of another protocol.
-- So is a datagram that does not start like a packet, unless both of its endpoints are known from
-- valid packets. Every captured frame is counted under exactly one of FRAME_KINDS.
--
-- The packets and greetings of unsupported JGroups versions are recognized, but not decoded. They
-- have the fault "version".

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local count_of = require("neap.base.format").count
local dissect = require "neap.wire.dissect"
local inet = require "neap.wire.inet"
local keys = require "neap.base.keys"
local offload = require "neap.wire.offload"
local pcap = require "neap.wire.pcap"
local sealed = require "neap.wire.sealed"
local wire_format = require "neap.wire.format"

---@class wire.Item one packet, or one unit of a TCP flow; several can share a captured frame
---@field kind "packet"|"message"|"sealed"|"greeting"|"close"|"keepalive"|"broken"
---@field frame? integer number of the captured frame that completed the item
---@field time? number seconds since the first frame
---@field direction? "sent"|"received" as in wire.Frame
---@field interface? integer as in wire.Frame
---@field is_interface_unknown? true as in wire.Frame
---@field from string source address and port
---@field to string destination address and port
---@field transport "udp"|"tcp"|"fd_sock2"
---@field bytes string the raw item, including any length prefix
---@field len? integer length without the prefix
---@field packet? wire.Packet
---@field message? wire.Message
---@field sealed? wire.Sealed
---@field version? integer in a greeting
---@field peer? string the address in a greeting
---@field fault? string the reason why decoding failed

local capture_reader = {}

local COOKIE, CLOSE = "bela", "\255\255\255\251"
-- A longer TCP frame is assumed to mean that the decoder has lost the frame boundaries.
local FRAME_MAX = 16 * 1024 * 1024
-- Highest possible first byte of a TCP frame that holds a bare message: one without a packet
-- header, as sent by FD_SOCK2. A packet starts with the JGroups version, which is a larger value.
local BARE_FIRST_BYTE_MAX = C.NEAP_LEAD_DEST + C.NEAP_LEAD_SRC
local PACKET_FLAGS_MAX = 7 -- JGroups 3 has a third flag.
local JGROUPS_3, JGROUPS_6, JGROUPS_8 = 3 * 2048, 6 * 2048, 8 * 2048
-- The bytes that starts_like_packet and looks_like_frame need to tell another protocol.
local SIGNATURE_BYTES, TCP_SIGNATURE_BYTES = 9, 13

---@alias wire.FrameKind "group"|"other"|"duplicate"|"truncated"|"fragments"|"segments"|"link"

-- How the summary names each kind of frame. Those that may hide a packet also have a warning.
local FRAME_KINDS = {
  { "group", "of Neap or JGroups" },
  { "other", "of other protocols" },
  { "duplicate", "with a repeated fragment" },
  { "truncated", "truncated", "%s captured only in part; capture with a larger snapshot length" },
  { "fragments", "of incomplete datagrams", "%s of datagrams that lack a fragment; it was lost, "
    .. "or a filter on ports has kept only first fragments (filter on hosts instead)" },
  { "segments", "of incomplete TCP packets",
    "%s of TCP packets that are cut by a gap, or by the start or end of the capture" },
  { "link", "of an unknown link type",
    "%s of the unknown link type %s; capture on an Ethernet interface, or on 'any'" },
}

local function u16(text, at)
  return text:byte(at) * 256 + text:byte(at + 1)
end

local function u32(text, at)
  return u16(text, at) * 65536 + u16(text, at + 2)
end

-- Tests the version of a packet. A Neap member can be set to a future version, so that is
-- unsupported only if the packet cannot be decoded. Far later ones are unrelated traffic.
local function has_unsupported_version(bytes)
  local version = u16(bytes, 1)
  if version < JGROUPS_6 then return version >= JGROUPS_3 and version < C.NEAP_OLDEST_VERSION end
  return version < JGROUPS_8 and dissect.packet(bytes, nil, nil, true).fault ~= nil
end

-- Returns the cluster name in a packet of any version since JGroups 3, or nil. It is in the header
-- of a list, or else in a transport header: two ids that vary, a length, and that much text.
local function find_cluster(bytes)
  local list = bytes:byte(3) % 2 == C.NEAP_PACKET_LIST and dissect.packet(bytes, nil, nil, true)
  if list and list.src and (list.cluster or ""):find "^%C+$" then return list.cluster end
  for len, text in bytes:gmatch "%z%Z%z%Z%z(%Z)(%C+)" do
    if #text >= len:byte() then return text:sub(1, len:byte()) end
  end
end

-- Returns a wire.Item if `bytes` start with a packet of an unsupported version. The start of any
-- other traffic also reads as some version, so the packet must name its cluster.
local function unsupported_packet(bytes)
  if #bytes < 3 or bytes:byte(3) > PACKET_FLAGS_MAX then return nil end
  if u16(bytes, 1) >= C.NEAP_OLDEST_VERSION and u16(bytes, 1) < JGROUPS_6 then return nil end
  -- An address or a message's first byte follows the flags, unlike in a DNS query.
  if not (bytes:find "^...[\1-\7]" or bytes:find "^..[%z\2]%z.[\2\3]") then return nil end
  local cluster = has_unsupported_version(bytes) and find_cluster(bytes)
  if not cluster then return nil end
  return { kind = "packet", fault = "version",
    packet = { version = u16(bytes, 1), cluster = cluster, messages = {} } }
end

-- Tests the first bytes of a packet that may be damaged or incomplete. A version and flags lead to
-- the address of a member, in the header of a list or of a message. A sealed packet has a marker,
-- and a counter whose high bytes are zero except for the multicast bit.
local function starts_like_packet(bytes)
  local counter_at = sealed.SPANS.counter[1] + 1
  if sealed.kind(bytes) then return not bytes:sub(counter_at, counter_at + 1):find "[^%z\128]" end
  local has_address = bytes:find "^..[\1\3]\1?\2" or bytes:find "^..[%z\2]%z.[\2\3]..\2"
  return has_address and u16(bytes, 1) >= C.NEAP_OLDEST_VERSION and u16(bytes, 1) < JGROUPS_8
    or unsupported_packet(bytes) ~= nil
end

-- Tests whether TCP data starts with a JGroups handshake, close marker or frame.
local function looks_like_frame(bytes)
  local start = bytes:sub(1, 4)
  if start == COOKIE or start == CLOSE then return true end
  if #bytes < 5 or u32(bytes, 1) > FRAME_MAX then return false end
  local body = bytes:sub(5, 4 + u32(bytes, 1))
  if bytes:byte(5) > BARE_FIRST_BYTE_MAX then return starts_like_packet(body) end
  local message = dissect.bare(body, "empty")
  return message and message.headers[1] ~= nil
end

local function decode_greeting(bytes)
  local version = u16(bytes, 5)
  if version < C.NEAP_OLDEST_VERSION then
    return { kind = "broken", version = version, fault = "version" }
  end
  local address, reason = Field.read("ip", bytes:sub(9))
  return { kind = address and "greeting" or "broken", version = version, peer = address,
    fault = not address and reason or nil }
end

local function decode_bare(bytes)
  local message, reason = dissect.bare(bytes, "empty")
  return { kind = message and "message" or "broken", message = message, fault = reason }
end

local function packet(bytes)
  local header = sealed.header(bytes)
  if header then return { kind = "sealed", sealed = header } end
  local decoded = dissect.packet(bytes)
  return { kind = "packet", packet = decoded, fault = decoded.fault }
end

-- Returns the length of the greeting that follows the first `used` bytes of `buffer`.
local function greeting_length(buffer, used)
  -- Early versions of JGroups 3 lack the address length. The size of the IP address comes first.
  local ip_size = buffer:byte(used + 7)
  if ip_size == 4 or ip_size == 16 then return 9 + ip_size end
  return 8 + u16(buffer, used + 7)
end

-- Returns the length of the greeting, frame or close marker that follows the first `used` bytes of
-- a TCP flow's buffer. If its header is incomplete, returns the length of that. Returns nil if
-- the length is invalid.
local function item_length(buffer, used)
  if #buffer < used + 4 then return 4 end
  local start = buffer:sub(used + 1, used + 4)
  if start == CLOSE then return 4 end
  if start == COOKIE then return #buffer < used + 8 and 8 or greeting_length(buffer, used) end
  local len = u32(start, 1)
  return len <= FRAME_MAX and 4 + len or nil
end

-- Returns the wire.Item for a complete greeting, frame or close marker.
local function decode_item(flow, bytes)
  if bytes:sub(1, 4) == COOKIE then return decode_greeting(bytes) end
  if bytes == CLOSE then return { kind = "close" } end
  local body, len = bytes:sub(5), #bytes - 4
  if len == 0 then return { kind = "keepalive" } end
  local is_bare = body:byte() <= BARE_FIRST_BYTE_MAX
  if sealed.kind(body) ~= "handshake" then -- Both kinds of connection carry these.
    flow.kind = (is_bare or sealed.kind(body) == "bare") and "fd_sock2" or "tcp"
  end
  local item = is_bare and decode_bare(body) or unsupported_packet(body) or packet(body)
  item.len = len
  return item
end

-- Returns the wire.Items of a datagram, without the fields that all kinds have.
local function decode_datagram(bytes)
  local request = #bytes > 0 and bytes:byte() <= BARE_FIRST_BYTE_MAX
    and dissect.bare(bytes, "bytes")
  local whole = request and { kind = "message", message = request } or unsupported_packet(bytes)
  local items = { whole }
  for index, part in ipairs(whole and {} or offload.split(bytes, dissect.packet)) do
    items[index] = { kind = part.sealed and "sealed" or "packet", sealed = part.sealed,
      packet = part.packet, fault = part.packet and part.packet.fault, bytes = part.bytes }
  end
  return items
end

-- Tests whether an item has been decoded in full, to more than a run of zeros would be.
local function is_valid(item)
  if item.message then return item.message.headers[1] ~= nil end
  return not item.fault and item.packet and item.packet.version >= C.NEAP_OLDEST_VERSION
end

-- Drops the bytes of a TCP flow that have not become an item, and so loses its frame boundaries.
local function discard_buffer(flow)
  flow.discarded_frames = (flow.discarded_frames or 0) + (flow.buffered_frames or 0)
  flow.buffer, flow.chunks, flow.missing, flow.buffered_frames = "", {}, 0, 0
  flow.is_aligned = false
end

local function new_decoder(on_item, on_other)
  local counts = { frames = 0, packets = 0, broken = 0, lost = 0, unsupported = {}, links = {} }
  local kinds, greeted, endpoints = {}, {}, {}
  for _, kind in ipairs(FRAME_KINDS) do kinds[kind[1]] = 0 end

  local function tally(kind, count, frame)
    if kind then kinds[kind] = kinds[kind] + count end
    if kind == "link" then counts.links[frame.link] = true end
  end

  local function item(found, flow, frame, bytes)
    found.frame, found.time = frame and frame.number, frame and frame.time - counts.start
    found.direction, found.interface = frame and frame.direction, frame and frame.interface
    found.is_interface_unknown = frame and frame.is_interface_unknown
    found.from, found.to, found.bytes = flow.from, flow.to, bytes
    found.transport = found.transport or flow.kind or "tcp"
    if found.fault then counts.broken = counts.broken + 1 end
    if found.fault == "version" then
      counts.unsupported[found.version or found.packet.version] = true
    end
    counts.packets = counts.packets + 1
    on_item(found)
  end

  local function udp(flow, bytes, frame, count, missing)
    local items = missing == "fragments" and {} or decode_datagram(bytes)
    if starts_like_packet(bytes) or items[1] and is_valid(items[1]) then
      endpoints[flow.from], endpoints[flow.to] = true, true
    end
    local is_group = endpoints[flow.from] and endpoints[flow.to]
    if is_group or missing and #bytes < SIGNATURE_BYTES then tally(missing or "group", count) end
    if not is_group then return on_other and on_other(flow) end
    for _, found in ipairs(frame and items or {}) do
      found.transport, found.len = "udp", #(found.bytes or bytes)
      item(found, flow, frame, found.bytes or bytes)
    end
  end

  local function read_items(flow, frame, count)
    local buffer, used = flow.buffer, 0
    local len = item_length(buffer, used)
    while len and used + len <= #buffer do
      local bytes = buffer:sub(used + 1, used + len)
      item(decode_item(flow, bytes), flow, frame, bytes)
      used = used + len
      len = item_length(buffer, used)
    end
    flow.buffer = buffer:sub(used + 1)
    if used > 0 then flow.buffered_frames = used < #buffer and count or 0 end
    if len then
      flow.missing = len - #flow.buffer
    else
      item({ kind = "broken", fault = "length" }, flow, frame, flow.buffer)
      discard_buffer(flow)
    end
  end

  local function tcp(flow, bytes, frame, count, after_gap)
    if after_gap then
      discard_buffer(flow)
      local is_start = flow.from_start and not flow.lost
      flow.is_aligned = is_start and greeted[flow.key]
      if is_start and not flow.is_aligned then flow.missing = TCP_SIGNATURE_BYTES end
    end
    flow.buffered_frames = flow.buffered_frames + count
    flow.is_legible = flow.is_legible or #bytes >= TCP_SIGNATURE_BYTES
    -- Appending each segment of a long frame to the buffer would take quadratic time.
    table.insert(flow.chunks, bytes)
    flow.missing = flow.missing - #bytes
    if flow.missing > 0 then return end
    flow.buffer, flow.chunks = flow.buffer .. table.concat(flow.chunks), {}
    if not flow.is_aligned then
      if not looks_like_frame(flow.buffer) then return discard_buffer(flow) end
      flow.is_aligned, greeted[flow.key], greeted[flow.to .. " " .. flow.from] = true, true, true
    end
    read_items(flow, frame, count)
  end

  local function lost(flow, count)
    if flow.buffer or flow.from_start then flow.lost = (flow.lost or 0) + count end
  end

  local net = inet.new { udp = udp, tcp = tcp, lost = lost, skipped = tally }

  local function finish()
    net:finish()
    for _, flow in ipairs(net.flows) do
      discard_buffer(flow)
      if greeted[flow.key] or not flow.is_legible then tally("truncated", flow.cut_frames) end
      if greeted[flow.key] then
        tally("group", flow.whole_frames - flow.discarded_frames)
        tally("segments", flow.discarded_frames)
        counts.lost = counts.lost + (flow.lost or 0)
      end
    end
    local unread = kinds.truncated + kinds.fragments + kinds.segments + kinds.link
    kinds.other = counts.frames - kinds.group - kinds.duplicate - unread
    counts.kinds, counts.is_incomplete = kinds, unread + counts.lost > 0
    -- Among other fragments, a missing one was lost in the network, and not by the capture.
    local lost_in_network = net.has_later_fragments and kinds.fragments or 0
    counts.has_gaps = counts.dropped ~= nil or unread + counts.lost > lost_in_network
  end

  return {
    counts = counts,
    frame = function(frame)
      counts.start = counts.start or frame.time
      counts.frames = counts.frames + 1
      net:frame(frame)
    end,
    finish = finish,
  }
end

--- Decodes a capture file.
---@param source string|file* the contents of a pcap or pcapng file, or the open file
---@param on_item fun(item: wire.Item) called for each item in order
---@param on_other? fun(flow: table) gets `from` and `to` of each datagram of another protocol
---@return table? counts `frames`, `kinds` (the frames by wire.FrameKind), `packets` (all items),
---  `broken` (items with a fault) and `lost` (missing TCP bytes). Also `start`, the time of the
---  first frame; the sets of `unsupported` versions and unknown `links`; `is_incomplete`, if frames
---  may hide a packet; `has_gaps`, if the host may have received packets that are not among the
---  items; and `damage` and `dropped` as for pcap.frames.
---@return string? error if `source` is not a capture file or cannot be read
function capture_reader.read(source, on_item, on_other)
  local decoder = new_decoder(on_item, on_other)
  local frames, reason = pcap.frames(source, decoder.counts)
  if not frames then return nil, reason end
  for frame in frames do decoder.frame(frame) end
  if decoder.counts.read_error then return nil, decoder.counts.read_error end
  decoder.finish()
  return decoder.counts
end

--- Like capture_reader.read, for the file at `path`. Holds one frame in memory at a time.
---@param path string
---@param on_item fun(item: wire.Item)
---@return table? counts
---@return string? error includes the path
function capture_reader.read_file(path, on_item)
  local file, open_error = io.open(path, "rb")
  if not file then return nil, open_error end
  local counts, problem = capture_reader.read(file, on_item)
  file:close()
  if not counts then return nil, ("%s: %s"):format(path, problem) end
  return counts
end

--- Accounts for the frames of a capture.
---@param counts table from capture_reader.read
---@return string summary one line
---@return string[] warnings why packets may be missing
function capture_reader.summarize(counts)
  local summary = ("%s in %s, %d could not be decoded"):format(count_of(counts.packets, "packet"),
    count_of(counts.frames, "frame"), counts.broken)
  local parts, warnings = {}, {}
  local function warn(text, ...) table.insert(warnings, text:format(...)) end
  if counts.damage then
    warn("%s after %s; the rest is ignored", counts.damage, count_of(counts.frames, "frame"))
  end
  for _, kind in ipairs(FRAME_KINDS) do
    local count, label, warning = counts.kinds[kind[1]], kind[2], kind[3]
    if count > 0 then table.insert(parts, ("%d %s"):format(count, label)) end
    if count > 0 and warning then
      warn(warning, count_of(count, "frame"), table.concat(keys.sorted(counts.links), ", "))
    end
  end
  if counts.lost > 0 then warn("the capture lacks %s", count_of(counts.lost, "TCP byte")) end
  if counts.dropped then
    warn("the capturing program dropped %s, so losses at its host are unknown",
      count_of(counts.dropped, "frame"))
  end
  if counts.kinds.group == counts.frames then return summary, warnings end
  return ("%s; frames: %s"):format(summary, table.concat(parts, ", ")), warnings
end

--- Explains why the packets of some versions were not decoded.
---@param unsupported table<integer, true> as in the counts of capture_reader.read
---@return string? text nil if the set is empty
function capture_reader.explain_versions(unsupported)
  local names = {}
  for index, version in ipairs(keys.sorted(unsupported)) do
    names[index] = wire_format.version(version)
  end
  return names[1] and ("cannot decode the packets of JGroups %s: Neap supports only JGroups 5, "
    .. "from %s on"):format(table.concat(names, ", "), wire_format.version(C.NEAP_OLDEST_VERSION))
end

return capture_reader
