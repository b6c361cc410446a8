-- What channel:leave does if the receivers do not confirm the earlier messages in time.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

describe("channel:leave", function()
  local sim, m, warnings
  before_each(function()
    m, sim = group.together { names = { "ann", "bob", "cho", "dee" }, stack = "lan" }
    warnings = {}
    m.bob:on("warning", function(warning)
      if warning.text:find "^leave" then warnings[#warnings + 1] = warning.text end
    end)
  end)
  after_each(function() sim:close() end)

  local function send_and_leave(count, options)
    local result
    sim:spawn(function()
      for _ = 1, count do assert(m.bob:send("x", options)) end
      result = { m.bob:leave() }
    end)
    sim:run "30s"
    return result
  end

  it("reports the members that have not confirmed", function()
    sim:pause "cho"
    sim:pause "dee"
    assert.same({ true, { missing = { "cho", "dee" } } }, send_and_leave(1))
    assert.same({ "leave: sent messages may be lost; not confirmed by cho, dee" }, warnings)
  end)

  it("reports the sends of a callback that flow control never let through", function()
    m.cho:on("message", nil)
    m.bob:on("message", function(msg)
      for _ = 1, msg.to and 60 or 0 do assert(m.bob:send(("x"):rep(200000), { to = "cho" })) end
    end)
    m.ann:send("go", { to = "bob" })
    sim:run "1s"
    local unsent = send_and_leave(0)[2].unsent
    assert.equal(("leave: %d queued messages were not sent"):format(unsent), warnings[#warnings])
  end)

  it("reports nothing if all have confirmed", function()
    assert.same({ true }, send_and_leave(1))
    assert.same({}, warnings)
  end)

  for _, to in ipairs { false, "cho" } do
    it(("waits while a slow receiver takes its %s"):format(to and "unicasts" or "multicasts"),
      function()
        local count = 0
        m.cho[PRIVATE].pointer.rx_limit = 20000
        m.cho:on("message", function()
          neap.sleep "10ms"
          count = count + 1
        end)
        assert.same({ true }, send_and_leave(500, { to = to or nil }))
        assert.equal(500, count)
      end)
  end
end)
