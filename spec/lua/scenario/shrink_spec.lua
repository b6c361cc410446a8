-- The parts of a scenario in isolation: shrinking, schedules, random numbers and checker insertion.
-- Here a predicate decides whether a case fails; scenario_spec.lua shrinks actual simulations.

local Random = require "neap.sim.random"
local checkers = require "neap.stack.checkers"
local schedule = require "neap.sim.schedule"
local shrink = require "neap.scenario.shrink"

local at = schedule.at

local function sends(count)
  local list = {}
  for index = 1, count do
    list[index] = at(index * 7 .. "ms") { "send", index % 3 == 0 and "ann" or "bob",
      ("%d "):format(index) .. ("x"):rep(index) }
  end
  return list
end

local function case(count)
  return { seed = 1, members = { "ann", "bob", "cho", "dee" }, net = { loss = 0.1, jitter = "2ms" },
    steps = schedule.read(sends(count)) }
end

-- Returns a predicate that is true while a case contains all the sends with the given numbers.
local function has(wanted)
  return function(c)
    local found = 0
    for _, step in ipairs(c.steps) do
      for _, number in ipairs(wanted) do
        if step[3]:match "^%d+" == tostring(number) then found = found + 1 end
      end
    end
    return found == #wanted
  end
end

describe("shrinking", function()
  it("retains exactly the steps that the failure needs", function()
    for _, wanted in ipairs { { 1 }, { 100 }, { 1, 100 }, { 3, 50, 51 }, { 7, 33, 66, 99 } } do
      local small = shrink.case(case(100), has(wanted), 1000)
      assert.equal(#wanted, #small.steps)
      assert.equal(100, small.original_steps)
      assert.is_true(small.tries < 300)
    end
  end)

  it("removes members and settings, and shortens gaps and bodies", function()
    local small = shrink.case(case(20), has { 6 }, 1000)
    assert.same({}, small.net)
    assert.equal(1, #small.members)
    assert.equal(0, small.steps[1].at)
    assert.equal("6", small.steps[1][3])
  end)

  it("never tries a policer without its capacity", function()
    local policed = case(1)
    policed.net = { capacity = "1MB", policer = "64kB", loss = 0.1 }
    local small = shrink.case(policed, function(c) return c.net.policer ~= nil end, 1000)
    assert.same({ capacity = "1MB", policer = "64kB" }, small.net)
  end)

  it("retains the members and gaps that the failure needs", function()
    local wanted = has { 3, 9 }
    local small = shrink.case(case(20), function(c)
      if not wanted(c) or #c.members < 2 or c.members[1] ~= "ann" then return false end
      local last
      for _, step in ipairs(c.steps) do
        if last and step.at - last > 25e6 then return true end
        last = step.at
      end
    end, 1000)
    assert.equal(2, #small.members)
    assert.equal(2, #small.steps)
    -- Shrinking has rounded the time between the two steps down from 42 ms.
    assert.equal(40e6, small.steps[2].at - small.steps[1].at)
  end)

  it("stops at the limit on the number of runs", function()
    local runs = 0
    local small = shrink.case(case(100), function(c)
      runs = runs + 1
      return has { 7, 33, 66, 99 }(c)
    end, 10)
    assert.equal(10, runs)
    assert.equal(10, small.tries)
    assert.is_true(#small.steps < 100)
  end)

  it("does not modify its argument", function()
    local before = case(20)
    shrink.case(before, has { 6 }, 1000)
    assert.same(case(20), before)
  end)
end)

describe("a schedule", function()
  it("is sorted by time", function()
    local steps = schedule.read {
      at "5ms" { "heal" }, { "net", { loss = 0 } }, at "1ms" { "kill", "ann" },
    }
    assert.same({ "kill", "heal", "net" }, { steps[1][1], steps[2][1], steps[3][1] })
    assert.same({ 1e6, 5e6, 5e6 }, { steps[1].at, steps[2].at, steps[3].at })
  end)

  it("is formatted as Lua source that loads to the same schedule", function()
    local function to_text(steps)
      return schedule.line(steps[1]) .. "\n" .. schedule.line(steps[2])
    end
    local text = to_text(schedule.read {
      { "send", "ann", "a \"quote\"" }, at "1500us" { "cut", { from = "ann", to = "bob" } },
    })
    assert.equal('at "0ms" { "send", "ann", "a \\"quote\\"" },\n'
      .. 'at "1.5ms" { "cut", { from = "ann", to = "bob" } },', text)
    local again = assert(loadstring("local at = ... return {" .. text .. "}"))(at)
    assert.equal(text, to_text(schedule.read(again)))
  end)
end)

describe("the random generator for schedules", function()
  it("is deterministic and covers the requested range", function()
    local one, two, seen = Random.new(5), Random.new(5), {}
    for _ = 1, 100 do
      local value = one:between(3, 6)
      assert.equal(value, two:between(3, 6))
      seen[value] = true
    end
    assert.same({ [3] = true, [4] = true, [5] = true, [6] = true }, seen)
    local successes = 0
    for _ = 1, 1000 do successes = successes + (one:chance(0.2) and 1 or 0) end
    assert.is_true(successes > 150 and successes < 250)
    assert.truthy(("ab"):find(one:pick { "a", "b" }))
  end)
end)

describe("a stack with checkers", function()
  it("has a checker above each layer that provides a checked guarantee", function()
    local names = {}
    for _, layer in ipairs(checkers.add_to "lan".layers) do names[#names + 1] = layer.name end
    local text = table.concat(names, " ")
    for _, pair in ipairs { "check_rsvp rsvp", "check_frag frag", "check_view gms",
      "check_settings settings" } do
      assert.truthy(text:find(pair, 1, true), text)
    end
    assert.truthy(text:find "check_fifo[%w_ ]* unicast", text)
    assert.truthy(text:find "check_stable[%w_ ]* nakack", text)
  end)

  it("has no checker without a guarantee, and no duplicates #slow", function()
    for _, layer in ipairs(checkers.add_to "bare".layers) do
      assert.is_nil(layer.name:match "^check_")
    end
    assert.equal(#checkers.add_to("lan").layers,
      #checkers.add_to(checkers.add_to "lan").layers)
  end)

  it("checks FIFO order below state transfer #slow", function()
    for _, stack in ipairs { "state", "vsync", "total", "tcp", "secure", "secure_tcp" } do
      local names = ""
      for _, layer in ipairs(checkers.add_to(stack).layers) do
        names = names .. layer.name .. " "
      end
      assert.matches("state_transfer .* check_fifo unicast ", names)
    end
  end)
end)

describe("a short message body", function()
  it("is not shrunk, because it identifies the message", function()
    local one = { members = { "ann" }, net = {}, steps = { { "send", "ann", "12", at = 0 } } }
    assert.equal("12", shrink.case(one, function(c) return c.steps[1] end, 50).steps[1][3])
  end)
end)

describe("a case without a member #once", function()
  it("does not name it in partitions and rules", function()
    local steps = { { "repartition", { "ann" }, { "bob", "cho" }, at = 0 },
      { "repartition", { "cho" }, { "ann", "bob" }, at = 0 }, { "drop", { to = "cho" }, at = 0 } }
    local small = shrink.case({ members = { "ann", "bob", "cho" }, net = {}, steps = steps },
      function(other) return #other.members == 2 and #other.steps == 2 end, 100)
    assert.same({ { "repartition", { "ann" }, { "bob" }, at = 0 }, { "heal", at = 0 } },
      small.steps)
  end)
end)
