-- The rows of the results in README.md. They print Markdown tables.
--
-- Besides the fields that main.lua describes, a row has a `section` { title, caption, columns }.
-- Its measure() returns lines of that table, each of which is a list of cells.

local Series = require "bench.series"
local jgroups = require "bench.jgroups"
local netns = require "support.netns"
local raft = require "bench.raft"

local THOUSANDS, MICROSECONDS, PERCENT = 1e-3, 1e6, 100

local rows = {}

local function add_row(section, row)
  row.section, row.tags, row.batch = section, "results", row.batch or section
  table.insert(rows, row)
end

local function format_number(value)
  return (value < 10 and "%.2f" or value < 100 and "%.1f" or "%.0f"):format(value)
end

-- Returns "median (lowest–highest)" of the rounds.
local function spread(series, field, scale)
  return ("%s (%s–%s)"):format(format_number(series:median(field) * scale),
    format_number(series:min(field) * scale), format_number(series:max(field) * scale))
end

local function rate(series) return spread(series, "rate", THOUSANDS) end
local function ratio(series, base, field) return spread(series:over(base, field), "ratio", 1) end

-- ---- Throughput ---------------------------------------------------------------------------------

local CONFIGS = { "udp.xml", "udp-new.xml", "tcp.xml", "tcp-new.xml" }

local THROUGHPUT = { title = "Throughput",
  caption = "Thousands of multicasts per second, and the ratio to the fastest JGroups "
    .. "configuration.",
  columns = { "Workload", "JGroups", "C", "Lua, `msg.data`", "Lua, `msg.body`" } }

-- Returns the configurations that were the fastest in at least one round.
local function winners(best, configs)
  local names = {}
  local indexes = best:sorted "index"
  for position, index in ipairs(indexes) do
    if index ~= indexes[position - 1] then table.insert(names, "`" .. configs[index] .. "`") end
  end
  return table.concat(names, ", ")
end

for _, workload in ipairs {
  { name = "1kB loopback", label = "1 kB, loopback", size = 1000 },
  { name = "100B loopback", label = "100 B, loopback", size = 100 },
  { name = "1kB TCP", label = "1 kB, TCP, MTU 1500", size = 1000, hosts = true, base = "tcp" },
} do
  local cases = { { program = "c" }, { program = "lua", batch = 1 }, { program = "lua" } }
  for _, config in ipairs(CONFIGS) do
    table.insert(cases, { program = "jgroups", config = config })
  end
  for _, case in ipairs(cases) do
    case.size, case.hosts, case.base, case.seconds = workload.size, workload.hosts, workload.base, 1
  end
  add_row(THROUGHPUT, {
    name = "throughput " .. workload.name, cases = cases,
    batch = workload.hosts and "hosts" or "loopback",
    unavailable = function()
      return jgroups.unavailable() or workload.hosts and netns.unavailable()
    end,
    measure = function(c, data, body, ...)
      local best = Series.fastest { ... }
      return {
        { workload.label, rate(best), rate(c), rate(data), rate(body) },
        { "Ratio", winners(best, CONFIGS), ratio(c, best, "rate"), ratio(data, best, "rate"),
          ratio(body, best, "rate") },
      }
    end,
  })
end

-- ---- Tables and calls ---------------------------------------------------------------------------

local VALUES = { title = "Tables and calls",
  caption = "Thousands per second with a table of five fields, and the ratio to the fastest "
    .. "JGroups configuration.",
  columns = { "Workload", "JGroups", "Fastest", "Lua", "Ratio" } }

for _, row in ipairs {
  -- A flood of such small messages stalls udp.xml and tcp.xml, for up to minutes.
  { name = "tables", label = "Multicasts", workload = "table",
    configs = { "udp-new.xml", "tcp-new.xml" } },
  { name = "calls", label = "Calls, 32 outstanding", workload = "call", configs = CONFIGS,
    members = 2, outstanding = 32 },
} do
  local cases = { { program = "lua" } }
  for _, config in ipairs(row.configs) do
    table.insert(cases, { program = "jgroups", config = config })
  end
  for _, case in ipairs(cases) do
    case.workload, case.seconds = row.workload, 1
    case.members, case.outstanding = row.members, row.outstanding
  end
  add_row(VALUES, {
    name = row.name, cases = cases, batch = row.name, unavailable = jgroups.unavailable,
    measure = function(lua, ...)
      local best = Series.fastest { ... }
      return {
        { row.label, rate(best), winners(best, row.configs), rate(lua), ratio(lua, best, "rate") },
      }
    end,
  })
end

-- ---- Latency ------------------------------------------------------------------------------------

local STEADY = { title = "Latency at a steady rate",
  caption = "One-way latency of 1 kB multicasts, and the CPU use of all four members together.",
  columns = { "Messages/s", "API", "p50, µs", "p99, µs", "CPU, % of a core" } }

for _, per_second in ipairs { 1000, 10000, 50000 } do
  for _, api in ipairs { { "JGroups", "jgroups" }, { "C", "c" }, { "Lua", "lua" } } do
    local name, program = unpack(api)
    add_row(STEADY, {
      name = ("steady %d %s"):format(per_second, name),
      cases = { { program = program, burst = per_second / 1000, interval = 0.001, seconds = 1.5 } },
      unavailable = program == "jgroups" and jgroups.unavailable or nil,
      measure = function(series)
        return { { per_second, name, spread(series, "p50", MICROSECONDS),
          spread(series, "p99", MICROSECONDS), spread(series, "cores", PERCENT) } }
      end,
    })
  end
end

-- Adds a row that compares one field of the cases for JGroups, C and Lua.
local function add_comparison(name, section, cases, field, scale, unavailable)
  add_row(section, {
    name = name, cases = cases, unavailable = unavailable,
    measure = function(peer, c, lua)
      return {
        { section.measure, spread(peer, field, scale), spread(c, field, scale),
          spread(lua, field, scale) },
        { "Ratio", "", ratio(c, peer, field), ratio(lua, peer, field) },
      }
    end,
  })
end

local RSVP = { title = "RSVP", measure = "p50, µs",
  caption = "Time until all four members have acknowledged a 100-byte multicast.",
  columns = { "", "JGroups", "C", "Lua" } }

local function rsvp(program) return { program = program, workload = "rsvp", size = 100 } end

add_comparison("rsvp", RSVP, { rsvp "jgroups", rsvp "c", rsvp "lua" }, "p50", MICROSECONDS,
  jgroups.unavailable)

-- ---- Loss and ordering --------------------------------------------------------------------------

local COSTS = { title = "Loss and ordering",
  caption = "1 kB multicasts, and the ratio to `lan` without loss, with the same network, API and "
    .. "senders.",
  columns = { "Workload", "Thousands/s", "Ratio" } }

local function add_cost_row(name, label, case, base)
  add_row(COSTS, {
    name = name, cases = { base, case }, unavailable = case.loss and netns.unavailable,
    measure = function(plain, series)
      return { { label, rate(series), ratio(series, plain, "rate") } }
    end,
  })
end

for _, api in ipairs { { "C", "c" }, { "Lua", "lua" } } do
  local name, program = unpack(api)
  local lossless = { program = program, loss = 0, seconds = 1 }
  for _, percent in ipairs { 1, 5 } do
    add_cost_row(("loss %d%% %s"):format(percent, name),
      ("%d%% packet loss, MTU 1500, %s"):format(percent, name),
      { program = program, loss = percent / 100, seconds = 1 }, lossless)
  end
end

local all_send = { program = "c", senders = 4, seconds = 1 }
for _, stack in ipairs { "vsync", "total" } do
  add_cost_row("ordering " .. stack, ("`%s`, four senders, C"):format(stack),
    { program = "c", base = stack, senders = 4, seconds = 1 }, all_send)
end

-- ---- Consensus ----------------------------------------------------------------------------------

local CONSENSUS = { title = "Consensus", measure = "Thousands/s",
  caption = "100-byte entries that three voters commit, with 256 outstanding at the leader.",
  columns = { "", "jgroups-raft", "C", "Lua" } }

add_comparison("consensus", CONSENSUS,
  { raft.throughput "jgroups", raft.throughput "c", raft.throughput "lua" }, "rate", THOUSANDS,
  jgroups.raft_unavailable)

return rows
