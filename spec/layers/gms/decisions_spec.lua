-- Membership decisions are reported with their reasons, as events and by the `decisions` operation.

local group = require "support.group"

-- Returns a group and a log of its decisions, with lines like "ann: cho admitted: join requested".
local function logged_group(options)
  local g, log = group.empty(options), {}
  local join = g.join
  function g.join(self, name)
    join(self, name)
    self[name]:on("decision", function(decision)
      log[#log + 1] = ("%s: %s %s"):format(name, decision.peer, decision.text)
    end)
    return self
  end
  return g, log
end

-- Asserts that the log contains the given strings in order, possibly with other lines in between.
local function assert_logged(log, ...)
  local at = 1
  for _, line in ipairs { ... } do
    while log[at] and not log[at]:find(line, 1, true) do at = at + 1 end
    assert(log[at], ("'%s' is missing or out of order in the decision log:\n%s"):format(line,
      table.concat(log, "\n")))
    at = at + 1
  end
end

describe("gms decisions", function()
  it("are reported for joins and leaves", function()
    local g, log = logged_group()
    g:form { "ann", "bob", "cho" }
    g:leave "bob":wait({ "ann", "cho" }, 3e9)
    g:leave "ann":run "2s"
    assert_logged(log, "ann: ann founded: no members discovered",
      "ann: bob admitted: join requested",
      "ann: cho admitted: join requested", "bob: bob leaving: requested by the application",
      "ann: bob removed: leave requested",
      "ann: ann leaving: requested by the application",
      "cho: ann replaced_as_coordinator: leave requested",
      "cho: ann removed: leave requested")
    g:close()
  end)

  it("are reported by the member that replaces a crashed coordinator", function()
    local g, log = logged_group()
    g:form { "ann", "bob", "cho" }
    g:kill "ann":wait({ "bob", "cho" }, 10e9)
    assert_logged(log, "bob: ann suspected: silent for 4",
      "bob: ann replaced_as_coordinator: suspected of failure",
      "bob: ann excluded: suspected of failure")
    g:close()
  end)

  it("are reported when a member is excluded and merges", function()
    local g, log = logged_group()
    g:form { "ann", "bob", "cho" }
    g.sim:pause "cho"
    g:run "12s"
    g.sim:resume "cho"
    g:wait({ "ann", "bob", "cho" }, 20e9)
    assert_logged(log, "ann: cho excluded: suspected of failure", "diverged: it has installed",
      "merged: 3 members from 2 subgroups")
    g:close()
  end)

  it("are reported for a suspicion raised with gms:suspect", function()
    local g, log = logged_group()
    g:form { "ann", "bob", "cho" }
    g:gms("ann"):suspect "ann" -- Has no effect: a member cannot suspect itself.
    g:gms("cho"):suspect "bob"
    g.sim:run "1ms"
    assert_logged(log, "cho: bob suspected: requested by gms:suspect")
    g:close()
  end)

  it("are reported when a suspicion is withdrawn", function()
    local g, log = logged_group()
    g:form { "ann", "bob", "cho" }
    -- ann cannot act on the suspicion, and bob is too patient to replace her.
    for _, name in ipairs { "ann", "bob" } do g[name].fd_all.timeout = "1min" end
    g.sim:pause "ann"
    g:run "15s"
    g.sim:resume "ann"
    g:run "15s"
    assert_logged(log, "cho: ann suspected: ", "cho: ann unsuspected: ")
    assert.same({ "ann", "bob", "cho" }, g.cho:view().members)
    g:close()
  end)

  it("are listed oldest first, up to the last 32 #slow", function()
    local g = group.empty():form { "ann", "bob" }
    local before = g:gms("ann"):decisions()
    g:run "2s"
    local decisions = g:gms("ann"):decisions()
    for index, decision in ipairs(decisions) do
      assert.equal(2e9, tonumber(decision.age.ns - before[index].age.ns))
      decision.age = nil
    end
    assert.same({ { member = "ann", action = "founded", reason = "no members discovered" },
      { member = "bob", action = "admitted", reason = "join requested" } }, decisions)
    assert.equal(2, g:gms("ann").decisions_logged)
    for _ = 1, 40 do g:leave "bob":run "1s":form { "bob" } end
    assert.equal(32, #g:gms("ann"):decisions())
    g:close()
  end)

  it("are reported when a join is rejected because the group is full", function()
    local g, log = logged_group { latency = "1ms", with = { gms = { max_members = 1 } } }
    g:form { "ann" }
    g:join "bob":run "3s"
    assert_logged(log, "ann: bob refused: the group is full")
    g:close()
  end)
end)
