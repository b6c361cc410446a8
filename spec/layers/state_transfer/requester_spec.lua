-- The requester role of state_transfer: fetching the view that belongs to a state (JGRP-1751).

local counters = require "support.counters"

local ALL = { "ann", "bob", "cho" }

-- Adds eve to the group while dropping all views sent to cho. Returns the drop rule.
local function join_without_view(c)
  local rule = c.sim:drop { layer = "gms", type = "view", to = "cho" }
  c:join "eve"
  for _ = 1, 50 do
    if #c.members.ann:view().members == 4 then break end
    c.sim:run "20ms"
  end
  c.sim:run "1s"
  assert(c.sim:hits(rule) > 0)
  assert.equal(4, #c.members.ann:view().members)
  assert.equal(3, #c.members.cho:view().members)
  return rule
end

local function new(seed, filler)
  return counters.new { seed = seed, names = ALL, filler = filler, write_delay = filler and "50ms",
    with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" } } }
end

-- Time allowed for the requester to fetch a view that it has missed. It is much shorter than the
-- 500 ms after which nakack would retransmit that view anyway.
local SOON = "10ms"

describe("state requester", function()
  it("fetches the provider's newer view before it continues", function()
    counters.each_seed(20, function(seed)
      local c = new(seed)
      local rule = join_without_view(c)
      c.sim:clear(rule)
      local result = c:get("cho", { from = "ann", timeout = "10s" })
      c.sim:run(SOON)
      assert.equal(4, #c.members.cho:view().members)
      assert(result.ok, result.code)
      c.sim:close()
    end)
  end)

  it("fetches the coordinator's view after installing the state #slow", function()
    counters.each_seed(20, function(seed)
      local c = new(seed, 2000000)
      local result = c:get("cho", { from = "bob", timeout = "1min" })
      c.sim:run "100ms"
      local rule = join_without_view(c)
      assert.is_nil(result.at)
      for _ = 1, 20000 do
        if result.at then break end
        c.sim:run "1ms"
      end
      c.sim:clear(rule)
      assert(result.ok, result.code)
      c.sim:run(SOON)
      assert.equal(4, #c.members.cho:view().members)
      c.sim:close()
    end)
  end)
end)
