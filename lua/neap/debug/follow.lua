-- follow: the life of one message of a simulated group, across members.
--
--     print(follow(sim, { from = "ann", seqno = 5 }))
--
--     ann#5, to all, 2 B: "x5"
--       1200.0  ann  sent
--       1200.0  ann  packet to bob, arrives at 1201.0
--       1200.0  ann  packet to cho, a rule dropped it
--       1201.0  bob  arrived; delivered
--       1205.0  ann  announced: up to #5
--       1206.1  cho  asked for it
--       1207.2  ann  repair to cho, arrives at 1208.2
--       ...
--       1208.2  cho  acknowledged
--
-- What travelled is read out of the packets that sim:log() remembers, what members did with it out
-- of the ring of moves (debug/trace.h).  A long message is followed in all its pieces.  A message to
-- one is { from =, to =, seqno = }; instead of the seqno, body = "x5" finds the last one like it.

local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local errors = require "neap.base.errors"

local follow = {}

local RING = 16384 -- moves: some thousand batches through a stack of thirteen layers

-- So many moves are remembered from now on: who means to follow says so beforehand.
function follow.prepare(sim) core.trace_ring(sim.handle, RING) end

-- ---- what is looked for -------------------------------------------------------------------------

local function wanted_of(what)
  if type(what) == "cdata" then -- a message in its callback
    return { from = what.from, to = what.to, seqno = what.seqno }
  end
  if type(what) ~= "table" or type(what.from) ~= "string" and type(what.from) ~= "table" then
    errors.raise("follow takes a message, or { from = \"ann\", seqno = 5 }")
  end
  local function name(value)
    local found = type(value) == "table" and value.name or value
    if found == nil or type(found) == "string" then return found end
    errors.raise("from and to are members: { from = \"ann\", to = \"bob\", seqno = 5 }")
  end
  if type(what.seqno) ~= "number" and type(what.body) ~= "string" then
    errors.raise("which one? { from = \"ann\", seqno = 5 } or { from = \"ann\", body = \"x\" }")
  end
  return { from = name(what.from), to = name(what.to), seqno = what.seqno, body = what.body }
end

-- Addresses as names, of everybody that was ever here.
local function names_of(sim)
  local names = {}
  for id = 1, sim.world.last_id or 0 do
    local channel = sim.world.channels[id]
    if channel and channel.address then names[channel.address] = channel.name end
    local view = channel and channel:is_open() and channel:view()
    for index, address in ipairs(view and view.addresses or {}) do
      names[address] = names[address] or view.members[index]
    end
  end
  return names
end

-- Packets of the log with their messages, headers by name.
local function packets_of(sim)
  local list = {}
  for index, row in ipairs(sim:log()) do
    local packet = dissect.packet(row.bytes)
    row.messages = packet.messages
    for _, message in ipairs(row.messages) do
      message.by = {}
      for _, header in ipairs(message.headers) do
        message.by[header.name] = message.by[header.name] or header
      end
    end
    list[index] = row
  end
  return list
end

-- ---- reading ------------------------------------------------------------------------------------

local Story = {}
Story.__index = Story

local function add(self, time, member, text, order)
  self[#self + 1] = { time = time, member = member, text = text, order = order or 5,
    number = #self + 1 }
end

local function once(self, key, ...)
  if self.seen[key] then return end
  self.seen[key] = true
  add(self, ...)
end

local TO_ALL = { header = "nakack", first = "msg", again = "xmit_rsp" }
local TO_ONE = { header = "unicast", first = "data", again = "data" }

-- Is this one of its messages?  Its seqno.
local function seqno_in(self, row, message)
  local header = message.by[self.stream.header]
  if not header
    or not (header.type_name == self.stream.first or header.type_name == self.stream.again) then
    return
  end
  if self.wanted.to and not (row.from == self.wanted.from and row.to == self.wanted.to) then
    return
  end
  local from = self.names[message.src] or row.from
  if from == self.wanted.from then return header.fields.seqno end
end

-- The seqno of the last message with this body.
local function find_body(self, packets)
  for _, row in ipairs(packets) do
    for _, message in ipairs(row.messages) do
      local seqno = message.body == self.wanted.body and seqno_in(self, row, message)
      if seqno then self.wanted.seqno = seqno end
    end
  end
  if self.wanted.seqno then return end
  errors.raise("no packet that is remembered has such a body from %s", self.wanted.from)
end

-- All seqnos of it: its pieces, if it is one.
local function find_pieces(self, packets)
  local id, count
  self.first, self.last = self.wanted.seqno, self.wanted.seqno
  for _, row in ipairs(packets) do
    for _, message in ipairs(row.messages) do
      local seqno, frag = seqno_in(self, row, message), message.by.frag
      if seqno == self.wanted.seqno then
        self.sample = self.sample or message
        if frag then id, count = frag.fields.id, frag.fields.count end
      end
    end
  end
  if not id then return end
  self.pieces = count
  for _, row in ipairs(packets) do
    for _, message in ipairs(row.messages) do
      local seqno, frag = seqno_in(self, row, message), message.by.frag
      if seqno and frag and frag.fields.id == id then
        self.first, self.last = math.min(self.first, seqno), math.max(self.last, seqno)
      end
    end
  end
end

local function is_its(self, seqno) return seqno and seqno >= self.first and seqno <= self.last end

local function called(self, seqno)
  if not self.pieces then return "" end
  return ("piece %d of %d (#%s) "):format(seqno - self.first + 1, self.pieces, tostring(seqno))
end

local function milliseconds(time) return ("%.1f"):format(time / 1e6) end

local function fate(row)
  if row.lost then return row.lost end
  return "arrives at " .. milliseconds(row.arrives)
end

local function sent(self, row, message, seqno)
  local header = message.by[self.stream.header]
  local repair = header.type_name == "xmit_rsp" or self.seen["sent " .. seqno .. " " .. row.to]
  once(self, "sent " .. seqno, row.sent, row.from, called(self, seqno) .. "sent", 1)
  self.seen["sent " .. seqno .. " " .. row.to] = true
  self.on_its_way[row.sent .. row.from .. seqno] = self.on_its_way[row.sent .. row.from .. seqno]
    or {}
  self.on_its_way[row.sent .. row.from .. seqno][row.to] = true
  if row.from == row.to then return end
  add(self, row.sent, row.from, ("%s%s to %s, %s"):format(called(self, seqno),
    repair and "repair" or row.duplicate and "a copy" or "packet", row.to, fate(row)), 2)
end

-- A copy that a rule took it out of: another one, sent at the same time, has it.
local function taken(self, row)
  if not row.modified or self.wanted.to then return end
  for seqno = self.first, self.last do
    local ways = self.on_its_way[row.sent .. row.from .. seqno]
    if ways and not ways[row.to] then
      ways[row.to] = true
      self.seen["sent " .. seqno .. " " .. row.to] = true
      add(self, row.sent, row.from, ("%spacket to %s, a rule dropped it"):format(
        called(self, seqno), row.to), 2)
    end
  end
end

local function asks(self, row, message)
  local header, list = message.by[self.stream.header], message.payload
  if not header or header.type_name ~= "xmit_req" or row.to ~= self.wanted.from then return end
  if header.fields.sender and self.names[header.fields.sender] ~= self.wanted.from then return end
  for _, seqno in ipairs(type(list) == "table" and list.value or {}) do
    if is_its(self, seqno) then
      add(self, row.sent, row.from, ("asked %s for %s, %s"):format(row.to,
        self.pieces and called(self, seqno):sub(1, -2) or "it", fate(row)))
    end
  end
end

local function reports(self, row, message)
  local header = message.by[self.stream.header]
  local seqno = header and header.fields.seqno
  if not seqno or not self.seen["sent " .. self.last] then return end
  if self.wanted.to and row.from ~= self.wanted.to then return end
  if header.type_name == "highest" and row.from == self.wanted.from and seqno >= self.last
    and row.from ~= row.to then
    once(self, "announced " .. row.to, row.sent, row.from,
      ("announced to %s: up to #%s, %s"):format(row.to, tostring(seqno), fate(row)))
  elseif header.type_name == "ack" and row.to == self.wanted.from and seqno >= self.last then
    if row.from == row.to or row.lost then return end
    once(self, "acked " .. row.from, row.arrives, row.to,
      ("heard that %s has it (ack #%s)"):format(row.from, tostring(seqno)))
  end
end

local function stable(self, row, message)
  local header, list = message.by.stable, message.payload
  if self.wanted.to or not header or header.type_name ~= "stability" or row.lost then return end
  for _, entry in ipairs(type(list) == "table" and list.value or {}) do
    if self.names[entry.member] == self.wanted.from and entry.delivered >= self.last then
      once(self, "stable " .. row.to, row.arrives, row.to, "heard that everybody has it: stable", 8)
    end
  end
end

local PLACES = { nakack = "arrived", unicast = "arrived", frag = "joined", app = "delivered" }
local CARRIES = { msg = true, xmit_rsp = true, data = true } -- the others only name its seqno

-- What members did with it.
local function moves(self)
  local rows = core.trace_find(self.sim.handle, self.wanted.from, self.stream.header, self.first,
    self.last)
  local lost_in -- The turn of a drop: batches that go on have it between their ends only.
  for _, row in ipairs(rows) do
    local word = PLACES[row.layer]
    if row.layer == "frag" and not self.pieces then word = nil end
    if row.layer ~= self.stream.header and word == "arrived" then word = nil end
    local here = not self.wanted.to or row.member == self.wanted.to
    if row.move == "dropped" then
      local its = CARRIES[row.type] and (not self.wanted.to or row.to == self.wanted.to)
      local text = ("%sdropped by layer %s"):format(called(self, row.seqno), row.layer)
      if its then
        add(self, row.time, row.member, text, 6)
        lost_in = row.turn
      end
    elseif word and here and row.turn ~= lost_in and (word ~= "arrived" or CARRIES[row.type]) then
      once(self, word .. " " .. row.member, row.time, row.member, word,
        word == "delivered" and 7 or 6)
    end
  end
end

-- ---- telling ------------------------------------------------------------------------------------

local function head(self)
  local body = self.sample and self.sample.body
  local text = ("%s#%s, to %s"):format(self.wanted.from, tostring(self.wanted.seqno),
    self.wanted.to or "all")
  if self.pieces then
    return ("%s, in %d pieces (#%s..%s)"):format(text, self.pieces, tostring(self.first),
      tostring(self.last))
  end
  if not body then return text end
  return ("%s, %d B: %q"):format(text, #body, #body > 40 and body:sub(1, 37) .. "..." or body)
end

function Story:__tostring()
  local lines, width = { self.head }, 0
  for _, row in ipairs(self) do width = math.max(width, #row.member) end
  for _, row in ipairs(self) do
    lines[#lines + 1] = ("%10s  %-" .. width .. "s  %s"):format(milliseconds(row.time), row.member,
      row.text)
  end
  if #self == 0 then lines[2] = "  nothing of it is remembered" end
  return table.concat(lines, "\n")
end

-- Rows of time, member and text, in order; printed they are lines.
function follow.message(sim, what)
  local self = setmetatable({ sim = sim, wanted = wanted_of(what), seen = {}, on_its_way = {} },
    Story)
  self.names, self.stream = names_of(sim), self.wanted.to and TO_ONE or TO_ALL
  local packets = packets_of(sim)
  if not self.wanted.seqno then find_body(self, packets) end
  find_pieces(self, packets)
  for _, row in ipairs(packets) do
    for _, message in ipairs(row.messages) do
      local seqno = seqno_in(self, row, message)
      if is_its(self, seqno) then sent(self, row, message, seqno) end
    end
  end
  for _, row in ipairs(packets) do
    taken(self, row)
    for _, message in ipairs(row.messages) do
      asks(self, row, message)
      reports(self, row, message)
      stable(self, row, message)
    end
  end
  moves(self)
  table.sort(self, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    if a.order ~= b.order then return a.order < b.order end
    return a.number < b.number
  end)
  self.head = head(self)
  return self
end

return follow
