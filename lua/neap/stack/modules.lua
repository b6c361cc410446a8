-- Lets a stack file that is read again see its modules as a new process would.
--
-- A stack file uses Lua's own `require`, and its modules are noted here. A join loads an edited
-- module again, unless that is running code: a layer, or a module with functions that the program
-- has loaded itself. For stack:apply, some modules are instead hidden from package.loaded, so that
-- they run again and the program keeps its copies:
--
--   - those whose source has changed, and those that require such a module;
--   - those that a stack file has loaded before the program did, because they may read other files.
--     Layers are exempt, and so are installed libraries that only other modules require.

local cache = require "neap.stack.cache"
local classes = require "neap.stack.classes"
local fs = require "neap.base.fs"
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local redact = require "neap.base.redact"

local modules = {}

---@class NotedModule
---@field path string absolute
---@field text string the source that this process has loaded first
---@field new_text? string the source of the copy in package.loaded, if a join has replaced that
---@field generation integer the value of `generation` when that copy was loaded
---@field always_runs boolean it runs again even if its source is unchanged

---@type table<string, NotedModule>
local noted = {}
local generation = 0 -- Counts how often a join has loaded edited modules.

local MAX_DATA_DEPTH = 8 -- Tables that are nested deeper may have a cycle.

--- Tests whether the value of a module is a layer.
---@param value any
---@return boolean
local function is_layer(value)
  return type(value) == "table" and classes.is_class(rawget(value, "class"))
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
      local always_runs = may_rerun[name] and not is_layer(value)
      noted[name] = { path = fs.absolute(path), text = text, always_runs = always_runs,
        generation = generation }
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
      local text = noted[name].new_text or noted[name].text
      for _, used in ipairs(required_by(text)) do table.insert(queue, used) end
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

--- Tests whether the modules of a stack file still have the source with which it was evaluated.
---@param file LoadedDescription
---@return boolean
function modules.are_unchanged(file)
  local was_source = keys.set(file.modules or {})
  for _, module in ipairs(closure(required_by(file.text))) do
    if not was_source[fs.read_text(module.path) or ""] then return false end
  end
  return true
end

--- Finds out whether a join must load a module again, because it or one that it requires is edited.
---@param name string
---@param stale table<string, string|false> gets the present source of each such module
---@return boolean
local function find_stale(name, stale)
  local module, value = noted[name], package.loaded[name]
  if stale[name] ~= nil then return stale[name] ~= false end
  stale[name] = false
  -- A module without a result, whose value is true, is there only for its side effects.
  local may_run = module and (module.always_runs or value ~= true and is_data(value, 0))
  local text = may_run and fs.read_text(module.path)
  if not text then return false end
  local is_stale = text ~= (module.new_text or module.text)
  if is_stale then note(required_by(text), {}) end
  for _, used in ipairs(required_by(text)) do
    local is_newer = noted[used] and noted[used].generation > module.generation
    is_stale = find_stale(used, stale) or is_newer or is_stale
  end
  stale[name] = is_stale and text
  return is_stale
end

--- Like `require`, but loads edited modules again. If that fails, the earlier copies stay.
---@param name string
---@return any
local function require_edited(name)
  local stale, copies = {}, {}
  if not find_stale(name, stale) then return require(name) end
  for other, text in keys.each(stale) do -- any order: independent
    if text then copies[other], package.loaded[other] = package.loaded[other] or false, nil end
  end
  local ok, value = pcall(require, name)
  generation = generation + 1
  for other, copy in keys.each(copies) do -- any order: independent
    if ok then
      noted[other].new_text, noted[other].generation = stale[other], generation
    else
      package.loaded[other] = copy or nil
    end
  end
  if not ok then error(value, 0) end
  return value
end

--- Makes the cached result of the running stack file depend on the value of a module, which the
--- program may change. A function of a module can read anything, so no result is cached then.
---@param name string
local function observe_value(name)
  local value = package.loaded[name]
  if is_layer(value) and not value.class.process then
    cache.observe(rawget, package.loaded, name)
  elseif is_data(value, 0) then
    local copy = keys.deep_copy(value)
    cache.observe(function() return keys.deep_equal(package.loaded[name], copy) end)
  else
    cache.set_volatile()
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
    if host.reading or not noted[name] then return require(name) end
    return require_edited(name)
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
      local text = cache.observe(fs.read_text, module.path)
      sources[index] = host.reading and text or module.new_text or module.text
    end
    for _, name in ipairs(names) do observe_value(name) end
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
    if module.always_runs or module.new_text or is_changed then
      hidden[name], package.loaded[name] = package.loaded[name] or false, nil
    end
  end
  -- Lua's own searchers would look in the present working directory.
  local function search(name)
    local path = noted[name] and noted[name].path ---@type string|nil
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
  for name, value in keys.each(hidden) do -- any order: independent
    package.loaded[name] = value or nil
  end
  if not ok then error(result, 0) end
  return result
end

return modules
