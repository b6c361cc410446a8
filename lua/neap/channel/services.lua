-- The implementation of channel:serve. The C channel accepts requests, finds the service by its
-- name and sends the reply (csrc/channel/call.h); this module runs the function.
--
-- A request has a coroutine, the runner, to itself until it is answered. If the service has neither
-- yielded nor raised an error, nothing in Neap refers to that coroutine afterwards, so it serves
-- the next request too. A new one for each request would cost more than the rest of the call.
--
-- If a service returns nil, code, detail, the explanation in its error reply is a text for C and
-- Java callers, a NUL, and the encoded `{ code, detail }`.
--
-- LuaJIT compiles the path of a request, up to the switches of coroutines and the codec. To keep it
-- so, that path has no loops or closures. spec/lua/channel/data_path_spec.lua checks this.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local commands = require "neap.channel.commands"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local require_lazily = require "neap.base.lazy"
local results = require "neap.base.results"

---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"

local describe = errors.describe

---@class Service
---@field name? string
---@field label string for example "service 'price'"
---@field f function
---@field id integer its `lua_id` in the C channel
---@field is_internal boolean it has the name of one of Services.defaults
---@field spare_call? Call|false that of a request that has ended, for the next one

---@class Runner
---@field co thread
---@field m any the request that it is to serve next (struct neap_msg, borrowed), or false
---@field id integer the result of neap_channel_accept for that request
---@field may_serve_next boolean

---@class Services
---@field channel neap.Channel
---@field private table
---@field world table see runtime/world.lua
---@field by_name table<string, Service> the service without a name is at ""
---@field by_id table<integer, Service>
---@field last_id integer
---@field running table<thread, Runner> the runners by their coroutines
---@field running_count integer the number of those that are not idle
---@field idle_runner Runner|false
---@field dispatch any struct neap_dispatch
---@field reply_args table of the command "reply"; reused, so that a reply allocates nothing
local Services = {}
Services.__index = Services

--- The service through which other members inspect this one; see debug/remote.lua.
Services.INSPECT = "neap.look"
--- How every release begins its refusal of such a request that it does not know.
Services.UNKNOWN_REQUEST = 'remote inspection: expected a path such as "nakack", got '
--- The service through which this member takes part in trials; see trial.lua.
Services.TRIAL = "neap.trial"

--- Services that every channel offers unless the application replaces or removes them, by name.
--- Each is called as f(channel, args, from, request). Their calls count as inspection.
---@type table<string, function>
Services.defaults = {}

--- Tests whether a message (struct neap_msg) is a request, which message callbacks never see.
---@type fun(m: ffi.cdata*): boolean
Services.is_request = C.neap_bind_is_call

local NAME_MAX = C.NEAP_CALL_NAME_MAX
local RAISED = C.NEAP_RAISED --[[@as integer]]
local REFUSED = C.NEAP_REFUSED --[[@as integer]]
local SEVERAL = C.NEAP_CALL_SEVERAL --[[@as integer]]
local CService = ffi.typeof "struct neap_service"
local SUMMARY_MAX = 200 -- Length of the text that precedes an encoded failure.
local SHORTENED_DETAIL = 500 -- Fits into a reply with that text and a code as long.

--- Creates the services of a channel.
---@param channel neap.Channel
---@return Services
function Services.new(channel)
  local self = setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    by_name = {}, by_id = {}, last_id = 0, running = {}, running_count = 0, idle_runner = false,
    dispatch = ffi.new "struct neap_dispatch", reply_args = {},
  }, Services)
  for _, name in ipairs(keys.sorted(Services.defaults)) do
    self:serve(name, function(...) return Services.defaults[name](channel, ...) end)
  end
  return self
end

--- Raises a usage error unless `name` is nil or can name a service.
---@param name any
function Services.check_name(name)
  if name ~= nil and (type(name) ~= "string" or #name == 0 or #name > NAME_MAX) then
    errors.raise("RPC service name must be a string of 1 to %d bytes or nil, got %s", NAME_MAX,
      type(name) == "string" and #name .. " bytes" or type(name))
  end
end

--- Implements channel:serve, which documents the parameters.
---@param name? string
---@param f? function
function Services:serve(name, f)
  Services.check_name(name)
  if f ~= nil and type(f) ~= "function" then
    errors.raise("serve: expected a function or nil, got %s", type(f))
  end
  local key, pointer = name or "", self.private.pointer
  if not pointer then return end
  if self.by_name[key] then self.by_id[self.by_name[key].id], self.by_name[key] = nil, nil end
  if not f then return C.neap_channel_set_service(pointer, key, #key, nil) end
  self.last_id = self.last_id + 1
  local service = { name = name, label = name and ("service '%s'"):format(name) or "service",
    f = errors.with_repl_limit(f), id = self.last_id, is_internal = Services.defaults[key] ~= nil }
  self.by_name[key], self.by_id[service.id] = service, service
  C.neap_channel_set_service(pointer, key, #key, CService(service.id))
end

--- Tests whether the caller is the coroutine of a service.
---@return boolean
function Services:in_service()
  return self.running_count > 0 and self.running[coroutine.running()] ~= nil
end

--- Tells the leave not to wait for the service in a coroutine, if there is one.
---@param co thread
function Services:excuse(co)
  local runner = self.running[co]
  if runner then commands.run(self.private, "excuse_service", { id = runner.id }) end
end

-- ---- Replies ------------------------------------------------------------------------------------

--- Answers a request, as neap_channel_reply does.
---@param id integer
---@param code integer 0, NEAP_CALL_SEVERAL, or a negative error code
---@param body? string|ffi.cdata* the result, or the explanation of the error; see serialize.lend
---@param len? integer its size, if it is not a string
function Services:reply(id, code, body, len)
  if self.world.tracks_input then body = serialize.keep(body, len) end
  local args = self.reply_args
  args.id, args.code, args.body, args.len = id, code, body, len or false
  commands.run(self.private, "reply", args)
  args.body = nil
  serialize.give_back(body)
end

-- Counts and logs the error of a service other than that for inspection. It fails only a test, so
-- that a caller's bad request cannot fail a member's run. Returns only the first line, because the
-- traceback is of no use to a remote caller.
---@param self Services
---@param service Service
---@param text string
local function report_failure(self, service, text)
  local is_internal = service.is_internal
  if not is_internal and self.world.is_test then
    self.private.dispatcher:report(text, service.f)
  elseif not is_internal then
    self.private.activity:note_error(text)
    if self.world:is_debugged() then
      self.world:report_error(text, self.channel)
    else
      self.world:log_caught_error("service_failed", text, self.channel)
    end
  end
  return text:match "^[^\n%z]*"
end

-- Returns the explanation of the reply for a service that has returned nil, code, detail. Neap's
-- own codes describe the call, so they appear only in the text. A detail that is too large, or
-- cannot be encoded, becomes a shortened text.
local function encode_failure(code, detail)
  local text, is_reserved = results.describe_failure(code, detail)
  text = text:match "^%Z*"
  if is_reserved then return text end
  if type(code) ~= "string" then code, detail = "error", type(code) == "table" and code or text end
  if #code > SUMMARY_MAX then return text end
  if detail == nil then detail = "the service has given no further reason" end
  local encoded = serialize.write { code, detail }
  if not encoded or SUMMARY_MAX + #encoded + 1 >= C.NEAP_CALL_ERROR_SIZE then
    local _, problem = serialize.write(detail, "detail", math.huge)
    local shown = describe(detail) .. (problem and (" (%s)"):format(problem) or "")
    encoded = serialize.write { code, shown:sub(1, SHORTENED_DETAIL) .. "..." }
  end
  return text:sub(1, SUMMARY_MAX) .. "\0" .. encoded
end

-- Returns the payload for the result of a service and its size, or nil and the problem.
local function encode_result(service, result)
  if service.name then return serialize.lend(result, "", "result") end
  if result == nil then return nil, 0 end
  if type(result) == "string" then return result, #result end
  return nil, "the result must be a string or nil, got " .. type(result)
end

-- Returns the payload for several results, or nil and the problem. Like a single result, each has
-- the limit of a value, except the bytes that a service without a name returns first.
local function encode_several(service, list)
  local parts, problem = {}, results.check_count(list.n)
  for index = 1, list.n do
    if problem then break end
    local limit = index == 1 and not service.name and math.huge or nil
    parts[index], problem = serialize.write(list[index], "result " .. index, limit)
  end
  return not problem and table.concat(parts) or nil, problem
end

-- Takes what errors.pcall has returned for a service. Returns the code, the body and perhaps the
-- size of the reply.
---@param self Services
---@param runner Runner
---@param service Service
local function encode_reply(self, runner, service, call, ok, ...)
  local result, code, detail = ...
  service.spare_call, runner.may_serve_next = call, ok
  if not ok then return RAISED, report_failure(self, service, result) end
  if rawequal(result, nil) and code then return RAISED, encode_failure(code, detail) end
  local body, len = encode_result(service, result)
  if type(len) == "string" then return RAISED, report_failure(self, service, len) end
  local pointer = select("#", ...) > 1 and not service.is_internal and self.private.pointer
  if not (pointer and C.neap_channel_may_reply_several(pointer, runner.id)) then
    return 0, body, len
  end
  serialize.give_back(body)
  local several, problem = encode_several(service, results.pack(...))
  if problem then return RAISED, report_failure(self, service, problem) end
  return SEVERAL, several
end

-- ---- Requests -----------------------------------------------------------------------------------

-- Runs a service, and returns the code, the body and perhaps the size of the reply.
---@param self Services
---@param runner Runner
---@param service Service
local function run_service(self, runner, service, args, m)
  local private, msg = self.private, message.box(m, 0) --[[@as neap.Message]]
  local from = msg.from
  local request = { replayed = msg.replayed, seqno = msg.seqno,
    from_address = private.sender:address_of(m.from) }
  if service.is_internal then -- Looking at a member must not show in its figures.
    return encode_reply(self, runner, service, false, errors.pcall(service.f, args, from, request))
  end
  local call = service.spare_call or { name = service.label, f = service.f, is_service = true }
  service.spare_call, call.co = false, runner.co
  local code, body, len =
    encode_reply(self, runner, service, call, private.activity:call(call, args, from, request))
  return code, body, len
end

-- Returns the same for any request. `m` is valid until the service starts.
---@param self Services
---@param runner Runner
local function run_request(self, runner, m)
  local dispatch = self.dispatch
  if not C.neap_channel_dispatch(self.private.pointer, m, dispatch) then
    return REFUSED, ffi.string(dispatch.refusal)
  end
  local service, at, len = self.by_id[dispatch.service.lua_id], dispatch.args.at, dispatch.args.len
  local args, offset
  message.prepare_heap(len)
  if service.name then
    args, offset = serialize.read_at(at, 0, len)
    if not offset then return REFUSED, "malformed request" end
  elseif at ~= nil then
    args = ffi.string(at, len)
  end
  local code, body, size = run_service(self, runner, service, args, m)
  return code, body, size
end

---@param self Services
---@param runner Runner
local function answer_requests(self, runner)
  local world = self.world
  while true do
    local m = runner.m
    runner.m = false
    self:reply(runner.id, run_request(self, runner, m))
    if self.idle_runner or not runner.may_serve_next then return end
    if world.suspended_since[runner.co] or world.adopted[runner.co] ~= nil then return end
    self.idle_runner, self.running_count = runner, self.running_count - 1
    coroutine.yield(world.IDLE)
    while not runner.m do coroutine.yield() end -- The service may have kept its coroutine.
  end
end

-- The pcall is outside the loop, because a trace that starts inside one cannot return from it.
---@param self Services
---@param runner Runner
local function run_runner(self, runner)
  self.running[runner.co] = runner
  local ok, problem = pcall(answer_requests, self, runner)
  self.running[runner.co], self.running_count = nil, self.running_count - 1
  if not ok then self:reply(runner.id, RAISED, errors.text(problem)) end
end

--- Starts the service for a request that the C channel has accepted.
---@param m ffi.cdata* struct neap_msg, borrowed
---@param id integer the result of neap_channel_accept
function Services:run(m, id)
  local world, runner = self.world, self.idle_runner
  if not runner then
    runner = { co = coroutine.create(run_runner), m = false, id = 0, may_serve_next = true }
  end
  self.idle_runner, self.running_count = false, self.running_count + 1
  runner.m, runner.id, world.owners[runner.co] = m, id, world.owner
  world:resume(runner.co, self, runner)
end

--- Serves a request. A replay runs no service, because the recording has the reply.
---@param m ffi.cdata* struct neap_msg, borrowed
function Services:on_request(m)
  local id = C.neap_channel_accept(self.private.pointer, m)
  if id > 0 and not self.world.player then self:run(m, id) end
end

return Services
