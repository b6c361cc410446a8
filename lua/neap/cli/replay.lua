-- neap replay FILE [--until TIME] [--stop EVENT] [--report PAGE] [--repl] [--now]
--
-- Plays a kept run again and says whether it comes to the same hash.  At a time, at an event, or at
-- the end, a page about it (lua/neap/report) and the prompt.

local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local show = require "neap.repl.show"

local command = {}

local LOG, REPORT_LOG = 4000, 20000 -- packets that ladder(), and a page, can look back on

local function options_of(args)
  local options, index = {}, 1
  while index <= #args do
    local word = args[index]:match "^%-%-(%w+)$"
    if word == "repl" or word == "now" then
      options[word] = true
    elseif word == "until" or word == "stop" or word == "report" then
      index = index + 1
      options[word] = args[index] or errors.raise("--%s is followed by its value", word)
    elseif args[index]:sub(1, 1) == "-" or options.path then
      errors.raise("no option %s; see neap help replay", args[index])
    else
      options.path = args[index]
    end
    index = index + 1
  end
  return options
end

-- A table of what stops time, as stop.when takes it at the prompt.
local function event_of(text)
  local chunk = loadstring("return {" .. text .. "}", "=stop")
  local ok, event = pcall(chunk and setfenv(chunk, {}) or error)
  if not ok or next(event) == nil then
    errors.raise("--stop is followed by what fits: --stop 'layer = \"nakack\", seqno = 5'")
  end
  return event
end

-- What members hear from now on is said, once the prompt is there.
local function handlers_for(state)
  return setmetatable({}, { __index = function(_, name)
    return { message = function(msg)
      if state.talks then print(("%s < %s: %s"):format(name, msg.from, show.body(msg.body))) end
    end }
  end })
end

local function stands(player, result)
  local sim = player.sim
  local at = quantity.short(quantity.time(sim:now()))
  if result == "stop" then return ("%s"):format(tostring(sim:stopped() or at)) end
  if result == "time" then return ("stands at %s; run goes on with what was kept"):format(at) end
  if not player.wanted and player.raised then return ("ends at %s with an error"):format(at) end
  if not player.wanted then return ("ends at %s, in the middle of things"):format(at) end
  if player.same then return ("ends at %s with the same hash, %s"):format(at, player.hash) end
  return ("ends at %s with hash %s; kept was %s"):format(at, player.hash, player.wanted)
end

-- The error is the program's, and the program is not there.
local function tell_error(raised)
  print(("the error of then, at %s: %s"):format(quantity.short(quantity.time(raised.time)),
    errors.trimmed(raised.text)))
end

local function tell(sim, options)
  local ok, _, why = sim:report(options.report, { title = options.path:match "[^/]*$" })
  print(ok and options.report .. " is there to be looked at" or why)
end

function command.main(args)
  local options = options_of(args)
  if not options.path then
    io.stderr:write "neap replay FILE [--until TIME] [--stop EVENT] [--report PAGE] [--repl]\n"
    return 2
  end
  local limit = options["until"] and tonumber(quantity.ns(options["until"]))
  local state = {}
  local player = replay.open(replay.read(options.path), { report = true, record = true,
    log = options.report and REPORT_LOG or LOG, handlers = handlers_for(state), now = options.now })
  if options.stop then player.sim:stop_when(event_of(options.stop)) end
  local ok, result = pcall(player.play, player, limit)
  local text = ok and stands(player, result) or tostring(result)
  print(text:sub(1, #options.path) == options.path and text
    or ("%s: %s"):format(options.path, text))
  for _, note in ipairs(player.notes) do print(note) end
  if player.raised then tell_error(player.raised) end
  if options.report then tell(player.sim, options) end
  if options.repl or ok and result ~= "end" then
    local sim = player.sim -- The prompt sees it.
    state.talks = true
    require("neap").repl(sim)
  end
  player.sim:close()
  return ok and player.same ~= false and 0 or 1
end

return command
