-- Terminal tests of the REPL that each need their own group, such as several processes.

local build = require "support.build"
local has = require("support.expect").has
local pty = require "support.pty"

describe("a REPL with its own group #real", function()
  local home, started

  local function start(args, ready)
    local t = pty.start(build.neap .. " " .. args, { HOME = home, XDG_STATE_HOME = "",
      XDG_RUNTIME_DIR = home })
    table.insert(started, t)
    t:expect(ready or "neap> ")
    return t
  end

  before_each(function() home, started = build.run("mktemp -d"):match "%S+", {} end)
  after_each(function()
    for _, t in ipairs(started) do t:close() end
    build.run("rm -rf " .. home)
  end)

  it("inspects remote members read-only and reports those that do not respond #slow", function()
    local run = "run --repl " .. build.write("terminal.lua", ([[
      local neap = require "neap"
      neap.run(function()
        neap.join(%q, { stack = "lan", name = arg[1] })
          :expose("stock", function() return { owner = "shop of " .. arg[1] } end)
        print "ready"
      end)]]):format(home:match "%w+$"))
    start(run .. " ann", "ready")
    local bob = start(run .. " bob", "ready")
    local t = start "repl --attach ann"
    for line, expected in pairs { ["view(bob)"] = "coordinator", ["stack 'bob'"] = "nakack",
      ["bob.stock.owner"] = "shop of bob" } do
      t:type(line .. "\r")
      t:expect(expected)
    end
    t:type "use 'bob'\r"
    t:expect "using bob; exposes stock"
    t:expect "bob>"
    t:type "stoc\t.owner\r"
    t:expect "shop of bob"
    t:type "use()\r"
    t:expect "neap>"
    for _, line in ipairs { "why(bob)", "why 'bob'" } do has(t:eval(line), "bob is not stuck") end
    for _, line in ipairs { "ann:send 'x'", "ann.stable.interval = '1s'", "ann:leave()" } do
      has(t:eval(line), "this REPL is read-only")
    end
    has(t:eval "bob.stable.interval = '1s'", "this REPL is read-only")
    t:type "journal 'bob'\r"
    t:expect "nothing was set"
    t:type "all 'stable.interval'\r"
    t:expect "ann   20s\n  bob   20s\n"
    bob:signal(19) -- SIGSTOP. A member that exits would be excluded at once.
    t:type "all 'stable.interval'\r"
    t:expect "bob   timed out after 2s"
    bob:signal(18) -- SIGCONT
  end)

  it("keeps the assignment of a secret out of the history, also if attached #slow", function()
    local stack = build.write("terminal_vault.lua", [[
      return extend("lan", { before("rsvp", require "neap".layer "vault" { doc = "Has a secret.",
        attrs = { require "neap".param { "password", default = "", secret = true, live = "now",
          doc = "A secret." } } } {}) })]])
    start("run --repl " .. build.write("terminal.lua", ([[
      local neap = require "neap"
      neap.run(function()
        neap.join(%q, { stack = %q, name = "ann" })
        print "ready"
      end)]]):format(home:match "%w+$", stack)), "ready")
    for index, args in ipairs { "repl " .. stack, "repl --attach ann --write" } do
      local t = start(args)
      t:eval "ann.vault.password = 'S3CRET'"
      t:eval("x = " .. index)
    end
    assert.equal("x = 1\nx = 2\n", (build.run(("cat %s/.local/state/neap/history/*"):format(home))))
  end)

  it("attaches without waiting for a stopped process, and detects a namesake #slow", function()
    local run = "run --repl " .. build.write("terminal.lua", [[
      local neap = require "neap"
      neap.run(function()
        neap.join(arg[1], { stack = "bare", name = arg[2] })
        print "ready"
      end)]]) .. " " .. home:match "%w+$"
    local function attach(name, seconds)
      return build.run(("echo 6 \\* 7 | XDG_RUNTIME_DIR=%s timeout %d %s repl --attach %s")
        :format(home, seconds, build.neap, name))
    end
    local bob, stopped = start(run .. " bob", "ready"), {}
    finally(function() for _, t in ipairs(stopped) do t:signal(18) end end) -- SIGCONT
    for index = 1, 2 do
      stopped[index] = start(run .. " cho", "ready")
    end
    has(attach("cho", 20), "several processes match")
    for _, t in ipairs(stopped) do t:signal(19) end -- SIGSTOP
    -- The limit is the time for which the client waits for a hello.
    for _, name in ipairs { "bob", bob.pid } do assert.same({ "42\n", 0 }, { attach(name, 3) }) end
    has(attach("cho", 20), "is not responding")
  end)

  it("interrupts an idle simulation on Ctrl-C", function()
    local t = start "repl --nodes ann"
    t:type "kill(ann) run '1s' print('go' .. 'ne') run '100000h'\r"
    t:expect "gone"
    t:type "\3"
    t:expect "interrupted"
  end)

  it("completes among 200 members quickly and without calling __index #slow", function()
    local t = start("run " .. build.write("terminal.lua", [[
      local neap = require "neap"
      local sim = neap.sim {}
      for n = 1, 200 do sim:join("many", { stack = "bare", name = ("m%03dx"):format(n) }) end
      neap.repl()]]))
    t:eval "sprung = false"
    t:eval "trap = setmetatable({ real = 42 }, { __index = function() sprung = true error() end })"
    t:type "trap.none.\t\21trap.re\t, m199\t.name, sprung\r"
    t:expect '42\t"m199x"\tfalse\n'
    -- Measure CPU time, which does not depend on machine load. It includes editing and echo.
    for _, case in ipairs { { "m19\t\t", "m198x" }, { "m077\t", "m077x" },
      { "m200x.udp.bad_cl\t", "bad_cluster" } } do
      t:eval "began = os.clock()"
      t:type(case[1])
      t:expect(case[2])
      t:type "\21print('to' .. 'ok', os.clock() - began)\r"
      t:expect "took"
      local seconds = tonumber(t:expect "\n")
      assert(seconds < 0.05, ("%q took %g s"):format(case[1], seconds))
    end
  end)

  it("survives awkward input without affecting the group #once #slow", function()
    local t = start "repl"
    local function views() return (t:eval "status()":gsub("(%(%d%))[^\n]*", "%1")) end
    local before = views()
    for number, line in ipairs(require("long.fuzz.repl").awkward) do
      if not line:find "rep%(1e[5-9]" then -- Huge outputs are slow; the fuzzer covers them.
        t:type(("%s\r'alive ' .. %d\r"):format(line, number))
        t:expect("alive " .. number)
        t:expect "neap> "
        t.seen, t.from = "", 1
      end
    end
    has(t:eval "ann:send 'still here' run '1s'", "cho < ann: still here")
    assert.equal(before, views())
  end)
end)
