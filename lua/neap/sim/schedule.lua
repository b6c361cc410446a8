-- schedule: what is done to a group, when, as plain data; so it can be printed, and made shorter.
--
--     at "100ms" { "send", "ann", "hello", { to = "bob" } }     who sends, what, how
--     at "120ms" { "cut", { from = "ann", to = "bob" } }        a call of the sim
--     { "set", "bob", { nakack = { retransmission = "ack" } } } at the time of the step before
--     at "2s" (function(m, sim) m.bob:close() end)              anything; it may wait
--
-- Each step runs in a coroutine of its own, so one that waits holds nobody up.

local Record = require "neap.runtime.recorder"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local schedule = {}

-- ---- steps --------------------------------------------------------------------------------------

-- at "100ms" { ... } or at "100ms" (function)
function schedule.at(time)
  local ns = quantity.ns(time)
  return function(step)
    if type(step) == "function" then step = { step } end
    if type(step) ~= "table" then
      errors.raise("at is followed by a step: at \"1s\" { \"heal\" }")
    end
    step.at = ns
    return step
  end
end

-- What members do: f(channel, run, ...).
local members = {}

function members.send(channel, _, body, options) return channel:send(body, options) end
function members.set(channel, _, shape, options) return channel.stack:set(shape, options) end
function members.leave(channel) return channel:leave() end
function members.close(channel) return channel:close() end
function members.get_state(channel, _, options) return channel:get_state(options) end
function members.flush_sent(channel, _, options) return channel:flush_sent(options) end
function members.undo(channel) return channel.stack:undo() end
function members.op(channel, _, layer, name, ...)
  return channel.stack[layer][name](channel.stack[layer], ...)
end

-- What happens to them.
local HAPPENS = { "kill", "pause", "resume", "inject_view" }
-- What happens to the network.
local NETWORK = { "net", "cut", "heal", "partition", "drop", "delay", "duplicate", "clear",
  "inject" }

local KNOWN = { "join" }
for _, list in ipairs { keys.sorted(members), HAPPENS, NETWORK } do
  for _, name in ipairs(list) do KNOWN[#KNOWN + 1] = name end
end
local IS = keys.set(KNOWN)
local OF_MEMBER = keys.set { "join", unpack(HAPPENS) }
for _, name in ipairs(keys.sorted(members)) do OF_MEMBER[name] = true end

-- The member that a step is about; nil: none, or nobody knows.
function schedule.member(step)
  return OF_MEMBER[step[1]] and step[2] or nil
end

local function check(step, index)
  if type(step) == "function" then step = { step } end
  if type(step) ~= "table" then
    errors.raise("step %d is a %s, not { \"send\", \"ann\", \"x\" }", index, type(step))
  end
  local what = step[1]
  if type(what) ~= "function" and not IS[what] then
    errors.raise("step %d: nobody can '%s'%s", index, tostring(what),
      suggest.choices(tostring(what), KNOWN))
  end
  if OF_MEMBER[what] and type(step[2]) ~= "string" then
    errors.raise("step %d: %s is followed by the name of a member", index, what)
  end
  return step
end

-- Steps with their times, in their order, from what somebody wrote.
function schedule.read(list)
  if type(list) ~= "table" then errors.raise("a schedule is a list of steps") end
  local steps, now = {}, 0
  for index, given in ipairs(list) do
    local step, copy = check(given, index), {}
    for key = 1, #step do copy[key] = step[key] end
    now = step.at or now
    copy.at, copy.place = now, index
    steps[index] = copy
  end
  table.sort(steps, function(a, b)
    if a.at ~= b.at then return a.at < b.at end
    return a.place < b.place
  end)
  return steps
end

-- Does it, in a coroutine of the sim; run = { sim, m (channels by name), join = f(name) }.
function schedule.perform(step, run)
  local what = step[1]
  if type(what) == "function" then return what(run.m, run.sim) end
  if what == "join" then return run.join(step[2]) end
  if what == "net" then return run.sim:set(step[2]) end
  if not members[what] then return run.sim[what](run.sim, unpack(step, 2)) end
  local channel = run.m[step[2]]
  if not channel then errors.raise("%s: there is no %s", what, step[2]) end
  if channel:is_open() then return members[what](channel, run, unpack(step, 3)) end
end

-- ---- text ---------------------------------------------------------------------------------------

-- A line of a schedule, as it is written.
function schedule.line(step)
  local time = step.at == 0 and "0ms" or tostring(quantity.time(step.at))
  if type(step[1]) == "function" then
    local about = debug.getinfo(step[1], "S")
    return ("at %q (...), -- the function at %s:%d"):format(time, about.short_src,
      about.linedefined)
  end
  local copy = {}
  for index = 1, #step do copy[index] = Record.plain(step[index]) end
  return ("at %q %s,"):format(time, Record.text(copy))
end

function schedule.text(steps, indent)
  local lines = {}
  for index, step in ipairs(steps) do lines[index] = (indent or "") .. schedule.line(step) end
  return table.concat(lines, "\n")
end

return schedule
