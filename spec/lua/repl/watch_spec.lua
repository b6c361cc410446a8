-- The command `watch` in a simulation and through a pipe. screen_spec.lua covers terminals.

local C = require "neap.base.cdef"
local build = require "support.build"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local has = require("support.expect").has
local pty = require "support.pty"
local repl_session = require "support.repl_session"

local function count(text, pattern) return select(2, text:gsub(pattern, "")) end

describe("watch in a simulation", function()
  local t

  before_each(function()
    t = repl_session.new { "ann", "bob" }
    t:eval [[n = 0; bob:on("message", function() n = n + 1 end)
      neap.spawn(function() while true do ann:send "x"; neap.sleep "20ms" end end)]]
    t.sim:run "10ms"
  end)
  after_each(function() t:close() end)

  it("advances time by the interval and shows the rates of counters #slow", function()
    assert.matches("^3.01s  every 500ms: ann.nakack.sent\n%d+\n3.51s .*\n%d+ %(%+50/s%)$",
      (t:eval "watch('ann.nakack.sent', { interval = '500ms', count = 2 })"))
    assert.equal(3.51e9, t.sim:now())
    assert.matches("ann +%d+ %(%+50/s%)\n  bob +%d+ %(%+0/s%)$",
      (t:eval "watch([[all 'nakack.sent']], { count = 2 })"))
    has(t:eval "watch(function() return { got = n } end, { count = 2 })", " (+50/s) }")
    assert.matches("received=%d+%(%+50/s%)", (t:eval "watch('bob.nakack:windows()', '100ms')"))
  end)

  it("shows the metrics of a layer, with rates for counters only #slow", function()
    for _, subject in ipairs { "'ann.nakack'", "ann.nakack", "[[on('ann', 'nakack')]]" } do
      local text = t:eval(("watch(%s, { count = 2 })"):format(subject))
      assert.matches("\n  sent +%d+ +%+50/s\n", text)
      assert.matches("\n  current_seqno +%d+\n.*counters are 0%)$", text)
      assert(not text:find "xmit_interval", text)
    end
    assert(not t:eval("watch 'ann.nakack.current_seqno'"):find "/s")
  end)

  it("ends after ten frames without a terminal, or at a breakpoint #slow", function()
    assert.equal(10, count(t:eval "watch(why)", "every 1s: why%(%)"))
    local text = t:eval "stop.when { member = 'bob', layer = 'nakack' }; watch 'n'"
    assert.equal(1, count(text, "every 1s"))
    has(text, "stopped at")
  end)

  it("raises an error of the first frame and shows later ones", function()
    has(t:eval "watch 'ann.nakack.snet'", "did you mean 'sent'")
    assert.is_true(t:failed())
    has(t:eval "watch([[assert(now() < '3.5s', 'too late')]], { count = 2 })", "error: ")
    assert.is_false(t:failed())
  end)

  it("explains invalid arguments", function()
    for input, expected in pairs {
      ["watch(ann.nakack.sent)"] = 'already evaluated (number); write watch "ann.nakack.sent"',
      ["watch(all 'nakack.sent')"] = "already evaluated (table)",
      ["watch()"] = "got nothing",
      ["watch 'x ='"] = "is not an expression",
      ["watch('n', { interval = 0 })"] = "option 'interval' must be a duration",
      ["watch('n', { count = 0.5 })"] = "option 'count' must be a positive integer",
      ["watch('n', { every = '1s' })"] = "unknown option 'every'",
      ["coroutine.wrap(function() watch 'n' end)()"] = "must be called at the prompt",
    } do
      has(t:eval(input), expected)
    end
  end)
end)

describe("watch in a running process #real #slow", function()
  local home, service

  local function attach(arguments, input)
    return build.run(("XDG_RUNTIME_DIR=%s timeout 20 %s repl --attach %s < %s"):format(home,
      build.neap, arguments, build.write("watch/typed.txt", input .. "\n")))
  end

  setup(function()
    home = build.temp_dir()
    service = pty.start(("%s run %s %s"):format(build.neap, build.write("watch/service.lua", [[
      local neap = require "neap"
      stats = { frames = 0 }
      neap.run(function()
        local ann = neap.join(arg[1], { stack = "lan", name = "ann" })
        ann:on("message", function() end)
        print "ready"
        while true do ann:send "x"; neap.sleep "5ms" end
      end, { repl = "500ms" })]]), home:match "%w+$"), { XDG_RUNTIME_DIR = home })
    service:expect "ready"
  end)
  teardown(function()
    service:close()
    build.run("rm -rf " .. home)
  end)

  it("outlasts the time limit of a read-only session, while the application runs", function()
    local text, code = attach("", "watch('ann.nakack.sent', { interval = '200ms', count = 5 })\n42")
    assert.same({ 0, 5 }, { code, count(text, "every 200ms") }, text)
    assert.matches("%(%+[1-9][%d.]*/s%)\n42\n$", text)
    has(attach("", "watch [[ann:send 'x']]"), "this REPL is read-only")
  end)

  it("aborts a later frame that blocks the event loop", function()
    has(attach("", "n = 0; watch(function() n = n + 1; while n > 1 do end end, '10ms')\n42"),
      "aborted: blocked the event loop")
  end)

  it("ends when its client vanishes", function()
    local fd = C.neap_unix_connect(build.run(("ls %s/neap/*"):format(home)):match "%S+")
    frames.writer(fd):write("hello", "write")
    frames.writer(fd):write("run", "watch(function() stats.frames = stats.frames + 1 end, '10ms')")
    attach("--write", "repeat neap.sleep '10ms' until stats.frames > 1")
    fs.close_fd(fd)
    assert.equal("0\n", (attach("--write",
      "before = stats.frames\nneap.sleep '100ms'\nstats.frames - before")))
  end)
end)
