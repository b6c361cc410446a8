-- What channel:leave finishes at its own member.

local build = require "support.build"
local group = require "support.group"
local neap = require "neap"

local function slow_worker(g, name, answers_to)
  local worker = { handled = 0, codes = {} }
  g[name]:on("message", function(msg)
    neap.sleep "10ms"
    worker.handled = worker.handled + 1
    local code = select(2, g[name]:send(msg.body, { to = answers_to })) or "sent"
    worker.codes[code] = (worker.codes[code] or 0) + 1
  end)
  return worker
end

for _, stack in ipairs { "lan", "tcp", "total" } do
  describe("a leave on " .. stack .. (stack == "lan" and "" or " #slow"), function()
    local g
    before_each(function() g = group.new { stack = stack } end)
    after_each(function() g:close() end)

    it("handles a backlog that takes longer than the stall limit, and answers #slow", function()
      local worker = slow_worker(g, "bob", "cho")
      g:send("ann", 1, 3000, { to = "bob" }):run "100ms":leave "bob":run "40s"
      assert.same({ true, { sent = 3000 } }, { g.left.bob.ok, worker.codes })
      assert.equal(group.sequence(3000), g:received "cho")
    end)

    it("handles what arrives meanwhile, whose sends get 'closed'", function()
      local worker = slow_worker(g, "bob", "cho")
      g:send("ann", 1, 10, { to = "bob" }):run "10ms":leave "bob":run "10ms"
      g:send("ann", 11, 100, { to = "bob" }):run "5s"
      assert.same({ true, 100 }, { g.left.bob.ok, worker.handled })
      assert.is_true(worker.codes.sent >= 10 and worker.codes.closed >= 50)
      assert.equal(group.sequence(worker.codes.sent), g:received "cho")
    end)

    it("only warns if those handlers raise because of it", function()
      g.bob:on("message", function(msg)
        neap.sleep "10ms"
        neap.assert(g.bob:send(msg.body, { to = "cho" }))
      end)
      g:send("ann", 1, 10, { to = "bob" }):run "10ms":leave "bob":run "10ms"
      g:send("ann", 11, 100, { to = "bob" }):run "5s"
      assert.same({ true, 1 }, { g.left.bob.ok, #g.warnings })
      assert.matches("leave: a callback could no longer send: .*closed", g.warnings[1])
    end)

    it("reports any other error of those handlers", function()
      local errors = {}
      g.bob:on("error", function(text) table.insert(errors, text:match "job %d+") end)
      g.bob:on("message", function(msg)
        neap.sleep "10ms"
        if msg.body == "100" then error "job 100" end
        g.bob:send(msg.body, { to = "cho" })
      end)
      g:send("ann", 1, 10, { to = "bob" }):run "10ms":leave "bob":run "10ms"
      g:send("ann", 11, 100, { to = "bob" }):run "5s"
      assert.same({ "job 100" }, errors)
    end)

    it("lets a service reply, refuses new calls, and does not await calls to all", function()
      local started, results = 0, {}
      g.bob:serve("work", function(time)
        started = started + 1
        neap.sleep(time)
        return "done"
      end)
      local function call(key, to, time)
        g.sim:spawn(function() results[key] = { g.ann:call(to, "work", time) } end)
        g:run "50ms"
      end
      call("running", "bob", "1s")
      g:leave "bob":run "1ms"
      call("new", "bob", "1ms")
      call("all", nil, "1h")
      g:run "3s"
      assert.same({ true, 2, "done" }, { g.left.bob.ok, started, results.running[1] })
      assert.same({ "refused", "not run" }, { results.new[2], results.new[4].status })
      assert.equal("left", results.all[4].bob.code)
    end)

    it("counts a handler that calls it as finished, and returns the result to each", function()
      local results, bodies = {}, {}
      g.bob:on("message", function(msg)
        local ok = g.bob:leave()
        table.insert(results, ok)
        table.insert(bodies, msg.body)
      end)
      local handle = g.ann:send("1", { to = "bob", rsvp = "delivery", wait = false })
      g:send("ann", 2, 3, { to = "bob" }):run "3s"
      assert.same({ { true, true, true }, { "1", "2", "3" } }, { results, bodies })
      assert.same({ "bob" }, select(2, g:call(function() return handle:wait() end)).acked)
    end)
  end)
end

describe("a leave fails", function()
  local g
  before_each(function() g = group.new { stack = "lan" } end)
  after_each(function() g:close() end)

  it("once a handler has been stuck for the stall limit, and names it and the sender", function()
    g.bob:on("message", function() neap.sleep "1h" end)
    g:send("ann", 1, 3, { to = "bob" }):run "1s":leave "bob":run "1min"
    assert.equal("timeout", g.left.bob.code)
    assert.near(25e9, g.left.bob.time, 0.5e9)
    assert.matches('^the "message" handler at .*leave_drain_spec.lua:%d+ has not returned; '
      .. "2 messages of ann were not handled$", g.left.bob.detail.unfinished)
  end)

  it("once a service has been stuck for as long, whatever else is handled", function()
    g.bob:serve("poll", function() neap.sleep "1h" end)
    g.sim:spawn(function() g.ann:call("bob", "poll") end)
    g.sim:spawn(function() while g.cho:send("x", { to = "bob" }) do neap.sleep "100ms" end end)
    g:run "1s":leave "bob":run "1min"
    assert.near(25e9, g.left.bob.time, 0.5e9)
    assert.equal("the service 'poll' at bob has not finished", tostring(g.left.bob.detail))
  end)

  it("at its timeout, although the backlog shrinks", function()
    slow_worker(g, "bob", "cho")
    g:send("ann", 1, 500, { to = "bob" }):run "10ms"
    local ms, _, code = g:timed(function() return g.bob:leave { timeout = "1s" } end)
    assert.equal("timeout", code)
    assert.near(1000, ms, 50)
  end)

  it("if a close discards its backlog", function()
    slow_worker(g, "bob", "cho")
    g:send("ann", 1, 500, { to = "bob" }):run "10ms":leave "bob":run "1s".bob:close()
    g:run "1s"
    assert.equal("closed", g.left.bob.code)
    assert.matches("^%d+ messages of ann were not handled$", g.left.bob.detail.unfinished)
  end)
end)

describe("a leave after an exclusion whose view waits for a callback", function()
  it("fails, because the program has not been told", function()
    local g = group.new { stack = "vsync" }
    g.bob:on("message", function() neap.sleep "1min" end)
    g.ann:send("go", { to = "bob" })
    g:run "10ms":kill "cho":send("bob", 1, 1, { to = "cho" }):run "50s":leave "bob":run "30s"
    assert.same({ "no answer", { "cho" } }, { g.left.bob.code, g.left.bob.detail.missing })
  end)
end)

describe("a leave without views", function()
  local g
  before_each(function()
    local relay = neap.layer "relay" {
      doc = "Sends each message to all members.", fixed_members = true,
      headers = { { "data", "body" } },
      each_down = function(self, m) self:broadcast("data", { body = m.body }) end,
      on = { data = function(self, from, fields)
        self:pass_up(self:new { from = from, body = fields.body })
      end },
    }
    g = group.bare { stack = neap.stack(function(s)
      return s.stack "links" { "Test.", relay { members = "ann,bob" }, s.unicast {}, s.ping {},
        s.udp {} }
    end) }
    g:run "3s":send("ann", 1, 1):run "1s"
  end)
  after_each(function() g:close() end)

  local function cut() g.sim:partition({ "ann" }, { "bob" }) end

  it("outlasts an outage", function()
    cut()
    g:send("ann", 2, 3):leave "ann":run "10s".sim:heal()
    assert.same({ true, "1 2 3" }, { g:run "10s".left.ann.ok, g:received "bob" })
  end)

  it("fails if a link stalls, and names its peer", function()
    cut()
    g:send("ann", 2, 3):leave "ann":run "1min"
    assert.same({ "timeout", { "bob" } }, { g.left.ann.code, g.left.ann.detail.missing })
  end)

  it("does not wait for a link that had stalled long before", function()
    cut()
    g:send("ann", 2, 3):run "30s":leave "ann":run "10ms"
    assert.is_true(g.left.ann.ok)
  end)

  it("does not wait for a peer that has left", function()
    g:leave "bob":run "1s":send("ann", 2, 3):leave "ann":run "10ms"
    assert.same({ true, true }, { g.left.bob.ok, g.left.ann.ok })
  end)
end)

describe("a leave handles a multicast whose arrival it has acked", function()
  -- Returns whether bob has acked the multicast that cho sends `offset` us after bob's leave began.
  local function race(g, offset)
    local acked
    g.sim:spawn(function()
      neap.sleep(5000 + offset .. "us")
      local ok, result = g.cho:send("job", { rsvp = "completion" })
      acked = ok and table.concat(result.acked, " "):find "bob" ~= nil
    end)
    g:run "5ms":leave "bob":run "300ms"
    return acked
  end

  it("while its order is late #slow", function()
    local acks = 0
    for offset = -3000, 6000, 500 do
      local g = group.new { stack = "total" }
      local rule = g.sim:drop { from = "ann", to = "bob", layer = "sequencer" }
      local acked = race(g, offset)
      g.sim:clear(rule)
      assert.is_true(g:run "5s".left.bob.ok)
      if acked then assert.equal("job", g:received "bob") end
      acks = acks + (acked and 1 or 0)
      g:close()
    end
    assert.is_true(acks > 5)
  end)

  for _, stack in ipairs { "vsync", "total" } do
    it("during a flush on " .. stack, function()
      local g = group.new { stack = stack }
      local late = g.sim:drop { from = "ann", to = "cho", layer = "gms", type = "view" }
      g.sim:spawn(function() g.ann:flush_group() end)
      g:run "20ms"
      assert.is_true(race(g, -4000))
      g.sim:clear(late)
      assert.same({ true, "job" }, { g:run "15s".left.bob.ok, g:received "bob" })
      g:close()
    end)
  end
end)

describe("a sequencer that leaves", function()
  -- Four members multicast, while the named ones leave.
  local function check(seed, loss, leavers)
    local names = { "ann", "bob", "cho", "dee" }
    local g = group.new { seed = seed, stack = "total", names = names, loss = loss, jitter = "1ms" }
    local logs = {}
    for _, name in ipairs(names) do
      logs[name] = ""
      g[name]:on("message", function(msg) logs[name] = logs[name] .. msg.body .. " " end)
      g.sim:spawn(function()
        for n = 1, 60 do
          if not g[name]:send(name .. n) then break end
          neap.sleep "700us"
        end
      end)
    end
    g:run "10ms"
    for _, name in ipairs(leavers) do g:leave(name) end
    g:run "30s"
    for _, name in ipairs(leavers) do
      assert.is_true(g.left[name].ok)
      assert.equal(logs.dee:sub(1, #logs[name]), logs[name], ("%s in seed %d"):format(name, seed))
    end
    g:close()
  end

  it("has delivered in the order of the members that stay", function()
    for seed = 1, 4 do check(seed, 0, { "ann" }) end
  end)

  it("has done so under loss, and if its successor leaves too #slow", function()
    for seed = 1, 20 do
      check(seed, 0.05, { "ann" })
      check(seed, 0.05, { "ann", "bob" })
    end
  end)

  it("does not wait long for a silent member that lacks only an order", function()
    local g = group.new { stack = "total" }
    g.sim:pause "cho"
    g:send("bob", 1, 3):run "10ms":leave "ann":run "2500ms"
    assert.same({ true, "1 2 3" }, { g.left.ann.ok, g:received "ann" })
    g:close()
  end)
end)

describe("a provider that leaves", function()
  for _, stack in ipairs { "state", "vsync" } do
    it("repeats the lost end of its state on " .. stack, function()
      local g, state = group.new { stack = stack }, nil
      g.bob:on("state_request", function()
        g.sim:drop { from = "bob", to = "cho", layer = "state_transfer", times = 4 }
        g:leave "bob"
        return "the state"
      end)
      g.cho:on("state", function(text) state = text end)
      assert.is_true((g:call(function() return g.cho:get_state { from = "bob" } end)))
      assert.same({ "the state", true }, { state, g:run "5s".left.bob.ok })
      g:close()
    end)
  end
end)

describe("a batch handler that raises because a leave refuses its send", function()
  it("skips no message", function()
    local g, handled = group.new { stack = "lan" }, 0
    g.bob:on("message", nil)
    g.bob:on("batch", function(list)
      for _ = 1, #list do
        neap.sleep "10ms"
        handled = handled + 1
        neap.assert(g.bob:send("answer", { to = "cho" }))
      end
    end)
    g:send("ann", 1, 10, { to = "bob" }):run "10ms":leave "bob":run "10ms"
    g:send("ann", 11, 100, { to = "bob" }):run "5s"
    assert.same({ true, 100 }, { g.left.bob.ok, handled })
    g:close()
  end)
end)

describe("a leave succeeds", function()
  it("at once if a reply is owed to a caller that has gone", function()
    local g = group.new { stack = "lan" }
    g.bob:serve("slow", function() neap.sleep "3s" end)
    g.sim:spawn(function() g.ann:call("bob", "slow") end)
    g:run "10ms":leave "ann":run "1min":leave "bob":run "10ms"
    assert.is_true(g.left.bob.ok)
    g:close()
  end)

  it("on total while the sequencer is silent, if nothing waits for it", function()
    local g = group.new { stack = "total" }
    g.sim:pause "ann"
    assert.is_true((g:call(function() return g.bob:leave { timeout = "2s" } end)))
    g:close()
  end)

  it("after repeating a lost reply without rsvp", function()
    local g, answer = group.new { stack = "jgroups_udp" }, nil
    g.bob:serve("slow", function()
      neap.sleep "100ms"
      g.sim:drop { from = "bob", to = "cho", layer = "unicast", type = "data", times = 1 }
      return "done"
    end)
    g.sim:spawn(function() answer = g.cho:call("bob", "slow") end)
    g:run "10ms":leave "bob":run "10s"
    assert.same({ true, "done" }, { g.left.bob.ok, answer })
    g:close()
  end)

  for _, stack in ipairs { "lan", "total" } do
    it(("under traffic and loss on %s #slow"):format(stack), function()
      for seed = 1, 60 do
        local g = group.new { seed = seed, stack = stack, loss = 0.05, checking = false }
        for _, name in ipairs { "ann", "cho" } do
          g.sim:spawn(function()
            for n = 1, 60 do
              g[name]:send(n, { to = n % 2 == 0 and "bob" or nil })
              neap.sleep "500us"
            end
          end)
        end
        g:run "10ms":leave "bob":run "20s"
        assert(g.left.bob.ok, ("seed %d: %s"):format(seed, g.left.bob.detail))
        g:close()
      end
    end)
  end
end)

describe("a leave with a stuck handler", function()
  it("ends although later handlers keep waiting for capacity #slow", function()
    local g, body = group.new { stack = "lan", checking = false }, ("x"):rep(60000)
    g.ann:on("message", function() neap.sleep "20ms" end)
    g.bob:on("message", function(msg)
      if msg.body == "stuck" then return neap.sleep "10h" end
      g.bob:send(body, { to = "ann" })
    end)
    g.ann:send("stuck", { to = "bob" })
    g:run "10ms":leave "bob":run "10ms":send("cho", 1, 5000, { to = "bob" }):run "40s"
    assert.equal("timeout", g.left.bob.code)
    g:close()
  end)
end)

describe("a handler whose own channel is not leaving", function()
  it("fails as usual if a channel that has left refuses its send", function()
    local g, errors = group.new { stack = "lan" }, 0
    g.bob:on("error", function() errors = errors + 1 end)
    g.bob:on("message", function() neap.assert(g.cho:send "x") end)
    g:leave "cho":run "1s":send("ann", 1, 3):run "1s"
    assert.equal(3, errors)
    g:close()
  end)
end)

describe("a shutdown", function()
  it("keeps a channel open for the handlers of another that was already leaving", function()
    local sim = neap.sim {}
    sim:start("ann", build.write("forward.lua", [[
      local neap = require "neap"
      forwarded = 0
      neap.run(function()
        local source = neap.assert(neap.join("in", { stack = "lan" }))
        local sink = neap.assert(neap.join("out", { stack = "lan" }))
        sink:on("message", function() forwarded = forwarded + 1 end)
        source:on("message", function(msg)
          neap.sleep "50ms"
          neap.assert(sink:send(msg.body))
        end)
        for n = 1, 5 do source:send(n) end
        neap.sleep "10ms"
        source:leave { wait = false }
        neap.sleep "5ms"
        neap.stop()
      end)
    ]]))
    local globals = sim:globals "ann"
    sim:run "1min"
    assert.equal(5, globals.forwarded)
    sim:close()
  end)
end)
