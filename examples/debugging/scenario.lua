-- Finds a bug in a layer by simulating a random sequence of sends and faults, then shrinks that
-- sequence to the few steps that reproduce the bug.
--
--     neap run examples/debugging/scenario.lua
--
-- The layer `impatient` restores FIFO order, but skips a missing message as soon as three later
-- ones are buffered. It therefore loses messages that were only delayed.

local neap = require "neap"
local scenario = require "neap.scenario"

local at = scenario.at

neap.layer "impatient" {
  doc = "Delivers in FIFO order, but skips a gap once three messages are buffered.",
  requires = "multicast",
  attrs = { neap.counter { "skipped", unit = "messages", doc = "Missing messages skipped." } },
  headers = { { "seq", "clong", "Sequence number, counted per sender." } },
  open = function(self) self.next = 0 end,
  peer = function() return { next = 0, buffered = {}, count = 0 } end,

  each_down = function(self, m)
    self:put(m, { seq = self.next })
    self.next = self.next + 1
    self:pass_down(m)
  end,

  each_up = function(self, m, p)
    local header = self:get(m)
    if not header or header.seq < p.next then return end
    p.buffered[header.seq], p.count = self:hold(m), p.count + 1
    while p.buffered[p.next] or p.count >= 3 do
      local message = p.buffered[p.next]
      p.buffered[p.next], p.next = nil, p.next + 1
      if message then
        p.count = p.count - 1
        self:pass_up(message)
      else
        self.skipped = self.skipped + 1
      end
    end
  end,
}

local function test_stack(s)
  return s.stack "test" { "The layer under test on plain UDP.", s.impatient {}, s.udp {} }
end

local failure = scenario.try {
  "delayed messages are not lost", stack = test_stack, members = { "ann", "bob" }, seeds = 5,
  report = false,
  schedule = function(random)
    local steps = {}
    for n = 1, 50 do
      steps[#steps + 1] = at(n * 5 .. "ms") { "send", "ann", tostring(n) }
      if random:chance(0.3) then
        steps[#steps + 1] = at(n * 5 .. "ms") { "delay", { to = random:pick { "ann", "bob" },
          layer = "impatient", by = "30ms", times = 1 } }
      end
    end
    return steps
  end,
  never = { ["bob skips a message"] = function(members)
    return members.bob and members.bob.stack.impatient.skipped > 0
  end },
}
print(failure and failure.text or "nothing was lost")
