-- The udp layer in the simulator: bundling, the address cache and packet validation.
-- Behaviour that depends on the kernel is tested in spec/system/udp_spec.lua.

local dissect = require "neap.wire.dissect"
local group = require "support.group"
local neap = require "neap"

local function send_all(sim, channel, bodies, options)
  sim:spawn(function()
    for _, body in ipairs(bodies) do assert(channel:send(body, options)) end
  end)
  sim:run "20ms"
end

local function payloads(count, size)
  local bodies = {}
  for n = 1, count do bodies[n] = ("%06d"):format(n) .. ("x"):rep((size or 6) - 6) end
  return bodies
end

-- Returns the lengths of the logged packets that `name` sent to other members.
local function packets_of(sim, name)
  local lengths = {}
  for _, entry in ipairs(sim:log()) do
    if entry.from == name and entry.to ~= name then table.insert(lengths, #entry.bytes) end
  end
  return lengths
end

describe("udp bundler", function()
  it("bundles the messages of one turn into one packet", function()
    local m, sim = group.bare()
    sim:run "1ms"
    local before = m.ann.udp.packets_sent
    send_all(sim, m.ann, payloads(100))
    assert.equal(1, m.ann.udp.packets_sent - before)
    assert.same(payloads(100), m.bodies.bob)
    assert.equal(0, m.ann.udp.single_message_packets)
  end)

  it("uses the single-message format for a packet with one message", function()
    local m, sim = group.bare { log = 100 }
    sim:run "1ms"
    send_all(sim, m.ann, { "hello" })
    assert.equal(1, m.ann.udp.single_message_packets)
    assert.same({ "hello" }, m.bodies.bob)
    local packet = dissect.packet(sim:log()[1].bytes)
    assert.is_false(packet.list)
    assert.equal(m.ann.address, packet.messages[1].src)
  end)

  it("fills packets up to max_packet, which may change at any time", function()
    local m, sim = group.bare { log = 1000, with = { udp = { max_packet = "2000B" } } }
    sim:run "1ms"
    send_all(sim, m.ann, payloads(200, 100))
    local lengths = packets_of(sim, "ann")
    assert(#lengths >= 10 and #lengths <= 14, #lengths)
    for _, length in ipairs(lengths) do assert(length <= 2000, length) end
    m.ann.stack.udp.max_packet = "1000B"
    assert.equal(1000, m.ann.udp.effective_max_packet.bytes)
    send_all(sim, m.ann, payloads(200, 100))
    local after = packets_of(sim, "ann")
    assert(#after - #lengths > 20)
    for n = #lengths + 1, #after do assert(after[n] <= 1000, after[n]) end
    assert.equal(400, #m.bodies.bob)
  end)

  it("sends a message larger than max_packet alone", function()
    local m, sim = group.bare { with = { udp = { max_packet = "2000B" } } }
    sim:run "1ms"
    local large = ("y"):rep(30000)
    send_all(sim, m.ann, { "one", large, "two" })
    assert.same({ "one", large, "two" }, m.bodies.bob)
    assert.equal(1, m.ann.udp.oversize)
  end)

  it("rejects a payload that exceeds a datagram and reports the limit", function()
    local m, sim = group.bare()
    sim:run "1ms"
    local ok, code, detail = m.ann:send(("z"):rep(66000))
    assert.same({ nil, "too big" }, { ok, code })
    local limit = tonumber(detail:match "at most (%d+)")
    assert(m.ann:send(("y"):rep(limit)))
    assert.is_nil((m.ann:send(("y"):rep(limit + 1))))
    sim:run "20ms"
    assert.equal(limit, #m.bodies.bob[1])
    assert.same({ 1, 0 }, { #m.bodies.bob, m.ann.udp.dropped_too_big })
  end)

  it("drops a message that an upper layer made too large for a datagram", function()
    local grows = neap.layer "grows" {
      doc = "Precedes each message with one of twice the size.",
      headers = { { "changed" } },
      down = function(self, batch)
        for m in batch:each() do
          self:pass_down(self:new { body = m.body:rep(2) })
          self:pass_down(m)
        end
      end,
    }
    local m, sim = group.bare { stack = neap.stack(function(s)
      return s.stack "grown" { "Adds oversized messages.", grows {}, s.udp {} }
    end) }
    sim:run "1ms"
    local large, warnings = ("z"):rep(40000), {}
    m.ann:on("warning", function(warning) warnings[#warnings + 1] = warning.text end)
    send_all(sim, m.ann, { large, "b", large })
    assert.same({ large, "bb", "b", large }, m.bodies.bob)
    assert.same({ 2, 1 }, { m.ann.udp.dropped_too_big, #warnings })
    assert.matches("body of 80000 bytes.*frag_size", warnings[1])
  end)

  it("loops multicasts back once if the stack has no reliable multicast layer", function()
    local m, sim = group.bare()
    sim:run "1ms"
    send_all(sim, m.ann, payloads(10))
    send_all(sim, m.ann, { "not for me" }, { loopback = false })
    assert.same(payloads(10), m.bodies.ann)
    assert.equal(10, m.ann.udp.looped_back)
    assert.equal(11, #m.bodies.bob)
  end)

  it("loops back unicasts to the sender without using the network", function()
    local m, sim = group.bare()
    sim:run "1ms"
    send_all(sim, m.ann, payloads(10), { to = m.ann.address })
    assert.same(payloads(10), m.bodies.ann)
    assert.equal(10, m.ann.udp.looped_back)
    assert.equal(0, m.ann.udp.packets_sent)
    assert.same({}, m.bodies.bob)
  end)

  it("produces packets on the fast path that the generic decoder accepts #slow", function()
    for seed = 1, 5 do
      local m, sim = group.together { names = { "ann", "bob", "cho" }, seed = seed, log = 4000 }
      local bodies = {}
      math.randomseed(seed)
      for n = 1, 500 do bodies[n] = n .. ":" .. ("b"):rep(math.random(0, 300)) end
      send_all(sim, m.ann, bodies)
      sim:run "5s"
      assert.same(bodies, m.bodies.bob)
      assert.same(bodies, m.bodies.cho)
      -- Cross-check the packets with the dissector, which uses the generic decoder instead of the
      -- receivers' optimized one.
      local decoded = {}
      for _, entry in ipairs(sim:log()) do
        local packet = entry.from == "ann" and entry.to == "bob" and dissect.packet(entry.bytes)
        for _, message in ipairs(packet and packet.messages or {}) do
          if message.body and message.body:match "^%d+:b*$" then
            assert.is_nil(message.fault)
            table.insert(decoded, message.body)
          end
        end
        assert(not packet or not packet.fault, packet and packet.fault)
      end
      assert.same(bodies, decoded)
      sim:close()
    end
  end)
end)

describe("udp address cache", function()
  it("looks up an unknown physical address at a limited rate", function()
    local m, sim = group.together { with = { fd_all = { timeout = "12s", interval = "2s" } } }
    local other = m.ann:view().coordinator == "ann" and "bob" or "ann"
    local rule = sim:drop { from = "cho", to = other, layer = "ping" }
    m:join "cho"
    sim:run "6s"
    local sender = m[other]
    assert.equal(3, #sender:view().members)
    assert.equal(1, sender.udp.cached_addresses)
    local before = sender.udp.address_lookups
    -- Send by logical address, because the sender does not know cho's name either.
    send_all(sim, sender, payloads(5), { to = m.cho.address })
    sim:run "1500ms"
    assert.same({}, m.bodies.cho)
    assert(sender.udp.dropped_no_address >= 5)
    local lookups = sender.udp.address_lookups - before
    assert.is_true(lookups >= 1 and lookups <= 6)
    sim:clear(rule)
    sim:run "10s"
    assert.same(payloads(5), m.bodies.cho)
    assert.equal(2, sender.udp.cached_addresses)
  end)

  it("soon repeats the lookup of a member's address", function()
    local m, sim = group.together {}
    local other = m.ann:view().coordinator == "ann" and "bob" or "ann"
    local rule = sim:drop { from = "cho", to = other, layer = "ping" }
    m:join("cho"):run_until(function() return #m[other]:view().members == 3 end)
    send_all(sim, m[other], payloads(1), { to = m.cho.address })
    m:run("100ms").sim:clear(rule)
    assert.same(payloads(1), m:run("700ms").bodies.cho)
  end)

  it("evicts the address of a former member when it expires", function()
    local m, sim = group.together()
    assert.equal(1, m.ann.udp.cached_addresses)
    sim:spawn(function() m.bob:leave() end)
    sim:run "5min"
    assert.equal(1, #m.ann:view().members)
    assert.equal(1, m.ann.udp.cached_addresses)
    sim:run "3min"
    assert.equal(0, m.ann.udp.cached_addresses)
  end)

  it("lists the cached addresses", function()
    local m = group.together()
    local cache = m.ann.stack.udp:list_addresses()
    assert.same({ 1, "bob", false }, { #cache, cache[1].member, cache[1].non_member })
    assert.matches("^10%.0%.0%.2:%d+$", cache[1].physical_address)
  end)
end)

describe("udp packet validation", function()
  it("drops and counts the packets of another group on the same port", function()
    local sim = neap.sim { seed = 1 }
    local ann = sim:join("green", { stack = "bare", name = "ann" })
    local bob = sim:join("red", { stack = "bare", name = "bob" })
    local received = 0
    bob:on("message", function() received = received + 1 end)
    sim:run "1ms"
    send_all(sim, ann, { "a single one" })
    send_all(sim, ann, payloads(10))
    assert.equal(0, received)
    assert.equal(2, bob.udp.bad_cluster) -- Two packets: the single message and the bundle of ten.
  end)

  it("validates every transport control message in a run of similar ones", function()
    local m, sim = group.together { names = { "ann" } }
    local messages = {}
    for n = 1, 10 do
      messages[n] = { type = "bytes", flags = 0, body = ("x"):rep(100), headers = {
        { protocol = 41, class = 78, fields = { type = 1, seqno = n } },
        { protocol = 1035, class = 1035, fields = { type = 99 } },
      } }
    end
    sim:inject { from = "eve", bytes = dissect.encode { version = 0x2946, list = true,
      multicast = true, src = "4a470000-0000-0001-8000-000000000001", cluster = "chat",
      messages = messages } }
    sim:run "10ms"
    assert.equal(10, m.ann.udp.bad_value)
  end)

  it("accepts a different micro version but drops a different minor version", function()
    local sim = neap.sim { seed = 1 }
    local function join(name, version)
      local with = { udp = { version = version } }
      local c = sim:join("g", { stack = "bare", name = name, with = with })
      rawset(c, "received", 0)
      c:on("message", function() c.received = c.received + 1 end)
      return c
    end
    local ann, bob, cho = join("ann", "5.5.6"), join("bob", "5.5.0"), join("cho", "5.6.0")
    sim:run "1ms"
    send_all(sim, ann, { "hello" })
    assert.equal(1, bob.received)
    assert.equal(0, cho.received)
    assert.equal(1, cho.udp.bad_version)
  end)
end)

describe("udp's warning about lost packets", function()
  it("backs off while the losses continue, and starts over after a quiet minute", function()
    local m, sim = group.bare { with = { udp = { receive_buffer = "20KB" } } }
    local counts, span = {}, nil
    m.bob:on("warning", function(warning)
      counts[#counts + 1], span = warning.text:match "(%d+) .* in the past (%d+) s"
    end)
    local function overflow(seconds)
      for _ = 1, seconds do
        sim:pause "bob"
        send_all(sim, m.ann, payloads(100, 1000))
        sim:resume "bob"
        sim:run "1s"
      end
    end
    overflow(45)
    assert.same({ 5, "16" }, { #counts, span })
    sim:run "2min"
    overflow(2)
    assert.equal(7, #counts)
    sim:run "5s"
    local sum = 0
    for _, count in ipairs(counts) do sum = sum + count end
    assert.equal(m.bob.udp.receive_overflow, sum)
    sim:close()
  end)
end)

describe("udp close", function()
  it("cancels a pending packet loss warning", function()
    local m, sim = group.bare { with = { udp = { receive_buffer = "20KB" } } }
    sim:run "10ms"
    sim:pause "bob"
    send_all(sim, m.ann, payloads(100, 1000))
    sim:resume "bob"
    sim:run "10ms"
    assert(m.bob.stack.udp.receive_overflow > 0)
    m.bob:close()
    assert.is_true(sim:run "5s")
    sim:close()
  end)
end)

describe("udp configuration", function()
  local sim = neap.sim { seed = 1 }
  local function try(with)
    local options = { stack = "bare", name = "x", with = { udp = with } }
    local ok, problem = pcall(sim.join, sim, "g", options)
    assert.is_false(ok)
    return tostring(problem)
  end

  it("rejects a group that is not a multicast address with a port", function()
    assert.matches("udp.group.*multicast address and port such as \"239.7.7.7:7600\"",
      try { group = "10.1.1.1:7600" })
    assert.matches("udp.group", try { group = "239.7.7.7" })
  end)

  it("rejects an invalid bind_addr or version", function()
    assert.matches("udp.bind_addr.*an address such as \"127.0.0.1\"",
      try { bind_addr = "localhost" })
    assert.matches("udp.version.*a version such as \"5.5.6\"", try { version = "five" })
  end)
end)
