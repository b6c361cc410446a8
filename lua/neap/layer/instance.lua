-- The API of a Lua layer: the methods of `self`.
--
-- Lua code sees a message through a box, a small FFI struct that points to the struct neap_msg.
-- The pointer is cleared when the layer gives up the message, so a later use raises an error
-- instead of touching freed memory. box.place says who owns the message:
--
--     IN_BATCH   the input batch; this is the message that batch:each() returned last
--     IN_EVENT   the event that is being handled
--     0          the layer, until the callback returns
--     n > 0      the layer, until it passes or frees the message; the box is instance.held[n]
--
-- box.owner is the number of the instance that may use the box. box.arrival is CREATED_HERE for a
-- message that the layer made. For one that it took out of a batch, it counts up from 1 in the
-- order of arrival, and is negative if the message came from above.
--
-- Most layers pass most messages straight on, so that case needs no FFI call: the message stays in
-- the input batch and is only counted, in c.up_run or c.down_run. C later moves these consecutive
-- messages to the output in one operation.
--
-- Invariant: at most one of the two counts is non-zero, and the counted messages are moved before
-- any other message is output. Messages therefore leave in the order of the layer's calls.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local Logger = require "neap.runtime.logger"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local bodies = require "neap.layer.bodies"
local core = require "neap.core"
local errors = require "neap.base.errors"
local event = require "neap.layer.event"
local ffi = require "ffi"
local header = require "neap.layer.header"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local running = require "neap.layer.running"
local store = require "neap.runtime.store"
local suggest = require "neap.base.suggest"
local view_of = require "neap.runtime.view"

--- The private state of a running Lua layer, stored as self[INSTANCE]. A "box" is the Lua object
--- that wraps a C message.
---@class LayerInstance
---@field c ffi.cdata* the struct neap_bind_layer; borrowed. Reading it after `close` raises.
---@field number integer unique in the process; box.owner of the layer's messages
---@field in_batch boolean true while `up` or `down` runs
---@field class LayerClass
---@field object neap.Layer the layer's `self`
---@field strict boolean true if the world has checking enabled; boxes are then never reused
---@field current neap.Message the box that batch:each() returned last
---@field boxes neap.Message[] pool of boxes for the other messages of the current callback
---@field boxes_used integer number of `boxes` that the current callback has used
---@field callback_count integer tells observers whether the state may have changed
---@field watcher? table Only while states are recorded. `handling(item)` is told of each message
---  and timer before the layer handles it, and of nil afterwards; `passing_up(m)` of each delivery,
---  and `sending(kind)` of each message of self:send and self:broadcast.
---@field pending integer number of those that have not been passed on, freed or held
---@field held neap.Message[] messages retained by self:hold()
---@field held_count integer Their number. In Debian 12's luajit, a compiled `#held` misses a change
---  that was made through another reference to `self` (fixed in LuaJIT commit 4ef96cff).
---@field direction integer 1 if the last batch came from below, -1 if from above
---@field arrivals integer number of messages that the layer has taken out of its input batches
---@field detached? neap.Message the box of the last of those
---@field packed? integer box.arrival of the last message given to self:pack
---@field has_new_held boolean true if the current callback has held one of `boxes`
---@field states table<integer,table> per-member state by peer slot; `names` and `peers` match it
---@field max_slot integer highest slot ever used in `states`, or -1
---@field members? string[] with `fixed_members`; `ranks` has their positions by name
---@field fingerprint integer see neap_header.has_fingerprint
---@field created? table<neap.Message,"new"|"unpack"> Only if the layer cannot change bodies; see
---  bodies.lua. The boxes of messages whose body is the layer's own, with the method that made it.
---@field kept? table<boolean,KeptBodies> Present with `created`. The key is true for upward.
---@field durable? DurableFields
---@field manual? ManualMember in manual mode; see sim/manual.lua
---@field random? fun(bound: integer): integer replaces the stack's generator from manual mode on
---@field timers LayerTimers
---@field stores neap.Store[] those that are open
---@field trackers table<string,table> open receipt trackers and byte counters, by C address

local PREALLOCATED_BOXES = 128 -- Initial pool of Lua message wrappers; enough for a typical batch.
-- A layer can track which of a sender's seqnos the application has processed (self:receipts). This
-- limits how far a tracked seqno may be ahead of the highest one processed in order. Exceeding the
-- limit raises an error.
local MAX_RECEIPTS_AHEAD = 1000000
assert(MAX_RECEIPTS_AHEAD < C.NEAP_RECEIPTS_SPAN)
-- Maps message options to C flags, as { option, enum neap_flag, inverted }. If `inverted`, the flag
-- is set when the option is false, as with reliable = false.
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
local IN_BATCH, IN_EVENT = -1, event.IN_EVENT
local CREATED_HERE = 0
local LITERAL = C.NEAP_LITERAL

local new_box, push, free = message.box, C.neap_bind_batch_push, C.neap_bind_msg_free

local INSTANCE = {} -- A unique key, which cannot collide with the layer's own fields.

--- A running Lua layer: the `self` that its callbacks receive. Each member has its own.
---
--- The layer's attributes are fields of `self`, and the layer may add fields for its own state.
--- No method yields. Methods identify a member by its name, by its address (which is required if
--- two members have the same name), or by a message that it sent.
---@class neap.Layer
---@field [string] any
local Layer = {}
Layer.__index = Layer

local function instance_of(self)
  return getmetatable(self) == Layer and self[INSTANCE]
    or argument.reject_self("self:pass_up", "layer methods")
end

local function pointer(instance) return ffi.cast("struct neap_layer *", instance.c) end

-- ---- Message ownership ----

local function raise_invalid_message(box)
  if box == nil then
    errors.raise("missing message argument; declare the handler as function(self, m) and pass the "
      .. "message explicitly, as in self:pass_up(m)")
  elseif type(box) == "table" and rawget(box, INSTANCE) then
    errors.raise "expected a message; to iterate over a batch, write: for m in batch:each() do"
  elseif not ffi.istype(new_box, box) then
    errors.raise("expected a message, got %s", argument.describe(box))
  elseif box.m == nil then
    errors.raise "this message is no longer valid: it was passed on, freed or not held"
  end
  errors.raise "this message belongs to the application, to another layer or to another member"
end

-- Returns the struct neap_msg that a Lua message wraps. Raises a usage error unless the message is
-- valid and belongs to this instance.
local function unbox(instance, box)
  if not ffi.istype(new_box, box) or box.m == nil or box.owner ~= instance.number then
    raise_invalid_message(box)
  end
  return box.m
end

-- Removes a message from the list of those retained by self:hold. The last one fills the gap.
local function unhold(instance, box)
  local held, count = instance.held, instance.held_count
  local last = held[count]
  held[box.place] = last
  last.place = box.place
  held[count], instance.held_count = nil, count - 1
  box.place = 0
end

-- Unlinks the message that batch:each() returned last from the input batch. The message keeps its
-- Lua wrapper, `box`, so the iterator gets another wrapper from the pool.
local function detach_current(instance, box)
  local boxes, count = instance.boxes, instance.boxes_used + 1
  box.m, instance.detached = C.neap_bind_detach_current(instance.c), box
  instance.current = boxes[count] or new_box()
  instance.arrivals = instance.arrivals + 1
  boxes[count], box.place, box.arrival = box, 0, instance.arrivals * instance.direction
  instance.boxes_used, instance.pending = count, instance.pending + 1
  if instance.kept then bodies.keep(instance, box) end
end

-- Like unbox, but first takes the message out of the input batch, so that the engine keeps a record
-- of it (csrc/core/custody.h).
local function unbatch(instance, box)
  unbox(instance, box)
  if box.place == IN_BATCH then detach_current(instance, box) end
  return box.m
end

-- Returns the C message, which the caller then owns, and invalidates its Lua wrapper, `box`.
local function take_message(instance, box)
  local m = unbatch(instance, box)
  if box.place == IN_EVENT then
    errors.raise "cannot pass on or free a message that belongs to an event; use self:clone(m)"
  end
  if box.place > 0 then unhold(instance, box) else instance.pending = instance.pending - 1 end
  box.m = nil
  return m
end

-- Returns the message that batch:each() returned last, if the layer still owns it and has not held
-- it.
local function current_message(instance)
  if not instance.in_batch then return nil end
  if instance.current.place == IN_BATCH then detach_current(instance, instance.current) end
  local box, c = instance.detached, instance.c
  local is_latest = box and box.arrival == instance.arrivals * instance.direction
  return is_latest and box.m ~= nil and box.place == 0 and c.at == c.detached_before and box or nil
end

local function set_literal(m, is_literal)
  m.flags = bit.bor(bit.band(m.flags, bit.bnot(LITERAL)), is_literal and LITERAL or 0)
end

-- Gives a struct neap_msg a body as the layer sees it, which includes the flag NEAP_LITERAL.
local function write_body(m, body, write)
  local bytes, is_literal = message.unescape(body)
  write(m, bytes, #bytes)
  set_literal(m, is_literal)
end

-- Lets a message that the layer has created take the place of the current one, if they have the
-- same direction, sender and destination. Going down, that is also true of a protocol message, so
-- the current message must have been packed.
local function inherit(instance, m, up)
  if (instance.direction > 0) ~= up then return end
  local box = current_message(instance)
  if not box or box.m.from ~= m.from or box.m.to ~= m.to then return end
  if not up and instance.packed ~= box.arrival then return end
  local is_literal = bit.band(m.flags, LITERAL) ~= 0 -- A C layer inherits this flag too.
  C.neap_msg_inherit(m, box.m)
  set_literal(m, is_literal)
end

-- Shows bodies.lua a message that is about to be passed on, unless it goes straight on.
local function check_body(instance, box, up)
  if box.place == IN_BATCH and not instance.durable then return end
  unbatch(instance, box)
  if box.arrival == CREATED_HERE then current_message(instance) end -- It counts as kept back.
  bodies.pass(instance, box, up)
end

local function output(instance, m, up)
  if instance.durable then
    instance.durable:add_output(m, up)
  else
    C.neap_bind_output(instance.c, m, up)
  end
end

--- Passes a message to the layer above. The message must not be used afterwards.
---@api self:pass_up
---@param m neap.Message
function Layer:pass_up(box)
  local instance = instance_of(self)
  unbox(instance, box)
  if instance.kept then check_body(instance, box, true) end
  if instance.watcher then instance.watcher.passing_up(box) end
  local c = instance.c
  if box.place == IN_BATCH and not instance.durable then
    if c.down_run > 0 then C.neap_bind_move_runs(c) end
    box.m, box.place = nil, 0
    c.up_run = c.up_run + 1
  else
    local m = take_message(instance, box)
    if box.arrival == CREATED_HERE then
      -- The channel would discard a message of the layer's own, here but not at other members.
      m.marks = bit.band(m.marks, bit.bnot(C.NEAP_INTERNAL))
      inherit(instance, m, true)
    end
    output(instance, m, true)
  end
end

-- Receivers would take the seqno that a reliable layer assigns here for one of the original sender.
local function check_foreign_sender(instance, m)
  local reliable = C.neap_custody_reliable_below(pointer(instance), m)
  if reliable == nil then return end
  errors.raise("pass_down: the message is from %s, but %s sends only the local member's messages; "
    .. "send a clone with the option 'to', and put the original sender in a header",
    message.name(m.from), ffi.string(reliable))
end

--- Passes a message to the layer below. The message must not be used afterwards. Above a reliable
--- layer, raises an error if a reliable message has another member as its sender.
---@api self:pass_down
---@param m neap.Message
function Layer:pass_down(box)
  local instance = instance_of(self)
  local c = instance.c
  if unbox(instance, box).from ~= c.layer.stack.self then check_foreign_sender(instance, box.m) end
  if box.place == IN_BATCH and not instance.durable then
    if c.up_run > 0 then C.neap_bind_move_runs(c) end
    box.m, box.place = nil, 0
    c.down_run = c.down_run + 1
  elseif not (instance.manual and box.m.to == box.m.from and instance.manual.holds(box)) then
    if instance.kept then check_body(instance, box, false) end
    local m = take_message(instance, box)
    if box.arrival == CREATED_HERE and instance.packed then inherit(instance, m, false) end
    output(instance, m, false)
  end
end

--- Frees a message. If it is the current message of a batch and carries none of this layer's
--- headers, traces and reports show it as dropped by this layer.
---@api self:free
---@param m neap.Message
function Layer:free(box)
  local instance = instance_of(self)
  local in_batch = unbox(instance, box) and box.place == IN_BATCH
  local m = take_message(instance, box)
  if in_batch then push(instance.discarded, m) else free(m) end
end

--- Retains a message after the callback returns. It stays valid until the layer passes it on or
--- frees it, or the stack closes. To retain the message of an event, hold a clone of it. While a
--- reliable message is held, it is not acknowledged, and some events wait for it.
---@api self:hold
---@param m neap.Message
---@return neap.Message m The same message.
function Layer:hold(box)
  local instance = instance_of(self)
  unbatch(instance, box)
  if box.place == IN_EVENT then
    errors.raise "cannot hold a message that belongs to an event; use self:hold(self:clone(m))"
  end
  if box.place > 0 then return box end
  local count = instance.held_count + 1
  instance.held[count], instance.held_count, box.place = box, count, count
  instance.pending, instance.has_new_held = instance.pending - 1, true
  return box
end

-- Takes ownership of the C message `m` and returns a Lua wrapper for it from the pool. If checking
-- is enabled, wrappers are never reused, so that using a stale one always raises an error.
local function wrap_message(instance, m, origin)
  local count = instance.boxes_used + 1
  instance.boxes_used, instance.pending = count, instance.pending + 1
  local box = instance.boxes[count]
  if not box then
    box = new_box()
    instance.boxes[count] = box
  end
  box.m, box.arrival, box.owner = m, CREATED_HERE, instance.number
  if instance.created then instance.created[box] = origin end
  return box
end

-- The iterator of batch:each(). Returns the next message without unlinking it from the batch.
local function next_message(instance)
  local c, box = instance.c, instance.current
  if box.place == IN_BATCH then
    detach_current(instance, box)
    box = instance.current
  end
  local m = c.at
  if m == nil then return nil end
  c.at = m.next
  if instance.strict then
    box = new_box()
    instance.current = box
  end
  box.m, box.place, box.owner = m, IN_BATCH, instance.number
  if instance.watcher then instance.watcher.handling(box) end
  return box
end

-- Creates the pool of Lua message wrappers. Filling it now keeps allocation out of JIT traces.
local function preallocate_boxes(strict)
  local boxes = {}
  for index = 1, strict and 0 or PREALLOCATED_BOXES do boxes[index] = new_box() end
  return boxes
end

-- ---- Member lookup ----

-- Returns the peers of the layer's view as lists, by name and by address.
-- The table is cached until the view id (creator and number) changes.
local function view_members(instance)
  local view, cache = instance.c.layer.view, instance.member_cache
  if view == nil then return {} end
  local creator = view.creator.words
  if cache and cache.number == view.number and cache.creator0 == creator[0]
    and cache.creator1 == creator[1] then
    return cache.peers
  end
  local peers = {}
  for index = 1, view.count do
    local peer = view.members[index - 1]
    local name = message.name(peer)
    peers[name] = peers[name] or {}
    table.insert(peers[name], peer)
    peers[message.address(peer)] = { peer }
  end
  instance.member_cache =
    { peers = peers, number = view.number, creator0 = creator[0], creator1 = creator[1] }
  return peers
end

-- Returns the peer (borrowed) for a name, an address or the sender of a message. An unknown member
-- raises a usage error, or gives nil if `lenient` is set. With `is_destination`, a name can give a
-- placeholder (csrc/core/names.h).
local function find_peer(instance, to, lenient, is_destination)
  if ffi.istype(new_box, to) then return unbox(instance, to).from end
  if to == nil and lenient then return nil end
  if type(to) ~= "string" then
    argument.reject(instance.class.name, "a member", "a name, an address or a message", to)
  end
  local stack, found = instance.c.layer.stack, view_members(instance)[to]
  if found and not stack.names.required then return message.newest(found) end
  local peer = C.neap_bind_peer_find(pointer(instance), to)
  if peer == nil and (stack.names.required or instance.c.layer.view == nil) then
    peer = is_destination and C.neap_bind_peer_named(pointer(instance), to)
      or C.neap_peer_find_named(stack, to)
  end
  if peer ~= nil then return peer end
  -- Also search the members for which the layer has state: a stack without gms has no views.
  for slot = 0, instance.max_slot do
    if instance.names[slot] == to then return instance.peers[slot] end
  end
  if lenient then return nil end
  errors.raise("%s: unknown member %s", instance.class.name, argument.describe(to))
end

-- Like find_peer, but gives nil for nil or false, which stand for a multicast.
local function find_destination(instance, to) return to and find_peer(instance, to) or nil end

-- ---- Creating messages ----

--- Options of self:new, self:clone, self:mark and self:unpack. An omitted option keeps its value.
---@class neap.LayerMessageOptions: NeapStrict
---@field to? string|neap.Message|false The destination member, or false for a multicast. For a name
---  that is not in a view, see self:require_names.
---@field from? string|neap.Message The member to record as the sender. An address need not belong
---  to a known member.
---@field body? string The payload (self:new and self:clone only).
---@field literal? boolean True makes the body a string, even if it starts like a table. A body that
---  comes from `m.body` does not need it.
---@field oob? boolean Out of band: the message may be delivered out of order.
---@field bundle? boolean False sends the message in a packet of its own, so that it is not lost
---  together with others. It also sets the JGroups flag DONT_BUNDLE.
---@field flow? boolean False exempts the message from flow control.
---@field reliable? boolean False sends the message without a seqno or retransmission. Set it
---  above mfc and ufc, or a lost message keeps its credits until max_block_time has passed.
---@field order? boolean False sets the JGroups flag NO_TOTAL_ORDER.
---@field relay? boolean False sets the JGroups flag NO_RELAY.
---@field rsvp? boolean Marks the message as a synchronous send.
---@field barrier? boolean False lets the message pass a closed barrier.
---@field loopback? boolean Whether a multicast is also delivered to its sender. True also makes a
---  message from self:new reach the sender's application like that of any other member.
---@field background? boolean True marks periodic traffic, which sim:settle does not wait for.
---@field replayed? boolean Sets m.replayed, for a multicast that the event `replay` has asked for.
---@field type? integer The JGroups message type.
---@field request_id? integer The id of the synchronous send that the message belongs to.

local function message_options(schema)
  for _, flag in ipairs(FLAGS) do schema[flag[1]] = "boolean" end
  schema.loopback, schema.background, schema.replayed = "boolean", "boolean", "boolean"
  schema.to, schema.from, schema.literal = "any", "any", "boolean"
  schema.type, schema.request_id = "number", "number"
  return schema
end

local MESSAGE_OPTIONS = {
  new = message_options { body = "string" },
  clone = message_options { body = "string" },
  mark = message_options {},
  unpack = message_options {},
}

-- Validates neap.LayerMessageOptions. Returns them, or an empty table for nil.
local function check_message_options(operation, options)
  options = Options.check(operation, options, MESSAGE_OPTIONS[operation])
  if options.type then
    argument.integer(operation, "option 'type'", options.type, 0, C.NEAP_TYPE_EARLY_BATCH + 1)
  end
  if options.request_id then
    argument.integer(operation, "option 'request_id'", options.request_id, 0, 2 ^ 32)
  end
  return options
end

-- Applies all options except `to`, `from` and `body` to a struct neap_msg.
local function apply_options(m, options)
  local flags, marks = m.flags, m.marks
  for index = 1, #FLAGS do
    local flag = FLAGS[index]
    local value = options[flag[1]]
    if value ~= nil then
      local mask, inverted = flag[2], flag[3]
      if inverted then value = not value end
      flags = value and bit.bor(flags, mask) or bit.band(flags, bit.bnot(mask))
    end
  end
  if options.literal then flags = bit.bor(flags, LITERAL) end
  if options.loopback ~= nil then
    marks = options.loopback and bit.band(marks, bit.bnot(C.NEAP_NO_LOOPBACK + C.NEAP_INTERNAL)) or
      bit.bor(marks, C.NEAP_NO_LOOPBACK)
  end
  if options.bundle ~= nil then
    marks = options.bundle and bit.band(marks, bit.bnot(C.NEAP_OWN_PACKET)) or
      bit.bor(marks, C.NEAP_OWN_PACKET)
  end
  if options.background ~= nil then
    marks = options.background and bit.bor(marks, C.NEAP_BACKGROUND) or
      bit.band(marks, bit.bnot(C.NEAP_BACKGROUND))
  end
  if options.replayed ~= nil then
    marks = options.replayed and bit.bor(marks, C.NEAP_REPLAYED) or
      bit.band(marks, bit.bnot(C.NEAP_REPLAYED))
  end
  m.flags, m.marks = flags, marks
  if options.type then m.type = options.type end
  if options.request_id then m.request_id = options.request_id end
end

-- Returns the peers for the options `to` and `from`. The original sender of a forwarded message may
-- have left the group, or not have been heard of yet.
local function find_addresses(instance, options)
  local to, from = options.to and find_peer(instance, options.to, false, true) or nil, options.from
  if from == nil then return to end
  local sender = type(from) == "string" and C.neap_bind_peer_intern(pointer(instance), from) or nil
  return to, sender ~= nil and sender or find_peer(instance, from)
end

-- Returns the C message in `box`, ready for a change of its body, flags or addresses. A batch keeps
-- totals of its messages, and a send window must keep the original.
local function edit_message(instance, box, operation)
  unbatch(instance, box)
  if box.place == IN_EVENT then
    errors.raise("%s: cannot change a message that belongs to an event; use self:clone(m)",
      operation)
  end
  box.m = C.neap_msg_unshare(box.m)
  return box.m
end

--- Changes the flags, the sender or the destination of a message. A reliable layer above still
--- retransmits the message unchanged.
---@api self:mark
---@param m neap.Message
---@param options neap.LayerMessageOptions All except `body`.
---@return neap.Message m The same message.
function Layer:mark(box, options)
  local instance = instance_of(self)
  unbox(instance, box)
  options = check_message_options("mark", options)
  local to, from = find_addresses(instance, options)
  local m = edit_message(instance, box, "mark")
  if options.to ~= nil then C.neap_msg_set_to(m, to) end
  if from then C.neap_msg_set_from(m, from) end
  apply_options(m, options)
  return box
end

--- Copies a message and its headers. The body is shared, unless the option `body` replaces it
--- as self:set_body does.
--- Clones of a received message can be passed on in its place, now or later. Until one is, they
--- keep it from being acknowledged, as holding the message does.
---
--- The option `to` (a member, or false for a multicast) prepares the copy for sending: the headers
--- of lower layers are removed, and the local member becomes the sender unless `from` is given.
---@api self:clone
---@param m neap.Message
---@param options? neap.LayerMessageOptions
---@return neap.Message copy Freed when the callback returns, unless it is passed on or held.
function Layer:clone(box, options)
  local instance = instance_of(self)
  local original = unbatch(instance, box)
  local origin = instance.created and bodies.origin(instance, box)
  if options == nil then return wrap_message(instance, C.neap_msg_clone(original), origin) end
  options = check_message_options("clone", options)
  if options.body then bodies.check_change(instance, "clone", box, options.body) end
  local to, from = find_addresses(instance, options)
  local m = C.neap_msg_clone(original)
  if options.to ~= nil then C.neap_bind_msg_redirect(pointer(instance), m, to) end
  if from then C.neap_msg_set_from(m, from) end
  if options.body then write_body(m, options.body, C.neap_msg_set_body) end
  apply_options(m, options)
  return wrap_message(instance, m, origin)
end

-- Returns the message that is being handled, if it has this body.
local function current_with_body(instance, body)
  if not (body and instance.in_batch) then return nil end
  local box = instance.current.m ~= nil and instance.current or instance.detached
  return box and box.m ~= nil and box.len == #body and box.body == body and box or nil
end

--- Creates a message for the layer's own protocol. It is a multicast unless the option `to` is
--- given, and send limits do not apply to it. At another member it travels up like any message, so
--- it reaches the application unless a layer consumes it. Its sender gets it only with the option
--- `loopback = true`. If the layer is optional or has no header, passing the message on raises an
--- error if the layer has kept back messages in that direction, and none of them has this body.
---
---     self:pass_down(self:put(self:new { to = m, oob = true }, { ack = seqno }))
---@api self:new
---@param options? neap.LayerMessageOptions
---@return neap.Message m Freed when the callback returns, unless it is passed on or held.
function Layer:new(options)
  local instance = instance_of(self)
  options = check_message_options("new", options)
  local to, from = find_addresses(instance, options)
  local m = C.neap_msg_new_internal(pointer(instance), to, 0)
  if from then C.neap_msg_set_from(m, from) end
  if options.body then write_body(m, options.body, C.neap_msg_init_body) end
  local source = current_with_body(instance, options.body)
  if from then inherit(instance, m, true) end
  apply_options(m, options)
  return wrap_message(instance, m, not source and "new" or nil)
end

-- ---- Bodies and nested messages ----

--- Replaces the body of a message. It keeps its headers and flags, and retransmission, flow control
--- and synchronous sends are not affected. A Java object becomes plain bytes. Raises an error if
--- the layer is optional or has no header, unless the message is its own or the body is the same.
---
--- Such a layer also cannot pass on a body from self:new or self:unpack while it has *kept back*
--- messages in that direction, unless one of them has that body. A message is kept back until the
--- layer passes on it or a copy of its body: while it is handled or held, and for good if it is
--- dropped. An optional layer can always send messages with its header, but cannot pass up a new
--- body with another member as `from`.
---
--- A C layer gets a warning instead of the error, and fails a simulation. A layer above `raft`
--- cannot have a header, so encode the entries of a log in the application.
---@api self:set_body
---@param m neap.Message
---@param body string
---@return neap.Message m The same message.
function Layer:set_body(box, body)
  local instance = instance_of(self)
  argument.typed("set_body", "the body", body, "string")
  unbox(instance, box)
  bodies.check_change(instance, "set_body", box, body)
  write_body(edit_message(instance, box, "set_body"), body, C.neap_msg_set_body)
  return box
end

--- Serializes a message: its type, flags and body, and the headers of the layers above. The sender
--- and the destination are not included. The result is the same at the sender and the receivers.
---@api self:pack
---@param m neap.Message Not changed.
---@return string bytes
function Layer:pack(box)
  local instance = instance_of(self)
  local layer, copy = pointer(instance), C.neap_msg_clone(unbatch(instance, box))
  instance.packed = box.arrival
  C.neap_nested_wrap(layer, copy)
  local bytes = ffi.string(copy.body, copy.len)
  C.neap_bind_msg_free(copy)
  return bytes
end

--- Creates a message from the result of self:pack. It is a multicast from the local member, unless
--- the options `to` and `from` say otherwise.
---@api self:unpack
---@param bytes string May come from the network.
---@param options? neap.LayerMessageOptions All except `body`.
---@return neap.Message|nil m nil unless `bytes` is exactly one message. Freed when the callback
---  returns, unless it is passed on or held.
function Layer:unpack(bytes, options)
  local instance = instance_of(self)
  argument.typed("unpack", "the bytes", bytes, "string")
  options = check_message_options("unpack", options)
  local to, from = find_addresses(instance, options)
  local m = C.neap_bind_msg_unpack(pointer(instance), bytes, #bytes)
  if m == nil then return nil end
  C.neap_msg_set_to(m, to)
  if from then C.neap_msg_set_from(m, from) end
  inherit(instance, m, true)
  apply_options(m, options)
  return wrap_message(instance, m, "unpack")
end

--- Moves the headers of the layers above into the body, which becomes self:pack(m). Otherwise like
--- self:set_body.
---@api self:wrap
---@param m neap.Message
---@return neap.Message m The same message.
function Layer:wrap(box)
  local instance = instance_of(self)
  local m = edit_message(instance, box, "wrap")
  bodies.check_change(instance, "wrap", box)
  C.neap_nested_wrap(pointer(instance), m)
  set_literal(m, false) -- The body has the flag now.
  return box
end

--- Undoes self:wrap: takes the type, flags, upper headers and body of a message from its body.
---@api self:unwrap
---@param m neap.Message
---@return neap.Message|nil m The same message; nil, and no change, if the body is malformed.
function Layer:unwrap(box)
  local instance = instance_of(self)
  local m = edit_message(instance, box, "unwrap")
  bodies.check_change(instance, "unwrap", box)
  return C.neap_nested_unwrap(pointer(instance), m) and box or nil
end

-- ---- Headers ----

-- Returns the accessors of the named header, or of the first if `name` is nil.
local function find_header(instance, name)
  local hdr = instance.header[name or 1]
  if hdr then return hdr end
  if not name then errors.raise("layer %s declares no headers", instance.class.name) end
  errors.raise("layer %s has no header '%s'", instance.class.name, tostring(name))
end

--- Adds one of the layer's headers to a message, or overwrites it. Raises an error, and leaves the
--- message unchanged, if a field is unknown, if its type cannot represent the value, or if the
--- variable-length fields exceed 60,000 bytes in total.
---@api self:put
---@param m neap.Message
---@param fields neap.Fields Values by field name. Omitted fields are 0, false or null.
---@param name? string The header's name. Default: the layer's first header.
---@return neap.Message m The same message.
function Layer:put(box, fields, name)
  local instance = instance_of(self)
  local hdr = find_header(instance, name)
  local layer = instance.c.layer
  header.put(hdr, layer, unbox(instance, box), fields)
  header.fingerprint(hdr, layer, box.m)[0] = instance.fingerprint
  if box.place ~= IN_BATCH then return box end
  -- The message is still in the input batch, so add the new header to the batch's set of headers.
  local batch = instance.c.input
  batch.hdr_mask = bit.bor(batch.hdr_mask, bit.lshift(1ULL, layer.slots[hdr.index]))
  return box
end

--- Returns one of the layer's headers from a message.
---@api self:get
---@param m neap.Message
---@param name? string The header's name. Default: the layer's first header.
---@return neap.Fields|nil header A copy of the fields, or nil if the header is absent.
function Layer:get(box, name)
  local instance = instance_of(self)
  local hdr, layer = instance.header[name or 1], instance.c.layer
  local m = unbox(instance, box)
  if not hdr then return name and find_header(instance, name) or nil end
  return header.in_slot(hdr, layer, m) == hdr and hdr.get(m, layer.at[hdr.index]) or nil
end

--- Removes one of the layer's headers from a message.
---@api self:remove_header
---@param m neap.Message
---@param name? string The header's name. Default: the layer's first header.
function Layer:remove_header(box, name)
  local instance = instance_of(self)
  local m, hdr, layer = unbox(instance, box), find_header(instance, name), instance.c.layer
  if header.in_slot(hdr, layer, m) ~= hdr then return end
  m.present = bit.band(m.present, bit.bnot(bit.lshift(1ULL, layer.slots[hdr.index])))
end

-- ---- Sending by name ----

local SEND_OPTIONS = message_options { body = "string" }
SEND_OPTIONS.to, SEND_OPTIONS.from, SEND_OPTIONS.loopback = nil, nil, nil

local function send(instance, operation, to, kind, fields, options)
  options = options == nil and {} or keys.copy(Options.check(operation, options, SEND_OPTIONS))
  if type(kind) ~= "string" or not instance.header[kind] then
    errors.raise("%s: %s has no message kind %s%s", operation, instance.class.name,
      argument.describe(kind), suggest.choices(kind, instance.class.kinds))
  end
  if fields ~= nil then argument.typed(operation, "the fields", fields, "table") end
  if instance.watcher then instance.watcher.sending(kind) end
  local self = instance.object
  options.to = instance.manual and instance.ranks and instance.manual.address_of(to) or to
  local box = Layer.new(self, options)
  if not to or box.m.to == box.m.from then apply_options(box.m, { loopback = true }) end
  Layer.pass_down(self, Layer.put(self, box, fields or {}, kind))
end

--- Sends a message of the layer's protocol to one member. Messages to the local member arrive once
--- and in order, unless it crashes first; other input may overtake them. Messages to others are as
--- reliable as the layers below.
---
---     self:send(from, "promise", { ballot = 7 })
---@api self:send
---@param to string A member's name. Without `fixed_members`, it can also be an address.
---@param kind string The name of one of the layer's headers.
---@param fields? neap.Fields As for self:put. Later changes do not affect the message.
---@param options? neap.LayerMessageOptions All except `to`, `from` and `loopback`.
function Layer:send(to, kind, fields, options)
  local instance = instance_of(self)
  argument.typed("send", "the member's name", to, "string")
  local is_known
  if instance.ranks then
    is_known = instance.ranks[to]
  else -- Without a view, only discovery can tell.
    is_known = instance.c.layer.view == nil or find_peer(instance, to, true)
  end
  if not is_known then
    errors.raise("send: unknown member '%s'%s", to,
      suggest.choices(to, instance.members or Layer.view(self).members))
  end
  send(instance, "send", to, kind, fields, options)
end

--- Like self:send, to all members including the local one. With `fixed_members`, each gets a
--- unicast. Otherwise the message is a multicast.
---@api self:broadcast
---@param kind string
---@param fields? neap.Fields
---@param options? neap.LayerMessageOptions
function Layer:broadcast(kind, fields, options)
  local instance = instance_of(self)
  for _, to in ipairs(instance.members or { false }) do
    send(instance, "broadcast", to, kind, fields, options)
  end
end

-- ---- Per-member state ----

-- Creates the state for a peer, and asks C to call peer_gone when the peer is removed.
local function create_state(instance, peer)
  local create = instance.class.definition.peer
  local state = create and create(instance.object, message.name(peer)) or {}
  C.neap_peer_state_create(pointer(instance), peer)
  instance.states[peer.slot] = state
  instance.names[peer.slot], instance.peers[peer.slot] = message.name(peer), peer
  instance.max_slot = math.max(instance.max_slot, peer.slot)
  return state
end

--- Returns the layer's state for a member, or for the sender of a message.
---@api self:peer_state
---@param member string|neap.Message
---@param create? boolean If false, do not create the state of a member that has none yet.
---@return neap.PeerState|nil state nil if the member is unknown, or has no state and `create` is
---  false.
function Layer:peer_state(member, create)
  local instance = instance_of(self)
  local peer = find_peer(instance, member, true)
  if not peer then return nil end
  return instance.states[peer.slot] or (create ~= false and create_state(instance, peer)) or nil
end

local function next_state(instance, slot)
  for s = slot + 1, instance.max_slot do
    if instance.states[s] then return s, instance.states[s] end
  end
end

--- Iterates over the members for which the layer has state, in a reproducible order.
---
---     for state, name in self:peers() do print(name, state.count) end
---@api self:peers
---@return (fun(): neap.PeerState, string) iterator
function Layer:peers()
  local instance, slot = instance_of(self), -1
  return function()
    local found, state = next_state(instance, slot)
    slot = found or slot
    if state then return state, instance.names[slot] end
  end
end

-- ---- Timers and environment ----

--- Starts a new timer that calls `f(self)` once, unless it is cancelled or the layer is closed or
--- removed. Raises an error if the layer already has 100,000 running timers.
---@api self:after
---@param delay neap.DurationLike For example "50ms".
---@param f fun(self: neap.Layer)
---@param options? { background?: boolean, jitter?: neap.DurationLike, [string]: "unknown option" }
---  `{ background = true }` for periodic work such as heartbeats, which sim:settle does not wait
---  for. `jitter` is as for timer:start.
---@return neap.LayerTimer timer Needed only to cancel or restart the timer.
function Layer:after(delay, f, options)
  local timer = instance_of(self).timers:create("after", f, options)
  return timer:start(delay, options and options.jitter and { jitter = options.jitter } or nil)
end

--- Creates a timer like self:after, but does not start it.
---
---     open = function(self) self.resend_timer = self:timer(resend) end
---@api self:timer
---@param f fun(self: neap.Layer)
---@param options? { background?: boolean, [string]: "unknown option" }
---  As for self:after.
---@return neap.LayerTimer timer
function Layer:timer(f, options) return instance_of(self).timers:create("timer", f, options) end

--- Returns the monotonic time, which is virtual in a simulation. It does not advance during a
--- callback.
---@api self:now
---@return number time In nanoseconds, for example `self:now() - started > self.timeout.ns`.
function Layer:now()
  local instance = instance_of(self)
  if instance.manual then return instance.manual.clock end
  return C.neap_bind_layer_now(instance.c.layer)
end

--- Opens or creates a store of this member, which survives restarts. Raises an error if that fails,
--- for example because it is open already. A new store is logged at level `info`, with its absolute
--- directory.
---
--- A directory without a store is refused if its path looks like a mistake: it has quotes, starts
--- with `~` or `$`, or has white space around it or an invisible character next to a slash or at an
--- end. So is a path that differs from that of an existing store only by white space or quotes.
---@api self:open_store
---@param name string Up to 63 letters, digits, "_" and "-".
---@param options? { failed?: fun(self: neap.Layer, text: string), directory?: string }
---  `failed(self, text)` is called once if a write or sync fails. By default, that is an error of
---  the layer, which stops the stack. `directory` defaults to `$NEAP_DATA_DIR`, or else to
---  `neap-data/MEMBER`, which is refused if the member's name is generated.
---@return neap.Store store
function Layer:open_store(name, options)
  return store.open_for_layer(instance_of(self), name, options)
end

--- Returns a random integer from the stack's generator, so that a seed reproduces the run.
---@api self:random
---@param bound integer Must be positive.
---@return integer n Uniformly distributed from 0 to `bound` - 1.
function Layer:random(bound)
  local instance = instance_of(self)
  argument.integer("random", "the bound", bound, 1, 2 ^ 53)
  if instance.random then return instance.random(bound) end
  return C.neap_bind_layer_random(pointer(instance), bound)
end

--- Returns the latest view that reached this layer.
---@api self:view
---@return neap.View|nil view nil before the first view.
function Layer:view()
  local view = instance_of(self).c.layer.view
  if view ~= nil then return view_of(view) end
end

-- ---- Events ----

-- Returns a struct neap_event that owns its references.
local function new_event(instance, kind, fields, is_asked)
  local c = instance.c -- Raises if the layer is closed, before the event takes any references.
  if World.passive_callback then
    errors.raise("%s: cannot send an event from the '%s' callback", instance.class.name,
      World.passive_callback)
  elseif C.neap_bind_layer_floods(c) then
    errors.raise("%s: too many messages and events are queued in the stack", instance.class.name)
  end
  if fields == nil then fields = {} end
  return event.write(kind, fields, function(member) return find_peer(instance, member) end,
    function(box) return unbox(instance, box) end, is_asked)
end

local function send_event(self, kind, fields, up)
  local instance = instance_of(self)
  C.neap_bind_event_send(instance.c, new_event(instance, kind, fields), up)
end

local function ask(self, kind, fields, up)
  local instance = instance_of(self)
  local query = new_event(instance, kind, fields, true)
  local answer
  if core.ask(World.of(instance.c.layer.stack.world).handle, instance.c, query, up) then
    answer = event.read(instance, query)
    for _, key in ipairs(keys.sorted(answer)) do -- The event's messages are freed with it.
      if ffi.istype(message.box, answer[key]) then answer[key] = self:clone(answer[key]) end
    end
  end
  C.neap_event_release(query)
  return answer
end

--- Sends an event to the layers above. Raises an error if the kind or a field is invalid.
---
---     self:event_up("suspect", { peer = name, reason = "no heartbeat" })
---@api self:event_up
---@param kind string An event from the event reference, or one that a layer has declared.
---@param fields? neap.Fields The event's fields. A query also needs `query = true`; it comes back
---  to this layer's `event` callback with `answered` set, normally before time advances.
function Layer:event_up(kind, fields) send_event(self, kind, fields, true) end

--- Sends an event to the layers below. Otherwise the same as self:event_up.
---@api self:event_down
---@param kind string
---@param fields? neap.Fields
function Layer:event_down(kind, fields) send_event(self, kind, fields, false) end

--- Puts a query that only reads to the layers below, and returns the answer at once. It overtakes
--- the messages and events that are on their way, and traces do not show it. An `event`
--- callback that is asked can answer, but cannot stop or delay the query: "stop" counts as "pass",
--- and self:pass_event does nothing.
---
---     local transport = self:ask_down "get_physical_addr"
---@api self:ask_down
---@param kind string A query from the event reference, or one that a layer has declared.
---@param fields? neap.Fields The query's fields.
---@return neap.LayerEvent? answer The query with its results; nil if no layer answers.
function Layer:ask_down(kind, fields) return ask(self, kind, fields, false) end

--- Puts a query to the layers above. Otherwise the same as self:ask_down.
---@api self:ask_up
---@param kind string
---@param fields? neap.Fields
---@return neap.LayerEvent? answer
function Layer:ask_up(kind, fields) return ask(self, kind, fields, true) end

--- Forwards the current event now, ahead of anything that the handler sends afterwards. Allowed
--- only in the `event` callback, whose default result then is "stop" instead of "pass". An
--- event of the layer's own trackers, such as "applied", is never forwarded. Neither is a query
--- from self:ask_down or self:ask_up, which goes on by itself unless the callback answers it.
---@api self:pass_event
function Layer:pass_event()
  local c = instance_of(self).c
  if c.event == nil then errors.raise("pass_event: must be called from the 'event' callback") end
  C.neap_bind_event_pass(c)
  instance_of(self).has_passed_event = true
end

-- ---- Members ----

--- Returns the address of the local member.
---@api self:address
---@return string address
function Layer:address()
  return message.address(instance_of(self).c.layer.stack.self)
end

--- Declares that the layer knows its members by name, whatever the views say. Call it in `open`.
--- The member announces itself, and from then on self:name_of knows the sender of every message. A
--- name stands for the address that was heard last, so it follows a member that restarts. A message
--- to a name that is still unknown is unreliable: it is sent if discovery finds the name within
--- 2 s, and is lost otherwise. Without a view, sending to a name implies this call. So do `on` and
--- `fixed_members`. Raises an error if no discovery layer is below this one.
---@api self:require_names
function Layer:require_names()
  if C.neap_require_names(pointer(instance_of(self))) then return end
  errors.raise "require_names: the layer needs a discovery layer, such as ping, below it"
end

--- Returns a member's position in `self.members` if the layer has `fixed_members`, and otherwise in
--- the layer's view, where the coordinator is first.
---@api self:rank
---@param member? string|neap.Message Without an argument, the local member.
---@return integer|nil rank From 1; nil if the member is not listed, or the argument is nil.
function Layer:rank(...)
  local instance, member = instance_of(self), ...
  public.check_count("self:rank", 2, self, ...)
  if select("#", ...) == 0 then member = Layer.address(self) end
  if instance.ranks then return instance.ranks[Layer.name_of(self, member)] end
  local peer = find_peer(instance, member, true)
  local rank = peer and C.neap_bind_rank(pointer(instance), peer) or -1
  return rank >= 0 and rank + 1 or nil
end

--- Keeps a member's state after it leaves the view, until self:release_member is called. Raises
--- an error if the member is unknown.
---@api self:hold_member
---@param member string|neap.Message
function Layer:hold_member(member)
  local instance = instance_of(self)
  C.neap_peer_hold(pointer(instance), find_peer(instance, member))
end

--- Undoes self:hold_member, so that the layer's state for the member can be freed once the member
--- has left the view. Raises an error if the member is unknown.
---@api self:release_member
---@param member string|neap.Message
function Layer:release_member(member)
  local instance = instance_of(self)
  C.neap_peer_release(pointer(instance), find_peer(instance, member))
end

--- Tests whether a member runs Neap. JGroups members cannot parse custom headers.
---@api self:is_neap
---@param member string|neap.Message
---@return boolean is_neap False for a JGroups member or an unknown member.
function Layer:is_neap(member)
  local peer = find_peer(instance_of(self), member, true)
  return peer ~= nil and peer.protocol_version ~= 0
end

--- Returns the name of a member.
---@api self:name_of
---@param member string|neap.Message
---@return string name The argument itself if the member is unknown.
function Layer:name_of(member)
  local peer = find_peer(instance_of(self), member, true)
  return peer and message.name(peer) or member
end

--- Logs a problem and reports it to the application's "warning" handler.
---@api self:warn
---@param text string The layer's name is added as a prefix.
---@param member? string The member that the warning concerns.
function Layer:warn(text, member)
  local name = ffi.string(instance_of(self).c.layer.name)
  argument.typed("warn", "the text", text, "string")
  Layer.event_up(self, "warning", { peer = member, text = name .. ": " .. text })
end

--- Logs a record with the names of the member, the group and the layer. Unlike self:warn, it sends
--- no event, so it never changes a simulation.
---@api self:log
---@param level string "error", "warning", "info" or "debug"
---@param text string
---@param fields? table<string, any> As for neap.log.info. The default `event` is "layer".
function Layer:log(level, text, fields)
  Logger.write_for_layer(pointer(instance_of(self)), level, text, fields)
end

-- ---- Progress (see csrc/core/progress.h) ----

local function check_kind(operation, is_multicast)
  return is_multicast ~= nil and argument.typed(operation, "is_multicast", is_multicast, "boolean")
end

--- Tells the other layers that data is arriving from a member, so that calls and flushes keep
--- waiting for it. A reliable layer calls it when a message with a body arrives for the first time,
--- and it does not pass the message up at once. The engine notes those that it passes up. Do not
--- call it for a duplicate. Like the other note methods, it raises an error for an unknown member.
---@api self:note_received
---@param member string|neap.Message The sender.
---@param is_multicast? boolean Default: false, for a unicast.
function Layer:note_received(member, is_multicast)
  local peer = find_peer(instance_of(self), member)
  C.neap_bind_note_received(peer, check_kind("note_received", is_multicast))
end

--- Tells the other layers that data is reaching a member, so that synchronous sends, calls and a
--- leave keep waiting. A reliable layer calls it when the member confirms more of a stream, without
--- a gap, and further data waits. The engine does so if the layer then frees its last copy of the
--- oldest message. A layer that keeps its copies longer, or keeps only self:pack(m), must also send
--- the event `sent` and answer `get_send_status`, so that later traffic does not count for a stuck
--- message. Without copies, it must answer `unconfirmed` too.
---@api self:note_acked
---@param member string|neap.Message The receiver, or its ack.
---@param is_multicast? boolean Default: false, for the unicasts to the member.
function Layer:note_acked(member, is_multicast)
  local peer = find_peer(instance_of(self), member)
  C.neap_bind_note_acked(peer, check_kind("note_acked", is_multicast))
end

--- Tells the other layers that a member is alive. A failure detector calls it for each message, or
--- batch, that it receives. When a flush times out, it asks for the verification of only those
--- members that have been silent.
---@api self:note_alive
---@param member string|neap.Message
function Layer:note_alive(member) C.neap_bind_note_alive(find_peer(instance_of(self), member)) end

--- Tells the other layers how long a round trip to a member takes. A reliable layer that measures
--- this calls it after each sample. Otherwise credits and timeouts do not grow on a long path.
--- After each ack, an outgoing stream gets eight times `reply_time` before it counts as stalled.
---@api self:note_round_trip
---@param member string|neap.Message
---@param base_rtt integer In nanoseconds, without the time in queues.
---@param base_reply_time? integer With the retries that loss requires. Default: `base_rtt`.
---@param reply_time? integer The recent maximum, with queues too. Default: `base_reply_time`.
function Layer:note_round_trip(member, base_rtt, base_reply_time, reply_time)
  local peer = find_peer(instance_of(self), member)
  local function check(name, ns) return argument.integer("note_round_trip", name, ns, 0, 2 ^ 53) end
  base_rtt = check("base_rtt", base_rtt)
  base_reply_time = check("base_reply_time", base_reply_time or base_rtt)
  reply_time = check("reply_time", reply_time or base_reply_time)
  C.neap_bind_note_round_trip(peer, base_rtt, base_reply_time, reply_time)
end

-- ---- Completion tracking (see csrc/core/receipt.h) ----

--- Requests a "msg_consumed" event when a message is freed, normally after the application has
--- processed it. The event has the fields `peer` (the sender), `tag`, `seqno` and `failed`.
---@api self:done
---@param m neap.Message
---@param tag integer Chosen by the layer and returned in the event.
---@param seqno? integer Also returned in the event. Default: 0.
function Layer:done(box, tag, seqno)
  local instance = instance_of(self)
  C.neap_msg_watch(pointer(instance), unbox(instance, box),
    argument.integer("done", "the tag", tag), argument.integer("done", "the seqno", seqno or 0))
end

-- Returns the C object of a receipt tracker or byte counter. Raises a usage error if it is closed.
local function tracker_pointer(tracker, class, operation)
  if getmetatable(tracker) ~= class then argument.reject_self(operation) end
  return tracker.c or errors.raise("%s: the tracker is closed", operation)
end

local function close_tracker(tracker, class, operation, close)
  if getmetatable(tracker) == class and not tracker.c then return end
  close(tracker_pointer(tracker, class, operation))
  tracker.instance.trackers[tracker.key], tracker.c = nil, false
end

-- Lua numbers must count seqnos exactly, so a tracker cannot start close to 2^53.
local function check_applied(operation, applied)
  return tonumber(argument.integer(operation, "the processed seqno", applied, 0, 2 ^ 52))
end

--- Tracks how much of one sender's stream the application has processed; see self:receipts.
---@class neap.Receipts
local Receipts = {}
Receipts.__index = Receipts

-- Records that `seqno` is in use in `tracker`, which tracks the messages that the application has
-- processed. Raises a usage error for a repeated or out-of-range seqno, because C would fail an
-- assertion on it. Also forgets the seqnos that have been processed.
local function claim_seqno(tracker, seqno)
  local applied = tracker:applied()
  seqno = tonumber(argument.integer("receipts", "the seqno", seqno, 0, 2 ^ 53))
  while tracker.prune_from <= applied do
    tracker.claimed[tracker.prune_from] = nil
    tracker.prune_from = tracker.prune_from + 1
  end
  if seqno <= applied or seqno > applied + MAX_RECEIPTS_AHEAD or tracker.claimed[seqno] then
    errors.raise("receipts: seqno %.0f is already used or out of range (%.0f to %.0f)", seqno,
      applied + 1, applied + MAX_RECEIPTS_AHEAD)
  end
  tracker.claimed[seqno] = true
end

--- Arranges for `seqno` to count as processed when the message is freed, normally after delivery.
--- Raises an error if the message is already attached to a tracker or the seqno is invalid.
--- Above `nakack` and `unicast`, reliable messages already are; use self:done there.
--- A message has one receipt at a time, so it counts as processed earlier if it is passed down, or
--- passed up with the header of `nakack` or `unicast` from below that layer.
---@api receipts:attach
---@param m neap.Message
---@param seqno integer Not used before, and from 1 to 1,000,000 above receipts:applied().
function Receipts:attach(box, seqno)
  local c = tracker_pointer(self, Receipts, "receipts:attach")
  local m = edit_message(self.instance, box, "receipts:attach")
  claim_seqno(self, seqno)
  if not C.neap_bind_receipt_attach(c, m, seqno) then
    self.claimed[tonumber(seqno)] = nil
    errors.raise("receipts:attach: the message already has a receipt")
  end
end

--- Records `seqno` as processed by the application, so that the tracker can advance past it. Use
--- this method when the layer passes no message up for that seqno.
---@api receipts:mark
---@param seqno integer As for receipts:attach.
function Receipts:mark(seqno)
  local c = tracker_pointer(self, Receipts, "receipts:mark")
  claim_seqno(self, seqno)
  C.neap_bind_receipt_done(c, seqno)
end

--- Returns the highest seqno up to which all of the sender's messages have been processed.
---@api receipts:applied
---@return integer seqno
function Receipts:applied()
  return quantity.exact(tracker_pointer(self, Receipts, "receipts:applied").applied)
end

--- Restarts the tracking of processed messages at another seqno, which may be lower.
---@api receipts:reset
---@param applied integer The next seqno is `applied` + 1.
---@return boolean ok False, with nothing changed, if a tracked message is not yet processed.
function Receipts:reset(applied)
  local c = tracker_pointer(self, Receipts, "receipts:reset")
  applied = check_applied("receipts:reset", applied)
  if not C.neap_bind_receipts_reset(c, applied) then return false end
  self.prune_from, self.claimed = applied + 1, {}
  return true
end

--- Closes the tracker, after which its other methods raise an error. Neap closes it after the
--- `peer_gone` callback for its sender.
---@api receipts:close
function Receipts:close()
  close_tracker(self, Receipts, "receipts:close", C.neap_receipts_close)
end

--- Sums the body lengths of messages that the application has processed; see self:byte_counter.
---@class neap.ByteCounter
local ByteCounter = {}
ByteCounter.__index = ByteCounter

--- Arranges for the message's body length to be added to the counter when the message is freed.
--- Raises an error if the message is already attached to a byte counter.
---@api byte_counter:attach
---@param m neap.Message
function ByteCounter:attach(box)
  local c = tracker_pointer(self, ByteCounter, "byte_counter:attach")
  if not C.neap_bind_byte_counter_attach(c, unbox(self.instance, box)) then
    errors.raise("byte_counter:attach: the message already has a byte counter")
  end
end

--- Returns the number of bytes counted since the counter was created.
---@api byte_counter:bytes
---@return integer bytes
function ByteCounter:bytes()
  return quantity.exact(tracker_pointer(self, ByteCounter, "byte_counter:bytes").bytes)
end

--- Closes the counter, after which its other methods raise an error. Neap closes it after the
--- `peer_gone` callback for its sender.
---@api byte_counter:close
function ByteCounter:close()
  close_tracker(self, ByteCounter, "byte_counter:close", C.neap_byte_counter_close)
end

-- Creates the Lua wrapper for `c`, a C object that tracks the seqnos or bytes that the application
-- has processed. The wrapper is stored under the address of `c`, so that Neap can find the wrapper
-- for an event and close it when the layer closes. C only borrows `peer`, so the tracker is also
-- closed when that is gone.
local function new_tracker(instance, c, peer, class)
  C.neap_peer_state_create(pointer(instance), peer)
  local tracker = { c = c, key = tostring(c), instance = instance, slot = peer.slot,
    address = message.address(peer) }
  setmetatable(tracker, class)
  instance.trackers[tracker.key] = tracker
  return tracker
end

local function is_tracker(value)
  return getmetatable(value) == Receipts or getmetatable(value) == ByteCounter
end

--- Creates a tracker of the seqno up to which the application has processed a sender's messages.
--- When that seqno advances, the layer gets an "applied" event with the tracker in `e.receipts`.
---@api self:receipts
---@param member string|neap.Message The sender.
---@param applied? integer The first seqno is `applied` + 1. Default: 0.
---@return neap.Receipts receipts
function Layer:receipts(member, applied)
  local instance = instance_of(self)
  local peer = find_peer(instance, member)
  applied = check_applied("receipts", applied or 0)
  local c = C.neap_receipts_new(pointer(instance), peer, applied)
  local tracker = new_tracker(instance, c, peer, Receipts)
  tracker.prune_from, tracker.claimed = applied + 1, {}
  return tracker
end

--- Creates a counter of the bytes that the application has processed, for flow control. When it
--- increases, the layer gets a "bytes_consumed" event with the counter in `e.counter`.
---@api self:byte_counter
---@param member string|neap.Message The sender.
---@return neap.ByteCounter counter
function Layer:byte_counter(member)
  local instance = instance_of(self)
  local peer = find_peer(instance, member)
  local c = C.neap_byte_counter_new(pointer(instance), peer)
  return new_tracker(instance, c, peer, ByteCounter)
end

-- ---- Backpressure (see csrc/core/gate.h) ----

-- Output parameter for the C functions behind self:admitted and self:send_space. They return a
-- number of bytes and store the corresponding number of messages here.
local messages = ffi.new "uint64_t[1]"

--- Limits how much the application may send. Limits are cumulative, like the right edge of a TCP
--- window: they apply to the total bytes and messages sent so far, which self:admitted returns.
--- Senders block when a total reaches the lowest limit of any layer.
---@api self:set_send_limit
---@param bytes integer Limit on the total number of bytes.
---@param count integer Limit on the total number of messages.
---@param to? string The unicast destination. Default: multicasts.
function Layer:set_send_limit(bytes, count, to)
  local instance = instance_of(self)
  argument.integer("set_send_limit", "the number of bytes", bytes)
  argument.integer("set_send_limit", "the number of messages", count)
  local peer = find_destination(instance, to)
  if not C.neap_bind_gate_set_limit(pointer(instance), peer, bytes, count) then
    errors.raise("set_send_limit: too many layers of this stack have set send limits")
  end
end

--- Returns the total bytes and messages accepted for sending so far; see self:set_send_limit.
---@api self:admitted
---@param to? string The unicast destination. Default: multicasts.
---@return integer bytes
---@return integer messages
function Layer:admitted(to)
  local instance = instance_of(self)
  local peer = find_destination(instance, to)
  local bytes = C.neap_bind_gate_admitted(pointer(instance), peer, messages)
  return quantity.exact(bytes), quantity.exact(messages[0])
end

--- Returns how much more the application can send before a layer's send limit blocks it.
---@api self:send_space
---@param to? string The unicast destination. Default: multicasts.
---@return integer bytes
---@return integer messages
function Layer:send_space(to)
  local instance = instance_of(self)
  local bytes = C.neap_bind_gate_space(pointer(instance), find_destination(instance, to), messages)
  return quantity.exact(bytes), quantity.exact(messages[0])
end

--- Charges a message that the layer created to the send limits of its destination, as if the
--- application had sent it. The layer still owns the message.
---@api self:admit
---@param m neap.Message
---@return boolean admitted False if there is not enough space.
function Layer:admit(box)
  local instance = instance_of(self)
  local m = unbatch(instance, box)
  if m.charge_count ~= 0 then errors.raise "admit: the message has already been admitted" end
  return C.neap_gate_charge(pointer(instance), m)
end

--- Limits the total number of synchronous (RSVP) sends since the stack was opened. Further ones
--- block until the limit is raised. To allow n at a time, keep the limit at n plus the number of
--- synchronous sends that have completed.
---@api self:set_rsvp_limit
---@param count integer
function Layer:set_rsvp_limit(count)
  local instance = instance_of(self)
  argument.integer("set_rsvp_limit", "the limit", count)
  C.neap_gate_set_rsvp_limit(pointer(instance), count)
end

--- Returns the free space in the application's receive queues. If there is none, a reliable layer
--- should drop incoming messages and recover them later by retransmission.
---@api self:rx_space
---@return integer bytes
function Layer:rx_space()
  return quantity.exact(C.neap_bind_rx_space(pointer(instance_of(self))))
end

-- ---- Reconfiguration ----

--- Returns the value that a parameter will have if the change being validated is applied. Use it
--- in `validate` to compare parameters that may be set together.
---@api self:pending_value
---@param name string An integer, duration or size parameter. An unknown name raises an error.
---@return integer value Durations are in nanoseconds and sizes in bytes.
function Layer:pending_value(name)
  local instance = instance_of(self)
  argument.typed("pending_value", "the name", name, "string")
  local attr = C.neap_attr_find(instance.c.layer.class, name)
  if attr == nil or attr.kind ~= C.NEAP_PARAM then
    errors.raise("pending_value: %s has no parameter '%s'", instance.class.name, name)
  elseif attr.type == C.NEAP_REAL or attr.type == C.NEAP_TEXT then
    errors.raise("pending_value: %s.%s is not an integer, duration or size", instance.class.name,
      name)
  end
  return quantity.exact(C.neap_bind_pending_value(pointer(instance), attr))
end

-- ---- Checkers ----

--- Reports that a guarantee was violated. sim:violations() lists the text together with the
--- member, the layer and the time.
---@api self:violation
---@param format string As for string.format; used literally if there are no further arguments.
---@param ... any
function Layer:violation(format, ...)
  local instance = instance_of(self)
  local ok, text = true, argument.typed("violation", "the format", format, "string")
  if select("#", ...) > 0 then ok, text = pcall(string.format, format, ...) end
  if not ok then errors.raise("violation: %s", text) end
  C.neap_bind_violation(pointer(instance), text)
end

--- Returns a table, initially empty, that all instances of this layer in one simulation share. It
--- outlives members that leave or crash, and is kept across a reload. Like self:others, it is for
--- checkers; a protocol must communicate through messages instead.
---@api self:shared
---@return table<any, any> shared
function Layer:shared()
  local instance = instance_of(self)
  local world, name = World.of(instance.c.layer.stack.world), instance.class.name
  local shared = world and world.shared or {}
  shared[name] = shared[name] or {}
  return shared[name]
end

--- Iterates over the other instances of this layer in the same simulation. This lets a checker
--- compare members; a protocol must communicate through messages instead.
---
---     for other, name in self:others() do print(name, other.delivered) end
---@api self:others
---@return (fun(): neap.Layer, string) iterator Returns the other instance's `self` and the name of
---  its member.
function Layer:others()
  local instance, list = instance_of(self), {}
  for _, other in ipairs(running.of_class(instance.class.name)) do
    if other ~= instance and
      other.c.layer.stack.world == instance.c.layer.stack.world then
      list[#list + 1] = other
    end
  end
  local index = 0
  return function()
    index = index + 1
    while list[index] and not rawget(list[index], "c") do index = index + 1 end -- Closed since.
    local other = list[index]
    if other then return other.object, message.name(other.c.layer.stack.self) end
  end
end

public.methods(Layer, "self", public.wrap_hot) -- Not sealed: a layer keeps its state in `self`.
public.methods(public.seal(Receipts, "receipts"), "receipts", public.wrap_hot)
public.methods(public.seal(ByteCounter, "byte_counter"), "byte_counter", public.wrap_hot)

return {
  Layer = Layer, INSTANCE = INSTANCE, IN_BATCH = IN_BATCH,
  preallocate_boxes = preallocate_boxes, next_message = next_message, wrap_message = wrap_message,
  create_state = create_state, find_peer = find_peer, unbox = unbox, is_tracker = is_tracker,
}
