-- Keeps the strings of large bodies from costing more memory and time than their bytes need.
--
-- LuaJIT's collector does one small step per allocation, whatever its size, so hundreds of large
-- strings can pile up before a cycle ends. This module adds the steps that their size calls for.
--
-- LuaJIT also maps fresh pages for each object of 128 KiB or more, unless its heap has room, and
-- faulting them in costs several times as much as the copy. So while such bodies arrive, the heap
-- is given room: it is grown with small blocks, and all but a few are freed again. The remaining
-- ones, the pins, keep LuaJIT from unmapping the gaps between them, which any object may use.

local ffi = require "ffi"

local has_buffer, buffer = pcall(require, "string.buffer")

local large_strings = {}

local KIB, MIB = 1024, 1024 * 1024
local MAPPED_BYTES = 128 * KIB -- LuaJIT's threshold.
local BLOCK_BYTES = MAPPED_BYTES / 2
-- Even in a small heap, a cycle takes as long as copying megabytes, so it waits for this garbage.
local MIN_GARBAGE_BYTES = 8 * MIB
-- The gaps hold twice that, or a few bodies of up to the default maximum size.
local GAP_COUNT, MIN_GAP_BYTES, MAX_GAP_BYTES = 4, 4 * MIB, 16 * MIB
local IDLE_SECONDS = 2 -- A guess.

local limit_kib = MIN_GARBAGE_BYTES / KIB -- The heap size from which the collector gets steps.
local pins, gap_bytes, used_at = nil, 0, 0

local function pace_collector(len)
  ---@diagnostic disable-next-line: param-type-mismatch (LuaJIT 2.1 has "isrunning".)
  if collectgarbage "count" < limit_kib or not collectgarbage "isrunning" then return end
  if not collectgarbage("step", len / KIB) then return end
  local live_kib = collectgarbage "count"
  limit_kib = live_kib + math.max(live_kib, MIN_GARBAGE_BYTES / KIB)
end

-- Runs after each cycle while there are pins.
local function release_if_idle()
  if math.abs(os.time() - used_at) > IDLE_SECONDS then
    pins, gap_bytes = nil, 0
  else
    ffi.gc(ffi.new "char[1]", release_if_idle)
  end
end

-- Makes room for the garbage of a cycle, in gaps that exceed `len`. The pages stay untouched.
local function make_room(len)
  if not pins then ffi.gc(ffi.new "char[1]", release_if_idle) end
  local gap = MIN_GAP_BYTES
  while gap < len do gap = 2 * gap end
  local blocks, kept, stride = {}, {}, gap / BLOCK_BYTES + 2
  for index = 0, GAP_COUNT * stride do blocks[index] = buffer.new(BLOCK_BYTES) end
  for index = 0, GAP_COUNT * stride do
    if index % stride == 0 then table.insert(kept, blocks[index]) else blocks[index]:free() end
  end
  pins, gap_bytes = kept, gap
end

--- Call this before making a string or a table of a large body.
---@param len integer the body's size in bytes
function large_strings.prepare(len)
  pace_collector(len)
  if not has_buffer or len < MAPPED_BYTES or len > MAX_GAP_BYTES then return end
  used_at = os.time()
  if len > gap_bytes then make_room(len) end
end

return large_strings
