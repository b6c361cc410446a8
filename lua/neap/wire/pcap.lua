-- Reader for capture files in the pcap and pcapng formats, in either byte order.
--
-- Sources: the IETF drafts draft-ietf-opsawg-pcap and draft-ietf-opsawg-pcapng.

---@class wire.Frame
---@field number integer counted from 1, as in Wireshark
---@field time number seconds
---@field link integer link-layer type (LINKTYPE_*)
---@field bytes string
---@field cut boolean whether the frame was truncated when it was captured

local pcap = {}

local SECTION, INTERFACE, SIMPLE, ENHANCED = 0x0a0d0d0a, 1, 3, 6 -- pcapng block types.
local RESOLUTION = 9 -- The pcapng option if_tsresol.

local function number(text, at, width, little)
  local value = 0
  for n = 0, width - 1 do
    value = value * 256 + text:byte(little and at + width - 1 - n or at + n)
  end
  return value
end

-- The magic number of a pcap file determines { is little-endian, timestamp ticks per second }.
local magics = {
  ["\161\178\195\212"] = { false, 1e6 },
  ["\212\195\178\161"] = { true, 1e6 },
  ["\161\178\060\077"] = { false, 1e9 },
  ["\077\060\178\161"] = { true, 1e9 },
}

local function pcap_frames(text, little, hz)
  local link = number(text, 21, 4, little) % 0x10000000
  local at, count = 25, 0
  return function()
    if at + 16 > #text + 1 then return nil end
    local captured, original = number(text, at + 8, 4, little), number(text, at + 12, 4, little)
    local bytes = text:sub(at + 16, at + 15 + captured)
    local time = number(text, at, 4, little) + number(text, at + 4, 4, little) / hz
    at, count = at + 16 + captured, count + 1
    return { number = count, time = time, link = link, bytes = bytes, cut = #bytes < original }
  end
end

-- Returns the timestamp ticks per second from the options of a pcapng interface block. A value n in
-- the if_tsresol option means 10^n, or 2^(n - 128) if n >= 128. The default is 10^6.
local function resolution(text, at, last, little)
  while at + 4 <= last do
    local code, len = number(text, at, 2, little), number(text, at + 2, 2, little)
    if code == RESOLUTION and len > 0 then
      local power = text:byte(at + 4)
      return power < 128 and 10 ^ power or 2 ^ (power - 128)
    end
    if code == 0 then break end
    at = at + 4 + math.ceil(len / 4) * 4
  end
  return 1e6
end

local function pcapng_frames(text)
  local at, count, little, interfaces = 1, 0, false, {}

  local function frame(interface, time, bytes, original)
    count = count + 1
    return { number = count, time = time, link = interface.link, bytes = bytes,
      cut = #bytes < original }
  end

  local blocks = {
    [INTERFACE] = function(first, last)
      interfaces[#interfaces + 1] = { link = number(text, first, 2, little),
        hz = resolution(text, first + 8, last, little) }
    end,
    [ENHANCED] = function(first)
      local interface = interfaces[number(text, first, 4, little) + 1]
      if not interface then return nil end
      local ticks = number(text, first + 4, 4, little) * 2 ^ 32
        + number(text, first + 8, 4, little)
      local captured = number(text, first + 12, 4, little)
      return frame(interface, ticks / interface.hz, text:sub(first + 20, first + 19 + captured),
        number(text, first + 16, 4, little))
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
      if len < 12 or at + len > #text + 1 then return nil end
      local first, last = at + 8, at + len - 5
      at = at + len
      local min_len = kind == ENHANCED and 20 or kind == INTERFACE and 8 or 4
      local found = blocks[kind] and last - first + 1 >= min_len and blocks[kind](first, last)
      if found then return found end
    end
  end
end

--- Returns an iterator over the frames of a capture. A truncated file ends the iteration early.
---@param text string contents of the file
---@return (fun(): wire.Frame?)? iterator
---@return string? error if the format is not recognized
function pcap.frames(text)
  local magic = magics[text:sub(1, 4)]
  if magic and #text >= 24 then return pcap_frames(text, magic[1], magic[2]) end
  if text:sub(1, 4) == "\10\13\13\10" and #text >= 28 then return pcapng_frames(text) end
  return nil, "not a capture file (pcap or pcapng)"
end

return pcap
