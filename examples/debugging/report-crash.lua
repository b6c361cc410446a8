-- Writes an HTML report of a coordinator crash. All members are sending when ann is killed. The
-- survivors detect the failure, and bob becomes coordinator and installs a view without ann.
--
--     neap run examples/debugging/report-crash.lua [REPORT.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with checkers and fast failure detection.",
    s.before("rsvp", s.check_rsvp {}),
    s.before("gms", s.check_view {}),
    s.before("unicast", s.check_fifo {}),
    s.fd_all { timeout = "800ms", interval = "200ms" },
    s.verify_suspect { timeout = "300ms" },
  })
end)

local sim = neap.sim { seed = 15, latency = "2ms", jitter = "500us", loss = 0.01, report = true }
local members, names = {}, { "ann", "bob", "cho", "dee" }
for _, name in ipairs(names) do
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() end } })
  sim:run "2s" -- Join one at a time, so that ann becomes the coordinator.
end
print("before: " .. table.concat(members.bob:view().members, " "))

-- In each round, the live members send one message each, 3 ms apart.
local function send_rounds(rounds)
  for n = 1, rounds do
    for _, name in ipairs(names) do
      if members[name]:is_open() then members[name]:send(("%s #%d"):format(name, n)) end
      sim:run "3ms"
    end
  end
end

send_rounds(40)
members.ann:send "last message" -- Still in flight when ann crashes.
sim:run "1ms"
sim:kill("ann", { silent = true }) -- A power loss, which only the missing heartbeats reveal.
send_rounds(160)
sim:settle()
print("after:  " .. table.concat(members.bob:view().members, " "))

local path = arg[1] or "crash.html"
assert(sim:report(path, { title = "Coordinator crash and takeover" }))
print(("wrote %s"):format(path))
