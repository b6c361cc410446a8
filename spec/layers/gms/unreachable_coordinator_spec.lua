-- A joiner that reaches the members of a group, but not their coordinator.

local membership = require "support.membership"
local why = require "neap.why"

local FAULTS = {
  ["in both directions"] = function(sim) sim:partition({ "ann" }, { "cho" }) end,
  ["from the coordinator"] = function(sim) sim:cut { from = "ann", to = "cho" } end,
  ["to the coordinator"] = function(sim) sim:cut { from = "cho", to = "ann" } end,
}

local function new_group(stack, seed, gms)
  return membership.group { seed = seed, latency = "1ms", stack = stack,
    with = { fd_all = { timeout = "8s" }, gms = gms } }:form { "ann", "bob" }
end

local function warnings(group, pattern)
  local count = 0
  for _, text in ipairs(group.warned) do count = count + (text:find(pattern) and 1 or 0) end
  return count
end

describe("a joiner that cannot reach the coordinator", function()
  for _, stack in ipairs { "lan", "state", "tcp", "vsync", "total" } do
    for name, apply in pairs(FAULTS) do
      it(("warns, founds a group and merges later (%s, cut %s)"):format(stack, name), function()
        membership.each_seed(3, function(seed)
          local group = new_group(stack, seed)
          apply(group.sim)
          group:join "cho":wait({ "cho" }, 45e9)
          assert.equal(1, warnings(group, "coordinator ann does not respond; still trying"))
          assert.equal(1, warnings(group, "coordinator ann does not respond; founding"))
          local views = #group.history
          group:run "10min":agree { "ann", "bob" }
          assert.equal(views, #group.history)
          group.sim:heal()
          group:wait({ "ann", "bob", "cho" }, 120e9)
          group:close()
        end)
      end)
    end

    it(("waits for the successor of a coordinator whose host died (%s)"):format(stack), function()
      membership.each_seed(3, function(seed)
        local group = new_group(stack, seed, { join_timeout = "200ms" })
        group:kill "ann":join "cho":wait({ "bob", "cho" }, 24e9)
        assert.is_false(group.channels.cho:view().merged)
        assert.equal(1, group:gms("cho").views)
        group:close()
      end)
    end)
  end

  it("names a coordinator that answers discovery, but no join request", function()
    local group = new_group "lan"
    group.sim:drop { layer = "gms", type = "join_req" }
    group:join "cho":wait({ "cho" }, 15e9)
    assert.equal(1, warnings(group, "coordinator ann does not respond; founding"))
    group:close()
  end)

  it("warns and keeps trying if max_join_attempts is 0", function()
    local group = new_group("lan", 1, { max_join_attempts = 0 })
    group.sim:cut { from = "ann", to = "cho" }
    group:join "cho":run "5min"
    assert.same({ "gms: cannot join: the coordinator ann does not respond; still trying" },
      group.warned)
    assert.matches("its coordinator ann has not responded",
      tostring(why.not_joined(group.channels.cho)))
    group.sim:heal()
    group:wait({ "ann", "bob", "cho" }, 5e9)
    group:close()
  end)
end)
