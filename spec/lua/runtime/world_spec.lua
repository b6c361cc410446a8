-- The scheduler: fairness, the clock, and where a coroutine may wait.

local fails = require("support.expect").fails
local namespace = require "support.namespace"
local neap = require "neap"

local UDP = { group = "239.7.7.23:7723" }

local function ignore() end

local function join(stack, name, on_message, join_timeout)
  return neap.assert(neap.join("world", { stack = stack, name = name,
    with = { udp = UDP, gms = stack == "lan" and { join_timeout = join_timeout or "50ms" } or nil },
    on = { message = on_message or ignore } }))
end

local function block(seconds) os.execute("sleep " .. seconds) end

describe("the scheduler on a real network #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  -- Each load keeps the event loop busy for as long as more() is true.
  local LOADS = {
    { "a loop of sleep(0)", function(more)
      while more() do neap.sleep(0) end
    end },
    { "a chain of spawns", function(more)
      local function link() if more() then neap.spawn(link) end end
      link()
    end },
    { "a sender that is alone", function(more, channel)
      while more() do channel:send "x" end
    end },
    { "a sender of unreliable messages", function(more, channel)
      while more() do channel:send("x", { reliable = false, loopback = false }) end
    end },
    { "a callback that sends to itself", function(more, channel)
      channel:on("message", function() if more() then channel:send "x" end end)
      channel:send "x"
    end },
  }
  for _, load in ipairs(LOADS) do
    it("serves timers and sockets during " .. load[1] .. " #slow", function()
      local received, starved = false, false
      neap.run(function()
        local channel = neap.assert(neap.join("load", { stack = "lan", on = { message = ignore },
          with = { udp = { group = "239.7.7.24:7724" }, gms = { join_timeout = "50ms" } } }))
        local ann = join("bare", "ann")
        join("bare", "bob", function() received = true neap.stop() end)
        local deadline = os.clock() + 5
        neap.spawn(load[2], function()
          starved = starved or os.clock() > deadline
          return not starved
        end, channel)
        neap.sleep "5ms"
        ann:send "x"
      end)
      assert.same({ true, false }, { received, starved })
    end)
  end

  it("returns from a timed drive although a coroutine is always ready", function()
    local world, deadline = require("neap.runtime.real").new(), os.clock() + 5
    world:spawn(function()
      while os.clock() < deadline do neap.sleep(0) end
    end)
    assert.equal("time", world:drive(world:now() + 1e6))
    assert.is_true(os.clock() < deadline)
    world:finish()
  end)

  -- Returns how long f takes, in nanoseconds, when it is called right after blocking work.
  local function duration_after_blocking(f)
    block(0.1)
    local start = neap.now()
    f()
    return neap.now() - start
  end

  it("reads the clock for neap.now and neap.sleep", function()
    neap.run(function()
      local start = neap.now()
      block(0.1)
      assert.is_true(neap.now() - start >= 100e6)
      start = neap.now()
      block(0.1)
      neap.sleep "100ms"
      assert.is_true(neap.now() - start >= 200e6)
    end)
  end)

  it("counts the timeouts of a join, a synchronous send and a call from the call", function()
    neap.run(function()
      local start = neap.now()
      block(0.1)
      local ann = join("lan", "ann", function() neap.sleep "1h" end, "100ms")
      assert.is_true(neap.now() - start >= 200e6)
      ann:serve("slow", function() neap.sleep "1h" end)
      assert.is_true(100e6 <= duration_after_blocking(function()
        local _, code = ann:call("ann", "slow", 1, { timeout = "100ms" })
        assert.equal("timeout", code)
      end))
      assert.is_true(100e6 <= duration_after_blocking(function()
        assert.equal("timeout", select(2, ann:send("x", { rsvp = true, timeout = "100ms" })))
      end))
      ann:close()
    end)
  end)

  it("counts the timer of a Lua layer from the call", function()
    local start, elapsed
    local slow = neap.layer "slow_start" {
      doc = "Blocks before it starts a timer.",
      open = function(self)
        start = self:now()
        block(0.1)
        self:after("100ms", function() elapsed = self:now() - start end)
      end,
    }
    neap.run(function()
      local function stack(s) return s.extend("bare", { s.before("udp", slow {}) }) end
      local ann = join(neap.stack(stack), "ann")
      while not elapsed do neap.sleep "10ms" end
      ann:close()
    end)
    assert.is_true(elapsed >= 200e6)
  end)
end)

describe("the scheduler in a simulation", function()
  local sim, ann, received
  before_each(function()
    sim, received = neap.sim {}, 0
    ann = sim:join("world", { stack = "lan", name = "ann",
      on = { message = function() received = received + 1 end } })
    sim:run "2s"
  end)
  after_each(function() sim:close() end)

  local function run(f)
    local finished = false
    sim:spawn(function() f() finished = true end)
    sim:run "1s"
    assert.is_true(finished)
  end

  it("advances time in a loop of sleep(0)", function()
    run(function()
      local done, rounds = false, 0
      neap.spawn(function() neap.sleep "1ms" done = true end)
      while not done and rounds < 1000 do
        neap.sleep(0)
        rounds = rounds + 1
      end
      assert.equal(100, rounds)
    end)
  end)

  it("blocks and wakes a sender on a stack without flow control #slow", function()
    local bob = sim:join("bare", { stack = "bare", name = "bob", on = { message = ignore } })
    local body = ("x"):rep(60000)
    sim:run "1ms"
    run(function()
      for _, to in ipairs { false, "bob" } do
        local options, sent = { to = to or nil, block = false }, 0
        while sent < 1000 and bob:send(body, options) do sent = sent + 1 end
        assert.is_true(sent > 500 and sent < 1000)
        assert.is_true(bob:send(body, { to = to or nil }))
        neap.sleep "1ms"
      end
    end)
  end)

  it("resumes neap.await from another coroutine", function()
    run(function()
      assert.same({ "a", "b" }, { neap.await(function(resume) neap.spawn(resume, "a", "b") end) })
      fails("await: expected a function, got nil", neap.await)
    end)
  end)

  it("rejects out:write in a coroutine that Neap did not start", function()
    local state
    sim:join("state", { stack = "state", name = "bob", on = { state_request = function(out)
      return select(2, coroutine.wrap(pcall)(out.write, out, "x"))
    end } })
    sim:run "2s"
    local cho = sim:join("state", { stack = "state", name = "cho",
      on = { state = function(text) state = text end } })
    sim:run "2s"
    run(function() assert(cho:get_state()) end)
    assert.truthy(state:find("out:write may yield and cannot be called in a coroutine"), state)
  end)

  local PLACES = {
    { "a coroutine that Neap did not start", function(f) coroutine.wrap(f)() end },
    { "a C function", function(f) string.gsub("x", ".", f) end },
    { "a C function or a finalizer", function(f)
      getmetatable(newproxy(true)).__gc = f
      collectgarbage()
    end },
  }
  for _, place in ipairs(PLACES) do
    it("rejects a wait in " .. place[1] .. " before it has any effect", function()
      run(function()
        for _, wait in ipairs {
          function() neap.sleep "1ms" end,
          function() neap.await(function() ann:send "x" end) end,
          function() ann:send("x", { rsvp = true }) end,
          function() ann:call("ann", "service") end,
          function() ann:flush_sent() end,
          function() ann:leave() end,
        } do
          local problem
          place[2](function() problem = select(2, pcall(wait)) end)
          assert.truthy(problem:find(place[1], 1, true), problem)
        end
      end)
      assert.equal(0, received)
      assert.is_true(ann:is_open())
    end)

    it("fails a blocked send in " .. place[1] .. " with 'would block' #slow", function()
      run(function()
        local ok, code
        place[2](function()
          repeat ok, code = ann:send(("x"):rep(1000)) until not ok
        end)
        assert.equal("would block", code)
      end)
    end)
  end
end)
