-- The benchmarks must keep working when the stack or the APIs change. Timings are not checked.

local Series = require "bench.series"
local build = require "support.build"
local exhaustive = require "bench.exhaustive"
local group = require "bench.group"
local json = require "dkjson"
local loss = require "bench.loss"
local namespace = require "support.namespace"
local netns = require "support.netns"

local function build_programs()
  local text, code = build.run(build.make "bench-programs")
  assert(code == 0, text)
end

describe("neap-bench #once #slow", function()
  lazy_setup(build_programs)
  for _, command in ipairs { "path", "flow" } do
    it(("delivers messages in its %s workload"):format(command), function()
      local text, code = build.run(("%s/neap-bench %s"):format(build.dir, command))
      assert.equal(0, code, text)
      assert.matches("^[1-9]%d* messages", text)
    end)
  end

  it("sends view changes whose size does not depend on the size of the group", function()
    local text = build.run(build.dir .. "/neap-bench view-bytes")
    local few = tonumber(text:match "figure 1_of_8 (%S+)")
    local many = tonumber(text:match "figure 1_of_64 (%S+)")
    assert.is_true(many > 0 and many <= few + 100, text)
    assert.is_true(few < 1500, text)
  end)
end)

describe("a benchmark group #once #slow #heavy", function()
  lazy_setup(build_programs)
  setup(namespace.enter)
  teardown(namespace.leave)
  after_each(group.close)

  local function measure(case)
    case.members, case.warmup, case.seconds = case.members or 2, 0, case.seconds or 0.1
    return group.measure(case)
  end

  local function assert_positive(result, ...)
    for _, field in ipairs { ... } do
      assert.is_true((result[field] or 0) > 0, ("%s is %s"):format(field, result[field]))
    end
  end

  for _, program in ipairs { "c", "lua" } do
    it(("of %s members measures throughput under packet loss"):format(program), function()
      if netns.unavailable() then return pending(netns.unavailable()) end
      local result = measure { program = program, members = 3, loss = 0.01, count = 25000 }
      assert_positive(result, "rate", "cores", "cpu", "rss")
      assert.near(0.01, result.loss, 0.005)
    end)

    it(("of %s members measures RSVP and one-way latency"):format(program), function()
      assert_positive(measure { program = program, workload = "rsvp" }, "p50", "p99")
      assert_positive(measure { program = program, burst = 2, interval = 0.001 }, "p50", "p99")
    end)

    it(("of %s members fails if a message is not delivered"):format(program), function()
      -- Above nakack, a dropped message is not retransmitted.
      local case = { program = program, count = 1000,
        edit = 'before("rsvp", discard { up = 0.1 })' }
      assert.error_matches(function() measure(case) end, "a message is missing")
    end)
  end

  it("measures the batch functions of the Lua API", function()
    assert_positive(measure { program = "lua", batch = 1, count = 25000 }, "rate")
  end)

  -- The larger size differs only in a number, except for tables. Raft has its own case below.
  for _, row in ipairs(require "bench.features") do
    if row.batch ~= "consensus" and (row.is_small or row.lua.list) then
      it("measures the " .. row.name, function()
        for _, case in ipairs(row.cases) do
          local short = { seconds = 0.01, size = case.chunk and 2 * 64e4 }
          for name, value in pairs(case) do short[name] = short[name] or value end
          short.members = 2
          local result = measure(short)
          assert_positive(result, "rate", "peak_rss")
          -- Under a limit on CPU time, a process's clock may not advance in so short a run.
          assert.is_true(result.cpu >= 0)
        end
      end)
    end
  end

  it("measures several senders and round trips", function()
    assert_positive(measure { program = "c", senders = 2 }, "rate")
    assert_positive(measure { program = "c", workload = "echo" }, "p50")
  end)

  it("measures the multicasts that are retained while a member is paused", function()
    local result = measure { program = "c", base = "total", members = 3, senders = 3, paused = 1 }
    assert_positive(result, "rate", "retained", "peak_rss")
  end)

  it("measures the tcp stack", function()
    assert_positive(measure { program = "c", base = "tcp", members = 3 }, "rate", "peak_rss")
  end)

  it("measures the secure stack, and the bare cipher at its packet size", function()
    local result = measure { program = "c", base = "secure" }
    assert_positive(result, "rate", "cores", "packet")
    assert_positive(group.measure_cipher { size = result.packet, seconds = 0.01 }, "seal", "open")
  end)

  it("measures raw UDP", function()
    assert_positive(measure { program = "raw", seconds = 0.5 }, "rate", "cores")
    assert_positive(measure { program = "raw", workload = "echo", seconds = 0.5 }, "p50")
  end)

  it("measures a state transfer", function()
    local result = measure { program = "state", base = "state", members = 3, state = 160000 }
    assert_positive(result, "bytes_per_s")
    assert.is_number(result.blocked)
  end)

  it("runs its members on separate hosts", function()
    if netns.unavailable() then return pending(netns.unavailable()) end
    assert_positive(measure { program = "c", hosts = true }, "rate")
  end)

  it("runs in one process", function()
    local text, code = build.run(("%s/bench/one_process group=%s workload=multicast members=2 "
      .. "stack=lan size=100 count=1000"):format(build.dir, group.name))
    assert.equal(0, code, text)
    assert_positive(group.parse(text), "seconds", "peak_rss")
  end)

  for _, workload in ipairs { "rsvp", "flush" } do
    it("measures the time and packets of " .. workload, function()
      local text, code = build.run(("%s/bench/one_process group=%s workload=%s members=3 "
        .. "stack=vsync size=100 count=5"):format(build.dir, group.name, workload))
      assert.equal(0, code, text)
      assert_positive(group.parse(text), "p50", "packets")
    end)
  end
end)

describe("the check of packet loss #once #slow #heavy", function()
  lazy_setup(build_programs)
  local function with_datagrams(probability, f)
    if netns.unavailable() then return pending(netns.unavailable()) end
    netns.with({ "ann", "bob" }, function(net)
      loss.start(net, probability)
      net:run("ann", ("bash -c 'for i in {1..400}; do echo >/dev/udp/%s/9; done'")
        :format(net:address "bob"))
      f(net)
    end)
  end

  it("fails if the kernel has dropped nothing, or another share", function()
    with_datagrams(0, function(net)
      assert.equal(0, loss.check(net, 0))
      assert.error_matches(function() loss.check(net, 0.01) end, "dropped 0 of %d+ datagrams")
    end)
    with_datagrams(0.5, function(net)
      assert.error_matches(function() loss.check(net, 0.05) end, "expected 5%%")
    end)
  end)

  it("fails if frames were larger than the MTU", function()
    if netns.unavailable() then return pending(netns.unavailable()) end
    netns.with({ "ann", "bob", mtu = 9000 }, function(net)
      net.mtu = 1500
      loss.start(net, 0)
      net:run("ann", ("bash -c 'printf %%3000s >/dev/udp/%s/9'"):format(net:address "bob"))
      assert.error_matches(function() loss.check(net, 0) end, "larger than the MTU")
    end)
  end)
end)

describe("the published throughput #once", function()
  local row = require("bench.results")[1]

  local function rounds(...)
    local series = Series.new()
    for round, thousands in ipairs { ... } do series[round] = { rate = thousands * 1000 } end
    return series
  end

  it("is divided by the fastest configuration of the same round", function()
    local neap, slow = rounds(300, 200, 800), rounds(1, 1, 1)
    local udp, tcp = rounds(100, 50, 400), rounds(90, 200, 9)
    local lines = row.measure(neap, neap, neap, udp, slow, tcp, slow)
    assert.same({ "200 (100–400)", "300 (200–800)" }, { unpack(lines[1], 2, 3) })
    assert.same({ "`udp.xml`, `tcp.xml`", "2.00 (1.00–3.00)" }, { unpack(lines[2], 2, 3) })
  end)

  it("is compared with its target in the same way", function()
    local target
    for _, other in ipairs(require "bench.results") do
      if other.name == "target throughput 1kB loopback c" then target = other end
    end
    assert.same({ row.cases[1], unpack(row.cases, 4) }, target.cases)
    local line = target.measure(rounds(300, 200, 800), rounds(100, 50, 400), rounds(90, 200, 9))[1]
    assert.same({ "2.00 (1.00–3.00)", "≥ 2.5" }, { unpack(line, 3) })
  end)

  it("is not printed if a configuration has failed", function()
    local fine, failed = rounds(1), Series.new { problem = "m2 exited" }
    assert.has_error(function() row.measure(fine, fine, fine, fine, failed) end, "m2 exited")
  end)
end)

describe("the benchmark of neap report #once #slow #heavy", function()
  lazy_setup(build_programs)
  it("measures time and memory", function()
    for _, figure in ipairs(require("bench.report")[1].measure(500)) do
      assert.is_true(figure[2] > 0, figure[1])
    end
  end)
end)

describe("the benchmark of the exhaustive check #once #slow #heavy", function()
  lazy_setup(build_programs)
  -- Stateright 0.31 counts the same for its example with two clients.
  it("has as many states of the register as Stateright", function()
    assert.equal(16668, exhaustive.run_neap("register 2 none").states)
  end)

  it("finds a read of the register that is not linearizable", function()
    local ok, problem = pcall(exhaustive.run_neap, "register 2 all reads_initial")
    assert.is_false(ok)
    assert.matches("checker violation", problem)
  end)

  -- spin counts the same. The first size has timeouts, and the second has competing proposers.
  it("has as many states of Paxos as spin", function()
    assert.equal(5844, exhaustive.run_neap("paxos 1,1 none").states)
    assert.equal(83171, exhaustive.run_neap("paxos 2,0 none").states)
    if exhaustive.spin_unavailable() then return pending(exhaustive.spin_unavailable()) end
    assert.equal(83171, exhaustive.run_spin(2, 0, "-O0").states)
  end)

  it("fails if the numbers of states differ", function()
    local plain, other = Series.new { { states = 7 } }, Series.new { { states = 8 } }
    assert.error_matches(function() exhaustive.check_counts(plain, plain, other) end,
      "the numbers of states differ")
  end)
end)

describe("the benchmark driver #once #slow #heavy", function()
  lazy_setup(build_programs)
  local function drive(words)
    return build.run(("QUICK=1 %s run spec/bench/main.lua %s"):format(build.neap, words))
  end

  it("prints the selected rows, or why they were skipped", function()
    local text, code = drive "--json rsvp C or results-consensus or round trips"
    assert.equal(0, code, text)
    local rows = {}
    for line in text:gmatch "%b{}" do table.insert(rows, (json.decode(line))) end
    assert.equal(3, #rows, text)
    assert.same({ row = "consensus", skipped = "QUICK is set" }, rows[1])
    assert.is_true(rows[2].p50_us > 0)
    assert.is_true(rows[3].join > 0)
  end)

  it("prints results as a Markdown table", function()
    local text, code = drive "steady 1000 C"
    assert.equal(0, code, text)
    assert.matches("### Latency at a steady rate\n.*|%-%-%-|\n| 1000 | C | [%d.]+ %(", text)
    assert.matches("Rounds: 1%.", text)
  end)

  it("measures every row of raft", function()
    local text, code = drive "raft"
    assert.equal(0, code, text)
    assert.matches("| Raft commits | 100 B | .*|  | 1 kB | ", text)
    assert.matches("raft failover, leave +gap_ms .*restart_s", text)
  end)

  it("measures nginx", function()
    local row = require("bench.nginx")[1]
    if row.unavailable() then return pending(row.unavailable()) end
    for _, figure in ipairs(row.measure(0.01)) do assert.is_true(figure[2] >= 0, figure[1]) end
  end)

  it("fails if no row matches", function()
    local text, code = drive "rsvp Fortran"
    assert.equal(1, code)
    assert.matches("no row matches 'rsvp Fortran'", text)
  end)
end)
