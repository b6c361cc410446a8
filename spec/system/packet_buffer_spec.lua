-- The packet buffer and the channel methods that read it, with members on loopback.

local PRIVATE = require "neap.runtime.private"
local Services = require "neap.channel.services"
local build = require "support.build"
local ffi = require "ffi"
local neap = require "neap"
local packet_buffer = require "neap.channel.packet_buffer"
local remote = require "neap.debug.remote"
local session = require "neap.repl.session"

ffi.cdef [[int buffer_spec_getpid(void) asm("getpid");]]

local NAMES = { "ann", "bob", "cho" }
local PORT = 20000 + ffi.C.buffer_spec_getpid() % 1000 * 10
local groups = 0

local function await(condition)
  for _ = 1, 2000 do
    if condition() then return end
    neap.sleep "5ms"
  end
  error("timed out", 2)
end

-- Calls f(ann, bob, cho) with members of a new group. `edits` is the text of changes to `base`.
local function with_group(base, edits, f)
  groups = groups + 1
  local stack = build.write("packet_buffer_stack.lua",
    ('return extend(%q, { %s })'):format(base, edits))
  neap.run(function()
    local members = {}
    for index, name in ipairs(NAMES) do
      members[index] = neap.assert(neap.join(("buffer-%d-%d"):format(PORT, groups),
        { stack = stack, name = name, on = { message = function() end },
          with = { gms = { join_timeout = index == 1 and "100ms" or "5s" } } }))
      await(function() return #members[1]:view().members == index end)
    end
    await(function() return #members[2]:view().members == 3 and #members[3]:view().members == 3 end)
    local ok, problem = xpcall(f, debug.traceback, unpack(members))
    for _, member in ipairs(members) do member:close() end
    if not ok then error(problem, 0) end
  end)
end

local function send(channel, body, to) neap.assert(channel:send(body, { to = to, rsvp = true })) end

local function assert_has(text, pattern)
  assert(tostring(text):find(pattern), ("%q is not in:\n%s"):format(pattern, tostring(text)))
end

local function read_buffer(channel)
  return packet_buffer.excerpt(channel, { history = 2 ^ 22 })
end

describe("the packet buffer #real", function()
  it("shows the delivery of a message at another member", function()
    with_group("lan", "", function(ann, bob)
      ann:packet_buffer(true, { all = true })
      send(bob, "for cho", "cho")
      assert_has(ann:follow { from = "bob", to = "cho", body = "for cho" }, "cho  delivered")
    end)
  end)
end)

describe("the packet buffer #real #slow", function()
  local key_file = build.temp_dir() .. "/key"
  local TCP = ('tcp { bind_port = %d }, tcpping { initial_hosts = "127.0.0.1:%d" }')
    :format(PORT, PORT)

  setup(function() assert.equal(0, select(2, build.run(build.neap .. " keygen " .. key_file))) end)
  teardown(function() build.run("rm -r " .. key_file:match "^.*/") end)

  for _, case in ipairs {
    { "udp", "lan", "" },
    { "tcp", "tcp", TCP },
    { "encrypt", "secure", ("encrypt { key_file = %q }"):format(key_file) },
    { "total order", "total", "" },
  } do
    it("shows packets and deliveries with " .. case[1], function()
      with_group(case[2], case[3], function(ann, bob)
        ann:packet_buffer(true, { all = true })
        local body = ("0123456789"):rep(100)
        send(bob, body)
        send(bob, "for cho", "cho")
        local ladder = ann:ladder { last = 100 }
        assert_has(ladder, "<%-+o[^\n]*nakack msg seqno=%d+[^\n]*, 1000 B")
        -- Others can be lost: encrypt drops packets until it has confirmed their sender's session.
        assert(not ladder:find "1000 B[^\n]*not received", ladder)
        local timeline = ann:follow { from = "bob", body = body }
        assert_has(timeline, '^bob#%d+, to all, 1000 B: "0123456789')
        for _, name in ipairs { "ann", "cho" } do
          assert_has(timeline, name .. "  arrived.*" .. name .. "  delivered")
        end
        assert_has(timeline, "bob  delivered")
        assert_has(timeline, "Only the length and the first 48 bytes of the body were compared")
        assert_has(ann:follow { from = "bob", to = "cho", body = "for cho" }, "cho  delivered")
      end)
    end)
  end

  it("is on from the start with NEAP_PACKET_BUFFER, also at a live REPL", function()
    local function run(value)
      return build.run(("printf 'packet_buffer()\\nladder { background = true }\\n' | "
        .. "NEAP_PACKET_BUFFER=%s timeout 60 %s repl --live --name ann --group buffer-%d")
        :format(value, build.neap, PORT))
    end
    assert_has(run "1", "ann   16MiB.*ping")
    assert_has(run "1MiB", "ann   1MiB")
    assert_has(run "yes", "NEAP_PACKET_BUFFER: expected true, false or a size")
  end)

  it("keeps only the beginning of a body", function()
    with_group("lan", "", function(ann)
      ann:packet_buffer(true)
      send(ann, ("a"):rep(48) .. "secret")
      assert_has(read_buffer(ann).bytes, ("a"):rep(48))
      assert.is_nil(read_buffer(ann).bytes:find "secret")
    end)
  end)

  it("says how to switch it on, and names the members that are missing", function()
    with_group("lan", "", function(ann, bob, cho)
      assert.error_matches(function() ann:ladder() end,
        "off at ann bob cho; switch it on with packet_buffer%(true%)")
      assert.same({ { name = "cho", buffer = "off" } }, ann:packet_buffer(nil, { member = "cho" }))
      ann:packet_buffer(true)
      cho:serve("neap.look", function() neap.sleep "1s" end)
      send(bob, "hello")
      local ladder = ann:ladder { timeout = "200ms" }
      assert_has(ladder, "<%-+o%-+%? +rsvp request[^\n]*nakack msg seqno=1")
      assert_has(ladder, "no packets from cho: timed out after 200ms")
      assert_has(ladder, "the packet buffer is off at bob;")
      ann:packet_buffer(false)
      assert.is_nil(read_buffer(ann))
    end)
  end)

  it("shows the layer that dropped a message", function()
    with_group("lan", 'before("udp", discard {})', function(ann, bob, cho)
      ann:packet_buffer(true, { all = true })
      cho.discard.up = 1
      bob:send "hello"
      await(function() return read_buffer(cho).bytes:find "discard%znakack%zmsg" end)
      cho.discard.up = 0
      send(bob, "next")
      assert_has(ann:follow { from = "bob", body = "hello" },
        "cho  dropped by layer discard.*repair to cho.*cho  delivered")
    end)
  end)

  it("keeps messages that are exempt from total order and from relaying", function()
    build.write("marker.lua", [[return require("neap").layer "marker" { doc = "Sets flags.",
      each_down = function(self, m)
        self:mark(m, { order = false, relay = false })
        self:pass_down(m)
      end }]])
    with_group("lan", 'before("rsvp", marker {})', function(ann, bob)
      ann:packet_buffer(true, { all = true })
      send(bob, "marked")
      assert_has(ann:follow { from = "bob", body = "marked" }, "cho  delivered")
    end)
  end)

  it("omits remote inspection, even in fragments", function()
    with_group("lan", "udp { max_packet = '1400B' }", function(ann, bob)
      ann:packet_buffer(true, { all = true })
      for n = 1, 300 do send(bob, "message " .. n) end
      local size = #read_buffer(bob).bytes
      ann:ladder()
      assert.is_true(#read_buffer(bob).bytes < 1.5 * size) -- Acks and probes are recorded.
      assert.is_nil(read_buffer(bob).bytes:find(Services.INSPECT, 1, true))
      local ladder = ann:ladder { last = 2000, background = true }
      assert(not ladder:find "frag ", ladder)
      assert_has(ladder, "msg seqno=300")
    end)
  end)

  it("is bounded, and finds an old message at all members", function()
    with_group("lan", "", function(ann, bob)
      ann:packet_buffer("1MiB", { all = true })
      -- In one long burst, a message could be delivered more than the history after its arrival.
      for n = 1, 20000 do
        neap.assert(bob:send(("%06d"):format(n):rep(10), { rsvp = n % 200 == 0 }))
      end
      send(bob, "last")
      local part = read_buffer(ann)
      assert.is_true(part.truncated and #part.bytes <= 2 ^ 20 and #part.bytes > 2 ^ 19)
      for _, query in ipairs { { seqno = 12500 }, { body = ("012500"):rep(10) } } do
        query.from = "bob"
        local timeline = ann:follow(query, { history = "64KiB" })
        assert_has(timeline, '^bob#12500, to all, 60 B: "012500')
        assert_has(timeline, "cho  delivered")
      end
      assert_has(ann:follow { from = "bob", seqno = 5 },
        "not in the packet log\nthe packets are from")
    end)
  end)

  it("is not needed for a report of the last minutes, which survives a bad answer", function()
    with_group("lan", "", function(ann, bob, cho)
      neap.assert(bob.stack:set({ stable = { interval = "3s" } }, { all = true }))
      bob.stable.interval = "4s"
      send(bob, "first")
      neap.sleep "150ms" -- A shorter period is not charted.
      cho:serve("neap.look", function() return { span = 1, ends = { "x" } } end)
      local html = require("neap.debug.live").html(ann)
      local page = require("dkjson").decode(html:match 'id="run">(.-)</script>')
      local recent = page.recent_samples
      assert.same({ "ann", "bob" }, { recent.members[1].name, recent.members[2].name })
      assert.equal(2, #recent.changes)
      assert_has(recent.changes[1].text .. recent.changes[2].text, "3s %-> 4s")
      assert.is_true(math.max(unpack(recent.members[2].series[1])) > 0)
      assert_has(table.concat(page.warnings), "buffer is off at ann bob.*No metrics from cho")
    end)
  end)

  it("lets the event loop run while it makes a report", function()
    with_group("lan", "", function(ann, bob)
      ann:packet_buffer(true, { all = true })
      for n = 1, 1500 do send(bob, "message " .. n) end
      local started, previous, longest, done = os.clock(), os.clock(), 0, false
      neap.spawn(function()
        while not done do
          neap.sleep "1ms"
          previous, longest = os.clock(), math.max(longest, os.clock() - previous)
        end
      end)
      assert.is_true(ann:report(build.write("live_report.html", "")))
      neap.sleep "2ms"
      done = true
      assert(longest < (os.clock() - started) / 3, longest .. " s without a pause")
    end)
  end)

  it("draws the messages that a fault layer has dropped", function()
    with_group("lan", 'before("udp", drop {})', function(ann, bob, cho)
      ann:packet_buffer(true, { all = true })
      send(bob, "first")
      bob.drop:rule { layer = "nakack", type = "msg", times = 1 }
      send(bob, "dropped at the sender")
      cho.drop:rule { from = "bob", layer = "nakack", type = "msg", times = 1 }
      send(bob, "dropped at a receiver")
      local ladder = ann:ladder { lost = true }
      assert_has(ladder, "x%-+o%-+x +nakack msg seqno=2 +%[ann cho: dropped by a rule%]")
      assert_has(ladder, "<%-+o%-+x [^\n]*nakack msg seqno=3[^\n]*cho: dropped by a rule")
      assert(not ladder:find "seqno=1" and not ladder:find "xmit_rsp", ladder)
    end)
  end)

  it("keeps the newest records if large messages exceed the reader's memory", function()
    with_group("tcp", TCP, function(ann, bob)
      ann:packet_buffer(true, { all = true })
      for _ = 1, 1000 do neap.assert(bob:send(("x"):rep(40000))) end
      send(bob, "last")
      local ladder = ann:ladder { history = "4MiB", last = 10 ^ 6 }
      assert_has(ladder, "nakack msg seqno=1001")
      assert_has(ladder, "the packets are from")
      assert.is_nil(ladder:match "[^\n]*40000 B[^\n]*not received")
    end)
  end)

  it("finds a fragmented message by its body", function()
    with_group("lan", "udp { max_packet = '1400B' }", function(ann, bob)
      ann:packet_buffer(true, { all = true })
      local body = ("0123456789"):rep(500)
      send(bob, body)
      for n = 1, 6000 do neap.assert(bob:send(("%06d"):format(n):rep(10))) end
      send(bob, "last")
      assert_has(ann:follow({ from = "bob", body = body }, { history = "64KiB" }),
        "^bob#1, to all, in %d fragments.*cho  delivered")
    end)
  end)

  it("names a member whose answers are malformed, and shows the others", function()
    with_group("lan", "", function(ann, bob, cho)
      ann:packet_buffer(true, { all = true })
      send(bob, "hello")
      local function change(field, value)
        return function(request, answer)
          if request[1] == "select" then answer[field] = value end
          return answer
        end
      end
      for _, case in ipairs {
        { "reply must be a table", function() return 42 end },
        { "reply.names must be", change("names", 7) },
        { "reply.ends must be", change("ends", 0 / 0) },
        { "reply.size must be", change("size", 8e6) },
        { "reply must be %d+ bytes", function(request, answer)
          return request[1] == "read" and "x" or answer
        end },
        { "\\x1b%[2J", function() error("\27[2J", 0) end },
      } do
        cho:serve("neap.look", function(request)
          return case[2](request, remote.answer(cho, request))
        end)
        local ladder = ann:ladder { last = 1000 }
        assert_has(ladder, "nakack msg seqno=1.*no packets from cho: [^\n]*" .. case[1])
        assert.is_nil(ladder:find "\27")
      end
      cho:serve("neap.look", function() return {} end)
      assert_has(ann:packet_buffer(nil, { all = true })[3].buffer, "invalid reply")
    end)
  end)

  it("gives up on a member that answers each request just in time", function()
    with_group("lan", "", function(ann, _, cho)
      ann:packet_buffer(true, { all = true })
      cho:serve("neap.look", function(request)
        if request[1] == "select" then
          local excerpt = remote.answer(cho, request)
          excerpt.size = 32000 * 64
          return excerpt
        end
        neap.sleep "30ms"
        return ("\0"):rep(32000)
      end)
      assert_has(ann:ladder { history = "4MiB", timeout = "200ms" },
        "no packets from cho: timed out after 200ms")
    end)
  end)

  it("frees the copies for its clients when it is switched off", function()
    with_group("lan", "", function(ann)
      ann:packet_buffer(true)
      send(ann, "secret")
      local excerpt = remote.answer(ann, { "select", { history = 1 } })
      ann:packet_buffer(false)
      assert.error_matches(function() remote.answer(ann, { "read", excerpt.id, 0 }) end, "expired")
    end)
  end)

  it("runs one command at a time, and abandons one that is interrupted", function()
    with_group("lan", "", function(ann, _, cho)
      ann:packet_buffer(true, { all = true })
      local requests, is_stuck = 0, true
      cho:serve("neap.look", function(request)
        requests = requests + 1
        local is_first = requests == 1
        await(function() return not (is_first and is_stuck) end)
        return remote.answer(cho, request)
      end)
      local repl = session.new { world = ann[PRIVATE].world, print = function() end }
      require("neap.repl.commands").register(repl)
      ann[PRIVATE].world:defer(function() session.run(repl, 'ladder { timeout = "60s" }') end)
      await(function() return requests == 1 end)
      local second
      neap.spawn(function() second = ann:ladder() end)
      neap.sleep "100ms" -- Nothing must happen.
      assert.equal(1, requests)
      session.interrupt(repl)
      await(function() return second end)
      local before = requests
      is_stuck = false
      neap.sleep "100ms"
      assert.equal(before, requests)
    end)
  end)

  it("decodes arbitrary records without an error", function()
    with_group("lan", "", function(ann, bob)
      ann:packet_buffer(true)
      send(bob, ("x"):rep(100))
      local bytes = read_buffer(ann).bytes
      assert.is_true(#packet_buffer.decode(bytes, 2 ^ 20) > 0)
      for at = 1, #bytes do
        packet_buffer.decode(bytes:sub(1, at), 2 ^ 20)
        packet_buffer.decode(bytes:sub(1, at - 1) .. "\255" .. bytes:sub(at + 1), 2 ^ 20)
      end
    end)
  end)

  it("rejects invalid arguments", function()
    with_group("lan", "", function(ann)
      for pattern, f in pairs {
        ["expected true, false or a size"] = function() ann:packet_buffer "1GiB" end,
        ["unknown member 'bobb'"] = function() ann:packet_buffer(true, { member = "bobb" }) end,
        ["'history' must be"] = function() ann:ladder { history = "1GiB" } end,
        ["expected a file name"] = function() ann:report() end,
      } do
        assert.error_matches(f, pattern)
      end
      assert.is_nil(ann[PRIVATE].packet_buffer_bytes)
    end)
  end)
end)
