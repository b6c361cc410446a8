-- Tests multicast flow control. The cases shared with ufc are in spec/support/credits.lua.

local credits = require "support.credits"
local group = require "support.group"
local neap = require "neap"

describe("mfc", function()
  for _, case in ipairs(credits.cases "mfc") do it(case.title .. " #slow", case.run) end

  -- In JGroups, MFC below NAKACK could block retransmissions for lack of credits.
  it("is rejected below the reliable multicast layer", function()
    local ok, text = pcall(neap.stack, function(s)
      return s.stack "low" { "Credits below nakack.", s.gms {}, s.stable {}, s.unicast {},
        s.nakack {}, s.mfc {}, s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {} }
    end)
    if ok then
      ok, text = pcall(group.new, { stack = text })
    end
    assert.is_false(ok)
    assert.truthy(text:find("mfc requires 'mcast_reliable'", 1, true), text)
  end)

  it("limits a sender to the slowest member without blocking other senders", function()
    local g = credits.members "mfc"
    local release = credits.hold(g, "bob")
    credits.fill(g, nil)
    assert.equal(0, credits.fill(g, nil))
    -- Credits are per sender, so cho can still send.
    assert.is_true(g.cho:send(credits.body, { block = false }))
    release()
    g.sim:settle()
    assert.equal(11, #g.bodies.ann)
    assert.equal(11, #g.bodies.bob)
  end)
end)
