-- The state provider crashes in the middle of a transfer (ISPN-9517, JGRP-2286).
--
-- ann crashes after 10, 50 or 99 % of the state, and may restart under the same name. Within 3 s of
-- the view change, dee must have the whole state from another member, or an error if it asked for
-- ann specifically. It must never install a partial state.

local counters = require "support.counters"

-- Kills ann once dee has `fraction` of the state. With `restart`, ann then joins again. `from` is
-- the optional provider for get_state. Returns the group, the result of get_state and the time in
-- ms at which dee saw ann excluded.
local function run_scenario(seed, fraction, restart, from)
  local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" }, filler = 400000,
    with = { state_transfer = { chunk_size = "1kB", window_bytes = "3kB",
      mode = seed % 4 < 2 and "applied" or "barrier" },
      nakack = { retransmission = seed <= 10 and "nak" or "ack" },
      stable = { interval = "300ms" }, fd_all = { timeout = "600ms", interval = "100ms" },
      verify_suspect = { timeout = "200ms" } } }
  c.sim:set { capacity = "200kB" }
  c:start_sender("bob", 150, "20ms")
  c:start_sender("cho", 150, "20ms")
  c.sim:run "100ms"
  local dee, excluded = c.members.dee, nil
  dee:on("view", function(view)
    if view.left[1] == "ann" then excluded = excluded or c.sim:now() / 1e6 end
  end)
  local result = c:get("dee", { timeout = "60s", from = from })
  for _ = 1, 4000 do
    if tonumber(dee.state_transfer.bytes_received) >= fraction * 400000 then break end
    c.sim:run "5ms"
  end
  assert(dee.state_transfer.fetching)
  c.sim:kill("ann", { silent = true })
  if restart then
    c.sim:run "300ms"
    c:join "ann"
  end
  for _ = 1, 1200 do
    if result.at then break end
    c.sim:run "100ms"
  end
  return c, result, excluded
end

local function each_case(f)
  counters.each_seed(20, function(seed)
    f(seed, ({ 0.1, 0.5, 0.99 })[seed % 3 + 1], seed % 2 == 0)
  end)
end

describe("a state transfer whose provider crashes", function()
  it("fetches the complete state from another member #slow", function()
    each_case(function(seed, fraction, restart)
      local c, result, excluded = run_scenario(seed, fraction, restart)
      assert(result.ok, result.code)
      assert.equal(1, c.received.dee)
      if result.from == "ann" then -- The last chunks were already in flight.
        assert.equal(0.99, fraction)
        assert.equal(0, c.aborts)
      else
        local delay = result.at - excluded
        assert(delay < 3000, ("the state arrived %d ms after the view change"):format(delay))
        assert.equal(1, c.aborts)
      end
      c:quiesce "3s"
      c:check { "bob", "cho", "dee" }
    end)
  end)

  it("fails with 'left' if that provider was requested by name", function()
    each_case(function(seed, fraction, restart)
      local c, result, excluded = run_scenario(seed, fraction, restart, "ann")
      if result.ok then
        assert.equal(0.99, fraction) -- The last chunks were already in flight.
      else
        assert.equal("left", result.code)
        assert(result.at - excluded < 3000, "get_state failed 3 s or more after the view change")
        assert.is_nil(c.received.dee)
        assert.equal(1, c.aborts)
      end
      c:quiesce "3s"
      c:check { "bob", "cho", "dee" } -- dee was a member throughout, so it missed no update.
    end)
  end)
end)
