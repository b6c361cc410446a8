-- Words of the prompt off the beaten track: members that are gone, values that are odd.

local has = require("support.expect").has
local neap = require "neap"
local repl_session = require "support.repl_session"

-- Types the lines into a new session: what the last one prints.
local function answer(lines, options)
  local t, text = repl_session.new(nil, options), nil
  for _, line in ipairs(lines) do text = t:ask(line) end
  t:close()
  return text
end

describe("why", function()
  it("answers about a send whose sender is gone", function()
    has(answer { "pause(bob) h = ann:send('x', { rsvp = true, wait = false })", "run '9ms'",
      "kill(ann) run '9ms'", "why(h)" }, "the send failed: closed")
  end)
end)

describe("^C", function()
  it("in a callback is told once, also behind a flood of lines", function()
    local t = repl_session.new { "ann" }
    t.session.limit = 0.3 -- It ends a chunk as ^C does.
    t:ask "ann:on('message', function() print(('\\n'):rep(1e4)) while true do end end)"
    has(t:ask "ann:send 'x' run '1s'":sub(-200), "stopped: ")
    t.session.limit = 0
    assert.equal("", t:ask "run '1ms'")
    t:close()
  end)

  it("lets a layer in Lua that is at work end its turn", function()
    require "support.pty" -- It declares kill.
    local busy = neap.layer "busy_at_the_time" {
      doc = "Works for a while at each message.",
      each_down = function(self, m)
        require("ffi").C.kill(require("neap.core").pid(), 2)
        for n = 1, 5000 do self.sum = n end
        self:pass_down(m)
      end,
    }
    finally(function() require("neap.stack.classes").remove "busy_at_the_time" end)
    local stack = neap.stack(function(s) return s.extend("lan", { s.before("rsvp", busy {}) }) end)
    assert.equal("1", answer({ "n = ann.nakack.sent ann:send 'x' run '1h'", "run '9ms'",
      "ann.nakack.sent - n" }, { stack = stack }))
  end)
end)

describe("a prompt that only reads", function()
  it("gets at no member and no class through what words give", function()
    for _, line in ipairs { "(next(full(ann)))", "why().__index", "trace {}.__index",
      "trace {}.show" } do
      assert.equal("nil", answer({ line }, { reading = true }), line)
    end
  end)

  it("ends its own traces, not those of others", function()
    local t = repl_session.new(nil, { reading = true })
    local other = t.sim:trace {}
    assert.equal("true", t:ask "mine = trace(bob) trace.stop() return mine.ended")
    assert.is_nil(other.ended)
    t:close()
  end)

  it("is stopped in time while it shows what has no end", function()
    local t = repl_session.new({ "ann" }, { reading = true })
    t.session.limit = 0.01
    has(t:ask "x = {} for _ = 1, 16 do x = { x, x } end return full(x)":sub(1, 40), "stopped")
    t:close()
  end)
end)

describe("rules", function()
  it("are listed and cleared, whoever made them", function()
    has(answer { "sim:drop { to = bob }", "rules()" }, 'to="bob"')
    assert.equal("true", answer { "clear(sim:drop { to = 'bob' })" })
  end)
end)

describe("a word that names no member", function()
  it("means one that lives", function()
    assert.equal("3s", answer { "kill(cho) run '60s' kill(ann) run '60s'",
      "set { stable = { interval = '3s' } }", "run '1s'", "bob.stable.interval" })
    has(answer { "kill(ann) run '1s'", "stack()" }, "nakack")
    has(answer { "kill(ann) run '1s'", "why.blocked()" }, "bob is not blocked")
    has(answer { "view { stack = 1, view = print }" }, "that is no member")
    has(answer { "diff(nil, bob)" }, "that is no member")
  end)
end)

describe("what is printed", function()
  it("leaves nothing out", function()
    local t = repl_session.new { "ann", "bob" }
    assert.equal("1\tnil", t:ask "1, nil")
    has(t:ask "{ { a = 1 }, { a = 2, b = 3 } }", "b = 3")
    has(t:ask "{ { a = 1 }, [5] = { a = 2 } }", "[5] = { a = 2 }")
    has(t:ask "{ ['end'] = 1 }", '["end"] = 1')
    has(t:ask "error { code = 7 }", "{ code = 7 }")
    assert.equal("ab\nc", t:ask "io.write 'a' print 'b' io.write 'c'")
    has(t:ask "stop.when { body = 'x' } ann:send 'x' run '1s'", "stopped at ")
    t:close()
  end)

  it("has no escapes that another member sent", function()
    assert.equal('"\\27[2J"', require("neap.repl.show").body "\27[2J")
  end)
end)

describe("a word that moves time", function()
  it("is refused in a coroutine, which nobody would resume", function()
    has(answer { "coroutine.wrap(function() run '1s' end)()" }, "moved by the line itself")
    has(answer { "sim:spawn(function() step() end) neap.sleep '1s'" }, "moved by the line itself")
  end)
end)

describe("a word that went well", function()
  it("prints no nil behind its answer", function()
    assert.equal("true", answer { "run_until(function() return true end)" })
    assert.equal("true", answer { "print(run_until(function() return true end))" })
    assert.equal("1", answer { "drop { body = 'return' }" })
  end)
end)

describe("what strikes by chance", function()
  it("is among the rules while it does", function()
    has(answer { "loss(0.1)", "rules()" }, "0.1 of all packets")
    has(answer { "sim:set { from = ann, to = bob, duplicate = 1 }", "rules()" }, "1 of ann -> bob")
    assert.equal("no rules", answer { "loss(0.1) loss(0)", "rules()" })
  end)
end)

describe("a ladder of one layer", function()
  it("says the nearest name to a slip", function()
    has(answer { "ladder { layer = 'nakak' }" }, "did you mean 'nakack'")
    has(answer { "ladder { layer = 'frag' }" }, "nothing of this")
  end)
end)

describe("200 members", function()
  it("fit on a screen in ladder and diff", function()
    local names = {}
    for n = 1, 200 do names[n] = "m" .. n end
    local function stack(s) return s.extend("bare", { "Few.", s.before("udp", s.fifo {}) }) end
    local t = repl_session.new(names, { stack = stack, log = 4000 })
    t:ask "m77.fifo.window = 5 for n = 141, 150 do _G['m' .. n]:send 'x' run '20ms' end"
    local picture, differences = t:ask "ladder()", t:ask "diff()"
    assert.matches("m150 +%+193\n", picture)
    has(picture, "m141 -> all: ")
    assert.matches("fifo.window +5 +m77", differences)
    has(differences, "m1 m2 m3 and 196 more")
    for line in (picture .. "\n" .. differences):gmatch "[^\n]+" do assert(#line < 130, line) end
    t:close()
  end)
end)

describe("a kept file", function()
  it("that is cut in its last line is played up to there", function()
    local replay, t = require "neap.sim.replay", repl_session.new { "ann" }
    local text = t.sim.world.recorder:contents()
    for less = 2, 30, 7 do
      local player = replay.play(text:sub(1, -less - 1))
      assert.equal(t.sim:hash(), player.sim:hash())
      has(player.notes[1], "is cut short")
      player.sim:close()
    end
    assert.error_matches(function() replay.parse(text:sub(1, -9) .. "\n") end, "is no entry")
    t:close()
  end)
end)

describe("a channel", function()
  it("stands for its member in to =", function()
    has(answer { "bob:on('message', print) ann:send('x', { to = bob }) run '9ms'" }, "ann -> bob")
    has(answer { "bob:leave()", "run '5s'", "ann:send('x', { to = bob })" }, "not a member")
  end)
end)

describe("a layer that takes self for the message", function()
  it("is told how it is written", function()
    for _, verb in ipairs { "pass_up", "pass_down", "hold", "free" } do
      local layer = neap.layer "selfless" { doc = "Slips.", each_up = function(m) m[verb](m) end }
      local function stack(s) return s.extend("lan", { "Slips.", s.before("rsvp", layer {}) }) end
      local t = repl_session.new({ "ann" }, { stack = stack })
      has(t:ask "ann:send 'x' run '1s'", "function(self, m)")
      t:close()
    end
  end)
end)

describe("dropped = false", function()
  it("is not taken for true", function()
    has(answer { "trace { dropped = false }" }, "leave it out")
    has(answer { "stop.when { timer = false }" }, "leave it out")
  end)
end)

describe("a step where nobody is left", function()
  it("is played again without moving the clock", function()
    local t = repl_session.new { "ann" }
    has(t:ask "kill(ann) run '1s' return step()", "nothing is left")
    t:ask "join 'bob' run '1s'"
    local player = require("neap.sim.replay").play(t.sim.world.recorder:contents())
    assert.is_true(player.same)
    player.sim:close()
    t:close()
  end)
end)

describe("an operation that was put aside", function()
  it("says that its member is closed", function()
    has(answer { "l = bob.nakack f = l.windows bob:close() run '1s'", "f(l)" }, "closed")
  end)
end)

describe("a rule in the layers of members", function()
  it("is listed and ended when one of them has closed", function()
    local function stack(s) return s.extend("lan", { "Drops.", s.before("udp", s.drop {}) }) end
    local t = repl_session.new(nil, { stack = stack })
    t.session = require("neap.repl.session").new { world = t.sim.world, print = t.session.tell }
    require("neap.repl.commands").add(t.session) -- Without the sim, as in a real group.
    t:ask "drop { body = 'x' } ann:close()"
    has(t:ask "rules()", 'body="x"')
    assert.equal("true", t:ask "clear()")
    t:close()
  end)
end)

describe("a send that waited for its own sender", function()
  it("can be asked about when that has closed", function()
    has(answer { "h = ann:send('x', { rsvp = true, wait = false }) ann:close() run '1s'",
      "why(h)" }, "ann has closed its channel")
  end)
end)
