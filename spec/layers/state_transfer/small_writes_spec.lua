-- The channel collects a provider's small writes into chunks.

local neap = require "neap"
local random = require "support.random"

-- Lets bob fetch the state that `provide(out, ann)` writes. Returns get_state's results as a list,
-- and the chunks with their times of arrival.
local function transfer(provide, params)
  local sim, members, chunks, times, results = neap.sim {}, {}, {}, {}, nil
  for _, name in ipairs { "ann", "bob" } do
    members[name] = sim:join("small", { stack = "state", name = name,
      with = { state_transfer = params or {} }, on = {
        state_request = function(out) return provide(out, members.ann) end,
        state = { chunk = function(text)
          chunks[#chunks + 1], times[#times + 1] = text, neap.now()
        end },
      } })
    members[name]:state_transfers():keep()
    sim:run "1s"
  end
  sim:spawn(function() results = { members.bob:get_state { from = "ann" } } end)
  sim:run "2min"
  sim:close()
  return results, chunks, times
end

describe("small writes of the state", function()
  it("fill chunks, and stay within the window #slow", function()
    local written = 0
    local results, chunks = transfer(function(out, ann)
      for _ = 1, 10000 do
        assert(out:write(("x"):rep(100)))
        written = written + 100
        assert(written - tonumber(ann.state_transfer.bytes_sent) <= 100000)
      end
    end, { chunk_size = "10kB", window_bytes = "100kB" })
    assert.same({ true, { from = "ann", bytes = 1e6 } }, results)
    assert.equal(100, #chunks)
  end)

  it("keep their order among large ones, and are not split #slow", function()
    for seed = 1, 10 do
      local rng, pieces, ends, length = random.new(seed), {}, {}, 0
      for n = 1, 300 do
        pieces[n] = rng:text(rng:below(10) == 0 and rng:below(3000) or rng:below(200))
        for at = 1000, #pieces[n], 1000 do ends[length + at] = true end
        length = length + #pieces[n]
        ends[length] = true
      end
      local results, chunks = transfer(function(out)
        for n = 1, #pieces - 1 do assert(out:write(pieces[n])) end
        return pieces[#pieces]
      end, { chunk_size = "1kB", window_bytes = (1000 + rng:below(5000)) .. "B" })
      assert(results[1], results[3])
      assert(table.concat(pieces) == table.concat(chunks), "seed " .. seed)
      length = 0
      for _, chunk in ipairs(chunks) do
        length = length + #chunk
        assert(#chunk <= 1000 and ends[length], "seed " .. seed)
      end
    end
  end)

  it("leave when the provider yields, so that a slow one makes progress", function()
    local results, chunks, times = transfer(function(out)
      for n = 1, 20 do
        assert(out:write(tostring(n)))
        assert(out:write ";")
        neap.sleep "4s"
      end
    end, { drain_timeout = "10s", stall_timeout = "10s" })
    assert(results[1], results[3])
    for n = 1, 20 do assert.equal(n .. ";", chunks[n]) end
    assert(times[1] < times[20])
  end)

  it("are discarded if the provider closes", function()
    local results, chunks = transfer(function(out, ann)
      assert(out:write "unsent")
      ann:close()
      assert(not out:write "late")
    end)
    assert.is_nil(results[1])
    assert.same({}, chunks)
  end)
end)
