-- Each example runs and says what it is there to say.

local build = require "support.build"
local dkjson = require "dkjson"

local function example(name, arguments, input)
  local command = ("timeout 60 %s run examples/%s %s"):format(build.neap, name, arguments or "")
  if input then command = ("printf '%s' | %s"):format(input, command) end
  local text, code = build.run(command)
  assert(code == 0, text)
  return text
end

local function text_of(path)
  local file = assert(io.open(path))
  local text = file:read "*a"
  file:close()
  return text
end

local function has(text, pattern)
  assert(text:find(pattern), ("no %q in:\n%s"):format(pattern, text))
end

describe("examples", function()
  it("01 finds the other one and says hello #real", function()
    local text = example "01-hello.lua"
    has(text, "view ann|1: ann bob")
    has(text, "bob hears from ann: hello")
    has(text, "ann hears from bob: nice to meet you")
  end)

  it("02 sends lines to the group #real", function()
    local text = example("02-chat.lua", "ann chat-" .. os.time(), "hello\\n/ann psst\\n")
    has(text, "%* here now: ann")
    has(text, "ann: hello")
    has(text, "ann %(to you%): psst")
  end)

  it("03 finds what was lost and shows how", function()
    local text = example "03-retransmission.lua"
    has(text, "bob: dropped by a rule")
    has(text, "xmit_req")
    has(text, "cho has: message 1, message 2, message 3, message 4")
  end)

  it("04 loses with a layer of ten lines, and nakack repairs", function()
    local text = example "04-lua-layer.lua"
    has(text, "bare: +bob got 1 2 4 5 7 8 ")
    has(text, "under nakack: +bob got 1 2 3 4 5 6 7 8 9 ")
  end)

  it("05 goes from nak to ack and back and loses nothing", function()
    has(example "05-reconfigure.lua", "6000 sent; bob got 6000, cho got 6000, in order, once")
  end)

  it("06 is a member of a group in C #real", function()
    if os.getenv "NEAP_SAN" then pending "a program of its own, without the sanitizers" end
    local lib, program = build.lib, build.dir .. "/06-embed"
    local text, code = build.run(("cc -Wall -Werror -Icsrc examples/06-embed.c -L%s -lneap "
      .. "-Wl,-rpath,$(realpath %s) -o %s && timeout 20 %s ann"):format(lib, lib, program, program))
    assert(code == 0, text)
    has(text, "view ann|0: ann")
    has(text, "ann: hello from C")
    has(text, "1: everybody has it\n2: everybody has it\nstable.interval is 5s")
    has(text, "refused: stable.interval: cannot read \"5 parsecs\" as a time")
    has(text, "closed: left")
  end)

  it("07 shows who is waited for under each policy", function()
    local text = example "07-rsvp.lua"
    has(text, "\nreception +0 ms +2 ms +61 ms +2 ms +after 61 ms: true\n")
    has(text, "\ncompletion +0 ms +2 ms +61 ms +1%d ms +after 61 ms: true\n")
    has(text, "\ndelivery +0 ms +32 ms +61 ms +1%d ms +after 61 ms: true\n")
    has(text, "\npayload .* true, payloads sent: 1\n")
    has(text, "\noff .* timeout, missing cho\n")
    has(text, "\n5min .* true, left cho\n")
  end)

  it("08 takes a state and shows how far it is", function()
    local text = example "08-state-transfer.lua"
    has(text, "%[#####     %]  50 %%")
    has(text, "done: true, 2160004 bytes")
    has(text, "in the end: ann 1500, cho 1500")
  end)

  it("09 breaks things below those who repair, and above", function()
    local text = example "09-fault-injection.lua"
    for _, row in ipairs { "drop     1 2 3 4 5 6 7 8   1 2 4 5 6 7 8",
      "dupl     1 2 3 4 5 6 7 8   1 2 3 3 4 5 6 7 8", "delay    1 2 3 4 5 6 7 8   1 2 4 5 6 7 8 3",
      "shuffle  1 2 3 4 5 6 7 8   2 3 1 4" } do
      has(text, row)
    end
  end)

  it("10 has one map everywhere, also for who comes late", function()
    local text = example "10-map.lua"
    has(text, "bob sees: rum 9 %-> nothing")
    has(text, "the same: true")
    has(text, "everybody has dee's gin for 12")
  end)

  -- What the page is told; spec/lua/report/page_spec.lua looks at what it shows.
  local function page(name, path)
    local text = example(name, path)
    local file = assert(io.open(path))
    local run = assert(dkjson.decode(file:read "*a":match 'id="run">(.-)</script>', 1, dkjson.null))
    file:close()
    local kinds = {}
    for _, mark in ipairs(run.marks) do kinds[mark[2]] = (kinds[mark[2]] or 0) + 1 end
    assert.same({}, run.verdicts.violations)
    return text, kinds, run
  end

  it("14 reports a toggle under load", function()
    local text, marks, run = page("14-report-reconfigure.lua", build.write("toggle.html", ""))
    has(text, "3600 sent; bob got 3600, cho got 3600")
    assert.equal(2, marks.toggle)
    assert(#run.packets > 4000 and #run.verdicts.checkers == 3)
  end)

  it("15 reports a crash with takeover", function()
    local text, marks, run = page("15-report-crash.lua", build.write("crash.html", ""))
    has(text, "before: ann bob cho dee\nafter:  bob cho dee")
    assert.equal(1, marks.kill)
    assert.equal("bob|4: bob cho dee", run.marks[#run.marks][4])
  end)

  it("12 has a group on a protocol of 40 lines, drawn and watched", function()
    local lines = 0
    for _ in io.lines "examples/12-acked/acked.lua" do lines = lines + 1 end
    assert(lines <= 40, lines)
    local drawn = build.scratch .. "/acked.html"
    local text = example("12-acked/main.lua", drawn)
    has(text, "x%-+o +acked ack=1 seq=2") -- An ack is lost,
    has(text, "15020.0 .* acked ack=0 seq=2") -- and what it was for comes again,
    has(text, "4 of 4 came, in a view of 3") -- but once.
    has(text, "the checker has nothing to complain of")
    local file = assert(io.open(drawn))
    has(file:read "*a", "acked")
    file:close()
    -- The checker sees what such a protocol gets wrong.
    local broken = text_of("examples/12-acked/acked.lua")
      :gsub("if not p.seen%[head.seq%] then self:pass_up%(m%) end", "self:pass_up(m)")
    build.write("acked/acked.lua", broken)
    for _, name in ipairs { "check_once", "main" } do
      build.write("acked/" .. name .. ".lua", text_of("examples/12-acked/" .. name .. ".lua"))
    end
    text = build.run(("%s run %s/acked/main.lua"):format(build.neap, build.scratch))
    has(text, "once: ann's #2 came twice")
  end)

  it("13 spreads news by word of mouth, and says how far it gets", function()
    local text = example "13-gossip/main.lua"
    has(text, "each tells 3: 12 of 12 members hear it")
    has(text, "gossip seq=1 hops=4")
    has(text, "each tells 1: %d of 12 members hear it")
    has(text, "reach: #2 reached %d of 12")
  end)

  it("16 asks itself what holds it up, and says so", function()
    local text = example "16-why.lua"
    has(text, "4%.0 s  waiting for bob to acknowledge ann#%d+, sent 1%.0 s ago")
    has(text, 'Try: sim:resume "bob"')
    has(text, "cho's callback for ann#%d+ .* it is suspended at .*16%-why%.lua:")
    has(text, "13%.0 s  ann goes on")
  end)

  it("17 finds a bug by random steps and tells it in few", function()
    local text = example "17-scenario.lua"
    has(text, "'never' condition became true: bob skips one")
    has(text, "shrunk to 5 of 60 steps, in %d+ runs")
    has(text, '{ "delay", { by = "30ms", layer = "impatient", times = 1, to = "bob" } }')
    os.remove(text:match "neap replay (%S+)")
  end)
end)
