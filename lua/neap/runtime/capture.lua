-- Packet capture to a pcapng file. Implements neap.capture and sim:capture on top of
-- csrc/debug/capture.h.
--
-- A simulation captures each packet once, when it is sent, even if the network then drops it. On
-- a real network, both sent and received packets are captured.

local Options = require "neap.base.options"
local core = require "neap.core"
local errors = require "neap.base.errors"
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

--- Starts or stops capturing packets. See neap.capture for the parameters and results.
return function(world, path, options)
  if path == false then
    local frames, bytes, dropped, problem = core.capture_stop(world.handle)
    if problem then return nil, "system", "the capture file is incomplete: " .. problem end
    return frames and { frames = frames, bytes = bytes, dropped = dropped } or nil
  end
  if type(path) ~= "string" or path == "" then
    errors.raise("capture: expected a file name, or false to stop capturing, got %s",
      path == "" and "an empty string" or type(path))
  end
  local bytes, wall_clock = max_bytes(options or {}), world.wall_clock
  local seconds = wall_clock and math.floor(wall_clock()) or 0
  local ok, problem = core.capture(world.handle, path, bytes, seconds,
    not world.is_sim)
  if not ok then return nil, "system", ("%s: %s"):format(path, problem) end
  return true
end
