-- Inserts, removes or replaces a layer at all members (`all = true`).
--
-- C validates the edit and sends it to the coordinator; csrc/layers/settings/layers.c describes the
-- protocol. The request then ends like a group-wide change of parameters.

local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local quantity = require "neap.base.quantity"
local reconfig = require "neap.channel.reconfig"

local group_edit = {}

--- Requests an edit and yields until all members have applied it, as stack:set does with
--- `all = true`.
---@param channel neap.Channel
---@param edit LayerEdit
---@param options table `timeout`, `wait`, `undo`, and `undoes`, the number of the journal entry
---  that the edit reverts
---@return any ... the results of stack:set
function group_edit.request(channel, edit, options)
  local private = channel[PRIVATE]
  local timeout = options.timeout and quantity.ns(options.timeout) or 0
  return reconfig.track_request(channel, options,
    core.edit_group(private.world.handle, private.id, edit.native, options.undo, timeout, edit))
end

return group_edit
