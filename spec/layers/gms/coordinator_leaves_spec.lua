-- The coordinator leaves and a message of the handover is lost (JGRP-2277, JGRP-2293).
--
-- A leaving coordinator (ann) sends a leave request to its successor (bob), which creates the next
-- view. Either the request or the view is dropped. The leave must still return, and the group must
-- converge and admit a new member long before failure detection would notice that ann is gone.

local group = require "support.group"
local neap = require "neap"

local LOST = {
  { "ann's leave request", { type = "leave_req", from = "ann", to = "bob" }, permanent = true },
  { "bob's view to cho", { type = "view", to = "cho" } }, -- Dropped until dee starts to join.
}

local function run_scenario(seed, mode, lost)
  local g = group.empty {
    seed = seed, latency = "1ms", jitter = "1ms",
    with = { nakack = { retransmission = mode }, fd_all = { timeout = "40s", interval = "8s" } },
  }
  g:form { "ann", "bob", "cho" }
  local rule = { layer = "gms" }
  for key, value in pairs(lost[2]) do rule[key] = value end
  rule = g.sim:drop(rule)
  g:leave("ann"):run "1s"
  assert(g.sim:hits(rule) > 0)
  assert.is_true(g.left.ann.ok and g.left.ann.time <= 1e9)
  if not lost.permanent then g.sim:clear(rule) end
  g:join "dee":wait({ "bob", "cho", "dee" }, 2e9)
  assert.equal("bob", g.cho:view().coordinator)
  local suspicions = 0
  for _, name in ipairs { "bob", "cho", "dee" } do
    suspicions = suspicions + g[name].stack.fd_all.suspected
  end
  assert.is_true(suspicions <= 3)
  g:close()
end

describe("a leave with lost messages", function()
  for _, lost in ipairs(LOST) do
    for _, mode in ipairs { "nak", "ack" } do
      it(("ends in one view when %s is lost, in %s mode #slow"):format(lost[1], mode), function()
        group.each_seed(20, function(seed) run_scenario(seed, mode, lost) end)
      end)
    end
  end

  it("does not wait for a view ack from a member whose leave request was relayed", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed, jitter = "1ms" }:form { "ann", "bob", "cho" }
      g.sim:cut { from = "cho", to = "ann" }
      g:leave("cho"):join("dee"):wait({ "ann", "bob", "dee" }, 600e6)
    end)
  end)
end)

describe("a joiner whose coordinator leaves", function()
  after_each(function() neap.log.configure { level = false, sink = false } end)

  for _, stack in ipairs { "lan", "state", "tcp", "vsync", "total" } do
    it(("joins the successor without a warning, on %s #slow"):format(stack), function()
      local retries = 0
      for delay = 0, 12e6, 5e5 do
        local warnings = {}
        neap.log.configure { level = "info", sink = function(line, record)
          if record.event == "join_retry" then retries = retries + 1 end
          if record.level ~= "info" then table.insert(warnings, line) end
        end }
        local g = group.empty { stack = stack, latency = "1ms" }:form { "ann", "bob" }
        g:join "cho":run(delay .. "ns"):leave "ann":wait({ "bob", "cho" }, 5e9)
        assert.same({}, warnings, ("a leave after %d ns"):format(delay))
        g:close()
      end
      assert.is_true(retries > 0)
    end)
  end
end)
