-- Every scenario ends with a verdict, and a pass means that something was tested.

local build = require "support.build"
local core = require "neap.core"
local has = require("support.expect").has
local neap = require "neap"
local scenario = require "neap.scenario"
local watchdog = require "neap.scenario.watchdog"

local at = scenario.at

local function stack_of(definition)
  definition.doc = "The subject of a test."
  local layer = neap.layer "subject" (definition)
  return function(s) return s.stack "test" { "A test.", layer {}, s.ping {}, s.udp {} } end
end

local function try(spec)
  spec[1], spec.report, spec.stack = "test", false, spec.stack or "bare"
  if not spec.schedule then
    spec.search = spec.search or {}
    spec.search.progress, spec.search.max_faults, spec.search.period = false, 2, "50ms"
    spec.seeds = spec.seeds or not spec.search.time and 4 or nil
  end
  local failure, summary = scenario.try(spec)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure, summary
end

local function run_script(text, prefix)
  local path = build.write("verdict.lua", 'local scenario = require "neap.scenario"\n' .. text)
  return (build.run(("%s $LIMIT %s run %s 2>&1"):format(prefix or "", build.neap, path)))
end

local function place_of(f) return "verdict_spec.lua:" .. debug.getinfo(f, "S").linedefined end

describe("an endless loop #slow", function()
  local seconds = watchdog.seconds
  setup(function() watchdog.seconds = os.getenv "NEAP_SAN" and 1 or 0.2 end)
  teardown(function() watchdog.seconds = seconds end)

  local function spin() repeat until false end
  local function stubborn() while true do pcall(function() repeat until false end) end end
  local function sleepless() while true do neap.sleep(0) end end
  local function rearm(self) self:after(0, rearm) end
  local function poll() while true do neap.sleep "1us" end end
  local function crawl(self) self:after("1ns", crawl) end
  local function invoke() scenario.invoke { client = "a", op = "x" }:ok(1) end
  local function hoard(self) while true do self:hold(self:new { body = "x" }) end end

  for _, case in ipairs {
    { "a layer in a worker", spin, layer = "each_up", { search = { jobs = 2 } } },
    { "a closing layer", spin, layer = "close", { schedule = {} } },
    { "a layer that allocates", hoard, layer = "each_up", { search = { jobs = 1 }, shrink = 0 } },
    { "pcall", stubborn, { schedule = { at "1ms" (stubborn) } } },
    { "a condition", spin, { schedule = {}, always = spin } },
    { "a workload", spin, { search = { jobs = 1, workload = spin } } },
    { "a program that sleeps for no time", sleepless, { schedule = {}, program = sleepless } },
    { "a program that polls", poll, { schedule = {}, program = poll } },
    { "a timer with a tiny delay", crawl, layer = "open", { schedule = {} } },
    { "a model", spin, { schedule = { invoke }, history = { model = { apply = spin } } } },
    { "a watch", spin, { schedule = { at "0ms" { "send", "ann", "x" } }, watch = { x = spin },
      shrink = 0, never = function(members) return members.bob.received[1] end } },
    { "a timer without delay", rearm, layer = "each_down",
      { schedule = { at "1ms" { "send", "ann", "x" } }, never = function() end } },
    { "a timer that uses up the budget", rearm, layer = "each_down",
      { search = { budget = 2000 }, shrink = 0 } },
  } do
    local title, f, spec = unpack(case)
    it("is located in " .. title, function()
      local was_compiling = jit.status()
      spec.stack = case.layer and stack_of { [case.layer] = f }
      local text = try(spec).text
      has(text, place_of(f))
      has(text, "NEAP_SEED=1")
      assert.equal(was_compiling, (jit.status()))
      assert.is_nil((debug.gethook()))
      assert.is_false(core.is_profiling())
    end)
  end

  it("ends the shrinking of another failure", function()
    local failure = try { schedule = { at "0ms" { "send", "ann", "x" }, at "9ms" (function(members)
      if not members.ann.received[1] then spin() end
      error "the first failure"
    end) } }
    has(failure.summary, "the first failure")
    has(failure.text, place_of(spin))
  end)

  it("is located in conformance", function()
    local layer = neap.layer "spinner" { doc = "Loops.", each_up = spin }
    has(select(2, pcall(scenario.conformance, { layer {}, stacks = { "lan" } })), place_of(spin))
  end)

  it("is located in a comparison", function()
    local result = scenario.compare { "test", stack = stack_of { each_down = spin }, seeds = 1,
      workload = { rate = 10 }, grid = { { "net.loss", { 0 } } }, progress = false }
    has(result.cells[1].runs[1].failure, place_of(spin))
  end)

  it("is located under another profiler", function()
    local profile, was_compiling = require "jit.profile", jit.status()
    profile.start("f", function() end)
    finally(profile.stop)
    has(try { schedule = { spin } }.text, place_of(spin))
    assert.equal(was_compiling, (jit.status()))
  end)

  local function repeat_for(limits, f)
    local finish = os.clock() + limits * watchdog.seconds
    while os.clock() < finish do f() end
  end

  it("is not seen in a long run that advances or delivers", function()
    assert.is_nil(try { seeds = 1, within = "1h", schedule = { function(members)
      repeat_for(2, function() neap.sleep "100us" end)
      for _ = 1, 900 do
        members.ann:send "x"
        repeat_for(0.002, function() end)
        neap.sleep "1us"
      end
      for _ = 1, 100 do members.ann:send "x" end -- The thousandth send extends the limit.
      repeat_for(2, function() end)
    end } })
  end)

  it("is not seen in a long check of a history", function()
    local function apply(state)
      repeat_for(0.1, function() end)
      return state, 1
    end
    assert.is_nil(try { seeds = 1, history = { model = { apply = apply } },
      schedule = { function() for _ = 1, 20 do invoke() end end } })
  end)
end)

describe("conformance #slow #once", function()
  it("explains a send that blocks during the merge", function()
    local layer = neap.layer "hoarder" { doc = "Keeps its multicasts once it is alone again.",
      each_down = function(self, m)
        local is_late = self.last and self:now() - self.last > 3e9 and #self:view().members == 1
        self.is_stuck, self.last = self.is_stuck or is_late, self:now()
        if self.is_stuck then self:hold(m) else self:pass_down(m) end
      end }
    local function stack(s) return s.extend("lan", { "No send times out.", s.remove "rsvp" }) end
    local _, text = pcall(scenario.conformance, { layer {}, stacks = { stack }, seeds = { 2 } })
    has(text, "a send during the merge has not returned")
    has(text, "why: ")
  end)
end)

describe("a search", function()
  it("ends with its time or its seeds #slow", function()
    assert.equal("time", select(2, try { search = { time = "20ms" } }).ended_by)
    assert.equal("seeds", select(2, try { seeds = 2, search = { time = "1h" } }).ended_by)
    has(select(2, pcall(try, { search = { time = 5 } })), "option 'time' must be a positive")
  end)

  it("reports the seed at which a worker ends #once #slow", function()
    local failure = try { search = { jobs = 2 },
      never = function(_, sim) return sim.seed == 3 and require("ffi").C.neap_workers_exit(7) end }
    assert.same({ "crash", 3, "exit status 7" }, { failure.kind, failure.seed, failure.subject })
  end)

  it("names the seed after Ctrl-C #slow #once", function()
    for jobs = 1, 2 do
      has(run_script(([[
        local pid = io.open "/proc/self/stat":read "*n"
        scenario { "test", stack = "bare", seeds = { 7, 8 }, search = { jobs = %d },
          always = function(_, sim)
            local finish = os.clock() + 0.1
            repeat until os.clock() > finish
            if sim.seed == 7 then require "ffi".C.neap_workers_kill(pid, 2) end
            repeat until false
          end }]]):format(jobs)), "interrupted! (at seed 7)")
    end
  end)

  it("leaves an ignored SIGINT ignored #slow #once", function()
    has(run_script([[
      local ffi, pid = require "ffi", io.open "/proc/self/stat":read "*n"
      ffi.cdef "void *signal(int, intptr_t);"
      ffi.C.signal(2, 1)
      scenario { "test", stack = "bare", seeds = 1,
        schedule = { function() ffi.C.neap_workers_kill(pid, 2) end } }
      print "survived"]]), "survived")
  end)

  it("announces a failure, and prints the summary of a pass #slow #once", function()
    local output = run_script([[
      scenario { "good", stack = "bare", sometimes = function() end }
      os.remove(scenario.try { "bad", stack = "bare", shrink = 0, report = false,
        always = { wrong = function() end } }.recording)]], "NEAP_SEED=5")
    has(output, "good: 1 run passed")
    has(output, "'sometimes' and the coverage are not checked")
    has(output, "found: bad: seed 5: 'always' condition became false: wrong")
  end)

  it("lists what never occurred, with any number of processes #slow", function()
    local stack = stack_of {
      headers = { { "data", id = 3500 }, { "nak", id = 3501 } },
      attrs = { neap.gauge { "mode", choices = "idle busy stuck", doc = "The mode." } },
      each_down = function(self, m)
        self.mode = "busy"
        self:after(0, function() self.mode = "idle" end)
        self:pass_down(self:put(m, {}, "data"))
      end,
    }
    local _, one = try { stack = stack, search = { jobs = 1, faults = "pause" } }
    local _, two = try { stack = stack, search = { jobs = 2, faults = "pause" } }
    assert.same({ { "subject nak" }, { "subject.mode=stuck" } }, { one.unsent, one.unreached })
    assert.is_true(one.faults.pause > 0)
    two.seconds = one.seconds
    assert.same(one, two)
  end)

  it("fails unless some run reaches each `sometimes` condition #slow", function()
    local sometimes = { third = function(_, sim) return sim.seed == 3 end }
    assert.same({ third = 1 }, select(2, try { sometimes = sometimes }).sometimes)
    assert.equal("sometimes", try { sometimes = sometimes, seeds = 2, schedule = {} }.kind)
  end)

  it("says that a condition has returned nothing #slow", function()
    has(try { always = function() end }.text, "the condition returned nil")
  end)

  it("fails if it has tested nothing #slow", function()
    local function nothing() end
    local mute = stack_of { each_down = nothing }
    has(try { stack = mute, never = nothing }.text, "no top layer received")
    assert.is_nil(try { stack = mute, never = nothing, members = { "ann" } })
    assert.is_nil(try { stack = mute, never = nothing, expect_isolated = true })
    local function too_large(_, member) return { "send", member, ("x"):rep(70000) } end
    has(try { search = { workload = too_large } }.text, "a step never had its effect: send")
    local hole = stack_of { each_up = nothing }
    assert.equal("untested", try { stack = hole }.kind)
    assert.is_nil(try { stack = hole, never = nothing })
  end)
end)

describe("a written fault rule", function()
  local function try_rule(action, rule)
    return try { seeds = 2, stack = "lan",
      schedule = { { action, rule }, at "10ms" { "send", "ann", "hello" } } }
  end

  it("fails the scenario if it never matches #slow", function()
    for _, action in ipairs { "drop", "duplicate" } do
      local failure = try_rule(action, { to = "bob", body = "helo" })
      assert.equal("untested", failure.kind)
      has(failure.text, "a fault rule never matched a message")
      has(failure.text, "helo")
    end
  end)

  it("passes if it matches #slow", function()
    assert.is_nil((try_rule("drop", { to = "bob", body = "hello", times = 1 })))
  end)
end)

describe("a violation in a plain simulation", function()
  it("fails neap run, unless the program reads it #slow", function()
    local function run(ending)
      local path = build.write("violation.lua", [[
        local neap = require "neap"
        local bad = neap.layer "bad" { doc = "Fails.",
          each_down = function(self) self:violation "broken" end }
        local function simulate()
          local sim = neap.sim {}
          local function stack(s) return s.stack "test" { "A test.", bad {}, s.udp {} } end
          local ann = sim:join("g", { name = "ann", stack = stack })
          sim:run "1s"
          ann:send "x"
          sim:run "1s"
          return sim
        end
      ]] .. ending)
      return build.run(("%s run %s"):format(build.neap, path))
    end
    for _, ending in ipairs { "simulate()", "simulate():close()",
      "simulate(); neap.sim {}:run '1s'; collectgarbage(); collectgarbage()" } do
      local text, status = run(ending)
      has(text, "broken")
      assert.equal(1, status)
    end
    assert.equal(0, (select(2, run "assert(simulate():violations()[1])")))
  end)
end)

describe("a scenario in which a service fails", function()
  local function call(service)
    return try { stack = "lan", seeds = 1, schedule = {}, shrink = 0, program = function(channel)
      channel:serve("price", service)
      neap.sleep "100ms"
      channel:call("bob", "price")
    end }
  end

  it("fails if the service raises an error #slow", function()
    has(tostring(call(function() error "no prices" end).text), "no prices")
  end)

  it("fails if the service is a function of Neap that raises #slow", function()
    has(tostring(call(neap.sleep).text), "neap.sleep: surplus argument")
  end)

  it("fails if the result cannot be encoded #slow", function()
    has(tostring(call(function() return print end).text), "function")
  end)

  it("passes if the service returns the failure", function()
    assert.is_nil((call(function() return nil, "unknown", "no such item" end)))
  end)
end)
