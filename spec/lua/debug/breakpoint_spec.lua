-- Breakpoints and single-stepping, and the invariant that they do not change a run.

local PRIVATE = require "neap.runtime.private"
local World = require "neap.runtime.world"
local core = require "neap.core"
local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"
local run_to = require "support.run_to"

-- Sets a breakpoint, has ann send five messages, and runs until the breakpoint is hit.
local function stop_at(when, options)
  local g = group.new(options)
  local id = g.sim:stop_when(when)
  for i = 1, 5 do g.ann:send(tostring(i)) end
  local ok, code, where = g.sim:run "2s"
  assert.is_nil(ok)
  assert.equal("stopped", code)
  return g, where, id
end

local function run_without_stop(g)
  assert.is_true(g.sim:run "2s")
end

local function turns_of(channel) return tonumber(channel[PRIVATE].pointer.stack.turns) end

describe("a breakpoint", function()
  it("stops before a message enters a layer and reports the location #slow", function()
    local g, where, id = stop_at { member = "bob", layer = "nakack", header = "nakack", seqno = 4 }
    assert.equal("bob nakack up ann", table.concat({ where.member, where.layer, where.kind,
      where.from }, " "))
    assert.equal(id, where.stop)
    assert.truthy(tostring(where):match("^stopped at 6001ms, turn %d+: bob, up into nakack: "
      .. "nakack msg #3%.%.7 from ann %(message 2 of 5%); stop 1$"), tostring(where))
    assert.equal("", g:received "bob")
    assert.equal(6001e6, g.sim:now())
    g.sim:stop_clear(id)
    run_without_stop(g)
    assert.equal("1 2 3 4 5", g:received "bob")
  end)

  it("matches on direction, body, type and range, and can be hit repeatedly", function()
    local _, where = stop_at { direction = "down", body = "3" }
    assert.equal("ann rsvp down", table.concat({ where.member, where.layer, where.kind }, " "))
    _, where = stop_at { member = "cho", layer = "app", header = "nakack", seqno = { 4, 9 } }
    assert.equal("app", where.layer)
    local g = stop_at { member = "cho", header = "nakack", type = "msg" }
    local _, code, second = g.sim:run "1s"
    assert.equal("stopped", code)
    assert.truthy(second.layer ~= where.layer)
  end)

  it("reports a seqno that is too large for a Lua number as a string", function()
    local _, where = stop_at({ member = "bob", layer = "nakack", header = "nakack", type = "msg" },
      { with = { nakack = { first_seqno = "9223372036854775800" } } })
    assert.matches("^92233720368547758%d%d$", where.seqno)
  end)

  it("matches only the given view number, including 0 and 1", function()
    local g = group.new()
    for number = 0, 3 do g.sim:stop_when { view = number } end
    g.sim:kill "cho"
    g.sim:run "2min"
    for index, stop in ipairs(g.sim:stops()) do assert.equal(index == 4, stop.hits > 0) end
  end)

  it("matches events, views and timers", function()
    local g = group.new()
    g.sim:stop_when { view = true, member = "ann", layer = "app" }
    g.sim:kill "cho"
    local _, _, where = g.sim:run "2min"
    assert.equal("app event up view", table.concat({ where.layer, where.kind, where.label }, " "))
    assert.equal(3, #g.ann:view().members)
    g.sim:stop_clear()
    g.sim:stop_when { timer = true, layer = "stable", member = "bob" }
    _, _, where = g.sim:run "2min"
    assert.truthy(tostring(where):find("bob, a timer of stable", 1, true), tostring(where))
    local rounds = g.bob.stack.stable.votes_sent
    g.sim:stop_clear()
    g.sim:step()
    g.sim:step()
    assert.is_true(g.bob.stack.stable.votes_sent >= rounds)
    g.sim:stop_when { event = "suspect" }
    fails("did you mean 'suspect'", g.sim.stop_when, g.sim, { event = "suspekt" })
  end)

  it("matches packets, and counters that change or cross a limit", function()
    local g = group.new()
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", seqno = 3, times = 1 }
    g.sim:stop_when { packet = "lost" }
    g.ann:send "x"
    local _, _, where = g.sim:run "2s"
    assert.truthy(tostring(where):find("ann, lost on the wire: dropped by a rule", 1, true),
      tostring(where))
    g.sim:stop_clear()
    g.sim:stop_when { packet = "arrived", header = "nakack", type = "highest", seqno = 3,
      from = "ann", to = "cho" }
    where = select(3, g.sim:run "2s")
    assert.equal("arrived cho", where.kind .. " " .. where.member)
    g.sim:stop_clear()
    g.sim:stop_when { counter = "cho.nakack.xmit_reqs_sent" }
    g.sim:stop_when { member = g.cho, layer = "nakack", counter = "received", above = 1 }
    _, _, where = g.sim:run "2s"
    assert.truthy(tostring(where):find("cho.nakack.xmit_reqs_sent is 1, was 0", 1, true),
      tostring(where))
    _, _, where = g.sim:run "2s"
    assert.truthy(tostring(where):find("cho.nakack.received is 2, was 1", 1, true),
      tostring(where))
    run_without_stop(g)
    fails("'below' require the option 'counter'", g.sim.stop_when, g.sim, { above = 3 })
    fails("nakack has no attribute 'nacs'", g.sim.stop_when, g.sim, { counter = "cho.nakack.nacs" })
  end)

  it("evaluates a predicate and reports an error in it", function()
    local bodies = {}
    local g, where = stop_at { member = "bob", layer = "frag", where = function(event)
      for _, m in ipairs(event.messages or {}) do
        bodies[#bodies + 1] = m.body
        if m.body == "2" then return true end
      end
    end }
    assert.equal("frag", where.layer)
    assert.equal("1 2", table.concat(bodies, " "))
    g.sim:stop_clear()
    g.sim:stop_when(function() error "oh" end)
    where = select(3, g.sim:run "1s")
    assert.truthy(tostring(where):find("error in breakpoint condition:", 1, true), tostring(where))
    assert.is_nil(tostring(where):find("traceback", 1, true))
  end)

  it("honours `times`, and can be listed and cleared", function()
    local g = group.new()
    local id = g.sim:stop_when { member = "bob", layer = "app", header = "nakack", times = 1 }
    g.sim:stop_when { member = g.cho, layer = "nakack", direction = "up", seqno = 77 }
    g.ann:send "a"
    assert.is_nil(g.sim:run "1s")
    run_without_stop(g)
    g.ann:send "b"
    run_without_stop(g)
    local list = g.sim:stops()
    assert.equal('header = "nakack", layer = "app", member = "bob", times = 1', list[1].when)
    assert.equal("1 0", list[1].hits .. " " .. list[2].hits)
    assert.is_true(g.sim:stop_clear(id))
    assert.is_false(g.sim:stop_clear(id))
    assert.equal(1, #g.sim:stops())
  end)

  it("works on the headers and counters of a Lua layer", function()
    local lua = neap.layer "lua_stops" {
      doc = "Counts messages and raises an error on the third.",
      headers = { id = 3990, { "n", "u32", "a number" } },
      attrs = { neap.counter { "seen", doc = "Messages received from below." } },
      down = function(self, batch)
        for m in batch:each() do
          self:put(m, { n = 7 })
          self:pass_down(m)
        end
      end,
      up = function(self, batch)
        for m in batch:each() do
          self.seen = self.seen + 1
          if self.seen == 3 then error "the third" end
          self:pass_up(m)
        end
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "With a layer in Lua.", s.before("frag", lua {}) })
    end)
    local sim = neap.sim { latency = "1ms" }
    local ann = sim:join("g", { stack = stack, name = "ann" })
    local bob = sim:join("g", { stack = stack, name = "bob" })
    local received = {}
    bob:on("message", function(msg) received[#received + 1] = msg.body end)
    sim:run "3s"
    ann:send "x"
    sim:stop_when { member = "bob", layer = "lua_stops", header = "lua_stops", n = 7, times = 1 }
    sim:stop_when { counter = "bob.lua_stops.seen" }
    local where = select(3, sim:run "1s")
    assert.equal("lua_stops up", where.layer .. " " .. where.kind)
    assert.equal(7, sim:held()[1].lua_stops.n)
    sim:held_edit(1, { body = "y", lua_stops = { n = 9 } })
    where = select(3, sim:run "1s")
    assert.truthy(tostring(where):find("bob.lua_stops.seen is 1, was 0", 1, true), tostring(where))
    sim:run "1s"
    assert.equal("y", table.concat(received, " "))
    sim:stop_clear()
    for i = 1, 4 do ann:send(tostring(i)) end
    fails("layer lua_stops stopped its stack: ", sim.run, sim, "1s")
  end)

  describe("with a Lua layer's plain fields and untyped header", function()
    local stamps = neap.layer "lua_stamps" {
      doc = "Stamps messages.",
      headers = { { "stamp", { "ts", "value" } } },
      open = function(self) self.clock, self.phase, self.log = 0, "idle", {} end,
      down = function(self, batch)
        for m in batch:each() do self:pass_down(self:put(m, { ts = 1 })) end
      end,
      up = function(self, batch)
        for m in batch:each() do
          self.clock, self.phase = self.clock + 1, "busy"
          self.last = self:get(m).ts
          self:pass_up(m)
        end
      end,
    }
    local sim, ann, bob
    before_each(function()
      local stack = neap.stack(function(s)
        return s.extend("lan", { s.before("rsvp", stamps {}) })
      end)
      sim = neap.sim { latency = "1ms" }
      ann = sim:join("g", { stack = stack, name = "ann" })
      bob = sim:join("g", { stack = stack, name = "bob" })
      sim:run "3s"
    end)
    after_each(function() sim:close() end)

    local function reasons(options)
      local list, id = {}, sim:stop_when(options)
      for _ = 1, 3 do
        ann:send "x"
        local _, code, where = sim:run "1s"
        if code then list[#list + 1] = where.reason:match "stamps%.(.*)" end
        assert(sim:run "1s")
      end
      sim:stop_clear(id)
      return table.concat(list, "; ")
    end

    it("stops when a number changes or crosses a limit, and if a predicate holds", function()
      local counter = "bob.lua_stamps.clock"
      assert.equal("clock is 1, was 0; clock is 2, was 1; clock is 3, was 2",
        reasons { counter = counter })
      assert.equal("clock is 5, was 4", reasons { counter = counter, above = 4 })
      assert.equal("clock is 8, was 7",
        reasons { counter = counter, where = function() return bob.lua_stamps.clock == 8 end })
    end)

    it("stops when a string changes", function()
      assert.matches("^phase is .busy., was .idle.$", reasons { counter = "bob.lua_stamps.phase" })
    end)

    it("stops when a field is first set", function()
      assert.equal("last is 1, was nil", reasons { counter = "bob.lua_stamps.last" })
    end)

    it("refuses a table and a misspelt field", function()
      fails("lua_stamps.log is a table", sim.stop_when, sim, { counter = "bob.lua_stamps.log" })
      fails("clok", sim.stop_when, sim, { counter = "bob.lua_stamps.clok" })
    end)

    it("puts any value into the header of one held message", function()
      sim:stop_when { member = "bob", layer = "lua_stamps", direction = "up" }
      for _, value in ipairs { 7, -0.5, "text", false, { name = "n", 2 } } do
        ann:send "x"
        sim:run "1s"
        sim:held_edit(1, { lua_stamps = { ts = value } })
        assert(sim:run "1s")
        assert.same({ value, 1 }, { bob.lua_stamps.last, ann.lua_stamps.last })
      end
    end)
  end)

  it("rejects conditions that can never match", function()
    local g = group.new()
    local sim = g.sim
    fails("no layer called 'nakak' has a header", sim.stop_when, sim, { header = "nakak" })
    fails("unknown layer 'nakak' (did you mean 'nakack'?)", sim.stop_when, sim,
      { layer = "nakak" })
    fails("unknown layer 'nakak' (did you mean 'nakack'?)", sim.trace, sim,
      { layer = "nakak" })
    local _, warning = sim:stop_when { member = "bib", layer = "nakack" }
    assert.equal(
      "member 'bib' has not joined yet (did you mean 'bob'?); this applies once it joins", warning)
    fails("no header has a field 'seqn'", sim.stop_when, sim, { seqn = 5 })
    fails("filter option 'direction' must be 'up' or 'down'",
      sim.stop_when, sim, { direction = "left" })
    fails("cannot be combined with 'event'", sim.stop_when, sim, { event = true, seqno = 5 })
    fails("'direction' does not apply to drops, timers or packets", sim.stop_when, sim,
      { timer = true, direction = "up" })
    fails("stop_when: expected a condition", sim.stop_when, sim, {})
    fails("filter option 'packet' must be true, 'sent', 'arrived' or 'lost'",
      sim.stop_when, sim, { packet = "gone" })
  end)
end)

-- ---- Resuming -----------------------------------------------------------------------------------

local function uninterrupted(sim, time) sim.world:drive(sim:now() + time) end

local function by_steps(sim, time)
  local goal = sim:now() + time
  repeat
    local result = sim.world:drive(goal, false, nil, { once = true })
  until result == "time"
end

local function by_breakpoints(sim, time)
  local goal = sim:now() + time
  if #sim:stops() == 0 then
    sim:stop_when { direction = "up" }
    sim:stop_when { timer = true, member = "bob" }
    sim:stop_when { direction = "down", layer = "nakack" }
    sim:stop_when { packet = true }
  end
  while sim.world:drive(goal) == "halt" do rawset(sim, "halts", (sim.halts or 0) + 1) end
end

-- Runs a group with packet loss, a pause and yielding callbacks, using `advance` to move time.
-- Returns the hash of the run and the messages delivered to bob.
local function run_faulty(seed, advance)
  local g
  g = group.new { seed = seed, loss = 0.2, message = function(self, name, msg)
    if msg.body == "3" then require("neap").sleep "1ms" end
    table.insert(self.bodies[name], msg.body)
  end }
  for i = 1, 5 do g.ann:send(tostring(i)) end
  g.sim:spawn(function()
    require("neap").sleep "4ms"
    g.cho:send "late"
  end)
  advance(g.sim, 20e6)
  g.sim:pause "bob"
  advance(g.sim, 20e6)
  g.sim:resume "bob"
  advance(g.sim, 40e6)
  assert.is_true(advance ~= by_breakpoints or g.sim.halts > 50)
  return g.sim:hash() .. " " .. g:received "bob"
end

describe("a simulation that was halted", function()
  it("produces the same run as an uninterrupted one #slow", function()
    for seed = 1, 5 do
      local expected = run_faulty(seed, uninterrupted)
      assert.equal(expected, run_faulty(seed, by_steps), "steps, seed " .. seed)
      assert.equal(expected, run_faulty(seed, by_breakpoints), "stops, seed " .. seed)
    end
  end)

  it("produces the same hash for a swarm run #slow", function()
    local swarm, drive = require "long.swarm.swarm", World.drive
    local probabilities = swarm.probabilities
    -- Disable the faults that strike at a chosen message, because they use breakpoints themselves.
    swarm.probabilities =
      setmetatable({ crash_points = 0, merge_points = 0 }, { __index = probabilities })
    local _, _, first = swarm.try(3)
    local halts = 0
    -- Replace the simulator's main loop with one that sets breakpoints and resumes after each. With
    -- seed 3, a breakpoint is hit while a stack is already scheduled to run again.
    function World:drive(goal, settle, finished)
      if not self.stops_set then
        self.stops_set = true
        self.sim:stop_when { event = true, direction = "down" }
        self.sim:stop_when { event = "view" }
      end
      while true do
        local result = drive(self, goal, settle, finished)
        if result ~= "halt" then return result end
        halts = halts + 1
      end
    end
    local _, _, second = swarm.try(3)
    World.drive, swarm.probabilities = drive, probabilities
    assert.is_true(halts > 1000)
    assert.equal(first.hash, second.hash)
  end)

  it("has a position that run_to reaches in another run #slow", function()
    local positions, states = {}, {}
    local function visit(sim, time)
      local goal = sim:now() + time
      sim:stop_when { member = "bob", direction = "up" }
      sim:stop_when { timer = true, member = "cho" }
      while sim.world:drive(goal) == "halt" do
        positions[#positions + 1] = sim:position()
        states[#states + 1] = sim:hash() .. " " .. tostring(sim:held())
      end
    end
    local function begin()
      local g = group.new { seed = 9, loss = 0.2 }
      for i = 1, 5 do g.ann:send(tostring(i)) end
      return g.sim
    end
    visit(begin(), 30e6)
    assert.is_true(#positions > 10)
    for index = 1, #positions, 3 do
      local sim = begin()
      run_to(sim, positions[index])
      assert.equal(states[index], sim:hash() .. " " .. tostring(sim:held()))
    end
  end)

  it("allows closing, killing and pausing in the middle of a turn", function()
    for _, action in ipairs { "close", "kill", "resume" } do
      local g = stop_at { member = "bob", layer = "stable", direction = "up" }
      if action == "close" then
        g.sim:close()
      elseif action == "kill" then
        assert.is_true(g.sim:kill "bob")
        assert.is_nil(g.sim:held())
        assert.is_false(g.sim:stopped().mid_turn)
        g.sim:stop_clear()
        run_without_stop(g)
        assert.equal("1 2 3 4 5", g:received "cho")
      else
        g.sim:pause "bob"
        g.sim:stop_clear()
        run_without_stop(g)
        assert.equal("", g:received "bob")
        g.sim:resume "bob"
        run_without_stop(g)
        assert.equal("1 2 3 4 5", g:received "bob")
      end
    end
  end)
end)

describe("sim:step", function()
  it("advances by one turn, packet, timer or round of callbacks", function()
    local g = group.new()
    g.ann:send "x"
    local events = g.sim:step()
    assert.truthy(tostring(events):find("ann      rsvp           down", 1, true), tostring(events))
    for _, event in ipairs(events) do assert.equal("ann", event.member) end
    local steps = 0
    assert.is_true(g.sim:run_until(function()
      steps = steps + 1
      return g:received "cho" == "x"
    end))
    assert.is_true(steps > 3 and g.sim:now() <= 6002e6)
    assert.equal("timeout", (select(2, g.sim:run_until(function() end, "1ms"))))
  end)

  it("advances time while a predicate calls a read-only operation", function()
    local sim = require("neap").sim { seed = 1 }
    local ann, polls = sim:join("g", { stack = "lan", name = "ann" }), 0
    assert.is_true(sim:run_until(function()
      polls = polls + 1
      assert(polls < 10000, "the time does not advance")
      return #ann.stack.rsvp:list_pending() == 0 and ann:view()
    end))
    sim:close()
  end)

  it("leaves the simulation usable after an invalid argument", function()
    local g = group.new()
    fails("step_paused: expected a member name or channel", g.sim.step_paused, g.sim, true)
    for _, call in ipairs { "sim_step", "sim_kill", "sim_view", "inspect", "op", "packet_buffer",
      "open", "run", "step", "state_digest" } do
      fails("bad argument", core[call], g.sim.handle, {}, {}, {}, {}, {})
    end
    fails("there is no channel 0", core.leave, g.sim.handle, {})
    run_without_stop(g)
    g.sim:close()
  end)

  it("advances a paused member while time and the other members stay frozen", function()
    local g = group.new()
    g.sim:pause "bob"
    g.ann:send "x"
    run_without_stop(g)
    local now, received = g.sim:now(), ""
    local turns = turns_of(g.ann)
    for _ = 1, 40 do
      local events = g.sim:step "bob"
      for _, event in ipairs(events) do assert.equal("bob", event.member) end
      received = g:received "bob"
      if received ~= "" then break end
    end
    assert.equal("x", received)
    assert.equal(now, g.sim:now())
    assert.equal(turns, turns_of(g.ann))
    for _ = 1, 100 do
      if tostring(g.sim:step(g.bob)) == "bob has no pending work" then break end
    end
    assert.equal("bob has no pending work", tostring(g.sim:step "bob"))
    g.sim:resume "bob"
    local before = turns_of(g.bob)
    g.sim:step "bob"
    assert.equal(before + 1, turns_of(g.bob))
    fails("step: unknown member 'bo'", g.sim.step, g.sim, "bo")
  end)
end)
