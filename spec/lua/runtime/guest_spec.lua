-- neap.start in another program: neap.fd and neap.step, several runs, errors, signals and forks.
-- Each case is a separate process of plain LuaJIT, whose host loop never wakes up by itself.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

local PRELUDE = [[
local ffi, neap = require "ffi", require "neap"
ffi.cdef "int poll(void *fds, unsigned long count, int ms); int fork(void), wait(int *);"
io.stdout:setvbuf "no"
local function is_readable(ms)
  local entry = ffi.new("struct { int fd; short events, revents; }", neap.fd(), 1)
  return ffi.C.poll(entry, 1, ms) == 1
end
local function run_until(condition)
  while not condition() do
    assert(is_readable(10000), "the descriptor did not become readable")
    neap.step()
  end
end
local function finish() while neap.step() do assert(is_readable(10000), "no wakeup") end end
local function settle() while is_readable(20) do neap.step() end end
-- The stack has no timers, so nothing hides a missed wakeup.
local function join(name, on_message)
  return neap.assert(neap.join(name, { stack = "bare", name = name,
    on = { message = on_message or function(msg) print(name, msg.body) end } }))
end
local function report(name) return { done = function(problem) print(name, "done", problem) end } end
]]

local function run(source) return build.script("guest.lua", PRELUDE .. source) end

local function prints(expected, source)
  assert.same({ expected:gsub(", ", "\n"):gsub(" ", "\t") .. "\n", 0 }, { run(source) })
end

describe("as a guest, Neap #real", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  it("wakes the host for timers and for each call that leaves work, and only then #slow", function()
    prints("slept, ann hello, spawned, ann done nil", [[
      local ann, resume
      local run = neap.start(function()
        neap.sleep "1ms"
        print "slept"
        ann = join "ann"
        neap.await(function(f) resume = f end)
      end, report "ann")
      run_until(function() return resume end)
      for index, call in ipairs {
        function() ann:send "hello" end,
        function() neap.spawn(print, "spawned") end,
        resume,
        function() neap.assert(neap.metrics.serve { port = 0 }) end,
        function() ann.stack:insert("discard", { above = "udp" }) end,
        function() run:stop() end,
      } do
        settle()
        call()
        assert(is_readable(0), index)
      end
      finish()
      assert(not is_readable(0))]])
  end)

  it("keeps the descriptor readable while a step has left work", function()
    prints("1000", [[
      local count = 0
      neap.start(function() while count < 1000 do count = count + 1; neap.sleep(0) end end)
      finish()
      print(count)]])
  end)

  it("does not wake the host for a call that only reads #slow", function()
    prints("true", [[
      local ann, steps = nil, 0
      neap.start(function()
        ann = neap.join("ann", { stack = "lan", with = { gms = { join_timeout = "50ms" } } })
      end)
      run_until(function() return ann end)
      repeat
        steps = steps + 1
        neap.step()
        ann.stable:held_back_by()
      until steps == 1000 or not is_readable(0)
      print(steps < 1000)]])
  end)

  it("keeps its descriptor from one run to the next", function()
    prints("one, two, true", [[
      local fd = neap.fd()
      neap.start(function() print "one" end, { done = function()
        neap.start(function() neap.sleep "1ms"; print "two" end)
      end })
      assert(is_readable(0))
      finish()
      print(fd == neap.fd())]])
  end)

  for name, drive in pairs { ["neap.step"] = "finish()", luv = "require('luv').run()" } do
    it("neither exits nor catches signals under " .. name .. " #slow", function()
      local text, status = run([[
        local function dispositions()
          return io.open("/proc/self/status"):read("*a"):match "SigIgn.-SigCgt:%s*%x+"
        end
        local before = dispositions()
        neap.start(function()
          join "ann"
          print(before == dispositions())
          error "first"
        end, { repl = true })
        neap.start(function() end, { done = function() error "second" end })
        ]] .. drive .. " print 'alive'")
      expect.has(text, "true\n", "first", "second", "alive\n")
      assert.equal(0, status)
    end)

    for ending, case in pairs {
      ["an error"] = { "error('failed', 0)", "error", "failed" },
      ["neap.stop"] = { "neap.stop()", "stop", "nil" },
      ["neap.stop in a handler"] = { "ann:on('message', function() neap.stop() end); ann:send 'x'",
        "stop", "nil" },
    } do
      it(("ends only one of several runs after %s, under %s #slow"):format(ending, name), function()
        prints(("ann hook %s, ann done %s, false true, bob alive, bob hook, bob done nil")
          :format(case[2], case[3]), ([[
          local ann, bob, has_ended, ticks = nil, nil, false, 0
          neap.start(function()
            ann = join "ann"
            neap.assert(neap.open_store("ann", { directory = %q }))
            neap.on_shutdown(function(reason) print("ann", "hook", reason) end)
            neap.spawn(function() while true do neap.sleep "1ms"; ticks = ticks + 1 end end)
            %s
          end, { done = function(problem) print("ann", "done", problem); has_ended = true end })
          neap.start(function()
            bob = join "bob"
            neap.on_shutdown(function() print("bob", "hook") end)
            repeat neap.sleep "1ms" until has_ended
            print(ann:is_open(), bob:is_open())
            neap.assert(neap.open_store("ann", { directory = %q }))
            local last = ticks
            neap.sleep "5ms"
            assert(ticks == last)
            bob:on("message", function(msg) print("bob", msg.body); neap.stop() end)
            bob:send "alive"
          end, report "bob")
          %s]]):format(build.scratch .. "/guest", case[1], build.scratch .. "/guest", drive))
      end)
    end
  end

  it("fails a run whose main function returns a failure", function()
    assert.equal("timeout: late\n",
      (run "neap.start(function() return nil, 'timeout', 'late' end, { done = print }) finish()"))
  end)

  it("gives the error of a handler to its own run", function()
    local text = run [[
      local ann = neap.start(function() join("ann", function() error("bad", 0) end):send "x" end,
        { done = function(problem) print("ann", problem:match "[^\n]+") end })
      local bob = neap.start(function() join "bob" end, report "bob")
      settle()
      bob:stop()
      settle()
      ann:stop()
      finish()]]
    expect.has(text, "bob\tdone\tnil\nann\tann: bad\n")
  end)

  it("ends what a callback of the host has created with the last run", function()
    prints("ann done nil, true, hook, bob done nil, false closed", [[
      local ann = neap.start(function() join "ann" end, report "ann")
      local bob, cho = neap.start(function() join "bob" end, report "bob"), nil
      neap.spawn(function() cho = join "cho" end)
      neap.on_shutdown(function() print "hook" end)
      neap.log.configure { level = "off" }
      neap.spawn(error, "this error belongs to neither")
      settle()
      assert(select(2, pcall(neap.stop)):find "call the method stop")
      ann:stop()
      settle()
      print(cho:is_open())
      neap.stop()
      finish()
      print(cho:is_open(), (select(2, bob:spawn(print))))]])
  end)

  it("refuses a step inside its own code, and a start inside neap.run", function()
    expect.has(run [[
      neap.start(function() print(pcall(neap.step)) end)
      finish()
      neap.run(function() print(pcall(neap.start, print)) end)]],
      "step: cannot be called inside", "start: cannot be called inside neap.run")
  end)

  it("keeps nothing of runs that have ended", function()
    prints("nil", [[
      local channels = setmetatable({}, { __mode = "k" })
      neap.start(function() join "bob" end)
      for _ = 1, 3 do
        local ann
        neap.start(function()
          ann = join "ann"
          channels[ann] = true
          neap.on_shutdown(function() return ann end)
          neap.spawn(function() neap.sleep "1h"; return ann end)
          neap.stop()
        end, { done = function() return ann end })
        settle()
      end
      jit.flush() -- Compiled code refers to functions.
      for _ = 1, 6 do collectgarbage() end
      print((next(channels)))]])
  end)

  it("leaves its parent's luv loop and runs alone in a forked child #once", function()
    prints("child, parent alive, parent done nil", [[
      local uv, parent = require "luv", nil
      neap.start(function()
        parent = join("parent", function(msg) print("parent", msg.body); neap.stop() end)
        neap.await(type)
      end, report "parent")
      repeat uv.run "once" until parent
      if ffi.C.fork() == 0 then
        neap.start(function() print "child" end)
        for _ = 1, 10 do neap.step() end
        os.exit(0)
      end
      ffi.C.wait(nil)
      neap.spawn(function() neap.sleep "10ms"; parent:send "alive" end)
      local timer = uv.new_timer()
      timer:start(10000, 0, os.exit)
      timer:unref()
      uv.run()]])
  end)

  it("lets a forked child start members of its own #once", function()
    prints("true, parent alive", [[
      local count, parent = 0, nil
      local run = neap.start(function() parent = join "parent" end)
      settle()
      if ffi.C.fork() == 0 then
        for _, problem in ipairs {
          (select(3, parent:send "x")), (select(3, parent:send_batch { "x" })),
          (select(2, pcall(parent.leave, parent, { wait = false }))),
          (select(2, pcall(run.spawn, run, print))),
        } do
          count = count + (problem:find "a forked child cannot use" and 1 or 0)
        end
        assert(count == 4)
        neap.start(function()
          local child = join "child"
          print(child.address ~= parent.address)
          child:leave()
        end)
        finish()
        os.exit(0)
      end
      ffi.C.wait(nil)
      parent:send "alive"
      settle()]])
  end)
end)
