-- Lets a stack file that is read again see its modules as a new process would.
--
-- A stack file uses Lua's own `require`, and its modules are noted here. While it is read again,
-- some are hidden from package.loaded, so that they run again and the program keeps its copies:
--
--   - those whose source has changed, and those that require such a module;
--   - those that a stack file has loaded before the program did, because they may read other files.
--     Layers are exempt, and so are installed libraries that only other modules require.

local fs = require "neap.base.fs"
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local redact = require "neap.base.redact"

local modules = {}

---@class NotedModule
---@field path string absolute
---@field text string the source of the copy in package.loaded
---@field always_runs boolean it runs again even if its source is unchanged

---@type table<string, NotedModule>
local noted = {}

--- Returns the file in which Lua finds a user's module, or nil for any other module.
---@param name string
---@param searchers function[] as in package.loaders
---@return string|nil path
local function find_file(name, searchers)
  if name:match "^[^.]*" == "neap" or package.preload[name] then return nil end
  for _, search in ipairs(searchers) do
    local ok, chunk = pcall(search, name)
    local info = ok and type(chunk) == "function" and debug.getinfo(chunk, "S")
    if info and info.what == "main" then return info.source:match "^@(.*)" end
  end
end

--- Lists the literal names that source passes to `require`.
---@param text string
---@return string[]
local function required_by(text)
  local names = {}
  for name in text:gmatch "%f[%w_]require[%s(,]*[\"']([^\"']+)" do table.insert(names, name) end
  return names
end

--- Notes loaded modules, and those that they require.
---@param names string[]
---@param may_rerun table<string, boolean> by name
local function note(names, may_rerun)
  for _, name in ipairs(names) do
    local value = package.loaded[name]
    local path = value and not noted[name] and find_file(name, package.loaders)
    local text = path and fs.read_text(path)
    if path and text then
      local is_layer = type(value) == "table" and rawget(value, "class") ~= nil
      noted[name] =
        { path = fs.absolute(path), text = text, always_runs = may_rerun[name] and not is_layer }
      note(required_by(text), may_rerun)
    end
  end
end

--- Lists the noted modules among `names`, and those that they require directly or not.
---@param names string[]
---@return NotedModule[]
local function closure(names)
  local list, is_listed, queue = {}, {}, keys.copy(names)
  for _, name in ipairs(queue) do
    if noted[name] and not is_listed[name] then
      is_listed[name] = true
      table.insert(list, noted[name])
      for _, used in ipairs(required_by(noted[name].text)) do table.insert(queue, used) end
    end
  end
  return list
end

--- Returns the file of a module that source requires, directly or not, and that has changed since
--- this process loaded it.
---@param text string
---@return string|nil path
function modules.find_changed(text)
  for _, module in ipairs(closure(required_by(text))) do
    if fs.read_text(module.path) ~= module.text then return module.path end
  end
end

--- Checks that the modules which a stack file has got are not other versions of those beside it.
--- That happens if an edited copy of the files is applied from another directory.
---@param names string[]
---@param directory string
---@return string|nil problem
local function check_namesakes(names, directory)
  for _, name in ipairs(names) do
    local path = noted[name] and package.searchpath(name, host.path(directory .. "?.lua"))
    if path and fs.read_text(path) ~= fs.read_text(noted[name].path) then
      return ("this member's module '%s' is %s, which differs from %s; copy it there first")
        :format(name, noted[name].path, path)
    end
  end
end

--- Tests whether a module is in an absolute directory of package.path that is not the stack file's.
---@param name string
---@param directory string|false
---@return boolean
local function is_installed(name, directory)
  local path, own = package.searchpath(name, package.path) or "", fs.absolute(directory or "")
  return path:find "^/" ~= nil and path:sub(1, #own) ~= own
end

--- Starts noting the modules of one stack file or function.
---@param directory string|false that of the file, ending in "/", or ""
---@return fun(name: string): any require for its globals
---@return fun(): string[], string? finish returns the sources of its modules, and a problem
function modules.record(directory)
  local was_loaded, names = keys.copy(package.loaded), {}
  local function require_module(name)
    if type(name) == "string" then table.insert(names, name) end
    if host.is_trial then return package.loaded[name] or host.check_load(name) end
    return require(name)
  end
  return require_module, function()
    local is_direct, may_rerun, sources = keys.set(names), {}, {}
    for name in keys.each(package.loaded) do -- any order: independent
      if not was_loaded[name] and type(name) == "string" then
        may_rerun[name] = is_direct[name] or not is_installed(name, directory)
        -- Lua marks a module that has raised an error, and would never run it again.
        if not pcall(require, name) then package.loaded[name] = nil end
      end
    end
    note(keys.sorted(may_rerun), may_rerun)
    note(names, may_rerun)
    for index, module in ipairs(closure(names)) do
      sources[index] = host.reading and fs.read_text(module.path) or module.text
    end
    return sources, host.reading and directory and check_namesakes(names, directory) or nil
  end
end

--- Calls f(), while modules are read as by a new process. Call it within host.reread. Returns the
--- first result.
---@param f function
function modules.reread(f)
  local hidden, searchers = {}, keys.copy(package.loaders)
  for name, module in keys.each(noted) do -- any order: independent
    local is_changed = fs.read_text(module.path) ~= module.text or modules.find_changed(module.text)
    if module.always_runs or is_changed then
      hidden[name], package.loaded[name] = package.loaded[name] or false, nil
    end
  end
  -- Lua's own searchers would look in the present working directory.
  table.insert(package.loaders, 1, function(name)
    local path = noted[name] and noted[name].path ---@type string|nil
    if not path and host.has_moved() and name:match "^[^.]*" ~= "neap" then
      path = find_file(name, searchers) or package.searchpath(name, host.path "./?.lua")
    end
    if not path then return nil end
    local chunk, problem = loadfile(host.path(path))
    return chunk or error(redact.file_error(problem --[[@as string]], host.path(path)), 0)
  end)
  local ok, result = pcall(f)
  table.remove(package.loaders, 1)
  for name, value in keys.each(hidden) do -- any order: independent
    package.loaded[name] = value or nil
  end
  if not ok then error(result, 0) end
  return result
end

return modules
