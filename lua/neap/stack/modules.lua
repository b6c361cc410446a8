-- The `require` of a stack file, which reads modules as a new process would.
--
-- A module is first loaded by Lua's own `require`, so the program shares it. It runs again if its
-- file has changed since, or that of a module that it requires by a literal name. In host.reread, a
-- module that the program had not loaded itself runs again in any case, because it may read other
-- files; one that returns a layer does not. package.loaded keeps the first result.

local fs = require "neap.base.fs"
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local redact = require "neap.base.redact"

local modules = {}

---@class WatchedModule
---@field path string absolute
---@field text string the source from which `value` comes
---@field value any
---@field is_programs boolean the program had loaded it before any stack file did
---@field reading? table the call of host.reread in which it last ran
---@field uses table<string, WatchedModule> the versions of the modules that it has required

---@type table<string, WatchedModule>
local watched = {}

--- Returns the file of a user's Lua module, or nil for any other module.
---@param name string
---@return string|nil path
local function find_file(name)
  if name:match "^[^.]*" == "neap" or package.preload[name] then return nil end
  for _, search in ipairs(package.loaders) do
    local ok, chunk = pcall(search, name)
    local info = ok and type(chunk) == "function" and debug.getinfo(chunk, "S")
    local path = info and info.what == "main" and info.source:match "^@(.*)"
    if path then return fs.absolute(host.path(path)) end
  end
  return package.searchpath(name, host.path "./?.lua")
end

--- Starts watching a version of a module, and the loaded modules that its text requires.
---@param name string
---@param path string|nil
---@param value any
---@param is_programs boolean
local function watch(name, path, value, is_programs)
  local text = path and fs.read_file(path)
  if not (path and text) then return end
  local module = { path = fs.absolute(path), text = text, value = value, uses = {},
    is_programs = is_programs, reading = host.reading }
  watched[name] = module
  for used in text:gmatch "%f[%w_]require%s*%(?%s*[\"']([^\"']+)" do
    if not watched[used] and package.loaded[used] then
      watch(used, find_file(used), package.loaded[used], true)
    end
    module.uses[used] = watched[used]
  end
end

---@param module WatchedModule
---@param seen table<WatchedModule, boolean>
---@return boolean
local function has_changed(module, seen)
  if seen[module] then return false end
  seen[module] = true
  local is_changed = fs.read_file(module.path) ~= module.text
  for name, used in keys.each(module.uses) do -- any order: any one decides
    is_changed = is_changed or watched[name] ~= used or has_changed(used, seen)
  end
  return is_changed
end

---@param module WatchedModule
---@return boolean
local function must_run(module)
  if host.is_trial or host.reading and module.reading == host.reading then return false end
  local is_layer = type(module.value) == "table" and rawget(module.value, "class") ~= nil
  return host.reading and not (module.is_programs or is_layer) or has_changed(module, {})
end

local is_running = {} -- The modules that are running again, by name.

--- Runs a module's file without changing package.loaded. Raises an error if that fails.
---@param name string
---@param path string
---@param is_programs boolean
local function run(name, path, is_programs)
  if is_running[name] then error(("module '%s' requires itself"):format(name), 0) end
  local chunk, problem = loadfile(path)
  if not chunk then error(redact.file_error(problem --[[@as string]], path), 0) end
  setfenv(chunk, setmetatable({ require = modules.require }, { __index = _G, __newindex = _G }))
  is_running[name] = true
  local ok, value = pcall(chunk, name)
  is_running[name] = nil
  if not ok then error(value, 0) end
  watch(name, path, value == nil or value, is_programs)
end

--- Like Lua's `require`.
---@param name string
---@return any value
function modules.require(name)
  local module = watched[name]
  if module and must_run(module) then
    run(name, module.path, module.is_programs)
  elseif not module then
    if host.is_trial then return package.loaded[name] or host.check_load(name) end
    local path = type(name) == "string" and find_file(name) or nil
    local is_programs = package.loaded[name] ~= nil
    if path and not is_programs and host.has_moved() then
      run(name, path, false) -- Lua would search the new working directory.
    else
      watch(name, path, require(name), is_programs)
    end
  end
  return watched[name] and watched[name].value or package.loaded[name]
end

return modules
