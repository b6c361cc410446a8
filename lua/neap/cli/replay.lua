-- neap replay: replays a recorded simulation and compares its hash with the recorded one. It can
-- stop at a time or a breakpoint, write a report and open the REPL. To go back in time, it
-- replays the recording again up to an earlier point.

local STEP_NS = require("neap.sim.manual").STEP_NS
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local report = require "neap.debug.report"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"
local trace = require "neap.debug.trace"

local command = {}

-- Parses the argument of --stop as the fields of a table constructor, with no access to globals.
local function parse_condition(text)
  local chunk = loadstring("return {" .. text .. "}", "=stop")
  local ok, condition = pcall(chunk and setfenv(chunk, {}) or error)
  if not ok or next(condition) == nil then
    errors.raise("replay: option '--stop' must be a condition such as "
      .. "'layer = \"nakack\", seqno = 5', got '%s'", text)
  end
  return condition
end

-- Returns a table whose value for any member name is a set of channel handlers. The handlers print
-- delivered messages once the REPL is open (state.verbose).
local function handlers_for(state)
  return setmetatable({}, { __index = function(_, name)
    return { message = function(msg)
      if state.verbose then print(show.message(name, msg.from, msg)) end
    end }
  end })
end

local function describe_outcome(player, result)
  local sim = player.sim
  local at = quantity.short(quantity.time(sim:now()))
  if result == "stop" then return tostring(sim:stopped() or at) end
  if result == "time" then return ("paused at %s; use run to continue the replay"):format(at) end
  if not player.recorded_hash and player.raised then
    return ("replay ends at %s with an error"):format(at)
  end
  if not player.recorded_hash then
    return ("replay ends at %s; the recording is incomplete"):format(at)
  end
  if player.same then
    return ("replay ends at %s with the same hash, %s"):format(at, player.hash)
  end
  return ("replay ends at %s with hash %s, but the recording has %s")
    :format(at, player.hash, player.recorded_hash)
end

-- Returns the `time` and `text` of the recorded run's failure or error, or nil. A replay cannot
-- raise the error again, because the application's code is not recorded.
local function recorded_failure(player)
  local failure, raised = player.failure, player.raised
  if failure then return { time = failure.time, text = escape.lines(tostring(failure.text)) } end
  return raised and { time = raised.time, text = ("the recorded run raised an error at %s: %s")
    :format(quantity.short(quantity.time(raised.time)), escape.lines(raised.text)) }
end

local function write_report(sim, options)
  local ok, omission, detail = report.write(sim, options.report,
    { title = options.file:match "[^/]*$", events = options.events })
  print(ok and "wrote " .. options.report or detail)
  if ok and omission then print(format.wrap(omission, 80, "")) end
  return ok
end

-- Says why a replay has run to its end despite --stop. Raises an error for an unknown name, which
-- is only possible now that all members have joined.
local function explain_missed_stop(sim, condition)
  trace.check_target(sim.world, condition)
  for _, field in ipairs { "member", "from", "to" } do
    local name = condition[field]
    if type(name) == "string" and not sim.has_host[name] then
      errors.raise("replay: option '--stop': the recording has no member '%s'%s", name,
        suggest.nearest(name, sim.hosts))
    end
  end
  print "no event matched the condition of --stop"
end

-- Steps through a replay until f(position) is true, or the time `limit` has passed.
local function step_until(player, limit, f)
  local sim = player.sim -- The errors of layers are ignored here, because they have been shown.
  pcall(sim.run_until, sim, function() return f(sim:position()) end, quantity.time(limit + 1))
end

local function is_past(position, other)
  return position.steps > other.steps
    or position.steps == other.steps and position.items >= other.items
end

-- Returns a new player at `distance` (`steps` or `time`) before the position `from`.
local function rewind(open, from, distance)
  local player = open()
  if distance.time then
    player:play(math.max(0, from.time - tonumber(distance.time)))
    return player
  end
  local positions = {}
  step_until(player, from.time, function(position)
    if is_past(position, from) then return true end
    if not positions[1] or not is_past(positions[#positions], position) then
      positions[#positions + 1] = position
    end
  end)
  player.sim:close()
  player = open()
  local goal = positions[#positions + 1 - distance.steps] or positions[2] or from
  step_until(player, from.time, function(position) return is_past(position, goal) end)
  return player
end

-- Runs the REPL until the user quits. Returns the distance to go back, or nil.
local function run_repl(sim) -- The REPL sees its caller's locals, so the user can type `sim`.
  local request
  function sim.on_back(distance) request = distance end
  require("neap").repl(sim)
  return request
end

--- Runs `neap replay`. Raises an error if the recording or an option's value is invalid.
---@param options table the arguments declared in syntax.lua
---@return integer status 1 if the replay diverged or the report could not be written
function command.main(options)
  local condition = options.stop and parse_condition(options.stop)
  if options.events and not options.report then
    errors.raise "replay: option '--events' needs --report"
  elseif options.events and options.events > report.MAX_EVENTS then
    errors.raise("replay: option '--events' must be at most %d", report.MAX_EVENTS)
  end
  local state, entries = {}, replay.read(options.file)
  local function open()
    state.verbose = false
    local player = replay.open(entries, { report = true, record = true,
      handlers = handlers_for(state), now = options.now, trust = options.trust,
      log = math.max(options.events or 0, report.DEFAULT_EVENTS) })
    player.sim.world.collector.outcome = { failure = recorded_failure(player), lines = {} }
    return player
  end
  local player = open()
  if condition then player.sim:stop_when(condition) end
  local failure = player.failure
  local limit = options["until"] or options.repl and not condition and failure and failure.time
  local ok, result = pcall(player.play, player, limit)
  local text = ok and describe_outcome(player, result) or tostring(result)
  local lines = { text:sub(1, #options.file) == options.file and text
    or ("%s: %s"):format(options.file, text) }
  local cause = not ok and player.sim.world.unhandled[1]
  if cause then table.insert(lines, (escape.lines(cause))) end
  for _, note in ipairs(player.notes) do table.insert(lines, note) end
  local outcome = { lines = lines, failure = recorded_failure(player),
    is_wrong = not ok or player.same == false }
  player.sim.world.collector.outcome = outcome
  print(table.concat(lines, "\n"))
  if outcome.failure then print(outcome.failure.text) end
  local is_written = not options.report or write_report(player.sim, options)
  if result == "end" and condition then explain_missed_stop(player.sim, condition) end
  if result == "end" and options["until"] then print "the recording ends before --until" end
  while options.repl or ok and result ~= "end" do
    state.verbose = true
    local distance = run_repl(player.sim)
    if not distance then break end
    local position = player.sim:position()
    if player.sim.world.manual and distance.steps then -- To just before that manual step.
      distance = { time = position.time % STEP_NS + (distance.steps - 1) * STEP_NS + 1 }
    end
    player.sim:close()
    player = rewind(open, position, distance)
    print(("back at %s, without your variables and inputs; step or run continues the replay")
      :format(tostring(quantity.time(player.sim:now()))))
  end
  player.sim:close()
  return ok and is_written and player.same ~= false and 0 or 1
end

return command
