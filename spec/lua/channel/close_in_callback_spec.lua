-- A channel is closed from one of its own callbacks (compare libuv issue 2030).
--
-- Pending sends must fail with "closed" exactly once, and closing twice must be harmless.
-- sim:close() detects leaks: it asserts that all messages and buffers have been released.

local group = require "support.group"
local neap = require "neap"

local NAMES = { "ann", "bob", "cho" }

-- The ways of shutting down a channel, as { description, action }.
local SHUTDOWNS = {
  { "closes", function(channel) channel:close() end },
  { "closes twice", function(channel)
    channel:close()
    channel:close()
  end },
  { "leaves without waiting", function(channel) channel:leave { wait = false } end },
  { "leaves and waits", function(channel) channel:leave() end },
  { "leaves, then closes", function(channel)
    channel:leave { wait = false }
    channel:close()
  end },
  { "sleeps, then closes", function(channel)
    neap.sleep "5ms"
    channel:close()
  end },
  { "closes, then sleeps", function(channel)
    channel:close()
    neap.sleep "5ms"
  end },
}

-- The places from which bob shuts his channel down. Each entry has a description and a function
-- that arranges for the shutdown to be called from that place.
local CONTEXTS = {
  { "the message callback", function(sim, m, act)
    m.bob:on("message", function() act(m.bob) end)
    for i = 1, 20 do m.ann:send(i) end
    sim:run "1s"
  end },
  { "the batch callback", function(sim, m, act)
    m.bob:on("message", nil)
    m.bob:on("batch", function() act(m.bob) end)
    for i = 1, 20 do m.ann:send(i) end
    sim:run "1s"
  end },
  { "the view callback", function(sim, m, act)
    m.bob:on("view", function() act(m.bob) end)
    sim:kill "cho"
    sim:run "40s"
  end },
  { "a coroutine that slept", function(sim, m, act)
    sim:spawn(function()
      neap.sleep "1ms"
      act(m.bob)
    end)
    sim:run "1s"
  end },
  { "a coroutine spawned by the error handler", function(sim, m, act)
    m.bob:on("error", function()
      neap.spawn(function() act(m.bob) end)
    end)
    m.bob:on("message", function() error "oops" end)
    m.ann:send "x"
    sim:run "1s"
  end },
}

describe("a channel shut down from its own callback", function()
  for _, context in ipairs(CONTEXTS) do
    for _, shutdown in ipairs(SHUTDOWNS) do
      it(("%s in %s #slow"):format(shutdown[1], context[1]), function()
        local m, sim = group.together { names = NAMES, seed = 5 }
        context[2](sim, m, shutdown[2])
        assert.is_false(m.bob:is_open())
        assert.same({ nil, "closed", "the channel is closed" }, { m.bob:send "x" })
        sim:run "40s"
        for _, name in ipairs(m.ann:view().members) do assert.is_true(name ~= "bob") end
        sim:close()
      end)
    end
  end

  it("fails each of 100 blocked sends with 'closed' exactly once", function()
    local m, sim = group.together { names = NAMES, seed = 5 }
    local results = {}
    sim:pause "cho"
    for i = 1, 100 do
      sim:spawn(function()
        local ok, code
        repeat ok, code = m.bob:send(("x"):rep(60000)) until not ok
        results[i] = (results[i] or "") .. code
      end)
    end
    m.bob:on("message", function(msg)
      if msg.from == "ann" then m.bob:close() end
    end)
    sim:run "100ms"
    m.ann:send "close"
    sim:run "1s"
    for i = 1, 100 do assert.equal("closed", results[i]) end
    sim:resume "cho"
    sim:close()
  end)

  it("fails a pending synchronous send with 'closed'", function()
    local m, sim = group.together { names = NAMES, seed = 5, stack = "lan" }
    local result
    sim:pause "cho"
    sim:spawn(function() result = { m.bob:send("x", { rsvp = true }) } end)
    m.bob:on("message", function(msg)
      if msg.from == "ann" then m.bob:close() end
    end)
    m.ann:send "close"
    sim:run "1s"
    assert.is_nil(result[1])
    assert.equal("closed", result[2])
    sim:resume "cho"
    sim:close()
  end)

  it("can be replaced by a new channel in the same callback", function()
    local m, sim = group.together { names = NAMES, seed = 5 }
    local replacement
    m.bob:on("message", function(msg)
      if msg.from ~= "ann" then return end
      m.bob:close()
      replacement = sim:join("chat", { stack = group.MINIMAL, name = "bob2" })
    end)
    m.ann:send "x"
    sim:run "60s"
    assert.equal(3, #replacement:view().members)
    assert.equal(3, #m.ann:view().members)
    sim:close()
  end)
end)
