-- time: words that move the time of a simulation, which stands still between them, and that stop it
-- in the middle of things (lua/neap/debug/breakpoint.lua).
--
-- A checker's complaint stops it from the beginning: that is stop 1.

local core = require "neap.core"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local time = { title = "Time", simulated = true }

time.rows = {
  { "run", "run \"30ms\"", "lets time pass" },
  { "settle", "settle()", "lets time pass until only heartbeats are left" },
  { "run_until", "run_until(function() return bob.nakack.received > 2 end)",
    "until it is true; a limit may follow",
    example = "run_until(function() return now() > \"12s\" end)" },
  { "step", "step()", "one turn of a member, or a packet, a timer, the application's work" },
  { "step", "step(bob)", "of bob: what waits for it while it is paused, else until its next turn" },
  { "stop", "stop.when { member = \"bob\", layer = \"nakack\", type = \"msg\", seqno = 5 }",
    "stops time before this happens: also direction, event, view, timer, packet, from, body, "
    .. "header fields, ranges as \"5..9\", where = a function, times" },
  { "stop", "stop.when { counter = \"bob.nakack.xmit_reqs_sent\" }",
    "when it changes; with above = or below = a number, when it comes to be" },
  { "stop", "stop.when { violation = true }", "when a checker finds something wrong" },
  { "stop", "stop()", "lists them; stop.clear(2) ends one, stop.clear() all" },
  { "held", "held()", "the messages in the mailbox where time stands, headers decoded" },
  { "held", "held.edit(1, { body = \"x\", nakack = { seqno = 7 } })",
    "changes one of them before time goes on",
    example = "stop.when { layer = \"app\", body = \"x\" }; ann:send \"x\"; run \"1s\"; "
      .. "held.edit(1, { body = \"y\" })" },
  { "held", "held.drop(1)", "loses it; also held.dupl(1), held.delay(1, \"30ms\")",
    example = "stop.when { layer = \"app\", body = \"x\" }; ann:send \"x\"; run \"1s\"; "
      .. "held.drop(1)" },
  { "now", "now()", "the virtual time" },
  { "pending", "pending()", "what is waited for: timers that are due, packets on their way" },
}

-- Does f outside of the chunk; what it gives, or where it was stopped.
local function moved(session, f)
  local results
  session.ask(function() results = { f() } end)
  if results[2] == "stopped" then
    session.stood = results[3] or nil
    return session.stood
  end
  return unpack(results, 1, math.max(table.maxn(results), 1))
end

local function stops_of(session)
  local list = session.sim:stops()
  if #list == 0 then return "nothing stops time; stop.when { ... } does" end
  return list
end

local function add_stops(session, word)
  local sim = session.sim
  word("stop", function() return stops_of(session) end)
  local stop = session.words.stop
  stop.when = function(options)
    if type(options) == "table" and type(options.where) == "function" then
      options.where = session.bounded(options.where)
    end
    return sim:stop_when(session.bounded(options))
  end
  stop.list = function() return stops_of(session) end
  stop.clear = function(id)
    if not sim:stop_clear(id) and id ~= nil then
      errors.raise("there is no stop %s; stop() lists them", tostring(id))
    end
  end
end

local function add_held(session, word)
  local sim = session.sim
  word("held", function()
    return sim:held() or "nothing is held: time does not stand before messages"
  end)
  local held = session.words.held
  local function shown(act)
    return function(...)
      act(sim, session.raw(...))
      return sim:held()
    end
  end
  held.edit, held.drop = shown(sim.held_edit), shown(sim.held_drop)
  held.dupl, held.delay = shown(sim.held_duplicate), shown(sim.held_delay)
end

-- What a chunk has left to do is not done while time stands in the middle of things.
local function keep_still(session)
  local still, sim = session.still, session.sim
  if not still then return end
  session.still = function()
    if not sim:halted() then still() end
  end
end

function time.add(session, word)
  local sim = session.sim
  keep_still(session)
  sim:stop_when { violation = true }
  word("run", function(duration)
    local result = moved(session, function() return sim:run(duration) end)
    if result ~= true then return result end
  end)
  word("settle", function()
    local result = moved(session, function() return sim:settle() end)
    if result ~= true then return result end
  end)
  word("run_until", function(f, limit)
    return moved(session, function() return sim:run_until(session.bounded(f), limit) end)
  end)
  word("step", function(member) return moved(session, function() return sim:step(member) end) end)
  add_stops(session, word)
  add_held(session, word)
  word("now", function() return quantity.time(sim:now()) end)
  word("pending", function()
    -- What is due now, such as a send.
    if not sim:halted() then session.ask(function() sim:run(0) end) end
    return core.sim_pending(sim.handle)
  end)
end

return time
