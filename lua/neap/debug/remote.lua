-- look: what a member shows of itself to the others of its group, and how they read it.
--
--     local bob = require("neap.debug.remote").member(ann, "bob", { timeout = "2s" })
--     bob.nakack.sent, bob:view(), bob.nakack:windows(), bob.stack:layers()
--
-- It reads like a channel; each first touch of a layer asks bob, and waits for its answer, by
-- neap.call.  The question passes messages that wait behind a callback: what is stuck can be looked
-- at.  A function cannot travel: what is asked for travels as a path, and nothing that a
-- path can say changes anything:
--
--     name address cluster view layers params metrics applied journal why
--     LAYER               its attributes, its operations, and how it prints
--     LAYER:op ARGUMENT   one of the operations that its class names in `looks`
--
-- Each member answers, unless its program says neap.serve(channel, "neap.look", nil).

local PRIVATE = require "neap.runtime.private"
local aliases = require "neap.base.aliases"
local attribute = require "neap.runtime.attribute"
local attrs = require "neap.channel.stack_proxy"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local result = require "neap.runtime.result"
local rpc = require "neap.channel.rpc"
local suggest = require "neap.base.suggest"

local look = { NAME = "neap.look" }

local TIMEOUT = "2s"

local function inside_of(channel) return channel[PRIVATE] end

-- ---- who is looked at ---------------------------------------------------------------------------

local answers = {}

function answers.name(channel) return channel.name end
function answers.address(channel) return channel.address end
function answers.cluster(channel) return channel.cluster end
function answers.view(channel) return channel:view() end
function answers.layers(channel) return channel.stack:layers() end
function answers.metrics(channel) return channel.stack:metrics() end
function answers.applied(channel) return (channel.stack:applied()) end
function answers.journal(channel) return tostring(channel.stack:journal()) end
function answers.why(channel) return tostring(require "neap.why"(channel)) end

-- Every parameter as text, by "layer.name".
function answers.params(channel)
  local all = {}
  for _, name in ipairs(channel.stack:layers()) do
    for _, row in ipairs(attrs.describe(attribute.layer(channel, name).class)) do
      if row.kind == "param" then
        all[name .. "." .. row.name] = tostring(channel.stack[name][row.name])
      end
    end
  end
  return all
end

local function layer_named(channel, name)
  local names = channel.stack:layers()
  if keys.set(names)[name] then return channel.stack[name] end
  errors.raise("%s has no layer '%s'%s", channel.name, name, suggest.nearest(name, names))
end

local function ops_of(class)
  local names, index = {}, 0
  while class.ops ~= nil and class.ops[index].name ~= nil do
    index = index + 1
    names[index] = ffi.string(class.ops[index - 1].name)
  end
  return names
end

local function operation(channel, name, op, argument)
  layer_named(channel, name)
  local looks = attribute.layer(channel, name).class.readonly
  looks = looks ~= nil and ffi.string(looks) or ""
  if not (" " .. looks .. " "):find(" " .. op .. " ", 1, true) then
    errors.raise("%s:%s() is not asked of others: it may change something", name, op)
  end
  local value, code, detail
  if require("neap.layer").instance(attribute.layer(channel, name)) then
    local proxy = channel.stack[name]
    value, code, detail = proxy[op](proxy, argument ~= "" and argument or nil)
  else
    value, code, detail = result.decode(core.inspect(inside_of(channel).world.handle,
      inside_of(channel).id, name, op, argument))
  end
  return { value = value, order = result.field_order(value), code = code, detail = detail }
end

local function layer(channel, name)
  local object, class = layer_named(channel, name), attribute.layer(channel, name).class
  local values = {}
  for _, row in ipairs(attrs.describe(class)) do values[row.name] = object[row.name] end
  return { values = values, ops = ops_of(class), text = tostring(object),
    class = ffi.string(class.name) }
end

-- What this member says to a path; raises what is wrong with it.
function look.answer(channel, path)
  if type(path) ~= "string" then errors.raise("a path is wanted, such as \"nakack\"") end
  if answers[path] then return answers[path](channel) end
  local name, op, argument = path:match "^([%w_]+):([%w_]+) ?(.*)$"
  if name then return operation(channel, name, op, argument) end
  return layer(channel, path)
end

-- ---- who looks ----------------------------------------------------------------------------------

local ask_of = {} -- private key of what is looked at: asks for a path

-- Asks `name`, and raises when there is no answer.
local function asker(channel, name, limit)
  local world = inside_of(channel).world
  local deadline = world:now() + quantity.ns(limit)
  return function(path)
    local left = quantity.time(math.max(tonumber(deadline) - world:now(), 1))
    local value, code, detail = inside_of(channel).rpc:call(name, look.NAME, path,
      { timeout = left })
    if not code then return value end
    if code == "no answer" or code == "timeout" then
      errors.raise("no answer in %s", tostring(quantity.time(quantity.ns(limit))))
    end
    errors.raise("%s", detail and tostring(detail) or code)
  end
end

local function only_read()
  errors.raise("others are only looked at: what they are set to is for them, or for all: "
    .. "ann.stack:set({ ... }, { all = true })")
end

-- A layer as it was when it was first touched.
local Layer = { __newindex = only_read }
local fields = {} -- private key of a layer: name, values, ops, text

function Layer.__index(self, key)
  local known = self[fields]
  key = aliases.resolve(aliases.attributes[known.class], key)
  if known.values[key] ~= nil then return known.values[key] end
  for _, op in ipairs(known.ops) do
    if op == aliases.resolve(aliases.operations[known.class], key) then
      return function(_, argument)
        local reply = known.ask(("%s:%s %s"):format(known.name, op, tostring(argument or "")))
        if reply.code then return reply.value, reply.code, reply.detail end
        return result.wrap(reply.value, reply.order)
      end
    end
  end
  local names = keys.sorted(known.values)
  for _, op in ipairs(known.ops) do names[#names + 1] = op end
  errors.raise("%s has no attribute '%s'%s", known.name, tostring(key), suggest.nearest(key, names))
end

function Layer.__tostring(self) return self[fields].text end

local function layer_of(self, name)
  local layers = self[fields]
  if not layers[name] then
    local ask = self[ask_of]
    local found = ask(name)
    layers[name] = setmetatable({ [fields] = { name = name, ask = ask, values = found.values,
      ops = found.ops, text = found.text, class = found.class } }, Layer)
  end
  return layers[name]
end

local Stack = { __newindex = only_read }
local stack_methods = {}
for _, path in ipairs { "layers", "metrics", "applied", "journal" } do
  stack_methods[path] = function(self) return self[ask_of](path) end
end

function Stack.__index(self, key) return stack_methods[key] or layer_of(self, key) end

local Member = { __newindex = only_read }

function Member.view(self) return self[ask_of] "view" end
function Member.why(self) return self[ask_of] "why" end
function Member.params(self) return self[ask_of] "params" end

local FIELDS = keys.set { "name", "address", "cluster" }

function Member.__index(self, key)
  if Member[key] then return Member[key] end
  if FIELDS[key] then return self[ask_of](key) end
  return layer_of(rawget(self, "stack"), key)
end

-- Another member of this channel's group, to be looked at in a coroutine.  timeout: for all that is
-- asked of it.
function look.member(channel, name, options)
  local ask = asker(channel, name, options and options.timeout or TIMEOUT)
  local stack = setmetatable({ [ask_of] = ask, [fields] = {} }, Stack)
  return setmetatable({ [ask_of] = ask, stack = stack }, Member)
end

rpc.default_services[look.NAME] = look.answer

return look
