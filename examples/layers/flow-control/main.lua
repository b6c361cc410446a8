-- A fast sender and a slow receiver, with and without window.lua.
--
--     neap run examples/layers/flow-control/main.lua

local neap = require "neap"

local function run(title, stack)
  local sim, sent, processed, max_lead = neap.sim { seed = 1 }, 0, 0, 0
  local ann = assert(sim:join("group", { stack = stack, name = "ann",
    on = { message = function() end } }))
  sim:run "2s"
  assert(sim:join("group", { stack = stack, name = "bob", on = { message = function()
    neap.sleep "10ms"
    processed = processed + 1
  end } }))
  sim:run "2s"
  sim:spawn(function()
    for n = 1, 200 do
      assert(ann:send(tostring(n)))
      sent = n
      max_lead = math.max(max_lead, sent - processed)
    end
  end)
  sim:run "5s"
  print(("%s: bob processed %d of %d, and ann was at most %d ahead"):format(title, processed, sent,
    max_lead))
  sim:close()
end

run("plain", "lan")
run("window", arg[0]:gsub("main%.lua$", "stack.lua"))
