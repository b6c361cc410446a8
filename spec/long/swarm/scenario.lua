-- The application side of a swarm run: members join, send, receive, transfer state and crash.
--
-- Every send, delivery and view is reported to the oracle. After recovery, check_end also verifies
-- that no call is still blocked and that the layers have released their buffers.

local PRIVATE = require "neap.runtime.private"
local CallOracle = require "long.swarm.call_oracle"
local Confirmations = require "long.swarm.confirmations"
local Oracle = require "long.swarm.oracle"
local Rng = require "long.swarm.rng"
local Unreliable = require "long.swarm.unreliable"
local calls = require "long.swarm.calls"
local keys = require "neap.base.keys"
local maps = require "long.swarm.maps"
local neap = require "neap"
local operations = require "long.swarm.operations"
local partitions = require "long.swarm.partitions"
local quantity = require "neap.base.quantity"

local DELIBERATE_ERROR = "deliberate error in a message callback"
local TIMER_SLACK_NS = 2e6 -- Timers are rounded up to milliseconds.

local Scenario = {}
Scenario.__index = Scenario

--- Creates a scenario with no members, for a plan from swarm.plan.
function Scenario.new(plan, sim)
  local self = setmetatable({
    plan = plan, sim = sim, rng = plan.rng, oracle = Oracle.new(), names = {},
    -- Indexed by member name.
    channels = {}, addresses = {}, gone = {}, paused = {}, finished = {}, replicas = {},
    resumed_at = {},
    api_rng = Rng.new(plan.seed + 0.8125), -- For the choices of plan.has.operations.
    ack_rng = Rng.new(plan.seed + 0.984375), -- For those of plan.has.ack_counts.
    name_of = {}, -- By address.
    -- One entry per state provided so far: a snapshot of the multicasts that its provider had.
    states = {},
    breakpoints = {}, -- The function that handles each breakpoint, by id.
    crash_points = {}, -- The ids of the breakpoints that will crash a member.
    active_faults = 0, -- Coroutines that are still injecting faults.
    last_view_time = 0,
    labels = 0, -- Number of the last message generated.
    echoes = 300, -- Remaining sends from callbacks; the limit prevents endless chains of replies.
    waiting = 0, -- Sends that have not returned.
    invoked = {}, -- The number of other operations that have not returned, by description.
    crashed = 0,
    large_bytes = 0, -- The part of plan.large_bytes that faults.large_messages has used.
    coverage = {}, -- How often each kind of event has happened.
  }, Scenario)
  self.confirmations, self.call_oracle = Confirmations.new(self), CallOracle.new(self.oracle)
  self.unreliable = Unreliable.new(self)
  return self
end

local descriptions = {}

--- Returns the description of a stack. Loading its files for every join would take much time.
function Scenario.describe_stack(stack)
  if type(stack) ~= "string" then return stack end
  descriptions[stack] = descriptions[stack] or neap.stack(stack)
  return descriptions[stack]
end

--- Adds `amount`, by default 1, to a coverage counter.
function Scenario:count(event, amount)
  self.coverage[event] = (self.coverage[event] or 0) + (amount or 1)
end

--- Prints a line with the virtual time if plan.verbose is set. Takes string.format arguments.
function Scenario:log(format, ...)
  if self.plan.verbose then print(("%11.6f " .. format):format(self.sim:now() / 1e9, ...)) end
end

--- Logs a view, with its parts if it is the result of a merge.
function Scenario:log_view(name, view)
  local parts = {}
  for index, part in ipairs(view.parts) do parts[index] = table.concat(part.members, " ") end
  self:log("%s installs %s: %s%s", name, view.id, table.concat(view.members, " "),
    view.merged and "; merged from " .. table.concat(parts, " | ") or "")
end

--- Counts and logs a fault.
function Scenario:on_fault(kind, detail)
  self:count(kind)
  self:log("FAULT %s: %s", kind, detail)
end

--- Starts a coroutine that injects faults. The recovery phase waits for it.
function Scenario:spawn_fault(f)
  self.active_faults = self.active_faults + 1
  self.sim:spawn(function()
    f()
    self.active_faults = self.active_faults - 1
  end)
end

-- Returns a body of `size` bytes: `label` padded with spaces, or its last `size` bytes if too long.
local function body_of(label, size)
  if size == 0 then return "" end
  if size <= #label then return label:sub(-size) end
  return label .. (" "):rep(size - #label)
end

--- Returns a random message size in bytes, or the one that faults.large_messages has asked for.
function Scenario:size()
  local rng, has = self.rng, self.plan.has
  local kind, large_size = rng:real(), self.large_size
  self.large_size = nil
  if large_size then return large_size end
  if kind < 0.1 then return rng:between(0, 3) end
  if kind < 0.8 or not has.big then return rng:between(10, 1500) end
  if kind < 0.97 then return rng:between(1500, 30000) end
  return rng:between(30000, 200000)
end

--- Returns true if the member has an open channel and has not crashed or started to leave.
function Scenario:is_alive(name)
  local channel = self.channels[name]
  return channel and channel:is_open() and not self.gone[name]
end

--- Returns the names of the live members.
function Scenario:alive()
  local list = {}
  for _, name in ipairs(self.names) do
    if self:is_alive(name) then list[#list + 1] = name end
  end
  return list
end

--- Returns a random message, in the form that Oracle:on_send takes, and the options for sending it.
--- Returns nil if the member has no view.
function Scenario:random_message(name)
  local rng, has = self.rng, self.plan.has
  local channel = self.channels[name]
  local view = channel:view()
  if not view then return end
  self.labels = self.labels + 1
  local options, message = {}, {}
  if has.unicasts and rng:chance(0.3) then
    local to = rng:pick(view.addresses)
    options.to, message.to = to, to
  end
  if has.oob and rng:chance(0.2) then options.oob, message.oob = true, true end
  if has.no_loopback and rng:chance(0.2) then options.loopback, message.loopback = false, false end
  if has.rsvp and rng:chance(self.plan.rsvp_probability or 0.15) then
    options.rsvp = rng:pick { "completion", "delivery", "reception", true }
    options.wait = false
  end
  local label = ("%s %s #%d"):format(name, message.to and "to one" or "to all", self.labels)
  local size = self:size()
  if message.oob or has.table_losses and message.to then size = math.max(size, #label) end
  message.body = body_of(label, size)
  return message, options
end

--- Returns true once the member's application has seen the views that its stack has now, or false
--- if it never will. Without ordered delivery, it has seen them already.
function Scenario.await_views() return true end

--- Error codes that a call may legitimately return while faults are being injected.
Scenario.EXPECTED_ERRORS = {
  ["not a member"] = true, closed = true, reset = true, ["would block"] = true, timeout = true,
  left = true, ["not joined"] = true, refused = true, split = true,
}

--- Returns a random value for the option `timeout`.
function Scenario:timeout() return self.api_rng:pick { 0, 0, "3ms", "200ms", "2s", "30s" } end

--- Checks that an operation that returns now has kept its deadline, which counts from the end of
--- the member's last pause if that is later. `timeout` may be nil or 0.
function Scenario:check_deadline(name, what, started, timeout)
  if not timeout or timeout == 0 or self.paused[name] then return end
  local deadline = math.max(started, self.resumed_at[name] or 0) + tonumber(quantity.ns(timeout))
  if self.sim:now() > deadline + TIMER_SLACK_NS then
    self.oracle:fail("deadline: %s at %s took %.3f s with a timeout of %s", what, name,
      (self.sim:now() - started) / 1e9, timeout)
  end
end

--- Calls f, which performs the operation `what` at a member, and returns its results. Counts it,
--- and checks that it returns: within `timeout` if that is a limit, or else after the faults.
function Scenario:invoke(name, what, timeout, f)
  local key, started = what .. " at " .. name, self.sim:now()
  self.invoked[key] = (self.invoked[key] or 0) + 1
  local ok, code, detail, results = f()
  self.invoked[key] = self.invoked[key] - 1
  self:log("%s, begun at %.6f: %s", key, started / 1e9, ok and "done" or code)
  self:count(("operations, %s%s"):format(what, ok and "" or ", failed"))
  self:check_deadline(name, what, started, timeout)
  return ok, code, detail, results
end

--- Passes the message `entry`, from Oracle:on_send, to channel:send and returns its results. A
--- subclass may record more, and gets `true` as a fourth argument if the caller is a callback.
function Scenario.transmit(_, channel, entry, options) return channel:send(entry.body, options) end

local WAIT_FOR = { "all", "majority", "majority", 1, 2, 3 }

-- Sometimes changes rsvp.wait_for, and sometimes gives a synchronous multicast that option. Returns
-- the value that applies to a send with `options`.
local function choose_wait_for(self, channel, options)
  if not self.plan.has.ack_counts or not options.rsvp then return "all" end
  local rng, rsvp = self.ack_rng, channel:is_open() and channel.stack.rsvp
  if rsvp and rng:chance(0.2) then rsvp.wait_for = rng:pick(WAIT_FOR) end
  if options.to then return "all" end
  if rng:chance(0.5) then options.wait_for = rng:pick(WAIT_FOR) end
  return options.wait_for or rsvp and rsvp.wait_for
end

--- Sends one random message and, if it is synchronous, waits for the acks. Yields.
function Scenario:send(name)
  local channel = self.channels[name]
  local message, options = self:random_message(name)
  if not message then return end
  local view, started = channel:view(), self.sim:now()
  if options.rsvp and self.plan.has.operations and self.api_rng:chance(0.3) then
    options.timeout = self:timeout()
  end
  local wait_for = choose_wait_for(self, channel, options)
  local entry = self.oracle:on_send(channel.address, name, message)
  self.waiting = self.waiting + 1
  local ok, code, detail = self:transmit(channel, entry, options)
  self.waiting = self.waiting - 1
  -- Determine when the receivers ack. `rsvp = true` leaves that to the parameter rsvp.ack_on, which
  -- is known to be "delivery" only if this run never changes parameters.
  local ack_on = options.rsvp
  if ack_on == true then ack_on = self.plan.has.changes and "reception" or "delivery" end
  if not ok then
    entry.refused = true
    self:check_deadline(name, "send", started, options.timeout)
    if not Scenario.EXPECTED_ERRORS[code] then
      self.oracle:fail("send: unexpected error at %s: %s (%s)", name, tostring(code),
        tostring(detail))
    end
    return
  end
  if options.rsvp then
    self.waiting = self.waiting + 1
    ok, code, detail = ok:wait()
    self.waiting = self.waiting - 1
    self:check_deadline(name, "send", started, options.timeout)
    if code == "split" or ok and code.split then self:count "synchronous sends ended by a merge" end
    if ok or code == "error" then
      self.confirmations:check_handlers(entry, options.rsvp, ack_on, ok, detail or code)
    end
    if ok then
      self:count(("confirmed, %s of a %s"):format(ack_on, options.to and "unicast" or "multicast"))
      if wait_for ~= "all" then self:count "multicasts confirmed by some members" end
      self.confirmations:check(name, entry, view, ack_on, code, wait_for)
    elseif code == "error" then
      self:count "synchronous sends failed by a callback"
    elseif code == "too few" then
      self:count "multicasts with too few members"
      self.confirmations:check_too_few(name, entry, view, detail, wait_for)
    elseif not Scenario.EXPECTED_ERRORS[code] then
      self.oracle:fail("rsvp: unexpected error at %s: %s", name, tostring(code))
    end
  end
end

--- Suspends the calling coroutine for `ms` milliseconds, which may be fractional.
function Scenario:sleep(ms)
  neap.sleep(("%dus"):format(math.floor(ms * 1000)))
end

--- The message callback of member `name`. Reports the delivery to the oracle, which checks the
--- guarantees. If the run enables these faults, it randomly sleeps, sends a message or raises an
--- error.
function Scenario:on_message(name, message)
  local channel = self.channels[name]
  local rng, has = self.rng, self.plan.has
  local token = self.oracle:on_receive(channel.address, name, message)
  self:count "messages delivered"
  if has.stalled_callbacks and rng:chance(0.002) then self:sleep(rng:between(1000, 6000)) end
  if has.slow_callbacks and rng:chance(0.05) then self:sleep(rng:pick { 0, 5, 40, 200 }) end
  -- The member may have restarted while this callback slept.
  if has.from_callbacks and self.echoes > 0 and rng:chance(0.1)
    and self.channels[name] == channel then
    self.echoes = self.echoes - 1
    self:echo(name)
  end
  self.oracle:on_done(token)
  if has.callback_errors and rng:chance(0.02) then
    self.confirmations:on_raised(name, { message })
    error(DELIBERATE_ERROR)
  end
end

--- Passes a delivered message to the workload that has sent it.
function Scenario:dispatch(name, message)
  if Unreliable.owns(message) then return self.unreliable:on_message(name, message) end
  return self:on_message(name, message)
end

--- The batch callback of member `name`. It raises an error only after the last message.
function Scenario:on_batch(name, messages)
  local channel, failure = self.channels[name], nil
  self:count "batches delivered"
  for _, message in ipairs(messages) do
    if self.channels[name] ~= channel then break end
    local ok, problem = pcall(self.dispatch, self, name, message)
    if not ok then failure = failure or problem end
  end
  if not failure then return end
  self.confirmations:on_raised(name, messages)
  error(failure, 0)
end

--- Sends an asynchronous message from inside a callback. The send is allowed to fail.
function Scenario:echo(name)
  local channel = self.channels[name]
  local message, options = self:random_message(name)
  if not message then return end
  options.rsvp, options.wait = nil, nil
  local entry = self.oracle:on_send(channel.address, name, message)
  entry.refused = not self:transmit(channel, entry, options, true)
end

--- Calls stack:set and records a violation if it fails with an unexpected error code.
function Scenario:set(name, settings, options)
  local ok, code, detail = self.channels[name].stack:set(settings, options)
  if not ok and code ~= "timeout" and not self.EXPECTED_ERRORS[code] then
    self.oracle:fail("set: unexpected error at %s: %s (%s)", name, tostring(code),
      tostring(detail))
  end
  return ok
end

--- Returns true if crashing the member leaves two survivors and stays within the crash limit.
function Scenario:can_crash(name)
  return #self:alive() > 2 and self:is_alive(name) and self.crashed < 2 * self.plan.count
    and name ~= self.plan.survivor
end

--- Crashes a member and informs the oracle.
function Scenario:crash(name)
  self.crashed = self.crashed + 1
  self.gone[name] = true
  local address = self.addresses[name] or self.channels[name].address -- It may have no view yet.
  if address then self.oracle:gone(address) end
  local silent = self.rng:chance(0.5)
  self:on_fault(silent and "kills, silent" or "kills, ordinary", name)
  self.sim:kill(name, { silent = silent })
end

--- Restarts a crashed member under the same name after a random delay. Yields.
function Scenario:restart(name)
  self:sleep(self.rng:pick { 1, 500, 5000 })
  while self.offline == name do self:sleep(500) end -- It could not open its sockets.
  self:on_fault("restarts", name)
  self:join(name)
end

--- Pauses a member for `ms` milliseconds, unless it is paused already. Yields.
function Scenario:pause(name, ms)
  if self.paused[name] or not self:is_alive(name) then return end
  self:on_fault("pauses", ("%s for %d ms"):format(name, ms))
  self.paused[name], self.disrupted = true, true
  self.sim:pause(name)
  self:sleep(ms)
  if self:is_alive(name) then self.sim:resume(name) end
  self.paused[name], self.resumed_at[name] = nil, self.sim:now()
end

--- Cuts `links`, by default those of a random partition, and returns them.
function Scenario:partition(links)
  links = links or partitions.draw(self.rng, self.names)
  self:on_fault("partitions, " .. links.shape, partitions.describe(links))
  self.disrupted = true
  for _, link in ipairs(links) do self.sim:cut(link) end
  return links
end

--- Restores all links.
function Scenario:heal()
  self:log "HEAL"
  self.sim:heal()
end

--- Makes a member send a few extra messages, so that some are in flight at a critical moment.
function Scenario:send_burst(name)
  local channel = self.channels[name]
  self.sim:spawn(function()
    for _ = 1, 2 do
      if self.channels[name] == channel and self:is_alive(name) then self:send(name) end
      self:sleep(self.rng:pick { 0.1, 2, 40 })
    end
  end)
end

-- Tests whether an open channel has the layer. Some layers are only in the channels of the maps.
local function is_in_use(sim, layer)
  for _, channel in ipairs(sim.world:list_channels()) do
    if keys.set(channel.stack:layers())[layer] then return true end
  end
  return false
end

--- Calls f(name) whenever a member is about to send or, by a random choice, to receive a message of
--- the given layer and type. Returns the id of the breakpoint.
function Scenario:set_breakpoint(layer, kind, f)
  local on_send = self.rng:chance(0.5) or not is_in_use(self.sim, layer)
  local id = self.sim:stop_when { header = layer, type = kind,
    layer = on_send and self.plan.transport or layer, direction = on_send and "down" or "up" }
  self.breakpoints[id] = f
  return id
end

--- Removes all breakpoints set by faults.crash_points.
function Scenario:clear_crash_points()
  for _, id in ipairs(self.crash_points) do self.sim:stop_clear(id) end
  self.crash_points = {}
end

--- Advances virtual time by `seconds`, and handles the breakpoints that are hit meanwhile.
function Scenario:run(seconds)
  local goal = self.sim:now() + seconds * 1e9
  repeat
    local ok, _, hit = self.sim:run(("%.0fns"):format(goal - self.sim:now()))
    if not ok then self.breakpoints[hit.stop](hit.member) end
  until ok
end

--- Returns the record of what the member at `address` has delivered, which stands for its state.
function Scenario:snapshot(address)
  local state = self.oracle:state_of(address)
  state.updates = self.call_oracle:state_of(address)
  return state
end

--- Replaces the record of what a member has delivered with a result of Scenario:snapshot.
function Scenario:install(address, state)
  self.oracle:on_state(address, state)
  self.call_oracle:on_state(address, state.updates)
end

--- Handles a state request. Saves a snapshot of the member's deliveries in self.states, and sends
--- its index, followed by padding, as the state.
function Scenario:provide_state(name, out)
  local rng, channel = self.rng, self.channels[name]
  local pauses, size = rng:chance(0.5), rng:pick { 0, 10, 3000, 200000 }
  if pauses then self:sleep(rng:between(0, 300)) end
  -- The member may have crashed during the sleep. One that is only leaving still provides state.
  if not channel:is_open() then return "" end
  local states = self.states
  states[#states + 1] = self:snapshot(channel.address)
  local text = ("%d:"):format(#states) .. ("."):rep(size)
  states[#states].text = text
  if not pauses then return text end
  self:sleep(rng:between(0, 300)) -- Messages delivered from now on are not in the snapshot.
  for at = 1, #text, 20000 do
    if not out:write(text:sub(at, at + 19999)) then return end
    self:sleep(rng:between(0, 20))
  end
end

--- Returns the state transfer callbacks of a member. They verify a received state, and then replace
--- the member's recorded deliveries in the oracle with those of the provider.
function Scenario:state_handlers(name)
  local parts
  return {
    begin = function() parts = {} end,
    chunk = function(text)
      parts[#parts + 1] = text
      if self.plan.has.slow_callbacks and self.rng:chance(0.1) then
        self:sleep(self.rng:between(0, 50))
      end
    end,
    commit = function()
      local text = table.concat(parts)
      local state = self.states[tonumber(text:match "^(%d+):")]
      if not state or state.text ~= text then
        self.oracle:fail("state: %s received a truncated or corrupt state", name)
      else
        self:log("%s installs the state of %s", name, state.providers[1].name)
        self:install(self.channels[name].address, state)
      end
    end,
    abort = function() parts = nil end,
  }
end

--- Calls get_state and records a violation if it fails with an unexpected code. Yields.
--- Returns true, or false with the error code and detail.
function Scenario:fetch(name, options)
  if self.plan.has.operations and not self.recovering then operations.spawn(self, calls.call) end
  local ok, code, detail = self:invoke(name, "get_state", options.timeout, function()
    return self.channels[name]:get_state(options)
  end)
  if ok then
    self:count "state transfers completed"
    return true
  end
  self:count "state transfers aborted"
  if code ~= "no answer" and not Scenario.EXPECTED_ERRORS[code] then
    self.oracle:fail("state: unexpected error at %s: %s (%s)", name, tostring(code),
      tostring(detail))
  end
  return false, code, detail
end

--- Checks that after recovery every member can fetch the state in each transfer mode.
function Scenario:check_final_transfers()
  -- A joiner whose fetches have all failed provides no state until it has declared its own valid.
  for _, name in ipairs(self:alive()) do
    self.sim:spawn(function() self.channels[name]:get_state { from = name } end)
  end
  for _, name in ipairs(self:alive()) do
    for _, mode in ipairs(self.plan.state_modes) do
      local stack = self.channels[name].stack
      stack.state_transfer.mode, stack.barrier.max_close_time = mode, "60s"
      local ok, code, detail
      self.sim:spawn(function() ok, code, detail = self:fetch(name, { timeout = "1min" }) end)
      for _ = 1, 61 do
        if ok == nil then self.sim:run "1s" end
      end
      if not ok then
        self.oracle:fail("state: final transfer to %s failed in mode %s: %s (%s)", name, mode,
          tostring(code), tostring(detail))
      end
    end
  end
end

-- About half of the members have metadata.
local function metadata_of(name) return name:byte() % 2 == 1 and name:rep(100) or "" end

-- Checks the metadata in a view. Entries may be unknown, except after recovery.
local function check_metadata(self, name, view, is_final)
  for index, address in ipairs(view.addresses) do
    local owner, metadata = self.name_of[address], view.metadata[index]
    if is_final and not (metadata and view.ips[index])
      or metadata and owner and metadata ~= metadata_of(owner) then
      self.oracle:fail("view: %s has wrong details of %s in %s", name, view.members[index], view.id)
    end
  end
end

--- The view callback of member `name`. Checks that the member has kept its address, and that no
--- live member is excluded unless a fault may have kept it from answering.
function Scenario:on_view(name, address, view)
  self:log_view(name, view)
  self.last_view_time = self.sim:now()
  local known = self.addresses[name]
  if known and known ~= address then
    self.oracle:gone(known)
    self.oracle:fail("merge: %s changed its address before view %s", name, view.id)
  end
  self.addresses[name], self.name_of[address] = address, name
  local views, present = self.oracle:member(address, name).views, keys.set(view.addresses)
  for _, other in ipairs(#views > 0 and views[#views].addresses or {}) do
    local member = self.oracle.members[other]
    if not present[other] and member and not member.gone and not self.gone[name]
      and not (self.disrupted or self.plan.drops_packets) then
      self.oracle:fail("view: %s excluded %s, which was always reachable", name, member.name)
    end
  end
  check_metadata(self, name, view)
  self.oracle:on_view(address, name, view)
  if self.gone[name] then self.oracle:gone(address) end
  if view.merged and self.rng:chance(0.5) then self:send_burst(name) end
  if self.plan.on_view then self.plan.on_view(self, name) end
end

--- Opens a member's channel and starts the coroutines that send its messages and write its map.
function Scenario:join(name)
  local channel
  channel = self.sim:join("swarm", {
    stack = self.describe_stack(self.plan.stack), name = name, with = self.plan.with_of[name],
    metadata = metadata_of(name),
    on = {
      state_request = self.plan.has.states and function(out) return self:provide_state(name,
        out) end or nil,
      state = self.plan.has.states and self:state_handlers(name) or nil,
      view = function(view) self:on_view(name, channel.address, view) end,
      decision = function(decision) self:log("%s: %s %s", name, decision.peer, decision.text) end,
      error = function(text)
        if text:find("cannot fetch the state after joining", 1, true) then
          -- The faults can make it fail. The scenario's calls need the member to answer.
          self:count "automatic fetches that failed"
          self.sim:spawn(function() channel:get_state { from = channel.address } end)
        elseif not (text:find(DELIBERATE_ERROR, 1, true) or text:find(calls.RAISED, 1, true)) then
          self.oracle:fail("callback: %s: %s", name, text)
        end
      end,
      warning = function(warning) self:log("%s warns: %s", name, warning.text) end,
    },
  })
  if self.plan.has.operations and self.api_rng:chance(0.25) then
    channel:on("batch", function(messages) self:on_batch(name, messages) end)
  else
    channel:on("message", function(message) self:dispatch(name, message) end)
  end
  calls.serve(self, channel)
  -- An inbox this small overflows, so that dropped messages must be retransmitted.
  if self.plan.has.small_inboxes then channel[PRIVATE].pointer.rx_limit = 20000 end
  self.channels[name], self.name_of[channel.address] = channel, name
  self.gone[name], self.finished[name], self.addresses[name] = nil, nil, nil
  local function is_running() return self:is_alive(name) and self.channels[name] == channel end
  if self.plan.map_stack then self.sim:spawn(maps.run, self, name, is_running) end
  if self.plan.has.unreliable then self.unreliable:start(name, is_running) end
  self.sim:spawn(function()
    while not channel:view() do
      if not channel:is_open() then return end
      self:sleep(100)
    end
    for _ = 1, self.plan.sends do
      if not is_running() then return end
      self:send(name)
      self:sleep(self.rng:real() * self.plan.send_interval)
    end
    self.finished[name] = true
  end)
end

--- Returns the view if all live members share one that contains only them; otherwise false.
function Scenario:common_view()
  local alive = self:alive()
  local first = #alive > 0 and self.channels[alive[1]]:view()
  for _, name in ipairs(alive) do
    local view = self.channels[name]:view()
    if not first or not view or view.id ~= first.id or #view.members ~= #alive then return false end
  end
  return first
end

-- Gauges that must be zero or false after recovery, by layer.
local EMPTY = {
  nakack = { "buffered", "retained", "mode_pending", "buffered_early", "holds" },
  unicast = { "unacked", "buffered" },
  frag = { "partials" },
  gms = { "pending_joins", "holds" },
  rsvp = { "pending", "pending_acks", "lingering" },
  settings = { "pending", "queued", "missing_responses" },
  state_transfer = { "fetching", "providing", "queued", "buffered", "paused", "deferred" },
  barrier = { "closed", "buffered" },
  flush = { "retained" },
  sequencer = { "waiting" },
}

--- Checks that a member's layers hold no messages or pending requests.
function Scenario:check_empty(name)
  local stack = self.channels[name].stack
  for _, layer in ipairs(stack:layers()) do
    for _, gauge in ipairs(EMPTY[layer] or {}) do
      local value = stack[layer][gauge]
      if value and tonumber(tostring(value)) ~= 0 then
        self.oracle:fail("not drained: %s.%s at %s is %s after recovery", layer, gauge, name,
          tostring(value))
      end
    end
  end
end

--- Checks that members with the same view have the same group settings.
function Scenario:check_settings()
  local by_view = {}
  for _, name in ipairs(self:alive()) do
    local channel = self.channels[name]
    -- Compare only the version (epoch) and the values, not who made the change: after that member
    -- restarts, some others cannot resolve its old address to a name.
    local view, current = channel:view(), channel.stack.settings:group()
    local text = ("epoch %d\n%s"):format(current.epoch, tostring(current.settings))
    local id = view and view.id or name
    local other = by_view[id]
    by_view[id] = other or { name = name, text = text }
    if other and other.text ~= text then
      self.oracle:fail("settings: %s has %s\nand %s has %s", other.name, other.text, name, text)
    end
  end
end

--- Checks the replicas of the map, and closes them.
function Scenario:check_maps()
  local problem = maps.check(self:alive(), self.replicas)
  if problem then self.oracle:fail("map: %s", problem) end
  for _, name in ipairs(self:alive()) do
    if self.replicas[name].map then self.replicas[name].map.channel:close() end
  end
end

--- Runs all final checks and records failures in the oracle.
function Scenario:check_end()
  local alive = {}
  for _, name in ipairs(self:alive()) do
    alive[#alive + 1] = self.channels[name].address
    local view = self.channels[name]:view()
    if view then check_metadata(self, name, view, true) end
    if not self.finished[name] then
      self.oracle:fail("liveness: %s has not finished sending", name)
    end
    if self.plan.idle_time then self:check_empty(name) end -- Some buffers take minutes to expire.
  end
  for _, name in ipairs(self.names) do
    if not self.gone[name] and not self:is_alive(name) then
      self.oracle:fail("liveness: the channel of %s has closed", name)
    end
  end
  for key, count in keys.each(self.invoked) do
    if count > 0 then self.oracle:fail("liveness: %s has not returned", key) end
  end
  if self.waiting > 0 then
    self.oracle:fail("liveness: %d sends have not returned", self.waiting)
  end
  for _, text in ipairs(self.sim:violations()) do self.oracle:fail("checker: %s", text) end
  self:check_settings()
  self.confirmations:check_end()
  self.call_oracle:check_end()
  self.oracle:verdict(alive)
end

return Scenario
