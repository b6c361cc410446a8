-- A voter of the raft benchmarks that fills a map and holds a lock. It runs until it is killed.
--
-- It takes the commands of voter.lua, but always writes the given count of values, which may be 0.
-- Its result also has the longest pauses of the event loop and of applying since it became ready.

local neap = require "neap"

local SIZE = 500
local FILLER = ("x"):rep(SIZE / 2 - 5)

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = value
end
io.stdout:setvbuf "line"

local loop_pause, apply_pause, lost_locks = 0, 0, 0

local function watch_pauses(raft)
  local applied, applied_at = 0, neap.now()
  while true do
    local before = neap.now()
    neap.sleep "5ms"
    local now = neap.now()
    loop_pause = math.max(loop_pause, now - before)
    apply_pause = math.max(apply_pause, now - applied_at)
    if raft.applied_index ~= applied or raft.commit_index == applied then
      applied, applied_at = raft.applied_index, now
    end
  end
end

local function fill(map, writers, count)
  for _ = 1, writers do
    neap.spawn(function()
      while count > 0 do
        count = count - 1
        neap.assert(map:put("key" .. count, FILLER .. 1e9 + count .. FILLER, { timeout = "60s" }))
      end
      writers = writers - 1
    end)
  end
  repeat neap.sleep "5ms" until writers == 0
end

neap.run(function()
  local replica = neap.assert(neap.replicate(options.group, { stack = options.stack,
    name = "m" .. options.rank }))
  local map, raft = replica:linearizable_map "values", replica.channel.raft
  neap.assert(map:size { timeout = "60s" })
  local function on_lost() lost_locks = lost_locks + 1 end
  neap.assert(replica:lock(replica.channel.address, { on_lost = on_lost }):acquire())
  neap.spawn(watch_pauses, raft)
  local first_term = raft.term
  print(("leader %s\nready"):format(raft.leader))
  for line in neap.read_line do
    local writers, count = line:match "(%S+) %S+ (%S+)"
    local start = neap.now()
    print "measuring"
    fill(map, tonumber(writers), tonumber(count))
    local bytes = SIZE * neap.assert(map:size { timeout = "60s" })
    print(("result rate=%g bytes=%g loop_pause=%g apply_pause=%g lost_locks=%d elections=%d")
      :format(count / (neap.now() - start) * 1e9, bytes, loop_pause / 1e9, apply_pause / 1e9,
        lost_locks, raft.term - first_term))
  end
end)
