-- trace and profile at a member in another process. The REPL takes only ann for a local member of
-- the simulated group, so it reaches bob over the network.

local build = require "support.build"
local commands = require "neap.repl.commands"
local core = require "neap.core"
local expect = require "support.expect"
local group = require "support.group"
local jit_profile = require "jit.profile"
local neap = require "neap"
local session = require "neap.repl.session"

local has = expect.has_all

local function spin(seconds)
  local deadline, sum = os.clock() + seconds, 0
  repeat
    for n = 1, 1e5 do sum = (sum * 31 + n) % 1000003 end
  until os.clock() > deadline
  return sum
end
local SPIN = "probe_client_spec.lua:" .. debug.getinfo(spin, "S").linedefined .. " spin <"

describe("a REPL", function()
  local g, world, repl, lines

  -- Evaluates an input, lets time pass, and returns all that has been printed meanwhile.
  local function enter(input, time)
    lines = {}
    session.run(repl, input)
    g.sim:run_until(function() return not session.is_suspended(repl) end, "2min")
    g.sim:run(time or 0)
    return table.concat(lines, "\n")
  end

  local function send(count, body)
    for _ = 1, count do
      g.cho:send(body or "x")
      g.sim:run "1ms"
    end
  end

  local function ask(request)
    local results
    g.sim:spawn(function() results = { g.ann:call("bob", "neap.look", { "probe", request }) } end)
    g.sim:run "20ms"
    return results[1], results[3] and tostring(results[3])
  end

  local function open_trace() return ask { open = "trace", filter = {}, client = {} } end

  before_each(function()
    g = group.new { message = function(_, name, msg)
      if name == "bob" and msg.body == "spin" then spin(0.1) end
    end }
    world = g.sim.world
    world.repl_server = {}
    repl = session.new { world = world, readonly = true,
      print = function(text) table.insert(lines, text) end }
    commands.register(repl)
    local fixed = { __newindex = function() end }
    repl.sequential, repl.order = true, setmetatable({ "ann" }, fixed)
    repl.members = setmetatable({ ann = g.ann }, fixed)
    repl.names = function() return { "ann" } end
  end)

  after_each(function()
    g.sim:close()
    assert.is_false(core.is_profiling())
  end)

  describe("that traces another member", function()
    it("prints its events until `count`, and leaves no trace there", function()
      enter "trace { member = bob, from = cho, layer = 'app', count = 2 }"
      send(3)
      g.sim:run "300ms"
      assert.equal(4, #lines)
      assert.matches("^ +[%d.]+ms bob +app +up +ann|2 +nakack msg #2 from cho, 1 B$", lines[3])
      assert.equal("trace 1 ended: printed 2 events (raise 'count')", lines[4])
      assert.same({}, world.traces)
    end)

    it("takes the member of `use`, runs `where` itself, and ends after `time`", function()
      repl.used = "bob"
      enter "trace { layer = 'app', time = '1s', where = function(e) return e.seqno == 2 end }"
      send(3)
      g.sim:run "2s"
      assert.equal(3, #lines)
      assert.matches("bob .* #2 from cho", lines[2])
      assert.equal("trace 1 ended after 1s", lines[3])
    end)

    it("stops on request, also at the member", function()
      enter "trace { member = 'bob' }"
      assert.equal(2, #world.traces)
      enter("trace.stop()", "20ms")
      assert.same({}, world.traces)
    end)

    it("sees nothing of its own polling, unless it asks for that", function()
      local text = enter("trace { member = 'bob', time = '2s', count = 1e4 }", "3s")
      has(text, "bob", "ended after 2s")
      for _, polling in ipairs { "unicast %l+ #", "unicast +timer", "packet from bob to ann" } do
        assert(not text:find(polling), text)
      end
      has(enter("trace { member = 'bob', internal = true }", "1s"), "unicast ack")
    end)

    it("accounts for every event that the member has dropped #slow", function()
      enter "t = trace { member = 'bob', from = 'cho', time = '1s', count = 1e4 }"
      local direct = g.sim:trace { member = "bob", from = "cho", time = "1s", count = 1e4,
        print = function(_, event)
          if event and event.label == "nakack msg" then g.seen = (g.seen or 0) + 1 end
        end }
      send(150)
      g.sim:run "2s"
      local dropped = table.concat(lines, "\n"):match "trace 1: bob dropped (%d+) events"
      assert.is_true(g.seen > 1000)
      assert.equal(direct.shown, repl.env.t.shown + dropped)
    end)

    it("cannot test guesses of a body that the packet buffer cuts", function()
      has(enter "trace { member = 'bob', body = ('x'):rep(49) }", "at most 48 bytes", "got 49")
      enter "trace { member = 'bob', layer = 'app', body = ('x'):rep(48) }"
      send(1, ("x"):rep(49))
      send(1, ("x"):rep(48))
      g.sim:run "300ms"
      assert.equal(2, #lines)
      has(lines[2], "48 B")
      local _, detail = ask { open = "trace", client = {}, filter = { body = { ("x"):rep(48) } } }
      has(detail, "at most 48 bytes")
    end)
  end)

  describe("that profiles", function()
    it("names the busy function of a handler #slow", function()
      g.sim:spawn(function() neap.sleep "100ms" g.cho:send "spin" end)
      has(enter "profile(bob, '1s')":match "function\n([^\n]*)", SPIN)
    end)

    it("is the only one in a process, and leaves the program's own profiler alone", function()
      local id = ask { open = "profile" }
      has(enter "profile(bob)", "profile at bob: its process is already running 1 profile")
      jit_profile.start("i1000000", function() end)
      has(select(2, ask { read = id }), "the program has taken over the profiler")
      ask { close = id }
      local text = enter "profile '1s'"
      jit_profile.stop()
      has(text, "profile at ann: the program itself is using the profiler")
    end)
  end)

  it("traces the join of a member that is not in the view yet", function()
    world.sim = nil -- A simulation has a warning of its own.
    local text = enter "trace { member = 'rob', layer = 'gms' }"
    world.sim = g.sim
    has(text, "member 'rob' has not joined yet (did you mean 'bob'?)")
    g:join("rob"):run "1s"
    assert.matches("ms rob +gms ", table.concat(lines, "\n"))
  end)

  it("explains bad input", function()
    for input, text in pairs {
      ["profile 'bib'"] = "unknown member 'bib' (did you mean 'bob'?)",
      ["profile(true, '1s')"] = "the member must be a string",
      ["profile '61s'"] = "above 0 and at most 60s",
      ["trace { member = 'bob', time = 0 }"] = "above 0 and at most 600s",
      ["trace { member = 'bob', layer = 'nakak' }"] = "trace at bob: unknown layer 'nakak'",
      ["trace { member = 'bob', type = ('x'):rep(2000) }"] = "1000",
    } do
      has(enter(input), text)
      assert.same({}, world.traces)
    end
  end)

  it("says what to do about a member that refuses", function()
    local function refuses(text)
      has(enter "trace { member = 'bob' }", "trace at bob: ", text)
      has(enter "profile(bob)", "profile at bob: ", text)
    end
    world.is_guest = true
    refuses "inside a host program"
    has(enter "profile()", "no signals inside a host program")
    world.is_guest, world.repl_server = nil, nil
    refuses "restart it with `neap run --repl`"
    g.bob:serve("neap.look", function()
      error "remote inspection: expected a path such as \"nakack\", got table"
    end)
    world.is_test = false
    refuses "older version of Neap"
  end)

  it("loses its probes when the member turns inspection off", function()
    assert(ask { open = "profile" })
    enter "trace { member = 'bob', layer = 'app' }"
    g.bob:serve("neap.look", nil)
    g.sim:run "5s"
    has(lines[2], "trace 1 ended: bob: ", "neap.look")
    assert.same({ {}, false }, { world.traces, core.is_profiling() })
  end)

  it("gets at most four traces, which expire unless they are read", function()
    local id = open_trace()
    for _ = 2, 4 do assert(open_trace()) end
    has(select(2, open_trace()), "already running 4 traces")
    for _ = 1, 2 do
      g.sim:run "3s"
      assert(ask { read = id })
    end
    assert.equal(1, #world.traces)
    g.bob:close()
    assert.same({}, world.traces)
  end)

  it("cannot keep a probe beyond its time limit #slow", function()
    local id, start = ask { open = "profile" }, world:now()
    for _ = 1, 100 do
      if not ask { read = id } then break end
      g.sim:run "1s"
    end
    assert.near(65e9, world:now() - start, 2e9)
    assert.is_false(core.is_profiling())
  end)

  it("gets errors for malformed requests", function()
    for _, request in ipairs { 7, {}, { read = 0 / 0 }, { close = {} }, { open = "x" },
      { open = "trace" }, { open = "trace", filter = {} },
      { open = "trace", client = {}, filter = { where = "os.exit()" } },
      { open = "trace", client = {}, filter = { { {} }, seqno = {} } } } do
      assert.is_string((select(2, ask(request))))
      assert.same({}, world.traces)
    end
  end)

  it("is not harmed by hostile replies #slow", function()
    local evil, reply = "\27[2J\n" .. ("x"):rep(1000), nil
    g.bob:serve("neap.look", function(path) return path[2].open and 1 or reply end)
    local function answers(value, ...)
      reply = value
      local text = enter("trace { member = 'bob', time = '1ms', count = 1e6 }", "1s") .. "\n"
        .. enter "profile(bob, '1ms')"
      has(text, ...)
      assert.is_nil(text:find "\27" or text:find(("x"):rep(401)) or text:find "internal error")
      assert.same({}, world.traces)
      return text
    end
    answers(evil, "ended: bob: reply must be a table", "profile at bob: reply must be a table")
    answers({ events = { 1 }, dropped = 0 / 0, cpu = -1 }, "reply.dropped must", "reply.cpu must")
    local items = {}
    for index = 1, 100 do
      items[index] = { time = 0, kind = "up", text = "\27[2J", place = evil, samples = 2 ^ 52 }
    end
    local text = answers({ events = items, rows = items, dropped = 0, total = 0, own = 0, cpu = 1,
      elapsed = 0 }, "ended after 1ms")
    assert.is_true(select(2, text:gsub("\n      +", " "):gsub("\n", "")) < 1020) -- Cells wrap.
  end)

  it("leaves no memory behind after 1000 commands #slow #once", function()
    local function memory_after(rounds)
      for _ = 1, rounds do
        has(enter("trace { member = 'bob', time = '1ms' }", "20ms"), "ended after")
        has(enter "profile(bob, '1ms')", "share")
      end
      g.sim:run "30s"
      jit.flush()
      collectgarbage()
      collectgarbage()
      return collectgarbage "count"
    end
    local before = memory_after(50)
    assert.near(before, memory_after(500), 50)
    assert.same({}, world.traces)
  end)
end)

describe("a member inside a host program #real #slow", function()
  it("refuses probes, although it accepts REPLs", function()
    local text = build.run(build.neap .. " run " .. build.write("probes/host.lua", [[
      local neap = require "neap"
      neap.start(function()
        local ann = neap.join("probes", { stack = "bare", name = "ann" })
        print(pcall(require("neap.debug.remote").answer, ann, { "probe", { open = "profile" } }))
        neap.stop()
      end, { repl = true })
      repeat until not neap.step()
    ]]))
    has(text, "false", "it runs inside a host program")
  end)
end)
