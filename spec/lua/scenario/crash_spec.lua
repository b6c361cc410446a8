-- A crash is final, hits only a minority, and stays that way when a failure is shrunk.

local has = require("support.expect").has
local keys = require "neap.base.keys"
local neap = require "neap"
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"

local at = scenario.at

local function try(spec)
  spec[1], spec.stack, spec.report = "test", spec.stack or "bare", false
  spec.seeds, spec.within = spec.seeds or 1, "2s"
  local failure, summary = scenario.try(spec)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure, summary
end

-- Calls `check` with the case that a search draws for each of some seeds.
local function each_case(definition, check)
  definition[1], definition.stack, definition.holds_for = "test", "bare", "0ms"
  definition.search.period = "10ms"
  local spec = runner.prepare(definition)
  local plan = search.plan(spec)
  for seed = 1, 30 do
    local failure, case = search.explore(spec, plan, seed)
    assert.is_nil(failure and failure.summary)
    check(case)
  end
end

local function count(list, action)
  local n = 0
  for _, item in ipairs(list) do
    if item == action or item[1] == action then n = n + 1 end
  end
  return n
end

describe("the step crash", function()
  it("hides the member from conditions, and no later step restarts it", function()
    local has_run
    assert.is_nil((try { schedule = { { "crash", "ann" }, { "restart", "ann", expect = "closed" },
        at "1s" (function(members) has_run = members.ann:is_open() end) },
      always = function(members) return not members.ann or members.ann:is_open() end,
      eventually = function(members) return members.bob and not members.ann end }))
    assert.is_false(has_run)
  end)

  it("is named when a condition needs the member #slow", function()
    for _, condition in ipairs { function(members) return members.ann end,
      function(members) return members.ann.received end } do
      has(try { schedule = { { "crash", "ann" } }, eventually = condition }.text,
        "crashed for good: ann. Conditions do not get such members.")
    end
  end)

  it("still hits a minority after shrinking", function()
    local failure = try { members = { "ann", "bob", "cho", "dee", "eve" },
      schedule = { at "1ms" { "crash", "ann" } },
      never = function(members, sim) return sim:now() > 100e6 and not members.ann end }
    assert.equal(3, #failure.case.members)
  end)
end)

describe("the search #once", function()
  it("crashes and wipes a minority, and then leaves the crashed alone #slow", function()
    local crashes = 0
    each_case({ search = { faults = "crash wipe restart pause drop" } }, function(case)
      local crashed, lost = {}, {}
      for _, step in ipairs(case.steps) do
        local action, name = step[1], step[2]
        assert(not crashed[name] or action == "restart" or action == "resume", action)
        if action == "crash" then crashed[name] = true end
        if action == "crash" or action == "wipe" then lost[name] = true end
      end
      assert.is_true(2 * #keys.sorted(lost) < #case.members)
      assert.equal(count(case.steps, "crash"), count(case.faults, "crash"))
      crashes = crashes + #keys.sorted(crashed)
    end)
    assert.is_true(crashes > 0)
  end)

  it("lets some restarts wait, unless a condition would see the stopped member #slow", function()
    local function all_run(members)
      for _, member in pairs(members) do
        if not member:is_open() then return false end
      end
      return true
    end
    local kills = 0
    each_case({ search = { faults = "restart" }, eventually = all_run }, function(case)
      kills = kills + count(case.steps, "kill")
    end)
    assert.is_true(kills > 0)
    each_case({ search = { faults = "restart" }, always = all_run }, function(case)
      assert.equal(0, count(case.steps, "kill"))
    end)
  end)

  it("crashes no voter before a raft cluster has been founded #slow", function()
    local failure = scenario.try { "raft", stack = "raft", workload = "log", seeds = 30,
      report = false, search = { faults = "crash", max_faults = 1, progress = false } }
    assert.is_nil(failure and failure.text)
  end)

  it("does not shrink a failure by removing listed members #slow", function()
    local layer = neap.layer "waits_for_all" {
      doc = "Counts the answers to a request.",
      fixed_members = true, headers = { { "ask" }, { "answer" } },
      each_down = function(self)
        self.answers = 0
        self:broadcast "ask"
      end,
      on = {
        ask = function(self, from) self:send(from, "answer") end,
        answer = function(self) self.answers = self.answers + 1 end,
      },
    }
    local failure = scenario.try { "all", report = false, seeds = 1, within = "1s",
      stack = function(s)
        return s.stack "all" { "A test.", layer { members = "ann,bob,cho" }, s.ping {}, s.udp {} }
      end,
      schedule = { { "crash", "bob" }, { "send", "ann", "x" } },
      holds_for = "5s", never = function(members, sim)
        return sim:now() > 2e9 and members.ann.waits_for_all.answers == 2
      end }
    os.remove(failure.recording)
    assert.same({ "ann", "bob", "cho" }, failure.case.members)
    assert.equal(1, count(failure.case.steps, "crash"))
  end)

  it("refuses crash where no member can crash", function()
    local two = { "ann", "bob" }
    has(select(2, pcall(try, { members = two, search = { faults = "crash" } })), "3 members, got 2")
    assert.is_nil(select(2, try { members = two, seeds = 3, search = { jobs = 1 } }).faults.crash)
  end)

  it("fails a broadcast that does not relay #slow", function()
    local function repeat_until_acked(self, to, body)
      if self.acked[to .. body] then return end
      self:send(to, "data", { body = body })
      self:after("100ms", function() repeat_until_acked(self, to, body) end)
    end
    local direct = neap.layer "direct" {
      doc = "Only the sender repeats a message.", fixed_members = true,
      headers = { { "data", "body" }, { "ack", "body" } },
      open = function(self) self.acked, self.seen = {}, {} end,
      each_down = function(self, m)
        for _, to in ipairs(self.members) do repeat_until_acked(self, to, m.body) end
      end,
      on = {
        ack = function(self, from, fields) self.acked[from .. fields.body] = true end,
        data = function(self, from, fields)
          self:send(from, "ack", fields)
          if not self.seen[fields.body] then self:pass_up(self:new { body = fields.body }) end
          self.seen[fields.body] = true
        end,
      },
    }
    local function find(faults)
      return try { workload = "broadcast", seeds = 40, shrink = 100,
        search = { faults = faults, period = "100ms", max_faults = 4, jobs = 1, progress = false },
        stack = function(s) return s.stack "t" { "A test.", direct {}, s.ping {}, s.udp {} } end }
    end
    assert.is_nil((find "loss"))
    local failure = find "loss crash"
    has(failure.text, "does not reach every member", '{ "crash", ')
    assert.equal(3, #failure.case.members)
  end)
end)

describe("a function step that applies a fault", function()
  local function kill_ann(members, sim) sim:kill(members.ann) end
  local function restart_ann(_, sim) sim:restart "ann" end
  local function has_hello(members) return members.ann and members.ann.received[1] == "hello" end

  it("is shrunk like the fault #slow", function()
    local failure = try { eventually = has_hello,
      schedule = { { "drift", "bob", 1.01 }, kill_ann, at "10ms" { "send", "bob", "hello" } } }
    has(failure.text, "shrunk to 2 of 3 steps")
  end)

  it("is not made to last by removing the step that ends it #slow", function()
    local failure = try { eventually = has_hello,
      schedule = { kill_ann, at "10ms" { "send", "bob", "hello" }, at "1s" (restart_ann) } }
    has(failure.text, "shrunk to ")
    assert.equal(1, count(failure.case.steps, restart_ann))
  end)

  it("ends the run when it raises an error", function()
    local now
    local failure = try { shrink = 0, schedule = { function()
      neap.sleep "10ms"
      error "broken"
    end }, always = function(_, sim) now = sim:now(); return true end }
    assert.is_true(now <= failure.at)
  end)
end)
