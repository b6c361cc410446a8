-- The checks of the ready-made workloads, for timed runs, walks and the exhaustive check alike.
--
-- A check is an automaton over the members' sends, deliveries and restarts. Its state is plain
-- data, which the exhaustive check copies and compares. The state therefore keeps only what later
-- verdicts depend on. The field `notes` has the rest, such as the order of the requests, which
-- decides the failure that is described first.
--
-- A member that has not restarted since an event is a correct process in the sense of Cachin,
-- Guerraoui and Rodrigues, "Introduction to Reliable and Secure Distributed Programming", 2011,
-- where the properties below are defined.

local argument = require "neap.base.argument"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"
local wire_format = require "neap.wire.format"

local checks = {}

--- Formats a body for the description of a failure.
---@param body string
---@return string
function checks.quote(body) return wire_format.table_body(body) or argument.describe(body) end

local quote = checks.quote

local function extend(base)
  local class = setmetatable({}, { __index = base })
  class.__index = class
  return class
end

-- ---- Common to all workloads --------------------------------------------------------------------

--- A function that finds a failure returns its subject, and a text with the values involved.
---@class scenario.Check
---@field workload string
---@field notes table
---@field [string] any
local Check = {}
Check.__index = Check

function Check:open() self.is_sent = {} end

--- Lists the requests that a member may make now.
---@type fun(self, name: string, value: string): string[] `value` is one that no request has had
Check.requests = function(_, _, value) return { value } end

--- Returns a request without which the member or the others cannot expect their answers.
---@type fun(self, name: string, value: string): string?
Check.final_request = function() end

--- Tests whether a member may make this request now.
---@type fun(self, name: string, body: string): boolean
Check.accepts = function() return true end

--- Notes a request that the check accepts. Raises an error if the body cannot be told from another.
---@param _ string the member
---@param body string
function Check:send(_, body)
  if self.is_sent[body] then
    error(("workload '%s': the bodies must be distinct, but %s is sent twice")
      :format(self.workload, quote(body)), 0)
  end
  self.is_sent[body] = true
end

--- Notes that the stack has refused a request.
---@type fun(self, name: string, body: string)
Check.refuse = function() end

--- Notes that a member starts, or has lost its memory.
---@type fun(self, name: string)
Check.restart = function() end

--- Notes a delivery, and returns a failure of safety, if any.
---@type fun(self, name: string, body: string): string?, string?
Check.deliver = function() end

--- Returns a failure if the members that are `running` still wait for something.
---@type fun(self, running: string[]): string?, string?
Check.find_waiting = function() end

local function describe_unsent(name, body)
  return "a value is delivered that no member has sent",
    ("%s delivers %s"):format(name, quote(body))
end

-- ---- Reliable broadcast -------------------------------------------------------------------------

local Broadcast = extend(Check)

-- `senders` has the sender of each body, until that restarts. `has` says by member and body whether
-- it was "delivered", or is "earlier" than the member's start.
function Broadcast:open()
  self.is_sent, self.senders, self.has, self.notes.requests = {}, {}, {}, {}
end

function Broadcast:send(name, body)
  Check.send(self, name, body)
  self.senders[body] = name
  table.insert(self.notes.requests, { name = name, body = body })
end

function Broadcast:refuse(_, body) self.senders[body] = nil end

function Broadcast:restart(name)
  self.has[name] = {}
  for body in keys.each(self.is_sent) do -- any order: the bodies are independent
    self.has[name][body] = "earlier"
    if self.senders[body] == name then self.senders[body] = nil end
  end
end

function Broadcast:deliver(name, body)
  if not self.is_sent[body] then return describe_unsent(name, body) end
  if self.has[name][body] == "delivered" then
    return "a value is delivered twice", ("%s delivers %s again"):format(name, quote(body))
  end
  self.has[name][body] = "delivered"
end

function Broadcast:find_waiting(running)
  local is_running = keys.set(running)
  for _, request in ipairs(self.notes.requests) do
    local body, holder, lacking = request.body, nil, nil
    for _, name in ipairs(running) do
      if self.has[name][body] == "delivered" then holder = name end
      if not self.has[name][body] then lacking = name end
    end
    if lacking and (holder or is_running[self.senders[body]]) then
      return "a value does not reach every member", ("%s lacks %s from %s%s"):format(lacking,
        quote(body), request.name, holder and ", which " .. holder .. " has delivered" or "")
    end
  end
end

-- ---- One agreed log -----------------------------------------------------------------------------

-- A protocol may drop proposals, and may need new ones to finish old ones. No member can therefore
-- be said to wait.
local Log = extend(Check)

-- `indexes` is by body. `latest` and `highest` are by member: its last index since its start, and
-- its highest ever.
function Log:open()
  self.is_sent, self.entries, self.indexes, self.latest, self.highest = {}, {}, {}, {}, {}
end

function Log:restart(name) self.latest[name] = nil end

function Log:deliver(name, body)
  if not self.is_sent[body] then return describe_unsent(name, body) end
  local highest = self.highest[name] or 0
  -- After a restart, a member may repeat entries, but it must not skip any.
  local index = self.latest[name] and self.latest[name] + 1
    or math.min(self.indexes[body] or math.huge, highest + 1)
  local entry = self.entries[index]
  if entry and entry ~= body then
    return "the members' logs differ", ("entry %d is %s at %s, but was %s at %s"):format(index,
      quote(body), name, quote(entry), self.notes[index])
  elseif not entry and self.indexes[body] then
    return "a value is in the log twice", ("%s delivers %s as entry %d, but it is entry %d")
      :format(name, quote(body), index, self.indexes[body])
  elseif not entry then
    self.entries[index], self.indexes[body], self.notes[index] = body, index, name
  end
  self.latest[name], self.highest[name] = index, math.max(highest, index)
end

-- ---- Consensus on one value ---------------------------------------------------------------------

local Consensus = extend(Check)

function Consensus:open()
  self.is_sent, self.has_proposed, self.has_decided, self.notes.proposals = {}, {}, {}, {}
end

-- Some protocols need a proposal from every member.
function Consensus:final_request(name, value)
  return not self.has_proposed[name] and value or nil
end

function Consensus:send(name, body)
  Check.send(self, name, body)
  if not self.has_proposed[name] then self.notes.proposals[name] = body end
  self.has_proposed[name] = true
end

function Consensus:refuse(name, body)
  if self.notes.proposals[name] == body then self.has_proposed[name] = nil end
end

function Consensus:restart(name) self.has_proposed[name], self.has_decided[name] = nil, nil end

function Consensus:deliver(name, body)
  if not self.is_sent[body] then return describe_unsent(name, body) end
  self.decision, self.notes.decider = self.decision or body, self.notes.decider or name
  self.has_decided[name] = true
  if body == self.decision then return nil end
  return "two values are chosen", ("%s delivers %s, but %s has delivered %s"):format(name,
    quote(body), self.notes.decider, quote(self.decision))
end

function Consensus:find_waiting(running)
  for _, name in ipairs(running) do
    if self.has_proposed[name] and not self.has_decided[name] then
      return "a proposer does not decide", ("%s has proposed %s, and delivered nothing")
        :format(name, quote(self.notes.proposals[name]))
    end
  end
end

-- ---- Clients with one request at a time ---------------------------------------------------------

local Client = extend(Check)

function Client:open() self.waiting = {} end -- The request of each member that has no answer yet.

function Client:send(name, body) self.waiting[name] = body end
function Client:refuse(name) self.waiting[name] = nil end
function Client:restart(name) self.waiting[name] = nil end

function Client:deliver(name, body)
  if not self.waiting[name] then
    return "an answer has no request", ("%s delivers %s"):format(name, quote(body))
  end
  self.waiting[name] = nil
end

function Client:find_waiting(running)
  for _, name in ipairs(running) do
    if self.waiting[name] then
      return "a request gets no answer", ("%s has sent %s"):format(name, quote(self.waiting[name]))
    end
  end
end

-- ---- Mutual exclusion ---------------------------------------------------------------------------

local Mutex = extend(Client)

function Mutex:final_request(name) return name == self.holder and "release" or nil end

function Mutex:requests(name)
  return { self:final_request(name) or not self.waiting[name] and "acquire" or nil }
end

function Mutex:accepts(name, body) return body == self:requests(name)[1] end

function Mutex:send(name, body)
  if body == "release" then self.holder = nil else self.waiting[name] = body end
end

function Mutex:restart(name)
  self.waiting[name] = nil
  if self.holder == name then self.holder = nil end
end

function Mutex:deliver(name, body)
  if not self.waiting[name] then return Client.deliver(self, name, body) end
  if self.holder then
    return "two members hold the lock",
      ("%s gets it before %s has released it"):format(name, self.holder)
  end
  self.waiting[name], self.holder = nil, name
end

-- ---- A register ---------------------------------------------------------------------------------

local Register = extend(Client)

--- Returns the value that a request to a register writes, or nil.
---@param body string
---@return string?
function checks.written_value(body) return body:match "^write (.+)" end

function Register:requests(name, value)
  return self.waiting[name] and {} or { "write " .. value, "read" }
end

function Register:accepts(name, body)
  return not self.waiting[name] and (body == "read" or checks.written_value(body) ~= nil)
end

-- Runs and walks record a history, whose check also explains a violation. The exhaustive check must
-- instead merge all histories with the same future. This register does so by just-in-time
-- linearization (Lowe, "Testing for Linearizability", 2017). It keeps the set of `configurations`
-- that explain the history. Each has the register's `value`, and the `results` of the pending
-- operations that have already taken effect. A write that a restart interrupts stays pending, in
-- `abandoned`, under a number instead of the member's name.
local Linearizable = extend(Register)

function Linearizable:open()
  self.waiting, self.abandoned = {}, {}
  self:set_configurations { { value = "", results = {} } }
end

function Linearizable:set_configurations(list)
  self.configurations = {}
  for _, entry in ipairs(list) do self.configurations[assert(serialize.write(entry))] = entry end
end

function Linearizable:restart(name)
  local body, list = self.waiting[name], {}
  local is_write = body and checks.written_value(body)
  if is_write then table.insert(self.abandoned, body) end
  for _, entry in keys.each(self.configurations) do -- any order: builds a set
    if is_write then entry.results[#self.abandoned] = entry.results[name] end
    entry.results[name] = nil
    table.insert(list, entry)
  end
  self.waiting[name] = nil
  self:set_configurations(list)
end

-- Lets pending operations take effect, in every order, until that of `name` has. Adds the
-- configurations in which it has the result `body` to `list`.
function Linearizable:linearize(entry, name, body, list)
  local result = entry.results[name]
  if result then
    entry.results[name] = nil
    if result == true or result == body then table.insert(list, entry) end
    return
  end
  for _, pending in ipairs { self.waiting, self.abandoned } do
    for client, request in keys.each(pending) do -- any order: all are tried
      if not entry.results[client] then
        local later, value = keys.deep_copy(entry), checks.written_value(request)
        later.value, later.results[client] = value or entry.value, value ~= nil or entry.value
        self:linearize(later, name, body, list)
      end
    end
  end
end

function Linearizable:deliver(name, body)
  if not self.waiting[name] then return Client.deliver(self, name, body) end
  local list = {}
  for _, entry in keys.each(self.configurations) do -- any order: builds a set
    self:linearize(entry, name, body, list)
  end
  self.waiting[name] = nil
  self:set_configurations(list)
  return not list[1] and "the history is not linearizable" or nil
end

-- ---- Selection ----------------------------------------------------------------------------------

local CLASSES = { broadcast = Broadcast, log = Log, consensus = Consensus, mutex = Mutex,
  register = Register, convergence = Check }

--- Creates the check of a workload. Each member must first be announced with `restart`.
---@param workload string
---@param has_history boolean the caller checks the history of a register by itself
---@return scenario.Check
function checks.new(workload, has_history)
  local class = workload == "register" and not has_history and Linearizable or CLASSES[workload]
  local check = setmetatable({ workload = workload, notes = {} }, class)
  check:open()
  return check
end

return checks
