-- The delay layer: timing, ordering and queue overflow.

local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local MS = 1e6

local bare = neap.stack(function(s)
  return s.stack "slow" { "UDP with delays.", s.delay {}, s.udp {} }
end)

-- Creates a simulation in which bob records how long each message was delayed: the milliseconds
-- since send_sequence was called, minus the network latency.
local function world(seed, with)
  local m, sim = group.bare { seed = seed, with = { delay = with or {} }, stack = bare }
  sim:run "1ms"
  m.times = {}
  m.bob:on("message", function(msg)
    table.insert(m.bodies.bob, msg.body)
    table.insert(m.times, (sim:now() - m.since) / MS - 1)
  end)
  return sim, m
end

local function send_sequence(sim, m, count)
  m.since = sim:now()
  sim:spawn(function()
    for n = 1, count do assert(m.ann:send(tostring(n))) end
  end)
  sim:run "2s"
end

local function is_sorted(list)
  for n = 2, #list do
    if list[n] < list[n - 1] then return false end
  end
  return true
end

describe("delay", function()
  it("does not delay messages by default", function()
    local sim, m = world(1)
    send_sequence(sim, m, 3)
    assert.same({ 0, 0, 0 }, m.times)
    assert.equal(0, m.bob.delay.delayed)
  end)

  it("delays incoming and outgoing messages", function()
    local sim, m = world(2, { up = "20ms" })
    send_sequence(sim, m, 2)
    assert.same({ 20, 20 }, m.times)
    m.ann.stack.delay.down = "5ms"
    m.times = {}
    send_sequence(sim, m, 2)
    assert.same({ 25, 25 }, m.times)
    assert.equal(4, m.bob.delay.delayed)
    assert.equal("1 2 1 2", table.concat(m.bodies.bob, " "))
  end)

  it("randomizes delays and reorders messages only if ordered is false #slow", function()
    for _, ordered in ipairs { true, false } do
      local reordered = 0
      seeds.all(20, function(seed)
        local sim, m = world(seed, { up = "100ms", randomize = true, ordered = ordered })
        send_sequence(sim, m, 20)
        assert.equal(20, #m.bodies.bob)
        for _, time in ipairs(m.times) do assert(time >= 0 and time <= 100, time) end
        local numbers = {}
        for n, body in ipairs(m.bodies.bob) do numbers[n] = tonumber(body) end
        if not is_sorted(numbers) then reordered = reordered + 1 end
        sim:close()
      end)
      assert.equal(ordered and 0 or 20, reordered)
    end
  end)

  it("lets other messages overtake a selected one only if ordered is false", function()
    for _, ordered in ipairs { true, false } do
      local sim, m = world(3, { up = "50ms", ordered = ordered, when = 'body="2"' })
      send_sequence(sim, m, 3)
      assert.equal(ordered and "1 2 3" or "1 3 2", table.concat(m.bodies.bob, " "))
      assert.same(ordered and { 0, 50, 50 } or { 0, 0, 50 }, m.times)
      assert.equal(1, m.bob.delay.delayed)
    end
  end)

  it("releases the next due message early when the queue is full", function()
    local sim, m = world(4, { up = "100ms", max_queued = 10 })
    m.since = sim:now()
    sim:spawn(function()
      for n = 1, 25 do assert(m.ann:send(tostring(n))) end
    end)
    sim:run "50ms"
    assert.equal(10, m.bob.delay.buffered_up)
    assert.equal(15, m.bob.delay.released_early)
    assert.equal(15, #m.bodies.bob)
    m.bob.stack.delay.max_queued = 4
    assert.equal(4, m.bob.delay.buffered_up)
    sim:run "100ms"
    assert.equal(group.sequence(25), table.concat(m.bodies.bob, " "))
    assert.equal(0, m.bob.delay.buffered_up)
  end)

  it("keeps queued messages when disabled and discards them on close", function()
    local sim, m = world(5, { up = "100ms" })
    m.since = sim:now()
    m.ann:send "1"
    sim:run "10ms"
    m.bob.stack.delay.up = 0
    m.ann:send "2"
    sim:run "10ms"
    -- The second message is queued behind the first, which is still delayed.
    assert.equal("", table.concat(m.bodies.bob, " "))
    sim:run "100ms"
    assert.equal("1 2", table.concat(m.bodies.bob, " "))
    m.bob.stack.delay.up = "100ms"
    m.ann:send "3"
    sim:run "10ms"
    m.bob:close()
    sim:settle()
    assert.equal("1 2", table.concat(m.bodies.bob, " "))
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("preserves FIFO delivery when placed below the reliable layers: " .. mode, function()
      local slow = neap.stack(function(s)
        return s.extend("lan", { "Adds delays.", s.before("udp",
          s.delay { up = "20ms", down = "5ms", randomize = true, ordered = false }) })
      end)
      group.each_seed(20, function(seed)
        local g = group.new { stack = slow, seed = seed, loss = 0.05,
          with = { nakack = { retransmission = mode } } }
        g:call(function()
          for n = 1, 20 do g.ann:send(tostring(n)) end
        end)
        g:quiesce()
        assert.equal(group.sequence(20), g:received "bob")
        assert.equal(group.sequence(20), g:received "cho")
      end)
    end)
  end

  it("releases queued messages before it passes a view", function()
    local slow = neap.stack(function(s)
      return s.extend("lan", { "Adds delays.", s.before("rsvp", s.delay { up = "10s" }) })
    end)
    local g = group.new { stack = slow }
    local seen = {}
    g.bob:on("message", function(msg) table.insert(seen, msg.body) end)
    g.bob:on("view", function(view) table.insert(seen, #view.members) end)
    g.ann:send "before"
    g.sim:run "1s"
    assert.same({}, seen)
    g:call(function() g.cho:leave() end)
    g.sim:run "1s"
    assert.same({ "before", 2 }, seen)
  end)

  it("declares that it breaks FIFO order only if ordered is false", function()
    local function try_stack(with)
      return pcall(group.new, { stack = neap.stack(function(s)
        return s.extend("lan", { "Adds delays.", s.before("ufc", s.delay(with)) })
      end) })
    end
    local ok, text = try_stack { ordered = false }
    assert.is_false(ok)
    assert.matches("delay breaks.* 'mcast_fifo' %(required by [^)]*frag", text)
    local _, g = try_stack { ordered = true, up = "1ms" }
    assert.has_error(function() g.ann.stack.delay.ordered = false end)
    g.ann:send "1"
    g.sim:settle()
    assert.equal("1", g:received "bob")
  end)
end)
