-- The encrypt layer on each kind of network: secrecy and forgery (E1), replay (E2), nonces (E3),
-- the cost of confirming sessions, and its place in the stack.

local codec = require "support.codec"
local Field = require "neap.wire.field"
local expect = require "support.expect"
local group = require "support.group"
local ladder = require "neap.debug.ladder"
local neap = require "neap"
local sealed = require "neap.wire.sealed"
local sealing = require "support.sealing"
local stacks = require "neap.stack"
local tcp_peer = require "support.tcp_peer"
local why = require "neap.why"

local SECRET = "attack at dawn"

local function send_numbers(g, count, options)
  for i = 1, count do
    g.ann:send(tostring(i), options)
    g.sim:run "1ms"
  end
end

-- Returns the virtual milliseconds until `channel` has a view of `count` members.
local function time_to_view(sim, channel, count)
  for elapsed = 0, 60000 do
    if channel:view() and #channel:view().members == count then return elapsed end
    sim:run "1ms"
  end
  error "no such view"
end

for _, network in ipairs(sealing.NETWORKS) do
  local function new_group(options)
    options = options or {}
    options.stack, options.log = sealing.checked_stack(network), 10000
    return group.new(options)
  end

  describe("encrypt over " .. network, function()
    it("delivers everything under loss, duplication and reordering #slow", group.seeds(function()
      local g = new_group { loss = 0.1, duplicate = 0.2, reorder = 0.2 }
      send_numbers(g, 50)
      g:quiesce()
      assert.equal(group.sequence(50), g:received "bob")
      assert.is_true(g.bob.check_sealed.checked > 25)
      assert.same({}, g.sim:violations())
    end))

    it("sends no plaintext, and never the same nonce twice (E1, E3) #slow", group.seeds(function()
      local g = new_group { names = { "annabel", "bernard" }, loss = 0.2 }
      g.annabel:send(SECRET)
      g.annabel:send(SECRET, { to = "bernard" })
      g.sim:kill "bernard"
      g:join("bernard", { stack = sealing.stack(network) })
      g:quiesce()
      local packets, count = {}, 0
      for _, packet in ipairs(g.sim:log()) do
        assert.is_string(sealing.open(packet.bytes))
        for _, word in ipairs { SECRET, "annabel", "bernard" } do
          assert.is_nil(packet.bytes:find(word, 1, true))
        end
        local nonce = packet.bytes:sub(7, 30)
        assert.equal(packets[nonce] or packet.bytes, packet.bytes)
        packets[nonce], count = packet.bytes, count + 1
      end
      assert.is_true(count > 30)
      assert.same({}, g.sim:violations())
    end))

    it("adds about one round trip to the discovery of a joiner #slow", group.seeds(function()
      local g = new_group()
      g:join("dee", { stack = sealing.checked_stack(network) })
      -- Without the event, discovery would repeat its request after 125 ms.
      assert.is_true(time_to_view(g.sim, g.dee, 4) < 40)
      g.sim:run "100ms"
      for _, name in ipairs { "ann", "bob", "cho", "dee" } do
        assert.equal(3, g[name].encrypt.sessions)
      end
      assert.equal(1, g.dee.fd_sock.connected)
    end))

    it("detects a crash at once, and admits the restarted member #slow", group.seeds(function()
      local g = new_group()
      g.sim:kill "bob"
      assert.is_true(time_to_view(g.sim, g.ann, 2) < 400)
      g:join("bob", { stack = sealing.checked_stack(network) })
      assert.is_true(time_to_view(g.sim, g.bob, 3) < 100)
      assert.same({}, g.sim:violations())
    end))

    it("lets fault rules and ladder diagrams see messages #slow", group.seeds(function()
      local g = new_group()
      local seqno = tonumber(g.ann.nakack.sent) + 2
      local dropped = g.sim:drop { to = "bob", layer = "nakack", seqno = seqno, times = 1 }
      local delayed = g.sim:delay { to = "cho", layer = "nakack", seqno = seqno, by = "5ms" }
      for i = 1, 3 do g.ann:send(tostring(i)) end
      g.sim:run "3ms"
      assert.same({ "1", "1" }, { g:received "bob", g:received "cho" })
      g.sim:settle()
      assert.same({ "1 2 3", "1 2 3" }, { g:received "bob", g:received "cho" })
      assert.is_true(g.sim:hits(dropped) == 1 and g.sim:hits(delayed) >= 1)
      local diagram = ladder.text(g.sim:log(), g.names, { last = 1000 })
      expect.has(diagram, "nakack xmit_req")
      expect.has(diagram, "encrypt reply and challenge")
      assert.same({}, g.sim:violations())
    end))
  end)
end

describe("encrypt", function()
  local function new_group(options)
    options = options or {}
    options.stack, options.log = sealing.stack(), 10000
    return group.new(options)
  end

  -- Returns a multicast of ann's that bob has not received.
  local function intercept(g)
    g.sim:cut { from = "ann", to = "bob" }
    g.ann:send(SECRET, { reliable = false })
    g.sim:run "1ms"
    g.sim:heal()
    for _, packet in ipairs(g.sim:log()) do
      if packet.plaintext:find(SECRET, 1, true) then return packet.bytes end
    end
  end

  local function inject(g, to, bytes)
    g.sim:inject { from = "eve", to = to, bytes = bytes }
    g.sim:run "2ms"
  end

  it("gives the decoder no packet that is changed, cut or extended (E1)", function()
    local g = new_group()
    local bytes = intercept(g)
    g.sim:pause "ann"
    g.sim:pause "cho"
    g.sim:run "3s" -- An unknown key causes a warning only if its sender is not heard.
    local received, warnings = g.bob.udp.messages_received, sealing.warnings(g.bob)
    for at = 1, #bytes do
      for _, mask in ipairs { 1, 2, 128 } do
        inject(g, "bob",
          bytes:sub(1, at - 1) .. string.char(bit.bxor(bytes:byte(at), mask)) .. bytes:sub(at + 1))
      end
      inject(g, "bob", bytes:sub(1, at - 1))
    end
    inject(g, "bob", bytes .. "\0")
    inject(g, "bob", sealing.open(bytes))
    local e = g.bob.encrypt
    assert.equal(4 * #bytes + 2, e.dropped_bad_tag + e.dropped_unknown_key + e.dropped_plaintext)
    assert.equal(received, g.bob.udp.messages_received)
    assert.equal(0, e.unconfirmed_sessions)
    assert.equal(3, #warnings) -- One for each reason.
    inject(g, "bob", bytes) -- The forgeries have not used up its counter.
    assert.equal(SECRET, g:received "bob")
  end)

  it("accepts a packet once, and never its own (E2)", function()
    local g = new_group()
    local bytes, own = intercept(g), g.ann.encrypt.dropped_own
    for _ = 1, 3 do inject(g, nil, bytes) end
    assert.same({ SECRET, SECRET }, { g:received "bob", g:received "cho" })
    assert.same({ 2, 3 }, { g.bob.encrypt.dropped_replay, g.cho.encrypt.dropped_replay })
    assert.equal(own + 3, g.ann.encrypt.dropped_own)
  end)

  it("rejects a whole capture at old members and at a new one (E2)", group.seeds(function()
    local g = new_group()
    send_numbers(g, 5, { reliable = false })
    g.sim:kill "bob"
    g.sim:run "1s"
    local capture = g.sim:log()
    g:join("bob", { stack = sealing.stack() })
    for _, wait in ipairs { "1us", "2s" } do -- Before and after bob has confirmed the sessions.
      g.sim:run(wait)
      for _, packet in ipairs(capture) do
        if not packet.lost then g.sim:inject { from = "eve", to = "bob", bytes = packet.bytes } end
        if packet.to == "cho" then
          g.sim:inject { from = "eve", to = "cho", bytes = packet.bytes }
        end
      end
    end
    g.sim:run "2s"
    assert.same({ "", group.sequence(5) }, { g:received "bob", g:received "cho" })
    assert.same({ "ann", "cho", "bob" }, g.bob:view().members)
    assert.is_true(g.bob.encrypt.dropped_replay > 20)
    assert.same({}, g.sim:violations())
  end))

  it("keeps groups apart that share a key and a port", function()
    local g = new_group()
    local other = g.sim:join("other", { name = "dee", stack = "secure" })
    g.sim:run "3s"
    assert.equal(0, other.encrypt.accepted + other.encrypt.unconfirmed_sessions)
    expect.has(tostring(why(other)), "forged, damaged or for another group with key 00000000")
  end)

  it("merges members that have never met about as fast as without encryption #slow", function()
    local function total_time(stack)
      local sum = 0
      for seed = 1, 6 do
        local sim = neap.sim { seed = seed, latency = "1ms" }
        local ann = sim:join("chat", { name = "ann", stack = stack })
        sim:join("chat", { name = "bob", stack = stack })
        sim:partition({ "ann" }, { "bob" })
        sim:run "1min"
        sim:heal()
        while #ann:view().members < 2 do
          sim:run "50ms"
          sum = sum + 50
        end
        sim:close()
      end
      return sum
    end
    assert.is_true(total_time "secure" < total_time "state" + 6 * 500)
  end)

  it("does not make a joiner repeat its request for each member #slow", function()
    local names = {}
    for index = 1, 16 do names[index] = "m" .. index end
    local g = group.new { names = names, stack = "secure", jitter = "1ms" }
    g:join("dee", { stack = "secure" })
    assert.is_true(time_to_view(g.sim, g.dee, 17) < 60)
    assert.is_true(g.dee.ping.requests_sent <= 6)
  end)

  it("repeats an address lookup that was dropped for an unknown session", group.seeds(function()
    local g = new_group()
    g.sim:partition({ "cho" }, { "dee" })
    g:join("dee", { stack = sealing.stack() })
    g.sim:run "8ms" -- Only the discovery requests are lost.
    g.sim:heal()
    -- The view waits for the name of dee, and gms would repeat the lookup after 50 ms.
    assert.is_true(time_to_view(g.sim, g.cho, 4) < 30)
  end))

  it("keeps packets within the MTU, and notices its own multicasts #slow", function()
    local g = new_group { mtu = "1472B" }
    local warnings, largest = sealing.warnings(g.ann), 0
    for size = 1200, 1500, 3 do g.ann:send(("x"):rep(size)) end
    for _ = 1, 200 do g.ann:send "small" end
    g.sim:run "40s"
    for _, packet in ipairs(g.sim:log()) do largest = math.max(largest, #packet.bytes) end
    assert.is_true(largest > 1450 and largest <= 1472)
    assert.same({ 0, 0, {} }, { g.sim:counts().fragmented, g.ann.udp.oversize, warnings })
    assert.equal(0, g.ann.udp.path_checks) -- Both ends have counted the same sizes.
    assert.equal(1472, g.ann.udp.effective_max_packet.bytes)
  end)

  for _, limit in ipairs { 1252, 548 } do
    it(("finds a path limit of %d bytes and sends segments #slow"):format(limit),
      group.seeds(function()
      local g, body = new_group { mtu = "1472B" }, group.sequence(3000)
      g.sim:set { from = "ann", to = "bob", black_hole = limit .. "B" }
      assert(g:call(function() return g.ann:send(body, { rsvp = true, timeout = "20s" }) end))
      assert.equal(limit, g.ann.udp.effective_max_packet.bytes)
      assert.same({ body }, g.bodies.bob)
      assert.is_true(g.ann.udp.segmented > 0)
    end))
  end

  it("sends the largest message that a stack without frag accepts #slow", function()
    local stack = function(s) return s.extend("bare", { s.before("udp", s.encrypt {}) }) end
    local sim, received = neap.sim { latency = "1ms" }, nil
    local ann = sim:join("chat", { name = "ann", stack = stack })
    local bob = sim:join("chat", { name = "bob", stack = stack })
    bob:on("message", function(m) received = m.len end)
    local size = 65507
    while not ann:send(("x"):rep(size), { block = false }) do size = size - 1 end
    sim:run "1s"
    assert.same({ 65507 - 1024 - 46, size }, { size, received })
    sim:close()
  end)

  it("gives the same run for the same seed, and other sessions for another #slow", function()
    local function run(seed)
      local g = new_group { seed = seed, loss = 0.1 }
      send_numbers(g, 10)
      return g.sim:hash() .. sealed.header(g.sim:log()[1].bytes).session, g.sim:close()
    end
    assert.equal(run(5), (run(5)))
    assert.not_equal(run(5):sub(-32), run(6):sub(-32))
  end)

  it("never seals with a real key in a simulation (E3)", function()
    local key = sealing.new_key()
    local g = new_group { with = { encrypt = { key_file = sealing.write(nil, key) } } }
    local bytes = intercept(g)
    assert.equal(key.id, sealed.header(bytes).key_id)
    assert.is_nil(sealing.open(bytes, Field.bytes(key.hex)))
    assert.is_string(sealing.open(bytes))
  end)
end)

describe("a member with the wrong configuration", function()
  local function join_group(options)
    local key = sealing.new_key()
    local g = group.new { names = { "ann", "bob" }, stack = "secure",
      with = { encrypt = { key_file = sealing.write(nil, key) } } }
    g:join("eve", options)
    local warnings = { ann = sealing.warnings(g.ann), eve = sealing.warnings(g.eve) }
    g.sim:run "5min"
    assert.same({ 2, 1 }, { #g.ann:view().members, #g.eve:view().members })
    for _, list in pairs(warnings) do assert.is_true(#list >= 1 and #list <= 5) end
    return g, warnings, key
  end

  it("is reported on both sides if it has another key", function()
    local other = sealing.new_key()
    local g, warnings, key = join_group { stack = "secure",
      with = { encrypt = { key_file = sealing.write(nil, other) } } }
    assert.matches("^encrypt: dropping packets from 10.0.0.3:%d+: they need key " .. other.id,
      warnings.ann[1])
    expect.has(warnings.eve[1], "they need key " .. key.id)
    local answer = tostring(why(g.eve))
    expect.has(answer, ("they are sealed with key %s, which it has not loaded"):format(key.id))
    expect.has(answer, "give all members the same key file")
  end)

  it("is reported on both sides if it does not encrypt", function()
    local g, warnings = join_group { stack = "state" }
    expect.has(warnings.ann[1], "encrypt: dropping unencrypted packets from 10.0.0.3:")
    expect.has(warnings.eve[1], "udp: dropping encrypted packets from 10.0.0.")
    expect.has(tostring(why(g.eve)), "eve has dropped encrypted packets, and its stack has no")
    expect.has(tostring(why(g.ann)), "they are not encrypted")
  end)

  it("is not reported if it is an unencrypted member of another group", function()
    local g = group.new { stack = "secure" }
    local warnings = sealing.warnings(g.ann)
    g.sim:join("other", { name = "eve", stack = "lan" })
    g.sim:run "10s"
    assert.is_true(g.ann.encrypt.dropped_plaintext > 0)
    assert.same({}, warnings)
  end)
end)

describe("fd_sock with encrypt", function()
  local function new_group()
    local g = group.new { stack = sealing.stack(), log = 10,
      with = { udp = { bind_port = 17800 } } }
    return g, tcp_peer.new(g.sim, "eve")
  end

  it("lets no outsider evict a connection or cause a suspicion #slow", function()
    local g, eve = new_group()
    local connect = codec.encode_bare { type = "empty", flags = 0,
      src = g.ann.address, headers = {
        { protocol = 71, class = 93, fields = { type = 3, server = g.bob.address } } } }
    local replayed = g.sim:log()[#g.sim:log()].bytes
    local inputs = { tcp_peer.greeting "10.0.0.1:17900" .. tcp_peer.frame(connect),
      tcp_peer.frame(connect), tcp_peer.frame(replayed), "" }
    local connects = g.ann.fd_sock.connects
    for n = 1, 80 do
      assert.equal("", eve:connect("10.0.0.2:17900", inputs[n % #inputs + 1]):input())
    end
    g.sim:run "5s"
    assert.same({ 1, connects }, { g.ann.fd_sock.connected, g.ann.fd_sock.connects })
    assert.same({ 2, 60 }, { g.bob.fd_sock.open_connections, g.bob.fd_sock.malformed })
    assert.equal(0, g.ann.fd_sock.suspected)
  end)

  it("confirms sessions over its own connections if datagrams do not pass", function()
    local stack = sealing.stack "udp without multicast" -- The coordinator hands out addresses.
    local g = group.new { stack = stack }
    g.sim:drop { from = "cho", to = "dee" }
    g.sim:drop { from = "dee", to = "cho" }
    g:join("dee", { stack = stack })
    g.sim:run "1s"
    assert.same({ 1, 3 }, { g.cho.fd_sock.connected, g.dee.encrypt.sessions })
  end)

  it("does not let a refusal, which can be forged, confirm a suspicion #slow", function()
    local g = new_group()
    local requests = g.ann.verify_suspect.requests_sent
    g.sim:kill "bob"
    g.sim:run "1s"
    assert.same({ "ann", "cho" }, g.ann:view().members)
    assert.is_true(g.ann.verify_suspect.requests_sent - requests >= 20)
  end)
end)

describe("the position of encrypt", function()
  it("must be directly above the transport", function()
    local function problem(f) return table.concat(stacks.problems(f), "\n") end
    expect.has(problem(function(s) return s.extend("lan", { s.before("ping", s.encrypt {}) }) end),
      "encrypt must be directly above the transport, but ping is below it")
    expect.has(problem(function(s) return s.extend("lan", { s.after("udp", s.encrypt {}) }) end),
      "encrypt is below the transport udp")
    expect.has(problem(function(s)
      return s.extend("secure", { s.before("udp", s.encrypt { as = "again" }) })
    end), "but again is below it")
    expect.has(problem(function(s) return s.extend("secure", { s.before("udp", s.drop {}) }) end),
      'put other layers above it, with before("encrypt", ...) or above = "encrypt"')
    local ann = group.new { stack = "secure" }.ann
    local _, code, detail = ann.stack:insert("drop", { above = "udp" })
    expect.has(code .. tostring(detail), 'above = "encrypt"')
  end)

  it("cannot be changed while running, by this member or by another", function()
    local secure = function(s) return s.extend("vsync", { s.before("udp", s.encrypt {}) }) end
    local g, plain = group.new { stack = secure }, group.new { stack = "vsync" }
    local function refused(target, text, method, ...)
      local arguments = { ... }
      for _, all in ipairs { false, true } do
        local options = { all = all, above = method == "insert" and arguments[2] or nil }
        local ok, _, detail = target:call(function()
          local stack = target.ann.stack
          if method == "replace" then return stack:replace(arguments[1], arguments[2], options) end
          return stack[method](stack, arguments[1], options)
        end)
        assert.is_nil(ok)
        expect.has(detail, text)
      end
    end
    local SEALS = "seals packets, so it cannot be inserted, removed or replaced while running"
    refused(g, SEALS, "remove", "encrypt")
    refused(g, SEALS, "replace", "encrypt", { "encrypt", key_file = "/etc/passwd" })
    refused(plain, SEALS, "insert", "encrypt", "udp")
    refused(g, "directly above the transport", "insert", "delay", "udp")
    refused(g, "file_ping is a discovery layer, which cannot be inserted while running", "insert",
      { "file_ping", location = "/etc" }, "flush")
    for _, all in ipairs { false, true } do
      expect.fails("encrypt.key_file cannot be changed while running", g.call, g, function()
        return g.ann.stack:set({ encrypt = { key_file = "/etc/passwd" } }, { all = all })
      end)
    end
  end)
end)
