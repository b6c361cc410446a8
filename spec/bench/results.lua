-- The rows of the results in README.md. They print Markdown tables.
--
-- Besides the fields that main.lua describes, a row has a `section` { title, tag, caption,
-- columns }. Its measure() returns lines of that table, each of which is a list of cells. A row to
-- which targets.lua refers also has its cases in the fields `c`, `lua` and `peers`.

local Series = require "bench.series"
local cells = require "bench.cells"
local jgroups = require "bench.jgroups"
local netns = require "support.netns"
local raft = require "bench.raft"

local THOUSANDS, MICROSECONDS, PERCENT = 1e-3, 1e6, 100

local rows = {}

local function add_row(section, row)
  row.section, row.batch = section, row.batch or section.tag
  table.insert(rows, row)
  return row
end

local spread, ratio = cells.spread, cells.ratio

local function rate(series) return spread(series, "rate", THOUSANDS) end

-- ---- Rates beside JGroups -----------------------------------------------------------------------

local UDP, UDP_NEW = { config = "udp.xml" }, { config = "udp-new.xml" }
local TCP, TCP_NEW = { config = "tcp.xml" }, { config = "tcp-new.xml" }
local CONFIGS = { UDP, UDP_NEW, TCP, TCP_NEW }
local C, LUA, LUA_DATA = { program = "c" }, { program = "lua" }, { program = "lua", batch = 1 }

local function new_case(...)
  local case = {}
  for _, options in ipairs { ... } do
    for name, value in pairs(options) do case[name] = value end
  end
  return case
end

-- Returns the names of the peers that were the fastest in at least one round.
local function winners(best, peers)
  local names = {}
  local indexes = best:sorted "index"
  for position, index in ipairs(indexes) do
    local name = peers[index].transfer or peers[index].config
    if index ~= indexes[position - 1] then table.insert(names, "`" .. name .. "`") end
  end
  return table.concat(names, ", ")
end

-- Adds a row that runs `options` with each of the section's APIs, and each of the `configs` of
-- JGroups. If the row has `cases`, they are those of the APIs.
local function add_rates(section, row, options, configs)
  local apis, scale = section.apis, row.scale or THOUSANDS
  row.cases, row.peers = row.cases or {}, {}
  for index, api in ipairs(apis) do
    row.cases[index] = row.cases[index] or new_case(options, api)
    if not api.batch then row[api.program] = row.cases[index] end
  end
  for index, config in ipairs(configs) do
    row.peers[index] = new_case(options, config, { program = "jgroups" })
    table.insert(row.cases, row.peers[index])
  end
  function row.unavailable()
    return jgroups.unavailable() or options.hosts and netns.unavailable()
  end
  function row.measure(...)
    local best = Series.fastest { select(#apis + 1, ...) }
    local rates = { row.label, spread(best, "rate", scale) }
    local ratios = { "Ratio", winners(best, configs) }
    for index = 1, #apis do
      local series = select(index, ...)
      table.insert(rates, spread(series, "rate", scale))
      table.insert(ratios, ratio(series, best, "rate"))
    end
    return { rates, ratios }
  end
  row.batch = row.batch or "loopback"
  return add_row(section, row)
end

local THROUGHPUT = { title = "Throughput", tag = "throughput", apis = { C, LUA_DATA, LUA },
  caption = "Thousands of multicasts per second, and the ratio to the fastest JGroups "
    .. "configuration.",
  columns = { "Workload", "JGroups", "C", "Lua, `msg.data`", "Lua, `msg.body`" } }

for _, size in ipairs { { "1 kB", 1000 }, { "100 B", 100 } } do
  add_rates(THROUGHPUT, { name = ("throughput %s loopback"):format(size[1]:gsub(" ", "")),
    label = size[1] .. ", loopback" }, { size = size[2] }, CONFIGS)
end
-- The windows of the other two count fragments, so they queue hundreds of MB and stall for seconds.
add_rates(THROUGHPUT, { name = "throughput 1MB loopback", label = "1 MB, loopback" },
  { size = 1e6 }, { UDP, TCP })
add_rates(THROUGHPUT,
  { name = "throughput 1kB TCP", label = "1 kB, TCP, MTU 1500", batch = "hosts" },
  { hosts = true, base = "tcp" }, { TCP, TCP_NEW })

local VALUES = { title = "Tables and calls", tag = "calls", apis = { C, LUA },
  caption = "Thousands per second with a table of five fields, and the ratio to the fastest "
    .. "JGroups configuration.",
  columns = { "Workload", "JGroups", "C", "Lua" } }

-- A flood of such small messages stalls udp.xml and tcp.xml, for up to minutes.
add_rates(VALUES, { name = "tables", label = "Multicasts" }, { value = "order" },
  { UDP_NEW, TCP_NEW })
add_rates(VALUES, { name = "calls", label = "Calls, 32 outstanding", batch = "calls" },
  { workload = "call", value = "order", members = 2, outstanding = 32 }, CONFIGS)

local UNICASTS = { title = "Unicasts", tag = "unicasts", apis = { C, LUA },
  caption = "Thousands per second, and the ratio to the fastest JGroups configuration.",
  columns = { "Size", "JGroups", "C", "Lua" } }

for _, size in ipairs { { "100 B", 100 }, { "1 kB", 1000 } } do
  add_rates(UNICASTS, { name = "unicasts " .. size[1]:gsub(" ", ""), label = size[1] },
    { workload = "unicast", size = size[2] }, CONFIGS)
end

local STATE = { title = "State transfer", tag = "state", apis = { C, LUA },
  caption = "MB per second for a state of 64 MB, and the ratio to the fastest JGroups protocol.",
  columns = { "Settings of JGroups", "JGroups", "C", "Lua" } }

local TRANSFER = { workload = "state", base = "state", members = 2, size = 64e6, chunk = 64e4,
  seconds = 0.7 }
local state = add_rates(STATE,
  { name = "state 64MB", label = "Defaults", batch = "state", scale = TRANSFER.size / 1e6 },
  TRANSFER, { { transfer = "STATE_SOCK" }, { transfer = "STATE", config = "tcp-new.xml" },
    { transfer = "STATE_TRANSFER", config = "tcp-new.xml" } })
-- STATE_SOCK limits its socket's buffers to buffer_size, which is 8 kB by default.
add_rates(STATE, { name = "state 64MB tuned", label = "`buffer_size` of 512 KiB", batch = "state",
  scale = state.scale, cases = { state.c, state.lua } },
  TRANSFER, { { transfer = "STATE_SOCK", buffer = 512 * 1024 } })

-- ---- Latency ------------------------------------------------------------------------------------

local STEADY = { title = "Latency at a steady rate", tag = "latency",
  caption = "One-way latency of 1 kB multicasts, and the CPU use of all four members together.",
  columns = { "Messages/s", "API", "p50, µs", "p99, µs", "CPU, % of a core" } }

for _, per_second in ipairs { 1000, 10000, 50000 } do
  for _, api in ipairs { { "JGroups", "jgroups" }, { "C", "c" }, { "Lua", "lua" } } do
    local name, program = unpack(api)
    add_row(STEADY, {
      name = ("steady %d %s"):format(per_second, name), batch = "loopback",
      cases = { { program = program, burst = per_second / 1000, interval = 0.001, seconds = 1 } },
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
    peers = { cases[1] }, c = cases[2], lua = cases[3],
    measure = function(peer, c, lua)
      return {
        { section.measure, spread(peer, field, scale), spread(c, field, scale),
          spread(lua, field, scale) },
        { "Ratio", "", ratio(c, peer, field), ratio(lua, peer, field) },
      }
    end,
  })
end

local RSVP = { title = "RSVP", tag = "rsvp", measure = "p50, µs",
  caption = "Time until all four members have acknowledged a 100-byte multicast.",
  columns = { "", "JGroups", "C", "Lua" } }

local function rsvp(program) return { program = program, workload = "rsvp", size = 100 } end

add_comparison("rsvp", RSVP, { rsvp "jgroups", rsvp "c", rsvp "lua" }, "p50", MICROSECONDS,
  jgroups.unavailable)

-- ---- Loss and ordering --------------------------------------------------------------------------

local COSTS = { title = "Loss and ordering", tag = "loss",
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
  local lossless = { program = program, loss = 0, seconds = 0.7 }
  for _, percent in ipairs { 1, 5 } do
    add_cost_row(("loss %d%% %s"):format(percent, name),
      ("%d%% packet loss, MTU 1500, %s"):format(percent, name),
      { program = program, loss = percent / 100, seconds = 0.7 }, lossless)
  end
end

local all_send = { program = "c", senders = 4 }
for _, stack in ipairs { "vsync", "total" } do
  add_cost_row("ordering " .. stack, ("`%s`, four senders, C"):format(stack),
    { program = "c", base = stack, senders = 4 }, all_send)
end

-- ---- Consensus ----------------------------------------------------------------------------------

local CONSENSUS = { title = "Consensus", tag = "consensus", measure = "Thousands/s",
  caption = "100-byte entries that three voters commit, with 256 outstanding at the leader.",
  columns = { "", "jgroups-raft", "C", "Lua" } }

add_comparison("consensus", CONSENSUS,
  { raft.throughput "jgroups", raft.throughput "c", raft.throughput "lua" }, "rate", THOUSANDS,
  jgroups.raft_unavailable)

-- ---- Features and targets -----------------------------------------------------------------------

for _, row in ipairs(require "bench.features") do table.insert(rows, row) end
for _, row in ipairs(require "bench.targets"(rows)) do table.insert(rows, row) end
for _, row in ipairs(rows) do row.tags = "results results-" .. row.section.tag end

return rows
