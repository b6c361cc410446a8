-- Driver of `make long WHAT=fuzz-live`. Usage: live_main.lua SECONDS [SEED [STATUS_FILE]]
--
-- Runs rounds of fuzz/live.lua for SECONDS, or only the round SEED. Before each round it writes the
-- command that reproduces the round to STATUS_FILE, because a failure may abort the process.

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/long/fuzz/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

local fuzz_live = require "long.fuzz.live"

local seconds, seed, status_path = tonumber(arg[1]), tonumber(arg[2]), arg[3]
local single_round = seed ~= nil
seed = seed or os.time() % 1000000 * 100

local function write_status(text)
  if not status_path then return end
  local file = assert(io.open(status_path, "w"))
  file:write(text, "\n")
  file:close()
end

local start_time, rounds, packets = os.time(), 0, {}
repeat
  -- Half of the seeds inject boundary values, because that kind of fuzzing covers the most code.
  local kind = seed % 2 == 1 and "boundaries" or fuzz_live.kinds[1 + seed / 2 % 4]
  write_status(("make long WHAT=fuzz-live SEED=%d"):format(seed))
  local ok, result = xpcall(fuzz_live.round, debug.traceback,
    { seed = seed, kind = kind, faults = seed % 3 > 0, total = seed % 5 < 2, upper = seed % 7 < 2 })
  if not ok then
    print(("%s: %s\nreproduce with: make long WHAT=fuzz-live SEED=%d"):format(kind, result, seed))
    os.exit(1)
  end
  packets[kind] = (packets[kind] or 0) + result
  rounds, seed = rounds + 1, seed + 1
  collectgarbage()
until single_round or os.time() - start_time >= seconds

write_status "finished without failures"
local parts = {}
for n, kind in ipairs(fuzz_live.kinds) do parts[n] = ("%s %d"):format(kind, packets[kind] or 0) end
print(("%d rounds in %d s, last seed %d; injected packets: %s"):format(
  rounds, os.time() - start_time, seed - 1, table.concat(parts, ", ")))
