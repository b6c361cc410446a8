-- Runs swim.lua in place of fd_all among eight members. Indirect probes get around a broken link,
-- and a member that hangs is excluded.
--
--     neap run examples/protocols/swim/main.lua [SEED]

local neap = require "neap"

-- s.swim is loaded from the directory of this file.
local stack = neap.stack(function(s)
  return s.extend("lan", { "The lan stack with SWIM.", s.replace("fd_all", s.swim {}) })
end)

local sim = neap.sim { seed = tonumber(arg[1]) or 1, latency = "1ms", jitter = "1ms" }
local members = {}
for n = 1, 8 do
  members[n] = assert(sim:join("group", { stack = stack, name = "m" .. n }))
  sim:run "2s"
end

local function show(title)
  local probes, indirect, failed = 0, 0, 0
  for _, member in ipairs(members) do
    probes, indirect = probes + member.swim.probes, indirect + member.swim.indirect
    failed = failed + member.swim.failed
  end
  print(("%s: %d probes, %d indirect, %d failed; %d members"):format(title, probes, indirect,
    failed, #members[1]:view().members))
end

show "healthy"
sim:cut { from = "m3", to = "m4" }
sim:run "30s"
show "m3 cannot reach m4"
sim:heal()

local paused_at = sim:now()
sim:pause "m8" -- Its sockets stay open, so only swim can notice.
assert(sim:run_until(function() return #members[1]:view().members == 7 end, "30s"))
show "m8 hangs"
print(("excluded after %.1f s"):format((sim:now() - paused_at) / 1e9))
sim:close()
