-- Shrinking keeps the failure that it started from, and the original run.

local neap = require "neap"
local preserve = require "neap.scenario.preserve"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"

local at = scenario.at

local faulty = neap.layer "loses_two" {
  doc = "Loses the message 2.",
  each_up = function(self, m) if m.body ~= "2" then self:pass_up(m) end end,
}
local function losing(s) return s.extend("lan", { s.before("rsvp", faulty {}) }) end

local function fails(spec)
  spec[1], spec.seeds, spec.within, spec.report = "test", 1, "3s", spec.report or false
  spec.members = spec.members or { "ann", "bob" }
  local failure = assert(scenario.try(spec), "the scenario passed")
  finally(function()
    for _, files in ipairs { failure, failure.original } do
      os.remove(files.recording)
      os.remove(files.report or "")
    end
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
  it("removes nothing if an eventually condition also fails without faults", function()
    local failure = fails { stack = losing, schedule = TWO_SENDS,
      eventually = function(members) return #members.bob.received == 2 end }
    assert.equal("1 2", actions(failure))
    assert.matches("not shrunk, because the case also fails without faults", failure.text)
  end)

  it("reports an error in a condition with its line, and removes nothing", function()
    local line = debug.getinfo(1, "l").currentline + 2
    local failure = fails { stack = losing, schedule = TWO_SENDS,
      eventually = function(members) return #members.bob.no_such_field == 2 end }
    assert.same({ "error", "1 2" }, { failure.kind, actions(failure) })
    assert.matches("error in 'eventually' condition: [^\n]*\n[^\n]*preserve_spec.lua:" .. line,
      failure.text)
  end)

  it("keeps the sends that a condition expects, and removes irrelevant faults", function()
    local failure = fails { stack = "bare", members = { "ann", "bob", "cho" },
      report = os.tmpname(),
      schedule = { { "pause", "bob" }, { "send", "ann", "1" }, at "5ms" { "resume", "bob" },
        at "10ms" { "cut", { from = "ann", to = "bob" } }, at "20ms" { "send", "ann", "2" },
        at "30ms" { "pause", "cho" } },
      eventually = function(members) return #members.bob.received == 2 end }
    assert.equal("1 cut 2", actions(failure))
    assert.equal(6, #failure.original.case.steps)
    assert.not_equal(failure.report, failure.original.report)
    assert(io.open(failure.original.report)):close()
    assert.matches("before shrinking: neap replay " .. failure.original.recording, failure.text,
      1, true)
    local player = replay.open(replay.read(failure.original.recording))
    player:play()
    assert.is_true(player.same and player.channels.cho ~= nil)
    player.sim:close()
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

  it("tells errors apart by their line, but not by other numbers", function()
    assert.equal(preserve.mask "x.lua:3: bad seqno 17", preserve.mask "x.lua:3: bad seqno 2")
    assert.not_equal(preserve.mask "x.c:3: failed", preserve.mask "x.c:4: failed")
  end)
end)
