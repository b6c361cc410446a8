-- Keeps the strings of large bodies from costing more memory and time than their bytes need.
--
-- LuaJIT's collector does one small step per allocation, whatever its size, so hundreds of large
-- strings can pile up before a cycle ends. This module adds the steps that their size calls for.
--
-- LuaJIT also maps fresh pages for each object of 128 KiB or more, unless its heap has room, and
-- faulting them in costs more than the rest of the message. So at the first such body, the heap is
-- given 16 MiB of room: it is grown with small blocks, and all but a few are freed again. Those
-- few, the pins, keep LuaJIT from unmapping the gaps between them, which any object may use.

local has_buffer, buffer = pcall(require, "string.buffer")

local large_strings = {}

local KIB, MIB = 1024, 1024 * 1024
local MAPPED_BYTES = 128 * KIB -- LuaJIT's threshold, and the step in which its heap grows.
local BLOCK_BYTES = MAPPED_BYTES / 2 -- With its header, each block takes a step of its own.
-- Even in a small heap, a cycle takes as long as copying megabytes, so it waits for this garbage.
local MIN_GARBAGE_KIB = 8 * KIB
local MAX_STEP_KIB = KIB -- In a large heap, a longer step would block the event loop.
local GAP_COUNT, GAP_BYTES = 4, 4 * MIB -- They hold twice that garbage.

local live_kib = 0 -- The smallest size of the heap since the last cycle that this module has ended.
local pins

local function pace_collector(len)
  local heap_kib = collectgarbage "count"
  live_kib = math.min(live_kib, heap_kib)
  if heap_kib < live_kib + math.max(live_kib, MIN_GARBAGE_KIB) then return end
  ---@diagnostic disable-next-line: param-type-mismatch (the checker lacks this option of LuaJIT)
  if not collectgarbage "isrunning" then return end
  if collectgarbage("step", math.min(len / KIB, MAX_STEP_KIB)) then
    live_kib = collectgarbage "count"
  end
end

-- Returns the pins. The pages between them stay untouched.
local function make_room()
  local blocks, kept, stride = {}, {}, GAP_BYTES / MAPPED_BYTES + 2
  for index = 0, GAP_COUNT * stride do blocks[index] = buffer.new(BLOCK_BYTES) end
  for index = 0, GAP_COUNT * stride do
    if index % stride == 0 then table.insert(kept, blocks[index]) else blocks[index]:free() end
  end
  return kept
end

--- Call this before making a string or a table of a large body.
---@param len integer the body's size in bytes
function large_strings.prepare(len)
  pace_collector(len)
  if has_buffer and len >= MAPPED_BYTES then pins = pins or make_room() end
end

return large_strings
