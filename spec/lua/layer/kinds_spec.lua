-- Message kinds without ids, and fields of type `value`.

local Field = require "neap.wire.field"
local build = require "support.build"
local dissect = require "neap.wire.dissect"
local header = require "neap.layer.header"
local neap = require "neap"
local serialize = require "neap.base.serialize"

local received, action -- The headers that bob got, and what ann's layers do with a message.

local function define(name, headers)
  return neap.layer(name) { doc = "Test.", headers = headers,
    each_down = function(self, m)
      if m.body == name then action(self) else self:pass_down(m) end
    end,
    each_up = function(self, m)
      for _, kind in ipairs(headers) do
        local fields = self:get(m, kind[1])
        if fields and m.from_address == self:address() then return end
        if fields then return table.insert(received, { kind[1], fields }) end
      end
      self:pass_up(m)
    end }
end

local function start(base, ...)
  local layers, sim = { ... }, neap.sim { seed = 1, log = 100 }
  local stack = neap.stack(function(s)
    local edits = {}
    for index, layer in ipairs(layers) do
      edits[index] = s.before(({ bare = "udp", vsync = "flush" })[base] or "frag", layer {})
    end
    return s.extend(base, edits)
  end)
  local ann = sim:join("g", { stack = stack, name = "ann" })
  sim:run "3s"
  local bob = sim:join("g", { stack = stack, name = "bob" })
  sim:run "3s"
  local function send(layer, kind, fields, body)
    received = {}
    action = type(kind) == "function" and kind or function(self)
      self:pass_down(self:put(self:new { body = body }, fields, kind))
    end
    ann:send(layer)
    sim:run "100ms"
    return received
  end
  return send, sim, bob
end

local function many(count, first_id)
  local headers = {}
  for n = 1, count do
    headers[n] = { "k" .. n, "f" .. n, n % 2 == 0 and { "seqno", "clong" } or nil,
      id = first_id and first_id + n }
  end
  return headers
end

local function log_of(count)
  local log = {}
  for n = 1, count do log[n] = { term = n, command = "set key" .. n .. " to some value" } end
  return log
end

local function fails(text, ...)
  local ok, problem = pcall(...)
  assert.is_false(ok)
  assert.matches(text, tostring(problem), 1, true)
end

local PAXOS = { { "beat" }, { "promise", "seqno", "log" }, { "ask", { "seqno", "clong" } } }

describe("message kinds", function()
  it("number 64 in each of three layers of a stack #slow", function()
    local send = start("bare", define("one", many(64)), define("two", many(64)),
      define("three", many(64, 3300)))
    for _, layer in ipairs { "one", "two", "three" } do
      for n = 1, 64 do
        local fields = { ["f" .. n] = { layer }, seqno = n % 2 == 0 and n or nil }
        assert.same({ { "k" .. n, fields } }, send(layer, "k" .. n, fields))
      end
    end
  end)

  it("get ids from the declaration alone, and report a collision", function()
    local beat = header.build("px", { headers = PAXOS }).beat
    assert.same({ 15347, 7002 }, { beat.id, beat.class })
    local reordered = header.build("px", { headers = { PAXOS[1], PAXOS[3], PAXOS[2] } })
    assert.not_equal(beat.class, reordered.beat.class)
    fails("has ids that px already uses; give it another id", start, "bare", define("px", PAXOS),
      define("rival", { { "x", id = beat.id, class = beat.class } }))
  end)

  it("can be redefined in a running simulation #slow", function()
    local send, sim, bob = start("vsync", define("px", PAXOS))
    sim:spawn(function()
      assert(bob.stack:remove("px", { all = true }))
      assert(bob.stack:insert(define("px", many(255)) {}, { above = "flush", all = true }))
    end)
    sim:run "3s"
    assert.same({ { "k255", { f255 = 1 } } }, send("px", "k255", { f255 = 1 }))
  end)

  it("are told from the fields of one header", function()
    local function names(headers, on)
      return header.build("x", { headers = headers, on = on })[1].names
    end
    for _, unclear in ipairs { { { "vote", "flag" }, { "decide", "value" } }, { { "n", "number" } },
      { { "seq", "clnog" } }, { { "who", "addrs" }, { "v", "view" } } } do
      fails("is ambiguous", names, unclear)
      assert.same({ unclear[1][2] }, names(unclear, {}))
    end
    assert.same({ "a" }, names { { "a", "addr" } })
    assert.same({ "addr" }, names({ { "a", "addr" } }, {}))
    assert.same({ "n" }, names { { "ping", "n" }, { "pong", "n" } })
    fails("names as keys", names, { prepare = { "ballot" } })
    fails('write { NAME, "clong" }', names, { { "prepare", "ballot", "clong" } }, {})
    assert.same({ "seqno", "log" }, names { { "seqno", "clong" }, { "log", "value", "A log." } })
    assert.same({ "view", "op" }, names { { "prepare", "view", "op" }, { "accept", "value" } })
    fails("list of 1 to 255", names, many(256))
    fails("{ KIND, FIELD, ... }", names, { "ping", "pong" })
    fails('write { NAME, "clong" }', names, { { "prepare", "ballot", "clong" } })
    fails("two headers are called 'a'", names, { { "a" }, { "a" } })
    fails("'n' is declared twice", names, { { "a", "n", "n" } })
    for _, guess in ipairs { "list", "map", "table", "number", "string" } do
      fails('type "value"', names, { { "a", { "log", guess } } })
    end
  end)

  it("exclude each other in a message", function()
    start("bare", define("px", PAXOS))("px", function(self)
      local m = self:put(self:new {}, {}, "beat")
      self:remove_header(m, "ask")
      fails("kind 'beat' cannot also be of kind 'promise'", self.put, self, m, {}, "promise")
      self:remove_header(m, "beat")
      self:pass_down(self:put(m, {}, "promise"))
    end)
    assert.same({ "promise", {} }, received[1])
  end)
end)

describe("a field of type value", function()
  local VALUES = { false, 0, -1.5, 1e300, 0.00012345, -math.huge, "", "a\0\255", {}, -7LL,
    { 1, { a = { true } }, [-2.5] = "x", [false] = 0 } }

  it("holds any plain value", function()
    local send = start("bare", define("px", PAXOS))
    for _, value in ipairs(VALUES) do
      assert.same({ { "promise", { log = value } } }, send("px", "promise", { log = value }))
    end
    fails("px 'promise': field log.1.f: cannot serialize a function", send, "px", "promise",
      { log = { { f = print } } })
  end)

  for _, base in ipairs { "bare", "lan", "tcp", "secure" } do
    it(("holds a long log on %s, and reports one that is too long #slow"):format(base), function()
      local send, fields = start(base, define("px", PAXOS)), { log = log_of(900) }
      assert.same({ { "promise", fields } }, send("px", "promise", fields, ("x"):rep(3000)))
      fails("field 'log' of px 'promise'", send, "px", "promise", { log = log_of(1100) })
    end)
  end

  it("is reported if it does not fit a packet together with the body", function()
    fails("field 'log' of 'promise'", start("bare", define("px", PAXOS)), "px", "promise",
      { log = ("x"):rep(40000) }, ("x"):rep(40000))
  end)

  it("is accepted by C only if Lua can decode it", function()
    local valid = serialize.write(VALUES)
    for at = 1, #valid do
      assert.is_string(select(2, Field.read("value", valid:sub(1, at - 1))))
      for char in ("nTsdum09-.e;:\0"):gmatch "." do
        local bytes = valid:sub(1, at - 1) .. char .. valid:sub(at + 1)
        local _, used = Field.read("value", bytes)
        assert(type(used) == "string" or select(2, serialize.read(bytes)) == used + 1, bytes)
      end
    end
    for _, bytes in ipairs { ("T1:t"):rep(33) .. "t", "T99999999:", "T1:dnan;t", "T1:nt" } do
      assert.is_string(select(2, Field.read("value", bytes)))
    end
  end)

  it("drops and counts a malformed packet", function()
    local send, sim, bob = start("bare", define("px", PAXOS))
    send("px", "promise", { log = { true } })
    local packets = sim:log()
    local bytes = packets[#packets].bytes
    assert.same({ true }, dissect.messages(bytes)[1].px.log)
    sim:inject { from = "ann", to = "bob", bytes = (bytes:gsub("T1:d1;t", "T9:d1;t")) }
    sim:inject { from = "ann", to = "bob",
      px = { type = "promise", log = { "ann" }, seqno = false } }
    sim:run "10ms"
    assert.same({ { "promise", { log = { "ann" }, seqno = false } } }, { unpack(received, 2) })
    assert.equal(1, bob.stack.udp.bad_short)
  end)

  it("is matched by fault rules", function()
    local send, sim = start("bare", define("px", PAXOS))
    sim:drop { layer = "px", type = "promise", seqno = "5..6" }
    sim:drop { log = "lost" }
    sim:drop { log = -0.5 }
    assert.equal(0, #send("px", "promise", { seqno = 5 }))
    assert.equal(0, #send("px", "promise", { log = { 1, { command = "lost" } } }))
    assert.equal(0, #send("px", "promise", { log = -0.5 }))
    assert.equal(1, #send("px", "promise", { seqno = 7, log = { "kept" } }))
    assert.equal(1, #send("px", "ask", { seqno = 5 }))
    fails("did you mean 'log'", sim.drop, sim, { layer = "px", logg = 1 })
  end)

  it("is shown by ladders, traces, reports, neap decode and the dissector #slow", function()
    local send, sim = start("bare", define("px", PAXOS))
    local capture, page, lines = build.write("px.pcapng", ""), build.write("px.html", ""), {}
    assert(sim:capture(capture))
    sim:trace { layer = "px", print = function(line) table.insert(lines, line) end }
    send("px", "promise", { seqno = false, log = { 7, { "a b" }, topic = -0.5 } })
    send("px", "promise", { seqno = log_of(50), log = 3 })
    sim:capture(false)
    sim:report(page)
    local layer = build.write("px.lua", [[return require "neap".layer "px" { doc = "Test.",
      headers = { { "beat" }, { "promise", "seqno", "log" }, { "ask", { "seqno", "clong" } } } }]])
    local texts = { tostring(sim:ladder {}), table.concat(lines, "\n"),
      (build.run(("%s decode --layer %s %s"):format(build.neap, layer, capture))) }
    if select(2, build.run "command -v tshark") == 0 then
      local script = build.run(("%s dissector --layer %s"):format(build.neap, layer))
      texts[4] = build.run(("env -u LD_PRELOAD tshark -X lua_script:%s -r %s -O neap"):format(
        build.write("px_dissector.lua", script), capture))
    end
    for _, text in ipairs(texts) do
      assert.matches('promise seqno=false log={7 {"a b"} topic=-0.5}', text, 1, true)
      assert.matches("seqno={{command=.*%.%.%..* log=3", text)
    end
    assert.truthy(require("neap.base.fs").read_file(page):find("} topic=-0.5}", 1, true))
  end)
end)
