-- What the failure of a scenario says about its cause, and going back in its replay.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local run_scenario = require "support.fixtures.failing_scenario"
local scenario = require "neap.scenario"

local has = expect.has

local function fail(options)
  local failure = run_scenario(options)
  os.remove(failure.recording)
  return failure
end

local function timeline(failure)
  return (failure.text:match "timeline in ms[^\n]*\n(.-)\nlast state":gsub(" +", " "))
end

describe("a failed scenario #once", function()
  it("tells the faults and state changes in order, without busy counters and fields #slow",
    function()
    local failure = fail {}
    has(failure.text, 'two leaders\n{ ann = "leader" }')
    assert.equal([[
 100.0 ann * op "crown" "claim"
 100.0 ann term=1 log[1]=claimed (was empty) role=leader
 101.0 bob gets claim term=1 from ann: term=1
 500.0 bob * kill
 500.0 bob * misses beat term=1 from ann (port unreachable)
 510.0 bob * restart
 510.0 bob starts: term=0 (was 1)
 525.0 bob * op "crown" "claim"
 525.0 bob term=1 log[1]=claimed (was empty) role=leader
 525.0 * 'never' condition became true: two leaders
 left out, because they change too often: last_beat (see 'watch')]], timeline(failure))
    has(failure.text, "bob  term=1  beats=1  log={claimed}  role=leader")
  end)

  it("tells of a restart that follows its kill at once", function()
    local failure = fail { never = {}, eventually = function() return false end, within = "50ms",
      schedule = { scenario.at "5ms" { "restart", "bob" } } }
    has(timeline(failure), " 105.0 bob * kill\n 105.0 bob * restart\n 105.0 * heal")
  end)

  it("relates the schedule to the timeline #slow", function()
    local at = scenario.at
    local failure = fail { never = {}, eventually = function() return false end, within = "50ms",
      schedule = { at "0ms" { "op", "ann", "crown", "claim" },
        at "1025us" { "repartition", { "ann" }, { "bob" } }, at "1s" { "heal" } } }
    has(failure.text, 'at "1.025ms" { "repartition", { "ann" }, { "bob" } }, -- timeline: 101.0\n')
    assert.matches('at "1000ms" { "heal" }, +%-%- timeline: 1100.0\n', failure.text)
    local faults = {}
    for line in timeline(failure):gmatch "%d+%.%d %* %l[^\n]*" do table.insert(faults, line) end
    assert.same({ '101.0 * repartition { "ann" }, { "bob" }',
      "1100.0 * heal (the schedule is over)" }, faults)
  end)

  it("shows what the option 'watch' selects, and names entries that do not exist #slow", function()
    local failure = fail { watch = { "crown.role", "crown.rolle",
      size = function(channel) return #channel.crown.log[1] end } }
    has(timeline(failure), " 100.0 ann role=leader size=7\n 500.0 bob * kill")
    has(failure.text, "watch: no member has a value for crown.rolle")
    expect.fails("option 'watch' must contain", run_scenario, { watch = { print } })
  end)

  it("shows the result of an operation at its end, not at its start", function()
    local read
    local failure = fail { never = {}, schedule = {
      scenario.at "1ms" (function() read = scenario.invoke { client = "ann", op = "read" } end),
      scenario.at "2ms" (function() if read then read:ok "a -> b" end end) }, shrink = 0 }
    has(timeline(failure), " 101.0 ann * ann starts read\n")
    has(timeline(failure), ' 102.0 ann * ann ends read -> "a -> b"\n')
  end)

  it("names the scenario and the condition in its report #slow", function()
    local page = fs.read_file(fail { report = build.write("explain.html", "") }.report)
    has(page, "<title>one leader</title>")
    has(page, "became true: two leaders")
  end)

  it("shows all steps, and limits a huge error and the timeline #slow", function()
    local steps = {}
    for n = 1, 300 do steps[n] = scenario.at(n .. "ms") { "send", "ann", ("x"):rep(150) .. n } end
    steps[301] = scenario.at "1s" (function() error(("a long error\n"):rep(200)) end)
    local failure = fail { schedule = steps, report = build.write("long.html", "") }
    local rest, step_count = failure.text:gsub('\n  at "[^\n]*', "")
    assert.equal(301, step_count)
    assert.equal(40 + 1, select(2, rest:gsub("\n +%d+%.%d  ", "")))
    assert.matches("a long error.*more lines.*timeline in ms.*1100.0.*more rows.*last state", rest)
    has(fs.read_file(failure.report), "x300")
  end)

  it("shows the start of a stall rather than its retries #slow", function()
    local failure = fail { never = {}, eventually = function() return false end, within = "1s",
      schedule = { { "op", "ann", "crown", "claim" } }, watch = { "crown.role", "crown.beats" } }
    assert.matches("ann role=leader.*bob gets beat term=1 from ann: beats=1 %(and %d+ like it%)",
      (timeline(failure):gsub("%s+", " ")))
  end)

  it("does not suggest healing after a safety violation #slow", function()
    local failure = fail { stack = "lan", never = function(_, sim) return sim:now() > 4e9 end,
      with = { nakack = { retransmission = "ack" } }, schedule = {
        { "partition", { "ann" }, { "bob" } }, { "send", "ann", "x" },
        scenario.at "5s" { "heal" } } }
    assert.not_matches("why:", failure.text)
  end)

  it("watches a layer that is inserted during the run", function()
    local late = require("neap").layer "late" { doc = "Has a field.",
      open = function(self) self.mood = "new" end }
    local failure = fail { never = {}, eventually = function() return false end, within = "50ms",
      schedule = { scenario.at "5ms" (function(members)
        assert(members.ann.stack:insert(late {}, { above = "udp" }))
      end) } }
    has(timeline(failure), "late.mood=new")
  end)

  for _, kind in ipairs { "never", "checker", "history", "error", "layer" } do
    it(("prints a command that opens at the violation: %s #slow"):format(kind), function()
      local text = build.run(("%s run spec/support/fixtures/failing_script.lua %s")
        :format(build.neap, kind))
      assert.matches("to reproduce: [^\n]*\n?$", text)
      local input = build.write("now.txt", 'print("AT", now(), bob.tally.total)\n')
      local replayed = build.run(("build/%s <%s"):format(text:match "to replay: ([^\n]*)", input))
      os.remove(text:match "neap replay (%S+)")
      has(replayed, text:match "^neap: (tally: seed[^\n]*)" or error(text))
      assert.matches("AT%s+111ms%s+4", replayed)
    end)
  end

  it("can be replayed backwards by steps and by time #slow", function()
    local failure = scenario.try { "bob hears nothing", members = { "ann", "bob" }, seeds = 1,
      shrink = 0, report = false, schedule = { scenario.at "1s" { "send", "ann", "x" } },
      never = function(members) return members.bob.received[1] end }
    local input = build.write("back.txt", [[
print("A", bob.nakack.received, now())
back(3)
print("B", bob.nakack.received, now())
run "1ms"
print("C", bob.nakack.received)
back "500ms"
print("D", now())
]])
    local text = build.run(("%s replay %s --repl <%s"):format(build.neap, failure.recording, input))
    os.remove(failure.recording)
    assert.matches("A%s+1%s+2.201s.*B%s+0%s+2.200.*C%s+1.*D%s+1.701", text)
  end)
end)
