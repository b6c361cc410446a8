-- Benchmark driver for `make bench`. See README.md.
--
--     neap run spec/bench/main.lua [--json] [--list] [WORD...] [or WORD...]...
--
-- A row is a table { name, tags, measure, unavailable, cases, batch }. measure() returns a list of
-- figures { name, value }, or the lines of a table (see results.lua). unavailable(), if present,
-- gives a reason to skip the row.
--
-- The cases of all rows with the same `batch` run in rounds, once each per round, so that a change
-- in the machine's speed affects them alike. measure() then gets one Series for each of the row's
-- cases. JVMs stay warm until the end of their batch.

package.path = "spec/?.lua;" .. package.path

local Series = require "bench.series"
local build = require "support.build"
local engine = require "bench.engine"
local group = require "bench.group"
local jgroups = require "bench.jgroups"
local json = require "neap.base.json"
local namespace = require "support.namespace"
local netns = require "support.netns"

local RUNS = tonumber(os.getenv "RUNS") or os.getenv "QUICK" and 1 or 5

-- ---- Interleaved runs ---------------------------------------------------------------------------

local all_series = {}
local highest_steal = 0 -- In percent, of any round.

local function series_of(case)
  all_series[case] = all_series[case] or Series.new()
  return all_series[case]
end

local function run_case(case)
  if case.prepare then case.prepare(series_of) end
  table.insert(series_of(case), (case.measure or group.measure)(case))
end

-- Returns the ticks that a hypervisor has taken from this machine, and all ticks.
local function read_steal_time()
  local file = assert(io.open "/proc/stat")
  local ticks, total = {}, 0
  for number in file:read "*l":gmatch "%d+" do table.insert(ticks, tonumber(number)) end
  file:close()
  for index = 1, 8 do total = total + ticks[index] end
  return ticks[8], total
end

local function run_cases(rows)
  local cases, is_listed = {}, {}
  for _, row in ipairs(rows) do
    for _, case in ipairs(not row.skipped and row.cases or {}) do
      if not is_listed[case] then table.insert(cases, case) end
      is_listed[case] = true
    end
  end
  for round = 1, cases[1] and RUNS or 0 do
    local start = netns.now()
    local stolen_before, total_before = read_steal_time()
    for _, case in ipairs(cases) do
      local series = series_of(case)
      if round <= (case.runs or RUNS) and not series.problem then
        series.problem = select(2, pcall(run_case, case))
        if series.problem then io.stderr:write("bench: a run failed: ", series.problem, "\n") end
      end
    end
    local stolen, total = read_steal_time()
    local steal = 100 * (stolen - stolen_before) / math.max(total - total_before, 1)
    highest_steal = math.max(highest_steal, steal)
    io.stderr:write(("bench: from '%s': round %d of %d, %.0f s, %.0f%% CPU steal time\n")
      :format(rows[1].name, round, RUNS, netns.now() - start, steal))
  end
  group.close()
end

local finished = {} -- By batch.

-- Runs the cases of the rows that share the batch of `row`, unless they have run.
local function run_batch(rows, row)
  if finished[row.batch or false] then return end
  finished[row.batch or false] = true
  local batch = {}
  for _, other in ipairs(rows) do
    if other.batch == row.batch then table.insert(batch, other) end
  end
  run_cases(batch)
end

-- ---- Output -------------------------------------------------------------------------------------

local function print_figures(as_json, name, figures)
  local record, text = { row = name }, ("%-40s"):format(name)
  for _, figure in ipairs(figures) do
    local key, value = unpack(figure, 1, 2)
    record[key] = value
    text = text .. ("  %s %.4g"):format(key, value)
  end
  print(as_json and json.encode(record) or text)
end

local function print_cells(cells) print("| " .. table.concat(cells, " | ") .. " |") end

local open_section -- The section whose table was printed last.

local function print_lines(as_json, row, lines)
  if as_json then return print(json.encode { row = row.name, lines = lines }) end
  if row.section ~= open_section then
    open_section = row.section
    print(("\n### %s\n\n%s\n"):format(row.section.title, row.section.caption))
    print_cells(row.section.columns)
    print(("|---"):rep(#row.section.columns) .. "|")
  end
  for _, cells in ipairs(lines) do print_cells(cells) end
end

-- Prints the machine and the settings from which the tables come.
local function print_conditions()
  local processor = build.read "/proc/cpuinfo":match "model name%s*: ([^\n]*)" or "unknown model"
  local system = build.read "/etc/os-release":match 'PRETTY_NAME="(.-)"' or "Linux"
  print(("\nMeasured on %s with %d CPUs (%s).\nRounds: %d. JVM warm-up: %g s. Highest CPU steal "
    .. "time in a round: %.0f%%.\n"):format(system, tonumber((build.run "nproc")), processor, RUNS,
    jgroups.WARMUP_SECONDS, highest_steal))
end

-- Prints why a row has no result. `outcome` is "skipped" or "failed".
local function print_reason(as_json, name, outcome, reason)
  print(as_json and json.encode { row = name, [outcome] = reason }
    or ("%-40s  %s: %s"):format(name, outcome, reason))
end

-- Returns false if the row could not be measured.
local function print_row(as_json, row)
  if row.skipped then
    print_reason(as_json, row.name, "skipped", row.skipped)
    return true
  end
  local series = {}
  for index, case in ipairs(row.cases or {}) do series[index] = series_of(case) end
  local ok, figures = pcall(row.measure, unpack(series))
  if ok and row.section then
    print_lines(as_json, row, figures)
  elseif ok then
    print_figures(as_json, row.name, figures)
  else
    print_reason(as_json, row.name, "failed", figures)
  end
  return ok
end

-- ---- Command line -------------------------------------------------------------------------------

-- True if the row's name and tags contain all words of one of the alternatives.
local function is_selected(row, words)
  local padded = (" %s %s "):format(row.name, row.tags or ""):gsub("[,:]", "")
  local matches = true
  for _, word in ipairs(words) do
    if word == "or" and matches then return true end
    matches = word == "or" or matches and padded:find(" " .. word .. " ", 1, true)
  end
  return matches
end

local function main(args)
  if args[1] == "layer" then return engine.layer(args[2], tonumber(args[3])) end
  local flags, words, rows = {}, {}, {}
  for _, word in ipairs(args) do
    flags[word] = word == "--json" or word == "--list"
    if not flags[word] then table.insert(words, word) end
  end
  for _, list in ipairs { require "bench.results", require "bench.api", engine.rows,
    require("bench.raft").rows, require "bench.report", require "bench.nginx",
    require "bench.network", require("bench.exhaustive").rows } do
    for _, row in ipairs(list) do
      if is_selected(row, words) then table.insert(rows, row) end
    end
  end
  if not rows[1] then
    io.stderr:write("bench: no row matches '", table.concat(words, " "), "'\n")
    return 1
  end
  if flags["--list"] then
    for _, row in ipairs(rows) do print(("%-40s  %s"):format(row.name, row.tags or "")) end
    return 0
  end
  -- Maven needs the network, so availability is settled before leaving it.
  for _, row in ipairs(rows) do row.skipped = row.unavailable and row.unavailable() end
  namespace.enter()
  local status = 0
  -- Tables are printed when all of them are complete, so that no progress report splits them.
  for _, row in ipairs(rows) do
    if row.section then run_batch(rows, row) end
  end
  for index, row in ipairs(rows) do
    run_batch(rows, row)
    if not print_row(flags["--json"], row) then status = 1 end
    if open_section and row.section and not (rows[index + 1] or {}).section then
      print_conditions()
    end
  end
  return status
end

io.stdout:setvbuf "line"
os.exit(main { ... } or 0, true)
