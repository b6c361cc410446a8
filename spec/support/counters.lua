-- A replicated counter application for state transfer specs.
--
-- Each message increments the counter of its sender. Increments are not idempotent, so a lost or
-- duplicated message makes the replicas differ. The state also holds the last applied seqno of
-- each sender, which reveals a duplicate.
--
--     local c = counters.new { seed = 3, names = { "ann", "bob" } }
--     c:start_sender("ann", 100, "2ms")
--     c:get("bob", { timeout = "5s" })
--     c:quiesce()
--     c:check { "ann", "bob" }

local neap = require "neap"
local seeds = require "support.seeds"

local counters = {}

local Counters = {}
Counters.__index = Counters

local function text_of(state)
  local entries = {}
  for from, entry in pairs(state) do
    entries[#entries + 1] = ("%s=%d/%d"):format(from, entry.n, entry.last)
  end
  table.sort(entries)
  return table.concat(entries, " ")
end

local function state_of(text)
  local state = {}
  for from, n, last in text:gmatch "([^ =]+)=(%d+)/(%d+)" do
    state[from] = { n = tonumber(n), last = tonumber(last) }
  end
  return state
end

--- Creates the group.
---@param options table `seed`, `latency`, `names`, `with`; `faults` (for sim:set, after joining);
---  `stack`; `stacks` and `delivery_delay` (by member name); `filler` (bytes of padding in the
---  state); `write_delay` (time between the provider's writes)
function counters.new(options)
  local c = setmetatable({ options = options, members = {}, states = {}, busy = 0, problems = {},
    replayed = 0, sent = {}, received = {}, aborts = 0 }, Counters)
  local seed = options.seed or 1
  c.sim = neap.sim { seed = seed, latency = options.latency or "1ms", direct = seed % 2 == 0 }
  for _, name in ipairs(options.names or { "ann", "bob" }) do
    c:join(name)
    c.sim:run "2s"
  end
  c.sim:set(options.faults or {})
  return c
end

--- Records a failure for Counters:check to raise. Takes string.format arguments.
function Counters:problem(text, ...)
  self.problems[#self.problems + 1] = text:format(...)
end

--- Increments the sender's counter at member `name`. Records a failure for a duplicate.
function Counters:apply(name, msg)
  local entry = self.states[name][msg.from] or { n = 0, last = 0 }
  self.states[name][msg.from] = entry
  if msg.replayed then self.replayed = self.replayed + 1 end
  if msg.seqno <= entry.last then
    self:problem("%s: message from %s has seqno %d after %d", name, msg.from, msg.seqno, entry.last)
  end
  entry.n, entry.last = entry.n + 1, msg.seqno
end

--- Provides the counters of member `name`, followed by padding, as the state for a transfer.
--- Normally returns the state as a string. With options.write_delay, writes it to `out` in pieces
--- and sleeps between them, so that messages arrive during the transfer.
function Counters:provide_state(name, out)
  local options = self.options
  local filler = ("."):rep(options.filler or 0)
  if not options.write_delay then return text_of(self.states[name]) .. "|" .. filler end
  neap.sleep(options.write_delay)
  out:write(text_of(self.states[name]) .. "|")
  for at = 1, #filler, 50000 do
    out:write(filler:sub(at, at + 49999))
    neap.sleep(options.write_delay)
  end
end

--- Returns the channel event handlers of a member.
function Counters:handlers(name)
  local chunks, before
  return {
    message = function(msg)
      local delay = self.options.delivery_delay and self.options.delivery_delay[name]
      if delay then neap.sleep(delay) end
      self:apply(name, msg)
    end,
    state_request = function(out) return self:provide_state(name, out) end,
    state = {
      begin = function()
        chunks, before = {}, text_of(self.states[name])
      end,
      chunk = function(text) chunks[#chunks + 1] = text end,
      commit = function()
        if text_of(self.states[name]) ~= before then
          self:problem("%s applied messages during a state transfer", name)
        end
        local text = table.concat(chunks)
        if #text:match "|(%.*)$" ~= (self.options.filler or 0) then
          self:problem("%s received a truncated or corrupt state", name)
        end
        self.states[name] = state_of(text:match "^[^|]*")
        self.received[name] = (self.received[name] or 0) + 1
      end,
      abort = function()
        chunks = {}
        self.aborts = self.aborts + 1
      end,
    },
    warning = self.options.warning,
  }
end

--- Opens a channel with empty counters as self.members[name]. Returns it if options.now is set.
function Counters:join(name, options)
  self.states[name] = {}
  self.members[name] = self.sim:join("count", {
    stack = (self.options.stacks or {})[name] or self.options.stack
      or "spec/support/fixtures/checked_state.lua",
    name = name, with = self.options.with,
    on = self:handlers(name) })
  self.members[name]:state_transfers():keep() -- The spec decides when the member fetches.
  if options and options.now then return self.members[name] end
end

--- Sends `count` increments, one per `interval`. The optional suffix(i) extends the i-th body.
function Counters:start_sender(name, count, interval, suffix)
  self.busy = self.busy + 1
  self.sim:spawn(function()
    local channel = self.members[name]
    for i = 1, count do
      if not channel:is_open() then break end
      local body = name .. i .. (suffix and suffix(i) or "")
      if channel:send(body) then self.sent[name] = (self.sent[name] or 0) + 1 end
      neap.sleep(interval)
    end
    self.busy = self.busy - 1
  end)
end

--- Starts get_state(options). Returns a table that receives `ok`, `code`, `detail`, `from` and
--- `at` (virtual time in ms) when the call ends.
function Counters:get(name, options)
  local result = {}
  self.sim:spawn(function()
    result.ok, result.code, result.detail = self.members[name]:get_state(options)
    result.at = self.sim:now() / 1e6
    if result.ok then result.code, result.from = nil, result.code.from end
  end)
  return result
end

--- Stops network faults and waits for the senders to finish. Then runs the simulation for `time`
--- (default 5 s), and after that until it is idle.
function Counters:quiesce(time)
  self.sim:set { loss = 0, duplicate = 0, reorder = 0, jitter = "0ms" }
  for _ = 1, 100 do
    self.sim:run "1s"
    if self.busy == 0 then break end
  end
  self.sim:run(time or "5s")
  self.sim:settle()
end

--- Asserts that the named members have equal counters and that no failure was recorded.
--- Returns the counters as text.
function Counters:check(names)
  for _, text in ipairs(self.sim:violations()) do self:problem("%s", text) end
  if #self.problems > 0 then error(table.concat(self.problems, "\n"), 2) end
  local first
  for _, name in ipairs(names) do
    local text = text_of(self.states[name])
    first = first or text
    if text ~= first then
      error(("%s has %s\n%s has %s"):format(names[1], first, name, text), 2)
    end
  end
  return first
end

counters.each_seed = seeds.each
counters.text_of = text_of

return counters
