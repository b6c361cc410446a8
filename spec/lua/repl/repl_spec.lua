-- End-to-end tests of the REPL, most of them through a pseudo-terminal.

local build = require "support.build"
local has = require("support.expect").has
local pty = require "support.pty"

local function lacks(text, unwanted)
  assert(not text:find(unwanted, 1, true), ("unexpected %q in:\n%s"):format(unwanted, text))
end

-- Creates an empty home directory for history files and sockets.
local function home_of(name)
  local home = ("%s/%s"):format(build.scratch, name)
  build.run(("rm -rf %s; mkdir -p %s"):format(home, home))
  return home:match "^/" and home or require("lfs").currentdir() .. "/" .. home
end

local function start_repl(arguments, home, environment)
  local env = { HOME = home, XDG_STATE_HOME = "", XDG_RUNTIME_DIR = home }
  for key, value in pairs(environment or {}) do env[key] = value end
  local t = pty.start(("%s repl %s"):format(build.neap, arguments), env)
  t:expect "neap> "
  return t
end

local function history_of(home)
  return build.run(("cat '%s'/.local/state/neap/history/*"):format(home))
end

describe("the REPL at a terminal #real", function()
  local home, t
  setup(function()
    home = home_of "prompt"
    t = start_repl("", home)
  end)
  teardown(function() t:close() end)

  it("completes layers, attributes, operations, help topics and files", function()
    t:type "ann.nak\t.retr\t\r"
    t:expect "ann.nakack.retransmission"
    has(t:expect "neap> ", "nak")
    t:type "bob.nakack.xmit\t\t"
    t:expect "bob.nakack.xmit_"
    assert.matches("xmit_interval +param, ns", t:expect "xmit_not_found")
    t:type "\21" -- Ctrl-U clears the line.
    t:type "bob.nakack:win\t()\r"
    t:expect "bob.nakack:windows()"
    has(t:expect "neap> ", "low=")
    t:type "help \"nakack.retr\t\"\r"
    has(t:expect "Can be changed at run time", "Reliability mode for this")
    t:expect "neap> "
    t:type "dofile \"Make\t\"\21"
    t:expect "Makefile"
  end)

  it("prints results and truncates large values #slow", function()
    assert.equal("1\tnil\t\"a\"\n", t:eval "1, nil, 'a'")
    assert.equal("9007199254740992\n", t:eval "2^53")
    assert.equal("18446744073709551615\n", t:eval "0xffffffffffffffffULL")
    assert.equal("{ t = (cycle) }\n", t:eval "x = {} x.t = x return x")
    t:eval "y = {} for i = 1, 5000 do y[i] = i end"
    assert(#t:eval "y" < 3000)
    has(t:eval "full(y)", "4999,")
    has(t:eval "('x'):rep(1e6)", "(1000000 bytes; full(...) shows all)")
    for line in t:eval("status()"):gmatch "[^\n]+" do assert(#line <= 80, line) end
  end)

  it("continues incomplete input after a blank prompt", function()
    t:type "for i = 1, 2 do\r"
    t:expect "for i = 1, 2 do\n"
    t:type "print(i * 21)\r"
    lacks(t:expect "print(i * 21)\n", "> ")
    t:type "end\r"
    has(t:expect "neap> ", "21\n42\n")
  end)

  it("runs pasted text once, when Enter is pressed #slow", function()
    local lines = { "count = (count or 0) + 1 n = 0 do" }
    for index = 1, 98 do lines[#lines + 1] = ("  n = n + %d"):format(index) end
    lines[#lines + 1] = "end print('sum', n, count)"
    t:type("\27[200~" .. table.concat(lines, "\n") .. "\27[201~")
    t:expect "n = n + 98"
    t:type "\r"
    t:expect "sum\t4851\t1\n"
    t:expect "neap> "
    assert.equal("1\n", t:eval "count")
  end)

  it("stores multi-line input as one history entry and searches the history #slow", function()
    t:type "\27[A\27[A" -- Up arrow twice recalls the pasted text as one history entry.
    t:type "\r"
    t:expect "sum\t4851\t2\n"
    t:expect "neap> "
    t:eval "'a needle in the hay'"
    t:eval "'hay'"
    t:type "\18need"
    t:expect "(find 'need') 'a needle in the hay'"
    t:type "\r"
    t:expect "a needle in the hay\n"
    t:expect "neap> "
    t:type "\18pasted nothing"
    t:expect "(find 'pasted nothing')"
    t:type "\7"
    t:expect "neap> "
    assert.equal("2\n", t:eval "count")
  end)

  it("interrupts loops and simulations on Ctrl-C, even inside pcall #slow", function()
    for _, line in ipairs { "while true do end",
      "while true do pcall(function() while true do end end) end",
      "loadstring 'while true do end' ()", "coroutine.wrap(function() while true do end end)()",
      "setmetatable({}, { __tostring = function() while true do end end })", "run '2000h'",
      "sim:run_until(function() while true do end end)",
      "sim:stop_when(function() while true do end end); run '1h'",
    } do
      t:type(line .. "\r")
      t:expect "\n"
      build.run "sleep 0.1"
      t:type "\3"
      t:expect "interrupted"
      t:expect "neap> "
    end
    t:eval "stop.clear()"
    t:type "for i = 1, 2 do\rzzz\3"
    t:expect "neap> "
    assert.equal("42\n", t:eval "6 * 7")
  end)

  it("suggests names for misspellings and shows tracebacks of user code #slow", function()
    has(t:eval "foo", "nil: 'foo' is not defined")
    has(t:eval "nan", "'nan' is not defined (did you mean 'ann'?)")
    has(t:eval "ann.stable.intervl", "did you mean 'interval'")
    has(t:eval "help 'patition'", "did you mean 'partition'")
    local text = t:eval "function f() error 'deep' end function g() f() end g()"
    has(text, "deep\nstack traceback:\n")
    has(text, "in function 'g'")
    lacks(text, "session.lua")
  end)

  it("prints grouped help within 80 columns #slow", function()
    for _, line in ipairs { "help()", "help 'nakack'", "help(bob.nakack)", "bob.nakack",
      "help 'stable.interval'", "help 'view'", "?commands", "?nakack.all" } do
      local text = t:eval(line)
      assert(#text > 100, text)
      for row in text:gmatch "[^\n]+" do assert(#row <= 80, row) end
    end
    has(t:eval "help 'commands'", "\nInject faults\n\n  drop {")
    has(t:eval "help 'stable.interval'", "Example: ann.stable.interval = \"20s\"")
    has(t:eval "?stable.interval", "Default: 20s. Values: 0 or 1ms .. 24h")
    for _, line in ipairs { "help(stable.interval)", "help(bob.stable.interval)",
      "?bob.stack.stable.interval" } do
      has(t:eval(line), "Default: 20s")
    end
    has(t:eval "?stop.when", "set a breakpoint; other keys are")
    has(t:eval "help(why.blocked)", "explain why sends block")
  end)

  it("prints incoming messages unless muted #slow", function()
    t:eval "ann:send 'hello'"
    has(t:eval "run '20ms'", "bob < ann: hello\n")
    t:eval "mute()"
    t:eval "ann:send 'nobody sees this'"
    lacks(t:eval "run '20ms'", "nobody sees")
    t:eval "mute(false)"
  end)

  it("undoes local and group-wide changes #slow", function()
    has(t:eval "bob.stable.interval = '5s'",
      "stable.interval: 20s -> 5s at bob")
    has(t:eval "undo()", "stable.interval: 5s -> 20s at bob")
    assert.not_matches("true", t:eval "set { stable = { interval = '7s' } }")
    t:eval "run '100ms'"
    assert.equal("7s\t7s\n", t:eval "ann.stable.interval, cho.stable.interval")
    t:eval "undo()"
    t:eval "run '100ms'"
    assert.equal("20s\t20s\n", t:eval "ann.stable.interval, cho.stable.interval")
    has(t:eval "undo()", "there is no configuration change to undo")
  end)

  it("uses colours unless NO_COLOR is set #slow", function()
    has(t.seen, "\27[31m'nan' is not defined")
    local plain = start_repl("--nodes ann", home, { NO_COLOR = 1 })
    has(plain:eval "nan", "did you mean")
    lacks(plain.seen, "\27[31m")
    plain:close()
  end)
end)

describe("a debugging session #real", function()
  it("shows a retransmission in NAK and ACK mode and diagnoses a paused member #slow", function()
    local t = start_repl("", home_of "debugging")
    local function check_repair(mode)
      t:eval "drop { from = 'ann', to = 'cho', layer = 'nakack', body = '5', times = 1 }"
      t:eval "for i = 1, 5 do ann:send(i) end"
      has(t:eval "run '50ms'", "cho < ann: 5\n")
      local diagram = t:eval "ladder { layer = 'nakack', last = 12 }"
        :gsub("\n" .. (" "):rep(20) .. " +", " ") -- Joins the lines that were wrapped.
      assert(diagram:find("cho: a rule dropped nakack .-%[announcement%].-xmit_req, missing %d+ +"
        .. "%[request%].-xmit_rsp seqno=%d+, 1 B +%[repair%]"), diagram)
      assert(mode == "nak" or diagram:find "%[repair%].-ack seqno", diagram)
      has(t:eval "cho.nakack:windows 'ann'", "missing=0 bytes=0 mode=" .. mode)
    end
    check_repair "nak"
    t:eval "pause 'bob'"
    t:eval "sent = ann:send('now', { rsvp = true, wait = false })"
    t:eval "run '1s'"
    has(t:eval "why(sent)", "waiting for bob to acknowledge ann#6")
    t:eval "resume 'bob'"
    t:eval "run '2s'"
    t:eval "set { nakack = { retransmission = 'ack' } }"
    t:eval "run '1s'"
    assert.equal("ack\n", t:eval "cho.nakack.retransmission")
    check_repair "ack"
    t:close()
  end)
end)

describe("random bytes at the terminal #real", function()
  it("do not crash the REPL #slow", function()
    local t = start_repl("--nodes ann", home_of "bytes")
    local state = 7
    local function below(n)
      state = state * 48271 % 2147483647
      return state % n
    end
    for _ = 1, 150 do
      local line = {}
      for index = 1, 1 + below(40) do line[index] = string.char(below(256)) end
      -- Remove the terminal's control characters: Ctrl-C, -D, -Z, -\, -V, -Q and -S.
      t:type((table.concat(line):gsub("[\3\4\26\28\22\17\19]", "")) .. "\r")
      t:type "\3"
    end
    t:type "\18\200\200\r" -- Search the history for invalid UTF-8.
    -- Retry, because a pending Ctrl-C discards the input that follows it.
    local alive
    for _ = 1, 5 do
      t:type "\27[201~\7\21\rprint('still ' .. 'alive')\r"
      alive = pcall(t.expect, t, "still alive", 2000)
      if alive then break end
    end
    assert(alive, t.seen:sub(-500))
    t:close()
  end)
end)

describe("the REPL history #real", function()
  it("survives SIGKILL and omits input that starts with a space #slow", function()
    local home = home_of "history"
    local t = start_repl("--nodes ann", home)
    t:eval "'first'"
    t:eval " 'secret'"
    t:type "for i = 1, 2 do\rprint(i)\rend\r"
    t:expect "neap> "
    t:eval "1 + 1"
    t:signal(9)
    assert.equal(-9, t:wait())
    t:close()
    assert.equal("'first'\nfor i = 1, 2 do\\nprint(i)\\nend\n1 + 1\n", history_of(home))
    t = start_repl("--nodes ann", home)
    t:type "\27[A\27[A\r" -- Up arrow twice recalls the whole multi-line loop.
    t:expect "1\n2\n"
    t:expect "neap> "
    t:type "\4"
    assert.equal(0, t:wait())
    t:close()
  end)
end)

describe("neap repl --live #real", function()
  it("prints messages above the input line and interrupts a looping callback #slow", function()
    local t = start_repl("bare --live --name ann --group prompt-" .. os.time(), home_of "live")
    t:type "neap.spawn(function() neap.sleep '100ms' ann:send 'while you type' end)\rhalf a li"
    t:expect "ann < ann: while you type\n"
    t:expect "half a li"
    t:type "\21"
    t:eval "ann:on('message', function() print('loop' .. 'ing') while true do end end)"
    t:type "neap.spawn(function() neap.sleep '10ms' ann:send 'a trap' heard = true end)\r"
    t:expect "looping\n"
    t:type "\3"
    t:expect "interrupted"
    t:type "tostring(heard) .. '!'\r"
    t:expect "true!\n"
    t:expect "neap> "
    t:type("neap.spawn(function() neap.sleep '10ms' neap.spawn(function() print(6 * 7 .. '!') end) "
      .. "print('stub' .. 'born') "
      .. "while true do pcall(function() while true do end end) end end)\r")
    t:expect "stubborn\n"
    t:type "\3"
    t:expect "interrupted"
    t:expect "42!\n" -- The other coroutine is not stuck.
    -- Ctrl-C also ends the input line. A terminal swallows a Ctrl-D that comes between two lines.
    t:expect "neap> \nneap> "
    t:type "\4"
    assert.equal(0, t:wait())
    t:close()
  end)
end)

-- Writes a script that requires neap, and returns its path.
local function script(name, text)
  return build.write(name, "local neap = require 'neap'\n" .. text)
end

describe("neap.repl() in a script #real", function()
  it("exposes the caller's locals and keeps concurrent output intact #slow", function()
    local home = home_of "script"
    local path = script("script.lua", [[
neap.run(function()
  local secret, going = 41, true
  local function spin(n) for i = 1, n do secret = secret + i - i end end
  spin(1e5) -- Makes the JIT compile the loop.
  neap.spawn(function()
    for n = 1, 60 do
      if not going then return end
      print(("line %03d of background output, long enough to be split"):format(n))
      neap.sleep "5ms"
    end
  end)
  neap.repl()
  going = false
  print("after it", secret)
end)
]])
    local t = pty.start(build.neap .. " run " .. path, { HOME = home })
    t:expect "neap> "
    for c in ("secret = secret + 1"):gmatch "." do
      t:type(c)
      t:expect "line"
    end
    t:type "\r"
    t:expect "line 060"
    t:expect "neap> "
    t:type "secret\r"
    t:expect "42\n"
    t:expect "neap> "
    t:type "spin(1e15)\r"
    t:expect "\n"
    build.run "sleep 0.1"
    t:type "\3"
    t:expect "interrupted"
    t:expect "neap> "
    t:type "\4"
    t:expect "after it\t42"
    assert.equal(0, t:wait())
    local whole = 0
    for n in t.seen:gmatch "line (%d%d%d) of background output, long enough to be split\r\n" do
      whole = whole + 1
      assert.equal(whole, tonumber(n))
    end
    assert.equal(60, whole)
    t:close()
  end)

  it("finds a simulation among the caller's locals and controls it #slow", function()
    local path = script("stopped.lua", [[
local sim = neap.sim { latency = "1ms" }
local ann = sim:join("chat", { stack = "lan", name = "ann" })
local bob = sim:join("chat", { stack = "lan", name = "bob" })
sim:run "3s"
neap.repl()
print("then", sim:now() / 1e6, bob.nakack.sent)
]])
    local input = build.write("typed.txt", "status()\nann:send 'x'\nrun '7ms'\nbob:view().id\n"
      .. "sim:now() == 3007e6\nhelp 'drop'\nstack(bob)[1]\n")
    local text, code = build.run(("timeout 20 %s run %s <%s"):format(build.neap, path, input))
    assert.equal(0, code)
    has(text, "  name  view       out/s  in/s")
    has(text, "true\n")
    has(text, "drop messages that match")
    has(text, "rsvp\n")
    has(text, "then\t3007\t")
  end)

  it("works inside a simulated coroutine but cannot advance time there #slow", function()
    local path = script("inside.lua", [=[
local sim = neap.sim { latency = "1ms" }
sim:join("chat", { stack = "lan", name = "ann" })
sim:spawn(function()
  local inner = 5
  neap.sleep "2s"
  neap.repl()
  print("inner", inner)
end)
sim:run "3s"
]=])
    local input = build.write("typed.txt", "inner = inner + 1\nrun '1s'\nann.name\nnow()\n")
    local text, code = build.run(("timeout 20 %s run %s <%s"):format(build.neap, path, input))
    assert.equal(0, code)
    has(text, "run: cannot be called from a coroutine or callback of the same simulation"
      .. "\nann\n2s\ninner\t6\n")
  end)

  it("evaluates Lua and shows help without any members #slow", function()
    local path = script("nobody.lua", "neap.repl() print 'end'")
    local input = build.write("typed.txt", "x = 20\nx + 1\nstatus()\nview()\n?udp\n")
    local text = build.run(("timeout 20 %s run %s <%s"):format(build.neap, path, input))
    has(text, "21\n" .. ("this REPL session has no members\n"):rep(2) .. "udp - ")
    has(text, "\nend\n")
  end)
end)
