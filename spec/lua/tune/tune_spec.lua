-- stack:tune, and the REPL's commands tune and keep, in the simulator.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local group = require "support.group"
local key_file = require "support.key_file"
local keys = require "neap.base.keys"
local neap = require "neap"
local repl_session = require "support.repl_session"
local replay = require "neap.sim.replay"

local MS = 1e6
local MODES = "nakack.retransmission"

describe("stack:tune", function()
  local g, sent
  after_each(function() g:close() end)

  -- Starts a group in which ann multicasts a number every 20 ms.
  local function start(options, send_options)
    g, sent = group.new(options or { latency = "1ms" }), 0
    g.sim:spawn(function()
      while g.ann:is_open() and not g.is_idle do
        sent = sent + 1
        g.sim:spawn(function() g.ann:send(tostring(sent), send_options) end)
        neap.sleep "20ms"
      end
    end)
  end

  local function short(options)
    options = keys.copy(options)
    options.rounds, options.slot, options.progress = options.rounds or 3, "200ms", false
    return options
  end

  local function tune(options, name)
    return g:call(function() return g[name or "ann"].stack:tune(short(options)) end)
  end

  -- Starts a trial. The result's `value` is the list of its results once it has ended.
  local function begin(options, name)
    local result = {}
    g.sim:spawn(function() result.value = { g[name or "ann"].stack:tune(short(options)) } end)
    return result
  end

  local function await(result)
    g:run_until(function() return result.value end)
    return unpack(result.value, 1, 3)
  end

  local function await_ack()
    g:run_until(function() return g.bob.nakack.retransmission == "ack" end)
  end

  local function modes()
    return ("%s %s %s"):format(g.ann.nakack.retransmission, g.bob.nakack.retransmission,
      g.cho.nakack.retransmission)
  end

  it("names the best row, loses no message, and changes nothing until a row is kept #slow",
    function()
    start { latency = "1ms", stack = neap.stack(function(s)
      return s.extend("lan", { s.nakack { retransmission = "ack" } })
    end) }
    local trial = assert(tune({ MODES, rounds = 4 }, "bob"))
    assert.same({ "ack", "nak" }, { trial.rows[1].settings[MODES], trial.rows[2].settings[MODES] })
    assert.same({ { 2 }, 4, "packets" }, { trial.best, trial.rounds, trial.goal })
    expect.has(tostring(trial), "Row 2 is best, with the lowest packets per message.")
    assert.equal("ack ack ack", modes())
    for _, name in ipairs { "ann", "bob", "cho" } do
      assert.matches("^[%d.]+s by bob  trial of nakack.retransmission at all members$",
        tostring(g[name].stack:journal()))
    end
    assert.equal("refused", select(2, g.bob.stack:undo()))
    assert.equal("nakack.retransmission: ack -> nak at all members",
      tostring(select(2, g:call(function() return trial:keep(2) end))))
    assert.equal("nak nak nak", modes())
    g.cho.nakack.retransmission = "ack"
    g:call(function() return trial:keep(2) end)
    assert.equal("nak nak nak", modes())
    g:call(function() return trial:keep(1) end)
    assert.equal("ack ack ack", modes())
    g.is_idle = true
    g:quiesce()
    assert.equal(group.sequence(sent), g:received "cho")
  end)

  for _, stack in ipairs { "lan", "total", "tcp", "secure" } do
    it("measures the whole group on " .. stack .. " #slow", function()
      local with = stack == "secure" and { encrypt = { key_file = key_file.write(1, 1) } } or nil
      start({ stack = stack, with = with, latency = "2ms" }, { rsvp = true })
      local figures = assert(tune({ MODES }, "cho")).rows[1].figures
      assert.near(50, figures.sent.value, 3)
      assert.near(100, figures.received.value, 6)
      assert.near(2 * MS, figures.latency.value, 0.1 * MS)
      assert.near(4 * MS, figures.rsvp_latency.value, 0.2 * MS)
      assert.same({ 0 }, { figures.retransmissions.value, figures.cpu, figures.retained })
    end)
  end

  it("tries retransmission and three STABLE intervals by default #slow", function()
    start()
    local labels = {}
    for number, row in ipairs(assert(tune { rounds = 2 }).rows) do
      labels[number] = row.settings[MODES] .. " " .. row.settings["stable.interval"]
    end
    assert.same({ "nak 20s", "nak 1s", "nak 200ms", "ack 20s", "ack 1s", "ack 200ms" }, labels)
  end)

  it("marks the rows that weaken a promise #slow", function()
    start({ with = { rsvp = { ack_on = "completion", wait_for = 2 } } }, { rsvp = true })
    local trial, marks = assert(tune { "rsvp.ack_on", { "rsvp.wait_for", { 1, "majority" } },
      rounds = 2 }), {}
    for number, row in ipairs(trial.rows) do marks[number] = row.is_weaker end
    assert.same({ false, true, true, true, false, true, false }, marks)
    assert.matches("\n  2! +reception +1 .*! a weaker promise", tostring(trial))
  end)

  it("gives each member its own values back, and hides the trial's from save #slow", function()
    start()
    g.bob.stable.interval = "7s"
    local before = tostring(g.bob.stack:show())
    local result = begin { MODES, { "stable.interval", { "1s" } } }
    await_ack()
    local path = build.write("during.lua", "")
    assert(g.bob.stack:save(path, { overwrite = true }))
    assert.not_matches("ack", fs.read_file(path):gsub("nakack", ""):gsub("stack", "") .. "")
    assert.matches("^" .. before:gsub("%p", "%%%0") .. "\n.*a trial", tostring(g.bob.stack:show()))
    assert.equal("(mixed)", await(result).rows[1].settings["stable.interval"])
    assert.equal(before, tostring(g.bob.stack:show()))
    assert.equal("20s 7s", ("%s %s"):format(g.ann.stable.interval, g.bob.stable.interval))
  end)

  it("holds each row for two STABLE rounds if memory is the goal #slow", function()
    start { with = { stable = { interval = "4s" } } }
    local sum = 0
    g:run "10s"
    for _ = 1, 100 do sum = sum + g:run "500ms".ann.nakack.retained_bytes.number end
    local started = g.sim:now()
    local trial = assert(tune { { "stable.interval", { "100ms" } }, goal = "retained", rounds = 4 })
    assert.same({ 2 }, trial.best)
    assert(g.sim:now() - started > 4 * 2 * 3e9)
    assert.near(1, trial.rows[1].figures.retained.value / tonumber(sum / 100), 0.4)
  end)

  it("takes a layer's counter or histogram as the goal #slow", function()
    start({ latency = "2ms" }, { rsvp = true })
    local trial = assert(tune { MODES, goal = "nakack.acks_sent", maximize = true })
    assert.same({ 2 }, trial.best)
    assert.near(100, trial.rows[2].figures["nakack.acks_sent"].value, 6)
    assert.matches("is not a counter or a histogram",
      select(3, tune { MODES, goal = "nakack.retained_bytes" }))
    trial = assert(tune { MODES, goal = "rsvp.latency" })
    assert.near(4 * MS, trial.rows[1].figures["rsvp.latency"].value, 0.3 * MS)
  end)

  it("takes numbers that some members expose as the goal #slow", function()
    start()
    local shop = { orders = 0, wait = { sum = neap.duration(0), count = 0 } }
    g.bob:expose("shop", function() return shop end)
    g.bob:on("message", function()
      local time = g.bob.nakack.retransmission == "ack" and "2ms" or "3ms"
      shop.orders = shop.orders + 1
      shop.wait = { sum = shop.wait.sum + time, count = shop.wait.count + 1 }
    end)
    local trial = assert(tune { MODES, goal = "shop.wait" })
    assert.same({ 2 }, trial.best)
    assert.matches("2ms %-33%.%.%-33%%", tostring(trial))
    assert.near(50, tune { MODES, goal = "shop.orders" }.rows[1].figures["shop.orders"].value, 3)
    local readings = 0
    g.bob:expose("cache", function()
      readings = readings + 1
      return readings % 3 > 0 and 1e6 or nil
    end)
    assert.equal(0, tune { MODES, goal = "cache" }.rows[1].figures.cache.value)
    g.bob:expose("stock", function() return -shop.orders end)
    assert.matches("^the trial has ended at bob: 'stock' has decreased",
      select(3, tune { MODES, goal = "stock" }))
    assert.error_matches(function() g.bob:expose("nakack", print) end, "that no layer")
  end)

  it("stops after one round without traffic, and gives no verdict", function()
    g = group.new {}
    local ms, trial = g:timed(function() return g.ann.stack:tune { MODES, progress = false } end)
    assert(ms < 3000, ms)
    assert.is_nil(trial.best)
    assert.matches("^Round 1 is left out: there was no traffic.\nNo verdict", tostring(trial))
  end)

  it("gives no verdict on a goal without values", function()
    start()
    local trial = assert(tune { MODES, goal = "rsvp_latency" })
    assert.is_nil(trial.best)
    assert.matches("have no RSVP latency.*\nNo verdict", tostring(trial))
  end)

  it("leaves out a round in which the view changes, and includes a joiner #slow", function()
    start()
    local result = begin { MODES, rounds = 8 }
    await_ack()
    g:join("dee", { stack = "lan" })
    g:run_until(function() return g.dee.nakack.retransmission == "ack" end)
    local trial = assert(await(result))
    assert.matches("^Round %d is left out: the view changed", trial.notes[1])
    assert.same({ 7, { 1 }, "nak" }, { trial.rounds, trial.best, g.dee.nakack.retransmission })
  end)

  it("fails with the name of a member that does not answer #slow", function()
    start()
    local result = begin { MODES }
    await_ack()
    g.sim:pause(g.cho)
    local _, code, detail = await(result)
    assert.same({ "timeout", { "cho" } }, { code, detail.missing })
    assert.same({ "nak", "nak" }, { g.ann.nakack.retransmission, g.bob.nakack.retransmission })
  end)

  it("is reverted by each member if the requester dies #slow", function()
    start()
    begin({ MODES }, "cho")
    await_ack()
    g:kill "cho":run "11s"
    assert.same({ "nak", "nak" }, { g.ann.nakack.retransmission, g.bob.nakack.retransmission })
    assert(tune({ MODES }, "bob"))
  end)

  it("ends at any other change, which lasts and can be undone", function()
    start()
    local result = begin { MODES, { "stable.interval", { "1s" } } }
    await_ack()
    assert(g:call(function()
      return g.bob.stack:set({ stable = { interval = "3s" } }, { all = true })
    end))
    assert.equal("nak nak nak", modes())
    assert.matches("has ended at ann bob cho: the stack was changed", select(3, await(result)))
    assert.matches("interval: 20s %-> 3s", tostring(g.cho.stack:journal()))
    assert.equal("3s", tostring(g.ann.stable.interval))
    assert(g:call(function() return g.bob.stack:undo() end))
    assert.equal("20s", tostring(g.ann.stable.interval))
  end)

  it("ends at a change that comes with a new view #slow", function()
    start { stack = "total" }
    local result = begin { MODES, rounds = 8 }
    await_ack()
    assert(g:call(function()
      return g.bob.stack:insert("discard", { above = "udp", all = true })
    end))
    assert.matches("the stack was changed", select(3, await(result)))
  end)

  it("ends if a joiner does not have the setting of row 1", function()
    start()
    local result = begin { MODES, rounds = 8 }
    await_ack()
    g:join("dee", { stack = "lan", with = { nakack = { retransmission = "ack" } } })
    assert.matches("at dee: its " .. MODES .. " is not that of row 1", select(3, await(result)))
  end)

  it("does not let a row win whose synchronous sends fail #slow", function()
    start({ latency = "2ms" }, { rsvp = true })
    local trial = assert(tune { { "rsvp.wait_for", { 4 } }, goal = "rsvp_latency" })
    assert.same({ 1 }, trial.best)
    assert.near(50, trial.rows[2].figures.failed_sends.value, 3)
    expect.has(tostring(trial), "Row 2 cannot be best: more sends failed")
  end)

  it("sees the usual rate of STABLE votes in a slot that is shorter than the interval #slow",
    function()
    start()
    local result = begin { { "stable.interval", { "1s" } }, goal = "stable.votes_sent",
      rounds = 150 }
    g:run "130s"
    assert.near(2.7, await(result).rows[2].figures["stable.votes_sent"].value, 0.6)
  end)

  it("goes on after a change that is refused", function()
    start()
    local result = begin { MODES }
    await_ack()
    assert.is_nil((g.bob.stack:remove "nakack"))
    assert.equal(3, await(result).rounds)
  end)

  it("weights the latency of each sender by its messages #slow", function()
    start { latency = "1ms", names = { "ann", "bob" } }
    g.sim:set { from = "ann", to = "bob", latency = "11ms" }
    g.sim:spawn(function() -- Only a tenth of these have a timestamp.
      while g.bob:is_open() do
        for _ = 1, 10 do g.bob:send "x" end
        neap.sleep "2ms"
      end
    end)
    g:run "1s"
    local trial = assert(tune { MODES, rounds = 2 })
    assert.near(1.1 * MS, trial.rows[1].figures.latency.value, 0.1 * MS)
  end)

  it("ends if a layer on trial is removed", function()
    start { stack = "lossy" }
    local result = begin { { "discard.up", { 0.01 } } }
    g:run_until(function() return g.bob.discard.up == 0.01 end)
    assert(g.bob.stack:remove "discard")
    assert.equal("refused", select(2, await(result)))
    assert(g.bob.stack:undo())
    assert.equal(g.ann.discard.up, g.bob.discard.up)
  end)

  it("refuses a second trial, without disturbing the first", function()
    start()
    local result = begin { MODES }
    await_ack()
    for _, name in ipairs { "ann", "bob" } do
      assert.equal("ann bob cho cannot take part: a trial of ann is already running",
        select(3, tune({ MODES }, name)))
    end
    assert.equal(3, await(result).rounds)
  end)

  it("refuses a group with a member that cannot take part, and changes nothing", function()
    start()
    g.cho:serve("neap.trial", nil)
    assert.matches("^cho cannot take part: .*'neap.trial'", select(3, tune { MODES }))
    assert(g.bob.stack:insert("discard", { above = "udp" }))
    assert.matches("ann cannot take part: the stack has no layer 'discard'",
      select(3, tune({ { "discard.up", { 0.1 } } }, "bob")))
    assert.equal(0, #g.ann.stack:journal())
  end)

  it("refuses a stack without the settings layer", function()
    g = group.bare {}
    assert.matches("needs a stack with views and the settings layer", select(3, tune {}))
  end)

  it("answers malformed requests with a problem, and changes nothing", function()
    g = group.new {}
    local function ask(request)
      return g:call(function() return g.ann:call("bob", "neap.trial", request) end)
    end
    for _, request in ipairs { 5, {}, { "set", number = 1, row = 1, values = { [MODES] = "ack" } },
      { "prepare", number = 1, names = { "udp.group" }, rows = {} },
      { "prepare", number = 1, names = { 7 }, rows = {} } } do
      assert.is_string(ask(request).problem)
    end
    assert.is_table(ask { "prepare", number = 1, names = { MODES }, rows = {} }.original)
    for _, slot in ipairs { -1, 0 / 0, 1e18, "x" } do
      assert.is_string(ask { "measure", number = 1, row = 1, settle = 0, slot = slot }.problem)
    end
    assert.is_string(ask { "set", number = 1, row = 1, values = { [MODES] = "maybe" } }.problem)
    assert.equal(0, #g.bob.stack:journal())
  end)

  it("rejects invalid options at the caller's line", function()
    start()
    for _, case in ipairs {
      { { "udp.group" }, "udp.group cannot be changed while running" },
      { { "nakack.sent" }, "it is a counter" },
      { { "nakak.retransmission" }, "did you mean 'nakack'" },
      { { "nakack.retransmision" }, "did you mean 'retransmission'" },
      { { "stable.interval" }, "has no fixed choices" },
      { { { "stable.interval", { 5 } } }, "needs a unit" },
      { { { "stack", { "lan" } } }, "cannot try 'stack'" },
      { { { "stable.interval", { "20s" } } }, "only the present setting" },
      { { MODES, MODES }, "both set" },
      { { MODES, goal = "packts" }, "did you mean 'packets'" },
      { { nil, MODES }, "has no name" },
      { { MODES, csv = "a", html = "a" }, "name the same file" },
      { { MODES, rounds = 1 }, "option 'rounds' must be" },
      { { MODES, slot = "1h" }, "option 'slot' must be" },
      { { MODES, csv = "no/such/file.csv" }, "existing directory" },
    } do
      local ok, problem = g:call(function()
        return pcall(function() g.ann.stack:tune(case[1]) end)
      end)
      assert(not ok and problem:find("_spec.lua:%d+: .*" .. case[2]), tostring(problem))
    end
    assert.equal(0, #g.bob.stack:journal())
  end)

  it("writes a line for each row and round, and a page", function()
    start()
    local csv, html = build.write("trial.csv", ""), build.write("trial.html", "")
    local trial = assert(tune { MODES, rounds = 4, csv = csv, html = html })
    assert.matches("^row,nakack.retransmission,round,packets,[^\n]*\n1,nak,1,%d", fs.read_file(csv))
    assert.equal(9, select(2, trial:csv():gsub("\n", "")))
    expect.has(fs.read_file(html), "Row 1 is best")
  end)

  it("stays out of the periods of stack:effect #slow", function()
    start()
    g:run "1s"
    g.ann.stable.interval = "5s"
    g:run "1s"
    local trial = assert(tune { MODES })
    assert.near(1e9, g.ann.stack:effect().after, 0.01e9)
    g:run "2s"
    g:call(function() return trial:keep(2) end)
    assert.near(2e9, g.ann.stack:effect().before, 0.1e9)
  end)
end)

describe("the REPL's tune", function()
  local t
  after_each(function() t:close() end)

  local function start(options)
    t = repl_session.new(nil, options)
    t.sim:spawn(function() while t.members.ann:send "x" do neap.sleep "20ms" end end)
    for _, channel in pairs(t.members) do channel:on("message", function() end) end
  end

  local SHORT = 'tune { "nakack.retransmission", rounds = 3, slot = "200ms" }'

  it("advances the simulation, and keep changes the group #slow", function()
    start()
    expect.has((t:eval "keep(1)"), "no finished trial")
    assert.matches("^Trial of nakack.retransmission\n  row  retransmission  packets.*Row 1 is best",
      (t:eval(SHORT)))
    assert.equal("nakack.retransmission = nak at ann bob cho", (t:eval "keep(1)"))
    expect.has((t:eval "keep(3)"), "from 1 to 2, got 3")
    assert.equal("nakack.retransmission: nak -> ack at ann bob cho", (t:eval "keep(2)"))
    local path = build.write("tuned.lua", "")
    t:eval(("save(%q, { overwrite = true })"):format(path))
    expect.has(fs.read_file(path), 'nakack { retransmission = "ack" }')
  end)

  it("needs the right to write", function()
    start { readonly = true }
    for _, input in ipairs { "tune()", "keep(1)", "ann.stack:tune()" } do
      expect.has((t:eval(input)), "attach with --write")
    end
  end)

  it("restores the settings at once at a breakpoint #slow", function()
    start()
    t:eval(SHORT)
    t:eval 'stop.when { counter = "bob.nakack.acks_sent", above = bob.nakack.acks_sent + 5 }'
    expect.has((t:eval(SHORT)), "tune is cancelled")
    expect.has((t:eval "keep(2)"), "no finished trial")
    assert.equal("nak", (t:eval "nakack.retransmission"))
    t:eval 'stop.clear(); run "5s"'
    assert.equal("nak", (t:eval "nakack.retransmission"))
    expect.has((t:eval(SHORT)), "from 3 rounds")
  end)

  it("is repeated by a replay #slow", function()
    start()
    t:eval(SHORT)
    local path = build.write("trial.rec", "")
    t:eval(("record %q"):format(path))
    local player = replay.open(replay.parse(fs.read_file(path)))
    finally(function() player.sim:close() end)
    player:play()
    assert.equal(t.sim:hash(), player.sim:hash())
  end)
end)
