-- What the REPL prints for changes, differences and long names, and for input that is a guess.

local group = require "support.group"
local has = require("support.expect").has_all
local repl_session = require "support.repl_session"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"

describe("a simulated REPL", function()
  local t
  after_each(function() t:close() end)

  it("prints a change on one line, and who made it only in the journal #slow", function()
    t = repl_session.new()
    assert.equal("nakack.retransmission: nak -> ack at ann bob cho",
      t:eval 'nakack.retransmission = "ack"')
    assert.equal("nakack.retransmission: ack -> nak at ann bob cho", t:eval "undo()")
    assert.matches("^[%d.]+s by ann  nakack.retransmission: nak %-> ack at all members %[undone%]\n"
      .. "[^\n]* %[undo%]$", (t:eval "journal(ann)"))
    has(t:eval "bob.nakack.resend_last_seqno_max_times = 3", "(applies from the next round) at bob")
  end)

  it("says who has or lacks a layer, and compares only the members that have it #slow", function()
    t = repl_session.new()
    t:eval 'cho.stack:insert(shuffle {}, { above = "udp" })'
    assert.equal("cho has shuffle", t:eval "diff()")
    t:eval 'ann.stack:insert(discard { up = 0.01 }, { above = "udp" })'
    t:eval 'bob.stack:insert(discard { up = 0.02 }, { above = "ping" })'
    local text = t:eval "diff()"
    has(text, "cho has shuffle\ncho lacks discard\n")
    assert.matches("discard.up +0.01 +0.02", text)
    assert.not_matches("discard.down", text)
    assert.not_matches("(order)", text, 1, true)
    has(t:eval "diff(ann, bob)", "(order)", "ping discard udp", "discard ping udp")
  end)

  it("prints a change at named members once, without the old value of one of them", function()
    t = repl_session.new()
    t:eval 'bob.stable.interval = "1s"'
    assert.equal("stable.interval = 5s at ann bob",
      t:eval 'set({ stable { interval = "5s" } }, { members = { ann, bob } })')
    assert.matches("^stable.interval restored at ann bob\n", (t:eval "undo(ann)"))
  end)

  it("quotes a boolean as it was written, unless the parameter can be on or off", function()
    t = repl_session.new()
    has(t:eval "rsvp.timeout = true", 'cannot read "true" as a time')
    has(t:eval "nakack.retransmission = false", '"false" is not one of')
    has(t:eval 'ann.stack:insert(delay { up = true }, { above = "udp" })', 'cannot read "true"')
    has(t:eval "nakack.parity = false", "-> off")
  end)

  it("lists the latency between sets of members among the rules", function()
    t = repl_session.new()
    t:eval 'latency("40ms", { ann }, { bob, cho })'
    has(t:eval "rules()", "latency", "40ms for ann -> bob", "40ms for cho -> ann")
  end)

  it("prints long names in full #slow", function()
    local names = { "payments_frankfurt_1", "payments_frankfurt_2", "billing_amsterdam_1",
      "billing_amsterdam_2" }
    t = repl_session.new(names)
    t:eval 'billing_amsterdam_2.nakack.max_in_flight_bytes = "1MB"'
    has(t:eval "diff()", "nakack.max_in_flight_bytes", unpack(names))
    has(t:eval "ladder { last = 1 }", unpack(names))
  end)

  it("answers a guess with the usage of its command, or points to help #slow", function()
    t = repl_session.new()
    for _, case in ipairs {
      { "kill bob", 'kill "bob"  crash' },
      { "bob:kill()", 'kill "bob"  crash' },
      { "ann send hello", 'ann:send("hello")' },
      { "RUN 5s", 'run "30ms"' },
      { "top", "see help()" },
      { "logs()", "see help()" },
      { "ls -l", "see help()" },
      { "box.info", "see help()" },
      { "ps", "status()" },
      { "sleep 1", 'run "1s"' },
      { "members()", "Related:\n  status()" },
      { "continue", 'Related:\n  run "30ms"' },
      { "break main.lua:10", "Related:\n  stop.when" },
      { "insert frag", "ann.stack:insert(" },
      { "run(5s)", 'with quotes: "5s"' },
      { 'adjust("stable.interval", 1)', "stable is a layer" },
      { 'tune("stable.interval", 1)', 'as in tune { { "stable.interval"' },
      { "ping a", "near 'a'\nping is a layer" },
      { ":q", "quit()" },
      { "ann:view", "view(bob)" },
      { "ann.view", "call it as ann:view()" },
      { "nakack?", "nakack - Reliable" },
      { "help(ann)", "neap.Channel" },
      { "nakack.retransmission = ack", "a string needs quotes" },
    } do
      has(t:eval(case[1]), case[2])
    end
  end)
end)

describe("a warning", function()
  it("has room for three names of the maximum length, and its advice", function()
    local a, b, c = ("a"):rep(63), ("b"):rep(63), ("c"):rep(63)
    local g = group.new { names = { a, b, c } }
    finally(function() g:close() end)
    local texts = {}
    g[a]:on("warning", function(warning) table.insert(texts, warning.text) end)
    g.sim:cut { from = c, to = b }
    g[a].gms:suspect(c)
    g.sim:run "1min"
    has(table.concat(texts, "\n"), ("cannot merge with %s: the link between %s and %s fails; "
      .. "check firewalls and load"):format(c, b, c))
  end)
end)

describe("the command join", function()
  it("lets the same input use the new member #slow", function()
    local lines = {}
    local session = assert(require "neap.repl.simulated" { nodes = "ann",
      print = function(text) table.insert(lines, text) end })
    finally(function() session.sim:close() end)
    require("neap.repl.session").run(session, 'join "dee"; dee:send "x"; run "1s"')
    has(table.concat(lines, "\n"), "ann < dee: x")
  end)
end)

describe("a list of records that is too wide", function()
  it("continues in a second table, which repeats the first column", function()
    local a, b = ("a"):rep(40), ("b"):rep(40)
    local text = show.value { { name = "x", left = a, right = b, z = 1 } }
    assert.matches(("^  name  left\n  x     %s\n\n  name  right +z\n  x     %s  1$"):format(a, b),
      text)
  end)
end)

describe("suggest.typo", function()
  local known = { "ann", "back", "bob", "getfenv", "io", "latency", "loss", "nakack", "os",
    "partition", "status", "stop" }

  it("corrects one slip", function()
    for typed, meant in pairs { statsu = "status", nakak = "nakack", partiton = "partition",
      annn = "ann", bobb = "bob", tsop = "stop", latancy = "latency", STOP = "stop" } do
      assert.equal((" (did you mean '%s'?)"):format(meant), suggest.typo(typed, known))
    end
  end)

  it("does not take another word for a misspelling", function()
    for _, word in ipairs { "top", "logs", "ls", "ps", "box", "ack", "get", "i" } do
      assert.equal("", suggest.typo(word, known), word)
    end
  end)
end)
