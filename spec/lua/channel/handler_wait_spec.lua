-- How long messages wait for a message handler.

local neap = require "neap"

local function ignore() end

-- Returns a simulation with ann, who has a handler, and bob, who has none.
local function start(stack, with)
  local g = { sim = neap.sim { seed = 1, latency = "1ms", checking = false }, warnings = {} }
  local function on_warning(warning)
    if warning.text:find "handler" then table.insert(g.warnings, warning.text) end
  end
  g.ann = g.sim:join("g", { stack = stack, name = "ann", with = with, on = { message = ignore } })
  g.sim:run "3s"
  g.bob = g.sim:join("g", { stack = stack, name = "bob", with = with,
    on = { warning = on_warning } })
  g.sim:run "3s"
  return g
end

local SMALL = { nakack = { window_messages = 64 }, unicast = { window_messages = 64 } }

describe("a member that has never had a message handler", function()
  local g
  after_each(function() g.sim:close() end)

  -- Runs `f` in a coroutine, and returns after how many seconds it has returned true.
  local function seconds_until(f)
    local began, seconds = g.sim:now(), nil
    g.sim:spawn(function() seconds = f() and tonumber(g.sim:now() - began) / 1e9 end)
    g.sim:run "1min"
    return seconds
  end

  local function assert_discards(held_up)
    assert.same({ ("messages at bob have held up %s for 10 s, because there is no message handler; "
      .. "it discards all messages from now on"):format(held_up) }, g.warnings)
    for _, event in ipairs { "message", "batch" } do
      assert.error_matches(function() g.bob:on(event, ignore) end, "bob discards its messages")
    end
  end

  it("keeps messages that hold up nobody", function()
    g = start "lan"
    for n = 1, 1000 do assert(g.ann:send(n)) end
    g.sim:run "2min"
    local count = 0
    g.bob:on("batch", function(list) count = count + #list end)
    g.sim:run "1s"
    assert.same({ 1000, {} }, { count, g.warnings })
  end)

  for _, case in ipairs { { "ann" }, { "ann", to = "bob" }, { "bob" } } do
    it(("discards them once they have blocked sends of %s to %s for 10 s"):format(case[1],
      case.to or "all"), function()
      g = start("lan", SMALL)
      assert.near(11, seconds_until(function()
        for n = 1, 500 do assert(g[case[1]]:send(n, { to = case.to })) end
        return true
      end), 1)
      assert_discards(case[1])
    end)
  end

  it("discards them once they have used up a sender's credits #slow", function()
    g = start "lan"
    assert.near(11, seconds_until(function()
      for _ = 1, 10 do assert(g.ann:send(("x"):rep(3e6))) end
      return true
    end), 2)
    assert_discards "ann"
  end)

  it("discards them once a call has waited behind them", function()
    g = start "lan"
    g.bob:serve("ping", function() return true end)
    assert(g.ann:send("x", { to = "bob" }))
    assert.near(11, seconds_until(function()
      return g.ann:call("bob", "ping", nil, { timeout = 0 })
    end), 1)
    assert_discards "ann"
  end)

  it("discards them once a synchronous send has waited for their delivery", function()
    g = start "lan"
    assert.near(11, seconds_until(function()
      g.ann:send("x", { to = "bob", rsvp = "delivery", timeout = 0 })
      return true
    end), 1)
    assert_discards "ann"
  end)

  it("discards them once they have held up a view", function()
    g = start "vsync"
    assert(g.ann:send "x")
    g.sim:join("g", { stack = "vsync", name = "cho", on = { message = ignore } })
    g.sim:run "9s"
    assert.equal(2, #g.bob:view().members)
    g.sim:run "5s"
    assert.equal(3, #g.bob:view().members)
    assert_discards "a view"
  end)

  it("gets them all if it sets one within those 10 s", function()
    g = start("lan", SMALL)
    g.sim:spawn(function() for n = 1, 500 do assert(g.ann:send(n)) end end)
    g.sim:run "9.9s"
    local count = 0
    g.bob:on("message", function() count = count + 1 end)
    g.sim:run "1min"
    assert.same({ 500, {} }, { count, g.warnings })
  end)

  it("leaves at once, and with success", function()
    g = start "total"
    for n = 1, 100 do assert(g.ann:send(n)) end
    g.sim:run "1s"
    assert.is_true(seconds_until(function() return g.bob:leave() end) < 0.05)
    assert.same({}, g.warnings)
  end)
end)

describe("a member that has removed its message handler", function()
  it("is warned once, and keeps the messages", function()
    local g, count = start("lan", SMALL), 0
    g.bob:on("message", ignore)
    g.bob:on("message", nil)
    g.sim:spawn(function() for n = 1, 500 do assert(g.ann:send(n)) end end)
    g.sim:run "40s"
    g.bob:on("message", function() count = count + 1 end)
    g.sim:run "5s"
    assert.same({ 500, 1 }, { count, #g.warnings })
    assert.matches('held up ann for 10 s.*set one with channel:on%("message", f%)', g.warnings[1])
    g.sim:close()
  end)
end)

describe("a member without a message handler whose own sends wait for another member", function()
  it("keeps the few messages that it has", function()
    local g, count = start("lan", SMALL), 0
    assert(g.ann:send "x")
    g.sim:run "1s"
    g.ann:on("message", function() neap.sleep "1min" end)
    g.sim:spawn(function() for n = 1, 500 do g.bob:send(n, { loopback = false }) end end)
    g.sim:run "30s"
    g.bob:on("message", function() count = count + 1 end)
    g.sim:run "1s"
    assert.same({ 1, {} }, { count, g.warnings })
    g.sim:close()
  end)
end)
