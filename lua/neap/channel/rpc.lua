-- Remote procedure calls between members: the implementation of channel:call and channel:serve.
--
-- Requests and replies are ordinary application messages whose body starts with PREFIX. Message
-- callbacks never see them. The fields after the type character are encoded by base/serialize.lua:
--
--     PREFIX ? id name args           request
--     PREFIX @ id name args           inspection request (debug/remote.lua), with a negative id
--     PREFIX ! id true value          reply
--     PREFIX ! id false code detail   error reply
--
-- A request starts in order with its sender's other messages, in a coroutine of its own. Replies
-- and inspection requests overtake messages that wait behind a suspended callback. A callback can
-- thus call the sender of its message, and a member that is stuck can still be inspected.
--
-- Invariant: for each target, a call ends with a reply, the target's departure, a connection reset
-- or a timeout.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local suggest = require "neap.base.suggest"

local Rpc = {}
Rpc.__index = Rpc

local PREFIX = ffi.string(C.neap_bind_rpc_prefix(), C.NEAP_RPC_PREFIX_LEN)
local HEADER_SIZE = #PREFIX + 1
local NAME_MAX = 64
local PENDING_MAX = 1024 -- Limit on outgoing calls in progress; more fail with "would block".
local SERVING_MAX = 256
local TIMEOUT = "5s"
local OPTIONS = { timeout = "any", loopback = "any" }
-- The RPC service through which other members inspect this one; see debug/remote.lua.
local INSPECT = "neap.look"
-- Minimum time (ns) between routine searches of a sender's undelivered messages for debugging
-- requests (debug/remote.lua). Those requests may skip the queue, but searching for them is costly.
local SCAN_INTERVAL = 100e6

Rpc.INSPECT_SERVICE = INSPECT

--- Options of channel:call.
---@class neap.CallOptions: NeapStrict
---@field timeout? neap.DurationLike Time to wait for replies (default "5s"); 0 waits indefinitely.
---@field loopback? boolean If false, a call to all members omits the caller.

--- Creates the RPC endpoint of a channel.
---@param channel neap.Channel
---@return table rpc
function Rpc.new(channel)
  return setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    served = {}, names = {}, serving = 0, scanned = {},
    pending = {}, count = 0, last_id = 0, -- outgoing calls by id, their count, the last id used
    -- For each caller's address, a ring buffer with the ids of recently answered requests. After a
    -- connection reset, the caller is told that those replies may have been lost.
    replied = {},
    -- Replies to callers that were not in the view, oldest first. A member that joins or merges can
    -- install the new view, and call, before this member has installed it.
    early_replies = {},
    -- Ids of the multicast requests that this member receives only because of total order.
    not_for_self = {},
    malformed = 0, -- requests and replies that could not be decoded
  }, Rpc)
end

-- ---- Client -------------------------------------------------------------------------------------

-- Metatable that lets a list of results be indexed by member name.
local Results = {}

-- The results of members whose name means a newer incarnation.
local superseded = setmetatable({}, { __mode = "k" })

function Results.__index(results, name)
  for _, result in ipairs(results) do
    if result.member == name and not superseded[result] then return result end
  end
end

local function finish(self, call)
  if not self.pending[call.id] then return end
  self.pending[call.id] = nil
  self.count = self.count - 1
  call.waiter.wake(true)
end

-- Stores one member's reply or error in an RPC call. The call ends when all called members have
-- one.
local function resolve(self, call, result, fields)
  if not result or result.done then return end
  result.done = true
  call.outstanding = call.outstanding - 1
  result.value, result.code, result.detail = fields.value, fields.code, fields.detail
  if call.outstanding == 0 then finish(self, call) end
end

-- Fails the call for all targets that have not replied.
local function fail_call(self, call, code, detail)
  for _, result in ipairs(call.results) do
    resolve(self, call, result, { code = code, detail = detail })
  end
end

-- Creates an empty result record for each member that a call goes to. Returns the records as a list
-- and as a table by address, or nil, code, detail.
local function targets(self, to, loopback)
  local results, by_address = {}, {}
  local function add(name, address)
    local result = { member = name }
    results[#results + 1], by_address[address] = result, result
  end
  if to ~= nil then
    local peer, code, detail = self.private.sender:peer(to)
    if not peer then return nil, code, detail end
    add(message.name(peer), message.address(peer))
    return results, by_address
  end
  local view = self.private.view
  if self.private.closed then return nil, "closed" elseif not view then return nil, "not joined" end
  for index, name in ipairs(view.members) do
    if loopback ~= false or view.addresses[index] ~= self.channel.address then
      local address, newest = view.addresses[index], self.private.sender:peer(name)
      add(name, address)
      superseded[by_address[address]] = newest ~= self.private.by_address[address] or nil
    end
  end
  return results, by_address
end

local function check(name, options)
  if type(name) ~= "string" or #name == 0 or #name > NAME_MAX then
    errors.raise("RPC service name must be a string of 1 to %d bytes, got %s", NAME_MAX,
      type(name) == "string" and #name .. " bytes" or type(name))
  end
  Options.check("call", options, OPTIONS)
end

local function flags_of(id) return id < 0 and C.NEAP_INSPECTION or 0 end

-- Sends from a separate coroutine, so that the call can time out while the send is blocked.
local function send_request(self, call, to, text, loopback)
  self.world:spawn(function()
    if not self.pending[call.id] then return end
    if loopback == false and not to and self.private.pointer.is_total then
      self.not_for_self[call.id], loopback = true, nil
    end
    local ok, code, detail = self.private.sender:send(text, { to = to, loopback = loopback,
      oob = call.inspects }, flags_of(call.id))
    if not ok then self.not_for_self[call.id] = nil end
    call.sent_to = to
    if not ok then fail_call(self, call, code, detail) end
  end)
end

-- Returns an explanation if the caller is an ordered callback that must not wait for this call.
local function deadlock_reason(self, to, by_address, limit)
  local dispatcher = self.private.dispatcher
  if to == nil then return dispatcher:wait_refusal "a call to all members" end
  if by_address[self.channel.address] then return dispatcher:wait_refusal "a call to itself" end
  return limit == 0 and dispatcher:wait_refusal("a call without a time limit", "a timeout") or nil
end

-- Returns an explanation if a target runs JGroups, whose application would receive the request.
local function jgroups_reason(self, by_address)
  for _, address in ipairs(keys.sorted(by_address)) do
    local peer = self.private.sender:peer(address)
    if peer and peer.generation == 0 then
      return ("%s is a JGroups member and cannot be inspected"):format(by_address[address].member)
    end
  end
end

local function outcome(to, results)
  for _, result in ipairs(results) do result.done = nil end
  if to == nil then return setmetatable(results, Results) end
  if not results[1].code then return results[1].value end
  return nil, results[1].code, results[1].detail
end

--- Implements channel:call, which documents the parameters and results.
function Rpc:call(to, name, args, options)
  options = options or {}
  check(name, options)
  local limit = quantity.ns(options.timeout or TIMEOUT)
  local text, problem = serialize.write(args, "args")
  if not text then errors.raise("%s", problem) end
  self.world:check_can_wait "call"
  if self.count >= PENDING_MAX then
    return nil, "would block", ("%d calls are already pending"):format(self.count)
  end
  local results, by_address, detail = targets(self, to, options.loopback)
  if not results then return nil, by_address, detail end
  local reason = deadlock_reason(self, to, by_address, limit)
    or name == INSPECT and jgroups_reason(self, by_address)
  if reason then return nil, "refused", reason end
  if #results == 0 then return outcome(to, results) end
  self.last_id, self.count = self.last_id + 1, self.count + 1
  -- Remote inspection calls get negative ids, so that the server flags its reply as such too.
  local call = { id = name == INSPECT and -self.last_id or self.last_id, results = results,
    by_address = by_address, outstanding = #results, waiter = self.world:waiter(),
    inspects = name == INSPECT and to ~= nil }
  self.pending[call.id] = call
  send_request(self, call, to and keys.sorted(by_address)[1], ("%s%s%s%s%s"):format(PREFIX,
    call.inspects and "@" or "?", serialize.write(call.id), serialize.write(name), text),
    options.loopback)
  self.world:wait(call.waiter, limit > 0 and limit or nil)
  fail_call(self, call, "timeout", "timed out after " .. tostring(options.timeout or TIMEOUT))
  return outcome(to, results)
end

-- ---- Server -------------------------------------------------------------------------------------

--- Implements channel:serve, which documents the parameters.
function Rpc:serve(name, f)
  check(name, {})
  if f ~= nil and type(f) ~= "function" then
    errors.raise("serve: expected a function or nil, got %s", type(f))
  end
  if self.served[name] == nil and f then table.insert(self.names, name) end
  self.served[name] = f or false
end

-- Remembers the id of an answered request, so that Rpc:on_reset can tell the caller that the reply
-- may be lost. The last PENDING_MAX ids suffice, as no caller has more calls in progress.
local function remember_reply(self, to, id)
  if not self.private.by_address[to] then return end
  local ring = self.replied[to] or { at = 0 }
  self.replied[to] = ring
  ring.at = ring.at % PENDING_MAX + 1
  ring[ring.at] = id
end

local function reply(self, to, id, text)
  local body = ("%s!%s%s"):format(PREFIX, serialize.write(id), text)
  local ok, code = self.private.sender:send(body, { to = to }, flags_of(id))
  if ok then remember_reply(self, to, id) end
  if code == "not a member" then
    table.insert(self.early_replies, { to = to, id = id, text = text })
    if #self.early_replies > SERVING_MAX then table.remove(self.early_replies, 1) end
  end
  return ok, code
end

local function reply_error(self, to, id, code, detail)
  return reply(self, to, id,
    ("%s%s%s"):format(serialize.write(false), serialize.write(code), serialize.write(detail)))
end

-- Returns the first line of an error. The traceback is of no use to a remote caller.
local function first_line(problem)
  return (errors.traceback(problem):match "^[^\n]*")
end

--- Services that every channel offers unless the application replaces or removes them, by name.
--- Each is called as f(channel, args). debug/remote.lua registers remote inspection here.
Rpc.default_services = {}

-- Runs a service and replies. An error, or a result that cannot be sent, becomes an error reply.
local function serve(self, to, from, id, name, args)
  local f = self.served[name]
  local default = Rpc.default_services[name]
  if f == nil and default then f = function() return default(self.channel, args) end end
  if not f then
    local served = {}
    for _, known in ipairs(self.names) do
      if self.served[known] then served[#served + 1] = known end
    end
    return reply_error(self, to, id, "refused",
      ("%s does not serve '%s'%s"):format(self.channel.name, name, suggest.nearest(name, served)))
  end
  local ok, result = xpcall(f, first_line, args, from)
  if not ok then return reply_error(self, to, id, "error", errors.caught(result):sub(1, 1000)) end
  local text, problem = serialize.write(result, "result")
  if not text then return reply_error(self, to, id, "error", problem) end
  local _, code = reply(self, to, id, serialize.write(true) .. text)
  if code == "too big" then reply_error(self, to, id, code, "the result is too large to send") end
end

local function on_request(self, to, from, id, name, args)
  if self.serving >= SERVING_MAX then
    return reply_error(self, to, id, "would block", "too many requests are in progress")
  end
  self.serving = self.serving + 1
  serve(self, to, from, id, name, args)
  self.serving = self.serving - 1
end

local function on_reply(self, from, id, ok, text, at)
  local call = self.pending[id]
  local result = call and call.by_address[from]
  if not result then return end -- The call has already ended.
  local first, second
  first, at = serialize.read(text, at)
  if not at then
    self.malformed = self.malformed + 1
    return resolve(self, call, result, { code = "error", detail = "malformed reply" })
  end
  if ok then return resolve(self, call, result, { value = first }) end
  second = serialize.read(text, at)
  resolve(self, call, result, { code = tostring(first), detail = second })
end

-- ---- Incoming messages --------------------------------------------------------------------------

--- Tests whether a message (struct neap_msg) is an RPC request or reply.
---@type fun(m: ffi.cdata*): boolean
Rpc.is_rpc = C.neap_bind_is_rpc

local function read(self, text, address, name)
  local kind, second, third = text:sub(HEADER_SIZE, HEADER_SIZE), nil, nil
  if kind == "@" then kind = "?" end
  local id, at = serialize.read(text, HEADER_SIZE + 1)
  if at then second, at = serialize.read(text, at) end
  if at and kind == "!" then return on_reply(self, address, id, second, text, at) end
  if at and self.not_for_self[id] and address == self.channel.address then
    self.not_for_self[id] = nil
    return
  end
  if at then third, at = serialize.read(text, at) end
  if at and kind == "?" and type(id) == "number" and type(second) == "string" then
    return self.world:start(on_request, self, address, name, id, second, third)
  end
  self.malformed = self.malformed + 1
  if kind == "?" and type(id) == "number" then
    reply_error(self, address, id, "error", "malformed request")
  end
end

--- Decodes an RPC message. A request starts its service in a new coroutine, and a reply is stored
--- in the pending call. A malformed message is counted in self.malformed.
---@param m ffi.cdata* struct neap_msg, borrowed
function Rpc:on_message(m)
  read(self, ffi.string(m.body, m.len), message.address(m.from), message.name(m.from))
end

-- Handles queued RPC messages ahead of the other undelivered messages from their sender. `slot` is
-- the sender's index in the peer table. `kind` is "!" for replies or "@" for inspection requests.
local function expedite_all(self, slot, kind)
  while not self.private.closed do
    local m = C.neap_bind_inbox_take_matching(self.private.pointer, slot, PREFIX .. kind,
      HEADER_SIZE)
    if m == nil then return end
    if self.world.tracks_input then self.world:input { "pick", self.private.label, slot, kind } end
    local text, from, name = ffi.string(m.body, m.len), message.address(m.from),
      message.name(m.from)
    C.neap_bind_msg_free(m)
    read(self, text, from, name)
  end
end

-- Decides whether to search a sender's undelivered messages for remote inspection requests. There
-- may be many, so search only if the newest one is such a request, or once per SCAN_INTERVAL.
local function should_scan(self, slot)
  local newest = C.neap_bind_inbox_newest(self.private.pointer, slot)
  if newest == nil then return false end
  if Rpc.is_rpc(newest) and newest.body[#PREFIX] == ("@"):byte() then return true end
  local now = self.world:now()
  if now - (self.scanned[slot] or now - SCAN_INTERVAL) < SCAN_INTERVAL then return false end
  self.scanned[slot] = now
  return true
end

--- Takes RPC replies and remote inspection requests out of a sender's inbox and handles them now.
--- They would otherwise wait until the application has processed that sender's earlier messages.
---@param slot integer the sender's index in the peer table
function Rpc:expedite(slot)
  if self.count > 0 then expedite_all(self, slot, "!") end
  if not self.private.closed and should_scan(self, slot) then expedite_all(self, slot, "@") end
end

--- Removes and discards a queued RPC message while a recorded simulation is being replayed. The
--- original run handled that message at this point, ahead of its sender's other messages. The
--- replay only removes it, because a replay runs no application code.
---@param slot integer the sender's index in the peer table
---@param kind string "!" for a reply, "@" for an inspection request
function Rpc:replay_expedite(slot, kind)
  local m = C.neap_bind_inbox_take_matching(self.private.pointer, slot, PREFIX .. kind, HEADER_SIZE)
  if m ~= nil then C.neap_bind_msg_free(m) end
end

-- ---- Failures -----------------------------------------------------------------------------------

--- Handles a connection reset, in which any recent unicast to the member may have been lost.
--- Fails the calls to that member, and sends it an error for each request recently replied to. The
--- member ignores the error if the original reply did arrive.
---@param address string
function Rpc:on_reset(address)
  for _, id in ipairs(keys.sorted(self.pending)) do
    local call = self.pending[id]
    if call and call.sent_to == address then
      fail_call(self, call, "reset", "the request may have been lost")
    end
  end
  local ring = self.replied[address]
  if not ring then return end
  self.replied[address] = nil
  self.world:spawn(function()
    for _, id in ipairs(ring) do
      reply_error(self, address, id, "reset", "the reply was lost")
    end
  end)
end

--- Fails the calls to members that are no longer in the view, and to reunited members, which may
--- have skipped the request. Sends the replies that waited for this view.
---@param view ffi.cdata* struct neap_view, borrowed
function Rpc:view_changed(view)
  for _, early in ipairs(self.early_replies) do
    if self.private.by_address[early.to] then
      self.world:spawn(function() reply(self, early.to, early.id, early.text) end)
    end
  end
  self.early_replies = {}
  local reunited = {}
  for index = 0, view.reunited_count - 1 do
    reunited[message.address(view.reunited[index])] = true
  end
  for _, address in ipairs(keys.sorted(self.replied)) do
    if not self.private.by_address[address] then self.replied[address] = nil end
  end
  for _, id in ipairs(keys.sorted(self.pending)) do
    local call = self.pending[id]
    for _, address in ipairs(keys.sorted(call.by_address)) do
      if not self.private.by_address[address] then
        resolve(self, call, call.by_address[address], { code = "left" })
      elseif reunited[address] then
        resolve(self, call, call.by_address[address], { code = "split" })
      end
    end
  end
end

--- Fails all pending calls, because the stack has closed, failed or restarted.
---@param code string
---@param detail? string
function Rpc:fail_pending(code, detail)
  self.not_for_self = {}
  for _, id in ipairs(keys.sorted(self.pending)) do
    fail_call(self, self.pending[id], code, detail)
  end
end

return Rpc
