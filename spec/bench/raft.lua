-- The rows for consensus: three voters that sync their logs to the disk of the build directory.

local build = require "support.build"
local ffi = require "ffi"
local group = require "bench.group"
local jgroups = require "bench.jgroups"
local netns = require "support.netns"

ffi.cdef [[
int bench_fileno(void *file) asm("fileno");
int bench_fdatasync(int fd) asm("fdatasync");
]]

local OUTSTANDING, ENTRY_BYTES = 256, 100
local SECONDS = os.getenv "QUICK" and 0.2 or 1
local ENTRIES = tonumber(os.getenv "ENTRIES") or os.getenv "QUICK" and 2e5 or 1e7
local MAP_KEYS = os.getenv "QUICK" and 2e4 or 5e5
local PROGRAMS = {
  c = ("'%s/bench/voter'"):format(build.dir),
  lua = ("'%s' run spec/bench/members/voter.lua"):format(build.neap),
  map = ("'%s' run spec/bench/members/map_voter.lua"):format(build.neap),
}

-- ---- Voters -------------------------------------------------------------------------------------

local function start_voter(voters, rank)
  local directory = ("%s/m%d"):format(voters.scratch, rank)
  build.run("mkdir -p " .. directory)
  voters:spawn({ base = "raft", size = voters.size,
    env = "NEAP_VOTERS=m1,m2,m3 NEAP_DATA_DIR=" .. directory }, rank, voters.command)
end

local function start_voters(program, size)
  local voters = group.new()
  voters.size = size or ENTRY_BYTES
  voters.command = PROGRAMS[program] or jgroups.command(nil, "Voter")
  voters.scratch = ("%s/raft-%s"):format(build.scratch, voters.dir:match "%w+$")
  for rank = 1, 3 do
    start_voter(voters, rank)
    if rank == 1 and not PROGRAMS[program] then voters:await(1, "joined", 1) end
  end
  for rank = 1, 3 do voters:await(rank, "ready", 1) end
  voters.leader = tonumber(build.read(voters[1].log):match ".*leader m(%d)")
  voters.follower = voters.leader % 3 + 1
  return voters
end

-- Lets a voter propose for `seconds`, or `count` times, and calls `during` once it has begun.
local function propose(voters, rank, outstanding, seconds, count, during)
  local voter = voters[rank]
  voter.runs = voter.runs + 1
  voters:tell(rank, ("%d %g %d"):format(outstanding, seconds, count or 0))
  voters:await(rank, "measuring", voter.runs)
  if during then during() end
  netns.sleep(seconds)
  return group.parse(voters:await(rank, "result", voter.runs))
end

local function throughput(voters, seconds)
  return propose(voters, voters.leader, OUTSTANDING, seconds or SECONDS)
end

-- Returns a case that calls f with new voters.
local function case(program, f, runs, size)
  return { runs = runs, measure = function()
    local voters = start_voters(program, size)
    local ok, result = pcall(f, voters)
    voters:stop()
    return ok and result or error(result, 0)
  end }
end

-- ---- Workloads ----------------------------------------------------------------------------------

local function warm_throughput(voters)
  throughput(voters, SECONDS / 5)
  local cpu = voters:cpu_seconds()
  local result = throughput(voters)
  result.cpu, result.peak_rss = (voters:cpu_seconds() - cpu) / result.count, 0
  for rank = 1, 3 do result.peak_rss = math.max(result.peak_rss, voters:peak_rss(rank)) end
  return result
end

local function measure_jgroups()
  local is_warm = group.kept.raft
  group.kept.raft = is_warm or start_voters "jgroups"
  if not is_warm then throughput(group.kept.raft, jgroups.WARMUP_SECONDS) end
  return throughput(group.kept.raft)
end

-- Returns the median time to overwrite 100 bytes of a file and sync them.
local function bare_sync(directory)
  local file, times = assert(io.open(directory .. "/sync", "w")), {}
  for index = 1, 201 do
    local start = netns.now()
    file:seek "set"
    file:write(("x"):rep(100))
    file:flush()
    assert(ffi.C.bench_fdatasync(ffi.C.bench_fileno(file)) == 0)
    times[index] = netns.now() - start
  end
  file:close()
  table.sort(times)
  return times[101]
end

-- The first 500 commits extend SQLite's write-ahead log, and so take longer to sync than all later.
local function one_at_a_time(voters)
  propose(voters, voters.leader, 1, 0, 600)
  local result = propose(voters, voters.leader, 1, SECONDS)
  result.sync = bare_sync(voters.scratch)
  return result
end

-- A follower proposes one entry at a time, while `fault` strikes the leader.
local function failover(fault)
  return case("c", function(voters)
    return propose(voters, voters.follower, 1, 0.3, nil,
      function() fault(voters, voters.leader) end)
  end)
end

local function paused_follower(voters)
  local before = warm_throughput(voters)
  local paused = propose(voters, voters.leader, OUTSTANDING, 2 * SECONDS, nil,
    function() voters:pause(voters.follower) end)
  return { ratio = paused.rate / before.rate, gap = paused.gap, usual_gap = before.gap }
end

local function time_restart(voters)
  voters:kill(voters.follower)
  local start = netns.now()
  start_voter(voters, voters.follower)
  voters:await(voters.follower, "ready", 1)
  return netns.now() - start
end

-- The files do not shrink while they are open, apart from the write-ahead log.
local function long_log(voters)
  local seconds, parts = 0, 10 -- Each part has its own time limit, so a slow disk does not fail.
  for _ = 1, parts do
    local rate = propose(voters, voters.leader, 4096, 0, ENTRIES / parts).rate
    seconds = seconds + ENTRIES / parts / rate
  end
  local result = { rate = ENTRIES / seconds, peak_rss = 0, disk = 0 }
  for rank = 1, 3 do
    local bytes = build.run(("du -sb %s/m%d"):format(voters.scratch, rank)):match "%d+"
    result.peak_rss = math.max(result.peak_rss, voters:peak_rss(rank))
    result.disk = math.max(result.disk, tonumber(bytes))
  end
  result.restart = time_restart(voters)
  return result
end

-- Each key is written three times, so that a snapshot has all of them, and writes go on until the
-- previous one is removed. Returns the worst voter's figures.
local function large_map(voters)
  local result, seconds, passes = {}, 0, 3
  for _ = 1, passes do
    seconds = seconds + MAP_KEYS / propose(voters, voters.leader, OUTSTANDING, 0, MAP_KEYS).rate
  end
  for rank = 1, 3 do
    local figures = propose(voters, rank, 0, 0, 0)
    figures.peak_rss = voters:peak_rss(rank)
    figures.growth = figures.peak_rss / figures.rss_before
    for name, value in pairs(figures) do result[name] = math.max(result[name] or 0, value) end
  end
  result.rate = passes * MAP_KEYS / seconds
  result.restart = time_restart(voters)
  result.peak_rss = math.max(result.peak_rss, voters:peak_rss(voters.follower))
  return result
end

-- ---- Rows ---------------------------------------------------------------------------------------

local raft = { rows = {} }

local throughputs = { ["jgroups " .. ENTRY_BYTES] = { measure = measure_jgroups } }

--- Returns the case for the throughput of "c", "lua" or "jgroups", which rows may share.
---@param size? integer bytes per entry, for Neap
function raft.throughput(program, size)
  local key = program .. " " .. (size or ENTRY_BYTES)
  throughputs[key] = throughputs[key] or case(program, warm_throughput, nil, size)
  return throughputs[key]
end

local function add(name, cases, measure)
  table.insert(raft.rows,
    { name = "raft " .. name, tags = "api", cases = cases, measure = measure })
end

add("one write at a time",
  { case("c", one_at_a_time), { program = "raw", workload = "echo", members = 2, size = 100 } },
  function(writes, echoes)
    local median, sync, trip = writes:median "p50", writes:median "sync", echoes:median "p50"
    return { { "p50_us", median * 1e6 }, { "sync_us", sync * 1e6 }, { "round_trip_us", trip * 1e6 },
      { "vs_sum", median / (sync + trip) } }
  end)

for _, fault in ipairs {
  { "kill", function(voters, rank) voters:kill(rank) end },
  { "leave", function(voters, rank) voters:tell(rank, "leave") end },
  { "silence", function(voters, rank) voters:pause(rank) end },
} do
  add("failover, " .. fault[1], { failover(fault[2]) }, function(runs)
    return { { "gap_ms", runs:median "gap" * 1e3 }, { "worst_ms", runs:max "gap" * 1e3 } }
  end)
end

add("follower paused", { case("c", paused_follower) }, function(runs)
  return { { "of_rate", runs:median "ratio" }, { "gap_ms", runs:median "gap" * 1e3 },
    { "usual_gap_ms", runs:median "usual_gap" * 1e3 } }
end)

add(("long log, %g million entries"):format(ENTRIES / 1e6), { case("c", long_log, 1) },
  function(runs)
    return { { "k/s", runs:max "rate" / 1e3 }, { "memory_MB", runs:max "peak_rss" / 1e6 },
      { "disk_MB", runs:max "disk" / 1e6 }, { "restart_s", runs:max "restart" } }
  end)

add(("large map, %d values"):format(MAP_KEYS), { case("map", large_map, 1) }, function(runs)
  return { { "k/s", runs:max "rate" / 1e3 },
    { "memory_vs_data", runs:max "peak_rss" / runs:max "bytes" },
    { "memory_vs_before_snapshot", runs:max "growth" },
    { "loop_pause_ms", runs:max "loop_pause" * 1e3 }, { "elections", runs:max "elections" },
    { "longest_write_ms", runs:max "longest_write" * 1e3 }, { "lost_locks", runs:max "lost_locks" },
    { "restart_s", runs:max "restart" } }
end)

return raft
