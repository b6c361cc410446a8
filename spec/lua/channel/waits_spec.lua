-- The waits of calls and synchronous sends: their counts, their metrics and runs of failures.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local Snapshot = require "neap.debug.why.snapshot"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local waits = require "neap.channel.waits"
local why = require "neap.why"

describe("the waits of a channel", function()
  local sim, m

  local function start(options)
    m, sim = group.together(options or { names = { "ann", "bob", "cho" }, stack = "lan" })
    m.bob:serve("quote", function(delay) return neap.sleep(delay or 0) or 1 end)
  end

  -- Runs f in a coroutine until it returns.
  local function run(f)
    local is_done = false
    sim:spawn(function()
      f()
      is_done = true
    end)
    for _ = 1, 600 do
      if is_done then return end
      sim:run "100ms"
    end
    error "the coroutine has not returned"
  end

  -- Calls f like the application would, and adds the result and the time to `seen`.
  local function observe(seen, f, ...)
    local began = neap.now()
    local ok, code = f(...)
    code = ok and "ok" or code
    seen.results[code] = (seen.results[code] or 0) + 1
    seen.time = seen.time + (neap.now() - began)
  end

  local function new_seen() return { results = { ok = 0 }, time = 0 } end

  local function check(seen, record)
    assert.same(seen.results, record.results)
    assert.equal(seen.time, tonumber(record.histogram.sum))
  end

  local function logged()
    local texts, snapshot = {}, Snapshot.of(m.ann[PRIVATE].world)
    for _, kind in ipairs { "warning", "info" } do
      for _, record in ipairs(snapshot:records(m.ann, kind)) do
        if record.event:find "^calls_" then table.insert(texts, record.text) end
      end
    end
    return texts
  end

  local function fill_window()
    while m.ann:send(("x"):rep(60000), { block = false }) do end
  end

  it("count each call once, with the result and the time that its caller saw", function()
    start()
    local seen = new_seen()
    local function call(...) observe(seen, m.ann.call, m.ann, ...) end
    run(function()
      call("bob", "quote", "30ms")
      call("bob", "quote", "1s", { timeout = "100ms" })
      call(nil, "quote", nil, { mode = "first" })
      call({ "bob", "cho" }, "quote")
      call("zed", "quote")
      sim:pause "bob"
      fill_window()
      call(nil, "quote", ("x"):rep(60000), { timeout = "200ms" })
    end)
    assert.same({ ok = 2, timeout = 2, refused = 1, ["not a member"] = 1 }, seen.results)
    check(seen, waits.read(m.ann).calls.quote)
    local totals = m.ann[PRIVATE].pointer.samples.totals
    assert.same({ 6, 4, seen.time, 0 }, { tonumber(totals.calls), tonumber(totals.failed_calls),
      tonumber(totals.call_time), tonumber(totals.rsvps) })
  end)

  it("count a service's own code as declined, and omit Neap's own requests", function()
    start()
    m.bob:serve("get", function() return nil, "ok" end)
    run(function()
      m.ann:call("bob", "get")
      m.ann:call("bob", nil, "bytes")
      assert(m.ann:call("bob", "neap.look", "why"))
      m.ann:send "plain"
      assert(m.ann:flush_sent())
    end)
    local read = waits.read(m.ann)
    assert.same({ ok = 0, declined = 1 }, read.calls.get.results)
    assert.same({ ok = 0, refused = 1 }, read.calls[""].results)
    assert.is_nil(read.calls["neap.look"])
    assert.equal(0, read.sends.count)
  end)

  it("pool the services beyond the limit", function()
    start()
    run(function()
      m.ann:call("zed", "a\0b")
      for index = 1, 2 * (C.NEAP_WAITS_MAX_SERVICES + 3) do
        m.ann:call("zed", "s" .. math.ceil(index / 2))
      end
    end)
    local calls = waits.read(m.ann).calls
    for index = 1, C.NEAP_WAITS_MAX_SERVICES do assert.equal(2, calls["s" .. index].count) end
    assert.equal(7, calls["neap.other"].count)
  end)

  it("count each synchronous send once, including its time in the queue", function()
    start()
    local seen = new_seen()
    local function send(body, options) observe(seen, m.ann.send, m.ann, body, options) end
    run(function()
      send("x", { rsvp = true })
      send("x", { rsvp = true, to = "zed" })
      send("x", { rsvp = true, reliable = false })
      sim:pause "bob"
      send("x", { rsvp = true, timeout = "50ms" })
      fill_window()
      send(("x"):rep(60000), { rsvp = true, timeout = "100ms" })
      neap.spawn(function()
        neap.sleep "300ms"
        sim:resume "bob"
      end)
      send(("x"):rep(60000), { rsvp = true })
    end)
    assert.same({ ok = 2, timeout = 2, refused = 1, ["not a member"] = 1 }, seen.results)
    assert.is_true(seen.time > 450e6)
    check(seen, waits.read(m.ann).sends)
  end)

  it("count a send that an ordered handler has queued", function()
    start { names = { "ann", "bob" }, stack = "total" }
    local handles = {}
    m.ann:on("message", function(msg)
      if msg.body ~= "go" then return end
      sim:pause "bob"
      fill_window()
      for index, timeout in ipairs { "100ms", "10s" } do
        handles[index] =
          m.ann:send(("x"):rep(60000), { rsvp = true, wait = false, timeout = timeout })
      end
    end)
    run(function()
      m.bob:send "go"
      neap.sleep "400ms"
      sim:resume "bob"
      assert(handles[2]:wait())
      assert(handles[2]:wait())
    end)
    local sends = waits.read(m.ann).sends
    assert.same({ ok = 1, timeout = 1 }, sends.results)
    assert.is_true(sends.histogram.sum > 490e6)
  end)

  it("give the time from 'would block' until 'writable' to the next attempt", function()
    start()
    local refused_at, writable_at, own
    m.ann:on("writable", function() writable_at = writable_at or neap.now() end)
    run(function()
      sim:pause "bob"
      fill_window()
      refused_at = neap.now()
      local _, code = m.ann:send(("x"):rep(60000), { rsvp = true, block = false })
      assert.equal("would block", code)
      neap.sleep "300ms"
      sim:resume "bob"
      neap.sleep "2s"
      own = new_seen()
      for _ = 1, 2 do observe(own, m.ann.send, m.ann, "x", { rsvp = true }) end
    end)
    own.time = own.time + (writable_at - refused_at)
    check(own, waits.read(m.ann).sends)
  end)

  it("do not give the time of a refused send to one for another member", function()
    start()
    local own = new_seen()
    run(function()
      sim:pause "bob"
      local body = ("x"):rep(60000)
      repeat until not m.ann:send(body, { to = "bob", block = false })
      local _, code = m.ann:send(body, { to = "bob", rsvp = true, block = false })
      assert.equal("would block", code)
      neap.sleep "300ms"
      observe(own, m.ann.send, m.ann, "x", { to = "cho", rsvp = true })
    end)
    check(own, waits.read(m.ann).sends)
  end)

  it("are right at a member whose clock drifts", function()
    start()
    sim:drift("ann", 0.95)
    sim:run "2s"
    run(function() assert(m.ann:call("bob", "quote")) end)
    assert.near(2e6, tonumber(waits.read(m.ann).calls.quote.histogram.sum), 2e6)
  end)

  it("count the proposals of a raft member", function()
    sim = neap.sim {}
    local ann = sim:join("log", { stack = "raft", name = "ann",
      with = { raft = { voters = "ann" } }, on = { message = function() end } })
    sim:run "3s"
    local seen = new_seen()
    run(function() observe(seen, ann.send, ann, "x", { rsvp = true }) end)
    assert.equal(1, seen.results.ok)
    check(seen, waits.read(ann).sends)
    sim:close()
  end)

  for _, block in ipairs { true, false } do
    it(("include flow control in the latency of a trial, with block = %s #slow"):format(block),
      function()
        local rows, trial = { new_seen(), new_seen() }, nil
        start { names = { "ann", "bob" }, stack = "lan" }
        sim:set { latency = "5ms" }
        m.bob:on("message", function(msg)
          local row = rows[tostring(m.ann.mfc.max_credits) == "auto" and 1 or 2]
          row.time = row.time + neap.now() - tonumber(msg.body:match "%d+")
          row.results.ok = row.results.ok + 1
        end)
        sim:spawn(function()
          while not trial do
            local body = ("%.0f"):format(neap.now()) .. ("x"):rep(8000)
            while not m.ann:send(body, { block = block }) do neap.sleep "100us" end
            if tostring(m.ann.mfc.max_credits) == "auto" then neap.sleep "10ms" end
          end
        end)
        run(function()
          trial = neap.assert(m.ann.stack:tune { { "mfc.max_credits", { "8KB" } },
            goal = "latency", rounds = 2, progress = false })
        end)
        local real = rows[2].time / rows[2].results.ok
        assert.is_true(real > 9e6, real)
        assert.near(real, tonumber(trial.rows[2].figures.latency.value), real * 0.15)
      end)
  end

  it("are metrics, with the service's name as text", function()
    start()
    run(function()
      m.ann:call("bob", "quote", "30ms")
      m.ann:call("bob", 'a"\n\255')
      m.ann:send("x", { rsvp = true, to = "zed" })
    end)
    local labels = ('{group="%s",member="ann"'):format(m.ann.group)
    expect.has_all(neap.metrics.text(m.ann), "# TYPE neap_channel_call_seconds histogram",
      "neap_channel_call_seconds_bucket" .. labels .. ',service="quote",le="0.025"} 0\n',
      "neap_channel_call_seconds_bucket" .. labels .. ',service="quote",le="0.05"} 1\n',
      "neap_channel_calls_total" .. labels .. ',service="quote",result="ok"} 1\n',
      "neap_channel_calls_total" .. labels .. ',service="quote",result="timeout"} 0\n',
      "neap_channel_calls_total" .. labels .. ',service="a\\"\\n%FF",result="refused"} 1\n',
      "neap_channel_sync_send_seconds_count" .. labels .. "} 1\n",
      "neap_channel_sync_sends_total" .. labels .. ',result="not a member"} 1\n')
  end)

  describe("in a run of failures", function()
    local function fail(count)
      run(function()
        for _ = 1, count do
          m.ann:call("bob", "quote", "1s", { timeout = "100ms" })
          assert(m.ann:call("cho", "ping"))
        end
      end)
    end

    before_each(function()
      start()
      m.cho:serve("ping", function() return true end)
    end)

    it("are reported until they have succeeded and stopped failing #slow", function()
      fail(20)
      sim:run "30s"
      local sentence =
        [[20 of 20 calls of 'quote' failed within 2s, the last with "timeout" at bob]]
      assert.same({ [[2 of 2 calls of 'quote' failed within 200ms, the last with "timeout" at bob]],
        sentence }, logged())
      local answer = why(nil, m.bob)
      assert.equal("failed call", answer.cause)
      expect.has(tostring(answer), "at ann, " .. sentence)
      run(function() assert(m.ann:call("bob", "quote")) end)
      assert.is_nil(why(m.ann).cause)
      sim:run "10s"
      assert.equal("recovered after " .. sentence, logged()[3])
    end)

    it("stay one run while some succeed", function()
      for _ = 1, 3 do
        fail(1)
        run(function() assert(m.ann:call("bob", "quote")) end)
      end
      assert.equal(1, #logged())
      expect.has(tostring(why(m.ann)), "3 of 5 calls of 'quote' failed")
    end)

    it("are not the codes that a service returns, unlike the errors that it raises", function()
      m.bob:serve("get", function(key) return nil, assert(key and "not found") end)
      run(function() for _ = 1, 5 do m.ann:call("bob", "get", "key") end end)
      assert.same({}, logged())
      assert.is_false(why(m.ann).stuck)
      run(function() for _ = 1, 2 do m.ann:call("bob", "get") end end)
      expect.has(logged()[1], "2 of 2 calls of 'get' failed")
    end)

    it("are not reported for single failures #slow", function()
      for _ = 1, 2 do
        fail(1)
        assert.is_nil(why(m.ann).cause)
        run(function() assert(m.ann:call("bob", "quote")) end)
        sim:run "11s"
      end
      assert.same({}, logged())
    end)

    it("name the member that has not acknowledged", function()
      m.cho:on("message", function() neap.sleep "200ms" end)
      run(function()
        for _ = 1, 3 do m.ann:send("x", { rsvp = "delivery", timeout = "10ms" }) end
      end)
      sim:run "1s"
      expect.has(tostring(why(m.ann)),
        [[3 of 3 synchronous sends failed within 100ms, the last with "timeout" at cho]])
    end)
  end)
end)
