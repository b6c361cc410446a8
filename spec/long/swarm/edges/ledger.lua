-- Sends numbered messages, and records which of them `send` has accepted and where they arrived.
-- It checks each delivery: the size, the destination, no duplicate, and the order of the sends.

local ffi = require "ffi"

---@class swarm.LedgerEntry
---@field id integer
---@field from string
---@field to? string
---@field size integer
---@field sent_at number The time at which `send` was called.
---@field destinations? string[] Set if `send` has accepted the message.
---@field last_earlier_id? integer The highest id when `send` returned. All later sends follow it.
---@field batch? swarm.LedgerEntry[] The messages of the same call.
---@field arrived table<string, boolean>

---@class swarm.Ledger
---@field run swarm.EdgesRun
---@field entries swarm.LedgerEntry[] By id.
---@field highest_ids table<string, integer> The highest id delivered, by stream and receiver.
local Ledger = {}
Ledger.__index = Ledger

--- The number of messages that Ledger:send sends as a batch.
Ledger.BATCH_SIZE = 10

local ID_BYTES = 8 -- The workloads use shorter messages for their own purposes.

--- Creates an empty ledger.
---@param run swarm.EdgesRun
---@return swarm.Ledger
function Ledger.new(run)
  return setmetatable({ run = run, entries = {}, highest_ids = {} }, Ledger)
end

local function new_entry(self, from, to, size, is_table)
  local entry = { id = #self.entries + 1, from = from, to = to, size = size, arrived = {},
    sent_at = self.run:now() }
  self.entries[entry.id] = entry
  local text = ("%08d"):format(entry.id) .. ("x"):rep(size - ID_BYTES)
  return entry, is_table and { text = text } or text
end

local function members_of(self, name)
  return self.run.is_raft and self.run.names or self.run.channels[name]:view().members
end

-- A send that yields may span a view change. It is owed to the members of both views.
local function destinations_of(self, from, members_before)
  local is_member, destinations = {}, {}
  for _, name in ipairs(members_of(self, from)) do is_member[name] = true end
  for _, name in ipairs(members_before) do
    if is_member[name] then table.insert(destinations, name) end
  end
  return destinations
end

--- Sends one message, or a batch. May yield.
---@param from string
---@param to string|nil nil for a multicast
---@param size integer at least 8 bytes
---@param form "string"|"table"|"batch"
---@return true|nil ok
---@return string? code
function Ledger:send(from, to, size, form)
  local channel, entries, bodies = self.run.channels[from], {}, {}
  if not channel:is_open() then return nil, "closed" end
  for index = 1, form == "batch" and Ledger.BATCH_SIZE or 1 do
    entries[index], bodies[index] = new_entry(self, from, to, size, form == "table")
  end
  local members_before = members_of(self, from)
  local ok, code, _, sent
  if form == "batch" then
    ok, code, _, sent = channel:send_batch(bodies, { to = to })
  else
    ok, code = channel:send(bodies[1], { to = to })
  end
  local destinations = to and { to } or destinations_of(self, from, members_before)
  for index = 1, ok and #entries or sent or 0 do
    entries[index].destinations = destinations
    entries[index].last_earlier_id = #self.entries
    entries[index].batch = entries
  end
  return ok, code
end

--- Records a delivery.
---@param name string the receiver
---@param msg neap.Message
---@return swarm.LedgerEntry|nil entry nil if the message is not one of the ledger's
function Ledger:receive(name, msg)
  if msg.len < ID_BYTES then return nil end
  local id, size = tonumber(ffi.string(msg.data, ID_BYTES)), msg.len
  if not id then
    local text = msg.value.text
    id, size = tonumber(text:sub(1, ID_BYTES)), #text
  end
  local run, entry = self.run, self.entries[id]
  if size ~= entry.size or msg.from ~= entry.from or (entry.to or name) ~= name then
    run:fail("wrong message", "%s got message %d from %s with %d bytes", name, id, msg.from, size)
  end
  if entry.arrived[name] then run:fail("duplicate", "%s got message %d twice", name, id) end
  entry.arrived[name] = true

  -- Sends of different coroutines have no order if they overlap.
  local stream = ("%s %s %s"):format(entry.from, entry.to or "all", name)
  local highest_id = self.highest_ids[stream] or 0
  if highest_id > (entry.last_earlier_id or math.huge)
    or highest_id > id and entry.batch and self.entries[highest_id].batch == entry.batch then
    run:fail("out of order", "%s got message %d of %s after %d", name, id, entry.from, highest_id)
  end
  self.highest_ids[stream] = math.max(id, highest_id)
  return entry
end

--- Returns the accepted messages that are owed to a member and have not arrived there.
---@param name string
---@param from? string only those of this sender
---@return swarm.LedgerEntry[]
function Ledger:lacking(name, from)
  local lacking = {}
  for _, entry in ipairs(self.entries) do
    if entry.destinations and not entry.arrived[name] and entry.from == (from or entry.from) then
      for _, destination in ipairs(entry.destinations) do
        if destination == name then table.insert(lacking, entry) end
      end
    end
  end
  return lacking
end

return Ledger
