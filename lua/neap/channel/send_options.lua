-- The options of channel:send and channel:send_batch, each declared once.
--
-- An option becomes a field of the sender's record of a send, the `entry` (send.lua), and from
-- there the field with the same name in struct neap_send. The entry is also what a queue keeps,
-- and what commands.lua records and replays.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local send_options = {}

send_options.ACK_ON = { reception = C.NEAP_ACK_ON_RECEPTION,
  completion = C.NEAP_ACK_ON_COMPLETION, delivery = C.NEAP_ACK_ON_DELIVERY }
local WAIT_FOR = { all = C.NEAP_WAIT_FOR_ALL, majority = C.NEAP_WAIT_FOR_MAJORITY }
local TIMEOUT_DEFAULT = bit.bnot(0ULL) -- NEAP_TIMEOUT_DEFAULT. The FFI has no 64-bit constants.

--- Returns the timeout of a send, or of any other request, as C expects it.
---@param ns? number 0 for none, or nil for the default
function send_options.c_timeout(ns) return ns or TIMEOUT_DEFAULT end

-- For `true`, the sender supplies the parameter rsvp.ack_on.
local function convert_rsvp(value)
  if type(value) == "boolean" then return false end
  return send_options.ACK_ON[value] or errors.raise(
    "send: option 'rsvp' must be true, reception, completion or delivery, got %s%s",
    tostring(value), suggest.nearest(value, "reception completion delivery"))
end

local function convert_wait_for(value, _, options)
  if not options.rsvp or options.to ~= nil then
    errors.raise("send: option 'wait_for' requires a multicast with option 'rsvp'")
  elseif not WAIT_FOR[value] and not argument.is_integer(value, 1, C.NEAP_MEMBERS_MAX + 1) then
    errors.raise("send: option 'wait_for' must be all, majority or an integer from 1 to %d, got %s",
      C.NEAP_MEMBERS_MAX, argument.describe(value))
  end
  return tonumber(value) or value
end

--- Options of channel:send.
---@class neap.SendOptions: NeapStrict
---@field to? string Name or address of the destination. By default the message is a multicast.
---@field oob? boolean Out of band: the message may overtake earlier ones at the receiver, but not
---  at the sender. With virtual synchrony, this has no effect on a reliable multicast.
---@field reliable? boolean If false, the message may be lost, duplicated or reordered. It costs no
---  flow control credits. A receiver queues up to 16 MiB of such messages and drops the rest, as
---  well as those older than a second that delay a reliable message or a view. The metric
---  `neap_channel_dropped_messages_total` counts both.
---@field loopback? boolean If false, a multicast is not delivered to its sender.
---@field block? boolean If false, return "would block" instead of waiting for capacity.
---@field rsvp? boolean|"reception"|"completion"|"delivery" Makes the send synchronous, and selects
---  when a target acknowledges: "reception" (it has buffered the message), "completion" (it also
---  has all earlier messages of the stream) or "delivery" (its callbacks for all of these have
---  returned). With "delivery", the send fails with "error" if a target's handler raises an error
---  for this message, or the target discards it. `true` uses the parameter rsvp.ack_on.
---@field wait_for? "all"|"majority"|integer With `rsvp`: the acks that complete a multicast; by
---  default rsvp.wait_for. A majority is more than half of the view in which the message is sent.
---  The sender's own ack counts. This is not a quorum. Refused on a "raft" stack.
---@field timeout? neap.DurationLike With `rsvp`: time limit from the call; 0 for none. By default,
---  the send fails once neither it nor an earlier message has made progress for rsvp.timeout.
---@field wait? boolean With `rsvp`: if false, return a neap.Handle instead of waiting.

---@class SendOption
---@field name string
---@field types string as in base/options.lua
---@field field? string Of the entry and of struct neap_send, where it is 0 by default. An option
---  without one is read by send.lua.
---@field convert? fun(value: any, field: any, options: table): any Validates a given value, and
---  returns the field as a boolean, number or string. `field` has that of earlier options, if any.
---@field to_c? fun(field: any): any for a field that C represents differently
---@field needs_rsvp? boolean it is an error without `rsvp`, and in send_batch
---@field in_batch? false send_batch does not accept it

---@type SendOption[]
local OPTIONS = {
  { name = "to", types = "any" },
  { name = "block", types = "boolean" },
  { name = "wait", types = "boolean", in_batch = false },
  { name = "oob", types = "boolean", field = "flags",
    convert = function(is_oob) return is_oob and C.NEAP_OOB end },
  { name = "reliable", types = "boolean", field = "flags", convert = function(is_reliable, flags)
    return not is_reliable and (flags or 0) + C.NEAP_NO_RELIABILITY or flags
  end },
  { name = "loopback", types = "boolean", field = "no_loopback",
    convert = function(has_loopback) return not has_loopback end },
  { name = "rsvp", types = "any", in_batch = false, field = "ack_on", convert = convert_rsvp },
  { name = "wait_for", types = "any", needs_rsvp = true, field = "wait_for",
    convert = convert_wait_for, to_c = function(acks) return WAIT_FOR[acks] or acks or 0 end },
  { name = "timeout", types = "any", needs_rsvp = true, field = "timeout",
    convert = function(limit) return limit and quantity.ns(limit) or nil end,
    to_c = send_options.c_timeout },
}
send_options.declared = OPTIONS

-- The schemas for Options.check, and the fields of an entry that a replay needs.
send_options.schema, send_options.batch_schema = {}, {}
send_options.fields = { "body", "is_table", "to", "rsvp", "flush", "correlator", "call_id",
  "waited" }

-- A loop over the options would end LuaJIT's trace of every send and call. The two functions below
-- are therefore generated, with a statement for each option.
local resets, conversions, copies = {}, {}, {}
for index, option in ipairs(OPTIONS) do
  local words = { NAME = option.name, FIELD = option.field, OPTION = ("OPTIONS[%d]"):format(index) }
  local function add(list, code) table.insert(list, (code:gsub("%u+", words))) end
  send_options.schema[option.name] = option.types
  if option.in_batch ~= false and not option.needs_rsvp then
    send_options.batch_schema[option.name] = option.types
  end
  if option.field then
    table.insert(send_options.fields, option.field)
    add(resets, "if entry.FIELD then entry.FIELD = false end")
    add(conversions, "if options.NAME ~= nil then entry.FIELD = "
      .. (option.convert and "OPTION.convert(options.NAME, entry.FIELD, options)" or "options.NAME")
      .. " end")
    add(copies, (option.needs_rsvp and "if entry.rsvp then" or "do") .. " send.FIELD = "
      .. (option.to_c and "OPTION.to_c(entry.FIELD)" or "entry.FIELD or 0") .. " end")
  end
  if option.needs_rsvp then
    add(conversions, [[if options.NAME ~= nil and not options.rsvp then
      raise "send: option 'NAME' requires option 'rsvp'" end]])
  end
end

local function compile(parameters, ...)
  local source = ("local OPTIONS, raise = ... return function(%s) %s end")
    :format(parameters, table.concat({ ... }, "\n"))
  return assert(loadstring(source, errors.source_prefix .. "(send options)"))(OPTIONS, errors.raise)
end

--- Sets the fields of an entry, which may be a used one. Raises an error for an invalid value.
---@type fun(entry: table, options: table)
send_options.apply =
  compile("entry, options", table.concat(resets, "\n"), table.concat(conversions, "\n"))

--- Copies those fields into a struct neap_send.
---@type fun(send: ffi.cdata*, entry: table)
send_options.copy = compile("send, entry", table.concat(copies, "\n"))

return send_options
