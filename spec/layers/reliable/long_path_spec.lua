-- A group with the default settings on a slow path with a round trip of 600 ms.

local group = require "support.group"
local why = require "neap.why"

local LARGE = ("x"):rep(3e6)

-- Returns a group in which only cho is far away.
local function new()
  local g = group.new { stack = "lan", mtu = "1472B" }
  g.sim:set { from = "ann", to = "cho", latency = "300ms", capacity = "200kB", queue = "100kB" }
  g.sim:set { from = "cho", to = "ann", latency = "300ms" }
  return g
end

describe("on a long path", function()
  for _, layer in ipairs { "nakack", "unicast" } do
    local to = layer == "unicast" and "cho" or nil
    local change = { [layer] = { retransmission = to and "nak" or "ack" } }

    it(layer .. " confirms a mode switch that waits behind a large message #slow", function()
      local g = new()
      assert(g.ann:send(LARGE, { to = to }))
      g:run "1s"
      local ms, ok = g:timed(function() return g.ann.stack:set(change) end)
      assert(ok and ms > 12000, ms)
      g:close()
    end)

    it(layer .. " reports an unconfirmed mode switch as committed #slow", function()
      local g = new()
      assert(g.ann:send("first", { to = to }))
      g:run "2s"
      g.ann[layer].mode_timeout = "2s"
      g.sim:cut { from = "ann", to = "cho" }
      local _, code, detail = g:call(function() return g.ann.stack:set(change) end)
      assert.same({ "timeout", true, "no confirmation from cho" },
        { code, detail.committed, tostring(detail) })
      g:close()
    end)
  end

  it("why blames only the slowest receiver #slow", function()
    local g = new()
    assert(g.ann:send(LARGE))
    g:run "6s"
    assert.same({ "cho" }, why.blocked(g.ann).responsible)
    g:close()
  end)

  it("fd_sock connects", function()
    local g = group.new { stack = "lan", latency = "300ms", names = { "ann", "bob" } }
    g:run "10s"
    assert(g.ann.fd_sock.connected and g.bob.fd_sock.connected)
    g:close()
  end)

  it("a joiner that has found the group outlasts an outage", function()
    for _, outage in ipairs { "2s", "5s" } do
      local g = group.new { stack = "lan", latency = "300ms", names = { "ann" } }
      g:join("bob"):run_until(function() return g.bob.gms:status().coordinator end)
      g.sim:partition({ "ann" }, { "bob" })
      g:run(outage).sim:heal()
      g:run_until(function() return g.bob:view() end)
      assert.same({ "ann", "bob" }, g.bob:view().members)
      g:close()
    end
  end)
end)
