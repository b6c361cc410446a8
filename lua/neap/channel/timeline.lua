-- Adds the records that originate in Lua to a member's timeline; see csrc/core/timeline.h.

local C = require "neap.base.cdef"
local Logger = require "neap.runtime.logger"
local PRIVATE = require "neap.runtime.private"
local ffi = require "ffi"
local keys = require "neap.base.keys"

local timeline = {}

local MAX_ERROR_BYTES = 200

--- Adds a record to a member's timeline, but not to the log.
---@param channel neap.Channel
---@param level string
---@param event string
---@param text string
---@param fields? table<string, string?>
function timeline.add(channel, level, event, text, fields)
  local private = channel[PRIVATE]
  if not private.pointer then return end
  local record = ffi.new("struct neap_record", Logger.CONSTANTS.level[level], event, text)
  ---@cast record table
  for index, name in ipairs(keys.sorted(fields or {})) do
    record.fields[index - 1] = { name, fields and fields[name] }
  end
  C.neap_timeline_add(private.pointer.owner.timeline, record, private.world:now())
end

--- Adds the first line of an error of the user's code. Its message may quote anything, so the field
--- `place` comes only from the traceback. The field `topic` is a hash of the whole message.
---@param channel neap.Channel
---@param event string
---@param text string with its traceback
---@param layer? string the layer that has raised it
function timeline.add_error(channel, event, text, layer)
  local message, frames = text:match "^(.*)\nstack traceback:(\n.*)"
  message, frames = message or text, frames or ""
  timeline.add(channel, "error", event, text:sub(1, MAX_ERROR_BYTES):match "^[^\n]*",
    { place = frames:match "\n\t([^\n]-:%d+): ", layer = layer,
      topic = bit.tohex(C.neap_bind_fnv64(message, #message), 8) })
end

--- Like timeline.add, and also logs the record.
---@param channel neap.Channel
---@param level string
---@param event string
---@param text string
---@param fields? table<string, string?>
function timeline.log(channel, level, event, text, fields)
  timeline.add(channel, level, event, text, fields)
  channel[PRIVATE].world.logger:write(level, event, text, channel, fields)
end

return timeline
