-- A member's part in a trial: the service "neap.trial", which tune/requester.lua calls.
--
--     prepare   validates the rows, and reserves the member for this trial
--     set       gives the parameters the values of one row
--     measure   waits, and returns the increase of the member's totals
--     finish    restores the parameters
--
-- The values of a row are not assignments (neap_stack_set), so a joiner, a merge or stack:save
-- never sees them. Each request renews a lease, whose expiry also finishes the trial. Requests are
-- untrusted, and one that fails is answered with `{ problem }`.
--
-- Invariant: while a parameter has the value of a row, the timer of the lease is running.

local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local goal = require "neap.channel.goal"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local reconfig = require "neap.channel.reconfig"

local participant = {}

--- How long a request may take beyond the time that it measures, in ns; as for any call.
participant.TIMEOUT = 5e9
--- Limits on a trial. They bound the work for a request, and the time that it adds to the lease.
participant.MAX_ROWS, participant.MAX_PARAMETERS, participant.MAX_SLOT = 64, 16, 10e9

-- The requester may wait for the slowest member, and its next request may then be as slow.
local LEASE = 2 * participant.TIMEOUT
local SWITCH_TIMEOUT = participant.TIMEOUT - 1e9 -- The rest is for the reply.

--- The trial in which a member takes part.
---@class Participation
---@field requester string its address
---@field by string its name
---@field number integer tells the requester's trials apart
---@field names string[] the parameters, as "layer.name"
---@field original table<string, string> their values before the trial
---@field goal? string the path of a metric
---@field base? string the goal without its percentile, if any; release 0.4 does not send it
---@field row? integer the number of the row that is in force
---@field change_count integer that of the stack after the trial's latest step
---@field expires_at number
---@field timer table

local function fail(...) error(escape.format(...), 0) end

--- Returns the plan of reconfig.lua that gives a parameter a value, and the value's usual text.
--- Raises an error if the parameter cannot have it in a trial.
---@param channel neap.Channel
---@param name string "layer.parameter"
---@param value any nil for the present one
---@return table plan
---@return string text
function participant.plan(channel, name, value)
  local layer_name, parameter = name:match "^([%w_]+)%.([%w_]+)$"
  local layer = layer_name and introspect.layer(channel, layer_name)
  if not layer then error(escape.format("the stack has no layer '%s'", layer_name or name), 0) end
  local attr = attribute.find(layer, parameter) --[[@as table?]]
  if attr and attr.secret then fail("%s is secret, so the group cannot change it", name) end
  if value == nil and attr then value = attribute.reveal(layer, attr) end
  local plan, problem = reconfig.plan(channel, layer_name, parameter,
    { origin = "member change", text = value })
  if not plan then error(problem, 0) end
  return plan, plan.text or attribute.text(plan.attr, plan.value)
end

---@param channel neap.Channel
---@param trial Participation
---@param values table<string, string> the parameters that are missing get their original values
local function plan_row(channel, trial, values)
  local plans = {}
  for index, name in ipairs(trial.names) do
    plans[index] = participant.plan(channel, name, values[name] or trial.original[name])
  end
  return plans
end

--- Ends the trial in which a member takes part, if there is one, and restores its parameters.
---@param channel neap.Channel
---@param requester? string only if the member at this address has requested it
function participant.finish(channel, requester)
  local trial = channel[PRIVATE].trial
  if not trial or (requester or trial.requester) ~= trial.requester then return end
  channel[PRIVATE].trial = nil
  trial.timer.wake()
  if trial.row then reconfig.apply_trial_step(channel, {}, trial.by) end
end

--- Records the trial that this member has requested last.
---@param channel neap.Channel
---@param number integer
---@param result? neap.Trial nil at its start, since the rows of the previous have other numbers
function participant.set_latest(channel, number, result)
  channel[PRIVATE].latest_trial = { result = result, number = number }
end

--- Returns the trial that this member has requested last, unless that has not finished.
---@param channel neap.Channel
---@return neap.Trial|nil trial
---@return integer number higher for a later trial in the same world; 0 if there has been none
function participant.latest(channel)
  local latest = channel[PRIVATE].latest_trial or { number = 0 }
  return latest.result, latest.number
end

-- Raises an error unless `trial` is still running here, and nothing else has changed the stack.
---@param channel neap.Channel
---@param trial Participation?
local function check_running(channel, trial)
  if not trial or channel[PRIVATE].trial ~= trial or not introspect.has_stack(channel) then
    fail "no request arrived in time"
  elseif trial.change_count ~= introspect.change_count(channel)
    or trial.row and not introspect.is_on_trial(channel) then
    participant.finish(channel)
    fail "the stack was changed; see the journal"
  end
end

-- Reserves the member for a new trial.
---@param channel neap.Channel
---@return Participation
local function reserve(channel, request, by, requester)
  local other, view = channel[PRIVATE].trial, introspect.newest_view(channel) or { addresses = {} }
  if other and keys.set(view.addresses)[other.requester] then
    fail("a trial of %s is already running", other.by)
  end
  participant.finish(channel)
  if not introspect.layer(channel, "settings") then
    fail "without the settings layer, the group may not change parameters"
  end
  assert(request.names[1] and #request.names <= participant.MAX_PARAMETERS, "invalid parameters")
  local world = introspect.world(channel)
  local trial = { requester = requester, by = by, number = request.number, names = request.names,
    goal = request.goal, base = request.base, original = {},
    change_count = introspect.change_count(channel), expires_at = world:now() + LEASE }
  for _, name in ipairs(trial.names) do
    trial.original[name] = select(2, participant.plan(channel, name, nil))
  end
  trial.timer = world:start_timer(LEASE, function()
    local remaining = trial.expires_at - world:now()
    if remaining <= 0 then participant.finish(channel) end
    return remaining
  end)
  channel[PRIVATE].trial = trial
  return trial
end

---@type table<string, fun(channel: neap.Channel, trial: Participation, request: table): table>
local handlers = {}

function handlers.prepare(channel, trial, request)
  assert(#request.rows <= participant.MAX_ROWS, "too many rows")
  for _, values in ipairs(request.rows) do
    local problem = reconfig.check_step(channel, plan_row(channel, trial, values))
    if problem then error(problem, 0) end
  end
  local metric = trial.goal and goal.read(channel, trial.goal, trial.base)
  return { original = trial.original, clock = introspect.world(channel):now(), has_waits = true,
    metric = metric and { unit = metric.unit, count = metric.count,
      has_parts = metric.parts ~= nil } }
end

function handlers.set(channel, trial, request)
  local plans = plan_row(channel, trial, request.values)
  local row = assert(tonumber(request.row), "invalid row")
  local problem = reconfig.apply_trial_step(channel, plans, trial.by)
  if problem then error(problem, 0) end
  trial.row, trial.change_count = row, introspect.change_count(channel)
  local deadline = introspect.world(channel):now() + SWITCH_TIMEOUT
  if not reconfig.await_mode_switch(channel, plans, deadline) then
    fail("its receivers did not confirm the switch of retransmission within %d s",
      SWITCH_TIMEOUT / 1e9)
  end
  return {}
end

---@param channel neap.Channel
---@param trial Participation
---@param delay number
local function read_after(channel, trial, delay)
  local world = introspect.world(channel)
  if delay > 0 then world:wait(world:waiter(), delay) end
  check_running(channel, trial)
  local metric = trial.goal and goal.read(channel, trial.goal, trial.base) or {}
  local totals = measures.read_totals(channel, 0)
  totals.goal_sum, totals.goal_count = metric.sum, metric.count
  return totals, metric.parts
end

function handlers.measure(channel, trial, request)
  local length = request.settle + request.slot
  assert(request.settle >= 0 and request.slot > 0 and length <= 2 * participant.MAX_SLOT,
    "invalid slot")
  trial.expires_at = trial.expires_at + length
  local first, first_parts = read_after(channel, trial, request.settle)
  local last, last_parts = read_after(channel, trial, request.slot)
  -- A metric that appears or vanishes has no increase.
  if not (first.goal_sum and last.goal_sum) then
    last.goal_sum, last.goal_count = first.goal_sum, first.goal_count
  end
  local totals = measures.increase(first, last) --[[@as table]]
  totals.parts = first_parts and last_parts and goal.increase_of_parts(first_parts, last_parts)
  if trial.row ~= request.row then fail "another row was in force" end
  if totals.goal_sum < 0 or totals.goal_count < 0 then
    fail("'%s' has decreased, but a goal must be a total that only grows", trial.goal)
  end
  return totals
end

---@param channel neap.Channel
---@param request table
local function answer(channel, request, by, requester)
  local trial = channel[PRIVATE].trial
  assert(type(request.number) == "number", "invalid request")
  if trial and (trial.requester ~= requester or trial.number ~= request.number) then trial = nil end
  if request[1] == "finish" then
    if trial then participant.finish(channel) end
    return {}
  end
  if request[1] == "prepare" then trial = trial or reserve(channel, request, by, requester) end
  check_running(channel, trial)
  ---@cast trial Participation
  trial.expires_at = introspect.world(channel):now() + LEASE
  return assert(handlers[request[1]], "unknown request")(channel, trial, request)
end

--- Answers a request of a trial's requester, which may be this member. Yields.
---@param channel neap.Channel
---@param request any
---@param by string the requester's name
---@param origin neap.Request
---@return table reply
function participant.serve(channel, request, by, origin)
  local ok, reply = pcall(answer, channel, request, by, origin.from_address)
  return ok and reply or { problem = format.printable(errors.text(reply), 400) }
end

return participant
