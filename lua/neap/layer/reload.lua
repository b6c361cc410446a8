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
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local instances = require("neap.layer").instances
local keys = require "neap.base.keys"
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
  ["options 'on' and 'fixed_members'"] = function(class) return not class.uses_names end }

local function check_compatible(old, new)
  for _, part in ipairs(keys.sorted(SIGNATURES)) do
    local signature = SIGNATURES[part]
    if signature(old) ~= signature(new) then
      errors.raise("reload: the %s of %s have changed; rejoin to use the new code", part, new.name)
    end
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

-- Executes the layer's file again, and updates package.loaded so that `require` returns the result.
local function run_file(class)
  local path = class.source:match "^@(.*)"
  -- A layer defined in the REPL has no file, and its latest definition is already registered.
  if not path then return end
  local chunk, err = loadfile(path)
  if not chunk then errors.raise("reload: cannot load layer %s: %s", class.name, err) end
  local result = chunk()
  if classes.find(class.name) == class then
    errors.raise("reload: %s no longer defines layer %s", path, class.name)
  end
  for module, value in keys.each(package.loaded) do -- any order: the entries are independent
    if type(value) == "table" and rawget(value, "class") == class then
      package.loaded[module] = result
    end
  end
end

-- Leaves out the instances that have raised an error. They never run again.
local function without_failed(list)
  local running = {}
  for _, instance in ipairs(list) do
    if not instance.c.failed then table.insert(running, instance) end
  end
  return running
end

local reload = {}

--- Switches instances to a new version of their class. Raises a usage error, and changes nothing,
--- if any instance is incompatible with it.
---@param running LayerInstance[]
---@param new LayerClass
function reload.adopt(running, new)
  running = without_failed(running)
  for _, instance in ipairs(running) do check_compatible(instance.class, new) end
  for _, instance in ipairs(running) do
    instance:adopt(new, match_functions(instance.class, new))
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
  local before = {}
  for index, other in ipairs(classes.names()) do before[index] = classes.find(other) end
  run_file(class)
  local changed = {} -- The file may define several layers, such as a protocol and its checker.
  for _, old in ipairs(before) do
    local new = classes.find(old.name)
    if new ~= old or old == class then changed[#changed + 1] = new end
    if new ~= old then old.is_reloaded, new.old_hash = true, old.old_hash or old.hash end
  end
  for _, new in ipairs(changed) do
    for _, instance in ipairs(without_failed(instances(new.name))) do
      check_compatible(instance.class, new)
    end
  end
  for _, new in ipairs(changed) do
    for _, instance in ipairs(instances(new.name)) do
      instance.original_class.is_reloaded = instance.original_class ~= new
    end
    reload.adopt(instances(new.name), new)
    Recorder.reloaded(new)
  end
  return #without_failed(instances(name))
end

return setmetatable(reload, { __call = function(_, name) return reload.layer(name) end })
