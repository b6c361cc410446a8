-- scenario: what a group has to show over many seeds; and what is said when it does not.

local neap = require "neap"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"

local at = scenario.at

-- A layer with a bug: what comes behind a "stop" of the same sender is lost, until "go".
neap.layer "deaf_for_a_while" {
  doc = "Loses what comes behind a stop.",
  attrs = { neap.counter { "lost", unit = "messages", doc = "Came behind a stop." } },
  peer = function() return { deaf = false } end,
  each_up = function(self, m, p)
    local body = m.body
    if body == "stop" then p.deaf = true end
    if body == "go" then p.deaf = false end
    if not p.deaf or body == "stop" then self:pass_up(m) else self.lost = self.lost + 1 end
  end,
}

-- And one that breaks what the layers below promise, and does not say so.
neap.layer "swallows_three" {
  doc = "Swallows what says 3.",
  each_up = function(self, m) if m.body ~= "3" then self:pass_up(m) end end,
}

local function lossy(s) return s.extend("lan", { s.before("rsvp", s.deaf_for_a_while {}) }) end

local function fails(spec)
  local failed = scenario.try(spec)
  assert.truthy(failed, "it did not fail")
  for path in failed.text:gmatch "(/[^%s]+%.%a+)" do
    local file = io.open(path)
    if file then file:close() end
    if file and path:match "%.html$" or path:match "%.run$" then
      failed[path:match "%.(%a+)$"] = path
    end
  end
  finally(function()
    os.remove(failed.html or "")
    os.remove(failed.run or "")
  end)
  return failed
end

-- Sends of all, and among them what the bug needs.
local function talk(draw)
  local steps = {}
  for index = 1, 20 do
    steps[index] = at(draw:below(50) .. "ms") {
      "send", draw:pick { "ann", "bob", "cho" }, ("message %d %s"):format(index, ("."):rep(30)),
    }
  end
  steps[21] = at "20ms" { "send", "cho", "stop" }
  steps[22] = at "45ms" { "send", "cho", "after the stop" }
  steps[23] = at "30ms" { "cut", { from = "ann", to = "bob" } }
  return steps
end

describe("a scenario", function()
  it("holds over its seeds", function()
    local told = {}
    scenario {
      "bob gets what ann sent, in order", members = { "ann", "bob" }, seeds = 5,
      net = { loss = 0.2, jitter = "2ms" },
      schedule = {
        at "0ms" { "send", "ann", "1" },
        { "send", "ann", "2" },
        at "1ms" { "set", "ann", { nakack = { retransmission = "ack" } } },
        at "3ms" (function(m, sim) told[#told + 1] = m.ann.name .. sim.seed end),
      },
      never = { ["2 before 1"] = function(m) return m.bob and m.bob.received[1] == "2" end },
      eventually = { function(m) return #m.bob.received == 2 end },
    }
    assert.same({ "ann1", "ann2", "ann3", "ann4", "ann5" }, told)
  end)

  it("that fails says who holds the group up", function()
    local failed = fails {
      "bob answers", members = { "ann", "bob" }, seeds = 1, within = "2s", report = false,
      on = function(name)
        return { message = function() if name == "bob" then neap.sleep "1h" end end }
      end,
      schedule = { { "send", "ann", "first" }, { "send", "ann", "second" } },
      with = { nakack = { retransmission = "ack" } },
      eventually = { ["all is reported"] = function(m)
        return not m.ann or m.ann.nakack.retained == 0
      end },
    }
    assert.truthy(failed.text:find "why: .*bob has ann#%d+ and has not returned", failed.text)
  end)

  it("is told as the shortest schedule that fails in the same way", function()
    local failed = fails {
      "everybody gets everything", seeds = 3, stack = lossy, net = { loss = 0.05, jitter = "1ms" },
      schedule = talk,
      never = { ["bob lost something"] = function(m)
        return m.bob and m.bob.deaf_for_a_while.lost > 0
      end },
    }
    assert.equal("never", failed.kind)
    assert.equal("bob lost something", failed.what)
    assert.equal(2, #failed.case.steps, failed.text)
    assert.same({ "bob", "cho" }, failed.case.members)
    assert.same({}, failed.case.net)
    assert.truthy(failed.text:find '{ "send", "cho", "stop" }', failed.text)
    assert.truthy(failed.text:find("everybody gets everything: seed 1, at ", 1, true), failed.text)
    assert.truthy(failed.text:find("of 23 steps, in ", 1, true), failed.text)
    assert.truthy(failed.text:find("nakack msg", 1, true), failed.text)
    assert.truthy(failed.text:find "again: NEAP_SEED=1 busted .*scenario_spec%.lua", failed.text)
    assert.truthy(failed.html, failed.text)
    local player = replay.open(replay.read(failed.run))
    player:play()
    assert.is_true(player.same)
    player.sim:close()
  end)

  it("gives members stacks of their own, watched as well", function()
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

  it("asks always and never after each thing that happens", function()
    local failed = fails {
      "never five", seeds = 1, members = { "ann", "bob" }, report = false,
      schedule = { { "send", "ann", "1" }, at "1s" { "send", "ann", "2" } },
      always = function(m) return not m.bob or #m.bob.received < 2 end,
    }
    assert.equal("always", failed.kind)
    assert.is_nil(failed.html)
    assert.truthy(failed.text:find "was not always so: the condition at .*scenario_spec.lua:%d+")
    failed = fails {
      "no cut", seeds = 1, members = { "ann", "bob" }, report = false,
      schedule = { at "7ms" { "cut", { from = "ann", to = "bob" } },
        at "9ms" { "send", "ann", "x" } },
      never = { ["cut"] = function(_, sim) return sim:counts().lost.cut > 0 end },
    }
    assert.equal("cut", failed.what)
  end)

  it("has checkers above whatever promises something", function()
    local failed = fails {
      "in order", members = { "ann", "bob" }, seeds = 1, report = false,
      stack = function(s)
        return s.extend("lan", { s.before("nakack", s.swallows_three {}) })
      end,
      schedule = { { "send", "ann", "1" }, { "send", "ann", "2" }, { "send", "ann", "3" },
        { "send", "ann", "4" }, { "send", "ann", "5" } },
    }
    assert.equal("checker", failed.kind)
    assert.truthy(failed.text:find "a checker: ", failed.text)
  end)

  it("fails with an error of a step, of a condition or of a callback", function()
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

  it("says what is wrong with what was written", function()
    for text, spec in pairs {
      ["a scenario begins with the sentence"] = { seeds = 1 },
      ["scenario: unknown option 'member' (did you mean 'members'?)"] = { "x", member = {} },
      ["step 1: nobody can 'sent' (did you mean 'send'?)"] = { "x", schedule = { { "sent" } } },
      ["step 1: kill is followed by the name of a member"] = { "x", schedule = { { "kill" } } },
      ["no layer called 'lann'"] = { "x", stack = function(s) return s.lann {} end },
      ["option 'never' must be a function or table, got number"] = { "x", never = 3 },
      ["always has a number in it"] = { "x", always = { all = 5 } },
      ["members is a table, not a number"] = { "x", members = 5 },
      ["a table is no name of a member"] = { "x", members = { {} } },
      ["net is a table, not a number"] = { "x", net = 5 },
      ["seeds is how many there are"] = { "x", seeds = 0 },
      ["from 1 on, or a list of them"] = { "x", seeds = {} },
      ["seeds is how many"] = { "x", seeds = 0 / 0 },
      ["or a list of them"] = { "x", seeds = "x" },
    } do
      local ok, problem = pcall(scenario, spec)
      assert.is_false(ok)
      assert.truthy(problem:find(text, 1, true), problem)
    end
  end)
end)

describe("a scenario in which no packet moves", function()
  it("asks always and never all the same", function()
    local failed = scenario.try { "quiet", seeds = 1, report = false, holds_for = "1ms",
      never = function() return true end }
    assert.equal("never", failed and failed.kind)
    os.remove(failed.text:match "neap replay (%S+)")
  end)
end)
