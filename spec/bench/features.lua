-- The table of features in README.md: each from C and from Lua, at two sizes ten times apart.
--
-- The module returns rows as results.lua does. Each has its cases in the fields `c` and `lua`.

local cells = require "bench.cells"
local raft = require "bench.raft"

local SECTION = { title = "Features", tag = "features",
  caption = "Operations per second, the CPU time of all members per operation, and the peak memory "
    .. "of one member.",
  columns = { "Feature", "Size", "C, per second", "Lua, per second", "C, µs", "Lua, µs",
    "Lua / C", "C, MB", "Lua, MB" } }

-- A size has a label and the options that it adds.
local BYTES = { { "100 B", size = 100 }, { "1 kB", size = 1000 } }
local LARGE = { { "100 kB", size = 1e5 }, { "1 MB", size = 1e6, warmup = 0.4, seconds = 1 } }
local STATES = { { "6.4 MB", size = 6.4e6 }, { "64 MB", size = 64e6 } }
local TABLES = { { "1 table" }, { "10 tables", list = 10 } }
-- The warm-up adds all keys, so that the measured puts replace values.
local KEYS = { { "10,000 keys", keys = 1e4, warmup = 1, seconds = 0.6 },
  { "100,000 keys", keys = 1e5, warmup = 3, seconds = 0.6 } }

-- The warm-up outlasts the layer's wait for earlier messages of a new sender.
local function layer(name)
  return { edit = ('before("frag", %s {})'):format(name), warmup = 0.2, seconds = 0.4 }
end

local function calls(outstanding, value)
  return { workload = "call", members = 2, outstanding = outstanding, value = value }
end

local function state(chunk)
  return { workload = "state", base = "state", members = 2, chunk = chunk, warmup = 0.05 }
end

-- Name, label, sizes and options. The features that targets.lua compares with a plain multicast
-- have a batch of their own, so that little time passes between the runs of a ratio.
local FEATURES = {
  { "multicast", "Multicasts", BYTES, { warmup = 0.2, seconds = 0.4 }, batch = "plain" },
  { "large", "Large multicasts", LARGE, {} },
  { "table", "Tables of one shape", TABLES, { value = "order" } },
  { "mixed", "Tables of six shapes", TABLES, { value = "mixed" } },
  { "dictionary", "Dictionaries", TABLES, { value = "dictionary" } },
  { "unicast", "Unicasts", BYTES, { workload = "unicast", members = 2 } },
  { "synchronous", "RSVP", BYTES, { workload = "rsvp" } },
  { "call", "Calls, 1 caller", BYTES, calls(1) },
  { "calls", "Calls, 32 callers", BYTES, calls(32) },
  { "table-call", "Calls with tables, 1 caller", TABLES, calls(1, "mixed") },
  { "table-calls", "Calls with tables, 32 callers", TABLES, calls(32, "mixed") },
  { "secure", "Encryption", BYTES, { base = "secure" } },
  { "total", "Total order", BYTES, { base = "total" } },
  { "fifo", "A layer in C, `fifo`", BYTES, layer "fifo", batch = "plain" },
  { "fifo_lua", "A layer in Lua, `fifo_lua`", BYTES, layer "fifo_lua" },
  { "state", "State in writes of 640 kB", STATES, state(64e4) },
  { "records", "State in writes of 100 B", STATES, state(100) },
  { "map", "Puts to an eventual map", KEYS, { workload = "map", base = "state", size = 100 },
    lua_only = true, batch = "plain" },
  { "raft", "Raft commits", BYTES, batch = "consensus" },
}

local function new_case(program, options, size)
  if not options then return raft.throughput(program, size.size) end
  local case = { program = program, warmup = 0.1, seconds = 0.2 }
  for name, value in pairs(options) do case[name] = value end
  for name, value in pairs(size) do case[name] = value end
  return case
end

local function rate(series)
  local value = series:median "rate"
  if value >= 1e6 then return cells.number(value / 1e6) .. " M" end
  return value >= 1e3 and cells.number(value / 1e3) .. " k" or cells.number(value)
end

local function cpu(series) return cells.spread(series, "cpu", 1e6) end
local function memory(series) return ("%.0f"):format(series:median "peak_rss" / 1e6) end

local rows = {}

for _, feature in ipairs(FEATURES) do
  local name, label, sizes, options = unpack(feature, 1, 4)
  for index, size in ipairs(sizes) do
    local row = { name = ("feature %s %s"):format(name, size[1]:gsub("[ ,]", "")),
      section = SECTION, batch = feature.batch or "features", lua = new_case("lua", options, size),
      c = not feature.lua_only and new_case("c", options, size) or nil }
    row.is_small, row.cases = index == 1, { row.lua, row.c }
    function row.measure(lua, c)
      return { { index == 1 and label or "", size[1], c and rate(c) or "", rate(lua),
        c and cpu(c) or "", cpu(lua), c and cells.ratio(lua, c, "cpu") or "", c and memory(c) or "",
        memory(lua) } }
    end
    table.insert(rows, row)
  end
end

return rows
