-- Reading attributes, changing parameters and running operations through channel.stack.

local settings_group = require "support.settings_group"
local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

describe("an attribute", function()
  local m
  before_each(function() m = group.together { stack = "lan" } end)

  it("is read as a value of its declared type", function()
    assert.equal("20s", tostring(m.ann.stack.stable.interval))
    assert.equal(20e9, m.ann.stack.stable.interval.ns)
    assert.equal("2MB", tostring(m.ann.stack.stable.max_bytes))
    assert.equal("nak", m.ann.stack.nakack.retransmission)
    assert.equal("number", type(m.ann.stack.udp.messages_sent))
    assert.equal("number", type(m.ann.stack.udp.bytes_sent))
    assert.equal("boolean", type(m.ann.stack.udp.offload))
    assert.equal("239.7.7.7:7600", m.ann.stack.udp.group)
    assert.equal("auto", m.ann.stack.udp.max_packet)
  end)

  it("is set by assignment and validated as in a stack file", function()
    m.ann.stack.stable.interval = "5s"
    assert.equal("5s", tostring(m.ann.stack.stable.interval))
    m.ann.stack.stable.interval = m.bob.stack.stable.interval / 2
    assert.equal("10s", tostring(m.ann.stack.stable.interval))
    fails('stable.interval: cannot read "2m"', function() m.ann.stack.stable.interval = "2m" end)
    fails('stable.interval: cannot read "5" as a time such as "50ms": a number needs a unit',
      function() m.ann.stack.stable.interval = 5 end)
    fails("number or boolean, got table", function() m.ann.stack.stable.interval = {} end)
    fails('"${X}" is not expanded', function() m.ann.stack.stable.interval = "${X}" end)
    assert.equal("10s", tostring(m.ann.stack.stable.interval))
  end)

  it("raises at the line of an invalid assignment", function()
    local ok, problem = pcall(function() m.ann.stack.stable.interval = 5 end)
    assert.is_false(ok)
    assert.truthy(problem:match "stack_proxy_spec.lua:%d+: stable.interval: ", problem)
  end)

  it("accepts an interval of 0, but no other value below the minimum", function()
    fails("stable.interval: 1us is outside 1ms .. 24h (0 is also allowed)", function()
      neap.sim({}):join("g", { stack = "lan", with = { stable = { interval = "1us" } } })
    end)
    fails("stable.interval: 1ns is outside 1ms .. 24h (0 is also allowed)", function()
      m.ann.stack.stable.interval = "1ns"
    end)
    for _, good in ipairs { "1ms", 0 } do m.ann.stack.stable.interval = good end
    assert.equal("0", tostring(m.ann.stack.stable.interval))
  end)

  it("cannot be assigned if it is a metric or is fixed at startup", function()
    fails("nakack.buffered cannot be changed while running", function()
      m.ann.stack.nakack.buffered = 0
    end)
    fails("udp.group cannot be changed while running", function()
      m.ann.stack.udp.group = "239.1.1.1:1"
    end)
  end)

  it("raises for an unknown name and suggests the closest match", function()
    fails("stable has no attribute 'intervall' (did you mean 'interval'?)", function()
      return m.ann.stack.stable.intervall
    end)
    fails("the stack has no layer called 'stabel' (did you mean 'stable'?)", function()
      return m.ann.stack.stabel.interval
    end)
    fails("stable has no parameter '5'", function() m.ann.stack.stable[5] = 5 end)
    fails("stable has no parameter '1'", function() m.ann.stack:set { stable = { "5s" } } end)
    fails("write ann.stable.NAME = VALUE", function() m.ann.stack.stable = "5s" end)
  end)

  it("is also accessible directly on the channel", function()
    assert.equal("20s", tostring(m.ann.stable.interval))
    assert.is_nil(m.ann.no_such_layer)
  end)
end)

describe("stack:set", function()
  local sim, m
  before_each(function()
    m, sim = group.together { names = { "ann", "bob", "cho" }, stack = "lan" }
  end)

  it("changes several parameters atomically", function()
    assert.is_true(m.ann.stack:set { stable = { interval = "5s" }, fd_all = { timeout = "9s" } })
    assert.equal("5s", tostring(m.ann.stable.interval))
    assert.equal("9s", tostring(m.ann.fd_all.timeout))
    fails("fd_all.timeout", m.ann.stack.set, m.ann.stack,
      { stable = { interval = "7s" }, fd_all = { timeout = "many" } })
    assert.equal("5s", tostring(m.ann.stable.interval))
  end)

  it("rejects unknown layers, unknown options and malformed arguments", function()
    fails("the stack has no layer called 'stabel' (did you mean 'stable'?)", m.ann.stack.set,
      m.ann.stack, { stabel = {} })
    fails("'stable' is a string", m.ann.stack.set, m.ann.stack, { stable = "5s" })
    for _, values in ipairs { "x", { { "stable" } }, { ["stable.interval"] = "5s" } } do
      fails("set: expected parameters by layer", m.ann.stack.set, m.ann.stack, values)
    end
    fails("set: unknown option 'al' (did you mean 'all'?)", m.ann.stack.set, m.ann.stack, {},
      { al = true })
  end)

  it("returns outside a coroutine while a mode change is still pending", function()
    assert.is_true(m.ann.stack:set { nakack = { retransmission = "ack" } })
    assert.equal("ack", m.ann.nakack.retransmission)
    assert.is_true(m.ann.nakack.mode_pending > 0)
    sim:run "2s"
    assert.equal(0, m.ann.nakack.mode_pending)
  end)

  it("waits in a coroutine until a mode change completes", function()
    local result, elapsed
    sim:spawn(function()
      local before = neap.now()
      result = m.ann.stack:set { nakack = { retransmission = "ack" } }
      elapsed = neap.now() - before
      assert.equal(0, m.ann.nakack.mode_pending)
    end)
    sim:run "2s"
    assert.is_true(result)
    assert.is_true(elapsed > 0)
  end)

  it("fails with reset if the member rejoins during a mode change", function()
    local kick = neap.layer "mode_kick" { doc = "Makes the member rejoin.",
      ops = { now = { doc = "Rejoins.", run = function(self) self:event_up "rejoin" end } } }
    assert(m.ann.stack:insert(kick, { above = "gms" }))
    sim:pause "cho"
    local result
    sim:spawn(function() result = { m.ann.stack:set { nakack = { retransmission = "ack" } } } end)
    sim:run "100ms"
    m.ann.mode_kick:now()
    sim:run "100ms"
    assert.same({ nil, "reset", "this member is rejoining the group under a new address" }, result)
  end)

  it("lists the members that have not switched mode on timeout", function()
    sim:pause "cho"
    local result
    sim:spawn(function()
      result = { m.ann.stack:set { nakack = { retransmission = "ack" } } }
    end)
    sim:run "15s"
    assert.is_nil(result[1])
    assert.equal("timeout", result[2])
    assert.same({ "cho" }, result[3].missing)
    assert.equal("ack", m.ann.nakack.retransmission)
  end)

  it("refuses a change whose required guarantee is missing, and applies nothing", function()
    local without_stable = neap.stack(function(s)
      return s.extend("lan", { s.remove "stable", s.nakack { retransmission = "ack" } })
    end)
    local pair = group.together { stack = without_stable }
    local ok, code, detail = pair.ann.stack:set {
      nakack = { retransmission = "nak" }, fd_all = { timeout = "9s" },
    }
    assert.is_nil(ok)
    assert.equal("refused", code)
    assert.truthy(detail:find("stable", 1, true), detail)
    assert.equal("ack", pair.ann.nakack.retransmission)
    assert.equal("8s", tostring(pair.ann.fd_all.timeout))
    fails("stable", function() pair.ann.nakack.retransmission = "nak" end)
  end)

  it("reports all problems in one error", function()
    local ok, problem = pcall(m.ann.stack.set, m.ann.stack, {
      stable = { intervall = "5s", desired_avg_gossip = "5s", bytes_since_vote = 7 }, nakak = {},
      fd_all = { timeout = "many" },
    })
    assert.is_false(ok)
    assert.truthy(problem:match "stack_proxy_spec.lua:%d+: set has 5 problems:\n", problem)
    for _, text in ipairs {
      'fd_all.timeout: cannot read "many" as a time', "no layer called 'nakak' (did you mean",
      "no parameter 'desired_avg_gossip' (did you mean 'interval'?)",
      "no parameter 'intervall' (did you mean 'interval'?)",
      "stable.bytes_since_vote cannot be changed while running: it is a gauge",
    } do assert.truthy(problem:find(text, 1, true), problem) end
  end)

  it("returns the changes and when each takes effect", function()
    local _, entry = m.ann.stack:set {
      nakack = { announce_delay = "20ms", resend_last_seqno_max_times = 3 },
      stable = { interval = "5s" },
    }
    local effects = {}
    for index, change in ipairs(entry) do
      effects[index] = ("%s %s: %s"):format(change.name, tostring(change.to), change.effect)
    end
    assert.same({
      "announce_delay 20ms: applies at its next use",
      "resend_last_seqno_max_times 3: applies from the next round",
      "interval 5s: reschedules its timer immediately",
    }, effects)
    assert.equal(20e9, entry[3].from.ns)
    assert.equal("ann", entry.by)
    assert.equal(sim:now(), entry.time)
    assert.is_false(entry.all)
    _, entry = m.ann.stack:set { nakack = { retransmission = "ack" } }
    assert.equal("applies per stream as receivers switch", entry[1].effect)
  end)

  it("with all = true raises outside a coroutine, and changes nothing", function()
    local stack = m.ann.stack
    fails("set with all = true may yield", stack.set, stack, { stable = { interval = "5s" } },
      { all = true })
    fails("insert with all = true may yield", stack.insert, stack, "discard",
      { above = "udp", all = true })
    sim:run "1s"
    assert.equal(0, #stack:journal())
    assert(stack:set({ stable = { interval = "5s" } }, { all = true, wait = false }))
    sim:run "1s"
    fails("undo may yield", stack.undo, stack)
  end)

  it("with wait = false returns a handle, like a send", function()
    local options, result = { all = true, wait = false }, nil
    local handle = m.ann.stack:set({ stable = { interval = "5s" } }, options)
    fails("wait may yield", handle.wait, handle)
    assert.equal("20s", tostring(m.bob.stable.interval))
    sim:spawn(function() result = { handle:wait "1us" } end)
    sim:run "1s"
    assert.same({ nil, "timeout", "the operation is still in progress" }, result)
    local ok, entry = handle:wait()
    assert.same({ true, 1 }, { ok, entry.epoch })
    assert.equal("5s", tostring(m.bob.stable.interval))
    fails("'timeout' requires all = true", m.ann.stack.set, m.ann.stack, {}, { timeout = "1s" })
  end)

  it("with all = true is refused if the stack has no settings layer", function()
    local pair = group.together()
    local ok, code, detail = pair.ann.stack:set({ nakack = { retransmission = "ack" } },
      { all = true, wait = false })
    assert.is_nil(ok)
    assert.equal("refused", code)
    assert.truthy(detail:find("settings {} above gms", 1, true), detail)
    assert.equal("nak", pair.ann.nakack.retransmission)
  end)

  it("with all = true is refused on raft, even if nothing differs at this member", function()
    sim = neap.sim { seed = 1 }
    local ann = sim:join("chat", { stack = "raft", name = "ann",
      with = { raft = { voters = "ann" } } })
    sim:run "1s"
    local values, results = { raft = { timeout = "7s" } }, {}
    assert(ann.stack:set(values))
    sim:spawn(function()
      results[1] = { ann.stack:set(values, { all = true }) }
      results[2] = { ann.stack:set(values, { members = { "bob" } }) }
      results[3] = { ann.stack:apply(neap.stack(function(s)
        return s.extend("raft", { s.raft { voters = "ann", timeout = "7s" } })
      end), { all = true }) }
    end)
    sim:run "1s"
    for index = 1, 3 do
      assert.equal("refused", results[index][2])
      assert.matches("change each member separately", results[index][3])
    end
    sim:close()
  end)

  it("with all = true succeeds or returns 'closed' if the requester leaves #slow", function()
    local committed = 0
    for step = 1, 40 do
      local g = settings_group.group {}
      local ok, code
      g.sim:spawn(function()
        ok, code = g.bob.stack:set({ nakack = { retransmission = "ack" } }, { all = true })
      end)
      g.sim:run(step * 200 .. "us")
      g.sim:spawn(function() g.bob:leave() end)
      g.sim:run "1s"
      assert.is_true(ok or code == "closed", tostring(code))
      committed = committed + (ok and 1 or 0)
    end
    assert.is_true(committed > 0 and committed < 40)
  end)
end)

describe("stack:undo", function()
  local m
  before_each(function() m = group.together { stack = "lan" } end)

  it("reverts one set call at a time, latest first", function()
    m.ann.stable.interval = "5s"
    m.ann.stack:set { stable = { interval = "6s" }, fd_all = { timeout = "9s" } }
    assert.equal(2, #m.ann.stack:journal())
    assert.equal("stable", m.ann.stack:journal()[1][1].layer)
    assert.is_true(m.ann.stack:undo())
    assert.equal("5s", tostring(m.ann.stable.interval))
    assert.equal("8s", tostring(m.ann.fd_all.timeout))
    assert.is_true(m.ann.stack:undo())
    assert.equal("20s", tostring(m.ann.stable.interval))
    assert.same({ nil, "refused", "ann has no change to undo" },
      { m.ann.stack:undo() })
  end)

  it("reverts a mode change with a second mode change", function()
    m.ann.nakack.retransmission = "ack"
    assert.is_true(m.ann.stack:undo())
    assert.equal("nak", m.ann.nakack.retransmission)
    assert.equal(2, m.ann.nakack.mode_changes)
  end)

  it("is recorded in the journal, which keeps the last 256 changes #slow", function()
    m.ann.stable.interval = "5s"
    m.ann.stack:undo()
    local journal = m.ann.stack:journal()
    assert.is_true(journal[1].undone and journal[2].undo)
    assert.truthy(tostring(journal):match(
      "^[%d.]+m?s by ann  stable.interval: 20s %-> 5s at ann %[undone%]\n"
      .. "[%d.]+m?s by ann  stable.interval: 5s %-> 20s at ann %[undo%]$"), tostring(journal))
    for n = 1, 300 do m.ann.nakack.window_messages = 100 + n end
    journal = m.ann.stack:journal()
    assert.equal(256, #journal)
    assert.equal(400, journal[256][1].to)
    assert.equal(144, journal[1][1].from)
    assert.is_true(m.ann.stack:undo())
    assert.equal(399, m.ann.nakack.window_messages)
  end)
end)

describe("a member whose stack restarts", function()
  it("rejoins with its local and group-wide parameter changes", function()
    local stack = neap.stack(function(s)
      return s.extend("lan", { s.before("gms", require "support.fixtures.restart" {}) })
    end)
    local m, sim = group.together { names = { "ann", "bob", "cho" },
      with = { fd_all = { timeout = "3s", interval = "500ms" } }, stack = stack }
    m.cho.stack:set { stable = { interval = "5s" }, nakack = { ack_delay = "7ms" } }
    m.cho.stable.interval = "6s"
    m.cho.frag.frag_size = "2KB"
    m.cho.stack:undo()
    sim:spawn(function()
      assert(m.ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true }))
    end)
    sim:run "1s"
    local address = m.cho.address
    m.cho.restart:now()
    sim:run "20s"
    assert.are_not.equal(address, m.cho.address)
    assert.equal(3, #m.cho:view().members)
    assert.equal("6s", tostring(m.cho.stable.interval))
    assert.equal("7ms", tostring(m.cho.nakack.ack_delay))
    assert.equal("ack", m.cho.nakack.retransmission)
    assert.equal(tostring(m.ann.frag.frag_size), tostring(m.cho.frag.frag_size))
    local journal = m.cho.stack:journal()
    assert.equal("cho (restored)", journal[#journal - 1].by)
    assert.is_true(m.cho.stack:undo())
    assert.equal("5s", tostring(m.cho.stable.interval))
  end)
end)

describe("a stack", function()
  local sim, m
  before_each(function() m, sim = group.together { stack = "lan" } end)

  it("lists its layers, top first", function()
    assert.equal(
      "rsvp frag ufc mfc settings gms stable unicast nakack verify_suspect fd_all fd_sock "
        .. "merge ping udp",
      table.concat(m.ann.stack:layers(), " "))
    assert.equal("stack lan: " .. table.concat(m.ann.stack:layers(), " "), tostring(m.ann.stack))
  end)

  it("returns counters and gauges, but no parameters, from metrics()", function()
    local metrics = m.ann.stack:metrics()
    assert.equal(0, metrics.nakack.buffered)
    assert.is_true(metrics.udp.messages_sent > 0)
    assert.is_nil(metrics.stable.interval)
  end)

  it("exposes layer operations as methods", function()
    m.ann:send "x"
    sim:run "1s"
    assert.truthy(m.ann.stack.stable:gossip_now())
    assert.truthy(m.ann.stack.nakack:trigger_xmit())
  end)

  it("formats a layer with its description and attributes", function()
    local text = tostring(m.ann.stable)
    assert.truthy(text:match "^stable %- ")
    assert.truthy(text:match "interval +20s ")
  end)
end)
