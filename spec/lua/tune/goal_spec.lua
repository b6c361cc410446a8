-- Percentiles and calls as goals of stack:tune, and calls in the other tools that show measures.

local expect = require "support.expect"
local group = require "support.group"
local keys = require "neap.base.keys"
local neap = require "neap"
local participant = require "neap.channel.trial"
local samples = require "neap.debug.samples"

local MS = 1e6
local AXIS = { "rsvp.max_pending", { 5000 } }

describe("the goal of a trial", function()
  local g
  after_each(function() g:close() end)

  local function is_row_2() return g.bob.rsvp.max_pending == 5000 end

  local function every(interval, f)
    g.sim:spawn(function()
      for n = 1, math.huge do
        if not g.ann:is_open() then return end
        neap.spawn(function() f(n) end)
        neap.sleep(interval)
      end
    end)
  end

  -- ann calls bob 100 times per second. A call takes 2 ms, but every tenth 22 ms, or 42 in row 2.
  local function start()
    g = group.new { latency = "1ms" }
    g.bob:serve("chat.post", function(n)
      if n % 10 == 0 then neap.sleep(is_row_2() and "40ms" or "20ms") end
    end)
    every("10ms", function(n) g.ann:call("bob", "chat.post", n) end)
    g:run "100ms"
  end

  local function tune(goal, options)
    options = keys.copy(options or {})
    options[1], options.goal, options.progress = AXIS, goal, false
    options.rounds, options.slot = options.rounds or 4, options.slot or "400ms"
    return g:call(function() return g.cho.stack:tune(options) end)
  end

  local function assert_values(goal, first, second)
    local trial = assert(tune(goal))
    assert.near(first * MS, trial.rows[1].figures[goal].value, 0.07 * first * MS)
    assert.near(second * MS, trial.rows[2].figures[goal].value, 0.07 * second * MS)
    return trial
  end

  it("is the mean or a percentile of the calls of a service #slow", function()
    start()
    g.bob:serve("other", function() neap.sleep "8ms" end)
    every("10ms", function() g.cho:call("bob", "other") end)
    assert_values("call.chat.post", 4, 6)
    assert.same({ 1, 2 }, assert_values("call.chat.post.p50", 2, 2).best)
    assert.same({ 1 }, assert_values("call.chat.post.p97.5", 22, 42).best)
    local figures = assert_values("call_latency", 7, 8).rows[1].figures
    assert.near(200, figures.calls.value, 5)
    assert_values("call_latency.p75", 10, 10) -- Of both callers together.
  end)

  it("is a percentile of sends, of deliveries or of a layer's histogram #slow", function()
    g = group.new { latency = "1ms", names = { "ann", "bob", "cho" } }
    g.bob:on("message", function(msg)
      if tonumber(msg.body) % 10 == 0 then neap.sleep(is_row_2() and "8ms" or "4ms") end
    end)
    every("10ms", function(n) g.ann:send(tostring(n), { rsvp = true }) end)
    assert_values("rsvp_latency.p95", 6, 10)
    assert_values("rsvp.latency.p95", 6, 10)
    assert_values("latency.p95", 1, 1)
    g.sim:set { loss = 0.2 }
    assert(tune("repair_time.p50").rows[1].figures["repair_time.p50"].value > 2 * MS)
  end)

  it("stops after one round if a slot has too few waits for the percentile", function()
    start()
    local trial = assert(tune "call.chat.post.p99")
    assert.same({ 1 }, { trial.rounds, trial.best })
    assert.matches("needs 100 waits in a slot, and one had only %d%d%. Raise", trial.notes[1])
  end)

  it("is refused by name if it has no percentile, or is unknown", function()
    start()
    g.bob:expose("shop", function() return { wait = { sum = 1, count = 1 } } end)
    for _, name in ipairs { "shop.wait", "packets", "nakack.acks_sent" } do
      expect.has(select(3, tune(name .. ".p99")), "'" .. name .. "' has no percentiles")
    end
    for goal, text in pairs { ["call.chat.pots.p99"] = "call of the service 'chat.pots'",
      ["latency.p100"] = "above 0 and below 100", ["rsvp_latncy.p99"] = "mean 'rsvp_latency'" } do
      local ok, problem = g:call(function()
        return pcall(function() g.ann.stack:tune { AXIS, goal = goal } end)
      end)
      assert.is_false(ok)
      expect.has(problem, text)
    end
  end)

  it("is an exposed value rather than the built-in measure of that name #slow", function()
    start()
    g.bob:expose("calls", function() return tonumber(g.sim:now()) / 1e11 end)
    local trial = assert(tune "calls")
    assert.near(0.01, trial.rows[2].figures.calls.value, 1e-6)
    assert(trial.resolution < 0.01, "a fraction has been taken for a count")
    assert.equal(1, select(2, trial:csv():match "[^\n]*":gsub(",calls%f[,]", "")))
  end)

  it("cannot be won by a row whose calls fail #slow", function()
    start()
    g.bob:serve("chat.post", function(n)
      if is_row_2() and n % 2 == 0 then return nil, "refused" end
      neap.sleep "5ms"
    end)
    local trial = assert(tune "call.chat.post")
    assert.same({ 1 }, trial.best)
    expect.has(trial.verdict, "Row 2 cannot be best: more calls failed")
  end)

  it("cannot be won by a row that slows the callers down #slow", function()
    g = group.new { latency = "1ms" }
    g.bob:serve("post", function() neap.sleep(is_row_2() and "1ms" or "2ms") end)
    g.sim:spawn(function()
      while g.ann:call("bob", "post") or g.ann:is_open() do
        neap.sleep(is_row_2() and "5ms" or "0ms")
      end
    end)
    g:run "100ms"
    local trial = assert(tune "call.post")
    assert(trial.rows[2].figures["call.post"].high < trial.rows[1].figures["call.post"].value)
    assert.same({ 1 }, trial.best)
    expect.has(trial.verdict, "Row 2 cannot be best: fewer calls were made")
  end)

  it("is refused, or has a note, if a member does not measure waits #slow", function()
    start()
    g.bob:serve("neap.trial", function(...) -- It replies as release 0.4 does.
      local reply = participant.serve(g.bob, ...)
      reply.has_waits, reply.calls, reply.call_time, reply.failed_calls = nil, nil, nil, nil
      return reply
    end)
    for _, goal in ipairs { "call.chat.post", "call_latency", "rsvp_latency.p99" } do
      assert.equal("bob cannot take part: release 0.4 does not measure the goal '" .. goal .. "'",
        select(3, tune(goal)))
    end
    expect.has(tune "packets".notes[1], "The calls of bob, and any wait there for flow control")
  end)

  it("leaves the trial with its member, for keep #slow", function()
    start()
    assert.same({ nil, 0 }, { participant.latest(g.cho) })
    local trial = assert(tune "packets")
    assert.equal(trial, (participant.latest(g.cho)))
    assert.is_nil((tune "packets.p99"))
    assert.equal(trial, (participant.latest(g.cho)))
  end)

  it("shares the measures of calls with effect and the charts, where there are calls #slow",
    function()
    start()
    g:run "2s"
    g:call(function() return g.ann.stack:set({ rsvp = { max_pending = 5000 } }, { all = true }) end)
    g:run "2s"
    local effect = g.ann.stack:effect()
    assert.near(100, effect.calls.after, 5)
    assert.near(4 * MS, effect.call_latency.before, 0.3 * MS)
    assert.near(6 * MS, effect.call_latency.after, 0.3 * MS)
    assert.equal(0, effect.failed_calls.after)
    assert.is_nil(g.bob.stack:effect().calls)
    local data = samples.combine { { member = "ann", value = samples.answer(g.ann) },
      { member = "bob", value = samples.answer(g.bob) } }
    local _, index = keys.find_named(data.measures, "calls")
    local ann, bob = data.members[1].series[index], data.members[2].series[index]
    assert.near(100, ann[#ann], 5)
    assert.is_false(bob[#bob])
  end)
end)
