-- Debugging exercises for the simulated REPL: puzzle(1) to puzzle(5).
--
-- Each puzzle introduces a common fault into the session's group and describes only its symptom.
-- The user finds the cause with why(), trace and ladder(). Solutions are in spec/puzzles/.

local errors = require "neap.base.errors"
local neap = require "neap.api"

local puzzle = {}

local function discard_messages(session)
  for _, name in ipairs(session.names()) do session.members[name]:on("message", function() end) end
end

-- The puzzles' application code is loaded from strings under invented file names, because why()
-- reports only source locations outside Neap.
local CALLBACK = [[
local neap = ...
return function(msg)
  if msg.body == "report" then
    neap.sleep "1h" -- Waits for a busy printer.
  end
end
]]

local LAYER = [[
local neap = ...
return neap.layer "pairs_up" {
  doc = "Delivers each sender's messages in pairs.",
  peer = function() return {} end,
  each_up = function(self, m, p)
    if not p.first then
      p.first = self:hold(m)
    else
      self:pass_up(p.first)
      self:pass_up(m)
      p.first = nil
    end
  end,
}
]]

local function load_as_file(text, name)
  return assert(loadstring(text, "@" .. name))(neap)
end

-- The debugging exercises. Each is { symptom shown to the user, function that sets up the fault }.
local puzzles = {}

puzzles[1] = {
  "ann sends large messages continuously, but they arrive in bursts several seconds apart.",
  function(session)
    discard_messages(session)
    local ann = session.members.ann
    session.members.bob.stack:set { mfc = { max_credits = "40MB" } }
    session.sim:spawn(function()
      for _ = 1, 400 do ann:send(("x"):rep(60000)) end
    end)
    session.drive(function() session.sim:run "2s" end)
  end,
}

puzzles[2] = {
  "All members receive ann's messages, but her synchronous send `late` does not complete.",
  function(session)
    discard_messages(session)
    -- session.drive calls the function outside any coroutine, so stack:set does not wait for acks.
    session.drive(function()
      session.members.ann.stack:set { nakack = { retransmission = "ack" } }
      session.sim:run "100ms"
    end)
    session.sim:cut { from = "bob", to = "ann" }
    for i = 1, 3 do session.members.ann:send(i) end
    session.env.late = session.members.ann:send("now", { rsvp = true, wait = false,
      timeout = "60s" })
    session.drive(function() session.sim:run "1s" end)
  end,
}

puzzles[3] = {
  "cho prints incoming messages, but has printed none from ann since ann sent a report.",
  function(session)
    discard_messages(session)
    session.members.cho:on("message", load_as_file(CALLBACK, "printer.lua"))
    session.members.ann:send "report"
    session.env.late = session.members.ann:send("hello", { rsvp = true, wait = false,
      timeout = "60s" })
    session.drive(function() session.sim:run "3s" end)
  end,
}

puzzles[4] = {
  "dee has joined on the same network, but is alone in its view.",
  function(session)
    session.env.dee = session.sim:join("caht", { stack = "lan", name = "dee" })
    session.drive(function() session.sim:run "4s" end)
  end,
}

puzzles[5] = {
  "eve and fay use a custom layer. eve sent 5 messages, but only 4 were delivered.",
  function(session)
    local layer = load_as_file(LAYER, "pairs_up.lua")
    local stack = neap.stack(function(s)
      return s.extend("lan", { "lan with pairwise delivery.", s.before("gms", layer {}),
        s.udp { group = "239.7.7.7:7605" } })
    end)
    for _, name in ipairs { "eve", "fay" } do
      session.env[name] = session.sim:join("lab", { stack = stack, name = name,
        on = { message = function() end } })
    end
    session.drive(function() session.sim:run "2s" end)
    for i = 1, 4 do session.env.eve:send(i) end
    session.env.late = session.env.eve:send(5, { rsvp = true, wait = false, timeout = "60s" })
    session.drive(function() session.sim:run "1s" end)
  end,
}

local function list()
  local lines = {}
  for number, entry in ipairs(puzzles) do
    lines[number] = ("puzzle(%d)  %s"):format(number, entry[1])
  end
  return table.concat(lines, "\n")
end

--- Sets up a debugging exercise. Raises an error if the session has already started one, or if it
--- lacks any of the members ann, bob and cho.
---@param session table a simulated REPL session
---@param number? integer nil to list the puzzles instead
---@return string text the symptom, or the list
function puzzle.begin(session, number)
  if number == nil then return list() end
  local entry = puzzles[number]
    or errors.raise("puzzle: expected a number from 1 to %d, got %s", #puzzles, tostring(number))
  if session.puzzle then
    errors.raise("puzzle %d is already active; restart the REPL to try another", session.puzzle)
  end
  for _, name in ipairs { "ann", "bob", "cho" } do
    if not session.members[name] then
      errors.raise("puzzle: requires the members ann, bob and cho; run `neap repl` without --nodes")
    end
  end
  session.puzzle = number
  entry[2](session)
  return entry[1] .. "\nWhy?"
end

return puzzle
