-- Writes an HTML report of an eventful run. While ann sends over a lossy network, she switches from
-- NAKs to acks and back. The network then splits and heals, and finally the coordinator crashes.
--
--     neap run examples/debugging/report.lua [REPORT.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with checkers and short timeouts.",
    s.before("gms", s.check_view {}),
    s.before("unicast", s.check_fifo {}),
    s.before("unicast", s.check_stable {}),
    s.nakack { window_bytes = "256KB" },
    s.fd_all { timeout = "1s", interval = "250ms" },
    s.verify_suspect { timeout = "300ms" },
    s.merge { max_interval = "2s" },
  })
end)

local sim = neap.sim { seed = 18, latency = "2ms", jitter = "500us", loss = 0.01, report = true }
local names, members, received = { "ann", "bob", "cho", "dee" }, {}, {}
for _, name in ipairs(names) do
  received[name] = 0
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() received[name] = received[name] + 1 end } })
  sim:run "1500ms" -- Join one at a time, so that ann becomes the coordinator.
end

local function send_messages(count)
  for n = 1, count do
    neap.assert(members.ann:send(("message %d "):format(n):rep(40)))
    sim:run "2ms"
  end
end

local function show_views(title)
  print(title)
  for _, name in ipairs(names) do
    if members[name]:is_open() then
      print(("  %s sees %s"):format(name, table.concat(members[name]:view().members, " ")))
    end
  end
end

send_messages(500)
members.ann.nakack.retransmission = "ack" -- Switch while messages are still in transit.
send_messages(500)
members.ann.nakack.retransmission = "nak"
send_messages(500)
sim:settle()
print(("received: bob %d, cho %d, dee %d"):format(received.bob, received.cho, received.dee))

sim:partition({ "ann", "bob" }, { "cho", "dee" })
sim:run "4s"
show_views "during the partition:"

sim:heal()
sim:run "6s"
show_views "after the merge:"

local coordinator = members.ann:view().members[1]
sim:kill(coordinator, { silent = true }) -- A power loss, which only the missing heartbeats reveal.
sim:run "3s"
show_views(("after the crash of %s:"):format(coordinator))

local path = arg[1] or "report.html"
assert(sim:report(path, { title = "A mode switch, a partition and a crash" }))
print("wrote " .. path)
