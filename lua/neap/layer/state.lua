-- Read-only access to the state of a running Lua layer, for the REPL and remote inspection.
--
-- The state is the layer's own fields of `self`, and `peers`, its per-member state by name. Readers
-- get a copy that consists of plain data. Copying runs none of the layer's code, not even a
-- metamethod, so it cannot change the layer. Exposed values are copied in the same way.

local Timers = require "neap.layer.timer"
local argument = require "neap.base.argument"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local header = require "neap.layer.header"
local keys = require "neap.base.keys"
local layer_api = require "neap.layer.instance"
local members = require "neap.layer.members"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local store = require "neap.runtime.store"
local wire_format = require "neap.wire.format"

local state = {}

--- Limits on a copy: the number of `values`, and the `bytes` of each string. The first keeps a huge
--- table from stalling the event loop. The second keeps a reply below the size limit of an RPC.
local LOCAL = { values = 200000, bytes = math.huge }
state.REMOTE = { values = 2000, bytes = 200 }

--- The key that marks the copy of a table as incomplete.
state.CUT = "..."

local MAX_DEPTH = 20 -- Less than neap.base.serialize allows.
local MAX_FIELDS = 200
local MAX_SUMMARY = 40

local function peer_states(instance)
  local states = {}
  for slot = 0, instance.max_slot do
    local name = instance.names[slot]
    if instance.states[slot] then -- A restarted member has the name of its predecessor.
      states[states[name] and message.address(instance.peers[slot]) or name] = instance.states[slot]
    end
  end
  return states
end

local function is_field(instance, name)
  if type(name) ~= "string" or rawget(instance.object, name) == nil then return false end
  return not keys.find_named(instance.class.attr_defs, name)
end

-- Returns the original of a part of the state, or nil if there is none of that name.
local function find(instance, name)
  if is_field(instance, name) then return rawget(instance.object, name) end
  if name ~= "peers" then return nil end
  local states = peer_states(instance)
  return (instance.class.definition.peer or next(states)) and states or nil
end

--- Lists the parts of a layer's state. Attributes are not included.
---@param instance? LayerInstance nil for a C layer, which has none
---@return string[] names sorted
function state.names(instance)
  local names = {}
  if not instance then return names end
  for name in keys.each(instance.object) do -- any order: sorted below
    if name ~= "peers" and is_field(instance, name) then names[#names + 1] = name end
  end
  if find(instance, "peers") ~= nil then names[#names + 1] = "peers" end
  table.sort(names)
  return { unpack(names, 1, math.min(#names, MAX_FIELDS)) }
end

--- Tests whether a part of a layer's state is data, and not a constant, a timer or the like.
---@param instance LayerInstance
---@param name string one of state.names()
---@return boolean
function state.is_data(instance, name)
  if instance.members and members.FIELDS[name] then return false end
  local value = find(instance, name)
  return type(value) ~= "function" and not Timers.is_timer(value)
    and not layer_api.is_tracker(value) and not store.is_store(value)
end

-- ---- Copying ----

local function member_names(instance)
  local names, view = {}, instance.c.layer.view
  for index = 0, view ~= nil and view.count - 1 or -1 do
    names[message.address(view.members[index])] = message.name(view.members[index])
  end
  return names
end

-- Returns a record with the message's sender, destination and body, and the layer's own headers.
local function message_record(copier, box)
  local instance, texts = copier.instance, {}
  local layer = instance.c.layer
  local is_held = instance.held[box.place] == box -- Otherwise it may belong to another stack.
  copier.names = copier.names or member_names(instance)
  for _, hdr in ipairs(is_held and instance.header or {}) do
    if header.in_slot(hdr, layer, box.m) == hdr then
      texts[#texts + 1] = wire_format.header(copier.names, dissect.header(
        hdr.declaration, ffi.cast("char *", box.m) + layer.at[hdr.index]))
    end
  end
  return { from = box.from, to = box.to or "all",
    body = serialize.from_body(message.unescape(box.body or "")),
    header = instance.header[1] and table.concat(texts, ", ") }
end

local copy

local function cut(copier, result, reason)
  copier.is_cut, result[state.CUT] = true, reason
  return result
end

-- Returns a note in place of a table of the layer API, or nil.
local function describe_object(instance, original)
  if original == instance.object or original == instance then return "(the layer)" end
  if Timers.is_timer(original) then return ("(%s)"):format(tostring(original)) end
  if layer_api.is_tracker(original) then return "(receipts or byte counter)" end
end

local function copy_table(copier, original, depth)
  local instance = copier.instance
  local note = instance and describe_object(instance, original) or copier.path[original]
    and "(cycle)" or depth > MAX_DEPTH and "(nested too deeply)"
    or copier.deadline and os.clock() > copier.deadline and "(out of time)"
  if note then return instance and note or cut(copier, {}, note) end
  copier.path[original] = true
  local result, others = {}, 0
  for key, value in keys.each(original) do -- any order: the array part comes first in any case
    if copier.values_left <= 0 then
      cut(copier, result, "truncated")
      break
    end
    local kind = type(key)
    local is_exact = kind == "number" or kind == "boolean"
      or kind == "string" and #key <= copier.max_bytes
    if not (is_exact or instance) then -- A key that stands for another could not be compared.
      key, value = state.CUT, cut(copier, result, "truncated")[state.CUT]
    elseif kind == "string" then
      key = copy(copier, key)
    elseif not is_exact then
      others = others + 1
      key = argument.is_integer(key, -2 ^ 63, 2 ^ 64) and wire_format.number(key)
        or ("(%s %d)"):format(kind, others)
    end
    result[key] = copy(copier, value, depth + 1)
  end
  copier.path[original] = nil
  return result
end

function copy(copier, value, depth)
  local kind = type(value)
  copier.values_left = copier.values_left - 1
  if kind == "string" and #value > copier.max_bytes then
    copier.is_cut = true
    return ("%s... (%d bytes)"):format(value:sub(1, copier.max_bytes), #value)
  elseif kind == "string" or kind == "number" or kind == "boolean" or kind == "nil" then
    return value
  elseif kind == "table" then
    return copy_table(copier, value, depth)
  elseif copier.instance and ffi.istype(message.box, value) then
    if value.m == nil then return "(a message that was passed on or freed)" end
    return copy_table(copier, message_record(copier, value), depth)
  elseif quantity.is(value) or ffi.istype(0LL, value) or ffi.istype(0ULL, value) then
    return value
  end
  copier.is_cut = copier.is_cut or kind ~= "function" -- It may hold data.
  return ("(%s)"):format(kind)
end

--- Returns a bounded copy of any value. Each table that lacks entries has the key state.CUT.
---@param value any
---@param limits table as state.REMOTE
---@param instance? LayerInstance the layer whose state it is
---@param deadline? number for os.clock; later tables are cut
---@return any copy
---@return boolean? is_cut
function state.copy_data(value, limits, instance, deadline)
  local copier = { instance = instance, path = {}, values_left = limits.values,
    max_bytes = limits.bytes, deadline = deadline }
  local result = copy(copier, value, 1)
  return result, copier.is_cut
end

--- Returns a copy of one part of a layer's state. A message becomes a table with `from`, `to`,
--- `body` and `header`. Other values that are not data become a note such as "(function)".
---@param instance? LayerInstance
---@param name string
---@param limits? table for example state.REMOTE; a table that exceeds it has the key "..."
---@return any copy nil if there is no such part
function state.copy(instance, name, limits)
  local original = instance and find(instance, name)
  if original == nil then return nil end
  return (state.copy_data(original, limits or LOCAL, instance))
end

--- Describes one part of a layer's state in a few words, such as "3 entries".
---@param instance LayerInstance
---@param name string one of state.names()
---@return string
function state.summary(instance, name)
  local value = find(instance, name)
  local is_opaque = Timers.is_timer(value) or layer_api.is_tracker(value)
  if type(value) == "table" and not is_opaque then
    local count = 0
    for _ in keys.each(value) do count = count + 1 end -- any order: only counts
    return ("%d %s"):format(count, count == 1 and "entry" or "entries")
  elseif type(value) == "string" then
    return argument.describe(value:sub(1, MAX_SUMMARY))
  end
  value = state.copy(instance, name, state.REMOTE)
  return type(value) == "table" and "a message" or wire_format.number(value)
end

return state
