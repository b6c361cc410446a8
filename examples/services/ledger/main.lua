-- A replicated bank ledger. Start it in several terminals, each with a different name.
--
--     neap run examples/services/ledger/main.lua NAME [GROUP]
--
-- Each line of input is a transfer, such as "alice bruno 30". Ctrl-D leaves the group.

local Replica = require "replica"
local neap = require "neap"

neap.log.configure { level = "warning" } -- By default, `neap run` also logs each view.

io.stdout:setvbuf "line"

local function on_applied(ledger, transfer, outcome)
  print(("%s: %s\n  %s"):format(transfer, outcome, ledger:encode()))
end

neap.run(function()
  local replica = Replica.join(arg[2] or "bank", arg[1], on_applied)
  print("  " .. replica.ledger:encode())
  for line in neap.read_line do neap.assert(replica:submit(line)) end
  replica.channel:flush_sent() -- Waits until the last transfers have been applied.
  replica.channel:leave()
end)
