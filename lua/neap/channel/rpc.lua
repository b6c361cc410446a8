-- The implementation of channel:call and channel:serve, on top of the calls of the C channel
-- (csrc/channel/call.h), which keeps track of requests and replies.
--
-- A call without a service name carries the application's bytes. The payloads of a named call
-- consist of values that are encoded by base/serialize.lua:
--
--     request   name, args
--     reply     result
--
-- If a service returns nil, code, detail, the explanation in its error reply is a text for C and
-- Java callers, a NUL, and the encoded `{ code, detail }`.
--
-- Each request runs in a coroutine of its own.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"
local suggest = require "neap.base.suggest"

---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"

local describe = errors.describe

local Rpc = {}
Rpc.__index = Rpc

local NAME_MAX = C.NEAP_CALL_NAME_MAX
local DEFAULT_TIMEOUT = bit.bnot(0ULL)
local SUMMARY_MAX = 200 -- Length of the text that precedes an encoded failure.
local SHORTENED_DETAIL = 500 -- Fits into a reply with that text and a code as long.
local STATUS = { [C.NEAP_CALL_NOT_RUN] = "not run", [C.NEAP_CALL_UNKNOWN] = "unknown",
  [C.NEAP_CALL_RAN] = "ran" }
local MODES = { all = C.NEAP_CALL_ALL, first = C.NEAP_CALL_FIRST, majority = C.NEAP_CALL_MAJORITY }
local OPTIONS = { timeout = "any", loopback = "any", mode = "string" }
local BYTES, PENDING = C.NEAP_CORRELATOR_BYTES, C.NEAP_CALL_PENDING
-- The service through which other members inspect this one; see debug/remote.lua.
local INSPECT = "neap.look"

Rpc.INSPECT_SERVICE = INSPECT

--- Options of channel:call.
---@class neap.CallOptions: NeapStrict
---@field mode? "all"|"first"|"majority" When a call to several members returns: once each has
---  answered or failed (the default), at the first answer, or once more than half of them have
---  answered. Errors do not count as answers. The call also returns if it can no longer get enough.
---@field timeout? neap.DurationLike Time limit from the call; 0: none. By default, it fails after
---  5 s without progress of the request, a Neap member's reply, or the messages ahead of them.
---@field loopback? boolean If false, a call to all members omits the caller.

--- What became of a call at one member.
---@class neap.CallResult
---@field member string
---@field status "ran"|"not run"|"unknown" "unknown": the service may have run, or may yet run.
---@field value? any The result of the service.
---@field code? neap.ErrorCode|string Why there is no result; see channel:call.
---@field detail? any

--- Creates the RPC endpoint of a channel.
---@param channel neap.Channel
---@return table rpc
function Rpc.new(channel)
  return setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    served = {}, -- functions by name; false if the application has removed one
    serve_bytes = nil, -- the function for calls without a name
    names = nil, -- see Rpc:start
    waiting = {}, -- `{ call, waiter, is_named }` by the id of a pending call
    running = {}, -- the set of the coroutines of services
  }, Rpc)
end

local function check_name(name)
  if name ~= nil and (type(name) ~= "string" or #name == 0 or #name > NAME_MAX) then
    errors.raise("RPC service name must be a string of 1 to %d bytes or nil, got %s", NAME_MAX,
      type(name) == "string" and #name .. " bytes" or type(name))
  end
end

-- ---- Results ------------------------------------------------------------------------------------

-- Returns the code and the detail of an error reply.
local function read_failure(code, data)
  local text, encoded = (data or ""):match "^(%Z*)%z(.*)"
  local failure = encoded and serialize.read(encoded, 1)
  if type(failure) == "table" and type(failure[1]) == "string" then
    local detail = failure[2]
    return failure[1], type(detail) == "table" and errors.detail(detail, describe(detail)) or detail
  end
  return errors.code_name(code), text or data
end

-- Converts a struct neap_call_result. If it is still pending, it gets `code` and `detail`.
local function read_result(raw, is_named, code, detail)
  local result = { member = ffi.string(raw.name), status = STATUS[raw.status] }
  local data = raw.data ~= nil and ffi.string(raw.data, raw.len) or nil
  if raw.code == PENDING then
    result.code, result.detail = code, detail
  elseif raw.code < 0 then
    result.code, result.detail = read_failure(raw.code, data)
  elseif is_named then
    local value, at = serialize.read(data or "", 1)
    if at then result.value = value else result.code, result.detail = "error", "malformed reply" end
  else
    result.value = data
  end
  return result
end

-- Passes the outcome of a call to the coroutine that waits for it.
local function wake(waiting, code, detail)
  local call, results, by_name = waiting.call, {}, {}
  local own_code -- That of the first member that has failed like the call; a service may set it.
  for index = 0, call.count - 1 do
    local result = read_result(call.results[index], waiting.is_named, code, detail)
    results[index + 1] = result
    if call.results[index].code == call.code then own_code = own_code or result.code end
    if not call.results[index].is_superseded then by_name[result.member] = result end
  end
  by_name.first = by_name.first or call.answered > 0 and results[call.first + 1] or nil
  if call.code == 0 then
    code, detail = nil, nil
  elseif call.code ~= PENDING then
    code, detail = own_code or errors.code_name(call.code), ffi.string(call.detail)
  end
  waiting.waiter.wake(setmetatable(results, { __index = by_name }), code, detail)
end

--- Handles the end of a call.
---@param call ffi.cdata* struct neap_call; this function takes ownership
function Rpc:on_call_done(call)
  local id = tonumber(call.id)
  if self.waiting[id] then wake(self.waiting[id]) end
  self.waiting[id] = nil
  C.neap_call_free(call)
end

--- Fails all pending calls, because the stack has closed, failed or restarted.
---@param code string
---@param detail? string
function Rpc:fail_pending(code, detail)
  for _, id in ipairs(keys.sorted(self.waiting)) do wake(self.waiting[id], code, detail) end
  self.waiting = {}
end

-- ---- Calling ------------------------------------------------------------------------------------

-- ffi.new would parse these declarations for every call.
local Names, CallPointer = ffi.typeof "const char *[?]", ffi.typeof "struct neap_call *[1]"
local CallArgs = ffi.typeof "struct neap_call_args"

--- Starts a call in the C channel, without sending its request. A replay calls this too.
---@param args table the fields of struct neap_call_args, with `to` as a list of strings
---@return ffi.cdata*|nil call struct neap_call, borrowed
---@return string? code
---@return string? detail
function Rpc:start(args)
  local private, to = self.private, args.to
  if private.closed or private.layer_error then
    return errors.failure("closed", private.layer_error)
  end
  if not private.view then return errors.failure "not joined" end
  self.world:input { "call", private.label, args }
  local names = to and Names(#to + 1)
  for index = 1, to and #to or 0 do names[index - 1] = assert(to[index]) end
  self.names = names -- The struct does not keep the array from being collected.
  local call, c_args = CallPointer(), CallArgs()
  c_args.to, c_args.to_count = names, to and #to or 0
  c_args.no_loopback, c_args.mode = args.no_loopback or false, args.mode
  c_args.correlator, c_args.len = args.correlator, args.len
  c_args.is_from_handler = args.is_from_handler or false
  c_args.timeout = args.timeout or DEFAULT_TIMEOUT
  self.world:now() -- Updates the clock from which the timeout counts.
  local code = C.neap_channel_call(private.pointer, c_args, call)
  if code == 0 then return call[0] end
  local detail = code == C.NEAP_WOULD_BLOCK and "too many calls are pending"
    or code == C.NEAP_REFUSED and private.has_consensus
      and "with consensus, there are no calls; join a second group for them"
    or code == C.NEAP_REFUSED and ("%d members are more than a view has"):format(#to)
    or code == C.NEAP_TOO_BIG and private.sender:describe_too_big(args.len) or nil
  return errors.failure(code, detail)
end

local function is_list(to) return type(to) == "table" and not to.stack end

-- Returns the destinations of a call as a list of strings, or nil for all members.
local function list_targets(to)
  if to == nil then return nil end
  local names = {}
  for index, member in ipairs(is_list(to) and argument.list("call", "the members", to) or { to }) do
    names[index] = type(member) == "table" and member.stack and member.address or member
    if type(names[index]) ~= "string" then
      errors.raise("call: expected a member name or address, got %s", type(member))
    end
  end
  return names
end

-- Returns an explanation if the caller is a callback that must not wait for this call.
local function deadlock_reason(self, args)
  local dispatcher = self.private.dispatcher
  if args.correlator == C.NEAP_CORRELATOR_INSPECTION then return nil end
  local function refusal(what)
    local state = self.private.state
    return dispatcher:wait_refusal(what) or state and state:call_refusal(what)
  end
  if args.no_loopback then return dispatcher:wait_refusal "a call to all members" end
  if not args.to then return refusal "a call to all members" end
  for _, name in ipairs(args.to) do
    local peer = self.private.sender:peer(name)
    if peer and peer.self then return refusal "a call to itself" end
  end
  return args.timeout == 0 and dispatcher:wait_refusal("a call without a time limit", "a timeout")
end

-- Returns the payload and the enum neap_correlator of a request.
local function encode_request(name, args)
  if name == nil then
    if args == nil or type(args) == "string" then return args, BYTES end
    errors.raise("call: without a service name, the request must be a string or nil, got %s",
      type(args))
  end
  local text, problem = serialize.write(args, "args")
  if not text then errors.raise("%s", problem) end
  return serialize.write(name) .. text,
    name == INSPECT and C.NEAP_CORRELATOR_INSPECTION or C.NEAP_CORRELATOR_NAMED
end

-- Sends the request of a call. Returns the sends that have had to be queued.
local function send_request(self, call, body, args)
  local queued = {}
  local function send(peer)
    local flags = 0
    if args.correlator == C.NEAP_CORRELATOR_INSPECTION then
      flags = C.NEAP_INSPECTION + C.NEAP_OOB
    end
    queued[#queued + 1] = self.private.sender:send_request { body = body, to = peer, flags = flags,
      no_loopback = args.no_loopback and not peer or false, correlator = args.correlator,
      call_id = tonumber(call.id) }
  end
  if call.code ~= PENDING then return queued end
  if call.is_multicast then send(nil) end
  for index = 0, call.is_multicast and -1 or call.count - 1 do
    local result = call.results[index]
    if result.code == PENDING then send(self.private.sender:peer(ffi.string(result.address))) end
  end
  return queued
end

-- Returns the results of a call that could not start.
local function not_started(self, args, code, detail)
  local view, results, by_name = self.private.view, {}, {}
  for _, name in ipairs(args.to or view and view.members or {}) do
    if args.to or not args.no_loopback or name ~= self.channel.name then
      by_name[name] = { member = name, status = "not run", code = code, detail = detail }
      results[#results + 1] = by_name[name]
    end
  end
  return setmetatable(results, { __index = by_name }), code, detail
end

-- Makes a call. Returns its results, and a code and a detail if it has failed.
local function perform(self, args, body)
  local reason = deadlock_reason(self, args)
  if reason then return not_started(self, args, "refused", reason) end
  local call, code, detail = self:start(args)
  if not call then return not_started(self, args, code, detail) end
  local waiting = { call = call, waiter = self.world:waiter(), is_named = args.correlator ~= BYTES }
  self.waiting[tonumber(call.id)] = waiting
  local queued = send_request(self, call, body, args)
  local results
  results, code, detail = self.world:wait(waiting.waiter)
  for _, entry in ipairs(queued) do self.private.sender:withdraw_request(entry) end
  return results, code, detail
end

--- Implements channel:call, which documents the parameters and results.
function Rpc:call(to, name, request, options)
  check_name(name)
  options = Options.check("call", options, OPTIONS)
  local mode = MODES[options.mode or "all"] or errors.raise(
    "call: option 'mode' must be all, first or majority, got '%s'", options.mode)
  if to ~= nil and options.loopback == false then
    errors.raise "call: option 'loopback' applies only to a call to all members"
  end
  local body, correlator = encode_request(name, request)
  local args = { to = list_targets(to), mode = mode, correlator = correlator,
    no_loopback = options.loopback == false, len = body and #body or 0,
    is_from_handler = self:in_service() or self.private.dispatcher:current() ~= nil,
    timeout = options.timeout and tonumber(quantity.ns(options.timeout)) }
  self.world:check_can_wait "call"
  local results, code, detail = perform(self, args, body)
  if to ~= nil and not is_list(to) then
    if not results[1].code then return results[1].value end
    return nil, results[1].code, results[1].detail, results[1]
  end
  if code then return nil, code, detail, results end
  return results
end

-- ---- Serving ------------------------------------------------------------------------------------

--- Implements channel:serve, which documents the parameters.
function Rpc:serve(name, f)
  check_name(name)
  if f ~= nil and type(f) ~= "function" then
    errors.raise("serve: expected a function or nil, got %s", type(f))
  end
  f = errors.with_repl_limit(f)
  if name then self.served[name] = f or false else self.serve_bytes = f end
end

--- Services that every channel offers unless the application replaces or removes them, by name.
--- Each is called as f(channel, args). debug/init.lua registers remote inspection here.
Rpc.default_services = {}

--- Answers a request, as neap_channel_reply does. A replay calls this too.
---@param id integer
---@param code integer 0, or a negative error code
---@param body? string the result, or the explanation of the error
function Rpc:reply(id, code, body)
  local private = self.private
  if private.closed or private.layer_error then return end
  self.world:input { "reply", private.label, id, code, body = body }
  C.neap_channel_reply(private.pointer, id, code, body, body and #body or 0)
end

-- Counts and logs the error of a service other than that for inspection. It fails only a test, so
-- that a caller's bad request cannot fail a member's run. Returns only the first line, because the
-- traceback is of no use to a remote caller.
local function report_failure(self, name, call, text)
  local is_internal = name == INSPECT
  if not is_internal and self.world.is_test then
    self.private.dispatcher:report(text, call.f)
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
  local text = describe(code) .. (detail ~= nil and ": " .. describe(detail) or "")
  text = text:match "^%Z*"
  for own = C.NEAP_SKIPPED, -1 do
    if code == errors.code_name(own) then return text end
  end
  if type(code) ~= "string" then code, detail = "error", type(code) == "table" and code or text end
  if #code > SUMMARY_MAX then return text end
  if detail == nil then detail = "the service has given no further reason" end
  local encoded = serialize.write { code, detail }
  if not encoded or SUMMARY_MAX + #encoded + 1 >= C.NEAP_CALL_ERROR_SIZE then
    encoded = serialize.write { code, describe(detail):sub(1, SHORTENED_DETAIL) .. "..." }
  end
  return text:sub(1, SUMMARY_MAX) .. "\0" .. encoded
end

local function encode_bytes(result)
  if result == nil or type(result) == "string" then return result end
  return nil, "the result must be a string or nil, got " .. type(result)
end

-- This function and the next two run a service, and return the code and the body of the reply.
local function run_service(self, name, f, encode, ...)
  local call = { name = name and "service '" .. name .. "'" or "service", f = f }
  local ok, result, code, detail
  if name == INSPECT then -- Looking at a member must not show in its figures.
    ok, result, code, detail = errors.pcall(f, ...)
  else
    ok, result, code, detail = self.private.activity:call(call, ...)
  end
  if not ok then return C.NEAP_RAISED, report_failure(self, name, call, result) end
  if not result and code then return C.NEAP_RAISED, encode_failure(code, detail) end
  local body, problem = encode(result, "result")
  if problem then return C.NEAP_RAISED, report_failure(self, name, call, problem) end
  return 0, body
end

local function run_bytes(self, ...)
  if self.serve_bytes then return run_service(self, nil, self.serve_bytes, encode_bytes, ...) end
  return C.NEAP_REFUSED, self.channel.name .. " has no handler for requests"
end

local function run_named(self, body, ...)
  local name, at = serialize.read(body or "", 1)
  local args
  if at then args, at = serialize.read(body, at) end
  if not at or type(name) ~= "string" or #name > NAME_MAX then
    return C.NEAP_REFUSED, "malformed request"
  end
  local f, default = self.served[name], Rpc.default_services[name]
  if f == nil and default then f = function() return default(self.channel, args) end end
  if not f then
    local served = {}
    for _, known in ipairs(keys.sorted(self.served)) do
      if self.served[known] then served[#served + 1] = known end
    end
    return C.NEAP_REFUSED,
      ("%s does not serve '%s'%s"):format(self.channel.name, name, suggest.nearest(name, served))
  end
  return run_service(self, name, f, serialize.write, args, ...)
end

--- Tests whether the caller is the coroutine of a service.
---@return boolean
function Rpc:in_service() return self.running[coroutine.running()] ~= nil end

local function answer(self, id, run, ...)
  self.running[coroutine.running()] = true
  local ok, code, reply = pcall(run, self, ...)
  self.running[coroutine.running()] = nil
  if not ok then code, reply = C.NEAP_RAISED, errors.text(code) end
  self:reply(id, code, reply)
end

--- Starts the service for a request that the C channel has accepted.
---@param m ffi.cdata* struct neap_msg, borrowed
---@param id integer the result of neap_channel_accept
---@param correlator integer enum neap_correlator
function Rpc:run(m, id, correlator)
  local len = ffi.new "uint32_t[1]"
  local at = C.neap_bind_payload(m, len)
  local msg = message.box(m, 0)
  local request = { replayed = msg.replayed, seqno = msg.seqno, from_address = msg.from_address }
  self.world:start(answer, self, id, correlator == BYTES and run_bytes or run_named,
    at ~= nil and ffi.string(at, len[0]) or nil, msg.from, request)
end

--- Tests whether a message (struct neap_msg) is a request, which message callbacks never see.
---@type fun(m: ffi.cdata*): boolean
Rpc.is_request = C.neap_bind_is_call

--- Serves a request. A replay runs no service, because the recording has the reply.
---@param m ffi.cdata* struct neap_msg, borrowed
function Rpc:on_request(m)
  local correlator = ffi.new "int[1]"
  local id = C.neap_channel_accept(self.private.pointer, m, correlator)
  if id > 0 and not self.world.player then self:run(m, id, correlator[0]) end
end

return Rpc
