-- The causal broadcast of examples/protocols/causal, under loss and changes of membership.

local scenario = require "neap.scenario"
local seeds = require "support.seeds"

local at = scenario.at

local STACK = "examples/protocols/causal/stack.lua"
local FAST = { fd_all = { timeout = "2s", interval = "400ms" },
  merge = { min_interval = "500ms", max_interval = "1s" } }

-- Returns a scenario in which all members keep multicasting while `steps` change the group.
local function busy(stack, steps)
  return {
    "causal order", stack = stack, with = FAST, members = { "ann", "bob", "cho", "dee" },
    seeds = seeds.count(10), shrink = 0, report = false,
    net = { loss = 0.15, jitter = "10ms" },
    schedule = function(random)
      local list = { unpack(steps) }
      for n = 1, 100 do
        list[#list + 1] = at(random:below(n % 2 == 0 and 300 or 8000) .. "ms") (function(members)
          local member = members[random:pick { "ann", "bob", "cho", "dee", "eve" }]
          if member and member:is_open() and member:view() then member:send("m" .. n) end
        end)
      end
      return list
    end,
    eventually = { ["nothing is held"] = function(members)
      for _, member in pairs(members) do
        if member:is_open() and member.causal.held > 0 then return false end
      end
      return true
    end },
  }
end

describe("the causal broadcast example", function()
  it("keeps causal order while members join, leave and crash #slow", function()
    scenario(busy(STACK, { at "50ms" { "join", "eve" }, at "150ms" { "leave", "ann" },
      at "200ms" { "kill", "bob" } }))
  end)

  it("keeps causal order across a partition and a merge #slow", function()
    scenario(busy(STACK, { at "100ms" { "partition", { "ann", "bob" }, { "cho", "dee" } },
      at "5s" { "heal" } }))
  end)

  it("lets a joiner deliver a multicast that follows those of a silent member #slow", function()
    scenario {
      "eve receives bob's multicast", stack = STACK, members = { "ann", "bob" }, seeds = 1,
      schedule = { { "send", "ann", "before" }, at "1s" { "join", "eve" },
        at "3s" { "send", "bob", "after" } },
      eventually = function(members) return members.eve.received[1] == "after" end,
    }
  end)

  it("passes each view on once", function()
    local views = {}
    scenario {
      "ann is alone", stack = STACK, members = { "ann" }, seeds = 1, schedule = {},
      on = function() return { view = function(view) table.insert(views, view.id) end } end,
    }
    assert.same({ "ann|0" }, views)
  end)

  it("has a checker that catches a stack without the ordering #slow", function()
    local checker = dofile "examples/protocols/causal/check_causal.lua"
    local spec = busy(function(s)
      return s.extend("lan", { s.before("rsvp", checker {}) })
    end, {})
    spec.eventually = nil
    local failure = assert(scenario.try(spec))
    os.remove(failure.recording)
    assert.matches("check_causal: .* was delivered after one that it precedes", failure.detail)
  end)
end)
