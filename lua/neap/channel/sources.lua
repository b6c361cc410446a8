-- The sources of a member's settings: the stack files that it has loaded, their inputs, and its
-- join options. With a report of these, any process can tell what a restart would give the member.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local config = require "neap.stack.config"
local fs = require "neap.base.fs"
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local stacks = require "neap.stack"

local sources = {}

local MAX_LOADED = 16 -- Files that a member remembers for stack:save. The value is a guess.

--- Returns the stacks that a member has joined with, applied or saved over, without the join option
--- `with`. The first is the one of the join, as it was last loaded.
---@param channel neap.Channel
---@return neap.StackDescription[] descriptions
function sources.loaded(channel)
  local private = channel[PRIVATE]
  if not private.loaded then
    local joined = private.description.is_override and private.description.base
      or private.description
    private.loaded, private.inputs = { joined.unchecked or joined }, keys.copy(joined.inputs)
  end
  return private.loaded
end

--- Adds a description to sources.loaded, in place of an older version of the same file.
---@param channel neap.Channel
---@param description neap.StackDescription
function sources.remember(channel, description)
  local loaded = sources.loaded(channel)
  for key, input in keys.each(description.inputs) do -- any order: copies
    channel[PRIVATE].inputs[key] = input
  end
  if not description.path then return end
  for index, old in ipairs(loaded) do
    if old.path and fs.real_path(old.path) == fs.real_path(description.path) then
      description.path, description.source = old.path, old.source -- These may name a link.
      loaded[index] = description
      return
    end
  end
  table.insert(loaded, description)
  if #loaded > MAX_LOADED then table.remove(loaded, 2) end
end

--- Describes a member for a comparison with a stack file.
---@param channel neap.Channel
---@return table member `layers` (a configuration), `with` (the join option), `incarnation` and
---  `inputs`
function sources.report(channel)
  sources.loaded(channel)
  local private, with = channel[PRIVATE], {}
  for _, layer in ipairs(config.of_description(private.description)) do
    for name, value in keys.each(layer.values) do -- any order: copies
      if value.origin == "join option" then
        with[layer.name] = with[layer.name] or {}
        with[layer.name][name] = value
      end
    end
  end
  return { layers = config.of_channel(channel), with = with, inputs = keys.copy(private.inputs),
    incarnation = tonumber(private.pointer.origins.incarnation) }
end

local function is_parameter_value(layers, text)
  for _, layer in ipairs(layers) do
    for _, value in keys.each(layer.values) do -- any order: any one decides
      if (value.initial or value).text:find(text, 1, true) then return true end
    end
  end
  return false
end

--- Like sources.report, for another member. A secret input is withheld, unless a parameter shows it
--- anyway. Of a variable that no stack has read here, the report only reveals that it is unset.
---@param channel neap.Channel
---@param variables any the names of the inputs of the other member's file; untrusted
---@return table member
function sources.answer(channel, variables)
  local report = sources.report(channel)
  for _, name in ipairs(type(variables) == "table" and variables or {}) do
    if report.inputs[name] == nil and type(name) == "string" and not name:find "%(" then
      local value = os.getenv(name) -- Simulated members all have this process's variables.
      if not value or channel[PRIVATE].world.is_sim then report.inputs[name] = value or false end
    end
  end
  for name, input in keys.each(report.inputs) do -- any order: independent
    local is_secret = input and host.is_secret(name) and name ~= "NEAP_KEY_FILE"
    if is_secret and not is_parameter_value(report.layers, input) then report.inputs[name] = nil end
  end
  return report
end

local function is_map_of(is_valid, map)
  if type(map) ~= "table" then return false end
  for _, value in keys.each(map) do -- any order: all must pass
    if not is_valid(value) then return false end
  end
  return true
end

local function is_assignment(value)
  return type(value) == "table" and type(value.text) == "string" and type(value.origin) == "string"
    and type(value.source or "") == "string" and (not value.initial or is_assignment(value.initial))
end

local function is_values(values) return is_map_of(is_assignment, values) end

local function is_layer(layer)
  return type(layer) == "table" and type(layer.name) == "string" and not layer.name:find "[^%w_]"
    and type(layer.class) == "string" and is_values(layer.values)
end

local function is_input(input) return input == false or type(input) == "string" end

--- Tests whether another member's reply has the form of a result of sources.report.
function sources.is_report(reply)
  return type(reply) == "table" and is_map_of(is_layer, reply.layers) and #reply.layers > 0
    and #reply.layers <= C.NEAP_LAYERS_MAX and #reply.layers == #keys.sorted(reply.layers)
    and is_map_of(is_values, reply.with) and is_map_of(is_input, reply.inputs)
    and type(reply.incarnation) == "number"
end

--- Evaluates and validates a stack as a member would if it restarted. Raises an error if the stack
--- is invalid there.
---@param member table from sources.report
---@param source string|function|neap.StackDescription
---@param is_remote? boolean the member is another one, so its inputs are untrusted
---@return table[] configuration
---@return neap.StackDescription description without the member's join options
function sources.evaluate(member, source, is_remote)
  local description = host.substitute(function(key) return member.inputs[key] end,
    is_remote or false, stacks.describe, source)
  local layers, with = config.of_description(description), {}
  for _, layer in ipairs(layers) do
    layer.in_file = { values = keys.copy(layer.values) }
    for name, value in keys.each(member.with[layer.name] or {}) do -- any order: copies
      with[layer.name] = with[layer.name] or {}
      with[layer.name][name], layer.values[name] = value.text, value
    end
  end
  for _, described in ipairs(stacks.prepare(description, with).description.layers) do
    local layer = config.find(layers, described.name)
    if layer then layer.described = described end
  end
  return layers, description
end

return sources
