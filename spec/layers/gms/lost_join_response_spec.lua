-- Senders expect a joiner to receive everything sent after the view that admitted it. If its join
-- response is lost, it must therefore get the original digest again or rejoin under a new address.

local group = require "support.group"

local WITH = { gms = { join_timeout = "1s", view_ack_collection_timeout = "500ms" },
  fd_all = { timeout = "4s", interval = "500ms" } }

-- Returns a group in which cho was admitted without a response, and bob waits for cho's RSVP ack.
local function lose_join_response(seed)
  local g = group.new { seed = seed, names = { "ann", "bob" }, with = WITH }
  g.lost = g.sim:drop { from = "ann", to = "cho" }
  g:join("cho", { with = WITH })
  for _ = 1, 100 do
    if #g.bob:view().members == 3 then break end
    g.sim:clear(g.lost)
    g.lost = g.sim:drop { from = "ann", to = "cho", layer = "gms" }
    g.sim:run "20ms"
  end
  assert.equal(3, #g.bob:view().members)
  assert.is_nil(g.cho:view())
  g.address = g.cho.address
  g.handle = g.bob:send("during join", { rsvp = "delivery", wait = false, timeout = "60s" })
  g.sim:run "500ms"
  assert.same({ "cho" }, g.handle.missing)
  return g
end

describe("gms lost join response", function()
  it("is resent with the original digest, so the joiner misses no message #slow", function()
    group.each_seed(20, function(seed)
      local g = lose_join_response(seed)
      g.ann.stack.unicast:close "cho" -- Keep unicast from retransmitting the join response.
      g.sim:clear(g.lost)
      g.sim:run "20s"
      assert.equal(g.address, g.cho.address)
      assert.equal(3, #g.cho:view().members)
      assert.equal("during join", g:received "cho")
      assert.same({}, g.handle.missing)
    end)
  end)

  it("makes the joiner rejoin under a new address if the coordinator crashes", function()
    group.each_seed(20, function(seed)
      local g = lose_join_response(seed)
      g.sim:kill("ann", { silent = true })
      g.sim:run "40s"
      assert.equal(2, #g.bob:view().members)
      assert.same({ "bob", "cho" }, g.cho:view().members)
      assert.are_not.equal(g.address, g.cho.address)
      -- The message was not delivered to cho, and the sender must not report that it was.
      assert.equal("", g:received "cho")
      assert.is_nil(g.handle.acked.cho)
      assert.is_true((g:call(function() return g.bob:send("now", { rsvp = true }) end)))
      assert.equal("now", g:received "cho")
    end)
  end)

  for _, stack in ipairs { "lan", "tcp" } do
    it("shows a sender that the joiner starts afresh if the successor missed it, on " .. stack
      .. " #slow",
      group.seeds(function()
        local g = group.new { stack = stack }
        g.sim:drop { from = "ann", to = "bob", layer = "gms" }
        g.sim:drop { from = "ann", to = "dan", layer = "gms" }
        g:join("dan", { stack = stack })
        g:run_until(function() return #g.cho:view().members == 4 end)
        local first_address = g.dan.address
        g.sim:kill "ann"
        local handle = g.cho:send("missed", { rsvp = true, wait = false, timeout = "60s" })
        local ok, result = g:call(function() return handle:wait() end)
        assert.same({ true, { "ann", "dan" } }, { ok, result.left })
        g:run_until(function() return g.dan:view() end)
        assert.are_not.equal(first_address, g.dan.address)
      end))
  end

  it("still counts the attempts of a joiner that alternates between coordinators", function()
    local g = group.empty { with = { gms = { max_join_attempts = 4 } } }
    g.sim:cut { from = "ann", to = "bob" }
    g.sim:cut { from = "bob", to = "ann" }
    g:join "ann":join "bob":run "3s"
    g.sim:drop { layer = "gms", type = "join_req" }
    g:join "cho":run_until(function() return g.cho:view() end)
    assert.same({ "cho" }, g.cho:view().members)
    g:close()
  end)

  it("warns once about a joiner that alternates between coordinators without a limit", function()
    local g = group.empty { with = { gms = { max_join_attempts = 0 } } }
    g.sim:partition({ "ann" }, { "bob" })
    g:join "ann":join "bob":run "3s"
    g.sim:drop { layer = "gms", type = "join_req" }
    g:join "cho":run "60s"
    assert.equal(1, #g.warnings)
    assert.matches("does not respond; still trying", g.warnings[1])
    g:close()
  end)
end)
