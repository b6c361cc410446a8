-- The REPL's variables for layers, exposed values and members in other processes:
--
--     stable.interval = "5s"           -- changes the group
--     stable.interval                  -- the value, or each member's if they differ
--     bob.stable.interval = "5s"       -- changes bob, here for a remote member
--     set { stable { interval = "5s" } }
--     ann.stack:insert(discard { up = 0.1 }, { above = "udp" })
--
-- After use "bob", the first is refused, and the second means bob.stable.interval.
--
-- A command with the name of a layer, such as delay, also stands for that layer.

local changes = require "neap.repl.changes"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local exposed = require "neap.channel.exposed"
local format = require "neap.base.format"
local inspector = require "neap.debug.remote"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local query = require "neap.repl.commands.remote"
local readonly = require "neap.repl.readonly"
local reconfig = require "neap.channel.reconfig"
local reference = require "neap.stack.reference"
local stack_proxy = require "neap.channel.stack_proxy"
local stacks = require "neap.stack"

local layers = {}

-- Makes a change at `member`. Without one, it is for all members, and was typed as `target` = ...
local function assign(session, values, member, target)
  if session.readonly then readonly.refuse "changing a parameter" end
  if not member then changes.check_unnamed(session, target, true) end
  local options = member and { members = { member } } or { all = true }
  changes.assign(session, session.member(), values, options)
end

-- Returns the variable of the member that `use` has chosen.
local function used_variable(session)
  if session.is_remote(session.used) then return layers.remote_member(session, session.used) end
  return session.wrap(session.member(session.used))
end

-- Returns an attribute or an operation of a layer of the member that `use` has chosen.
local function read_used(session, name, key)
  local layer = used_variable(session).stack[name]
  local value = layer[key]
  return type(value) == "function" and function(_, ...) return value(layer, ...) end or value
end

--- Lists the names that are variables for exposed values. Sends no request, so for a member in
--- another process, they are those that `use` has found and those that this process exposes.
---@param session ReplSession
---@return string[] names may contain duplicates
function layers.exposed_names(session)
  local names = keys.copy(session.used_names)
  for _, member in ipairs(session.order) do
    for _, name in ipairs(exposed.names(session.members[member])) do table.insert(names, name) end
  end
  return names
end

--- Returns a member of the session that has a layer called `name`, or nil.
---@param session ReplSession
---@param name any
---@return neap.Channel|nil member
function layers.find_owner(session, name)
  for _, member_name in ipairs(type(name) == "string" and session.names() or {}) do
    local member = session.members[member_name]
    if introspect.has_stack(member) and introspect.layer(member, name) then return member end
  end
end

-- ---- Layers of the group ------------------------------------------------------------------------

-- The result of `stable { ... }`.
local Layer = { __newindex = stacks.reject_assignment }

function Layer.__tostring(layer)
  return ("nothing has changed yet: pass %s { ... } to set or MEMBER.stack:insert")
    :format(layer.name)
end

-- Returns the value of an attribute if all members agree on it, or else the values by member.
local function read_all(session, layer, name)
  local owner = layers.find_owner(session, layer)
  if not owner then errors.raise("the stack has no layer called '%s'", layer) end
  if type(owner.stack[layer][name]) == "function" then
    errors.raise("%s is an operation of one member; write %s.%s:%s()", name, owner.name, layer,
      name)
  end
  local results, values, rows = query.read(session, layer, name), {}, {}
  if results.is_uniform then return results[1].value end
  for index, result in ipairs(results) do
    values[result.member] = result.value
    rows[index] = { result.member, result.text }
  end
  return setmetatable(values, { __tostring = function() return format.columns(rows) end })
end

--- Returns the value of the variable `name` if that is a running layer or a layer class, or nil.
---@param session ReplSession
---@param name any
---@return table|nil proxy
function layers.of_group(session, name)
  local owner = layers.find_owner(session, name)
  local class_name = owner and stack_proxy.class_of(owner.stack[name]) or name
  local class = type(name) == "string" and classes.find(class_name)
  if not class then return nil end
  return setmetatable({}, {
    __index = function(_, key)
      if type(key) ~= "string" then return nil end
      return (session.used and read_used or read_all)(session, name, key)
    end,
    __newindex = function(_, key, value)
      assign(session, reconfig.values_of(name, key, value), nil, name .. "." .. key)
    end,
    __call = function(_, params, surplus)
      if surplus ~= nil then errors.raise("%s: put all parameters into one table", name) end
      local statements = ";" .. (session.input or ""):gsub("%b{}", "{}")
      if statements:find(";%s*" .. name .. "%s*{}%s*[;%a]") then -- Its result would be discarded.
        errors.raise("%s", Layer.__tostring { name = name })
      end
      if name ~= class_name and type(params) == "table" then
        params = keys.copy(params)
        params.as = params.as or name
      end
      return setmetatable(stacks.layer(class, params), Layer)
    end,
    __tostring = function()
      if owner and session.used then
        return session.used .. "." .. tostring(used_variable(session).stack[name])
      end
      if not owner then return ("layer %s; add it with stack:insert"):format(name) end
      return ("%s.%s"):format(owner.name, tostring(owner.stack[name]))
    end,
    help_topic = class_name,
  })
end

--- Tests whether a call of the command `name` means the layer of that name, as delay { up = "1ms" }
--- does: its argument is an empty table, or has a parameter of the layer.
---@param name string
---@param params any the argument of the call
---@return boolean
function layers.is_layer_call(name, params)
  if type(params) ~= "table" or not classes.find(name) then return false end
  for _, attr in ipairs(reference.layer(name).attrs) do
    if attr.kind == "param" and rawget(params, attr.name) ~= nil then return true end
  end
  return next(params) == nil or rawget(params, "as") ~= nil
end

--- Handles the assignment to a new global variable whose name is that of a layer or a parameter.
---@param session ReplSession
---@return boolean is_done false if the variable has yet to be set
function layers.assign_global(session, name, value)
  local owner = layers.find_owner(session, name)
  if not owner and keys.set(layers.exposed_names(session))[name] then
    errors.raise("cannot assign to '%s', which is an exposed value and read-only", name)
  end
  local is_definition = type(value) == "table" and rawget(value, "class")
    and not rawget(value, "settings") -- The result of neap.layer.
  if owner and not is_definition then
    assign(session, stack_proxy.assigned_values(owner, "", name, value), nil, name)
    return true
  end
  local member = type(value) ~= "table" and type(value) ~= "function" and session.names()[1]
  local path = member and stack_proxy.find_parameter(session.member(), name)
  if path then
    session.print(("(%s is now a Lua variable; to change the parameter, write %s = ...)")
      :format(name, path))
  end
  return false
end

-- ---- Members in other processes -----------------------------------------------------------------

local remote_names = setmetatable({}, { __mode = "k" })

-- Returns a new inspection proxy, so that no value is stale.
local function inspect(session, name)
  session.enter_foreground()
  return inspector.member(session.member(), name)
end

--- Returns the value that a member exposes as `name`. Raises an error if it has none. May yield.
---@param session ReplSession
---@param name string
---@param member? string by default, the one that `use` has chosen, or else the default member
---@return any copy
function layers.read_exposed(session, name, member)
  member = member or session.used
  return exposed.browse(function(path)
    return inspector.read_exposed(session.is_remote(member) and inspect(session, member)
      or session.member(member), path)
  end, { name })
end

local function remote_layer(session, name, layer, class)
  return setmetatable({}, {
    __index = function(_, key) return inspect(session, name).stack[layer][key] end,
    __newindex = function(_, key, value)
      if not class and inspect(session, name).stack[layer] then -- Raises if it has none either.
        errors.raise("this process has no layer '%s'; to change it, attach to %s", layer, name)
      end
      assign(session, reconfig.values_of(layer, key, value), name)
    end,
    __call = function()
      errors.raise("%s is a layer; to change a parameter, write %s.%s.NAME = VALUE", layer,
        name, layer)
    end,
    __tostring = function() return tostring(inspect(session, name).stack[layer]) end,
    help_topic = class,
  })
end

-- Returns a proxy for a remote member or its stack. `find` gets that from an inspection proxy.
local function remote_object(session, name, fields, readable, find)
  return setmetatable({}, {
    __index = function(_, key)
      if fields[key] ~= nil or type(key) ~= "string" then return fields[key] end
      local member = session.member()
      if readable[key] then
        local object = find(inspect(session, name))
        local value = object[key]
        return type(value) == "function" and function(_, ...) return value(object, ...) end or value
      elseif fields.stack and inspector.means_exposed(member, inspect(session, name), key) then
        return layers.read_exposed(session, key, name)
      elseif type(member[key]) == "function" or keys.set(stack_proxy.METHODS)[key] then
        errors.raise("%s is in another process; to call %s there, attach to it", name, key)
      end
      return remote_layer(session, name, key, stack_proxy.class_of(member[key]))
    end,
    __newindex = function(_, key, value)
      assign(session, stack_proxy.assigned_values(session.member(), name .. ".", key, value), name)
    end,
    __tostring = function()
      local text = name .. ", a member in another process"
      if not (fields.stack and session.world:can_wait()) then return text end
      return text .. "; " .. select(2, query.list_exposed(session, name))
    end,
  })
end

local MEMBER_READABLE = keys.set { "address", "group", "view" }
local STACK_READABLE = keys.set { "layers", "applied", "journal", "metrics", "show", "effect" }

--- Returns the value of the variable for a member in another process.
---@param session ReplSession
---@param name string
---@return table proxy
function layers.remote_member(session, name)
  local methods = {}
  for _, method in ipairs { "set", "apply" } do
    methods[method] = function(self, argument, options, ...)
      public.check_count("stack:" .. method, 3, self, argument, options, ...)
      if session.readonly then readonly.refuse(("stack:%s()"):format(method)) end
      options = keys.copy(options or {})
      if not options.all then options.members = options.members or { name } end
      return changes.make(session, session.member(), method, argument, options)
    end
  end
  local stack = remote_object(session, name, methods, STACK_READABLE,
    function(member) return member.stack end)
  local proxy = remote_object(session, name, { name = name, stack = stack }, MEMBER_READABLE,
    function(member) return member end)
  remote_names[proxy] = name
  return proxy
end

--- Converts the arguments of a command: a read-only proxy becomes the object that it wraps, and a
--- remote member its name.
---@param ... any
---@return any ...
function layers.unwrap(...)
  local args = { n = select("#", ...), ... }
  for index = 1, args.n do args[index] = remote_names[args[index]] or args[index] end
  return readonly.unwrap(unpack(args, 1, args.n))
end

--- Like stack_proxy.class_of, for a layer that may also be remote. Only its name is then known.
---@param value any
---@return string|nil name
---@return LayerClass|nil class
function layers.class_of(value)
  value = readonly.unwrap(value)
  local name, class = stack_proxy.class_of(value)
  return name or inspector.class_of(value), class
end

return layers
