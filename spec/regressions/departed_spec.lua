-- Members come and go, each under an address of its own: what stays of them has a bound.

local group = require "support.group"
local own = require("neap.channel").own

describe("of members that left", function()
  it("a sender keeps no queue and no note", function()
    local g = group.new { with = { unicast = { window_messages = 8 } } }
    repeat until not g.ann:send("x", { to = "cho", block = false })
    g:call(function() g.cho:leave() end)
    local sending = g.ann[own].sending
    assert.same({ {}, {}, {}, {} },
      { sending.used, sending.is_used, sending.classes, sending.queues })
  end)
end)
