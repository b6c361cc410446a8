-- Lists the application's suspended coroutines, for the REPL command `tasks`.
--
-- The scheduler notes only when a coroutine was suspended. What it waits for is read from its call
-- stack: it is the function that the application's innermost frame has called, such as `sleep`.
-- Idle delivery workers and Neap's own coroutines have no such frame.

local Snapshot = require "neap.why.snapshot"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local text = require "neap.why.text"

local tasks = {}

-- These limits keep the answer to another member below the size limit of an RPC.
local MAX_TASKS, MAX_TEXT_BYTES = 100, 200
local TEXT_FIELDS = { "member", "task", "waits_in", "where" }

-- Returns `{ channel, task }` by coroutine for the handlers and services that have not returned.
local function find_handlers(world)
  local handlers, snapshot = {}, Snapshot.of(world)
  for _, channel in ipairs(snapshot.channels) do
    for _, callback in ipairs(snapshot:running_callbacks(channel)) do
      handlers[callback.co] = { channel = channel, is_callback = true,
        task = callback.message and "message from " .. callback.message.from or callback.name }
    end
    for _, call in ipairs(select(2, snapshot:activity(channel)):running()) do
      handlers[call.co] = { channel = channel, is_callback = true, task = call.name }
    end
  end
  return handlers
end

--- Formats a result of errors.frames on one line.
---@return string text such as "main.lua:9 wait_for_db < main.lua:12"
function tasks.format_frames(frames)
  local parts = {}
  for index, frame in ipairs(frames) do
    parts[index] = frame.name and frame.place .. " " .. frame.name or frame.place
  end
  return table.concat(parts, " < ")
end

-- Returns the row of a coroutine, or nil if it is not the application's or has been stopped.
local function describe(world, co, handler)
  local owner, is_spawned = world.owners[co] or world, world.cancellable[co]
  if coroutine.status(co) ~= "suspended" then return nil end
  if owner.dead or owner.cancelled and is_spawned then return nil end
  local frames = errors.frames(co)
  -- A function that has ended with a tail call, as in `return neap.sleep "1s"`, has no frame.
  if not (frames[1] or is_spawned or handler.is_callback) then return nil end
  local member = handler.channel or world:member_of(world.owners[co])
  return { member = member and member.name or "", task = handler.task or "coroutine",
    waits_in = frames[1] and frames[1].calling or "(tail call)",
    ns = world:now() - world.suspended_at[co],
    where = format.printable(tasks.format_frames(frames), MAX_TEXT_BYTES) }
end

local function precedes(a, b)
  if a.ns ~= b.ns then return a.ns > b.ns end
  for _, field in ipairs(TEXT_FIELDS) do
    if a[field] ~= b[field] then return a[field] < b[field] end
  end
  return false
end

--- Lists the coroutines that have waited longest. Those of a real process count for all its
--- members, unless they run a handler.
---@param world World
---@param name? string selects the coroutines of one member
---@return table list of `{ member, task, waits_in, ns, where }`; `total` includes those left out
function tasks.list(world, name)
  local list, handlers = {}, find_handlers(world)
  for co in keys.each(world.suspended_at) do -- any order: sorted below
    local row = describe(world, co, handlers[co] or {})
    if row and name and row.member == "" and not world.is_sim then row.member = name end
    if row and (not name or row.member == name) then list[#list + 1] = row end
  end
  table.sort(list, precedes)
  return { total = #list, unpack(list, 1, math.min(#list, MAX_TASKS)) }
end

local function check(is_valid) return is_valid or errors.raise "tasks: the reply is malformed" end

--- Formats a result of tasks.list, which may come from another member. Raises if it is malformed.
---@param list any
---@return string
function tasks.format(list)
  check(type(list) == "table" and type(list.total) == "number" and #list <= MAX_TASKS)
  if not list[1] then return "no coroutine of the application is waiting" end
  local rows = { { "member", "task", "waits in", "for", "where" } }
  for index, task in ipairs(list) do
    check(type(task) == "table" and type(task.ns) == "number")
    local cells = {}
    for _, field in ipairs(TEXT_FIELDS) do
      check(type(task[field]) == "string")
      cells[field] = format.printable(task[field], MAX_TEXT_BYTES)
    end
    rows[index + 1] =
      { cells.member, cells.task, cells.waits_in, text.elapsed(task.ns), cells.where }
  end
  local omitted = list.total - #list
  return format.columns(rows) .. (omitted > 0 and ("\n  ... and %.0f more"):format(omitted) or "")
end

return tasks
