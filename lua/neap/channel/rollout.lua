-- Which stack files the members of a group run, and what a restart with another one would give.
--
-- A group-wide apply adds a "record" to the group settings, with the digests (stack/digest.lua) of
-- the applied file and of the files that it supersedes: those that the members have joined with or
-- applied, and those of earlier records. Its values override only a member that has joined with one
-- of them (csrc/layers/settings/table.c). A member that restarts with a newer file keeps its own.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local config = require "neap.stack.config"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"
local require_lazily = require "neap.base.lazy"

---@module "neap.stack.sharing"
local sharing = require_lazily "neap.stack.sharing"

local rollout = {}

local RECORD = "^settings%.file@(.*)" -- The name of a record, with its key.
local MAX_DIGESTS = 28 -- As many as fit in the value of a group setting.
local MAX_LOCAL_APPLIES = 16 -- That a member remembers, for their undo. The value is a guess.

--- A record in the group settings.
---@class FileRecord
---@field key string what follows the "@" in its name
---@field epoch number
---@field is_named boolean the file was applied at named members
---@field digests string[] that of the applied file comes first

--- Returns the records, newest first, and the other group settings by name.
---@param channel neap.Channel
---@return FileRecord[] records
---@return table<string, table> settings
local function read_records(channel)
  local records, settings = {}, reconfig.group_settings(channel)
  for _, name in ipairs(keys.sorted(settings)) do
    local key, digests = name:match(RECORD), {}
    if key then
      for digest in settings[name].value:gmatch "%x+" do table.insert(digests, digest) end
      table.insert(records, { key = key, epoch = settings[name].epoch, digests = digests,
        is_named = key:find "named$" ~= nil })
      settings[name] = nil
    end
  end
  table.sort(records, function(a, b) return a.epoch > b.epoch end)
  return records, settings
end

--- Tests whether the change of `epoch` has left a group setting whose name ends in `suffix`.
---@param settings table<string, table>
---@param epoch number
---@param suffix string
---@return boolean
local function has_setting(settings, epoch, suffix)
  for _, name in ipairs(keys.sorted(settings)) do
    local has_suffix = name:sub(#name - #suffix + 1) == suffix
    if has_suffix and settings[name].epoch == epoch then return true end
  end
  return false
end

--- Tests whether a group setting is a value from a file that outlasts a restart.
---@param setting table
---@return boolean
local function is_from_file(setting)
  return (setting.origin == "file" or setting.origin == "default") and not setting.incarnation
end

--- Tests whether a value from a file has no record, and so overrides every file. Release 0.3
--- writes none.
---@param settings table<string, table> from reconfig.group_settings
---@param setting table one of them
---@return boolean
function rollout.lacks_record(settings, setting)
  for name, other in keys.each(settings) do -- any order: any one decides
    if other.epoch == setting.epoch and name:find(RECORD) then return false end
  end
  return is_from_file(setting)
end

--- Returns the epoch in which the group has added a layer, or 0.
---@param channel neap.Channel
---@param name string
---@return number
local function added_in(channel, name)
  return tonumber(C.neap_layout_added_in(channel[PRIVATE].pointer.layouts.applied, name)) or 0
end

--- Returns the digest of the file that a member has joined with.
---@param channel neap.Channel
---@return string
function rollout.joined_file(channel) return ffi.string(channel[PRIVATE].pointer.origins.file) end

--- Returns the digest of the file that a member runs: the latest that has been applied to it and
--- not undone, or else the one that it has joined with.
---@param channel neap.Channel
---@return string
function rollout.current_file(channel)
  local joined, is_undone = rollout.joined_file(channel), {}
  local file, epoch = joined, 0
  local applies = channel[PRIVATE].local_applies or {}
  local journal = applies[1] and reconfig.journal(channel) or {} --[[@as table[] ]]
  for _, entry in ipairs(journal) do
    is_undone[entry.set] = entry.undone
  end
  for _, applied in ipairs(applies) do
    if not is_undone[applied.set] then file, epoch = applied.file, applied.epoch end
  end
  local records, settings = read_records(channel)
  for _, record in ipairs(records) do
    local is_target = not record.is_named
      or has_setting(settings, record.epoch, "@" .. channel.name)
    if is_target and record.epoch > epoch and keys.set(record.digests)[joined] then
      return record.digests[1]
    end
  end
  return file
end

--- Notes that a member has applied a file at itself only.
---@param channel neap.Channel
---@param file string its digest
---@param entry? { set: integer? } its journal entry; nil if nothing has changed
function rollout.note_local_apply(channel, file, entry)
  local applies = channel[PRIVATE].local_applies or {}
  channel[PRIVATE].local_applies = applies
  local _, epoch = reconfig.group_settings(channel)
  table.insert(applies, { file = file, epoch = epoch, set = entry and entry.set or 0 })
  if #applies > MAX_LOCAL_APPLIES then table.remove(applies, 1) end
end

--- Adds the record to the step of a group-wide apply, and removes those that are no longer needed.
--- If the members run more files than a record holds, it is left out, so that all get the values.
---@param channel neap.Channel
---@param step table as for reconfig.apply_step
---@param file string the digest of the applied file
---@param members table[] the reports of the members that it concerns
---@param is_named boolean the others are not concerned
function rollout.add_record(channel, step, file, members, is_named)
  local digests, is_listed = {}, {}
  local function add(digest)
    if digest and not is_listed[digest] then table.insert(digests, digest) end
    is_listed[digest or false] = true
  end
  add(file)
  for _, member in ipairs(members) do add(member.joined_file) end
  if #digests > MAX_DIGESTS then return end
  for _, member in ipairs(members) do add(member.current_file) end
  local records, settings = read_records(channel)
  local has_added_layer = {} -- By epoch.
  for _, name in ipairs(channel.stack:layers()) do
    has_added_layer[added_in(channel, name)] = true
  end
  for _, record in ipairs(records) do
    for _, digest in ipairs(record.digests) do add(digest) end
    local is_needed = has_setting(settings, record.epoch, "") or has_added_layer[record.epoch]
      or is_named and not record.is_named -- It still says which file the others run.
    if not is_needed then
      table.insert(step, (reconfig.plan(channel, "settings", "file", {}, record.key)))
    end
  end
  local _, epoch = reconfig.group_settings(channel)
  local text = table.concat(digests, " ", 1, math.min(#digests, MAX_DIGESTS))
  table.insert(step, (reconfig.plan(channel, "settings", "file", { origin = "file", text = text },
    ("applied-%d%s"):format(epoch + 1, is_named and "-named" or ""))))
end

--- Calls add(problem) for each value of a file that the group would override after a restart.
---@param channel neap.Channel
---@param file string its digest
---@param members table[]
---@param add fun(problem: string)
local function find_overrides(channel, file, members, add)
  local records, settings = read_records(channel)
  local spares_file = {} -- By the epoch of a change.
  for _, record in ipairs(records) do
    spares_file[record.epoch] = not keys.set(record.digests)[file]
  end
  local function find_setting(name)
    local setting = settings[name]
    if not setting or setting.incarnation then return nil end
    return not (is_from_file(setting) and spares_file[setting.epoch]) and setting or nil
  end
  -- Returns the text of the value that the group would impose, or nil.
  local function find_imposed(member, layer, parameter)
    local key = layer.name .. "." .. parameter.name
    local setting = find_setting(key .. "@" .. member.name) or find_setting(key)
    if setting then
      local keeps_own = setting.origin == "initial"
        or origin.is_own(config.value(layer, parameter).origin)
        and not origin.is_change(setting.origin)
      return not keeps_own and setting.value or nil
    end
    local epoch, running = added_in(channel, layer.name), config.find(member.layers, layer.name)
    local is_restored = spares_file[epoch] and parameter.live ~= "no"
    if epoch == 0 or not running or is_restored then return nil end
    local value = config.value(running, parameter)
    return (value.initial or value).text
  end
  for _, member in ipairs(members) do
    for _, layer in ipairs(member.wanted) do
      for _, parameter in ipairs(config.parameters(layer.described.class.class)) do
        local text = not parameter.is_key and find_imposed(member, layer, parameter)
        if text and text ~= config.value(layer, parameter).text then
          add(("the group's %s.%s = %s would override the file"):format(layer.name, parameter.name,
            format.printable(text, 200)))
        end
      end
    end
  end
end

--- Calls add(problem) for each change of layers that the group would repeat after a restart.
---@param channel neap.Channel
---@param wanted table[] the configuration of a file
---@param add fun(problem: string)
local function find_imposed_layers(channel, wanted, add)
  for _, name in ipairs(channel.stack:layers()) do
    if added_in(channel, name) > 0 and not config.find(wanted, name) then
      add(("the group would add the layer %s again"):format(name))
    end
  end
  local layout = channel[PRIVATE].pointer.layouts.applied
  for _, layer in ipairs(wanted) do
    local is_running = introspect.layer(channel, layer.name)
    if not is_running and C.neap_layout_ends_layer(layout, layer.name) then
      add(("the group would remove the layer %s again"):format(layer.name))
    end
  end
end

--- Lists the reasons why restarting one member at a time would not make the group run a file.
---@param channel neap.Channel
---@param file table from sources.evaluate
---@param members table[] their reports, each with its `name` and its `wanted` configuration
---@return string[] problems
function rollout.find_obstacles(channel, file, members)
  local private = channel[PRIVATE]
  local running = { description = private.description,
    spec = ffi.new("struct neap_stack_spec", private.pointer.spec) }
  local problems = sharing.obstacles(running, "the group", file.prepared, "the file")
  local function add(problem)
    if not keys.set(problems)[problem] then table.insert(problems, problem) end
  end
  for _, member in ipairs(members) do
    for _, changed in ipairs(member.outdated or {}) do
      if changed.is_foreign then add(("%s's key file has none of its keys"):format(member.name)) end
    end
  end
  find_imposed_layers(channel, file.layers, add)
  find_overrides(channel, file.digest, members, add)
  return problems
end

return rollout
