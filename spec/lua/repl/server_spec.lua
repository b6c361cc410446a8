-- Errors and slow readers of an attached REPL do not affect the service. After each case, the
-- service must still answer, and must exit with status 0.

local C = require "neap.base.cdef"
local build = require "support.build"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local has = require("support.expect").has_all
local pty = require "support.pty"

local SERVICE = [[
local neap = require "neap"
neap.run(function()
  neap.join(arg[1], { stack = "lan", name = "ann", with = { gms = { join_timeout = "50ms" } },
    on = { error = function() os.exit(3) end } })
  local G = _G
  function replace_global(name) -- The next line of input restores it.
    neap.spawn(function()
      local value = G[name]
      G[name] = 0.5
      neap.read_line()
      G[name] = value
      print "restored"
    end)
  end
  G.debited, G.credited = 0, 0
  function transfer(seconds)
    G.debited = G.debited + 1
    local deadline = os.clock() + seconds
    repeat until os.clock() > deadline
    G.credited = G.credited + 1
  end
  print "ready"
end, { repl = arg[2] })
]]

describe("a service with an attached REPL #real", function()
  local home, service

  local function command(input)
    return ("timeout 60 %s repl --write --attach %s/neap/%d <%s"):format(build.neap, home,
      service.pid, build.write(("server/%d.txt"):format(#input), input))
  end

  local function attach(input) return build.run(command(input)) end

  local function fails(input, ...)
    local text, code = attach(input)
    assert.equal(1, code, input .. ": " .. text)
    has(text, ...)
  end

  -- Runs `input` with a reader that starts only when a second session has seen it finish and has
  -- run `meanwhile`. Returns the client's errors and status, and the number of lines that arrived.
  local function read_late(input, meanwhile)
    return (build.run(("{ %s; echo status $? >&2; } | { %s >/dev/null; wc -l; }"):format(
      command(input .. " getfenv(0).printed_all = true"),
      command("repeat neap.sleep '10ms' until getfenv(0).printed_all\n" .. (meanwhile or "")))))
  end

  local function start(limit)
    home = build.temp_dir()
    service = pty.start(("%s run %s %s"):format(build.neap, build.write("server/main.lua", SERVICE),
      home:match "%w+$" .. " " .. limit), { XDG_RUNTIME_DIR = home, NEAP_LOG = "warning" })
    service:expect "ready"
  end

  before_each(function() start "20s" end)

  after_each(function()
    local text, code = "", 0
    if service.pid then
      text, code = attach "neap.stop()"
      if code == 0 then code = service:wait() end
    end
    service:close()
    build.run("rm -rf " .. home)
    assert.equal(0, code, text .. service.seen)
  end)

  it("survives global variables that break the REPL #slow", function()
    for _, name in ipairs { "load", "debug", "jit", "string", "collectgarbage", "os", "rawget",
      "tostring", "xpcall", "next", "unpack" } do
      attach(("replace_global %q"):format(name))
      local text, code = attach "neap.spawn(error, {})\nprint(view())"
      assert(code == 1 and text:find "%S", name .. ": " .. text)
      if name == "load" then has(text, "internal error in the REPL", "global 'load'") end
      if name == "string" then has(text, "internal error") end
      service:type "\n"
      service:expect "restored"
    end
  end)

  it("collects the sessions that have ended #slow", function()
    attach "package.loaded._G.sessions = setmetatable({}, { __mode = 'k' })"
    for _, input in ipairs { "status()", "why()", "error 'x'", "neap.sleep '1ms'", "trace()",
      "ann.stable.interval = '7s'", "diff(ann, 'lan')", "all(function(m) return m.name end)",
      "neap.spawn(function() co = coroutine.running() end)",
      "neap.spawn(function() co = coroutine.running() error 'x' end)" } do
      attach("sessions[_G] = true\n" .. input)
    end
    for _, input in ipairs { "watch(view)", "neap.await(function() end)" } do
      local client = pty.start(("%s repl --write --attach %s/neap/%d"):format(build.neap, home,
        service.pid), { HOME = home })
      client:expect "neap> "
      client:type("sessions[_G] = true; print(6 * 7); " .. input .. "\r")
      client:expect "42"
      client:close()
    end
    -- A closed session may still have a timer, for up to a second.
    has(attach("for _ = 1, 100 do jit.flush(); collectgarbage(); "
      .. "if not next(sessions) then return 'none left' end neap.sleep '50ms' end"), "none left")
  end)

  it("says how to change a global variable of the program", function()
    has(attach "package.loaded._G.MODE = 'old'\nMODE = 'new'", "MODE is set only in this session")
    has(attach "print(MODE)", "old")
  end)

  it("reports the errors of coroutines and callbacks to the client #slow", function()
    fails("neap.spawn(error, 'in a task')", "in a task")
    fails("require('neap').spawn(function() os.exit(4) end)", "os.exit is disabled")
    fails("neap.spawn(error, setmetatable({}, { __tostring = error }))", "cannot be converted")
    fails("setmetatable({}, { __tostring = function() error 'in print' end })", "in print")
    fails("ann:on('message', function() called = true; error 'in a callback' end)\n"
      .. "ann:send 'x'; repeat neap.sleep '1ms' until rawequal(true, _G.called)", "in a callback")
    attach "ann:send 'after its session'; neap.on_shutdown(function() error 'in a hook' end)"
    service:expect "in a callback"
  end)

  it("reports the error of a membership policy to the client #slow", function()
    fails("ann:on('membership', function() error 'in a policy' end)\n"
      .. "neap.join(ann.group, { stack = 'lan', name = 'bob' })", "in a policy")
  end)

  it("aborts a callback that blocks the event loop, but not one that waits #slow", function()
    service:close()
    start "200ms"
    local function deliver(body)
      return ("ann:on('message', function() %s end)\nann:send('x', { rsvp = 'delivery' })")
        :format(body)
    end
    fails(deliver "while true do end", "aborted")
    fails(deliver "neap.sleep '1ms'; while true do pcall(function() while true do end end) end",
      "aborted")
    fails("ann:serve('spin', function() while true do end end)\nann:call('ann', 'spin')", "aborted")
    has(attach(deliver "neap.sleep '250ms'; for _ = 1, 1e5 do end print 'finished'"), "finished")
  end)

  it("aborts only the session's own code, also if that calls the program #slow", function()
    service:close()
    start "100ms"
    fails("transfer(0.2); while true do end", "aborted")
    fails("while true do pcall(transfer, 0.03) end", "aborted")
    fails("load('while true do end', 'x', 't', {})()", "aborted")
    fails("setfenv(function() while true do end end, {})()", "aborted")
    has(attach "debited > 1, debited - credited", "true\t0")
  end)

  it("lets a function of the program exceed the limit on memory #slow", function()
    attach "package.loaded._G.fill = loadstring('local t = {} for n = 1, 300 do ' .. \z
      't[n] = n .. (\"x\"):rep(1e6) end is_filled = true')"
    attach "package.loaded._G.setfenv(fill, package.loaded._G)"
    fails("fill(); while true do end", "aborted: not enough memory")
    has(attach "is_filled", "true")
  end)

  it("lists and clears only the rules of the chosen group #slow", function()
    attach "neap.join('second', { stack = 'bare', name = 'ann' })\nuse 'second'\ndrop { to = 'x' }"
    fails("clear()", "choose one")
    local first = ("use %q\n"):format(home:match "%w+$")
    has(attach(first .. "rules()"), "no rules")
    has(attach(first .. "clear()\nuse()\nrules()"), "Group second\n", 'to="x"')
  end)

  it("traces only the chosen group, and else names the group of each line #slow", function()
    attach "neap.join('second', { stack = 'bare', name = 'ann' })"
    local SEND = "for _, row in ipairs(status()) do use { group = row.group } ann:send(row.group) "
      .. "end neap.sleep '200ms'"
    local text = attach("trace { layer = 'app' }\n" .. SEND)
    assert.matches("\nsecond: +[%d.]+ms ann +app +up [^\n]* 6 B\n", text)
    assert.matches("\n%w+: +[%d.]+ms ann +app +up [^\n]*nakack", text)
    text = attach("use 'second'; trace { layer = 'app' }; use()\n" .. SEND)
    assert.matches("ms ann +app +up [^\n]* 6 B\n", text)
    assert.is_nil(text:find "nakack", text)
  end)

  it("disconnects a client that breaks the protocol, and says why #slow", function()
    for _, bytes in ipairs { "\n", "run 1\n1", "hello 0\nhello 0\n", "hello 99999999\n" } do
      local fd, received = C.neap_unix_connect(("%s/neap/%d"):format(home, service.pid)), ""
      C.neap_unix_send(fd, bytes, #bytes)
      repeat
        assert(C.neap_bind_unix_wait(fd, 10000))
        local more = frames.read(fd, received)
        received = more or received
      until not more
      fs.close_fd(fd)
      has(received, "malformed")
    end
  end)

  it("delivers many megabytes to a paused reader, and serves others meanwhile #slow", function()
    assert.equal("status 0\n50000\n", read_late "for i = 1, 50000 do print(('x'):rep(199)) end")
  end)

  it("limits the unread output, and says that some was lost #slow", function()
    has(read_late "for i = 1, 1000 do print(('x'):rep(1e5), i) end", "output is incomplete",
      "32 MB", "status 1\n32")
  end)

  it("says that output is incomplete if the service ends first #slow", function()
    has(read_late("print(('x'):rep(9e6))", "neap.stop()"), "output is incomplete", "status 1")
    assert.equal(0, service:wait())
  end)

  it("survives a reader that goes away or fails #slow", function()
    build.run(command "for i = 1, 50000 do print(i) end" .. " | head -1")
    local text, code = build.run(command "1" .. " >/dev/full")
    assert.equal(1, code)
    has(text, "cannot write to standard output")
  end)
end)
