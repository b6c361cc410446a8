-- Tests the REPL commands for time, breakpoints and tracing by piping input to `neap repl`.

local build = require "support.build"
local has = require("support.expect").has_in_order

local function run_repl(lines, options)
  local path = build.write("time-input.txt", table.concat(lines, "\n") .. "\n")
  return build.run(("$LIMIT %s repl %s <%s"):format(build.neap, options or "", path))
end

describe("the REPL", function()
  it("shows the detection and repair of a lost message in NAK and ACK mode #slow", function()
    local text = run_repl {
      'drop { from = "ann", to = "cho", layer = "nakack", seqno = 5, times = 1 }',
      'for i = 1, 5 do ann:send("x" .. i) end',
      'run "100ms"',
      'ladder { layer = "nakack" }',
      'pause(bob)',
      'h = ann:send("now", { rsvp = true, wait = false })',
      'run "50ms"',
      'why(h)',
      'resume(bob)',
      'run "1s"',
      'h',
      'ann.nakack.retransmission = "ack"',
      'run "500ms"',
      'drop { from = "ann", to = "cho", layer = "nakack", body = "y5", times = 1 }',
      'for i = 1, 5 do ann:send("y" .. i) end',
      'run "1s"',
      'ladder { layer = "nakack", last = 12 }',
      'cho.nakack.received', 'now()',
    }
    has(text, "o------->       |        nakack msg seqno=1..5 (5 messages)",
      "o-------|------->        nakack msg seqno=1..4 (4 messages)   "
        .. "[cho: a rule dropped nakack msg seqno=5]",
      "o------->------->        nakack highest seqno=5   [announcement]",
      "<-------|-------o        nakack ack seqno=4",
      "<-------|-------o        nakack xmit_req, missing 5   [request]",
      "o-------|------->        nakack xmit_rsp seqno=5, 2 B   [repair]",
      "<-------|-------o        nakack ack seqno=5",
      "waiting for bob to acknowledge ann#6", "bob is paused", 'sim:resume "bob"',
      "done, missing none",
      "[cho: a rule dropped nakack msg seqno=12]",
      "<-------o       |        nakack ack seqno=12",
      "nakack highest seqno=12   [announcement]",
      "<-------|-------o        nakack ack seqno=11",
      "[request]", "o-------|------->        nakack xmit_rsp seqno=12, 2 B   [repair]",
      "<-------|-------o        nakack ack seqno=12")
  end)

  it("stops at breakpoints, steps and edits held messages #slow", function()
    local text = run_repl {
      "stop()",
      'stop.when { member = "bob", layer = "nakack", direction = "up", header = "nakack" }',
      'ann:send "one"', 'ann:send "two"',
      'run "1s"',
      "now()",
      "held()",
      'held.edit(1, { body = "other" })',
      "held.drop(2)",
      'held.edit(1, { nakack = { seqn = 7 } })',
      "step()",
      "held()",
      "stop.clear(2)",
      "stop.clear(9)",
      'trace { member = "cho", layer = "app" }',
      'run "1s"',
      "trace.list()", "trace.stop()", "trace.list()",
      "run_until(function() return now() > \"3s\" end)",
      "stop.when { counter = \"cho.nakack.received\", above = 3 }",
      'ann:send "three"', "settle()",
      "stop.when {}",
      "stop",
    }
    has(text, "violation = true", "2\n",
      "stopped at 1201ms",
      "bob, up into nakack: nakack msg #1..2 from ann (message 1 of 2); stop 2",
      "1.201s",
      'nakack msg seqno=1, tp cluster=chat flag=normal  "one"', '  2  ann -> all', '"two"',
      '  1  ann -> all  nakack msg seqno=1, tp cluster=chat flag=normal  "other"',
      "did you mean 'seqno'?",
      "bob      nakack         up ", "no held messages",
      "no breakpoint has id 9; see stop()",
      "trace 2: 0 events", "cho      app            up         ", "nakack msg #1..2 x2 from ann",
      "bob < ann: other", "bob < ann: two", "trace 2: 1 events", "no active traces", "true",
      "stop_when: expected a condition", 'stop.when { violation = true }')
  end)

  it("traces a live group #real", function()
    local text = run_repl({ 'trace { layer = "app", direction = "up" }', 'ann:send "hello"',
      'trace { event = "vieu" }', 'neap.sleep "50ms" trace.stop() print(trace.list())',
      "step()", 'neap.sleep "60ms" quit()' }, "--live --name ann --group time" .. os.time())
    has(text, "trace 1: 0 events", "did you mean 'view'?", "step requires a simulation")
    has(text, "ann      app            up ", "nakack msg #1 from ann, 5 B")
    -- Times are relative to the start of the trace.
    assert(text:find "%f[%d]%d?%d?%d?%d%.%d%d%d%d%d%dms ann ", text)
  end)

  it("stops at a checker violation and can continue afterwards", function()
    local stack = build.write("violating.lua", [[
return extend("lan", { "lan with a FIFO checker above a layer that duplicates messages.",
  before("stable", check_fifo {}),
    before("unicast", dupl { declare_breaks = false, as = "dupl2" }) })]])
    local text, code = run_repl({ "bob.dupl2.up = 1", 'ann:send "x"', 'run "1s"', "21 * 2",
      'run "1s"', "now()" }, stack)
    has(text, "stopped at", "guarantee violated: bob check_fifo: ann's multicast #0", "; stop 1",
      "42\n", "2.2")
    assert.equal(0, code)
  end)
end)
