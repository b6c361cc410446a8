-- drop, delay and duplicate in a live process. The session is told nothing of the simulation, so it
-- treats the members as live ones.

local PRIVATE = require "neap.runtime.private"
local commands = require "neap.repl.commands"
local group = require "support.group"
local has = require("support.expect").has
local live_rules = require "neap.repl.live_rules"
local session = require "neap.repl.session"

-- Returns a group and a function that evaluates input. `only` hides the other members, as if they
-- ran in other processes.
local function start(stack, only, readonly)
  local g, lines = group.new { stack = stack }, nil
  local world = g.sim.world
  if only then
    world = setmetatable({ list_channels = function() return { g[only] } end },
      { __index = world, __newindex = world })
  end
  local s = session.new { world = world, readonly = readonly,
    print = function(text) table.insert(lines, text) end }
  commands.register(s)
  return g, function(input)
    lines = {}
    session.run(s, input)
    return table.concat(lines, "\n")
  end
end

local function layers(member) return table.concat(member.stack:layers(), " ") end

describe("a fault rule at a live REPL", function()
  for stack, below in pairs { lan = "udp", tcp = "tcp", secure = "encrypt", total = "udp" } do
    it("inserts its layer where the reliable layers repair the fault, on " .. stack .. " #slow",
      function()
      local g, eval = start(stack)
      local before = layers(g.bob)
      assert.equal(("inserted layer drop above %s at bob; clear(1) removes it\n1"):format(below),
        eval "drop { to = bob, layer = 'nakack', body = '1', times = 1 }")
      eval "duplicate { from = ann, body = '2' }"
      for n = 1, 3 do g.ann:send(tostring(n)) end
      g.sim:run "2s"
      assert.equal("1 2 3", g:received "bob")
      assert.equal("1\ttrue", eval "hits(1), hits(2) > 0")
      assert.equal("true", eval "clear()")
      assert.same({ before, before }, { layers(g.ann), layers(g.bob) })
      has(eval "undo()", "no configuration change to undo")
    end)
  end

  it("matches a table, and refuses one that is too large", function()
    local g, eval = start "secure"
    eval "drop { to = bob, body = { item = 'a \"b\"\\0', n = { 1 } }, times = 1 }"
    eval "delay { to = cho, body = { item = 'rice' } }"
    g.ann:send { item = "rice" }
    g.ann:send { item = 'a "b"\0', n = { 1 } }
    g.sim:run "2ms"
    assert.equal("1\t1", eval "hits(1), hits(2)")
    has(eval "rules()", 'body={item=rice} to="cho"')
    assert.equal(2, g.bob.drop:rule { body = { item = "tea" } })
    has(eval "drop { body = 5 }", "must be a string or a table")
    has(eval "drop { where = print }", "a rule has no 'where'")
    has(eval "drop { body = { ('x'):rep(5000) } }", "at most 511 bytes")
  end)

  it("delays only matching messages, once, and releases them on clear()", function()
    local g, eval = start "lan"
    eval "delay { from = ann, to = bob, body = 'a', by = '100ms' }"
    has(eval "delay { to = bob, body = 'b', by = '1min' }", "inserted layer delay2")
    g.ann:send("a", { to = "bob" })
    g.cho:send "c"
    g.sim:run "50ms"
    assert.equal("c", g:received "bob")
    g.sim:run "60ms"
    assert.equal("c a", g:received "bob")
    g.ann:send("b", { reliable = false })
    g.sim:run "1s"
    assert.equal("c a", g:received "bob")
    eval "clear()"
    g.sim:run "1ms"
    assert.equal("c a b", g:received "bob")
  end)

  it("does not disturb joins or group-wide changes #slow", function()
    local g, eval = start("vsync", "ann")
    local before = layers(g.ann)
    eval "delay { by = '2ms' }"
    assert(g:call(function()
      return g.bob.stack:insert("sequencer", { above = "flush", all = true })
    end))
    assert(g:call(function()
      return g.ann.stack:set({ stable = { interval = "5s" } }, { all = true })
    end))
    g:join("dee", { stack = "vsync" })
    g.sim:run "3s"
    assert.equal(layers(g.bob), layers(g.dee))
    assert.equal("true", eval "clear()")
    assert.equal(layers(g.dee), layers(g.ann))
    assert(g:call(function() return g.ann.stack:remove("sequencer", { all = true }) end))
    assert.equal(before, layers(g.ann))
  end)

  it("says what a rule about members in other processes can match", function()
    local g, eval = start("lan", "ann")
    has(eval "drop { to = 'bob', times = 1 }", "only unicasts from here; for multicasts, add the")
    has(eval "drop { from = 'bbo' }", "no member is called 'bbo' yet (did you mean 'bob'?)")
    has(eval "drop { from = 'bob', to = 'cho' }", "neither bob nor cho is in this process")
    has(live_rules.reminder(g.sim.world), "2 fault rules are active")
    eval "clear(); drop { probability = 1 }"
    g.bob:send "x"
    g.sim:run "1s"
    assert.equal("", g:received "ann")
  end)

  it("changes nothing if it is invalid or the session is read-only", function()
    local g, eval = start "lan"
    local before = layers(g.ann)
    has(eval "drop { layer = 'nakak' }", "nakak")
    has(eval "delay { by = 'soon' }", "soon")
    assert.same({ before, "no rules" }, { layers(g.ann), eval "rules()" })
    g, eval = start("lan", nil, true)
    has(eval "delay { by = '1s' }", "this REPL is read-only; attach with --write")
    assert.equal(before, layers(g.ann))
  end)

  it("ends when undo() removes its layer", function()
    local g, eval = start("lan", "ann")
    eval "drop { times = 1 }; undo()"
    assert.equal("no rules", eval "rules()")
    assert.is_nil(live_rules.reminder(g.sim.world))
  end)

  it("ends when a group-wide layer of the same name displaces its own", function()
    local g, eval = start("vsync", "cho")
    eval "delay { by = '2ms' }"
    assert(g:call(function()
      return g.ann.stack:insert({ "delay", up = "1ms" }, { above = "frag", all = true })
    end))
    g.sim:run "1s"
    assert.equal("no rules", eval "rules()")
    eval "clear()"
    assert.equal(layers(g.ann), layers(g.cho))
  end)

  it("leaves a later layer of the same name alone #slow", function()
    for _, overflows_journal in ipairs { false, true } do
      local g, eval = start("lan", "ann")
      eval "duplicate { body = 'x' }; ann.stack:remove 'dupl'"
      assert(g.ann.stack:insert({ "dupl", up = 1 }, { above = "udp" }))
      for n = 1, overflows_journal and 300 or 0 do g.ann.stable.interval = n .. "s" end
      assert.equal("true", eval "clear()")
      has(layers(g.ann), "dupl udp")
    end
  end)

  it("outlasts the journal's record of it #slow", function()
    local g, eval = start("lan", "ann")
    local before = layers(g.ann)
    eval "duplicate { body = 'x' }"
    for n = 1, 300 do g.ann.stable.interval = n .. "s" end
    assert.same({ "true", before }, { eval "clear(1)", layers(g.ann) })
  end)

  it("leaves the stack's own layer of that name alone", function()
    local g, eval = start("lan", "ann")
    assert(g.ann.stack:insert({ "delay", up = "1ms" }, { above = "udp" }))
    local before = layers(g.ann)
    has(eval "delay { by = '5ms' }", "inserted layer delay2")
    assert.equal("1ms", tostring(g.ann.delay.up))
    eval "clear()"
    assert.equal(before, layers(g.ann))
  end)

  it("ends when its layer is replaced", function()
    local g, eval = start("lan", "ann")
    eval "delay { by = '5ms' }"
    assert(g.ann.stack:replace("delay", { "delay", up = "7ms" }))
    eval "clear()"
    assert.equal("7ms", tostring(g.ann.delay.up))
  end)

  it("survives a rejoin", function()
    local g, eval = start("lan", "bob")
    assert(g.bob.stack:insert(require("neap").layer "rules_kick" { doc = "Makes the member rejoin.",
      ops = { now = { doc = "Rejoins.", run = function(self) self:event_up "rejoin" end } } },
      { above = "rsvp" }))
    eval "drop { body = 'x' }; duplicate { body = 'y' }"
    g.bob.rules_kick:now()
    g.sim:run "10s"
    assert.equal("true\ttrue", eval "clear(1), clear(2)")
    assert.equal("no rules", eval "rules()")
  end)

  it("is listed while its member has no stack, and can be cleared afterwards", function()
    local g, eval = start("lan", "ann")
    eval "drop { body = 'x' }"
    -- This is the state between two attempts to rejoin, which cannot fail in a simulation.
    local pointer = g.ann[PRIVATE].pointer
    local stack = pointer.stack
    pointer.stack = nil
    local listed, refusal = eval "rules()", eval "clear()"
    pointer.stack = stack
    has(listed, 'body="x"')
    has(refusal, "ann is rejoining")
    assert.equal("true", eval "clear(1)")
  end)
end)
