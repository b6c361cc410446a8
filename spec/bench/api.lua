-- Throughput, latency and memory on real sockets, through the public C and Lua APIs.
--
-- The module returns a list of rows for main.lua. A row lists the cases (see group.lua) that it
-- needs, and rows that list the same case share its runs.

local build = require "support.build"
local group = require "bench.group"
local jgroups = require "bench.jgroups"
local netns = require "support.netns"

local MILLION = 1e6
local APIS = { { "C", "c" }, { "Lua", "lua" } }

local rows = {}

-- `figures` is called with one series per case. See series.lua.
local function add_row(tags, name, cases, figures)
  local row = { name = name, tags = tags, cases = cases, measure = figures }
  for _, case in ipairs(cases) do
    row.unavailable = row.unavailable or case.unavailable
      or case.program == "jgroups" and jgroups.unavailable or case.hosts and netns.unavailable
  end
  rows[#rows + 1] = row
end

local function add_detail_row(...) add_row("api detail", ...) end
local function add_sync_row(...) add_row("api sync", ...) end

-- ---- Throughput ---------------------------------------------------------------------------------

local RAW_SIZE = 60000
local raw = { program = "raw", size = RAW_SIZE }
-- Many rows compare themselves with these, so they run for longer than the default.
local flood = {}
for _, program in ipairs { "c", "lua" } do
  flood[program] = { program = program, seconds = 1 }
end

local function rate_figures(series)
  return {
    { "M/s", series:median "rate" / MILLION },
    { "lowest", series:min "rate" / MILLION },
    { "highest", series:max "rate" / MILLION },
  }
end

-- Returns a function that reports the rate of one series, and its ratio to that of another.
local function rate_ratio(name)
  return function(series, base)
    local figures = rate_figures(series)
    table.insert(figures, { name, series:over(base, "rate"):median "ratio" })
    return figures
  end
end

local function cpu_per_byte(series, size)
  return series:median(function(result) return result.cores / (result.rate * size) end)
end

local function add_raw_row(name, case)
  add_detail_row(name .. " vs raw", { case, raw }, function(series, base)
    local figures = rate_figures(series)
    table.insert(figures, { "bytes_vs_raw",
      series:median "rate" * case.size / (base:median "rate" * RAW_SIZE) })
    table.insert(figures, { "cpu_vs_raw",
      cpu_per_byte(series, case.size) / cpu_per_byte(base, RAW_SIZE) })
    return figures
  end)
end

add_detail_row("throughput raw UDP", { raw }, function(series)
  return { { "GB/s", series:median "rate" * RAW_SIZE / 1e9 },
    { "lowest", series:min "rate" * RAW_SIZE / 1e9 },
    { "highest", series:max "rate" * RAW_SIZE / 1e9 } }
end)
add_raw_row("throughput 1kB C", flood.c)
add_raw_row("throughput 1kB Lua", flood.lua)
add_raw_row("throughput 10kB C", { program = "c", size = 10000 })
local all_send = { program = "c", senders = 4, seconds = 1 }
add_detail_row("all send 1kB C", { all_send, flood.c }, rate_ratio "vs_one_sender")
add_detail_row("ack mode 1kB C",
  { { program = "c", edit = 'nakack { retransmission = "ack" }' }, flood.c },
  rate_ratio "vs_nak")

-- Flow control must keep the socket buffers from overflowing, whatever their size.
for _, size in ipairs { { "100B", 100 }, { "10kB", 10000 } } do
  for _, buffer in ipairs { "208KiB", "4MiB" } do
    local case = { program = "c", size = size[2],
      edit = ("udp { receive_buffer = %q }"):format(buffer) }
    add_detail_row(("buffers %s %s C"):format(buffer, size[1]), { case }, function(series)
      return { { "M/s", series:median "rate" / MILLION },
        { "lowest_vs_highest", series:min "rate" / series:max "rate" },
        { "drops", series:max "drops" } }
    end)
  end
end

local MTU_PAYLOAD = 1472
for _, members in ipairs { 2, 4, 8, 16 } do
  local cases = { { program = "c" }, { program = "lua" },
    { program = "raw", size = MTU_PAYLOAD, offload = 1 } }
  for _, case in ipairs(cases) do
    case.members, case.hosts, case.runs = members, true, 3
  end
  add_detail_row(("mtu1500 %d members"):format(members), cases, function(c, lua, base)
    return { { "C_M/s", c:median "rate" / MILLION }, { "Lua_M/s", lua:median "rate" / MILLION },
      { "C_bytes_vs_raw", c:median "rate" * 1000 / (base:median "rate" * MTU_PAYLOAD) } }
  end)
end

-- ---- TCP and encryption -------------------------------------------------------------------------

local tcp = { program = "c", base = "tcp", seconds = 1 }
add_row("api stacks", "tcp 1kB C", { tcp }, function(series)
  local figures = rate_figures(series)
  table.insert(figures, { "peak_MB", series:max "peak_rss" / MILLION })
  return figures
end)

local secure = { program = "c", base = "secure", seconds = 1 }
local cipher = { measure = group.measure_cipher, seconds = 0.25 }
function cipher.prepare(series_of) cipher.size = math.floor(series_of(secure):median "packet") end

add_row("api stacks", "secure 1kB C", { flood.c, secure, cipher }, function(lan, series, bare)
  -- A multicast is sealed once, and opened by every member but its sender.
  local cipher_cpu = bare:median "seal" + (secure.members - 1) * bare:median "open"
  local cpu, lan_cpu = cpu_per_byte(series, secure.size), cpu_per_byte(lan, flood.c.size)
  return { { "M/s", series:median "rate" / MILLION }, { "packet_B", cipher.size },
    { "ns/B", cpu * 1e9 }, { "lan_ns/B", lan_cpu * 1e9 }, { "cipher_ns/B", cipher_cpu * 1e9 },
    { "cpu_vs_sum", cpu / (lan_cpu + cipher_cpu) } }
end)

-- ---- Latency ------------------------------------------------------------------------------------

local function latency_figures(series)
  return { { "p50_us", series:median "p50" * MILLION },
    { "p99_us", series:median "p99" * MILLION } }
end

for _, api in ipairs(APIS) do
  add_detail_row("rsvp " .. api[1], { { program = api[2], workload = "rsvp", size = 100 } },
    latency_figures)
end

for cpus, name in ipairs { "one core", "two cores" } do
  local cases = { { program = "c" }, { program = "raw" } }
  for _, case in ipairs(cases) do
    case.workload, case.members, case.size, case.cpus = "echo", 2, 64, cpus
  end
  add_detail_row(("round trip C, %s"):format(name), cases, function(series, base)
    local figures = latency_figures(series)
    table.insert(figures, { "p50_vs_raw", series:median "p50" / base:median "p50" })
    return figures
  end)
end

-- A latency of `late` seconds indicates a loss. Messages further apart than xmit_interval count as
-- separate bursts, so each is a last message.
for _, row in ipairs {
  { "last message", discard = 0.1, interval = 0.03, late = 0.003, seconds = 2 },
  { "mid-stream", discard = 0.01, interval = 0.0002, late = 0.0008, seconds = 1 },
} do
  row.program, row.members, row.size, row.burst, row.runs = "c", 2, 100, 1, 3
  row.edit = ('nakack { xmit_interval = "20ms" }, before("udp", discard { up = %g })')
    :format(row.discard)
  add_detail_row("recovery C, " .. row[1], { row },
    function(series) return { { "p50_ms", series:median "p50" * 1e3 } } end)
end

-- ---- Memory and instructions --------------------------------------------------------------------

for _, api in ipairs(APIS) do
  local name, program = unpack(api)
  local function after(count) return { program = program, size = 100, count = count, runs = 1 } end
  add_detail_row("memory " .. name, { after(2 * MILLION), after(10 * MILLION) },
    function(early, late)
      return { { "after_2M_MB", early:max "rss" / MILLION },
        { "after_10M_MB", late:max "rss" / MILLION },
        { "peak_MB", late:max "peak_rss" / MILLION } }
    end)
  add_detail_row("memory idle " .. name, { { program = program, senders = 0, runs = 1 } },
    function(idle) return { { "MB", idle:max "rss" / MILLION } } end)
end

local function run_in_one_process(prefix, options)
  local text, code = build.run(("timeout 300 %s '%s/bench/one_process' group=%s %s")
    :format(prefix, build.dir, group.name, options))
  if code ~= 0 then error(text, 0) end
  local result = group.parse(text:match "result[^\n]*")
  result.instructions = tonumber(text:match "Collected : (%d+)")
  return result
end

local function valgrind_unavailable()
  if select(2, build.run "command -v valgrind") ~= 0 then return "valgrind is not installed" end
end

-- Subtracting a short run from a long one cancels the cost of starting and joining.
local function under_callgrind(stack, count)
  return { runs = 1, count = count, unavailable = valgrind_unavailable, measure = function()
    return run_in_one_process(("valgrind --tool=callgrind --callgrind-out-file='%s/callgrind.out'")
      :format(build.dir), ("workload=multicast stack=%s members=2 size=100 count=%d")
      :format(stack, count))
  end }
end

local function add_instructions_row(add, name, stack)
  local short_run, long_run = under_callgrind(stack, 64000), under_callgrind(stack, 256000)
  add(name, { short_run, long_run }, function(short, long)
    local extra = long:max "instructions" - short:max "instructions"
    return { { "per_multicast_at_2_members", extra / (long_run.count - short_run.count) } }
  end)
end

add_instructions_row(add_detail_row, "instructions 100B C", "lan")

-- ---- The packet buffer --------------------------------------------------------------------------

-- At MTU 1500 each message has a packet, and so a record, of its own.
-- The warm-up fills the ring once, so that the page faults of its first pass are not measured.
for _, row in ipairs { { "" }, { ", MTU 1500", true } } do
  local off = { program = "c", hosts = row[2], warmup = 1, seconds = 1 }
  local on = { program = "c", hosts = row[2], warmup = 1, seconds = 1,
    env = "NEAP_PACKET_BUFFER=1" }
  add_row("api buffer", "packet buffer on 1kB C" .. row[1], { on, off }, rate_ratio "vs_off")
end

-- ---- Joins and state transfer -------------------------------------------------------------------

local function joins(workload)
  return { runs = 3, measure = function()
    return run_in_one_process("", "stack=lan members=64 workload=" .. workload)
  end }
end

add_detail_row("join 64 members in one process C", { joins "sequential", joins "concurrent" },
  function(sequential, concurrent)
    local peak = math.max(sequential:max "peak_rss", concurrent:max "peak_rss")
    return { { "sequential_s", sequential:median "seconds" },
      { "concurrent_s", concurrent:median "seconds" }, { "MB", peak / MILLION } }
  end)

for _, mode in ipairs { "applied", "barrier" } do
  local case = { program = "state", base = "state", members = 3, state = 64e6, seconds = 2,
    edit = ("state_transfer { mode = %q }"):format(mode), runs = 1 }
  add_detail_row("state under load Lua, " .. mode, { case }, function(series)
    return { { "GB/s", series:median "bytes_per_s" / 1e9 },
      { "blocked_ms", series:max "blocked" * 1e3 },
      { "provider_gap_ms", series:max "gap" * 1e3 } }
  end)
end

-- ---- Virtual synchrony and total order ----------------------------------------------------------

local total = { program = "c", base = "total", senders = 4, seconds = 1 }
local sequencer = { program = "jgroups", config = "sequencer.xml", senders = 4, seconds = 1 }
add_sync_row("4 senders 1kB total vs JGroups", { total, sequencer }, rate_ratio "vs_SEQUENCER")

for _, stack in ipairs { "vsync", "total" } do
  add_instructions_row(add_sync_row, "instructions 100B " .. stack, stack)
end

for _, members in ipairs { 4, 16, 64 } do
  local function confirmed_by(workload, stack)
    return { runs = 3, measure = function()
      return run_in_one_process("", ("workload=%s stack=%s members=%d size=100 count=50")
        :format(workload, stack, members))
    end }
  end
  add_sync_row(("RSVP vs FLUSH, %d members"):format(members),
    { confirmed_by("rsvp", "lan"), confirmed_by("flush", "vsync") }, function(rsvp, flush)
      return {
        { "rsvp_us", rsvp:median "p50" * MILLION }, { "rsvp_packets", rsvp:median "packets" },
        { "flush_us", flush:median "p50" * MILLION }, { "flush_packets", flush:median "packets" },
      }
    end)
end

-- The first member is the sequencer. While it is paused, the others also queue unordered messages.
for _, row in ipairs { { "member", "vsync", 4 }, { "member", "total", 4 },
  { "sequencer", "total", 1 } } do
  local role, stack, rank = unpack(row)
  for _, size in ipairs { { "1kB", 1000 }, { "100B", 100 } } do
    for _, mode in ipairs { "nak", "ack" } do
      local case = { program = "c", base = stack, senders = 4, size = size[2], paused = rank,
        seconds = 3, runs = 1, edit = ("nakack { retransmission = %q }"):format(mode) }
      add_sync_row(("paused %s %s %s %s"):format(role, stack, size[1], mode), { case },
        function(series)
          return { { "retained", series:max "retained" },
            { "peak_MB", series:max "peak_rss" / MILLION } }
        end)
    end
  end
end

return rows
