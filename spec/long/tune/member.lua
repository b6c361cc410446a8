-- A member for real trials: `neap run --repl member.lua NAME GROUP [GAP [LOSS]]`. It multicasts a
-- message every GAP, of which every fifth is synchronous.

local neap = require "neap"

neap.run(function()
  local channel = neap.assert(neap.join(arg[2], { stack = "lossy", name = arg[1],
    with = { discard = { up = tonumber(arg[4] or 0) } }, on = { message = function() end } }))
  io.stderr:write "joined\n"
  for number = 1, math.huge do
    if not channel:send(("x"):rep(200), { rsvp = number % 5 == 0 }) then return end
    neap.sleep(arg[3] or "12ms")
  end
end)
