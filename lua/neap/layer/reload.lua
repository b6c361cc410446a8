-- Replaces the code of a Lua layer in running stacks.
--
-- The layer's file is executed again, which registers a new class, and every instance switches to
-- the callbacks of that class. Attribute values, the fields of `self`, per-member state, held
-- messages and timers are preserved; `open` is not called again. A timer calls the new
-- function of the same name, or the old function if there is none.
--
-- C keeps using the original attribute, header and operation tables, so a reload that changes
-- them is refused. An instance that has raised an error stays stopped. Stacks that are opened
-- later get the new class, even from a description that was made before the reload.

local Recorder = require "neap.runtime.recorder"
local World = require "neap.runtime.world"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local instances = require("neap.layer").instances
local keys = require "neap.base.keys"
local redact = require "neap.base.redact"
local suggest = require "neap.base.suggest"

local MAX_UPVALUES = 60 -- LuaJIT's limit per function.

-- ---- Compatibility ----

-- The *_signature functions summarize a declaration as a string. A reload is refused if the strings
-- differ between the old and the new version of the layer.
local function attr_signature(def)
  return ("%s %s %s %s %s %s %s %s %s %s %s"):format(def.kind, def.name, def.unit, def.choices,
    def.type, def.default, def.min, def.max, def.live, def.secret, def.adds_to)
end

local function attrs_signature(class)
  local lines = {}
  for index, def in ipairs(class.attr_defs) do lines[index] = attr_signature(def) end
  return table.concat(lines, "\n")
end

local function headers_signature(class)
  local lines = { class.headers_signature }
  for index, hdr in ipairs(class.header or {}) do lines[index + 1] = hdr.purpose or "" end
  return table.concat(lines, "\n")
end

local function ops_signature(class)
  return table.concat(keys.sorted(class.ops), " ")
end

local function durable_signature(class)
  return table.concat(keys.sorted(class.definition.durable or {}), " ")
end

local SIGNATURES = { attributes = attrs_signature, headers = headers_signature,
  operations = ops_signature, ["durable fields"] = durable_signature,
  ["'max_body'"] = function(class) return tostring(class.definition.max_body) end,
  ["options 'on' and 'fixed_members'"] = function(class) return not class.uses_names end }

-- Returns the name of a declaration that differs between two versions of a layer, or nil.
local function find_difference(old, new)
  for _, part in ipairs(keys.sorted(SIGNATURES)) do
    if SIGNATURES[part](old) ~= SIGNATURES[part](new) then return part end
  end
end

-- ---- Matching old and new functions ----

-- Adds to `found`, by variable name, all Lua functions reachable through the upvalues of `f`.
local function collect_upvalues(f, found, seen)
  if type(f) ~= "function" or seen[f] then return end
  seen[f] = true
  for index = 1, MAX_UPVALUES do
    local name, value = debug.getupvalue(f, index)
    if not name then break end
    if type(value) == "function" and debug.getinfo(value, "S").what == "Lua" then
      found[name] = found[name] or value
      collect_upvalues(value, found, seen)
    end
  end
end

local function functions_by_name(definition)
  local found, seen = {}, {}
  for _, key in ipairs(keys.sorted(definition)) do
    if type(definition[key]) == "function" then
      found[key] = definition[key]
      collect_upvalues(definition[key], found, seen)
    end
  end
  for _, kind in ipairs(keys.sorted(definition.on or {})) do
    collect_upvalues(definition.on[kind], found, seen)
  end
  for _, op in ipairs(keys.sorted(definition.ops or {})) do
    collect_upvalues(definition.ops[op].run, found, seen)
  end
  return found
end

-- Maps each function of the old class to the function of the same name in the new class.
local function match_functions(old, new)
  local new_functions, replacements = functions_by_name(new.definition), {}
  for name, f in keys.each(functions_by_name(old.definition)) do -- any order: builds a map
    replacements[f] = new_functions[name]
  end
  return replacements
end

-- ---- Reloading ----

local reload = {}

--- Compiles the file of a Lua layer. Raises an error if that fails.
---@param class LayerClass
---@return function|nil chunk nil for a layer that was defined in the REPL
function reload.compile(class)
  local path = class.source:match "^@(.*)"
  if not path then return nil end
  if fs.real_path(path) ~= fs.real_path(class.path) then path = class.path end -- After a chdir.
  local chunk, err = loadfile(path)
  if chunk then return chunk end
  errors.raise("reload: cannot load layer %s: %s", class.name, redact.file_error(err, path))
end

-- Executes the layer's file again, and updates package.loaded so that `require` returns the result.
local function run_file(class)
  local chunk = reload.compile(class)
  if not chunk then return end -- Its latest definition is already registered.
  local result = chunk()
  if classes.find(class.name) == class then
    errors.raise("reload: %s no longer defines layer %s", class.source:sub(2), class.name)
  end
  for module, value in keys.each(package.loaded) do -- any order: the entries are independent
    if type(value) == "table" and rawget(value, "class") == class then
      package.loaded[module] = result
    end
  end
end

-- Lists the instances that must switch to `new`, in `world` or else in all worlds. Raises an error
-- if one is incompatible with it. An instance that has raised an error never runs again.
local function list_running(new, world)
  local running = {}
  for _, instance in ipairs(instances(new.name)) do
    if not instance.c.failed and (not world or instance.c.layer.stack.world == world.pointer) then
      local part = find_difference(instance.class, new)
      if part then
        errors.raise("reload: the %s of %s have changed; rejoin to use the new code", part,
          new.name)
      end
      table.insert(running, instance)
    end
  end
  return running
end

-- C keeps pointing to the struct neap_class of `old`. Updates that struct, and returns a class that
-- combines it with the code of `new`. `original` owns the memory that the struct refers to.
local function combine(old, new)
  for _, field in ipairs { "up", "down", "event", "end_turn", "validate", "check" } do
    old.class[field] = new.class[field]
  end
  return setmetatable({ class = old.class, original = old.original or old }, { __index = new })
end

--- Switches a world to a new version of a class: its instances, and those of a later rejoin.
--- Raises a usage error, and changes nothing, if any instance is incompatible with it.
---@param world World
---@param new LayerClass
function reload.adopt(world, new)
  for _, instance in ipairs(list_running(new, world)) do
    instance:adopt(combine(instance.class, new), match_functions(instance.class, new))
  end
  for address, old in keys.each(world.classes) do -- any order: the entries are independent
    local is_compatible = old.name == new.name and not find_difference(old, new)
    if is_compatible then world.classes[address] = combine(old, new) end
  end
end

--- Reloads a layer from its file in all stacks of this process. Calling the module does the same.
--- Other layers that the file defines are reloaded with it.
--- Raises an error if the layer is not a Lua layer, cannot be loaded or is incompatible.
---@param name string
---@return integer count number of instances updated
function reload.layer(name)
  if type(name) ~= "string" then
    errors.raise("reload: expected the name of a Lua layer, got %s", type(name))
  end
  local class = classes.find(name)
  if not class then
    errors.raise("reload: no layer called '%s'%s", name, suggest.nearest(name, classes.names()))
  end
  if not class.source then errors.raise("reload: %s is written in C, not in Lua", name) end
  if class.process then
    errors.raise("reload: each simulated program has its own copy of %s; restart them", name)
  end
  local before = {}
  for index, other in ipairs(classes.names()) do before[index] = classes.find(other) end
  run_file(class)
  local changed = {} -- The file may define several layers, such as a protocol and its checker.
  for _, old in ipairs(before) do
    local new = classes.find(old.name)
    if new ~= old or old == class then
      classes.supersede(new, old)
      table.insert(changed, new)
    end
  end
  for _, new in ipairs(changed) do list_running(new) end -- Refuses before any instance changes.
  for _, new in ipairs(changed) do
    for _, world in World.each() do
      reload.adopt(world, new)
      world.reloaded = world.reloaded or {} -- For back() at the REPL.
      world.reloaded[new.name] = true
    end
    Recorder.reloaded(new)
  end
  return #list_running(classes.find(name))
end

return setmetatable(reload, { __call = function(_, name) return reload.layer(name) end })
