-- A joiner that reaches the members of a group, but not their coordinator.

local group = require "support.group"
local why = require "neap.why"

local FAULTS = {
  ["in both directions"] = function(sim) sim:partition({ "ann" }, { "cho" }) end,
  ["from the coordinator"] = function(sim) sim:cut { from = "ann", to = "cho" } end,
  ["to the coordinator"] = function(sim) sim:cut { from = "cho", to = "ann" } end,
}

local function new_group(stack, seed, gms)
  return group.empty { seed = seed, stack = stack,
    with = { fd_all = { timeout = "8s" }, gms = gms } }:form { "ann", "bob" }
end

local function warnings(g, pattern)
  local count = 0
  for _, text in ipairs(g.warnings) do count = count + (text:find(pattern) and 1 or 0) end
  return count
end

describe("a joiner that cannot reach the coordinator", function()
  for _, stack in ipairs { "lan", "state", "tcp", "vsync", "total" } do
    for name, apply in pairs(FAULTS) do
      it(("warns, founds a group and merges later (%s, cut %s) #slow"):format(stack, name),
        function()
          group.each_seed(3, function(seed)
            local g = new_group(stack, seed)
            apply(g.sim)
            g:join "cho":wait({ "cho" }, 45e9)
            assert.equal(1, warnings(g, "coordinator ann does not respond; still trying"))
            assert.equal(1, warnings(g, "coordinator ann does not respond; founding"))
            local views = #g.history
            g:run "10min":agree { "ann", "bob" }
            assert.equal(views, #g.history)
            g.sim:heal()
            g:wait({ "ann", "bob", "cho" }, 120e9)
          end)
        end)
    end

    it(("waits for the successor of a coordinator whose host died (%s) #slow"):format(stack),
      function()
      group.each_seed(3, function(seed)
        local g = new_group(stack, seed, { join_timeout = "200ms" })
        g:kill "ann":join "cho":wait({ "bob", "cho" }, 24e9)
        assert.is_false(g.cho:view().merged)
        assert.equal(1, g:gms("cho").views)
      end)
    end)
  end

  it("names a coordinator that answers discovery, but no join request", function()
    local g = new_group "lan"
    g.sim:drop { layer = "gms", type = "join_req" }
    g:join "cho":wait({ "cho" }, 15e9)
    assert.equal(1, warnings(g, "coordinator ann does not respond; founding"))
    g:close()
  end)

  it("warns and keeps trying if max_join_attempts is 0", function()
    local g = new_group("lan", 1, { max_join_attempts = 0 })
    g.sim:cut { from = "ann", to = "cho" }
    g:join "cho":run "5min"
    assert.same({ "gms: cannot join: the coordinator ann does not respond; still trying" },
      g.warnings)
    assert.matches("its coordinator ann has not responded",
      tostring(why.not_joined(g.cho)))
    g.sim:heal()
    g:wait({ "ann", "bob", "cho" }, 5e9)
    g:close()
  end)
end)
