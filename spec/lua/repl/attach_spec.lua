-- Tests `neap repl --attach` against a real process: read-only and write access, the time limit,
-- and connection handling. The cases share one process, which the last case stops.

local C = require "neap.base.cdef"
local build = require "support.build"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local has = require("support.expect").has_all
local lfs = require "lfs"
local pty = require "support.pty"

-- The target process: a single-member group with a REPL server. It prints "quit" when it exits.
local MEMBER = [[
local neap = require "neap"
neap.run(function()
  local bob = neap.join("attach-" .. arg[1], { stack = "lan", name = "bob" })
  bob:on("message", function(m)
    print("bob got", m.body)
    if m.body == "end" then neap.stop() end
  end)
  print "ready"
  local beats = 0
  neap.spawn(function()
    while true do
      neap.sleep "10ms"
      beats = beats + 1
    end
  end)
  bob:on("warning", print)
  neap.sleep "60s"
end, { repl = "1s" }) -- The first help or why loads its code within this limit.
print "quit"
]]

describe("an attached REPL #real #serial", function()
  local home, member

  -- Pipes `lines` to an attached REPL, then `more` after a delay. Returns output and exit status.
  local function attach(arguments, lines, more)
    local input = build.write("attach/typed.txt", lines)
    local later = more and ("sleep 0.5; echo '%s'"):format(more) or ":"
    return build.run(("{ cat %s; %s; } | XDG_RUNTIME_DIR=%s HOME=%s timeout 20 %s repl --attach %s")
      :format(input, later, home, home, build.neap, arguments))
  end

  setup(function()
    home = build.temp_dir()
    local path = build.write("attach/member.lua", MEMBER)
    member = pty.start(("%s run %s %d"):format(build.neap, path, os.time()),
      { HOME = home, XDG_RUNTIME_DIR = home })
    member:expect "ready"
  end)
  teardown(function()
    member:close()
    build.run("rm -rf " .. home)
  end)

  it("uses a socket that only its owner can access", function()
    assert.equal("rwx------", lfs.attributes(home .. "/neap").permissions)
    local socket = build.run(("ls %s/neap"):format(home)):match "%d+"
    assert.equal("rw-------", lfs.attributes(home .. "/neap/" .. socket).permissions)
  end)

  it("evaluates input in the member's process, and is read-only by default #slow", function()
    assert.same({ "bob\n", 0 }, { attach("bob", "bob.name\n") })
    has(attach("bob", "bob:send 'x'\n"), "this REPL is read-only")
  end)

  it("allows inspection but rejects changes without --write #slow", function()
    local text, code = attach("bob", "status()\nbob.stable.interval\nbob.nakack:windows()\n"
      .. "view(bob).coordinator\nbob.stack:layers()[1]\nhelp(bob.nakack)\nwhy.blocked(bob)\n")
    assert.equal(0, code, text)
    has(text, "\n  bob   bob|0 (1)  0 ")
    has(text, "20s\nmember=bob low=")
    has(text, "Reliability mode for this")
    local lines = { "bob:send 'x'", "bob.stable.interval = '3s'", "bob:leave()",
      "bob.stack:set { stable = { interval = '3s' } }", "set { stable = { interval = '3s' } }",
      "bob.nakack:trigger_xmit()", "drop { times = 1 }", "undo()", "bob.stack:undo()",
      "reload 'x'" }
    text = attach("", table.concat(lines, "\n") .. "\nbob.stable.interval\n")
    local refused = select(2, text:gsub("this REPL is read%-only; attach with %-%-write", ""))
    assert.equal(#lines, refused, text)
    has(text, "20s\n")
    text = attach("", "os.execute 'true'\nrequire 'ffi'\nio.open 'x'\nneap.stop()\n1 + 1\n")
    has(text, "attempt to call field 'execute' (a nil value)")
    has(text, "2\n")
    has(attach("", "getmetatable('').__index = nil\n('still'):upper()\n"), "STILL")
  end)

  it("changes parameters and injects faults with --write #slow", function()
    local text = attach("bob --write", "bob.stable.interval = '3s'\nbob.stable.interval\nundo()\n"
      .. "journal()\nbob.stable.interval\nbob:send 'one'\nneap.sleep '50ms'\n")
    has(text, "3s\n")
    has(text, "stable.interval: 3s -> 20s at bob")
    local time = assert(text:match "(%d+%-%d+%-%d+T[%d:]+)Z by bob ", text)
    assert(time > os.date("!%FT%T", os.time() - 60) and time <= os.date "!%FT%T", time)
    member:expect "bob got\tone"
    text = attach("bob --write", "ann = neap.join(bob.group, { stack = 'lan', name = 'ann' })\n"
      .. "drop { to = bob, body = 'lost' }\nann:send('lost', { reliable = false })\n"
      .. "neap.sleep '50ms'\nprint('hits', hits(1))\nrules()\nclear(1)\nrules()\n"
      .. "ann:send 'kept'\nann:leave()\n")
    has(text, "hits\t1\n")
    has(text, "drop")
    has(text, "no rules")
    assert(not member:expect("bob got\tkept"):find "lost")
    has(attach("bob --write", "loss(0.1)\n"), "loss requires a simulation")
    has(attach("bob", "stop.when {}\n"), "stop requires a simulation")
  end)

  it("may use the packet buffer without --write, and writes a report itself #slow", function()
    local path = build.write("attach/live.html", "")
    local text, code = attach("bob", ("packet_buffer(true)\nladder()\nreport %q\n"):format(path))
    assert.equal(0, code, text)
    has(text, "bob   16MiB", "wrote " .. path)
    assert.is_true(lfs.attributes(path).size > 10000)
    os.remove(path)
    text, code = attach("bob", ("report(%q .. 'ml')\n"):format(path:sub(1, -3)))
    assert.equal(1, code)
    has(text, "refusing to write")
    assert.is_nil(lfs.attributes(path))
    has(attach("bob", "packet_buffer '1MB'\nladder { history = {} }\n"),
      "attach with --write", 'expected a size such as "4MB", got table')
    has(attach("bob", "packet_buffer(false)\npacket_buffer()\n"), "attach with --write",
      "bob   16MiB")
    has(attach("bob --write", "packet_buffer(false)\n"), "bob   off")
  end)

  it("aborts endless loops and leaves the member running #slow", function()
    local text = attach("bob", "while true do end\n1 + 1\n")
    has(text, "aborted: blocked the event loop for ")
    has(text, "2\n")
    text = attach("bob", "print(('x'):rep(5e6))\n1 + 1\n") -- Larger than one frame.
    assert.equal(("x"):rep(5e6) .. "\n2\n", text)
    for _, line in ipairs { "neap.sleep '1ms' while true do end",
      "neap.spawn(function() while true do pcall(error) end end)",
      "neap.spawn(function() neap.sleep '1ms' while true do end end)",
      "trace { layer = 'app', where = function() while true do end end }; bob:send 'traced'",
      "trace { layer = 'app', print = function() while true do end end }; bob:send 'shown'" } do
      text = attach("bob --write", line .. "\n", "1 + 1")
      has(text, "aborted: blocked the event loop for ")
      has(text, "2\n")
    end
  end)

  it("does not report a write that Ctrl-C has interrupted as a failure #slow", function()
    local t = pty.start(build.neap .. " repl --attach --write",
      { HOME = home, XDG_RUNTIME_DIR = home })
    finally(function() t:close() end)
    t:expect "neap> "
    t:type "watch(function() return 6 * 7 end, '10ms')\r"
    t:expect "42"
    t:type "\19" -- Ctrl-S, after which the next write to descriptor 1 blocks.
    local blocked = ("grep -q '^[0-9]* 0x1 ' /proc/%d/syscall"):format(t.pid)
    assert.same({ "", 0 },
      { build.run(('timeout 20 sh -c "until %s; do sleep 0.01; done"'):format(blocked)) })
    t:type "\3"
    assert.is_nil(t:expect("neap> "):find "incomplete")
    assert.equal("42\n", t:eval "6 * 7")
    t:type "\4"
    assert.equal(0, t:wait())
  end)

  it("supports completion, Ctrl-C and asynchronous output at a terminal #slow", function()
    local t = pty.start(build.neap .. " repl --attach --write", { HOME = home,
      XDG_RUNTIME_DIR = home, XDG_STATE_HOME = "" })
    t:expect "Attached to bob"
    t:expect "neap> "
    assert.equal("42\n", t:eval "6 * 7")
    t:type "bob.nak\t.retr\t\r"
    t:expect "bob.nakack.retransmission"
    has(t:expect "neap> ", "nak\n")
    t:type "neap.spawn(function() neap.sleep '100ms' print 'late news' end)\ra line that "
    t:expect "late news\n"
    t:expect "a line that "
    t:type "\3"
    t:expect "neap> "
    for n = 1, 5 do
      t:type(("neap.spawn(print, 'right', %d)\r"):format(n))
      t:expect("right\t" .. n)
    end
    t:type "print('lo' .. 'ops') while true do end\r"
    t:expect "loops"
    t:type "\3"
    t:expect "stopped waiting"
    t:expect "neap> "
    -- The response to the abandoned endless loop arrives late, and must not be taken for the
    -- response to this line.
    t:type "for i = 6, 6 do\r"
    t:expect "blocked the event loop"
    t:type "print(i * 7) end\r"
    t:expect "42\n"
    t:expect "neap> "
    t:type "\4"
    assert.equal(0, t:wait())
    t:close()
    member:type ""
    has(attach("bob", "1\n"), "1\n") -- The member is still running.
  end)

  it("stops its traces when it detaches #slow", function()
    attach("bob", "trace { layer = 'app', time = '1h' }\n")
    has(attach("bob", "trace.list()\n"), "no active traces")
  end)

  it("is disconnected when the client limit is reached #slow", function()
    local fds = {}
    finally(function() for _, fd in ipairs(fds) do fs.close_fd(fd) end end)
    for n = 1, 9 do
      fds[n] = C.neap_unix_connect(("%s/neap/%d"):format(home, member.pid))
      assert(fds[n] >= 0)
      frames.writer(fds[n]):write("hello", "read")
      assert(C.neap_bind_unix_wait(fds[n], 10000))
    end
    has(frames.read(fds[8], ""), "bob")
    assert.is_nil(frames.read(fds[9], ""))
  end)

  it("runs piped chunks sequentially, like --live and neap.repl() #slow", function()
    local lines = "neap.sleep '9ms' x = 42\nx\nneap.sleep '9ms' error 'late'\n"
    assert.same({ "42\nlate\n", 1 }, { attach("bob --write", lines) })
    local script = build.write("attach/here.lua",
      "local neap = require 'neap' neap.run(function() neap.repl() end)")
    for _, args in ipairs { "run " .. script, "repl --live --group piped-" .. member.pid } do
      has(build.run(("cat %s | timeout 20 %s %s"):format(build.write("attach/typed.txt", lines),
        build.neap, args)), "42\nlate\n")
    end
  end)

  it("keeps fault rules after detaching #slow", function()
    has(attach("bob --write", "delay { from = bob }\ndelay { body = 'x' }\n"), "layer delay2")
    has(attach("bob", "rules()\n"), 'from="bob"')
    assert.equal("true\nnil\n", (attach("bob --write", "clear()\nreturn bob.delay\n")))
  end)

  it("says where it looked, and attaches to a socket by its path #slow", function()
    local function elsewhere(target)
      return build.run(("echo bob.name | XDG_RUNTIME_DIR=%s/other %s repl --attach %s")
        :format(home, build.neap, target))
    end
    assert(lfs.mkdir(home .. "/other"))
    has(elsewhere "bob", ("Looked in %s/other/neap,"):format(home))
    has(attach("zed", ""), ("Looked in %s/neap,"):format(home))
    local socket = build.run(("ls %s/neap/*"):format(home)):match "%S+"
    assert.same({ "bob\n", 0 }, { elsewhere(socket) })
    local file = build.write("attach/not_a_socket", "kept")
    has(elsewhere(file), ("cannot connect to %s: Connection refused"):format(file))
    assert(lfs.attributes(file))
    has(build.run(("NEAP_LOG=info XDG_RUNTIME_DIR=%s %s run --repl %s"):format(home, build.neap,
      build.write("attach/empty.lua", "require('neap').run(function() end)"))),
      ("socket=%s/neap/"):format(home))
  end)

  it("is available only with --repl or NEAP_REPL #slow", function()
    local path = build.write("attach/count_sockets.lua", "require('neap').run(function() "
      .. "print('sockets', io.popen('ls $XDG_RUNTIME_DIR/neap | wc -l'):read '*n') end)")
    local sockets = {}
    for index, args in ipairs { "run", "run --repl" } do
      sockets[index] = build.run(("XDG_RUNTIME_DIR=%s %s %s %s"):format(home, build.neap, args,
        path))
    end
    local function with_variable(value)
      return (build.run(("NEAP_REPL=%s XDG_RUNTIME_DIR=%s %s run %s"):format(value, home,
        build.neap, path)))
    end
    sockets[3], sockets[4] = with_variable "1", with_variable "0"
    -- Each count includes the REPL socket of the member process that all these tests share.
    assert.same({ "sockets\t1\n", "sockets\t2\n", "sockets\t2\n", "sockets\t1\n" }, sockets)
    has(with_variable "no", "NEAP_REPL must be 0 or 1, got 'no'")
  end)

  it("finds a member by its whole name, which may have a slash or a space #slow", function()
    local path = build.write("attach/web.lua", [[local neap = require "neap"
      neap.run(function()
        neap.join("web", { stack = "bare", name = "eu/web bob" })
        print "ready"
      end)]])
    local web = pty.start(("%s run --repl %s"):format(build.neap, path),
      { HOME = home, XDG_RUNTIME_DIR = home })
    finally(function() web:close() end)
    web:expect "ready"
    assert.same({ "nil\n", 0 }, { attach("'eu/web bob'", "print(bob)\n") })
    assert.same({ "bob\n", 0 }, { attach("bob", "bob.name\n") })
  end)

  it("reports an unknown member name and a missing process #slow", function()
    local text, code = attach("bbo", "1\n")
    assert.equal(1, code)
    has(text, "unknown member 'bbo' (did you mean 'bob'?); available processes:\n  ")
    attach("bob --write", "bob:send 'end'\n")
    member:expect "quit"
    assert.equal(0, member:wait())
    text, code = attach("bob", "1\n")
    assert.equal(1, code)
    has(text, "no process to attach to; start one with: neap run --repl FILE")
    has(text, "the same user and XDG_RUNTIME_DIR")
  end)
end)
