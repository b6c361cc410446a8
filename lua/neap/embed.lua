-- The Lua half of libneap; csrc/api/private.h describes the division of work. C calls these
-- functions and turns a raised error into NEAP_E_INVALID. None of them yields.
--
-- Each `struct neap` has its own Lua state, so the state of an instance is kept in module locals.
-- C identifies a channel by its id.

local Channel = require "neap.channel"
local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local log = require "neap.runtime.log"
local metrics = require "neap.runtime.metrics"
local quantity = require "neap.base.quantity"
local real = require "neap.runtime.real"
local redact = require "neap.base.redact"
local to_text = require "neap.base.to_text"

require "neap.debug" -- Adds channel methods, and lets other members inspect this process.
require "neap.tune" -- Adds stack:tune, and lets this process take part in trials.

local embed = {}

local world

-- ---- Lifecycle ----------------------------------------------------------------------------------

-- Keeps Lua layers and the REPL from ending the process or catching its signals.
local function protect_host()
  local function refused(action)
    return function() errors.raise("cannot %s in a program that uses libneap", action) end
  end
  os.exit = refused "call os.exit" -- luacheck: ignore 122
  core.signal_catch = refused "catch signals"
  core.watchdog_call = refused "run a scenario, which catches signals,"
  package.loaded["neap.repl.here"] = refused "open a REPL on the terminal"
end

--- Creates the event loop. Must be called once, before any other function.
---@param repl boolean whether to start the REPL server even if NEAP_REPL is not set
---@return userdata world
---@return boolean has_repl
function embed.start(repl)
  protect_host()
  repl = repl or real.is_repl_requested()
  world = real.new()
  world.is_guest = true
  metrics.serve_if_requested(world)
  world.driving = true -- C runs the event loop, so code typed into the REPL must not.
  if repl then
    require "neap" -- The REPL offers the whole module.
    require("neap.repl.server").open(world)
  end
  return world.handle, world.repl_server ~= nil
end

--- Closes all channels and frees the event loop.
function embed.finish()
  if world.repl_server then world.repl_server:close() end
  world.driving = false
  world:finish()
end

--- Replaces the log settings. nil restores a default. Raises an error if a value is invalid.
---@param level? string
---@param format? string
---@param rate_limit? integer
function embed.configure_log(level, format, rate_limit)
  log.configure { level = level or false, format = format or false,
    rate_limit = rate_limit or false, sink = false }
end

-- ---- Joining and closing ------------------------------------------------------------------------

local function split(path)
  local layer, name = path:match "^([%w_]+)%.([%w_]+)$"
  if layer then return layer, name end
  error(escape.format("invalid attribute '%s': expected layer.attribute", redact.name(path)), 0)
end

-- Adds the parameter `path` to a table of changes by layer, and returns that table.
local function add_change(changes, path, value)
  local layer, name = split(path)
  changes[layer] = changes[layer] or {}
  changes[layer][name] = value
  return changes
end

local function parse_overrides(list)
  local changes = {}
  for index, text in ipairs(list) do
    local path, value = text:match "^(.-)%s*=%s*(.*)$"
    if not path then
      error(("invalid override at index %d: expected layer.parameter=value"):format(index - 1), 0)
    end
    add_change(changes, path, value)
  end
  return changes
end

local function compile_stack(text)
  local chunk, problem = load(text, "=stack_text", "t")
  return chunk or error(redact.syntax_error(problem, text), 0)
end

local function handled_in_c() end

--- Opens a channel and starts joining a group. Raises an error if an argument is invalid.
---@param group string
---@param options table the strings of struct neap_join_options
---@return integer|nil id
---@return string|nil error
function embed.join(group, options)
  local channel, code, problem = Channel.open(world, group, { name = options.name,
    stack = options.stack or compile_stack(options.stack_text),
    with = parse_overrides(options.overrides), metadata = options.metadata })
  if not channel then return nil, tostring(problem or code) end
  local private = channel[PRIVATE]
  private.has_c_handle = true
  private.handlers.message = handled_in_c -- Never called; it tells `why` that there is a handler.
  return private.id
end

--- Returns why a channel has closed, unless the application closed it.
---@param id integer
---@return string|nil reason
function embed.failure(id)
  local private = world.channels[id][PRIVATE]
  world:report_layer_failures() -- A layer may have failed in the turn that closed the stack.
  return private.layer_error or private.join_failure and private.join_failure.reason
end

--- Frees a closed channel, which C no longer uses.
---@param id integer
function embed.release(id)
  local channel = world.channels[id]
  channel[PRIVATE].has_c_handle = nil
  channel:destroy()
end

-- ---- Parameters ---------------------------------------------------------------------------------

--- Sets a parameter at this member. Raises an error if the change is rejected.
---@param id integer
---@param path string "layer.parameter"
---@param value string
function embed.set(id, path, value)
  local layer, name = split(path)
  local proxy = world.channels[id].stack[layer]
  if type(proxy) ~= "table" then error(("cannot set %s: no such layer"):format(path), 0) end
  proxy[name] = value
end

--- Starts changing a parameter at all members. A settings_done event reports the outcome.
---@param id integer
---@param path string "layer.parameter"
---@param value string
---@return integer|string result the channel's request id, or an error code of stack:set
---@return string|nil error
function embed.set_all(id, path, value)
  local channel = world.channels[id]
  local request, code, detail = channel.stack:set(add_change({}, path, value),
    { all = true, wait = false })
  if not request then return code, tostring(detail or code) end
  return request.id
end

--- Raises the error that Lua code gets for reading an unknown attribute, which suggests a name.
---@param id integer
---@param path string "layer.attribute"
function embed.reject_attribute(id, path)
  local layer, name = split(path)
  local proxy = world.channels[id].stack[layer]
  local _ = type(proxy) == "table" and proxy[name]
  error(("%s is not a parameter or a metric"):format(path), 0)
end

-- ---- Layers -------------------------------------------------------------------------------------

-- Globals under which `discard { up = 0.1 }` evaluates to { "discard", up = 0.1 }.
local LAYER_NAMES = setmetatable({}, { __index = function(_, name)
  return setmetatable({ name }, { __call = function(_, params)
    params[1] = name
    return params
  end, __index = function() error("a layer has no fields; a string needs quotes", 2) end })
end })

local function edit_failure(ok, code, detail)
  if not ok then return code, tostring(detail or code) end
end

--- Inserts a layer at this member. Raises an error if `text` is not a valid layer.
---@param id integer
---@param above string
---@param text string the layer as in a stack file
---@return neap.ErrorCode? code an error code of stack:insert
---@return string|nil error
function embed.insert_layer(id, above, text)
  local source = "return " .. text
  local chunk, problem = load(source, "=layer", "t", LAYER_NAMES)
  if not chunk then error(redact.syntax_error(problem, source), 0) end
  local ok, layer = pcall(chunk)
  if not ok then error(redact.runtime_error(layer), 0) end
  return edit_failure(world.channels[id].stack:insert(layer, { above = above }))
end

--- Removes a layer at this member. The results are those of embed.insert_layer.
---@param id integer
---@param name string
function embed.remove_layer(id, name) return edit_failure(world.channels[id].stack:remove(name)) end

-- Returns a copy in which durations are numbers of seconds, and sizes numbers of bytes.
local function without_units(value)
  if quantity.is(value) then
    return quantity.unit(value) == "ns" and tonumber(value.number) / 1e9 or value.number
  end
  if type(value) ~= "table" then return value end
  local copy = {}
  for key, field in keys.each(value) do copy[key] = without_units(field) end -- any order
  return copy
end

--- Runs an operation of a layer. Raises an error if there is no such operation.
---@param id integer
---@param path string such as "raft.add_voter"
---@param argument? string
---@param wants_value boolean
---@return neap.ErrorCode? code
---@return string|nil text the error, or else the value as JSON if it is wanted
---@return boolean|nil is_truncated
function embed.run_operation(id, path, argument, wants_value)
  local layer_name, name = path:match "^([^.]+)%.(.+)$"
  if not name then error(escape.format("expected LAYER.OPERATION, got '%s'", path), 0) end
  local layer = world.channels[id].stack[layer_name]
  if type(layer and layer[name]) ~= "function" then
    error(escape.format("'%s' is not an operation", path), 0)
  end
  local value, code, detail = layer[name](layer, argument)
  if not value and code then return to_text(code), to_text(detail or code) end
  if not wants_value then return nil end
  if value == nil then value = true end
  value = without_units(value)
  local is_truncated = type(value) == "table" and value.truncated == true
  if is_truncated then value.truncated = nil end
  return nil, json.encode(value), is_truncated
end

-- ---- Stack files --------------------------------------------------------------------------------

-- Warns of what an apply has left alone, and converts its results with edit_failure.
local function report_apply(channel, ok, result, detail)
  if ok and detail then
    channel[PRIVATE].dispatcher:warn { text = "apply: " .. tostring(detail) }
  end
  return edit_failure(ok, result, detail)
end

--- Applies a stack file at this member. The results are those of embed.insert_layer.
---@param id integer
---@param source string
function embed.apply(id, source)
  local channel = world.channels[id]
  return report_apply(channel, channel.stack:apply(source))
end

--- Starts applying a stack file at all members. Raises an error if the file is invalid.
---@param id integer
---@param source string
---@param finish fun(code?:string,detail?:string) gets the outcome, unless the stack has closed
function embed.apply_all(id, source, finish)
  local channel = world.channels[id]
  local request = assert(channel.stack:apply(source, { all = true, wait = false }))
  world:spawn(function()
    local ok, result, detail = request:wait()
    if not introspect.has_stack(channel) then return end
    finish(report_apply(channel, ok, result, detail))
  end)
end

--- Saves the running configuration. The results are those of embed.insert_layer.
---@param id integer
---@param path string
---@param overwrite? string any string allows replacing the file
function embed.save(id, path, overwrite)
  local channel = world.channels[id]
  local ok, result, detail = channel.stack:save(path, { overwrite = overwrite ~= nil })
  for _, note in ipairs(ok and result or {}) do
    channel[PRIVATE].dispatcher:warn { text = "save: " .. note }
  end
  return edit_failure(ok, result, detail)
end

-- ---- Event loop ---------------------------------------------------------------------------------

--- Passes an event to a channel.
---@param id integer
---@param event lightuserdata struct neap_event; the channel takes ownership
function embed.on_event(id, event)
  world.channels[id]:on_event(ffi.cast("struct neap_event *", event))
end

--- Serves a request that the C channel has accepted; see Services:run.
---@param id integer
---@param m lightuserdata struct neap_msg, borrowed
function embed.on_request(id, m, request_id)
  world.channels[id][PRIVATE].services:run(ffi.cast("struct neap_msg *", m), request_id)
end

--- Passes the end of a call from the REPL, or a request for inspection, to a channel.
---@param id integer
---@param entry lightuserdata struct neap_delivery; the channel takes ownership of its contents
function embed.on_call_entry(id, entry)
  world.channels[id]:on_call_entry(ffi.cast("struct neap_delivery *", entry))
end

--- Delivers a sender's messages to a channel that was opened from the REPL.
---@param id integer
---@param slot integer the sender's index in the peer table
function embed.on_messages(id, slot) world.channels[id]:on_messages(slot) end

local function run()
  world:run_due()
  -- This reports the failures of Lua layers. All errors were logged when they were reported.
  pcall(world.raise_errors, world)
  if not world.has_failed_layer then return end
  for _, channel in ipairs(world:list_channels()) do
    if channel[PRIVATE].layer_error then channel:close() end -- Its stack has only stopped.
  end
end

local function coroutines_due()
  if world.first <= world.last then return 0 end
  return world.sleepers[1] and world.sleepers[1].at
end

--- Returns when embed.run has work, after a call of another function.
---@return number|nil due as from embed.run
function embed.next_due()
  if world.has_failed_layer or world.layer_failures[1] then return 0 end
  return coroutines_due()
end

--- Runs the coroutines that are due and serves the REPL. Never raises an error.
---@return number|nil due when to call this function again, in nanoseconds; nil if there is no need
function embed.run()
  local ok, problem = errors.pcall(run)
  if not ok then world:report_error(problem) end
  return coroutines_due()
end

return embed
