-- Message, view and service handlers send far more than a window holds.
--
-- Every send must return true, and every message must arrive once and in order. The total stays
-- well below the memory limit at which a send may raise.

local Ledger = require "long.swarm.edges.ledger"

local bulk = { name = "bulk",
  stacks = { "lan", "state", "tcp", "secure", "vsync", "total", "raft" } }

local MAX_IDLE_TIME = 120 -- Without a delivery for so long, the rest is lost or deadlocked.

function bulk.plan(plan, rng)
  local choices, is_raft = plan.choices, plan.stack == "raft"
  choices.handler = is_raft and "message" or rng:pick { "message", "message", "view", "service" }
  choices.target = is_raft and "all" or rng:pick { "all", "all", "peer", "peer", "self", "third" }
  choices.is_mutual = rng:chance(0.4)
  choices.has_echoes = rng:chance(0.3) -- The peer's handler answers each message.
  choices.form = rng:pick { "string", "string", "table", "batch" }
  choices.messages = rng:pick { 200, 500, 1000, 4000 }
  local total_bytes = rng:pick { 1e5, 3e6, 10e6, 20e6, 20e6 }
  local bursts = (choices.is_mutual and 2 or 1) * (choices.has_echoes and 2 or 1)
  choices.size = math.max(10, math.floor(total_bytes / bursts / choices.messages))
  choices.receiver = rng:pick { "fast", "fast", "slow", "stalling" }
end

local Workload = {}
Workload.__index = Workload

function Workload:send(name, to, form)
  local run, started = self.run, self.run:now()
  local ok, code = self.ledger:send(name, to, run.choices.size, form)
  if not ok then run:fail("send failed", "at %s, to %s: %s", name, to or "all", code) end
  if run:now() > started then run:count "sends that waited" end
end

function Workload:destination(name)
  local target, peer = self.run.choices.target, self.peers[name]
  if target == "all" then return nil end
  if target == "self" then return name end
  return target == "third" and self.third or peer
end

-- Runs in the handler.
function Workload:send_burst(name)
  local run, choices, to = self.run, self.run.choices, self:destination(name)
  run:log("%s starts to send to %s", name, to or "all")
  for _ = 1, choices.messages / (choices.form == "batch" and Ledger.BATCH_SIZE or 1) do
    self:send(name, to, choices.form)
  end
  run:log("%s has sent", name)
  run:count(("bursts of a %s handler"):format(choices.handler))
  run:count("bursts to " .. choices.target)
  -- This must not overtake what the handler has queued.
  run:spawn(0, function()
    self:send(name, to, "string")
    self.pending_bursts = self.pending_bursts - 1
  end)
end

function Workload:delay_receiver(name)
  local run, kind = self.run, self.run.choices.receiver
  if name ~= self.slow_member then return end
  if kind == "slow" then
    run.sleep(0.005)
  elseif kind == "stalling" and not self.has_stalled then
    self.has_stalled = true
    run.sleep(run.rng:pick { 1, 6, 20 })
  end
end

function Workload:on_message(name, msg)
  local entry = self.ledger:receive(name, msg)
  if not entry then
    if msg.body == name then self:send_burst(name) end
    return
  end
  self.delivered_at = self.run:now()
  self.run:count "deliveries"
  self:delay_receiver(name)
  local needs_echo = self.peers[entry.from] == name and not self.echoes[entry.id]
  if needs_echo and self.run.choices.has_echoes then
    self.echoes[#self.ledger.entries + 1] = true
    self.run:count "echoes"
    self:send(name, entry.to and entry.from, "string")
  end
end

function Workload:join(name)
  local run = self.run
  local channel = run:join(name, {
    message = function(msg) self:on_message(name, msg) end,
    view = function(view)
      if self.awaits_view[name] and #view.members == #run.names then
        self.awaits_view[name] = nil
        self:send_burst(name)
      end
    end,
  })
  if run.choices.handler == "service" then
    channel:serve("burst", function()
      self:send_burst(name)
      return true
    end)
  end
end

-- Has a member's peer make it run the handler.
function Workload:trigger(name)
  local run, channel = self.run, self.run.channels[self.peers[name]]
  if run.choices.handler == "service" then
    local ok, code, detail = channel:call(name, "burst", nil, { timeout = 0 })
    if not ok then run:fail("call failed", "to %s: %s, %s", name, code, detail) end
  else
    assert(channel:send(name, { to = not run.is_raft and run.rng:chance(0.5) and name or nil }))
  end
end

-- Returns the first member that lacks accepted messages, and their number.
function Workload:find_lacking()
  for _, name in ipairs(self.run.names) do
    local count = #self.ledger:lacking(name)
    if count > 0 then return name, count end
  end
end

function Workload:check()
  local run = self.run
  local function is_sending() return self.pending_bursts > 0 or run.tasks > 0 end
  repeat
    run.sim:run "5s"
    local idle_time = run:now() - self.delivered_at
  until idle_time > MAX_IDLE_TIME or idle_time > 5 and not is_sending() and not self:find_lacking()
  local name, count = self:find_lacking()
  if is_sending() then
    run:fail("stuck", "a handler or its caller has not returned")
  elseif name then
    run:fail("lost", "%s lacks %d accepted messages", name, count)
  end
end

function bulk.run(run)
  local choices, rng = run.choices, run.rng
  local self = setmetatable({ run = run, ledger = Ledger.new(run), echoes = {}, awaits_view = {},
    slow_member = rng:pick(run.names) }, Workload)
  -- For view handlers, the last member joins late, and cannot be a sender.
  local founders = choices.handler == "view" and #run.names - 1 or #run.names
  local first = run.names[rng:between(1, founders)]
  local second = rng:pick(run:others(first))
  local senders = { first }
  self.peers = { [first] = second, [second] = first }
  for _, name in ipairs(run.names) do
    if not self.peers[name] then self.third = name end
  end
  run:form(founders, function(name) self:join(name) end)
  if choices.is_mutual and run.channels[second] then
    senders[2] = second
    run:count "mutual bursts"
  end
  run:count(choices.receiver .. " receivers")

  self.pending_bursts, self.delivered_at = #senders, run:now()
  for _, name in ipairs(senders) do
    if choices.handler == "view" then
      self.awaits_view[name] = true
    else
      run:spawn(0, function() self:trigger(name) end)
    end
  end
  if choices.handler == "view" then
    run:spawn(0, function() self:join(run.names[#run.names]) end)
  end
  self:check()
end

return bulk
