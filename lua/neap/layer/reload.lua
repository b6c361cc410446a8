-- reload: new code for a layer written in Lua, in stacks that run.
--
--     file of the layer -> run again -> new class -> each instance: functions from the new one
--
-- Attributes with their values, the object's fields, the state of members, messages that are held,
-- and timers stay.  A timer calls the new function of the same name.  What C has laid out, the rows
-- of attributes, headers and operations, cannot change: that needs a new stack.
--
-- `open` is not called again.

local classes = require "neap.stack.classes"
local instances = require("neap.layer").instances
local errors = require "neap.base.errors"
local Record = require "neap.runtime.recorder"
local suggest = require "neap.base.suggest"

-- ---- what may not change ------------------------------------------------------------------------

local function row_text(row)
  return ("%s %s %s %s %s"):format(row.kind, row.name, tostring(row.unit), tostring(row.choices),
    tostring(row.type))
end

local function attributes_of(class)
  local lines = {}
  for index, row in ipairs(class.rows) do lines[index] = row_text(row) end
  return table.concat(lines, "\n")
end

local function headers_of(class)
  local lines = {}
  local function add(part)
    if type(part) ~= "table" then
      lines[#lines + 1] = tostring(part)
      return
    end
    lines[#lines + 1] = ("%s %s"):format(tostring(part.id), tostring(part.class))
    for index = 1, #part do add(part[index]) end
  end
  add(class.definition.headers or "")
  return table.concat(lines, "\n")
end

local function operations_of(class)
  return table.concat(require("neap.base.keys").sorted(class.ops), " ")
end

local function check(old, new)
  for what, of in next, { attributes = attributes_of, headers = headers_of,
    operations = operations_of } do -- any order: each raises for itself
    if of(old) ~= of(new) then
      errors.raise("%s has other %s now: that needs a new stack, not a reload", new.name, what)
    end
  end
end

-- ---- functions by name --------------------------------------------------------------------------

-- Local functions that a layer's own refer to, by name, and theirs.
local function learn(f, found, seen)
  if type(f) ~= "function" or seen[f] then return end
  seen[f] = true
  for index = 1, 60 do
    local name, value = debug.getupvalue(f, index)
    if not name then break end
    if type(value) == "function" and debug.getinfo(value, "S").what == "Lua" then
      found[name] = found[name] or value
      learn(value, found, seen)
    end
  end
end

local function functions_of(definition)
  local found, seen = {}, {}
  for _, key in ipairs(require("neap.base.keys").sorted(definition)) do
    if type(definition[key]) == "function" then
      found[key] = definition[key]
      learn(definition[key], found, seen)
    end
  end
  for _, op in ipairs(require("neap.base.keys").sorted(definition.ops or {})) do
    learn(definition.ops[op].run, found, seen)
  end
  return found
end

-- New functions by the old ones they take the place of.
local function replaced(old, new)
  local names, by_old = functions_of(new.definition), {}
  for name, f in next, functions_of(old.definition) do -- any order: each for itself
    by_old[f] = names[name]
  end
  return by_old
end

-- ---- the change ---------------------------------------------------------------------------------

-- Whoever requires the file from now on gets what it gives now.
local function run_file(class)
  local path = class.source:match "^@(.*)"
  if not path then return end -- Typed at a prompt: what was typed last is the new code.
  local chunk, problem = loadfile(path)
  if not chunk then errors.raise("%s: %s", class.name, problem) end
  local result = chunk()
  if classes.find(class.name) == class then
    errors.raise("%s makes no layer %s any more", path, class.name)
  end
  for module, value in next, package.loaded do -- any order: each for itself
    if type(value) == "table" and rawget(value, "class") == class then
      package.loaded[module] = result
    end
  end
end

local reload = {}

-- Gives these instances the code of another class of the same name.
function reload.adopt(running, new)
  for _, instance in ipairs(running) do check(instance.class, new) end
  for _, instance in ipairs(running) do
    instance:adopt(new, replaced(instance.class, new))
  end
end

-- Gives each running instance of the layer the code of its file as it is now; how many there were.
function reload.layer(name)
  if type(name) ~= "string" then errors.raise("reload takes the name of a layer in Lua") end
  local class = classes.find(name)
  if not class then
    errors.raise("no layer called '%s'%s", name, suggest.nearest(name, classes.names()))
  end
  if not class.source then errors.raise("%s is written in C", name) end
  local running = instances(name)
  run_file(class)
  reload.adopt(running, classes.find(name))
  Record.reloaded(classes.find(name))
  return #running
end

return setmetatable(reload, { __call = function(_, name) return reload.layer(name) end })
