-- Histories: the operations that clients have invoked, with their results, and the check that they
-- are linearizable. verdict.lua and search.lua do the checking.
--
-- A history is kept in memory, or appended to a file in the format of file.lua.

local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local argument = require "neap.base.argument"
local core = require "neap.core"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local history_file = require "neap.debug.linearizability.file"
local keys = require "neap.base.keys"
local models = require "neap.debug.linearizability.models"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local suggest = require "neap.base.suggest"
local values = require "neap.debug.linearizability.values"
local verdict = require "neap.debug.linearizability.verdict"

local history = {}

--- A record of operations, created by history.new or history.read.
---@class neap.History
---@field operations neap.Operation[] in the order of invocation; empty if they go to a file
local History = {}
History.__index = History

--- An operation of a history. It also has the fields of its neap.Invocation.
---@class neap.Operation: neap.Invocation
---@field status string "ok", "fail", or "unknown" until one of these is recorded
---@field result? any
---@field invoked number time in nanoseconds
---@field completed? number
local Operation = {}
Operation.__index = Operation

local INVOCATION = { client = "string|number|cdata", op = "string", key = "any", value = "any",
  expect = "any" }
local MODEL = { initial = "any", apply = "function", is_read_only = "function",
  classify = "function", validate = "function" }
local CHECK_OPTIONS = { model = "string|table", timeout = "any", memory = "any" }

-- ---- Recording ----------------------------------------------------------------------------------

--- Creates an empty history. In a scenario, use scenario.invoke instead.
---
---     local history = require("neap.history").new()
---     history:invoke { client = "ann", op = "write", key = "x", value = 1 }:ok()
---     history:invoke { client = "bob", op = "read", key = "x" }:ok(1)
---     neap.assert(history:check { model = "register" })
---@api history.new
---@param path? string Append each event to this file at once, instead of keeping it. Each process
---  needs its own file, which it may continue after a restart. Strings must be UTF-8.
---@return neap.History|nil history
---@return neap.ErrorCode? code "system" if the file cannot be opened
---@return string? detail
function history.new(path)
  local self = setmetatable({ operations = {}, event_count = 0, torn = {} }, History)
  if path == nil then return self end
  if type(path) ~= "string" then argument.reject("history.new", "the path", "a string", path) end
  local file, problem = fs.open_private(path, "a+")
  if not file then return nil, "system", problem end
  local is_torn = file:seek("end", -1) and file:read(1) ~= "\n"
  file:seek "end"
  if is_torn then file:write "\n" end
  self.file, self.path = file, path
  return self
end

-- The real clock is the same for all processes of a host, and is never set back.
local function now(self)
  local world = self.world or World.current()
  if world and world.is_sim then return world:now() end
  local time = core.monotonic_clock()
  self.origin = self.origin or time
  return time
end

-- Returns a copy, because the application may change a table after it has been recorded.
local function snapshot(operation, value, name)
  local bytes, problem = serialize.write(value, name)
  if not bytes then errors.raise("%s: %s", operation, problem) end
  return (serialize.read(bytes))
end

local function write_event(self, event)
  local line, is_exact = history_file.format(event)
  if not is_exact then
    errors.raise("history: JSON cannot represent a value exactly, in %s", line)
  end
  local ok, problem = self.file:write(line .. "\n")
  if ok then ok, problem = self.file:flush() end
  if not ok then errors.raise("history: cannot write %s: %s", self.path, problem) end
end

local function add_operation(self, operation, time)
  self.event_count = self.event_count + 1
  operation.history, operation.status = self, "unknown"
  operation.invoked, operation.invoke_order = time, self.event_count
  if not self.file then table.insert(self.operations, operation) end
  return setmetatable(operation, Operation)
end

local function complete(operation, status, result, time)
  local self = operation.history
  self.event_count = self.event_count + 1
  operation.status, operation.result = status, result
  operation.completed, operation.complete_order = time, self.event_count
end

--- What a client is about to do.
---@class neap.Invocation: NeapStrict
---@field client string|number|ffi.cdata* who invokes the operation, such as a member's name
---@field op string the operation, such as "read", "write", "cas", "acquire" or "release"
---@field key? any Operations on different keys are independent.
---@field value? any the argument, such as the value to write
---@field expect? any for "cas": the value to replace

--- Records the start of an operation. Call it before the request is sent. The operation may take
--- effect at any later time or never, unless operation:ok or operation:fail is called.
---@api history:invoke
---@param invocation neap.Invocation
---@return neap.Operation operation
function History:invoke(invocation)
  invocation = Options.check("invoke", invocation, INVOCATION)
  if not (invocation.client and invocation.op) then
    errors.raise "invoke: the options 'client' and 'op' are required"
  end
  local operation, time = snapshot("invoke", invocation, "invocation"), now(self)
  if self.file then
    local event = keys.copy(operation)
    event.type, event.time, event.id = "invoke", time, self.event_count + 1
    write_event(self, event)
  end
  return add_operation(self, operation, time)
end

local function record_completion(operation, status, result)
  if operation.completed then errors.raise("%s: the operation has already completed", status) end
  local self = operation.history
  complete(operation, status, snapshot(status, result, "result"), now(self))
  if self.file then
    write_event(self, { type = status, time = operation.completed, id = operation.invoke_order,
      result = result })
  end
end

--- Records that the operation has returned. A "cas" that found another value returns false.
---@api operation:ok
---@param result? any what the model's `apply` should return: nothing for a "write"
function Operation:ok(result) record_completion(self, "ok", result) end

--- Records that the operation has had no effect and never will. A timeout does not show that.
---@api operation:fail
function Operation:fail() record_completion(self, "fail") end

-- ---- Reading ------------------------------------------------------------------------------------

--- Reads the files of one or more processes, and merges their events by time. Skips records
--- that a crash has torn; history:check lists them. Each line is a JSON object:
---
---     {"time":1200,"type":"invoke","id":7,"client":"ann","op":"read","key":"x"}
---     {"time":1850,"type":"ok","id":7,"result":3}
---
--- `time` is in nanoseconds of CLOCK_MONOTONIC, so all clients must run on one host, without a
--- reboot. An "invoke" has the fields of a neap.Invocation, and must be flushed before its request
--- is sent. A later "ok", "fail" or "unknown" with the same `id` (default: `client`) completes it;
--- without one, the result is unknown. `null` is the same as no value.
---@api history.read
---@param paths string[]
---@return neap.History|nil history
---@return neap.ErrorCode? code "invalid"
---@return string? detail names the file and line
function history.read(paths)
  if type(paths) == "table" then argument.list("history.read", "the paths", paths) end
  if not argument.is_list(paths, function(path) return type(path) == "string" end) then
    argument.reject("history.read", "the paths", "a list of strings", paths)
  end
  local self, events = history.new(), {}
  for _, path in ipairs(paths) do
    local problem = history_file.read(path, events, self.torn)
    if problem then return nil, "invalid", problem end
  end
  table.sort(events, function(a, b)
    if values.is_less(a.time, b.time) then return true end
    if values.is_less(b.time, a.time) then return false end
    -- Operations that touch count as concurrent, since the clock does not order them.
    if (a.type == "invoke") ~= (b.type == "invoke") then return a.type == "invoke" end
    return a.index < b.index
  end)
  for _, event in ipairs(events) do
    if event.type == "invoke" then
      event.operation = add_operation(self, { client = event.client or event.id, op = event.op,
        key = event.key, value = event.value, expect = event.expect, location = event.location },
        event.time)
    else
      complete(event.invocation.operation, event.type, event.result, event.time)
    end
  end
  self.origin = events[1] and tonumber(events[1].time)
  return self
end

-- ---- Checking -----------------------------------------------------------------------------------

--- Options of history:check.
---@class neap.CheckOptions: NeapStrict
---@field model? string|neap.Model "register" (the default), "lock" or your own
---@field timeout? neap.DurationLike limit of processor time (default "60s"; 0 for none)
---@field memory? string|number limit of additional memory (default "1GB")

--- Validates the options of a check.
---@param options? neap.CheckOptions
---@return neap.Model model
---@return table limits `seconds` and `bytes`
function history.read_options(options)
  options = Options.check("check", options, CHECK_OPTIONS)
  local model = options.model or "register"
  if type(model) == "string" then
    model = models[model] or errors.raise("check: unknown model '%s'%s", model,
      suggest.choices(model, keys.sorted(models)))
  end
  if not Options.check("model", model, MODEL).apply then
    errors.raise "model: the function 'apply' is required"
  end
  return model, { seconds = quantity.limit(options.timeout or "60s") / 1e9,
    bytes = tonumber(quantity.bytes(options.memory or "1GB")) }
end

--- Tests whether any operation has a result. Otherwise, every model accepts the history.
---@package
---@return boolean
function History:has_results()
  for _, operation in ipairs(self.operations) do
    if operation.status == "ok" then return true end
  end
  return false
end

--- Checks that each operation could have taken effect at one instant between its start and its end,
--- with the result that the model gives. A check that reaches a limit does not pass. Blocks the
--- event loop, and raises the errors of the model.
---@api history:check
---@param options? neap.CheckOptions
---@return true|nil ok
---@return string|neap.ErrorCode result a summary, or the code "not linearizable" or "undecided"
---@return neap.Verdict verdict prints as its `text`, with the operations that cannot be ordered
function History:check(options)
  local model, limits = history.read_options(options)
  if self.file then errors.raise("check: the history is in %s; use history.read", self.path) end
  for _, operation in ipairs(model.validate and self.operations or {}) do
    local problem = model.validate(operation)
    if problem then error(("%s: %s"):format(operation.location or "check", problem), 0) end
  end
  limits.origin, limits.torn = self.origin or 0, self.torn
  local result = verdict.check(model, self.operations, limits)
  for _, record in ipairs(self.torn) do
    result.text = ("%s\n%s: skipped a torn record"):format(result.text, record.location)
  end
  errors.detail(result, result.text)
  if result.status == "linearizable" then return true, result.text, result end
  return nil, result.status, result
end

public.class(History, "history", "pass options to history:check")
public.class(Operation, "operation", "use operation:ok(result) or operation:fail()")
public.module(history, "history")

return history
