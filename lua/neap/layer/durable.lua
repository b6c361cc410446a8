-- The durable fields of a layer.
--
-- They are ordinary fields of `self`. After each callback they are compared with a copy of what was
-- last written, and the differences go to the layer's store as one batch. Each entry of a table has
-- its own record, so that appending to a log does not write the log again:
--
--     NAME          the serialized value, or an empty table if it is a table
--     NAME/NUMBER   a table with one of the entries
--
-- Invariant: a message leaves only after its callback has returned, and all batches up to that of
-- the callback are durable. Messages leave in the order in which the layer passed them on.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local header = require "neap.layer.header"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local members = require "neap.layer.members"
local message = require "neap.runtime.message"
local serialize = require "neap.base.serialize"
local store = require "neap.runtime.store"

-- Messages and batches that may wait for the disk. A guess: seconds of a busy protocol's output.
local MAX_WAITING = 100000

---@class DurableFields
---@field names string[] sorted
---@field saved table<string,any> a deep copy of each field, as last written
---@field records table<string,table> for each stored table, the store's key for each of its keys
---@field output table[] what the current callback has passed on, as { m = owned message, up = ... }
---@field unsynced table[][] for each batch that is not durable yet, the output that waits for it
---@field waiting integer number of messages in `output` and `unsynced`
local Durable = {}
Durable.__index = Durable

local deep_copy = keys.deep_copy

local HAS_METATABLE = "%s has a metatable, which a restart would lose; keep it in plain tables"

-- The metatable of a received header only reports misspelt fields, so it may be lost.
local function needs_metatable(t)
  local metatable = debug.getmetatable(t)
  return metatable ~= nil and not rawget(metatable, "has_no_contents")
end

-- Tests whether a restart would bring a value back. Unlike keys.deep_equal, it tells -0 from 0, and
-- a proxy from an empty table.
local function is_saved(value, saved)
  if type(value) ~= "table" or type(saved) ~= "table" then
    return keys.deep_equal(value, saved) and (not rawequal(value, 0) or 1 / value == 1 / saved)
  end
  if needs_metatable(value) then return false end
  for key, item in keys.each(value) do -- any order: all must be equal
    if not is_saved(item, saved[key]) then return false end
  end
  for key in keys.each(saved) do -- any order: all must be present
    if rawequal(rawget(value, key), nil) then return false end
  end
  return true
end

-- Returns the path from a value without cycles to a table with a metatable, or nil.
local function find_metatable(value)
  if type(value) ~= "table" then return nil end
  if needs_metatable(value) then return "" end
  local first
  for key, item in keys.each(value) do -- any order: the first path is the same in every order
    local rest = find_metatable(item)
    local path = rest and (keys.is_name(key) and ".%s%s" or "[%s]%s"):format(key, rest)
    if path and (not first or path < first) then first = path end
  end
  return first
end

--- Raises a usage error unless `fields` is a valid value of `durable` in a layer's definition.
---@param class LayerClass
---@param fields table
function Durable.check(class, fields)
  local is_taken = keys.copy(class.definition.fixed_members and members.FIELDS or {})
  for _, attr in ipairs(class.attr_defs) do is_taken[attr.name] = attr.kind == "param" end
  for _, name in ipairs(keys.sorted(fields)) do
    if not keys.is_name(name) then
      errors.raise("%s: 'durable' must have initial values by name, as in { term = 0 }, got the "
        .. "key %s", class.name, tostring(name))
    elseif is_taken[name] then
      errors.raise("%s: self.%s is set by Neap and cannot be durable; rename it", class.name, name)
    end
    local _, problem = serialize.write(fields[name], "durable." .. name)
    local path = not problem and find_metatable(fields[name])
    if path then problem = HAS_METATABLE:format("durable." .. name .. path) end
    if problem then errors.raise("%s: %s", class.name, problem) end
  end
end

-- ---- Reading and writing ----

local function restore(self, record, bytes)
  local name, number = record:match "^([^/]*)/?(%d*)$"
  local value, is_valid = serialize.read(bytes)
  if not name or not is_valid then
    error(("the %s has the key '%s', which is not a durable field; use another data directory")
      :format(tostring(self.store), record), 0)
  elseif number == "" then
    self.saved[name] = value
    self.records[name] = type(value) == "table" and {} or nil
  else
    local key, item = next(value)
    self.saved[name][key], self.records[name][key] = item, record
    self.last_number = math.max(self.last_number, tonumber(number))
  end
end

local function put(self, record, name, value)
  local bytes, problem = serialize.write(value, "self." .. name, C.NEAP_STORE_VALUE_MAX)
  if not bytes then
    error(problem .. "; a durable field holds only booleans, numbers, strings and tables", 0)
  end
  self.store:put(record, bytes)
end

local function write_entries(self, name, value)
  local saved, records, changed = self.saved[name], self.records[name], {}
  for key, item in keys.each(value) do -- any order: sorted below
    if not is_saved(item, saved[key]) then changed[key] = true end
  end
  for key in keys.each(saved) do -- any order: sorted below
    if rawequal(rawget(value, key), nil) then changed[key] = true end
  end
  for _, key in ipairs(keys.sorted(changed)) do
    local item = rawget(value, key)
    if not records[key] then
      self.last_number = self.last_number + 1
      records[key] = ("%s/%d"):format(name, self.last_number)
    end
    if rawequal(item, nil) then
      self.store:remove(records[key])
      records[key] = nil
    else
      put(self, records[key], name, { [key] = item })
    end
    saved[key] = deep_copy(item)
  end
end

local function write_field(self, name, value)
  if type(value) ~= "table" then
    put(self, name, name, value)
    if self.records[name] then self.store:remove_range(name .. "/", name .. "0") end
    self.saved[name], self.records[name] = value, nil
    return
  end
  if not self.records[name] then
    put(self, name, name, {})
    self.saved[name], self.records[name] = {}, {}
  end
  write_entries(self, name, value)
  local path = find_metatable(value)
  if path then error(HAS_METATABLE:format("self." .. name .. path), 0) end
end

--- Opens the store of this layer and group, and sets the durable fields of `self`.
---@param instance LayerInstance
---@return DurableFields
function Durable.open(instance)
  local layer, initial = instance.c.layer, instance.class.definition.durable
  local label = ffi.string(layer.name) .. "-" .. ffi.string(layer.stack.cluster)
  local suffix = ("-%08x"):format(header.hash(label)) -- Covers what a store's name cannot contain.
  label = label:gsub("[^%w_-]", "_"):sub(1, C.NEAP_STORE_NAME_MAX - #suffix)
  local self = setmetatable({ instance = instance, names = keys.sorted(initial),
    store = store.open_for_layer(instance, label .. suffix), saved = deep_copy(initial),
    records = {}, last_number = 0, output = {}, unsynced = {}, waiting = 0 }, Durable)
  if not World.of(layer.stack.world).is_sim and not input.variable "NEAP_DATA_DIR" then
    instance.object:log("warning", "NEAP_DATA_DIR is not set, so the durable fields are in "
      .. "./neap-data/" .. message.name(layer.stack.self))
  end
  for record, bytes in self.store:each() do restore(self, record, bytes) end
  for _, name in ipairs(self.names) do instance.object[name] = deep_copy(self.saved[name]) end
  return self
end

-- ---- Output ----

local function release(self, output)
  self.waiting = self.waiting - #output
  for _, entry in ipairs(output) do C.neap_bind_output(self.instance.c, entry.m, entry.up) end
end

local function ignore() end

--- Ends a stall of manual mode (sim:stall_disk), and releases the output that has waited.
function Durable:resume()
  while self.is_stalled and self.unsynced[1] do release(self, table.remove(self.unsynced, 1)) end
  self.is_stalled = nil
end

--- Queues a message that the layer passes on. Takes ownership of `m`.
---@param m ffi.cdata* struct neap_msg
---@param up boolean
function Durable:add_output(m, up)
  table.insert(self.output, { m = m, up = up })
  self.waiting = self.waiting + 1
end

--- Ends a callback: writes its changes, and releases its output now or once they are durable.
function Durable:commit()
  local object, unsynced, has_changed = self.instance.object, self.unsynced, false
  for _, name in ipairs(self.names) do
    local value = rawget(object, name) -- A field such as `log` hides a method only while it is set.
    if not is_saved(value, self.saved[name]) then
      write_field(self, name, value)
      has_changed = true
    end
  end
  local output = self.output
  if not has_changed and not output[1] then return end
  if self.waiting + #unsynced > MAX_WAITING then
    error(("more than %d messages and writes wait for the disk; send less, or use a faster disk")
      :format(MAX_WAITING), 0)
  end
  self.output = {}
  if has_changed then
    table.insert(unsynced, output)
    local manual = self.instance.manual
    self.is_stalled = self.is_stalled or manual and manual.stalls()
    self.store:sync(self.is_stalled and ignore
      or function() release(self, table.remove(unsynced, 1)) end)
  elseif unsynced[1] then
    for _, entry in ipairs(output) do table.insert(unsynced[#unsynced], entry) end
  else
    return release(self, output)
  end
  -- sim:settle must wait for this output, even if a heartbeat has started the running sync.
  if not self.instance.c.layer.stack.world.background then
    C.neap_timer_promote(self.store.c.done)
  end
end

--- Frees the messages that wait, as a crash would.
---@param is_removed? boolean the stack goes on, so the messages of other layers must continue
function Durable:close(is_removed)
  self.store:close()
  table.insert(self.unsynced, self.output)
  for _, output in ipairs(self.unsynced) do
    for _, entry in ipairs(output) do
      local arrival = C.neap_custody_pending_arrival(entry.m)
      if is_removed and arrival ~= 0 and (arrival > 0) == entry.up then
        C.neap_bind_output(self.instance.c, entry.m, entry.up)
      else
        C.neap_bind_msg_free(entry.m)
      end
    end
  end
  self.names, self.output, self.unsynced = {}, {}, { {} } -- Later output never leaves.
end

return Durable
