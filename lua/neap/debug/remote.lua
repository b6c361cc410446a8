-- Inspection of other members of a group, over RPC.
--
--     local bob = require("neap.debug.remote").member(ann, "bob", { timeout = "2s" })
--     bob.nakack.sent, bob:view(), bob.nakack:windows(), bob.stack:layers()
--
-- The client is a proxy that resembles a channel. It sends a "path", a string that names the data
-- it wants, to the RPC service "neap.look" of the other member. The request overtakes messages that
-- wait behind a blocked callback, so a stuck member can still be inspected. The paths are:
--
--     name address group view layers params show metrics applied journal history why progress
--     status              the member's row for channel:status
--     LAYER               the layer's attribute values, operation names and description
--     LAYER.NAME          a bounded copy of a part of a Lua layer's state
--     LAYER:op ARGUMENT   an operation that the layer's class declares as read-only
--
-- A request may also be a table: { "effect", n }, { "periods", epoch, age }, { "config" },
-- { "tasks" }, { "exposed" } for the exposed names, { "exposed", keys } for a value,
-- { "query", name, argument } for the text of one of queries.lua, or one that
-- timeline/transfer.lua or buffer_transfer.lua describes.
--
-- Invariant: no request executes code from the client, or changes anything at the inspected member
-- but its packet buffer, and the traces and profiles of { "probe", request }; see probe.lua.

local Options = require "neap.base.options"
local Services = require "neap.channel.services"
local attribute = require "neap.runtime.attribute"
local buffer_transfer = require "neap.debug.buffer_transfer"
local errors = require "neap.base.errors"
local exposed = require "neap.channel.exposed"
local ffi = require "ffi"
local inquiry = require "neap.channel.inquiry"
local samples = require "neap.debug.samples"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local reference = require "neap.stack.reference"
local result = require "neap.runtime.result"
local shape = require "neap.base.shape"
local sources = require "neap.channel.sources"
local stack_proxy = require "neap.channel.stack_proxy"
local suggest = require "neap.base.suggest"
local to_text = require "neap.base.to_text"

local remote = {}

-- An honest reading is within these limits, even with its notes about cuts.
local RECEIVED = { values = 3 * layer_state.REMOTE.values, bytes = 2 * layer_state.REMOTE.bytes }

-- ---- Server -------------------------------------------------------------------------------------

local handlers = {} -- Functions that answer inspection requests, by the name of the requested data.

function handlers.name(channel) return channel.name end
function handlers.address(channel) return channel.address end
function handlers.group(channel) return channel.group end
function handlers.view(channel) return channel:view() end
function handlers.layers(channel) return channel.stack:layers() end
function handlers.show(channel) return tostring(channel.stack:show()) end
function handlers.metrics(channel) return channel.stack:metrics() end
function handlers.applied(channel) return (channel.stack:applied()) end
function handlers.journal(channel) return tostring(channel.stack:journal()) end
function handlers.history(channel) return samples.answer(channel) end
function handlers.why(channel) return tostring(require "neap.debug.why"(channel)) end
function handlers.progress(channel) return require("neap.debug.why.group").report(channel) end
function handlers.status(channel) return require("neap.debug.status").answer(channel) end

function handlers.effect(channel, n)
  local effect, _, detail = channel.stack:effect(n)
  return tostring(effect or errors.raise("%s", detail))
end

-- Returns the values of all parameters as text, keyed by "layer.name".
function handlers.params(channel)
  local all = {}
  for _, name in ipairs(channel.stack:layers()) do
    for _, attr in ipairs(reference.attributes(attribute.layer(channel, name).class)) do
      if attr.kind == "param" then
        all[name .. "." .. attr.name] = to_text(channel.stack[name][attr.name])
      end
    end
  end
  return all
end

local function find_layer(channel, name)
  local names = channel.stack:layers()
  if keys.set(names)[name] then return channel.stack[name] end
  errors.raise("%s has no layer '%s'%s", channel.name, name, suggest.nearest(name, names))
end

local function operation_names(class, readonly_only)
  local names = {}
  for _, op in ipairs(reference.operations(class)) do
    if op.readonly or not readonly_only then names[#names + 1] = op.name end
  end
  return names
end

local function run_operation(channel, name, op, argument)
  find_layer(channel, name)
  local readonly = keys.set(operation_names(attribute.layer(channel, name).class, true))
  if not readonly[op] then
    errors.raise("%s:%s() is not read-only and cannot be called remotely", name, op)
  end
  local value, code, detail
  if require("neap.layer").instance(attribute.layer(channel, name)) then
    local proxy = channel.stack[name]
    value, code, detail = proxy[op](proxy, argument ~= "" and argument or nil)
  else
    value, code, detail = introspect.inspect(channel, name, op, argument)
  end
  return { value = value, order = result.field_order(value), code = code, detail = detail }
end

local function snapshot_layer(channel, name)
  local object, class = find_layer(channel, name), attribute.layer(channel, name).class
  local values = {}
  for _, attr in ipairs(reference.attributes(class)) do values[attr.name] = object[attr.name] end
  return { values = values, ops = operation_names(class), text = tostring(object),
    class = ffi.string(class.name), state = stack_proxy.state_names(object),
    is_lua = require("neap.layer").instance(attribute.layer(channel, name)) ~= nil }
end

local function copy_state(channel, name, part)
  find_layer(channel, name)
  local instance = require("neap.layer").instance(attribute.layer(channel, name))
  return layer_state.copy(instance, part, layer_state.REMOTE)
end

-- Functions that answer a request in the form of a table, by its first item.
local requests = { effect = handlers.effect, config = sources.answer }

function requests.periods(...) return require("neap.channel.effect").answer(...) end
function requests.timeline(...) return require("neap.debug.timeline.transfer").answer(...) end
function requests.probe(...) return require("neap.debug.probe").serve(...) end

function requests.tasks(channel)
  return require("neap.debug.tasks").list(introspect.world(channel), channel.name)
end

function requests.exposed(channel, path)
  return path and exposed.read(channel, path) or exposed.names(channel)
end

function requests.query(channel, name, argument)
  local query = require("neap.debug.queries")[name]
    or errors.raise("%stable", Services.UNKNOWN_REQUEST)
  return tostring(query(channel, argument))
end

--- Answers an inspection request about a local member. Raises an error if the request is invalid.
---@param channel neap.Channel
---@param path string|table the requested data, such as "view", "nakack" or "nakack:windows"
---@return any value
function remote.answer(channel, path)
  local answer = type(path) == "table" and (requests[path[1]] or buffer_transfer.handlers[path[1]])
  if answer then return answer(channel, path[2], path[3]) end
  if type(path) ~= "string" then errors.raise("%s%s", Services.UNKNOWN_REQUEST, type(path)) end
  if handlers[path] then return handlers[path](channel) end
  local name, op, argument = path:match "^([%w_]+):([%w_]+) ?(.*)$"
  if name then return run_operation(channel, name, op, argument) end
  local layer, part = path:match "^([%w_]+)%.(.+)$"
  if layer then return copy_state(channel, layer, part) end
  return snapshot_layer(channel, path)
end

-- ---- Client -------------------------------------------------------------------------------------

-- The RPC query function and the cached replies of each proxy. They are not fields of the proxy,
-- whose keys are the names of layers and attributes. They may lead back to the proxy, so only its
-- metatable keeps them alive.
local queries, caches = setmetatable({}, { __mode = "kv" }), setmetatable({}, { __mode = "kv" })

-- The shapes of replies. A proxy returns the member's values exactly, as a channel would, so code
-- that prints them must escape them. Their lists are bounded by the size of a call's result.
local any, exact = shape.any, shape.string
local NAMES, FIELD_VALUES = shape.list(exact), shape.map(exact, any)
local RESULT = shape.record { value = any, order = shape.optional(NAMES), code = any, detail = any }
local LAYER = shape.record { values = FIELD_VALUES, ops = NAMES, text = exact, class = exact,
  state = NAMES, is_lua = shape.flag }
local READING = shape.record { value = any, is_cut = shape.flag }
local EXPOSED_NAMES = shape.list(shape.where(exact, "a name", function(name)
  return keys.is_name(name) and #name <= exposed.MAX_NAME_BYTES
end), exposed.MAX_NAMES)
local check_view = shape.optional(shape.record { id = exact, members = NAMES })

-- Keeps all the fields of a view, although only those that the REPL relies on are checked.
local function whole_view(view, path) return check_view(view, path) and view end

local function new_proxy(fields, class, query, cache)
  queries[fields], caches[fields] = query, cache
  local meta = keys.copy(class)
  meta.class, meta.query, meta.cache = class, query, cache
  return setmetatable(fields, meta)
end

-- Returns a function that sends an inspection request to member `name` and waits for the reply. All
-- its calls share one deadline, which is `limit` from now. Its second argument is the shape of
-- the reply.
local function new_query(channel, name, limit)
  local world = introspect.world(channel)
  local deadline = world:now() + quantity.limit(limit)
  return function(path, reply_shape)
    local timeout = quantity.time_left(deadline, world:now())
    local value, code, detail = inquiry.ask(channel, name, path, reply_shape, timeout)
    if not code then return value end
    if code == "timeout" then
      errors.raise("timed out after %s", tostring(quantity.time(quantity.ns(limit))))
    end
    if (code == "refused" or code == "not a member") and not introspect.has_membership(channel) then
      errors.raise "a stack without views cannot ask it; attach to its process"
    end
    if code == "left" then errors.raise("%s left the view before it answered", name) end
    errors.raise("%s", detail)
  end
end

--- Sends one request to a member, which may be the local one, and returns the answer. Yields.
--- Raises an error if the member refuses, or does not answer within `timeout`.
---@param channel neap.Channel
---@param name string
---@param request string|table
---@param timeout? neap.DurationLike default "2s"
---@param reply_shape? Shape without it, the caller must check the answer
---@return any value
function remote.ask(channel, name, request, timeout, reply_shape)
  reply_shape = reply_shape or any
  if name == channel.name then return reply_shape(remote.answer(channel, request), "reply") end
  return new_query(channel, name, timeout or inquiry.TIMEOUT)(request, reply_shape)
end

local function reject_write()
  errors.raise("remote members are read-only; to change a parameter at all members, use "
    .. "channel.stack:set({ ... }, { all = true }), or { members = { ... } } for some")
end

-- Proxy for a remote layer. Its attributes are a snapshot taken on first access.
local Layer = { __newindex = reject_write }

function Layer.__index(self, key)
  local cache = caches[self]
  if cache.values[key] ~= nil then return cache.values[key] end
  for _, op in ipairs(cache.ops) do
    if op == key then
      return function(_, argument)
        local reply = queries[self](("%s:%s %s"):format(cache.name, op, to_text(argument or "")),
          RESULT)
        if reply.code then return reply.value, reply.code, reply.detail end
        return result.wrap(reply.value, reply.order)
      end
    end
  end
  if keys.set(cache.state)[key] then return queries[self](cache.name .. "." .. key, any) end
  if cache.is_lua then return nil end -- A field of its state that is now nil.
  local names = keys.sorted(cache.values)
  for _, op in ipairs(cache.ops) do names[#names + 1] = op end
  errors.raise("%s has no attribute '%s'%s", cache.name, tostring(key), suggest.nearest(key, names))
end

function Layer.__tostring(self) return caches[self].text end

--- Returns the class name of a remote layer's proxy, or nil for any other value.
---@param value any
---@return string|nil class
function remote.class_of(value)
  return caches[value] and getmetatable(value).class == Layer and caches[value].class or nil
end

local stack_methods = {}

local function layer_proxy(self, name)
  if type(name) ~= "string" then errors.raise("expected a layer name, got %s", type(name)) end
  if handlers[name] then -- The reply would not describe a layer.
    errors.raise("there is no layer '%s'%s", name,
      stack_methods[name] and ("; use stack:%s()"):format(name) or "")
  end
  local layers = caches[self]
  if not layers[name] then
    local query = queries[self]
    local snapshot = query(name, LAYER)
    snapshot.name = name
    layers[name] = new_proxy({}, Layer, query, snapshot)
  end
  return layers[name]
end

local Stack = { __newindex = reject_write }
local STACK_REPLIES = { layers = NAMES, applied = any, journal = exact, show = exact,
  metrics = shape.map(any, any) }
for path, reply_shape in keys.each(STACK_REPLIES) do -- any order: independent
  stack_methods[path] = function(self) return queries[self](path, reply_shape) end
end

function stack_methods.effect(self, n) return queries[self]({ "effect", n }, exact) end

function Stack.__index(self, key) return stack_methods[key] or layer_proxy(self, key) end

local Member = { __newindex = reject_write }

function Member.view(self) return queries[self]("view", whole_view) end
function Member.why(self) return queries[self]("why", exact) end
function Member.params(self) return queries[self]("params", shape.map(exact, exact)) end

local FIELDS = keys.set { "name", "address", "group" }

function Member.__index(self, key)
  if Member[key] then return Member[key] end
  if FIELDS[key] then return queries[self](key, exact) end
  return layer_proxy(rawget(self, "stack"), key)
end

--- Returns a read-only proxy for another member of the group.
--- The proxy has `name`, `address`, `group`, the methods `view`, `why` and `params`, a `stack`
--- with the methods `layers`, `metrics`, `applied`, `show`, `journal` and `effect` (as text), and
--- each layer with its attributes and read-only operations. Attributes are fetched on first access.
--- The state of a Lua layer is fetched on each access, truncated to 2000 values and to 200 bytes
--- per string.
---
--- Using the proxy yields, and raises an error if the member does not reply. A member can opt out
--- with `channel:serve("neap.look", nil)`.
---
---     local bob = require("neap.debug.remote").member(ann, "bob")
---     print(bob.nakack.sent, bob.nakack:windows())
---@api remote.member
---@param channel neap.Channel the local member that sends the requests
---@param name string the member to inspect
---@param options? { timeout?: neap.DurationLike, [string]: "unknown option" }
---  `timeout`: deadline for all uses of the proxy, from now (default "2s"; 0 for none)
---@return table<string, any> proxy
function remote.member(channel, name, options)
  introspect.check_channel("remote.member", channel)
  if type(name) ~= "string" then
    errors.raise("remote.member: expected a member name, got %s", type(name))
  end
  options = Options.check("remote.member", options, { timeout = "any" })
  local query = new_query(channel, name, options.timeout or inquiry.TIMEOUT)
  return new_proxy({ stack = new_proxy({}, Stack, query, {}) }, Member, query)
end

local function request(member, path, reply_shape)
  if introspect.is_channel(member) then return remote.answer(member, path) end
  return queries[member](path, reply_shape)
end

--- Runs a read-only command of the REPL at another member, and returns its result. Yields.
---@param proxy table from remote.member
---@param name string "view", "show", "journal", "why" or a name in queries.lua
---@param argument any
---@return string|table result text, except for a view
function remote.run(proxy, name, argument)
  local path = handlers[name] and name or { "query", name, argument }
  return request(proxy, path, name == "view" and whole_view or exact)
end

--- Like exposed.read, for a member that may be in another process.
---@param member table a channel, or a proxy from remote.member
---@param path any[]
---@return { value: any, is_cut: boolean? } reading
function remote.read_exposed(member, path)
  local reply = request(member, { "exposed", path }, READING)
  local value, is_cut = layer_state.copy_data(reply.value, RECEIVED)
  return { value = value, is_cut = is_cut or reply.is_cut == true }
end

--- Like exposed.names, for a member that may be in another process.
---@param member table a channel, or a proxy from remote.member
---@return string[] names
function remote.exposed_names(member) return request(member, { "exposed" }, EXPOSED_NAMES) end

--- Tests whether `name` can only mean an exposed value of a member, and not a layer or a field.
---@param channel neap.Channel a member of this process
---@param member table that channel, or a proxy from remote.member
---@param name string
---@return boolean
function remote.means_exposed(channel, member, name)
  if exposed.is_reserved(channel, name) then return false end
  return exposed.has(channel, name) or not keys.set(member.stack:layers())[name]
end

--- Answers a request of another member. Yields.
function remote.serve(channel, path)
  if path == "why" or path == "progress" or type(path) == "table" and path[1] == "query" then
    -- Let the channel free this request first, or it would count as a message in flight.
    local world = introspect.world(channel)
    world:wait(world:waiter(), 0)
  end
  return remote.answer(channel, path)
end

public.module(remote, "remote")

return remote
