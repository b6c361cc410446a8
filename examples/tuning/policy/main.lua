-- Compares policy.lua with fixed settings, under a load that changes and under a steady one.
--
--     neap run examples/tuning/policy/main.lua
--
-- The goal is the fewest packets within a memory budget. Under the changing load, the policy beats
-- both fixed modes: ack needs almost twice the packets, and nak exceeds the budget. Under a light,
-- steady load it gains nothing over nak. Nor does it beat nak with a suitable stable.max_bytes,
-- which starts stability rounds by volume: look for a parameter before you write a policy.

local neap = require "neap"
local policy = require "policy"

local BUDGET = 500e3 -- Bytes that the sender may retain.
local BODY = ("x"):rep(1000)

-- Each phase is a number of messages per second and a number of seconds.
local LOADS = {
  { name = "Changing load", { 20, 10 }, { 200, 10 }, { 3000, 2 }, { 100, 10 } },
  { name = "Steady load", { 100, 4 } },
}
local SETTINGS = {
  { name = "ack", with = { nakack = { retransmission = "ack" } } },
  { name = "nak" },
  { name = "nak with max_bytes", with = { stable = { max_bytes = BUDGET / 2 .. "B" } } },
  { name = "policy", policy = policy },
}

-- Returns the packets that all members have sent, and the most bytes that the sender has retained.
local function measure(load, setting)
  local sim, members = neap.sim { seed = 1, latency = "1ms", checking = false }, {}
  for index = 1, 5 do
    members[index] = neap.assert(sim:join("policy", { stack = "lan", name = "m" .. index,
      with = setting.with, on = { message = function() end } }))
    sim:run "1s"
  end
  local function packets()
    local sum = 0
    for _, member in ipairs(members) do sum = sum + member.udp.packets_sent end
    return sum
  end
  local sender, before, peak, is_done = members[1], packets(), 0, false
  sim:set { loss = 0.005 }
  if setting.policy then sim:spawn(function() setting.policy(sender, BUDGET) end) end
  sim:spawn(function()
    for _, phase in ipairs(load) do
      for _ = 1, phase[1] * phase[2] do
        neap.assert(sender:send(BODY))
        peak = math.max(peak, sender.nakack.retained_bytes.bytes)
        neap.sleep(("%dus"):format(1e6 / phase[1]))
      end
    end
    is_done = true
  end)
  while not is_done do sim:run "100ms" end
  local result = { packets = packets() - before, peak = peak, changes = #sender.stack:journal() }
  sim:close()
  return result
end

local function beats(a, b)
  return a.peak <= BUDGET and (b.peak > BUDGET or a.packets < b.packets)
end

for _, load in ipairs(LOADS) do
  print(("%-25s %8s %14s %8s"):format(load.name, "packets", "peak retained", "changes"))
  local results = {}
  for index, setting in ipairs(SETTINGS) do
    local result = measure(load, setting)
    results[index] = result
    print(("  %-23s %8d %11.0f kB %8d%s"):format(setting.name, result.packets, result.peak / 1e3,
      result.changes, result.peak > BUDGET and "  over budget" or ""))
  end
  for index = 1, #SETTINGS - 1 do
    print(("  The policy %s %s."):format(
      beats(results[#SETTINGS], results[index]) and "beats" or "does not beat",
      SETTINGS[index].name))
  end
end
