-- check_state reports nothing for a correct transfer and detects deliberately faulty layers.
-- A digest that is ahead of its state is covered by the mutant state-digest-ahead.

local bit = require "bit"
local build = require "support.build"
local neap = require "neap"
local state_group = require "support.state_group"

local CHECKED = "spec/support/fixtures/checked_state.lua"

-- Defines a faulty layer, to be placed between state_transfer and check_state.
local function faulty_layer(name, up)
  return neap.layer(name) { doc = "Mishandles incoming messages.", attrs = {}, each_up = up }
end

faulty_layer("remembers", function(self, m)
  if m.body == "new" then self:pass_up(self.kept) end
  if m.body == "old" then
    self.kept = self:hold(m)
    m = self:clone(m)
  end
  self:pass_up(m)
end)
faulty_layer("marks", function(self, m)
  m.m.marks = bit.bor(m.m.marks, 2048)
  self:pass_up(m)
end)

-- cho fetches the state from ann. `name` is an optional faulty layer for cho's stack.
local function run_transfer(name)
  local sim, members = neap.sim { seed = 1, latency = "1ms" }, {}
  local stack = name and build.write(name .. ".lua",
    ('return extend("%s", { "Faulty stack.", before("state_transfer", %s {}) })\n'):format(
      CHECKED, name))
  for _, member in ipairs { "ann", "bob", "cho" } do
    members[member] = sim:join("check", {
      stack = member == "cho" and stack or CHECKED, name = member,
      on = {
        message = function(msg) if msg.body == "slow" then neap.sleep "200ms" end end,
        state_request = function()
          neap.sleep "100ms"
          return "state"
        end,
        state = function() end,
      },
    })
    members[member]:state_transfers():keep()
    sim:run "2s"
  end
  members.bob:send "old"
  sim:run "50ms"
  members.bob:send "slow"
  sim:run "20ms"
  local ok
  sim:spawn(function() ok = members.cho:get_state { from = "ann", timeout = "5s" } end)
  sim:run "50ms"
  members.bob:send "during"
  sim:run "2s"
  assert.is_true(ok)
  members.bob:send "new"
  sim:run "1s"
  return table.concat(sim:violations(), "\n"), members
end

local function violations_of(name)
  return (run_transfer(name))
end

describe("check_state", function()
  it("checks a correct transfer and reports no violation", function()
    local text, m = run_transfer()
    assert.equal("", text)
    assert(m.ann.stack.check_state.states_sent == 2
      and m.cho.stack.check_state.states_received == 1)
    assert(m.cho.stack.check_state.delivered > 2)
  end)

  it("detects wrong replayed flags and delivery of a multicast included in the state #slow",
    function()
    assert.matches("bob's multicast #1 was delivered although the state includes it",
      violations_of "remembers")
    assert.matches("bob's multicast #%d is flagged as replayed but cannot be in the state",
      violations_of "marks")
  end)
end)

describe("check_state in mode flush", function()
  -- cho fetches the state from ann. The member `faulty` delivers an old multicast meanwhile.
  local function violations_with(faulty)
    local checked = "spec/support/fixtures/checked_vsync.lua"
    local g = state_group.new { names = { "bob" }, stack = checked }
    for _, name in ipairs { "ann", "cho" } do
      g:join(name, { stack = name ~= faulty and checked or build.write("remembers_vsync.lua",
        ('return extend("%s", { "Faulty.", before("state_transfer", remembers {}) })'):format(
          checked)) })
      g.sim:run "2s"
      state_group.serve(g, name)
    end
    g.ann:on("state_request", function()
      neap.sleep "100ms"
      return "state"
    end)
    g.bob:send "old"
    local result = state_group.get(g, "cho", { from = "ann" })
    g.sim:run "50ms"
    g.bob:send("new", { to = faulty })
    g.sim:run "1s"
    assert.is_true(result.ok)
    return table.concat(g.sim:violations(), "\n")
  end

  it("detects a multicast that is delivered while the state is read or received #slow", function()
    assert.equal("", violations_with(nil))
    assert.matches("the state was read after 1 multicasts of the new view", violations_with "ann")
    assert.matches("the state was installed after 1 multicasts", violations_with "cho")
  end)
end)
