-- Changing and reading settings at the REPL.

local build = require "support.build"
local complete = require "neap.repl.complete"
local has = require("support.expect").has_all
local pty = require "support.pty"
local repl_session = require "support.repl_session"

describe("an assignment at a simulated REPL", function()
  local t
  after_each(function() t:close() end)

  local function values(layer, name)
    local list = {}
    for index, member in ipairs { "ann", "bob", "cho" } do
      list[index] = tostring(t.members[member][layer][name])
    end
    return table.concat(list, " ")
  end

  it("refuses a surplus value, and changes nothing #slow", function()
    t = repl_session.new()
    for _, text in ipairs { 'stable.interval = "1s","2s"', 'x = 1; stable["interval"]="1s",5',
      'if true then bob.stable.interval = "1s", 5 end' } do
      has(t:eval(text), "more values than targets")
      assert.equal("20s 20s 20s", values("stable", "interval"))
    end
  end)

  it("names typographic quotes and invisible characters", function()
    t = repl_session.new()
    has(t:eval "stable.interval = “1s”", "typographic quotes")
    has(t:eval "ann:send(“hi”)", "typographic quotes")
    has(t:eval "x = \u{A0}y", "invisible character \\u{A0}")
  end)

  it("is in force when the prompt returns, in each spelling #slow", function()
    t = repl_session.new()
    for _, case in ipairs {
      { 'stable.interval = "5s"', "5s 5s 5s", "ann bob cho" },
      { 'stable = { interval = "5s" }', "5s 5s 5s", "ann bob cho" },
      { 'set { stable { interval = "5s" } }', "5s 5s 5s", "ann bob cho" },
      { 'set(stable { interval = "5s" }, { members = { cho } })', "20s 20s 5s", "cho" },
      { 'bob.stable.interval = "5s"', "20s 5s 20s", "bob" },
      { 'bob.stable = { interval = "5s" }', "20s 5s 20s", "bob" },
      { 'bob.stack.stable = stable { interval = "5s" }', "20s 5s 20s", "bob" },
    } do
      assert.matches("^stable.interval[:= >%w-]*5s at " .. case[3] .. "$", (t:eval(case[1])))
      assert.equal(case[2], values("stable", "interval"), case[1])
      assert.matches("^stable.interval[^\n]* at " .. case[3] .. "$", (t:eval "undo()"))
      assert.equal("20s", t:eval "stable.interval")
    end
    t:eval 'ann:send "x"; nakack.retransmission = "ack"'
    assert.equal("ack ack ack", values("nakack", "retransmission"))
    assert.equal("0 0 0", values("nakack", "mode_pending"))
  end)

  it("can initialize a variable whose name resembles a layer", function()
    t = repl_session.new()
    for _, input in ipairs {
      "uni = (uni or 0) + 1",
      "if not flag then flag = true end",
      "stab = stab or {}; stab.x = 1",
      "nak = nil",
      "return nak == nil",
    } do
      local output = t:eval(input)
      assert.is_false(t:failed(), output)
    end
  end)

  it("gives the remedy for a spelling that cannot work", function()
    t = repl_session.new()
    for input, remedy in pairs {
      ['ann.retransmission = "ack"'] = "ann.LAYER.retransmission = VALUE",
      ['ann.stabel = { interval = "5s" }'] = "did you mean 'stable'",
      ['ann.stack = "vsync"'] = ":apply",
      ['ann.on_message = print'] = "ann:on(",
      ['nakack = "ack"'] = "nakack.NAME = VALUE",
      ["stable.interval = nil"] = "undo",
      ["stable.interval = 5s"] = "with quotes",
      ['stable.intervall = "5s"'] = "did you mean 'interval'",
      ["set { rsvp = { ack_on = reception } }"] = "needs quotes",
      ["undo(1)"] = "only the latest change can be undone",
      ["stabel.interval = '1s'"] = "did you mean 'stable'?",
      ["undo(quentin)"] = "'quentin' is not defined",
      ['stable { interval = "5s" }; run "1s"'] = "pass stable { ... } to set",
      ["set {}"] = "empty table",
      ['set("stable.interval", "5s")'] = 'stable.interval = "5s"',
      ['set { remove "ufc" }'] = ":remove",
      ["fifo.window = 8"] = "no layer called 'fifo'",
      ["udp.ip_ttl = 3"] = "restart",
    } do
      has(t:eval(input), remedy)
      assert.is_true(t:failed(), input)
    end
    has(t:eval 'ack_on = "reception"', "rsvp.ack_on")
    has(t:eval 'stable { interval = "5s" }', "nothing has changed")
    has(t:eval 'set { stable { interval = 0, max_bytes = 0 } }; run "1ms"', "set failed: nakack")
    assert.equal("nothing was set", t:eval "journal()")
  end)

  it("is read back by member if they differ, and undone in reverse order", function()
    t = repl_session.new()
    t:eval 'cho.stable.interval = "6s"; bob.stable.interval = "5s"'
    assert.equal("  ann  20s\n  bob  5s\n  cho  6s", t:eval "stable.interval")
    assert.matches("stable.interval +5s +member change", (t:eval "show(bob)"))
    t:eval "undo()"
    assert.equal("20s 20s 6s", values("stable", "interval"))
    assert.same({ "stable.interval" }, complete.at(t.session, "stable.interv").words)
  end)

  it("says what an apply or an undo has done at other members", function()
    t = repl_session.new()
    t:eval 'stable.interval = "5s"; bob.stable.interval = "1s"'
    assert.matches("\nstable.interval is now: ann 20s, bob 1s, cho 20s$", (t:eval "undo(ann)"))
    has(t:eval 'apply "lan"', "= 20s at ann bob cho\nbob: stable.interval 1s -> 20s")
  end)

  it("names the members that it waits for or cannot reach", function()
    t = repl_session.new()
    has(t:eval 'pause(cho); stable.interval = "5s"', "nothing was changed: no answer from cho")
    assert.is_true(t:failed())
    t:eval 'resume(cho); partition({ ann, bob }, { cho }); run "30s"'
    has(t:eval 'stable.interval = "5s"', "5s at ann bob; not at cho")
  end)

  it("changes each member of a stack without group settings", function()
    t = repl_session.new(nil, { stack = "teaching" })
    local before = values("fifo", "gap_timeout")
    has(t:eval 'fifo.gap_timeout = "7s"', "7s at ann bob cho")
    assert.equal("7s 7s 7s", values("fifo", "gap_timeout"))
    t:eval "undo()"
    assert.equal(before, values("fifo", "gap_timeout"))
  end)

  it("is refused in a read-only session", function()
    t = repl_session.new(nil, { readonly = true })
    has(t:eval 'stable.interval = "5s"', "read-only")
    has(t:eval 'stable = { interval = "5s" }', "read-only")
    assert.equal("20s", t:eval "stable.interval")
  end)
end)

describe("an assignment on a real network #real #slow #serial", function()
  it("has the same spelling for the group and for a member in another process", function()
    local home, group = build.temp_dir(), "assign-" .. require("neap.core").pid()
    local script = build.write("assign/bob.lua", [[
      local neap = require "neap"
      neap.run(function() print(neap.join(arg[1], { stack = "lan", name = "bob" })) end)
    ]])
    local bob = pty.start(("%s run --repl %s %s"):format(build.neap, script, group),
      { HOME = home, XDG_RUNTIME_DIR = home })
    local ann
    finally(function()
      if ann then ann:close() end
      bob:close()
      build.run("rm -rf " .. build.quote(home))
    end)
    bob:expect "channel bob"
    ann = pty.start(("%s repl --live --name ann --group %s"):format(build.neap, group),
      { HOME = home })
    ann:expect "neap> "
    ann:type 'stable.interval = "5s"\n'
    ann:expect "5s at ann bob"
    ann:type 'bob.stable.interval = "6s"\n'
    ann:expect "6s at bob"
    local input = build.write("assign/input.txt",
      'stable.interval\nann.stable = { interval = "7s" }\nshow(ann)\nundo()\nann.stable.interval\n')
    local text = build.run(("XDG_RUNTIME_DIR=%s timeout 20 %s repl --attach bob --write < %s")
      :format(build.quote(home), build.neap, input))
    assert.matches("^  bob  6s\n  ann  5s\n.* at ann\n.* 7s +member change\n.*\n5s\n$",
      text)
  end)
end)
