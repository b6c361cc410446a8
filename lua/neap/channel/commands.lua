-- The commands by which the application acts on a channel, each declared once.
--
--     commands.run(private, "flush", { timeout = 5e9 })    is recorded as { "flush", "ann", 5e9 }
--
-- Running, recording and replaying all go through commands.run. A replay has only the declared
-- fields, so an action must depend on nothing else in `args`. No action yields.

local C = require "neap.base.cdef"
local core = require "neap.core"
local events = require "neap.runtime.events"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local send_options = require "neap.channel.send_options"

local c_timeout, copy_options = send_options.c_timeout, send_options.copy

local commands = {}

---@class ChannelCommand
---@field [integer] string the fields that are recorded by position, after the name and the channel
---@field named? string[] Those that are recorded by name, unless they are false. `to` is a peer.
---  runtime/recorder.lua reserves `after`, `at`, `by`, `call`, `drained` and `late`.
---@field is_nested? boolean `args` is recorded as a whole instead
---@field needs? "channel"|"stack" It fails with NEAP_CLOSED, unrecorded, if the channel is closed.
---  "stack": also if a layer has failed.
---@field run fun(private: table, args: table): ...
---@field done? fun(args: table, result: any): table? the part that was carried out, to record only

---@type table<string, ChannelCommand>
local rows = {}
commands.declared = rows

local function with_reason(id, reason)
  return tonumber(id), reason[0] ~= nil and ffi.string(reason[0]) or nil
end

--- Returns the sender's record of a send as a struct neap_send, which is valid until the next call.
---@param private table the channel's private state
---@param entry table
function commands.to_send(private, entry)
  local send, body = private.sender.scratch, entry.body
  send.to, send.correlator = entry.to, entry.correlator or 0
  if entry.correlator then send.call_id = entry.call_id end
  send.body, send.len, send.null_body = body, entry.borrowed_len or body and #body or 0, not body
  send.rsvp, send.is_table = entry.rsvp or false, entry.is_table or false
  send.waited = entry.waited or 0
  copy_options(send, entry)
  return send
end

rows.send = { named = send_options.fields, needs = "stack", run = function(private, entry)
  if entry.flush then
    return C.neap_bind_flush_sent(private.pointer, entry.to, c_timeout(entry.timeout))
  end
  local send = commands.to_send(private, entry)
  local code = C.neap_bind_send(private.pointer, send)
  if code >= 0 and private.world.observers.on_send then
    private.world:notify("on_send", private.channel, send.len, entry.to, entry.body)
  end
  return code
end }

rows.call = { is_nested = true, needs = "stack", run = function(private, args)
  return (private.rpc or private.channel:call_endpoint()):start(args)
end }

-- `len` is needed only for a body that is not a string, which a recorded one always is.
rows.reply = { "id", "code", named = { "body" }, needs = "stack", run = function(private, args)
  local body = args.body
  C.neap_channel_reply(private.pointer, args.id, args.code, body, args.len or body and #body or 0)
end }

rows.flush = { "timeout", needs = "stack", run = function(private, args)
  local reason = ffi.new "const char *[1]"
  return with_reason(C.neap_channel_flush(private.pointer, c_timeout(args.timeout), reason), reason)
end }

rows.barrier = { "timeout", needs = "stack", run = function(private, args)
  return tonumber(C.neap_channel_read_barrier(private.pointer, c_timeout(args.timeout)))
end }

rows.leave = { "timeout", needs = "channel", run = function(private, args)
  core.leave(private.world.handle, private.id, args.timeout)
end }

-- Returns the time until the next poll, or 0; see neap_channel_poll_leave.
rows.poll_leave = { named = { "work", "has_progressed" }, needs = "channel",
  run = function(private, args)
    return core.poll_leave(private.world.handle, private.id, args.work, args.has_progressed)
  end }

rows.confirm_leave = { "limit", needs = "channel", run = function(private, args)
  core.confirm_leave(private.world.handle, private.id, args.limit)
end }

rows.close = { needs = "channel", run = function(private)
  core.close(private.world.handle, private.id)
  if private.pointer.state == C.NEAP_CHANNEL_CLOSED then private.channel:mark_closed() end
end }

-- Tells the stack whether there is a "membership" handler.
rows.policy = { "is_set", needs = "channel", run = function(private, args)
  C.neap_channel_set_policy(private.pointer, args.is_set)
end }

-- Orders the members of a proposed view; see policy.run.
rows.ordered = { "proposal_id", "ranks", needs = "channel", run = function(private, args)
  local list = ffi.new("uint16_t[?]", #args.ranks + 1, args.ranks)
  C.neap_channel_order_view(private.pointer, args.proposal_id, list, #args.ranks)
end }

-- Marks the change with the number `set` as reverted in the journal.
rows.undone = { "set", needs = "channel", run = function(private, args)
  C.neap_journal_mark_undone(private.pointer.journal, args.set)
end }

-- ---- Delivery (deliver.lua) ---------------------------------------------------------------------

rows.serve = { run = function(private) private.dispatcher:deliver_waiting() end }

rows.hold = { "is_held",
  run = function(private, args) private.dispatcher.is_held = args.is_held end }

rows.excuse = { "slot", needs = "channel",
  run = function(private, args) private.dispatcher:replace_worker(args.slot) end }

rows.fail = { "slot", needs = "channel",
  run = function(private, args) private.dispatcher:mark_failed(args.slot) end }

rows.excuse_service = { "id", needs = "channel",
  run = function(private, args) C.neap_channel_excuse_service(private.pointer, args.id) end }

rows.event_waits = { "waits",
  run = function(private, args) private.dispatcher:set_event_waits(args.waits) end }

-- ---- State transfer (state.lua) -----------------------------------------------------------------

-- Returns a request id, 0 if there is nothing to fetch, or an error code and perhaps a reason.
rows.get_state = { named = { "to", "timeout" }, needs = "channel", run = function(private, args)
  local reason = ffi.new "const char *[1]"
  local id = C.neap_channel_get_state(private.pointer, args.to, args.timeout or 0, reason)
  return with_reason(id, reason)
end }

-- Tells the channel whether there is a "state" handler.
rows.state_handler = { "is_set", needs = "channel", run = function(private, args)
  C.neap_fetch_set_handler(private.pointer, args.is_set)
end }

rows.keep_state = { needs = "channel",
  run = function(private) C.neap_fetch_keep_state(private.pointer) end }

-- Returns the struct neap_fetch_step that is due, or nil. The last steps follow a close.
rows.fetch_next = { run = function(private)
  local step = ffi.new "struct neap_fetch_step"
  return private.pointer and C.neap_fetch_next(private.pointer, step) and step or nil
end }

rows.fetch_done = { "action", "attempt", named = { "failure" }, run = function(private, args)
  if not private.pointer then return end
  C.neap_fetch_done(private.pointer, args.action, args.attempt, args.failure)
end }

rows.fetch_stop = { "reason", run = function(private, args)
  if private.pointer then C.neap_fetch_stop(private.pointer, args.reason) end
end }

-- The provider replies to the layer with an event. state_stop has a `reason`.
rows.state_event = { "event", "request_id", named = { "reason" },
  needs = "channel", run = function(private, args)
    local c_args = ffi.new "struct neap_state_args" --[[@as any]]
    c_args.request_id = args.request_id
    c_args.data, c_args.len = args.reason, args.reason and #args.reason or 0
    return C.neap_channel_send_state(private.pointer, events.describe(args.event).kind, c_args)
  end }

-- Sends as much of `bytes`, from `offset` on, as flow control allows. Returns how many that were,
-- or an error code. `total_bytes` is the size of the whole state, or 0.
rows.state_write = { "request_id", named = { "bytes", "total_bytes" }, needs = "channel",
  run = function(private, args)
    local offset = args.offset or 0
    return tonumber(C.neap_channel_write_state(private.pointer, args.request_id,
      ffi.cast("const char *", args.bytes) + offset, #args.bytes - offset, args.total_bytes))
  end,
  done = function(args, accepted)
    local offset = args.offset or 0
    return accepted > 0 and { request_id = args.request_id, total_bytes = args.total_bytes,
      bytes = args.bytes:sub(offset + 1, offset + accepted) } or nil
  end }

-- The application begins or finishes reading its state. The stack takes a digest at both points.
rows.digest = { "event", "request_id", needs = "channel", run = function(private, args)
  local kind = events.describe(args.event).kind
  return core.state_digest(private.world.handle, private.id, kind, args.request_id)
end }

rows.drained = { "barrier_id", "code", needs = "channel", run = function(private, args)
  C.neap_channel_drained(private.pointer, args.barrier_id, args.code)
end }

-- ---- Running ------------------------------------------------------------------------------------

local function record(private, name, args)
  local row = rows[name]
  local entry = { name, private.label, row.is_nested and args or nil }
  for index, field in ipairs(row) do entry[index + 2] = args[field] end
  for _, field in ipairs(row.named or {}) do entry[field] = args[field] or nil end
  entry.to = entry.to and message.address(args.to)
  private.world:input(entry)
end

--- Runs a command, and adds it to the simulation's recording even if the stack then refuses it.
---@param private table the channel's private state
---@param name string
---@param args table
---@return any ... the results of the action, or NEAP_CLOSED and the error of a failed layer, if any
function commands.run(private, name, args)
  local row = rows[name]
  if private.closed and row.needs or private.layer_error and row.needs == "stack" then
    return C.NEAP_CLOSED, private.layer_error
  end
  if not private.world.tracks_input then return row.run(private, args) end
  if not row.done then
    record(private, name, args)
    return row.run(private, args)
  end
  local result = row.run(private, args)
  local part = row.done(args, result)
  if part then record(private, name, part) end
  return result
end

--- Runs the command that an entry of a recording describes.
---@param private table the channel's private state
---@param entry table its `to`, if any, must be the address of a member
function commands.replay(private, entry)
  local row = rows[entry[1]]
  local args = row.is_nested and entry[3] or {}
  for index, field in ipairs(row) do args[field] = entry[index + 2] end
  for _, field in ipairs(row.named or {}) do args[field] = entry[field] end
  if entry.to then args.to = private.by_address[entry.to] end
  commands.run(private, entry[1], args)
end

return commands
