-- The application side of a swarm run on the vsync or total stack.
--
-- It extends scenario.lua, and so keeps all its checks. In addition, it reports every callback to
-- synchrony.lua, and verifies after recovery that no flush is still in progress.

local Scenario = require "long.swarm.scenario"
local Synchrony = require "long.swarm.synchrony"
local keys = require "neap.base.keys"

local FlushScenario = setmetatable({}, Scenario)
FlushScenario.__index = FlushScenario

local LABEL_BYTES = 24 -- A body of this size contains its whole label, and so is unique.

-- The counters that are summed over all members for the coverage report.
local COUNTERS = {
  { "flush", "flushes", "flushes completed, per member" },
  { "flush", "restarts", "flushes interrupted by a newer view" },
  { "flush", "late_installs", "views installed after an interrupted flush" },
  { "flush", "recovered", "multicasts forwarded" },
  { "flush", "timeouts", "flush timeouts" },
  { "sequencer", "skipped", "ordered multicasts that no survivor had" },
  { "sequencer", "unordered_at_view_end", "multicasts ordered at the end of a view" },
  { "check_sync", "checked", "check_sync: deliveries checked" },
  { "check_sync", "views_compared", "check_sync: views compared" },
  { "check_total", "compared", "check_total: positions compared" },
}

--- Creates a scenario with no members, for a plan from flush.plan.
function FlushScenario.new(plan, sim)
  local self = setmetatable(Scenario.new(plan, sim), FlushScenario)
  self.synchrony = Synchrony.new(function(...) self.oracle:fail(...) end)
  self.call_oracle.has_synchrony = true
  return self
end

--- Returns true if the member's stack has the layer now.
function FlushScenario:has_layer(name, layer)
  return keys.set(self.channels[name].stack:layers())[layer] or false
end

function FlushScenario:size() return math.max(Scenario.size(self), LABEL_BYTES) end

function FlushScenario:await_views(name)
  local channel = self.channels[name]
  local installed = channel:is_open() and channel.stack.flush:status().installed
  local number = tonumber(installed and installed:match "|(%d+)$" or 0)
  while channel:is_open() and tonumber(channel:view().id:match "|(%d+)$") < number do
    self:sleep(1)
  end
  return channel:is_open()
end

function FlushScenario:random_message(name)
  local message, options = Scenario.random_message(self, name)
  if message and not message.to then message.oob = nil end -- flush delivers it in order.
  return message, options
end

function FlushScenario:transmit(channel, entry, options, in_callback)
  if options.to then return channel:send(entry.body, options) end
  if in_callback and self.plan.has.sequencer_changes then
    -- A sequencer forbids these options, and a callback would not learn that its send has failed.
    options.oob, options.loopback, entry.loopback = nil, nil, nil
  end
  local message = self.synchrony:on_send(channel.address, channel.name, entry.body, entry.loopback)
  local started = self.sim:now()
  local ok, code, detail = channel:send(entry.body, options)
  message.refused = not ok
  if self.sim:now() > started then
    self:count "multicasts that waited"
    if in_callback then self.oracle:fail("send: a callback of %s had to wait", channel.name) end
  end
  -- A callback's send returns even if the message is only queued.
  if ok and not in_callback then self.synchrony:on_sent(message, channel:view()) end
  return ok, code, detail
end

-- Runs f as the body of a callback, and reports when it starts and ends.
local function callback(self, name, what, f, ...)
  local address = self.channels[name].address or name
  self.synchrony:enter(address, name, what)
  local ok, problem = pcall(f, ...)
  self.synchrony:leave(address)
  if not ok then error(problem, 0) end
end

function FlushScenario:on_message(name, message)
  if not message.to then
    self.synchrony:on_receive(self.channels[name].address, name, message.body)
  end
  callback(self, name, "message", Scenario.on_message, self, name, message)
end

-- Sometimes sends or sleeps in a view, block or unblock callback.
local function act_in_callback(self, name)
  local rng, has = self.rng, self.plan.has
  if self.recovering or not self:is_alive(name) then return end
  if has.from_callbacks and rng:chance(0.2) then self:echo(name) end
  if has.slow_callbacks and rng:chance(0.1) then self:sleep(rng:pick { 0, 5, 40, 200 }) end
end

-- Notes whether a view has a sequencer. That is known only if the stack has not moved on.
local function note_order(self, name, shared)
  local status = self.channels[name].stack.flush:status()
  if status.installed ~= shared.id or status.phase ~= "idle" then return end
  local is_total = self:has_layer(name, "sequencer")
  if shared.is_total == not is_total then
    self.oracle:fail("layers: only some members have a sequencer in %s", shared.id)
  end
  if shared.is_total == nil then self:count(is_total and "views, total" or "views, vsync") end
  shared.is_total = is_total
end

function FlushScenario:on_view(name, address, view)
  local shared = self.synchrony:on_view(address, name, view)
  if self.channels[name]:is_open() then note_order(self, name, shared) end
  if self.plan.always_total then shared.is_total = true end
  callback(self, name, "view", function()
    local changed_at = self.last_view_time
    Scenario.on_view(self, name, address, view)
    -- The final state transfers flush, but must not change the members.
    local is_renewal = #view.transitional == #view.members and #view.left == 0
    if self.is_final_transfer and is_renewal then self.last_view_time = changed_at end
    act_in_callback(self, name)
  end)
end

function FlushScenario:join(name)
  Scenario.join(self, name)
  local channel = self.channels[name]
  for event, is_blocked in pairs { block = true, unblock = false } do
    channel:on(event, function()
      self:log("%s gets %s", name, event)
      self.synchrony:on_block(channel.address, name, is_blocked)
      callback(self, name, event, act_in_callback, self, name)
    end)
  end
  if not self.plan.has.states then return end
  self.sim:spawn(function()
    while channel:is_open() and not channel:view() do self:sleep(20) end
    if self.channels[name] ~= channel or not self:is_alive(name) or self.sim:now() < 1e9 then
      return
    end
    if self:fetch(name, { timeout = 0 }) then self:count "joins with state" end
  end)
end

function FlushScenario:fetch(name, options)
  local transfer = self.channels[name].stack.state_transfer
  local mode = transfer.mode
  local ok, code, detail = Scenario.fetch(self, name, options)
  if ok then self:count("state transfers completed in mode " .. mode) end
  return ok, code, detail
end

function FlushScenario:check_final_transfers()
  self.is_final_transfer = true
  Scenario.check_final_transfers(self)
  self.is_final_transfer = false
end

function FlushScenario:snapshot(address)
  local state = Scenario.snapshot(self, address)
  state.synchrony = self.synchrony:state_of(address)
  return state
end

function FlushScenario:install(address, state)
  Scenario.install(self, address, state)
  self.synchrony:on_state(address, state.synchrony)
end

local function count_counters(self, name)
  if not self.channels[name]:is_open() then return end
  local stack = self.channels[name].stack
  for _, counter in ipairs(COUNTERS) do
    local layer, attribute, event = unpack(counter)
    if self:has_layer(name, layer) then self:count(event, tonumber(stack[layer][attribute])) end
  end
end

function FlushScenario:crash(name)
  count_counters(self, name)
  Scenario.crash(self, name)
end

function FlushScenario:check_end()
  local alive, layers = {}, nil
  for _, name in ipairs(self:alive()) do
    local channel = self.channels[name]
    local status, view = channel.stack.flush:status(), channel:view()
    alive[#alive + 1] = channel.address
    count_counters(self, name)
    if status.phase ~= "idle" or not view or status.installed ~= view.id then
      self.oracle:fail("liveness: the flush of %s at %s is %s, waiting for (%s)", status.view, name,
        status.phase, table.concat(status.waiting_for or {}, " "))
    end
    local has_sequencer = self:has_layer(name, "sequencer")
    if layers == not has_sequencer then
      self.oracle:fail "layers: only some members have a sequencer in the end"
    end
    layers = has_sequencer
  end
  local is_connected = not self.disrupted and not self.plan.drops_packets
  if is_connected and self.crashed > 0 then self:count "runs with crashes but no partition" end
  self.synchrony:verdict(alive, is_connected)
  Scenario.check_end(self)
end

return FlushScenario
