-- Tests files that run as simulated processes: with sim:start, at the REPL and in scenarios.

local build = require "support.build"
local has = require("support.expect").has
local neap = require "neap"
local scenario = require "neap.scenario"
local session = require "neap.repl.session"
local simulated = require "neap.repl.simulated"

local at = scenario.at

local SERVICE = [[
local neap, store = require "neap", require "store"
neap.on_shutdown(function(reason)
  neap.sleep "10ms"
  print("hook", reason)
end)
neap.run(function()
  channel = neap.assert(neap.join("g", { stack = "lan", on = { message = function(msg)
    if msg.body == "stop" then return neap.stop() end
    if msg.body == "exit" then os.exit(3) end
    store.add(msg.body)
  end } }))
  while true do
    channel:send "1"
    neap.sleep "50ms"
  end
end)
print "after"
]]
local STORE = [[
total = 0
return { version = 1, add = function(text) total = total + text end }
]]

local directory, main, sim, lines

local function write(name, text)
  local file = assert(io.open(directory .. "/" .. name, "w"))
  file:write(text)
  file:close()
end

local function output() return table.concat(lines, "\n") end

local function collect(line) table.insert(lines, line) end

local function start(source, seed)
  if sim then sim:close() end
  write("main.lua", source)
  sim, lines = neap.sim { seed = seed or 1 }, {}
  sim.world.on_output = collect
  sim:start("ann", main)
  sim:start("bob", main)
end

local function collect_garbage()
  jit.flush() -- Compiled code refers to the functions that it has run.
  for _ = 1, 4 do collectgarbage() end
end

local function error_of(f, ...)
  local ok, problem = pcall(f, ...)
  assert.is_false(ok)
  return problem
end

before_each(function()
  directory, lines = build.temp_dir(), {}
  main = directory .. "/main.lua"
  write("main.lua", SERVICE)
  write("store.lua", STORE)
end)

after_each(function()
  if sim then sim:close() end
  sim = nil
  os.execute("rm -r " .. directory)
end)

describe("a file that sim:start runs", function()
  it("has its own globals, modules and name", function()
    write("extra.lua", "from_file = arg[1]")
    start [[
      require("store").add(#...)
      dofile((arg[0]:gsub("main", "extra")))
      loadstring "_G.from_string = from_file"()
      require("ffi").cdef "struct program_spec { int x; };"
      io.write(total, " ")
      io.stderr:write(from_string, "\n", tostring(package.loaded.store.version))
    ]]
    sim:run "1ms"
    assert.same({ "ann: 3 ann", "bob: 3 bob", "ann: 1", "ann: (exited)", "bob: 1",
      "bob: (exited)" }, lines)
    assert.is_nil(rawget(_G, "from_string"))
    assert.is_nil(package.loaded.store)
  end)

  it("has its own standard library and module searchers", function()
    start [[
      local neap = require "neap"
      function string.tagged(text) return arg[1] .. text end
      table.owner, getfenv(0).owner = arg[1], arg[1]
      table.insert(package.loaders, function() return function() return arg[1] end end)
      neap.sleep "1ms"
      io.write(("1"):tagged(), table.owner, getfenv().owner, require "virtual", "\n")
    ]]
    sim:run "2ms"
    has(output(), "ann: ann1annannann", "bob: bob1bobbobbob")
    assert.same({}, { rawget(string, "tagged"), rawget(table, "owner"), rawget(_G, "owner") })
    assert.is_false(pcall(require, "virtual"))
  end)

  it("writes numbers and string buffers as LuaJIT does", function()
    start [[
      local buffer = require("string.buffer").new():put "buf"
      io.write(buffer, buffer, " ", 1 / 3, " ", 2 ^ 53, " ", 1e100, " ", -1 / 0, " ", 7, "\n")
    ]]
    assert.equal("ann: bufbuf 0.33333333333333 9.007199254741e+15 1e+100 -inf 7", lines[1])
  end)

  it("writes a long line in many pieces", function()
    start [[
      for _ = 1, 20000 do io.write "0123456789" end
      io.write("\n\na\nb", "", "c")
    ]]
    sim:run "1ms"
    assert.equal("ann: " .. ("0123456789"):rep(20000), lines[1])
    assert.same({ "ann: ", "ann: a" }, { lines[2], lines[3] })
    has(output(), "ann: bc\nann: (exited)")
  end)

  it("can require a failed module again after clearing package.loaded", function()
    write("flaky.lua", "tries = (tries or 0) + 1; assert(tries > 1, 'not yet'); return tries")
    write("off.lua", "return false")
    start [[
      print(pcall(require, "flaky"))
      print(pcall(require, "flaky"))
      package.loaded.flaky = nil
      print(require "flaky", require "flaky", require "off")
    ]]
    has(lines[1], "not yet")
    has(lines[2], "loop or previous error loading module 'flaky'")
    assert.equal("ann: 2\t2\tfalse", lines[3])
  end)

  it("declares a text again if its arguments differ #slow", function()
    write("main.lua", [[
      local ffi = require "ffi"
      local text = "struct $ { $ items[$]; };"
      ffi.cdef(text, "program_spec_a", ffi.typeof "struct { char c; }", 3)
      ffi.cdef(text, "program_spec_b", ffi.typeof "int32_t", 5)
      io.write(ffi.sizeof "struct program_spec_a", " ", ffi.sizeof "struct program_spec_b", "\n")
    ]])
    -- In another process, because busted's own ffi.cdef skips a repeated text.
    has(build.run(("%s repl --program %s < /dev/null"):format(build.neap, main)),
      "ann: 3 20", "bob: 3 20")
  end)

  it("gets only its own metrics", function()
    start [[
      local neap = require "neap"
      neap.run(function()
        neap.join("g", { stack = "lan" })
        neap.sleep "1s"
        text = neap.metrics.text()
      end)
    ]]
    sim:run "4s"
    has(sim:globals("bob").text, 'member="bob"')
    assert.not_matches('member="ann"', sim:globals("bob").text, 1, true)
  end)

  it("is freed after a restart, and with its simulation #slow", function()
    start((SERVICE:gsub("store.add%(msg.body%)", 'worker = coroutine.running(); neap.sleep "1h"')))
    local globals = setmetatable({}, { __mode = "v" })
    sim:run "3s"
    globals.old = sim:globals "bob"
    sim:restart "bob"
    sim:run "3s"
    collect_garbage()
    assert.is_false(globals.old ~= nil)
    globals.new = sim:globals "bob"
    start ""
    collect_garbage()
    assert.is_false(globals.new ~= nil)
  end)

  it("is freed after it has exited while a coroutine sleeps", function()
    start 'local neap = require "neap"; neap.spawn(function() neap.sleep "1h" end); neap.sleep "1s"'
    local globals = setmetatable({ old = sim:globals "bob" }, { __mode = "v" })
    sim:run "2s"
    sim:restart "bob"
    collect_garbage()
    assert.is_false(globals.old ~= nil)
  end)

  it("can catch the error of its main function, and run again", function()
    start [[
      local neap = require "neap"
      if arg[1] == "ann" then return neap.sleep "1h" end
      local _, problem = pcall(neap.run, function()
        neap.spawn(function() neap.sleep "1s"; print "survived" end)
        error { code = 7 }
      end)
      neap.run(function() neap.sleep "2s"; print(problem.code) end)
    ]]
    has(error_of(sim.run, sim, "3s"), "main.lua:5:")
    assert.same({ "bob: 7", "bob: (exited)" }, lines)
  end)

  it("is read again at a restart, with its modules", function()
    start(SERVICE)
    write("store.lua", (STORE:gsub("version = 1", "version = 2")))
    sim:restart "bob"
    assert.equal(1, sim:globals("ann").require("store").version)
    assert.equal(2, sim:globals("bob").require("store").version)
    write("main.lua", "x = = 1")
    has(error_of(sim.restart, sim, "bob"), "cannot start bob: " .. main .. ":1:")
  end)

  it("calls its hooks, leaves and continues after neap.stop", function()
    start(SERVICE)
    sim:run "3s"
    local channel = sim:globals("ann").channel
    assert.same({}, lines)
    channel:send("stop", { to = "bob" })
    sim:run "500ms"
    assert.same({ "bob: hook\tstop", "bob: after", "bob: (exited)" }, lines)
    assert.same({ "ann" }, channel:view().members)
  end)

  it("ends alone at os.exit, whose failure status is an error", function()
    start(SERVICE)
    sim:run "3s"
    sim:globals("ann").channel:send("exit", { to = "bob" })
    has(error_of(sim.run, sim, "500ms"), "bob: " .. main .. ":9: os.exit with status 3")
    assert.same({ "bob: (exited)" }, lines)
    assert.same({ "ann" }, sim:globals("ann").channel:view().members)
  end)

  it("returns from neap.run once its last channel has closed", function()
    start [[
      local neap = require "neap"
      neap.run(function() channel = neap.join("g", { stack = "lan" }) end)
      print "after"
    ]]
    sim:run "3s"
    sim:globals("bob").channel:close()
    sim:run "1ms"
    assert.same({ "bob: after", "bob: (exited)" }, lines)
  end)

  it("shuts down after an error in its main function, and reports it once", function()
    start [[
      local neap = require "neap"
      neap.on_shutdown(function(reason) print(reason); neap.sleep "1s" end)
      neap.run(function() assert(arg[1] == "ann", "broken"); neap.sleep "1h" end)
      print "after"
    ]]
    has(error_of(sim.run, sim, "1ms"), "broken")
    sim:run "2s"
    assert.same({ "bob: error", "bob: (exited)" }, lines)
  end)

  it("gets the time and random numbers from the simulation", function()
    local function run(seed)
      start([[require("neap").sleep "90s"; print(os.date "!%F %T", os.clock(), math.random(1e6))]],
        seed)
      sim:run "100s"
      return output()
    end
    has(run(1), "ann: 2025-01-01 00:01:30\t90\t")
    assert.not_equal(lines[1]:match "%d+$", lines[2]:match "%d+$")
    assert.equal(run(1), run(1))
    assert.not_equal(run(1), run(2))
  end)

  it("has its own log level, and skips the metrics server", function()
    start [[
      local neap = require "neap"
      neap.log.configure { level = arg[1] == "ann" and "error" or "info" }
      neap.log.info("ready", { port = 80 })
      neap.metrics.serve():close()
    ]]
    local note = ": (metrics.serve is skipped in a simulation)"
    assert.same({ "ann" .. note, "bob" .. note }, { lines[1], lines[3] })
    assert.matches("^bob: .* info app: ready port=80$", lines[2])
  end)

  it("is told what cannot be simulated", function()
    for source, message in pairs {
      ['require "luv"'] = "main.lua:1: luv cannot be simulated",
      ["io.write(true)"] = "main.lua:1: bad argument #1 to 'write' (string expected, got boolean)",
      ['require("neap").stop()'] = "stop: must be called inside neap.run",
      ["io.read()"] = "io.read cannot be simulated",
      ["io.stdin:read()"] = "io.stdin cannot be simulated",
      ["io.lines()"] = "io.lines() cannot be simulated",
      ['require("neap").read_line()'] = "neap.read_line cannot be simulated",
      ['require("neap").start(print)'] = "start: cannot be called inside neap.run or a simulation",
      ['require("neap").join("g", { stack = "lan", name = "x" })'] = "cannot join as 'x'",
    } do
      start(source)
      has(error_of(sim.run, sim, "1ms"), message)
    end
  end)

  it("uses its own copy of a layer that it defines #slow", function()
    start [[
      local neap = require "neap"
      seen = 0
      function string.count(text) return #text end
      neap.layer "program_tally" { doc = "Counts.", each_up = function(self, m)
        seen = seen + m.body:count()
        self:pass_up(m)
      end }
      neap.run(function()
        channel = neap.join("g", { on = { message = function() end }, stack = function(s)
          return s.extend("lan", { "Counts.", s.before("rsvp", s.program_tally {}) })
        end })
      end)
    ]]
    finally(function() require("neap.stack.classes").remove "program_tally" end)
    sim:run "3s"
    sim:globals("bob").channel:send("x", { to = "ann" })
    sim:run "1s"
    assert.same({ 1, 0 }, { sim:globals("ann").seen, sim:globals("bob").seen })
    local globals = setmetatable({ old = sim:globals "bob" }, { __mode = "v" })
    for _ = 1, 2 do -- The simulation keeps the stack of the member that has closed last.
      sim:restart "bob"
      sim:run "8s"
    end
    collect_garbage()
    assert.is_false(globals.old ~= nil)
  end)
end)

describe("neap repl --program", function()
  local function open()
    local self = assert(simulated { program = main, nodes = "ann,bob,cho", print = collect })
    sim = self.sim
    return function(text)
      lines = {}
      session.run(self, text)
      return output()
    end
  end

  it("names the programs' channels, also after a restart or a join #slow", function()
    local input = open()
    assert.equal("3", input "#ann:view().members")
    input 'restart "bob"; join "dee"; run "5s"'
    assert.equal("true", input 'bob == sim:globals("bob").channel')
    assert.equal("4", input "#dee:view().members")
    has(input 'ann:send("stop", { to = "dee" }); run "1s"', "dee: after")
  end)

  it("reports a program that fails at its start, and can restart it #slow", function()
    write("main.lua", 'error "broken"')
    local input = open()
    has(output(), "main.lua:1: broken")
    for _, text in ipairs { 'tasks "ann"', "view(ann)", 'ann:send "x"' } do
      has(input(text), 'ann has not joined a group; restart "ann"')
    end
    write("main.lua", SERVICE)
    input 'restart "ann"; run "2s"'
    assert.equal("1", input "#ann:view().members")
  end)

  for place, call in pairs {
    ["at the top level"] = "fail()",
    ["in the main function"] = "neap.run(function() fail() end)",
    ["in a shutdown hook"] = "neap.on_shutdown(function() fail() end); neap.run(neap.stop)",
  } do
    it("shows the member, the failing frame and its variables " .. place, function()
      write("main.lua", [[
        local neap = require "neap"
        local function fail() local secret = 42; return secret.field end
        if arg[1] ~= "bob" then return end
      ]] .. call)
      local input = open()
      has(output(), "bob: " .. main .. ":2: attempt", "main.lua:2: in function 'fail'")
      assert.not_matches("more)", output(), 1, true)
      assert.not_matches("attempt", input 'run "1s"')
      has(input "locals()", "secret = 42")
    end)
  end

  it("passes the following piped lines to neap.repl #slow", function()
    write("main.lua", [[
      local neap = require "neap"
      neap.run(function()
        neap.join("g", { stack = "lan" })
        local mine = "of " .. arg[1]
        neap.sleep "5s"
        neap.repl()
      end)
    ]])
    has(build.run(([[printf 'run "9s"\nlocals()\n' | %s repl --nodes 1 --program %s]])
      :format(build.neap, main)), 'mine = "of ann"')
  end)

  it("explains why a C type cannot get a metatable in each process #slow", function()
    write("main.lua", [[
      local ffi = require "ffi"
      ffi.metatype(ffi.typeof "struct { int x; }", {})
      ffi.cdef "struct point { int x; };"
      ffi.metatype("struct point", {})
    ]])
    has(build.run(("%s repl --program %s < /dev/null"):format(build.neap, main)),
      "main.lua:4: ffi.metatype:", "share named C types")
  end)

  it("sets the loss between two sets of members, in both directions #slow", function()
    local input = open()
    assert.equal("true", input 'loss(0.5, { ann }, { "bob", "cho" })')
    local rules = input "rules()"
    has(rules, "0.5 of ann -> cho", "0.5 of bob -> ann")
    assert.not_matches("bob -> cho", rules, 1, true)
    has(input 'latency("1ms", { "ann" }, { "zed" })', "unknown member 'zed'")
    has(input 'latency("1ms", { "ann" })', "two sets of members")
  end)

  it("finds the modules beside the file, and rejects a stack #slow", function()
    local function run(arguments)
      return (build.run(("echo '#dee:view().members' | %s repl --program %s %s")
        :format(build.neap, main, arguments)))
    end
    assert.equal("4\n", run "--nodes 4")
    has(run "tcp", "the program chooses its stack")
    has(run "--group x", "no effect")
  end)
end)

describe("a scenario with a file as its program", function()
  it("passes although messages are always in flight, and applies `with` #slow", function()
    assert.is_nil(scenario.try { "steady", program = main, seeds = 1, within = "3s",
      net = { latency = "80ms" }, with = { stable = { interval = "7s" } },
      schedule = { at "0ms" { "restart", "bob" } },
      eventually = function(members, its_sim)
        return members.bob.received[1] and its_sim:globals("bob").total > 0
          and members.bob.check_fifo and tostring(members.bob.stable.interval) == "7s"
      end })
  end)

  it("rejects what the file decides, and a file that does not join", function()
    has(error_of(scenario.try, { "x", program = main, stack = "lan" }), "'stack' has no effect")
    has(error_of(scenario.try, { "x", program = main, workload = "log" }), "'workload' has no")
    has(error_of(scenario.try, { "x", program = directory .. "/store.lua" }), "does not join")
  end)

  it("fails if one member never joins #slow", function()
    write("main.lua", 'if ... == "bob" then return end ' .. SERVICE)
    local failure = scenario.try { "x", program = main, seeds = 1, schedule = {}, shrink = 0,
      members = { "ann", "bob" }, report = false }
    os.remove(failure.recording)
    has(failure.summary, "bob never joins")
  end)

  it("is searched, shrunk and recorded, with its output #slow", function()
    write("main.lua", [[
      local neap = require "neap"
      neap.run(function()
        neap.assert(neap.join("g", { stack = "lan", on = { message = function() end } }))
        print "joined"
        assert(neap.now() < 2e9, "joined late")
      end)
    ]])
    local failure = scenario.try { "x", program = main, report = false,
      search = { faults = "restart", jobs = 1, progress = false } }
    finally(function() os.remove(failure.recording) end)
    has(failure.text, "joined late", "prints joined")
    assert.equal(1, #failure.case.steps)
    has(build.run(build.neap .. " replay " .. failure.recording), "with the same hash")
  end)
end)
