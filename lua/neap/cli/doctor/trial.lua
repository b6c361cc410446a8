-- Opens some of a stack's layers on the real network, cut off from any group.
--
-- A trial has a group name of its own, so its transport drops the packets of real groups.

local Channel = require "neap.channel"
local World = require "neap.runtime.world"
local keys = require "neap.base.keys"
local neap = require "neap"
local stack = require "neap.stack"

local trial = {}

--- The name of the group of all trials.
trial.GROUP = "neap-doctor"

local POLL_INTERVAL = 10e6

--- A layer that drops what the layers above it send. It also stands in for the layers that fd_sock
--- requires above and below it, but does not use until there is a view.
trial.mute = neap.layer "mute" {
  doc = "Drops all outgoing messages.",
  provides = "discovery view verification",
  down = function() end,
}

--- Returns a copy of a layer of a stack description, with some parameters changed.
---@param layer table
---@param changes table<string, any>
---@return table layer
function trial.with(layer, changes)
  local copy = keys.copy(layer)
  copy.settings = {}
  for _, setting in ipairs(layer.settings) do
    if changes[setting.name] == nil then table.insert(copy.settings, setting) end
  end
  for _, name in ipairs(keys.sorted(changes)) do
    table.insert(copy.settings, { name = name, value = changes[name], at = layer.at })
  end
  return copy
end

--- Returns a copy of a transport that neither takes a member's port nor claims its address.
---@param transport table
---@return table transport
function trial.on_free_port(transport)
  return trial.with(transport, { bind_port = 0, external_addr = "", external_port = 0 })
end

--- Opens layers. The caller closes the channel.
---@param layers table[] from top to bottom
---@return neap.Channel? channel
---@return string[]|string warnings a list that grows while the channel is open, or an error text
function trial.open(layers)
  local description = stack.describe(function(s) return s.stack "doctor" { "", unpack(layers) } end)
  local warnings = {}
  local channel, _, problem = Channel.open(World.current(), trial.GROUP, {
    stack = description,
    on = {
      message = function() end,
      warning = function(warning) table.insert(warnings, warning.text) end,
    },
  }, true)
  return channel, channel and warnings or problem
end

--- Yields until `condition` returns a true value or `timeout` nanoseconds have passed.
---@param timeout number
---@param condition function
---@return any result the last result of `condition`
function trial.await(timeout, condition)
  for _ = 1, timeout / POLL_INTERVAL do
    if condition() then break end
    neap.sleep(neap.duration(POLL_INTERVAL))
  end
  return condition()
end

return trial
