-- The Lua side of channel:leave and channel:close. csrc/channel/leave.c has the phases and their
-- time limit. This module adds what only Lua knows to the first phase, and makes the result:
--
--   1. The callbacks that have yielded finish, and a building block hands over what it owes.
--   2. In a shutdown, so do those of its other channels, which may still send on this one.
--   3. The sends in the queues of send.lua go out, and no further ones are queued.
--
-- One coroutine of Neap does that, so the leave continues if its caller is cancelled.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local commands = require "neap.channel.commands"
local core = require "neap.core"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"

local leave = {}

-- In ns. After the queued sends have stalled, the healthy members get this long to confirm.
local LAST_WAIT = 1e9

--- What a leave or a close has left undone. It prints as a sentence.
---@class neap.Losses
---@field missing string[] The destinations that have not confirmed a message; empty with `raft`.
---@field unsent? integer The number of sends that callbacks had queued, and that never left.
---@field unfinished? string The messages, handlers or services that this member has not finished.

--- Returns the code and the detail of a closed channel's losses, or nothing if it has none.
---@param channel neap.Channel
---@return neap.ErrorCode? code
---@return neap.Losses? detail
function leave.read_losses(channel)
  local private = channel[PRIVATE]
  local losses, unsent = private.pointer.losses, private.sender.unsent
  local unfinished = losses.unfinished_code ~= 0 and ffi.string(losses.unfinished) or nil
  if not unfinished and (losses.code == 0 and not unsent or private.accepts_losses) then return end
  local missing, is_listed, parts = {}, {}, {}
  local function add_missing(name)
    if not is_listed[name] then table.insert(missing, name) end
    is_listed[name] = true
  end
  for index = 0, losses.count - 1 do add_missing(ffi.string(losses.members[index].name)) end
  for _, name in ipairs(unfinished and private.owed_to or {}) do add_missing(name) end
  local text = ffi.new("char[?]", 2 * C.NEAP_EVENT_TEXT)
  local code = C.neap_channel_describe_losses(private.pointer, text, 2 * C.NEAP_EVENT_TEXT)
  if code ~= 0 then table.insert(parts, ffi.string(text)) end
  if unsent then
    for _, name in ipairs(keys.sorted(unsent.destinations)) do add_missing(name) end
    table.insert(parts, ("%d queued messages were not sent"):format(unsent.count))
  end
  local detail = { missing = missing, unsent = unsent and unsent.count, unfinished = unfinished }
  return code ~= 0 and errors.code_name(code) or "closed",
    errors.detail(detail, table.concat(parts, "; "))
end

--- Returns the results of channel:leave for a channel that has closed.
---@param private table
---@return true|nil ok
---@return neap.ErrorCode? code
---@return neap.Losses? detail
function leave.result(private)
  if private.loss_code then return nil, private.loss_code, private.losses end
  return true
end

-- Yields until the sends that flow control has queued are out. Returns false if they have stalled,
-- or `deadline` has passed.
---@param private table
---@param deadline? number
---@return boolean
local function send_queued(private, deadline)
  local sender, world = private.sender, private.world
  if sender:count_queued() == 0 then return true end
  if deadline then return not sender:wait_for_queued(deadline - world:now(), nil, true) end
  return not sender:wait_for_queued(core.stall_limit(world.handle, private.id))
end

-- Returns what the leave waits for in Lua, if anything, and the time of its latest progress.
---@param private table
---@return string? work
---@return number progress_at
local function find_work(private)
  local work, progress_at = private.activity:find_awaited()
  if not private.find_owed then return work, progress_at end
  local names, owed_progress_at = private.find_owed()
  private.owed_to = names
  work = work or names[1] and "the handover to " .. table.concat(names, ", ") .. " is incomplete"
  return work, math.max(progress_at, owed_progress_at)
end

-- Yields until the application has finished, or the leave has given up on it.
---@param private table
local function drain(private)
  local world, polled_at = private.world, -1
  while not private.closed and private.pointer.losses.unfinished_code == 0 do
    local work, progress_at = find_work(private)
    local args = { work = work, has_progressed = progress_at >= polled_at }
    polled_at = world:now()
    local delay = commands.run(private, "poll_leave", args)
    if delay <= 0 then return end
    world:wait(world:waiter(), delay)
  end
end

--- The channels of one shutdown.
---@class LeaveGroup
---@field draining? integer the number of those whose handlers have not finished
---@field [integer] table the waiters of the others

---@param private table
---@param group LeaveGroup
local function await_group(private, group)
  group.draining = group.draining - 1
  while group.draining == 0 and group[1] do table.remove(group, 1).wake(true) end
  if group.draining == 0 or private.has_leave_caller then return end
  private.group_waiter = private.world:waiter()
  table.insert(group, private.group_waiter)
  private.world:wait(private.group_waiter)
  drain(private) -- A map may have taken further entries.
end

---@param private table
---@param timeout? number in ns; math.huge for none
---@param group? LeaveGroup
local function run(private, timeout, group)
  local world = private.world
  local deadline = timeout and world:now() + timeout
  local is_first = not private.closed and not private.pointer.leave_requested
  private.is_leaving = true
  if is_first then
    commands.run(private, "leave", { timeout = timeout == math.huge and 0 or timeout })
    if private.dispatcher:is_discarding() then private.dispatcher:deliver_later() end
  end
  if is_first or group then drain(private) end
  if group then await_group(private, group) end
  if not is_first or private.closed then return end
  -- A building block returns a time limit if none of its unconfirmed messages has to arrive.
  local limit = private.on_leave and private.on_leave()
  if limit then
    private.accepts_losses, deadline = true, math.min(deadline or math.huge, world:now() + limit)
  end
  private.sender.is_sealed = true
  local has_stalled = not send_queued(private, deadline)
  if limit then
    limit = math.max(deadline - world:now(), 1)
  elseif has_stalled and not deadline then
    limit = LAST_WAIT
  end
  commands.run(private, "confirm_leave", { limit = limit })
end

-- The coroutine has no owner, so it also runs while a simulated process is paused.
local function start(private, ...) private.world:resume(coroutine.create(run), private, ...) end

--- Leaves the group, once the caller has returned or yielded.
---@param private table
---@param timeout? number in ns; math.huge for none
---@param group? LeaveGroup initially an empty table
function leave.in_background(private, timeout, group)
  if group then group.draining = (group.draining or 0) + 1 end
  private.world:defer(function() start(private, timeout, group) end)
end

--- Makes a callback count as finished, because it cannot continue until the leave has ended.
---@param private table
---@param co thread any coroutine
function leave.excuse(private, co)
  if private.closed then return end
  private.activity:excuse(co)
  private.dispatcher:excuse(co)
  private.services:excuse(co)
  if private.state then private.state:excuse(co) end
end

--- Does so for the running coroutine and those that have resumed it, which os.exit never lets
--- continue.
---@param private table
function leave.excuse_active(private)
  local active = {}
  for _, call in ipairs(private.activity.calls) do table.insert(active, call.co) end
  for slot = 0, private.dispatcher.max_slot do -- One that has started a service is not in `calls`.
    active[#active + 1] = (private.dispatcher.workers[slot] or {}).co
  end
  for _, co in ipairs(active) do
    if coroutine.status(co) ~= "suspended" then leave.excuse(private, co) end
  end
end

--- A channel, with the internal method that a leave needs.
---@class LeavingChannel: neap.Channel
---@field wait_for_close fun(self, limit?: number): true|nil, neap.ErrorCode?, any

--- Leaves the group, and yields until the channel has closed.
---@param channel LeavingChannel
---@param timeout? number in ns; math.huge for none
---@return any ... as for channel:leave
function leave.await(channel, timeout)
  local private = channel[PRIVATE]
  local was_leaving = private.is_leaving
  leave.excuse(private, coroutine.running())
  -- The caller may be a handler for which the other channels of a shutdown wait.
  private.has_leave_caller = true
  if private.group_waiter then private.group_waiter.wake(true) end
  start(private, timeout)
  local ok, code, detail = channel:wait_for_close(was_leaving and timeout or nil)
  if ok then return true end
  return nil, code, detail or "an earlier leave is still in progress"
end

return leave
