-- The Lua side of the loggers in csrc/base/logger.h; log.lua has the public functions.
--
-- One logger serves the real network and all code outside a world. Each simulation has its own,
-- which uses virtual time. All of them share the same settings, except those of programs.

local C = require "neap.base.cdef"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"
local to_text = require "neap.base.to_text"

local Logger = {}
Logger.__index = Logger

-- Maps each name in a C array that ends with NULL to its index.
local function index_by_name(names)
  local indexes, index = {}, 0
  while names[index] ~= nil do
    indexes[ffi.string(names[index])] = index
    index = index + 1
  end
  return indexes
end

Logger.CONSTANTS = { level = index_by_name(C.neap_level_names),
  format = index_by_name(C.neap_line_format_names) }
local LEVELS = Logger.CONSTANTS.level

local settings = {} -- as for core.log_configure
local loggers = setmetatable({}, { __mode = "k" })
local process_logger
local has_warned_of_luajit = false

local function apply_settings(logger)
  logger.sink = logger.settings.sink or logger.print
  local level, problem = core.log_configure(logger.handle,
    setmetatable({ sink = logger.sink }, { __index = logger.settings }))
  if not level then error(problem, 0) end
  logger.level = level
end

local function new(handle, own_settings, sink)
  local logger = { handle = handle, settings = own_settings or settings, print = sink }
  setmetatable(logger, Logger)
  apply_settings(logger)
  loggers[logger] = true
  return logger
end

--- Returns the logger that uses the wall clock. Raises if NEAP_LOG or NEAP_LOG_FORMAT is invalid.
---@return table logger
function Logger.of_process()
  process_logger = process_logger or new(core.logger())
  return process_logger
end

--- Creates a logger that uses the clock of a simulation. Raises like Logger.of_process.
function Logger.for_simulation(handle) return new(core.logger(handle)) end

--- Creates a logger for a simulated program, which passes its lines to `sink` by default.
function Logger.for_program(handle, sink)
  local level = input.variable "NEAP_LOG"
  local defaults = { level = LEVELS[level] and level or "info" }
  return new(core.logger(handle), setmetatable({}, { __index = defaults }), sink)
end

--- Changes the settings of all present and future loggers, or else those of a program.
---@param changes table valid settings; false restores a default
---@param program? Program
function Logger.configure(changes, program)
  Logger.of_process():dispatch()
  local target = program and program.logger.settings or settings
  for name, value in keys.each(changes) do target[name] = value or nil end -- any order
  for logger in keys.each(loggers) do apply_settings(logger) end -- any order
end

--- Sends lines to a REPL instead of standard error, unless the application has set a sink.
---@param f function|nil called with each line and record; nil restores standard error
function Logger:redirect(f)
  self:dispatch()
  self.print = f
  apply_settings(self)
end

--- Passes the queued records to the sink. Does nothing while a layer is running.
function Logger:dispatch()
  if not self.sink or core.in_layer() then return end
  core.log_dispatch(self.handle, self.sink)
  -- A simulated layer that calls neap.log has no current world, so it uses the process's logger.
  if process_logger and self ~= process_logger then process_logger:dispatch() end
end

-- C strings end at a NUL. This byte is invalid in UTF-8, so a line shows a replacement character.
local function without_nul(text) return (text:gsub("%z", "\255")) end

-- Returns a field's value as text, and whether that is a JSON number or boolean.
local function encode(value)
  if type(value) ~= "number" or value ~= value or math.abs(value) == math.huge then
    return without_nul(tostring(value)), type(value) == "boolean"
  end
  return to_text(value), true
end

-- The keys that every record has, or that Neap fills in.
local RESERVED = keys.set { "time", "level", "text", "member", "group" }

-- Returns the name under which a field is logged.
local function logged_name(fields, name)
  if not RESERVED[name] then return name end
  repeat name = name .. "_" until fields[name] == nil
  return name
end

-- Converts fields other than "event" to the last arguments of core.log, in order of their names.
local function encode_fields(fields)
  local list, count = {}, 0
  for _, name in ipairs(keys.sorted(fields or {})) do
    if name ~= "event" then
      list[count + 1] = logged_name(fields, name)
      list[count + 2], list[count + 3] = encode(fields[name])
      count = count + 3
    end
  end
  return unpack(list, 1, count)
end

--- Logs a record. The sink gets it with the next Logger:dispatch.
---@param level string
---@param event string
---@param text string
---@param origin? { name: string, group: string } the channel that the record concerns
---@param fields? table<string, any>
function Logger:write(level, event, text, origin, fields)
  if LEVELS[level] > self.level then return end
  core.log(self.handle, LEVELS[level], event, without_nul(text), origin and origin.name,
    origin and origin.group, encode_fields(fields))
end

--- Logs a warning if this LuaJIT has compiler bugs that slow the application down. Does so once.
function Logger.warn_of_luajit()
  if has_warned_of_luajit or not luajit.is_faulty or not jit.status() then return end
  has_warned_of_luajit = true
  Logger.of_process():write("warning", "luajit", luajit.PROBLEM .. "; " .. luajit.ADVICE)
  Logger.of_process():dispatch()
end

local function check_fields(operation, fields)
  if type(fields) ~= "table" then
    errors.raise("%s: the fields must be a table, got %s", operation, type(fields))
  end
  local names = keys.sorted(fields)
  if #names >= C.NEAP_RECORD_FIELDS then
    errors.raise("%s: a record has at most %d fields, got %d", operation,
      C.NEAP_RECORD_FIELDS - 1, #names)
  end
  for _, name in ipairs(names) do
    if type(name) ~= "string" or not name:find "^[%w_.-]+$" then
      errors.raise("%s: a field name must consist of letters, digits, '_', '.' and '-', got '%s'",
        operation, tostring(name))
    end
  end
  if fields.event ~= nil and type(fields.event) ~= "string" then
    errors.raise("%s: the field 'event' must be a string, got %s", operation, type(fields.event))
  end
end

--- Raises a usage error unless the arguments of a public logging function are valid.
---@param operation string name of the function
---@param text any
---@param fields any
function Logger.check_record(operation, text, fields)
  if type(text) ~= "string" then
    errors.raise("%s: the text must be a string, got %s", operation, type(text))
  end
  if fields ~= nil then check_fields(operation, fields) end
end

--- Raises a usage error unless these are valid arguments of self:log.
function Logger.check_for_layer(level, text, fields)
  if (LEVELS[level] or LEVELS.off) == LEVELS.off then
    errors.raise("log: the level must be error, warning, info or debug, got '%s'", tostring(level))
  end
  Logger.check_record("log", text, fields)
end

--- Implements the method `log` of a Lua layer.
---@param layer ffi.cdata* struct neap_layer *
function Logger.write_for_layer(layer, level, text, fields)
  Logger.check_for_layer(level, text, fields)
  core.layer_log(layer, LEVELS[level], fields and fields.event or "layer", without_nul(text), nil,
    nil, encode_fields(fields))
end

return Logger
