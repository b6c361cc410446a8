-- Calls the services of shop.c, a member that is written in C. Start that first, and then:
--
--     neap run examples/basics/customer.lua

local neap = require "neap"

neap.run(function()
  local ann = neap.assert(neap.join("market", { stack = "lan", name = "ann", on = {
    message = function(msg)
      if msg.from == "shop" then print(("%s has bought tea"):format(msg.value.buyer)) end
    end,
  } }))
  while #ann:view().members < 2 do neap.sleep "50ms" end

  print("tea in stock: " .. neap.assert(ann:call("shop", "left", "tea")))
  for _ = 1, 2 do
    local sale, _, detail = ann:call("shop", "buy", { item = "tea", count = 2 })
    print(sale and "tea left: " .. sale.left or "no sale: " .. detail)
  end
  neap.assert(ann:send({ closing_time = true }, { rsvp = true }))
  ann:leave()
end)
