-- More needs at a terminal, those that take a group of their own: other processes, 200 members.

local build = require "support.build"
local has = require("support.expect").has
local pty = require "support.pty"

describe("at a terminal #real", function()
  local home, started

  local function start(words, ready)
    local t = pty.start(build.neap .. " " .. words, { HOME = home, XDG_STATE_HOME = "",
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

  it("others are looked at, nothing is changed by that, and who is dead is a row", function()
    local run = "run --repl " .. build.write("needs.lua", ([[
      local neap = require "neap"
      neap.run(function()
        neap.join(%q, { stack = "lan", name = arg[1] })
        print "ready"
      end)]]):format(home:match "%w+$"))
    start(run .. " ann", "ready")
    local bob = start(run .. " bob", "ready")
    local t = start "repl --attach ann"
    for _, line in ipairs { "view(bob)", "why 'bob'", "diff(bob, ann)" } do
      has(t:ask(line), "bob runs elsewhere: on(")
    end
    for _, line in ipairs { "ann:send 'x'", "ann.stable.interval = '1s'", "ann:leave()" } do
      has(t:ask(line), "this prompt only reads")
    end
    t:type "all 'stable.interval'\r"
    t:expect "ann   20s\n  bob   20s\n"
    bob:close()
    t:type "all 'stable.interval'\r"
    t:expect "bob   no answer in 2s"
  end)

  it("^C ends a time in which nothing happens", function()
    local t = start "repl --nodes ann"
    t:type "kill(ann) run '1s' print('go' .. 'ne') run '100000h'\r"
    t:expect "gone"
    t:type "\3"
    t:expect "interrupted"
  end)

  it("Tab knows 200 members, and asks no table that raises", function()
    local t = start("run " .. build.write("needs.lua", [[
      local neap = require "neap"
      local sim = neap.sim {}
      for n = 1, 200 do sim:join("many", { stack = "bare", name = ("m%03dx"):format(n) }) end
      neap.repl()]]))
    t:ask "sprung = false"
    t:ask "trap = setmetatable({ real = 42 }, { __index = function() sprung = true error() end })"
    t:type "trap.none.\t\21trap.re\t, m199\t.name, sprung\r"
    t:expect '42\t"m199x"\tfalse\n'
    -- Time of the processor, which a busy machine does not stretch; editing and echo are in it.
    for _, row in ipairs { { "m19\t\t", "m198x" }, { "m077\t", "m077x" },
      { "m200x.udp.bad_cl\t", "bad_cluster" } } do
      t:ask "began = os.clock()"
      t:type(row[1])
      t:expect(row[2])
      t:type "\21print('to' .. 'ok', os.clock() - began)\r"
      t:expect "took"
      local seconds = tonumber(t:expect "\n")
      assert(seconds < 0.05, ("%q took %g s"):format(row[1], seconds))
    end
  end)

  it("hostile lines leave the prompt alive and the group as it was #once", function()
    local t = start "repl"
    local before = t:ask "members()"
    for number, line in ipairs(require("fuzz.repl").hostile) do
      if not line:find "rep%(1e[5-9]" then -- Floods take seconds: make fuzz-repl has them.
        t:type(("%s\r'alive ' .. %d\r"):format(line, number))
        t:expect("alive " .. number)
        t:expect "neap> "
        t.seen, t.from = "", 1
      end
    end
    has(t:ask "ann:send 'still here' run '1s'", "cho < ann: still here")
    assert.equal(before, t:ask "members()")
  end)
end)
