-- Compares running stacks with a stack file, and makes them match it: stack:diff and stack:apply.
--
-- The file is code, so it runs only here. Other members report their configurations as data, over
-- the inspection service. Whatever differs at any of them becomes one step (reconfig.lua), which
-- every member validates like any other change. The coordinator rejects it if another group-wide
-- change came first, because the result would match neither; the comparison is then repeated.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local config = require "neap.stack.config"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_edit = require "neap.channel.layer_edit"
local loader = require "neap.stack.loader"
local reconfig = require "neap.channel.reconfig"
local rpc = require "neap.channel.rpc"
local stacks = require "neap.stack"

local apply = {}

local DEFAULT_TIMEOUT = "5s" -- For the members' configurations; that of a phase of the change.
local MAX_ATTEMPTS = 5 -- Of an apply that other changes overtake. The value is a guess.
local RESTART = "needs a restart"

-- ---- Configurations -----------------------------------------------------------------------------

--- Returns the description that a channel joined with, without the join option `with`.
---@param channel neap.Channel
---@return neap.StackDescription
function apply.original(channel)
  local description = introspect.description(channel)
  return description.is_override and description.base or description
end

--- Returns the configuration (stack/config.lua) of a running stack. Each layer also has `is_local`,
--- true if it was inserted at this member alone, and the `values` of the original stack: `initial`
--- without the join option `with`, and `joined` with it. `from_program` is true if the original
--- stack is not a file.
---@param channel neap.Channel
---@return table[] configuration
function apply.running(channel)
  local original, is_local, layers = apply.original(channel), {}, {}
  local initial = config.of_description(original)
  local joined = config.of_description(introspect.description(channel))
  for _, entry in ipairs(reconfig.journal(channel)) do
    for _, line in ipairs(entry) do
      if line.op and line.op ~= "remove" then is_local[line.inverse.target] = not entry.all end
    end
  end
  for index, name in ipairs(channel.stack:layers()) do
    local layer = config.of_layer(attribute.layer(channel, name))
    layer.initial = (config.find(initial, name) or {}).values or {}
    layer.joined = (config.find(joined, name) or {}).values or {}
    layer.is_local, layer.from_program = is_local[name], type(original.source) ~= "string"
    layers[index] = layer
  end
  return layers
end

local function is_text_map(values)
  if type(values) ~= "table" then return false end
  for _, text in keys.each(values) do -- any order
    if type(text) ~= "string" then return false end
  end
  return true
end

-- Tests whether another member's reply has the form of a result of apply.running.
local function is_configuration(layers)
  if type(layers) ~= "table" or #layers == 0 or #layers > C.NEAP_LAYERS_MAX then return false end
  for index = 1, #layers do
    local layer = layers[index]
    if type(layer) ~= "table" or type(layer.name) ~= "string" or layer.name:find "[^%w_]"
      or not is_text_map(layer.values) or not is_text_map(layer.initial)
      or not is_text_map(layer.joined) then
      return false
    end
  end
  return true
end

-- Returns the configurations of the members that `options` selects, each with its member's `name`.
-- Yields unless that is only this member. On failure, returns nil, a code and a detail.
local function survey(channel, options)
  local names, code, detail = reconfig.targets(channel, options)
  if not names then return nil, code, detail end
  local world, replies = channel[PRIVATE].world, {}
  if options.all then
    world:wait((world:spawn_each(names, function(name)
      if name == channel.name then return end
      replies[name] = { pcall(channel.call, channel, name, rpc.INSPECT_SERVICE, "config",
        { timeout = options.timeout or DEFAULT_TIMEOUT }) }
    end)))
  end
  local remaining
  remaining, code, detail = reconfig.targets(channel, options)
  if not remaining then return nil, code, detail end
  local members, missing = {}, {}
  for _, name in ipairs(remaining) do
    local _, layers, failure, reason = unpack(replies[name] or {}, 1, 4)
    if name == channel.name then layers = apply.running(channel) end
    if is_configuration(layers) then
      layers.name = name
      table.insert(members, layers)
    elseif failure == "timeout" then
      table.insert(missing, name)
    elseif replies[name] then -- Otherwise it has just joined, and gets the change like any joiner.
      return nil, "refused", ("%s: cannot read its configuration: %s"):format(name,
        format.printable(tostring(reason or failure or layers), 200))
    end
  end
  if missing[1] then return nil, "timeout", reconfig.timeout_detail(missing, false) end
  return members
end

-- Loads and validates a stack file. Its configuration gets `own`, the values from the environment.
local function load(source)
  -- In this order, a layer that the file itself defines ends up with its latest definition.
  local own = config.host_values(source)
  local file = config.of_description(stacks.prepare(source).description)
  file.own = own
  return file
end

-- ---- Comparing ----------------------------------------------------------------------------------

--- The result of stack:diff. `tostring` formats it, one change per line. Its array part has the
--- changes in the form of a neap.JournalEntry's, each also with `members`, the names of the members
--- that it concerns, and `restart`, true if it cannot be made while they run.
---@class neap.StackDiff
---@field refusal? string Why stack:apply would refuse it. The members' votes can find more reasons.
local Diff = {}

function Diff.__tostring(diff)
  local lines = {}
  for index, line in ipairs(diff) do
    lines[index] = ("%s%s (%s)"):format(diff.is_group_wide and table.concat(line.members, ", ")
      .. ": " or "", line.text, line.effect)
  end
  return lines[1] and table.concat(lines, "\n") or "no changes"
end

-- Returns true if a member keeps its value of a parameter, although the file gives `wanted`. The
-- second result is true if it does so only while no other member needs that value.
local function keeps_own(layer, parameter, wanted, is_from_env, options)
  local name, default = parameter.name, parameter.default
  local is_edited = wanted ~= (layer.initial[name] or default)
  if is_from_env then return options.all or not is_edited end
  local is_unmanaged = parameter.is_key or parameter.is_host and layer.from_program
  if is_unmanaged and wanted == default then return true end
  local joined = layer.joined[name] or default
  return not is_edited and (layer.values[name] or default) == joined, true
end

local function quote(text) return text == "" and '""' or format.printable(text, 200) end

-- Calls `add` with a line for each parameter in which `layer` differs from `new`, that of the file,
-- and with true if the member itself does not need that change.
local function compare_layer(channel, layer, new, own, options, add)
  for _, parameter in ipairs(config.parameters(new.described.class.class)) do
    local name, key = parameter.name, layer.name .. "." .. parameter.name
    local from, to = layer.values[name] or parameter.default, new.values[name] or parameter.default
    local keeps, is_optional = keeps_own(layer, parameter, to, own[key], options)
    if from ~= to and (not keeps or is_optional) then
      local restart = parameter.live == "no"
      add({ layer = layer.name, name = name, to_text = to, restart = restart,
        from = attribute.from_text(channel, layer.name, name, from),
        to = attribute.from_text(channel, layer.name, name, to),
        text = ("%s %s -> %s"):format(key, quote(from), quote(to)),
        effect = restart and RESTART or attribute.effect(name, parameter.live) }, keeps)
    end
  end
end

local function edit_line(edit)
  local layer = edit.layer and config.format_layer(edit.layer)
  return { op = edit.op, layer = edit.op == "insert" and edit.layer.name or edit.target,
    text = edit.op == "remove" and "remove " .. edit.target
      or edit.op == "insert" and ("insert %s above %s"):format(layer, edit.target)
      or ("replace %s by %s"):format(edit.target, layer) }
end

-- Returns why the edits of `step` cannot be made, if so. Also returns when they take effect.
local function check_edits(channel, step, file, options)
  local has_flush = false
  for _, layer in ipairs(file) do has_flush = has_flush or layer.class == "flush" end
  local here = reconfig.check_step(channel, step)
  if not here and not options.all then return nil, "applies immediately" end
  local everywhere = reconfig.check_step(channel, step, true)
  if here and everywhere then return everywhere, RESTART end
  if not options.all then return here, "needs all = true" end
  if options.members or not has_flush then
    return options.members and "layers cannot be changed at named members"
      or "a group-wide change of layers requires the flush layer; apply the file at each member",
      here and "needs all = true" or "must be applied at each member"
  end
  for _, edit in ipairs(step.edits) do
    for _, setting in ipairs(edit.layer and edit.layer.settings or {}) do
      local key = edit.layer.name .. "." .. setting.name
      if file.own[key] then
        return key .. " comes from the environment, so the new layer cannot be sent to others",
          "must be applied at each member"
      end
    end
  end
  return everywhere, "applies at the next flush"
end

-- Returns the file's values that the group settings need even if every member has them, by layer
-- and name. Otherwise a joiner would lack them, or the next change would bring back older ones.
local function outdated_settings(channel, file, kept)
  if not introspect.layer(channel, "settings") then return {} end
  local values, settings = {}, introspect.inspect(channel, "settings", "group").settings
  for _, layer in ipairs(file) do
    local parameters = kept[layer] and config.parameters(layer.described.class.class) or {}
    for _, parameter in ipairs(parameters) do
      local name, key = parameter.name, layer.name .. "." .. parameter.name
      local text = layer.values[name] or parameter.default
      local is_needed = text ~= (kept[layer].initial[name] or parameter.default)
      for _, setting in ipairs(settings) do -- Those for named members follow the one for all.
        if setting.name == key then is_needed = false end
        if setting.name:match "^[^@]*" == key and setting.value ~= text then is_needed = true end
      end
      if is_needed and parameter.live ~= "no" and not (file.own[key] or parameter.is_key
        or parameter.is_host) then
        values[layer.name] = values[layer.name] or {}
        values[layer.name][name] = text
      end
    end
  end
  return values
end

-- Returns the diff of `members` with `file`, and the step that makes them match it.
local function compare(channel, members, file, options)
  local diff, by_text = setmetatable({ is_group_wide = options.all }, Diff), {}
  local edits, values, optional = {}, {}, {}
  local function list(line, name)
    if not by_text[line.text] then
      by_text[line.text], diff[#diff + 1], line.members = line, line, {}
    end
    table.insert(by_text[line.text].members, name)
  end
  for _, member in ipairs(members) do
    local function add(line, is_optional)
      if not is_optional then return list(line, member.name) end
      table.insert(optional, { line = line, name = member.name })
    end
    local layers = {} -- The group leaves a layer alone that one member has inserted for itself.
    for _, layer in ipairs(member) do
      local is_ignored = options.all and layer.is_local and not config.find(file, layer.name)
      if not is_ignored then table.insert(layers, layer) end
    end
    local own_edits, kept = config.edits(layers, file)
    for _, edit in ipairs(own_edits) do add(edit_line(edit)) end
    if member.name == channel.name then
      edits = own_edits
      if options.all and not options.members then
        values = outdated_settings(channel, file, kept)
      end
    end
    for _, layer in ipairs(layers) do
      if kept[layer] then compare_layer(channel, layer, kept[layer], file.own, options, add) end
    end
  end

  local problems, has_edits = {}, false
  for _, line in ipairs(diff) do
    local function refuse(text, ...)
      table.insert(problems, ("%s: " .. text):format(table.concat(line.members, ", "), ...))
    end
    has_edits = has_edits or line.op ~= nil
    if line.op and #line.members < #members then
      refuse("%s is not needed at the other members; apply the file at each member", line.text)
    elseif line.restart then
      refuse("%s %s", line.text, RESTART)
    elseif not line.op and not introspect.layer(channel, line.layer) then
      refuse("%s: %s has no such layer", line.text, channel.name)
    elseif not line.op then
      values[line.layer] = values[line.layer] or {}
      values[line.layer][line.name] = line.to_text
    end
  end
  for _, item in ipairs(optional) do
    if (values[item.line.layer] or {})[item.line.name] then list(item.line, item.name) end
  end
  local step = reconfig.step(channel, values, options.members)
  step.edits = {}
  for index, edit in ipairs(edits) do
    step.edits[index] = layer_edit.new(edit.op, edit.target, false,
      edit.layer and edit.layer.described)
  end
  local problem, effect = nil, "must be applied at each member"
  if edits[1] then
    problem, effect = check_edits(channel, step, file, options)
  elseif has_edits and options.members then
    problem = "layers cannot be changed at named members"
  end
  for _, line in ipairs(diff) do
    if line.op then line.effect, line.restart = effect, effect == RESTART end
  end
  problems[#problems + 1] = problem and ("%s: %s"):format(channel.name, problem)
  diff.refusal = problems[1] and table.concat(problems, "\n")
  return diff, step
end

-- ---- Diff and apply -----------------------------------------------------------------------------

local function check_options(channel, operation, options)
  options = reconfig.check_options(operation, options)
  if options.all and options.wait ~= false then
    channel[PRIVATE].world:check_can_wait(operation .. " at other members")
  end
  return options
end

--- Implements stack:diff, which documents the parameters and results.
function apply.diff(channel, source, options)
  options = check_options(channel, "diff", options)
  if options.wait == false then errors.raise "diff: option 'wait' is not supported" end
  local file = load(source)
  local members, code, detail = survey(channel, options)
  if not members then return nil, code, detail end
  return (compare(channel, members, file, options))
end

-- Tells stack:save which values came from the environment. An undo can bring back earlier ones.
local function remember_host_values(channel, file)
  local private = channel[PRIVATE]
  private.host_values = private.host_values or {}
  for _, layer in ipairs(file) do
    for name, text in keys.each(layer.values) do -- any order
      local key = layer.name .. "." .. name
      if file.own[key] then private.host_values[key .. "=" .. text] = file.own[key] end
    end
  end
end

local function settings_epoch(channel)
  local has_settings = introspect.has_stack(channel) and introspect.layer(channel, "settings")
  return has_settings and tonumber(channel.stack.settings.epoch) or 0
end

local function apply_file(channel, file, options, attempt)
  local epoch = settings_epoch(channel)
  options.below_epoch = options.all and epoch + 1 or nil
  local members, code, detail = survey(channel, options)
  if not members then return nil, code, detail end
  local diff, step = compare(channel, members, file, options)
  if diff.refusal then return nil, "refused", diff.refusal end
  local ok, result = true, nil
  if step[1] or step.edits[1] then
    ok, result, detail = reconfig.apply_step(channel, step, options)
  end
  if result == "reset" and settings_epoch(channel) > epoch and attempt < MAX_ATTEMPTS then
    return apply_file(channel, file, options, attempt + 1)
  end
  -- After a timeout, the step may have been applied too.
  remember_host_values(channel, file)
  if not ok then return nil, result, detail end
  return true, result
end

--- Implements stack:apply, which documents the parameters and results.
function apply.apply(channel, source, options)
  options = check_options(channel, "apply", options)
  local file = load(source)
  if options.wait ~= false then return apply_file(channel, file, options, 1) end
  options.wait = nil
  return reconfig.start(channel, function() return apply_file(channel, file, options, 1) end)
end

--- Applies the file that a channel joined with again, at this member. Raises no error.
---@param channel neap.Channel
---@return string level of the log record that reports the outcome
---@return string text
function apply.reload(channel)
  local source = apply.original(channel).source
  if type(source) ~= "string" or loader.is_shipped(source) then
    return "info", "it has no stack file of its own to apply"
  end
  local called, ok, result, detail = pcall(apply.apply, channel, source)
  if called and ok then return "info", source .. (result and " applied" or " has no changes") end
  return "error", ("cannot apply %s: %s"):format(source, tostring(detail or result or ok))
end

return apply
