-- Manual mode in a simulation and in a scenario.

local expect = require "support.expect"
local neap = require "neap"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"

local has = expect.has

local function tick(self)
  table.insert(self.seen, ("tick at %d"):format(self:now() / 1e6))
  self:send("bob", "note", { text = "tick" })
end

local notes = neap.layer "manual_notes" {
  doc = "Sends each request to all members.",
  fixed_members = true,
  headers = { { "note", "text", "extra" } },
  open = function(self)
    self.seen = {}
    self.slow = self:after("5s", tick)
    self:after("1s", function() table.insert(self.seen, "first") end)
    self:after("1s", function() table.insert(self.seen, "second") end)
  end,
  each_down = function(self, m)
    self:broadcast("note", { text = m.body:sub(1, 1), extra = m.body:match "^.(.+)" })
  end,
  on = { note = function(self, from, f)
    table.insert(self.seen, from .. " " .. f.text .. (f.extra or ""))
  end },
}

local function stack(s) return s.stack "notes" { "Notes.", notes {}, s.ping {}, s.udp {} } end

local function start(options, source)
  local sim, members = neap.sim(options), {}
  finally(function() sim:close() end)
  sim:manual "manual_notes"
  for _, name in ipairs { "ann", "bob" } do
    members[name] = sim:join("g", { name = name, stack = source or stack,
      with = { manual_notes = { members = "ann,bob" } } })
  end
  sim:run "100ms"
  local function step(...)
    sim:run "100ms"
    return ...
  end
  return sim, members.ann, members.bob, step
end

local function in_flight(sim)
  local lines = {}
  for index, m in ipairs(sim:in_flight()) do lines[index] = tostring(m):match "^ *(.*)" end
  return lines
end

describe("manual mode", function()
  it("holds timers and messages to others, but not those to oneself", function()
    local sim, ann, bob = start()
    ann:send "a"
    sim:run "1min"
    assert.same({ "ann a" }, ann.manual_notes.seen)
    assert.same({}, bob.manual_notes.seen)
    assert.same({ '1  ann -> bob  note text=a' }, in_flight(sim))
  end)

  it("delivers in any order, drops and duplicates", function()
    local sim, ann, bob, step = start()
    for _, body in ipairs { "a", "b", "c" } do step(ann:send(body)) end
    step(sim:deliver(3))
    sim:drop(2)
    step(sim:deliver(1))
    step(sim:deliver(sim:duplicate(3)))
    assert.same({ "ann c", "ann a", "ann c" }, bob.manual_notes.seen)
    assert.same({}, in_flight(sim))
  end)

  it("selects the oldest message that fits a description, and then copies the latest", function()
    local sim, ann, bob, step = start()
    for _, body in ipairs { "a1", "a", "b1", "b2" } do step(ann:send(body)) end
    step(sim:deliver("bob", "note", "ann", { text = "a" })) -- Exactly these fields.
    for _ = 1, 3 do step(sim:deliver("bob", "note", "ann", { text = "b" })) end
    assert.same({ "ann a", "ann b1", "ann b2", "ann b2" }, bob.manual_notes.seen)
    local ok, code, detail = sim:deliver("bob", "note", "ann", { text = "c" })
    assert.same({ nil, "refused" }, { ok, code })
    has(detail, 'in flight: note text=a extra=1')
  end)

  it("fires any timer by its position or by the place of its function", function()
    local sim, ann, _, step = start()
    step(sim:fire("ann", 2))
    step(sim:fire("ann", sim.world.manual:describe_timers("ann")[1]:match "^(manual_spec.lua:%d+)"))
    assert.same({ "second", "first" }, ann.manual_notes.seen)
    assert.same({ nil, "refused", "ann has no running timer 2" }, { sim:fire("ann", 2) })
    has(select(2, pcall(sim.fire, sim, "ann", true)), "a name or a position")
  end)

  it("holds a member's messages to itself in order, after the step hold_own", function()
    local sim, ann, _, step = start()
    assert.equal("refused", select(2, sim:deliver("ann", "note", "ann")))
    sim:hold_own "ann"
    step(ann:send "a")
    step(ann:send "b")
    assert.same({}, ann.manual_notes.seen)
    assert.same({ "1  ann -> ann  note text=a", "2  ann -> bob  note text=a",
      "3  ann -> ann  note text=b", "4  ann -> bob  note text=b" }, in_flight(sim))
    has(select(3, sim:deliver(3)), "this must arrive first: note text=a")
    has(select(2, pcall(sim.drop, sim, 1)), "only a crash can lose it")
    has(select(2, pcall(sim.duplicate, sim, 1)), "only a crash can lose it")
    step(sim:deliver("ann", "note", "ann", { text = "a" }))
    step(sim:deliver(3))
    step(ann:send "c")
    assert.same({ "ann a", "ann b", "ann c" }, ann.manual_notes.seen)
  end)

  it("lets held messages to oneself arrive when it ends", function()
    local sim, ann, _, step = start()
    sim:hold_own "ann"
    step(ann:send "a")
    step(sim:manual(false))
    assert.same({ "ann a" }, ann.manual_notes.seen)
  end)

  it("keeps the output of a stalled disk until it ends", function()
    local counted = neap.layer "manual_counted" { doc = "Counts requests.", fixed_members = true,
      headers = { { "none" } }, durable = { n = 0 },
      each_down = function(self, m) self.n = self.n + 1; self:pass_up(m) end }
    local sim, received = neap.sim {}, {}
    finally(function() sim:close() end)
    sim:manual "manual_counted"
    local ann = sim:join("g", { name = "ann", with = { manual_counted = { members = "ann" } },
      on = { message = function(msg) table.insert(received, msg.body) end },
      stack = function(s) return s.stack "c" { "Counted.", counted {}, s.ping {}, s.udp {} } end })
    sim:stall_disk "ann"
    for _, body in ipairs { "a", "b" } do
      ann:send(body)
      sim:run "100ms"
    end
    assert.same({ 2, {} }, { ann.manual_counted.n, received })
    sim:manual(false)
    sim:run "100ms"
    assert.same({ "a", "b" }, received)
  end)

  it("replays held messages and chosen numbers", function()
    local sim, ann, _, step = start { record = true }
    sim:hold_own "ann"
    sim:choose("ann", 1, { "b", "a" })
    step(ann:send "a")
    step(sim:deliver(1))
    local player = replay.play(sim.world.recorder:contents(), { trust = true })
    player.sim:close()
    assert.is_true(player.same)
  end)

  it("fires timers in their order or by name, on a private clock", function()
    local sim, ann, bob, step = start()
    sim:run "1h"
    for _ = 1, 3 do step(sim:fire "ann") end
    assert.same({ "first", "second", "tick at 5000" }, ann.manual_notes.seen)
    assert.equal("refused", select(2, sim:fire "ann"))
    step(sim:fire("bob", "slow"))
    assert.same({ "tick at 5000", "bob tick" }, bob.manual_notes.seen)
    assert.equal("refused", select(2, sim:fire("bob", "seen")))
  end)

  it("discards the messages to a member that restarts, but not those from it", function()
    local sim, ann, bob, step = start()
    step(ann:send "a")
    step(bob:send "b")
    step(sim:restart "bob")
    assert.same({ '2  bob -> ann  note text=b' }, in_flight(sim))
    has(select(2, pcall(sim.duplicate, sim, 1)), "bob has restarted since message 1 was sent")
    step(sim:deliver(2))
    assert.same({ "ann a", "bob b" }, ann.manual_notes.seen)
  end)

  it("loses what is in flight when it ends, and lets the timers run", function()
    local sim, ann, bob, step = start()
    step(ann:send "a")
    sim:manual(false)
    step(ann:send "b")
    sim:run "1s"
    assert.same({ "ann b", "first", "second" }, bob.manual_notes.seen)
  end)

  it("logs a packet from its sending to its delivery, and replays", function()
    local sim, ann, _, step = start { log = 100, record = true }
    step(ann:send "a")
    step(ann:send "b")
    step(sim:deliver(1))
    step(sim:deliver(sim:duplicate(1)))
    local packets = {}
    for _, packet in ipairs(sim:log()) do
      if packet.messages[1].manual_notes then
        table.insert(packets, { math.floor(packet.sent / 1e6), packet.duplicate,
          packet.lost or math.floor(packet.arrives / 1e6) })
      end
    end
    assert.same({ { 100, false, 300 }, { 200, false, "not delivered" }, { 100, true, 400 } },
      packets)
    local player = replay.play(sim.world.recorder:contents(), { trust = true })
    player.sim:close()
    assert.is_true(player.same)
  end)

  it("keeps the order of a reliable link, and lists a message once", function()
    local sim, ann, bob, step = start(nil, function(s)
      return s.stack "notes" { "Notes.", notes {}, s.unicast {}, s.ping {}, s.udp {} }
    end)
    for _ = 1, 2 do step(ann:send "a") end
    sim:run "10s"
    assert.equal(2, #sim:in_flight())
    has(select(3, sim:deliver(2)), "the link is FIFO")
    has(select(2, pcall(sim.drop, sim, 1)), "arrives exactly once")
    for number = 1, 2 do step(sim:deliver(number)) end
    assert.same({ "ann a", "ann a" }, bob.manual_notes.seen)
  end)

  it("lists the first message on a reliable link after a restart", function()
    require "neap.scenario" { "restart", members = { "ann", "bob" }, manual = true, seeds = 1,
      report = false, stack = function(s)
        return s.stack "notes" { "Notes.", notes {}, s.unicast {}, s.ping {}, s.udp {} }
      end,
      schedule = { { "send", "ann", "a" }, { "restart", "bob" }, { "send", "ann", "c" },
        { "deliver", "bob", "note", "ann", { text = "c" } } } }
  end)

  it("rejects what it cannot do", function()
    local sim, ann, _, step = start()
    step(ann:send "a")
    for text, call in pairs { -- any order: the cases are independent
      ["expected the number of a message, got 7"] = { "deliver", 7 },
      ["expected the number of a message, got table"] = { "drop", { to = "bob" } },
      ["wait for deliver"] = { "delay", { by = "1s" } },
      ["did you mean 'note'"] = { "deliver", "bob", "notes", "ann" },
      ["did you mean 'text'"] = { "deliver", "bob", "note", "ann", { texts = 1 } },
      ["unknown member 'zed'"] = { "fire", "zed" },
      ["before the first member joins"] = { "manual", "manual_notes" },
    } do
      has(select(2, pcall(sim[call[1]], sim, unpack(call, 2))), text)
    end
    sim:manual(false)
    has(select(2, pcall(sim.deliver, sim, 1)), "not in manual mode")
  end)
end)

describe("a scenario with the option 'manual'", function()
  local function try(options)
    options[1], options.stack, options.members = "notes", stack, { "ann", "bob" }
    options.seeds, options.report = 1, false
    local failure = scenario.try(options)
    if failure then os.remove(failure.recording) end
    return failure
  end

  it("finds the layer, spaces the steps, and then lets the timers run", function()
    assert.is_nil(try { manual = true,
      schedule = { { "send", "ann", "a" }, { "send", "ann", "b" },
        { "deliver", "bob", "note", "ann", { text = "b" } } },
      eventually = function(members)
        return table.concat(members.bob.manual_notes.seen, ",") == "ann b,first,second"
      end })
  end)

  it("fails at a step whose message was not sent", function()
    local failure = try { manual = true, schedule = { { "deliver", "bob", "note", "ann" } } }
    has(failure.text, "ann has sent no such message to bob")
  end)

  it("names a step of a function whose message was not sent", function()
    local _, summary = scenario.try { "notes", stack = stack, seeds = 1, manual = true,
      schedule = function() return { { "deliver", "bob", "note", "ann" } } end }
    assert.same({ ["deliver bob note ann: refused"] = 1 }, summary.refused)
  end)

  it("needs a schedule and a layer of the user's", function()
    has(select(2, pcall(try, { manual = true })), "needs a schedule")
    has(select(2, pcall(try, { manual = "manual_note", schedule = {} })), "did you mean")
    has(select(2, pcall(scenario.try, { "lan", manual = true, schedule = {} })), "no Lua layer")
  end)
end)
