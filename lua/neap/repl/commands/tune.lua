-- The REPL commands tune and keep.

local Trial = require "neap.tune.result"
local changes = require "neap.repl.changes"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local participant = require "neap.channel.trial"
local requester = require "neap.tune.requester"
local session_channels = require("neap.repl.members").channels
local task = require "neap.repl.task"

local group = { title = "Tune", mutates = true }

group.usage = {
  { "tune", "tune { \"nakack.retransmission\", goal = \"packets\" }", "try settings on the whole "
    .. "group, say which is best, and restore the present ones; { \"stable.interval\", { \"20s\", "
    .. "\"200ms\" } } lists values; tune() tries retransmission and three STABLE intervals; other "
    .. "goals are latency, rsvp_latency, call.SERVICE, a percentile such as call.SERVICE.p99, "
    .. "retained, cpu and any counter; keep(N) keeps a row" },
  { "keep", "keep(2)", "give the group the settings of a row of the latest trial",
    example = "tune \"nakack.retransmission\"; keep(2)" },
}

---@param session table
---@param channel neap.Channel
---@return TrialHost
local function new_host(session, channel)
  -- A terminal shows the progress in place. Piped output gets lines only if time is real.
  local output, is_drawn = { write_line = session.sim and function() end or session.print }, false
  local function draw(text)
    if text ~= "" or is_drawn then session.redraw(text .. "\n") end
    is_drawn = text ~= ""
    if not is_drawn then session.redraw "" end
  end
  output.draw = session.redraw and draw
  local function run(f, ...)
    local ok, result = pcall(task.run, session, "tune", f, ...)
    if ok then return result end
    if output.draw then draw "" end
    -- After Ctrl-C or a breakpoint, a simulation may not run again, so restore its members now.
    for _, other in ipairs(session.world.open_channels) do
      participant.finish(other, channel.address)
    end
    error(result, 0)
  end
  -- An attached client writes the files itself, as its own user and in its own directory.
  return { run = run, output = output, write = session.send_file }
end

---@param session table
local function tune(session, target, options)
  local is_member = introspect.is_channel(target) or session.is_member(target)
  if not is_member and options ~= nil then
    errors.raise("tune: expected one table, as in tune { { %q, { %q, %q } }, goal = %q }",
      "stable.interval", "20s", "1s", "packets")
  end
  if not is_member then target, options = nil, target end
  if type(options) == "table" and type(options.progress) == "function" then
    options = keys.copy(options)
    options.progress = session.guarded(options.progress)
  end
  local channel = session.member(target)
  local trial, code, detail = requester.tune(channel, options, new_host(session, channel))
  if not trial then return nil, code, detail end
  session.failed = session.failed or code ~= nil
  return trial
end

---@param session table
local function keep(session, n)
  local trial, newest = nil, 0
  for _, member in ipairs(session_channels(session)) do
    local latest, number = participant.latest(member)
    if number > newest then trial, newest = latest, number end
  end
  if not trial then return errors.raise "keep: there is no finished trial; see help \"tune\"" end
  local values, channel = Trial.values_of(trial, n)
  return changes.make(session, channel, "set", values, { all = true })
end

--- Defines the REPL commands tune and keep by calling `define(name, f)` for each.
---@param session table
---@param define fun(name: string, f: function)
function group.register(session, define)
  define("tune", function(target, options) return tune(session, target, options) end)
  define("keep", function(n) return keep(session, n) end)
end

return group
