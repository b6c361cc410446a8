-- Reader for capture files in the pcap and pcapng formats, in either byte order.
--
-- It reads one frame at a time, through a function read(count) that returns the next bytes, and
-- fewer at the end of the file.
--
-- Sources: the IETF drafts draft-ietf-opsawg-pcap and draft-ietf-opsawg-pcapng.

---@class wire.Frame
---@field number integer counted from 1, as in Wireshark
---@field time number seconds
---@field link integer link-layer type (LINKTYPE_*)
---@field bytes string
---@field cut boolean whether the frame was truncated when it was captured
---@field direction? "sent"|"received" by the capturing host, if the file says so
---@field interface? integer set if the capture covers several interfaces
---@field is_interface_unknown? true it covers several, but does not say which this frame is from

local pcap = {}

-- pcapng block types, and the options if_tsresol, epb_flags and isb_ifdrop.
local INTERFACE, SIMPLE, STATISTICS, ENHANCED = 1, 3, 5, 6
local RESOLUTION, FLAGS, DROPS = 9, 2, 5
local MIN_CONTENTS = { [INTERFACE] = 8, [SIMPLE] = 4, [STATISTICS] = 12, [ENHANCED] = 20 } -- Bytes.
local FLAG_DIRECTIONS = { "received", "sent" } -- By the lowest two bits of epb_flags.
local FRAME_MAX = 1024 * 1024 -- More than any snapshot length that libpcap accepts.
local BLOCK_MAX = 16 * FRAME_MAX -- Blocks of other types, such as lists of names, can be longer.
local PCAPNG_MAGIC, PCAP_HEADER_BYTES, RECORD_HEADER_BYTES = "\10\13\13\10", 24, 16
local EMPTY_BLOCK_BYTES = 12 -- The type, and the length before and after the contents.
local TRUNCATED, CORRUPT = "the file is truncated", "the file is corrupt"

-- Linux cooked captures (`-i any`), and their packet types: host, broadcast, multicast, outgoing.
local SLL, SLL2, ARPHRD_LOOPBACK = 113, 276, 772
local SLL_DIRECTIONS = { [0] = "received", "received", "received", [4] = "sent" }

local function number(text, at, width, little)
  local value = 0
  for n = 0, width - 1 do
    value = value * 256 + text:byte(little and at + width - 1 - n or at + n)
  end
  return value
end

-- Adds what a Linux cooked header says about a frame. Loopback frames count as incoming there,
-- although they are captured when they are sent.
local function read_cooked_header(frame)
  local bytes, device, kind = frame.bytes, nil, nil
  if frame.link == SLL and #bytes >= 16 then
    device, kind, frame.is_interface_unknown = number(bytes, 3, 2), number(bytes, 1, 2), true
  elseif frame.link == SLL2 and #bytes >= 20 then
    device, kind, frame.interface = number(bytes, 9, 2), bytes:byte(11), number(bytes, 5, 4)
  end
  if device then frame.direction = device ~= ARPHRD_LOOPBACK and SLL_DIRECTIONS[kind] or nil end
  return frame
end

-- The magic number of a pcap file determines { is little-endian, timestamp ticks per second }.
local magics = {
  ["\161\178\195\212"] = { false, 1e6 },
  ["\212\195\178\161"] = { true, 1e6 },
  ["\161\178\060\077"] = { false, 1e9 },
  ["\077\060\178\161"] = { true, 1e9 },
}

local function pcap_frames(read, file_header, status, little, hz)
  local link, count = number(file_header, 21, 4, little) % 0x10000, 0
  return function()
    local header = read(RECORD_HEADER_BYTES)
    if #header < RECORD_HEADER_BYTES then
      if #header > 0 then status.damage = TRUNCATED end
      return nil
    end
    local captured, original = number(header, 9, 4, little), number(header, 13, 4, little)
    if captured > FRAME_MAX or original == 0 then
      status.damage = CORRUPT
      return nil
    end
    local bytes = read(captured)
    if #bytes < captured then
      status.damage = TRUNCATED
      return nil
    end
    local time = number(header, 1, 4, little) + number(header, 5, 4, little) / hz
    count = count + 1
    return read_cooked_header { number = count, time = time, link = link, bytes = bytes,
      cut = #bytes < original }
  end
end

-- Returns the position of an option's value in a pcapng block, if it has at least `size` bytes.
local function find_option(text, at, last, little, wanted, size)
  while at + 3 + size <= last do
    local code, len = number(text, at, 2, little), number(text, at + 2, 2, little)
    if code == wanted and len >= size then return at + 4 end
    if code == 0 then break end
    at = at + 4 + math.ceil(len / 4) * 4
  end
end

-- Returns the timestamp ticks per second from the options of a pcapng interface block. A value n in
-- the if_tsresol option means 10^n, or 2^(n - 128) if n >= 128. The default is 10^6.
local function resolution(text, at, last, little)
  local found = find_option(text, at, last, little, RESOLUTION, 1)
  local power = found and text:byte(found) or 6
  return power < 128 and 10 ^ power or 2 ^ (power - 128)
end

-- Reads the rest of the pcapng block that begins with `start`. Returns the block, or nil and a
-- description of the damage.
local function read_block(read, start, little)
  if #start < EMPTY_BLOCK_BYTES then return nil, TRUNCATED end
  local len = number(start, 5, 4, little)
  if len < #start or len > BLOCK_MAX then return nil, CORRUPT end
  local block = start .. read(len - #start)
  if #block < len then return nil, len <= FRAME_MAX and TRUNCATED or CORRUPT end
  if number(block, len - 3, 4, little) ~= len then return nil, CORRUPT end
  return block
end

-- `start` is the beginning of the first block, which has been read already.
local function pcapng_frames(read, start, status)
  local count, little, interfaces = 0, false, {}

  local function frame(interface, time, bytes, original, direction)
    count = count + 1
    return read_cooked_header { number = count, time = time, link = interface.link, bytes = bytes,
      cut = #bytes < original, direction = direction, interface = interfaces[2] and interface.id }
  end

  -- Each function gets a block and the range of its contents. It returns a frame if there is one.
  local readers = {
    [INTERFACE] = function(block, first, last)
      local id = #interfaces + 1
      interfaces[id] = { link = number(block, first, 2, little), id = id, dropped = 0,
        hz = resolution(block, first + 8, last, little) }
    end,
    [ENHANCED] = function(block, first, last)
      local interface = interfaces[number(block, first, 4, little) + 1]
      if not interface then return nil end
      local ticks = number(block, first + 4, 4, little) * 2 ^ 32
        + number(block, first + 8, 4, little)
      local captured = number(block, first + 12, 4, little)
      local bytes = block:sub(first + 20, math.min(last, first + 19 + captured))
      local options = first + 20 + math.ceil(captured / 4) * 4
      local flags = find_option(block, options, last, little, FLAGS, 4)
      return frame(interface, ticks / interface.hz, bytes, number(block, first + 16, 4, little),
        flags and FLAG_DIRECTIONS[number(block, flags, 4, little) % 4])
    end,
    [STATISTICS] = function(block, first, last) -- Its counts are totals for one interface.
      local interface = interfaces[number(block, first, 4, little) + 1]
      local found = find_option(block, first + 12, last, little, DROPS, 8)
      local dropped = found and number(block, found, 8, little) or 0
      if not interface or dropped <= interface.dropped then return end
      status.dropped = (status.dropped or 0) + dropped - interface.dropped
      interface.dropped = dropped
    end,
    [SIMPLE] = function(block, first, last)
      local original = number(block, first, 4, little)
      local bytes = block:sub(first + 4, math.min(last, first + 3 + original))
      return interfaces[1] and frame(interfaces[1], 0, bytes, original)
    end,
  }

  return function()
    while #start > 0 do
      if start:sub(1, 4) == PCAPNG_MAGIC then little, interfaces = start:byte(9) == 0x4d, {} end
      local block, damage = read_block(read, start, little)
      if not block then
        status.damage = damage
        return nil
      end
      start = read(EMPTY_BLOCK_BYTES)
      local kind = number(block, 1, 4, little)
      if readers[kind] and #block - EMPTY_BLOCK_BYTES >= MIN_CONTENTS[kind] then
        local found = readers[kind](block, 9, #block - 4)
        if found then return found end
      end
    end
  end
end

local function new_reader(source, status)
  if type(source) ~= "string" then
    return function(count)
      local bytes, read_error = source:read(count)
      status.read_error = status.read_error or read_error
      return bytes or ""
    end
  end
  local used = 0
  return function(count)
    used = used + count
    return source:sub(used - count + 1, used)
  end
end

--- Returns an iterator over the frames of a capture. A damaged file ends the iteration early.
---@param source string|file* the contents of the file, or the open file
---@param status? table its field `damage` is then set to a description. `dropped` is set to the
---  number of frames that the capturing program has missed, if the file reports any. `read_error`
---  is set if the file cannot be read.
---@return (fun(): wire.Frame?)? iterator
---@return string? error if the format is not recognized
function pcap.frames(source, status)
  status = status or {}
  local read = new_reader(source, status)
  local header = read(PCAP_HEADER_BYTES)
  if #header == PCAP_HEADER_BYTES then
    local magic = magics[header:sub(1, 4)]
    if magic then return pcap_frames(read, header, status, magic[1], magic[2]) end
    if header:sub(1, 4) == PCAPNG_MAGIC then return pcapng_frames(read, header, status) end
  end
  return nil, status.read_error or "not a capture file (pcap or pcapng)"
end

return pcap
