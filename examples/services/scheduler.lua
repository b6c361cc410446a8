-- A scheduler: each job runs once per period, at one member, through crashes and partitions.
-- Start it as three members, or alone with only ann in NEAP_VOTERS; see
-- examples/guides/07-consensus.md.
--
--     NEAP_VOTERS=ann,bob,cho NEAP_DATA_DIR=data/ann neap run examples/services/scheduler.lua ann

local neap = require "neap"

local NAME, PERIODS = arg[1] or "ann", { report = 2, backup = 10 } -- Seconds.

neap.run(function()
  local replica = neap.assert(neap.replicate("scheduler", { name = NAME }))
  local last_runs, election = replica:linearizable_map "last runs", replica:election "scheduler"
  while replica.channel:is_open() do
    for job, period in pairs(PERIODS) do
      local run, last = math.floor(os.time() / period), last_runs:get(job, { stale = true })
      -- The cas succeeds at one member only, even if this one has just been deposed.
      if election:is_leader() and run > (last or 0) and last_runs:cas(job, last, run) then
        neap.spawn(print, ("%s runs %s %d"):format(NAME, job, run))
      end
    end
    neap.sleep "200ms"
  end
end)
