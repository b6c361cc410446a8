-- Finds the files beside a stack file that a restart would read, and that have changed since a
-- member loaded them: the code of the user's layers, and the key file. They are only read as data.

local classes = require "neap.stack.classes"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local introspect = require "neap.runtime.introspect"
local modules = require "neap.stack.modules"
local running = require "neap.layer.running"
local scan = require "neap.stack.scan"

local outdated = {}

--- A file that a layer has loaded, and that has changed.
---@class OutdatedFile
---@field layer string
---@field text string says what has changed
---@field problem? string why the running layer cannot follow; nil for keys that can be reloaded
---@field is_code? boolean
---@field is_foreign? boolean the file has none of the loaded keys

--- Returns the class whose code a layer runs, or nil if it has been unregistered.
---@param layer ffi.cdata* struct neap_layer
---@return LayerClass|nil
local function running_class(layer)
  local instance = running.find(layer)
  return instance and instance.class or classes.of_layer(layer)
end

--- Returns the tokens of a layer's file. If that is a stack file, the stack is left out.
---@param text string
---@return string
local function code_of(text)
  for _, name in ipairs { "extend", "stack" } do
    text = text:gsub("\nreturn%s+" .. name .. "%f[^%w_].*$", "")
  end
  return scan.code(text)
end

--- Compares the code of a running layer with the file at `path`, and with its modules.
---@param class LayerClass
---@param path string
---@return string|nil path of a file that has changed
---@return string|nil remedy
local function check_code(class, path)
  if class.file then return classes.identify(path).build ~= class.build and path or nil end
  local loaded = class.text or ""
  local text = fs.read_text(path) or loaded
  if text ~= loaded and code_of(text) ~= code_of(loaded) then
    return path, (", or reload %q at the REPL"):format(class.name)
  end
  return modules.find_changed(code_of(loaded))
end

---@param channel neap.Channel
---@param name string of an encrypt layer
---@return OutdatedFile|nil
local function check_keys(channel, name)
  local loaded = table.concat(introspect.inspect(channel, name, "status").keys, " ")
  local file = introspect.inspect(channel, name, "check_file")
  local found = table.concat(file.keys or {}, " ")
  if found == loaded then return nil end
  local is_foreign = true
  for _, id in ipairs(file.keys or {}) do
    if loaded:find(id, 1, true) then is_foreign = false end
  end
  return { layer = name, problem = file.problem, is_foreign = is_foreign,
    text = ("%s: keys %s -> %s"):format(name, loaded, file.keys and found or "none") }
end

--- Lists a member's files that have changed. Those of variants are left out, because members
--- compare their builds.
---@param channel neap.Channel
---@param wanted? LoadedDescription a stack whose layers may come from other files
---@return OutdatedFile[]
function outdated.list(channel, wanted)
  local list, paths = {}, {}
  for _, layer in ipairs(wanted and wanted.layers or {}) do
    paths[layer.class.name] = layer.class.path
  end
  for _, layer in ipairs(introspect.layers(channel) --[[@as table[] ]]) do
    local name, class = ffi.string(layer.name), running_class(layer)
    local path = class and (paths[class.name] or class.path)
    if class and class.name == "encrypt" then
      list[#list + 1] = check_keys(channel, name)
    elseif class and path and classes.is_users(class) and not class.variant then
      local changed, remedy = check_code(class, path)
      list[#list + 1] = changed and { layer = name, is_code = true,
        problem = "it needs a restart" .. (remedy or ""),
        text = ("%s: the new code in %s"):format(name, changed:match "[^/]*$") } or nil
    end
  end
  return list
end

return outdated
