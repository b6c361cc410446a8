-- A call without a time limit waited for good when a reset connection took one of its messages.

local group = require "support.group"
local neap = require "neap"

describe("a call", function()
  for _, way in ipairs { { "question", "ann", "bob" }, { "answer", "bob", "ann" } } do
    local what, from, to = unpack(way)
    it("ends when a reset takes its " .. what, group.modes(function()
      local g, said = group.new {}, {}
      local function call()
        local price, code = neap.call(g.ann, "bob", "price", nil, { timeout = 0 })
        table.insert(said, price or code)
      end
      neap.serve(g.bob, "price", function() return 3 end)
      g.sim:cut { from = from, to = to }
      g.sim:spawn(call)
      for _ = 1, 2 do -- The second takes the word of the first.
        g.sim:run "50ms"
        g[from].unicast:drop_sender(to)
      end
      g.sim:heal()
      g.sim:run "5s"
      g:call(call)
      assert.same({ "reset", 3 }, said)
    end))
  end
end)
