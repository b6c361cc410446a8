-- What a condition gets when it reads the fields of a Lua layer.

local neap = require "neap"
local scenario = require "neap.scenario"

local keeper = neap.layer "keeper" {
  doc = "Keeps a list.",
  open = function(self) self.list = { 2, 1 } end,
  ops = { add = { doc = "Appends 3.", run = function(self) table.insert(self.list, 3) end } },
}

local function run(conditions)
  scenario { "test", members = { "ann" }, seeds = 1, schedule = {}, eventually = conditions,
    stack = function(s) return s.stack "test" { "A test.", keeper {}, s.udp {} } end }
end

describe("a condition", function()
  it("reads the same copy of a table until the layer runs", function()
    run(function(members)
      local layer = members.ann.keeper
      assert.equal(layer.list, members.ann.keeper.list)
      layer:add()
      assert.same({ 2, 1, 3 }, layer.list)
      return true
    end)
  end)

  it("does not see what another has done to its copy", function()
    run { function(members) table.sort(members.ann.keeper.list); return true end,
      function(members) return members.ann.keeper.list[1] == 2 end }
  end)
end)
