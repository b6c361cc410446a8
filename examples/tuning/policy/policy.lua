-- A policy that keeps a sender's retained multicasts within a memory budget, with few packets.
--
-- In nak mode, a sender retains what it has sent since the last stability round, so the STABLE
-- interval follows the load. When rounds would be too frequent, or memory exceeds the budget all
-- the same, acks free the messages instead. The thresholds for the two directions differ
-- (hysteresis), so a load near one of them does not make the settings flap.
--
-- Run it at one member, the main sender: a round needs every member's vote, so it sets the interval
-- for the whole group. Its changes are in the journal, where stack:effect can examine them.

local neap = require "neap"

local PERIOD = 0.1 -- Seconds between decisions.
local TO_ACK, TO_NAK, MAX_INTERVAL = 0.05, 0.2, 20 -- STABLE intervals, in seconds.
local CALM_PERIODS = 10 -- Ack mode ends only after the load has been low for this long.

--- Runs until the channel closes. `budget` is in bytes.
return function(channel, budget)
  local layers = channel.stack:layers()
  local transport, nakack = channel.stack[layers[#layers]], channel.nakack
  local sent, rate, calm = transport.bytes_sent, 0, 0

  local function set(changes, options)
    local ok, code = channel.stack:set(changes, options)
    if not ok then print("policy: no change in this period: " .. code) end
  end

  neap.sleep(PERIOD .. "s")
  while channel:is_open() do
    -- The estimate follows a rising load at once, and a falling one gradually.
    local latest = math.max(0, transport.bytes_sent - sent) / PERIOD
    sent, rate = transport.bytes_sent, math.max(latest, 0.8 * rate + 0.2 * latest)
    -- Votes are spread at random, so a round can take twice the interval.
    local wanted = math.min(MAX_INTERVAL, budget / 4 / math.max(rate, 1))
    local is_full = nakack.retained_bytes.bytes > 0.8 * budget
    calm = (wanted > TO_NAK and not is_full) and calm + 1 or 0

    if nakack.retransmission == "nak" and (wanted < TO_ACK or is_full) then
      set { nakack = { retransmission = "ack" } }
    elseif nakack.retransmission == "ack" and calm >= CALM_PERIODS then
      set { nakack = { retransmission = "nak" } }
    end

    if nakack.retransmission == "ack" then wanted = MAX_INTERVAL end
    local ratio = wanted / (channel.stable.interval.ns / 1e9)
    if ratio < 0.7 or ratio > 3 then
      set({ stable = { interval = ("%dms"):format(wanted * 1000) } }, { all = true })
    end
    neap.sleep(PERIOD .. "s")
  end
end
