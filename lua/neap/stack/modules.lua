-- Lets a stack file that is read again see its modules as a new process would.
--
-- A stack file uses Lua's own `require`, and its modules are noted here. While it is read again,
-- some are hidden from package.loaded, so that they run again and the program keeps its copies:
--
--   - those whose source has changed, and those that require such a module;
--   - for stack:apply, those that a stack file has loaded before the program did, because they may
--     read other files. Layers are exempt, and so are installed libraries that only other modules
--     require.

local cache = require "neap.stack.cache"
local classes = require "neap.stack.classes"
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

--- During modules.reread, the program's copies of the hidden modules, or false if it has none.
---@type table<string, any>|nil
local hidden

-- Tables that are nested deeper may have a cycle, so the file that reads them is not cached.
local MAX_DATA_DEPTH = 8

--- Returns the class of a module that is a layer.
---@param value any
---@return LayerClass|nil
local function class_of(value)
  local class = type(value) == "table" and rawget(value, "class")
  return classes.is_class(class) and class or nil
end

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
      local always_runs = may_rerun[name] and not class_of(value)
      noted[name] = { path = fs.absolute(path), text = text, always_runs = always_runs }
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
      local required = required_by(fs.read_text(noted[name].path) or noted[name].text)
      note(required, {}) -- An edit may have added some.
      for _, used in ipairs(required) do table.insert(queue, used) end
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

--- Tests whether a value consists only of plain tables, strings, numbers and booleans.
---@param value any
---@param depth integer
---@return boolean
local function is_data(value, depth)
  local kind = type(value)
  if kind ~= "table" then return kind == "string" or kind == "number" or kind == "boolean" end
  if getmetatable(value) or depth > MAX_DATA_DEPTH then return false end
  for _, item in keys.each(value) do -- any order: all must pass
    if not is_data(item, depth + 1) then return false end
  end
  return true
end

--- Makes the cached result of the running stack file depend on the value of a module, which the
--- program may change. A function of a module can read anything, so no result is cached then.
---@param name string
local function observe_value(name)
  local value, class = package.loaded[name], class_of(package.loaded[name])
  if class and class.process or not (class or is_data(value, 0)) then
    return cache.set_volatile()
  end
  if hidden and hidden[name] ~= nil then return end -- The program cannot reach this copy.
  local copy = not class and keys.deep_copy(value)
  cache.observe(function()
    if class then return package.loaded[name] == value end
    return keys.deep_equal(package.loaded[name], copy)
  end)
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
      sources[index] = cache.observe(fs.read_text, module.path) or module.text
    end
    for _, name in ipairs(names) do observe_value(name) end
    return sources, host.reading and directory and check_namesakes(names, directory) or nil
  end
end

--- Tests whether a stack file must not get the program's copy of a module.
---@param name string
---@return boolean
local function must_rerun(name)
  local module, class = noted[name], class_of(package.loaded[name])
  local text = fs.read_text(module.path)
  if host.reading and (module.always_runs or text ~= module.text) then return true end
  if not text then return false end -- A join needs no file for a module that is loaded.
  local is_reloaded = class and class.text == text
  return text ~= module.text and not is_reloaded or modules.find_changed(module.text) ~= nil
end

--- Calls f(), while `require` runs edited modules again. Returns the first result.
---@param f function
function modules.reread(f)
  if hidden then return f() end
  local copies, searchers = {}, keys.copy(package.loaders)
  for _, name in ipairs(keys.sorted(noted)) do
    if must_rerun(name) then copies[name] = package.loaded[name] or false end
  end
  for name in keys.each(copies) do package.loaded[name] = nil end -- any order: independent
  hidden = copies
  -- Lua's own searchers would look in the present working directory.
  local function search(name)
    local is_known = noted[name] and (host.reading or copies[name])
    local path = is_known and noted[name].path or nil
    if not path and host.has_moved() and name:match "^[^.]*" ~= "neap" then
      path = find_file(name, searchers) or package.searchpath(name, host.path "./?.lua")
    end
    if not path then return nil end
    local chunk, problem = loadfile(host.path(path))
    return chunk or error(redact.file_error(problem --[[@as string]], host.path(path)), 0)
  end
  table.insert(package.loaders, 1, search)
  local ok, result = pcall(f)
  for index, searcher in ipairs(package.loaders) do -- A module may have put its own first.
    if searcher == search then table.remove(package.loaders, index) end
  end
  hidden = nil
  for name, value in keys.each(copies) do -- any order: independent
    package.loaded[name] = value or nil
  end
  if not ok then error(result, 0) end
  return result
end

return modules
