-- state_transfer, provide: what a giver has promised stays until the taker has it.

local counters = require "support.counters"
local neap = require "neap"

local ALL = { "ann", "bob", "cho" }

-- ann gives and is behind; cho is ahead of her, and what has to come again from bob does not.
local function behind(seed, mode)
  local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "4ms" },
    with = { state_transfer = { mode = mode }, stable = { interval = "20ms" },
      nakack = { retransmission = seed % 2 == 0 and "nak" or "ack" } } }
  c:start_sender("bob", 40, "1ms")
  c.sim:run "60ms"
  local rule = c.sim:drop { from = "bob", to = "cho", layer = "nakack", type = "xmit_rsp" }
  return c, rule
end

describe("a giver", function()
  for _, mode in ipairs { "applied", "barrier" } do
    it("keeps what its digest promised until the taker has stored it, mode " .. mode, function()
      counters.each_seed(20, function(seed)
        local c, rule = behind(seed, mode)
        local result = c:get("cho", { from = "ann", timeout = "1min" })
        c.sim:run "500ms" -- ann is done with everything by then, and says no more.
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

  it("gives 256 MB in bounded memory #once, and both know how far it is", function()
    local sim = neap.sim { latency = "100us" }
    local chunk, got, members = ("x"):rep(1000000), 0, {}
    for _, name in ipairs { "ann", "bob" } do
      members[name] = sim:join("large", { stack = "state", name = name, on = {
        state_request = function(out)
          out:size(256e6)
          for _ = 1, 256 do out:write(chunk) end
        end,
        state = { chunk = function(text) got = got + #text end },
      } })
      sim:run "1s"
    end
    local ok, steps, most = nil, 0, 0
    sim:spawn(function()
      ok = members.bob:get_state { progress = function(done, total)
        assert(done == got and total == 256e6)
        local ahead = tonumber(members.ann.state_transfer.bytes_sent) - done
        steps, most = steps + 1, math.max(most, ahead)
      end }
    end)
    sim:run "1min"
    assert(ok)
    assert.equal(256e6, got)
    assert(steps > 10000 and most <= 256000, most)
    assert(sim.world.pointer.slab_count < 100, sim.world.pointer.slab_count) -- 64 kB each.
    sim:close()
  end)

  it("may be paused, and goes on where it was", function()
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

  for _, way in ipairs { "dies", "leaves", "is reborn" } do
    it(("that %s is followed by another one, and no state is mixed"):format(way), function()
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
        if way == "leaves" then c.members.ann:leave { wait = false } else c.sim:kill "ann" end
        if way == "is reborn" then c:join "ann" end
        c:quiesce "2s"
        assert(result.ok, result.code)
        -- Who leaves first sees to it that all has come which it sent, a state as well.
        if way ~= "leaves" then assert.equal("bob", result.from) end
        c:check { "bob", "cho" }
      end)
    end)
  end
end)
