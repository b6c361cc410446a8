-- A voter of the raft benchmarks that fills a map and holds a lock. It runs until it is killed.
--
-- It takes the commands of voter.lua, but always writes the given count of values, which may be 0.
-- Its result also has the longest write and the longest pause of the event loop since it became
-- ready, and its resident memory when its last snapshot began.

local neap = require "neap"

local SIZE = 1000
local FILLER = ("x"):rep(SIZE / 2 - 5)

local options = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^(.-)=(.*)$"
  options[name] = value
end
io.stdout:setvbuf "line"

local loop_pause, longest_write, lost_locks, rss_before = 0, 0, 0, 0

-- The state machine is empty, and only shows when a snapshot begins.
local function note_snapshot()
  local file = assert(io.open "/proc/self/status")
  rss_before = file:read "*a":match "VmRSS:%s*(%d+)" * 1024
  file:close()
end

local function watch_pauses()
  while true do
    local before = neap.now()
    neap.sleep "5ms"
    loop_pause = math.max(loop_pause, neap.now() - before)
  end
end

local function fill(map, writers, count)
  for _ = 1, writers do
    neap.spawn(function()
      while count > 0 do
        count = count - 1
        local start = neap.now()
        neap.assert(map:put("key" .. count, FILLER .. 1e9 + count .. FILLER, { timeout = "60s" }))
        longest_write = math.max(longest_write, neap.now() - start)
      end
      writers = writers - 1
    end)
  end
  repeat neap.sleep "5ms" until writers == 0
end

neap.run(function()
  local replica = neap.assert(neap.replicate(options.group, { stack = options.stack,
    name = "m" .. options.rank, apply = error, snapshot = note_snapshot,
    restore = function() end }))
  local map, raft = replica:linearizable_map "values", replica.channel.raft
  neap.assert(map:size { timeout = "60s" })
  local function on_lost() lost_locks = lost_locks + 1 end
  neap.assert(replica:lock(replica.channel.address, { on_lost = on_lost }):acquire())
  neap.spawn(watch_pauses)
  local first_term = raft.term
  print(("leader %s\nready"):format(raft.leader))
  for line in neap.read_line do
    local writers, count = line:match "(%S+) %S+ (%S+)"
    local start = neap.now()
    print "measuring"
    fill(map, tonumber(writers), tonumber(count))
    local bytes = SIZE * neap.assert(map:size { timeout = "60s" })
    print(("result rate=%g bytes=%g loop_pause=%g longest_write=%g rss_before=%g lost_locks=%d "
      .. "elections=%d"):format(count / (neap.now() - start) * 1e9, bytes, loop_pause / 1e9,
      longest_write / 1e9, rss_before, lost_locks, raft.term - first_term))
  end
end)
