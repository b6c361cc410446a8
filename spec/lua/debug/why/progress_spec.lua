-- `why` judges a wait by its progress, not by its length.

local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local group = require "neap.debug.why.group"
local neap = require "neap"
local send = require "neap.debug.why.send"
local state = require "neap.debug.why.state"
local why = require "neap.why"

local BODY = ("x"):rep(1e6) -- Takes 8 s.

local OPERATIONS = {
  { "a synchronous multicast", { "lan", "tcp", "total" },
    function(m) return m.ann:send(BODY, { rsvp = true, timeout = "90s" }) end },
  { "a synchronous unicast", { "lan", "tcp" },
    function(m) return m.ann:send(BODY, { to = "bob", rsvp = true, timeout = "90s" }) end },
  { "a state transfer", { "state", "tcp", "vsync" },
    function(m) return m.bob:get_state { from = "ann" } end },
  { "a flush", { "vsync", "total" },
    function(m) return m.ann:send(BODY) and m.cho:flush_group() end },
}

-- Starts the operation on links of 1 Mbit/s. `run.result` is set when it has ended.
local function start(operation, stack, latency)
  local sim, members = neap.sim { seed = 1, mtu = "1472B", latency = latency }, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    members[name] = sim:join("chat", { stack = stack, name = name, on = { message = function() end,
      state = function() end, state_request = function() return BODY end } })
    if members[name].state_transfer then members[name]:state_transfers():keep() end
    sim:run "8s"
  end
  sim:set { capacity = "125kB" }
  local run = { sim = sim, members = members }
  sim:spawn(function() run.result = { operation(members) } end)
  return run
end

describe("why, on a slow link,", function()
  for _, entry in ipairs(OPERATIONS) do
    for _, stack in ipairs(entry[2]) do
      it(("does not call %s on %s stuck while it moves #slow"):format(entry[1], stack), function()
        for _, latency in ipairs { "1ms", "50ms" } do
          local run, samples = start(entry[3], stack, latency), 0
          run.sim:run "500ms"
          while not run.result do
            local answer = why(nil, run.members.ann)
            assert(not answer.stuck, tostring(answer))
            samples = samples + 1
            assert(samples < 60, "the operation does not end")
            run.sim:run "500ms"
          end
          assert(run.result[1] and samples >= 10)
          run.sim:close()
        end
      end)

      it(("calls %s on %s stuck once it stops #slow"):format(entry[1], stack), function()
        local run = start(entry[3], stack, "1ms")
        run.sim:run "1s"
        run.sim:set { black_hole = "100B" } -- A fault that `why` does not see by itself.
        run.sim:run "6s"
        local query = ({ ["a state transfer"] = why.no_state, ["a flush"] = why.flush })[entry[1]]
        local answer = query and query(run.members.bob) or why(run.members.ann)
        assert(answer.stuck, tostring(answer))
        run.sim:close()
      end)
    end
  end

  for _, stack in ipairs { "state", "tcp" } do
    it("does not call a state transfer stuck behind small unicasts on " .. stack .. " #slow",
      function()
      local run = start(function(m)
        m.ann:on("state_request", function() return "state" end)
        for _ = 1, 800 do m.ann:send(("x"):rep(1000), { to = "bob" }) end
        return m.bob:get_state { from = "ann" }
      end, stack, "1ms")
      for _ = 1, 10 do
        run.sim:run "500ms"
        local answer = why.no_state(run.members.bob)
        assert(not run.result and not answer.stuck, tostring(answer))
      end
      run.sim:run "5s"
      assert(run.result[1])
      run.sim:close()
    end)
  end

  it("does not blame the bandwidth if TCP stalls on large segments #slow", function()
    for _, limit in ipairs { "400B", "1172B" } do
      local run = start(function(m) while m.ann:send(("x"):rep(2000)) do end end, "tcp", "1ms")
      run.sim:set { capacity = "2MB" }
      run.sim:set { from = "ann", to = "cho", black_hole = limit }
      run.sim:run "6s"
      local answer = why(run.members.ann)
      assert.equal("network", answer.cause, tostring(answer))
      assert.matches("MTU", tostring(answer))
      assert.matches("Try: check the MTU", tostring(answer))
      run.sim:set { from = "ann", to = "cho", black_hole = 0 }
      run.sim:run "20s"
      assert.not_matches("MTU", tostring(why(run.members.ann)))
      run.sim:close()
    end
  end)
end)

describe("why, with the other members in other processes,", function()
  local function seen_by(run, channel)
    local world = { is_sim = false, list_channels = function() return { channel } end }
    return Snapshot.of(setmetatable(world, { __index = run.sim.world }))
  end

  local function flood(channel, to)
    neap.spawn(function()
      for _ = 1, 5000 do channel:send(("x"):rep(1000), { to = to }) end
    end)
  end

  for _, stack in ipairs { "state", "tcp" } do
    it("does not call a large synchronous send stuck while it moves on " .. stack .. " #slow",
      function()
      for _, to in ipairs { false, "bob" } do
        local handle
        local run = start(function(m)
          handle = m.ann:send(BODY, { to = to or nil, rsvp = true, timeout = "90s", wait = false })
        end, stack, "1ms")
        for _ = 1, 7 do
          run.sim:run "1s"
          assert.is_false(send.explain_handle(seen_by(run, run.members.ann), handle).stuck)
        end
        run.sim:close()
      end
    end)

    it("does not call a small synchronous send stuck behind a backlog on " .. stack .. " #slow",
      function()
      for _, to in ipairs { false, "bob" } do
        local handle
        local run = start(function(m)
          m.ann:send(BODY, { to = to or nil })
          handle = m.ann:send("x", { to = to or nil, rsvp = true, timeout = "90s", wait = false })
        end, stack, "1ms")
        run.sim:run "1s"
        for _ = 1, 20 do
          local snapshot = seen_by(run, run.members.ann)
          assert.is_falsy(handle and send.explain_handle(snapshot, handle).stuck)
          run.sim:run "1s"
        end
        assert.same({ true, 0 }, { handle ~= nil, #run.members.ann.rsvp:list_pending() })
        run.sim:close()
      end
    end)

    it("does not let later traffic hide a missing ack on " .. stack .. " #slow", function()
      for _, to in ipairs { false, "bob" } do
        local handle
        local run = start(function(m)
          m.bob:on("message", function() neap.sleep "1h" end)
          handle = m.ann:send("x", { to = to or nil, rsvp = true, timeout = "90s", wait = false })
          flood(m.ann, to or nil)
        end, stack, "1ms")
        run.sim:run "6s"
        assert.is_true(send.explain_handle(seen_by(run, run.members.ann), handle).stuck)
        run.sim:close()
      end
    end)

    it("does not call a state transfer stuck behind small unicasts on " .. stack .. " #slow",
      function()
      local run = start(function(m)
        m.ann:on("state_request", function() return "state" end)
        for _ = 1, 800 do m.ann:send(("x"):rep(1000), { to = "bob" }) end
        return m.bob:get_state { from = "ann" }
      end, stack, "1ms")
      run.sim:run "2s"
      for _ = 1, 6 do
        local answer = state.pending(seen_by(run, run.members.bob), run.members.bob)
        assert(not answer.stuck, tostring(answer))
        assert.matches("unicasts from ann are arriving", tostring(answer))
        run.sim:run "500ms"
      end
      run.sim:run "5s"
      assert(run.result[1])
      run.sim:close()
    end)

    it("does not let other unicasts hide a hung provider on " .. stack .. " #slow", function()
      local run = start(function(m)
        m.ann:on("state_request", function() neap.sleep "1h" end)
        neap.spawn(function() m.bob:get_state { from = "ann" } end)
        flood(m.bob, "cho")
        for _ = 1, 100 do
          m.ann:send("x", { to = "bob" })
          neap.sleep "100ms"
        end
      end, stack, "1ms")
      run.sim:run "6s"
      local answer = state.pending(seen_by(run, run.members.bob), run.members.bob)
      assert.matches('the "state_request" handler at ann has not finished', tostring(answer))
      assert.is_true(answer.stuck)
      answer = group.explain_member(seen_by(run, run.members.ann), run.members.ann, Survey.NONE)
      assert.same({ true, "slow callback" }, { answer.stuck, answer.cause })
      run.sim:run "12s" -- The unicasts have ended.
      assert.is_true(state.pending(seen_by(run, run.members.bob), run.members.bob).stuck)
      run.sim:close()
    end)
  end
end)

describe("why, after a host dies during a stream in nak mode,", function()
  local run
  before_each(function()
    run = start(function(m)
      while m.ann:send "tick" do neap.sleep "10ms" end
    end, "lan", "40ms")
    run.sim:set { capacity = "2.5MB" }
    run.sim:run "12s"
    run.sim:kill("cho", { silent = true })
  end)
  after_each(function() run.sim:close() end)

  it("names it although no ack is due", function()
    for _ = 1, 6 do
      run.sim:run "1s"
      assert.same({ "cho" }, why(nil, run.members.ann).responsible)
    end
  end)

  it("counts only the time since then, and does not blame its bandwidth #slow", function()
    run.sim:spawn(function() assert(run.members.ann:send(BODY:rep(8))) end)
    run.sim:run "3s"
    local answer = tostring(why(nil, run.members.ann))
    assert.matches("no progress for", answer)
    for age in answer:gmatch "no progress for ([%d.]+) s" do assert(tonumber(age) <= 3, answer) end
    assert.not_matches("bandwidth from ann to cho", answer)
  end)
end)

it("why names the members for which an overdue call waits", function()
  local g = require("support.group").new {}
  g.bob:serve("credit", function() neap.sleep "10min" end)
  for _, name in ipairs { "ann", "cho" } do g[name]:serve("credit", function() end) end
  g.sim:spawn(function() g.ann:call(nil, "credit", {}, { timeout = "60s" }) end)
  g.sim:run "1s"
  assert.equal("ann is not stuck", why(g.ann).summary)
  g.sim:run "19s"
  assert.equal("a call of ann has waited for bob for at least 20.0 s", why(g.ann).summary)
  assert.same({ "bob" }, why(g.ann).responsible)
end)
