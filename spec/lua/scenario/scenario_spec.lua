-- Scenarios: conditions, checkers, shrinking and the diagnostics of a failure.

local build = require "support.build"
local neap = require "neap"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"

local at = scenario.at

-- A faulty layer: it drops a sender's messages between the bodies "stop" and "go".
neap.layer "deaf_for_a_while" {
  doc = "Drops messages that follow a stop message.",
  attrs = { neap.counter { "lost", unit = "messages", doc = "Messages dropped after a stop." } },
  peer = function() return { deaf = false } end,
  each_up = function(self, m, p)
    local body = m.body
    if body == "stop" then p.deaf = true end
    if body == "go" then p.deaf = false end
    if not p.deaf or body == "stop" then self:pass_up(m) else self.lost = self.lost + 1 end
  end,
}

-- A faulty layer that drops a message without declaring that it breaks reliable delivery.
neap.layer "swallows_three" {
  doc = "Drops messages whose body is 3.",
  each_up = function(self, m) if m.body ~= "3" then self:pass_up(m) end end,
}

local function lossy(s) return s.extend("lan", { s.before("rsvp", s.deaf_for_a_while {}) }) end

-- Runs a scenario that must fail. Its files are deleted when the test ends.
local function fails(spec)
  spec.schedule = spec.schedule or {}
  local failed = scenario.try(spec)
  assert.truthy(failed, "the scenario passed unexpectedly")
  finally(function()
    os.remove(failed.report or "")
    os.remove(failed.recording)
  end)
  assert.equal(failed.recording, failed.text:match "\nto replay: neap replay (%S+)")
  assert.equal(failed.report, failed.text:match "\nreport: (%S+)")
  return failed
end

-- Returns twenty random sends and a link failure, plus the two sends that trigger the faulty layer.
local function random_schedule(random)
  local steps = {}
  for index = 1, 20 do
    steps[index] = at(random:below(50) .. "ms") {
      "send", random:pick { "ann", "bob", "cho" }, ("message %d %s"):format(index, ("."):rep(30)),
    }
  end
  steps[21] = at "20ms" { "send", "cho", "stop" }
  steps[22] = at "45ms" { "send", "cho", "after the stop" }
  steps[23] = at "30ms" { "cut", { from = "ann", to = "bob" } }
  return steps
end

describe("a scenario", function()
  it("runs once per seed and passes if its conditions hold #slow", function()
    local calls = {}
    scenario {
      "bob receives ann's messages in order", members = { "ann", "bob" }, seeds = 5,
      net = { loss = 0.2, jitter = "2ms" },
      schedule = {
        at "0ms" { "send", "ann", "1" },
        { "send", "ann", "2" },
        at "1ms" { "set", "ann", { nakack = { retransmission = "ack" } } },
        at "3ms" (function(m, sim) calls[#calls + 1] = m.ann.name .. sim.seed end),
      },
      never = { ["2 before 1"] = function(m) return m.bob and m.bob.received[1] == "2" end },
      eventually = { function(m) return #m.bob.received == 2 end },
    }
    assert.same({ "ann1", "ann2", "ann3", "ann4", "ann5" }, calls)
  end)

  it("names the member that blocks the group when it fails #slow", function()
    local failed = fails {
      "bob answers", members = { "ann", "bob" }, seeds = 1, within = "2s", report = false,
      on = function(name)
        return { message = function() if name == "bob" then neap.sleep "1h" end end }
      end,
      schedule = { { "send", "ann", "first" }, { "send", "ann", "second" } },
      with = { nakack = { retransmission = "ack" } },
      eventually = { ["all messages are acknowledged"] = function(m)
        return not m.ann or m.ann.nakack.retained == 0
      end },
    }
    assert.matches("why: .*bob's callback for ann#%d+ has not returned", failed.text)
  end)

  it("reports the shortest schedule that fails in the same way #slow", function()
    local failed = fails {
      "everybody gets everything", seeds = 3, stack = lossy, net = { loss = 0.05, jitter = "1ms" },
      schedule = random_schedule,
      never = { ["bob lost something"] = function(m)
        return m.bob and m.bob.deaf_for_a_while.lost > 0
      end },
    }
    assert.equal("never", failed.kind)
    assert.equal("bob lost something", failed.subject)
    assert.equal(2, #failed.case.steps, failed.text)
    assert.same({ "bob", "cho" }, failed.case.members)
    assert.same({}, failed.case.net)
    assert.truthy(failed.text:find '{ "send", "cho", "stop" }', failed.text)
    assert.truthy(failed.text:find("everybody gets everything: seed 1, at ", 1, true), failed.text)
    assert.truthy(failed.text:find("of 23 steps, in ", 1, true), failed.text)
    assert.matches("to reproduce: NEAP_SEED=1 busted .*scenario_spec%.lua", failed.text)
    assert(io.open(failed.report)):close()
    local player = replay.open(replay.read(failed.recording))
    player:play()
    assert.is_true(player.same)
    player.sim:close()
  end)

  it("repeats the arguments of a script in the command that reproduces a failure #slow", function()
    local path = build.write("failing_scenario.lua", [[
      local failure = require "neap.scenario".try { "t", report = false, shrink = 0,
        never = function() return true end }
      os.remove(failure.recording)
      print(failure.text)]])
    local command = ("neap run %s 1 'it'\\''s two'"):format(path)
    assert.equal("NEAP_SEED=1 " .. command,
      build.run("env -u NEAP_SEED build/" .. command):match "to reproduce: ([^\n]*)")
  end)

  it("supports per-member stacks and adds checkers to them #slow", function()
    local failed = fails {
      "bob is deaf", seeds = 1, members = { "ann", "bob", "cho" }, report = false,
      stacks = { bob = lossy },
      schedule = { { "send", "ann", "stop" }, { "send", "ann", "x" } },
      never = function(m) return m.bob and m.bob.stack.deaf_for_a_while.lost > 0 end,
    }
    assert.same({ "ann", "bob" }, failed.case.members)
    failed = fails {
      "bob swallows", seeds = 1, members = { "ann", "bob" }, report = false,
      stacks = { bob = function(s)
        return s.extend("lan", { s.before("nakack", s.swallows_three {}) })
      end },
      schedule = { { "send", "ann", "1" }, { "send", "ann", "3" }, { "send", "ann", "4" } },
    }
    assert.equal("checker", failed.kind)
  end)

  it("evaluates always and never after every step #slow", function()
    local failed = fails {
      "bob receives at most one", seeds = 1, members = { "ann", "bob" }, report = false,
      schedule = { { "send", "ann", "1" }, at "1s" { "send", "ann", "2" } },
      always = function(m) return not m.bob or #m.bob.received < 2 end,
    }
    assert.equal("always", failed.kind)
    assert.is_nil(failed.report)
    assert.matches("'always' condition became false: the condition at .*scenario_spec.lua:%d+",
      failed.text)
    failed = fails {
      "no cut", seeds = 1, members = { "ann", "bob" }, report = false,
      schedule = { at "7ms" { "cut", { from = "ann", to = "bob" } },
        at "9ms" { "send", "ann", "x" } },
      never = { ["cut"] = function(_, sim) return sim:counts().lost.cut > 0 end },
    }
    assert.equal("cut", failed.subject)
  end)

  it("fails when a checker reports a violation #slow", function()
    local failed = fails {
      "in order", members = { "ann", "bob" }, seeds = 1, report = false,
      stack = function(s)
        return s.extend("lan", { s.before("nakack", s.swallows_three {}) })
      end,
      schedule = { { "send", "ann", "1" }, { "send", "ann", "2" }, { "send", "ann", "3" },
        { "send", "ann", "4" }, { "send", "ann", "5" } },
    }
    assert.equal("checker", failed.kind)
    assert.matches("^[^\n]*checker violation: [^\n]*after a gap", failed.text)
  end)

  it("fails when a step, condition or callback raises an error #slow", function()
    local base = { "works", seeds = 1, members = { "ann", "bob" }, report = false }
    local function with(changes)
      for key, value in pairs(base) do changes[key] = value end
      return fails(changes)
    end
    assert.truthy(with { schedule = { function(m) m.ann:nonsense() end } }.text:find "nonsense")
    assert.truthy(with { eventually = function(m) return m.eve.received end }.text:find "'eve'")
    assert.truthy(with { schedule = { { "send", "ann", "x" } },
      on = function() return { message = function() error "in a callback" end } end,
    }.text:find "in a callback")
  end)

  it("rejects an invalid definition #slow", function()
    for text, spec in pairs {
      ["the first element must be a title string"] = { seeds = 1 },
      ["scenario: unknown option 'member' (did you mean 'members'?)"] = { "x", member = {} },
      ["step 1: unknown action 'sent' (did you mean 'send'?)"] = { "x", schedule = { { "sent" } } },
      ["step 1: 'kill' must be followed by a member name, got nil"] =
        { "x", schedule = { { "kill" } } },
      ["no layer called 'lann'"] = { "x", stack = function(s) return s.lann {} end },
      ["option 'never' must be a function or table, got number"] = { "x", never = 3 },
      ["'always' must contain only functions, got number"] = { "x", always = { all = 5 } },
      ["option 'members' must be a list, got number"] = { "x", members = 5 },
      ["option 'members' must contain only strings, got table"] = { "x", members = { {} } },
      ["option 'net' must be a table, got number"] = { "x", net = 5 },
      ["option 'seeds' must be a positive count"] = { "x", seeds = 0 },
      ["or a non-empty list, got {}"] = { "x", seeds = {} },
      ["or a non-empty list, got 0/0"] = { "x", seeds = 0 / 0 },
      ["or a non-empty list, got \"x\""] = { "x", seeds = "x" },
    } do
      local ok, problem = pcall(scenario, spec)
      assert.is_false(ok)
      assert.truthy(problem:find(text, 1, true), problem)
    end
  end)
end)

describe("a scenario that goes wrong #once", function()
  local function bare(spec)
    spec[1], spec.stack, spec.seeds, spec.report = "wrong", "bare", spec.seeds or 1, false
    return spec
  end

  it("rejects entries that no run could use", function()
    for text, spec in pairs { -- any order: the cases are independent
      ["'program' has an entry for 'anne'"] = { program = { anne = error } },
      ["'members' has 'ann' twice"] = { members = { "ann", "ann" } },
      ["a search needs a member"] = { members = {} },
      ["'seeds' must be"] = { seeds = { "one" } },
    } do
      assert.error_matches(function() scenario.try(bare(spec)) end, text, 1, true)
    end
  end)

  it("gives the time at which a program raised its error, and shrinks the case", function()
    local failed = fails(bare { schedule = { at "1ms" { "heal" }, at "9s" { "heal" } },
      program = { ann = function()
        neap.sleep "1s"
        error {}
      end } })
    assert.same({ 1.1e9, 0 }, { failed.at, #failed.case.steps })
    assert.not_matches("did not repeat", failed.text)
  end)

  it("says so if the failure does not repeat", function()
    local calls = 0
    assert.matches("the failure did not repeat", fails(bare { never = function()
      calls = calls + 1
      return calls == 1
    end }).text)
  end)

  it("ends at Ctrl-C, which is not a failure to shrink #slow", function()
    local script = build.write("interrupted.lua", [[
      local ffi = require "ffi"
      ffi.cdef "int raise(int signal);"
      local is_sent
      require("neap.scenario").try { "wrong", stack = "bare", schedule = {}, report = false,
        always = function()
          is_sent = is_sent or ffi.C.raise(2)
          return true
        end }
      print "continued"]])
    local output = build.run(("%s run %s 2>&1"):format(build.neap, script))
    assert.matches("interrupted", output)
    assert.not_matches("continued", output)
  end)
end)

describe("a scenario without traffic", function()
  it("still evaluates always and never #slow", function()
    local failed = scenario.try { "quiet", seeds = 1, schedule = {}, report = false,
      holds_for = "1ms",
      never = function() return true end }
    assert.equal("never", failed and failed.kind)
    os.remove(failed.recording)
  end)
end)

describe("math.random in a scenario", function()
  it("depends only on the seed #slow", function()
    local function last_draws(seeds)
      local in_schedule, in_run
      scenario { "draws", members = { "ann" }, seeds = seeds,
        schedule = function() in_schedule = math.random(); return {} end,
        eventually = function() in_run = math.random(); return true end }
      return { in_schedule, in_run }
    end
    assert.same(last_draws { 2 }, last_draws { 1, 2 })
    assert.not_same(last_draws { 1 }, last_draws { 2 })
  end)
end)
