-- Tests REPL sessions without a terminal: completion, commands, awkward input and layer reloading.

local build = require "support.build"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local fuzz = require "long.fuzz.repl"
local guide = require "neap.repl.guide"
local has = require("support.expect").has_all
local reference = require "neap.stack.reference"
local repl_session = require "support.repl_session"
local commands = require "neap.repl.commands"

local function completions(t, text)
  local found = complete.at(t.session, text)
  return found and table.concat(found.words, " ") or ""
end

describe("the text of an object", function()
  it("is shown unaltered, limited and escaped, whatever __tostring returns #slow", function()
    local t = repl_session.new { "ann" }
    t:eval "function object(f) return setmetatable({}, { __tostring = f }) end"
    for body, expected in pairs {
      ["return 1250"] = "1250", ["return '5LL'"] = "5LL", ["return"] = "nil result of __tostring",
      ["return {}"] = "table result of __tostring", ["return 'a\\27[2J'"] = "a\\x1b[2J",
      ["return ('x'):rep(1e5)"] = "x...", ["error(('\\27'):rep(4e4))"] = "",
    } do
      t:eval(("o = object(function() %s end)"):format(body))
      for _, input in ipairs { "o", "{ o }", "{ [o] = 1 }", "{ { a = o } }", "print(o)", "error(o)",
        "watch(function() return { [o] = 1 } end, { count = 1 })" } do
        local text = t:eval(input)
        has(text, expected)
        assert.is_nil(text:find "neap/%a+/" or text:find "\27", input .. " with " .. body)
        assert.is_true(#text < 130000 and not text:find(("x"):rep(30001), 1, true), input)
      end
    end
    assert.equal(1e5, #t:eval "print(full(object(function() return ('x'):rep(1e5) end)))")
    assert.equal("{}", t:eval "object(5)")
    for _, input in ipairs { "object {}", "print(object {})", "object(string.rep)" } do
      assert.matches("^[^\n/]* __tostring [^\n/]*$", t:eval(input))
    end
    has(t:eval "{ object {} }", "failed: attempt to call __tostring (a table value)")
    t:close()
  end)
end)

describe("input", function()
  it("prints an expression after its last semicolon", function()
    local t = repl_session.new { "ann" }
    assert.equal("42", t:eval 'run "1s"; x = 6; x * 7')
    assert.equal("0", t:eval 'run "1s"; ann.nakack.retained')
    t:close()
  end)

  it("prints the results of the call after its last semicolon", function()
    local t = repl_session.new { "ann" }
    assert.equal("nothing is stuck", t:eval 'run "1s"; x = ";"; why()')
    assert.equal("", t:eval 'x = "a; b"')
    has(t:eval "x", "a; b")
    assert.equal("", t:eval "for _ = 1, 2 do x = 1; why() end")
    t:close()
  end)

  it("shows the detail of a failure that it asserts", function()
    local t = repl_session.new { "ann" }
    has(t:eval 'assert(nil, "refused", "bob lacks the key")', "refused: bob lacks the key")
    assert.is_true(t:failed())
    has(t:eval "assert(false)", "assertion failed!")
    t:close()
  end)
end)

describe("ladder", function()
  for _, stack in ipairs { "lan", "secure", "tcp", "secure_tcp" } do
    it("names what a rule has done on the stack " .. stack .. " #slow", function()
      local t = repl_session.new(nil, { stack = stack })
      t:eval 'duplicate { to = "bob", body = "d" }; ann:send "d"; run "3ms"'
      t:eval 'drop { to = "cho", body = "y", times = 1 }; ann:send "x"; ann:send "y"; run "3ms"'
      local text, previous = t:eval "ladder(30)", 0
      has(text, "bob: duplicate", "cho: a rule dropped nakack msg seqno=")
      assert.not_matches("removed", text)
      for time, lanes in text:gmatch "\n +([%d.]+)  ([ |o<>x-]+)" do
        assert(tonumber(time) >= previous and lanes:find "[<>x]", text)
        previous = tonumber(time)
      end
      assert.is_true(previous > 0)
      t:close()
    end)
  end
end)

describe("completion", function()
  it("offers the values of a parameter", function()
    local t = repl_session.new { "ann" }
    t:eval 'ann.stack:insert({ "delay", as = "slow" }, { above = "udp" })'
    for text, expected in pairs {
      ['ann.nakack.retransmission = "'] = 'nak" ack"',
      ["ann.stack.unicast.retransmission='n"] = "nak'",
      ["ann.nakack.retransmission = "] = '"nak" "ack"',
      ['set { stable = { interval = "1s" }, nakack = { ack_delay = 0, retransmission = "a'] =
        'ack"',
      ['ann.nakack.window_bytes = "'] = 'auto"',
      ['set { stable = { interval = "'] = '20s"',
      ["ann.gms.use_delta_views = "] = "true false",
      ["ann.slow.up = "] = '"0"',
      ["ann.stable.interval = an"] = "and ann",
      ["set { sta"] = "stable",
      ['ann.stack:set({ stable = { interval = "1s" }, nak'] = "nakack",
      ["set { stable = { int"] = "interval",
      ['set { slow = { down = "1s", up'] = "up",
      ['all "stable.int'] = "stable.interval",
      ['on("ann", "nak'] = "nakack",
      ['effect "'] = "ann",
      ["ann.stack:app"] = "ann.stack:applied ann.stack:apply",
      ["ann.stack:sa"] = "ann.stack:save",
    } do
      assert.equal(expected, completions(t, text), text)
    end
    t:close()
  end)

  it("never calls metamethods", function()
    local t = repl_session.new { "ann" }
    t:eval "called = 0"
    t:eval "trap = setmetatable({ inner = {}, seen = 1 }, { __metatable = 5, "
    t:eval("trap = setmetatable({ inner = setmetatable({ deep = 1 }, { __index = function() "
      .. "called = called + 1 error 'no' end }) }, { __index = function() called = called + 1 "
      .. "error 'no' end, __tostring = error, __call = error })")
    assert.equal("trap.inner", completions(t, "print(trap."))
    assert.equal("trap.inner.deep", completions(t, "trap.inner."))
    assert.equal("", completions(t, "trap.nothing.x"))
    assert.equal("0", t:eval "called")
    t:close()
  end)

  it("covers members, stacks, layers, attributes, operations, topics and files", function()
    local t = repl_session.new { "ann", "bob" }
    assert.equal("ann", completions(t, "an"):match "ann")
    assert.equal("ann.nakack", completions(t, "x = ann.nak"))
    assert.equal("ann.stack.stable.interval", completions(t, "ann.stack.stable.int"))
    assert.equal("ann.stack:undo", completions(t, "ann.stack:un"))
    assert.equal("bob.nakack:windows", completions(t, "bob.nakack:win"))
    assert.equal("ann:send", completions(t, "if ann:sen"))
    assert.equal("string.format", completions(t, "string.form"))
    assert.equal("stable.interval", completions(t, "help(\"stable.interv"))
    assert.equal("partition", completions(t, "help 'partit"))
    assert.equal("spec/support/repl_session.lua", completions(t, "dofile 'spec/support/repl_s"))
    assert.equal("", completions(t, "1.5"))
    assert.is_true(reference.layer("fifo_lua").lua)
    assert.equal("fifo_lua", completions(t, "reload 'fifo"))
    local found = complete.at(t.session, "ann.stable.interval")
    assert.equal("param, ns", found.details[1])
    t:close()
  end)

  it("takes less than 50 ms with 200 members #slow", function()
    local names = {}
    for index = 1, 200 do names[index] = ("m%03d"):format(index) end
    local t = repl_session.new(names, { stack = "bare" })
    local begun = os.clock()
    for _, text in ipairs { "m1", "m150.", "m199.stack.", "help 'na", "x = m", "m007.udp:" } do
      assert(completions(t, text) ~= "", text)
    end
    local each = (os.clock() - begun) / 6
    assert(each < 0.05 * (os.getenv "NEAP_SAN" and 10 or 1), each)
    t:close()
  end)
end)

describe("help texts #slow", function()
  it("give a description and a working example for every command", function()
    for _, group in ipairs(commands.groups) do
      assert(group.title and #group.usage > 0)
      local t = repl_session.new()
      for _, entry in ipairs(group.usage) do
        assert(#entry[3] > 0, entry[1])
        local text, state = t:eval(entry.example or entry[2])
        assert.equal("done", state, entry[2])
        assert(not t:failed(), ("%s\n%s"):format(entry.example or entry[2], text))
        t:eval "run '100ms'"
        t.session.exiting = nil
      end
      t:close()
    end
  end)

  it("give working input for every attribute", function()
    local t = repl_session.new({ "ann", "bob" }, { stack = "state" })
    for _, name in ipairs(t.members.ann.stack:layers()) do
      local layer = reference.layer(name)
      for _, attr in ipairs(layer.attrs) do
        local line = guide.example(layer, attr)
        local text = t:eval(line)
        assert(not t:failed(), ("%s\n%s"):format(line, text))
        has(t:eval(("help %q"):format(name .. "." .. attr.name)), line)
      end
    end
    t:close()
  end)
end)

describe("a chunk", function()
  it("cannot exit the process, consume its input or break the REPL #slow", function()
    local t = repl_session.new { "ann", "bob" }
    for _, line in ipairs(fuzz.awkward) do
      t:eval(line)
      assert.equal("2", t:eval "#view(ann).members", line)
      t.session.exiting = nil
    end
    t:close()
  end)

  it("has its output truncated after 10000 lines #slow", function()
    local t = repl_session.new { "ann" }
    local text = t:eval "for i = 1, 30000 do print(i) end"
    has(text, "10000\n(output truncated after 10000 lines)")
    assert(not text:find "\n10001\n")
    assert.is_true(t.session.failed)
    assert.equal("3", t:eval "1 + 2")
    t:close()
  end)

  it("fails when it exhausts memory, and the session continues #slow", function()
    local t = repl_session.new { "ann" }
    has(t:eval "x = {} for i = 1, 1e9 do x[i] = ('x'):rep(1e6) .. i end", "not enough memory")
    t:eval "x = nil"
    assert.equal("3", t:eval "1 + 2")
    t:close()
  end)

  it("is aborted inside a looping layer without affecting other stacks #slow", function()
    build.write("layers/endless.lua", [=[
local ffi = require "ffi"
ffi.cdef 'int endless_raise(int signal) asm("raise");'
return require("neap").layer "endless" {
  doc = "Loops forever on a 4-byte message, after a Ctrl-C.",
  each_up = function(self, m)
    if m.m.len == 4 then ffi.C.endless_raise(2) end
    while m.m.len == 4 do self.loops = (self.loops or 0) + 1 end
    self:pass_up(m)
  end,
}]=])
    local before = package.path
    package.path = build.scratch .. "/layers/?.lua;" .. before
    local stack = require("neap").stack(function(s)
      return s.extend("lan", { "Test stack.", s.before("rsvp", require "endless" {}) })
    end)
    package.path = before
    local t = repl_session.new({ "ann", "bob" }, { stack = stack })
    t:eval "bob:send('loop', { to = 'ann' })"
    has(t:eval "run '10ms'", "interrupted")
    has(t:eval "run '10ms'", "layer endless stopped its stack")
    has(t:eval "ann:send 'x'", "closed")
    assert.equal("true", t:eval "bob:send 'x'")
    t:eval "run '10ms'"
    require("neap.stack.classes").remove "endless"
    t:close()
  end)

  it("of random or awkward text leaves the group working #slow", function()
    local err = fuzz.round(1, 120)
    assert(not err, err)
  end)
end)

describe("a read-only session", function()
  it("returns nothing through which a member can be modified", function()
    local t = repl_session.new({ "ann", "bob" }, { readonly = true })
    local before = { unpack(t.members.ann:view().members) }
    for _, line in ipairs { "view(ann).members[1] = 'x'", "ann:view().members[1] = 'x'",
      "all('view.members')[1][1] = 'x'", "on('ann', 'view').members[1] = 'x'" } do
      t:eval(line)
      assert.same(before, t.members.ann:view().members)
    end
    has(t:eval "journal(ann)", "nothing was set")
    has(t:eval "rules()", "no rules")
    has(t:eval "clear()", "clear(...) is not allowed")
    t:close()
  end)

  it("runs only those operations of a Lua layer that are declared readonly", function()
    local neap = require "neap"
    local layer = neap.layer "with_ops" {
      doc = "Has operations.",
      ops = {
        echo = { doc = "Echoes.", readonly = true, run = function(_, s) return "echo " .. s end },
        act = { doc = "Must not run.", run = function() error "act was called" end },
      },
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "Test stack.", s.before("rsvp", layer {}) })
    end)
    local t = repl_session.new({ "ann" }, { stack = stack, readonly = true })
    assert.equal("echo x", t:eval "ann.with_ops:echo 'x'")
    has(t:eval "ann.with_ops:act()", "with_ops:act() is not allowed")
    has(t:eval "ann.stable.interval = '5s'", "setting stable.interval is not allowed")
    has(t:eval "kill 'ann'", "kill(...) is not allowed")
    has(t:eval "ann.stack.stable.interval", "20s")
    has(t:eval "ann.stabel", "did you mean 'stable'")
    t:close()
    require("neap.stack.classes").remove "with_ops"
  end)
end)

-- ---- Reloading layers ---------------------------------------------------------------------------

local LAYER = [[
local neap = require "neap"
local function tick(self)
  self.ticks = self.ticks + %d
  self:after("10ms", tick, { background = true })
end
return neap.layer "reloaded" {
  doc = "Counts messages and drops those of one hard-coded length.",
  attrs = {
    neap.param { "n", default = 3, live = "now", doc = "A number." },
    neap.counter { "seen", unit = "messages", doc = "Messages received from below." },
    neap.counter { "ticks", unit = "ticks", doc = "Increases each time the timer fires." },
    %s
  },
  peer = function() return { of = 0 } end,
  open = function(self) self:after("10ms", tick, { background = true }) end,
  each_up = function(self, m, p)
    p.of, self.seen = p.of + 1, self.seen + 1
    if m.m.body == nil or m.m.len ~= %d then self:pass_up(m) end
  end,
  %s
}
]]

local function write_layer(step, dropped_length, attr, more)
  build.write("layers/reloaded.lua", LAYER:format(step, attr or "", dropped_length, more or ""))
end

describe("reload", function()
  local before = package.path
  setup(function() package.path = build.scratch .. "/layers/?.lua;" .. package.path end)
  teardown(function()
    package.path = before
    require("neap.stack.classes").remove "reloaded"
  end)

  it("replaces the code of running layers and keeps their state", function()
    write_layer(1, 1)
    local stack = require("neap").stack(function(s)
      return s.extend("lan", { "Test stack.", s.before("rsvp", require "reloaded" {}) })
    end)
    local t = repl_session.new({ "ann", "bob" }, { stack = stack })
    local received = {}
    t.members.bob:on("message", function(m) table.insert(received, m.body) end)
    t:eval "bob.reloaded.n = 7"
    t:eval "ann:send 'x' ann:send 'yy'"
    t:eval "run '50ms'"
    assert.same({ "yy" }, received)
    local seen, ticks = t.members.bob.reloaded.seen, t.members.bob.reloaded.ticks
    assert(seen >= 2 and ticks > 100)

    write_layer(100, 2)
    assert.equal("reloaded layer 'reloaded' on ann bob", t:eval "reload 'reloaded'")
    t:eval "ann:send 'x' ann:send 'yy'"
    t:eval "run '50ms'"
    assert.same({ "yy", "x" }, received)
    assert(t.members.bob.reloaded.n == 7 and t.members.bob.reloaded.seen == seen + 2)
    local more = t.members.bob.reloaded.ticks - ticks
    -- Only the reloaded timer handler, which adds 100 per tick, has run since the reload.
    assert(more >= 400 and more % 100 == 0, more)

    write_layer(1, 0, nil, "each_down = function(self, m) self:free(m) end,")
    t:eval "reload 'reloaded'"
    t:eval "ann:send 'zzz'"
    t:eval "run '50ms'"
    assert.same({ "yy", "x" }, received)
    t:close()
  end)

  it("rejects incompatible or invalid code with a reason", function()
    write_layer(1, 1)
    package.loaded.reloaded = nil
    local stack = require("neap").stack(function(s)
      return s.extend("lan", { "Test stack.", s.before("rsvp", require "reloaded" {}) })
    end)
    local t = repl_session.new({ "ann" }, { stack = stack })
    write_layer(1, 1, 'neap.gauge { "more", unit = "things", doc = "New." },')
    has(t:eval "reload 'reloaded'", "the attributes of reloaded have changed; rejoin to use")
    build.write("layers/reloaded.lua", "return {")
    has(t:eval "reload 'reloaded'", "unexpected symbol")
    build.write("layers/reloaded.lua", "")
    has(t:eval "reload 'reloaded'", "no longer defines layer reloaded")
    has(t:eval "reload 'nakack'", "nakack is written in C")
    has(t:eval "reload 'relaoded'", "did you mean 'reloaded'")
    t:eval "run '50ms'"
    assert(t.members.ann:is_open())
    t:close()
  end)
end)

describe("undo()", function()
  it("reverts changes across members, newest first", function()
    local t = repl_session.new { "ann", "bob" }
    t:eval "ann.stable.interval = '5s'"
    t:eval "run '1ms'"
    t:eval "bob.fd_all.timeout = '9s'"
    has(t:eval "undo()", "fd_all.timeout: 9s -> 8s at bob")
    has(t:eval "undo()", "stable.interval: 5s -> 20s at ann")
    has(t:eval "undo()", "there is no configuration change to undo")
    has(t:eval "journal(ann)", "[undone]")
    t:close()
  end)
end)

describe("rules", function()
  it("are listed with their hits, and cleared", function()
    local t = repl_session.new()
    t:eval "drop { from = 'ann', to = 'bob', layer = 'nakack', type = 'msg', times = 1 }"
    t:eval "duplicate { to = 'cho' }"
    t:eval "ann:send 'x'"
    t:eval "run '5ms'"
    local text = t:eval "rules()"
    assert(text:find '\n  1 +drop +1 +from="ann" layer="nakack" times=1 to="bob" type="msg"\n',
      text)
    assert.equal("1", t:eval "hits(1)")
    t:eval "clear()"
    assert.equal("no rules", t:eval "rules()")
    t:eval "cut { from = 'ann', to = bob } cut { from = ann, to = 'bob' }"
    t:eval "partition({ 'ann' }, { bob })"
    text = t:eval "rules()"
    has(text, "ann -> bob; heal() ends it", "ann | bob; heal() ends it")
    assert.equal(2, select(2, text:gsub("heal", "")))
    t:eval "heal()"
    assert.equal("no rules", t:eval "rules()")
    t:close()
  end)
end)

it("the interrupt guard passes on results and errors", function()
  local ok, stopped, a, b = core.guard_call(nil, 0, function(x, y) return y, x end, 1, 2)
  assert.same({ true, false, 2, 1 }, { ok, stopped, a, b })
  ok, stopped, a = core.guard_call(nil, 0, error, "bad")
  assert.same({ false, false, "bad" }, { ok, stopped, a })
end)

it("the interrupt guard aborts a shipped Lua layer, but not the rest of Neap", function()
  finally(jit.status() and jit.on or jit.off)
  jit.off()
  jit.flush()
  require("ffi").cdef 'int guard_raise(int signal) asm("raise");'
  local function finishes(file)
    local name = require("neap.base.errors").source_prefix .. file
    local f = assert(loadstring("require('ffi').C.guard_raise(2) -- Ctrl-C.\n"
      .. "for _ = 1, 1e4 do table.remove {} end", name))
    return (select(3, core.guard_call(nil, 0, coroutine.resume, coroutine.create(f))))
  end
  assert.is_false(finishes "layer/builtin/fifo_lua.lua")
  assert.is_true(finishes "layer/init.lua")
end)

describe("loss and latency", function()
  it("require an argument", function()
    local t = repl_session.new { "ann" }
    has(t:eval "loss()", "loss: expected a probability, as in loss(0.1)")
    has(t:eval "latency()", "latency: expected a duration, as in latency \"5ms\"")
    assert.equal("true\ntrue", t:eval "loss(0)" .. "\n" .. t:eval 'latency "2ms"')
    t:close()
  end)
end)

describe("a name", function()
  it("declared local in an earlier chunk gets a hint", function()
    local t = repl_session.new { "ann" }
    t:eval "local y, why2 = 6, 7 local function f() end"
    for _, name in ipairs { "y", "why2", "f" } do
      has(t:eval(name), "'" .. name .. "' is not defined (locals last for one input only")
    end
    has(t:eval "f()", "locals last for one input only; write f = ... without 'local'")
    t:eval "y = 3"
    assert.equal("3", t:eval "y")
    t:close()
  end)

  it("is validated by join, pause, kill and ladder", function()
    local t = repl_session.new { "ann", "bob" }
    for _, name in ipairs { "bad name", "1st", "end", "run" } do
      has(t:eval(("join %q"):format(name)), "join: invalid member name")
    end
    has(t:eval "pause 'zed'", "unknown member 'zed'")
    has(t:eval "kill 'bib'", "unknown member 'bib' (did you mean 'bob'?)")
    has(t:eval "ladder 'x'", "unknown member 'x'")
    has(t:eval "ladder(-1)", "option 'last' must be a positive integer, got -1")
    t:close()
  end)
end)

describe("a ladder", function()
  it("shows all header types by name", function()
    local t = repl_session.new()
    local text = t:eval "ladder { background = true, last = 100 }"
    has(text, "gms join_rsp bits=0, gms epochs", "nakack window ", "settings status ")
    assert.is_nil(text:find("type=", 1, true), text)
    t:close()
  end)
end)

describe("a command", function()
  it("explains what it expects when an argument is invalid", function()
    local t = repl_session.new { "ann", "bob" }
    for line, expected in pairs {
      ["ann.nakack.windows()"] = "windows must be called with a colon",
      ["ann.nakack.windows(bob)"] = "windows must be called with a colon",
      ["follow { from = {}, seqno = 1 }"] = "'from' and 'to' must be member names",
      ["follow { from = ann, to = 5, seqno = 1 }"] = "'from' and 'to' must be member names",
      ["ladder { last = 'x' }"] = "ladder: option 'last' must be a number, got string",
      ["ladder { layer = {} }"] = "ladder: option 'layer' must be a string, got table",
      ["set({ stable = { interval = '5s' } }, 5)"] = "set: options must be a table",
      ["trace { seqno = { 'a', 'b' } }"] = "filter field 'seqno' must be a number, string",
      ["trace { print = 5 }"] = "option 'print' must be a function",
      ["trace { time = '9000000000s' }"] = "duration 9000000000s is too large",
      ["run '9000000000s'"] = "duration 9000000000s is too large",
      ["why.message(ann, 1e300)"] = "why.message: seqno must be an integer",
      ["neap.eventual_map()"] = "map: options must be a table",
      ["error(setmetatable({}, { __index = error, __tostring = error }))"] =
        "cannot be converted to a string",
      ["run_until(function() coroutine.yield() end)"] = "a filter or condition must not yield",
    } do has(t:eval(line), expected) end
    t:close()
  end)
end)

describe("on() and all()", function()
  it("reject mutating paths and invalid arguments", function()
    local t = repl_session.new { "ann", "bob" }
    has(t:eval 'on("ann", "leave")', "ann:leave() is not allowed: paths given to on() and all()")
    has(t:eval 'all("send")', "bob:send() is not allowed: paths given to on() and all()")
    has(t:eval 'on("ann", "nakack.windows")', "applied=")
    has(t:eval 'on("ann", "stack.layers")', '"nakack"')
    has(t:eval 'on(nil, "view")', "expected a member or its name")
    has(t:eval 'on("ann", "view", 5)', "options must be a table, got number")
    has(t:eval 'all("view", { timeout = {} })', 'expected a duration such as "50ms", got table')
    assert.truthy(t.members.ann:is_open())
    t:close()
  end)
end)

describe("members", function()
  it("are listed as killed after a crash, and can rejoin only then", function()
    local t = repl_session.new { "ann", "bob" }
    has(t:eval 'join "bob"', "member 'bob' already exists")
    has(t:eval "stack(1)", "expected a member or its name, got number; see status()")
    has(t:eval "stack(bob)", "\n  nakack\n")
    t:eval 'kill "bob"'
    has(t:eval "status()", "\n  bob   killed")
    t:eval 'join "bob"'
    t:eval 'run "60s"'
    assert.is_nil(t:eval "status()":find("killed", 1, true))
    t:close()
  end)
end)
