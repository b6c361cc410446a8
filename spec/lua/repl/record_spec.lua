-- keep: a session at the prompt becomes a file that comes to the same: a kept run for
-- `neap replay`, a Lua script, or a spec of busted.

local build = require "support.build"
local cli = require "neap.cli"
local pty = require "support.pty"
local replay = require "neap.sim.replay"
local script = require "neap.repl.script"
local session = require "neap.repl.session"
local simulated = require "neap.repl.simulated"
local syntax = require "neap.cli.syntax"

local function prompt()
  local out = {}
  local self = assert(simulated { stack = "lan", nodes = "ann,bob,cho", seed = 3,
    print = function(text) out[#out + 1] = text end })
  return self, function(text)
    for index = #out, 1, -1 do out[index] = nil end
    session.run(self, text)
    return table.concat(out, "\n")
  end
end

local files = {}

local function file(ending)
  local base = os.tmpname()
  os.remove(base)
  files[#files + 1] = base .. ending
  return files[#files]
end

local function remove_files()
  while files[1] do os.remove(table.remove(files)) end
end

local function content(path)
  local f = assert(io.open(path))
  local text = f:read "*a"
  f:close()
  return text
end

local function busted(path)
  return (build.run(("luajit \"$(command -v busted)\" --ignore-lua -o spec/support/closing.lua %s")
    :format(path)))
end

-- What is printed while f runs.
local function printed(f)
  local lines, before = {}, print
  rawset(_G, "print", function(text) lines[#lines + 1] = text end)
  local ok, result = pcall(f)
  rawset(_G, "print", before)
  if not ok then error(result, 0) end
  return table.concat(lines, "\n"), result
end

local function interrupt() require("ffi").C.kill(require("neap.core").pid(), 2) end

local BY_HAND = {
  'stop.when { member = "bob", layer = "nakack", type = "msg", body = "change me" }',
  'ann:send "change me"',
  'run "10ms"',
  'held.edit(1, { body = "changed" })',
  'run "10ms"',
  'ann.nakack.retransmission = "ack"',
  'ann:send("waits", { rsvp = true })',
  'cut { from = "ann", to = "cho" }',
  'ann:nonsense()',
  'for i = 1, 3 do\n  local body = "while cut " .. i\n  ann:send(body)\nend',
  'bob:on("message", function(m) if m.body == "ping" then bob:send "pong" end end)',
  'bob:send "ping"',
  'step() step(bob)',
  'run "1s"',
  'kill "cho"',
  'do return ann:send "after all" end',
  'settle()',
}

describe("a session at the prompt", function()
  local self, say
  before_each(function()
    self, say = prompt()
  end)
  after_each(function()
    self.sim:close()
    remove_files()
  end)

  it("is kept, and replays to the same hash", function()
    for _, text in ipairs(BY_HAND) do say(text) end
    local path = file ".run"
    assert.equal("kept: neap replay " .. path, say(("record %q"):format(path)))
    local player = replay.open(replay.read(path))
    assert.equal("end", player:play())
    assert.is_true(player.same)
    assert.equal(self.sim:hash(), player.hash)
    player.sim:close()
  end)

  for what, text in pairs {
    ["^C while time runs"] = 'ann:send "x" trace { count = 1, print = interrupt } run "1h"',
    ["^C between two runs"] = 'ann:send "x" interrupt() run "1h"',
    ["a predicate that raises"] = "n = 0 run_until(function() n = n + 1 assert(n < 4) end)",
    ["a predicate that sends"] = 'n = 0 run_until(function() n = n + 1 ann:send(n) '
      .. "return n > 5 end)",
    ["a trace that raises"] = 'trace { print = error } ann:send "x" run "1h"',
    ["a condition that sends"] = 'stop.when { layer = "nakack", member = "bob", times = 1, '
      .. 'where = function() return bob:send "y" end } ann:send "x" run "1s"',
    ["members in place of names"] = "drop { from = ann, to = bob, times = 1 }",
    ["what is no data"] = 'drop { to = print, ["end"] = 0/0 }',
  } do
    it("replays to the same hash after " .. what, function()
      self.env.interrupt = interrupt
      say(text)
      say 'ann:send "later" run "1s"'
      local player = replay.play(self.world.recorder:contents())
      assert.is_true(player.same)
      player.sim:close()
    end)
  end

  it("is saved as a spec of what was typed", function()
    for _, text in ipairs(BY_HAND) do say(text) end
    local path = file "_spec.lua"
    assert.equal("saved: what was typed, which comes to the same hash",
      say(("save %q"):format(path)))
    local text = content(path)
    assert.truthy(text:find('held.edit(1, { body = "changed" })', 1, true), text)
    assert.truthy(text:find "meanwhile%(function%(%)\n +ann:send%(\"waits\"", text)
    assert.truthy(text:find "try%(function%(%)\n +ann:nonsense%(%)", text)
    assert.truthy(text:find(self.sim:hash(), 1, true))
    local body = text:match "(local function again.-\nend)\n"
    local its = assert(loadstring('local script = require "neap.repl.script"\n' .. body
      .. "\nreturn again()"))()
    assert.equal(self.sim:hash(), its.sim:hash())
    its.sim:close()
  end)

  it("is saved as a Lua script that says when it comes out otherwise", function()
    say 'ann:send "x"'
    say 'run "10ms"'
    local path = file ".lua"
    say(("save %q"):format(path))
    local text = content(path)
    assert(loadstring(text))()
    local ok, problem = pcall(assert(loadstring((text:gsub('send "x"', 'send "y"')))))
    assert.is_false(ok)
    assert.truthy(problem:find("it comes out otherwise", 1, true), problem)
  end)

  it("is saved as the kept run where typing it again comes out otherwise", function()
    say 'ann:send(tostring({}))' -- An address.
    say 'ann:send "]==]"'
    say 'run "10ms"'
    local path = file "_spec.lua"
    assert.truthy(say(("save %q"):format(path)):find("saved: the kept run", 1, true))
    local text = content(path)
    assert.truthy(text:find('{ "send", "ann", body = "table: 0x', 1, true), text)
    local body = text:match "(local function again.-\nend)\n"
    local player = assert(loadstring('local replay = require "neap.sim.replay"\n' .. body
      .. "\nreturn again()"))()
    assert.equal(self.sim:hash(), player.sim:hash())
    player.sim:close()
  end)

  it("is saved as the kept run where a chunk was interrupted", function()
    say 'ann:send "x"'
    table.insert(self.script.chunks, { text = "while true do end", how = "stopped" })
    local path = file ".lua"
    assert.truthy(say(("save %q"):format(path)):find("saved: the kept run", 1, true))
    assert(loadstring(content(path)))()
  end)

  it("is not saved where nobody can write", function()
    assert.truthy(say 'save "/dev/full"':find("cannot be saved: /dev/full", 1, true))
    assert.truthy(say 'record "/dev/full"':find("cannot write the recording: /dev/full", 1, true))
    assert.truthy(say 'save "/nowhere/x.lua"':find("cannot be saved: /nowhere", 1, true))
    assert.truthy(say 'record "/nowhere/x.run"':find("cannot write the recording: /nowhere", 1, true))
    assert.truthy(say 'save(7)':find("save takes the name of a file", 1, true))
  end)
end)

describe("a session at a terminal #real", function()
  it("is kept and saved, and comes to the same in other processes", function()
    local home = file ".home"
    build.run("mkdir " .. home)
    local t = pty.start(build.neap .. " repl --seed 3", { HOME = home, XDG_STATE_HOME = "",
      XDG_RUNTIME_DIR = home })
    finally(function()
      t:close()
      remove_files()
      build.run("rm -rf " .. home)
    end)
    t:expect "neap> "
    for _, text in ipairs(BY_HAND) do t:ask((text:gsub("\n", " "))) end
    assert.truthy(t.seen:find("bob < ann: changed", 1, true))
    assert.truthy(t.seen:find("nakack.retransmission nak -> ack", 1, true))
    assert.equal("false\n", t:ask "cho:is_open()")
    local run, spec = file ".run", file "_spec.lua"
    assert.truthy(t:ask(("record %q"):format(run)):find("kept: neap replay ", 1, true))
    assert.truthy(t:ask(("save %q"):format(spec)):find("saved: what was typed", 1, true))
    local hash = t:ask "sim:hash()":match "%x+"
    local text, code = build.run(build.neap .. " replay " .. run)
    assert.equal(0, code, text)
    assert.truthy(text:find("with the same hash, " .. hash, 1, true), text)
    text = busted(spec)
    assert.truthy(text:find("1 passed, 0 failed", 1, true), text)
    assert.truthy(content(spec):find(hash, 1, true))
  end)
end)

describe("script.run", function()
  it("raises what is wrong in it, and knows who has joined since", function()
    local options = { stack = "lan", nodes = "ann", seed = 1 }
    local ok, problem = pcall(script.run, options, function()
      ann:nonsense() -- luacheck: ignore
    end)
    assert.is_false(ok)
    assert.truthy(problem:find "nonsense")
    local self = script.run(options, function()
      -- luacheck: ignore
      join "bob"
      run "3s"
      bob:send "hi"
      found = bob:view().members[2]
    end)
    assert.equal("bob", self.env.found)
    self.sim:close()
    ok, problem = pcall(script.run, { nodes = "", stack = "lan" }, function() end)
    assert.is_false(ok)
    assert.truthy(problem:find "followed by names", problem)
  end)
end)

describe("neap replay", function()
  local path

  before_each(function()
    local self, say = prompt()
    say 'for i = 1, 3 do ann:send(i) run "10ms" end'
    say 'settle()'
    path = file ".run"
    say(("record %q"):format(path))
    self.sim:close()
  end)

  after_each(remove_files)

  it("says whether it comes to the same hash", function()
    local text, code = printed(function() return cli.main { "replay", path } end)
    assert.equal(0, code)
    assert.truthy(text:find "ends at [%d.]+s with the same hash, %x+$", text)
    local whole = content(path)
    local out = io.open(path, "w")
    out:write((whole:gsub('body = "2"', 'body = "two"')))
    out:close()
    text, code = printed(function() return cli.main { "replay", path } end)
    assert.equal(1, code)
    assert.truthy(text:find "with hash %x+, but the recording has %x+", text)
    out = io.open(path, "w")
    out:write((whole:gsub('{ "end".*$', "")))
    out:close()
    text, code = printed(function() return cli.main { "replay", path } end)
    assert.equal(0, code)
    assert.truthy(text:find "the recording is incomplete", text)
  end)

  it("stands still at a time or at an event, where the prompt is", function()
    local neap, there = require "neap", {}
    local before = neap.repl
    finally(function() neap.repl = before end)
    function neap.repl(sim) -- luacheck: ignore
      there[#there + 1] = { at = sim:now(), stopped = tostring(sim:stopped()) }
      sim:settle()
      there[#there].hash = sim:hash()
    end
    local text = printed(function() return cli.main { "replay", path, "--until", "1215ms" } end)
    assert.truthy(text:find("paused at 1.215s", 1, true), text)
    assert.equal(1215e6, there[1].at)
    text = printed(function()
      return cli.main { "replay", path, "--stop", 'member = "bob", layer = "nakack", body = "2"' }
    end)
    assert.truthy(text:find("bob, up into nakack: nakack msg #2 from ann", 1, true), text)
    assert.truthy(there[2].stopped:find("bob, up into nakack", 1, true))
    assert.equal(there[1].hash, there[2].hash)
    assert.equal(2, #there)
    printed(function() return cli.main { "replay", path, "--repl" } end)
    assert.equal(3, #there)
  end)

  it("says what it does not understand", function()
    for text, args in pairs {
      ["unknown option '--untill'"] = { path, "--untill", "1s" },
      ["option '--until' requires an argument"] = { path, "--until" },
      ["option '--stop' must be a condition"] = { path, "--stop", "os.exit()" },
      ["no kept run: /nowhere"] = { "/nowhere" },
      ["a time"] = { path, "--until", "2 parsecs" },
    } do
      local ok, problem = pcall(function()
        local parsed, err = syntax.parse { "replay", unpack(args) }
        require("neap.cli.replay").main(parsed or error(err, 0))
      end)
      assert.is_false(ok)
      assert.truthy(problem:find(text, 1, true), problem)
    end
  end)
end)
