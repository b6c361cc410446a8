-- Benchmark driver for `make bench`. See README.md.
--
--     neap run spec/bench/main.lua [--json] [--list] [WORD...] [or WORD...]...
--
-- A row is a table { name, tags, measure, unavailable, cases }. measure() returns a list of figures
-- { name, value, max, min = min }, and unavailable(), if present, gives a reason to skip the row.
-- The cases of all selected rows run first, in turn and several times, so that a change in the
-- machine's speed affects them alike. measure() then gets one Series for each of the row's cases.

package.path = "spec/?.lua;" .. package.path

local engine = require "bench.engine"
local group = require "bench.group"
local json = require "neap.base.json"
local namespace = require "support.namespace"

local RUNS = tonumber(os.getenv "RUNS") or os.getenv "QUICK" and 1 or 5

-- ---- Interleaved runs ---------------------------------------------------------------------------

-- The results of a case's runs. `field` is the name of a value, or a function of a result.
local Series = {}
Series.__index = Series

function Series:sorted(field)
  if self.problem then error(self.problem, 0) end
  local values = {}
  for _, result in ipairs(self) do
    table.insert(values, type(field) == "function" and field(result) or result[field])
  end
  if #values == 0 then error("no run measured " .. field, 0) end
  table.sort(values)
  return values
end

function Series:min(field) return self:sorted(field)[1] end
function Series:max(field) return table.remove(self:sorted(field)) end

function Series:median(field)
  local values = self:sorted(field)
  return (values[math.ceil(#values / 2)] + values[math.floor(#values / 2) + 1]) / 2
end

local all_series = {}

local function series_of(case)
  all_series[case] = all_series[case] or setmetatable({}, Series)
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
    local stolen_before, total_before = read_steal_time()
    for _, case in ipairs(cases) do
      local series = series_of(case)
      if round <= (case.runs or RUNS) and not series.problem then
        series.problem = select(2, pcall(run_case, case))
      end
    end
    local stolen, total = read_steal_time()
    io.stderr:write(("bench: round %d of %d, %.0f%% CPU steal time\n"):format(round, RUNS,
      100 * (stolen - stolen_before) / math.max(total - total_before, 1)))
  end
  group.close()
end

-- ---- Output -------------------------------------------------------------------------------------

local function print_figures(as_json, name, figures)
  local record, text = { row = name }, ("%-40s"):format(name)
  for _, figure in ipairs(figures) do
    local key, value, max = unpack(figure, 1, 3)
    local goal = max or figure.min
    record[key], record[key .. "_goal"] = value, goal
    text = text .. ("  %s %.4g"):format(key, value)
    if goal then
      local met = max and value <= max or not max and value >= goal
      text = text
        .. (" (at %s %.4g: %s)"):format(max and "most" or "least", goal, met and "met" or "missed")
    end
  end
  print(as_json and json.encode(record) or text)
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
  if ok then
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
  for _, list in ipairs { require "bench.comparison", require "bench.api", engine.rows,
    require "bench.raft", require "bench.report", require "bench.nginx",
    (require "bench.network") } do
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
  run_cases(rows)
  local status = 0
  for _, row in ipairs(rows) do
    if not print_row(flags["--json"], row) then status = 1 end
  end
  return status
end

io.stdout:setvbuf "line"
os.exit(main { ... } or 0, true)
