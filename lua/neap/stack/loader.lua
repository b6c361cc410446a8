-- Locates stack files, and runs them under a debug hook that tracks the current line and stops
-- infinite loops.
--
-- The hook counts instructions instead of measuring time, so that a stack file loads or fails alike
-- on every host. A Lua state has only one hook, so the previous one is put back afterwards.

local core = require "neap.core"
local fs = require "neap.base.fs"
local errors = require "neap.base.errors"
local host = require "neap.stack.host"

local loader = {}

-- Limits that stop an endless loop in a stack file. A debug hook runs every STEP_INSTRUCTIONS Lua
-- VM instructions, and aborts the file after MAX_STEPS calls (about a quarter of a second).
local STEP_INSTRUCTIONS, MAX_STEPS = 1000, 1000
local LIMIT_ERROR =
  "%s:%d: stack file did not finish within a million instructions (infinite loop?)"

--- Tests whether a file or directory can be opened for reading.
---@param path string
---@return boolean
function loader.readable(path)
  local file = io.open(path, "r")
  if file then file:close() end
  return file ~= nil
end

-- Returns the directory `levels` levels above the one that contains this module.
local function ancestor_dir(levels)
  local here = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"
  for level = 1, levels do
    local parent = here:match "^(.*/)[^/]+/$"
    if not parent or here:match "%.%./$" then return here .. ("../"):rep(levels - level + 1) end
    here = parent
  end
  return here
end

-- The shipped stacks are installed among the modules. In the source tree they are beside lua/.
local SHIPPED_DIR = ancestor_dir(1) .. "stacks/"
if not loader.readable(SHIPPED_DIR) then SHIPPED_DIR = ancestor_dir(3) .. "stacks/" end
local REAL_SHIPPED_DIR = fs.real_path(SHIPPED_DIR)

-- A relative path is valid only until the working directory changes.
local function shipped_dir()
  return fs.real_path(SHIPPED_DIR) == REAL_SHIPPED_DIR and SHIPPED_DIR
    or (REAL_SHIPPED_DIR or SHIPPED_DIR) .. "/"
end

--- Tests whether a name is that of a shipped stack.
---@param name string
---@return boolean
function loader.is_shipped(name)
  return name:find "^[%w_]+$" ~= nil and loader.readable(shipped_dir() .. name .. ".lua")
end

--- Tests whether a chunk is one of Neap's modules or shipped stacks.
---@param source string the name of the chunk
---@return boolean
function loader.is_internal(source)
  return source:sub(1, #errors.source_prefix) == errors.source_prefix
    or source:match "^@(.*/)" == shipped_dir()
end

--- Returns the existing directories that are searched for stacks: that of the shipped stacks, then
--- stacks/ in the working directory, which therefore cannot replace a shipped stack.
---@return string[] directories each ends in "/"
function loader.search_path()
  local list, seen = {}, {}
  for _, dir in ipairs { shipped_dir(), host.path "stacks/" } do
    if not seen[dir] and loader.readable(dir) then list[#list + 1] = dir end
    seen[dir] = true
  end
  return list
end

--- Tests whether a stack's name is a path: it contains "/" or ends in ".lua".
---@param name string
---@return boolean
function loader.is_path(name) return (name:find "/" or name:find "%.lua$") ~= nil end

--- Resolves a stack name or path.
---@param name string
---@return string|nil path nil if the name is not found
function loader.path(name)
  if loader.is_path(name) then return host.path(name) end
  for _, dir in ipairs(loader.search_path()) do
    if loader.readable(dir .. name .. ".lua") then return dir .. name .. ".lua" end
  end
end

--- Lists the stacks on the search path.
---@return string[] names
function loader.names()
  local names = {}
  for _, dir in ipairs(loader.search_path()) do
    for _, file in ipairs(fs.list(dir)) do names[#names + 1] = file:match "^(.*)%.lua$" end
  end
  return names
end

--- Shortens a path to its last two components, for messages.
---@param path string
---@return string
function loader.short_path(path)
  return path:match "[^/]*/?[^/]*$"
end

-- Finds the start of a stack file's `return` statement, for error messages. Returns the number of
-- the last line up to `line` that contains `return`, or else `line`. `source` is "@" and the path.
local function return_line(source, line)
  local contents = fs.read_text(source:match "^@(.*)$" or "") or ""
  local found, number = line, 0
  for text in contents:gmatch "([^\n]*)\n?" do
    number = number + 1
    if number <= line and text:find "%f[%w_]return%f[^%w_]" then found = number end
  end
  return found
end

--- Prepares to run a stack file under the debug hook.
---
--- `return extend(...)` is a tail call, so the file has no stack frame from which to get the line
--- of an error. The hook therefore records the last line executed. JIT compilation is disabled for
--- the chunk, because compiled code does not call hooks.
---@param chunk function the stack file
---@param body function calls `chunk`, but not as a tail call
---@return function locate returns the current "file:line"
---@return function run `run(handler)` is `xpcall(body, handler)` with the hook installed
---@return function unhooked `unhooked(f, ...)` is `f(...)` without the hook, which is slow
function loader.monitor(chunk, body)
  local info, line, running, steps = debug.getinfo(chunk, "S"), 0, false, 0
  -- Calling the hook for every line would double the cost of a join. In a shipped stack, the only
  -- `return` is the last statement, so its line is known without the hook.
  local is_shipped = info.what == "main" and loader.is_internal(info.source)
  if is_shipped then line = info.lastlinedefined end
  local hook, mask, count = debug.gethook()
  local function restore_hook()
    if type(hook) == "function" then return debug.sethook(hook, mask, count) end
    debug.sethook()
    core.guard_restore_hook() -- debug.sethook cannot reinstall the C hook that handles interrupts.
  end
  local function on_hook(event, new_line)
    local in_chunk = debug.getinfo(2, "S").source == info.source
    if event == "line" then
      if in_chunk then line = new_line end
      return
    end
    steps = steps + 1
    -- The first error is raised in any code. Later ones are raised only in the stack file, so that
    -- Neap's code can handle the first.
    if steps < MAX_STEPS or steps > MAX_STEPS and not in_chunk then return end
    -- The file may catch this error with pcall, so the hook runs at every further instruction.
    debug.sethook(on_hook, "l", 1)
    error(LIMIT_ERROR:format(info.short_src, line), 0)
  end
  local function install_hook()
    debug.sethook(on_hook, is_shipped and "" or "l", steps < MAX_STEPS and STEP_INSTRUCTIONS or 1)
  end
  local function locate()
    if not running then return (errors.where()) end
    restore_hook() -- errors.where() must not count towards the stack file's instruction limit.
    local where = errors.where(body)
    -- Reinstalling the debug hook resets Lua's instruction counter, so count this call as
    -- STEP_INSTRUCTIONS instructions. Otherwise an endless loop that calls this function would
    -- never reach the instruction limit.
    steps = steps + 1
    install_hook()
    return where or ("%s:%d"):format(info.short_src,
      return_line(info.source, math.max(line, info.linedefined, 1)))
  end
  local function unhooked(f, ...)
    if not running then return f(...) end
    restore_hook()
    local ok, result = pcall(f, ...)
    steps = steps + 1 -- As in locate().
    install_hook()
    if not ok then error(result, 0) end
    return result
  end
  local function run(...)
    jit.off(chunk, true)
    install_hook()
    running = true
    local ok, result = xpcall(body, ...)
    running = false
    restore_hook()
    return ok, result
  end
  return locate, run, unhooked
end

return loader
