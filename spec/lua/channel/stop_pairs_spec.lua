-- A member stops without losing anything, in every pair of: a way to stop, a stack, the work in
-- progress, and the caller. support/stopping/rows.lua generates the rows, and run.lua checks them.

local build = require "support.build"
local keys = require "neap.base.keys"
local namespace = require "support.namespace"
local replay = require "neap.sim.replay"
local rows = require "support.stopping.rows"
local run = require "support.stopping.run"
local seeds = require "support.seeds"

-- Lists the rows of a seed that `accepts`, as text.
local function select_rows(seed, accepts)
  local list = {}
  for _, values in ipairs(rows.generate(seed)) do
    local text = table.concat(values, " ")
    if accepts(rows.parse(text)) then table.insert(list, text) end
  end
  return list
end

local function can_simulate(row) return not row.needs_process end

-- Runs all rows, and reports their failures together.
local function run_all(list, f)
  assert.is_true(#list > 0)
  local failures = {}
  for _, text in ipairs(list) do
    local ok, problem = pcall(f, text)
    if not ok then table.insert(failures, problem) end
  end
  assert(not failures[1], table.concat(failures, "\n\n"))
end

local function simulate_all(seed)
  run_all(select_rows(seed, can_simulate), function(text)
    run.simulated(text, { seed = seed, direct = seed % 2 == 0 })
  end)
end

describe("the rows of ways to stop", function()
  it("have every pair of values, unless a rule gives the reason against it #slow", function()
    local is_covered, dimensions = {}, rows.DIMENSIONS
    for _, values in ipairs(rows.generate(1)) do
      for _, pair in ipairs(rows.pairs_of(values)) do is_covered[pair] = true end
    end
    local missing = {}
    for first = 1, #dimensions do
      for second = first + 1, #dimensions do
        for _, a in ipairs(dimensions[first]) do
          for _, b in ipairs(dimensions[second]) do
            local pair = a .. " " .. b
            if not is_covered[pair] and not rows.exclusion { a, b } then missing[pair] = true end
          end
        end
      end
    end
    assert.same({}, keys.sorted(missing))
  end)
end)

describe("a simulated member that stops", function()
  it("answers a backlog after neap.stop in a message handler", function()
    run.simulated("stop total backlog on_message", { seed = 1 })
  end)

  it("finishes a service after os.exit in a view handler", function()
    run.simulated("exit lan service on_view", { seed = 1 })
  end)

  it("loses nothing in any row #slow", function() simulate_all(1) end)

  it("loses nothing in the rows of further seeds #slow #heavy", function()
    seeds.each(20, function(seed) simulate_all(seed + 1) end)
  end)

  it("does so again in a replay #slow", function()
    local sample = {}
    for index, text in ipairs(select_rows(1, can_simulate)) do
      if index % 2 == 0 then table.insert(sample, text) end
    end
    run_all(sample, function(text)
      local player = replay.open(run.simulated(text, { seed = 1, record = true }))
      local ok, problem = pcall(player.play, player)
      player.sim:close()
      assert(ok and player.same, ("%s: %s"):format(text, ok and "another hash" or problem))
    end)
  end)
end)

describe("a process that stops #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("loses nothing after SIGTERM", function()
    run_all(select_rows(1, function(row) return row.way == "sigterm" end), run.real)
  end)

  it("loses nothing after os.exit in a callback", function()
    run_all({ "exit total backlog on_message", "exit tcp service on_service",
      "exit state provide other_group" }, run.real)
  end)

  it("loses nothing in the C API", function()
    local program, lib = build.write("stopping/member", ""), build.lib
    local output, status = build.run(("env -u LD_PRELOAD %s -std=gnu23 -g -Icsrc -o %s "
      .. "spec/support/stopping/member.c -L%s -lneap -Wl,-rpath,\"$(realpath %s)\"")
      :format(build.cc, program, lib, lib))
    assert(status == 0, output)
    run_all(select_rows(1, function(row) return row.is_c end),
      function(text) run.real(text, program) end)
  end)

  it("loses nothing in the rows of neap.stop and os.exit #heavy", function()
    run_all(select_rows(1, function(row) return row.way == "stop" or row.way == "exit" end),
      run.real)
  end)
end)
