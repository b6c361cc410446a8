-- Packet capture to a pcapng file. Implements neap.capture and sim:capture on top of
-- csrc/debug/capture.h.
--
-- A simulation captures each packet once, when it is sent, even if the network then drops it. On
-- a real network, both sent and received packets are captured.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local quantity = require "neap.base.quantity"

local DEFAULT_BYTES = 64 * 1024 * 1024
local BYTES_MIN, BYTES_MAX = 1024, 2 ^ 40

--- What a capture has written.
---@class neap.CaptureResult
---@field frames integer
---@field bytes integer
---@field dropped integer packets omitted because of a size limit or a write error

--- Options of a packet capture.
---@class neap.CaptureOptions: NeapStrict
---@field bytes? neap.SizeLike Maximum file size (default 64 MiB). Later packets count as
---  `dropped`.

local function max_bytes(options)
  Options.check("capture", options, { bytes = "any" })
  local bytes = options.bytes == nil and DEFAULT_BYTES or quantity.bytes(options.bytes)
  if bytes < BYTES_MIN or bytes > BYTES_MAX then
    errors.raise("capture: option 'bytes' must be between 1 KB and 1 TB, got %s",
      tostring(options.bytes))
  end
  return bytes
end

local function stop(world)
  local counts = ffi.new "struct neap_capture_counts"
  if not world.pointer or not C.neap_capture_stop(world:c(), counts) then return nil end
  if counts.error ~= 0 then
    return nil, "system", "the capture file is incomplete: " .. errors.strerror(counts.error)
  end
  return { frames = tonumber(counts.frames), bytes = tonumber(counts.bytes),
    dropped = tonumber(counts.dropped) }
end

--- Starts or stops capturing packets. See neap.capture for the parameters and results.
return function(world, path, options)
  if path == false then return stop(world) end
  if type(path) ~= "string" or path == "" then
    errors.raise("capture: expected a file name, or false to stop capturing, got %s",
      path == "" and "an empty string" or type(path))
  end
  local bytes, wall_clock = max_bytes(options or {}), world.wall_clock
  local seconds = wall_clock and math.floor(wall_clock()) or 0
  local capture = ffi.new("struct neap_capture_options", path, bytes, seconds, not world.is_sim)
  local errno = C.neap_capture_start(world:c(), capture)
  if errno ~= 0 then return nil, "system", ("%s: %s"):format(path, errors.strerror(errno)) end
  return true
end
