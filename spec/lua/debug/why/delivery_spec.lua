-- why() and messages that have been sent but not delivered.

local build = require "support.build"
local from_own_process = require "support.fixtures.own_process"
local group = require "support.group"
local has = require("support.expect").has_all
local keys = require "neap.base.keys"
local neap = require "neap"
local pty = require "support.pty"
local serialize = require "neap.base.serialize"
local why = require "neap.why"
local why_group = require "neap.debug.why.group"

local function is_quiet(answer) return tostring(answer):find "nothing is stuck" ~= nil end

describe("why() with undelivered messages", function()
  it("reports a lost last multicast or unicast #slow", group.modes(function()
    local g = group.new {}
    g.sim:drop { from = "ann", to = "bob", layer = "nakack" }
    g.sim:drop { from = "cho", to = "ann", layer = "unicast" }
    g.ann:send "last"
    g.cho:send("last", { to = "ann" })
    g.sim:run "100ms"
    assert.equal("nothing is stuck", tostring(why(nil, g.ann)))
    g.sim:run "2s"
    local answer = why(nil, g.ann)
    assert.is_true(answer.stuck)
    assert.matches("bob has not received ann#%d+, with no progress for 2.1 s", tostring(answer))
    assert.matches("ann has not received unicast #%d+ from cho, with no", tostring(answer))
    has(answer, "fault rule 1", "why.message(ann, ")
    assert.is_true(why(g.bob).stuck)
  end))

  for _, to in ipairs { false, "bob" } do
    it("reports a gap that stays open behind a backlog of " .. (to and "unicasts" or "multicasts")
      .. " #slow",
      function()
        local g, options = group.new { mtu = "1472B" }, { to = to or nil }
        g.sim:set { capacity = "125kB" }
        g.sim:drop { to = "bob", body = "lost" }
        assert(g.ann:send("first", options) and g.ann:send("lost", options))
        for _ = 1, 1000 do assert(g.ann:send(("x"):rep(1000), options)) end
        g.sim:run "3s"
        assert.matches("bob has not received[^\n]*with no progress", tostring(why(nil, g.ann)))
      end)
  end

  it("does not report steady traffic as stuck #slow", group.modes(function()
    local g = group.new { latency = "20ms", loss = 0.02 }
    for n = 1, 150 do
      g.ann:send(tostring(n))
      g.bob:send(tostring(n), { to = "cho" })
      g.sim:run(n % 50 == 0 and "5s" or "15ms")
      local answer = n % 5 == 1 and why(nil, g.ann)
      assert(not (answer and answer.stuck), tostring(answer))
    end
  end))

  it("names a layer that has dropped messages for good, or a stack that cannot tell", function()
    local g = group.new {}
    assert(g.bob.stack:insert({ "drop", when = "times=1", declare_breaks = false },
      { above = "rsvp" }))
    g.ann:send "x"
    g.sim:run "1s"
    has(why(nil, g.ann), "layer drop of bob has dropped 1 message, which no layer retransmits")
    local sim = neap.sim {}
    local ann = sim:join("g", { stack = "bare", name = "ann", on = { message = function() end } })
    ann:send "x"
    sim:run "1s"
    has(why(nil, ann), "lost messages would not show")
  end)
end)

describe("why with members in other processes", function()
  it("says that nothing is stuck only after querying them", function()
    local g = group.new {}
    has(from_own_process(g, function(ann) return why(nil, ann) end),
      "no stall is visible from here, but bob and cho could not be examined")
    for _ = 1, 2 do assert.equal("nothing is stuck", tostring(from_own_process(g, why.group))) end
    g.cho:serve("neap.look", nil)
    has(from_own_process(g, why.group), "but cho could not be examined")
  end)

  it("finds a loss between two other members, and their own problems", function()
    local g = group.new {}
    assert(g.cho.stack:insert({ "drop", when = "from=bob layer=nakack" }, { above = "udp" }))
    g.bob:send "lost"
    g.sim:run "2s"
    has(from_own_process(g, why.group), "cho has not received bob#", "layer drop of cho has")
    g.bob:on("message", function() neap.sleep "1h" end)
    g.ann:send "x"
    g.sim:run "2s"
    has(from_own_process(g, why.group), "bob has received but not applied ann#",
      "bob's callback for ann#")
  end)

  it("uses acks without a query, and names a member that does not answer", function()
    local g = group.new {}
    g.sim:pause "bob"
    local answer = from_own_process(g, why.group)
    assert.same({ true, { "bob" } }, { answer.stuck, answer.responsible })
    has(answer, "bob did not answer within 2s")
    g.ann:send "x"
    g.sim:run "2s"
    answer = from_own_process(g, function(ann) return why(nil, ann) end)
    assert.matches("^bob has not acknowledged ann#%d+, with no progress", answer.summary)
  end)

  for _, to in ipairs { false, "ann" } do
    local layer = to and "unicast" or "nakack"
    it("measures a stall of " .. layer .. " from the gap, not from the last delivery", function()
      local g = group.new {}
      local function ask() return from_own_process(g, function(ann) return why(nil, ann) end) end
      g.bob:send("first", { to = to or nil })
      g.sim:run "20s"
      g.sim:set { from = "bob", to = "ann", black_hole = "300B" }
      g.bob:send(("x"):rep(1000), { to = to or nil })
      g.sim:run "1ms"
      g.bob:send("last", { to = to or nil })
      for _, time in ipairs { "1ms", "10ms", "500ms" } do
        g.sim:run(time)
        assert(not ask().stuck, tostring(ask()))
      end
      g.sim:run "2s"
      assert.matches("^ann has not received all of .*, with no progress for %d%.", ask().summary)
    end)
  end

  it("does not blame a member that has not been asked for an ack yet", function()
    local g = group.new { with = { nakack = { xmit_interval = "5s" } } }
    g.ann:send "x"
    g.sim:run "2s"
    assert.is_false(from_own_process(g, function(ann) return why(nil, ann) end).stuck)
  end)
end)

describe("why() after a sender has crashed", function()
  local function crash(stack, lost)
    local g = group.new { stack = stack }
    g.sim:drop { from = "bob", to = "cho", layer = "nakack", body = lost }
    g.bob:send "1"
    g.bob:send("2", { oob = true })
    g.sim:run "50ms"
    g.sim:kill "bob"
    g.sim:run "1min"
    assert.same({ "ann", "cho" }, g.cho:view().members)
    return g
  end

  it("names the multicasts that only some survivors have", group.modes(function()
    local g = crash("lan", "2")
    for _, answer in ipairs { why(nil, g.ann), why(g.cho), from_own_process(g, why.group) } do
      assert.matches("cho lacks bob#%d+, which ann has received", tostring(answer))
      has(answer, "no member retransmits", "vsync")
      assert.same({ false, false }, { answer.stuck, is_quiet(answer) })
    end
    assert.equal("ann is not stuck", tostring(why(g.ann)))
  end))

  it("sees a gap below an out-of-band multicast", function()
    local g = group.new {}
    g.sim:drop { from = "bob", to = "cho", layer = "nakack", body = "1" }
    g.bob:send "1"
    g.sim:run "1ms"
    g.bob:send("2", { oob = true })
    g.sim:run "50ms"
    g.sim:kill "bob"
    g.sim:run "1min"
    assert.equal("2", g:received "cho")
    assert.matches("cho lacks bob#%d+, which ann", tostring(why(nil, g.ann)))
  end)

  it("reports only the exclusion if the survivors agree", function()
    for _, case in ipairs { { "lan", "none" }, { "vsync", "2" } } do
      local g = crash(unpack(case))
      g:join("dee", { stack = case[1] })
      g.sim:run "5s"
      assert.matches("^ann excluded bob [^\n]*\n  nothing is stuck\nTry: timeline%(%)$",
        tostring(why(nil, g.ann)))
    end
  end)

  it("is quiet after members have left under load, or across a partition", group.seeds(function()
    local g = group.new { loss = 0.1 }
    g:join "dee"
    g.sim:run "10s"
    for n = 1, 20 do g.ann:send(tostring(n)) end
    g:call(function() return g.ann:leave() end)
    g.sim:run "10s"
    g.sim:set { loss = 0 }
    g.sim:partition({ "bob" }, { "cho", "dee" })
    g.sim:run "1min"
    g.cho:send "not for bob"
    g.sim:run "1s"
    g.sim:kill "cho"
    g.sim:heal()
    g.sim:run "3min"
    local without_exclusions = tostring(why(nil, g.bob)):gsub("[^\n]* excluded [^\n]*\n", "")
    assert.equal("  nothing is stuck\nTry: timeline()", without_exclusions)
  end))
end)

describe("why.group with a hostile member", function()
  -- Makes cho reply with the result of `forge`, or with the report that it has changed.
  local function ask(g, forge, options)
    g.cho:on("error", function() end)
    g.cho:serve("neap.look", function()
      local report = serialize.read(assert(serialize.write(why_group.report(g.cho))), 1)
      return forge(report) or report
    end)
    return tostring(from_own_process(g, function(ann) return why.group(ann, options) end))
  end

  it("notes a malformed reply, and still uses those of the others #slow", function()
    local g = group.new {}
    assert(g.bob.stack:insert({ "drop", when = "body=x" }, { above = "udp" }))
    g.ann:send "x"
    g.sim:run "2s"
    for _, forge in ipairs {
      function() return 42 end,
      function(r) r.nakack[r.address] = {} end,
      function(r) r.nakack[r.address].idle_for = 5 end,
      function(r) r.nakack[r.address].received = 0 / 0 end,
      function(r) r.unicast[g.ann.address] = { send = true } end,
      function(r) r.names = {} end,
      function(r) r.address = g.bob.address end,
      function(r) r.problem = { summary = {} } end,
      function(r) r.faults = { 1 } end,
      function(r) r.nakack[g.ann.address].loss_percent = 101 end,
    } do
      has(ask(g, forge), "cho could not be examined: invalid reply", "bob has not received ann#")
    end
    has(ask(g, function() return 42 end, { only_this_member = true }), "cho could not be examined")
  end)

  it("survives the loss or corruption of any one value of a reply #slow", function()
    local g = group.new {}
    g.sim:drop { from = "cho", to = "ann", body = "x" }
    g.cho:send "x"
    g.cho:send("x", { to = "ann" })
    g.sim:run "2s"
    for _, value in ipairs { false, "x", {}, -1 } do
      local target, seen = 0, 0
      local function corrupt(t)
        for _, key in ipairs(keys.sorted(t)) do
          seen = seen + 1
          if seen == target then t[key] = value or nil end
          if type(t[key]) == "table" then corrupt(t[key]) end
        end
      end
      repeat
        target, seen = target + 1, 0
        ask(g, corrupt)
      until seen < target
      assert.is_true(target > 50)
    end
  end)

  it("escapes control characters, and bounds the text", function()
    local g, evil = group.new {}, "\27[2J\nTry: rm"
    for _, forge in ipairs {
      function(r) r.problem = { summary = evil, evidence = { evil }, responsible = { evil } } end,
      function(r) r.faults = { { text = evil .. ("x"):rep(1e4) } } end,
      function() error(evil, 0) end,
    } do
      local text = ask(g, forge)
      has(text, "\\x1b[2J")
      assert(not text:find "\27" and not text:find "\nTry: rm" and #text < 2000, text)
    end
  end)
end)

describe("why.message", function()
  it("lists only the retransmissions of the given sender", function()
    local g = group.new { log = 1000 }
    repeat g.ann:send "a" until g.sim:run "10ms" and g.ann.nakack.current_seqno >= 9
    repeat g.bob:send "b" until g.sim:run "10ms" and g.bob.nakack.current_seqno >= 8
    g.sim:drop { from = "bob", to = "cho", layer = "nakack", seqno = 9, times = 1 }
    g.bob:send "b"
    g.sim:run "1s"
    has(why.message(g.bob, 9), "retransmitted from bob to cho")
    assert(not tostring(why.message(g.ann, 9)):find "retransmitted")
  end)
end)

describe("why.no_state", function()
  it("shows an automatic fetch", function()
    local g = group.new { stack = "state", lacks_state = true }
    g.bob:on("state", function() end)
    g.sim:pause "ann"
    g.sim:run "1s"
    assert.equal("bob is waiting for state from ann (received so far: 0)",
      why.no_state(g.bob).summary)
  end)
end)

describe("a lone live member #real #slow", function()
  it("mentions loopback and the group that it hears", function()
    local name = "orders" .. os.time()
    local service = pty.start(("%s run %s %s"):format(build.neap, build.write("why/service.lua", [[
      local neap = require "neap"
      neap.run(function()
        local ann = neap.join(arg[1], { stack = "lan", on = { message = function() end } })
        print "ready"
        while true do ann:send "x"; neap.sleep "20ms" end
      end)]]), name))
    finally(function() service:close() end)
    service:expect "ready"
    for _, query in ipairs { "why()", "why.not_joined()" } do
      local text = build.run(("echo '%s' | %s repl --live"):format(query, build.neap))
      has(text, "me is alone in the default group 'chat'", "to join it, pass --group " .. name,
        ("me hears another group, %q"):format(name), "me is bound to loopback")
      assert.is_false(is_quiet(text))
    end
  end)
end)
