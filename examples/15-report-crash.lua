-- A report about a crash: ann, the coordinator, dies in the middle of everybody's messages.  The
-- others notice, bob takes over, and all have the same view and the same messages.
--
--     neap run examples/15-report-crash.lua [crash.html]

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.extend("lan", { "As lan, watched, and quick to suspect.",
    s.before("rsvp", s.check_rsvp {}),
    s.before("gms", s.check_view {}),
    s.before("unicast", s.check_fifo {}),
    s.fd_all { timeout = "800ms", interval = "200ms" },
    s.verify_suspect { timeout = "300ms" },
  })
end)

local sim = neap.sim { seed = 15, latency = "2ms", jitter = "500us", loss = 0.01, report = true }
local members, order = {}, { "ann", "bob", "cho", "dee" }
for _, name in ipairs(order) do
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() end } })
  sim:run "2s" -- One after the other, so that ann is the first.
end
print("before: " .. table.concat(members.bob:view().members, " "))

local function talk(rounds) -- One message of each member every 12 ms, one after the other.
  for n = 1, rounds do
    for _, name in ipairs(order) do
      if members[name]:is_open() then members[name]:send(("%s says %d"):format(name, n)) end
      sim:run "3ms"
    end
  end
end

talk(40)
members.ann:send "my last words" -- On their way while she dies.
sim:run "1ms"
sim:kill "ann"
talk(160)
sim:settle()
print("after:  " .. table.concat(members.bob:view().members, " "))

local path = arg[1] or "crash.html"
assert(sim:report(path, { title = "A crash, and bob takes over" }))
print(("%s is there to be looked at"):format(path))
