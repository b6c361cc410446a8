-- The defaults of the fault search: on the shipped stacks, and on layers with several time scales.

local neap = require "neap"
local scenario = require "neap.scenario"

local function search(definition)
  definition.search = definition.search or {}
  definition.search.jobs, definition.search.progress = 1, false
  scenario(definition)
end

describe("the default search #once #slow", function()
  for path in io.popen("ls stacks/*.lua"):lines() do
    it("passes on " .. path .. " #heavy", function() search { path, stack = path, seeds = 7 } end)
  end

  -- Returns the highest value that `read` returns for a member at the end of a run.
  local function highest(stack, read)
    local max = 0
    search { stack, stack = stack, seeds = 5, eventually = function(members)
      for _, member in pairs(members) do -- any order: a maximum
        if member:is_open() then max = math.max(max, read(member)) end
      end
      return true
    end }
    return max
  end

  it("causes retransmissions and elections", function()
    assert.is_true(highest("lan", function(m) return m.nakack.xmit_rsps_sent end) > 0)
    assert.is_true(highest("raft", function(m) return m.raft.term end) > 3)
  end)

  it("splits a group for long enough that it has to merge", function()
    local has_merged = false
    local function view(new) has_merged = has_merged or new.merged end
    search { "merge", stack = "jgroups_udp", seeds = 3, on = function() return { view = view } end }
    assert.is_true(has_merged)
  end)

  it("reports traffic that grows slowly as a storm", function()
    local function beat(self) self:after("10ms", beat) end
    local function grow(self)
      beat(self)
      self:after("1s", grow)
    end
    local leak = neap.layer "timer_leak" { doc = "Starts ever more timers.", open = grow }
    local failure = scenario.try { "leak", seeds = 1, shrink = 0, report = false,
      members = { "ann" }, holds_for = "60s", search = { faults = "", budget = 20000, jobs = 1 },
      stack = function(s) return s.stack "leak" { "Leaks.", leak {}, s.udp {} } end }
    assert.equal("storm", failure.kind)
    os.remove(failure.recording)
  end)

  it("reports a member that keeps answering itself as a storm", function()
    local mirror = neap.layer "mirror" { doc = "Answers every message.",
      each_up = function(self) self:pass_down(self:new { body = "x", to = self:address() }) end }
    local failure = scenario.try { "mirror", seeds = 1, shrink = 0, report = false,
      search = { budget = 10000, jobs = 1 },
      stack = function(s) return s.stack "mirror" { "Answers.", mirror {}, s.udp {} } end }
    assert.equal("storm", failure.kind)
    os.remove(failure.recording)
  end)

  it("reaches a long timeout beside a fast heartbeat, and sees no storm in that", function()
    local beats, expiries = 0, 0
    local function beat(self)
      beats = beats + 1
      self:pass_down(self:new { body = "beat" })
      self:after(self.interval, beat)
    end
    local lease = neap.layer "lease" {
      doc = "Sends heartbeats.",
      attrs = { neap.param { "interval", unit = "ns", default = "20ms", doc = "Heartbeats." },
        neap.param { "timeout", unit = "ns", default = "60s", doc = "Lifetime." } },
      open = function(self)
        self:after(self.timeout, function() expiries = expiries + 1 end)
        self:after(self.interval, beat)
      end,
    }
    local function stack(s) return s.stack "lease" { "A lease.", lease {}, s.udp {} } end
    search { "ordinary", stack = stack, seeds = 2, search = { budget = 10000 } }
    assert.is_true(beats < 50000)
    expiries = 0
    search { "slow", stack = stack, seeds = { 10 }, search = { budget = 10000 } }
    assert.is_true(expiries > 0)
  end)
end)
