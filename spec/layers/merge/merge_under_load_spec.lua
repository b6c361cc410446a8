-- A partition heals while every member keeps multicasting (corosync commit 2429481b).
--
-- Traffic must not delay the merge, and each multicast sent after the merge view must reach all
-- members in order.

local merging = require "support.merging"
local neap = require "neap"
local seeds = require "support.seeds"

local function run_scenario(seed, mode)
  local g = merging.group { "ann", "bob", "cho", seed = seed, mode = mode }
  local after_merge, stopped = {}, false
  for _, name in ipairs(g.names) do
    local channel, sent = g[name], 0
    after_merge[name] = {}
    g.sim:spawn(function()
      while not stopped do
        sent = sent + 1
        if channel:view().merged then table.insert(after_merge[name], tostring(sent)) end
        assert(channel:send(tostring(sent)))
        neap.sleep "5ms"
      end
    end)
  end
  g.sim:partition({ "ann", "bob" }, { "cho" })
  g:run("30s"):agree({ "ann", "bob" }):agree { "cho" }
  g.sim:heal()
  g:wait(g.names, 3 * merging.INTERVAL)
  g:run "1s"
  stopped = true
  g:run "1s"
  for _, from in ipairs(g.names) do
    local expected = after_merge[from]
    assert.is_true(#expected >= 190)
    for _, to in ipairs(g.names) do
      local received = g.by_sender[to][from]
      assert.same(expected, { unpack(received, #received - #expected + 1) })
    end
  end
  merging.finish(g)
end

describe("a partition that heals under load", function()
  for _, mode in ipairs { "nak", "ack" } do
    local tag = mode == "nak" and "" or " #slow"
    it("merges and delivers all later multicasts, in " .. mode .. " mode" .. tag, function()
      seeds.each(4, function(seed) run_scenario(seed, mode) end)
    end)
  end
end)
