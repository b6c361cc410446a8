-- Inserts the fault injection layers drop, dupl, delay and shuffle into the lan stack and prints
-- what the receiver delivers. nakack repairs the faults below it. Faults at the top of the stack
-- reach the application.
--
--     neap run examples/debugging/fault-injection.lua

local neap = require "neap"

-- Returns the lan stack with an extra layer directly above the layer named `above`.
local function faulty_stack(above, make_layer)
  return neap.stack(function(s)
    return s.extend("lan", { "The lan stack with a fault.", s.before(above, make_layer(s)) })
  end)
end

local FAULTS = {
  { "drop", function(s) return s.drop { when = 'body="3" direction=up times=1' } end },
  { "dupl", function(s) return s.dupl { up = 1, when = 'body="3"' } end },
  { "delay", function(s) return s.delay { up = "20ms", ordered = false, when = 'body="3"' } end },
  { "shuffle", function(s) return s.shuffle { up = 4 } end },
}

local function simulate(above, make_layer)
  local sim = neap.sim { seed = 3, latency = "1ms" }
  local received, members = {}, {}
  for _, name in ipairs { "ann", "bob" } do
    members[name] = sim:join("group", { stack = faulty_stack(above, make_layer), name = name })
  end
  members.bob:on("message", function(msg) table.insert(received, msg.body) end)
  members.ann:on("message", function() end)
  sim:run "5s"
  for n = 1, 8 do members.ann:send(tostring(n)) end
  sim:run "5s"
  return table.concat(received, " ")
end

print "         below nakack      top of the stack"
for _, fault in ipairs(FAULTS) do
  local name, layer = unpack(fault)
  print(("%-8s %-17s %s"):format(name, simulate("udp", layer), simulate("rsvp", layer)))
end
