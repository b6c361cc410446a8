-- Debugging the user's Lua code: tracebacks, stopping at an error, locals() and tasks().

local build = require "support.build"
local expect = require "support.expect"
local neap = require "neap"
local repl_session = require "support.repl_session"

local has = expect.has

local APP = [[
local neap = require "neap"
local app, seen = {}, { count = 0 }
local function parse(body)
  local price = tonumber(body)
  return price * 100
end
function app.apply(body)
  local cents = parse(body)
  return cents
end
function app.on_message(msg)
  local data = msg.data
  seen.count = seen.count + 1
  app.apply(msg.body)
end
local function wait_for_db() neap.sleep "1h" end
function app.slow() wait_for_db() end
function app.recurse(n) return 1 + app.recurse(n + 1) end
function app.overflow() app.recurse(1) end
function app.fail() app.apply "x" end
return app]]

local FRAMES = "app.lua:5: attempt to perform arithmetic on local 'price' (a nil value)\n"
  .. "stack traceback:\n\tapp.lua:5: in function 'parse'\n\tapp.lua:8: in function "

local function load_app() return assert(load(APP, "@app.lua"))() end

describe("the REPL, for the user's code,", function()
  local t
  before_each(function()
    t = repl_session.new { "ann", "bob" }
    t.session.env.app = load_app()
    t:eval 'ann:on("message", function() end)'
  end)
  after_each(function() t:close() end)

  local LAYER = 'ann.stack:insert(neap.layer "faulty" { doc = "Fails.", %s } {}, '
    .. '{ above = "nakack" }); ann:send "x"'
  for _, case in ipairs {
    { "input", "", "app.fail()" },
    { "a watch", "", 'watch "app.fail()"' },
    { "a predicate", "", "run_until(app.fail)" },
    { "a message handler", "bob: ", 'bob:on("message", app.on_message); ann:send "x"' },
    { "a batch handler", "bob: ", 'bob:on("batch", app.fail); ann:send "x"' },
    { "a view handler", "bob: ", 'bob:on("view", app.fail); ann:leave { wait = false }' },
    { "a program", "cho: ", 'sim:start("cho", app.fail)' },
    { "a coroutine", "cho: ", 'sim:start("cho", neap.spawn, app.fail)' },
    { "a service", "bob: ",
      'bob:serve("price", app.fail); neap.spawn(ann.call, ann, "bob", "price")' },
    { "a layer's close", "ann: layer faulty stopped its stack: ",
      LAYER:format "close = app.fail" .. '; run "1s"; ann:close()' },
    { "a layer", "ann: layer faulty stopped its stack: ", LAYER:format "each_down = app.fail" },
    { "a layer's timer", "ann: layer faulty stopped its stack: ",
      LAYER:format 'open = function(self) self:after("500ms", app.fail) end' },
  } do
    it("shows the frames and variables of an error in " .. case[1] .. " #slow", function()
      local text = t:eval(case[3] .. '; run "1s"')
      assert.equal(case[2] .. FRAMES, text:sub(1, #case[2] + #FRAMES))
      assert.is_nil(text:find "neap/" or text:find "%[C%]" or text:find "spec/", text)
      has(t:eval "locals()", 'app.lua:5 parse\n  body = "x"\n  price = nil')
    end)
  end

  it("adds no traceback to an error of the input itself, and keeps the earlier error", function()
    has(t:eval "locals()", "there is no frame to show")
    t:eval "app.fail()"
    assert.equal("attempt to index field 'price' (a nil value)", t:eval "locals().price.x")
    assert.equal("x", t:eval "locals().body")
    has(t:eval "locals(4)", "an integer from 1 to 3")
  end)

  it("shows all frames of a deep call, but only the innermost of a stack overflow", function()
    local text = t:eval "local function f(n) return n > 0 and 1 + f(n - 1) or error 'x' end f(150)"
    assert.equal(151, select(2, text:gsub("in function 'f'", "")))
    text = t:eval 'sim:start("cho", app.overflow); run "1s"'
    assert.matches("^cho: .*stack overflow\n.*\n\tapp.lua:18: [^\n]*\n\t%.%.%.\n", text)
    assert.is_true(#text < 2000)
  end)

  it("stops at the first error, and continues the same run", function()
    local input = 'bob:on("message", app.on_message); ann:send "x"; ann:send "2"'
    has(t:eval(input .. '; run "10s"'), "stopped at 3.001s")
    assert.equal("3.001s", t:eval "now()")
    assert.equal("", t:eval 'run "9999ms"')
    local other = repl_session.new { "ann", "bob" }
    finally(function() other:close() end)
    other.session.env.app = load_app()
    other:eval('ann:on("message", function() end); bob:on("error", function() end); ' .. input)
    assert.equal("", other:eval 'run "10s"')
    assert.equal(other.sim:hash(), t.sim:hash())
  end)

  it("keeps the freed messages of a handled error", function()
    t:eval 'bob:on("message", app.on_message); bob:on("error", function(text) problem = text end)'
    assert.equal("4s", t:eval 'ann:send "x"; ann:send "2"; run "1s"; now()')
    has(t:eval "problem", "bob: " .. FRAMES)
    assert.equal('"ann"\t"x"\t"(a pointer)"',
      t:eval "local v = locals(3); return v.msg.from, v.msg.body, v.data")
    t:eval 'bob:on("message", nil)'
    t:eval 'bob:on("batch", function(list) error(#list) end); ann:send "y"; run "1s"'
    assert.equal("y", t:eval "locals().list[1].body")
  end)

  it("ignores an error that the application catches", function()
    assert.equal("4s", t:eval 'sim:start("cho", pcall, app.fail); run "1s"; now()')
    has(t:eval "locals()", "there is no frame to show")
  end)

  it("lists what the coroutines wait for", function()
    assert.equal("no coroutine of the application is waiting", t:eval "tasks()")
    t:eval 'sim:start("cho", function() neap.await(function(f) resume = f end) end); run "1s"'
    t:eval 'sim:start("cho", function() co = coroutine.running(); coroutine.yield() end)'
    t:eval 'run "1s"'
    t:eval 'bob:on("message", app.slow); ann:send "x"; run "1001ms"; collectgarbage()'
    assert.equal(table.concat({
      "  member  task              waits in  for    where",
      "  cho     coroutine         await     3.0 s  prompt:1",
      "  cho     coroutine         yield     2.0 s  prompt:1",
      "  bob     message from ann  sleep     1.0 s  app.lua:16 wait_for_db < app.lua:17",
    }, "\n"), t:eval "tasks()")
    assert.is_nil(t:eval "tasks(bob)":find "cho")
    has(t:eval 'sim:kill "cho"; tasks(ann)', "no coroutine")
    assert.is_nil(t:eval "tasks()":find "cho")
    has(t:eval 'tasks "bbo"', "unknown member 'bbo'")
  end)

  it("does not keep a coroutine that nothing can resume", function()
    t:eval 'sim:start("cho", function() neap.await(function() end) end); run "1s"'
    has(t:eval "collectgarbage(); tasks()", "no coroutine")
  end)

  it("ignores the errors of another simulation, and lets go of a closed one", function()
    local other = neap.sim {}
    finally(function() other:close() end)
    other:spawn(load_app().fail)
    assert.is_false(pcall(other.run, other, "1s"))
    has(t:eval "locals()", "there is no frame to show")
    t.sim:close()
    assert.is_nil(require("neap.base.errors").debugger)
  end)

  it("gives a read-only session the tasks, but no variables", function()
    local other = repl_session.new({ "ann" }, { readonly = true })
    finally(function() other:close() end)
    has(other:eval "tasks(ann)", "no coroutine")
    has(other:eval "locals()", "this REPL is read-only")
  end)
end)

describe("an error in the user's code", function()
  it("is logged with its traceback at the member whose service raised it", function()
    local sim, records = neap.sim {}, {}
    finally(function()
      neap.log.configure { level = false, sink = false }
      sim:close()
    end)
    local ann = sim:join("g", { stack = "lan", name = "ann" })
    sim:run "3s"
    ann:serve("price", load_app().apply)
    neap.log.configure { level = "error", sink = function(_, r) table.insert(records, r) end }
    sim:spawn(function() records.detail = select(3, ann:call("ann", "price", "x")) end)
    sim:run "1s"
    assert.same({ "service_failed", "ann" }, { records[1].event, records[1].member })
    has(records[1].text, FRAMES)
    assert.is_nil(records.detail:find "traceback")
  end)

  it("is printed with its member and frames by the neap command #real #slow", function()
    local function check(command, expected)
      local text = build.run(("NEAP_LOG= %s %s </dev/null"):format(build.neap, command))
      assert.matches(expected, text)
      assert.is_nil(text:find "lua/neap/" or text:find "%[C%]", text)
    end
    local LAYER_FILE = [[require("neap").layer "faulty" { doc = "Fails.",
      open = function() error { code = 7 } end }]]
    local stack = build.write("code/stack.lua",
      ('return extend("lan", { "Test.", before("rsvp", %s {}) })'):format(LAYER_FILE))
    local TRACEBACK = "{ code = 7 }\\?n?%s?stack traceback:"
    check("repl " .. stack, "ann: layer faulty .*" .. TRACEBACK)
    check("run " .. build.write("code/caught.lua", [[
      local sim = require("neap").sim {}
      local ann = sim:join("g", { stack = "lan", name = "ann" })
      sim:run "3s"
      ann:serve("price", function() error { code = 7 } end)
      sim:spawn(ann.call, ann, "ann", "price")
      sim:spawn(ann.stack.insert, ann.stack, ]] .. LAYER_FILE .. [[ {}, { above = "nakack" })
      sim:run "1s"]]), ("g/ann %w+_failed: " .. TRACEBACK .. ".*"):rep(2))
    check("run " .. build.write("code/luv.lua", [[
      local neap, uv = require "neap", require "luv"
      neap.run(function()
        neap.join("code", { stack = "bare", name = "ann" })
        uv.new_timer():start(1, 0, function() error { code = 7 } end)
      end)]]), "neap: ann: " .. TRACEBACK)
  end)

  it("shows the callers of neap.repl, which then stops no run #real", function()
    local script = build.write("code/here.lua", [[
      local neap = require "neap"
      local sim = neap.sim {}
      local function inner(price) neap.repl(sim) end
      local order = "tea"
      inner(5)
      sim:spawn(error, "late")
      print(pcall(sim.run, sim, "1s"), sim:now())]])
    local text = build.run(("echo 'locals().price, locals(2).order' | %s run %s")
      :format(build.neap, script))
    assert.equal('5\t"tea"\nfalse\t1000000000\n', text)
  end)
end)
