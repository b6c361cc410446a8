-- call: questions that the application asks other members, and their answers.
--
--     neap.serve(bob, "price", function(args, from) return prices[args.of] end)
--     neap.call(ann, "bob", "price", { of = "tea" }, { timeout = "2s" })     3
--
-- Both travel as messages that the application sends: a question in order with its sender's other
-- messages, an answer to who asked.  Their bodies begin with MARK, which no callback gets to see:
--
--     MARK ? number name args         MARK ! number true value | MARK ! number false code text
--     MARK @ number name args         a look (look.lua), which may pass callbacks that wait; the
--                                     number is below 0
--
-- A question is begun in its turn, between the messages before and after it; where its function
-- waits, the next one goes on.  An answer passes messages that wait behind a callback, so that a
-- callback can ask the very member whose message it has got.
--
-- Invariant: every question has an answer, or the end of who was asked, of a connection between the
-- two, or of its time.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"
local serialize = require "neap.base.serialize"

local Calls = {}
Calls.__index = Calls

local MARK = "\0neap call "
local HEAD = #MARK + 1
local NAME_MAX = 64
local PENDING_MAX = 1024 -- questions of this member that wait
local SERVING_MAX = 256  -- questions of others whose functions wait
local TIMEOUT = "5s"
local OPTIONS = { timeout = "any", loopback = "any" }
local LOOK = "neap.look" -- lua/neap/debug/remote.lua
local SCAN_AFTER = 100e6 -- ns between two searches of what waits behind a callback

function Calls.new(channel)
  return setmetatable({
    channel = channel, inside = channel[PRIVATE], world = channel[PRIVATE].world,
    served = {}, names = {}, serving = 0, scanned = {},
    pending = {}, count = 0, last = 0, -- by number
    answered = {}, -- by address: a ring of the numbers that it was answered last
    unread = 0, -- questions and answers that could not be read
  }, Calls)
end

-- ---- asking -------------------------------------------------------------------------------------

-- Rows of who is asked can be found by their names, too.
local Answers = {}

function Answers.__index(rows, name)
  for _, row in ipairs(rows) do
    if row.member == name then return row end
  end
end

local function finish(self, call)
  if not self.pending[call.number] then return end
  self.pending[call.number] = nil
  self.count = self.count - 1
  call.waiter.wake(true)
end

-- This member has said what it has to say, or never will.
local function settle(self, call, row, fields)
  if not row or row.done then return end
  row.done = true
  call.open = call.open - 1
  row.value, row.code, row.detail = fields.value, fields.code, fields.detail
  if call.open == 0 then finish(self, call) end
end

-- All that have not answered get this.
local function settle_all(self, call, code, detail)
  for _, row in ipairs(call.rows) do settle(self, call, row, { code = code, detail = detail }) end
end

-- Who is to answer: rows, by address, too.
local function targets(self, to, loopback)
  local rows, by_address = {}, {}
  local function add(name, address)
    local row = { member = name }
    rows[#rows + 1], by_address[address] = row, row
  end
  if to ~= nil then
    local peer, code, detail = self.inside.sending:peer(to)
    if not peer then return nil, code, detail end
    add(message.name(peer), message.address(peer))
    return rows, by_address
  end
  local view = self.inside.view
  if self.inside.closed then return nil, "closed" elseif not view then return nil, "not joined" end
  for index, name in ipairs(view.members) do
    if loopback ~= false or view.addresses[index] ~= self.channel.address then
      add(name, view.addresses[index])
    end
  end
  return rows, by_address
end

local function check(name, options)
  if type(name) ~= "string" or #name == 0 or #name > NAME_MAX then
    errors.raise("what is called has a name of 1 to %d bytes", NAME_MAX)
  end
  Options.check("call", options, OPTIONS)
end

-- Sends the question; its time runs meanwhile, so nobody waits for this.
local function ask(self, call, to, text, loopback)
  self.world:spawn(function()
    if not self.pending[call.number] then return end
    local ok, code, detail = self.channel:send(text, { to = to, loopback = loopback,
      oob = call.looks })
    call.sent_to = to
    if not ok then settle_all(self, call, code, detail) end
  end)
end

local function outcome(to, rows)
  for _, row in ipairs(rows) do row.done = nil end
  if to == nil then return setmetatable(rows, Answers) end
  if not rows[1].code then return rows[1].value end
  return nil, rows[1].code, rows[1].detail
end

-- One member: what it answers, or nil, code, detail.  All (`to` nil): a row for each.
function Calls:call(to, name, args, options)
  options = options or {}
  check(name, options)
  local limit = quantity.ns(options.timeout or TIMEOUT)
  local text, problem = serialize.write(args, "args")
  if not text then errors.raise("%s", problem) end
  self.world:must_wait "call"
  if self.count >= PENDING_MAX then
    return nil, "would block", ("%d calls wait already"):format(self.count)
  end
  local rows, by_address, detail = targets(self, to, options.loopback)
  if not rows then return nil, by_address, detail end
  if #rows == 0 then return outcome(to, rows) end
  self.last, self.count = self.last + 1, self.count + 1
  -- Looks have numbers below 0: a trace knows them, and their answers, by that (trace.lua).
  local call = { number = name == LOOK and -self.last or self.last, rows = rows,
    by_address = by_address, open = #rows, waiter = self.world:waiter(),
    looks = name == LOOK and to ~= nil }
  self.pending[call.number] = call
  ask(self, call, to and keys.sorted(by_address)[1], ("%s%s%s%s%s"):format(MARK,
    call.looks and "@" or "?", serialize.write(call.number), serialize.write(name), text),
    options.loopback)
  self.world:wait(call.waiter, limit > 0 and limit or nil)
  settle_all(self, call, "no answer", "not within " .. tostring(options.timeout or TIMEOUT))
  return outcome(to, rows)
end

-- ---- answering ----------------------------------------------------------------------------------

-- Serves calls of this name from now on; f(args, from) may wait.  nil: serves them no more.
function Calls:serve(name, f)
  check(name, {})
  if f ~= nil and type(f) ~= "function" then
    errors.raise("serve takes a name and a function, not a %s", type(f))
  end
  if self.served[name] == nil and f then table.insert(self.names, name) end
  self.served[name] = f or false
end

-- Nobody waits for more than PENDING_MAX answers.
local function remember(self, to, number)
  if not self.inside.by_address[to] then return end
  local ring = self.answered[to] or { at = 0 }
  self.answered[to] = ring
  ring.at = ring.at % PENDING_MAX + 1
  ring[ring.at] = number
end

local function answer(self, to, number, text)
  local body = ("%s!%s%s"):format(MARK, serialize.write(number), text)
  local ok, code = self.channel:send(body, { to = to })
  if ok then remember(self, to, number) end
  return ok, code
end

local function refuse(self, to, number, code, detail)
  return answer(self, to, number,
    ("%s%s%s"):format(serialize.write(false), serialize.write(code), serialize.write(detail)))
end

-- A mistake's first line; the rest of a traceback is of the machine that made it.
local function line_of(problem)
  return (errors.traceback(problem):match "^[^\n]*")
end

--- Services that every channel offers unless the application replaces or removes them, by name.
--- Each is called as f(channel, args). debug/remote.lua registers remote inspection here.
Calls.default_services = {}

-- Calls the function and answers; whatever is wrong with its result is an answer, too.
local function serve(self, to, from, number, name, args)
  local f = self.served[name]
  local default = Calls.default_services[name]
  if f == nil and default then f = function() return default(self.channel, args) end end
  if not f then
    local served = {}
    for _, known in ipairs(self.names) do
      if self.served[known] then served[#served + 1] = known end
    end
    return refuse(self, to, number, "refused",
      ("%s does not serve '%s'%s"):format(self.channel.name, name, suggest.nearest(name, served)))
  end
  local ok, result = xpcall(f, line_of, args, from)
  if not ok then return refuse(self, to, number, "error", result:sub(1, 1000)) end
  local text, problem = serialize.write(result, "its result")
  if not text then return refuse(self, to, number, "error", problem) end
  local _, code = answer(self, to, number, serialize.write(true) .. text)
  if code == "too big" then refuse(self, to, number, code, "its result") end
end

local function on_question(self, to, from, number, name, args)
  if self.serving >= SERVING_MAX then
    return refuse(self, to, number, "would block", "it serves too many already")
  end
  self.serving = self.serving + 1
  serve(self, to, from, number, name, args)
  self.serving = self.serving - 1
end

local function on_answer(self, from, number, ok, text, at)
  local call = self.pending[number]
  local row = call and call.by_address[from]
  if not row then return end -- Too late.
  local first, second
  first, at = serialize.read(text, at)
  if not at then
    self.unread = self.unread + 1
    return settle(self, call, row, { code = "error", detail = "its answer cannot be read" })
  end
  if ok then return settle(self, call, row, { value = first }) end
  second = serialize.read(text, at)
  settle(self, call, row, { code = tostring(first), detail = second })
end

-- ---- what arrives -------------------------------------------------------------------------------

-- Is it one of ours?
function Calls.is(m)
  return m.len >= HEAD and m.body[0] == 0 and ffi.string(m.body, #MARK) == MARK
end

local function read(self, text, address, name)
  local kind, second, third = text:sub(HEAD, HEAD), nil, nil
  if kind == "@" then kind = "?" end
  local number, at = serialize.read(text, HEAD + 1)
  if at then second, at = serialize.read(text, at) end
  if at and kind == "!" then return on_answer(self, address, number, second, text, at) end
  if at then third, at = serialize.read(text, at) end
  if at and kind == "?" and type(number) == "number" and type(second) == "string" then
    return self.world:start(on_question, self, address, name, number, second, third)
  end
  self.unread = self.unread + 1
  if kind == "?" and type(number) == "number" then
    refuse(self, address, number, "error", "the question cannot be read")
  end
end

-- Takes one that is the next of its sender.
function Calls:take(m)
  read(self, ffi.string(m.body, m.len), message.address(m.from), message.name(m.from))
end

-- Takes all of this kind that wait behind this sender's callback.
local function pick_all(self, slot, kind)
  while not self.inside.closed do
    local m = C.neap_bind_pick(self.inside.pointer, slot, MARK .. kind, HEAD)
    if m == nil then return end
    if self.world.watched then self.world:input { "pick", self.inside.label, slot, kind } end
    local text, from, name = ffi.string(m.body, m.len), message.address(m.from),
      message.name(m.from)
    C.neap_bind_msg_free(m)
    read(self, text, from, name)
  end
end

-- Is it worth a search for looks?  What waits may be long: the last that came is looked at each
-- time, all of it now and then.
local function may_look(self, slot)
  local last = C.neap_bind_last(self.inside.pointer, slot, MARK .. "@", HEAD)
  if last ~= 1 then return last == 2 end
  local now = self.world:now()
  if now - (self.scanned[slot] or now - SCAN_AFTER) < SCAN_AFTER then return false end
  self.scanned[slot] = now
  return true
end

-- Takes answers and looks among what waits behind this sender's callback, or for a handler.
function Calls:pick(slot)
  if self.count > 0 then pick_all(self, slot, "!") end
  if not self.inside.closed and may_look(self, slot) then pick_all(self, slot, "@") end
end

-- The same in a run that is played again, where nobody waits for it.
function Calls:pick_again(slot, kind)
  local m = C.neap_bind_pick(self.inside.pointer, slot, MARK .. kind, HEAD)
  if m ~= nil then C.neap_bind_msg_free(m) end
end

-- ---- the end ------------------------------------------------------------------------------------

-- Unicasts to this member are lost, and nobody knows which: questions to it end, and it hears the
-- same of its own.  Where the answer has arrived, that comes too late and does no harm.
function Calls:on_reset(address)
  for _, number in ipairs(keys.sorted(self.pending)) do
    local call = self.pending[number]
    if call and call.sent_to == address then
      settle_all(self, call, "reset", "the question may be lost")
    end
  end
  local ring = self.answered[address]
  if not ring then return end
  self.answered[address] = nil
  self.world:spawn(function()
    for _, number in ipairs(ring) do
      refuse(self, address, number, "reset", "its answer is lost")
    end
  end)
end

-- Who is gone does not answer.
function Calls:view_changed()
  for _, address in ipairs(keys.sorted(self.answered)) do
    if not self.inside.by_address[address] then self.answered[address] = nil end
  end
  for _, number in ipairs(keys.sorted(self.pending)) do
    local call = self.pending[number]
    for _, address in ipairs(keys.sorted(call.by_address)) do
      if not self.inside.by_address[address] then
        settle(self, call, call.by_address[address], { code = "left" })
      end
    end
  end
end

-- Nobody's answer will come.
function Calls:reset(code, detail)
  for _, number in ipairs(keys.sorted(self.pending)) do
    settle_all(self, self.pending[number], code, detail)
  end
end

return Calls
