-- Tests that a REPL session can be reproduced from a recording.

local build = require "support.build"
local cli = require "neap.cli"
local has = require("support.expect").has
local pty = require "support.pty"
local replay = require "neap.sim.replay"
local session = require "neap.repl.session"
local simulated = require "neap.repl.simulated"
local syntax = require "neap.cli.syntax"

local function new_session()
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

local function file(suffix)
  local base = os.tmpname()
  os.remove(base)
  files[#files + 1] = base .. suffix
  return files[#files]
end

local function remove_files()
  while files[1] do os.remove(table.remove(files)) end
end

local function content(path)
  local text = build.read(path)
  return text
end

-- Calls f and returns its printed output and its result.
local function printed(f)
  local lines, before = {}, print
  rawset(_G, "print", function(text) lines[#lines + 1] = text end)
  local ok, result = pcall(f)
  rawset(_G, "print", before)
  if not ok then error(result, 0) end
  return table.concat(lines, "\n"), result
end

local function interrupt() require("ffi").C.kill(require("neap.core").pid(), 2) end

local INPUT = {
  'stop.when { member = "bob", layer = "nakack", type = "msg", body = "change me" }',
  'ann:send "change me"',
  'run "10ms"',
  'held.edit(1, { body = "changed" })',
  'run "10ms"',
  'ann.nakack.retransmission = "ack"',
  'ann:send("waits", { rsvp = true })',
  'bob.stack:insert(discard { up = 0.2 }, { above = "udp" })',
  'bob.stack:replace("discard", { "delay", up = "3ms" })',
  'undo()',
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

describe("a simulated REPL session", function()
  local self, eval
  before_each(function()
    self, eval = new_session()
  end)
  after_each(function()
    self.sim:close()
    remove_files()
  end)

  it("is recorded and replays to the same hash #slow", function()
    for _, text in ipairs(INPUT) do eval(text) end
    local path = file " 2.run"
    assert.equal(("recording written; play it with: neap replay '%s'"):format(path),
      eval(("record %q"):format(path)))
    local player = replay.open(replay.read(path))
    assert.equal("end", player:play())
    assert.is_true(player.same)
    assert.equal(self.sim:hash(), player.hash)
    player.sim:close()
  end)

  for what, text in pairs {
    ["Ctrl-C during a run"] = 'ann:send "x" trace { count = 1, print = interrupt } run "1h"',
    ["Ctrl-C between two runs"] = 'ann:send "x" interrupt() run "1h"',
    ["a predicate that raises"] = "n = 0 run_until(function() n = n + 1 assert(n < 4) end)",
    ["a predicate that sends"] = 'n = 0 run_until(function() n = n + 1 ann:send(n) '
      .. "return n > 5 end)",
    ["a trace that raises"] = 'trace { print = error } ann:send "x" run "1h"',
    ["a condition that sends"] = 'stop.when { layer = "nakack", member = "bob", times = 1, '
      .. 'where = function() return bob:send "y" end } ann:send "x" run "1s"',
    ["passing channels instead of names"] = "drop { from = ann, to = bob, times = 1 }",
    ["arguments that cannot be serialized"] = 'drop { to = print, ["end"] = 0/0 }',
  } do
    it("replays to the same hash after " .. what .. " #slow", function()
      self.env.interrupt = interrupt
      eval(text)
      eval 'ann:send "later" run "1s"'
      local player = replay.play(self.world.recorder:contents())
      assert.is_true(player.same)
      player.sim:close()
    end)
  end

  it("reports invalid paths and write errors", function()
    has(eval 'record "/dev/full"', "cannot write the recording: /dev/full")
    has(eval 'record "/nowhere/x.run"', "cannot write the recording: /nowhere")
    has(eval 'record(7)', "record: expected a file name, got number")
  end)
end)

describe("a session at a terminal #real", function()
  it("is reproduced by another process from its recording", function()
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
    for _, text in ipairs(INPUT) do t:eval((text:gsub("\n", " "))) end
    assert.truthy(t.seen:find("bob < ann: changed", 1, true))
    assert.truthy(t.seen:find("nakack.retransmission: nak -> ack", 1, true))
    assert.equal("false\n", t:eval "cho:is_open()")
    local run = file ".run"
    has(t:eval(("record %q"):format(run)), "recording written; play it with: neap replay ")
    local hash = t:eval "sim:hash()":match "%x+"
    local text, code = build.run(build.neap .. " replay " .. run)
    assert.equal(0, code, text)
    assert.truthy(text:find("with the same hash, " .. hash, 1, true), text)
  end)
end)

describe("neap replay", function()
  local path

  before_each(function()
    local self, eval = new_session()
    eval 'for i = 1, 3 do ann:send(i) run "10ms" end'
    eval 'settle()'
    path = file ".run"
    eval(("record %q"):format(path))
    self.sim:close()
  end)

  after_each(remove_files)

  it("reports whether the hash matches the recording #slow", function()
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

  it("opens a REPL at a given time or breakpoint #slow", function()
    local neap, stops = require "neap", {}
    local before = neap.repl
    finally(function() neap.repl = before end)
    function neap.repl(sim) -- luacheck: ignore
      stops[#stops + 1] = { at = sim:now(), stopped = tostring(sim:stopped()) }
      sim:settle()
      stops[#stops].hash = sim:hash()
    end
    local text = printed(function() return cli.main { "replay", path, "--until", "1215ms" } end)
    assert.truthy(text:find("paused at 1.215s", 1, true), text)
    assert.equal(1215e6, stops[1].at)
    text = printed(function()
      return cli.main { "replay", path, "--stop", 'member = "bob", layer = "nakack", body = "2"' }
    end)
    assert.truthy(text:find("bob, up into nakack: nakack msg #2 from ann", 1, true), text)
    assert.truthy(stops[2].stopped:find("bob, up into nakack", 1, true))
    assert.equal(stops[1].hash, stops[2].hash)
    assert.equal(2, #stops)
    printed(function() return cli.main { "replay", path, "--repl" } end)
    assert.equal(3, #stops)
  end)

  it("rejects invalid arguments", function()
    for text, args in pairs {
      ["unknown option '--untill'"] = { path, "--untill", "1s" },
      ["option '--until' requires an argument"] = { path, "--until" },
      ["option '--stop' must be a condition"] = { path, "--stop", "os.exit()" },
      ["cannot read the recording: /nowhere"] = { "/nowhere" },
      ["a time"] = { path, "--until", "2 parsecs" },
    } do
      local ok, err = pcall(function()
        local parsed, err = syntax.parse { "replay", unpack(args) }
        require("neap.cli.replay").main(parsed or error(err, 0))
      end)
      assert.is_false(ok)
      assert.truthy(err:find(text, 1, true), err)
    end
  end)
end)
