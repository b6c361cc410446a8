-- scenario.compare: its measurements are checked against values computed by hand, and against the
-- decoded packets of the same run.

local build = require "support.build"
local chromium = require "support.chromium"
local dissect = require "neap.wire.dissect"
local fs = require "neap.base.fs"
local key_file = require "support.key_file"
local keys = require "neap.base.keys"
local kinds = require "neap.debug.report.kinds"
local neap = require "neap"
local pcap = require "neap.wire.pcap"
local pty = require "support.pty"
local scenario = require "neap.scenario"

local at, MS, IP_AND_UDP_BYTES = scenario.at, 1e6, 28

-- Compares with defaults: ann multicasts 10 messages of 100 bytes, one every 100 ms.
local function compare(overrides)
  local options = { "test", seeds = 1, progress = false, grid = { { "stack", { "lan" } } },
    workload = { senders = 1, rate = 10, size = "100B", duration = "1s" } }
  for name, value in pairs(overrides) do options[name] = value or nil end
  return scenario.compare(options)
end

local function measure(overrides) return compare(overrides).cells[1].runs[1].values end

local function pick(values, names)
  local list = {}
  for name in names:gmatch "%S+" do table.insert(list, values[name] or false) end
  return list
end

local BARE = { { "stack", { "bare" } } }
local LATENCIES = "latency_p50 latency_p90 latency_p99 latency_max"

describe("the measurements of a comparison", function()
  it("give the percentiles of all deliveries at other members", function()
    -- Of 200 deliveries, 100 take 2 ms, 80 take 3 ms, 19 take 5 ms and one takes 7 ms.
    local function latency(time, value)
      return at(time) { "net", { from = "ann", to = "cho", latency = value } }
    end
    local values = measure { grid = BARE, net = { latency = "2ms" },
      workload = { senders = 1, duration = "1s" },
      schedule = { latency("0ms", "3ms"), latency("795ms", "5ms"), latency("985ms", "7ms") } }
    assert.same({ 2 * MS, 3 * MS, 5 * MS, 7 * MS }, pick(values, LATENCIES))
    assert.same({ 100, 200, 0, 1e9 }, pick(values, "sent delivered undelivered duration"))
  end)

  it("cover more messages than a packet log or a report holds #once #slow", function()
    local values = measure { grid = BARE, members = 8,
      workload = { senders = 1, rate = 10000, size = "8B", duration = "1s" },
      schedule = { at "0ms" { "delay", { to = "m2", by = "40ms", times = 1 } } } }
    assert.same({ 70000, 41 * MS }, pick(values, "delivered latency_max"))
  end)

  it("count the packets and bytes on the wire, without those of the join", function()
    local wire = 0
    local sim = neap.sim { log = 10 }
    local ann = sim:join("scenario", { stack = "bare", name = "ann" })
    sim:join("scenario", { stack = "bare", name = "bob" })
    ann:send(("x"):rep(100))
    sim:run "1s"
    for _, packet in ipairs(sim:log()) do wire = math.max(wire, #packet.bytes) end
    sim:close()
    local values = measure { grid = BARE }
    assert.same({ 10, 10 * wire, 0, 0 }, pick(values, "packets bytes control retransmissions"))
    assert.near(100 * (wire - 100) / wire, values.overhead, 1e-9)
    local idle = measure { workload = false, schedule = {} }
    assert.same({ 0, 0, false }, pick(idle, "packets bytes latency_p50"))
  end)

  it("agree with a capture of a lossy run with fragments and unicasts #slow", function()
    local path = build.write("compare.pcapng", "")
    local steps = { at "0ms" (function(_, sim) sim:capture(path) end) }
    for n = 1, 20 do
      table.insert(steps, at(n * 20 .. "ms") { "send", "bob", "u" .. n, { to = "cho" } })
    end
    table.insert(steps, at "500ms" { "send", "cho", ("x"):rep(150000) })
    local values = measure { net = { loss = 0.1 }, schedule = steps,
      workload = { senders = 1, rate = 200, duration = "1s" }, -- Enough for congestion probes.
      measures = { stop = function(_, sim) sim:capture(false) end } }
    local seen, counts = {}, { packets = 0, bytes = 0, retransmissions = 0, control = 0 }
    for frame in pcap.frames(fs.read_file(path)) do
      local bytes = frame.bytes:sub(IP_AND_UDP_BYTES + 1)
      counts.packets, counts.bytes = counts.packets + 1, counts.bytes + #bytes
      for _, message in ipairs(dissect.packet(bytes).messages) do
        local kind, header = kinds.classify(message)
        local id = kind == "data" and message.src .. header.name .. header.fields.seqno
        if kind == "retransmission" or seen[id] then
          counts.retransmissions = counts.retransmissions + 1
        elseif id then
          seen[id] = true
        else
          counts.control = counts.control + 1
        end
      end
    end
    assert(counts.retransmissions > 0 and counts.control > 0 and values.undelivered == 0)
    local names = "packets bytes retransmissions control"
    assert.same(pick(counts, names), pick(values, names))
  end)

  it("integrate the retained bytes over time", function()
    local result = compare {
      with = { nakack = { ack_delay = 0, resend_last_seqno = false },
        stable = { interval = "1h" } },
      grid = { { "nakack.retransmission", { "ack", "nak" } } } }
    local ack, nak = result.cells[1].median, result.cells[2].median
    -- With acks, each message is kept for one round trip of 2 ms, out of every 100 ms.
    assert.equal(100, ack.retained_peak)
    assert.near(2, ack.retained_mean, 0.05)
    -- With NAKs, only the first is acked. Then 100 bytes are kept for 100 ms, 200, and up to 900.
    assert.equal(900, nak.retained_peak)
    assert.near(450, nak.retained_mean, 1)
  end)

  it("include the time that a send waits for backpressure", function()
    local values = measure { with = { nakack = { retransmission = "ack", window_messages = 8 } },
      members = 2, net = { latency = "50ms" },
      workload = { senders = 1, rate = 24000, size = "8B", duration = "1ms" } }
    -- The 24 messages need three windows, so the last waits for two round trips.
    assert(values.latency_max > 249 * MS and values.latency_max < 280 * MS, values.latency_max)
    assert.same({ 24, 0 }, pick(values, "delivered undelivered"))
  end)

  it("keep the faults on until the last message has arrived", function()
    local values = measure { members = 2, drain = "3s", net = { loss = 1 } }
    assert.same({ 0, 10, 4e9 }, pick(values, "delivered undelivered duration"))
  end)

  it("count an undelivered message as infinitely late, and name it in its row", function()
    local result = compare { grid = BARE, seeds = 3,
      schedule = { at "0ms" { "drop", { to = "bob", times = 1 } } } }
    assert.same({ MS, MS, math.huge, math.huge }, pick(result.cells[1].median, LATENCIES))
    assert.equal(3, result.cells[1].undelivered)
    assert.matches("\nbare +1ms +never .* 3 undelivered\n", tostring(result))
    assert.matches("\nbare,1,1000000,1000000,inf,inf,", result:csv())
  end)

  it("keep the counts of a crashed member, and owe nothing to it or to a joiner #slow", function()
    local crash = measure { grid = BARE, workload = { rate = 10, duration = "1s" },
      schedule = { at "500500us" { "kill", "ann" }, at "500500us" { "kill", "bob" } } }
    -- The three take turns, so ann has sent 6, bob 5 and cho 10. ann's last reaches only cho.
    assert.same({ 21, 21, 31, 0 }, pick(crash, "packets sent delivered undelivered"))
    local join = measure { schedule = { at "499500us" { "join", "dee" } } }
    assert.same({ 24, 0 }, pick(join, "delivered undelivered"))
  end)

  it("follow equal bodies, batches and unicasts, and show failed sends", function()
    local result = compare { workload = false,
      on = function(name) return name == "bob" and { batch = function() end } or {} end,
      schedule = {
        at "0ms" (function(members) members.ann:send_batch { "same", "same" } end),
        at "500us" { "send", "ann", "same" },
        { "send", "ann", "to myself", { to = "ann" } },
        { "send", "ann", "to nobody", { to = "zoe" }, expect = "not a member" },
        at "10ms" { "send", "cho", "same", { to = "bob" } },
      } }
    assert.same({ 4, 7, 0, 1, MS },
      pick(result.cells[1].median, "sent delivered undelivered failed_sends latency_max"))
    assert.matches("1 sends failed", result:text())
  end)

  it("count the deliveries of a synchronous send that then fails", function()
    local result = compare { workload = false, with = { rsvp = { wait_for = 4 } },
      schedule = { { "send", "ann", "x", { rsvp = true }, expect = "too few" } } }
    assert.same({ 1, 2, 0, 1 },
      pick(result.cells[1].median, "sent delivered undelivered failed_sends"))
  end)

  it("follow tables", function()
    local result = compare { workload = false, schedule = {
      at "0ms" (function(members) members.ann:send_batch { { n = 1 }, { n = 2 } } end),
      { "send", "ann", { n = 3 } } } }
    assert.same({ 3, 6, 0 }, pick(result.cells[1].median, "sent delivered undelivered"))
  end)

  it("follow a pointer, and keep its options", function()
    local bytes = require("ffi").new("char[4]", "abc")
    local result = compare { workload = false,
      schedule = { function(members) members.ann:send(bytes, 3, { to = "bob" }) end } }
    assert.same({ 1, 1, 0 }, pick(result.cells[1].median, "sent delivered undelivered"))
  end)

  it("include the user's functions and counters, and the metrics of a Lua layer #slow", function()
    local keeper = neap.layer "compare_keeper" { doc = "Pretends to keep every message.",
      attrs = { neap.gauge { "retained_bytes", adds_to = "retained_bytes", doc = "Bytes kept." } },
      each_down = function(self, m)
        self.retained_bytes = self.retained_bytes + m.len
        self:pass_down(m)
      end }
    local stack = neap.stack(function(s)
      return s.stack "keeping" { "Keeps messages.", s[keeper.name] {}, s.udp {} }
    end)
    local result = compare { grid = { { "stack", { stack, "lan" } } }, measures = {
      at_bob = function(members) return #members.bob.received end,
      multicasts = "nakack.sent",
      interval = function(members) return members.ann.stable and members.ann.stable.interval end,
    } }
    local names = "at_bob multicasts interval retained_peak"
    assert.same({ 10, 0, false, 1000 }, pick(result.cells[1].median, names))
    assert.same({ 10, 10, 20e9, 900 }, pick(result.cells[2].median, names))
    assert.matches("\nkeeping +%-\nlan +20s$", result:text { "interval" })
  end)

  it("include the wait of synchronous sends, whose column appears only then #slow", function()
    local result = compare { workload = { senders = 1, rate = 10, duration = "1s", rsvp = true },
      on = function() return { message = function() neap.sleep "30ms" end } end,
      grid = { { "rsvp.ack_on", { "reception", "delivery" } } } }
    assert.same({ 2 * MS, 32 * MS, MS }, { result.cells[1].median.rsvp_latency,
      result.cells[2].median.rsvp_latency, result.cells[2].median.latency })
    assert.matches(" wait\n.* 32ms\n.*wait: synchronous sends", result:text())
    assert.not_matches("wait", compare {}:text())
  end)

  it("include that wait on raft", function()
    local values = measure { grid = { { "stack", { "raft" } } },
      schedule = { at "2s" { "send", "ann", "x", { rsvp = true } } }, workload = false }
    assert(values.rsvp_latency >= 2 * MS and values.rsvp_latency < 100 * MS, values.rsvp_latency)
  end)

  it("let a user's measure replace a built-in one", function()
    assert.equal(7, measure { measures = { latency = function() return 7 end } }.latency)
  end)

  it("cannot be the name of a gauge, and the error shows a function instead", function()
    local ok, err = pcall(compare, { grid = { { "stack", { "lan" } } },
      measures = { lat = "rsvp.latency" } })
    assert.is_false(ok)
    assert.matches("'rsvp.latency' is a gauge.*function%(members%) return members.ann.rsvp.latency",
      tostring(err))
  end)

  it("do not change the run", function()
    local function hash_of(run, options)
      local hash
      options[1], options.seeds, options.checkers, options.net = "t", { 7 }, false, { loss = 0.2 }
      options.schedule = { at "0ms" { "send", "ann", "a" }, at "3ms" { "send", "bob", "b" },
        at "1s" (function(_, sim) hash = sim:hash() end) }
      run(options)
      return assert(hash)
    end
    assert.equal(hash_of(scenario, {}),
      hash_of(scenario.compare, { progress = false, grid = { { "stack", { "lan" } } } }))
  end)
end)

describe("a comparison of messages with equal bodies", function()
  local COUNTS = "sent delivered undelivered "

  local function shipped(name) return { { "stack", { name } } } end

  -- ann sends bursts of three messages. Bodies do not affect the run, so equal ones must
  -- give the same values as distinct ones of the same size, which cannot be confused.
  local function check(options, send_options, load)
    load = load or {}
    local faults, values = options.schedule or {}, {}
    for index, format in ipairs { "%04d", "same" } do
      options.workload, options.schedule = false, keys.copy(faults)
      for n = 0, (load.count or 60) - 1 do
        table.insert(options.schedule, at(math.floor(n / 3) * (load.interval_ms or 7) .. "ms") {
          "send", "ann", format:format(n) .. ("."):rep(load.size or 0), send_options })
      end
      local run = compare(options).cells[1].runs[1]
      assert.is_nil(run.failure)
      values[index] = run.values
    end
    assert.same(values[1], values[2])
    assert(values[2].delivered > 0)
    return values[2]
  end

  local FAULTY = { latency = "20ms", jitter = "15ms", loss = 0.2, duplicate = 0.3, reorder = 0.3 }

  it("tells a lost message from the next, and a duplicate from both", function()
    local steps = { at "0ms" { "drop", { to = "bob", times = 1 } },
      at "5ms" { "duplicate", { to = "bob", times = 1 } } }
    for n = 0, 9 do table.insert(steps, at(n * 10 .. "ms") { "send", "ann", "" }) end
    local values = measure { grid = BARE, workload = false, members = { "ann", "bob" },
      net = { latency = "50ms" }, schedule = steps }
    assert.same({ 10, 9, 1, 50 * MS, 50 * MS, math.huge, math.huge },
      pick(values, COUNTS .. LATENCIES))
  end)

  for _, name in ipairs { "bare", "lan", "tcp", "total" } do
    it(("is exact on a faulty network with %s #slow"):format(name), function()
      local function options() return { grid = shipped(name), net = FAULTY, drain = "5s" } end
      check(options())
      if name ~= "total" then check(options(), { reliable = false }) end
      if name ~= "total" then check(options(), { oob = true }) end
      if name == "bare" then return end
      check(options(), { to = "bob" })
      check(options(), { to = "bob", reliable = false })
      check(options(), { to = "bob", oob = true }, { size = 70000 })
    end)

    it(("is exact when fault rules split the packets of %s #slow"):format(name), function()
      check({ grid = shipped(name), net = { latency = "20ms" }, schedule = {
        at "0ms" { "drop", { to = "bob", times = 2 } },
        at "30ms" { "delay", { to = "bob", by = "90ms", times = 4 } },
        at "70ms" { "duplicate", { to = "bob", times = 2 } } } },
        { to = name == "total" and "bob" or nil, reliable = false })
    end)
  end

  it("is exact with encryption #slow", function()
    local path = key_file.write(1, 1)
    for _, name in ipairs { "secure", "secure_tcp" } do
      for _, send_options in ipairs { { reliable = false }, { oob = true } } do
        check({ grid = shipped(name), with = { encrypt = { key_file = path } }, net = FAULTY },
          send_options)
      end
    end
  end)

  it("is exact for messages that parity has rebuilt #slow", function()
    local values = check({ members = { "ann", "bob", "cho", "dee", "eve" },
      net = { latency = "20ms", loss = 0.05, mtu = "1472B" },
      with = { nakack = { parity = "on" } }, measures = { parity = "nakack.parity_sent" } },
      { oob = true }, { size = 1000, count = 900, interval_ms = 1 })
    assert(values.parity > 0)
  end)

  for _, name in ipairs { "lan", "tcp" } do
    it(("is exact after a merge and for a joiner with %s #slow"):format(name), function()
      for _, send_options in ipairs { {}, { reliable = false } } do
        local values = check({ grid = shipped(name), schedule = {
          at "1s" { "partition", { "ann", "bob" }, { "cho" } }, at "25s" { "heal" } } },
          send_options, { count = 240, interval_ms = 3000 })
        assert(values.undelivered > 0 and values.latency_p90 == MS)
        check({ grid = shipped(name), net = { latency = "30ms" },
          schedule = { at "0ms" { "join", "dee" } } }, send_options, { interval_ms = 50 })
      end
    end)
  end

  it("follows a layer that replaces bodies, or makes several messages from one", function()
    local tripler = neap.layer "compare_tripler" { doc = "Sends three equal bodies as one.",
      headers = { { "count", "clong" } },
      each_down = function(self, m)
        self.count = (self.count or 0) + 1
        if self.count % 3 == 0 then self:pass_down(m) end
      end,
      each_up = function(self, m)
        for _ = 1, 3 do self:pass_up(self:clone(m, { body = m.body })) end
      end }
    local steps = {}
    for n = 0, 2 do table.insert(steps, at(n * 10 .. "ms") { "send", "ann", "same" }) end
    local stack = neap.stack(function(s)
      return s.stack "tripling" { "Triples messages.", s[tripler.name] {}, s.udp {} }
    end)
    local values = measure { grid = shipped(stack), workload = false, schedule = steps }
    assert.same({ 3, 6, 0, 11 * MS, 21 * MS }, pick(values, COUNTS .. "latency_p50 latency_max"))
  end)
end)

describe("the measured period of a comparison", function()
  local COUNTS = "sent delivered undelivered latency_p50 latency_max duration"

  -- Measures a file that sends `body` every 10 ms, from its join on.
  local function measure_program(stack, body, with)
    local path = build.write("compare_program.lua", ([[
      local neap = require "neap"
      neap.run(function()
        local on = { message = function() end }
        local channel = neap.assert(neap.join("g", { stack = %q, name = arg[1], on = on,
          with = %s }))
        for n = 1001, math.huge do channel:send(%s); neap.sleep "10ms" end
      end)]]):format(stack, with or "nil", body))
    return measure { workload = false, program = path, grid = { { "net.latency", { "100ms" } } },
      schedule = { at "1s" (function() end) } }
  end

  it("leaves out what a program sends before and after the schedule #slow", function()
    for _, stack in ipairs { "lan", "bare" } do
      local values = measure_program(stack, '"tick"')
      assert.same({ 0, 100 * MS, 100 * MS }, pick(values, "undelivered latency_p50 latency_max"))
      assert(values.duration > 1090 * MS and values.duration <= 1100 * MS, values.duration)
      assert.near(600, values.delivered, 6)
      if stack == "bare" then assert.same({ values.sent, 0 }, pick(values, "packets control")) end
    end
  end)

  it("knows the earlier messages of a stack that rebuilds them from their bodies #slow", function()
    local with = '{ raft = { voters = "ann,bob,cho", directory = "data" } }'
    local values = measure_program("raft", '"tick"', with)
    assert.same(measure_program("raft", "tostring(n)", with), values)
    assert(values.undelivered == 0 and values.latency_p50 >= 200 * MS)
  end)

  -- ann sends one message to bob. Each member answers a body n with n - 1, until that is 0.
  local function ping_pong(count, event, steps)
    local function on(name, members)
      local function answer(m)
        local left = tonumber(m.body) - 1
        if left > 0 then members[name]:send(tostring(left), { to = m.from }) end
      end
      return { [event] = event == "batch" and function(list) answer(list[1]) end or answer }
    end
    return measure { workload = false, on = on, net = { latency = "30ms" }, drain = "1s",
      schedule = { at "0ms" { "send", "ann", tostring(count), { to = "bob" } }, steps } }
  end

  it("includes the replies of handlers #slow", function()
    for _, event in ipairs { "message", "batch" } do
      assert.same({ 3, 3, 0, 30 * MS, 30 * MS, 90 * MS }, pick(ping_pong(3, event), COUNTS))
    end
  end)

  it("ends an endless exchange after the drain time, with nothing lost", function()
    assert.same({ 34, 33, 0, 30 * MS, 30 * MS, 1e9 }, pick(ping_pong(1000, "message"), COUNTS))
  end)

  it("does not wait for a coroutine's later message, or for the replies to it", function()
    local values = ping_pong(2, "message", function(members)
      neap.sleep "10ms"
      members.ann:send("1000", { to = "bob" })
    end)
    assert.same({ 4, 2, 0, 30 * MS, 30 * MS, 60 * MS }, pick(values, COUNTS))
  end)

  it("counts the requests and replies of calls as data", function()
    local function measure_calls(count)
      return measure { workload = false, schedule = { function(members)
        members.bob:serve("echo", function(text) return text end)
        for _ = 1, count do neap.assert(members.ann:call("bob", "echo", ("x"):rep(1000))) end
      end, at "100ms" (function() end) }, measures = { all = "udp.messages_sent" } }
    end
    local values = measure_calls(10)
    assert.same({ 20, values.all - 20 }, pick(values, "sent control"))
    assert(values.overhead < 20, values.overhead)
  end)

  it("lasts until the synchronous sends have returned #slow", function()
    local result = compare { net = { latency = "300ms" }, measures = { acked = "rsvp.completed" },
      grid = { { "workload.unicast", { false, true } }, { "workload.rsvp", { false, true } } } }
    local names = "sent undelivered failed_sends acked duration"
    for index, cell in ipairs(result.cells) do
      assert.same(index % 2 == 1 and { 10, 0, 0, 0, 1200 * MS } or { 10, 0, 0, 10, 1500 * MS },
        pick(cell.median, names))
    end
  end)

  it("waits for a handle, but not for a sender that has crashed or beyond the drain #slow",
    function()
    local function duration(options, drain, fault)
      return measure { workload = false, net = { latency = "300ms" }, drain = drain,
        schedule = { { "send", "ann", "a", options }, fault } }.duration
    end
    assert.equal(600 * MS, duration { rsvp = true, wait = false })
    assert.equal(400 * MS, duration({ rsvp = true }, "400ms"))
    assert.equal(MS, duration({ rsvp = true }, nil, at "1ms" { "kill", "ann" }))
  end)
end)

describe("a comparison", function()
  it("reads the layers that a schedule inserts", function()
    local keeps = neap.layer "keeps_bytes" { doc = "Claims to retain bytes.",
      attrs = { neap.gauge { "retained_bytes", adds_to = "retained_bytes", doc = "Always 100." } },
      open = function(self) self.retained_bytes = 100 end }
    local values = measure { grid = BARE,
      schedule = { at "10ms" { "insert", "ann", keeps {}, { above = "udp" } } } }
    assert.equal(100, values.retained_peak)
  end)

  it("accepts a schedule function that returns nothing for a cell", function()
    assert.equal(10, measure { schedule = function() end }.sent)
  end)

  it("runs every combination with the same seeds, reproducibly #slow", function()
    local options = { seeds = { 4, 9 }, net = { loss = 0.2 }, grid = {
      { "members", { 2, 3 } },
      { "variant", { { "a" }, { "b" }, { "unicast", ["workload.unicast"] = true } } } } }
    local result = compare(options)
    assert.equal(6, #result.cells)
    assert.same({ members = 3, variant = "a" }, result.cells[4].settings)
    assert.same(result.cells[4].runs, result.cells[5].runs)
    assert.same({ 20, 10 }, { result.cells[5].median.delivered, result.cells[6].median.delivered })
    local cell = result.cells[4]
    local a, b = cell.runs[1].values.bytes, cell.runs[2].values.bytes
    assert(a ~= b and cell.runs[2].seed == 9)
    assert.same({ math.min(a, b), (a + b) / 2, math.max(a, b) },
      { cell.min.bytes, cell.median.bytes, cell.max.bytes })
    assert.equal(result:csv(), compare(options):csv())
  end)

  it("applies the network settings that members read when they join #slow", function()
    local result = compare { grid = { { "net.mtu", { "1000B", "1472B" } } },
      measures = { size = function(members) return members.ann.udp.effective_max_packet end } }
    assert(result.cells[1].median.size < result.cells[2].median.size)
  end)

  it("lists failed runs and leaves them out of the medians #slow", function()
    local result = compare { seeds = 3, grid = { { "fault", { { "none" }, { "some, \"odd\"" } } } },
      schedule = function(_, settings)
        return { function(_, sim) assert(settings.fault == "none" or sim.seed == 2, "boom") end }
      end,
      measures = { which = function(_, sim) return sim.seed end } }
    local good, bad = unpack(result.cells)
    assert.same({ 0, 1, 3, 2, 2, 2 },
      { good.failed, good.min.which, good.max.which, bad.failed, bad.min.which, bad.max.which })
    assert.matches('2 of 3 runs failed.*\nfailed: fault = some, "odd", seed 3: error: .*boom',
      result:text())
    assert.matches('\n"some, ""odd""",1,[^\n]*boom\n', result:csv())
    local function failure(options) return compare(options).cells[1].runs[1].failure end
    assert.matches("'eventually' condition timed out",
      failure { within = "1s", eventually = function() return false end })
    assert.matches("measure 'm' must return a number",
      failure { measures = { m = function() return "x" end } })
    assert.matches("the group does not form",
      failure { stacks = { bob = neap.stack(function(s)
        return s.extend("lan", { s.udp { group = "239.1.1.1:7000" } })
      end) } })
  end)

  it("rejects an invalid definition at the caller's line, before anything runs", function()
    local function axis(...) return { grid = { { ... } } } end
    for _, case in ipairs {
      { { grid = false }, "'grid' must be a non%-empty list" },
      { { grid = { ["net.loss"] = { 0 } } }, "'grid' must be a non%-empty list" },
      { axis("net.loss", {}), "axis 1 must be a name and a non%-empty list" },
      { axis("net.loss", 0, 0.1), "axis 1 must be" },
      { axis("loss", { 0 }), "unknown axis 'loss'" },
      { axis("net.loss", { 0, 0 }), "has '0' twice" },
      { axis("net.loss", { 0, 2 }), "for net.loss = 2: " },
      { axis("net.los", { 0 }), "did you mean 'loss'" },
      { axis("stable.intervl", { "1s" }), "did you mean 'interval'" },
      { axis("stable.interval", { "1s", 5 }), "for stable.interval = 5: .*needs a unit" },
      { axis("stack", { "lan", "lna" }), "for stack = lna: " },
      { axis("members", { 3, 0 }), "members must be an integer from 1" },
      { axis("workload.senders", { 1, 4 }), "senders must be an integer from 1 to 3, got 4" },
      { axis("workload.rate", { 1, 1e9 }), "must be from 1 to 200000 messages" },
      { axis("workload.rat", { 1 }), "unknown option 'rat'" },
      { axis("mode", { { "a", loss = 1 } }), "unknown setting 'loss'" },
      { { grid = { { "net.loss", { 0 } }, { "x", { { "a", ["net.loss"] = 1 } } } } }, "both set" },
      { { grid = { { "stack", { "lan", "bare" } }, { "stable.interval", { "1s" } } } },
        "for stack = bare, stable.interval = 1s: " },
      { { workload = false }, "expected a 'workload' or a 'schedule'" },
      { { schedule = { { "sned" } } }, "unknown action 'sned'" },
      { { seeds = { 1, 1 } }, "seeds must be distinct" },
      { { seeds = 0 }, "option 'seeds' must be" },
      { { drain = 5 }, "needs a unit" },
      { { within = 5 }, "needs a unit" },
      { { measures = { undelivered = print } }, "'undelivered' is already used" },
      { { measures = { m = "nakack.acks_snt" } }, "did you mean 'nakack.acks_sent'" },
      { { html = "no/such/page.html" }, "existing directory" },
      { { gird = {} }, "unknown option 'gird'" },
    } do
      local options = keys.copy(case[1])
      function options.progress() error "a run has started" end
      local ok, problem = pcall(compare, options)
      assert(not ok and problem:find("_spec.lua:%d+: .*" .. case[2]), tostring(problem))
    end
  end)

  it("keeps only a few numbers of each run #once #slow", function()
    local memory = {}
    compare { seeds = 24, workload = { senders = 1, rate = 1000, duration = "300ms" },
      progress = function(done)
        if done ~= 8 and done ~= 24 then return end
        jit.flush()
        for _ = 1, 3 do collectgarbage() end
        memory[done] = collectgarbage "count"
      end }
    -- The bodies of one run take 300 kB, and its latencies 8 kB.
    assert((memory[24] - memory[8]) / 16 < 4, memory[24] - memory[8])
  end)

  it("writes its files, and shows progress as plain lines or as a bar #once #slow", function()
    local csv, html = build.write("compare.csv", ""), build.write("compare.html", "")
    local command = ("%s run %s"):format(build.neap, build.write("compare_main.lua", ([[
      require("neap.scenario").compare { "t", workload = { duration = "50ms" }, seeds = 12,
        grid = { { "stack", { "bare" } } }, csv = %q, html = %q }]]):format(csv, html)))
    assert.matches("^compare: 3/12 runs, about %d+ s left\ncompare: 6/12[^\n]*\n"
      .. "compare: 9/12[^\n]*\ncompare: 12/12 runs in %d+ s\n$", (build.run(command)))
    assert.matches("^stack,seed,latency_p50,", fs.read_file(csv))
    assert.matches("<title>t</title>", fs.read_file(html))
    local terminal = pty.start(command)
    finally(function() terminal:close() end)
    terminal:expect "[############            ] 6/12 runs, about "
    assert.equal(0, terminal:wait())
  end)
end)

describe("the page of a comparison #real #slow", function()
  local HOSTILE = "</script><img src=x onerror=alert(1)>"

  it("plots every seed, and has no overlapping or clipped labels", function()
    if chromium.missing() then pending(chromium.missing()) end
    local path = build.write("comparison.html", "")
    compare { HOSTILE, seeds = 3, html = path, drain = "2s",
      grid = { { "protocol_with_a_rather_long_name", { { HOSTILE, stack = "bare" },
        { ("a long label "):rep(8), stack = "lan" }, { ("unbroken"):rep(12), stack = "total" } } },
        { "net.loss", { 0, 0.02, 0.3 } } },
      measures = { signed = function(_, sim)
        assert(sim.seed ~= 3 or sim:counts().lost["random loss"] < 9, "too many losses")
        return (sim.seed - 2) * 123456
      end, missing = function() end } }
    local page = chromium.start { width = 1280, height = 900 }
    finally(function() page:close() end)
    page:visit(path)
    assert.equal(HOSTILE, page:value 'document.getElementById("title").textContent')
    local text = page:value "document.body.innerText"
    for _, pattern in ipairs { "never", "%d+ undelivered", "seed 3: error: [^\n]*too many" } do
      assert.matches(pattern, text)
    end
    -- In the last plot, the first row has the values -123456, 0 and 123456 on an axis of 200000.
    local positions = page:value [[Array.from([...document.querySelectorAll(".plot")].at(-1)
      .querySelectorAll(".row:nth-child(2) .seed"),
      (dot) => Math.round(parseFloat(dot.style.left)))]]
    assert.same({ 19, 50, 81 }, positions)
    for _, width in ipairs { 340, 600, 1150, 1600 } do
      page:size(width, 900)
      assert.same({}, page:label_problems "body")
    end
    assert.same({}, page:errors())
  end)

  it("colours by protocol, and fits a user's measures into a window of 1200 pixels", function()
    if chromium.missing() then pending(chromium.missing()) end
    local path = build.write("protocols.html", "")
    local function varying(_, sim) return sim.seed * 12345 end
    compare { seeds = 2, html = path, drain = "2s",
      grid = { { "net.loss", { 0.1, 0.3 } }, { "stack", { "lan", "bare" } } },
      measures = { rebuilt = varying, parities_sent = varying } }
    local page = chromium.start { width = 1200, height = 900 }
    finally(function() page:close() end)
    page:visit(path)
    assert.equal(0, page:value [[document.getElementById("table").scrollWidth
      - document.getElementById("table").clientWidth]])
    local colours = page:value [[Array.from(document.querySelector(".plot")
      .querySelectorAll(".row:not(.axis) .track"), (track) => track.style.color)]]
    assert.same({ colours[1], colours[2] }, { colours[3], colours[4] })
    assert.not_equal(colours[1], colours[2])
  end)
end)
