-- H10: the coordinator leaves and its last view is lost (JGRP-2277, JGRP-2293).  Here who leaves
-- asks the next one, who makes the view: what is lost is that question, for good, or that view.

local membership = require "support.membership"

local LOST = {
  { "ann's word to bob", { type = "leave_req", from = "ann", to = "bob" }, for_good = true },
  { "bob's view to cho", { type = "view", to = "cho" } }, -- Until dee comes: bob says it again.
}

local function story(seed, mode, lost)
  local group = membership.group {
    seed = seed, latency = "1ms", jitter = "1ms",
    with = { nakack = { retransmission = mode }, fd_all = { timeout = "40s", interval = "8s" } },
  }
  group:form { "ann", "bob", "cho" }
  local rule = { layer = "gms" }
  for key, value in pairs(lost[2]) do rule[key] = value end
  rule = group.sim:drop(rule)
  group:leave("ann"):run "1s"
  assert(group.sim:hits(rule) > 0)
  assert.is_true(group.left.ann.ok and group.left.ann.time <= 1e9)
  if not lost.for_good then group.sim:clear(rule) end
  group:join "dee":wait({ "bob", "cho", "dee" }, 2e9)
  assert.equal("bob", group.channels.cho:view().coordinator)
  local raised = 0
  for _, name in ipairs { "bob", "cho", "dee" } do
    raised = raised + group.channels[name].stack.fd_all.suspected
  end
  assert.is_true(raised <= 3)
  group:close()
end

describe("H10", function()
  for _, lost in ipairs(LOST) do
    for _, mode in ipairs { "nak", "ack" } do
      it(("ends in one view when %s is lost, in %s mode"):format(lost[1], mode), function()
        membership.each_seed(20, function(seed) story(seed, mode, lost) end)
      end)
    end
  end

  it("does not wait for the ack of one whose leave it hears of through another", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", jitter = "1ms" }
      group:form { "ann", "bob", "cho" }
      group.sim:cut { from = "cho", to = "ann" }
      group:leave("cho"):join("dee"):wait({ "ann", "bob", "dee" }, 600e6)
      group:close()
    end)
  end)
end)
