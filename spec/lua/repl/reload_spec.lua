-- The command `reload`: members that a layer's error has stopped, later joins, and programs.

local build = require "support.build"
local classes = require "neap.stack.classes"
local has = require("support.expect").has_all
local neap = require "neap"
local repl_session = require "support.repl_session"
local simulated = require "neap.repl.simulated"

local SOURCE = [[
local neap = require "neap"
return neap.layer "stamp" {
  doc = "Counts messages.",
  attrs = { neap.param { "n", default = 1, doc = "A number." }, %s },
  each_up = function(self, m)
    if m.len == 3 then self.seen = self.seen + %s end
    self:pass_up(m)
  end,
  %s
}]]
local COUNTER = 'neap.counter { "seen", doc = "Messages of three bytes." }'

local function write(counter, step, more)
  return build.write("layers/stamp.lua", SOURCE:format(counter, step, more or ""))
end

describe("reload", function()
  local t

  local function start(base, path)
    local stamp = dofile(path)
    t = repl_session.new({ "ann", "bob" }, { stack = neap.stack(function(s)
      return s.extend(base, { "Stamped.", s.before(base == "lan" and "rsvp" or "udp", stamp {}) })
    end) })
  end

  local function assert_works()
    t:eval 'bob:on("message", function(m) print(m.body) end)'
    has(t:eval 'ann:send "two"; run "1s"', "two")
    assert.equal(1, t.session.env.bob.stamp.seen)
  end

  after_each(function()
    t:close()
    classes.remove "stamp"
  end)

  for _, base in ipairs { "lan", "bare" } do
    it("restarts stopped members, even with other attributes, on " .. base .. " #slow", function()
      start(base, write("", 1))
      has(t:eval 'ann:send "one"; run "1s"', "ann: layer stamp stopped its stack")
      has(t:eval 'run "1s"', "bob: layer stamp stopped its stack")
      has(t:eval 'bob:send "lost"; run "1s"', "bob:send failed: layer stamp stopped its stack")
      write(COUNTER, 1)
      has(t:eval 'reload "stamp"', "restarting ann bob", "reloaded layer 'stamp' on ann bob")
      assert_works()
    end)
  end

  it("restarts only the stopped member, once the file is correct #slow", function()
    start("lan", write(COUNTER, "self.typo"))
    t:eval 'ann:send("one", { to = "bob" }); run "1s"'
    write(COUNTER, "+")
    has(t:eval 'reload "stamp"', "cannot load layer stamp")
    write(COUNTER, 1, 'open = function() error "not yet" end,')
    has(t:eval 'reload "stamp"', "cannot restart bob", "not yet")
    write(COUNTER, 1)
    has(t:eval 'reload "stamp"', "restarting bob, which")
    assert_works()
  end)

  for _, options in ipairs { 'above = "rsvp"', 'above = "flush", all = true' } do
    for _, send in ipairs { 'ann:send "one"', 'ann:send("one", { to = "bob" })' } do
      it(("restores a layer inserted with { %s } after %s #slow"):format(options, send), function()
        dofile(write(COUNTER, "self.typo"))
        t = repl_session.new({ "ann", "bob" }, { stack = "vsync" })
        t:eval 'ann:on("message", function() end)' -- Unread messages would hold up a view.
        t:eval(('bob.stack:insert({ "stamp", n = 4 }, { %s })'):format(options))
        has(t:eval(send .. '; run "1s"'), "stopped its stack")
        t:eval 'run "1s"' -- The simulation has stopped at the first member's error.
        write(COUNTER, 1)
        t:eval 'reload "stamp"'
        assert_works()
        assert.equal(4, t.session.env.bob.stamp.n)
      end)
    end
  end

  it("gives the new code to a member that rejoins", function()
    local op = 'ops = { kick = { doc = "Rejoins.", run = function(l) l:event_up "rejoin" end } },'
    start("lan", write(COUNTER, 7, op))
    local address = t.members.bob.address
    write(COUNTER, 1, op)
    t:eval 'reload "stamp"; bob.stamp:kick(); run "10s"'
    assert.are_not.equal(address, t.members.bob.address)
    assert_works()
  end)

  it("runs a member's program again", function()
    start("lan", write(COUNTER, "self.typo"))
    t.session.env.stack_of_dee = require("neap.runtime.introspect").description(t.session.env.ann)
    t:eval [[sim:start("dee", function()
      neap.join(ann.group, { stack = stack_of_dee, on = { message = function() end } })
      print "dee has joined"
    end); run "3s"]]
    t:eval 'ann:send("one", { to = "dee" }); run "1s"'
    write(COUNTER, 1)
    has(t:eval 'reload "stamp"', "dee has joined", "on ann bob dee")
  end)
end)

describe("a layer that a simulated program requires", function()
  local LAYER = [[
return require("neap").layer "tag" { doc = "Counts in a global.",
  each_up = function(self, m)
    if m.body == "x" then seen = seen + %s end
    self:pass_up(m)
  end,
}]]
  local PROGRAM = [[
local neap = require "neap"
seen = 0
require "tag"
neap.run(function()
  neap.sleep "10ms" -- Meanwhile the other processes define their copies.
  neap.join("g", { on = { message = function() end },
    stack = function(s) return s.extend("vsync", { "A.", %s }) end })
end)]]
  local session, output

  local function edit(step) build.write("tagged/tag.lua", LAYER:format(step)) end

  local function start(step, entry)
    edit(step)
    output = {}
    session = assert(simulated { nodes = "ann,bob", print = function(line)
      table.insert(output, line)
    end, program = build.write("tagged/main.lua", PROGRAM:format(entry)) })
  end

  local function eval(input)
    output = {}
    require("neap.repl.session").run(session, input)
    return table.concat(output, "\n")
  end

  local function assert_seen(count)
    eval 'ann:send "x"; run "1s"'
    for _, name in ipairs { "ann", "bob" } do
      assert.equal(count, session.sim:globals(name).seen)
    end
  end

  after_each(function()
    session.sim:close()
    classes.remove "tag"
  end)

  local ENTRY = 's.before("rsvp", s.tag {})'

  it("is each process's own copy #slow", function()
    start(1, ENTRY)
    assert_seen(1)
  end)

  it("is each process's own copy after a change of layers #slow", function()
    start(1, "")
    eval 'ann.stack:insert("tag", { above = "flush", all = true })'
    assert_seen(1)
  end)

  for _, entry in ipairs { ENTRY, "" } do
    it("is reloaded by a restart, " .. (entry == "" and "if inserted" or "if listed") .. " #slow",
      function()
      start("typo", entry)
      if entry == "" then eval 'ann.stack:insert("tag", { above = "flush", all = true })' end
      has(eval 'ann:send "x"; run "1s"', "stopped its stack")
      edit "+"
      has(eval 'reload "tag"', "cannot load layer tag")
      edit(5)
      has(eval 'reload "tag"', "restarting ann bob", "reloaded layer 'tag' on ann bob")
      assert_seen(5)
    end)
  end

  it("cannot be reloaded outside its processes #slow", function()
    start(1, ENTRY)
    assert.error_matches(function() require "neap.layer.reload" "tag" end, "restart them")
  end)
end)
