-- Synchronous (RSVP) multicasts time out because one member is paused (JGRP-1389).
--
-- The timeout must name the paused member. After it resumes, its late acks must not be credited to
-- other requests, even when so many requests follow that their ids wrap around.

local group = require "support.group"
local neap = require "neap"

local MODES = { "nak", "ack" }

local function new_group(seed, mode, rsvp)
  rsvp.timeout = "3s"
  return group.new { seed = seed, with = { rsvp = rsvp, fd_all = { timeout = "30s" },
    nakack = { retransmission = mode } } }
end

-- Spreads `count` synchronous sends over `workers` coroutines. Returns a function that reports how
-- many have succeeded so far.
local function send_many(g, count, workers)
  local succeeded = 0
  for worker = 1, workers do
    g.sim:spawn(function()
      for n = worker, count, workers do
        assert(g.ann:send(tostring(n), { rsvp = "delivery" }))
        succeeded = succeeded + 1
      end
    end)
  end
  return function() return succeeded end
end

local function both_modes(f)
  for _, mode in ipairs(MODES) do
    group.each_seed(20, function(seed) f(seed, mode) end)
  end
end

describe("a synchronous send to a paused member", function()
  it("times out after 3 s, names the member and ignores its late ack", function()
    both_modes(function(seed, mode)
      local g = new_group(seed, mode, { num_ids = 64 })
      g.sim:pause "cho"
      local raised, elapsed, result
      g:call(function()
        local started = neap.now()
        raised = { pcall(function() neap.assert(g.ann:send("first", { rsvp = true })) end) }
        elapsed = (neap.now() - started) / 1e6
        local ok, code, detail = g.ann:send("second", { rsvp = true })
        result = { ok = ok, code = code, missing = detail.missing, left = detail.left }
      end)
      assert.is_false(raised[1])
      assert.matches("paused_member_spec.lua:%d+: timeout: no confirmation from cho$", raised[2])
      assert.equal(3000, elapsed)
      assert.same({ code = "timeout", missing = { "cho" }, left = {} }, result)
      g.sim:run "4s"
      g.sim:resume "cho"
      local before = g.ann.stack.rsvp.completed
      local succeeded = send_many(g, 700, 4) -- Uses each of the 64 request ids about 11 times.
      g.sim:run "10s"
      assert.equal(700, succeeded())
      assert.equal(700, g.ann.stack.rsvp.completed - before)
      assert.equal(2, g.ann.stack.rsvp.timeouts)
      assert.equal(702, #g.bodies.cho)
      assert.equal(0, g.ann.stack.rsvp.pending)
      g.sim:close()
    end)
  end)

  it("does not disturb 70000 later sends that wrap the full id space #once #slow", function()
    local g = new_group(1, "nak", {})
    g.sim:pause "cho"
    assert.is_nil((g:call(function() return g.ann:send("first", { rsvp = true }) end)))
    g.sim:resume "cho"
    local succeeded = send_many(g, 70000, 50)
    g.sim:run "60s"
    assert.equal(70000, succeeded())
    assert.equal(70001, #g.bodies.cho)
    g.sim:close()
  end)
end)
