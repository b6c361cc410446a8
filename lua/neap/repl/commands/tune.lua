-- The REPL commands tune and keep.

local Comparison = require "neap.debug.report.comparison"
local Trial = require "neap.tune.result"
local changes = require "neap.repl.changes"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local participant = require "neap.channel.trial"
local requester = require "neap.tune.requester"
local task = require "neap.repl.task"

local group = { title = "Tune", mutates = true }

group.usage = {
  { "tune", "tune { \"nakack.retransmission\", goal = \"packets\" }", "try settings on the whole "
    .. "group, say which is best, and restore the present ones; { \"stable.interval\", { \"20s\", "
    .. "\"200ms\" } } lists values; tune() tries retransmission and three STABLE intervals" },
  { "keep", "keep(2)", "give the group the settings of a row of the latest trial",
    example = "tune \"nakack.retransmission\"; keep(2)" },
}

-- Runs a trial, and returns its results as a list. If Ctrl-C or a breakpoint interrupts it, the
-- members of this process are restored at once, because a simulation may not run again.
---@param session table
---@param channel neap.Channel
---@return table results
local function run_trial(session, channel, plan, progress)
  local ok, results = pcall(task.run, session, "tune", function()
    return { requester.run(channel, plan, progress) }
  end)
  if session.redraw then session.redraw "" end
  if ok then return results end
  for _, other in ipairs(session.world.open_channels) do
    participant.finish(other, channel.address)
  end
  error(results, 0)
end

-- A terminal shows the progress in place. Piped output gets lines only if time is real.
---@param session table
local function new_progress(session)
  if session.sim and not session.redraw then return function() end end
  local function draw(text) session.redraw(text ~= "" and text .. "\n" or "") end
  return requester.new_progress(session.world,
    { write_line = session.print, draw = session.redraw and draw })
end

---@param session table
local function tune(session, target, options)
  local is_member = introspect.is_channel(target) or session.is_member(target)
  if not is_member and options ~= nil then
    errors.raise("tune: expected one table, as in tune { { %q, { %q, %q } }, goal = %q }",
      "stable.interval", "20s", "1s", "packets")
  end
  if not is_member then target, options = nil, target end
  local channel = session.member(target)
  local plan, code, detail = requester.plan(channel, options)
  if not plan then return nil, code, detail end
  -- An attached client writes the files itself, as its own user and in its own directory.
  if not session.send_file then Comparison.check_paths("tune", plan.options) end
  local given = plan.options.progress
  local progress = type(given) == "function" and session.guarded(given)
    or given ~= false and new_progress(session) or function() end
  local trial
  trial, code, detail = unpack(run_trial(session, channel, plan, progress), 1, 3)
  if not trial then return nil, code, detail end
  session.world.last_trial = trial -- A later session can keep a row of `neap tune`.
  local problem = Comparison.write_files("tune", trial, plan.options, session.send_file)
  session.failed = session.failed or problem ~= nil
  return trial
end

---@param session table
local function keep(session, n)
  local trial = session.world and session.world.last_trial
  if not trial then errors.raise "keep: this process has run no trial; see help \"tune\"" end
  local values, channel = Trial.values_of(trial, n)
  if not values then return "no changes" end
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
