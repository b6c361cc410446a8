-- REPL commands that show message flow: trace, ladder and follow. See lua/neap/debug/.

local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local follow = require "neap.debug.follow"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local suggest = require "neap.base.suggest"
local trace = require "neap.debug.trace"

local group = { title = "Trace" }

group.usage = {
  { "trace", "trace { member = \"bob\", layer = \"nakack\", type = \"msg\", seqno = \"5..9\" }",
    "print matching messages and events as they pass between layers; takes the filters of "
    .. "stop.when, plus count (lines to print, default 100), time (duration, default \"10s\") and "
    .. "internal = true (include the REPL's own queries)" },
  { "trace", "trace(function(event) return (event.bytes or 0) > 1000 end)",
    "trace the events for which the function returns true" },
  { "trace", "trace { dropped = true }", "trace dropped messages and the layers that drop them" },
  { "trace", "trace.stop()", "stop all traces; trace.list() lists them" },
  { "ladder", "ladder()", "draw recent packets as a sequence diagram; also ladder(50), ladder(bob) "
    .. "or, with filter options, ladder { layer = \"nakack\", background = true }",
    simulated = true },
  { "follow", "follow { from = \"ann\", seqno = 1 }",
    "show the path of one message through all members; select it by seqno or body, and add "
    .. "to = \"bob\" for a unicast; also accepts a message in its callback", simulated = true },
}

-- The fields of a trace object that REPL code may read.
local TRACE_FIELDS = keys.set { "id", "count", "shown", "more", "ended" }
local LADDER_OPTIONS = { background = "any", last = "any", layer = "any", member = "any" }

-- Converts the shorthands ladder(50), ladder "bob" and ladder(bob) to an options table.
local function expand_shorthand(options)
  if type(options) == "number" then return { last = options } end
  if type(options) == "string" then return { member = options } end
  if type(options) ~= "table" then return nil end
  if options.stack then return { member = options.name } end
  Options.check("ladder", options, LADDER_OPTIONS)
  if type(options.member) == "table" then options.member = options.member.name end
  return options
end

-- Raises an error unless `layer` occurs in a logged packet or names a layer of some member.
local function check_layer(session, layer)
  for _, packet in ipairs(session.sim:log()) do
    if packet.text:find(layer, 1, true) then return end
  end
  trace.check_target(session.world, { layer = layer })
end

local function ladder_options(session, options)
  options = expand_shorthand(options)
  local last, member = options and options.last, options and options.member
  if type(last) == "number" and not (last >= 1 and last == math.floor(last)) then
    errors.raise("ladder: option 'last' must be a positive integer, got %s", last)
  end
  if type(member) == "string" and not session.sim.has_host[member] then
    errors.raise("unknown member '%s'%s", member, suggest.nearest(member, session.sim.hosts))
  end
  if options and type(options.layer) == "string" then check_layer(session, options.layer) end
  return options
end

-- Copies trace options and applies the session's time limit to their `where` and `print` callbacks,
-- which are called after the REPL input that started the trace has finished.
local function guard_callbacks(session, options)
  local copy = { print = function(text) session.print(text) end }
  for key, value in keys.each(options) do copy[key] = value end -- any order: only copies the table
  local print_line = copy.print
  copy.where = session.guarded(copy.where)
  if type(print_line) == "function" and options.print then
    print_line = session.guarded(print_line)
    function copy.print(...)
      local ok, err = pcall(print_line, ...)
      if ok then return end
      session.print("trace ended: " .. tostring(err))
      error(err, 0)
    end
  end
  return copy
end

-- Returns a handle through which REPL code can only inspect and stop a trace. With the trace object
-- itself, that code could install callbacks that escape the session's time limit.
local function handle_of(t)
  return setmetatable({ stop = function() t:stop() end }, {
    __index = function(_, key) return TRACE_FIELDS[key] and t[key] or nil end,
    __tostring = function() return tostring(t) end,
  })
end

-- Defines `trace`, and session.end_traces(all), which stops this session's traces or all traces.
local function register_trace(session, define)
  local world, owned = session.world, setmetatable({}, { __mode = "k" })
  define("trace", function(options)
    if type(options) == "function" then options = { where = options } end
    if options ~= nil and type(options) ~= "table" then return trace.new(world, options) end
    if options and options.stack then options = { member = options.name } end
    local t, hint = trace.new(world, guard_callbacks(session, options or {}))
    owned[t] = true
    return handle_of(t), hint
  end)
  local command = session.globals.trace
  command.list = function()
    if #world.traces == 0 then return "no active traces" end
    local lines = {}
    for index, t in ipairs(world.traces) do lines[index] = tostring(t) end
    return table.concat(lines, "\n")
  end
  function session.end_traces(all)
    for index = #world.traces, 1, -1 do
      if all or owned[world.traces[index]] then world.traces[index]:stop() end
    end
  end
  command.stop = function() session.end_traces(not session.readonly) end
end

--- Defines the REPL commands trace, follow and ladder by calling `define(name, f)` for each.
function group.register(session, define)
  register_trace(session, define)
  if not session.sim then return end
  follow.prepare(session.sim)
  define("follow", function(query) return follow.message(session.sim, query) end)
  define("ladder", function(options)
    return ladder.text(session.sim:log(), session.order, ladder_options(session, options))
  end)
end

return group
