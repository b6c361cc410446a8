-- Which stack file each member of a group runs.
--
-- A group-wide apply leaves a "note" in the group settings, with the digest (stack/digest.lua) of
-- the applied file. The values from applies are then for the members that were running when the
-- note was written (csrc/layers/settings/table.c). An apply at named members leaves one for each.
--
-- Further digests can follow the first. That of the file with which the applier has joined tells a
-- member that was cut off whether the changes lead from its own file to the applied one. And a
-- member of release 0.4 takes the values only if the note has the digest of its own file.

local PRIVATE = require "neap.runtime.private"
local config = require "neap.stack.config"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local reconfig = require "neap.channel.reconfig"

local applied_files = {}

local MAX_LOCAL_APPLIES = 16 -- That a member remembers, for their undo. The value is a guess.

--- Returns what follows "settings.file@" in the name of a note.
---@param member? string nil for the note for all members
---@return string
local function key_of(member) return "applied:" .. (member or "") end

--- Returns the note for one member or for all, with the digest of the applied `file`.
---@param settings table<string, table> from reconfig.group_settings
---@param member? string
---@return table|nil
local function find_note(settings, member)
  local note = settings["settings.file@" .. key_of(member)]
  if note then note.file = note.value:match "^%x*" end
  return note
end

--- Tests whether a group setting is from an apply, and not for just one incarnation.
---@param name string
---@param setting table
---@return boolean
local function is_applied(name, setting)
  return (origin.is_from_file(setting.origin) or setting.origin == "initial")
    and not setting.incarnation and not name:find "^settings%.file@"
end

--- Tests whether a member that restarts with the file `file` ignores a group setting, or with
--- `epoch` the values of a layer that the group has added.
---@param settings table<string, table>
---@param member table its report
---@param file string a digest
---@param name string of the setting
---@param epoch? number
---@return boolean
function applied_files.is_skipped(settings, member, file, name, epoch)
  if not (epoch or is_applied(name, settings[name])) then return false end
  local note = find_note(settings, name:match "@(.*)") or find_note(settings)
  return note ~= nil and (epoch or settings[name].epoch) <= note.epoch
    and (member.knows_ages or not note.value:find(file, 1, true))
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
  -- A newer note can come from another partition, or leave this member's own values alone.
  if latest and has_local_value(config.of_channel(channel)) then return latest.file end
  local settings = reconfig.group_settings(channel)
  for _, note in ipairs { find_note(settings) or {}, find_note(settings, channel.name) } do
    -- A member that was cut off gets only what had to change at the others. That makes up the whole
    -- applied file only if it has started with the same file as they have.
    local is_complete = note.has_voted or note.was_running and note.value:find(joined, 1, true)
    if is_complete and note.epoch > (latest and latest.epoch or 0) then latest = note end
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

--- Tests whether an apply for all must write a note even if no value changes: another file was
--- applied last, or the members run different files.
---@param settings table<string, table>
---@param members table[] their reports
---@param file string the digest of the file to apply
---@return boolean
function applied_files.needs_note(settings, members, file)
  local note = find_note(settings)
  if note and note.file ~= file then return true end
  for _, member in ipairs(members) do
    -- A member whose own values are left alone keeps its file, so one note is enough.
    local keeps_file = note and has_local_value(member.layers)
    if not keeps_file and member.current_file ~= (note and file or members[1].current_file) then
      return true
    end
  end
  return false
end

--- A new note brings the remaining settings of earlier applies into force at members that have
--- started since. If that would change a value, adds to `step` the plans that end such a setting,
--- and that leave its value to the members that have it.
---@param channel neap.Channel
---@param step table
---@param members table[] the reports of the members that the setting concerns
---@param name string
---@param setting table
local function confine_setting(channel, step, members, name, setting)
  local layer, parameter, target = name:match "^([^.]*)%.([^@]*)@?(.*)$"
  local holders, would_spread = {}, false
  for _, member in ipairs(members) do
    local now = (config.find(member.layers, layer) or { values = {} }).values[parameter] or {}
    if target == "" or target == member.name then
      if now.epoch == setting.epoch and not now.is_local then
        now.epoch, now.incarnation, holders[member.name] = nil, member.incarnation, now
      elseif now.is_local or now.text ~= setting.value then
        would_spread = true
      end
    end
  end
  if not would_spread or not introspect.layer(channel, layer) then return end
  step[#step + 1] = reconfig.plan(channel, layer, parameter, {}, target ~= "" and target or nil)
  for _, holder in ipairs(origin.is_from_file(setting.origin) and keys.sorted(holders) or {}) do
    step[#step + 1] = reconfig.plan(channel, layer, parameter, holders[holder], holder)
  end
end

--- Adds a note to the step of a group-wide apply.
---@param channel neap.Channel
---@param step table as for reconfig.apply_step
---@param file string the digest of the applied file
---@param members table[] the reports of the members that it concerns
---@param target? string the name of the only one; nil for all
function applied_files.add_note(channel, step, file, members, target)
  local settings, is_planned = reconfig.group_settings(channel), {}
  for _, item in ipairs(step) do
    is_planned[item.layer .. "." .. item.name .. (item.member and "@" .. item.member or "")] = true
  end
  for _, name in ipairs(keys.sorted(settings)) do
    local key, member = name:match "^([^@]*)@?(.*)$"
    if not target and name:find "^settings%.file@applied:." then
      step[#step + 1] = reconfig.plan(channel, "settings", "file", {}, member)
    elseif is_applied(name, settings[name]) and (not target or member == target)
      and not is_planned[name] and not is_planned[key] then
      confine_setting(channel, step, members, name, settings[name])
    end
  end
  local text = file
  for _, member in ipairs(members) do
    local is_mentioned = member.name == channel.name or not member.knows_ages
    if is_mentioned and not text:find(member.joined_file, 1, true) then
      text = text .. " " .. member.joined_file
    end
  end
  step[#step + 1] =
    reconfig.plan(channel, "settings", "file", { origin = "file", text = text }, key_of(target))
end

return applied_files
