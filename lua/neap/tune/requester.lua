-- Runs a trial: measures each row of a grid once per round, at all members, in a random order.
--
--     prepare   set  measure   set  measure   ...   finish        the requests of channel/trial.lua
--               |- one slot -|
--
-- All members have switched before any is asked to measure. Each times its own slot, so that no
-- packet of the trial falls into it. A round counts only if it has one view, and messages in every
-- slot. After a change of view, the members are prepared again, which includes the joiners.
--
-- Every way out of run_trial asks the members to finish. The lease covers the rest.

local Comparison = require "neap.debug.report.comparison"
local Random = require "neap.sim.random"
local Services = require "neap.channel.services"
local Trial = require "neap.tune.result"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local goal = require "neap.channel.goal"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local new_progress = require "neap.runtime.progress"
local participant = require "neap.channel.trial"
local plan = require "neap.tune.plan"
local quantity = require "neap.base.quantity"
local shape = require "neap.base.shape"
local time_slice = require "neap.base.time_slice"
local verdict = require "neap.tune.verdict"

local requester = {}

-- The time between a switch and its slot, in ns, in which the previous row's messages and acks
-- arrive. A guess: several repairs in a LAN.
local SETTLE = 150e6
local QUIET_SIMULATED_SECONDS = 2 -- A simulated trial usually ends before it needs a progress line.

---@class TrialRun
---@field channel neap.Channel
---@field world table
---@field plan TrialPlan
---@field number integer
---@field view neap.View that in which the members were last prepared
---@field rows neap.TrialRow[]
---@field shared table<string, string> see plan.rows
---@field goal Measure
---@field shares_clock boolean
---@field is_old table<string, boolean> the members of release 0.4, by name
---@field has_traffic? boolean some STABLE round has had messages
---@field rounds table[] for each round that counts, its `number` and the totals of each row
---@field skipped table<string, integer[]> the other rounds, by reason
---@field unconfirmed string[] the members that have not confirmed the end

local Failure = {} -- The metatable of the error that makes stack:tune return nil, code, detail.

local function fail(code, detail) error(setmetatable({ code, detail }, Failure)) end

---@param run TrialRun
local function view_of(run)
  return introspect.newest_view(run.channel) or error(setmetatable({ "not joined" }, Failure))
end

---@param run TrialRun
local function has_new_view(run) return view_of(run).id ~= run.view.id end

-- Sends a request to all members. Yields for at most participant.TIMEOUT and `length`.
---@param run TrialRun
---@param request table
---@param reply_shape Shape
---@param length number the time in ns that the request measures
---@return InquiryResult[]
local function ask_members(run, request, reply_shape, length)
  request.number = run.number
  return inquiry.ask_each(run.channel, nil, request, reply_shape,
    { service = Services.TRIAL, timeout = quantity.time(participant.TIMEOUT + length) })
end

local REFUSAL = shape.record { problem = shape.optional(shape.text) }

-- Like ask_members, but returns only the replies, or nil if the view has changed meanwhile. Ends
-- the trial if a member is silent, or its reply has a `problem`.
---@param run TrialRun
---@param request table
---@param reply_shape Shape
---@param length? number
---@return any[]|nil
local function call_all(run, request, reply_shape, length)
  local function read_reply(reply, path)
    local refusal = REFUSAL(reply, path)
    return refusal.problem and refusal or reply_shape(reply, path)
  end
  local done = run.world:waiter()
  -- Ctrl-C cannot cancel a coroutine that waits in a call, but it can one that waits for another.
  run.world:spawn(function() done.wake(ask_members(run, request, read_reply, length or 0)) end)
  time_slice.wait(run.world, done)
  if not run.channel:is_open() then fail "closed" end
  local values, missing, problems = {}, {}, {}
  local is_new_view, prepared = has_new_view(run), keys.set(run.view.members)
  for index, result in ipairs(done.result) do
    local problem = result.detail or result.value.problem
    values[index] = result.value
    if result.value and result.value.is_old then run.is_old[result.member] = true end
    if is_new_view and (result.code or not prepared[result.member]) then
      values[index] = nil -- It may have left or joined. Only the others' own problems count.
    elseif result.code == "timeout" then
      table.insert(missing, result.member)
    elseif problem then
      problems[problem] = problems[problem] or {}
      table.insert(problems[problem], result.member)
    end
  end
  if missing[1] then
    fail("timeout", errors.detail({ missing = missing },
      "the trial has ended: no answer from " .. format.names(missing)))
  end
  local lines = keys.sorted(problems)
  for index, problem in ipairs(lines) do
    lines[index] = (run.rows and "the trial has ended at %s: %s" or "%s cannot take part: %s")
      :format(format.names(problems[problem]), problem)
  end
  if lines[1] then fail("refused", table.concat(lines, "\n")) end
  return not is_new_view and values or nil
end

-- ---- Preparing ----------------------------------------------------------------------------------

-- A present value is compared with those of the rows, so it is not escaped. Only its start is kept,
-- because the members restore their own values.
---@type Shape
local function read_setting(value, path) return shape.string(value, path):sub(1, shape.MAX_TEXT) end

-- Ends the trial unless all prepared members can measure the goal.
---@param run TrialRun
local function check_goal(run)
  if run.goal.needs_clock and not run.shares_clock then
    fail("refused", ("the goal '%s' needs one clock, so all members must be on one host; use "
      .. "'rsvp_latency', 'call_latency', 'repair_time' or a time that the application exposes")
      :format(run.goal.name))
  elseif (run.goal.min_count or run.goal.needs_calls) and next(run.is_old) then
    fail("refused", ("%s cannot take part: release 0.4 does not measure the goal '%s'")
      :format(format.names(keys.sorted(run.is_old)), run.goal.name))
  end
end

-- Prepares the members of the present view. Returns their replies, or nil if the view changes.
---@param run TrialRun
local function prepare(run)
  local names, rows, sent_at = run.plan.names, keys.pluck(run.plan.cells, "values"), run.world:now()
  run.view = view_of(run)
  local request = { "prepare", names = names, rows = rows, goal = run.plan.goal,
    base = goal.split_percentile(run.plan.goal) or run.plan.goal }
  local original_shapes = {}
  for _, name in ipairs(names) do original_shapes[name] = read_setting end
  local prepared = shape.record { original = shape.record(original_shapes), clock = shape.time,
    has_waits = shape.flag, metric = shape.optional(shape.record { unit = shape.any,
      count = shape.any, has_parts = shape.flag }) }
  local replies = call_all(run, request, function(value, path)
    local reply = prepared(value, path)
    reply.is_old = not reply.has_waits
    for _, name in ipairs(names) do
      local original = reply.original[name]
      if run.shared and (run.shared[name] or original) ~= original then
        return { problem = ("its %s is not that of row 1"):format(name) }
      end
    end
    return reply
  end)
  for _, reply in ipairs(replies or {}) do
    -- Monotonic clocks count from a boot, so those of different hosts do not agree by chance.
    if reply.clock < sent_at or reply.clock > run.world:now() then run.shares_clock = false end
  end
  if replies and run.goal then check_goal(run) end
  return replies
end

-- Returns the longest time that a STABLE round can take under a row, in ns: each member votes
-- within twice the interval. Returns 0 unless memory is the goal.
---@param run TrialRun
---@param row neap.TrialRow
local function max_stable_round(run, row)
  if run.plan.goal ~= "retained" or not introspect.layer(run.channel, "stable") then return 0 end
  local interval = row.values["stable.interval"] or run.shared["stable.interval"]
    or run.channel.stack.stable.interval
  local ns = quantity.read(interval, "ns")
  if (ns or 0) == 0 then fail("refused", "the goal 'retained' needs a stable.interval above 0") end
  return 2 * tonumber(ns)
end

-- Finds the rows and the goal, which depend on the members' present values and metrics.
---@param run TrialRun
local function begin(run)
  if run.plan.goal == "cpu" and run.world.is_sim then
    fail("refused", "the goal 'cpu' needs real processes")
  end
  local replies = prepare(run)
  if not replies then return fail("reset", "the view changed as the trial began; try again") end
  local originals, name = {}, run.plan.goal
  for index, reply in ipairs(replies) do
    originals[index] = reply.original
    run.goal = run.goal or reply.metric and goal.measure_of(name, reply.metric)
  end
  run.goal = run.goal or measures.LIVE[name]
    or goal.reject(run.channel, name, keys.sorted(run.is_old))
  check_goal(run)
  run.rows, run.shared = plan.rows(run.plan, originals)
  participant.set_latest(run.channel, run.number, nil)
end

-- ---- Measuring ----------------------------------------------------------------------------------

-- Returns the group's totals for one slot, or nil if the view has changed.
---@param run TrialRun
---@param number integer that of the row
---@param settle number
local function measure_slot(run, number, settle)
  local request = { "measure", row = number, settle = settle, slot = run.plan.slot }
  local list = call_all(run, request, goal.read_slot, settle + request.slot)
  return list and goal.sum_slot(run.goal, list)
end

-- Like measure_slot, for as many slots as it takes to end a STABLE round, or until `limit`.
---@param run TrialRun
---@param number integer
---@param limit number
local function measure_stable_round(run, number, limit)
  local stable, slots = run.channel.stack.stable, {}
  local deadline, count = run.world:now() + limit, stable.rounds + stable.stability_received
  repeat
    local totals = measure_slot(run, number, 0)
    if not totals then return nil end
    table.insert(slots, totals)
    run.has_traffic = run.has_traffic or totals.messages > 0
  until stable.rounds + stable.stability_received ~= count or run.world:now() >= deadline
    or not run.has_traffic
  return measures.sum(slots)
end

---@param run TrialRun
---@param number integer
local function measure_row(run, number)
  local row = run.rows[number]
  local limit = max_stable_round(run, row)
  if not call_all(run, { "set", row = number, values = row.values }, REFUSAL) then return nil end
  if limit == 0 then return measure_slot(run, number, SETTLE) end
  -- The first round frees what the previous row has retained.
  return measure_stable_round(run, number, limit) and measure_stable_round(run, number, limit)
end

-- Returns the totals of each row, or nil if the view has changed.
---@param run TrialRun
---@param order integer[]
---@param on_row function
local function measure_round(run, order, on_row)
  local size, round = #run.view.members, {}
  if has_new_view(run) and not prepare(run) then return nil end
  if #run.view.members <= size / 2 then
    fail("reset", ("the trial has ended: the view changed from %d members to %d"):format(size,
      #run.view.members))
  end
  for _, number in ipairs(order) do
    round[number] = measure_row(run, number)
    if not round[number] then return nil end
    on_row()
  end
  return round
end

-- Returns why a round does not count, or nil if it does.
---@param round table[]|nil
local function skip_reason(round)
  if not round then return "the view changed" end
  local idle = {}
  for number, totals in ipairs(round) do
    if totals.messages == 0 then table.insert(idle, number) end
  end
  if #idle == #round then return Trial.NO_TRAFFIC end
  return idle[1] and "there was no traffic under " .. verdict.format_numbers("row", idle)
end

-- Tests whether every slot of a round has too few waits for the percentile that is the goal.
---@param run TrialRun
---@param round table[]
local function lacks_waits(run, round)
  for _, totals in ipairs(round) do
    if totals.goal_percentile then return false end
  end
  return run.goal.min_count ~= nil
end

-- Returns the expected length of a round in seconds, per row.
---@param run TrialRun
local function estimate_seconds(run)
  local sum = 0
  for _, row in ipairs(run.rows) do
    local limit, slot = max_stable_round(run, row), run.plan.slot
    -- The last of several votes comes after about three quarters of the limit.
    sum = sum + (limit > 0 and 2 * math.max(0.75 * limit, slot) or SETTLE + slot)
  end
  return sum / #run.rows / 1e9
end

---@param run TrialRun
---@param progress function
local function run_rounds(run, progress)
  begin(run)
  local random, total = Random.new(run.world:now() % 2 ^ 31 + (run.world.seed or 0)),
    run.plan.rounds * #run.rows
  local seconds = estimate_seconds(run)
  for number = 1, run.plan.rounds do
    local order, done = {}, (number - 1) * #run.rows
    for row = 1, #run.rows do table.insert(order, random:between(1, row), row) end
    progress(done, total, (total - done) * seconds)
    local round = measure_round(run, order, function()
      done = done + 1
      if done % #run.rows > 0 then progress(done, total, (total - done) * seconds) end
    end)
    local reason = skip_reason(round)
    if reason then
      run.skipped[reason] = run.skipped[reason] or {}
      table.insert(run.skipped[reason], number)
    elseif round then
      round.number = number
      table.insert(run.rounds, round)
    end
    if reason == Trial.NO_TRAFFIC and number == 1 then return end -- The group is idle.
    if round and number == 1 and lacks_waits(run, round) then return end
  end
  progress(total, total, 0)
end

-- ---- A whole trial ------------------------------------------------------------------------------

-- Returns why this member cannot request a trial now, or nil.
---@param channel neap.Channel
local function find_refusal(channel)
  if not (introspect.has_membership(channel) and introspect.layer(channel, "settings")) then
    return "a trial needs a stack with views and the settings layer; see scenario.compare"
  end
  return introspect.in_handler(channel) and "a handler cannot wait for a trial; use neap.spawn"
end

---@param world table
---@param output? table as for runtime/progress.lua
local function new_trial_progress(world, output)
  local show = new_progress("tune", world.is_sim and QUIET_SIMULATED_SECONDS or nil, output)
  -- The user of a simulation does not wait for virtual time.
  return function(done, total, seconds) show(done, total, not world.is_sim and seconds or nil) end
end

-- Returns the results of stack:tune as a list. The coroutine can be cancelled as
-- base/time_slice.lua describes.
---@param channel neap.Channel
---@param trial_plan TrialPlan
---@param progress function
local function run_trial(channel, trial_plan, progress)
  local world = introspect.world(channel)
  world.trial_count = (world.trial_count or 0) + 1
  local run = { channel = channel, world = world, plan = trial_plan, number = world.trial_count,
    shares_clock = true, is_old = {}, rounds = {}, skipped = {}, unconfirmed = {} }
  local ok, problem = pcall(time_slice.run, world, run_rounds, run, progress)
  for _, result in ipairs(ask_members(run, { "finish" }, shape.any, 0)) do
    if result.code == "timeout" then table.insert(run.unconfirmed, result.member) end
  end
  if ok then
    local trial = Trial.new(run)
    participant.set_latest(channel, run.number, trial)
    return { trial }
  end
  if getmetatable(problem) ~= Failure then error(problem, 0) end
  return { errors.failure(problem[1], problem[2]) }
end

--- What a REPL session does in its own way.
---@class TrialHost
---@field run? fun(f: function, ...): table calls `f` in a coroutine, and returns its result
---@field output? table as for runtime/progress.lua
---@field write? fun(path: string, contents: string) writes a file elsewhere

--- Implements stack:tune, which documents the other parameters and the results.
---@param channel neap.Channel
---@param options any
---@param host TrialHost
function requester.tune(channel, options, host)
  local world = introspect.world(channel)
  if not host.run then world:check_can_wait "tune" end
  if introspect.is_closed(channel) then return errors.failure "closed" end
  if not introspect.has_stack(channel) then return errors.failure "not joined" end
  local refusal = find_refusal(channel)
  if refusal then return nil, "refused", refusal end
  local trial_plan = plan.read(channel, options)
  if not host.write then Comparison.check_paths("tune", trial_plan.options) end
  local given = trial_plan.options.progress
  local progress = type(given) == "function" and given
    or given ~= false and new_trial_progress(world, host.output) or function() end
  local results = host.run and host.run(run_trial, channel, trial_plan, progress)
    or run_trial(channel, trial_plan, progress)
  if progress ~= given then progress() end
  if not results[1] then return nil, results[2], results[3] end
  return results[1], Comparison.write_files("tune", results[1], trial_plan.options, host.write)
end

return requester
