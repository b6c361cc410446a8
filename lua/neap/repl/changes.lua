-- Makes the changes of settings that are typed at the REPL, and says where they are in force.
--
-- The prompt returns when a change has completed. A live REPL waits for that, and a simulated one
-- advances time. A stack without the settings layer cannot change a whole group, but a simulation
-- has all members at hand, and changes one after the other.

local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local groups = require "neap.repl.groups"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local query = require "neap.repl.commands.remote"
local reconfig = require "neap.channel.reconfig"
local undo = require "neap.channel.undo"
local why = require "neap.debug.why"

local changes = {}

-- Longer than the default timeouts of a change, whose results name the missing members.
local MAX_ADVANCE = "30s"
local MAX_ATTEMPTS = 3 -- Of a change that new views interrupt. The value is a guess.

--- Advances the simulation of `session` until is_done() holds, a breakpoint is hit or 30 s pass.
---@param session ReplSession
---@param is_done fun(): boolean
---@return boolean|nil has_given_up
function changes.advance(session, is_done)
  local sim = session.sim
  if is_done() or coroutine.running() ~= session.active_chunk then return end
  session.drive(function()
    -- A REPL inside the simulation cannot advance it, and a breakpoint must hold.
    if World.current() == session.world or sim:stopped() then return end
    local _, code, hit = sim:run_until(is_done, MAX_ADVANCE)
    if code ~= "stopped" then hit = select(3, sim:run(0)) end -- Completes the present instant.
    if hit then session.print(tostring(hit)) end
  end)
  return not is_done()
end

--- Tests whether simulated members have formed their groups: the view of each contains all of them
--- that are in its group. Members that have ended or stopped, or have no views, are not waited for.
---@param session ReplSession
---@param names string[]
---@return boolean
function changes.has_formed(session, names)
  session.names() -- Updates session.members.
  local world, channels = session.world, {}
  for _, name in ipairs(names) do
    local process, channel = world.processes[name], session.members[name]
    if process and world.owners[channel] ~= process then return false end -- It has yet to join.
    local has_views = process and channel:is_open() and introspect.has_membership(channel)
    if has_views then table.insert(channels, channel) end
  end
  for _, channel in ipairs(channels) do
    local view = introspect.newest_view(channel)
    local in_view = keys.set(view and view.addresses or {})
    for _, other in ipairs(channels) do
      if other.group == channel.group and not in_view[other.address] then return false end
    end
  end
  return true
end

local function await(session, channel, is_done)
  if not session.sim then return session.enter_foreground() end
  if changes.advance(session, is_done) then session.print(tostring(why.settings(channel))) end
end

-- Lists the open channels of a session that are in the group of `member`.
local function local_members(session, member)
  local members = {}
  for _, name in ipairs(session.names()) do
    local other = session.members[name]
    if other:is_open() and other.group == member.group then table.insert(members, other) end
  end
  return members
end

-- Says at which members a change that `member` has made is in force.
local function describe_reach(session, member, entry)
  if not entry.all then return member.name end
  local outside = {}
  local members = keys.sorted(keys.set(introspect.newest_view(member).members))
  for _, other in ipairs(local_members(session, member)) do
    if not keys.set(members)[other.name] then table.insert(outside, other.name) end
  end
  return format.names(members) .. (outside[1]
    and ("; not at %s, outside the view of %s"):format(format.names(outside), member.name) or "")
end

-- Lists what the journal entry of `member` does not show: the changes that an apply has made only
-- at other members, and the values after an undo if members differ.
local function list_exceptions(session, member, entry)
  local lines, seen = {}, {}
  for _, line in ipairs(entry.diff or {}) do
    if not keys.set(line.members)[member.name] then
      table.insert(lines, ("%s: %s"):format(format.names(line.members), line.text))
    end
  end
  for _, line in ipairs(entry.undo and entry.group_settings or {}) do
    local key = line.layer .. "." .. line.name
    local results = not (seen[key] or line.is_note)
      and query.read(session, line.layer, line.name)
    seen[key] = true
    if results and not results.is_uniform then
      for i, result in ipairs(results) do results[i] = result.member .. " " .. result.text end
      table.insert(lines, ("%s is now: %s"):format(key, table.concat(results, ", ")))
    end
  end
  return lines
end

-- Converts the results of a method such as stack:set to those of a REPL command: the journal entry,
-- the handle or "no changes"; or else nil, a code and a detail.
local function outcome(session, member, ok, entry, detail)
  local is_group_wide = ok and entry and entry.all
  for _, other in ipairs(is_group_wide and local_members(session, member) or {}) do
    local is_switched, code, missing = reconfig.await_mode_switch(other, entry)
    if code == "timeout" then return outcome(session, other, is_switched, code, missing) end
  end
  if not ok and entry == "timeout" and type(detail) == "table" then
    detail = (detail.committed and "the change is made, but still waits for %s; see why()"
      or detail.unknown and "the change may still be made: no answer from %s; see why()"
      or "nothing was changed: no answer from %s; see why()")
      :format(detail.missing[1] and format.names(detail.missing) or "the group")
  end
  if entry == "not joined" then detail = member.name .. " has not joined yet; see why()" end
  if not ok then return nil, entry, detail end
  if not entry and ok ~= true then return ok end
  if not entry then return "no changes" .. (detail and "\n" .. tostring(detail) or "") end
  local lines = list_exceptions(session, member, entry)
  rawset(entry, "where", entry.undo and lines[1] and member.name
    or describe_reach(session, member, entry))
  if detail then table.insert(lines, tostring(detail)) end
  return rawset(entry, "remark", lines[1] and table.concat(lines, "\n"))
end

-- Calls a stack method at each of `members`, or at none. The next undo() reverts all.
local function change_each(session, members, method, argument)
  local changed, names, first = {}, {}, nil
  for index, member in ipairs(members) do
    local is_valid, ok, entry, detail = pcall(member.stack[method], member.stack, argument)
    if not (is_valid and ok) then
      if entry == "timeout" then table.insert(changed, { member = member }) end
      for _, done in ipairs(changed) do done.member.stack:undo() end
      if not is_valid then error(ok, 0) end
      return nil, entry, ("%s: %s"):format(member.name, tostring(detail))
    end
    if entry and entry.set then table.insert(changed, { member = member, set = entry.set }) end
    names[index], first = member.name, first or entry
  end
  session.joint_changes = session.joint_changes or {}
  for _, done in ipairs(changed) do
    session.joint_changes[done.member.name .. " " .. done.set] = changed
  end
  return first and rawset(first, "where", format.names(names)) or "no changes"
end

--- Refuses a change that names no member while the prompt names one: it would not act on that one.
---@param session ReplSession
---@param change string a command, or the target of an assignment
---@param is_assignment? boolean
function changes.check_unnamed(session, change, is_assignment)
  if not session.used then return end
  errors.raise("%s: changes do not follow use; type %suse() and then repeat this", change,
    is_assignment and ("%s.%s = ... for that member, or "):format(session.used, change) or "")
end

local function make(session, member, method, argument, options)
  local is_used = type(options.members) == "table" and keys.set(options.members)[session.used]
  if is_used and not session.is_remote(session.used) then session.member(session.used) end -- Left?
  local is_direct = session.sim and introspect.has_stack(member)
    and not introspect.layer(member, "settings") and not (options.timeout or options.wait == false)
  if is_direct and reconfig.check_options(method, options).all then
    local members = options.members and {} or local_members(session, member)
    for index, name in ipairs(options.members or {}) do members[index] = session.member(name) end
    return change_each(session, members, method, argument)
  end
  local is_group_wide = options.all or options.members -- Then any member can request it.
  for _, other in ipairs(is_group_wide and local_members(session, member) or {}) do
    if not introspect.newest_view(member) then member = other end
  end
  local ok, result, detail
  for attempt = 1, MAX_ATTEMPTS do
    if attempt > 1 then session.print(escape.format("%s; trying again", detail)) end
    ok, result, detail = member.stack[method](member.stack, argument, options)
    if result ~= "reset" then break end
  end
  return outcome(session, member, ok, result, detail)
end

--- Calls stack:set or stack:apply. Returns what to print, or nil, a code and a detail.
---@param session ReplSession
---@param member neap.Channel
---@param method "set"|"apply"
---@param argument any
---@param options table
function changes.make(session, member, method, argument, options)
  local group = groups.only(session, method, member)
  return groups.within(session, group, make, session, member, method, argument, options)
end

--- Reverts the latest change of `member`, also at the members at which changes.make repeated it.
---@param session ReplSession
---@param member neap.Channel
function changes.undo(session, member)
  local latest = undo.candidate(member)
  local joint = latest and (session.joint_changes or {})[member.name .. " " .. latest.set]
  if not joint then return outcome(session, member, member.stack:undo()) end
  local names, first = {}, nil
  for _, done in ipairs(joint) do
    local entry = done.member:is_open() and undo.candidate(done.member)
    if entry and entry.set == done.set then
      local ok, result, detail = done.member.stack:undo()
      if not ok then return nil, result, ("%s: %s"):format(done.member.name, tostring(detail)) end
      names[#names + 1], first = done.member.name, first or result
    end
  end
  return rawset(first, "where", format.names(names))
end

--- Makes the change for an assignment, and prints its outcome. Raises an error on failure.
---@param session ReplSession
---@param member neap.Channel
---@param values table as for stack:set
---@param options table as for stack:set
function changes.assign(session, member, values, options)
  local entry, code, detail = changes.make(session, member, "set", values, options)
  if not entry then errors.raise("%s", tostring(detail or code)) end
  session.print(tostring(entry))
end

--- Makes the changes in the coroutine `co`, which runs an input of `session`, behave as above.
--- A channel calls `await` before a change waits for other members, and `assign` for an assignment.
---@param session ReplSession
---@param co thread
function changes.attach(session, co)
  session.console = session.console or {
    await = function(channel, is_done) await(session, channel, is_done) end,
    assign = function(channel, values) changes.assign(session, channel, values, {}) end,
    on_send_failed = function(channel, _, code, detail) -- The input may discard the result.
      session.command_failure = { command = channel.name .. ":send", code = code,
        detail = detail:match "[^\n]*" }
    end,
  }
  World.consoles[co] = session.console
end

return changes
