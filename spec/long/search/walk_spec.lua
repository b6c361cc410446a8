-- The untimed walk of a scenario that declares a model.

local Random = require "neap.sim.random"
local Walk = require "neap.scenario.walk"
local attribute = require "neap.runtime.attribute"
local expect = require "support.expect"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local manual = require "neap.sim.manual"
local neap = require "neap"
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"
local subjects = require "long.search.subjects"
local watchdog = require "neap.scenario.watchdog"

local has = expect.has

local function ignore() end

-- Returns a scenario for a layer with these fields, and with further options.
local function define(fields, options)
  fields.doc, fields.fixed_members = "A test.", true
  fields.headers, fields.on = fields.headers or { { "data", "n" } }, fields.on or { data = ignore }
  local layer = neap.layer "walked" (fields)
  local definition = { "walk", model = "asynchronous", seeds = 5,
    stack = function(s) return s.stack "walk" { "A test.", layer {}, s.ping {}, s.udp {} } end }
  for name, value in pairs(options or {}) do definition[name] = value end
  return definition
end

-- Tells a walk from the whole engine, which no real layer should do.
local function is_walk(self) return debug.getmetatable(self) ~= getmetatable(self) end

-- Returns a scenario in which ann sends numbers to bob, who calls `on_number(self, n, m)`.
local function numbered(on_number, options)
  return define({
    durable = { starts = 0, sent = 0 },
    open = function(self) self.starts, self.highest, self.seen = self.starts + 1, 0, {} end,
    each_down = function(self)
      if self.name ~= "ann" then return end
      self.sent = self.sent + 1
      self:send("bob", "data", { n = self.sent })
    end,
    on = { data = function(self, from, h, m)
      if on_number then on_number(self, h.n, m) end
      self.highest, self.seen[h.n] = math.max(self.highest, h.n), true
      self:pass_up(self:new { from = from, body = "n" .. h.n })
    end },
  }, options)
end

local function try(definition)
  definition.report, definition.search = false, definition.search or {}
  definition.search.progress, definition.search.max_faults = false, 3
  local failure, summary = scenario.try(definition)
  if failure and failure.recording then os.remove(failure.recording) end
  return failure, summary
end

local open_walks = {}

local function new_walk(definition)
  definition.search = definition.search or {}
  local spec = runner.prepare(definition)
  table.insert(open_walks, Walk.new(spec, search.plan(spec)))
  return open_walks[#open_walks]
end

after_each(function()
  while open_walks[1] do table.remove(open_walks):close() end
end)

-- Returns a copy that can be compared.
local function plain(value)
  if type(value) ~= "table" then return type(value) == "cdata" and tostring(value) or value end
  local copy = {}
  for key, item in pairs(value) do copy[key] = plain(item) end
  return copy
end

-- Repeats a passing walk on the engine, and compares the members after its last step.
local function assert_agreement(walk, seed)
  local model = walk:run(seed, seed % 20 + 1, Random.new(seed))
  assert.is_nil(model.failure)
  local case, layer, expected, actual = walk:case_of(model, seed), model.group.layer, {}, {}
  case.ends_after_steps = false
  local _, run = runner.run_case(walk.spec, case, { run_schedule = function(run, goal)
    assert.is_nil(runner.advance(run, goal + manual.STEP_NS))
    for _, name in ipairs(case.members) do
      local instance = run.sim.world.manual.members[name].instance
      expected[name] = { received = model.channels[name].received }
      actual[name] = { received = run.channels[name].received }
      for _, field in ipairs(keys.sorted(instance.object)) do
        local is_attribute = type(field) == "string"
          and attribute.find(instance.c.layer, field) ~= nil
        if is_attribute or type(field) == "string" and layer_state.is_data(instance, field) then
          expected[name][field] = plain(model.channels[name][layer][field])
          actual[name][field] = plain(run.channels[name][layer][field])
        end
      end
    end
    return runner.new_failure("step", "the final phase is not needed")
  end })
  run.sim:close()
  assert.same({}, run.counts.refused, "seed " .. seed)
  assert.same(expected, actual, "seed " .. seed)
  assert.equal(#case.members, #keys.sorted(actual))
  return run.counts.performed.restart or 0
end

describe("a walk #once", function()
  for _, name in ipairs { "paxos", "raft", "reconfig", "commit", "abd" } do
    it(("agrees with the engine on %s #slow #heavy"):format(name), function()
      local walk, restarts = new_walk(subjects[name].scenario "none"), 0
      for seed = 1, 30 do restarts = restarts + assert_agreement(walk, seed) end
      assert.is_true(restarts > 10)
    end)
  end

  it("agrees with the engine on omitted fields, bodies and other members #slow", function()
    local function note(self, from, h, m)
      self.last = { from, m.from, m.to, m.body, self:rank(from), h.n, h.ok, h.text, h.list, h.any }
      for other, name in self:others() do self.counts[name] = #other.members end
      self:pass_up(m)
    end
    local walk = new_walk(define {
      headers = { { "note", { "n", "u8" }, { "ok", "flag" }, { "text", "str" }, "any",
        { "list", "list", of = "u8" } }, { "scalar", { "n", "u8" }, { "ok", "flag" } } },
      open = function(self) self.counts = {} end,
      each_down = function(self, m)
        self:broadcast("note", { n = self:random(2) == 0 and 7 or nil }, { body = m.body })
        self:broadcast "scalar"
      end,
      on = { note = note,
        scalar = function(self, _, h, m) self.scalar = { h.n, h.ok, m.body } end },
    })
    for seed = 1, 10 do assert_agreement(walk, seed) end
  end)

  it("agrees with the engine on tables as messages #slow", function()
    local walk = new_walk(define({
      headers = { { "data" }, { "empty" } },
      each_down = function(self, m)
        m.value.n = "changed" -- Each use of the field gives a new table.
        self.asked = { m.value, m.body }
        self:broadcast("data", {}, { body = m.body })
        self:broadcast("empty", {}, { body = "text" })
      end,
      on = { data = function(self, _, _, m) self:pass_up(m) end,
        empty = function(self, _, _, m) self.text = m.value end },
    }, { search = { workload = function(_, member, n) return { "send", member, { n = n } } end } }))
    for seed = 1, 10 do assert_agreement(walk, seed) end
  end)

  it("agrees with the engine on the methods of timers #slow", function()
    local function expire(self) self.expiries = (self.expiries or 0) + 1 end
    local walk = new_walk(define {
      open = function(self) self.a, self.b = self:timer(expire), self:timer(ignore) end,
      each_down = function(self)
        self.a:no_later_than(self:random(3) .. "s")
        if self.b:due() then self.b:cancel() else self.b:start "1s" end
        self.due = self.a:due()
      end,
    })
    for seed = 1, 10 do assert_agreement(walk, seed) end
  end)

  it("agrees with the engine on a layer that sends when it opens #slow", function()
    local function note(self, from, h) table.insert(self.heard, from .. h.n) end
    local walk, restarts = new_walk(define {
      headers = { { "hello", "n" }, { "reply", "n" } }, durable = { starts = 0 },
      open = function(self)
        self.starts, self.heard = self.starts + 1, {}
        self:broadcast("hello", { n = self.starts })
        self:send("cho", "reply", { n = 0 })
      end,
      each_down = ignore,
      on = { reply = note, hello = function(self, from, h)
        note(self, from, h)
        self:send(from, "reply", h)
      end },
    }), 0
    for seed = 1, 30 do restarts = restarts + assert_agreement(walk, seed) end
    assert.is_true(restarts > 10)
  end)
end)

describe("a scenario with a model #once", function()
  it("reports manual steps that fail on the engine, with any number of jobs #slow", function()
    local function find(jobs, seeds)
      local definition = subjects.paxos.scenario "any_value"
      definition.search, definition.seeds = { jobs = jobs }, seeds
      return try(definition)
    end
    local one, three = find(1), find(3)
    assert.same(one.case, three.case)
    assert.same(one.case, find(1, { one.seed }).case)
    assert.equal(3, #one.case.members)
    assert.is_true(#one.case.steps <= 20)
    has(one.text, "two values are chosen")
    has(one.text, "manual steps, found in the asynchronous model")
    has(one.text, '{ "deliver", ')
  end)

  for name, is_wrong in pairs { -- any order: the cases are independent
    duplicate = function(self, n) return self.seen[n] end,
    reorder = function(self, n) return n < self.highest and not self.seen[n] end,
    loss = function(self, n) return n > self.highest + 1 end,
    restart = function(self) return self.starts > 1 end,
  } do
    it(("needs the fault %s for a failure that only it can cause #slow"):format(name), function()
      local function search_with(faults)
        return try(numbered(function(self, n)
          if is_wrong(self, n) then self:violation "is wrong" end
        end, { search = { faults = faults } }))
      end
      assert.equal("walked", search_with(name).case.manual)
      local others = name == "loss" and "duplicate" or name == "reorder" and "loss duplicate"
        or name == "duplicate" and "loss reorder" or "loss duplicate reorder"
      local failure, summary = search_with(others)
      assert.is_nil(failure)
      assert.same({ 100, 0 }, { summary.walk.walks, summary.walk.unconfirmed })
    end)
  end

  it("fires a timer that is not due first #slow", function()
    local failure = try(define {
      open = function(self)
        self:after("1ms", function() self.is_flushed = true end)
        self.close = self:after("1h", function() assert(self.is_flushed) end)
      end, each_down = ignore })
    assert.same({ "fire", "close" }, { failure.case.steps[1][1], failure.case.steps[1][3] })
  end)

  it("loses a member's message to itself in a restart #slow", function()
    local failure = try(define({ durable = { highest = 0 },
      each_down = function(self)
        if self.name ~= "ann" or self.sent and self.highest < self.sent then return end
        self.sent = self.highest + 1
        self:broadcast("data", { n = self.sent })
      end,
      on = { data = function(self, _, h)
        assert(h.n > self.highest)
        self.highest = h.n
      end } }, { search = { faults = "restart" }, seeds = 50, net = { sync_time = "10ns" } }))
    has(failure.text, '{ "hold_own", "ann" }')
  end)

  it("loses a delivery whose write survives a restart #slow", function()
    local failure = try(define({ durable = { bodies = {} },
      open = function(self) self.has_restarted = self.bodies[1] ~= nil end,
      each_down = function(self, m)
        table.insert(self.bodies, m.body)
        self:pass_up(m)
      end }, { members = { "ann" }, search = { faults = "restart" }, seeds = 50,
      always = function(members)
        local layer = members.ann.walked
        return layer.has_restarted or #members.ann.received == #layer.bodies
      end, net = { sync_time = "10ns" } }))
    has(failure.text, '{ "stall_disk", "ann" }')
  end)

  it("does not reduce a trace by skipping messages if none may be lost #slow", function()
    local failure = try(numbered(function(_, n) assert(n < 3) end, { search = { faults = "" } }))
    assert.equal("error", failure.kind)
    assert.equal(6, #failure.case.steps)
    failure = try(numbered(function(_, n) assert(n < 3) end, { search = { faults = "loss" } }))
    assert.equal(4, #failure.case.steps)
  end)

  it("checks conditions, the layer's invariants and a register's history #slow", function()
    local failure = try(numbered(nil, { always = function(members)
      return members.bob.walked.highest < 2 or #members.bob.received == 0
    end }))
    assert.same({ "always", "walked" }, { failure.kind, failure.case.manual })
    failure = try(define {
      each_down = function(self) self.is_broken = true end,
      check = function(self) assert(not self.is_broken) end })
    assert.same({ 1, "walked" }, { #failure.case.steps, failure.case.manual })
    failure = try(define({ each_down = function(self, m)
      self.value = m.body:match "^write (.*)" or self.value
      self:pass_up(self:new { body = self.value or "" })
    end }, { workload = "register" }))
    assert.same({ "history", 2, "walked" },
      { failure.kind, #failure.case.steps, failure.case.manual })
  end)

  it("gives each call of a condition its own copy of a field #slow", function()
    local failure = try(numbered(nil, { search = { faults = "" }, always = { function(members)
      members.bob.walked.seen[1] = nil
      return not members.bob.walked.seen[1]
    end, function(members)
      return members.bob.walked.highest == 0 or members.bob.walked.seen[1]
    end }, never = { two = function(members) return members.bob.walked.seen[2] end } }))
    assert.same({ "two", "walked" }, { failure.subject, failure.case.manual })
  end)

  it("confirms a failure of a layer that has another name #slow", function()
    local layer = neap.layer "renamed" { doc = "A test.", fixed_members = true,
      headers = { { "data" } }, each_down = function(self) self:send("bob", "data") end,
      on = { data = function(self, from) self.from = from end } }
    local failure = try { "as", model = "asynchronous", seeds = 1,
      never = function(members) return members.bob.mine.from == "ann" end,
      stack = function(s)
        return s.stack "as" { "A test.", layer { as = "mine" }, s.ping {}, s.udp {} }
      end }
    assert.same({ 2, "renamed" }, { #failure.case.steps, failure.case.manual })
  end)

  for name, example in pairs { -- any order: the cases are independent
    ["a copy"] = { faults = "loss reorder", wrong = { 1, 1 }, fixed = { 1 }, seen = "11" },
    ["overtaking"] = { faults = "duplicate", wrong = { 2, 1 }, fixed = { 1, 2 }, seen = "2" },
  } do
    it(("gives a case that does not fail by %s after a fix #slow"):format(name), function()
      local sends = example.wrong
      local definition = define({
        open = function(self) self.seen = "" end,
        each_down = function(self)
          if self.name ~= "ann" or self.has_sent then return end
          for _, n in ipairs(sends) do self:send("bob", "data", { n = n }) end
          self.has_sent = true
        end,
        on = { data = function(self, _, h)
          self.seen = self.seen .. h.n
          assert(self.seen ~= example.seen)
        end },
      }, { search = { faults = example.faults } })
      local case = try(definition).case
      sends = example.fixed
      local failure, run = runner.run_case(runner.prepare(definition), case, {})
      run.sim:close()
      assert.is_nil(failure)
      assert.truthy(next(run.counts.refused))
    end)
  end

  it("removes a round of steps that can only go together #slow", function()
    local function tick(self)
      self.ticks = (self.ticks or -1) + 1
      self:after("1s", tick)
    end
    local walk = new_walk(define { open = tick,
      each_down = function(self) assert(self.ticks % 7 ~= 1) end })
    local setup, trace = walk:setup(runner.DEFAULT_MEMBERS, {}), {}
    for index = 1, 15 do trace[index] = { setup.group.members.ann, "fire" } end
    trace[16] = { setup.group.members.ann, "send", "m" }
    watchdog.enable(function()
      local run = walk:run_trace(setup, 1, trace)
      assert.equal(2, #walk:reduce(run, 1).trace)
    end)
  end)

  it("counts a failure that the engine does not repeat #slow", function()
    local failure, summary = try(numbered(function(self) assert(not is_walk(self), "odd") end))
    assert.is_nil(failure)
    assert.is_true(summary.walk.unconfirmed > 0)
    has(tostring(summary), "failures that the engine did not confirm, such as: error: ")
    has(summary.walk.first_unconfirmed, "odd")
  end)

  it("leaves an endless loop to the timed search #slow", function()
    local seconds = watchdog.seconds
    finally(function() watchdog.seconds = seconds end)
    watchdog.seconds = 0.3
    local failure = try(numbered(function(self) repeat until not self end))
    assert.equal("loop", failure.kind)
    has(failure.summary, "walk_spec.lua")
    local _, summary = try(numbered(function(self) repeat until not is_walk(self) end))
    assert.equal(5, summary.runs)
    has(tostring(summary), "declined, because a walk did not finish: endless loop at ")
  end)

  it("leaves a crash of a worker to the timed search #slow", function()
    local _, summary = try(numbered(function(self)
      if is_walk(self) then require("ffi").C.neap_workers_exit(3) end
    end, { search = { jobs = 2 } }))
    assert.equal(5, summary.runs)
    has(summary.walk.declined, "exit status 3")
  end)

  it("says what it cannot run, and leaves that to the timed search #slow", function()
    for text, definition in pairs { -- any order: the cases are independent
      ["self:now"] = numbered(function(self) return self:now() end),
      ["self:view"] = numbered(function(self) pcall(self.view, self) end),
      ["sim:now"] = numbered(nil, { always = function(_, sim) return sim:now() end }),
      ["channel.udp"] = numbered(nil, { always = function(members) return members.ann.udp end }),
      ["the option 'on'"] = numbered(nil, { on = function() end }),
      ["this stack; it needs"] = numbered(nil, { stack = "bare" }),
      ["workload steps other"] = numbered(nil, { search = { workload = function(_, _, n)
        return { "send", "ann", "m" .. n, { oob = true } }
      end } }),
    } do
      local failure, summary = try(definition)
      assert.is_nil(failure)
      assert.equal(5, summary.runs)
      has(tostring(summary), "walk: declined, because it does not support " .. text)
    end
  end)

  it("is suggested only if the stack and the options allow walks #slow", function()
    local function summary_without_model(options)
      local definition = numbered(nil, options)
      definition.model = nil
      return tostring(select(2, try(definition)))
    end
    has(summary_without_model(), 'does not depend on timing, model = "asynchronous"')
    assert.is_nil(summary_without_model { on = ignore }:find "model")
  end)

  it("rejects another model, and one that has no effect", function()
    has(select(2, pcall(try, numbered(nil, { model = "sync" }))), 'must be "asynchronous"')
    has(select(2, pcall(scenario.try, numbered(nil, { schedule = {} }))), "has no effect")
  end)
end)
