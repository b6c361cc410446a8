-- A group chat. Start it in several terminals, each with a different name.
--
--     neap run examples/basics/chat.lua NAME [GROUP]
--
-- Each line is multicast to the group. "/bob text" goes only to bob, and Ctrl-D leaves the group.

local neap = require "neap"
local name, group = arg[1] or "guest", arg[2] or "chat"

neap.log.configure { level = "warning" } -- By default, `neap run` also logs each view.

io.stdout:setvbuf "line"

local function on_message(msg)
  print(("%s%s: %s"):format(msg.from, msg.to and " (to you)" or "", msg.body))
end

neap.run(function()
  local channel, code, detail = neap.join(group, {
    stack = "lan", name = name,
    on = {
      message = on_message,
      view = function(view) print("* members: " .. table.concat(view.members, ", ")) end,
    },
  })
  if not channel then error(("cannot join: %s (%s)"):format(code, tostring(detail)), 0) end

  for line in neap.read_line do
    local to, text = line:match "^/(%S+)%s+(.*)$"
    local ok, reason, explanation = channel:send(text or line, { to = to })
    if not ok then print("* cannot send: " .. tostring(explanation or reason)) end
  end
  channel:leave()
end)
