-- Members send, and then leave or close, around an outage.
--
-- If `leave` returns true, every accepted message reaches every destination that has not left
-- itself, unless a view had reported its exclusion before the call. Otherwise `detail.missing`
-- names each such live member that lacks one. An outage that excludes nobody must not fail it.
-- `close` reports in the same way, without waiting.

local Ledger = require "long.swarm.edges.ledger"
local keys = require "neap.base.keys"

local leaves = { name = "leaves",
  stacks = { "lan", "state", "tcp", "secure", "vsync", "total", "raft" } }

local FAILURE_TIMEOUT = 8 -- fd_all.timeout of the shipped stacks.
local SEND_TIME = 1 -- The other times of a plan are relative to this one.
local MAX_LEAVE_TIME = 180
local REPAIR_TIME = "60s" -- After this, a message that has not arrived counts as lost.
local SMALLEST_WINDOW = 64e3 -- So many bytes fit in the send window of every stack.

function leaves.plan(plan, rng)
  local choices, is_raft = plan.choices, plan.stack == "raft"
  choices.method = not is_raft and rng:chance(0.2) and "close" or "leave"
  -- The last member to leave a Raft cluster still needs a majority.
  local max_leavers = is_raft and math.ceil(plan.count / 2) or plan.count - 1
  local are_several = choices.method == "leave" and rng:chance(0.5)
  choices.leavers = are_several and rng:between(1, max_leavers) or 1
  choices.leave_delay = rng:pick { 0, 0, 0, 0, 0.002, 0.5, 3, 12 }
  choices.outage = rng:pick { "none", "partition", "partition", "cut to", "cut from", "pause",
    "loss", "crash", "silent crash" }
  choices.outage_start = rng:pick { -0.5, -0.01, -0.01, 0, 0.0005, choices.leave_delay + 0.002 }
  choices.outage_length = rng:pick { 0.1, 1, 3, 4, 6, 15, 40 }
  choices.messages = rng:pick { 1, 3, 10, 100, 300 }
  choices.size = rng:pick { 10, 10, 1000, choices.messages > 10 and 10000 or 200000 }
  -- Without a majority, a send into a full window would wait for ever, and no leave would follow.
  if is_raft and choices.outage:find "crash" then choices.size = 10 end
  choices.sends_during_leave = rng:chance(0.3)
  if choices.method == "close" and rng:chance(0.6) then
    choices.outage, choices.leave_delay, plan.net.loss = "none", 0, 0
  end
end

local Workload = {}
Workload.__index = Workload

function Workload:join(name)
  local run = self.run
  run:join(name, {
    message = function(msg)
      if not self.ledger:receive(name, msg) and msg.from == name then self.on_trigger[name]() end
    end,
    view = function(view)
      local leaver = self.leavers[name]
      for _, other in ipairs(view.left) do
        if not (self.leavers[other] or {}).called_at then self.has_exclusion = true end
      end
      if not leaver or leaver.called_at then return end
      for _, other in ipairs(view.left) do leaver.reported_at[other] = run:now() end
      for _, other in ipairs(view.reunited) do leaver.reported_at[other] = run:now() end
    end,
  })
end

-- ---- Outages ------------------------------------------------------------------------------------

-- Starts the outage, and returns a function that ends it.
function Workload:start_outage(kind, victim)
  local run, sim = self.run, self.run.sim
  if kind == "pause" then
    sim:pause(victim)
    return function() sim:resume(victim) end
  elseif kind == "loss" then
    sim:set { loss = run.rng:pick { 0.5, 0.9 } }
    return function() sim:set { loss = run.plan.net.loss } end
  elseif kind == "crash" or kind == "silent crash" then
    sim:kill(victim, { silent = kind == "silent crash" })
    self.crashed_at[victim] = run:now()
  elseif kind == "partition" then
    local isolated = run.rng:pick { victim, self.leaver_names[1] }
    sim:partition({ isolated }, run:others(isolated))
  else
    for _, leaver in ipairs(self.leaver_names) do
      sim:cut(kind == "cut to" and { from = leaver, to = victim } or { from = victim, to = leaver })
    end
  end
  return function() sim:heal() end
end

function Workload:run_outage()
  local run, victim = self.run, self.run.rng:pick(self.stayer_names)
  run:log("outage: %s, victim %s", run.choices.outage, victim)
  run:count("outage, " .. run.choices.outage)
  local end_outage = self:start_outage(run.choices.outage, victim)
  run.sleep(run.choices.outage_length)
  run:log "the outage ends"
  end_outage()
end

-- ---- Leavers ------------------------------------------------------------------------------------

function Workload:send(name, count, origin)
  local run, rng = self.run, self.run.rng
  local to = not run.is_raft and rng:chance(0.4) and rng:pick(run:others(name)) or nil
  local form = rng:pick { "string", "string", "table", "batch" }
  for _ = 1, form == "batch" and math.ceil(count / Ledger.BATCH_SIZE) or count do
    local ok, code = self.ledger:send(name, to, run.choices.size, form)
    if not ok then return run:log("a send of %s fails: %s", name, code) end
    run:count(("%s from a %s"):format(to and "unicasts" or "multicasts", origin))
    run:count("sends of a " .. form)
  end
end

function Workload:leave(name)
  local run, leaver, method = self.run, self.leavers[name], self.run.choices.method
  if run.choices.sends_during_leave then
    run:spawn(run.rng:pick { 0, 0.001, 0.5 }, function() self:send(name, 1, "coroutine") end)
  end
  run:log("%s calls %s", name, method)
  leaver.called_at = run:now()
  if self.has_exclusion then run:count "called after an exclusion" end
  local ok, code, detail = run.channels[name][method](run.channels[name])
  leaver.returned_at, leaver.ok = run:now(), ok
  if ok then leaver.report = code else leaver.report = detail end
  run:log("%s of %s returns %s, %s, %s", method, name, ok, code, detail)
end

-- Sends from a coroutine, from a handler or from both, and leaves.
function Workload:run_leaver(name)
  local run, choices = self.run, self.run.choices
  local origin = run.rng:pick { "coroutine", "handler", "both" }
  local function leave() self:leave(name) end
  local send_at = run:now() + SEND_TIME
  self.on_trigger[name] = function()
    run.sleep(send_at - run:now())
    self:send(name, choices.messages, "handler")
    if choices.leave_delay > 0 or run.rng:chance(0.5) then
      return run:spawn(choices.leave_delay, leave)
    end
    run:count "called in a handler"
    leave()
  end
  -- On raft, the trigger is a log entry, which must be committed before the outage.
  local has_early_trigger = run.is_raft and origin ~= "coroutine"
  if has_early_trigger then assert(run.channels[name]:send "go") end
  run.sleep(SEND_TIME)
  if origin ~= "handler" then self:send(name, choices.messages, "coroutine") end
  if origin == "coroutine" then
    run.sleep(choices.leave_delay)
    leave()
  elseif not has_early_trigger then
    assert(run.channels[name]:send("go", { to = name }))
  end
end

-- ---- Oracle -------------------------------------------------------------------------------------

-- Returns the number of a leaver's messages that certainly have not reached a member, and that no
-- view has accounted for. One that has crashed may have confirmed those that were sent before.
function Workload:count_lost(name, destination)
  local lost = 0
  local since = math.max(self.crashed_at[destination] or 0,
    self.leavers[name].reported_at[destination] or 0)
  for _, entry in ipairs(self.ledger:lacking(destination, name)) do
    if entry.sent_at > since then lost = lost + 1 end
  end
  return lost
end

function Workload:check_losses(name, missing)
  local run, leaver, method = self.run, self.leavers[name], self.run.choices.method
  for _, destination in ipairs(self.stayer_names) do
    local is_live = not self.crashed_at[destination]
    -- A committed entry need not have reached a minority.
    local lost = (is_live or not run.is_raft) and self:count_lost(name, destination) or 0
    if lost > 0 then
      run:count(is_live and "a live member lacks messages" or "a crashed member lacks messages")
      if leaver.ok and (method == "leave" or not leaver.report) then
        run:fail("false success of " .. method, "it returned true at %s, but %s lacks %d messages",
          name, destination, lost)
      elseif is_live and not run.is_raft and not missing[destination] then
        run:fail("not named", "%s of %s does not name %s, which lacks %d messages", method, name,
          destination, lost)
      end
    end
  end
end

function Workload:must_succeed(missing)
  local choices = self.run.choices
  if self.has_exclusion or next(self.crashed_at) then return false end
  if choices.outage == "none" then return true end
  if choices.outage_length >= FAILURE_TIMEOUT then return false end
  -- The outage may have hidden another member's leave, which then looks like a crash.
  for name in pairs(missing) do
    if not self.leavers[name] then return true end
  end
  return next(missing) == nil
end

function Workload:check_leave(name, missing)
  local run, leaver = self.run, self.leavers[name]
  local duration = leaver.returned_at - leaver.called_at
  if duration > MAX_LEAVE_TIME then run:fail("slow leave", "%s took %d s", name, duration) end
  if leaver.ok then
    run:count(duration > 2.5 and "leave succeeded after over 2.5 s" or "leave succeeded")
    return
  end
  run:count "leave failed"
  if type(leaver.report) ~= "table" or type(leaver.report.missing) ~= "table" then
    run:fail("no list", "the leave of %s failed without detail.missing: %s", name, leaver.report)
  elseif self:must_succeed(missing) then
    run:fail("needless failure", "nobody was excluded, but the leave of %s failed: %s", name,
      leaver.report)
  end
end

function Workload:check_close(name)
  local run, leaver = self.run, self.leavers[name]
  run:count(leaver.report and "close named members" or "close named nobody")
  if not leaver.ok or leaver.returned_at > leaver.called_at then
    run:fail("close", "that of %s has waited or failed", name)
  end
  local bytes = #self.ledger.entries * run.choices.size
  local has_loss = run.choices.outage ~= "none" or run.plan.net.loss > 0
  if has_loss or bytes > SMALLEST_WINDOW then return end
  run:count "close without loss"
  for _, destination in ipairs(self.stayer_names) do
    local lost = self:count_lost(name, destination)
    if lost > 0 then
      run:fail("not transmitted", "%s lacks %d messages after the close of %s", destination, lost,
        name)
    end
  end
end

function Workload:check(name)
  local report = self.leavers[name].report
  local missing = keys.set(type(report) == "table" and report.missing or {})
  self:check_losses(name, missing)
  if self.run.choices.method == "leave" then
    self:check_leave(name, missing)
  else
    self:check_close(name)
  end
end

-- The remaining voters may be too few to learn what is committed, so the others start again.
function Workload:restart_voters()
  local run = self.run
  for _, name in ipairs(run.names) do
    if self.leavers[name] or self.crashed_at[name] then
      run:spawn(0, function() run:join(name, { message = function() end }) end)
    end
  end
end

function leaves.run(run)
  local self = setmetatable({ run = run, ledger = Ledger.new(run), on_trigger = {}, crashed_at = {},
    leavers = {}, leaver_names = {}, stayer_names = { unpack(run.names) } }, Workload)
  for index = 1, run.choices.leavers do
    local name = table.remove(self.stayer_names, run.rng:between(1, #self.stayer_names))
    self.leaver_names[index], self.leavers[name] = name, { reported_at = {} }
  end
  if run.choices.leavers > 1 then run:count "several at once" end
  run:form(#run.names, function(name) self:join(name) end)
  if run.choices.outage ~= "none" then
    run:spawn(SEND_TIME + run.choices.outage_start, function() self:run_outage() end)
  end
  for _, name in ipairs(self.leaver_names) do run:spawn(0, function() self:run_leaver(name) end) end
  for _, name in ipairs(self.leaver_names) do
    local leaver = self.leavers[name]
    if not run:await("the leave of " .. name, function() return leaver.returned_at end) then
      return
    end
  end
  run:finish "the sends"
  if run.is_raft then self:restart_voters() end
  run.sim:run(REPAIR_TIME)
  for _, name in ipairs(self.leaver_names) do self:check(name) end
end

return leaves
