-- Shrinking keeps the failure that it started from, and the original run.

local neap = require "neap"
local same_failure = require "neap.scenario.same_failure"
local scenario = require "neap.scenario"

local at = scenario.at

local faulty = neap.layer "loses_two" {
  doc = "Loses the message 2.",
  each_up = function(self, m) if m.body ~= "2" then self:pass_up(m) end end,
}
local function losing(s) return s.extend("lan", { s.before("rsvp", faulty {}) }) end

local function fails(spec)
  spec[1], spec.seeds, spec.within, spec.report = "test", 1, "3s", spec.report or false
  spec.members, spec.schedule = spec.members or { "ann", "bob" }, spec.schedule or {}
  local failure = assert(scenario.try(spec), "the scenario passed")
  finally(function()
    os.remove(failure.recording)
  end)
  return failure
end

local function actions(failure)
  local list = {}
  for index, step in ipairs(failure.case.steps) do
    list[index] = step[1] == "send" and step[3] or step[1]
  end
  return table.concat(list, " ")
end

local TWO_SENDS = { { "send", "ann", "1" }, at "1ms" { "send", "ann", "2" } }

describe("shrinking a scenario", function()
  it("removes nothing if an eventually condition also fails without faults #slow", function()
    local failure = fails { stack = losing, schedule = TWO_SENDS,
      eventually = function(members) return #members.bob.received == 2 end }
    assert.equal("1 2", actions(failure))
    assert.matches("not shrunk, because the case also fails without faults", failure.text)
  end)

  it("reports an error in a condition with its line, and removes nothing #slow", function()
    local line = debug.getinfo(1, "l").currentline + 2
    local failure = fails { stack = losing, schedule = TWO_SENDS,
      eventually = function(members) return #members.bob.no_such_field == 2 end }
    assert.same({ "error", "1 2" }, { failure.kind, actions(failure) })
    assert.matches("error in 'eventually' condition: [^\n]*\n[^\n]*same_failure_spec.lua:" .. line,
      failure.text)
  end)

  it("keeps the sends that a condition expects, and removes irrelevant faults #slow", function()
    local failure = fails { stack = "bare", members = { "ann", "bob", "cho" },
      schedule = { { "pause", "bob" }, { "send", "ann", "1" }, at "5ms" { "resume", "bob" },
        at "10ms" { "cut", { from = "ann", to = "bob" } }, at "20ms" { "send", "ann", "2" },
        at "30ms" { "pause", "cho" } },
      eventually = function(members) return #members.bob.received == 2 end }
    assert.equal("1 cut 2", actions(failure))
  end)

  it("does not make a condition fail by removing the member that it is about", function()
    local failure = fails { stack = "bare", schedule = TWO_SENDS,
      always = function(members) return members.bob and #members.bob.received < 2 end }
    assert.equal("1 2", actions(failure))
  end)

  it("does not change to a condition whose name differs in a number", function()
    local failure = fails { stack = "bare", schedule = TWO_SENDS, never = {
      ["got 2"] = function(members) return members.bob and members.bob.received[2] end,
      ["got 1"] = function(members) return members.bob and members.bob.received[1] == "2" end,
    } }
    assert.equal("1 2", actions(failure))
  end)

  it("shrinks a violation although an eventually condition counts the messages #slow", function()
    local steps = {}
    for n = 1, 20 do steps[n] = at(n .. "ms") { "send", "ann", tostring(n) } end
    local failure = fails { schedule = steps,
      stack = function(s) return s.extend("lan", { s.before("nakack", faulty {}) }) end,
      eventually = function(members) return members.bob and #members.bob.received == 20 end }
    assert.equal("checker", failure.kind)
    assert.is_true(#failure.case.steps <= 3, failure.text)
  end)

  it("ends the diagnosis at the time of a violation #slow", function()
    local failure = fails { shrink = 0,
      stack = function(s) return s.extend("lan", { s.before("nakack", faulty {}) }) end,
      schedule = { { "send", "ann", "1" }, { "send", "ann", "2" }, { "send", "ann", "3" },
        at "2s" { "send", "bob", "late" } } }
    local seconds = tonumber(failure.detail:match "at ([%d.]+) s$")
    assert.near(seconds * 1e9, failure.at, 1e3)
    local value, unit = failure.text:match "seed 1, at ([%d.]+)(m?s)"
    assert.near(seconds, value / (unit == "ms" and 1000 or 1), 0.001)
    for ms in failure.text:gmatch "\n +(%d+%.%d)  " do
      assert.is_true(ms / 1000 <= seconds, failure.text)
    end
  end)

  it("keeps the size of the socket buffers in the run without faults", function()
    local case, buffers = { members = {}, steps = {}, net = { buffer = "4KB", loss = 0.1 } }, {}
    same_failure.new_predicate(case, { needs_fault_free_run = true }, function(other)
      table.insert(buffers, other.net)
    end)
    assert.same({ { buffer = "4KB" } }, buffers)
  end)

  it("does not make a pause last by removing the restart that has ended it", function()
    local failure = { signature = "stall", is_liveness = true }
    local pause, restart = { "pause", "bob", index = 1 }, { "restart", "bob", index = 2 }
    local function case(...) return { steps = { ... }, members = { "bob" } } end
    local still_fails = same_failure.new_predicate(case(pause, restart), failure,
      function() return failure end)
    assert.is_true(still_fails(case(restart)))
    assert.is_false(still_fails(case(pause)))
  end)

  it("tells violations apart by their kind, but not by members or bodies", function()
    local function signature(detail)
      return same_failure.signature({ kind = "checker", detail = detail }, { "ann", "bob" })
    end
    assert.equal(signature 'ann c: "x" is late', signature 'bob c: "yz" is late')
    assert.not_equal(signature 'ann c: "x" is late', signature 'ann c: "x" is early')
  end)

  it("tells errors apart by their line, but not by other numbers", function()
    assert.equal(same_failure.mask "x.lua:3: bad seqno 17",
      same_failure.mask "x.lua:3: bad seqno 2")
    assert.not_equal(same_failure.mask "x.c:3: failed", same_failure.mask "x.c:4: failed")
  end)
end)
