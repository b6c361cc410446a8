-- Reconstructs the timeline of one message in a simulation or a live group (sim:follow).
--
--     ann#5, to all, 2 B: "x5"
--       1200.0  ann  sent
--       1200.0  ann  packet to bob, arrives at 1201.0
--       1200.0  ann  packet to cho, a rule dropped it
--       1201.0  bob  arrived
--       1201.0  bob  delivered
--       1205.0  ann  announced to cho: up to #5, arrives at 1206.0
--       1206.1  cho  sent a NAK to ann, arrives at 1207.1
--       1207.1  ann  repair to cho, arrives at 1208.1
--
-- Transmissions, NAKs, acks and stability come from the packet log. Arrival, delivery and drops
-- inside a stack come from the trace ring (csrc/debug/trace.h), or from the packet buffers of a
-- live group. All are bounded, so the timeline of an old message may be incomplete. For a
-- fragmented message, all fragments are followed. A member that restarts has the same name and the
-- same seqnos again, so the latest matching message is chosen, and then identified by addresses.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local new_box = require("neap.runtime.message").box
local peer_name = require("neap.runtime.message").name
local serialize = require "neap.base.serialize"
local time_slice = require "neap.base.time_slice"
local wire_format = require "neap.wire.format"

local follow = {}

-- Number of trace events to retain: enough for about a thousand batches through a typical stack.
local RING_SIZE = 16384
local MAX_SENDS = 1024 -- The latest sends of the applications that are remembered.
local SEND_KEY_BYTES = 256 -- Of the body of each.
local MAX_BODY_SHOWN = 40
local ROUNDING = 1000 -- Nanoseconds by which the times of one arrival may differ in a live group.
local QUERY_KEYS = { from = "any", to = "any", seqno = "any", body = "any" }

-- Sort order of timeline entries that have the same time, so that causes precede their effects.
local ORDER = { sent = 1, packet = 2, control = 3, received = 4, delivered = 5, stable = 6 }

local sends_of = setmetatable({}, { __mode = "k" }) -- By world, a ring of `{ time, key }`.

local function send_key(from, to, body)
  return ("%s>%s %d "):format(from, to or "", #body) .. body:sub(1, SEND_KEY_BYTES)
end

local function remember_sends(world)
  local sends, count = {}, 0
  sends_of[world] = sends
  local observer = {}
  function observer.on_send(_, channel, _, to, body)
    local key = send_key(channel.name, to and peer_name(to), body or "")
    sends[count % MAX_SENDS + 1], count = { time = world:now(), key = key }, count + 1
  end
  world:add_observer(observer)
end

--- Starts retaining trace events, so that sim:follow can show what happened inside the stacks.
---@param sim neap.Sim
function follow.prepare(sim)
  C.neap_trace_start(sim.world:c(), RING_SIZE, true)
  if not sends_of[sim.world] then remember_sends(sim.world) end
end

-- ---- Input --------------------------------------------------------------------------------------

local Target = {} -- The metatable of a parsed query.

--- Validates the query of sim:follow. Raises an error if it is invalid.
---@param query table|neap.Message a result of this function is returned as it is
---@return table target `from` and `to` as names, and `seqno` or `body`
function follow.parse_query(query)
  if getmetatable(query) == Target then return query end
  if ffi.istype(new_box, query) then -- a neap.Message
    return { from = query.from, to = query.to, seqno = query.seqno }
  end
  if type(query) ~= "table" or type(query.from) ~= "string" and type(query.from) ~= "table" then
    errors.raise("follow: expected a message or a table such as { from = \"ann\", seqno = 5 }, "
      .. "got %s", type(query) == "table" and "from = " .. tostring(query.from) or type(query))
  end
  Options.check("follow", query, QUERY_KEYS)
  local function name(value)
    local found = introspect.name_of(value)
    if found == nil or type(found) == "string" then return found end
    errors.raise("follow: 'from' and 'to' must be member names or channels, got %s", type(found))
  end
  local body = serialize.to_body(query.body, "follow")
  if type(query.seqno) ~= "number" and type(body) ~= "string" then
    errors.raise("follow: expected 'seqno' (a number) or 'body' (a string or a table) to select "
      .. "the message, got %s and %s", type(query.seqno), type(query.body))
  end
  if query.seqno ~= nil then argument.integer("follow", "'seqno'", query.seqno, 0, 2 ^ 53) end
  return setmetatable({ from = name(query.from), to = name(query.to), seqno = query.seqno,
    body = body, is_table = type(query.body) == "table" }, Target)
end

-- Maps addresses to names, for the channels of the simulation and the members of their views.
local function member_names(sim)
  local names = {}
  for _, channel in ipairs(sim.world:list_channels()) do
    if channel.address then names[channel.address] = channel.name end
    local view = channel:is_open() and channel:view()
    for index, address in ipairs(view and view.addresses or {}) do
      names[address] = names[address] or view.members[index]
    end
  end
  return names
end

-- Returns the packet log with decoded messages. message.by_name maps header names to headers.
local function decode_log(entries)
  local log = {}
  for _, packet in ipairs(entries) do
    log[#log + 1] = packet.removed -- The messages that a rule has dropped from the packet, if any.
    log[#log + 1] = packet
  end
  for _, packet in ipairs(log) do
    time_slice.pause()
    local decoded = dissect.packet(packet.plaintext)
    packet.messages = decoded.messages
    for _, message in ipairs(packet.messages) do
      message.by_name = {}
      message.src, message.dest = message.src or decoded.src, message.dest or decoded.dest
      for _, header in ipairs(message.headers) do
        message.by_name[header.name] = message.by_name[header.name] or header
      end
    end
  end
  return log
end

-- ---- Building the timeline ----------------------------------------------------------------------

-- The result of sim:follow: a list of what happened to the message `target`. `first` and `last` are
-- its seqnos, which differ if it is fragmented. `src` and `dest` are its addresses, and
-- `arrivals` has the time at which a packet first brought it to each member, or infinity.
local Timeline = {}
Timeline.__index = Timeline

local function add(self, time, member, text, order)
  self[#self + 1] = { time = time, member = member, text = text, order = order or ORDER.control,
    number = #self + 1 }
end

local function add_once(self, key, ...)
  if self.seen[key] then return end
  self.seen[key] = true
  add(self, ...)
end

-- For multicasts and unicasts: the header that holds the seqno, and its types that carry data.
local MULTICAST = { header = "nakack", data_types = { msg = true, xmit_rsp = true } }
local UNICAST = { header = "unicast", data_types = { data = true } }

-- Returns the seqno of `message` if it is a data message with the same sender and destination as
-- the message being followed. Otherwise returns nil.
local function seqno_in(self, packet, message)
  local header = message.by_name[self.stream.header]
  if not header or not self.stream.data_types[header.type_name] then return end
  if self.target.to and not (packet.from == self.target.from and packet.to == self.target.to) then
    return
  end
  if self.src and (message.src ~= self.src or self.target.to and message.dest ~= self.dest) then
    return
  end
  local from = self.names[message.src] or packet.from
  if from == self.target.from then return header.fields.seqno end
end

local function format_notes(self)
  local notes = self.source.notes or {}
  return notes[1] and "\n" .. table.concat(notes, "\n") or ""
end

local function quote(body, is_literal)
  local carried = wire_format.table_body(body, is_literal)
  if #body > MAX_BODY_SHOWN then body = body:sub(1, MAX_BODY_SHOWN - #"...") .. "..." end
  return carried or ('"%s"'):format(format.printable((body:gsub('["\\]', "\\%0"))))
end

local function is_same_body(self, body, wanted)
  local kept = self.source.body_bytes or -1
  return body and #body == #wanted and body:sub(1, kept) == wanted:sub(1, kept)
end

-- Calls visit(message, seqno) for each data message from the sender to the destination.
local function each_data_message(self, packets, visit)
  for _, packet in ipairs(packets) do
    for _, message in ipairs(packet.messages) do
      local seqno = seqno_in(self, packet, message)
      if seqno then visit(message, seqno) end
    end
  end
end

-- Returns the last message in the log that has the wanted body or is its first fragment, and its
-- seqno. The fragments of a message have the same size, except for the last.
local function find_body(self, packets)
  local wanted, candidates, by_id = self.target.body, {}, {}
  each_data_message(self, packets, function(message, seqno)
    local frag, body = message.by_name.frag and message.by_name.frag.fields, message.body or ""
    local candidate = { message = message, seqno = seqno }
    if not frag then
      if is_same_body(self, message.body, wanted) then table.insert(candidates, candidate) end
      return
    end
    local id = tostring(message.src) .. " " .. tostring(frag.id)
    if frag.index == 0 and not by_id[id] and math.ceil(#wanted / #body) == frag.count then
      by_id[id], candidate.size = candidate, #body
      table.insert(candidates, candidate)
    end
    local first = by_id[id]
    if not first then return end
    local offset = tonumber(frag.index) * first.size
    if not is_same_body(self, body, wanted:sub(offset + 1, offset + first.size)) then
      first.differs = true
    end
  end)
  if #wanted > (self.source.body_bytes or #wanted) then
    local note = "Only the length and the first %d bytes of the body were compared; to select "
      .. "among similar messages, give 'seqno'."
    table.insert(self.source.notes, note:format(self.source.body_bytes))
  end
  for index = #candidates, 1, -1 do
    local candidate = candidates[index]
    if not candidate.differs then return candidate.message, candidate.seqno end
  end
end

-- Finds the message to follow, and sets its seqno and addresses. Returns false if there is none.
local function identify(self, packets)
  local found
  if self.target.seqno then
    each_data_message(self, packets, function(message, seqno)
      if seqno == self.target.seqno then found = message end
    end)
  else
    found, self.target.seqno = find_body(self, packets)
  end
  if found then self.src, self.dest = found.src, self.target.to and found.dest end
  return found ~= nil
end

-- Returns the period in which the name `name` stood for `address`. Trace entries have only names.
local function period_of(self, packets, name, address)
  local begins, is_seen, is_successor = -math.huge, false, false
  for _, packet in ipairs(packets) do
    local src = packet.from == name and packet.messages[1] and packet.messages[1].src
    if src and (self.names[src] or name) == name then -- Not a repair on behalf of another member.
      if src ~= address and is_seen then return begins, packet.sent end
      if src == address and not is_seen and is_successor then begins = packet.sent end
      is_seen, is_successor = is_seen or src == address, src ~= address
    end
  end
  return begins, math.huge
end

-- Sets self.first and self.last to the seqno range of the message being followed. If that message
-- is a fragment, the range covers all fragments of the original message.
local function find_fragments(self, packets)
  local id, count
  self.first, self.last = self.target.seqno, self.target.seqno
  each_data_message(self, packets, function(message, seqno)
    if seqno ~= self.target.seqno then return end
    local frag = message.by_name.frag
    self.sample = self.sample or message
    if frag then id, count = frag.fields.id, frag.fields.count end
  end)
  if not id then return end
  self.fragments = count
  each_data_message(self, packets, function(message, seqno)
    local frag = message.by_name.frag
    if frag and frag.fields.id == id then
      self.first, self.last = math.min(self.first, seqno), math.max(self.last, seqno)
    end
  end)
end

-- Tests whether `address` is that of the message's sender. If it is nil, it may be.
local function is_sender(self, address)
  if address and self.src then return address == self.src end
  return not address or self.names[address] == self.target.from
end

local function in_range(self, seqno) return seqno and seqno >= self.first and seqno <= self.last end

local function fragment_label(self, seqno)
  if not self.fragments then return "" end
  return ("fragment %d of %d (#%s) "):format(seqno - self.first + 1, self.fragments,
    tostring(seqno))
end

local function milliseconds(time) return ("%.1f"):format(time / 1e6) end

local function outcome(packet)
  if packet.modified and packet.lost == "dropped by a rule" then return "a rule dropped it" end
  if packet.lost then return packet.lost end
  if packet.unknown then return "outcome unknown: " .. packet.unknown end
  return "arrives at " .. milliseconds(packet.arrives)
end

local function add_transmission(self, packet, message, seqno)
  local header, label = message.by_name[self.stream.header], fragment_label(self, seqno)
  local sent_to = "sent " .. seqno .. " " .. packet.to
  local is_repair = header.type_name == "xmit_rsp" or self.seen[sent_to]
  add_once(self, "sent " .. seqno, packet.sent, packet.from, label .. "sent", ORDER.sent)
  self.seen[sent_to] = true
  self.sent = math.min(self.sent or math.huge, packet.sent)
  if packet.from == packet.to then return end
  local arrives = packet.arrives or packet.lost and math.huge or packet.sent
  self.arrivals[packet.to] = math.min(self.arrivals[packet.to] or math.huge, arrives)
  local kind = is_repair and "repair" or packet.duplicate and "duplicate" or "packet"
  add(self, packet.sent, packet.from,
    ("%s%s to %s, %s"):format(label, kind, packet.to, outcome(packet)), ORDER.packet)
  if self.source.logs_arrivals and packet.arrives then
    add_once(self, "arrived " .. packet.to, packet.arrives, packet.to, "arrived", ORDER.received)
  end
end

local function add_naks(self, packet, message)
  local header, list = message.by_name[self.stream.header], message.payload
  if not header or header.type_name ~= "xmit_req" or packet.to ~= self.target.from then return end
  if not is_sender(self, header.fields.sender or message.dest) then return end
  for _, seqno in ipairs(type(list) == "table" and list.value or {}) do
    if in_range(self, seqno) then
      self.seen["requested " .. packet.from] = true
      local fragment = self.fragments and " for " .. fragment_label(self, seqno):sub(1, -2) or ""
      add(self, packet.sent, packet.from,
        ("sent a NAK to %s%s, %s"):format(packet.to, fragment, outcome(packet)))
    end
  end
end

-- Adds the first parity message that can repair the multicast at a member that has requested it.
local function add_parity(self, packet, message)
  local header = message.by_name[self.stream.header]
  if not header or header.type_name ~= "parity" or not is_sender(self, message.src) then return end
  local first, last = header.fields.first, header.fields.last
  if packet.from ~= self.target.from or last < self.first or first > self.last then return end
  if not self.seen["requested " .. packet.to] or packet.lost then return end
  add_once(self, "parity " .. packet.to, packet.sent, packet.from,
    ("first parity for #%s..#%s to %s, %s"):format(tostring(first), tostring(last), packet.to,
      outcome(packet)), ORDER.packet)
end

local function add_ack_or_announcement(self, packet, message)
  local header = message.by_name[self.stream.header]
  local seqno = header and (header.fields.seqno or header.fields.high)
  if not seqno or not self.seen["sent " .. self.last] then return end
  if self.target.to and packet.from ~= self.target.to and packet.to ~= self.target.to then
    return
  end
  if header.type_name == "highest" and packet.from == self.target.from and seqno >= self.last
    and packet.from ~= packet.to and is_sender(self, message.src) then
    add_once(self, "announced " .. packet.to, packet.sent, packet.from,
      ("announced to %s: up to #%s, %s"):format(packet.to, tostring(seqno), outcome(packet)))
  elseif header.type_name == "ack" and packet.to == self.target.from and seqno >= self.last then
    if packet.from == packet.to or not packet.arrives then return end
    if not is_sender(self, message.dest) or self.dest and message.src ~= self.dest then return end
    add_once(self, "acked " .. packet.from, packet.arrives, packet.to,
      ("received an ack from %s (up to #%s)"):format(packet.from, tostring(seqno)))
  end
end

-- Returns the request id in the RSVP header of a message if it has this type, and otherwise nil.
local function rsvp_id(message, type_name)
  for _, header in ipairs(message.headers) do
    if header.name == "rsvp" and header.type_name == type_name then return header.fields.id end
  end
end

-- Adds the beacons and acks of a synchronous send, up to each member's first ack. The sender reuses
-- a request id only after that.
local function add_rsvp(self, packet, message)
  local id = self.request_id
  if not id or packet.sent < self.sent or packet.from == packet.to then return end
  if rsvp_id(message, "beacon") == id and is_sender(self, message.src) then
    if self.seen["rsvp ack " .. packet.to] then return end
    add(self, packet.sent, packet.from,
      ("RSVP beacon to %s, %s"):format(packet.to, outcome(packet)))
  elseif rsvp_id(message, "response") == id and is_sender(self, message.dest) then
    if not packet.arrives then return end
    add_once(self, "rsvp ack " .. packet.from, packet.arrives, packet.to,
      "received the RSVP ack from " .. packet.from)
  end
end

local function add_stability(self, packet, message)
  local header, list = message.by_name.stable, message.payload
  if self.target.to or not header or header.type_name ~= "stability" then return end
  if not packet.arrives or not self.seen["sent " .. self.last] then return end
  for _, entry in ipairs(type(list) == "table" and list.value or {}) do
    if is_sender(self, entry.address) and entry.delivered >= self.last then
      add_once(self, "stable " .. packet.to, packet.arrives, packet.to,
        "stable: delivered by all members", ORDER.stable)
    end
  end
end

-- The text that the timeline shows when a received message enters each of these layers.
local STAGES = { nakack = "arrived", unicast = "arrived", frag = "reassembled", app = "delivered" }
-- Header types that carry the message itself. Others, such as acks, only refer to its seqno.
local DATA_TYPES = { msg = true, xmit_rsp = true, data = true }

-- Names the layers that kept the message, given the events in which it entered a layer. Only the
-- first entry into each layer counts, because the others are duplicates, unless it was dropped.
local function add_holders(self, events)
  local latest, entered, members = {}, {}, {}
  for _, event in ipairs(events) do
    local member, previous = event.member, latest[event.member]
    if not entered[member] then entered[member], members[#members + 1] = {}, member end
    if event.kind == "dropped" then
      if previous and previous.layer == event.layer then
        entered[member], latest[member] = {}, nil
      end
    elseif not entered[member][event.layer] then
      entered[member][event.layer], latest[member] = true, event
      if previous and event.time > previous.time then
        add(self, previous.time, member, ("held by layer %s for %s ms"):format(previous.layer,
          milliseconds(event.time - previous.time)), ORDER.received)
      end
    end
  end
  for _, member in ipairs(members) do
    local event = latest[member]
    if event and not entered[member].app then
      add(self, event.time, member, ("not passed on by layer %s"):format(event.layer),
        ORDER.received)
    end
  end
end

-- Adds a step for each member that had the message before any packet brought it, as with forward
-- error correction.
local function add_recoveries(self, events)
  local has_message = {}
  for _, event in ipairs(events) do
    local member = event.member
    if not has_message[member] and event.kind ~= "dropped" then
      has_message[member] = true
      if event.time < (self.arrivals[member] or 0) - ROUNDING then
        local text = event.after and "recovered by layer " .. event.after or "recovered"
        add(self, event.time, member, text .. ", without its packet", ORDER.control)
      end
    end
  end
end

-- Returns the trace events of the message, without those of another member of the same name.
local function find_events(self, packets)
  local target, events = self.target, {}
  local begins, ends = -math.huge, math.huge
  if self.src then begins, ends = period_of(self, packets, target.from, self.src) end
  if self.dest then
    local dest_begins, dest_ends = period_of(self, packets, target.to, self.dest)
    begins, ends = math.max(begins, dest_begins), math.min(ends, dest_ends)
  end
  for _, event in ipairs(self.source.find_events(target.from, self.stream.header, self.first,
    self.last)) do
    if event.time >= begins and event.time < ends then events[#events + 1] = event end
  end
  return events
end

-- Adds the message's arrival, reassembly, delivery or drop at each member to the timeline.
local function add_trace_events(self, packets)
  local to, events = self.target.to, find_events(self, packets)
  -- The turn (one run of a stack) in which a layer dropped the message. Later trace events of that
  -- turn are ignored. They record only the first and last seqno of a batch, so the dropped message
  -- could appear to be still in the batch.
  local drop_turn
  local passages = {}
  for _, event in ipairs(events) do
    local stage, is_data = STAGES[event.layer], DATA_TYPES[event.type]
    if (is_data or event.header ~= self.stream.header) and (not to or event.member == to)
      and event.turn ~= drop_turn then
      passages[#passages + 1] = event
    end
    if event.layer == "frag" and not self.fragments then stage = nil end
    if stage == "arrived" and (event.layer ~= self.stream.header or not is_data) then
      stage = nil
    end
    if event.kind == "dropped" then
      if is_data and (not to or event.to == to) then
        local text = fragment_label(self, event.seqno) .. "dropped by layer " .. event.layer
        add(self, event.time, event.member, text, ORDER.received)
        drop_turn = event.turn
      end
    elseif stage and (not to or event.member == to) and event.turn ~= drop_turn then
      add_once(self, stage .. " " .. event.member, event.time, event.member, stage,
        stage == "delivered" and ORDER.delivered or ORDER.received)
    end
  end
  add_recoveries(self, passages)
  add_holders(self, passages)
end

-- Adds the time for which the sender's stack has held the message, if that is known. Returns true
-- if it has added something.
local function add_sender_hold(self)
  local body = self.target.body or not self.fragments and self.sample and self.sample.body
  if not body or not self.source.find_send then return false end
  local time, layer = self.source.find_send(self.target.from, self.target.to, body)
  if not time or self.sent and time >= self.sent then return false end
  local holder = layer and "layer " .. layer or "the stack"
  local text = "not seen in any packet; last seen in " .. holder
  if self.sent then
    text = ("held by %s for %s ms"):format(holder, milliseconds(self.sent - time))
  end
  add(self, time, self.target.from, "sent by the application", ORDER.sent)
  add(self, time, self.target.from, text, ORDER.packet)
  return true
end

-- ---- Output -------------------------------------------------------------------------------------

local function title(self)
  local body = self.sample and self.sample.body
  local text = ("%s#%s, to %s"):format(self.target.from, tostring(self.target.seqno),
    self.target.to or "all")
  if self.fragments then
    return ("%s, in %d fragments (#%s..%s)"):format(text, self.fragments, tostring(self.first),
      tostring(self.last))
  end
  if not body then return text end
  return ("%s, %d B: %s"):format(text, #body, quote(body, wire_format.is_literal(self.sample)))
end

-- Completes the timeline of a body that is in no packet, or raises an error if it was not sent.
local function describe_unsent(self)
  local target = self.target
  if not add_sender_hold(self) then
    errors.raise("follow: the packet log has no message from %s with the body %s%s", target.from,
      quote(target.body, not target.is_table), format_notes(self))
  end
  self.title = ("%s, to %s, %d B: %s"):format(target.from, target.to or "all", #target.body,
    quote(target.body, not target.is_table))
  return self
end

function Timeline:__tostring()
  local lines, width = { self.title }, 0
  for _, entry in ipairs(self) do width = math.max(width, #entry.member) end
  local line = "%10s  %-" .. width .. "s  %s"
  for _, entry in ipairs(self) do
    lines[#lines + 1] = line:format(milliseconds(entry.time), entry.member, entry.text)
  end
  if #self == 0 then lines[2] = "  the message is not in the packet log" end
  return table.concat(lines, "\n") .. format_notes(self)
end

--- Builds the timeline of a message. Raises an error if its `body` is not in the log.
---@param target table the result of follow.parse_query
---@param source table `log`: the packet log. `names`: member names by address. `find_events(from,
---  header, first, last)`: returns trace entries like core.trace_find. Optional: `notes`, lines to
---  print below; `body_bytes`, how much of a body the log has; `logs_arrivals`, true if arrivals
---  are to be taken from the log; `find_send(from, to, body)`, which returns when the application
---  sent the message and the layer that kept it, if they are known.
---@return table[] timeline entries with `time`, `member` and `text`, sorted by time
function follow.timeline(target, source)
  local self = setmetatable({ source = source, target = target, seen = {}, arrivals = {} },
    Timeline)
  self.names, self.stream = source.names, target.to and UNICAST or MULTICAST
  local packets = decode_log(source.log)
  if not identify(self, packets) and not target.seqno then return describe_unsent(self) end
  find_fragments(self, packets)
  for _, packet in ipairs(packets) do
    for _, message in ipairs(packet.messages) do
      local seqno = seqno_in(self, packet, message)
      if in_range(self, seqno) then
        add_transmission(self, packet, message, seqno)
        self.request_id = self.request_id or rsvp_id(message, "request")
      end
    end
  end
  for _, packet in ipairs(packets) do
    for _, message in ipairs(packet.messages) do
      add_naks(self, packet, message)
      add_parity(self, packet, message)
      add_ack_or_announcement(self, packet, message)
      add_rsvp(self, packet, message)
      add_stability(self, packet, message)
    end
  end
  add_trace_events(self, packets)
  add_sender_hold(self)
  table.sort(self, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    if a.order ~= b.order then return a.order < b.order end
    return a.number < b.number
  end)
  self.title = title(self)
  return self
end

-- Returns the time of the only remembered send of this body, and the last layer that it entered at
-- that time. Trace entries do not identify a message that has no seqno yet, so the layer is nil if
-- the member was sending anything else.
local function find_send(sim, from, to, body)
  local key, time = send_key(from, to, body), nil
  for _, send in ipairs(sends_of[sim.world] or {}) do
    if send.key == key then
      if time then return nil end
      time = send.time
    end
  end
  if not time then return nil end
  local last
  for _, entry in ipairs(core.trace_outgoing(sim.handle, from, time)) do
    if entry.bytes then -- Absent if the messages are empty.
      if last and entry.bytes ~= last.bytes then return time end
      last = entry
    end
  end
  return time, last and last.layer
end

--- Implements sim:follow. Raises an error if the query is invalid or its `body` is not in the log.
---@param sim neap.Sim
---@param query table|neap.Message
---@return table[] timeline
function follow.message(sim, query)
  query = follow.parse_query(query)
  for _, name in ipairs { query.from, query.to } do sim:known_name(name, "follow") end
  return follow.timeline(query, { log = sim:log(), names = member_names(sim),
    find_send = function(...) return find_send(sim, ...) end,
    find_events = function(...) return core.trace_find(sim.handle, ...) end })
end

return follow
