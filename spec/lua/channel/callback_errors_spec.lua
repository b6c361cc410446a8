-- An application callback raises an error (luv issues 99, 192, 433 and 735).
--
-- Each error must reach the channel's "error" handler once, with a traceback, and delivery must
-- continue. Without a handler, sim:run or neap.run raises the error, so a script exits nonzero.

local build = require "support.build"
local group = require "support.group"

local function overflow() return 1 + overflow() end

local ERROR_KINDS = {
  { "a string", function() error "oops" end, "oops" },
  { "a table", function() error { message = "in a table" } end, "in a table" },
  { "a plain table", function() error { code = 7, at = { line = 3 }, f = print } end,
    "{ at = { line = 3 }, code = 7, f = function }" },
  { "a huge table that contains itself", function()
    local t = { ("x"):rep(1e5) }
    t[0] = t
    error(t)
  end, "xxx... }" },
  { "nil", function() error(nil) end, "nil" },
  { "a stack overflow", overflow, "overflow" },
  { "a boolean", function() error(false) end, "false" },
}

describe("a channel with a failing callback", function()
  for _, kind in ipairs(ERROR_KINDS) do
    local name, fail, text = unpack(kind)

    it("delivers the other 99 messages when the 50th callback raises " .. name .. " #slow",
      function()
      local m, sim = group.together()
      local delivered, errors = 0, {}
      m.bob:on("message", function(msg)
        if msg.body == "50" then fail() end
        delivered = delivered + 1
      end)
      m.bob:on("error", function(problem) errors[#errors + 1] = problem end)
      local view = m.bob:view().id
      for i = 1, 100 do m.ann:send(i) end
      sim:run "5s"
      assert.equal(99, delivered)
      assert.equal(1, #errors)
      assert.equal("string", type(errors[1]))
      assert.truthy(errors[1]:find(text, 1, true), errors[1])
      assert.equal(view, m.bob:view().id)
    end)
  end

  it("reports each stack overflow as such, whatever the frame size and in compiled code #slow",
    function()
    local m, sim = group.together()
    local errors = {}
    m.bob:on("message", function(msg)
      local locals = ("local _ = 1 "):rep(tonumber(msg.body) % 13)
      loadstring(("local function f() %s return 1 + f() end f()"):format(locals))()
    end)
    m.bob:on("error", function(problem) errors[#errors + 1] = problem end)
    for i = 1, 52 do m.ann:send(i) end
    sim:run "5s"
    assert.equal(52, #errors)
    for _, problem in ipairs(errors) do assert.matches("stack overflow", problem) end
  end)

  it("runs no finalizer on a stack that has overflowed", function()
    local errors = require "neap.base.errors"
    local function nest(depth) return depth > 0 and 1 + nest(depth - 1) or 0 end
    local function interpreted() return 1 + interpreted() end
    jit.off(interpreted)
    local is_finalized
    local function handler(problem)
      collectgarbage "restart" -- The next allocation runs the finalizer.
      return (errors.traceback(problem))
    end
    collectgarbage()
    collectgarbage "stop"
    local step = collectgarbage("setstepmul", 0) -- A step is a whole cycle.
    getmetatable(newproxy(true)).__gc = function()
      collectgarbage("setstepmul", step)
      is_finalized = nest(50) == 50
    end
    local _, problem = xpcall(interpreted, handler)
    collectgarbage "restart"
    assert.matches("stack overflow", tostring(problem))
    assert.is_true(is_finalized)
  end)

  it("reports a traceback that includes the callback", function()
    local m, sim = group.together()
    local problem
    local function deep() error "oops" end
    m.bob:on("message", function() deep() end)
    m.bob:on("error", function(text) problem = text end)
    m.ann:send "x"
    sim:run "1s"
    assert.truthy(problem:match "callback_errors_spec.lua:%d+: oops")
    assert.truthy(problem:find("in function 'deep'", 1, true))
  end)

  it("delivers the next batch after a batch handler raises", function()
    local m, sim = group.together()
    local errors, calls = 0, 0
    m.bob:on("message", nil)
    m.bob:on("batch", function()
      calls = calls + 1
      if calls == 1 then error "oops" end
    end)
    m.bob:on("error", function() errors = errors + 1 end)
    m.ann:send "x"
    sim:run "1s"
    m.ann:send "y"
    sim:run "1s"
    assert.equal(2, calls)
    assert.equal(1, errors)
  end)

  it("reports an error in a view callback and still installs the view", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" } }
    local errors = 0
    m.ann:on("view", function() error "oops" end)
    m.ann:on("error", function() errors = errors + 1 end)
    sim:kill "cho"
    sim:run "40s"
    assert.equal(1, errors)
    assert.equal(2, #m.ann:view().members)
  end)

  it("reports an error raised after the callback has yielded", function()
    local neap = require "neap"
    local m, sim = group.together()
    local errors = 0
    m.bob:on("message", function()
      neap.sleep "10ms"
      error "late"
    end)
    m.bob:on("error", function() errors = errors + 1 end)
    m.ann:send "x"
    m.ann:send "y"
    sim:run "1s"
    assert.equal(2, errors)
  end)

  it("raises from sim:run if there is no error handler", function()
    local m, sim = group.together()
    m.bob:on("message", function() error "unhandled" end)
    m.ann:send "x"
    m.ann:send "y"
    local ok, problem = pcall(sim.run, sim, "1s")
    assert.is_false(ok)
    assert.truthy(problem:find("unhandled", 1, true))
    assert.truthy(problem:find("(and 1 more)", 1, true))
    assert.is_true(sim:run "1s") -- The errors are raised only once.
  end)

  it("raises from sim:run if the error handler fails too", function()
    local m, sim = group.together()
    m.bob:on("message", function() error "first" end)
    m.bob:on("error", function() error "in the hook" end)
    m.ann:send "x"
    local ok, problem = pcall(sim.run, sim, "1s")
    assert.is_false(ok)
    assert.truthy(problem:find("in the hook", 1, true))
  end)

  it("makes a script exit with status 1 #real", function()
    local text, code = build.script("h37.lua", [[
      local neap = require "neap"
      neap.run(function()
        local ann = assert(neap.join("h37", { stack = "bare", name = "ann" }))
        local is_called, deadline = false, neap.now() + 5e9
        ann:on("message", function()
          is_called = true
          error "unhandled"
        end)
        ann:send "x"
        while not is_called and neap.now() < deadline do neap.sleep "1ms" end
        ann:close()
      end)
    ]])
    assert.truthy(text:find("unhandled", 1, true), text)
    assert.equal(1, code)
  end)
end)
