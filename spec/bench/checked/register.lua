-- A write-once register on single-decree Paxos, with the same states as the example `paxos` of the
-- model checker Stateright. A change to a field or a message changes the number of states.
--
-- The first three members are servers, and the others are clients. Each client writes its own name
-- at one server and, once that is confirmed, reads at the next one. A server leads at most one
-- ballot, in which it counts its own votes without a message, and answers reads only after it knows
-- the decision. The clients' history is in self:shared, and must be linearizable.

local neap = require "neap"

local SERVERS, QUORUM = 3, 2
local WRITE, READ = 1, 2 -- A client's operations, in their order.

-- ---- The history ----

-- Searches for an order of the remaining operations. All writes began at the start, and those that
-- have not returned may be left out.
---@param history table[] by client, { name, returned, read_after, result }
---@param placed integer[] by client, how many of its operations are in the order so far
---@param value? string what the register holds after those
local function can_linearize(history, placed, value)
  local is_complete = true
  for index, client in ipairs(history) do
    local operation = placed[index] + 1
    local may_be_next = operation == WRITE
    if operation == READ and client.result and client.result == value then
      may_be_next = true
      for other, count in ipairs(client.read_after) do
        if placed[other] < count then may_be_next = false end
      end
    end
    if may_be_next then
      placed[index] = operation
      if can_linearize(history, placed, operation == WRITE and client.name or value) then
        return true
      end
      placed[index] = operation - 1
    end
    if operation <= client.returned then is_complete = false end
  end
  return is_complete
end

local function zeros(count)
  local list = {}
  for index = 1, count do list[index] = 0 end
  return list
end

-- ---- Clients ----

local on = {}

local function send_request(self, operation, kind)
  self.pending = operation
  self:send(self.members[(self:rank() + operation - 2) % SERVERS + 1], kind, {})
end

function on.written(self)
  if self.pending ~= WRITE then return end
  local history = self:shared()
  local own = history[self:rank() - SERVERS]
  own.returned, own.read_after = WRITE, {}
  for index, client in ipairs(history) do own.read_after[index] = client.returned end
  send_request(self, READ, "read")
end

-- Only the result of a read can make the history impossible.
function on.result(self, _, h)
  if self.pending ~= READ then return end
  self.pending = nil
  local history = self:shared()
  local own = history[self:rank() - SERVERS]
  own.returned, own.result = READ, h.value
  if not can_linearize(history, zeros(#history)) then
    self:violation("the read of %s is not linearizable", h.value)
  end
end

-- ---- Servers ----

local function send_to_peers(self, kind, fields)
  for rank = 1, SERVERS do
    if rank ~= self:rank() then self:send(self.members[rank], kind, fields) end
  end
end

-- The leader's rank, in the last digit, makes a ballot unique.
function on.write(self, from)
  if self.is_decided or self.proposal then return end
  self.ballot = (math.floor(self.ballot / 10) + 1) * 10 + self:rank()
  self.proposal = from
  self.reports = { [self:rank()] = { accepted = self.accepted, value = self.value } }
  send_to_peers(self, "prepare", { ballot = self.ballot })
end

function on.prepare(self, from, h)
  if self.is_decided or h.ballot <= self.ballot then return end
  self.ballot = h.ballot
  self:send(from, "promise", { ballot = h.ballot, accepted = self.accepted, value = self.value })
end

function on.promise(self, from, h)
  if self.is_decided or h.ballot ~= self.ballot then return end
  self.reports[self:rank(from)] = { accepted = h.accepted, value = h.value }
  local count, highest = 0, { accepted = 0, value = self.proposal }
  for rank = 1, SERVERS do
    local report = self.reports[rank]
    if report then count = count + 1 end
    if report and report.accepted > highest.accepted then highest = report end
  end
  if count ~= QUORUM then return end
  self.proposal, self.accepted, self.value = highest.value, h.ballot, highest.value
  send_to_peers(self, "accept", { ballot = h.ballot, value = self.value })
end

function on.accept(self, from, h)
  if self.is_decided or h.ballot < self.ballot then return end
  self.ballot, self.accepted, self.value = h.ballot, h.ballot, h.value
  self:send(from, "accepted", { ballot = h.ballot })
end

-- With the leader's own vote, the first reply makes a quorum. A value is also its writer's name.
function on.accepted(self, from, h)
  if self.is_decided or h.ballot ~= self.ballot then return end
  self.is_decided, self.seconder = true, from
  send_to_peers(self, "decided", { ballot = h.ballot, value = self.proposal })
  self:send(self.proposal, "written", {})
end

function on.decided(self, _, h)
  if self.is_decided then return end
  self.is_decided, self.ballot, self.accepted, self.value = true, h.ballot, h.ballot, h.value
end

function on.read(self, from)
  if not self.is_decided then return end
  self:send(from, "result", { value = self.reads_initial and "initial" or self.value })
end

return neap.layer "register" {
  doc = "A register that keeps the first value on which three servers agree.",
  fixed_members = true,
  headers = { { "write" }, { "written" }, { "read" }, { "result", "value" },
    { "prepare", "ballot" }, { "promise", "ballot", "accepted", "value" },
    { "accept", "ballot", "value" }, { "accepted", "ballot" }, { "decided", "ballot", "value" } },
  on = on,
  attrs = { neap.param { "reads_initial", default = false,
    doc = "A deliberate bug: a read returns the value from before all writes." } },

  open = function(self)
    if self:rank() <= SERVERS then
      self.ballot, self.accepted, self.value = 0, 0, false
    else
      self:shared()[self:rank() - SERVERS] = { name = self.members[self:rank()], returned = 0 }
      send_request(self, WRITE, "write")
    end
  end,
}
