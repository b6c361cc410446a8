-- Extracts and decodes the JGroups traffic in a capture file.
--
-- A UDP datagram is a packet, several packets that offload has joined (see offload.lua), or a bare
-- message from mping. A JGroups TCP connection starts with a greeting and continues with
-- length-prefixed frames:
--
--     greeting   "bela" | version (2) | address length (2) | IP address of the sender
--     frame      length (4) | packet, or a bare message on an FD_SOCK2 connection
--     close      the length -5
--
-- Connections that start with neither a greeting nor a sealed frame are skipped. If the capture
-- missed the start of a connection or a part of it, decoding resumes at the next segment that looks
-- like a frame.
--
-- The packets and greetings of unsupported JGroups versions are recognized, but not decoded. They
-- have the fault "version".

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local dissect = require "neap.wire.dissect"
local inet = require "neap.wire.inet"
local keys = require "neap.base.keys"
local offload = require "neap.wire.offload"
local pcap = require "neap.wire.pcap"
local sealed = require "neap.wire.sealed"
local wire_format = require "neap.wire.format"

---@class wire.Item one packet, or one unit of a TCP flow; several can share a captured frame
---@field kind "packet"|"message"|"sealed"|"greeting"|"close"|"broken"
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
  local cluster = has_unsupported_version(bytes) and find_cluster(bytes)
  if not cluster then return nil end
  return { kind = "packet", fault = "version",
    packet = { version = u16(bytes, 1), cluster = cluster, messages = {} } }
end

-- Tests whether TCP data could start with a JGroups handshake, close marker or frame.
local function looks_like_frame(bytes)
  local start = bytes:sub(1, 4)
  if #bytes < 7 then return start == COOKIE or start == CLOSE end
  if start == COOKIE or start == CLOSE then return true end
  local len = u32(bytes, 1)
  if len < 3 or len > FRAME_MAX then return false end
  return bytes:byte(5) <= BARE_FIRST_BYTE_MAX or math.floor(bytes:byte(5) / 8) == 5
    or sealed.kind(bytes:sub(5, 6)) ~= nil or unsupported_packet(bytes:sub(5)) ~= nil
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
  local is_bare = len > 0 and body:byte() <= BARE_FIRST_BYTE_MAX
  if sealed.kind(body) ~= "handshake" then -- Both kinds of connection carry these.
    flow.kind = (is_bare or sealed.kind(body) == "bare") and "fd_sock2" or "tcp"
  end
  local item = is_bare and decode_bare(body) or unsupported_packet(body) or packet(body)
  item.len = len
  return item
end

-- Decides whether a TCP flow carries JGroups traffic. Updates and returns its state:
--
--     new      -> jgroups   either direction started with a greeting or a sealed frame (`greeted`)
--     new      -> foreign   otherwise; this state is final
--     resync   -> jgroups   the buffer looks like the start of a frame
--
-- A flow is in the state "resync" when missing or invalid data has hidden its frame boundaries.
local function update_state(flow, greeted, counts)
  if flow.state == "new" and #flow.buffer >= 4 then
    if flow.buffer:sub(1, 4) == COOKIE or sealed.kind(flow.buffer:sub(5, 6)) == "bare" then
      greeted[flow.key], greeted[flow.to .. " " .. flow.from] = true, true
    end
    flow.state = greeted[flow.key] and "jgroups" or "foreign"
    if flow.state == "foreign" then counts.foreign = counts.foreign + 1 end
  elseif flow.state == "resync" then
    if looks_like_frame(flow.buffer) then flow.state = "jgroups" else flow.buffer = "" end
  end
  return flow.state
end

local function new_decoder(on_item)
  local counts = { frames = 0, packets = 0, broken = 0, foreign = 0, lost = 0, cut = 0,
    unsupported = {} }
  local greeted = {}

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

  local function udp(flow, bytes, frame, cut)
    if cut or frame.cut then counts.cut = counts.cut + 1 end
    local request = #bytes > 0 and bytes:byte() <= BARE_FIRST_BYTE_MAX
      and dissect.bare(bytes, "bytes")
    local whole = request and { kind = "message", message = request } or unsupported_packet(bytes)
    if whole then
      whole.transport, whole.len = "udp", #bytes
      item(whole, flow, frame, bytes)
      return
    end
    for _, part in ipairs(offload.split(bytes, dissect.packet)) do
      item({ kind = part.sealed and "sealed" or "packet", sealed = part.sealed,
        packet = part.packet, fault = part.packet and part.packet.fault, transport = "udp",
        len = #part.bytes }, flow, frame, part.bytes)
    end
  end

  local function read_items(flow, frame)
    local buffer, used = flow.buffer, 0
    local len = item_length(buffer, used)
    while len and used + len <= #buffer do
      local bytes = buffer:sub(used + 1, used + len)
      item(decode_item(flow, bytes), flow, frame, bytes)
      used = used + len
      len = item_length(buffer, used)
    end
    flow.buffer = buffer:sub(used + 1)
    if len then
      flow.missing = len - #flow.buffer
    else
      item({ kind = "broken", fault = "length" }, flow, frame, flow.buffer)
      flow.buffer, flow.state = "", "resync"
    end
  end

  local function tcp(flow, bytes, frame, after_gap)
    if after_gap and flow.state ~= "foreign" then
      flow.buffer, flow.chunks, flow.missing = "", {}, 0
      flow.state = flow.from_start and not flow.state and "new" or "resync"
    end
    if flow.state == "foreign" then return end
    -- Appending each segment of a long frame to the buffer would take quadratic time.
    table.insert(flow.chunks, bytes)
    flow.missing = flow.missing - #bytes
    if flow.missing > 0 then return end
    flow.buffer, flow.chunks = flow.buffer .. table.concat(flow.chunks), {}
    if update_state(flow, greeted, counts) == "jgroups" then read_items(flow, frame) end
  end

  local function lost(flow, count)
    if flow.state == "jgroups" then counts.lost = counts.lost + count end
  end

  local net = inet.new { udp = udp, tcp = tcp, lost = lost }
  return {
    counts = counts,
    frame = function(frame)
      counts.start = counts.start or frame.time
      counts.frames = counts.frames + 1
      net:frame(frame)
    end,
    finish = function() net:finish() end,
  }
end

--- Decodes a capture file.
---@param source string|file* the contents of a pcap or pcapng file, or the open file
---@param on_item fun(item: wire.Item) called for each item in order
---@return table? counts `frames`, `packets` (all items), `broken` (items with a fault), `foreign`
---  (skipped TCP flows), `lost` (missing TCP bytes) and `cut` (truncated datagrams). Also
---  `start`, the time of the first frame, `unsupported`, the set of the versions that could not be
---  decoded, and `damage` and `dropped` as for pcap.frames.
---@return string? error if `source` is not a capture file or cannot be read
function capture_reader.read(source, on_item)
  local decoder = new_decoder(on_item)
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
