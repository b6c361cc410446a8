-- The log of a raft channel, as the state machines of a replica (replica.lua) use it.
--
-- An entry is PREFIX and `{ command, id, number }` in the format of string.buffer. By the last
-- two, the proposer finds the caller that awaits the result. A command lists the name of a machine
-- and up to five arguments for its `apply`. These tables are lists, whose encoding is the same in
-- every process. The number is last, so that it serves as a tag (byte_map.lua).
--
-- A snapshot (replica_snapshot.lua) has a part for each machine. It is written from frozen copies,
-- while further entries are applied. A machine has these methods for it:
--
--     freeze(pause)      returns a function(writer) that writes the state as it is now
--     thaw()             if it exists, frees the copy, whether or not that has been written
--     load(reader)       returns the state that has been written, and changes nothing
--     restore(loaded)    replaces the state, once all machines have loaded theirs
--
-- Only the application's machine yields in `freeze`, because it has to encode its whole state. Its
-- commands wait in a backlog meanwhile, and those of maps and locks overtake them. The machines do
-- not read each other, so each still goes through the same states. The raft layer takes the backlog
-- for applied, so submit and read barriers also wait for it here.
--
-- An error in a machine stops the replica. Skipping the entry instead would let replicas differ,
-- because the error need not occur at all of them.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local buffer = require "string.buffer"
local copy_results = require "neap.replication.copy_results"
local core = require "neap.core"
local encoding = require "neap.replication.replica_snapshot"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local read_barrier = require "neap.channel.read_barrier"
local timeline = require "neap.channel.timeline"

local Log = {}
Log.__index = Log

--- The events whose handlers the application must not set.
Log.RESERVED = { "message", "batch", "state", "state_request" }

local PREFIX = "\0R1"
local MACHINES = { "map", "lock", "user" } -- In the order of a snapshot.
local SIMULATED_CHUNK_TIME = 1e6 -- Nanoseconds; about what encoding a chunk takes on a real host.
-- In ns. A commit waits for several slices. With much shorter ones, a busy member would leave
-- little time to its snapshot, and save many old values for it.
local SLICE = 5e6
-- Beyond this many bytes in the backlog, all entries wait. That is four default intervals between
-- snapshots. A command also counts with the approximate size of its tables.
local MAX_BACKLOG, COMMAND_OVERHEAD = 64 * 2 ^ 20, 256
local ELECTION_TIMEOUTS = 3 -- For a leave; an election starts within two.
local REFUSAL_DELAY = 1e7 -- In ns. A caller that retries at once must not block the event loop.
local OUTVOTED = "%s refuses requests, because its state differed from the majority's at index %.0f"
local ENCODING = "commands wait at %s, which is encoding its state for a snapshot"
local WRITE_OPTIONS, READ_OPTIONS = { timeout = "any" }, { timeout = "any", stale = "boolean" }

--- Creates the log of a channel. The caller fills in `machines`, and then calls Log:attach.
function Log.new(channel, compares)
  local private = channel[PRIVATE]
  if private.on_close or private.dispatcher.deliveries > 0 then
    errors.raise "replicate: the channel already has a replica, or has delivered entries"
  end
  return setmetatable({
    channel = channel, world = private.world, dispatcher = private.dispatcher,
    owner = private.world.owners[channel],
    id = channel.address:sub(-17), -- Random, so it differs from that of this member's past lives.
    machines = {}, -- by name
    request_count = 0,
    open_writes = 0, -- the proposals in progress, except those of locks
    results = {}, -- by request number: false while its caller waits, and then the list of results
    is_leader = false, is_leaving = false,
    applier = nil, -- the coroutine that is restoring a snapshot or applying the backlog
    backlog = nil, -- a list of entries, with `space` in bytes and the `waiters` for its end
    slice_end = 0, -- see share_loop
    failure = nil, -- why a machine has stopped the replica
    compares = compares,
    difference = nil, -- which replicas differ, according to the raft layer
    outvoted = nil, -- why requests are refused, while the state differs from the majority's
  }, Log)
end

-- ---- Time and coroutines ------------------------------------------------------------------------

--- Returns the time in nanoseconds on a clock that also runs while the host is suspended.
function Log:now()
  return self.world.is_sim and self.owner:now() or tonumber(C.neap_real_boot_clock())
end

--- Yields for `length` nanoseconds, if that is positive.
function Log:sleep(length)
  if length > 0 then self.world:wait(self.world:waiter(), math.ceil(length)) end
end

-- The caller may be a test or another run, but the coroutine must stop with the member.
local function as_member(self, method, ...)
  local world, caller = self.world, self.world.owner
  world.owner = self.owner
  method(world, ...)
  world.owner = caller
end

--- Calls f(...) in a coroutine of the member, after the caller has yielded.
function Log:spawn(f, ...) as_member(self, self.world.spawn_cancellable, f, nil, ...) end

--- Calls f(...) in a coroutine of the member, at once.
function Log:start(f, ...) as_member(self, self.world.start, f, ...) end

--- Calls a function of the application. Reports its error and returns false if it raises one.
function Log:call(f, ...)
  local ok, problem = errors.pcall(f, ...)
  if not ok then self.dispatcher:report(problem, f) end
  return ok
end

-- ---- Requests -----------------------------------------------------------------------------------

--- Tests whether the replica has neither stopped nor begun to leave, and is not outvoted.
function Log:is_running()
  return not (self.is_leaving or self.failure or self.outvoted) and self.channel:is_open()
end

--- Returns the results of a request while the replica is not running. May yield unless `at_once`.
function Log:refuse(at_once)
  local reason = self.channel:is_open() and not self.is_leaving and self.outvoted
  if not reason then return nil, "closed", self.failure or "the channel is closed" end
  if not at_once then self:sleep(REFUSAL_DELAY) end
  return nil, "refused", reason
end

--- Validates `{ timeout }`, and returns it in nanoseconds, or nil for the default.
function Log.limit(operation, options)
  local timeout = options ~= nil and Options.check(operation, options, WRITE_OPTIONS).timeout
  return timeout and quantity.ns(timeout) or nil
end

--- Raises a usage error unless the caller may wait for later entries.
function Log:check_can_wait(operation)
  self.world:check_can_wait(operation)
  if self.dispatcher:current() or self.applier and self.applier == coroutine.running() then
    errors.raise("%s: cannot wait for the log in apply or watch; use neap.spawn", operation)
  end
end

--- Says which members an operation is waiting for.
---@param is_unsent? boolean it is a write that has timed out before it was sent
function Log:describe_wait(is_unsent)
  local layer, silent = self.channel.raft, {}
  local status, patience = layer:status(), quantity.ns(layer.election_timeout)
  local leader = not status.leaderless_for and status.leader
  -- Under load, some entries are always being applied.
  local awaits_apply = status.applied_index < status.commit_index
    and (status.proposals == 0 and not is_unsent or status.stalled_for)
  if leader and awaits_apply then
    return "this member has committed entries that it has not applied; does apply or watch wait?"
  elseif leader and status.role ~= "leader" then
    return ("no answer from the leader %s"):format(leader)
  elseif status.leader and not leader then
    return ("no working leader for %s"):format(status.leaderless_for)
  end
  for _, member in ipairs(status.members) do
    local is_heard = member.self or not leader and member.reachable
      or member.silent_for and quantity.ns(member.silent_for) < patience
    if member.voter and not is_heard then table.insert(silent, member.name) end
  end
  return (leader and "no majority" or "no leader")
    .. (silent[1] and "; no answer from " .. table.concat(silent, ", ") or "")
end

local function explain(self, code, detail)
  if detail == ENCODING:format(self.channel.name) then return detail end
  local is_unsent = type(detail) == "table" and detail.sent == false
  if code == "timeout" and self.channel:is_open() then return self:describe_wait(is_unsent) end
  if code == "reset" then return "this member has fallen behind, and has missed the result" end
  if code == "closed" then return self.failure or "the channel is closed" end
  return tostring(detail or "the entry is committed, but this member has missed its result")
end

-- Yields until the backlog has ended. Returns false after `limit` nanoseconds, unless that is nil.
local function await_backlog(self, limit)
  local waiter, waiters = self.world:waiter(), self.backlog.waiters
  table.insert(waiters, waiter)
  return self.world:wait(waiter, limit) == true
end

-- Like await_backlog, for a request that began at the time `began`, with a `limit` as in `send`.
-- Returns true, or nil, a code and a detail.
local function finish_request(self, limit, began)
  if not self.backlog then return true end
  local channel, now = self.channel, self.world:now()
  if not channel:is_open() then return nil, "closed", "the channel is closed" end
  if not limit then limit, began = quantity.ns(channel.raft.timeout), now end
  local remaining = limit > 0 and math.max(began + limit - now, 0) or nil
  if await_backlog(self, remaining) and channel:is_open() then return true end
  if not channel:is_open() then return nil, "closed", "the channel is closed" end
  return nil, "timeout", ENCODING:format(channel.name)
end

-- Sends an entry synchronously. `limit` is in nanoseconds, or nil for the default.
local function send(self, entry, limit, is_urgent)
  local body, timeout = PREFIX .. buffer.encode(entry), limit and quantity.duration(limit)
  if is_urgent then return self.channel[PRIVATE].sender:send_urgent(body, timeout) end
  return self.channel:send(body, { rsvp = true, timeout = timeout })
end

--- Proposes a command, and yields until this member has applied it.
---@param operation string for error messages
---@param limit? number timeout in nanoseconds
---@param command table the name of a machine, and the arguments of its `apply`
---@param is_urgent? boolean overtake the commands that wait for capacity
---@return any ... the results of `apply`, or as for replica:submit
function Log:propose(operation, limit, command, is_urgent)
  self:check_can_wait(operation)
  if not self:is_running() then return self:refuse() end
  local number = self.request_count + 1
  self.request_count, self.results[number] = number, false
  local began = limit and self.world:now()
  local writes = command[1] == "lock" and 0 or 1
  self.open_writes = self.open_writes + writes
  local ok, code, detail = send(self, { command, self.id, number }, limit, is_urgent)
  self.open_writes = self.open_writes - writes
  if ok and not self.results[number] then
    code, detail = select(2, finish_request(self, limit, began))
  end
  local results = self.results[number]
  self.results[number] = nil
  if results and self.outvoted then return nil, "unknown", self.outvoted end
  if results then return unpack(results, 1, results.n) end
  local is_unknown = ok or type(detail) == "table" and detail.unknown
  return nil, is_unknown and "unknown" or code, explain(self, code, detail)
end

--- Like Log:propose, but in the background, and the command waits for a leader without limit. It is
--- lost if there is no capacity for it after raft.timeout, which bounds the waiting commands.
function Log:post(command, is_urgent)
  self:start(function()
    local entry = { command, "", 0 }
    local _, code, detail = send(self, entry, nil, is_urgent)
    if code ~= "timeout" or detail.unknown then return end
    self.channel:send(PREFIX .. buffer.encode(entry), { block = false })
  end)
end

--- Yields until this member has applied every entry that was committed before the call.
---@param machine? string "user" if the caller will read the application's state
---@return any ... true, or as for replica:read
function Log:read_barrier(operation, options, machine)
  options = Options.check(operation, options, READ_OPTIONS)
  local ok, code, detail = self:is_running(), "closed", nil
  if ok and not options.stale then
    self:check_can_wait(operation)
    ok, code, detail = read_barrier.run(self.channel[PRIVATE], { timeout = options.timeout },
      machine ~= "user")
  end
  if self.outvoted then return self:refuse(options.stale) end
  if ok and not self.failure then return true end
  code = ok and "closed" or code
  return nil, code, explain(self, code, detail)
end

-- ---- Entries and snapshots ----------------------------------------------------------------------

local function stop(self, what, problem)
  self.failure = ("the replica has stopped, because it cannot %s: %s")
    :format(what, problem:match "[^\n]*")
  self.dispatcher:report(self.failure .. problem:match "^[^\n]*(.*)")
  self.channel:close()
end

local function keep_results(self, entry, ...)
  if entry[2] == self.id and self.results[entry[3]] == false then
    self.results[entry[3]] = copy_results(...)
  end
end

local function apply(self, index, entry)
  local command = entry[1]
  keep_results(self, entry, self.machines[command[1]]:apply(index, command[2], command[3],
    command[4], command[5], command[6]))
end

local input = buffer.new()

-- Compiled code must not decode. An error there overwrites a slot of some caller's stack, even
-- under pcall, and it never runs the collector.
local function decode(bytes, len)
  local entry = core.call(input.decode, input:set(bytes, len))
  if #input > 0 then error("bytes follow the command", 0) end
  return entry
end

local function receive(self, msg)
  local bytes, len, backlog = msg.data, msg.len, self.backlog
  if len < #PREFIX or ffi.string(bytes, #PREFIX) ~= PREFIX then
    return self.dispatcher:warn { peer = msg.from,
      text = ("replicate: ignoring a message of %s that is not a command"):format(msg.from) }
  end
  local entry = decode(bytes + #PREFIX, len - #PREFIX)
  if not backlog or entry[1][1] ~= "user" then return apply(self, msg.index, entry) end
  if backlog.space > 0 then
    backlog.space, entry.index = backlog.space - len - COMMAND_OVERHEAD, msg.index
    return table.insert(backlog, entry)
  end
  await_backlog(self)
  if self.channel:is_open() then apply(self, msg.index, entry) end
end

-- A closed replica keeps its backlog, which tells a read that has yet to resume to fail.
local function end_backlog(self)
  local waiters = self.backlog and self.backlog.waiters or {}
  if self.channel:is_open() then self.backlog = nil end
  for _, waiter in ipairs(waiters) do waiter.wake(true) end
end

-- Lets the event loop run after a slice of work. time_slice.run could also interrupt `apply`.
local function share_loop(self)
  if self.world.is_sim or self:now() < self.slice_end then return end
  self:sleep(1)
  self.slice_end = self:now() + SLICE
end

local function apply_backlog(self)
  local backlog = self.backlog
  if not backlog then return end
  backlog.space = 0 -- New commands could otherwise arrive as fast as these are applied.
  self.applier = coroutine.running()
  for _, entry in ipairs(backlog) do
    if not self.channel:is_open() then break end
    local ok, problem = xpcall(apply, errors.traceback, self, entry.index, entry)
    if not ok then stop(self, ("apply entry %.0f"):format(entry.index), problem) end
    share_loop(self)
  end
  self.applier = nil
  end_backlog(self)
end

local function write_snapshot(self, out)
  local function write(chunk) assert(out:write(chunk)) end
  local function pause()
    if self.world.is_sim then self:sleep(SIMULATED_CHUNK_TIME) else share_loop(self) end
    write "" -- Shows that the handler makes progress, and fails if the channel has closed.
  end
  local machines = self.machines
  local parts = { map = machines.map:freeze(), lock = machines.lock:freeze() }
  self.backlog = { space = MAX_BACKLOG, waiters = {} }
  self.channel[PRIVATE].state:end_reading()
  parts.user = machines.user:freeze(pause)
  apply_backlog(self)
  local writer = encoding.writer(write, pause)
  for _, name in ipairs(MACHINES) do parts[name](writer) end
  local hash = writer:finish()
  write ""
  if self.compares then self.channel.raft:set_hash(("%.0f"):format(hash + 1)) end
end

-- The raft layer neither takes nor installs another snapshot until this has returned.
local function snapshot(self, out)
  local ok, problem = errors.pcall(write_snapshot, self, out)
  self.machines.map:thaw()
  self.machines.user:thaw()
  apply_backlog(self)
  if not ok then error(problem, 0) end
end

local function load(self, reader)
  local parts = {}
  for index, name in ipairs(MACHINES) do parts[index] = self.machines[name]:load(reader) end
  return parts
end

local function restore(self, reader)
  local parts = reader:finish()
  for index = #MACHINES, 1, -1 do -- Maps come last, because their watchers may read the others.
    self.machines[MACHINES[index]]:restore(parts[index])
  end
end

local function state_handler(self)
  local handler, reader = {}, nil
  local function try(...)
    self.applier = coroutine.running()
    local ok, problem = errors.pcall(...)
    self.applier = nil
    if not ok then stop(self, "restore a snapshot", problem) end
  end
  function handler.begin() reader = encoding.reader(function() return load(self, reader) end) end
  function handler.chunk(bytes) try(reader.feed, reader, bytes) end
  function handler.commit()
    try(restore, self, reader)
    reader = nil
  end
  return handler
end

-- Follows the raft layer's comparison of the replicas, and reports each new difference.
local function check_verdict(self)
  if not self.channel:is_open() then return end
  local status = self.channel.raft:status()
  local is_new = status.difference and status.difference ~= self.difference
    or status.outvoted_at and not self.outvoted
  self.difference = status.difference
  self.outvoted = status.outvoted_at and OUTVOTED:format(self.channel.name, status.outvoted_at)
  if not is_new then return end
  if self.outvoted then self:spawn(self.machines.lock.close, self.machines.lock) end
  local text = ("replicate: %s%s; check that apply and snapshot are deterministic, and see "
    .. '"Replicas that differ" in the guide "Operating a raft cluster"'):format(
    self.difference or "the replicas differ",
    self.outvoted and "; " .. self.outvoted or "")
  -- Without a handler, it is logged as an unhandled error.
  local write = self.dispatcher.handlers.error and timeline.log or timeline.add
  write(self.channel, "error", "replicas_differ", text)
  self:spawn(self.dispatcher.report, self.dispatcher, text)
end

--- Sets the channel's handlers, which starts the delivery of entries.
function Log:attach()
  local channel, private, locks = self.channel, self.channel[PRIVATE], self.machines.lock
  function private.on_leader(leader)
    self.is_leader = leader == channel.name
    if self.is_leader then locks:restart_leases() end
  end
  self.is_leader = channel.raft.role == "leader"
  channel:on("state_request", function(out) snapshot(self, out) end)
  channel:on("state", state_handler(self))
  channel:on("message", function(msg)
    local ok, problem = xpcall(receive, errors.traceback, self, msg)
    if not ok then stop(self, ("apply entry %.0f"):format(msg.index), problem) end
  end)
  if self.compares then
    function private.on_warning() check_verdict(self) end -- The layer warns of each change.
    check_verdict(self)
  else
    channel.raft:set_hash "0"
  end
  function private.await_backlog(limit, began) return finish_request(self, limit, began) end
  private.reserved = keys.set(Log.RESERVED)
  function private.on_leave()
    self.is_leaving = true
    locks:close()
    -- A lock whose release is lost expires. When a whole cluster stops, the last voters therefore
    -- need not wait for a majority, but only for as long as an election may take.
    -- The same goes for a write whose caller a shutdown has ended, and which nobody was promised.
    local has_callers = self.open_writes > 0 and not (self.owner and self.owner.cancelled)
    if has_callers or not channel:is_open() then return nil end
    return ELECTION_TIMEOUTS * quantity.ns(channel.raft.election_timeout)
  end
  function private.on_close()
    self.is_leader = false
    self:spawn(locks.close, locks)
    self.machines.map:close()
    self.machines.user:thaw()
    end_backlog(self)
  end
end

return Log
