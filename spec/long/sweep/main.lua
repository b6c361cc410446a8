-- Runs the sweep; see README.md.
--
--     neap run spec/long/sweep/main.lua [--jobs=N] [--random=N] [--seed=N] [--point=NAME]
--       [--only=WORDS] [--with=LIST] [--real]
--
-- Each point runs in a child process (--child=RESULT_FILE), so that a crash does not end the sweep.

package.path = "spec/?.lua;" .. package.path
io.stdout:setvbuf "line"

local build = require "support.build"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local networks = require "long.sweep.networks"
local points = require "long.sweep.points"
local pool = require "support.pool"
local properties = require "long.sweep.properties"
local serialize = require "neap.base.serialize"

local MAX_CPU_SECONDS = 120 -- For one point. Most take about a second.
local RANDOM_NETWORKS = 60

local flags = {}
for _, word in ipairs(arg) do
  local name, value = word:match "^%-%-(%a+)=?(.*)$"
  flags[assert(name, "expected --name=value")] = (value ~= "" or not word:find "=") and value or nil
end

local lists = keys.copy(flags.real and networks.REAL or networks.FIXED)
if not flags.real then
  local count, seed = tonumber(flags.random or RANDOM_NETWORKS), tonumber(flags.seed or 1)
  table.insert(lists, networks.random(count, seed))
end

local wanted, kinds, terms, with, by_kind = {}, {}, {}, {}, {}
for _, list in ipairs(lists) do by_kind[list.kind] = list end
for word in (flags.only or ""):gmatch "[^, ]+" do
  if by_kind[word] then
    table.insert(kinds, by_kind[word])
  elseif keys.set(properties.NAMES)[word] then
    table.insert(wanted, word)
  else
    table.insert(terms, word)
  end
end
for word in (flags.with or ""):gmatch "[^, ]+" do
  local layer, parameter, value = word:match "^([%w_]+)%.([%w_]+)=(.+)"
  if not layer then error("sweep: WITH takes LAYER.PARAMETER=VALUE, got " .. word, 0) end
  with[layer] = points.with(with[layer] or {}, { [parameter] = tonumber(value) or value })
end

local function measure(name, testbed, verbose)
  return properties.measure(points.parse(name), wanted[1] and wanted or properties.NAMES,
    { testbed = require("long.sweep." .. testbed), with = with, verbose = verbose })
end

local function describe(title, verdicts)
  local lines = { title }
  for _, verdict in ipairs(verdicts) do
    table.insert(lines,
      ("  %-4s %-18s %s"):format(verdict.holds and "" or "miss", verdict.name, verdict.text))
  end
  return table.concat(lines, "\n")
end

local function select_entries()
  if flags.point then kinds = { { flags.point } } end
  local entries = {}
  for _, list in ipairs(kinds[1] and kinds or lists) do
    for _, name in ipairs(list) do
      local point = points.parse(name)
      if points.matches(point, terms) then
        table.insert(entries, { kind = list.kind, name = points.name(point) })
      end
    end
  end
  return entries
end

local function measure_in_turn(entries)
  for _, entry in ipairs(entries) do
    entry.verdicts = measure(entry.name, flags.real and "real" or "simulated", flags.point)
    print(describe(entry.name, entry.verdicts))
    if flags.real then print(describe("In the simulator:", measure(entry.name, "simulated"))) end
  end
end

local function measure_in_parallel(entries)
  local directory, seconds, details = build.temp_dir(), 0, {}
  for index, entry in ipairs(entries) do
    entry.path, entry.max_cpu_seconds = directory .. "/" .. index, MAX_CPU_SECONDS
    entry.command = ("%s run spec/long/sweep/main.lua --child=%s --point=%s --only=%s --with='%s'")
      :format(build.neap, entry.path, entry.name, table.concat(wanted, ","), flags.with or "")
  end
  pool.run(entries, { slots = tonumber(flags.jobs or 1), on_exit = function(entry, result)
    seconds = seconds + result.cpu_seconds
    if result.problem then
      entry.verdicts = { { name = result.problem, holds = false, text = result.output } }
    else
      entry.verdicts = assert(serialize.read(assert(fs.read_file(entry.path))))
    end
  end })
  build.run("rm -r " .. directory)
  for index, entry in ipairs(entries) do
    local first = entry.verdicts[1]
    if first and first.name == "efficiency" then
      local mark = first.holds and " " or "*"
      print(("%-10s %s %s %s"):format(entry.kind, first.text, mark, entry.name))
    end
    details[index] = describe(entry.name, entry.verdicts) .. "\n"
  end
  assert(fs.write_file(build.dir .. "/sweep.txt", table.concat(details)))
  print(("%.0f s of CPU. All results are in %s/sweep.txt."):format(seconds, build.dir))
  print "One point: make long WHAT=sweep POINT=..."
end

if flags.child then
  assert(fs.write_file(flags.child, assert(serialize.write(measure(flags.point, "simulated")))))
  os.exit(0)
end
local entries = select_entries()
if flags.point or flags.real then measure_in_turn(entries) else measure_in_parallel(entries) end
local passed, summary = properties.judge(entries)
print(summary)
os.exit(passed and 0 or 1)
