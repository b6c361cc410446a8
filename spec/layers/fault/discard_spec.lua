-- The discard layer: loss rates, the sender filter and reproducibility.

local group = require "support.group"
local neap = require "neap"

local stack = neap.stack(function(s)
  return s.stack "discarding" { "UDP with message loss.", s.discard {}, s.udp {} }
end)

local function world(seed, with)
  local m, sim = group.bare { names = { "ann", "bob", "cho" }, seed = seed,
    with = with and { discard = with }, stack = stack }
  sim:run "1ms"
  return sim, m
end

local function send_sequence(sim, channel, count, options)
  sim:spawn(function()
    for n = 1, count do assert(channel:send(tostring(n), options)) end
  end)
  sim:run "50ms"
end

describe("discard", function()
  it("drops nothing by default", function()
    local sim, m = world(1)
    send_sequence(sim, m.ann, 1000)
    assert.equal(1000, #m.bodies.bob)
    assert.equal(1000, m.bob.discard.passed_up)
    assert.equal(0, m.bob.discard.dropped_up)
    assert.equal(1000, m.ann.discard.passed_down)
  end)

  it("drops incoming messages at the configured rate, independently per receiver", function()
    local sim, m = world(2, { up = 0.3 })
    send_sequence(sim, m.ann, 5000, { loopback = false })
    for _, bob in ipairs { m.bob, m.cho } do
      local lost = bob.discard.dropped_up
      assert(lost > 1300 and lost < 1700, lost)
      assert.equal(5000, lost + bob.discard.passed_up)
      assert.equal(5000 - lost, #m.bodies[bob.name])
    end
    assert.not_same(m.bodies.bob, m.bodies.cho)
  end)

  it("drops outgoing messages at the configured rate, for all receivers alike", function()
    local sim, m = world(3, { down = 0.3 })
    send_sequence(sim, m.ann, 5000)
    local lost = m.ann.discard.dropped_down
    assert(lost > 1300 and lost < 1700, lost)
    assert.equal(5000 - lost, #m.bodies.bob)
    assert.same(m.bodies.bob, m.bodies.cho)
  end)

  it("applies a new probability at run time and rejects one above 1", function()
    local sim, m = world(4)
    m.bob.stack.discard.up = 1
    send_sequence(sim, m.ann, 100)
    assert.equal(0, #m.bodies.bob)
    assert.equal(100, #m.bodies.cho)
    m.bob.stack.discard.up = 0
    send_sequence(sim, m.ann, 100)
    assert.equal(100, #m.bodies.bob)
    assert.has_error(function() m.bob.stack.discard.up = 1.5 end)
  end)

  it("drops only the messages of the sender named in `from`", function()
    local sim, m = world(5, { up = 1 })
    for _, sender in ipairs { m.ann.address, m.cho.address } do
      m.bob.stack.discard.from = sender
      m.cho.stack.discard.up = 0
      send_sequence(sim, m.ann, 10)
      assert.equal(sender == m.ann.address and 0 or 10, #m.bodies.bob)
    end
  end)

  it("drops the same messages with the same seed, and others with another seed", function()
    local function run(seed)
      local sim, m = world(seed, { up = 0.2, down = 0.1 })
      send_sequence(sim, m.ann, 500)
      return m.bodies.bob, sim:hash()
    end
    local received, hash = run(6)
    local again, hash_again = run(6)
    assert.same(received, again)
    assert.equal(hash, hash_again)
    local other = run(7)
    assert.not_same(received, other)
  end)
end)
