-- The encrypt layer in the simulator: secrecy, forgery, replay and session confirmation.

local checkers = require "neap.stack.checkers"
local group = require "support.group"

describe("encrypt", function()
  it("delivers multicasts and unicasts under loss, duplication and reordering",
    group.modes(function()
      local g = group.new { stack = checkers.add_to "secure", loss = 0.1, duplicate = 0.2,
        reorder = 0.2 }
      for i = 1, 50 do
        g.ann:send(tostring(i))
        g.sim:run "1ms"
      end
      g:quiesce()
      assert.equal(group.sequence(50), g:received "bob")
      assert.is_true(g.bob.stack.encrypt.dropped_replay > 0)
      assert.is_true(g.bob.stack.check_sealed.checked > 25)
      assert.same({}, g.sim:violations())
    end))
end)
