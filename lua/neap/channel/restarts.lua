-- Predicts whether restarting one member at a time with a stack file makes the group run it.
--
-- The restarted member must share the group with the others, and the group's settings and layers
-- must not override its file. Whether it finds the others and its data at new addresses and paths,
-- and whether code that is not loaded has the same headers, cannot be known.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local applied_files = require "neap.channel.applied_files"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local ffi = require "ffi"
local format = require "neap.base.format"
local guarantees = require "neap.runtime.guarantees"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"
local sharing = require "neap.stack.sharing"

local restarts = {}

--- Appends a text to a list unless that has it.
---@param list string[]
---@param text string
---@param ... any for string.format
local function add(list, text, ...)
  text = format.printable(text:format(...), 400)
  if not keys.set(list)[text] then table.insert(list, text) end
end

--- Returns the epoch in which the group has added a layer, or 0.
---@param channel neap.Channel
---@param name string
---@return number
local function added_in(channel, name)
  return tonumber(C.neap_layout_added_in(channel[PRIVATE].pointer.layouts.applied, name)) or 0
end

--- Returns the text of the value that the group would give a parameter of a restarted member, by
--- the rules of csrc/layers/settings/table.c, or nil if it would give none.
---@param channel neap.Channel
---@param settings table<string, table> from reconfig.group_settings
---@param file string as for applied_files.is_skipped
---@param member table
---@param layer table of its wanted configuration
---@param parameter table from config.parameters
---@return string|nil
local function find_group_value(channel, settings, file, member, layer, parameter)
  local key = layer.name .. "." .. parameter.name
  for _, name in ipairs { key .. "@" .. member.name, key } do
    local setting = settings[name]
    local outlasts_restart = setting and not setting.incarnation
    if outlasts_restart and not applied_files.is_skipped(settings, member, file, name) then
      local keeps_own = setting.origin == "initial"
        or origin.is_own(config.value(layer, parameter).origin)
        and not origin.is_change(setting.origin)
      return not keeps_own and setting.value or nil
    end
  end
  local epoch, running = added_in(channel, layer.name), config.find(member.layers, layer.name)
  if epoch == 0 or not running then return nil end
  if parameter.live ~= "no" and applied_files.is_skipped(settings, member, file, key, epoch) then
    return nil
  end
  local value = config.value(running, parameter)
  return (value.initial or value).text
end

--- Adds what the parameters of one member's file contribute to the two results of restarts.check.
---@param channel neap.Channel
---@param file table from sources.evaluate
---@param member table
---@param obstacles string[]
---@param unknowns string[]
local function check_parameters(channel, file, member, obstacles, unknowns)
  local settings = reconfig.group_settings(channel)
  for _, layer in ipairs(member.wanted) do
    local class, running = layer.described.class, config.find(member.layers, layer.name)
    local is_discovery = guarantees.of(class, "provides").discovery
    for _, parameter in ipairs(config.parameters(class.class)) do
      local key, wanted = layer.name .. "." .. parameter.name, config.value(layer, parameter)
      local text = not parameter.is_key
        and find_group_value(channel, settings, file.digest, member, layer, parameter)
      if text and text ~= wanted.text then
        add(obstacles, "the group's %s = %s would override the file%s", key, text,
          parameter.live == "no" and ", so replace that layer at all members" or "")
      end
      local is_hosts_own = file.is_dependent and (wanted.code or origin.is_own(wanted.origin))
      local is_place = parameter.is_host or is_discovery and parameter.live == "no"
      if is_place and running and not is_hosts_own
        and not config.is_equal(config.value(running, parameter), wanted) then
        add(unknowns, "the new %s", key)
      end
    end
    if layer.variant and classes.identify(layer.variant.file).build ~= layer.variant.build then
      add(unknowns, "the headers of the new %s", layer.name)
    end
  end
end

--- Examines a rollout of a file by restarts.
---@param channel neap.Channel
---@param file table from sources.evaluate
---@param members table[] their reports, each with its `name` and its `wanted` configuration
---@return string[] obstacles why it would fail
---@return string[] unknowns what else it depends on
function restarts.check(channel, file, members)
  local private, unknowns = channel[PRIVATE], {}
  local running = { description = private.description,
    spec = ffi.new("struct neap_stack_spec", private.pointer.spec) }
  local obstacles = sharing.obstacles(running, "the group", file.prepared, "the file")
  for _, name in ipairs(channel.stack:layers()) do
    if added_in(channel, name) > 0 and not config.find(file.layers, name) then
      add(obstacles, "the group would add the layer %s again", name)
    end
  end
  for _, layer in ipairs(file.layers) do
    if not introspect.layer(channel, layer.name)
      and C.neap_layout_ends_layer(private.pointer.layouts.applied, layer.name) then
      add(obstacles, "the group would remove the layer %s again", layer.name)
    end
  end
  for _, member in ipairs(members) do
    check_parameters(channel, file, member, obstacles, unknowns)
    for _, changed in ipairs(member.outdated) do
      if changed.is_foreign then add(obstacles, "%s's key file lacks its keys", member.name) end
      if changed.is_code then add(unknowns, "the headers of the new %s", changed.layer) end
    end
  end
  return obstacles, unknowns
end

return restarts
