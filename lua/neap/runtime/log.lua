-- neap.log: the settings of Neap's log, and records of the application.

local Logger = require "neap.runtime.logger"
local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local suggest = require "neap.base.suggest"

local log = {}

local LEVELS = Logger.CONSTANTS.level
local OPTIONS = { level = "any", format = "any", rate_limit = "any", sink = "any" }

local function check_choice(options, name)
  local value, choices = options[name], Logger.CONSTANTS[name]
  if not value or choices[value] then return end
  errors.raise("log.configure: unknown %s '%s'%s", name, tostring(value),
    suggest.choices(tostring(value), keys.sorted(choices)))
end

--- Options of neap.log.configure. An omitted option keeps its value, and false restores its
--- default.
---@class neap.LogOptions: NeapStrict
---@field level? string|false "off", "error", "warning", "info" or "debug". The default is NEAP_LOG,
---  or else "off" in a simulation, "info" under `neap run` if standard error is not a terminal, and
---  otherwise "warning".
---@field format? string|false "text" or "json". The default is NEAP_LOG_FORMAT, or else "text".
---@field rate_limit? integer|false Maximum records in 10 seconds with the same event, level and
---  member; 0 for no limit. Default: 100.
---@field sink? fun(line: string, record: table<string, any>)|false Called instead of writing to
---  standard error. `line` has no newline, and `record` has the keys of the JSON format. It must
---  not yield. If it raises an error, the line goes to standard error, as do records that it logs.

--- Changes the log settings of the process, including its simulations. May be called at any time.
--- A file that sim:start runs has settings of its own, which apply only to its own records.
---@api neap.log.configure
---@param options neap.LogOptions
function log.configure(options)
  options = Options.check("log.configure", options, OPTIONS)
  check_choice(options, "level")
  check_choice(options, "format")
  local limit, sink = options.rate_limit, options.sink
  if limit and (type(limit) ~= "number" or limit < 0 or limit >= 2 ^ 32 or limit % 1 ~= 0) then
    errors.raise("log.configure: option 'rate_limit' must be an integer from 0 to 2^32 - 1, got %s",
      tostring(limit))
  end
  if sink and type(sink) ~= "function" then
    errors.raise("log.configure: option 'sink' must be a function, got %s", type(sink))
  end
  Logger.configure(options, World.program())
end

local function write(level, text, fields)
  local world, program = World.current(), World.program()
  local logger = program and program.logger or world and world.logger or Logger.of_process()
  -- Check at every level, so that a change of NEAP_LOG cannot break a working program.
  Logger.check_record("log." .. level, text, fields)
  if LEVELS[level] > logger.level then return end
  logger:write(level, fields and fields.event or "app", text, nil, fields)
  if not (world and world.in_turn) then logger:dispatch() end
end

--- Logs a record at the level "info". Works with or without neap.run, and does not yield.
--- Invalid arguments raise an error even if the level is disabled.
---
---     neap.log.info("listening", { event = "http", port = 8080 })
---@api neap.log.info
---@param text string
---@param fields? table<string, any> Up to 15 values. Those other than numbers and booleans are
---  converted with `tostring`. `event` names the kind of record (default "app"), and the rate
---  limit applies to each kind. Neap uses the names `time`, `level`, `text`, `member` and `group`,
---  so such a field is logged with "_" appended.
function log.info(text, fields) write("info", text, fields) end

--- Like neap.log.info, at the level "error".
---@api neap.log.error
---@param text string
---@param fields? table<string, any>
function log.error(text, fields) write("error", text, fields) end

--- Like neap.log.info, at the level "warning".
---@api neap.log.warning
---@param text string
---@param fields? table<string, any>
function log.warning(text, fields) write("warning", text, fields) end

--- Like neap.log.info, at the level "debug".
---@api neap.log.debug
---@param text string
---@param fields? table<string, any>
function log.debug(text, fields) write("debug", text, fields) end

public.module(log, "neap.log", "use neap.log.configure { ... }")

return log
