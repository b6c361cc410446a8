-- State transfer with a scripted JGroups member, fay. spec/system/interop has the cases with real
-- ones.

local golden = require "support.golden"
local group = require "support.group"
local jgroups_member = require "support.fixtures.jgroups_member"
local neap = require "neap"
local why = require "neap.why"

local header = jgroups_member.header
local STATE_TRANSFER = { 14, 57 }
local REQ, RSP, EX = 1, 2, 3
local REQUEST_FLAGS = 1 + 2 + 1024 -- OOB, DONT_BUNDLE and SKIP_BARRIER.

local fay
after_each(function() if fay then fay:stop() end end)

-- Returns a group with the view ann, bob, fay. g.log lists ann's states and messages.
local function mixed_group(with, stack)
  local g = group.new { stack = stack or "state", names = { "ann", "bob" }, with = with }
  fay = jgroups_member.new(g.sim, "fay", "chat")
  fay:join(g.ann.address)
  g.sim:run "3s"
  fay:listen()
  g.log = {}
  g.ann:on("state", function(state) g.log = { "state " .. state } end)
  g.ann:on("message", function(msg)
    table.insert(g.log, msg.body:sub(1, 2) .. (msg.replayed and "?" or ""))
  end)
  return g
end

local function send(g, fields, body, options)
  fay:reliable(g.ann.address, { header(STATE_TRANSFER, fields) }, body, options)
  g.sim:run "100ms"
end

local function holds(g) return g.ann.stack.nakack.holds end

describe("a Neap requester with a JGroups provider", function()
  -- Starts get_state at ann. Returns a table that receives its results.
  local function fetch(g, options)
    local result = {}
    options = options or {}
    options.from = options.from or "fay"
    g.sim:spawn(function() result[1], result[2], result[3] = g.ann:get_state(options) end)
    g.sim:run "100ms"
    return result
  end

  -- Returns fay's digest. `behind` is the number of bob's latest multicasts that it lacks.
  local function digest(g, behind)
    local entries = {}
    for index, member in ipairs(fay.view.members) do
      local seqno = member == fay.address and fay.seqno or fay.streams[member]
      if member == g.bob.address then seqno = seqno - (behind or 0) end
      entries[index] = { address = member, delivered = seqno, received = seqno }
    end
    return entries
  end

  local function respond(g, state, behind)
    send(g, { type = RSP, digest = digest(g, behind) }, state)
  end

  local function multicast(g, ...)
    for _, body in ipairs { ... } do g.bob:send(body) end
    g.sim:run "100ms"
  end

  it("sends the request that JGroups sends, and nothing else #slow", function()
    local g = mixed_group()
    local result = fetch(g)
    local recorded
    for _, packet in ipairs(golden.records "udp-state.jsonl") do
      for _, message in ipairs(packet.messages or {}) do
        for _, hdr in ipairs(message.headers) do
          local is_request = hdr.protocol == STATE_TRANSFER[1] and hdr.fields.type == REQ
          if is_request then recorded = message end
        end
      end
    end
    assert.equal(REQUEST_FLAGS, recorded.flags)
    assert.equal(1, holds(g))
    respond(g, "abc")
    assert.same({ true, { from = "fay", bytes = 3 } }, result)
    assert.same({ "state abc" }, g.log)
    assert.same({ { fields = { type = REQ }, flags = REQUEST_FLAGS } }, fay.state_inbox)
    assert.equal(0, holds(g))
    assert.same({}, fay.unknown)
  end)

  it("sends the state in chunks, within the window, and reports progress #slow", function()
    local g = mixed_group { state_transfer = { chunk_size = "100B", window_bytes = "1000B" } }
    local state, chunks, progress = ("0123456789"):rep(125), {}, {}
    g.ann:on("state", { chunk = function(chunk)
      chunks[#chunks + 1] = chunk
      neap.sleep "1s"
    end })
    local result = fetch(g, { progress = function(...) progress = { ... } end })
    respond(g, state)
    assert.equal(1000, g.ann.state_transfer.bytes_received)
    g.sim:run "20s"
    assert.is_true(result[1])
    assert.same({ 13, state, { 1250, 1250 } }, { #chunks, table.concat(chunks), progress })
  end)

  it("takes an empty or null array for an empty state", function()
    local g = mixed_group()
    for _, state in ipairs { "", false } do
      g.log = {}
      local result = fetch(g)
      respond(g, state or nil)
      assert.same({ { true, { from = "fay", bytes = 0 } }, { "state " } }, { result, g.log })
    end
  end)

  it("delivers the multicasts after the digest again, and flags them", group.seeds(function()
    local g = mixed_group()
    multicast(g, "m1")
    fetch(g)
    multicast(g, "m2", "m3", "m4")
    respond(g, "m1 m2", 2)
    multicast(g, "m5")
    assert.same({ "state m1 m2", "m3?", "m4?", "m5" }, g.log)
  end))

  it("delivers an OOB multicast beyond a gap again", function()
    local g = mixed_group()
    fetch(g)
    local gap = g.sim:drop { from = "bob", to = "ann", body = "m1" }
    g.bob:send "m1"
    g.bob:send("m2", { oob = true })
    assert.same({ "m2" }, g:run("100ms").log)
    respond(g, "", 2)
    g.sim:clear(gap)
    g:run "2s"
    assert.same({ "state ", "m2?", "m1?" }, g.log)
  end)

  it("delivers a multicast if the digest lies between its fragments", function()
    local g = mixed_group { frag = { frag_size = "1000B" } }
    fetch(g)
    multicast(g, "m1" .. ("x"):rep(2500), "m2" .. ("x"):rep(2500))
    respond(g, "m1", 1)
    assert.same({ "state m1", "m2?" }, g.log)
  end)

  it("asks again while the provider lacks multicasts from before the request", function()
    local g = mixed_group()
    multicast(g, "m1", "m2")
    local result = fetch(g)
    respond(g, "m1", 1)
    assert.matches("fay runs JGroups and lacks multicasts", tostring(why.no_state(g.ann)))
    g.sim:run "200ms"
    assert.same({ {}, 2 }, { result, #fay.state_inbox })
    respond(g, "m1 m2")
    assert.same({ "state m1 m2" }, g.log)
  end)

  it("asks again if the view has changed", function()
    local g = mixed_group()
    local result = fetch(g)
    local old = digest(g)
    g:call(function() g.bob:leave() end)
    send(g, { type = RSP, digest = old }, "old")
    assert.same({ {}, 2 }, { result, #fay.state_inbox })
    respond(g, "new")
    assert.same({ "state new" }, g.log)
  end)

  it("reports the cause of the provider's exception", function()
    local g = mixed_group()
    local function record(class, text, more)
      return "\0\0\1\0" .. string.char(#class) .. class .. "\1\0" .. string.char(#text) .. text
        .. "\0\0" .. (more and "\1" or "\0")
    end
    local result = fetch(g)
    send(g, { type = EX }, record("Outer", "wrapped", true) .. record("Inner", "no disk"))
    assert.same({ nil, "refused", "the state provider threw Inner: no disk" }, result)
    result = fetch(g)
    send(g, { type = EX }, "\0\0\1\255\255")
    assert.same({ nil, "refused", "the state provider threw an exception" }, result)
    assert.equal(0, holds(g))
  end)

  it("rejects a response without a digest, and ignores one that it did not request", function()
    local g = mixed_group()
    respond(g, "unwanted")
    local result = fetch(g)
    send(g, { type = RSP }, "abc")
    assert.same({ nil, "no answer", "the state provider sent a malformed digest" }, result)
    assert.same({ {}, 1 }, { g.log, g.ann.state_transfer.stale })
  end)

  it("times out and names the missing protocol", function()
    local g = mixed_group { state_transfer = { stall_timeout = "2s" } }
    local result = fetch(g)
    assert.matches("fay has STATE_TRANSFER", tostring(why.no_state(g.ann)))
    g.sim:run "2s"
    assert.same({ nil, "timeout",
      "fay sent no state within stall_timeout; it is slow or lacks STATE_TRANSFER" },
      result)
    assert.same({ 0, {} }, { holds(g), fay.unknown })
  end)

  it("turns to it after a Neap member has refused, and fails if it crashes", function()
    local g = mixed_group()
    local result = {}
    g.sim:spawn(function() result = { g.ann:get_state() } end)
    g.sim:run "100ms"
    assert.equal(1, #fay.state_inbox)
    fay:stop()
    g.sim:run "1min"
    assert.same({ nil, "refused", "the state provider left the group" }, result)
    assert.equal(0, holds(g))
  end)
end)

describe("a Neap provider with a JGroups requester", function()
  local function request(g)
    send(g, { type = REQ }, nil, { flags = REQUEST_FLAGS })
    return table.remove(fay.state_inbox)
  end

  local function assert_exception(message, text)
    local class = "java.lang.IllegalStateException"
    assert.same({ type = EX }, message.fields)
    assert.equal("\0\0\1\0" .. string.char(#class) .. class .. "\1\0" .. string.char(#text) .. text
      .. "\0\0\0", message.body)
  end

  it("sends a chunked state in one message, with the digest from its start", function()
    local g = mixed_group { state_transfer = { chunk_size = "100B", window_bytes = "1000B" } }
    g.bob:send "m1"
    g.sim:run "100ms"
    local seqno = fay.streams[g.bob.address]
    g.ann:on("state_request", function(out)
      out:write(("a"):rep(600))
      g.bob:send "m2"
      neap.sleep "10ms"
      out:write(("b"):rep(600))
    end)
    local response = request(g)
    assert.equal(RSP, response.fields.type)
    assert.equal(("a"):rep(600) .. ("b"):rep(600), response.body)
    assert.equal(3, #response.fields.digest)
    assert.same({ address = g.bob.address, delivered = seqno, received = seqno },
      response.fields.digest[2])
    assert.same({ {}, {} }, { fay.state_inbox, fay.unknown })
  end)

  it("sends an empty state", function()
    local g = mixed_group()
    g.ann:on("state_request", function() end)
    local response = request(g)
    assert.same({ RSP, "" }, { response.fields.type, response.body })
  end)

  it("holds multicasts until jgroups_hold_time after the ack of the whole state #slow", function()
    local g = mixed_group { frag = { frag_size = "1000B" } }
    g.ann:on("state_request", function() return ("a"):rep(2000) .. "end" end)
    local rule = g.sim:drop { from = "fay", to = "ann", layer = "unicast", type = "ack" }
    request(g)
    g.sim:run "8s"
    assert.same({ 1, true }, { holds(g), g.ann.state_transfer.providing })
    g.sim:clear(rule)
    g.sim:run "4s"
    assert.same({ 1, false }, { holds(g), g.ann.state_transfer.providing })
    g.sim:run "2s"
    assert.equal(0, holds(g))
  end)

  it("announces acked multicasts that the state lacks, as the requester forgets them #slow",
    function()
    local g = mixed_group({ unicast = { protocol = "UNICAST3" } }, "jgroups_udp_new")
    g.ann:on("state_request", function()
      g.ann:send "m1"
      neap.sleep "500ms"
      return "abc"
    end)
    request(g)
    g.sim:run "450ms"
    assert.same({ "m1" }, fay.received)
    assert.equal(1, #fay.state_inbox)
    local before = g.ann.nakack.announcements_sent
    g.sim:run "3s"
    assert.is_true(g.ann.nakack.announcements_sent > before)
    g.sim:run "3s"
    before = g.ann.nakack.announcements_sent
    g.sim:run "20s"
    assert.equal(before, g.ann.nakack.announcements_sent)
  end)

  it("serves further requests meanwhile, with at most two such holds", function()
    local g = mixed_group()
    g.ann:on("state_request", function() return "abc" end)
    for _ = 1, 4 do assert.equal("abc", request(g).body) end
    assert.equal(2, holds(g))
    g.sim:run "6s"
    assert.equal(1, holds(g))
    g.sim:run "5s"
    assert.equal(0, holds(g))
  end)

  it("answers with an exception if it cannot provide the state #slow", function()
    local g = mixed_group { frag = { max_message = "1000B" } }
    assert_exception(request(g), "the provider ann has no state_request handler")
    g.ann:on("error", function() end)
    g.ann:on("state_request", function() error "no disk" end)
    assert_exception(request(g), "the state_request handler raised an error")
    g.ann:on("state_request", function(out) while out:write(("a"):rep(100)) do end end)
    assert_exception(request(g),
      "the state does not fit in one message; raise frag.max_message at the provider")
    assert.same({ 0, {} }, { holds(g), fay.unknown })
  end)

  it("stops the application's writes if the requester crashes", function()
    local g = mixed_group()
    local code
    g.ann:on("state_request", function(out)
      repeat
        neap.sleep "1s"
        code = select(2, out:write "a")
      until code
    end)
    request(g)
    fay:stop()
    g.sim:run "1min"
    assert.same({ "closed", 0, false }, { code, holds(g), g.ann.state_transfer.providing })
  end)
end)
