-- self:pass_event() forwards the current event before the Lua handler returns.

local group = require "support.group"
local neap = require "neap"

describe("self:pass_event", function()
  it("keeps the event's message alive after the handler consumes the original", function()
    local forwarded = 0
    local forwarder = neap.layer "forwarder" {
      doc = "Forwards `stored` events explicitly.",
      event = function(self, event)
        if event.kind ~= "stored" then return end
        forwarded = forwarded + 1
        self:pass_event()
        return "stop"
      end,
    }
    local g = group.new { names = { "ann", "bob" }, stack = neap.stack(function(s)
      return s.extend("lan", { s.after("rsvp", forwarder {}) })
    end) }
    g:call(function()
      for i = 1, 10 do assert(g.ann:send(tostring(i), { rsvp = "reception" })) end
    end)
    g.sim:settle()
    assert.is_true(forwarded >= 10)
    assert.equal(group.sequence(10), g:received "bob")
    g.sim:close()
  end)
end)
