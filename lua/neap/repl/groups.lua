-- Applies the rule for a session with several groups, of which `use` has chosen none: what reads
-- covers all of them, and what changes something is refused. A member narrows the groups to those
-- that it is in.
--
-- Commands know only one group. groups.each repeats one with each group in effect (members.lua).

local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local introspect = require "neap.runtime.introspect"
local members = require "neap.repl.members"
local public = require "neap.base.public"
local show = require "neap.repl.show"

local groups = {}

--- What a function has returned for one group. An error has become `nil, "error", text`.
---@class GroupPart
---@field group string
---@field n integer the number of results, which are the items of the list

local function pack(...) return { n = select("#", ...), ... } end

-- Calls f(...) with a scope, and returns the results of pcall as a list.
---@param session ReplSession
---@param scope GroupScope
local function call_in(session, scope, f, ...)
  local co = coroutine.running() or session
  local outer = session.scopes[co]
  session.scopes[co] = scope
  session.names()
  local results = pack(pcall(f, ...))
  session.scopes[co] = outer
  session.names()
  return results
end

--- Calls f(...) with a group in effect, and returns its results.
---@param session ReplSession
---@param group string|nil nil for no change
---@param f function
function groups.within(session, group, f, ...)
  if not group or group == members.group_in_effect(session) or not session.groups()[2] then
    return f(...)
  end
  local results = call_in(session, { group = group }, f, ...)
  if not results[1] then error(results[2], 0) end
  return unpack(results, 2, results.n)
end

--- Lists the groups that a command concerns. The list is empty if no choice is to be made.
---@param session ReplSession
---@param subject any The first argument of the command. It may be a member, its name, a send
---  handle, or options with a `member`, `to` or `from`.
---@return string[] groups
---@return string? member the name that has narrowed them
function groups.of(session, subject)
  local all = session.groups()
  if not all[2] then return {} end
  if type(subject) == "table" and not introspect.is_channel(subject) then
    subject = public.is_plain(subject)
      and introspect.name_of(subject.member or subject.to or subject.from)
      or rawget(subject, "channel")
  end
  if introspect.is_channel(subject) then return { subject.group } end
  if members.group_in_effect(session) then return {} end
  local narrowed = type(subject) == "string" and members.groups(session, subject) or {}
  if narrowed[1] then return narrowed, subject end
  return all
end

--- Returns the only group that a change concerns, if there is a choice. Raises an error that names
--- the groups if there are several.
---@param session ReplSession
---@param change string names it in the error
---@param subject any as for groups.of
---@return string|nil group
function groups.only(session, change, subject)
  local scope = session.scopes[coroutine.running() or session]
  local list, member = groups.of(session, subject)
  list = scope and scope.all or list
  if list[2] then errors.raise("%s: %s", change, members.describe_choice(list, member)) end
  return list[1]
end

-- ---- Values by group ----------------------------------------------------------------------------

--- Returns the parts of a result of groups.each, or nil if it is not one of several groups.
---@param value any
---@return GroupPart[]|nil
function groups.parts(value)
  local meta = debug.getmetatable(value)
  return meta and rawget(meta, "group_parts") or nil
end

-- Returns what `value` is for a group.
local function select_part(value, group)
  for _, part in ipairs(groups.parts(value) or {}) do
    if part.group == group then return part[1] end
  end
  return value
end

---@param parts GroupPart[]
---@param width? number as for show.results
local function format_parts(parts, width)
  local sections = {}
  for index, part in ipairs(parts) do
    local text = part[1] == nil and tostring(part[3] or part[2]) or show.results(part, width)
    sections[index] = ("Group %s\n%s"):format(escape.line(part.group), text)
  end
  return table.concat(sections, "\n\n")
end

-- Returns a value that prints each part under a heading. Indexing it, calling it or taking its
-- length does so to each part that has a value. It is no table, which ipairs would take for empty.
---@param session ReplSession
---@param parts GroupPart[]
local function combine(session, parts)
  local combined, list = newproxy(true), {}
  for _, part in ipairs(parts) do list[#list + 1] = part[1] ~= nil and part.group or nil end
  local function map(f)
    return groups.read(session, list, function(group)
      return f(select_part(combined, group), group)
    end)
  end
  local meta = getmetatable(combined)
  meta.group_parts, meta.methods = parts, {}
  function meta.__tostring() return format_parts(parts) end
  function meta.__wrap(_, width) return format_parts(parts, width) end
  function meta.__len() return map(function(value) return #value end) end
  function meta.__newindex() errors.raise("%s", members.describe_choice(list)) end
  function meta.__index(_, key)
    if type(key) ~= "string" and type(key) ~= "number" then return nil end
    return meta.methods[key] or map(function(value) return value[key] end)
  end
  function meta.__call(_, ...)
    local arguments = pack(...)
    return map(function(value, group)
      local own = {}
      for index = 1, arguments.n do own[index] = select_part(arguments[index], group) end
      return value(unpack(own, 1, arguments.n))
    end)
  end
  return combined
end

--- Calls f(group) with each group in effect, one after the other. A group for which `f` returns
--- nothing or just nil is not concerned. If only one remains, its results are returned. If `f`
--- raises an error for all, the first is raised.
---@param session ReplSession
---@param list string[] a result of groups.of
---@param f fun(group: string?): any
function groups.each(session, list, f)
  if not list[2] then return groups.within(session, list[1], f, list[1]) end
  local parts, problems = {}, {}
  for _, group in ipairs(list) do
    local results = call_in(session, { group = group, all = list }, f, group)
    local part = results[1] and pack(unpack(results, 2, results.n))
      or pack(nil, "error", errors.first_line(results[2]))
    if not results[1] then table.insert(problems, results[2]) end
    if part[1] ~= nil or part[2] ~= nil then part.group, parts[#parts + 1] = group, part end
  end
  if problems[1] and #problems == #parts then error(problems[1], 0) end
  if parts[2] then return combine(session, parts) end
  if parts[1] then return unpack(parts[1], 1, parts[1].n) end
  return nil
end

local function simplify(result, ...)
  local parts = groups.parts(result)
  if not parts then return result, ... end
  for _, part in ipairs(parts) do
    if part[1] == nil or part[1] ~= parts[1][1] then return result end
  end
  return parts[1][1]
end

--- Like groups.each, but returns a plain value if all groups have the same.
---@param session ReplSession
---@param list string[]
---@param f fun(group: string?): any
function groups.read(session, list, f) return simplify(groups.each(session, list, f)) end

return groups
