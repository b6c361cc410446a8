-- Records the calls of a run and the services that they start, and checks their guarantees.
--
-- A request to all members is an update: its service adds it to the member's state when it ends,
-- which may be long after it has started. A state transfer replaces that state.
--
--   once       A request runs at most once at a member. An update may run again if the member has
--              installed a state that lacks it.
--   order      A caller's updates start in order, and so do its other requests.
--   status     "ran" means that the service has ended. "not run" means that it never starts.
--   replicas   A survivor has every update that is owed to it like a multicast (see oracle.lua),
--              and every update that was owed to the provider of its state, or had started there.
--              One that was still running there must come from its caller. Without virtual
--              synchrony, it is lost like a multicast if the caller crashes or is separated.

local keys = require "neap.base.keys"

local CallOracle = {}
CallOracle.__index = CallOracle

--- Creates a checker that uses the views of `oracle`, and reports violations to it.
function CallOracle.new(oracle)
  return setmetatable({ oracle = oracle, has_synchrony = false, requests = {},
    replicas = {} }, CallOracle)
end

local function replica_of(self, address)
  self.replicas[address] = self.replicas[address] or { started = {}, applied = {}, owed = {},
    replaced = {}, -- The updates in the states that transfers have replaced.
    last_update = {}, last_unicast = {} } -- The index of the last request, by caller.
  return self.replicas[address]
end

local function report(self, rule, request, address, problem)
  local oracle = self.oracle
  oracle:fail("call, %s: request %d of %s %s at %s", rule, request.index,
    oracle.members[request.stream.from].name, problem, (oracle.members[address] or {}).name)
end

--- Records a call just before it is made.
---@param request table has `is_update` and `loopback`; it gets an `index` that identifies it
function CallOracle:on_call(address, name, request)
  local views = self.oracle:member(address, name).views
  table.insert(self.requests, request)
  request.index, request.view, request.stream = #self.requests, views[#views], { from = address }
  request.started, request.ended, request.denied = {}, {}, {} -- Sets of addresses.
  return request
end

--- Records that a service starts.
function CallOracle:on_start(address, request)
  local replica, from = replica_of(self, address), request.stream.from
  local last = request.is_update and replica.last_update or replica.last_unicast
  local has_run = request.started[address]
  if request.is_update then has_run = replica.started[request.index] end
  -- A unicast connection whose state was discarded may repeat messages.
  local may_repeat = not request.is_update and self.oracle:stream(from, address).losses
  if request.denied[address] or request.is_unsent then
    report(self, "status", request, address, "was reported as not run, but starts")
  elseif has_run and not may_repeat then
    report(self, "once", request, address, "starts again")
  elseif request.index <= (last[from] or 0) and not may_repeat then
    report(self, "order", request, address, "starts after request " .. last[from])
  end
  last[from], request.started[address] = request.index, true
  if request.is_update then
    replica.started[request.index], replica.owed[request.index] = true, true
  end
end

--- Records that a service ends, and applies its update.
function CallOracle:on_end(address, request)
  local applied = replica_of(self, address).applied
  if applied[request.index] then
    report(self, "once", request, address, "is applied twice")
  end
  request.ended[address], applied[request.index] = true, request.is_update or nil
end

--- Checks the status that a call reports for a member.
function CallOracle:on_status(address, request, status)
  if status == "ran" then
    if not request.ended[address] then report(self, "status", request, address, "has not run") end
  elseif status == "not run" then
    request.denied[address] = true
    if request.started[address] then report(self, "status", request, address, "has run") end
  elseif status ~= "unknown" then
    report(self, "status", request, address, "has the status " .. tostring(status))
  end
end

--- Records that a call has failed without any results, so that it must run nowhere.
function CallOracle:on_unsent(request)
  request.is_unsent = true
  for address in keys.each(request.started) do self:on_status(address, request, "not run") end
end

local function copy(set)
  local result = {}
  for key, value in pairs(set) do result[key] = value end
  return result
end

--- Returns a snapshot of a member's state. It lacks the updates whose services are still running.
function CallOracle:state_of(address)
  local replica = replica_of(self, address)
  return { applied = copy(replica.applied), owed = copy(replica.owed) }
end

--- Replaces a member's state with a snapshot from state_of.
function CallOracle:on_state(address, state)
  local replica = replica_of(self, address)
  for index in pairs(replica.applied) do replica.replaced[index] = true end
  replica.applied, replica.started = copy(state.applied), copy(state.applied)
  replica.owed, replica.last_update, replica.sent = copy(state.owed), {}, #self.requests
  for index, owed in pairs(replica.owed) do -- Note the first member that needs a replay.
    if owed == true and not state.applied[index] then replica.owed[index] = address end
  end
end

local function may_miss_replay(self, request, address)
  if self.has_synchrony or request.denied[address] then return false end
  return self.oracle.members[request.stream.from].gone or self.oracle:was_split(request, address)
end

local function is_owed(self, request, member)
  local oracle, replica, from = self.oracle, replica_of(self, member.address), request.stream.from
  local owed = replica.owed[request.index]
  if owed then return owed == true or not may_miss_replay(self, request, owed) end
  if not request.is_update or not request.view or not next(request.started) then return false end
  if request.loopback == false and member.address == from then return false end
  local providers = member.providers
  local transfer = { providers = providers, sent = replica.sent }
  if replica.replaced[request.index] and oracle.predates_provider(transfer, request) then
    return false
  end
  if oracle:is_required(request, member, {}) then return true end
  -- A joiner inherits what was owed to the first provider, unless the group has been split.
  return providers and oracle.merges == 0 and not oracle.members[from].gone
    and request.view.set[providers[#providers].address]
end

--- Checks the states of the survivors.
function CallOracle:check_end()
  for _, member in ipairs(self.oracle.order) do
    local applied = replica_of(self, member.address).applied
    for index, request in ipairs(member.gone and {} or self.requests) do
      if not applied[index] and is_owed(self, request, member) then
        report(self, "replicas", request, member.address, "is missing from the state")
      end
    end
  end
end

return CallOracle
