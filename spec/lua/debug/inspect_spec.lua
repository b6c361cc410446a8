-- What can be looked at without touching it (csrc/bind/inspect.c), and what layers say of
-- themselves when they are asked what they wait for.

local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local group = require "support.group"

local function look(g, name, layer, op, argument)
  return core.look(g.sim.world.handle, g[name][PRIVATE].id, layer, op, argument)
end

-- A synchronous send while bob is stopped.  `looks`: everything is looked at after each step.
local function story(looks)
  local g = group.new { seed = 4 }
  g.sim:pause "bob"
  g.ann:send("now", { rsvp = true, wait = false })
  g.cho:send "too"
  for _ = 1, 30 do
    g.sim:run "10ms"
    for _, name in ipairs(looks and { "ann", "bob", "cho" } or {}) do
      look(g, name, "nakack", "windows")
      look(g, name, "stable", "held_back_by")
      look(g, name, "rsvp", "waiting")
      look(g, name, "gms", "doing")
      core.gate(g.sim.world.handle, g[name][PRIVATE].id)
      core.inboxes(g.sim.world.handle, g[name][PRIVATE].id)
    end
    g.cho:send "more"
    g.ann:send "and more"
  end
  g.sim:resume "bob"
  g.sim:settle()
  return g.sim:hash()
end

describe("looking", function()
  it("leaves a run as it is", function()
    assert.equal(story(false), story(true))
  end)

  it("shows what bounds the sends, and that somebody waits for room", function()
    local g = group.new { with = { mfc = { max_credits = "10KB", max_block_time = 0 } } }
    local id = g.ann[PRIVATE].id
    g.sim:pause "bob"
    local sent = 0
    while g.ann:send(("x"):rep(1000), { block = false }) do sent = sent + 1 end
    g.sim:run "1ms"
    local gate = core.gate(g.sim.world.handle, id)
    assert.equal(10, sent)
    assert.is_true(gate.wanted)
    for _, owner in ipairs(gate) do
      assert.equal(owner.layer == "mfc", owner.bytes == 0, owner.layer)
      assert(owner.best > 0)
    end
    local to_bob = core.gate(g.sim.world.handle, id, g.bob.address)
    assert.is_false(to_bob.wanted)
    assert.is_nil(core.gate(g.sim.world.handle, id, "neap-0-0"))
  end)

  it("shows what waits for the application", function()
    local g = group.new {}
    local id = g.bob[PRIVATE].id
    g.bob:on("message", nil)
    for i = 1, 3 do g.ann:send(("x"):rep(i)) end
    g.sim:run "10ms"
    local inbox = core.inboxes(g.sim.world.handle, id)
    assert.equal(1, #inbox)
    assert.same({ "ann", g.ann.address, 3, 3 },
      { inbox[1].name, inbox[1].address, inbox[1].count, inbox[1].allowed })
    assert(inbox[1].bytes >= 6)
  end)

  it("tells a paused, a killed and a cut-off member of a simulation", function()
    local g = group.new {}
    local handle = g.sim.world.handle
    assert.is_nil(core.sim_fate(handle, "bob"))
    assert.is_nil(core.sim_fate(handle, "nobody"))
    g.sim:pause "bob"
    assert.equal("paused", core.sim_fate(handle, "bob"))
    g.sim:kill "bob"
    assert.equal("killed", core.sim_fate(handle, "bob"))
    g.sim:join("chat", { stack = "lan", name = "bob" })
    assert.is_nil(core.sim_fate(handle, "bob"))
    assert.is_false(core.sim_is_cut(handle, "ann", "cho"))
    g.sim:cut { from = "ann", to = "cho" }
    assert.is_true(core.sim_is_cut(handle, "ann", "cho"))
    assert.is_false(core.sim_is_cut(handle, "cho", "ann"))
    assert.is_false(core.sim_is_cut(handle, "cho", "nobody"))
    g.sim:heal()
    assert.is_false(core.sim_is_cut(handle, "ann", "cho"))
  end)
end)

describe("rsvp", function()
  it("says which sends wait, for what and for whom", function()
    local g = group.new {}
    assert.equal("", look(g, "ann", "rsvp", "waiting"))
    g.ann:send "before"
    g.sim:pause "bob"
    g.ann:send("now", { rsvp = "completion", wait = false, timeout = "5s" })
    g.ann:send("you", { rsvp = true, wait = false, to = "bob", timeout = 0 })
    g.sim:run "1s"
    local lines = look(g, "ann", "rsvp", "waiting")
    local own = look(g, "ann", "nakack", "windows"):match "ann low=%d+ applied=%d+ received=(%d+)"
    local first, second = lines:match "^([^\n]*)\n([^\n]*)\n$"
    assert.equal(("ticket=1 to=all place=%s age=1s left=4s for=completion missing=bob"):format(own),
      first)
    assert(second:find "^ticket=2 to=bob place=%d+ age=1s for=delivery missing=bob$", second)
  end)
end)

describe("gms", function()
  it("says what it does until it is a member, and when it is alone", function()
    local g = group.new { names = { "ann" } }
    assert(look(g, "ann", "gms", "doing"):find "member of view ann|0 with 1; alone, looks for oth")
    g.sim:pause "ann"
    g:join("bob", {})
    g.sim:run "10ms"
    assert.equal("looks for a group, attempt 1", look(g, "bob", "gms", "doing"))
    g.sim:resume "ann"
    g.sim:run "10ms"
    g.sim:cut { from = "ann", to = "bob" }
    g.sim:run "20ms"
    assert(look(g, "bob", "gms", "doing"):find "^asked ann to be taken in, attempt 1; waits for ")
  end)
end)

describe("nakack", function()
  it("says who lacks what of a member's stream, and for how long", function()
    local g = group.new {}
    g.sim:cut { from = "bob", to = "ann" }
    g.ann.nakack.retransmission = "ack"
    g.ann:send "x"
    g.sim:run "2s"
    local windows = look(g, "ann", "nakack", "windows")
    assert(windows:find "bob [^\n]* lacks=2 for=2s\n", windows)
    assert(not windows:find "cho [^\n]* lacks", windows)
    assert(windows:find "ann [^\n]* toggled=%d+\n", windows)
  end)
end)
