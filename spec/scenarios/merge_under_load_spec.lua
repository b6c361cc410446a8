-- A partition heals while every member keeps multicasting (corosync commit 2429481b).
--
-- Traffic must not delay the merge, and each multicast sent after the merge view must reach all
-- members in order.

local merging = require "support.merging"
local neap = require "neap"
local seeds = require "support.seeds"

local function run_scenario(seed, mode)
  local group = merging.group { "ann", "bob", "cho", seed = seed, mode = mode }
  local after_merge, stopped = {}, false
  for _, name in ipairs(group.names) do
    local channel, sent = group.channels[name], 0
    after_merge[name] = {}
    group.sim:spawn(function()
      while not stopped do
        sent = sent + 1
        if channel:view().merged then table.insert(after_merge[name], tostring(sent)) end
        assert(channel:send(tostring(sent)))
        neap.sleep "5ms"
      end
    end)
  end
  group.sim:partition({ "ann", "bob" }, { "cho" })
  group:run("30s"):agree({ "ann", "bob" }):agree { "cho" }
  group.sim:heal()
  group:wait(group.names, 3 * merging.INTERVAL)
  group:run "1s"
  stopped = true
  group:run "1s"
  for _, from in ipairs(group.names) do
    local expected = after_merge[from]
    assert.is_true(#expected >= 190)
    for _, to in ipairs(group.names) do
      local received = group.received[to][from]
      assert.same(expected, { unpack(received, #received - #expected + 1) })
    end
  end
  merging.finish(group)
end

describe("a partition that heals under load", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("merges and delivers all later multicasts, in " .. mode .. " mode", function()
      seeds.each(4, function(seed) run_scenario(seed, mode) end)
    end)
  end
end)
