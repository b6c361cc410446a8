-- A layer with a bug, and the shortest way to it.
--
-- `impatient` lets messages rise in the order of a sender's numbers, and gives up on a gap as soon
-- as three messages wait behind it.  Does everybody get everything?  Sixty random steps find
-- that it does not; the scenario is told in a few.

local neap = require "neap"
local scenario = require "neap.scenario"

local at = scenario.at

neap.layer "impatient" {
  doc = "Gives up on a message when three wait behind it.",
  requires = "multicast",
  attrs = { neap.counter { "skipped", unit = "messages", doc = "Given up on." } },
  headers = { id = 2090, { "seq", "clong", "place in the sender's sequence" } },
  open = function(self) self.next = 0 end,
  peer = function() return { next = 0, waiting = {}, count = 0 } end,

  each_down = function(self, m)
    self:put(m, { seq = self.next })
    self.next = self.next + 1
    self:pass_down(m)
  end,

  each_up = function(self, m, p)
    local head = self:get(m)
    if not head or head.seq < p.next then return end
    p.waiting[head.seq], p.count = self:hold(m), p.count + 1
    while p.waiting[p.next] or p.count >= 3 do
      local risen = p.waiting[p.next]
      p.waiting[p.next], p.next = nil, p.next + 1
      if risen then
        p.count = p.count - 1
        self:pass_up(risen)
      else
        self.skipped = self.skipped + 1
      end
    end
  end,
}

local function mine(s)
  return s.stack "mine" { "In order, or so it says.", s.impatient {}, s.udp {} }
end

local failed = scenario.try {
  "everybody gets everything", stack = mine, members = { "ann", "bob" }, seeds = 5,
  report = false,
  schedule = function(draw)
    local steps = {}
    for n = 1, 50 do
      steps[#steps + 1] = at(n * 5 .. "ms") { "send", "ann", tostring(n) }
      if draw:chance(0.3) then
        steps[#steps + 1] = at(n * 5 .. "ms") { "delay", { to = draw:pick { "ann", "bob" },
          layer = "impatient", by = "30ms", times = 1 } }
      end
    end
    return steps
  end,
  never = { ["bob skips one"] = function(members)
    return members.bob and members.bob.impatient.skipped > 0
  end },
}
print(failed and failed.text or "nothing was lost")
