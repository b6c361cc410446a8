-- Writes an HTML report of a run in which the sender switches from NAKs to acks and back, under
-- load and packet loss. The charts show the effect on traffic, window size and latency.
--
--     neap run examples/debugging/report-reconfigure.lua [REPORT.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with checkers and a small send window.",
    s.before("rsvp", s.check_rsvp {}),
    s.before("unicast", s.check_fifo {}),
    s.before("unicast", s.check_stable {}),
    s.nakack { window_bytes = "256KB" },
  })
end)

local sim = neap.sim { seed = 14, latency = "1ms", jitter = "400us", loss = 0.02, report = true }
local members, received = {}, {}
for _, name in ipairs { "ann", "bob", "cho" } do
  received[name] = 0
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() received[name] = received[name] + 1 end } })
end
sim:run "5s"

local sent = 0
-- Sends one message per millisecond.
local function send_messages(count)
  for _ = 1, count do
    if members.ann:send(("message %d "):format(sent + 1):rep(40)) then sent = sent + 1 end
    sim:run "1ms"
  end
end

send_messages(1200)
members.ann.nakack.retransmission = "ack" -- Switch while messages are still in transit.
send_messages(1200)
members.ann.nakack.retransmission = "nak"
send_messages(1200)
sim:settle()

local path = arg[1] or "reconfigure.html"
assert(sim:report(path, { title = "Switching between NAKs and acks under load" }))
print(("%d sent; bob received %d, cho received %d; wrote %s"):format(sent, received.bob,
  received.cho, path))
