-- Tests edge cases of the REPL commands, such as closed members and unusual arguments.

local has = require("support.expect").has
local neap = require "neap"
local repl_session = require "support.repl_session"

-- Runs the lines in a new session and returns the output of the last one.
local function output(lines, options)
  local t, text = repl_session.new(nil, options), nil
  for _, line in ipairs(lines) do text = t:eval(line) end
  t:close()
  return text
end

describe("why", function()
  it("runs at local members through all(), which prints every line", function()
    local text = output { "pause(bob) ann:send('x', { to = 'bob', rsvp = true, wait = false })",
      "run '1s'", "all 'why'" }
    has(text, "ann:\n  waiting for bob to acknowledge")
    has(text, '\n  Try: sim:resume "bob"\nbob:\n')
    has(text, "cho:\n  cho is not stuck")
  end)

  it("explains a send whose sender has crashed", function()
    has(output { "pause(bob) h = ann:send('x', { rsvp = true, wait = false })", "run '9ms'",
      "kill(ann) run '9ms'", "why(h)" }, "the send failed: closed")
  end)
end)

describe("an interrupt", function()
  it("in a callback is reported once, even after truncated output #slow", function()
    local t = repl_session.new { "ann" }
    t.session.limit = 0.3 -- The time limit aborts a chunk in the same way as Ctrl-C.
    t:eval "ann:on('message', function() print(('\\n'):rep(1e4)) while true do end end)"
    has(t:eval "ann:send 'x' run '1s'":sub(-200), "aborted: ")
    t.session.limit = 0
    assert.equal("", t:eval "run '1ms'")
    t:close()
  end)

  it("lets a running Lua layer finish its turn", function()
    require "support.pty" -- Declares kill() for the FFI.
    local busy = neap.layer "busy_at_the_time" {
      doc = "Raises SIGINT and keeps computing for each message.",
      each_down = function(self, m)
        require("ffi").C.kill(require("neap.core").pid(), 2)
        for n = 1, 5000 do self.sum = n end
        self:pass_down(m)
      end,
    }
    finally(function() require("neap.stack.classes").remove "busy_at_the_time" end)
    local stack = neap.stack(function(s) return s.extend("lan", { s.before("rsvp", busy {}) }) end)
    assert.equal("1", output({ "n = ann.nakack.sent ann:send 'x' run '1h'", "run '9ms'",
      "ann.nakack.sent - n" }, { stack = stack }))
  end)
end)

describe("a read-only session", function()
  it("stops only its own traces", function()
    local t = repl_session.new(nil, { readonly = true })
    local other = t.sim:trace {}
    assert.equal("true", t:eval "mine = trace(bob) trace.stop() return mine.ended")
    assert.is_nil(other.ended)
    t:close()
  end)

  it("applies the time limit while printing a huge value", function()
    local t = repl_session.new({ "ann" }, { readonly = true })
    t.session.limit = 0.01
    has(t:eval "x = {} for _ = 1, 16 do x = { x, x } end return full(x)":sub(1, 40), "aborted")
    t:close()
  end)
end)

describe("rules", function()
  it("can be listed and cleared when created through the sim API", function()
    has(output { "sim:drop { to = bob }", "rules()" }, 'to="bob"')
    assert.equal("true", output { "clear(sim:drop { to = 'bob' })" })
  end)
end)

describe("a member argument", function()
  it("defaults to an open member and rejects other values #slow", function()
    assert.equal("3s", output { "kill(cho) run '60s' kill(ann) run '60s'",
      "set { stable = { interval = '3s' } }", "run '1s'", "bob.stable.interval" })
    has(output { "kill(ann) run '1s'", "stack()" }, "nakack")
    has(output { "kill(ann) run '1s'", "why.blocked()" }, "bob is not blocked")
    has(output { "view { stack = 1, view = print }" }, "expected a member or its name")
    has(output { "diff(nil, bob)" }, "expected a member or its name")
  end)
end)

describe("REPL output", function()
  it("shows each line of a failure's reason", function()
    assert.equal('nil\t"refused"\n  one\n  two', output { "nil, 'refused', 'one\\ntwo'" })
  end)

  it("includes nil results, irregular tables, partial lines and breakpoint hits", function()
    local t = repl_session.new { "ann", "bob" }
    assert.equal("1\tnil", t:eval "1, nil")
    has(t:eval "{ { a = 1 }, { a = 2, b = 3 } }", "b = 3")
    has(t:eval "{ { a = 1 }, [5] = { a = 2 } }", "[5] = { a = 2 }")
    has(t:eval "{ ['end'] = 1 }", '["end"] = 1')
    has(t:eval "error { code = 7 }", "{ code = 7 }")
    assert.equal("ab\nc", t:eval "io.write 'a' print 'b' io.write 'c'")
    has(t:eval "stop.when { body = 'x' } ann:send 'x' run '1s'", "stopped at ")
    t:close()
  end)

  it("escapes control characters in results and errors, which may come from elsewhere", function()
    has(output { [[return "a\27[2J\nb"]] }, "a\\x1b[2J\nb")
    has(output { [[error "a\27[2J"]] }, "a\\x1b[2J")
  end)

  it("escapes control characters in message bodies", function()
    assert.equal('"\\27[2J"', require("neap.repl.show").body "\27[2J")
  end)
end)

describe("a command that advances time", function()
  it("raises an error in a nested coroutine", function()
    has(output { "coroutine.wrap(function() run '1s' end)()" }, "cannot advance time from")
    has(output { "sim:spawn(function() step() end) neap.sleep '1s'" }, "cannot advance time from")
  end)
end)

describe("a successful command", function()
  it("prints no trailing nil", function()
    assert.equal("true", output { "run_until(function() return true end)" })
    assert.equal("true", output { "print(run_until(function() return true end))" })
    assert.equal("1", output { "drop { body = 'return' }" })
  end)
end)

describe("a random network fault", function()
  it("is listed by rules() while its probability is not zero", function()
    has(output { "loss(0.1)", "rules()" }, "0.1 of all packets")
    has(output { "sim:set { from = ann, to = bob, duplicate = 1 }", "rules()" }, "1 of ann -> bob")
    assert.equal("no rules", output { "loss(0.1) loss(0)", "rules()" })
  end)
end)

describe("ladder with a layer filter", function()
  it("distinguishes a misspelled layer from one without packets #slow", function()
    has(output { "ladder { layer = 'nakak' }" }, "did you mean 'nakack'")
    has(output { "ladder { layer = 'frag' }" }, "no match among the last")
    has(output { "run '5s'", "ladder { layer = 'fd_all' }" }, "o------")
  end)
end)

describe("200 members #slow", function()
  it("fit on a screen in ladder and diff", function()
    local names = {}
    for n = 1, 200 do names[n] = "m" .. n end
    local function stack(s) return s.extend("bare", { "FIFO.", s.before("udp", s.fifo {}) }) end
    local t = repl_session.new(names, { stack = stack, log = 4000 })
    t:eval "m77.fifo.window = 5 for n = 141, 150 do _G['m' .. n]:send 'x' run '20ms' end"
    local picture, differences = t:eval "ladder()", t:eval "diff()"
    assert.matches("m150 +%+193\n", picture)
    has(picture, "m141 -> all: ")
    assert.matches("fifo.window +5 +m77", differences)
    has(differences, "m1 m2 m3 and 196 more")
    for line in (picture .. "\n" .. differences):gmatch "[^\n]+" do assert(#line < 130, line) end
    t:close()
  end)
end)

describe("a recording", function()
  it("with a truncated last line is replayed up to that line #slow", function()
    local replay, t = require "neap.sim.replay", repl_session.new { "ann" }
    local text = t.sim.world.recorder:contents()
    for removed = 2, 30, 7 do
      local player = replay.play(text:sub(1, -removed - 1))
      assert.equal(t.sim:hash(), player.sim:hash())
      has(player.notes[1], "the last line is truncated")
      player.sim:close()
    end
    assert.error_matches(function() replay.parse(text:sub(1, -9) .. "\n") end,
      "is not a valid recording entry")
    t:close()
  end)
end)

describe("a channel", function()
  it("is accepted as the destination of a send", function()
    has(output { "bob:on('message', print) ann:send('x', { to = bob }) run '9ms'" }, "ann -> bob")
    has(output { "bob:leave()", "run '5s'", "ann:send('x', { to = bob })" }, "not a member")
  end)
end)

describe("a layer handler without a self parameter", function()
  it("raises an error that shows the correct signature #slow", function()
    for _, method in ipairs { "pass_up", "pass_down", "hold", "free" } do
      local layer = neap.layer "selfless" { doc = "Buggy.", each_up = function(m) m[method](m) end }
      local function stack(s) return s.extend("lan", { "Buggy.", s.before("rsvp", layer {}) }) end
      local t = repl_session.new({ "ann" }, { stack = stack })
      has(t:eval "ann:send 'x' run '1s'", "function(self, m)")
      t:close()
    end
  end)
end)

describe("a filter flag set to false", function()
  it("is rejected rather than treated as true", function()
    has(output { "trace { dropped = false }" }, "cannot be false; omit it")
    has(output { "stop.when { timer = false }" }, "cannot be false; omit it")
  end)
end)

describe("step() after all members have crashed", function()
  it("is replayed without advancing the clock", function()
    local t = repl_session.new { "ann" }
    has(t:eval "kill(ann) run '1s' return step()", "the simulation has no pending work")
    t:eval "join 'bob' run '1s'"
    local player = require("neap.sim.replay").play(t.sim.world.recorder:contents())
    assert.is_true(player.same)
    player.sim:close()
    t:close()
  end)
end)

describe("a saved reference to a layer operation", function()
  it("fails after its channel has closed", function()
    has(output { "l = bob.nakack f = l.windows bob:close() run '1s'", "f(l)" }, "closed")
  end)
end)

describe("a rule installed in fault layers", function()
  it("can be listed and cleared after one member has closed", function()
    local function stack(s) return s.extend("lan", { "Drops.", s.before("udp", s.drop {}) }) end
    local t = repl_session.new(nil, { stack = stack })
    t.session = require("neap.repl.session").new { world = t.sim.world, print = t.session.notify }
    -- Register the commands without a simulator, as when the REPL is attached to a real process.
    require("neap.repl.commands").register(t.session)
    t:eval "drop { body = 'x' } ann:close()"
    has(t:eval "rules()", 'body="x"')
    assert.equal("true", t:eval "clear()")
    t:close()
  end)
end)

describe("a synchronous send that awaits its sender's own ack", function()
  it("can be explained after the sender has closed", function()
    has(output { "h = ann:send('x', { rsvp = true, wait = false }) ann:close() run '1s'",
      "why(h)" }, "ann has closed its channel")
  end)
end)
