-- A replica of the state that a group keeps in the log of its raft layer.
--
-- The state has three parts, each a deterministic state machine: the application's own, the maps
-- (linearizable_map.lua) and the locks (replica_lock.lua). Every replica runs the last two from its
-- first entry, so a member can begin to use a map or a lock at any time.

local ByteMap = require "neap.replication.byte_map"
local Locks = require "neap.replication.replica_lock"
local Log = require "neap.replication.replica_log"
local Maps = require "neap.replication.linearizable_map"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local encoding = require "neap.replication.replica_snapshot"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local results = require "neap.base.results"
local serialize = require "neap.base.serialize"

-- ---- The application's state machine ------------------------------------------------------------

local NO_MACHINE = "other members have a state machine, but neap.replicate got no 'apply' here"

-- Returns a function that calls `f`, and raises an error if that returns nil or false and a reason.
local function raising(name, f)
  local function check(...)
    local result, reason, detail = ...
    if result or reason == nil then return ... end
    local suffix = detail ~= nil and ": " .. tostring(detail) or ""
    error(("%s() has failed: %s%s"):format(name, tostring(reason), suffix), 0)
  end
  return f and function(...) return check(f(...)) end
end

-- Returns the results of a function of the application, unless they would pass for Neap's failure.
local function own_results(...)
  local result, code, detail = ...
  if not rawequal(result, nil) or type(code) ~= "string" then return ... end
  local text, is_reserved = results.describe_failure(code, detail)
  if is_reserved or code == "unknown" then return nil, "error", text end
  return ...
end

local function results_of_apply(...)
  if select("#", ...) == 0 then return true end
  return own_results(...)
end

-- Adapts the application's `apply`, `snapshot` and `restore` to the interface of a state machine in
-- replica_log.lua. A snapshot starts with a boolean, which tells whether the application has a
-- state.
local function user_machine(log, options)
  local apply = options.apply
  local snapshot = raising("snapshot", options.snapshot)
  local restore = raising("restore", options.restore)
  if apply and log.world.wrap_apply then
    apply = log.world.wrap_apply(log.channel,
      { apply = apply, snapshot = snapshot, restore = restore, compare = options.compare })
  end
  local machine, chunks = {}, ByteMap.new()
  function machine.apply(_, index, bytes)
    if not apply then error(NO_MACHINE, 0) end
    return results_of_apply(apply(serialize.read(bytes), index))
  end
  function machine.freeze(_, pause)
    local put_state = snapshot and encoding.freeze(chunks, pause, snapshot())
    return function(writer)
      writer:put(snapshot ~= nil)
      if put_state then put_state(writer) end
    end
  end
  function machine.thaw() chunks:clear() end
  function machine.load(_, reader) return reader:get() and { state = reader:get() } end
  function machine.restore(_, loaded)
    if not loaded then return end
    if not restore then error(NO_MACHINE, 0) end
    restore(loaded.state)
  end
  return machine
end

-- ---- Public methods -----------------------------------------------------------------------------

--- A member's copy of the state of a group with consensus, created by neap.replicate.
---@class neap.Replica
---@field channel neap.Channel The underlying channel.
local Replica = {}
Replica.__index = Replica

--- Options of the functions that write to a neap.Replica.
---@class neap.WriteOptions: NeapStrict
---@field timeout? neap.DurationLike Time limit (default: raft.timeout without progress); 0: none.

--- Options of the functions that read from a neap.Replica.
---@class neap.ReadOptions: NeapStrict
---@field timeout? neap.DurationLike As in neap.WriteOptions.
---@field stale? boolean Read the local copy without yielding. This needs no majority, but can miss
---  any number of writes. After a restart, it can be older than an earlier read, or empty.

--- Proposes a command, and yields until a majority has stored it and this member has applied it.
--- The commands of one process are applied at most once, and in the order of the calls.
---@api replica:submit
---@param command any a boolean, number, string or table of these, up to 1 MiB
---@param options? neap.WriteOptions
---@return any result copies of all results of `apply`, up to 4096; true if it has none
---@return neap.ErrorCode? code "unknown" if the command may have been applied, or may still be.
---  With "timeout", "closed", "too big" or "refused", it is never applied. With "error", it is
---  applied, but `apply` has returned too many results, or nil and a code of Neap's.
---@return string? detail names the members that have not answered
function Replica:submit(command, options)
  local limit = Log.limit("submit", options)
  if not self.has_machine then errors.raise "submit: neap.replicate got no option 'apply'" end
  if command == nil then errors.raise "submit: the command must not be nil" end
  -- The size is checked when the command is sent.
  local bytes, problem = serialize.write(command, "command", math.huge)
  if not bytes then errors.raise("submit: %s", problem) end
  return self.log:propose("submit", limit, { "user", bytes })
end

--- Yields until this member has applied every command that has completed at any member, and then
--- calls a function that reads the state. This writes nothing to the log.
---@api replica:read
---@param f (fun(): ...) must not change the state
---@param options? neap.ReadOptions
---@return any result the results of `f` itself, not copies, or nil after a failure
---@return neap.ErrorCode? code "timeout", "closed", or "would block" if thousands of reads are
---  waiting; "refused" if this member's state differs from that of a majority; "error" if `f` has
---  returned nil and a code of Neap's, which `detail` has
---@return string? detail names the members that have not answered
function Replica:read(f, options)
  argument.typed("read", "the first argument", f, "function")
  local ok, code, detail = self.log:read_barrier("read", options, "user")
  if not ok then return nil, code, detail end
  return own_results(f())
end

local function reject_quota(operation, options)
  if type(options) ~= "table" or rawget(options, "quota") == nil then return end
  errors.raise("%s: 'quota' is not an option, because all maps and members share one; call "
    .. "replica:set_quota(size)", operation)
end

--- Returns the map with this name, which is empty at first. Does not yield.
---@api replica:linearizable_map
---@param name string
---@return neap.LinearizableMap map
function Replica:linearizable_map(name, ...)
  reject_quota("linearizable_map", ...)
  public.check_count("replica:linearizable_map", 2, self, name, ...)
  return self.log.machines.map:open(argument.typed("linearizable_map", "the name", name, "string"))
end

--- Limits the total size of all maps, at all members and across restarts. Yields like
--- replica:submit. A write that would raise replica:usage above the quota fails with "over quota".
---@api replica:set_quota
---@param size neap.SizeLike|integer such as "300MB", or bytes; 0 for no limit; a new group has 1 GB
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code as for replica:submit
---@return string? detail
function Replica:set_quota(size, options)
  local limit = Log.limit("set_quota", options)
  if type(size) == "number" and not argument.is_integer(size, 0, 2 ^ 53) then
    errors.raise("set_quota: expected a whole number of bytes from 0, got %s", size)
  end
  if type(size) == "number" then size = quantity.size(size) end
  local bytes, problem = quantity.read(size, "bytes")
  if not bytes then errors.raise("set_quota: %s", problem) end
  return self.log:propose("set_quota", limit, { "map", "set_quota", tonumber(bytes) })
end

--- Returns the total size of all maps, and their quota, in bytes. Yields like replica:read. Each
--- key counts with its encoded value, the name of its map and about 65 bytes; each map like a key.
---@api replica:usage
---@param options? neap.ReadOptions
---@return { bytes: integer, quota: integer }|nil usage
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Replica:usage(options)
  local ok, code, detail = self.log:read_barrier("usage", options)
  if not ok then return nil, code, detail end
  local maps = self.log.machines.map
  return { bytes = maps:usage(), quota = maps.quota }
end

--- Returns a new contender for the lock with this name. Does not yield, and does not acquire it.
--- Contenders exclude each other, also within one process.
---@api replica:lock
---@param name string
---@param options? neap.LockOptions
---@return neap.Lock lock
function Replica:lock(name, options)
  return self.log.machines.lock:open(argument.typed("lock", "the name", name, "string"), options)
end

--- Makes this member a candidate in the election with this name, until it resigns or leaves. Does
--- not yield. The leader is the holder of the lock with the same name, and need not be the leader
--- of the raft layer.
---@api replica:election
---@param name string
---@param options? neap.ElectionOptions
---@return neap.Election election
function Replica:election(name, options)
  argument.typed("election", "the name", name, "string")
  return self.log.machines.lock:elect(name, options)
end

--- Applies the commands that have arrived, releases this member's locks, and leaves the group. So
--- does channel:leave, and the end of neap.run. A voter remains a voter, and can return with its
--- data directory. Without a majority, the leave fails only if a caller waits for a write; the
--- locks then expire.
---@api replica:leave
---@return any ... the results of channel:leave
function Replica:leave() return self.channel:leave() end

public.refuse(Replica, "map", "use replica:linearizable_map, which is safe in a partition, or "
  .. "neap.eventual_map, which accepts writes on each side of one")
public.class(Replica, "replica",
  "change the state with replica:submit(command), and the quota with replica:set_quota(size)")

function Replica.__tostring(replica) return "replica at " .. tostring(replica.channel) end

-- ---- Construction -------------------------------------------------------------------------------

--- Options of neap.replicate, in addition to those of neap.join. Give all three functions or none.
--- The handlers "message", "batch", "state" and "state_request" are reserved.
---@class neap.ReplicateOptions: neap.JoinOptions
---@field stack? string|neap.StackDescription Must contain the raft layer (default "raft").
---@field apply? fun(command: any, index: integer): ... Changes the state, and gives the results of
---  replica:submit. It runs at every member, and again after a restart, so it must depend only on
---  the state and its arguments, have no other effects, and not yield. If it raises an error, the
---  replica stops and closes its channel.
---@field snapshot? fun(): any Returns the whole state, as a plain value. Tables may be shared or
---  cyclic, but have no metatables. The result is read later, so only `apply` may change it. Until
---  it is encoded, commands and replica:read wait, while maps and locks go on unless 64 MiB of
---  commands are waiting. If it raises an error or returns `nil, reason`, no snapshot is stored and
---  the log is kept.
---@field restore? fun(state: any): any Replaces the whole state with a copy of a result of
---  `snapshot`. If it raises an error or returns `nil, reason`, the replica stops.
---@field compare? boolean Compare the state with the other members at snapshots (default true). A
---  difference is an error, and a member that is outvoted by a majority refuses requests.

local MACHINE_OPTIONS = { apply = "function", snapshot = "function", restore = "function",
  compare = "boolean" }
local OPTIONS = { apply = "function", snapshot = "function", restore = "function", stack = "any",
  name = "string", metadata = "string", with = "any", on = "table", compare = "boolean" }

local function open_channel(join, group, options)
  for _, event in ipairs(Log.RESERVED) do
    if options.on and options.on[event] then
      errors.raise("replicate: the '%s' handler is reserved", event)
    end
  end
  return join(group, { stack = options.stack or "raft", name = options.name,
    metadata = options.metadata, with = options.with, on = options.on })
end

--- Implements neap.replicate, which documents the other parameters and the results.
---@param join function neap.join
return function(join, group, options)
  reject_quota("replicate", options)
  local is_channel = introspect.is_channel(group)
  options = Options.check("replicate", options, is_channel and MACHINE_OPTIONS or OPTIONS)
  if not options.apply ~= not options.snapshot or not options.apply ~= not options.restore then
    errors.raise "replicate: the options 'apply', 'snapshot' and 'restore' must be given together"
  end
  local channel, code, detail = group, nil, nil
  if not is_channel then channel, code, detail = open_channel(join, group, options) end
  if not channel then return nil, code, detail end
  if not channel:is_open() then
    if not is_channel then channel:close() end -- A layer's error may have stopped it.
    return nil, "closed", "the channel is closed"
  end
  if not keys.set(channel.stack:layers()).raft then
    if not is_channel then channel:close() end
    errors.raise "replicate: the stack must contain the raft layer; use stack = \"raft\""
  end
  local log = Log.new(channel, options.compare ~= false)
  log.machines = { user = user_machine(log, options), map = Maps.new(log), lock = Locks.new(log) }
  log:attach()
  return setmetatable({ channel = channel, log = log, has_machine = options.apply ~= nil }, Replica)
end
