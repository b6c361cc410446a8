-- Shows when a synchronous (RSVP) multicast returns. Three tables compare the ack policies, the
-- resend policies and two timeouts. Each row lists how long every member took to acknowledge.
--
--     neap run examples/basics/rsvp.lua

local neap = require "neap"

local NAMES = { "ann", "bob", "cho", "dee" }

-- Simulates a group with the given rsvp parameters. bob takes 30 ms to process the test message.
local function new_group(rsvp)
  local sim, members = neap.sim { seed = 7, latency = "1ms" }, {}
  for _, name in ipairs(NAMES) do
    members[name] = sim:join("group", { stack = "lan", name = name,
      with = { rsvp = rsvp, nakack = { gap_delay = "20ms" }, fd_all = { timeout = "1min" } },
      on = { message = function(msg)
        if name == "bob" and msg.body == "slow" then neap.sleep "30ms" end
      end } })
    sim:run "2s"
  end
  return sim, members
end

-- Sends the test message, runs the simulation for `time`, and prints the ack times and the result.
local function measure(label, sim, ann, options, time)
  options.wait = false
  local cells, result, start = {}, "", sim:now()
  local handle = ann:send("slow", options)
  sim:spawn(function()
    local ok, code, detail = handle:wait()
    result = ("after %.0f ms: %s"):format((neap.now() - start) / 1e6, ok and "true" or code)
    if not ok then result = result .. ", missing " .. table.concat(detail.missing, " ") end
    if ok and #code.left > 0 then result = result .. ", left " .. table.concat(code.left, " ") end
  end)
  sim:run(time or "500ms")
  for i, name in ipairs(NAMES) do
    local elapsed = handle.acked[name]
    cells[i] = ("%9s"):format(elapsed and ("%.0f ms"):format(elapsed.ns / 1e6) or "-")
  end
  local rsvp = ann.rsvp
  for _, kind in ipairs { "beacons", "payloads" } do
    local sent = rsvp[kind .. "_sent"]
    if sent > 0 then result = result .. (", %s sent: %d"):format(kind, sent) end
  end
  print(("%-12s"):format(label) .. table.concat(cells) .. "   " .. result)
end

local function print_heading(text)
  print(("\n%-12s"):format(text) .. ("%9s"):rep(#NAMES):format(unpack(NAMES)) .. "   returns")
end

-- bob is slow, cho is paused for 60 ms, and dee has lost the preceding message.
print_heading "ack_on"
for _, ack_on in ipairs { "reception", "completion", "delivery" } do
  local sim, members = new_group {}
  sim:drop { from = "ann", to = "dee", body = "before", times = 1 }
  members.ann:send "before"
  sim:spawn(function()
    sim:pause "cho"
    neap.sleep "60ms"
    sim:resume "cho"
  end)
  measure(ack_on, sim, members.ann, { rsvp = ack_on })
end

-- cho loses the message and nakack's announcements of the highest seqno. It therefore sees no gap,
-- and only a resend by the rsvp layer can trigger the recovery.
print_heading "resend"
for _, resend in ipairs { "auto", "beacon", "payload", "off" } do
  local sim, members = new_group { resend = resend, resend_interval = "100ms", timeout = "400ms" }
  sim:drop { from = "ann", to = "cho", body = "slow", times = 1 }
  sim:drop { from = "ann", to = "cho", layer = "nakack", type = "highest" }
  measure(resend, sim, members.ann, { rsvp = true })
end

-- cho has lost power. The send waits until it times out or cho is excluded, after about a minute.
print_heading "timeout"
for _, timeout in ipairs { "2s", "5min" } do
  local sim, members = new_group { resend_interval = 0 }
  sim:kill("cho", { silent = true })
  measure(timeout, sim, members.ann, { rsvp = true, timeout = timeout }, "3min")
end
