-- neap replay: replays a recorded simulation and compares its hash with the recorded one. It can
-- stop at a time or a breakpoint, write a report and open the REPL.

local errors = require "neap.base.errors"
local format = require "neap.base.format"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local show = require "neap.repl.show"

local command = {}

-- Number of packets to log for ladder() in the REPL, and for a report.
local LOG, REPORT_LOG = 4000, 20000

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
      if state.verbose then print(show.message(name, msg.from, msg.body)) end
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

-- Prints the error that the recorded run raised. A replay cannot raise it again, because the
-- application's code is not recorded.
local function print_recorded_error(raised)
  print(("the recorded run raised an error at %s: %s")
    :format(quantity.short(quantity.time(raised.time)),
      format.printable_lines(errors.trimmed(raised.text))))
end

local function write_report(sim, options)
  local ok, _, detail = sim:report(options.report, { title = options.file:match "[^/]*$" })
  print(ok and "wrote " .. options.report or detail)
end

--- Runs `neap replay`. Raises an error if the recording or an option's value is invalid.
---@param options table the arguments declared in syntax.lua
---@return integer status 1 if the replay diverged
function command.main(options)
  local limit = options["until"] and tonumber(quantity.ns(options["until"]))
  local state = {}
  local player = replay.open(replay.read(options.file), { report = true, record = true,
    log = options.report and REPORT_LOG or LOG, handlers = handlers_for(state), now = options.now,
    trust = options.trust })
  if options.stop then player.sim:stop_when(parse_condition(options.stop)) end
  local ok, result = pcall(player.play, player, limit)
  local text = ok and describe_outcome(player, result) or tostring(result)
  print(text:sub(1, #options.file) == options.file and text
    or ("%s: %s"):format(options.file, text))
  for _, note in ipairs(player.notes) do print(note) end
  if player.raised then print_recorded_error(player.raised) end
  if options.report then write_report(player.sim, options) end
  if options.repl or ok and result ~= "end" then
    local sim = player.sim -- The REPL sees its caller's locals, so the user can type `sim`.
    state.verbose = true
    require("neap").repl(sim)
  end
  player.sim:close()
  return ok and player.same ~= false and 0 or 1
end

return command
