-- A quiet group, and numbered multicasts from ann, for the specs of nakack.

local assert = require "luassert"
local group = require "support.group"

local nakack_group = {}

--- Like group.new, but runs the group until the traffic caused by joining has ended.
function nakack_group.new(options) return group.new(options):run "1s" end

--- Returns a member's nakack layer.
function nakack_group.layer(g, name) return g[name].stack.nakack end

--- Multicasts `count` numbered messages from ann in a coroutine, each with `size` (default 1000)
--- bytes of padding. g.admitted counts the completed sends.
function nakack_group.start_sender(g, count, size)
  g.admitted = 0
  g.sim:spawn(function()
    for i = 1, count do
      assert(g.ann:send(("%d %s"):format(i, ("x"):rep(size or 1000))))
      g.admitted = i
    end
  end)
end

--- Asserts that `list` holds the `count` bodies of start_sender, in order.
function nakack_group.assert_in_order(list, count)
  assert.equal(count, #list)
  for i, body in ipairs(list) do assert.equal(i, tonumber(body:match "%d+")) end
end

return nakack_group
