-- Signals, shutdown hooks and the other ways in which a process exits.
--
-- The member under test, bob, is a separate process. The spec itself runs the coordinator, ann,
-- whose decisions tell whether bob asked to leave or was found to have crashed.

local build = require "support.build"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local namespace = require "support.namespace"
local neap = require "neap"
local processes = require "support.processes"

-- os.exit does not close the Lua state, whose objects LeakSanitizer would report.
local ENVIRONMENT = "NEAP_LOG=warning ASAN_OPTIONS=detect_leaks=0"

local PRELUDE = [[
local neap = require "neap"
local function join()
  local channel = neap.assert(neap.join("shutdown", { stack = "lan", name = "bob",
    with = { udp = { group = "239.7.7.21:7721" } }, on = { message = function() end } }))
  while #channel:view().members < 2 do neap.sleep "10ms" end
  return channel
end
print("pid " .. require("neap.core").pid())
]]

local function wait_until(what, condition)
  local deadline = neap.now() + 30e9
  while not condition() do
    assert(neap.now() < deadline, "timed out waiting for " .. what)
    neap.sleep "10ms"
  end
end

local Process = {}
Process.__index = Process

local function start(source, command)
  local path = build.write("shutdown/bob.lua",
    ("package.path, package.cpath = %q, %q\n"):format(package.path, package.cpath)
    .. PRELUDE .. source)
  build.write("shutdown/bob.lua.out", "")
  os.remove(path .. ".status")
  os.execute(("{ %s %s %s >%s.out 2>&1; echo $? >%s.status; } 2>/dev/null &")
    :format(ENVIRONMENT, command or build.neap .. " run", path, path, path))
  return setmetatable({ path = path }, Process)
end

function Process:output() return fs.read_file(self.path .. ".out") end

function Process:status() return tonumber(fs.read_file(self.path .. ".status") or "") end

function Process:await(line)
  wait_until(line, function() return self:output():find("\n" .. line .. "\n", 1, true) end)
end

function Process:signal(name)
  processes.shell(("kill -%s %s"):format(name, self:output():match "pid (%d+)" or ""))
end

-- Runs `source` as a process and calls act(process), if given. Returns the output and exit status
-- of the process, and whether it left the group.
local function run(source, act, options)
  options = options or {}
  local bob, removal
  finally(function()
    if bob and not bob:status() then bob:signal "KILL" end
  end)
  neap.run(function()
    local ann = neap.assert(neap.join("shutdown", { stack = "lan", name = "ann",
      with = { udp = { group = "239.7.7.21:7721" }, gms = { join_timeout = "50ms" } },
      on = { message = options.on_message or function() end, decision = function(decision)
        if decision.text:find "leave requested" then removal = "left" end
      end } }))
    bob = start(source, options.command)
    if act then act(bob) end
    wait_until("the exit", function() return bob:status() end)
    wait_until("a view without bob", function() return #ann:view().members == 1 end)
    ann:close()
  end)
  return bob:output(), bob:status(), removal == "left"
end

local function send(signal)
  return function(bob)
    bob:await "ready"
    bob:signal(signal)
  end
end

local SERVICE = [[
local function main()
  local channel = join()
  neap.on_shutdown(function() print "second hook" end)
  neap.on_shutdown(function(reason)
    neap.assert(channel:send("goodbye", { rsvp = true }))
    print("first hook " .. reason)
  end)
  print "ready"
  io.stdout:flush()
end
]]

describe("shutdown #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  for index, case in ipairs {
    { "TERM", 0, "neap.run", "neap.run(main)" },
    { "INT", 130, "neap.run", "neap.run(main)" },
    { "TERM", 0, "neap.run with luv", "require 'luv' neap.run(main)" },
    { "TERM", 0, "uv.run", "neap.start(main) require('luv').run()" },
  } do
    local tag = index == 1 and "" or " #slow"
    it(("calls the hooks and leaves on SIG%s in %s"):format(case[1], case[3]) .. tag, function()
      local output, status, left = run(SERVICE .. case[4] .. " print 'returned'", send(case[1]))
      expect.has(output, ("first hook SIG%s\nsecond hook\n"):format(case[1]))
      assert.falsy(output:find "returned", output)
      assert.same({ case[2], true }, { status, left })
    end)
  end
end)

describe("shutdown #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("leaves after a hook has closed all luv handles", function()
    local _, status, left = run(SERVICE .. [[
      local uv = require "luv"
      neap.on_shutdown(function() uv.walk(uv.close) end)
      neap.run(main)]], send "TERM")
    assert.same({ 0, true }, { status, left })
  end)

  for _, body in ipairs { "return {}", "return nil", "error {}" } do
    it("survives and reports an error object whose __tostring does: " .. body, function()
      local output, status, left = run(([[
        local bad = setmetatable({}, { __tostring = function() %s end })
        neap.run(function()
          join()
          neap.on_shutdown(function(reason) print("hook " .. reason) end)
          neap.on_shutdown(function() error(bad) end)
          neap.spawn(error, bad)
          neap.sleep "1ms"
          print "survived"
          error(bad)
        end)]]):format(body))
      expect.has(output, "survived\n")
      expect.has(output, "hook error\n")
      assert.equal(3, select(2, output:gsub("cannot be converted to a string", "")), output)
      assert.same({ 1, true }, { status, left })
    end)
  end

  it("reports such an error object if it is raised outside neap.run", function()
    local output, status = run "error(setmetatable({}, { __tostring = function() return {} end }))"
    expect.has(output, "neap: (the table result of __tostring cannot be converted to a string)")
    assert.equal(1, status)
  end)

  it("leaves on SIGTERM while the main function sends in an endless loop", function()
    local _, status, left = run([[neap.run(function()
      local channel = join()
      print "ready"
      while true do channel:send "x" end
    end)]], send "TERM")
    assert.same({ 0, true }, { status, left })
  end)

  it("catches no signal under luajit, unless asked to", function()
    local _, status, left = run(SERVICE .. "neap.run(main)", send "TERM", { command = "luajit" })
    assert.same({ 143, false }, { status, left })
    _, status, left = run(SERVICE .. "neap.run(main, { signals = true })", send "TERM",
      { command = "luajit" })
    assert.same({ 0, true }, { status, left })
  end)

  it("catches no signal with signals = false", function()
    local _, status, left = run(SERVICE .. "neap.run(main, { signals = false })", send "TERM")
    assert.same({ 143, false }, { status, left })
  end)

  it("catches no signal in a simulation after neap.run has returned", function()
    local _, status = run([[
      neap.run(function() end)
      local sim = neap.sim {}
      print "ready"
      while true do sim:run "1s" end]], send "TERM")
    assert.equal(143, status)
  end)

  for name, code in pairs { busy = "while true do end", blocked = "os.execute 'sleep 2'" } do
    it("exits on a second SIGINT while Lua is " .. name, function()
      local _, status = run(([[neap.run(function()
        join()
        neap.on_shutdown(function() print "in the hook" %s end)
        print "ready"
      end)]]):format(code), function(bob)
        send "INT"(bob)
        bob:await "in the hook"
        wait_until("the exit", function() -- A SIGINT that follows at once is a duplicate.
          bob:signal "INT"
          return bob:status()
        end)
      end)
      assert.equal(130, status)
    end)
  end

  -- Each step is a function of the member under test.
  local STEPS = [[
    local ffi, uv = require "ffi", require "luv"
    ffi.cdef "int raise(int); int dup2(int, int);"
    local function INT() ffi.C.raise(2) end
    local function TERM() ffi.C.raise(15) end
    local function pause() neap.sleep "150ms" end -- Longer than the window for duplicates.
    local function block() uv.sleep(3200) end -- Longer than a lost reader lets the loop block.
    local function lose_reader(fd, file)
      local pipe = uv.pipe()
      ffi.C.dup2(pipe.write, fd)
      uv.fs_close(pipe.read)
      for _ = 1, 3 do file:write "line\n" end
    end
    local function stdout() lose_reader(1, io.stdout) end
    local function stderr() lose_reader(2, io.stderr) end
    local stop = neap.stop
    neap.run(function()
      local channel = join()
      neap.on_shutdown(function(reason)
        for _, step in ipairs { %s } do step() end
        channel:send(reason)
      end)
      for _, step in ipairs { %s } do step() end
    end)]]

  for _, case in ipairs {
    { "INT, INT", "", "SIGINT", 130 },
    { "TERM", "pause, TERM, pause, TERM", "SIGTERM", 0 },
    { "INT", "TERM, pause, TERM", "SIGINT", 130 },
    { "TERM", "pause, INT", "SIGTERM", 130 },
    { "stop", "TERM, pause, INT", "stop", 130 },
    { "INT", "stdout, stderr", "SIGINT", 130 },
    { "TERM", "stdout, stderr", "SIGTERM", 0 },
    { "stop", "stdout, block, stdout, pause", "stop", 0 },
    { "stdout", "stdout", "SIGPIPE", 141 },
    { "stderr", "stderr", "SIGPIPE", 141 },
    { "stdout", "pause, INT", "SIGPIPE", 130 },
    { "stdout, TERM", "stdout", "SIGTERM", 0 },
  } do
    local before, during, reason, expected = unpack(case)
    it(("finishes a shutdown after {%s}, despite {%s}"):format(before, during), function()
      local received
      local output, status, left = run(STEPS:format(during, before), nil, {
        command = "env --default-signal=PIPE " .. build.neap .. " run",
        on_message = function(msg) received = msg.body end })
      assert.same({ expected, true, reason }, { status, left, received }, output)
    end)
  end

  it("exits with 0 although SIGTERM is repeated until the end", function()
    local _, status, left = run(SERVICE .. "neap.run(main)", function(bob)
      bob:await "ready"
      os.execute(("timeout 20 sh -c 'while kill -TERM %s; do :; done' 2>/dev/null &")
        :format(bob:output():match "pid (%d+)"))
    end)
    assert.same({ 0, true }, { status, left })
  end)

  it("leaves even if one hook fails and another never returns", function()
    local output, status, left = run([[neap.run(function()
      join()
      neap.on_shutdown(function() neap.sleep "1h" end)
      neap.on_shutdown(function() error "broken hook" end)
      print "ready"
    end, { shutdown_timeout = "2s" })]], send "TERM")
    expect.has(output, "broken hook")
    expect.has(output, "did not return within shutdown_timeout")
    assert.same({ 1, true }, { status, left })
  end)

  it("names a hook that takes too long and those that it skips, and fails", function()
    local output, status, left = run([[neap.run(function()
      join()
      neap.on_shutdown(assert(load("print 'not reached'", "@flush.lua")))
      neap.on_shutdown(assert(load("require('neap').sleep '1h'", "@slow.lua")))
      print "ready"
    end, { shutdown_timeout = "2s" })]], send "TERM")
    expect.has(output, "error shutdown: the shutdown hook at slow.lua:1 did not return within "
      .. "shutdown_timeout; skipped the hooks at flush.lua:1")
    assert.falsy(output:find "not reached", output)
    assert.same({ 1, true }, { status, left })
  end)

  -- Loses the multicasts of the member under test, but not its heartbeats.
  local LOSE_MULTICASTS = [[
    local channel = join()
    local drop = { "drop", when = "layer=nakack direction=down", as = "outage" }
    assert(channel.stack:insert(drop, { above = "udp" }))
    channel:send "last"
    print "ready"
  ]]

  for _, case in ipairs { { "SIGTERM", "", send "TERM" }, { "os.exit", "os.exit(0)" },
    { "a leave in the background", "channel:leave { wait = false, timeout = '1s' }" },
    { "a leave whose result is returned", "return channel:leave { timeout = '1s' }" } } do
    it("leaves in time, but fails, if a member does not confirm: " .. case[1], function()
      local source = "neap.run(function() %s %s end, { shutdown_timeout = '2s' })"
      local output, status, left = run(source:format(LOSE_MULTICASTS, case[2]), case[3])
      expect.has(output, "sent messages may be lost; not confirmed by ann")
      assert.same({ 1, true }, { status, left })
    end)
  end

  for _, case in ipairs { { "after the hooks", "" },
    { "in a hook", "neap.on_shutdown(function() assert(channel:leave()) end)" } } do
    it("outlasts an outage of over 5 s with a leave " .. case[1], function()
      local bodies = {}
      local _, status, left = run(([[neap.run(function() %s %s
        local uv = require "luv"
        uv.new_timer():start(6000, 0, function() assert(channel.stack:remove "outage") end)
      end)]]):format(LOSE_MULTICASTS, case[2]), send "TERM",
        { on_message = function(msg) table.insert(bodies, msg.body) end })
      assert.same({ 0, true, { "last" } }, { status, left, bodies })
    end)
  end

  it("gives up a leave that the group does not answer", function()
    local output, status = run([[neap.run(function()
      local channel = join()
      channel.gms.leave_timeout = "60s"
      print "ready"
    end, { shutdown_timeout = "100ms" })]], function(bob)
      send "TERM"(bob)
      local deadline = os.time() + 20 -- Ann answers nothing, as her event loop is blocked.
      while not bob:status() and os.time() < deadline do processes.shell "sleep 0.02" end
    end)
    expect.has(output, "error shutdown: could not leave within shutdown_timeout: shutdown/bob")
    assert.equal(1, status)
  end)

  it("warns if the program never runs the event loop after neap.start", function()
    expect.has(run "neap.start(print)", "the main function has not run")
    assert.falsy(run("neap.start(print) require('luv').run()"):find "has not run")
  end)

  describe("on SIGPIPE", function()
    local function shell(source, reader)
      local path = build.write("shutdown/pipe.lua", 'local neap = require "neap"\n' .. source)
      return (build.run(("{ %s timeout -s KILL 30 env --default-signal=PIPE %s run %s; "
        .. 'echo "status $?" >&2; } | %s'):format(ENVIRONMENT, build.neap, path, reader or "cat")))
    end

    local WRITE = [[
      local function write_to_closed_socket()
        local uv = require "luv"
        local ends, socket = uv.socketpair(), uv.new_pipe()
        socket:open(ends[1])
        uv.fs_close(ends[2])
        print(select(3, socket:try_write "x"))
        socket:close()
      end
    ]]

    it("lets a write to a closed socket fail, but only during the run", function()
      local output = shell(WRITE .. "neap.run(write_to_closed_socket) write_to_closed_socket()")
      assert.equal(1, select(2, output:gsub("EPIPE\n", "")), output)
      expect.has(output, "status 141")
    end)

    it("exits if the reader has gone and the program never returns to the event loop", function()
      expect.has(shell("neap.run(function() while true do print 'x' end end)", "head -n 1"),
        "status 141")
    end)

    it("survives a closed socket if it does not print to an output that has no reader", function()
      expect.has(shell(WRITE .. [[
        local uv = require "luv"
        local pipe = uv.pipe()
        require("ffi").cdef "int dup2(int, int);"
        require("ffi").C.dup2(pipe.write, 1)
        uv.fs_close(pipe.read)
        print = function(code) io.stderr:write(code, "\n") end
        neap.run(write_to_closed_socket)]]), "EPIPE\nstatus 0")
    end)

    it("leaves the default action to child processes", function()
      local output = shell [[neap.run(function()
        os.execute "sh -c 'kill -PIPE $$'; echo child $?"
      end)]]
      expect.has(output, "child 141")
    end)
  end)

  local TIMER = "require('luv').new_timer():start(0, 0, function() %s end)"
  for _, case in ipairs {
    { "an error in the main function", 1, "error 'failed'" },
    { "neap.stop", 0, "neap.stop()" },
    { "os.exit", 3, "os.exit(3)" },
    { "os.exit that closes the Lua state", 3, "os.exit(3, true)" },
    { "os.exit in the program's own coroutine", 3, "coroutine.wrap(os.exit)(3)" },
    { "os.exit in a message callback", 3, "channel:on('message', function() os.exit(3) end)" },
    { "os.exit in a luv callback", 3, TIMER:format "os.exit(3)" },
    { "neap.stop in a luv callback", 0, TIMER:format "neap.stop()" },
    { "an error in a luv callback", 255, TIMER:format "error 'failed'" },
  } do
    it("delivers earlier messages and leaves after " .. case[1], function()
      local received
      local output, status, left = run(("neap.run(function() local channel = join() "
        .. "channel:send 'last' %s end)"):format(case[3]), nil,
        { on_message = function(msg) received = msg.body end })
      assert.same({ case[2], true, "last" }, { status, left, received }, output)
    end)
  end

  it("leaves when the script ends after uv.stop", function()
    local _, status, left = run [[
      local uv = require "luv"
      neap.start(function() join() uv.stop() end)
      uv.run()]]
    assert.same({ 0, true }, { status, left })
  end)

  it("tells the hooks why a run has ended, and calls each once", function()
    local reasons = {}
    for _, main in ipairs { function() end, neap.stop, error, coroutine.yield } do
      neap.on_shutdown(function(reason) table.insert(reasons, reason) end)
      pcall(neap.run, main)
    end
    assert.same({ "done", "stop", "error", "error" }, reasons)
  end)

  it("ignores a hook that is registered in a simulation", function()
    local sim, called = neap.sim {}, false
    sim:spawn(neap.on_shutdown, function() called = true end)
    sim:run "1ms"
    sim:close()
    neap.run(function() end)
    assert.is_false(called)
  end)

  it("rejects invalid arguments", function()
    expect.fails("on_shutdown: expected a function, got nil", neap.on_shutdown)
    expect.fails("option 'signals' must be a boolean", neap.run, print, { signals = 1 })
    expect.fails("unknown option 'done'", neap.run, print, { done = print })
  end)

  it("still detects a deadlock while it catches signals", function()
    local output, status = run "neap.run(coroutine.yield)"
    expect.has(output, "deadlock")
    assert.equal(1, status)
  end)
end)
