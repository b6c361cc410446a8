-- The membership policy: an application callback that orders the members of each new view.

local PRIVATE = require "neap.runtime.private"
local membership = require "support.membership"
local policy = require "neap.channel.policy"

-- A policy that sorts the members by name, in descending order.
local function descending(change)
  table.sort(change.members, function(a, b) return a > b end)
  return change.members
end

local function members(group, name)
  return table.concat(group.channels[name]:view().members, " ")
end

-- Returns a group whose members all use the policy `f`. Its errors are collected in group.errors.
local function group_with(f, options)
  local group = membership.group(options or { latency = "1ms" })
  local join = group.join
  function group.join(self, name, join_options)
    join(self, name, join_options)
    self.errors = self.errors or {}
    self.channels[name]:on("membership", f)
    self.channels[name]:on("error", function(text) table.insert(self.errors, text) end)
    return self
  end
  return group
end

describe("a membership policy", function()
  it("orders every view and thereby chooses the next coordinator", function()
    membership.each_seed(20, function(seed)
      local group = group_with(descending, { seed = seed, latency = "1ms", jitter = "2ms" })
      group:form { "bob", "ann", "dee", "cho" }
      group:wait({ "ann", "bob", "cho", "dee" }, 5e9)
      assert.equal("dee cho bob ann", members(group, "ann"))
      assert.is_true(group:gms("dee").is_coordinator)
      group:leave "cho"
      group:wait({ "ann", "bob", "dee" }, 5e9)
      assert.equal("dee bob ann", members(group, "bob"))
      group:kill "dee"
      group:wait({ "ann", "bob" }, 10e9)
      assert.equal("bob ann", members(group, "ann"))
      group:run "3s"
      for _, name in ipairs { "ann", "bob" } do
        assert.equal(0, group:gms(name).holds)
        assert.equal(0, group:gms(name).hold_timeouts)
        assert.equal(0, group:gms(name).policy_failures)
      end
      group:close()
    end)
  end)

  it("receives the proposed members, the joiners and the leavers", function()
    local calls = {}
    local group = group_with(function(change)
      calls[#calls + 1] = ("%s: %s / %s / %s"):format(change.coordinator,
        table.concat(change.members, " "), table.concat(change.joined, " "),
        table.concat(change.left, " "))
      return change.addresses
    end)
    group:form { "ann", "bob", "cho" }
    group:leave "bob":wait({ "ann", "cho" }, 3e9)
    assert.same({ "ann: ann bob / bob / ", "ann: ann bob cho / cho / ", "ann: ann cho /  / bob" },
      calls)
    group:close()
  end)

  it("allows delta views only if it keeps the default order", function()
    local group = group_with(function(change) return change.members end)
    group:form { "ann", "bob", "cho", "dee" }
    assert.equal(2, group:gms("ann").delta_views_sent)
    group:close()
    -- Move the newest member to the second position.
    local other = group_with(function(change)
      table.insert(change.members, 2, table.remove(change.members))
      return change.members
    end)
    other:form { "ann", "bob", "cho", "dee" }
    other:agree { "ann", "bob", "cho", "dee" }
    assert.equal("ann dee cho bob", members(other, "bob"))
    assert.equal(0, other:gms("ann").delta_views_sent)
    other:close()
  end)

  it("reports an error and keeps the default order if it fails", function()
    for text, f in pairs {
      ["must return a list of members, got nil"] = function() end,
      ["which is not a member"] = function() return { "zoe", "ann" } end,
      ["which is listed twice"] = function(change)
        return { change.members[1], change.members[1] }
      end,
      ["left out 'bob'"] = function() return { "ann" } end,
      ["it broke"] = function() error "it broke" end,
      ["sleep: must be called inside"] = function() require("neap").sleep "1s" end,
    } do
      local group = group_with(f)
      group:form { "ann", "bob" }
      group:agree { "ann", "bob" }
      assert.equal("ann bob", members(group, "bob"))
      assert.equal(1, group:gms("ann").policy_failures)
      assert.equal(1, #group.errors)
      assert.truthy(group.errors[1]:find(text, 1, true), group.errors[1])
      group:close()
    end
  end)

  it("also orders a member that starts to join while the callback runs", function()
    local group
    group = group_with(function(change)
      if #change.members == 3 and group.channels.dee == nil then
        group:join "dee" -- dee starts to join before this policy callback has returned.
      end
      return descending(change)
    end)
    group:form { "bob", "ann" }
    group:join "cho"
    group:wait({ "ann", "bob", "cho", "dee" }, 5e9)
    assert.equal("dee cho bob ann", members(group, "ann"))
    group:close()
  end)

  it("releases the old coordinator's hold when a member skips the handover view", function()
    local group = group_with(function(change)
      return #change.members == 4 and { "ann", "bob", "cho", "dee" } or change.members
    end)
    group:form { "bob", "ann", "cho" }
    group.sim:cut { from = "bob", to = "cho" }
    group:join "dee":run "1500ms"
    assert.equal("bob ann cho", members(group, "cho"))
    assert.equal("ann bob cho dee", members(group, "ann"))
    group:join "eve":run "1s"
    assert.equal("ann bob cho dee eve", members(group, "cho")) -- cho skipped bob's last view.
    assert.equal(0, group:gms("bob").holds)
    group.sim:heal()
    group:wait({ "ann", "bob", "cho", "dee", "eve" }, 3e9)
    assert.equal(0, group:gms("cho").exclusions + group:gms("ann").exclusions)
    group:close()
  end)

  it("delays a view change by at most policy_timeout", function()
    local group, warnings = group_with(descending), {}
    group:form { "ann", "bob" } -- The policy makes bob the coordinator.
    group.channels.bob:on("warning", function(warning) table.insert(warnings, warning.text) end)
    -- Remove the policy callback without telling gms, which then waits in vain for its result.
    group.channels.bob[PRIVATE].handlers.membership = nil
    group:join "cho"
    local time = group:wait({ "ann", "bob", "cho" }, 3e9)
    assert.is_true(time > 0.5e9 and time < 0.7e9, ("%d ms"):format(time / 1e6))
    assert.equal("bob ann cho", members(group, "ann"))
    assert.equal(1, group:gms("bob").policy_failures)
    assert.equal(1, #warnings)
    assert.truthy(warnings[1]:find("did not respond within gms.policy_timeout", 1, true))
    group:close()
  end)

  it("can be removed at run time", function()
    local group = group_with(descending)
    group:form { "ann", "bob" }
    assert.equal("bob ann", members(group, "ann"))
    group.channels.bob:on("membership", nil)
    group:join "cho"
    group.channels.cho:on("membership", nil)
    group:wait({ "ann", "bob", "cho" }, 3e9)
    assert.equal("bob ann cho", members(group, "ann"))
    group:close()
  end)

  it("survives a rejoin under a new address", function()
    local group = group_with(descending,
      { latency = "1ms", stack = membership.stack_with(membership.restart {}, "gms") })
    group:form { "bob", "ann" }
    local address = group.channels.bob.address
    group.channels.bob.stack.restart:now()
    group:run("10ms"):wait({ "ann", "bob" }, 20e9)
    assert.not_equal(address, group.channels.bob.address)
    group:join "cho":wait({ "ann", "bob", "cho" }, 5e9)
    assert.equal("cho bob ann", members(group, "ann"))
    group:close()
  end)
end)

describe("policy.ranks", function()
  it("accepts names or addresses and assigns duplicate names in order", function()
    local names, addresses = { "ann", "bob", "bob" }, { "a", "b", "c" }
    assert.same({ 1, 2, 0 }, policy.ranks(names, addresses, { "bob", "bob", "ann" }))
    assert.same({ 2, 1, 0 }, policy.ranks(names, addresses, { "c", "bob", "a" }))
    assert.same({}, policy.ranks({}, {}, {}))
  end)
end)
