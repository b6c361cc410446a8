-- Compares ack and nak, and three STABLE intervals, for a given loss rate and group size.
--
--     neap run examples/tuning/compare.lua [LOSS [MEMBERS [OUTPUT]]]
--
-- LOSS is a probability (default 0.02) and MEMBERS defaults to 5. The results are also written to
-- OUTPUT.csv and OUTPUT.html (default "compare"). Edit the workload to resemble your application.
-- For a verdict under the application's own load, use stack:tune.

local scenario = require "neap.scenario"

local loss, size = tonumber(arg[1] or 0.02), tonumber(arg[2] or 5)
local output = arg[3] or "compare"
if not (loss and size and size >= 2) then
  io.stderr:write "usage: tuning/compare.lua [LOSS, from 0 to 1 [MEMBERS, at least 2 [OUTPUT]]]\n"
  os.exit(2)
end

local result = scenario.compare {
  ("Ack or nak for %g members with %g %% loss"):format(size, loss * 100),
  members = size, net = { loss = loss, latency = "1ms", jitter = "200us" },
  workload = { senders = 2, rate = 200, size = "500B", duration = "6s" },
  grid = {
    { "nakack.retransmission", { "ack", "nak" } },
    { "stable.interval", { "100ms", "1s", "20s" } },
  },
  seeds = 3, csv = output .. ".csv", html = output .. ".html",
}
print(result)
print(("wrote %s.csv and %s.html"):format(output, output))
