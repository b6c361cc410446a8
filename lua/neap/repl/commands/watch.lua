-- The REPL command `watch`, which evaluates an expression repeatedly, like watch(1).
--
-- On a real network, the input's coroutine sleeps between frames, so the event loop keeps running
-- and the session's time limit applies to each frame separately. In a simulation, each frame
-- advances virtual time by the interval.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local Rates = require "neap.repl.rates"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local layers = require "neap.repl.layers"
local quantity = require "neap.base.quantity"
local show = require "neap.repl.show"

local watch = { title = "Watch" }

watch.usage = {
  { "watch", "watch \"ann.nakack\"",
    "redraw an expression or a function's result every second until Ctrl-C, with the rates of "
    .. "counters", example = "watch(\"ann.nakack\", { count = 2 })" },
  { "watch", "watch(\"all 'nakack.sent'\", { interval = \"200ms\", count = 5 })",
    "set the time between frames, and end after 5 frames" },
}

local MIN_LIVE_INTERVAL = "10ms" -- Keeps a watch from occupying the application's event loop.
-- A simulation that is not shown on a terminal runs at full speed, so it needs a limit.
local UNPACED_COUNT = 10
-- On a terminal, a simulated frame is shown for its interval in real time, within these limits.
local MIN_PACE_MS, MAX_PACE_MS = 100, 1000
local POLL_MS = 20 -- Time between checks for Ctrl-C and a resize meanwhile.

local function pack(...) return { n = select("#", ...), ... } end

-- Returns the function that produces the values to show, and a title for them.
local function compile(session, subject)
  if type(subject) == "string" then
    local f, err = load("return " .. subject .. "\n", "=watch", "t", session.env)
    if not f then errors.raise("watch: %q is not an expression: %s", subject, err) end
    jit.off(f, true) -- Compiled code cannot be interrupted.
    return f, subject
  end
  local class = layers.class_of(subject)
  if class then return function() return subject end, class end
  if type(subject) == "function" then return subject, "function" end
  -- A command, as in watch(why), is a callable table whose `help_topic` is its own global name.
  local meta = debug.getmetatable(subject)
  if type(subject) == "table" and meta and rawequal(session.globals[meta.help_topic], subject) then
    return subject, meta.help_topic .. "()"
  end
  errors.raise("watch: expected an expression in quotes or a function, got %s; write "
    .. "watch \"ann.nakack.sent\" so that it can be evaluated again",
    subject == nil and "nothing" or "a value that is already evaluated (" .. type(subject) .. ")")
end

-- Returns the interval in nanoseconds and the number of frames.
local function check_options(session, options)
  if type(options) == "string" or quantity.is(options) then options = { interval = options } end
  options = Options.check("watch", options, { interval = "any", count = "number" })
  local ok, interval = pcall(quantity.ns, options.interval or "1s")
  local min = session.sim and "1us" or MIN_LIVE_INTERVAL
  if not ok or interval < quantity.ns(min) then
    errors.raise("watch: option 'interval' must be a duration of at least \"%s\", got %s", min,
      tostring(options.interval))
  end
  local count = options.count or session.sim and not session.redraw and UNPACED_COUNT or math.huge
  if count < 1 or count ~= math.floor(count) then
    errors.raise("watch: option 'count' must be a positive integer, got %s", tostring(count))
  end
  return tonumber(interval), count
end

local function check_interrupt()
  if core.guard_interrupted() then error("interrupted", 0) end
end

local function draw(session, text)
  text = escape.lines((text:gsub("\n$", ""))) -- It may come from another member.
  session.printed = 0 -- The output limit applies to each frame.
  if not session.redraw then return session.print(text) end
  text = text:gsub("\t", "  ")
  local width = session.width and session.width()
  -- Wrap, because redraw cuts lines at the terminal's width.
  session.redraw((width and format.wrap(text, width - 1, "    ") or text) .. "\n")
end

-- Advances a simulation to the next frame. Returns false if it has stopped at a breakpoint.
local function advance(session, interval)
  local pace = session.redraw and math.max(MIN_PACE_MS, math.min(interval / 1e6, MAX_PACE_MS)) or 0
  for _ = 1, pace / POLL_MS do
    C.neap_bind_line_interrupted(POLL_MS)
    check_interrupt()
  end
  session.drive(function()
    local _, code, hit = session.sim:run(quantity.time(interval))
    session.breakpoint_hit = code == "stopped" and hit or nil
  end)
  return not session.breakpoint_hit
end

local function show_frames(session, subject, f, title, interval, count)
  local world, rates = session.world, Rates.new(session, type(subject) == "string" and subject)
  local function evaluate()
    local values = pack(f())
    return rates:format(values, world:now())
  end
  for frame = 1, count do
    local started = world:now()
    local ok, text = errors.pcall(evaluate)
    check_interrupt()
    -- An error in the first frame is a mistake in the expression. A later one may be temporary.
    if not ok and frame == 1 then error(text, 0) end
    local time = session.sim and tostring(quantity.time(started)) or os.date "%H:%M:%S"
    draw(session, ("%s  every %s: %s\n%s"):format(time, tostring(quantity.time(interval)), title,
      ok and text or "error: " .. show.error(text)))
    if frame == count or session.sim and not advance(session, interval) then return end
    if not session.sim then
      -- After a slow frame, the application still gets half an interval.
      world:wait(world:waiter(), math.max(started + interval - world:now(), interval / 2))
    end
  end
end

--- Defines the REPL command `watch` by calling `define(name, f)`.
function watch.register(session, define)
  define("watch", function(subject, options)
    local f, title = compile(session, subject)
    local interval, count = check_options(session, options)
    if not session.world then errors.raise "watch: this REPL has no event loop or simulation" end
    if not session.enter_foreground() then
      errors.raise "watch must be called at the prompt, not in a coroutine or after a wait"
    end
    local ok, err = pcall(show_frames, session, subject, f, title, interval, count)
    if session.redraw then session.redraw "" end
    if not ok then error(err, 0) end
  end)
end

return watch
