-- self: what a layer in Lua calls.  `self` is one Lua object per instance: its fields are the
-- attributes and whatever the layer puts there, its methods stand here.
--
--     messages   pass_up pass_down hold free clone new      put get (the header)
--     members    peer_of peers view
--     time       after sooner due waiting cancel now random
--     events     event_up event_down (event.lua)
--     members      address name_of is_neap rank state_of hold_member release_member trouble
--     messages     done receipts tally
--     admission    horizon admitted room admit asks rx_space
--     settings     pending_value
--     simulation   complain others
--
-- Members are said by name or by address; where two have one name, the address says which.
--
-- An instance is what stands behind it:
--
--     c, class, object     the struct in C, the class, the object
--     hand                 the message of the batch that is looked at
--     boxes, count, open   other messages of this call; of these, those that the layer still has
--     held, lent           messages beyond this call; some of `boxes` became such
--     states, names, top   of members, by slot

local C = require "neap.base.cdef"
local aliases = require "neap.base.aliases"
local event = require "neap.layer.event"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local running = require "neap.layer.running"
local suggest = require "neap.base.suggest"
local view_of = require "neap.runtime.view"

local TIMERS = C.NEAP_BIND_TIMERS
local BATCH = 128 -- Message wrappers to preallocate; covers a typical batch.
-- Options of a message, enum neap_flag, and whether it says the opposite.
local FLAGS = {
  { "oob", C.NEAP_OOB },
  { "bundle", C.NEAP_DONT_BUNDLE, true },
  { "flow", C.NEAP_NO_FC, true },
  { "reliable", C.NEAP_NO_RELIABILITY, true },
  { "order", C.NEAP_NO_TOTAL_ORDER, true },
  { "relay", C.NEAP_NO_RELAY, true },
  { "rsvp", C.NEAP_RSVP },
  { "barrier", C.NEAP_SKIP_BARRIER, true },
}
local IN_HAND = -1 -- place of a box whose message stands in the batch

local IN_EVENT = event.IN_EVENT

local new_box, put, free = message.box, C.neap_bind_batch_push, C.neap_bind_msg_free

local inside = {} -- private key of an object: its instance
local Object = {}
Object.__index = Object

local function no_message()
  errors.raise "no message is given: each_up = function(self, m) self:pass_up(m) end"
end

local function live(box)
  if not box then no_message() end
  if box.m == nil then
    errors.raise(type(box) == "cdata" and "this message was passed on, freed or not held"
      or "this is no message; of a batch: for m in batch:each() do")
  end
  return box.m
end

-- A message that was held no longer is; the last one takes its place.
local function unhold(instance, box)
  local held = instance.held
  local last = held[#held]
  held[box.index] = last
  last.index = box.index
  held[#held] = nil
  box.index = 0
end

-- What was passed on and still stands in the batch goes before what is passed now.
local function move_runs(c)
  if c.up_run > 0 or c.down_run > 0 then C.neap_bind_move_runs(c) end
end

-- The message in hand leaves the batch; its box is one of this call's.
local function loosen(instance, box)
  local boxes, count = instance.boxes, instance.count + 1
  C.neap_bind_detach_current(instance.c)
  instance.hand = boxes[count] or new_box()
  boxes[count], box.index = box, 0
  instance.count, instance.open = count, instance.open + 1
end

-- The layer no longer has it: the message, for whoever has it now.
local function part(instance, box)
  local m = live(box)
  if box.index == IN_EVENT then errors.raise("this message belongs to the event: clone it") end
  if box.index == IN_HAND then loosen(instance, box) end
  if box.index > 0 then unhold(instance, box) else instance.open = instance.open - 1 end
  box.m = nil
  return m
end

function Object:pass_up(box)
  local instance = self[inside]
  if not box then no_message() end
  local c = instance.c
  if box.index == IN_HAND then
    if c.down_run > 0 then C.neap_bind_move_runs(c) end
    box.m, box.index = nil, 0
    c.up_run = c.up_run + 1
  else
    local m = part(instance, box)
    move_runs(c)
    put(instance.out_up, m)
  end
end

function Object:pass_down(box)
  local instance = self[inside]
  if not box then no_message() end
  local c = instance.c
  if box.index == IN_HAND then
    if c.up_run > 0 then C.neap_bind_move_runs(c) end
    box.m, box.index = nil, 0
    c.down_run = c.down_run + 1
  else
    local m = part(instance, box)
    move_runs(c)
    put(instance.out_down, m)
  end
end

function Object:free(box)
  local instance = self[inside]
  local passing = live(box) and box.index == IN_HAND
  local m = part(instance, box)
  if passing then put(instance.discarded, m) else free(m) end
end

-- Keeps a message beyond this call; it stays valid until it is passed or freed.
function Object:hold(box)
  local instance = self[inside]
  live(box)
  if box.index == IN_HAND then loosen(instance, box) end
  if box.index > 0 then return box end
  local held = instance.held
  held[#held + 1] = box
  box.index = #held
  instance.open, instance.lent = instance.open - 1, true
  return box
end

-- A box for this call.  While the world checks (in simulation, unless told otherwise) each message
-- has a new one, so a layer that touches what it no longer has is told; else boxes are used again.
local function boxed(instance, m)
  local count = instance.count + 1
  instance.count, instance.open = count, instance.open + 1
  local box = instance.boxes[count]
  if not box then
    box = new_box()
    instance.boxes[count] = box
  end
  box.m = m
  return box
end

-- The next message of the batch, in hand: it stays where it is until the layer does anything but
-- pass it on.
local function next_message(instance)
  local c, box = instance.c, instance.hand
  if box.index == IN_HAND then
    loosen(instance, box)
    box = instance.hand
  end
  local m = c.at
  if m == nil then return nil end
  c.at = m.next
  if instance.strict then
    box = new_box()
    instance.hand = box
  end
  box.m, box.index = m, IN_HAND
  return box
end

-- As many boxes as a batch has messages, as a rule: compiled code then meets no first time.
local function boxes_for(strict)
  local boxes = {}
  for index = 1, strict and 0 or BATCH do boxes[index] = new_box() end
  return boxes
end

-- Members of the layer's view by name and by address; `several` have one name.
local function known_members(instance)
  local view, known = instance.c.layer.view, instance.known
  if view == nil then return {} end
  local creator = view.creator
  if known and known.number == view.number and known.a == creator.words[0]
    and known.b == creator.words[1] then
    return known.by
  end
  local by, several = {}, {}
  for index = 1, view.count do
    local peer = view.members[index - 1]
    local name = message.name(peer)
    by[message.address(peer)] = peer
    if by[name] then several[name] = true else by[name] = peer end
  end
  for name in next, several do by[name] = false end -- any order: each for itself
  instance.known = { by = by, number = view.number, a = creator.words[0], b = creator.words[1] }
  return by
end

-- A member by name or address, or whoever sent a message; nil for nil, and with `lenient` for
-- somebody that is not known.
local function peer_named(instance, to, lenient)
  if to == nil then return nil end
  if type(to) == "cdata" then return live(to).from end
  local peer = known_members(instance)[to]
  if peer then return peer end
  if peer == false then
    errors.raise("two members are called '%s': say it by address", tostring(to))
  end
  peer = C.neap_bind_peer_find(ffi.cast("struct neap_layer *", instance.c), tostring(to))
  if peer ~= nil then return peer end
  for slot = 0, instance.top do -- Where there are no views: as self:peers() says it.
    if instance.names[slot] == to then return instance.peers[slot] end
  end
  if lenient then return nil end
  errors.raise("nobody called '%s' is in the view of %s", tostring(to), instance.class.name)
end

-- Flags and marks of a message, as options say.
local function flagged(m, options)
  local flags, marks = m.flags, m.marks
  for index = 1, #FLAGS do
    local row = FLAGS[index]
    local given = options[row[1]]
    if given ~= nil then
      if row[3] then given = not given end
      flags = given and bit.bor(flags, row[2]) or bit.band(flags, bit.bnot(row[2]))
    end
  end
  if options.loopback ~= nil then
    marks = options.loopback and bit.band(marks, bit.bnot(C.NEAP_NO_LOOPBACK)) or
      bit.bor(marks, C.NEAP_NO_LOOPBACK)
  end
  if options.background then marks = bit.bor(marks, C.NEAP_BACKGROUND) end
  m.flags, m.marks = flags, marks
  if options.type then m.type = options.type end
  local request_id = aliases.translate(aliases.layer_keys, options).request_id
  if request_id then m.request_id = request_id end
end

-- Options as of `new`, for a message that the layer has.
function Object:mark(box, options)
  flagged(live(box), options)
  return box
end

-- Another message with the same body and headers: self:clone(m, { to =, from =, oob = ... }).  With
-- `to` (false: everybody) it is this member's, unless `from` says whose, and has no headers of
-- layers below.
function Object:clone(box, options)
  local instance = self[inside]
  local m = C.neap_bind_msg_clone(live(box))
  if options then
    if options.to ~= nil then
      C.neap_bind_msg_redirect(ffi.cast("struct neap_layer *", instance.c), m,
        options.to and peer_named(instance, options.to) or nil)
    end
    if options.from then C.neap_bind_msg_set_from(m, peer_named(instance, options.from)) end
    flagged(m, options)
  end
  return boxed(instance, m)
end

-- A message of the layer's own: self:new { to = "bob" (nil: all), body = "", oob = true, reliable =
-- false, loopback = false, background = true }.  `to` may be a message: its sender.
function Object:new(options)
  local instance = self[inside]
  options = options or {}
  local m = C.neap_bind_msg_new_internal(ffi.cast("struct neap_layer *", instance.c),
    peer_named(instance, options.to), 0)
  if options.body then C.neap_bind_msg_set_body(m, options.body, #options.body) end
  flagged(m, options)
  return boxed(instance, m)
end

-- The layer's header of this name; nil: its first.
local function header_of(instance, name)
  local it = instance.header[name or 1]
  if it then return it end
  if not name then errors.raise("%s has no headers", instance.class.name) end
  errors.raise("%s has no header '%s'", instance.class.name, tostring(name))
end

-- Writes the layer's header: fields that are left out are 0, or nothing.  Gives the message.
function Object:put(box, fields, name)
  local instance = self[inside]
  local it = header_of(instance, name)
  if instance.strict then
    local unknown = keys.unknown(fields, it.known)
    if unknown ~= nil then
      errors.raise("the header of %s has no field '%s'%s", instance.class.name,
        tostring(unknown), suggest.nearest(unknown, it.names))
    end
  end
  local layer = instance.c.layer
  it.put(live(box), layer.slots[it.index], layer.at[it.index], fields)
  if box.index ~= IN_HAND then return box end
  local batch = instance.c.batch
  batch.hdr_mask = bit.bor(batch.hdr_mask, bit.lshift(1ULL, layer.slots[it.index]))
  return box
end

-- The layer's header, or nil when the message carries none.
function Object:get(box, name)
  local instance = self[inside]
  local it, layer = instance.header[name or 1], instance.c.layer
  if not it then return name and header_of(instance, name) or nil end
  return it.get(live(box), layer.slots[it.index], layer.at[it.index])
end

-- Takes the header away.
function Object:drop(box, name)
  local instance = self[inside]
  local m, slot = live(box), instance.c.layer.slots[header_of(instance, name).index]
  m.present = bit.band(m.present, bit.bnot(bit.lshift(1ULL, slot)))
end

-- State of a member, made by the layer's `peer`; it comes and goes with the member.
local function state_make(instance, peer)
  local make = instance.class.definition.peer
  local state = make and make(instance.object, message.name(peer)) or {}
  C.neap_bind_peer_track(ffi.cast("struct neap_layer *", instance.c), peer)
  instance.states[peer.slot] = state
  instance.names[peer.slot], instance.peers[peer.slot] = message.name(peer), peer
  instance.top = math.max(instance.top, peer.slot)
  return state
end

-- This layer's state of whoever sent the message.
function Object:peer_of(box)
  local instance = self[inside]
  local peer = live(box).from
  return instance.states[peer.slot] or state_make(instance, peer)
end

local function next_state(instance, slot)
  for s = slot + 1, instance.top do
    if instance.states[s] then return s, instance.states[s] end
  end
end

-- for p, name in self:peers() do ... end, in the order of slots.
function Object:peers()
  local instance, slot = self[inside], -1
  return function()
    local state
    slot, state = next_state(instance, slot)
    if state then return state, instance.names[slot] end
  end
end

local function timer_of(instance, f)
  for number = 0, TIMERS - 1 do
    if instance.timers[number] == f then return number end
  end
  for number = 0, TIMERS - 1 do
    if not instance.c.timers[number].armed then
      instance.timers[number] = f
      return number
    end
  end
  errors.raise("%s waits for %d things already", instance.class.name, TIMERS)
end

-- f(self) is called after `delay`; asked again for the same f, that moves.  { background = true }:
-- for heartbeats and periodic checks, which sim:settle does not wait for.
function Object:after(delay, f, options)
  local instance = self[inside]
  if type(f) ~= "function" then errors.raise("after takes a time and a function") end
  C.neap_bind_timer_start(instance.c, timer_of(instance, f), quantity.ns(delay),
    options ~= nil and options.background == true)
end

-- The same, unless it is due before that already.
function Object:no_later_than(delay, f, options)
  local instance, due = self[inside], self:due(f)
  if due and due <= self:now() + quantity.ns(delay) then return end
  Object.after(instance.object, delay, f, options)
end

-- When f will be called; nil: it will not.
function Object:due(f)
  local instance = self[inside]
  for number = 0, TIMERS - 1 do
    local timer = instance.c.timers[number]
    if timer.armed and instance.timers[number] == f then return tonumber(timer.at) end
  end
end

-- Is anything (or f) waited for?
function Object:waiting(f)
  local instance = self[inside]
  for number = 0, TIMERS - 1 do
    if instance.c.timers[number].armed and (f == nil or instance.timers[number] == f) then
      return true
    end
  end
  return false
end

function Object:cancel(f)
  local instance = self[inside]
  for number = 0, TIMERS - 1 do
    if f == nil or instance.timers[number] == f then C.neap_bind_timer_stop(instance.c, number) end
  end
end

-- Nanoseconds on the world's clock: a plain number, to compare with self.timeout.ns.
function Object:now()
  return tonumber(self[inside].c.layer.stack.world.now)
end

-- Evenly in 0 .. bound-1, from the stack's own stream of numbers.
function Object:random(bound)
  return C.neap_bind_layer_random(ffi.cast("struct neap_layer *", self[inside].c), bound)
end

-- The last view that passed this layer, or nil.
function Object:view()
  local view = self[inside].c.layer.view
  if view ~= nil then return view_of(view) end
end

local function send_event(self, kind, fields, up)
  local instance = self[inside]
  local c = event.write(kind, fields or {}, function(who) return peer_named(instance, who) end)
  C.neap_bind_event_send(instance.c, c, up)
end

-- self:event_up("warning", { text = "..." }); with query = true the answer comes to `event`.
function Object:event_up(kind, fields) send_event(self, kind, fields, true) end
function Object:event_down(kind, fields) send_event(self, kind, fields, false) end

-- In an event's handler: it goes on now, before what follows; the handler says "stop".
function Object:pass_event()
  local c = self[inside].c
  if c.event == nil then errors.raise("pass_event is called inside the handler of an event") end
  C.neap_bind_event_pass(c)
end

local AHEAD_MAX = 1000000 -- receipts may come back out of order, so many seqnos at most
local messages = ffi.new "uint64_t[1]"

local function pointer(instance) return ffi.cast("struct neap_layer *", instance.c) end

-- ---- members ----------------------------------------------------------------------------------

-- This member's own address.
function Object:address()
  return message.address(self[inside].c.layer.stack.self)
end

-- Place in the layer's view, from 1; nil outside of it.
function Object:rank(who)
  local instance = self[inside]
  local peer = peer_named(instance, who, true)
  local rank = peer and C.neap_bind_rank(pointer(instance), peer) or -1
  return rank >= 0 and rank + 1 or nil
end

-- The state of a member; with `make` it is made where there is none.
function Object:state_of(who, make)
  local instance = self[inside]
  local peer = peer_named(instance, who, true)
  if not peer then return nil end
  return instance.states[peer.slot] or (make and state_make(instance, peer)) or nil
end

-- Its state stays when it has left, until it is released.
function Object:hold_member(who)
  local instance = self[inside]
  C.neap_bind_peer_hold(pointer(instance), peer_named(instance, who))
end

function Object:release_member(who)
  local instance = self[inside]
  C.neap_bind_peer_release(pointer(instance), peer_named(instance, who))
end

-- Can it read headers of ours?  (Members of JGroups cannot.)
function Object:is_neap(who)
  local peer = peer_named(self[inside], who, true)
  return peer ~= nil and peer.generation ~= 0
end

-- What a member is called.
function Object:name_of(who)
  local peer = peer_named(self[inside], who, true)
  return peer and message.name(peer) or who
end

-- Something that will not mend itself, about a member or nobody: for the application.
function Object:warn(what, who)
  local name = ffi.string(self[inside].c.layer.name)
  self:event_up("warning", { peer = who, text = name .. ": " .. what })
end

-- ---- when messages are done with --------------------------------------------------------------

-- When the message, and all that is made of it, is freed, the event "finished" comes with the
-- sender's name, this number and this time.
function Object:done(box, number, time)
  C.neap_bind_done_attach(pointer(self[inside]), live(box), number, time or 0)
end

local Run = {}
Run.__index = Run

-- Each seqno of a run once, and not too far ahead.
local function claim(run, seqno)
  local applied = run:applied()
  while run.low <= applied do
    run.out[run.low] = nil
    run.low = run.low + 1
  end
  if seqno <= applied or seqno > applied + AHEAD_MAX or run.out[seqno] then
    errors.raise("#%.0f is no seqno to come: applied is #%.0f", seqno, applied)
  end
  run.out[seqno] = true
end

-- The message is the run's `seqno`; what it is done with moves run:applied().
function Run:attach(box, seqno)
  live(box)
  claim(self, seqno)
  if not C.neap_bind_receipt_attach(self.c, live(box), seqno) then
    errors.raise("this message has a receipt already")
  end
end

-- This one is done with, without a message.
function Run:mark(seqno)
  claim(self, seqno)
  C.neap_bind_receipt_done(self.c, seqno)
end

function Run:applied() return quantity.exact(self.c.applied) end

-- Starts over, possibly lower; false while something of it is not done with.
function Run:reset(applied)
  if not C.neap_bind_receipts_reset(self.c, applied) then return false end
  self.low, self.out = applied + 1, {}
  return true
end

function Run:close()
  self.runs[self.key] = nil
  C.neap_bind_receipts_close(self.c)
end

local ByteCounter = {}
ByteCounter.__index = ByteCounter

-- This message's bytes are counted when it is done with.
function ByteCounter:attach(box)
  if not C.neap_bind_byte_counter_attach(self.c, live(box)) then
    errors.raise("this message is counted already")
  end
end

function ByteCounter:bytes() return quantity.exact(self.c.bytes) end

function ByteCounter:close()
  self.runs[self.key] = nil
  C.neap_bind_byte_counter_close(self.c)
end

local function kept(instance, c, who, class)
  local run = { c = c, key = tostring(c), runs = instance.runs, address = who }
  setmetatable(run, class)
  instance.runs[run.key] = run
  return run
end

-- Receipts of a stream whose next message is `applied` + 1; "applied" comes with e.run when it
-- has moved.
function Object:receipts(who, applied)
  local instance = self[inside]
  local c = C.neap_bind_receipts(pointer(instance), peer_named(instance, who), applied or 0)
  local run = kept(instance, c, who, Run)
  run.low, run.out = (applied or 0) + 1, {}
  return run
end

-- Counts bytes that the application is done with; "tallied" comes with e.run when there are more.
function Object:byte_counter(who)
  local instance = self[inside]
  return kept(instance, C.neap_bind_byte_counter(pointer(instance), peer_named(instance, who)), who,
    ByteCounter)
end

-- ---- admission --------------------------------------------------------------------------------

-- So many bytes and messages may have been sent to `to` (nil: all) since the beginning.
function Object:set_send_limit(bytes, count, to)
  local instance = self[inside]
  C.neap_bind_gate_set_limit(pointer(instance), peer_named(instance, to), bytes, count)
end

-- So many have been: bytes, messages.
function Object:admitted(to)
  local instance = self[inside]
  local bytes = C.neap_bind_gate_admitted(pointer(instance), peer_named(instance, to), messages)
  return quantity.exact(bytes), quantity.exact(messages[0])
end

-- There is room for: bytes, messages.
function Object:send_space(to)
  local instance = self[inside]
  local bytes = C.neap_bind_gate_space(pointer(instance), peer_named(instance, to), messages)
  return quantity.exact(bytes), quantity.exact(messages[0])
end

-- Takes room for a message of one's own; false: there is none.
function Object:admit(box)
  return C.neap_bind_gate_admit(pointer(self[inside]), live(box))
end

-- So many synchronous sends may have begun.
function Object:set_rsvp_limit(count) C.neap_bind_gate_set_rsvp_limit(pointer(self[inside]), count) end

-- Bytes that the application still takes.
function Object:rx_space()
  return quantity.exact(C.neap_bind_rx_space(pointer(self[inside])))
end

-- ---- settings ---------------------------------------------------------------------------------

-- Inside `may`: the number that a param will be, its value now unless it is set as well.
function Object:pending_value(name)
  local instance = self[inside]
  local attr = C.neap_bind_attr_find(instance.c.layer.class, name)
  if attr == nil then errors.raise("%s has no param '%s'", instance.class.name, name) end
  return quantity.exact(C.neap_bind_pending_value(pointer(instance), attr))
end

-- ---- simulation -------------------------------------------------------------------------------

-- A promise is broken: sim:violations() has it, with this member's name and the time.
function Object:violation(format, ...)
  local text = select("#", ...) > 0 and format:format(...) or format
  C.neap_bind_violation(pointer(self[inside]), text)
end

-- The objects of this layer at the other members in this world:  for other, name in
-- self:others() do ... end.  For checkers, who see everybody.
function Object:others()
  local instance, list = self[inside], {}
  for _, other in ipairs(running.of_class(instance.class.name)) do
    if other ~= instance and
      other.c.layer.stack.world == instance.c.layer.stack.world then
      list[#list + 1] = other
    end
  end
  local index = 0
  return function()
    index = index + 1
    local other = list[index]
    if other then return other.object, message.name(other.c.layer.stack.self) end
  end
end

for _, methods in ipairs { Object, Run, ByteCounter } do
  aliases.install(aliases.layer_methods, methods)
end

return {
  Object = Object, inside = inside, boxes_for = boxes_for, state_make = state_make,
  peer_named = peer_named, next_message = next_message, IN_HAND = IN_HAND, TIMERS = TIMERS,
}
