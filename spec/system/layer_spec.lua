-- An error in a Lua layer stops its own stack; the event loop and other stacks keep running.

local neap = require "neap"

local bomb = neap.layer "real_bomb" {
  doc = "Raises an error on receiving the payload 'boom'.",
  up = function(self, batch)
    for m in batch:each() do
      if m.body == "boom" then error "exploded" end
      self:pass_up(m)
    end
  end,
}

describe("an error in a Lua layer, on real sockets #real", function()
  it("stops that stack and no other", function()
    local received, errors, code = {}, {}, nil
    local plain = neap.stack(function(s)
      return s.stack "plain" { "S.", s.udp { group = "239.7.7.11:7703" } }
    end)
    local failing = neap.stack(function(s)
      return s.stack "failing" { "S.", bomb {}, s.udp { group = "239.7.7.11:7703" } }
    end)
    neap.run(function()
      local ann = assert(neap.join("bomb", { stack = plain, name = "ann", on = {
        message = function(msg) received[#received + 1] = msg.body end,
      } }))
      local bob = assert(neap.join("bomb", { stack = failing, name = "bob", on = {
        error = function(text) errors[#errors + 1] = text end,
      } }))
      local deadline = neap.now() + 10e9
      local function await(condition)
        while not condition() and neap.now() < deadline do neap.sleep "1ms" end
      end
      for _, body in ipairs { "before", "boom", "after" } do ann:send(body) end
      await(function() return errors[1] end)
      for i = 1, 1000 do ann:send(tostring(i)) end -- bob's stopped stack discards these.
      await(function() return #received > 900 end)
      code = select(2, bob:send "x")
      assert(bob:leave())
      ann:close()
    end)
    assert.equal("before boom after", table.concat(received, " ", 1, 3))
    assert.is_true(#received > 900)
    assert.equal(1, #errors)
    assert.truthy(errors[1]:find("layer real_bomb stopped its stack", 1, true))
    assert.equal("closed", code)
  end)
end)
