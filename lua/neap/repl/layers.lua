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

local argument = require "neap.base.argument"
local changes = require "neap.repl.changes"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local exposed = require "neap.channel.exposed"
local format = require "neap.base.format"
local groups = require "neap.repl.groups"
local inspector = require "neap.debug.remote"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local members = require "neap.repl.members"
local public = require "neap.base.public"
local query = require "neap.repl.commands.remote"
local readonly = require "neap.repl.readonly"
local reconfig = require "neap.channel.reconfig"
local reference = require "neap.stack.reference"
local stack_proxy = require "neap.channel.stack_proxy"
local stacks = require "neap.stack"

local layers = {}

-- Makes a change at a member in another process. Without one, it is for all members, and was typed
-- as `target` = ...
---@param member? RemoteMember
local function assign(session, values, member, target)
  if session.readonly then readonly.refuse "changing a parameter" end
  if member then
    return changes.assign(session, member.via(), values, { members = { member.name } })
  end
  changes.check_unnamed(session, target, true)
  groups.only(session, target)
  changes.assign(session, session.member(), values, { all = true })
end

-- Returns the variable of the member that `use` has chosen.
local function used_variable(session) return layers.member(session, session.used) end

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
  for _, channel in ipairs(members.channels(session)) do
    for _, name in ipairs(exposed.names(channel)) do table.insert(names, name) end
  end
  return names
end

--- Returns a member of the session that has a layer called `name`, or nil.
---@param session ReplSession
---@param name any
---@return neap.Channel|nil member
function layers.find_owner(session, name)
  for _, member in ipairs(type(name) == "string" and members.channels(session) or {}) do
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

local function describe_layer(session, name)
  local owner = layers.find_owner(session, name)
  return ("%s.%s"):format(owner.name, tostring(owner.stack[name]))
end

local function load_plugin(path)
  local class = classes.load_file(argument.typed("plugin", "the path", path, "string"))
  return function(params) return setmetatable(stacks.layer(class, params), Layer) end
end

-- Tests whether the input may load a layer's file by `name`, followed by one of `openers`.
local function may_load(session, name, openers)
  return not session.readonly and keys.is_name(name) and not classes.find(name)
    and (session.input or ""):find(("%%f[%%w_.:]%s%%s*[%s]"):format(name, openers))
end

--- Returns the value of the variable `name` if that is a running layer or a layer class, or nil.
--- As in a stack file, `NAME { }` and `plugin "FILE"` load a layer from its file.
---@param session ReplSession
---@param name any
---@return table|function|nil proxy
function layers.of_group(session, name)
  if name == "plugin" and may_load(session, name, "(\"'") then return load_plugin end
  if may_load(session, name, "({") and classes.is_defined_by_file(name) then
    classes.find_file(name, false)
  end
  local owner = layers.find_owner(session, name)
  local class_name = owner and stack_proxy.class_of(owner.stack[name]) or name
  local class = type(name) == "string" and classes.find(class_name)
  if not class then return nil end
  -- Calls f(session, name, key) for each group that has the layer.
  local function read_groups(f, key)
    local each = key and groups.read or groups.each
    return each(session, owner and groups.of(session) or {}, function(group)
      if not group or layers.find_owner(session, name) then return f(session, name, key) end
    end)
  end
  return setmetatable({}, {
    __index = function(_, key)
      if type(key) ~= "string" then return nil end
      return read_groups(session.used and read_used or read_all, key)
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
      return tostring(read_groups(describe_layer))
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
  local path = member and stack_proxy.find_parameter(session.members[member], name)
  if path then
    session.print(("(%s is now a Lua variable; to change the parameter, write %s = ...)")
      :format(name, path))
  end
  return false
end

-- ---- Members in other processes -----------------------------------------------------------------

-- The names of the variables that stand for a member, but are no channel.
local proxy_names = setmetatable({}, { __mode = "k" })

---@class RemoteMember
---@field name string
---@field via fun(): neap.Channel returns a local member of its group

-- Returns a new inspection proxy, so that no value is stale.
---@param member RemoteMember
local function inspect(session, member)
  session.enter_foreground()
  return inspector.member(member.via(), member.name)
end

-- Returns a copy of an exposed value of the channel or inspection proxy that `find` returns.
local function browse_exposed(find, name)
  return exposed.browse(function(path) return inspector.read_exposed(find(), path) end, { name })
end

--- Returns the value that is exposed as `name` by the member that `use` has chosen, or else by the
--- default member of each group that has it. Raises an error if it has none. May yield.
---@param session ReplSession
---@param name string
---@return any copy
function layers.read_exposed(session, name)
  return groups.read(session, groups.of(session), function(group)
    if group and not keys.set(layers.exposed_names(session))[name] then return nil end
    local used = session.is_remote(session.used) and { name = session.used, via = session.member }
    local channel = not used and session.member(session.used)
    return browse_exposed(function() return channel or inspect(session, used) end, name)
  end)
end

---@param member RemoteMember
local function remote_layer(session, member, layer, class)
  return setmetatable({}, {
    __index = function(_, key) return inspect(session, member).stack[layer][key] end,
    __newindex = function(_, key, value)
      if not class and inspect(session, member).stack[layer] then -- Raises if it has none either.
        errors.raise("this process has no layer '%s'; to change it, attach to %s", layer,
          member.name)
      end
      assign(session, reconfig.values_of(layer, key, value), member)
    end,
    __call = function()
      errors.raise("%s is a layer; to change a parameter, write %s.%s.NAME = VALUE", layer,
        member.name, layer)
    end,
    __tostring = function() return tostring(inspect(session, member).stack[layer]) end,
    help_topic = class,
  })
end

-- Returns a proxy for a remote member or its stack. `find` gets that from an inspection proxy.
---@param member RemoteMember
local function remote_object(session, member, fields, readable, find)
  local name = member.name
  local function inspect_member() return inspect(session, member) end
  return setmetatable({}, {
    __index = function(_, key)
      if fields[key] ~= nil or type(key) ~= "string" then return fields[key] end
      local channel = member.via()
      if readable[key] then
        local object = find(inspect_member())
        local value = object[key]
        return type(value) == "function" and function(_, ...) return value(object, ...) end or value
      elseif fields.stack and inspector.means_exposed(channel, inspect_member(), key) then
        return browse_exposed(inspect_member, key)
      elseif type(channel[key]) == "function" or keys.set(stack_proxy.METHODS)[key] then
        errors.raise("%s is in another process; to call %s there, attach to it", name, key)
      end
      return remote_layer(session, member, key, stack_proxy.class_of(channel[key]))
    end,
    __newindex = function(_, key, value)
      assign(session, stack_proxy.assigned_values(member.via(), name .. ".", key, value), member)
    end,
    __tostring = function()
      local text = name .. ", a member in another process"
      if not (fields.stack and session.world:can_wait()) then return text end
      return text .. "; "
        .. select(2, groups.within(session, member.via().group, query.list_exposed, session, name))
    end,
  })
end

local MEMBER_READABLE = keys.set { "address", "group", "view" }
local STACK_READABLE = keys.set { "layers", "applied", "journal", "metrics", "show", "effect" }

local function remote_member(session, name)
  local group, methods = members.group_in_effect(session), {}
  local member = { name = name,
    via = function() return groups.within(session, group, session.member) end }
  for _, method in ipairs { "set", "apply" } do
    methods[method] = function(self, given, options, ...)
      public.check_count("stack:" .. method, 3, self, given, options, ...)
      if session.readonly then readonly.refuse(("stack:%s()"):format(method)) end
      options = keys.copy(options or {})
      if not options.all then options.members = options.members or { name } end
      return changes.make(session, member.via(), method, given, options)
    end
  end
  local stack = remote_object(session, member, methods, STACK_READABLE,
    function(proxy) return proxy.stack end)
  return remote_object(session, member, { name = name, stack = stack }, MEMBER_READABLE,
    function(proxy) return proxy end)
end

--- Returns the value of the variable for a member of any process. If the member is in several
--- groups, of which none is chosen, the variable reads them all and refuses changes.
---@param session ReplSession
---@param name string
---@return table variable
function layers.member(session, name)
  local list, narrowed = groups.of(session, name)
  if not narrowed then list = {} end -- It has closed.
  local variable = groups.each(session, list, function()
    if session.is_remote(name) then return remote_member(session, name) end
    local channel = session.member(name)
    if list[2] then return readonly.wrap(channel, members.describe_choice(list, name)) end
    return session.wrap(channel)
  end)
  -- Options such as `to` take any table with a name.
  if list[2] then variable = setmetatable({}, getmetatable(variable)) end
  if list[2] or session.is_remote(name) then proxy_names[variable] = name end
  return variable
end

--- Converts the arguments of a command: a read-only proxy becomes the object that it wraps, and a
--- member that is remote or in several groups its name.
---@param ... any
---@return any ...
function layers.unwrap(...)
  local args = { n = select("#", ...), ... }
  for index = 1, args.n do args[index] = proxy_names[args[index]] or args[index] end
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
