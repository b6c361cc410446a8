-- The exhaustive check beside the model checkers Stateright and spin. See README.md.
--
-- Each run is a process of its own, whose CPU time includes its start. The protocols are in
-- checked/. A row fails unless the other tool counts the same states as Neap without reductions.

local Series = require "bench.series"
local build = require "support.build"
local cells = require "bench.cells"
local verdict = require "neap.scenario.exhaustive.verdict"

local exhaustive = { rows = {} }

local CLIENTS = 3
local PROPOSERS, TIMEOUTS = 2, 1

-- Runs a shell command. Returns its output, and the CPU seconds of all its processes.
local function run_timed(command)
  local script = ("TIMEFORMAT='cpu %%3U %%3S'; time { %s; }"):format(command)
  local text, code = build.run("LC_ALL=C $LIMIT bash -c " .. build.quote(script))
  if code ~= 0 then error(("'%s' failed:\n%s"):format(command, text), 0) end
  local user, system = text:match "cpu (%S+) (%S+)%s*$"
  return text, user + system
end

local function find_number(text, pattern)
  return tonumber(text:match(pattern)) or error(("no '%s' in:\n%s"):format(pattern, text), 0)
end

local function find_missing(program)
  local _, code = build.run("command -v " .. program)
  return code ~= 0 and program .. " is not installed" or nil
end

-- ---- Neap ---------------------------------------------------------------------------------------

--- Checks a protocol with Neap. Raises an error unless it passes.
---@param arguments string those of checked/main.lua
---@return { cpu: number, states: integer, bytes: integer }
function exhaustive.run_neap(arguments)
  local text, cpu = run_timed(("%s run spec/bench/checked/main.lua %s")
    :format(build.neap, arguments))
  return { cpu = cpu, states = find_number(text, "states (%d+)"),
    bytes = find_number(text, "bytes (%d+)") }
end

-- ---- Stateright ---------------------------------------------------------------------------------

local STATERIGHT = build.dir .. "/stateright"

-- Builds the example of the latest release, unless that is up to date. It needs the network.
local function install_stateright()
  if os.getenv "QUICK" then return "QUICK is set" end
  local missing = find_missing "cargo"
  if missing then return missing end
  local text, code = build.run("cargo install --quiet stateright --example paxos --root "
    .. STATERIGHT)
  return code ~= 0 and "cargo cannot build Stateright: " .. text:match "[^\n]*" or nil
end

local installation -- A list with the result of install_stateright.

local function stateright_unavailable()
  installation = installation or { install_stateright() }
  return installation[1]
end

local function stateright_name()
  return "Stateright " .. build.read(STATERIGHT .. "/.crates.toml"):match '"stateright (%S+)'
end

-- The example starts a thread for each processor that it may use, so it gets only one.
local function run_stateright(order)
  local processor = build.read "/proc/self/status":match "Cpus_allowed_list:%s*(%d+)"
  local text, cpu = run_timed(("RUST_LOG=off taskset -c %s %s/bin/paxos check-%s %d")
    :format(processor, STATERIGHT, order, CLIENTS))
  if text:find 'Discovered "linearizable"' then error("Stateright found a violation", 0) end
  return { cpu = cpu, states = find_number(text, "Done%.[^\n]*unique=(%d+)") }
end

-- ---- spin ---------------------------------------------------------------------------------------

--- Returns the reason why spin cannot run, or nil.
---@return string?
function exhaustive.spin_unavailable() return find_missing "spin" end

-- Lists the steps of checked/paxos.pml, which also describes the numbering.
local function list_steps(proposers, timeouts)
  local steps, ballots = {}, proposers * (proposers + timeouts)
  local function add(macro, ...)
    table.insert(steps, ("%s(%s)\n"):format(macro, table.concat({ ... }, ", ")))
  end
  for p = 0, proposers - 1 do
    add("REQUEST", p)
    add("FIRE", p)
    add("DELIVER_OWN", p)
    for _, from in ipairs { (p + 1) % 3, (p + 2) % 3 } do
      add("DELIVER_ACCEPTED", p, from)
      for report = 0, ballots * proposers do add("DELIVER_PROMISE", p, from, report) end
    end
  end
  for ballot = 1, ballots do
    local owner = (ballot - 1) % proposers
    for _, to in ipairs { (owner + 1) % 3, (owner + 2) % 3 } do
      add("DELIVER_PREPARE", to, ballot)
      for value = 1, proposers do add("DELIVER_ACCEPT", to, ballot, value) end
    end
  end
  return table.concat(steps)
end

--- Translates, compiles and runs the model of Paxos. Raises an error unless it passes.
---@param proposers integer
---@param timeouts integer
---@param flags string for the C compiler; "-DBFS" selects the breadth-first search
---@return { cpu: number, search_cpu: number, states: integer }
function exhaustive.run_spin(proposers, timeouts, flags)
  build.write("spin/paxos.pml", build.read "spec/bench/checked/paxos.pml")
  local directory = build.write("spin/steps.pml", list_steps(proposers, timeouts)):match "^(.*)/"
  -- With one process, partial order reduction removes nothing and only costs time.
  local _, compile_cpu = run_timed(("cd %s && spin -DPROPOSERS=%d -DTIMEOUTS=%d -a paxos.pml && "
    .. "%s %s -w -DSAFETY -DNOREDUCE -DMEMLIM=4096 -o pan pan.c")
    :format(directory, proposers, timeouts, os.getenv "CC" or "cc", flags))
  -- -E allows states without a step, and -n omits the list of unreached code. The default of
  -- 2^24 slots suits the benchmark's size.
  local text, cpu = run_timed(("cd %s && ./pan -E -n"):format(directory))
  if not text:find "errors: 0" or text:find "not completed" or text:find "too small" then
    error("spin did not pass:\n" .. text, 0)
  end
  return { cpu = compile_cpu + cpu, search_cpu = cpu,
    states = find_number(text, "(%S+) states, stored") }
end

-- ---- Rows ---------------------------------------------------------------------------------------

local TIMES = { title = "Exhaustive checks",
  caption = "The CPU time to the verdict, on the same protocol and bounds.",
  columns = { "Protocol", "Search", "States", "CPU, s" } }
local TARGETS = { title = "Targets of the exhaustive check",
  caption = "The limits that Neap aims for. They come from the runs of the table above.",
  columns = { "Protocol", "Measure", "Result", "Target" } }

local function new_case(f, ...)
  local arguments = { ... }
  return { measure = function() return f(unpack(arguments)) end }
end

local function neap_case(protocol, size, reductions)
  return new_case(exhaustive.run_neap, ("%s %s %s"):format(protocol, size, reductions))
end

local function add_row(section, name, cases, unavailable, measure)
  table.insert(exhaustive.rows, { name = "exhaustive " .. name, section = section,
    batch = "exhaustive", cases = cases, unavailable = unavailable, measure = measure })
end

--- Raises an error unless all runs have counted the same number of states.
---@param plain table the series of Neap without reductions
---@param ... table those of the other tool
function exhaustive.check_counts(plain, ...)
  local expected = plain:min "states"
  for _, series in ipairs { plain, ... } do
    for _, count in ipairs(series:sorted "states") do
      if count ~= expected then
        error(("the numbers of states differ: Neap without reductions has %d, and another run %d")
          :format(expected, count), 0)
      end
    end
  end
end

local function time_line(label, search, series, field)
  return { label, search, verdict.number(series:max "states"),
    cells.spread(series, field or "cpu", 1) }
end

local function faster(a, b) return a:median "cpu" <= b:median "cpu" and a or b end

local register = { label = ("Register, %d clients"):format(CLIENTS), peer = "Stateright",
  unavailable = stateright_unavailable,
  cases = { neap_case("register", CLIENTS, "all"), neap_case("register", CLIENTS, "none"),
    new_case(run_stateright, "bfs"), new_case(run_stateright, "dfs") } }

function register.peer_lines(bfs, dfs)
  return time_line("", stateright_name() .. ", breadth first", bfs),
    time_line("", stateright_name() .. ", depth first", dfs)
end

local paxos_size = PROPOSERS .. "," .. TIMEOUTS
local paxos = { label = ("Paxos, %d proposers, %d timeout"):format(PROPOSERS, TIMEOUTS),
  peer = "spin", unavailable = exhaustive.spin_unavailable,
  cases = { neap_case("paxos", paxos_size, "all"), neap_case("paxos", paxos_size, "none"),
    new_case(exhaustive.run_spin, PROPOSERS, TIMEOUTS, "-O2 -DBFS"),
    new_case(exhaustive.run_spin, PROPOSERS, TIMEOUTS, "-O2") } }

function paxos.peer_lines(bfs, dfs)
  local best = faster(bfs, dfs)
  local name = best == bfs and "spin, breadth first" or "spin, depth first"
  return time_line("", name, best), time_line("", name .. ", once compiled", best, "search_cpu")
end

for _, subject in ipairs { register, paxos } do
  add_row(TIMES, "beside " .. subject.peer, subject.cases, subject.unavailable,
    function(reduced, plain, bfs, dfs)
      exhaustive.check_counts(plain, bfs, dfs)
      return { time_line(subject.label, "Neap", reduced),
        time_line("", "Neap without reductions", plain), subject.peer_lines(bfs, dfs) }
    end)
end

for _, subject in ipairs { register, paxos } do
  add_row(TARGETS, "target " .. subject.peer, subject.cases, subject.unavailable,
    function(reduced, plain, bfs, dfs)
      exhaustive.check_counts(plain, bfs, dfs)
      return { { subject.label, "CPU / " .. subject.peer,
        cells.ratio(reduced, faster(bfs, dfs), "cpu"), "≤ 0.5" } }
    end)
end

add_row(TARGETS, "target memory", { register.cases[2], paxos.cases[2] }, nil, function(...)
  local lines = {}
  for index, subject in ipairs { register, paxos } do
    local series = select(index, ...)
    lines[index] = { subject.label, "Bytes per state, without reductions",
      cells.number(series:max "bytes" / series:max "states"), "≤ 90" }
  end
  return lines
end)

-- Two sizes are never exactly tenfold apart, so this assumes a power law between them.
local function growth_line(label, small, large)
  local decades = math.log10(large:max "states" / small:max "states")
  local factors = Series.new()
  for round, ratio in ipairs(large:over(small, "cpu"):sorted "ratio") do
    factors[round] = { factor = ratio ^ (1 / decades) }
  end
  return { ("%s, %s to %s states"):format(label, verdict.number(small:max "states"),
    verdict.number(large:max "states")), "CPU for ten times the states, without reductions",
    cells.spread(factors, "factor", 1), "≤ 15" }
end

add_row(TARGETS, "target growth",
  { neap_case("register", 2, "none"), register.cases[2], neap_case("register", 5, "none"),
    neap_case("paxos", PROPOSERS .. ",0", "none"), paxos.cases[2] }, nil,
  function(small, medium, large, small_paxos, large_paxos)
    return { growth_line("Register", small, medium), growth_line("Register", medium, large),
      growth_line("Paxos", small_paxos, large_paxos) }
  end)

return exhaustive
