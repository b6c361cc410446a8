-- The shuffle layer: batching, timeouts and reproducibility.

local group = require "support.group"
local neap = require "neap"

local bare = neap.stack(function(s)
  return s.stack "mixed" { "UDP with reordering.", s.shuffle {}, s.udp {} }
end)

local function world(seed, with)
  local m, sim = group.bare { names = { "ann", "bob", "cho" }, seed = seed,
    with = { shuffle = with or {} }, stack = bare }
  sim:run "1ms"
  return sim, m
end

local function send_sequence(sim, channel, count)
  sim:spawn(function()
    for n = 1, count do assert(channel:send(tostring(n))) end
  end)
  sim:run "5ms"
end

local function sorted(list)
  local copy = { unpack(list) }
  table.sort(copy, function(a, b) return tonumber(a) < tonumber(b) end)
  return table.concat(copy, " ")
end

describe("shuffle", function()
  it("preserves the order by default", function()
    local sim, m = world(1)
    send_sequence(sim, m.ann, 100)
    assert.equal(group.sequence(100), table.concat(m.bodies.bob, " "))
    assert.equal(0, m.bob.shuffle.shuffled)
  end)

  it("collects messages and releases each batch in random order", function()
    group.each_seed(20, function(seed)
      local sim, m = world(seed)
      m.bob.stack.shuffle.up = 8
      send_sequence(sim, m.ann, 20)
      assert.equal(16, #m.bodies.bob)
      assert.equal(4, m.bob.shuffle.buffered_up)
      assert.equal("1 2 3 4 5 6 7 8", sorted { unpack(m.bodies.bob, 1, 8) }) -- The first batch.
      sim:run "20ms"
      assert.equal(group.sequence(20), sorted(m.bodies.bob))
      assert.equal(3, m.bob.shuffle.batches)
      assert.equal(20, m.bob.shuffle.shuffled)
      assert.not_equal(group.sequence(20), table.concat(m.bodies.bob, " "))
      sim:close()
    end)
  end)

  it("reorders outgoing messages alike for all receivers, reproducibly for a seed", function()
    local function run(seed)
      local sim, m = world(seed, { down = 10 })
      send_sequence(sim, m.ann, 30)
      sim:run "20ms"
      assert.same(m.bodies.bob, m.bodies.cho)
      return m.bodies.bob, sim:hash()
    end
    local received, hash = run(6)
    local again, hash_again = run(6)
    assert.same(received, again)
    assert.equal(hash, hash_again)
    assert.not_same(received, (run(7)))
  end)

  it("reorders only the messages that match the rule", function()
    local sim, m = world(8, { up = 2 })
    m.bob.stack.shuffle.when = "from=" .. m.ann.address
    send_sequence(sim, m.cho, 5)
    assert.equal(group.sequence(5), table.concat(m.bodies.bob, " "))
    send_sequence(sim, m.ann, 2)
    assert.equal(2, m.bob.shuffle.shuffled)
  end)

  it("releases collected messages when it is disabled or the batch size shrinks", function()
    local sim, m = world(9, { up = 100, max_time = "1s" })
    send_sequence(sim, m.ann, 5)
    assert.equal(5, m.bob.shuffle.buffered_up)
    m.bob.stack.shuffle.up = 6
    assert.equal(5, m.bob.shuffle.buffered_up)
    m.bob.stack.shuffle.up = 4
    sim:run "1ms"
    assert.equal(5, #m.bodies.bob)
    send_sequence(sim, m.ann, 3)
    m.bob.stack.shuffle.up = 0
    sim:run "1ms"
    assert.equal(8, #m.bodies.bob)
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("preserves FIFO delivery when placed below the reliable layers: " .. mode .. " #slow",
      function()
      local mixed = neap.stack(function(s)
        return s.extend("lan", { "Mixes.", s.before("udp", s.shuffle { up = 6, down = 4 }) })
      end)
      group.each_seed(20, function(seed)
        local g = group.new { stack = mixed, seed = seed, loss = 0.05,
          with = { nakack = { retransmission = mode } } }
        g:call(function()
          for n = 1, 20 do
            g.ann:send(tostring(n))
            g.cho:send("c" .. n, { to = "bob" })
          end
        end)
        g:quiesce()
        local ann, cho = {}, {}
        for _, body in ipairs(g.bodies.bob) do
          table.insert(body:match "c" and cho or ann, (body:gsub("c", "")))
        end
        assert.equal(group.sequence(20), table.concat(ann, " "))
        assert.equal(group.sequence(20), table.concat(cho, " "))
        assert.is_true(g.bob.shuffle.shuffled > 0)
      end)
    end)
  end

  it("releases collected messages before it passes a view", function()
    local mixed = neap.stack(function(s)
      return s.extend("lan", { "Mixes.", s.before("rsvp", s.shuffle { up = 9, max_time = "10s" }) })
    end)
    local g = group.new { stack = mixed }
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
end)
