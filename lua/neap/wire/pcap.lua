-- Reader for capture files in the pcap and pcapng formats, in either byte order.
--
-- Sources: the IETF drafts draft-ietf-opsawg-pcap and draft-ietf-opsawg-pcapng.

---@class wire.Frame
---@field number integer counted from 1, as in Wireshark
---@field time number seconds
---@field link integer link-layer type (LINKTYPE_*)
---@field bytes string
---@field cut boolean whether the frame was truncated when it was captured
---@field direction? "sent"|"received" by the capturing host, if the file says so
---@field interface? integer|true set if the capture covers several interfaces; true if it does not
---  say which of them this frame is from

local pcap = {}

-- pcapng block types, and the options if_tsresol, epb_flags and isb_ifdrop.
local SECTION, INTERFACE, SIMPLE, STATISTICS, ENHANCED = 0x0a0d0d0a, 1, 3, 5, 6
local RESOLUTION, FLAGS, DROPS = 9, 2, 5
local FLAG_DIRECTIONS = { "received", "sent" } -- By the lowest two bits of epb_flags.
local FRAME_MAX = 1024 * 1024 -- More than any snapshot length that libpcap accepts.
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
    device, kind, frame.interface = number(bytes, 3, 2), number(bytes, 1, 2), true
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

local function pcap_frames(text, status, little, hz)
  local link = number(text, 21, 4, little) % 0x10000000
  local at, count = 25, 0
  return function()
    if at + 16 > #text + 1 then
      status.damage = at ~= #text + 1 and TRUNCATED or nil
      return nil
    end
    local captured, original = number(text, at + 8, 4, little), number(text, at + 12, 4, little)
    if captured > FRAME_MAX or original == 0 then
      status.damage = CORRUPT
      return nil
    end
    local bytes = text:sub(at + 16, at + 15 + captured)
    local time = number(text, at, 4, little) + number(text, at + 4, 4, little) / hz
    at, count = at + 16 + captured, count + 1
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

local function pcapng_frames(text, status)
  local at, count, little, interfaces = 1, 0, false, {}

  local function frame(interface, time, bytes, original, direction)
    count = count + 1
    return read_cooked_header { number = count, time = time, link = interface.link, bytes = bytes,
      cut = #bytes < original, direction = direction, interface = interfaces[2] and interface.id }
  end

  local blocks = {
    [INTERFACE] = function(first, last)
      local id = #interfaces + 1
      interfaces[id] = { link = number(text, first, 2, little), id = id,
        hz = resolution(text, first + 8, last, little) }
    end,
    [ENHANCED] = function(first, last)
      local interface = interfaces[number(text, first, 4, little) + 1]
      if not interface then return nil end
      local ticks = number(text, first + 4, 4, little) * 2 ^ 32
        + number(text, first + 8, 4, little)
      local captured = number(text, first + 12, 4, little)
      local bytes = text:sub(first + 20, math.min(last, first + 19 + captured))
      local options = first + 20 + math.ceil(captured / 4) * 4
      local flags = find_option(text, options, last, little, FLAGS, 4)
      return frame(interface, ticks / interface.hz, bytes, number(text, first + 16, 4, little),
        flags and FLAG_DIRECTIONS[number(text, flags, 4, little) % 4])
    end,
    [STATISTICS] = function(first, last)
      local found = find_option(text, first + 12, last, little, DROPS, 8)
      local drops = found and number(text, found, 8, little) or 0
      if drops > 0 then status.dropped = math.max(status.dropped or 0, drops) end
    end,
    [SIMPLE] = function(first, last)
      local original = number(text, first, 4, little)
      local bytes = text:sub(first + 4, math.min(last, first + 3 + original))
      return interfaces[1] and frame(interfaces[1], 0, bytes, original)
    end,
  }

  return function()
    while at + 12 <= #text + 1 do
      local kind = number(text, at, 4, little)
      if kind == SECTION then
        little, interfaces = text:byte(at + 8) == 0x4d, {}
      end
      local len = number(text, at + 4, 4, little)
      if len < 12 or at + len > #text + 1 or number(text, at + len - 4, 4, little) ~= len then
        status.damage = len >= 12 and len <= FRAME_MAX and at + len > #text + 1 and TRUNCATED
          or CORRUPT
        return nil
      end
      local first, last = at + 8, at + len - 5
      at = at + len
      local min_len = kind == ENHANCED and 20 or kind == INTERFACE and 8 or 4
      local found = blocks[kind] and last - first + 1 >= min_len and blocks[kind](first, last)
      if found then return found end
    end
    status.damage = at <= #text and TRUNCATED or nil
  end
end

--- Returns an iterator over the frames of a capture. A damaged file ends the iteration early.
---@param text string contents of the file
---@param status? table its field `damage` is then set to a description. `dropped` is set to the
---  number of frames that the capturing program has missed, if the file reports any.
---@return (fun(): wire.Frame?)? iterator
---@return string? error if the format is not recognized
function pcap.frames(text, status)
  status = status or {}
  local magic = magics[text:sub(1, 4)]
  if magic and #text >= 24 then return pcap_frames(text, status, magic[1], magic[2]) end
  if text:sub(1, 4) == "\10\13\13\10" and #text >= 28 then return pcapng_frames(text, status) end
  return nil, "not a capture file (pcap or pcapng)"
end

return pcap
