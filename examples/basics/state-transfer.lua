-- A new member fetches 2 MB of state over a slow network while the group keeps sending. The state
-- is a message counter. Every message is either included in it or delivered after the transfer, so
-- the counters agree in the end.
--
--     neap run examples/basics/state-transfer.lua

local neap = require "neap"

local sim = neap.sim { seed = 8, latency = "5ms" }
local count = { ann = 0, bob = 0 }
local padding = ("x"):rep(2160000) -- Makes the transfer take a few seconds.

local function join(name, on)
  on.message = function() count[name] = count[name] + 1 end
  local member = sim:join("counters", { stack = "state", name = name, on = on })
  sim:run "3s"
  return member
end

local ann = join("ann", {
  state_request = function() return count.ann .. "\n" .. padding end,
})
join("bob", {})
sim:spawn(function()
  for _ = 1, 1500 do
    ann:send "increment"
    neap.sleep "5ms"
  end
end)
sim:run "1s"

sim:set { capacity = "1MB" } -- Bytes per second on each link.
local chunks
count.cho = 0
local shown = 0
join("cho", {
  state = {
    begin = function(from)
      chunks = {}
      print("fetching the state from " .. from)
    end,
    chunk = function(text, done, total)
      chunks[#chunks + 1] = text
      local tenths = math.floor(done / total * 10)
      if tenths == shown then return end
      shown = tenths
      print(("[%-10s] %3d %%  ann has counted %d"):format(("#"):rep(tenths), tenths * 10,
        count.ann))
    end,
    commit = function()
      local state = table.concat(chunks)
      count.cho = tonumber(state:match "^%d+")
      print(("done: %d bytes; count in the state %d, at ann %d"):format(#state, count.cho,
        count.ann))
    end,
  },
})
sim:run "20s"
print(("final count: ann %d, cho %d"):format(count.ann, count.cho))
