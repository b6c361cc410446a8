-- The frag layer: reassembly, interaction with acks and credits, and cleanup of partial messages.

local group = require "support.group"
local neap = require "neap"

-- Returns a payload in which each byte depends on its offset and on the seed.
local function body_of(len, seed)
  local block = {}
  for i = 1, 251 do block[i] = string.char((i * 7 + seed * 13) % 256) end
  return (table.concat(block):rep(math.floor(len / 251) + 1)):sub(1, len)
end

local function assert_drained(g, names)
  for _, name in ipairs(names or g.names) do
    local stack = g[name].stack
    assert.equal(0, stack.frag.partials)
    assert.equal(0, stack.frag.partial_bytes.bytes)
    assert.equal(0, stack.unicast.unacked)
  end
end

describe("frag", function()
  it("discards a partial message of a previous connection and returns its credits", function()
    local g = group.new { with = { frag = { frag_size = "1KB" }, ufc = { max_credits = "4KB" } } }
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    g.ann:send(body_of(3900, 1), { to = "bob" })
    g.sim:run "20ms"
    assert.equal(1, g.bob.stack.frag.partials)
    g.ann.stack.unicast:drop_sender "bob"
    g.sim:clear(rule)
    local accepted
    g.sim:spawn(function() accepted = g.ann:send(body_of(3900, 2), { to = "bob" }) end)
    g.sim:settle()
    assert.is_true(accepted)
    assert.equal(body_of(3900, 2), g:received "bob")
    assert_drained(g)
  end)

  it("preserves payloads with sizes around multiples of frag_size", function()
    local g = group.new { with = { frag = { frag_size = "1000B" } } }
    local sent = {}
    for _, len in ipairs { 0, 1, 999, 1000, 1001, 1999, 2000, 2001, 10000, 123457 } do
      local body = body_of(len, #sent)
      sent[#sent + 1] = body
      g.ann:send(body, { to = "bob" })
      g.ann:send(body)
    end
    g.sim:settle()
    local both = {}
    for i, body in ipairs(sent) do both[2 * i - 1], both[2 * i] = body, body end
    table.sort(both)
    table.sort(g.bodies.bob)
    assert.same(both, g.bodies.bob)
    assert.same(sent, g.bodies.cho)
    assert.equal(2 * 6, g.bob.stack.frag.reassembled)
    assert_drained(g)
  end)

  it("keeps large and small messages in FIFO order despite network faults", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = 0.1, duplicate = 0.1, reorder = 0.1,
        with = { frag = { frag_size = "1KB" } } }
      local random = require("support.random").new(seed)
      local sent = {}
      for i = 1, 40 do
        sent[i] = i .. ":" .. body_of(random:below(3) == 0 and random:below(20000) or 10, i)
        g.ann:send(sent[i])
        g.bob:send(sent[i], { to = "cho" })
        if random:below(4) == 0 then g.sim:run "2ms" end
      end
      g.sim:settle()
      assert.same(sent, g.bodies.bob)
      -- cho receives the streams of both senders, each in order and without duplicates.
      local seen = { 0, 0 }
      for _, body in ipairs(g.bodies.cho) do
        local number = tonumber(body:match "^%d+")
        assert.equal(sent[number], body)
        local stream = seen[1] == number - 1 and 1 or 2
        assert.equal(seen[stream] + 1, number)
        seen[stream] = number
      end
      assert.same({ 40, 40 }, seen)
      assert_drained(g)
    end)
  end)

  it("puts the headers of upper layers on the first fragment only", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    for layer, hits in pairs { frag = 5, rsvp = 1 } do
      local rule = g.sim:delay { from = "ann", to = "bob", layer = layer, by = "1us" }
      assert.is_true((g:call(function()
        return g.ann:send(body_of(4500, 1), { to = "bob", rsvp = true })
      end)))
      assert.equal(hits, g.sim:hits(rule))
      g.sim:clear(rule)
    end
  end)

  it("withholds acks and credits for fragments until the callback returns", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    local done = false
    g.bob:on("message", function() neap.sleep "300ms"; done = true end)
    g.ann:send(body_of(10000, 1), { to = "bob" })
    g.sim:run "250ms"
    assert.is_false(done)
    assert.equal(10, g.ann.stack.unicast.unacked)
    assert.equal(10000, g.bob.stack.ufc.unapplied_bytes.bytes)
    g.sim:run "100ms"
    assert.is_true(done)
    assert.equal(0, g.ann.stack.unicast.unacked)
    assert.equal(0, g.bob.stack.ufc.unapplied_bytes.bytes)
  end)

  it("returns the full charge of a fragmented message to the send gate", function()
    local g = group.new { loss = 0.1, with = { frag = { frag_size = "1KB" },
      unicast = { window_bytes = "20KB" }, nakack = { window_bytes = "20KB" } } }
    local sent = g:call(function()
      for i = 1, 30 do
        assert(g.ann:send(body_of(7777, i), { to = "bob" }))
        assert(g.ann:send(body_of(7777, i)))
      end
      return 30
    end)
    assert.equal(30, sent)
    g.sim:settle()
    assert.equal(60, #g.bodies.bob)
    assert.equal(30, #g.bodies.cho)
  end)

  it("completes synchronous sends of fragmented messages at every ack_on level", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = 0.15, with = { frag = { frag_size = "1KB" } } }
      for _, ack_on in ipairs { "reception", "completion", "delivery" } do
        for _, to in ipairs { "bob", false } do
          for _, oob in ipairs { false, true } do
            local ok, code = g:call(function()
              return g.ann:send(body_of(6000, seed), { to = to or nil, rsvp = ack_on, oob = oob })
            end)
            assert.is_true(ok, code)
          end
        end
      end
      g.sim:settle()
      assert.equal(12, #g.bodies.bob)
      assert.equal(6, #g.bodies.cho)
      assert_drained(g)
    end)
  end)

  it("does not ack a synchronous send while a fragment is missing", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    local handle = g.ann:send(body_of(6000, 1), { to = "bob", rsvp = "reception", wait = false })
    g.sim:run "300ms"
    assert.same({ "bob" }, handle.missing)
    assert.equal(1, g.bob.stack.frag.partials)
    g.sim:clear(rule)
    assert.is_true((g:call(function() return handle:wait "2s" end)))
    assert_drained(g)
  end)

  it("discards a departed member's partial unicast when its connection expires", function()
    local g = group.new { with = { frag = { frag_size = "1KB" },
      unicast = { conn_close_timeout = "30s" },
      fd_all = { timeout = "4s", interval = "1s" } } }
    g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    g.ann:send(body_of(6000, 1), { to = "bob" })
    g.sim:run "20ms"
    assert.equal(1, g.bob.stack.frag.partials)
    g.sim:kill("ann", { silent = true })
    g.sim:run "20s"
    assert.equal(2, #g.bob:view().members)
    assert.equal(0, g.bob.stack.frag.abandoned) -- The rest of the message may still arrive.
    g.sim:run "40s"
    assert.equal(1, g.bob.stack.frag.abandoned)
    assert_drained(g, { "bob", "cho" })
  end)

  -- Without a receive window there is no connection that could expire.
  for _, delay in ipairs { "0s", "90s" } do
    it("discards a partial unicast on drop_receiver " .. delay .. " after a crash", function()
      local g = group.new { with = { frag = { frag_size = "1KB" },
        unicast = { conn_close_timeout = "120s" } } }
      g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
      g.ann:send(body_of(6000, 1), { to = "bob" })
      g.sim:run "20ms"
      g.sim:kill "ann"
      g.sim:run(delay)
      assert.equal(1, g.bob.frag.partials)
      g.bob.unicast:drop_receiver "ann"
      g.sim:run "300s"
      assert_drained(g, { "bob", "cho" })
    end)
  end

  it("delivers a partial unicast after drop_receiver if its sender continues", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    g.ann:send(body_of(6000, 1), { to = "bob" })
    g.sim:run "20ms"
    assert.equal(1, g.bob.frag.partials)
    g.bob.unicast:drop_receiver "ann"
    g.sim:clear(rule)
    g.sim:run "10s"
    assert.same({ body_of(6000, 1) }, g.bodies.bob)
    assert_drained(g)
  end)

  it("discards a departed member's unreliable fragments although connections are kept", function()
    local g = group.new { with = { frag = { frag_size = "1KB" },
      unicast = { conn_close_timeout = 0 } } }
    g.sim:drop { from = "ann", layer = "frag", index = 3 }
    g.ann:send(body_of(6000, 1), { to = "bob", reliable = false })
    g.sim:run "20ms"
    assert.equal(1, g.bob.frag.partials)
    g.sim:kill "ann"
    g.sim:run "70s"
    assert.equal(0, g.bob.frag.partials)
  end)

  it("completes a partial unicast if its excluded sender resumes", function()
    local g = group.new { with = { frag = { frag_size = "1KB" },
      fd_all = { timeout = "4s", interval = "1s" } } }
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    local bodies = { body_of(6000, 1), "after it" }
    for _, body in ipairs(bodies) do g.ann:send(body, { to = "bob" }) end
    g.sim:run "20ms"
    assert.equal(1, g.bob.stack.frag.partials)
    g.sim:pause "ann"
    g.sim:run "20s"
    assert.equal(2, #g.bob:view().members)
    g.sim:clear(rule)
    g.sim:resume "ann" -- ann retransmits before she learns that she was excluded.
    g.sim:run "20s"
    assert.same(bodies, g.bodies.bob)
    assert.equal(0, g.bob.stack.frag.partials)
  end)

  it("discards a partial message of a closed connection when the next message arrives", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 3 }
    g.ann:send(body_of(6000, 1), { to = "bob" })
    g.sim:run "20ms"
    g.ann.stack.unicast:close "bob"
    g.sim:clear(rule)
    g.ann:send(body_of(6000, 2), { to = "bob" })
    g.sim:settle()
    assert.same({ body_of(6000, 2) }, g.bodies.bob)
    assert.equal(1, g.bob.stack.frag.abandoned)
    assert_drained(g)
  end)

  it("enforces max_partials and max_partial_bytes", function()
    local g = group.new { with = { frag = { frag_size = "1KB", max_partials = 3 } } }
    local options = { to = "bob", oob = true, reliable = false }
    g.sim:drop { from = "ann", to = "bob", layer = "frag", index = 1 }
    for i = 1, 5 do g.ann:send(body_of(3000, i), options) end
    g.sim:run "100ms"
    assert.equal(3, g.bob.stack.frag.partials)
    assert.equal(2, g.bob.stack.frag.abandoned)
    g.bob.stack.frag.max_message = "4KB"
    g.bob.stack.frag.max_partial_bytes = "4KB"
    g.ann:send(body_of(3000, 6), options)
    g.sim:run "10ms"
    assert.is_true(g.bob.stack.frag.partial_bytes.bytes <= 4000)
    g.bob.stack.frag:clear()
    assert.equal(0, g.bob.stack.frag.partials)
  end)

  it("refuses a max_partial_bytes below max_message", function()
    assert.error_matches(function()
      group.new { with = { frag = { max_partial_bytes = "1MB" } } }
    end, "frag.max_message .* must not exceed frag.max_partial_bytes %(1MB%)")
  end)

  it("loses no reliable message at a member with lower limits", group.seeds(function()
    local g = group.new { names = { "ann", "bob" }, mtu = "1472B" }
    local limits = { max_message = "2KB", max_partial_bytes = "2KB", max_partials = 1 }
    g:join("cho", { with = { frag = limits } })
    g.sim:run "2s"
    g.sim:set { loss = 0.1 }
    local expected = {}
    for i = 1, 12 do
      expected[i] = body_of(9000, i)
      g[g.names[i % 2 + 1]]:send(expected[i], { to = i > 6 and "cho" or nil, oob = i % 3 > 0 })
    end
    g:quiesce()
    table.sort(expected)
    table.sort(g.bodies.cho)
    assert.same(expected, g.bodies.cho)
  end))

  it("fits fragments and their retransmissions to the MTU", group.modes(function()
    local g = group.new { mtu = "1472B", loss = 0.1, stack = "state" }
    local size = g.ann.frag.effective_frag_size.bytes
    assert.is_true(size > 1250)
    for _, len in ipairs { size, size + 1, 30000 } do
      assert(g:call(function() return g.ann:send(body_of(len, 1), { rsvp = true }) end))
      assert(g:call(function() return g.ann:send(body_of(len, 2), { rsvp = true, to = "bob" }) end))
    end
    assert.equal(6, #g.bodies.bob)
    assert.equal(0, g.sim:counts().fragmented)
  end))

  it("carries a message of max_message bytes in Ethernet-sized fragments #slow", function()
    local g = group.new { names = { "ann", "bob" }, mtu = "1472B", loss = 0.01 }
    local body = body_of(g.ann.frag.max_message.bytes, 1)
    assert(g:call(function() return g.ann:send(body, { rsvp = true }) end))
    assert(g:call(function() return g.ann:send(body, { rsvp = true, to = "bob" }) end))
    assert.is_true(g.bodies.bob[1] == body and g.bodies.bob[2] == body)
    assert.equal(0, g.sim:counts().fragmented)
  end)

  it("warns when a limit forces it to discard a former member's reliable message", function()
    local g = group.new { with = { frag = { frag_size = "1KB", max_message = "9KB",
      max_partial_bytes = "9KB" } } }
    g.sim:drop { to = "bob", layer = "frag", index = 8 }
    g.ann:send(body_of(9000, 1), { to = "bob" })
    g.sim:run "100ms"
    g.sim:kill("ann", { silent = true })
    g.sim:run "1min"
    local warnings = {}
    g.bob:on("warning", function(warning) table.insert(warnings, warning.text) end)
    g.cho:send(body_of(9000, 2), { to = "bob" })
    g.sim:run "100ms"
    assert.same({ "frag: discarded a partially reassembled reliable message; "
      .. "increase max_partial_bytes" }, warnings)
  end)

  it("discards unreliable messages before a former member's reliable one", function()
    local g = group.new { with = { frag = { frag_size = "1KB", max_partials = 2 } } }
    g.sim:drop { to = "bob", layer = "frag", index = 1 }
    g.ann:send(body_of(9000, 1), { to = "bob" })
    g:run("100ms"):kill("ann"):run "20s"
    for i = 1, 3 do g.cho:send(body_of(3000, i), { to = "bob", oob = true, reliable = false }) end
    g:run "100ms"
    assert.same({ 2, 3000 }, { g.bob.stack.frag.partials, g.bob.stack.frag.partial_bytes.bytes })
  end)

  it("drops a duplicate fragment", function()
    local g = group.new { with = { frag = { frag_size = "1KB" } } }
    g.sim:delay { from = "ann", to = "bob", layer = "frag", index = 4, by = "9ms" }
    g.sim:duplicate { from = "ann", to = "bob", layer = "frag", index = 3, by = "5ms" }
    g.ann:send(body_of(5000, 1), { to = "bob", reliable = false })
    g.sim:settle()
    assert.equal(1, g.bob.stack.frag.duplicates)
    assert.same({ body_of(5000, 1) }, g.bodies.bob)
  end)

  it("rejects a payload larger than max_message", function()
    local g = group.new { with = { frag = { max_message = "100KB" } } }
    local ok, code = g.ann:send(body_of(100001, 1), { to = "bob" })
    assert.is_nil(ok)
    assert.equal("too big", code)
    assert.is_true(g.ann:send(body_of(100000, 1), { to = "bob" }))
    g.ann.stack.frag.max_message = "1MB"
    assert.is_true(g.ann:send(body_of(1000000, 1), { to = "bob" }))
    g.sim:settle()
    assert.equal(2, #g.bodies.bob)
  end)

  it("serializes a message that is not a plain byte payload", function()
    local direct = neap.layer "direct" {
      doc = "Marks large payloads as direct NIO buffers.",
      each_down = function(self, m)
        if m.len > 1000 then m.m.type, m.m.marks = 1, bit.bor(m.m.marks, 2) end
        self:pass_down(m)
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "Sends direct buffers.", s.before("frag", direct {}) })
    end)
    local g = group.new { stack = stack, loss = 0.1, with = { frag = { frag_size = "1KB" } } }
    for i = 1, 5 do g.ann:send(body_of(5000, i)) end
    g.sim:settle()
    assert.equal(5, g.ann.stack.frag.serialized)
    for i = 1, 5 do assert.equal(body_of(5000, i), g.bodies.bob[i]) end
    assert.equal(0, g.bob.stack.frag.malformed)
    assert_drained(g)
  end)
end)
