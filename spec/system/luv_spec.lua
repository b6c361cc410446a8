-- Neap and luv on one event loop. Each case is a separate process, because luv cannot be unloaded.

local build = require "support.build"
local expect = require "support.expect"
local namespace = require "support.namespace"

local PRELUDE = [[
local neap = require "neap"
-- The stack has no timers, so nothing hides a missed wakeup.
local function join(name, on_message)
  return neap.assert(neap.join("luv", { stack = "bare", name = name,
    with = { udp = { group = "239.7.7.22:7722" } }, on = { message = on_message or type } }))
end
local function after(milliseconds, f)
  local timer = require("luv").new_timer()
  timer:start(milliseconds, 0, function() timer:close() f() end)
end
]]

local function run(source)
  return build.run(("NEAP_LOG=error timeout -s KILL 30 %s run %s"):format(build.neap,
    build.write("luv/case.lua", PRELUDE .. source)))
end

local MODES = {
  { "neap.run, with luv loaded before", "require 'luv' neap.run(main)" },
  { "neap.run, with luv loaded by the main function", "neap.run(main)" },
  { "neap.start and uv.run", "neap.start(main) require('luv').run()" },
}

describe("luv #real #slow", function()
  setup(namespace.enter)
  teardown(namespace.leave)

  for _, mode in ipairs(MODES) do
    describe("under " .. mode[1], function()
      local function run_main(body)
        return run(("local function main() local uv = require 'luv'\n%s\nend\n%s print 'returned'")
          :format(body, mode[2]))
      end
      local function prints(expected, body)
        assert.same({ expected .. "\nreturned\n", 0 }, { run_main(body) })
      end

      it("sends from a luv callback, and serves a socket opened in a message callback", function()
        prints("hello", [[
          local ann, bob = join "ann", nil
          bob = join("bob", function(msg)
            local socket = uv.new_udp()
            socket:bind("127.0.0.1", 0)
            socket:recv_start(function(_, data)
              print(data)
              socket:close()
              ann:close()
              bob:close()
            end)
            socket:try_send(msg.body, "127.0.0.1", socket:getsockname().port)
          end)
          after(20, function() ann:send "hello" end)]])
      end)

      it("keeps running after the program has closed all handles with uv.walk", function()
        prints("closed 1\nhello", [[
          local ann = join("ann", function(msg) print(msg.body) neap.stop() end)
          uv.new_timer():start(1, 0, function()
            local count = 0
            uv.walk(function(handle) count = count + 1 handle:close() end)
            print("closed " .. count)
            after(1, function() ann:send "hello" end)
          end)]])
      end)

      it("keeps running while a luv handle is active, but not for an unreferenced one", function()
        prints("slept", [[
          local unreferenced = uv.new_timer()
          unreferenced:start(3600e3, 0, error)
          unreferenced:unref()
          after(20, function()
            neap.spawn(function()
              neap.await(function(resume) after(1, resume) end)
              print "slept"
            end)
          end)]])
      end)

      it("passes all arguments of a callback to neap.await", function()
        prints("nil\tdirectory\n5", [[
          local err, stat = neap.await(function(resume) uv.fs_stat("/", resume) end)
          print(err, stat.type)
          print(select("#", neap.await(function(resume) resume(1, 2, 3, 4, nil) resume() end)))]])
      end)

      it("runs luv callbacks on the main thread", function()
        prints("nil", [[
          uv.new_work(function() end, function() print((coroutine.running())) end):queue()]])
      end)

      it("does not poll while idle", function()
        prints("true", [[
          local ann = neap.assert(neap.join("luv", { stack = "lan", on = { message = type },
            with = { udp = { group = "239.7.7.22:7722" }, gms = { join_timeout = "50ms" } } }))
          local iterations, check = 0, uv.new_check()
          check:start(function() iterations = iterations + 1 end)
          neap.sleep "1s"
          print(iterations < 20 or iterations)
          check:close()
          ann:close()]])
      end)

      it("serves luv during a flood of messages", function()
        prints("served", [[
          local received, done = 0, false
          local ann, bob = join "ann", join("bob", function() received = received + 1 end)
          after(20, function() done = true end)
          while not done or received == 0 do ann:send "x" end
          print "served"
          ann:close()
          bob:close()]])
      end)

      it("serves Neap while luv is always busy", function()
        prints("served", [[
          local idle, ann = uv.new_idle(), join "ann"
          idle:start(function() end)
          neap.sleep "5ms"
          local bob
          neap.await(function(resume) bob = join("bob", resume) ann:send "x" end)
          print "served"
          idle:close()
          ann:close()
          bob:close()]])
      end)

      it("rejects a call that waits directly in a luv callback", function()
        local output = run_main "after(0, function() print(pcall(neap.sleep, '1ms')) end)"
        expect.has(output, "sleep may yield and cannot be called directly in a luv callback")
      end)

      it("reports a deadlock once neither loop has anything to wait for", function()
        local output, status = run_main "after(5, function() print 'timer' end) neap.await(type)"
        assert.truthy(output:find "^timer\n.*deadlock", output)
        assert.equal(1, status)
      end)

      it("ends with the error of the main function although a handle is active", function()
        local output, status = run_main "after(3600e3, error) error 'failed'"
        assert.truthy(output:find "^neap: [^\n]*case.lua:%d+: failed\n", output)
        assert.equal(1, status)
      end)
    end)
  end

  for name, action in pairs { send = "ann:send 'x'", spawn = "neap.spawn(finish)" } do
    it("notices a " .. name .. " in the last callback before luv blocks", function()
      assert.same({ "woken\n", 0 }, { run(([[
        local uv = require "luv"
        local function finish() print "woken" neap.stop() end
        local prepare, ann, is_due = uv.new_prepare(), nil, false
        prepare:start(function() -- It was started before Neap's handle, so it runs after it.
          if is_due then is_due = false %s end
        end)
        neap.run(function()
          ann = join "ann"
          join("bob", finish)
          uv.new_timer():start(100, 0, function() is_due = true end)
        end)]]):format(action)) })
    end)
  end

  it("passes the error of neap.start to `done`, and lets luv continue", function()
    assert.same({ "failed\nnil\n", 0 }, { run [[
      neap.start(function() error("failed", 0) end, { done = function(problem)
        print(problem)
        after(1, function() neap.start(function() end, { done = print }) end)
      end })
      require("luv").run()]] })
  end)

  for _, caller in ipairs { "neap.spawn(close_all)", "after(1, close_all)" } do
    it("raises an error if its handles are closed anyway by " .. caller, function()
      local output, status = run(([[
        local walk = require("luv").walk
        local function close_all() walk(function(h) return h:is_closing() or h:close() end) end
        neap.run(function() join "ann" %s end)]]):format(caller))
      expect.has(output, "neap.run: the program has closed Neap's luv handles")
      assert.equal(1, status)
    end)
  end

  for _, redirection in ipairs { "<&-", ">&-", "2>&-", "<&- >&- 2>&-" } do
    it("runs with a closed standard descriptor: " .. redirection, function()
      for _, first in ipairs { "", "require 'luv'" } do
        local path = build.write("luv/case.lua",
          PRELUDE .. first .. " neap.run(function() join('ann'):leave() end)")
        assert.same({ "", 0 }, { build.run(("NEAP_LOG=error timeout 30 sh -c 'exec %s run %s %s'")
          :format(build.neap, path, redirection)) })
      end
    end)
  end

  it("does not nest neap.start and neap.run", function()
    expect.has(run "neap.start(function() end) neap.run(print)", "run: cannot be called inside")
  end)

  it("is not needed", function()
    assert.same({ "false\nstarted\n", 0 }, { run [[
      package.cpath = ""
      neap.run(function() print((pcall(require, "luv"))) neap.sleep "1ms" end)
      neap.start(function() print "started" end)
      repeat until not neap.step()]] })
  end)
end)

describe("a run that fails #real #slow", function()
  it("removes its handles from luv's loop", function()
    assert.same({ "false\tinterrupted\ntimer\n", 0 }, { run [[
      local uv = require "luv"
      local uv_run = uv.run
      function uv.run() error("interrupted", 0) end
      print(pcall(neap.run, function() neap.sleep "1h" end))
      after(20, function() print "timer" end)
      uv_run()]] })
  end)

  it("closes its world if it cannot start", function()
    assert.same({ "false\tboom\ntrue\n", 0 }, { run [[
      local world
      require("neap.repl.server").open = function(w) world = w error("boom", 0) end
      print(pcall(neap.run, print, { repl = true }))
      print(world.finished)]] })
  end)

  it("still exits with the status that os.exit was given", function()
    assert.same({ "neap: cannot leave: boom\n", 7 }, { run [[
      neap.run(function()
        require("neap.runtime.loop").active.world.drive = function() error("boom", 0) end
        pcall(os.exit, 7, true) -- Closes the Lua state, for LeakSanitizer.
      end)]] })
  end)
end)

describe("neap.start in a coroutine #real", function()
  it("does not leave luv with a thread that is freed", function()
    local script = build.write("start_in_coroutine.lua", [[
      local neap = require "neap"
      coroutine.wrap(function() neap.start(function() neap.sleep "1ms"; print "ran" end) end)()
      collectgarbage()
      local filler = {}
      for size = 1, 2000 do filler[size] = ("x"):rep(size % 500) .. size end
      require("luv").run()]])
    assert.same({ "ran\n", 0 }, { build.run(build.neap .. " run " .. build.quote(script)) })
  end)
end)
