-- The provider role of state_transfer: delayed purging, flow control and failover.

local counters = require "support.counters"
local neap = require "neap"

local ALL = { "ann", "bob", "cho" }

-- Creates a group in which the provider, ann, lags behind cho. Once ann's digest has arrived, cho
-- requests bob's multicasts again. Returns the group and a rule that drops those retransmissions.
local function lagging_provider(seed, mode)
  local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "4ms" },
    with = { state_transfer = { mode = mode }, stable = { interval = "20ms" },
      nakack = { retransmission = seed % 2 == 0 and "nak" or "ack" } } }
  c:start_sender("bob", 40, "1ms")
  c.sim:set { from = "ann", to = "cho", latency = "30ms" }
  local rule = c.sim:drop { from = "bob", to = "cho", layer = "nakack", type = "xmit_rsp" }
  return c, rule
end

describe("state provider", function()
  for _, mode in ipairs { "applied", "barrier" } do
    it("holds back purging until the requester catches up, mode " .. mode .. " #slow", function()
      counters.each_seed(20, function(seed)
        local c, rule = lagging_provider(seed, mode)
        local result = c:get("cho", { from = "ann", timeout = "1min" })
        -- ann, the provider, has now processed all multicasts. She does not ack those that are
        -- newer than the state she sent, so that they are not purged before cho has received them
        -- again.
        c.sim:run "500ms"
        assert(c.sim:hits(rule) > 0)
        assert.is_nil(result.at)
        c.sim:clear(rule)
        c:quiesce "2s"
        assert(result.ok, result.code)
        assert.equal(0, tonumber(c.members.cho.state_transfer.restarts))
        assert.equal(0, tonumber(c.members.bob.nakack.purge_notices_sent))
        c:check(ALL)
      end)
    end)
  end

  it("sends 256 MB in bounded memory and reports progress #once #slow", function()
    local sim = neap.sim { latency = "100us" }
    local chunk, received, members = ("x"):rep(1000000), 0, {}
    for _, name in ipairs { "ann", "bob" } do
      members[name] = sim:join("large", { stack = "state", name = name, on = {
        state_request = function(out)
          out:size(256e6)
          for _ = 1, 256 do out:write(chunk) end
        end,
        state = { chunk = function(text) received = received + #text end },
      } })
      members[name]:state_transfers():keep()
      sim:run "1s"
    end
    local ok, steps, max_in_flight = nil, 0, 0
    sim:spawn(function()
      ok = members.bob:get_state { progress = function(done, total)
        assert(done == received and total == 256e6)
        local in_flight = tonumber(members.ann.state_transfer.bytes_sent) - done
        steps, max_in_flight = steps + 1, math.max(max_in_flight, in_flight)
      end }
    end)
    sim:run "1min"
    assert(ok)
    assert.equal(256e6, received)
    assert(steps > 10000 and max_in_flight <= 4e6, max_in_flight)
    -- The number of 64 kB buffers (slabs) stays bounded.
    assert(sim.world.pointer.slab_count < 200, sim.world.pointer.slab_count)
    sim:close()
  end)

  it("continues a transfer after being paused", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, filler = 100000, write_delay = "20ms",
        with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" } } }
      c:start_sender("bob", 60, "3ms")
      local result = c:get("cho", { timeout = "1min" })
      c.sim:run((seed * 2) .. "ms")
      c.sim:pause "ann"
      c.sim:run "2s"
      assert.is_nil(result.at)
      c.sim:resume "ann"
      c:quiesce "2s"
      assert(result.ok, result.code)
      assert.equal("ann", result.from)
      c:check(ALL)
    end)
  end)

  for _, failure in ipairs { "dies", "leaves", "restarts" } do
    it(("that %s does not leave the requester with a mixed state #slow"):format(failure), function()
      counters.each_seed(20, function(seed)
        local c = counters.new { seed = seed, names = ALL, filler = 100000, write_delay = "20ms",
          with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" },
            fd_all = { timeout = "600ms", interval = "100ms" },
            verify_suspect = { timeout = "200ms" } } }
        c:start_sender("bob", 100, "3ms")
        c:start_sender("cho", 100, "3ms")
        local result = c:get("cho", { timeout = "1min" })
        c.sim:run((seed * 2) .. "ms")
        assert.is_nil(result.at)
        if failure == "leaves" then
          c.members.ann:leave { wait = false }
        else
          c.sim:kill("ann", { silent = true })
        end
        if failure == "restarts" then c:join "ann" end
        c:quiesce "2s"
        assert(result.ok, result.code)
        -- A leaving member flushes what it has sent, so ann may complete the transfer.
        if failure ~= "leaves" then assert.equal("bob", result.from) end
        c:check { "bob", "cho" }
      end)
    end)
  end
end)
