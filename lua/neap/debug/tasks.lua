-- Lists the application's suspended coroutines, for the REPL command `tasks`.
--
-- The scheduler records when a coroutine was suspended, but not what it waits for. This module
-- reads that from the call stack: the innermost frame of the application's code is calling the
-- function that waits, such as `sleep`. Idle delivery workers and Neap's own coroutines have no
-- frame of the application, and are left out.

local Snapshot = require "neap.debug.why.snapshot"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local shape = require "neap.base.shape"
local text = require "neap.debug.why.text"

local tasks = {}

-- These limits keep the answer to another member below the size limit of an RPC.
local MAX_TASKS, MAX_TEXT_BYTES = 100, 200

-- Returns a table that maps the coroutine of each running handler or RPC service to `{ channel,
-- task, is_callback }`, where `task` describes the callback.
local function find_handlers(world)
  local handlers, snapshot = {}, Snapshot.of(world)
  for _, channel in ipairs(snapshot.channels) do
    for _, call in ipairs(snapshot:activity(channel).calls) do
      local message = snapshot:message_of(call)
      handlers[call.co] = { channel = channel, is_callback = true,
        task = message and "message from " .. message.from or call.name }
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
  -- After a tail call such as `return neap.sleep "1s"`, the application's function has no frame.
  -- Its coroutine is still listed if the application has spawned it, or if it runs a callback.
  if not (frames[1] or is_spawned or handler.is_callback) then return nil end
  local member = handler.channel or world:member_of(world.owners[co])
  return { member = member and member.name or "", task = handler.task or "coroutine",
    waits_in = frames[1] and frames[1].calling or "(tail call)",
    ns = world:now() - world.suspended_since[co],
    where = format.printable(tasks.format_frames(frames), MAX_TEXT_BYTES) }
end

local function precedes(a, b)
  if a.ns ~= b.ns then return a.ns > b.ns end
  return a.member .. a.task .. a.where .. a.waits_in < b.member .. b.task .. b.where .. b.waits_in
end

--- Lists the coroutines that have waited longest. A real process can have several members. A
--- coroutine that cannot be attributed to one of them is listed for each `name`.
---@param world World
---@param name? string selects the coroutines of one member
---@return table list `rows` as in read_row, and a `total` that includes those left out
function tasks.list(world, name)
  local list, handlers = {}, find_handlers(world)
  for co in keys.each(world.suspended_since) do -- any order: sorted below
    local row = describe(world, co, handlers[co] or {})
    if row and name and row.member == "" and not world.is_sim then row.member = name end
    if row and (not name or row.member == name) then list[#list + 1] = row end
  end
  table.sort(list, precedes)
  return { total = #list, rows = { unpack(list, 1, MAX_TASKS) } }
end

local read_row = shape.record { member = shape.text, task = shape.text, waits_in = shape.text,
  ns = shape.number, where = shape.text }
local read_reply = shape.record { total = shape.number, rows = shape.cut_list(read_row, MAX_TASKS) }

--- Formats a result of tasks.list, which may come from another member. Raises if it is malformed.
---@param reply any
---@return string
function tasks.format(reply)
  local list = read_reply(reply, "tasks: reply")
  if not list.rows[1] then return "no coroutine of the application is waiting" end
  local rows = { { "member", "task", "waits in", "for", "where" } }
  for index, row in ipairs(list.rows) do
    rows[index + 1] = { row.member, row.task, row.waits_in, text.elapsed(row.ns), row.where }
  end
  local omitted = list.total - #list.rows
  return format.columns(rows) .. (omitted > 0 and ("\n  ... and %.0f more"):format(omitted) or "")
end

return tasks
