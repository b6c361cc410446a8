-- The implementation of channel:call, on top of the calls of the C channel (csrc/channel/call.h),
-- which keeps track of requests and replies. services.lua is the other end.
--
-- LuaJIT compiles a call to one member, up to the switches of coroutines and the codec. To keep it
-- so, that path has no loops or closures. spec/lua/channel/data_path_spec.lua checks this.

local C = require "neap.base.cdef"
local MAX_RESULTS = require("neap.base.results").MAX
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local Services = require "neap.channel.services"
local argument = require "neap.base.argument"
local commands = require "neap.channel.commands"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"
local send_options = require "neap.channel.send_options"
local waits = require "neap.channel.waits"

---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"

local describe = errors.describe

local Rpc = {}
Rpc.__index = Rpc

local STATUS = { [C.NEAP_CALL_NOT_RUN] = "not run", [C.NEAP_CALL_UNKNOWN] = "unknown",
  [C.NEAP_CALL_RAN] = "ran" }
local MODES = { all = C.NEAP_CALL_ALL, first = C.NEAP_CALL_FIRST, majority = C.NEAP_CALL_MAJORITY }
local OPTIONS = { timeout = "any", loopback = "any", mode = "string" }
local BYTES, PENDING = C.NEAP_CORRELATOR_BYTES, C.NEAP_CALL_PENDING
local NONE, ANSWERED = {}, {}
local POINTER = ffi.typeof "const uint8_t *"

--- Options of channel:call.
---@class neap.CallOptions: NeapStrict
---@field mode? "all"|"first"|"majority" When a call to several members returns: once each has
---  answered or failed (the default), at the first answer, or once more than half of them have
---  answered. Errors do not count as answers. The call also returns if it can no longer get enough.
---@field timeout? neap.DurationLike Time limit from the call; 0: none. By default, it fails after
---  5 s without progress of the request, a Neap member's reply, or the messages ahead of them.
---  The member's other messages do not prolong a call whose request or reply is stuck for good.
---@field loopback? boolean If false, a call to all members omits the caller.

--- What became of a call at one member.
---@class neap.CallResult
---@field member string
---@field status "ran"|"not run"|"unknown" "unknown": the service may have run, or may yet run.
---@field value? any The first result of the service.
---@field values? any[] All its results if it has more than one, with their number as `n`.
---@field code? neap.ErrorCode|string Why there is no result; see channel:call.
---@field detail? any

--- Creates the object that makes the calls of a channel.
---@param channel neap.Channel
---@return table rpc
function Rpc.new(channel)
  return setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    names = nil, -- see Rpc:start
    c_args = ffi.new "struct neap_call_args", started = ffi.new "struct neap_call *[1]",
    one_name = ffi.new "const char *[1]",
    last_name = false, last_prefix = false, -- the service called last, and its encoding
    -- By the `lua_id` of a pending call, `{ id, call, waiter, is_named, is_single }`. Entries are
    -- reused: a free one has no `waiter`, and the index of the next in `next_free`.
    waiting = {}, first_free = 1,
  }, Rpc)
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

-- Lets a list of neap.CallResult be indexed by the names of members.
local function with_names(results, by_name)
  return setmetatable(results, { __index = by_name, has_no_contents = true })
end

local function data_of(raw) return raw.data ~= nil and ffi.string(raw.data, raw.len) or nil end

-- Returns the answer in a struct neap_call_result, and a true value unless it is malformed.
local function read_answer(raw, is_named)
  message.prepare_heap(raw.len)
  if not is_named then return data_of(raw), true end
  local value, at = serialize.read_at(ffi.cast(POINTER, raw.data), 0, raw.len)
  return value, at
end

-- Returns the list of values in a struct neap_call_result that `has_several`, or nil if malformed.
local function read_several(raw)
  message.prepare_heap(raw.len)
  local values, at = {}, 0
  for count = 1, raw.len > 0 and MAX_RESULTS or 0 do
    values[count], at = serialize.read_at(ffi.cast(POINTER, raw.data), at, raw.len)
    values.n = count
    if not at or at == raw.len then return at and values end
  end
end

-- Converts a struct neap_call_result. If it is still pending, it gets `code` and `detail`.
local function read_result(raw, is_named, code, detail)
  local result = { member = ffi.string(raw.name), status = STATUS[raw.status] }
  if raw.code == PENDING then
    result.code, result.detail = code, detail
  elseif raw.code < 0 then
    result.code, result.detail = read_failure(raw.code, data_of(raw))
  else
    local is_valid
    if raw.has_several then
      result.values = read_several(raw)
      result.value, is_valid = result.values and result.values[1], result.values
    else
      result.value, is_valid = read_answer(raw, is_named)
    end
    if not is_valid then result.code, result.detail = "error", "malformed reply" end
  end
  return result
end

-- Passes the outcome of a call to the coroutine that waits for it. That is a list of results, a
-- code and a detail; or ANSWERED and the answer, if the call was to one member and has one result.
local function wake(waiting, code, detail)
  local call = waiting.call
  if waiting.is_single and call.code == 0 and not call.results[0].has_several then
    local value, ok = read_answer(call.results[0], waiting.is_named)
    if ok then
      C.neap_waits_add_call(call, 0)
      return waiting.waiter.wake(ANSWERED, value)
    end
  end
  local results, by_name = {}, {}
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
  local outcome = code or waiting.is_single and results[1].code -- The reply may be malformed.
  C.neap_waits_add_call(call, call.code < 0 and call.code or waits.code_number(outcome))
  waiting.waiter.wake(with_names(results, by_name), code, detail)
end

--- Handles the end of a call.
---@param call ffi.cdata* struct neap_call; this function takes ownership
function Rpc:on_call_done(call)
  local waiting = self.waiting[call.lua_id]
  if waiting and waiting.waiter and waiting.id == tonumber(call.id) then
    wake(waiting)
    waiting.waiter, waiting.next_free, self.first_free = false, self.first_free, call.lua_id
  end
  C.neap_call_free(call)
end

--- Lists the pending calls as `{ call, waiter }`, oldest first.
---@return table[]
function Rpc:list_pending()
  local list = {}
  for _, waiting in ipairs(self.waiting) do
    if waiting.waiter then list[#list + 1] = waiting end
  end
  table.sort(list, function(a, b) return a.id < b.id end)
  return list
end

--- Fails all pending calls, because the stack has closed, failed or restarted.
---@param code string
---@param detail? string
function Rpc:fail_calls(code, detail)
  for _, waiting in ipairs(self:list_pending()) do wake(waiting, code, detail) end
  self.waiting, self.first_free = {}, 1
end

-- ---- Calling ------------------------------------------------------------------------------------

local Names = ffi.typeof "const char *[?]" -- ffi.new would parse this for every call.

local function c_name(name)
  if name:find("\0", 1, true) then errors.raise("call: the name '%s' has a NUL byte", name) end
  return name
end

local function to_names(self, to)
  if #to == 1 then
    self.one_name[0] = c_name(to[1])
    return self.one_name
  end
  local names = Names(#to + 1)
  for index = 1, #to do names[index - 1] = c_name(to[index]) end
  return names
end

--- Starts a call in the C channel, without sending its request. This is the command "call".
---@param args table the fields of struct neap_call_args, with `to` as a list of strings
---@return integer code 0 if `self.started[0]` is the call, or a negative error code
---@return string? detail
function Rpc:start(args)
  local private, to = self.private, args.to
  if not private.view then return C.NEAP_NOT_JOINED end
  local names = to and to_names(self, to)
  self.names = names -- The struct does not keep the array from being collected.
  local c_args = self.c_args
  c_args.to, c_args.to_count = names, to and #to or 0
  c_args.no_loopback, c_args.mode = args.no_loopback or false, args.mode
  c_args.correlator, c_args.len = args.correlator, args.len
  c_args.is_from_handler = args.is_from_handler or false
  c_args.timeout = send_options.c_timeout(args.timeout)
  self.world:now() -- Updates the clock from which the timeout counts.
  local code = C.neap_channel_call(private.pointer, c_args, self.started)
  if code == 0 then return 0 end
  local detail = code == C.NEAP_WOULD_BLOCK
      and ("%d calls are pending at %s; make fewer at a time"):format(
        private.pointer.calls.pending_count, self.channel.name)
    or code == C.NEAP_REFUSED and private.has_consensus
      and "with consensus, there are no calls; join a second group for them"
    or code == C.NEAP_REFUSED and ("%d members are more than a view has"):format(#to)
    or code == C.NEAP_TOO_BIG and private.sender:describe_too_big(args.len) or nil
  return code, detail
end

local function is_list(to) return type(to) == "table" and not to.stack end

-- Returns the destinations of a call as a list of strings, or nil for all members.
local function list_targets(to)
  if to == nil then return nil end
  if type(to) == "string" then return { to } end
  local names = {}
  for index, member in ipairs(is_list(to) and argument.list("call", "the members", to) or { to }) do
    names[index] = type(member) == "table" and member.stack and member.address or member
    if type(names[index]) ~= "string" then
      errors.raise("call: expected a member name or address, got %s", type(member))
    end
  end
  return names
end

local function refusal(self, what)
  local state = self.private.state
  return self.private.dispatcher:wait_refusal(what) or state and state:call_refusal(what)
end

-- Returns an explanation if the caller is a callback that must not wait for this call.
local function deadlock_reason(self, args)
  local dispatcher, state = self.private.dispatcher, self.private.state
  if args.correlator == C.NEAP_CORRELATOR_INSPECTION then return nil end
  if not dispatcher:in_ordered_callback() and not (state and state.loader) then return nil end
  if args.no_loopback then return dispatcher:wait_refusal "a call to all members" end
  if not args.to then return refusal(self, "a call to all members") end
  for _, name in ipairs(args.to) do
    local peer = self.private.sender:peer(name)
    if peer and peer.self then return refusal(self, "a call to itself") end
  end
  return args.timeout == 0 and dispatcher:wait_refusal("a call without a time limit", "a timeout")
end

-- Returns the payload (see serialize.lend), its size and the enum neap_correlator of a request.
local function encode_request(self, name, args)
  if name == nil then
    if args == nil or type(args) == "string" then return args, args and #args or 0, BYTES end
    errors.raise("call: without a service name, the request must be a string or nil, got %s",
      type(args))
  end
  local prefix = name == self.last_name and self.last_prefix or serialize.write(name)
  self.last_name, self.last_prefix = name, prefix
  local bytes, len = serialize.lend(args, prefix, "args")
  if not bytes then errors.raise("%s", len) end
  local is_inspection = Services.defaults[name] ~= nil
  return bytes, len, is_inspection and C.NEAP_CORRELATOR_INSPECTION or C.NEAP_CORRELATOR_NAMED
end

-- Sends a request to the member of `result`, or to all. Returns the send if it had to be queued.
local function send_to(self, call, body, args, result)
  local sender = self.private.sender
  local peer = result and sender:peer(ffi.string(result.address))
  local is_inspection = args.correlator == C.NEAP_CORRELATOR_INSPECTION
  local entry = sender:send_request { body = body, to = peer, stream = false,
    borrowed_len = type(body) == "cdata" and args.len,
    flags = is_inspection and C.NEAP_INSPECTION + C.NEAP_OOB,
    no_loopback = args.no_loopback and not peer or false, correlator = args.correlator,
    call_id = tonumber(call.id) }
  return entry
end

-- Sends the request of a call. Returns the sends that have had to be queued, if there are any.
local function send_request(self, call, body, args)
  if call.code ~= PENDING then return nil end
  if call.is_multicast or call.count == 1 then
    local entry = send_to(self, call, body, args, not call.is_multicast and call.results[0] or nil)
    return entry and { entry }
  end
  local queued = {}
  for index = 0, call.count - 1 do
    local result = call.results[index]
    if result.code == PENDING then queued[#queued + 1] = send_to(self, call, body, args, result) end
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
  return with_names(results, by_name), code, detail
end

-- Registers a call that has started. Returns the waiter for its outcome.
local function add_waiting(self, call, is_named, is_single)
  local index = self.first_free
  local waiting = self.waiting[index] or { next_free = index + 1 }
  self.waiting[index], self.first_free, call.lua_id = waiting, waiting.next_free, index
  waiting.id, waiting.call, waiting.waiter = tonumber(call.id), call, self.world:waiter()
  waiting.is_named, waiting.is_single = is_named, is_single
  return waiting.waiter
end

-- Makes a call. Returns its results, and a code and a detail if it has failed; see also `wake`.
local function perform(self, name, args, body, is_single)
  local code, detail = "refused", deadlock_reason(self, args)
  if not detail then code, detail = commands.run(self.private, "call", args) end
  local pointer = self.private.pointer
  local wait_index = pointer and C.neap_waits_find(pointer, name, #name)
  if code ~= 0 then
    code, detail = select(2, errors.failure(code, detail))
    waits.add(self.private, wait_index, self.world:now(), code)
    return not_started(self, args, code, detail)
  end
  local call = self.started[0]
  call.wait_index = wait_index
  local waiter = add_waiting(self, call, args.correlator ~= BYTES, is_single)
  local queued = send_request(self, call, body, args)
  serialize.give_back(body)
  local results
  results, code, detail = self.world:wait(waiter)
  if queued then
    for _, entry in ipairs(queued) do self.private.sender:withdraw_request(entry) end
  end
  return results, code, detail
end

--- Implements channel:call, which documents the parameters and results.
function Rpc:call(to, name, request, options)
  Services.check_name(name)
  options = options == nil and NONE or Options.check("call", options, OPTIONS)
  local mode = MODES[options.mode or "all"] or errors.raise(
    "call: option 'mode' must be all, first or majority, got '%s'", options.mode)
  if to ~= nil and options.loopback == false then
    errors.raise "call: option 'loopback' applies only to a call to all members"
  end
  local private, world = self.private, self.world
  local body, len, correlator = encode_request(self, name, request)
  -- A recorder or an observer needs a string.
  if world.tracks_input or world.observers.on_send then body = serialize.keep(body, len) end
  local can_wait = world:can_wait() -- It ends the trace, and `args` would have to be allocated.
  local args = { to = list_targets(to), mode = mode, correlator = correlator,
    no_loopback = options.loopback == false, len = len,
    is_from_handler = private.services:in_service() or private.dispatcher:current() ~= nil,
    timeout = options.timeout and tonumber(quantity.ns(options.timeout)) }
  if not can_wait then world:check_can_wait "call" end
  local is_single = to ~= nil and not is_list(to)
  local results, answer_or_code, detail = perform(self, name or "", args, body, is_single)
  if results == ANSWERED then return answer_or_code end
  if answer_or_code == "closed" then private.sender:note_refusal() end
  local values = is_single and results[1].values
  if values then return unpack(values, 1, values.n) end
  if is_single then return nil, results[1].code, results[1].detail, results[1] end
  if answer_or_code then return nil, answer_or_code, detail, results end
  return results
end

return Rpc
