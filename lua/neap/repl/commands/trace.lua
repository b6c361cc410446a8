-- REPL commands that show what members are doing: trace, profile, ladder, follow and packet_buffer.
-- See lua/neap/debug/.

local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local changes = require "neap.repl.changes"
local errors = require "neap.base.errors"
local follow = require "neap.debug.follow"
local format = require "neap.base.format"
local group_in_effect = require("neap.repl.members").group_in_effect
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local live = require "neap.debug.live"
local probe_client = require "neap.repl.probe_client"
local readonly = require "neap.repl.readonly"
local task = require "neap.repl.task"
local trace = require "neap.debug.trace"

local group = { title = "Trace" }

local DEFAULT_PROFILE_TIME = "5s"

group.usage = {
  { "trace", "trace { member = \"bob\", layer = \"nakack\", type = \"msg\", seqno = \"5..9\" }",
    "print matching messages and events as they pass between layers; takes the filters of "
    .. "stop.when, plus count (lines to print, default 100), time (duration, default \"10s\") and "
    .. "internal = true (include the REPL's own queries); a member in another process must have "
    .. "been started with --repl" },
  { "trace", "trace(function(event) return (event.bytes or 0) > 1000 end)",
    "trace the events for which the function returns true" },
  { "trace", "trace { dropped = true }", "trace dropped messages and the layers that drop them" },
  { "trace", "trace.stop()", "stop all traces; trace.list() lists them" },
  { "profile", "profile(bob, \"5s\")", "show the busiest functions of the handlers and Lua layers "
    .. "in a member's process, for up to a minute; also profile \"5s\"" },
  { "ladder", "ladder()", "draw recent packets as a sequence diagram; also ladder(50), ladder(bob) "
    .. "or, with filter options, ladder { layer = \"nakack\", background = true }" },
  { "ladder", "ladder { lost = true }", "draw only the packets that were lost; a live group also "
    .. "takes history (how much of each buffer to use, such as \"1MB\") and ago (such as \"5s\")" },
  { "follow", "follow { from = \"ann\", seqno = 1 }",
    "show the path of one message through all members; select it by seqno or body, and add "
    .. "to = \"bob\" for a unicast; also accepts a message in its callback" },
  { "packet_buffer", "packet_buffer(true)", "record recent packets at all members of a live group, "
    .. "for ladder, follow and report; also takes false or a size, and { member = \"bob\" }; "
    .. "packet_buffer() shows the state", example = "packet_buffer()" },
}

-- Converts the shorthands ladder(50), ladder "bob" and ladder(bob) to an options table.
local function expand_shorthand(options)
  if type(options) == "number" then return { last = options } end
  if type(options) == "string" then return { member = options } end
  if type(options) ~= "table" then return Options.check("ladder", options, {}) end
  if introspect.is_channel(options) then return { member = options.name } end
  options = keys.copy(options)
  options.member = introspect.name_of(options.member)
  return options
end

-- Raises an error unless `layer` occurs in a logged packet or names a layer of some member.
local function check_layer(session, layer)
  for _, packet in ipairs(session.sim:log()) do
    if packet.text:find(layer, 1, true) then return end
  end
  trace.check_target(session.world, { layer = layer })
end

-- At a terminal, continues long lines to the right of the lanes, whose width the heading shows.
local function fit_ladder(session, text)
  local width = session.width and session.width()
  if not width then return text end
  local heading = text:match " +ms  [^\n]*" or ""
  return format.wrap(text, width, (" "):rep(math.min(#heading + 8, width / 2)))
end

local function ladder_options(session, options)
  options = expand_shorthand(options)
  local last, member = options.last, options.member
  if type(last) == "number" and not (last >= 1 and last == math.floor(last)) then
    errors.raise("ladder: option 'last' must be a positive integer, got %s", last)
  end
  if not session.sim then return options end
  if type(member) == "string" then session.sim:known_name(member, "ladder") end
  if type(options.layer) == "string" then check_layer(session, options.layer) end
  return options
end

-- Copies trace options and applies the session's time limit to their `where` and `print` callbacks,
-- which are called after the REPL input that started the trace has finished.
local function guard_callbacks(session, options)
  local scope = session.scopes[coroutine.running() or session]
  local prefix = scope and scope.all and format.printable(scope.group) .. ": " or ""
  local copy = { print = function(text) session.print(prefix .. text) end }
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

local function profile(session, member, time)
  local is_name = type(member) == "string" and (member:find "^%a" or session.is_member(member))
  if time == nil and not is_name and not introspect.is_channel(member) then
    member, time = nil, member
  end
  local name = introspect.name_of(member or session.used or session.member())
  argument.typed("profile", "the member", name, "string")
  return probe_client.profile(session, name, time or DEFAULT_PROFILE_TIME)
end

-- Defines `trace`, and session.end_traces(all), which stops this session's traces or all traces.
local function register_trace(session, define)
  local world, owned = session.world, setmetatable({}, { __mode = "k" })
  define("trace", function(options)
    if type(options) == "function" then options = { where = options } end
    if introspect.is_channel(options) or session.is_member(options) then
      options = { member = options }
    end
    if options ~= nil and type(options) ~= "table" then return trace.new(world, options) end
    options = guard_callbacks(session, options or {})
    options.member = introspect.name_of(options.member) or session.used
    if session.is_remote(options.member) then return probe_client.trace(session, options, owned) end
    options[trace.GROUP] = not session.sim and group_in_effect(session) or nil
    local t, hint = trace.new(world, options)
    owned[t] = true
    return t, hint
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

-- Like a trace, the buffer only observes, so a read-only session may switch it on. It may not
-- erase the records, or choose how much memory the members use.
local function switch_buffers(session, setting, options)
  if session.readonly and setting == false then
    readonly.refuse "switching the packet buffer off"
  elseif session.readonly and setting ~= nil and setting ~= true then
    readonly.refuse "choosing the size of the packet buffer"
  end
  local member = Options.check("packet_buffer", options, { member = "any" }).member
  if setting ~= nil and not member then changes.check_unnamed(session, "packet_buffer") end
  return task.run(session, "packet_buffer", live.packet_buffer, session.member(), setting,
    { all = true, member = introspect.name_of(member) })
end

local function register_live(session, define)
  define("packet_buffer", function(setting, options)
    return switch_buffers(session, setting, options)
  end)
  define("follow", function(query, options)
    -- Parse the query here, because a message is valid only for now.
    return task.run(session, "follow", live.follow, session.member(), follow.parse_query(query),
      options)
  end)
  define("ladder", function(options)
    return fit_ladder(session, task.run(session, "ladder", live.ladder, session.member(),
      ladder_options(session, options)))
  end)
end

--- Defines the REPL commands of this group by calling `define(name, f)` for each.
function group.register(session, define)
  register_trace(session, define)
  define("profile", function(member, time) return profile(session, member, time) end)
  if not session.sim then return register_live(session, define) end
  define("packet_buffer", function(setting)
    local state = "a simulation always records its packets"
    if setting == nil or setting == true then return state end
    errors.raise("packet_buffer: %s; only a live group has this setting", state)
  end)
  follow.prepare(session.sim)
  define("follow", function(query) return follow.message(session.sim, query) end)
  define("ladder", function(options)
    return fit_ladder(session,
      ladder.text(session.sim:log(), session.order, ladder_options(session, options)))
  end)
end

return group
