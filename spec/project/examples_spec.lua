-- Runs the programs in examples/ and checks their output. install_spec.lua covers layers/plugin,
-- system/kv_service_spec.lua covers services/kv, and demo_spec.lua covers demo.lua. The guides,
-- which guides_spec.lua runs, cover tuning/change-layers.lua and debugging/puzzles.lua.

local build = require "support.build"
local dkjson = require "dkjson"
local fs = require "neap.base.fs"

local function example(name, arguments, input)
  local command = ("$LIMIT %s run examples/%s %s"):format(build.neap, name, arguments or "")
  if input then command = ("printf '%s' | %s"):format(input, command) end
  local text, code = build.run(command)
  assert(code == 0, text)
  return text
end

local function assert_matches(text, pattern)
  assert(text:find(pattern), ("expected %q in the output:\n%s"):format(pattern, text))
end

describe("examples", function()
  it("hello.lua exchanges a multicast and a unicast #real #slow", function()
    local text = example "basics/hello.lua"
    assert_matches(text, "view ann|1: ann bob")
    assert_matches(text, "bob received from ann: hello")
    assert_matches(text, "ann received from bob: nice to meet you")
  end)

  it("chat.lua sends lines to the group #real #slow", function()
    local input = "hello\\n/zoe anyone\\n/ann psst\\n"
    local text = example("basics/chat.lua", "ann chat-" .. os.time(), input)
    assert_matches(text, "%* members: ann")
    assert_matches(text, "%* cannot send: [^\n]*zoe")
    assert_matches(text, "ann: hello")
    assert_matches(text, "ann %(to you%): psst")
  end)

  it("retransmission.lua draws the retransmission of two lost messages #slow", function()
    local text = example "basics/retransmission.lua"
    assert_matches(text, "bob: dropped by a rule")
    assert_matches(text, "xmit_req")
    assert_matches(text, "cho received: message 1, message 2, message 3, message 4")
  end)

  it("lua-layer.lua drops messages in a Lua layer, and nakack recovers them #slow", function()
    local text = example "layers/lua-layer.lua"
    assert_matches(text, "bare: +bob received 1 2 4 5 7 8 ")
    assert_matches(text, "below nakack: +bob received 1 2 3 4 5 6 7 8 9 ")
  end)

  it("scheduler.lua runs each job once, also across a restart #real #slow", function()
    local dir, seen, count = build.temp_dir(), {}, 0
    for _, job in ipairs { "backup", "report" } do -- It is stopped when it has run these jobs.
      local text = build.run(([[dir=%s; : >$dir/out
        NEAP_VOTERS=ann NEAP_DATA_DIR=$dir/data \
          timeout 60 %s run examples/services/scheduler.lua >$dir/out 2>&1 &
        until grep -q "runs report" $dir/out && grep -q "runs %s" $dir/out || ! kill -0 $!; do
          sleep 0.05
        done
        kill $!; wait; cat $dir/out]])
        :format(dir, build.neap, job))
      for run in text:gmatch "ann runs (%a+ %d+)" do
        assert(not seen[run], run)
        seen[run], count = true, count + 1
      end
    end
    build.run("rm -r " .. dir)
    assert.is_true(count >= 3)
  end)

  it("causal delivers the question before the answer only with the causal layer #slow", function()
    local text = example "protocols/causal/main.lua"
    assert_matches(text, "with causal: cho received question, answer\n  no violations")
    assert_matches(text, "without: cho received answer, question\n  cho check_causal: ann's")
  end)

  it("embed.c joins, sends and reconfigures through the C API #real #slow", function()
    if os.getenv "NEAP_SAN" then pending "the example is not linked with the sanitizers" end
    local lib, program = build.lib, build.dir .. "/embed"
    local text, code = build.run(("cc -Icsrc examples/basics/embed.c -L%s -lneap "
      .. "-Wl,-rpath,%s -o %s && timeout 20 %s ann"):format(lib, lib, program, program))
    assert(code == 0, text)
    assert_matches(text, "view ann|0: ann")
    assert_matches(text, "ann: hello from C")
    assert_matches(text, "request 1: acknowledged\nrequest 2: acknowledged\nstable.interval is 5s")
    assert_matches(text, "refused: neap_set: stable.interval: cannot read \"5 parsecs\" as a time")
    assert_matches(text, "closed: left")
  end)

  it("shop.c serves customer.lua #real #slow", function()
    if os.getenv "NEAP_SAN" then pending "the example is not linked with the sanitizers" end
    local lib, program = build.lib, build.dir .. "/shop"
    local text, code = build.run(("cc -Wall -Werror -Icsrc examples/basics/shop.c -L%s -lneap "
      .. "-Wl,-rpath,%s -o %s && { timeout 60 %s & timeout 60 %s run examples/basics/customer.lua "
      .. "&& wait $!; }"):format(lib, lib, program, program, build.neap))
    assert(code == 0, text)
    assert_matches(text, "tea in stock: 3\n.*tea left: 1\n.*no sale: not in stock")
    assert_matches(text, "ann has bought tea")
  end)

  it("rsvp.lua prints the ack times for each RSVP policy #slow", function()
    local text = example "basics/rsvp.lua"
    assert_matches(text, "\nreception +0 ms +2 ms +61 ms +2 ms +after 61 ms: true\n")
    assert_matches(text, "\ncompletion +0 ms +2 ms +61 ms +1%d ms +after 61 ms: true\n")
    assert_matches(text, "\ndelivery +0 ms +32 ms +61 ms +1%d ms +after 61 ms: true\n")
    assert_matches(text, "\npayload .* true, payloads sent: 1\n")
    assert_matches(text, "\noff .* timeout, missing cho\n")
    assert_matches(text, "\n5min .* true, left cho\n")
  end)

  it("state-transfer.lua transfers the state and reports progress #slow", function()
    local text = example "basics/state-transfer.lua"
    assert_matches(text, "%[#####     %]  50 %%")
    assert_matches(text, "done: 2160004 bytes")
    assert_matches(text, "final count: ann 1500, cho 1500")
  end)

  it("fault-injection.lua exposes only the faults that are injected above nakack #slow", function()
    local text = example "debugging/fault-injection.lua"
    for _, row in ipairs { "drop     1 2 3 4 5 6 7 8   1 2 4 5 6 7 8",
      "dupl     1 2 3 4 5 6 7 8   1 2 3 3 4 5 6 7 8", "delay    1 2 3 4 5 6 7 8   1 2 4 5 6 7 8 3",
    } do
      assert_matches(text, row)
    end
    -- shuffle permutes each group of four messages.
    local shuffled = assert(text:match "shuffle  1 2 3 4 5 6 7 8   ([%d ]+)\n", text)
    assert.not_equal("1 2 3 4 5 6 7 8", shuffled)
    assert.matches("^[1-4] [1-4] [1-4] [1-4] [5-8] [5-8] [5-8] [5-8]$", shuffled)
    for n = 1, 8 do assert_matches(shuffled, tostring(n)) end
  end)

  it("map.lua replicates a map, also to a member that joins later #slow", function()
    local text = example "basics/map.lua"
    assert_matches(text, "changed at bob: rum 9 %-> nil")
    assert_matches(text, "replicas agree: true")
    assert_matches(text, "synchronous put: bob reads gin = 12")
  end)

  -- spec/lua/debug/report/page_spec.lua tests the rendering.
  it("report.lua records two mode changes, a partition, a merge and a crash #slow", function()
    local path = build.write("report.html", "")
    local text = example("debugging/report.lua", path)
    assert_matches(text, "received: bob 1500, cho 1500, dee 1500\n")
    assert_matches(text, "partition:\n" .. ("  %a+ sees ann bob\n"):rep(2)
      .. ("  %a+ sees cho dee\n"):rep(2))
    assert_matches(text, "merge:\n" .. ("  %a+ sees %a+ %a+ %a+ %a+\n"):rep(4))
    assert_matches(text, "crash of %a+:\n" .. ("  %a+ sees %a+ %a+ %a+\n"):rep(3) .. "wrote")

    local run = assert(dkjson.decode(build.read(path):match 'id="run">(.-)</script>', 1,
      dkjson.null))
    local marks, texts = {}, {}
    for index, mark in ipairs(run.marks) do
      marks[mark[2]], texts[index] = (marks[mark[2]] or 0) + 1, mark[4]
    end
    assert.same({ 2, 1, 1, 1 }, { marks.toggle, marks.partition, marks.heal, marks.kill })
    assert_matches(table.concat(texts, "\n"), "merged from { %a+ %a+ } { %a+ %a+ }\n")
    assert.matches("^%a+|%d+: %a+ %a+ %a+$", texts[#texts])
    assert.same({}, run.checks.violations)
    assert(#run.packets > 4000 and #run.checks.checkers == 3)
  end)

  it("acked runs a group on a 45-line unicast protocol and checks it #slow", function()
    local lines = 0
    for _ in io.lines "examples/layers/acked/acked.lua" do lines = lines + 1 end
    assert(lines <= 45, lines)
    local report = build.scratch .. "/acked.html"
    local text = example("layers/acked/main.lua", report)
    assert_matches(text, "x%-+o +| +acked ack=true seq=2") -- An ack is lost.
    assert_matches(text, "15020.0 .* acked ack=false seq=2") -- The message is retransmitted.
    assert_matches(text, "4 of 4 delivered, in a view of 3") -- The duplicate is not delivered.
    assert_matches(text, "no violations")
    assert_matches(assert(fs.read_file(report)), "acked")

    -- Without duplicate detection in the layer, the checker must report a violation.
    local broken = assert(fs.read_file "examples/layers/acked/acked.lua")
      :gsub("if not p.seen%[header.seq%] then self:pass_up%(m%) end", "self:pass_up(m)")
    build.write("acked/acked.lua", broken)
    for _, name in ipairs { "check_once.lua", "main.lua" } do
      build.write("acked/" .. name, assert(fs.read_file("examples/layers/acked/" .. name)))
    end
    text = build.run(("%s run %s/acked/main.lua"):format(build.neap, build.scratch))
    assert_matches(text, "check_once: ann#2 was delivered twice")
  end)

  for _, name in ipairs { "paxos", "two-phase-commit" } do
    it(name .. " passes a search, and then an exhaustive check #slow #heavy", function()
      local text, code = build.run(("%s run examples/protocols/%s/main.lua none 2")
        :format(build.neap, name))
      assert.equal(0, code, text)
      assert_matches(text, "2 runs passed.* in every state: no violation")
    end)
  end

  it("gossip reaches all members with fanout 3 but not with fanout 1 #slow", function()
    local text = example "protocols/gossip/main.lua"
    assert_matches(text, "fanout 3: reached 12 of 12 members")
    assert_matches(text, "gossip origin=m01 seq=1 hops=4")
    assert_matches(text, "fanout 1: reached %d of 12 members")
    assert_matches(text, "check_reach: multicast #2 reached only %d of 12 members")
  end)

  it("why.lua logs each stall and the recovery #slow", function()
    local text = example "debugging/why.lua"
    assert_matches(text, "4%.0 s  waiting for bob to acknowledge ann#%d+, sent 1%.0 s ago")
    assert_matches(text, 'Try: sim:resume "bob"')
    assert_matches(text, "cho's callback for ann#%d+ .* it is suspended at .*why%.lua:")
    assert_matches(text, "13%.0 s  ann has recovered")
  end)

  it("scenario.lua finds a bug with a random schedule and shrinks it #slow", function()
    local text = example "debugging/scenario.lua"
    assert_matches(text, "'never' condition became true: bob skips a message")
    assert_matches(text, "101%.0 +bob +gets impatient seq=3 from ann: passes.*skipped=1")
    assert_matches(text, "shrunk to 5 of 60 steps, in %d+ runs")
    assert_matches(text, '{ "delay", { by = "30ms", layer = "impatient", times = 1, to = "bob" } }')
    os.remove(text:match "neap replay (%S+)")
  end)

  it("swim suspects nobody across a broken link, and excludes a member that hangs #slow", function()
    require("support.seeds").each(10, function(seed)
      local text = example("protocols/swim/main.lua", seed)
      assert_matches(text, "healthy: %d+ probes, 0 indirect, 0 failed; 8 members")
      assert_matches(text, "m3 cannot reach m4: %d+ probes, [1-9]%d* indirect, 0 failed; 8 members")
      assert_matches(text, "m8 hangs: %d+ probes, %d+ indirect, [1-9]%d* failed; 7 members")
    end)
  end)

  it("compress delivers the same messages with a fraction of the traffic #slow", function()
    local text = example "layers/compress/main.lua"
    local plain = text:match "plain: 180 of 180 delivered intact, (%d+) bytes"
    local compressed = text:match "compressed: 180 of 180 delivered intact, (%d+) bytes"
    assert(plain and compressed and compressed * 4 < tonumber(plain), text)
  end)

  it("flow-control keeps a sender within its window #slow", function()
    local text = example "layers/flow-control/main.lua"
    assert_matches(text, "plain: bob processed 200 of 200, and ann was at most 200 ahead")
    assert_matches(text, "window: bob processed 200 of 200, and ann was at most 10 ahead")
  end)

  it("compress drops a message whose length is forged or whose data is corrupt", function()
    local neap = require "neap"
    local compress = dofile "examples/layers/compress/compress.lua"
    local m, sim = require("support.group").bare { log = 10,
      stack = neap.stack(function(s) return s.stack "t" { "S.", compress {}, s.udp {} } end) }
    local body = ("x"):rep(0x1000)
    m.ann:send(body)
    sim:settle()
    local packet = sim:log()[#sim:log()].bytes
    local function inject(bytes) sim:inject { from = "eve", to = "bob", bytes = bytes } end
    for _, length in ipairs { "\0\0\0\0", "\0\0\15\255", "\0\0\16\1", "\255\255\255\255" } do
      inject((packet:gsub("(%z\8)%z%z\16%z", "%1" .. length, 1)))
    end
    inject(packet:sub(1, -5) .. "junk")
    sim:settle()
    assert.same({ { body }, 5 }, { m.bodies.bob, m.bob.compress.malformed })
    sim:close()
  end)

  it("compare.lua has a row for each mode and STABLE interval #once #slow #heavy",
    function()
      local output = build.write("compare.csv", ""):gsub("%.csv$", "")
      local text = example("tuning/compare.lua", "0.01 3 " .. output)
      assert_matches(text, "Ack or nak for 3 members with 1 %% loss")
      assert_matches(text, "\nack +100ms .*\nnak +20s .*\nwrote ")
      assert.equal(19, select(2, fs.read_file(output .. ".csv"):gsub("\n", "")))
    end)

  it("policy beats both fixed modes only under a changing load #once #slow #heavy",
    function()
      local changing, steady = example("tuning/policy/main.lua"):match "^(.*)\nSteady load(.*)$"
      assert_matches(changing, "beats ack%.\n  The policy beats nak%.\n  The policy does not beat")
      assert_matches(steady, "does not beat nak%.")
      local changes = tonumber(changing:match "\n  policy +%d+ +%d+ kB +(%d+)\n")
      assert(changes >= 4 and changes <= 12, changing) -- It follows the load, and does not flap.
    end)

  it("puzzles.lua lists the puzzles unless one is chosen #slow", function()
    assert_matches(example("debugging/puzzles.lua", "6"), "^1  ann sends large.*\n5  eve and fay")
  end)
end)
