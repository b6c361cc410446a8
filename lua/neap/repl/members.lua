-- The members and groups of a REPL session, and what a name means there.
--
-- A session knows every channel of its world. One group may be *in effect*: the one for which the
-- running command is being repeated (groups.lua), or else the one that `use` has chosen. Names then
-- mean members of that group. Otherwise they mean members of any group, and a name that could mean
-- several channels is an error.

local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"

---@class (partial) ReplSession
---@field channels neap.Channel[] for each name in each group the newest, in the order of joining
---@field members table<string, neap.Channel> those of the group in effect; updated by `names`
---@field order string[] their names, in the order of joining
---@field group? string the group that `use` has chosen
---@field used? string the member that `use` has chosen, which may be in another process
---@field used_names string[] the names that it exposed then
---@field scopes table<thread|ReplSession, GroupScope> by coroutine
---@field names fun(): string[] lists the local members, including closed ones
---@field view_members fun(): string[] lists the members of their live groups, perhaps twice
---@field groups fun(): string[] see members.groups
---@field member fun(value: any): neap.Channel takes a channel, a name or nil, or raises an error
---@field is_remote fun(name: any): any
---@field is_member fun(name: any): any
---@field prompt_name fun(): string? returns what `use` has chosen, if anything

--- The group for which a coroutine is running a command.
---@class GroupScope
---@field group string
---@field all? string[] set if the command is being repeated for these groups

local members = {}

---@param session ReplSession
---@return string|nil
function members.group_in_effect(session)
  local scope = session.scopes[coroutine.running() or session]
  return scope and scope.group or session.group
end

-- Tests whether `channel` is a better meaning of its name than the older channel `other`.
local function replaces(channel, other)
  return not other or introspect.is_closed(other) or not introspect.is_closed(channel)
end

local function add_new_channels(session)
  local positions = {}
  for index, channel in ipairs(session.channels) do
    positions[channel.group .. "\0" .. channel.name] = index
  end
  for _, channel in ipairs(session.world and session.world:list_channels() or {}) do
    local key = channel.group .. "\0" .. channel.name
    positions[key] = positions[key] or #session.channels + 1
    local index = positions[key]
    if replaces(channel, session.channels[index]) then session.channels[index] = channel end
  end
end

--- Lists the session's channels in the group in effect, or else in all groups.
---@param session ReplSession
---@return neap.Channel[]
function members.channels(session)
  add_new_channels(session)
  local group, list = members.group_in_effect(session), {}
  for _, channel in ipairs(session.channels) do
    if channel.group == (group or channel.group) then table.insert(list, channel) end
  end
  return list
end

local function list_names(session)
  local by_name, order = {}, {}
  for _, channel in ipairs(members.channels(session)) do
    local other = by_name[channel.name]
    if replaces(channel, other) then
      if not other then table.insert(order, channel.name) end
      by_name[channel.name] = channel
    end
  end
  session.members, session.order = by_name, order
  return keys.copy(order)
end

-- Lists the members that a channel of a live group knows, which may be in other processes.
local function known_members(session, channel)
  local view = not session.sim and channel:view()
  if not view then return {} end
  if introspect.has_membership(channel) then return view.members end
  return Survey.fixed_members(Snapshot.of_group(session.world, channel.group))
end

--- Lists the groups in which the session has an open channel, whichever is in effect.
---@param session ReplSession
---@param member? string only the groups that have this member, in any process
---@return string[] groups sorted
function members.groups(session, member)
  local found = {}
  for _, channel in ipairs(session.world and session.world.open_channels or {}) do
    if not member or channel.name == member or keys.set(known_members(session, channel))[member]
    then
      found[channel.group] = true
    end
  end
  return keys.sorted(found)
end

--- Returns the advice for an input that needs one of several groups.
---@param groups string[]
---@param member? string the member that is in them
---@return string
function members.describe_choice(groups, member)
  return format.printable(("%s is in the groups %s; choose one, as with use %q or --group %s")
    :format(member or "this process", format.names(groups), groups[1],
      format.shell_word(groups[1])))
end

local function view_members(session)
  local names = {}
  for _, channel in ipairs(members.channels(session)) do
    for _, name in ipairs(known_members(session, channel)) do table.insert(names, name) end
  end
  return names
end

local function is_remote(session, name)
  return keys.set(view_members(session))[name] and not session.members[name]
end

--- Raises an error if `name` is a simulated program that has never had a channel.
---@param session ReplSession
---@param name string
function members.check_has_joined(session, name)
  if session.members[name] or not (session.sim and session.sim.programs[name]) then return end
  errors.raise("%s has not joined a group; restart %q starts its program again", name, name)
end

-- Returns the member that `use` has chosen, or else the first. An open one is preferred.
local function default_member(session, names)
  local used = session.members[session.used]
  if used and not introspect.is_closed(used) then return used end
  for _, name in ipairs(names) do
    if not introspect.is_closed(session.members[name]) then return session.members[name] end
  end
  return session.members[names[1]] or errors.raise "this REPL session has no members"
end

local function resolve(session, member)
  if introspect.is_channel(member) then return member end
  if member ~= nil and type(member) ~= "string" then
    errors.raise("expected a member or its name, got %s; see status()", type(member))
  end
  local names = session.names()
  local groups = not members.group_in_effect(session) and members.groups(session, member) or {}
  if groups[2] then errors.raise("%s", members.describe_choice(groups, member)) end
  if session.group and not keys.set(members.groups(session))[session.group] and member == nil then
    errors.raise("group '%s' has no open channel here; use() goes back", session.group)
  end
  if member == nil then return default_member(session, names) end
  members.check_has_joined(session, member)
  if session.members[member] then return session.members[member] end
  if is_remote(session, member) then
    errors.raise("%s is in another process; attach to it for this command", member)
  elseif member == session.used then
    errors.raise("%s is no longer in the view; use() goes back to this process", member)
  elseif keys.set(members.groups(session))[member] then
    errors.raise("%s is a group, not a member; use %q chooses it", member, member)
  end
  for _, name in ipairs(view_members(session)) do
    if not keys.set(names)[name] then table.insert(names, name) end
  end
  errors.raise("unknown member '%s'%s", member, suggest.nearest(member, names))
end

--- Gives a new session the fields above.
---@param session ReplSession
function members.attach(session)
  session.channels, session.members, session.order, session.used_names = {}, {}, {}, {}
  session.scopes = setmetatable({}, { __mode = "k" })
  function session.names() return list_names(session) end
  function session.view_members() return view_members(session) end
  function session.groups() return members.groups(session) end
  function session.member(value) return resolve(session, value) --[[@as neap.Channel]] end
  function session.is_remote(name) return is_remote(session, name) end
  function session.is_member(name) return is_remote(session, name) or session.members[name] end
  function session.prompt_name()
    if not (session.group and session.used) then return session.group or session.used end
    return session.group .. "/" .. session.used
  end
end

return members
