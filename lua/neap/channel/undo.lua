-- Reverts a change of a running stack: stack:undo.
--
-- The journal has the assignments that the change replaced, and the inverse of each edit of the
-- layers. Together they form a new step (reconfig.lua), unless a later change is in the way.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_edit = require "neap.channel.layer_edit"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"

local undo = {}

-- Finds a parameter of a removed layer that each member had from its environment or join options.
local function find_own_value(channel, inverse)
  local name = inverse.layer.as or inverse.layer[1]
  local joined = config.find(config.of_description(introspect.description(channel)), name)
  for _, parameter in ipairs(keys.sorted(inverse.origins)) do
    local kind, initial = inverse.origins[parameter].origin, joined and joined.values[parameter]
    if origin.is_own(kind) or kind == "file" and initial and initial.code then
      return name .. "." .. parameter,
        kind == "join option" and "a join option" or "the environment"
    end
  end
end

-- Returns the edit that reverts a line of the journal entry `entry`, or nil and a problem.
local function invert_edit(channel, entry, line)
  local inverse = line.inverse
  if not inverse.layer then return layer_edit.new(inverse.op, inverse.target) end
  local key, source = find_own_value(channel, inverse)
  if key and entry.all then
    return nil, ("%s comes from %s, so the layer cannot be sent to others"):format(key, source)
  end
  if not classes.find(inverse.layer[1]) then
    return nil, ("the layer '%s' is no longer defined"):format(inverse.layer[1])
  end
  local layer = rawset(layer_edit.layer_of("undo", inverse.layer), "origin", inverse.origin)
  for _, setting in ipairs(layer.settings) do
    local old = inverse.origins[setting.name]
    setting.origin, setting.source = old.origin, old.source
  end
  return layer_edit.new(inverse.op, inverse.target, inverse.below, layer)
end

-- Tests whether the assignment that a line of `entry` has made is still the latest.
local function is_latest(channel, entry, line, settings)
  if entry.all then
    local key = line.layer .. "." .. line.name
    local now = settings[line.member and key .. "@" .. line.member or key]
    if line.is_removal then return not now end
    return now and tonumber(now.epoch) == entry.epoch and now.value == line.to_text
  end
  local layer = attribute.layer(channel, line.layer)
  local attr = attribute.find(layer, line.name)
  return attr and C.neap_assignment_resolve(layer, attr, nil).scope == C.NEAP_SCOPE_LOCAL
end

local function describe_conflict(channel, entry, line)
  local key, found = line.layer .. "." .. line.name, nil
  if line.member then return ("%s has since been changed at %s"):format(key, line.member) end
  local newest = reconfig.last_entry(channel, function(other)
    for _, item in ipairs(other) do
      if item.layer == line.layer and item.name == line.name then found = item end
    end
    return found
  end)
  if not newest or newest.set == entry.set then return key .. " has since been reset" end
  return ("%s has since been set to %s by %s"):format(key, found.to_text, newest.by)
end

-- Returns the newest journal entry after `entry` that satisfies a predicate, or nil.
local function find_newer(channel, entry, predicate)
  local found = reconfig.last_entry(channel, function(other)
    return other.set <= entry.set or predicate(other)
  end)
  return found and found.set > entry.set and found or nil
end

-- Returns the plan that reverts a line of `entry`, or nil and a problem.
local function invert_parameter(channel, entry, line, settings)
  local layer = attribute.layer(channel, line.layer)
  local attr = attribute.find(layer, line.name)
  local is_reinserted = attr and find_newer(channel, entry, function(other)
    for _, item in ipairs(other) do
      if item.op and item.layer == line.layer then return true end
    end
  end)
  -- An undo has brought the layer back, with the changed value as its initial one.
  for _, own in ipairs(is_reinserted and not line.member and entry or {}) do
    local now = C.neap_attr_get(layer, attr)
    if own.layer == line.layer and own.name == line.name
      and own.assigned == (attribute.secret_text(attr, now) or attribute.text(attr, now))
      and not (entry.all and origin.is_own(own.was_in_force.origin)) then
      own.was_in_force.epoch = nil
      return reconfig.plan(channel, line.layer, line.name, own.was_in_force)
    end
  end
  if not is_latest(channel, entry, line, settings) then
    return nil, describe_conflict(channel, entry, line)
  end
  return reconfig.plan(channel, line.layer, line.name, line.replaced, line.member)
end

-- Returns an error message if a layer that `entry` affects has been inserted, removed or replaced
-- since by another member.
local function edited_since(channel, entry)
  local names, found = {}, nil
  for _, line in ipairs(entry) do
    names[line.op == "replace" and line.inverse.target or line.layer] = true
  end
  local newer = find_newer(channel, entry, function(other)
    if other.mine then return false end
    for _, line in ipairs(other) do
      if line.op and names[line.layer] then found = line end
    end
    return found
  end)
  return newer and ("%s has since %s"):format(newer.by, found.text)
end

-- Removes the plan that restores the oldest value of a departed member. Returns nil if none does.
local function drop_departed(channel, plans)
  local members, oldest, min_epoch = keys.set(introspect.newest_view(channel).members), nil, nil
  for index, item in ipairs(plans) do
    local epoch = item.member and not members[item.member] and item.attr.kind == C.NEAP_PARAM
      and item.assignment.origin
      and item.assignment.epoch
    if epoch and (not oldest or epoch < min_epoch) then oldest, min_epoch = index, epoch end
  end
  return oldest and table.remove(plans, oldest)
end

--- Reverts a journal entry. The results are those of stack:undo.
---@param channel neap.Channel
---@param entry neap.JournalEntry
function undo.revert(channel, entry)
  local plans, problems, is_edited = { edits = {} }, {}, {}
  local settings, epoch = reconfig.group_settings(channel)
  for _, line in ipairs(entry) do
    if line.op then
      local edit, problem = invert_edit(channel, entry, line)
      table.insert(edit and plans.edits or problems, 1, edit or problem)
      is_edited[line.layer] = true
    end
  end
  for _, line in ipairs(entry.all and entry.group_settings or entry) do
    -- A layer that has gone has taken its values with it.
    if not is_edited[line.layer] and introspect.layer(channel, line.layer) then
      local item, problem = invert_parameter(channel, entry, line, settings)
      table.insert(item and plans or problems, item or problem)
    end
  end
  if #problems + #plans + #plans.edits == 0 then
    problems[1] = "the stack no longer has the layers that the change concerned"
  end
  if #problems > 0 then return nil, "refused", table.concat(problems, "\n") end
  local options = { all = entry.all or nil, undo = true, undoes = entry.set,
    below_epoch = entry.all and epoch + 1 or nil }
  while true do
    local ok, result, detail = reconfig.apply_step(channel, plans, options)
    if ok then return ok, result end
    if result ~= "too big" or not drop_departed(channel, plans) then return nil, result, detail end
  end
end

--- Returns the journal entry that stack:undo reverts, or nil and the reason why there is none.
---@param channel neap.Channel
---@return neap.JournalEntry|nil entry
---@return string? problem
function undo.candidate(channel)
  local entry = reconfig.last_entry(channel, function(entry)
    return entry.mine and not entry.undo and not entry.undone
  end)
  if not entry then return nil, ("%s has no change to undo"):format(channel.name) end
  local conflict = edited_since(channel, entry)
  if conflict then return nil, conflict end
  return entry
end

--- Implements stack:undo, which documents the results.
function undo.last(channel)
  local entry, problem = undo.candidate(channel)
  if not entry then return nil, "refused", problem end
  return undo.revert(channel, entry)
end

return undo
