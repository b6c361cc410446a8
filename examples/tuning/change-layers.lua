-- A member that multicasts without pause and checks what it receives, so that layers can be changed
-- under load. Start three, then attach a REPL to one of them:
--
--     neap run --repl examples/tuning/change-layers.lua ann        (likewise bob and cho)
--     neap repl --attach ann --write
--     neap> ann.stack:insert(sequencer {}, { above = "flush", all = true })
--     neap> ann.stack:remove("sequencer", { all = true })
--     neap> audit()

local neap = require "neap"
local name, group = arg[1] or "ann", arg[2] or "load"

neap.log.configure { level = "warning" }

local channel ---@type neap.Channel
local sent, received, verdicts = 0, 0, {}
local latest, errors = {}, 0 -- The latest number from each sender, and how many were not the next.

local function on_message(msg)
  local number = tonumber(msg.body)
  if number then
    received = received + 1
    -- A joiner starts in the middle of the other members' sequences.
    if number ~= (latest[msg.from] or number - 1) + 1 then errors = errors + 1 end
    latest[msg.from] = number
  elseif msg.body == "audit" then
    channel:send(("%d received, %d lost or duplicated"):format(received, errors), { to = msg.from })
  else
    verdicts[#verdicts + 1] = msg.from .. ": " .. msg.body
  end
end

-- Asks every member for its counts. This is a global, so that the REPL can call it.
function _G.audit()
  verdicts = {}
  neap.assert(channel:send "audit")
  while #verdicts < #channel:view().members do neap.sleep "10ms" end
  table.sort(verdicts)
  return table.concat(verdicts, "\n")
end

neap.run(function()
  channel = neap.assert(neap.join(group,
    { stack = "vsync", name = name, on = { message = on_message } }))
  io.stderr:write(("joined as member %d\n"):format(#channel:view().members))
  repeat
    sent = sent + 1
    if sent % 10 == 0 then neap.sleep "2ms" end
  until not channel:send(tostring(sent))
end)
