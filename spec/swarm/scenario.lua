-- The application side of a swarm run: members join, send, receive, transfer state and crash.
--
-- Every send, delivery and view is reported to the oracle. After recovery, check_end also verifies
-- that no call is still blocked and that the layers have released their buffers.

local PRIVATE = require "neap.runtime.private"
local Oracle = require "swarm.oracle"
local neap = require "neap"

local DELIBERATE_ERROR = "deliberate error in a message callback"

local Scenario = {}
Scenario.__index = Scenario

--- Creates a scenario with no members, for a plan from swarm.plan.
function Scenario.new(plan, sim)
  return setmetatable({
    plan = plan, sim = sim, rng = plan.rng, oracle = Oracle.new(), names = {},
    -- Indexed by member name.
    channels = {}, addresses = {}, gone = {}, paused = {}, finished = {}, restarted = {},
    -- One entry per state provided so far: a snapshot of the multicasts that its provider had.
    states = {},
    crash_points = {}, -- Breakpoints that will crash a member, by breakpoint id.
    labels = 0, -- Number of the last message generated.
    echoes = 300, -- Remaining sends from callbacks; the limit prevents endless chains of replies.
    waiting = 0, -- Sends that have not returned.
    fetching = 0, -- Calls of get_state that have not returned.
    -- Statistics.
    received = 0, crashed = 0, point_crashes = 0, rejoined = 0, toggled = 0,
    group_sets = 0, tables_lost = 0, transfers_done = 0, transfers_failed = 0,
    warnings = 0, codes = {},
  }, Scenario)
end

-- Returns a body of `size` bytes: `label` padded with spaces, or its last `size` bytes if too long.
local function body_of(label, size)
  if size == 0 then return "" end
  if size <= #label then return label:sub(-size) end
  return label .. (" "):rep(size - #label)
end

--- Returns a random message size in bytes.
function Scenario:size()
  local rng, has = self.rng, self.plan.has
  local kind = rng:real()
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
  if has.rsvp and rng:chance(0.15) then
    options.rsvp = rng:pick { "completion", "delivery", "reception", true }
    options.wait = false
  end
  local label = ("%s %s #%d"):format(name, message.to and "to one" or "to all", self.labels)
  local size = self:size()
  if message.oob or has.table_losses and message.to then size = math.max(size, #label) end
  message.body = body_of(label, size)
  return message, options
end

--- Checks that a successful synchronous send was delivered at every live destination that was in
--- the sender's view both before and after the send.
function Scenario:check_rsvp(name, entry, view, ack_on)
  if ack_on ~= "delivery" then return end
  local now = {}
  for _, address in ipairs(self.channels[name]:view().addresses) do now[address] = true end
  for index, address in ipairs(view.addresses) do
    local other = view.members[index]
    local target = not entry.stream.to or entry.stream.to == address
    local mine = address == entry.stream.from
    if target and now[address] and self:is_alive(other) and not (mine and entry.loopback == false)
      and self.channels[other].address == address
      and not self.oracle:delivered(entry, address) then
      self.oracle:fail("rsvp: send by %s returned before %s delivered %q", name, other,
        entry.body:sub(1, 30))
    end
  end
end

--- Error codes that a call may legitimately return while faults are being injected.
Scenario.EXPECTED_ERRORS = {
  ["not a member"] = true, closed = true, reset = true, ["would block"] = true, timeout = true,
  left = true, ["not joined"] = true, refused = true,
}

--- Sends one random message and, if it is synchronous, waits for the acks. Yields.
function Scenario:send(name)
  local channel = self.channels[name]
  local message, options = self:random_message(name)
  if not message then return end
  local view = channel:view()
  local entry = self.oracle:on_send(channel.address, name, message)
  self.waiting = self.waiting + 1
  local ok, code, detail = channel:send(message.body, options)
  self.waiting = self.waiting - 1
  -- Determine when the receivers ack. `rsvp = true` leaves that to the parameter rsvp.ack_on, which
  -- is known to be "delivery" only if this run never changes parameters.
  local ack_on = options.rsvp == true and not self.plan.has.changes and "delivery" or options.rsvp
  if not ok then
    entry.refused = true
    self.codes[code] = (self.codes[code] or 0) + 1
    if not Scenario.EXPECTED_ERRORS[code] then
      self.oracle:fail("send: unexpected error at %s: %s (%s)", name, tostring(code),
        tostring(detail))
    end
    return
  end
  if options.rsvp then
    self.waiting = self.waiting + 1
    ok, code = ok:wait()
    self.waiting = self.waiting - 1
    if ok and self:is_alive(name) then
      self:check_rsvp(name, entry, view, ack_on)
    elseif not ok and not Scenario.EXPECTED_ERRORS[code] then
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
  self.received = self.received + 1
  if has.stalled_callbacks and rng:chance(0.002) then self:sleep(rng:between(1000, 6000)) end
  if has.slow_callbacks and rng:chance(0.05) then self:sleep(rng:pick { 0, 5, 40, 200 }) end
  if has.from_callbacks and self.echoes > 0 and rng:chance(0.1) then
    self.echoes = self.echoes - 1
    self:echo(name)
  end
  self.oracle:on_done(token)
  if has.callback_errors and rng:chance(0.02) then error(DELIBERATE_ERROR) end
end

--- Sends an asynchronous message from inside a callback. The send is allowed to fail.
function Scenario:echo(name)
  local channel = self.channels[name]
  local message, options = self:random_message(name)
  if not message then return end
  options.rsvp, options.wait = nil, nil
  local entry = self.oracle:on_send(channel.address, name, message)
  local ok, code = channel:send(message.body, options)
  if not ok then
    entry.refused = true
    self.codes[code] = (self.codes[code] or 0) + 1
  end
end

--- Returns true if crashing the member leaves two survivors and stays within the crash limit.
function Scenario:can_crash(name)
  return #self:alive() > 2 and self:is_alive(name) and self.crashed < 2 * self.plan.count
end

--- Crashes a member and informs the oracle.
function Scenario:crash(name)
  self.crashed = self.crashed + 1
  self.gone[name] = true
  if self.addresses[name] then self.oracle:gone(self.addresses[name]) end
  self.sim:kill(name)
end

--- Restarts a crashed member under the same name after a random delay. Yields.
function Scenario:restart(name, rng)
  self:sleep(rng:pick { 1, 500, 5000 })
  self.restarted[name] = true
  self:join_late(name)
end

--- Handles a breakpoint set by faults.crash_points: counts the hit, and crashes the member once the
--- chosen number of hits is reached.
function Scenario:on_crash_point(hit)
  local point, name, crash_rng = self.crash_points[hit.stop], hit.member, self.plan.crash_rng
  point.left = point.left - 1
  if point.left > 0 or not self:can_crash(name) then return end
  self:clear_crash_points()
  if not point.after then self:crash(name) end
  self.point_crashes = self.point_crashes + 1
  self.sim:spawn(function()
    self:sleep(0.001)
    if point.after and self:can_crash(name) then self:crash(name) end
    if self.gone[name] and crash_rng:chance(0.5) then self:restart(name, crash_rng) end
  end)
end

--- Removes all breakpoints set by faults.crash_points.
function Scenario:clear_crash_points()
  for stop in pairs(self.crash_points) do self.sim:stop_clear(stop) end
  self.crash_points = {}
end

--- Advances virtual time by `seconds`. At each breakpoint, calls on_crash_point, which may crash a
--- member, and then continues.
function Scenario:run(seconds)
  local goal = self.sim:now() + seconds * 1e9
  repeat
    local ok, _, hit = self.sim:run(("%.0fns"):format(goal - self.sim:now()))
    if not ok then self:on_crash_point(hit) end
  until ok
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
  states[#states + 1] = self.oracle:state_of(channel.address)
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
        self.oracle:on_state(self.channels[name].address, state)
      end
    end,
    abort = function() parts = nil end,
  }
end

--- Calls get_state and records a violation if it fails with an unexpected code. Yields.
--- Returns true, or false with the error code and detail.
function Scenario:fetch(name, options)
  self.fetching = self.fetching + 1
  local ok, code, detail = self.channels[name]:get_state(options)
  self.fetching = self.fetching - 1
  if ok then
    self.transfers_done = self.transfers_done + 1
    return true
  end
  self.transfers_failed = self.transfers_failed + 1
  if code ~= "no answer" and not Scenario.EXPECTED_ERRORS[code] then
    self.oracle:fail("state: unexpected error at %s: %s (%s)", name, tostring(code),
      tostring(detail))
  end
  return false, code, detail
end

--- Checks that after recovery every member can fetch the state in both transfer modes.
function Scenario:check_final_transfers()
  for _, name in ipairs(self:alive()) do
    for _, mode in ipairs { "applied", "barrier" } do
      local stack = self.channels[name].stack
      stack.state_transfer.mode, stack.barrier.max_close_time = mode, "60s"
      local ok, code, detail
      self.sim:spawn(function() ok, code, detail = self:fetch(name, { timeout = "1min" }) end)
      self.sim:run "61s"
      if not ok then
        self.oracle:fail("state: final transfer to %s failed in mode %s: %s (%s)", name, mode,
          tostring(code), tostring(detail))
      end
    end
  end
end

--- Joins once the group has a common view and no other join is in progress. Two concurrent joiners
--- that miss the group could form a second one, which would never merge. Yields.
function Scenario:join_late(name)
  while self.partitioned or self.joining or not self:common_view() do self:sleep(100) end
  self.joining = true
  self:join(name)
  for _ = 1, 100 do
    self:sleep(100)
    if self:common_view() then break end
  end
  self.joining = false
end

--- Opens a member's channel and starts the coroutine that sends its messages.
function Scenario:join(name)
  local channel
  channel = self.sim:join("swarm", {
    stack = self.plan.stack, name = name, with = self.plan.with_of[name],
    on = {
      message = function(message) self:on_message(name, message) end,
      state_request = self.plan.has.states and function(out) return self:provide_state(name,
        out) end or nil,
      state = self.plan.has.states and self:state_handlers(name) or nil,
      view = function(view)
        local known = self.addresses[name]
        if known and known ~= channel.address and not self.restarted[name] then
          self.oracle:gone(known)
          self.rejoined = self.rejoined + 1
          self.last_rejoined = name
        end
        self.restarted[name] = nil
        self.addresses[name] = channel.address
        self.oracle:on_view(channel.address, name, view)
      end,
      error = function(text)
        if not text:find(DELIBERATE_ERROR, 1, true) then
          self.oracle:fail("callback: %s: %s", name, text)
        end
      end,
      warning = function(warning)
        self.warnings = self.warnings + 1
        self.last_warning = name .. ": " .. warning.text
      end,
    },
  })
  -- An inbox this small overflows, so that dropped messages must be retransmitted.
  if self.plan.has.small_inboxes then channel[PRIVATE].pointer.rx_limit = 20000 end
  self.channels[name] = channel
  self.gone[name], self.finished[name] = nil, nil
  self.sim:spawn(function()
    while not channel:view() do
      if not channel:is_open() then return end
      self:sleep(100)
    end
    for _ = 1, self.plan.sends do
      if not self:is_alive(name) or self.channels[name] ~= channel then return end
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
  state_transfer = { "fetching", "providing", "queued", "buffered" },
  barrier = { "closed", "buffered" },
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
    -- rejoins, some others cannot resolve its old address to a name.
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

--- Runs all final checks and records failures in the oracle.
function Scenario:check_end()
  local alive = {}
  for _, name in ipairs(self:alive()) do
    alive[#alive + 1] = self.channels[name].address
    if not self.finished[name] then
      self.oracle:fail("liveness: %s has not finished sending", name)
    end
    self:check_empty(name)
  end
  local has = self.plan.has
  local silent = has.loss or has.pauses or has.partitions or has.low_bandwidth or has.long_pauses
    or has.lua_layers -- The stack with Lua layers also drops messages, in its discard layer.
  if self.rejoined > 0 and not silent then
    self.oracle:fail("view: %s was excluded although it was always reachable", self.last_rejoined)
  end
  if self.fetching > 0 then
    self.oracle:fail("liveness: %d get_state calls have not returned", self.fetching)
  end
  if self.waiting > 0 then
    self.oracle:fail("liveness: %d sends have not returned", self.waiting)
  end
  for _, text in ipairs(self.sim:violations()) do self.oracle:fail("checker: %s", text) end
  self:check_settings()
  self.oracle:verdict(alive)
end

return Scenario
