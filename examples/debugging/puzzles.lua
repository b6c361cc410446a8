-- Five debugging exercises. Each one gives a simulated group a common fault, describes only the
-- symptom, and opens a REPL. Find the cause with why(), trace and ladder().
--
--     neap run examples/debugging/puzzles.lua       lists the symptoms
--     neap run examples/debugging/puzzles.lua 1     starts the first exercise
--
-- The code below gives the answers away. Solutions are in guides/17-exercises.md.

local neap = require "neap"

local sim = neap.sim { latency = "1ms", log = 4000 }

local function join(group, name, stack)
  return neap.assert(sim:join(group,
    { stack = stack or "lan", name = name, on = { message = function() end } }))
end

local ann, bob, cho = join("chat", "ann"), join("chat", "bob"), join("chat", "cho")
sim:run "1200ms"

local function send_synchronously(member, body)
  return member:send(body, { rsvp = true, wait = false, timeout = "60s" })
end

-- Each puzzle has a symptom, and a function that sets up the fault and may return a stuck send.
local puzzles = {}

puzzles[1] = {
  symptom = "ann sends large messages continuously, but they arrive in bursts seconds apart.",
  start = function()
    bob.stack:set { mfc = { max_credits = "40MB" } }
    sim:spawn(function()
      for _ = 1, 400 do ann:send(("x"):rep(60000)) end
    end)
    sim:run "2s"
  end,
}

puzzles[2] = {
  symptom = "All members receive ann's messages, but her synchronous send `late` never completes.",
  start = function()
    ann.stack:set { nakack = { retransmission = "ack" } }
    sim:run "100ms"
    sim:cut { from = "bob", to = "ann" }
    for i = 1, 3 do ann:send(i) end
    local send = send_synchronously(ann, "now")
    sim:run "1s"
    return send
  end,
}

puzzles[3] = {
  symptom = "cho has handled no message from ann since ann sent a report. See the send `late`.",
  start = function()
    cho:on("message", function(msg)
      if msg.body == "report" then neap.sleep "1h" end -- Waits for a busy printer.
    end)
    ann:send "report"
    local send = send_synchronously(ann, "hello")
    sim:run "3s"
    return send
  end,
}

puzzles[4] = {
  symptom = "dee has joined on the same network, but is alone in its view.",
  start = function()
    join("caht", "dee")
    sim:run "4s"
  end,
}

local pairs_up = neap.layer "pairs_up" {
  doc = "Delivers each sender's messages in pairs.",
  peer = function() return {} end,
  each_up = function(self, m, peer)
    if not peer.first then
      peer.first = self:hold(m)
    else
      self:pass_up(peer.first)
      self:pass_up(m)
      peer.first = nil
    end
  end,
}

puzzles[5] = {
  symptom = "eve and fay use a custom layer. Of eve's 5 messages, the last, `late`, is missing.",
  start = function()
    local stack = neap.stack(function(s)
      return s.extend("lan", { "lan with pairwise delivery.", s.before("gms", pairs_up {}),
        s.udp { group = "239.7.7.7:7605" } })
    end)
    local eve = join("lab", "eve", stack)
    join("lab", "fay", stack)
    sim:run "2s"
    for i = 1, 4 do eve:send(i) end
    local send = send_synchronously(eve, 5)
    sim:run "1s"
    return send
  end,
}

local puzzle = puzzles[tonumber(arg[1])]
if puzzle then
  local late = puzzle.start() -- luacheck: no unused (the REPL sees the locals of its caller)
  print(puzzle.symptom .. "\nWhy?")
  neap.repl(sim)
else
  for number, entry in ipairs(puzzles) do print(("%d  %s"):format(number, entry.symptom)) end
end
sim:close()
