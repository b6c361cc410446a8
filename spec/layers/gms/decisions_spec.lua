-- Membership decisions are reported with their reasons, as events and by the `decisions` operation.

local membership = require "support.membership"

-- Returns a group and a log of its decisions, with lines like "ann: cho admitted: join requested".
local function logged_group(options)
  local group, log = membership.group(options or { latency = "1ms" }), {}
  local join = group.join
  function group.join(self, name)
    join(self, name)
    self.channels[name]:on("decision", function(decision)
      log[#log + 1] = ("%s: %s %s"):format(name, decision.peer, decision.text)
    end)
    return self
  end
  return group, log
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
    local group, log = logged_group()
    group:form { "ann", "bob", "cho" }
    group:leave "bob":wait({ "ann", "cho" }, 3e9)
    group:leave "ann":run "2s"
    assert_logged(log, "ann: ann founded: no members discovered",
      "ann: bob admitted: join requested",
      "ann: cho admitted: join requested", "bob: bob leaving: requested by the application",
      "ann: bob removed: leave requested",
      "ann: ann leaving: requested by the application",
      "cho: ann replaced_as_coordinator: leave requested",
      "cho: ann removed: leave requested")
    group:close()
  end)

  it("are reported by the member that replaces a crashed coordinator", function()
    local group, log = logged_group()
    group:form { "ann", "bob", "cho" }
    group:kill "ann":wait({ "bob", "cho" }, 10e9)
    assert_logged(log, "bob: ann suspected: silent for 4",
      "bob: ann replaced_as_coordinator: suspected of failure",
      "bob: ann excluded: suspected of failure")
    group:close()
  end)

  it("are reported when a member is excluded and merges", function()
    local group, log = logged_group()
    group:form { "ann", "bob", "cho" }
    group.sim:pause "cho"
    group:run "12s"
    group.sim:resume "cho"
    group:wait({ "ann", "bob", "cho" }, 20e9)
    assert_logged(log, "ann: cho excluded: suspected of failure", "diverged: it has installed",
      "merged: 3 members from 2 subgroups")
    group:close()
  end)

  it("are reported for a suspicion raised with gms:suspect", function()
    local group, log = logged_group()
    group:form { "ann", "bob", "cho" }
    group:gms("ann"):suspect "ann" -- Has no effect: a member cannot suspect itself.
    group:gms("cho"):suspect "bob"
    group.sim:run "1ms"
    assert_logged(log, "cho: bob suspected: requested by gms:suspect")
    group:close()
  end)

  it("are reported when a suspicion is withdrawn", function()
    local group, log = logged_group()
    group:form { "ann", "bob", "cho" }
    -- ann cannot act on the suspicion, and bob is too patient to replace her.
    for _, name in ipairs { "ann", "bob" } do group.channels[name].fd_all.timeout = "1min" end
    group.sim:pause "ann"
    group:run "15s"
    group.sim:resume "ann"
    group:run "15s"
    assert_logged(log, "cho: ann suspected: ", "cho: ann unsuspected: ")
    assert.same({ "ann", "bob", "cho" }, group.channels.cho:view().members)
    group:close()
  end)

  it("are listed oldest first, up to the last 32", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    local before = group:gms("ann"):decisions()
    group:run "2s"
    local decisions = group:gms("ann"):decisions()
    for index, decision in ipairs(decisions) do
      assert.equal(2e9, tonumber(decision.age.ns - before[index].age.ns))
      decision.age = nil
    end
    assert.same({ { member = "ann", action = "founded", reason = "no members discovered" },
      { member = "bob", action = "admitted", reason = "join requested" } }, decisions)
    assert.equal(2, group:gms("ann").decisions_logged)
    for _ = 1, 40 do group:leave "bob":run "1s":form { "bob" } end
    assert.equal(32, #group:gms("ann"):decisions())
    group:close()
  end)

  it("are reported when a join is rejected because the group is full", function()
    local group, log = logged_group { latency = "1ms", with = { gms = { max_members = 1 } } }
    group:form { "ann" }
    group:join "bob":run "3s"
    assert_logged(log, "ann: bob refused: the group is full")
    group:close()
  end)
end)
