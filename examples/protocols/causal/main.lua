-- Bob answers ann's question, which reaches cho late. With the causal layer, cho still receives the
-- question first. Without it, the checker reports a violation.
--
--     neap run examples/protocols/causal/main.lua

local neap = require "neap"

local causal = require "causal"

local function run(title, stack)
  local sim, members, received = neap.sim { seed = 1 }, {}, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    members[name] = sim:join("group", { stack = stack, name = name })
    sim:run "2s"
  end
  members.bob:on("message", function(msg)
    if msg.body == "question" then members.bob:send "answer" end
  end)
  members.cho:on("message", function(msg) table.insert(received, msg.body) end)
  sim:set { from = "ann", to = "cho", latency = "50ms" }
  members.ann:send "question"
  sim:run "1s"
  print(("%s: cho received %s"):format(title, table.concat(received, ", ")))
  print("  " .. (sim:violations()[1] or "no violations"))
  sim:close()
end

run("with causal", function(s)
  return s.extend("lan", { s.before("rsvp", s.check_causal {}), s.before("rsvp", causal {}) })
end)
run("without", function(s) return s.extend("lan", { s.before("rsvp", s.check_causal {}) }) end)
