-- puzzle: groups in trouble, to be understood at the prompt: puzzle(1) to puzzle(5).
--
-- Each does to ann, bob and cho what happens to people: one session, one puzzle.  What it says is
-- what a user would say; why(), trace and ladder() say the rest, and spec/puzzles/ has for each how
-- it was solved.

local errors = require "neap.base.errors"
local neap = require "neap.api"

local puzzle = {}

local function silent(session)
  for _, name in ipairs(session.names()) do session.members[name]:on("message", function() end) end
end

-- A callback with a place of its own, as users' have.
local CALLBACK = [[
local neap = ...
return function(msg)
  if msg.body == "report" then
    neap.sleep "1h" -- until the printer is free
  end
end
]]

local LAYER = [[
local neap = ...
return neap.layer "pairs_up" {
  doc = "Messages of a sender rise two by two.",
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

local function loaded(text, name)
  return assert(loadstring(text, "@" .. name))(neap)
end

-- ---- the puzzles --------------------------------------------------------------------------------

local rows = {}

rows[1] = {
  "ann sends large messages one after the other.  They come in bursts, with seconds between them.",
  function(session)
    silent(session)
    local ann = session.members.ann
    session.members.bob.stack:set { mfc = { max_credits = "40MB" } }
    session.sim:spawn(function()
      for _ = 1, 400 do ann:send(("x"):rep(60000)) end
    end)
    session.ask(function() session.sim:run "2s" end)
  end,
}

rows[2] = {
  "Everybody gets what ann sends, and still `late`, a synchronous send of hers, does not return.",
  function(session)
    silent(session)
    session.ask(function() -- Where nobody waits for those who follow.
      session.members.ann.stack:set { nakack = { retransmission = "ack" } }
      session.sim:run "100ms"
    end)
    session.sim:cut { from = "bob", to = "ann" }
    for i = 1, 3 do session.members.ann:send(i) end
    session.env.late = session.members.ann:send("now", { rsvp = true, wait = false,
      timeout = "60s" })
    session.ask(function() session.sim:run "1s" end)
  end,
}

rows[3] = {
  "cho prints what the others send her.  Since ann sent a report she prints nothing of ann's.",
  function(session)
    silent(session)
    session.members.cho:on("message", loaded(CALLBACK, "printer.lua"))
    session.members.ann:send "report"
    session.env.late = session.members.ann:send("hello", { rsvp = true, wait = false,
      timeout = "60s" })
    session.ask(function() session.sim:run "3s" end)
  end,
}

rows[4] = {
  "dee has joined, on the same network, and is alone.",
  function(session)
    session.env.dee = session.sim:join("caht", { stack = "lan", name = "dee" })
    session.ask(function() session.sim:run "4s" end)
  end,
}

rows[5] = {
  "eve and fay have a layer of their own.  eve sent 5 messages; the programs have got 4.",
  function(session)
    local layer = loaded(LAYER, "pairs_up.lua")
    local stack = neap.stack(function(s)
      return s.extend("lan", { "lan, two by two.", s.before("gms", layer {}),
        s.udp { group = "239.7.7.7:7605" } })
    end)
    for _, name in ipairs { "eve", "fay" } do
      session.env[name] = session.sim:join("lab", { stack = stack, name = name,
        on = { message = function() end } })
    end
    session.ask(function() session.sim:run "2s" end)
    for i = 1, 4 do session.env.eve:send(i) end
    session.env.late = session.env.eve:send(5, { rsvp = true, wait = false, timeout = "60s" })
    session.ask(function() session.sim:run "1s" end)
  end,
}

-- ---- the word -----------------------------------------------------------------------------------

local function list()
  local lines = {}
  for number, row in ipairs(rows) do lines[number] = ("puzzle(%d)  %s"):format(number, row[1]) end
  return table.concat(lines, "\n")
end

-- Makes the trouble, and says what a user would say of it.
function puzzle.begin(session, number)
  if number == nil then return list() end
  local row = rows[number] or errors.raise("there are puzzles 1 to %d", #rows)
  if session.puzzle then
    errors.raise("puzzle(%d) is being solved here: neap repl begins anew", session.puzzle)
  end
  for _, name in ipairs { "ann", "bob", "cho" } do
    if not session.members[name] then
      errors.raise("a puzzle is for ann, bob and cho, as in: neap repl")
    end
  end
  session.puzzle = number
  row[2](session)
  return row[1] .. "\nWhy?"
end

return puzzle
