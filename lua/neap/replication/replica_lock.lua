-- The locks and elections of a replica (replica.lua).
--
-- A lock is a queue of claims in the replicated state. The first claim has the lock, and its token
-- is the index of the entry that made it the first. Every claim is a lease (Gray and Cheriton,
-- 1989), so a member that dies while it waits delays nobody for longer than a holder would.
--
--     claim    adds a claim or renews it; its member proposes this RENEWALS times per lease
--     drop     removes a claim: a release, or an expiry, which names the renewal that has run out
--              and has no effect if a later one precedes it
--
-- These commands overtake the writes that wait for capacity. Only a holder's release does not, so
-- that it follows the writes that were made under the lock.
--
-- Why two members never find held() true at once: a member trusts its claim for TRUSTED of a lease
-- from the time at which it proposed a renewal that has succeeded. The leader proposes the expiry a
-- full lease after it has applied that renewal, which is later. A release is proposed only after
-- held() has turned false. Clocks are read only to decide when to propose, never in `apply`.

local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local new_heap = require "neap.base.heap"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"

local TRUSTED = 0.8 -- Allows one clock to be 10% slow while another is 10% fast.
local RENEWALS = 4 -- With the default lease, a holder outlasts 5.5 s without a leader.
local RETRIES = 20 -- Per lease, after a renewal has failed at once. A guess.
local DEFAULT_LEASE, MIN_LEASE = "10s", 1e8
local MAX_NAME = 65536 -- In bytes. Each renewal repeats the name, and must fit in an entry.

-- ---- The state machine --------------------------------------------------------------------------

local Locks = {}
Locks.__index = Locks

function Locks.new(log)
  return setmetatable({
    log = log,
    -- By lock name, a list of `{ id, member, lease, renewal, token }`. Each claim also has an
    -- `expiry` of `{ at, name, claim }`, which is not replicated: `at` is the local time at which
    -- to propose it.
    queues = {},
    expiries = new_heap(), -- those of all claims
    attempts = {}, -- by id, this process's side of its claims; see Lock:acquire
    attempt_count = 0,
    expirer = nil, -- the waiter of expire_claims, while that is running
    next_due = math.huge, -- the time at which it wakes
  }, Locks)
end

local function first_claim(self, name) return self.queues[name] and self.queues[name][1] end

local function postpone(self, expiry, now)
  self.expiries:remove(expiry)
  expiry.at = now + expiry.claim.lease
  self.expiries:add(expiry)
end

-- Runs at the leader while there are claims.
local function expire_claims(self)
  local log = self.log
  while log.is_leader do
    local now = log:now()
    self.expirer = log.world:waiter()
    while self.expiries[1] and self.expiries[1].at <= now do
      local expiry = self.expiries[1]
      postpone(self, expiry, now) -- In case the proposal fails.
      log:post({ "lock", "drop", expiry.name, expiry.claim.id, expiry.claim.renewal }, true)
    end
    if not self.expiries[1] then break end
    self.next_due = self.expiries[1].at
    log.world:wait(self.expirer, math.ceil(self.next_due - now))
  end
  self.expirer = nil
end

local function restart_lease(self, name, claim)
  claim.expiry = claim.expiry or { name = name, claim = claim }
  postpone(self, claim.expiry, self.log:now())
  if self.expirer then
    if claim.expiry.at < self.next_due then self.expirer.wake() end
  elseif self.log.is_leader then
    self.expirer = self.log.world:waiter()
    self.log:spawn(expire_claims, self)
  end
end

--- Gives every claim a full lease. After an election, its member may not yet have had a chance to
--- renew it.
function Locks:restart_leases()
  for _, name in ipairs(keys.sorted(self.queues)) do
    for _, claim in ipairs(self.queues[name]) do restart_lease(self, name, claim) end
  end
end

local function wake(self, claim)
  local attempt = claim and self.attempts[claim.id]
  if attempt then attempt.changed.wake() end
end

--- Applies `"claim", name, id, lease, member` or `"drop", name, id, renewal`.
function Locks:apply(index, action, name, id, number, member)
  local queue, at = self.queues[name] or {}, 1
  while queue[at] and queue[at].id ~= id do at = at + 1 end
  if action == "claim" then
    queue[at] = queue[at] or { id = id, member = member, lease = number, token = false }
    queue[at].renewal = index
    restart_lease(self, name, queue[at])
  elseif queue[at] and (number == nil or number == queue[at].renewal) then
    self.expiries:remove(queue[at].expiry)
    wake(self, table.remove(queue, at))
  end
  self.queues[name] = queue[1] and queue
  if queue[1] and not queue[1].token then
    queue[1].token = index
    wake(self, queue[1])
  end
  return true
end

--- Its part of a snapshot is a list of `{ name, id, member, lease, renewal, token }`.
function Locks:freeze()
  local list = {}
  for _, name in ipairs(keys.sorted(self.queues)) do
    for _, claim in ipairs(self.queues[name]) do
      list[#list + 1] = { name, claim.id, claim.member, claim.lease, claim.renewal, claim.token }
    end
  end
  return function(writer) writer:put(list) end
end

function Locks.load(_, reader) return reader:get() end

function Locks:restore(list)
  self.queues, self.expiries = {}, new_heap()
  for _, item in ipairs(list) do
    local name, id, member, lease, renewal, token = unpack(item)
    self.queues[name] = self.queues[name] or {}
    table.insert(self.queues[name],
      { id = id, member = member, lease = lease, renewal = renewal, token = token })
  end
  self:restart_leases()
  for _, id in ipairs(keys.sorted(self.attempts)) do self.attempts[id].changed.wake() end
end

-- ---- Holding a lock -----------------------------------------------------------------------------

--- A contender for a lock, created by replica:lock.
---@class neap.Lock
---@field token? integer The fencing token of its latest grant.
local Lock = {}
Lock.__index = Lock

-- Tests whether the attempt has the lock, or may take it now. A claim that has expired and was
-- added again by a late renewal has another token.
local function is_granted(attempt)
  local locks = attempt.lock.locks
  local first = first_claim(locks, attempt.lock.name)
  return first ~= nil and first.id == attempt.id and first.token == (attempt.token or first.token)
    and locks.log:now() < attempt.trusted_until and locks.log:is_running()
end

-- Ends an attempt, which makes held() false. Returns the command that removes its claim.
local function give_up(attempt)
  local lock = attempt.lock
  lock.attempt, lock.locks.attempts[attempt.id] = nil, nil
  attempt.changed.wake()
  attempt.ended.wake()
  return { "lock", "drop", lock.name, attempt.id }
end

local function abandon(attempt) attempt.lock.locks.log:post(give_up(attempt), not attempt.token) end

local function lose(attempt)
  local lock, log = attempt.lock, attempt.lock.locks.log
  abandon(attempt)
  if attempt.token and lock.on_lost then log:start(log.call, log, lock.on_lost, attempt.token) end
end

-- Proposes a renewal, and repeats it after a failure until the local time `deadline`.
local function renew(attempt, deadline)
  local lock, log = attempt.lock, attempt.lock.locks.log
  while lock.attempt == attempt and log:now() < deadline do
    local sent = log:now()
    local ok = log:propose("acquire", lock.lease * TRUSTED,
      { "lock", "claim", lock.name, attempt.id, lock.lease, log.channel.name }, true)
    if ok then
      -- A holder whose lease has run out may have seen held() false, which must be final.
      if attempt.token and not is_granted(attempt) then return end
      attempt.trusted_until = sent + lock.lease * TRUSTED
      return attempt.changed.wake()
    end
    log:sleep(lock.lease / RETRIES)
  end
end

-- A renewal does not wait for the previous one, or the two would have to share the trusted time.
-- Those of the many possible waiters behind the next holder do, so that they slow down under load.
local function keep_renewing(attempt)
  local log, interval = attempt.lock.locks.log, attempt.lock.lease / RENEWALS
  while attempt.lock.attempt == attempt do
    local due, queue = log:now() + interval, attempt.lock.locks.queues[attempt.lock.name] or {}
    local is_behind = queue[2] and queue[1].id ~= attempt.id and queue[2].id ~= attempt.id
    if is_behind then renew(attempt, due) else log:start(renew, attempt, due) end
    log:sleep(due - log:now())
  end
end

-- Yields until the attempt's claim may have changed, or until the local time `deadline`.
local function await_change(attempt, deadline)
  local log = attempt.lock.locks.log
  attempt.changed = log.world:waiter()
  log.world:wait(attempt.changed, math.ceil(math.max(deadline - log:now(), 0)))
end

local function watch_for_loss(attempt)
  while attempt.lock.attempt == attempt do
    if not is_granted(attempt) then return lose(attempt) end
    await_change(attempt, attempt.trusted_until)
  end
end

--- Yields until this contender has the lock. Contenders get it in the order of their requests.
--- The lease is then renewed in the background, until lock:release or the loss of the lock.
--- Raises an error if the contender holds the lock or waits for it already.
---@api lock:acquire
---@param options? { timeout?: neap.DurationLike, [string]: "unknown option" }
---  by default, or with 0, it waits for as long as it takes
---@return integer|nil token The fencing token, which exceeds that of every earlier grant.
---@return neap.ErrorCode? code "timeout", "closed", or "refused" if lock:release was called
---  meanwhile or this member is outvoted
---@return string? detail
function Lock:acquire(options)
  local locks, log = self.locks, self.locks.log
  local limit = quantity.limit(Options.check("acquire", options, { timeout = "any" }).timeout or 0)
  log:check_can_wait "acquire"
  local previous = self.attempt
  if previous and (not previous.token or is_granted(previous)) then
    errors.raise("acquire: '%s' is already held or awaited through this object; call replica:lock "
      .. "in each coroutine", self.name)
  elseif previous then
    lose(previous)
    return self:acquire(options) -- on_lost may have called acquire too.
  end
  locks.attempt_count = locks.attempt_count + 1
  local attempt = { lock = self, id = ("%s/%d"):format(log.id, locks.attempt_count),
    trusted_until = -math.huge, changed = log.world:waiter(), ended = log.world:waiter() }
  self.attempt, locks.attempts[attempt.id] = attempt, attempt
  log:spawn(keep_renewing, attempt)
  local deadline = log:now() + limit
  while self.attempt == attempt do
    if is_granted(attempt) then
      attempt.token = first_claim(locks, self.name).token
      self.token = attempt.token
      log:spawn(watch_for_loss, attempt)
      return attempt.token
    elseif not log:is_running() then
      give_up(attempt)
    elseif log:now() >= deadline then
      abandon(attempt)
      local first = first_claim(locks, self.name)
      return nil, "timeout", log:now() < attempt.trusted_until and first
        and ("%s holds '%s'"):format(first.member, self.name) or log:describe_wait()
    else
      await_change(attempt, deadline)
    end
  end
  if log:is_running() then return nil, "refused", "released while waiting" end
  if log.outvoted then return log:refuse() end
  return nil, "closed", log.failure or "the replica has left the group"
end

--- Tests whether this contender has the lock now. That is never true for two contenders at once, if
--- the rates of their clocks differ by less than 10%. Once false, it stays so until the next
--- lock:acquire. Does not yield. The process can be paused just after the call, so a resource that
--- must never be used by a former holder has to check lock.token.
---@api lock:held
---@return boolean held
function Lock:held()
  return self.attempt ~= nil and self.attempt.token ~= nil and is_granted(self.attempt)
end

--- Gives up the lock, or the wait for it. lock:held is false at once. Yields until the group has
--- recorded the release, which follows the holder's earlier writes. If that fails or takes too
--- long, the lease expires instead. Does nothing without the lock.
---@api lock:release
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code as for replica:submit
---@return string? detail
function Lock:release(options)
  local log = self.locks.log
  local limit = log.limit("release", options)
  log:check_can_wait "release"
  if not self.attempt then return true end
  local is_waiting = not self.attempt.token
  local command = give_up(self.attempt)
  local ok, code, detail = log:propose("release", limit, command, is_waiting)
  if code ~= "timeout" then return ok, code, detail end
  log:post(command, is_waiting) -- Otherwise the others would wait for a whole lease.
  return nil, "unknown", detail
end

--- Returns the holder according to the local copy, which can be out of date. Does not yield.
---@api lock:holder
---@return string|nil member its name, or nil if the lock is free
---@return integer? token
function Lock:holder()
  local first = first_claim(self.locks, self.name)
  if first then return first.member, first.token end
  return nil
end

public.class(Lock, "lock", "pass options to replica:lock")

--- Options of replica:lock.
---@class neap.LockOptions: NeapStrict
---@field lease? neap.DurationLike How long the others wait for a holder that has crashed or is cut
---  off (default "10s"). A holder keeps the lock while the group is unavailable for half of that.
---@field on_lost? fun(token: integer) Called in a new coroutine when the lock is lost other than by
---  lock:release: the lease could not be renewed in time, or the replica has left, has stopped or
---  is outvoted.

local function new_lock(locks, operation, name, options)
  local lease = quantity.ns(options.lease or DEFAULT_LEASE)
  if lease < MIN_LEASE then errors.raise("%s: option 'lease' must be at least 100ms", operation) end
  if #name > MAX_NAME then errors.raise("%s: the name exceeds %d bytes", operation, MAX_NAME) end
  return setmetatable({ locks = locks, name = name, lease = lease, on_lost = options.on_lost },
    Lock)
end

--- Returns a new neap.Lock.
function Locks:open(name, options)
  return new_lock(self, "lock", name,
    Options.check("lock", options, { lease = "any", on_lost = "function" }))
end

--- Ends all attempts, because the replica is leaving, has stopped or is outvoted.
function Locks:close()
  for _, id in ipairs(keys.sorted(self.attempts)) do
    if self.attempts[id] then lose(self.attempts[id]) end
  end
end

-- ---- Elections ----------------------------------------------------------------------------------

--- A candidate in an election, created by replica:election.
---@class neap.Election
local Election = {}
Election.__index = Election

--- Options of replica:election.
---@class neap.ElectionOptions: NeapStrict
---@field lease? neap.DurationLike As in neap.LockOptions.
---@field on_elected? fun(token: integer) Called with the fencing token whenever this candidate is
---  elected. It may yield, and should return once election:is_leader is false: only then does the
---  candidate stand again. If it raises an error, the candidate resigns.
---@field on_lost? fun(token: integer) As in neap.LockOptions.

local function campaign(election, on_elected)
  local lock, log = election.lock, election.lock.locks.log
  while not election.has_resigned do
    local token, code = lock:acquire()
    if code == "closed" then return end
    if token then
      local ended = lock.attempt.ended
      if on_elected and not log:call(on_elected, token) then return election:resign() end
      log.world:wait(ended)
    elseif log.outvoted then
      log:sleep(lock.lease / RETRIES)
    end
  end
end

--- Tests whether this candidate is the leader now, with the guarantee of lock:held.
---@api election:is_leader
---@return boolean is_leader
function Election:is_leader() return self.lock:held() end

--- Returns the leader according to the local copy, which can be out of date. Does not yield.
---@api election:leader
---@return string|nil member its name, or nil if there is none
---@return integer? token
function Election:leader() return self.lock:holder() end

--- Withdraws this candidate for good. If it is the leader, the next candidate takes over.
---@api election:resign
---@return any ... the results of lock:release
function Election:resign()
  self.lock.locks.log:check_can_wait "resign"
  self.has_resigned = true
  return self.lock:release()
end

public.class(Election, "election", "pass options to replica:election")

--- Returns a new neap.Election.
function Locks:elect(name, options)
  options = Options.check("election", options,
    { lease = "any", on_elected = "function", on_lost = "function" })
  local election = setmetatable({ lock = new_lock(self, "election", name, options) }, Election)
  self.log:spawn(campaign, election, options.on_elected)
  return election
end

return Locks
