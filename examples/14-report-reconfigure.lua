-- A report about a toggle under load: ann sends a message each millisecond over a network that
-- loses some, and goes from nak to ack and back meanwhile.  The page shows what changes: who says
-- what on the wire, how full ann's window is, and how long messages take.
--
--     neap run examples/14-report-reconfigure.lua [toggle.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("lan", { "As lan, watched, and with a small window.",
    s.before("rsvp", s.check_rsvp {}),
    s.before("unicast", s.check_fifo {}),
    s.before("unicast", s.check_stable {}),
    s.nakack { window_bytes = "256KB" },
  })
end)

local sim = neap.sim { seed = 14, latency = "1ms", jitter = "400us", loss = 0.02, report = true }
local members, got = {}, {}
for _, name in ipairs { "ann", "bob", "cho" } do
  got[name] = 0
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() got[name] = got[name] + 1 end } })
end
sim:run "5s"

local sent = 0
local function load(ms)
  for _ = 1, ms do
    if members.ann:send(("message %d "):format(sent + 1):rep(40)) then sent = sent + 1 end
    sim:run "1ms"
  end
end

load(1200)
members.ann.nakack.retransmission = "ack" -- Here, with messages under way.
load(1200)
members.ann.nakack.retransmission = "nak"
load(1200)
sim:settle()

local path = arg[1] or "toggle.html"
assert(sim:report(path, { title = "A toggle under load" }))
print(("%d sent; bob got %d, cho got %d; %s is there to be looked at"):format(sent, got.bob,
  got.cho, path))
