-- The dupl layer, alone and combined with the reliable layers.

local group = require "support.group"
local neap = require "neap"

local bare = neap.stack(function(s)
  return s.stack "duplicating" { "UDP with duplicates.", s.dupl {}, s.udp {} }
end)

local function world(seed, with)
  local m, sim = group.bare { names = { "ann", "bob", "cho" }, seed = seed,
    with = { dupl = with or {} }, stack = bare }
  sim:run "1ms"
  return sim, m
end

local function send_sequence(sim, channel, count, options)
  sim:spawn(function()
    for n = 1, count do assert(channel:send(tostring(n), options)) end
  end)
  sim:run "50ms"
end

-- Returns the lan stack with dupl inserted above the layer named `before`.
local function stack(before, with)
  return neap.stack(function(s)
    return s.extend("lan", { "Adds duplicates.", s.before(before, s.dupl(with)) })
  end)
end

describe("dupl", function()
  it("duplicates nothing by default", function()
    local sim, m = world(1)
    send_sequence(sim, m.ann, 100)
    assert.equal(group.sequence(100), table.concat(m.bodies.bob, " "))
    assert.equal(0, m.ann.dupl.copies_down + m.bob.dupl.copies_up)
  end)

  it("duplicates incoming messages for one member and outgoing messages for all", function()
    local sim, m = world(2)
    m.bob.stack.dupl.up = 1
    send_sequence(sim, m.ann, 3)
    assert.equal("1 1 2 2 3 3", table.concat(m.bodies.bob, " "))
    assert.equal("1 2 3", table.concat(m.bodies.cho, " "))
    assert.equal(3, m.bob.dupl.copies_up)
    m.bob.stack.dupl.up = 0
    m.ann.stack.dupl.down, m.ann.stack.dupl.copies = 1, 2
    send_sequence(sim, m.ann, 1)
    assert.equal("1 2 3 1 1 1", table.concat(m.bodies.cho, " "))
    assert.equal(2, m.ann.dupl.copies_down)
  end)

  it("duplicates at the configured rate, reproducibly for a seed", function()
    local function run(seed)
      local sim, m = world(seed, { up = 0.2 })
      send_sequence(sim, m.ann, 1000)
      return m.bodies.bob, m.bob.dupl.copies_up, sim:hash()
    end
    local received, copies, hash = run(6)
    local again, _, hash_again = run(6)
    assert.same(received, again)
    assert.equal(hash, hash_again)
    assert(copies > 140 and copies < 260, copies)
    assert.equal(1000 + copies, #received)
    assert.not_same(received, (run(7)))
  end)

  it("duplicates only the messages that match the rule", function()
    local sim, m = world(8, { up = 1, when = 'body="2" times=1' })
    send_sequence(sim, m.ann, 3)
    send_sequence(sim, m.ann, 3)
    assert.equal("1 2 2 3 1 2 3", table.concat(m.bodies.bob, " "))
    m.bob.stack.dupl.when = ('body="2" from="%s" times=1'):format(m.cho.address)
    send_sequence(sim, m.ann, 2)
    send_sequence(sim, m.cho, 2)
    assert.equal("1 2 2 3 1 2 3 1 2 1 2 2", table.concat(m.bodies.bob, " "))
    assert.has_error(function() m.bob.stack.dupl.when = "body=2" end) -- body must be a string.
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("has its copies discarded by the reliable layers above it: " .. mode, function()
      group.each_seed(20, function(seed)
        local g = group.new { stack = stack("udp", { up = 0.5, down = 0.5 }), seed = seed,
          loss = 0.05, with = { nakack = { retransmission = mode } } }
        g:call(function()
          for n = 1, 20 do
            g.ann:send(tostring(n))
            g.cho:send(tostring(n), { to = "bob" })
          end
        end)
        g:quiesce()
        table.sort(g.bodies.bob, function(a, b) return tonumber(a) < tonumber(b) end)
        local expected = {}
        for n = 1, 20 do expected[n] = n .. " " .. n end
        assert.equal(table.concat(expected, " "), g:received "bob")
        assert.is_true(g.ann.dupl.copies_down > 0 and g.bob.dupl.copies_up > 0)
      end)
    end)
  end

  -- All members concurrently send regular and OOB messages to the group and to each member.
  for _, mode in ipairs { "nak", "ack" } do
    it("causes no duplicate delivery with three concurrent senders: " .. mode .. " #slow",
      function()
      group.each_seed(20, function(seed)
        local g = group.new { stack = stack("udp", { up = 0.5, down = 0.5 }), seed = seed,
          with = { nakack = { retransmission = mode }, unicast = { retransmission = mode } } }
        local remaining = {}
        for _, from in ipairs(g.names) do
          g.sim:spawn(function()
            for n = 1, 8 do
              for _, oob in ipairs { true, false } do
                for _, to in ipairs { "all", "ann", "bob", "cho" } do
                  local body = ("%s %s %d %s"):format(from, to, n, oob and "oob" or "regular")
                  assert(g[from]:send(body, { oob = oob, to = to ~= "all" and to or nil }))
                  remaining[body] = to == "all" and 3 or 1
                end
              end
              neap.sleep "1ms"
            end
          end)
        end
        g:quiesce()
        local last = {}
        for _, name in ipairs(g.names) do
          for _, body in ipairs(g.bodies[name]) do
            remaining[body] = remaining[body] - 1
            local stream, n, kind = body:match "^(%l+ %l+) (%d+) (%l+)$"
            if kind == "regular" then
              local key = name .. stream
              assert.equal((last[key] or 0) + 1, tonumber(n))
              last[key] = tonumber(n)
            end
          end
        end
        for body, left in pairs(remaining) do assert.equal(0, left, body) end
      end)
    end)
  end

  it("delivers copies when placed above rsvp, and a synchronous send completes once", function()
    local g = group.new { stack = stack("rsvp", { down = 1 }) }
    local ok = g:call(function() return g.ann:send("now", { rsvp = true }) end)
    assert.is_true(ok)
    g.sim:settle()
    assert.equal("now now", g:received "bob")
  end)

  it("makes copies that do not count as the synchronous send", function()
    local ids = {}
    local observer = neap.layer "request_ids" {
      doc = "Records the request ids of the outgoing messages.",
      down = function(self, batch)
        for m in batch:each() do
          ids[#ids + 1] = m.request_id
          self:pass_down(m)
        end
      end,
    }
    local g = group.new { stack = neap.stack(function(s)
      return s.extend("lan", { "Adds duplicates.", s.before("rsvp", s.dupl { down = 1 }),
        s.before("rsvp", observer {}) })
    end) }
    assert.is_true(g:call(function() return g.ann:send("now", { rsvp = true }) end))
    assert.same({ 2, true, 0 }, { #ids, ids[1] > 0, ids[2] })
  end)

  it("declares that it breaks FIFO order", function()
    local ok, text = pcall(group.new, { stack = stack("ufc", { up = 1 }) })
    assert.is_false(ok)
    assert.matches("dupl breaks.* 'mcast_fifo' %(required by [^)]*frag", text)
    assert.is_truthy(group.new { stack = stack("ufc", { up = 1, declare_breaks = false }) })
  end)
end)
