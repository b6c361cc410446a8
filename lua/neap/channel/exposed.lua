-- The parts of the application's state that it has published with channel:expose.
--
-- A reader gives a path as a list of keys, such as { "stock", "left", "tea" }. It is resolved here,
-- with rawget, and only the value at its end is copied. Apart from the exposed function, no code of
-- the application runs, and the work is bounded, except for the scan of one table's empty slots.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local argument = require "neap.base.argument"
local classes = require "neap.stack.classes"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"
local to_text = require "neap.base.to_text"

local exposed = {}

--- Limits on the number of a member's exposed names, and on the length of each.
exposed.MAX_NAMES, exposed.MAX_NAME_BYTES = 100, 64
local INT64, UINT64 = ffi.typeof "int64_t", ffi.typeof "uint64_t"
local MAX_KEYS = 100 -- Of a path.
local MAX_TEXT_BYTES = 200 -- Of a path or an error in a message, and of a path as a metric's label.
-- A table that was once large is slow to scan even if it is empty, so counts do not bound the work.
local MAX_CPU_SECONDS = 0.005 -- Half of the 10 ms for which a reading may block the member.

-- Each number is a time series, so metrics cover only small tables, and few entries per member.
local MAX_METRIC_TABLE, MAX_METRIC_ENTRIES, MAX_METRIC_KEYS = 100, 1000, 5

-- The REPL's own variables. spec/lua/repl/exposed_spec.lua compares this list with a session.
local REPL_NAMES = {}
for name in ([[
  all apply back clear cut delay deliver diff drift drop duplicate effect exit fail_disk fire follow
  full get_state heal held help hits inject join journal keep kill ladder latency locals loss mute
  now on packet_buffer params partition pause pending profile quit record reload report reset
  restart resume rules run run_until save schedule set settle show sim stack status step stop tasks
  timeline trace tune undo use view watch why wipe
  after before encrypted extend insert over_tcp remove replace
  _G _VERSION assert bit coroutine debug dofile error getmetatable io ipairs load loadfile setfenv
  loadstring math neap newproxy next os pairs pcall print rawequal rawget rawset require select
  setmetatable string table tonumber tostring type unpack xpcall]]):gmatch "%S+" do
  REPL_NAMES[name] = true
end

--- Tests whether this member exposes `name`. A layer that the group has since inserted under that
--- name hides it.
---@param channel neap.Channel
---@param name any
---@return boolean
function exposed.has(channel, name)
  local sources = channel[PRIVATE].exposed
  return sources ~= nil and sources[name] ~= nil and not introspect.layer(channel, name)
end

--- Tests whether `name` means something else at the REPL or in a channel, or is no identifier.
---@param channel neap.Channel
---@param name any
---@return boolean
function exposed.is_reserved(channel, name)
  if exposed.has(channel, name) then return false end
  return not keys.is_name(name) or REPL_NAMES[name] or channel[name] ~= nil
    or not not classes.find(name)
end

---@param channel neap.Channel
---@return string[] names sorted
function exposed.names(channel) return keys.sorted(channel[PRIVATE].exposed or {}) end

local function format_key(key)
  if type(key) ~= "string" then return "[" .. to_text(key) .. "]" end
  key = key:sub(1, MAX_TEXT_BYTES)
  if keys.is_name(key) then return "." .. key end
  key = key:gsub('["\\]', "\\%0")
  -- An escape has up to 10 bytes, so a key that is cut still exceeds the limit of a path.
  return '["' .. (key:find "[^ -~]" and escape.prefix(key, MAX_TEXT_BYTES + 10) or key) .. '"]'
end

--- Writes a path as in Lua.
---@param path any[]
---@return string text such as `stock.left["green tea"]`
function exposed.format_path(path)
  local text = path[1]
  for index = 2, #path do text = text .. format_key(path[index]) end
  return text
end

--- Returns a copy of `path` with one more key.
---@param path any[]
---@return any[]
function exposed.extend(path, key)
  path = keys.copy(path)
  path[#path + 1] = key
  return path
end

-- ---- Reading ------------------------------------------------------------------------------------

--- Calls an exposed function, in a coroutine of its own so that it cannot suspend the caller.
--- Raises an error if it fails.
---@param channel neap.Channel
---@param name string one of exposed.names
---@return any original
function exposed.call(channel, name)
  local source, ok, value = channel[PRIVATE].exposed[name], false, "it reads its own value"
  if not source.is_running then
    local co = coroutine.create(source.f)
    source.is_running = true
    ok, value = coroutine.resume(co)
    source.is_running = false
    if coroutine.status(co) ~= "dead" then ok, value = false, "it has yielded" end
  end
  if ok then return value end
  error(("the function that exposes '%s' at %s must return without waiting or failing: %s")
    :format(name, channel.name, format.printable(errors.text(value), MAX_TEXT_BYTES)), 0)
end

--- Returns a bounded copy of the value at a path, which may come from another member. Raises an
--- error if the path is invalid.
---@param channel neap.Channel
---@param path any
---@return { value: any, is_cut: boolean? } reading
function exposed.read(channel, path)
  local name = type(path) == "table" and path[1]
  if type(name) ~= "string" or #path > MAX_KEYS then
    errors.raise("expected the path of an exposed value, with at most %d keys", MAX_KEYS)
  elseif introspect.is_closed(channel) then
    errors.raise("%s is closed", channel.name)
  elseif not exposed.has(channel, name) then
    local shown = tostring(name):sub(1, exposed.MAX_NAME_BYTES)
    errors.raise("%s has no layer or exposed value '%s'%s", channel.name, shown,
      suggest.nearest(shown, table.concat(channel.stack:layers(), " ") .. " "
        .. table.concat(exposed.names(channel), " ")))
  end
  local value = exposed.call(channel, path[1])
  for index = 2, #path do
    if type(value) ~= "table" then
      errors.raise("%s: expected a table at %s, got %s", channel.name,
        exposed.format_path { unpack(path, 1, index - 1) }, type(value))
    end
    value = rawget(value, path[index])
  end
  local copy, is_cut = layer_state.copy_data(value, layer_state.REMOTE, nil,
    os.clock() + MAX_CPU_SECONDS)
  return { value = copy, is_cut = is_cut }
end

--- Returns a copy of the value at `path`. If it was cut, its tables fetch the keys that they lack.
---@param read fun(path: any[]): table returns what exposed.read does
---@param path any[]
---@return any copy
function exposed.browse(read, path)
  local function link(value, at)
    if type(value) ~= "table" then return value end
    for key, item in keys.each(value) do -- any order: independent
      if type(item) == "table" then link(item, exposed.extend(at, key)) end
    end
    return setmetatable(value, { has_no_contents = true, __index = function(_, key)
      if key ~= nil then return exposed.browse(read, exposed.extend(at, key)) end
    end })
  end
  local reading = read(path)
  return reading.is_cut and link(reading.value, path) or reading.value
end

--- Returns exposed.browse for one of this member's own names.
---@param channel neap.Channel
---@param name string
---@return any copy
function exposed.value(channel, name)
  return exposed.browse(function(path) return exposed.read(channel, path) end, { name })
end

-- ---- Metrics ------------------------------------------------------------------------------------

-- Lists the keys that can be part of a metric's path. Returns nil if there are more than `max`.
local function metric_keys(t, max)
  local list, count = {}, 0
  for key in keys.each(t) do -- any order: sorted below
    count = count + 1
    if count > max then return nil end
    local is_short = type(key) == "string" and #key < MAX_TEXT_BYTES
    if is_short or type(key) == "number" then list[#list + 1] = key end
  end
  table.sort(list, keys.precedes)
  return list
end

-- Returns the exposed numbers by path, with durations in seconds. NaN stands for a table that
-- exceeds a limit, and for a function that has failed. There is no limit of time, with which a
-- garbage collection could make ordinary numbers vanish from one scrape.
local function read_metrics(channel)
  local numbers, entries_left = {}, MAX_METRIC_ENTRIES
  local function visit(value, path, depth)
    if #path > MAX_TEXT_BYTES then return end
    if type(value) == "table" then
      local max = depth < MAX_METRIC_KEYS and math.min(entries_left, MAX_METRIC_TABLE) or 0
      local list = metric_keys(value, max)
      if not list then numbers[path] = 0 / 0 end
      entries_left = entries_left - (list and #list or max)
      for _, key in ipairs(list or {}) do
        visit(rawget(value, key), path .. format_key(key), depth + 1)
      end
    elseif quantity.is(value) then
      numbers[path] = tonumber(value.number) / (quantity.unit(value) == "ns" and 1e9 or 1)
    elseif type(value) == "number" or ffi.istype(INT64, value) or ffi.istype(UINT64, value) then
      numbers[path] = tonumber(value)
    end
  end
  for _, name in ipairs(exposed.names(channel)) do
    local ok, value = pcall(exposed.call, channel, name)
    if ok then visit(value, name, 1) else numbers[name] = 0 / 0 end
  end
  return numbers
end

--- Implements channel:expose.
---@param channel neap.Channel
---@param name string
---@param f function|nil
function exposed.set(channel, name, f)
  local private, world = channel[PRIVATE], introspect.world(channel)
  local sources = private.exposed or {}
  if f ~= nil then argument.typed("expose", "the second argument", f, "function") end
  if not sources[name] then
    if exposed.is_reserved(channel, name) then
      argument.reject("expose", "the name", "an identifier that no layer, field of a channel "
        .. "or command or library of the REPL has", name)
    elseif f and (#name > exposed.MAX_NAME_BYTES or exposed.names(channel)[exposed.MAX_NAMES]) then
      errors.raise("expose: a channel can have %d names of up to %d bytes; put values into a table",
        exposed.MAX_NAMES, exposed.MAX_NAME_BYTES)
    end
  end
  private.exposed, sources[name] = sources, f and { f = errors.with_repl_limit(f) }
  debug.getfenv(world.handle)[C.NEAP_ENV_EXPOSED] = function(id)
    return world.channels[id] and read_metrics(world.channels[id])
  end
end

return exposed
