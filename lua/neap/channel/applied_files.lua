-- Which stack file each member of a group runs.
--
-- A group-wide apply leaves a "file list" in the group settings: the digests (stack/digest.lua) of
-- the applied file and of the files that it supersedes. The values from files then override only a
-- member that has joined with a listed file (csrc/layers/settings/table.c), so a member that
-- restarts with a newer one keeps its own. An apply at named members leaves a list for each.

local PRIVATE = require "neap.runtime.private"
local config = require "neap.stack.config"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"

local applied_files = {}

local MAX_DIGESTS = 28 -- As many as fit in the value of a group setting, which has 255 bytes.
local MAX_LOCAL_APPLIES = 16 -- That a member remembers, for their undo. The value is a guess.

--- A file list. Its array part has the digests, that of the applied file first.
---@class FileList
---@field [integer] string
---@field epoch number

--- Returns what follows "settings.file@" in the name of a file list.
---@param member? string nil for the list for all members
---@return string
local function key_of(member) return member and "applied:" .. member or "applied:" end

--- Returns the file list for one member or for all.
---@param settings table<string, table> from reconfig.group_settings
---@param member? string
---@return FileList|nil
local function find_list(settings, member)
  local setting = settings["settings.file@" .. key_of(member)]
  if not setting then return nil end
  local list = { epoch = setting.epoch }
  for digest in setting.value:gmatch "%x+" do table.insert(list, digest) end
  return list
end

--- Tests whether a group setting is a value from a file that outlasts a restart.
---@param name string
---@param setting table
---@return boolean
local function is_from_file(name, setting)
  return origin.is_from_file(setting.origin) and not setting.incarnation
    and not name:find "^settings%.file@"
end

--- Tests whether a group setting, or with `epoch` a layer that the group has added, is from a file
--- that does not supersede the file `file`.
---@param settings table<string, table>
---@param file string a digest
---@param name string of the setting
---@param epoch? number
---@return boolean
function applied_files.is_skipped(settings, file, name, epoch)
  if not (epoch or is_from_file(name, settings[name])) then return false end
  local list = find_list(settings, name:match "@(.*)") or find_list(settings)
  return list ~= nil and (epoch or settings[name].epoch) <= list.epoch and not keys.set(list)[file]
end

--- Returns the digest of the file that a member has joined with.
---@param channel neap.Channel
---@return string
function applied_files.joined(channel) return ffi.string(channel[PRIVATE].pointer.origins.file) end

--- Tests whether a value from an apply at one member only is in force there.
---@param layers table[] the member's configuration
---@return boolean
local function has_local_value(layers)
  for _, layer in ipairs(layers) do
    for _, value in keys.each(layer.values) do -- any order: any one decides
      if value.is_local and not origin.is_change(value.origin) then return true end
    end
  end
  return false
end

--- Returns the digest of the file that a member runs: the latest that has been applied to it and
--- not undone, or else the one that it has joined with.
---@param channel neap.Channel
---@return string
function applied_files.current(channel)
  local joined, is_undone, latest = applied_files.joined(channel), {}, nil
  local applies = channel[PRIVATE].local_applies or {}
  local journal = applies[1] and reconfig.journal(channel) or {} --[[@as table[] ]]
  for _, entry in ipairs(journal) do is_undone[entry.set] = entry.undone end
  for _, applied in ipairs(applies) do
    if not is_undone[applied.set] then latest = applied end
  end
  -- A newer list can come from another partition, or leave this member's own values alone.
  if latest and has_local_value(config.of_channel(channel)) then return latest.file end
  local settings = reconfig.group_settings(channel)
  for _, list in ipairs { find_list(settings) or {}, find_list(settings, channel.name) } do
    if keys.set(list)[joined] and list.epoch > (latest and latest.epoch or 0) then
      latest = { file = list[1], epoch = list.epoch }
    end
  end
  return latest and latest.file or joined
end

--- Notes that a member has applied a file at itself only.
---@param channel neap.Channel
---@param file string its digest
---@param entry? { set: integer? } its journal entry; nil if nothing has changed
function applied_files.note_local(channel, file, entry)
  if not entry and file == applied_files.current(channel) then return end
  local applies = channel[PRIVATE].local_applies or {}
  channel[PRIVATE].local_applies = applies
  local _, epoch = reconfig.group_settings(channel)
  table.insert(applies, { file = file, epoch = epoch, set = entry and entry.set or 0 })
  if #applies > MAX_LOCAL_APPLIES then table.remove(applies, 1) end
end

--- Tests whether a file list, if there is one, lacks the file of one of the members.
---@param settings table<string, table>
---@param members table[] their reports
---@param target? string the member whose list is meant
---@return boolean
function applied_files.has_unlisted(settings, members, target)
  local list = find_list(settings, target)
  for _, member in ipairs(list and members or {}) do
    if not keys.set(list or {})[member.joined_file] then return true end
  end
  return false
end

--- Tests whether an apply for all must write a file list even if no value changes: the members run
--- different files.
---@param settings table<string, table>
---@param members table[]
---@return boolean
function applied_files.needs_list(settings, members)
  local list, file = find_list(settings), nil
  for _, member in ipairs(members) do
    -- A member whose own values are left alone keeps its file, so listing that once is enough.
    local is_listed = keys.set(list or {})[member.current_file]
    local current = not (is_listed and has_local_value(member.layers)) and member.current_file
    if file and current and current ~= file then return true end
    file = file or current
  end
  return false
end

--- Adds a file list to the step of a group-wide apply. Returns a problem if it is too long.
---@param channel neap.Channel
---@param step table as for reconfig.apply_step
---@param file string the digest of the applied file
---@param members table[] the reports of the members that it concerns
---@param target? string the name of the only one; nil for all
---@return string|nil problem
function applied_files.add_list(channel, step, file, members, target)
  local settings, digests = reconfig.group_settings(channel), { file }
  local function add(digest)
    if not keys.set(digests)[digest] then table.insert(digests, digest) end
  end
  for _, member in ipairs(members) do add(member.joined_file) end
  if #digests > MAX_DIGESTS then
    return ("the members run more than %d different files; use set, or apply at each member")
      :format(MAX_DIGESTS - 1)
  end
  for _, member in ipairs(members) do add(member.current_file) end

  -- Once restarts have brought in another file, the settings no longer lead from the earlier files
  -- to the new one. Those files are dropped, and so are their values, which would now reach it.
  local starts_anew, is_planned = applied_files.has_unlisted(settings, members, target), {}
  for _, digest in ipairs(not starts_anew and find_list(settings, target) or {}) do add(digest) end
  for _, item in ipairs(step) do
    is_planned[item.layer .. "." .. item.name .. (item.member and "@" .. item.member or "")] = true
  end
  for _, name in ipairs(keys.sorted(settings)) do
    local layer, parameter, member = name:match "^([^.]*)%.([^@]*)@?(.*)$"
    member = member ~= "" and member or nil
    local is_obsolete = starts_anew and member == target and is_from_file(name, settings[name])
      or not target and name:find "^settings%.file@applied:."
    if is_obsolete and not is_planned[name] and introspect.layer(channel, layer) then
      step[#step + 1] = reconfig.plan(channel, layer, parameter, {}, member)
    end
  end
  local text = table.concat(digests, " ", 1, math.min(#digests, MAX_DIGESTS))
  step[#step + 1] =
    reconfig.plan(channel, "settings", "file", { origin = "file", text = text }, key_of(target))
end

return applied_files
