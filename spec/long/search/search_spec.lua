-- The fault search of a scenario without a schedule. `make long WHAT=search` measures how well it
-- works. Here, each mistake has a seed that is known to find it.

local build = require "support.build"
local expect = require "support.expect"
local neap = require "neap"
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"
local subjects = require "long.search.subjects"

local has = expect.has

local function prepare(definition, options)
  definition.search = options or definition.search or {}
  local spec = runner.prepare(definition)
  return spec, search.plan(spec)
end

local function try(definition)
  definition.report, definition.search = false, definition.search or {}
  definition.search.progress = false
  local failure = scenario.try(definition)
  if failure and failure.recording then
    os.remove(failure.recording)
  end
  return failure
end

local function actions(case)
  local counts = {}
  for _, step in ipairs(case.steps) do counts[step[1]] = (counts[step[1]] or 0) + 1 end
  return counts
end

describe("the fault search #once", function()
  for _, found in ipairs {
    { "raft", "vote_counted_twice", 100013, "is elected in term" },
    { "raft", "stale_append_truncates", 100044, "committed" },
    { "raft", "compare_lengths", 100001, "committed" },
    { "raft", "figure_8", 100001, "committed" },
    { "raft", "vote_not_stored", 100018, "is elected in term" },
    { "chain", "sent_not_resent", 102344, "all servers in the chain have all updates" },
    { "chain", "forward_before_sync", 100002, "was committed there" },
    { "paxos", "own_value", 100001, "two values are chosen" },
    { "paxos", "any_value", 100012, "two values are chosen" },
    { "paxos", "stale_promise", 106208, "two values are chosen" },
    { "paxos", "broken_promise", 100011, "two values are chosen" },
    { "paxos", "promise_not_stored", 100325, "two values are chosen" },
    { "paxos", "accept_not_stored", 100012, "two values are chosen" },
    { "commit", "abort_in_doubt", 100002, "here, but was" },
    { "commit", "decision_not_stored", 32, "here, but was" },
    { "commit", "vote_not_stored", 100003, "all members commit the same transactions" },
  } do
    local name, mistake, seed, text = unpack(found)
    it(("finds the mistake %s in %s #slow #heavy"):format(mistake, name), function()
      local spec, plan = prepare(subjects[name].scenario(mistake))
      local failure, last = search.explore(spec, plan, seed), seed + 1000
      while not failure and seed < last do -- A change of the simulator has made the seed stale.
        seed = seed + 1
        failure = search.explore(spec, plan, seed)
      end
      assert(failure, "1000 runs have passed")
      has(failure.detail or failure.summary, text)
      spec, plan = prepare(subjects[name].scenario "none")
      assert.is_nil((search.explore(spec, plan, seed)))
    end)
  end

  it("records steps that repeat the run exactly #slow", function()
    local spec, plan = prepare(subjects.raft.scenario "none",
      { faults = "loss jitter cut pause restart crash drop delay drift", max_faults = 8 })
    for seed = 1, 6 do
      local _, case, hash = search.explore(spec, plan, seed)
      local _, run = runner.run_case(spec, case, {})
      assert.equal(hash, run.sim:hash())
      run.sim:close()
    end
  end)

  it("shrinks a failure, and gives the same result with any number of processes #slow #heavy",
    function()
    local function find(jobs)
      local definition = subjects.paxos.scenario "any_value"
      definition.search, definition.shrink, definition.model = { jobs = jobs }, 300, nil
      return try(definition)
    end
    local one, three = find(1), find(3)
    assert.same(one.case, three.case)
    assert.is_true(#one.case.steps <= 10)
    has(one.text, '{ "send", ')
  end)

  it("reads its defaults from the declarations", function()
    local _, plan = prepare(subjects.raft.scenario "none")
    assert.equal(300e6, plan.period)
    assert.same({ ["lua_raft.max_entries"] = { 1, 16 } }, plan.vary)
    assert.same({ layer = "lua_raft", name = "role", becomes = 2 }, plan.triggers[4])
    assert.same({ layer = "lua_raft", type = "vote" }, plan.headers[2])
    local definition = subjects.raft.scenario "none"
    definition.with = { lua_raft = { max_entries = 4, election_timeout = "2s" } }
    _, plan = prepare(definition)
    assert.same({ 2e9, {} }, { plan.period, plan.vary })
  end)

  it("has defaults that a correct program on raft passes", function()
    local _, plan = prepare { "raft", stack = "raft" }
    assert.equal(1e9, plan.period)
    assert.is_nil(plan.vary["raft.max_sessions"])
  end)

  it("crashes members by default, unless a condition would see a stopped member", function()
    assert.is_true(select(2, prepare(subjects.raft.scenario "none")).allowed.crash)
    assert.is_nil(select(2, prepare { "x", stack = "bare", never = error }).allowed.crash)
  end)

  it("keeps to the user's limits", function()
    local definition = subjects.paxos.scenario "none"
    definition.members = { "x", "y", "z" }
    local spec, plan = prepare(definition, { faults = "pause", max_faults = 3,
      vary = { ["paxos.timeout"] = { "80ms" } },
      workload = function(_, member, n) return n <= 2 and { "send", member, "v" .. n } end })
    local _, case = search.explore(spec, plan, 1)
    local count = case.fault_count
    assert.is_true(count >= 1 and count <= 3)
    assert.same({ pause = count, resume = count, send = 2, heal = 1 }, actions(case))
    assert.same({ { "x", "y", "z" }, {}, { ["paxos.timeout"] = "80ms" } },
      { case.members, case.net, case.varied })
  end)

  it("loses several kinds of message in a round, and ends that in the recorded steps", function()
    local spec, plan = prepare(subjects.paxos.scenario "none", { faults = "drop isolate" })
    local seed, counts = 0, {}
    while (counts.clear or 0) < 2 and seed < 20 do
      seed = seed + 1
      local failure, case = search.explore(spec, plan, seed)
      assert.is_nil(failure)
      counts = actions(case)
    end
    assert.is_true(counts.clear > 15 and counts.drop > 5 and counts.repartition > 5)
  end)

  it("tests a built-in layer #slow", function()
    assert.is_nil(try { "lan", stack = "lan", seeds = 2, members = { "ann", "bob", "cho" },
      search = { layers = { "nakack" }, period = "50ms", faults = "drop delay reorder" } })
  end)

  it("reports a message storm #slow", function()
    local echo = neap.layer "echo_all" {
      doc = "Answers every multicast with a multicast.",
      each_up = function(self) self:pass_down(self:new { body = "echo" }) end,
    }
    local failure = try { "echo", shrink = 3, search = { budget = 3000, faults = "" },
      stack = function(s) return s.stack "echo" { "Echoes.", echo {}, s.udp {} } end }
    assert.equal("storm", failure.kind)
    has(failure.text, "steps; if that is normal, raise search.budget")
  end)

  it("reports a storm that starts before the schedule #slow", function()
    local function shout(self) self:pass_down(self:new { body = "echo" }) end
    local echo = neap.layer "echo_at_once" { doc = "Starts to echo when it opens.", each_up = shout,
      open = function(self) self:after("1ms", shout) end }
    local failure = try { "echo", shrink = 0, search = { budget = 3000, jobs = 1 },
      stack = function(s) return s.stack "echo" { "Echoes.", echo {}, s.udp {} } end }
    assert.equal("storm", failure.kind)
  end)

  it("passes only if some run has a result in its history #slow", function()
    local function search_with(program)
      return select(2, pcall(try, { "idle", stack = "bare", seeds = 2, history = {},
        program = program, search = { jobs = 2, max_faults = 1, workload = true } }))
    end
    local function read() return scenario.invoke { client = "ann", op = "read" } end
    has(search_with(function() end), "no run has called scenario.invoke")
    has(search_with(read), "no run has called operation:ok")
    assert.is_nil(search_with(function() read():ok() end))
  end)

  it("rejects invalid limits", function()
    for text, options in pairs { -- any order: the cases are independent
      ["unknown fault 'flood'; expected loss, "] = { faults = "pause flood" },
      ["the stack has no layer 'paxo'"] = { layers = { "paxo" } },
      ["option 'max_faults' must be an integer"] = { max_faults = 0 },
      ["has no parameter 'timeot'"] = { vary = { ["paxos.timeot"] = { "1s" } } },
      ["option 'vary' must be like"] = { vary = { "paxos.timeout" } },
      ["unknown option 'job'"] = { job = 1 },
    } do
      has(select(2, pcall(prepare, subjects.paxos.scenario "none", options)), text)
    end
  end)

  it("runs the examples #slow #heavy", function()
    for _, name in ipairs { "protocols/paxos", "protocols/two-phase-commit" } do
      has(build.run(("$LIMIT %s run examples/%s/main.lua none 4"):format(build.neap, name)),
        "4 runs passed")
    end
  end)
end)

describe("a gauge with choices #once", function()
  it("holds one of its words", function()
    local lamp = neap.layer "lamp" {
      doc = "Takes its colour from the latest message.",
      attrs = { neap.gauge { "colour", choices = "red green", doc = "The colour." } },
      each_down = function(self, m) self.colour = m.body end,
    }
    local sim = neap.sim()
    finally(function() sim:close() end)
    local ann = sim:join("g", {
      stack = function(s) return s.stack "lamp" { "A lamp.", lamp {}, s.udp {} } end })
    assert.equal("red", ann.lamp.colour)
    ann:send "green"
    sim:run "1ms"
    assert.equal("green", ann.lamp.colour)
    has(select(2, pcall(function()
      ann:send "blue"
      sim:run "1ms"
    end)), "the gauge self.colour must be one of red green, got 'blue'")
  end)
end)
