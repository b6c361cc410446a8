-- Finalizers: what those of the application may do, and that those of Neap run none of its code.
-- In a finalizer, LuaJIT runs existing traces but records no new ones. See keys.each for how that
-- made table loops spin forever.

local build = require "support.build"

-- Runs `code` in a new process and returns its output. The code can use:
--
--     ann                 the only member of a simulated group
--     compile_loops()     compiles the loops of the shared table helpers, for integer keys
--     in_finalizer(f)     calls f from a finalizer
local function run(code)
  local path = build.write("finalizer.lua", [[
    local Options = require "neap.base.options"
    local keys = require "neap.base.keys"
    local m, sim = require("support.group").together { names = { "ann" } }
    local ann = m.ann
    local function compile_loops()
      local list = {}
      for index = 1, 300 do list[index] = "any" end
      jit.flush()
      for _ = 1, 3 do
        keys.copy(list)
        keys.sorted(list)
        Options.check("spec", list, list)
      end
    end
    local function in_finalizer(f)
      getmetatable(newproxy(true)).__gc = f
      collectgarbage()
    end
  ]] .. code .. " sim:close()")
  return (build.run(("LUA_PATH='spec/?.lua;;' $LIMIT %s run %s")
    :format(build.neap, path)))
end

describe("a finalizer, after Neap's loops were compiled for other tables, #once", function()
  it("gets 'would block' from a blocked send #slow", function()
    assert.equal("would block\n", run [[
      repeat until not ann:send(("x"):rep(1000))
      compile_loops()
      in_finalizer(function() print((select(2, ann:send(("x"):rep(1000))))) end)
    ]])
  end)

  it("can send with options #slow", function()
    assert.equal("true\n", run [[
      compile_loops()
      in_finalizer(function() print(ann:send("x", { oob = true })) end)
    ]])
  end)
end)

describe("a finalizer of the application #once", function()
  -- Runs `code`, in which interrupt(f) calls f with a finalizer that sends before each line of
  -- send.lua. Checks that "order" and every notice that was accepted are delivered once.
  local function check_nested_sends(code, refusal)
    refusal = refusal or "the finalizer has interrupted another send on this channel"
    assert.equal("0\t" .. refusal .. "\n", run([[
      local expected, count, refusal = { order = true }, 0, nil
      local function notify()
        count = count + 1
        local ok, code, detail = ann:send("notice " .. count, { to = "ann" })
        expected["notice " .. count], refusal = ok, code == "refused" and detail or refusal
      end
      local function interrupt(f)
        jit.flush()
        jit.off()
        debug.sethook(function()
          if debug.getinfo(2, "S").source:find "send.lua$" then in_finalizer(notify) end
        end, "l")
        f()
        debug.sethook()
      end
    ]] .. code .. [[
      sim:run "1s"
      local wrong = 0
      for _, body in ipairs(m.bodies.ann) do
        if #body < 100 and not expected[body] then wrong = wrong + 1 end
        expected[body] = nil
      end
      print(wrong + #keys.sorted(expected), refusal)
    ]]))
  end

  it("cannot replace the message of a send #slow", function()
    check_nested_sends 'interrupt(function() assert(ann:send("order", { oob = true })) end)'
  end)

  it("can send during a multicast without options, which has no shared state #slow", function()
    check_nested_sends('interrupt(function() assert(ann:send "order") end)', "nil")
  end)

  it("cannot replace the messages of a batch #slow", function()
    check_nested_sends [[
      expected.first = true
      interrupt(function() assert(ann:send_batch { "first", "order" }) end)
    ]]
  end)

  it("cannot replace a message that leaves the queue of blocked sends #slow", function()
    check_nested_sends [[
      sim:spawn(function()
        repeat until not ann:send(("x"):rep(1000), { block = false })
        interrupt(function() assert(ann:send "order") end)
      end)
    ]]
  end)

  it("cannot run, change or close a stack", function()
    local text = run [[
      local stack = require("support.group").MINIMAL
      in_finalizer(function()
        print(pcall(sim.run, sim, "1s"))
        print(pcall(sim.join, sim, "chat", { stack = stack }))
        print(pcall(function() ann.stable.max_bytes = "1MB" end))
        print(pcall(ann.close, ann))
        print(pcall(sim.close, sim))
      end)
      assert(ann:send "still open")
      sim:run "1s"
      print(m.bodies.ann[1])
    ]]
    assert.equal(5, select(2, text:gsub("false\t[^\n]* in a finalizer\n", "")), text)
    assert.truthy(text:find "\nstill open\n$", text)
  end)

  it("finds a channel closed whose simulation was collected before #slow", function()
    assert.equal("nil\tclosed\nfalse\n", run [[
      local function create_garbage()
        local proxy = newproxy(true)
        local others = require("support.group").together { names = { "bob" } }
        local bob = others.bob
        getmetatable(proxy).__gc = function()
          print((bob:send "x"), (select(2, bob:send("x", { to = "bob" }))))
          print(bob:is_open())
        end
        collectgarbage() -- A cycle in progress could have marked the simulation but not the proxy.
      end
      jit.off()
      jit.flush() -- In one run of 60, an earlier trace would keep the simulation alive.
      create_garbage()
      for _ = 1, 3 do collectgarbage() end
    ]])
  end)

  it("is not mistaken for a program that has stopped the collector #slow", function()
    assert.equal("true\n", run [[
      collectgarbage "stop"
      assert(not ann:send("x", { to = "nobody" }))
      sim:run "1s"
      print(ann:send "x")
    ]])
  end)
end)

describe("a simulation that the script does not close #once", function()
  -- Runs `ending` after two members with a Lua layer have exchanged a message.
  local function run_unclosed(command, ending)
    local path = build.write("unclosed.lua", [[
      local neap = require "neap"
      local is_over = false
      local function report(name)
        return function() if is_over then io.stderr:write(name, "\n") end end
      end
      local layer = neap.layer "reporter" {
        doc = "Holds all messages, and reports late callbacks.",
        each_up = function(self, m) self:hold(m) end,
        peer = function() return {} end,
        close = report "close", peer_gone = report "peer_gone", event = report "event",
        removing = report "removing", end_turn = report "end_turn", check = report "check",
      }
      local stack = neap.stack(function(s) return s.stack "s" { "", layer {}, s.udp {} } end)
      local sim = neap.sim {}
      local on = { message = report "message", warning = report "warning" }
      sim:join("unclosed", { stack = stack, on = on })
      sim:join("unclosed", { stack = stack, on = on }):send "x"
      sim:run "1s"
      is_over = true
    ]] .. ending)
    return (build.run(("$LIMIT %s %s"):format(build.neap, command:format(path))))
  end

  it("is closed when neap run ends #slow", function()
    assert.equal("close\nclose\n", run_unclosed("run %s", ""))
  end)

  it("is closed when the script fails #slow", function()
    assert.matches("failed.*close\nclose\n$", run_unclosed("run %s", "error 'failed'"))
  end)

  it("is not closed again if the collector has freed it, or is about to #slow", function()
    local path = build.write("many_sims.lua", [[
      local neap = require "neap"
      for _ = 1, 10 do
        local sim = neap.sim {}
        sim:join("many", { stack = "bare", on = { message = function() end } }):send "x"
        sim:run "1s"
        collectgarbage("step", 100 * sim.seed)
      end
    ]])
    for seed = 1, 30, 3 do
      assert.same({ "", 0 },
        { build.run(("NEAP_SEED=%d %s run %s"):format(seed, build.neap, path)) })
    end
  end)

  local SINK = 'neap.log.configure { level = "debug", sink = report "sink" } '

  local function check_silent(ending)
    assert.equal("", (run_unclosed("run %s", SINK .. ending):gsub("[^\n]* close: [^\n]*\n", "")))
  end

  it("calls no code of the application when it is collected #slow", function()
    check_silent "sim = nil for _ = 1, 4 do collectgarbage() end os.exit(0)"
  end)

  it("calls no code of the application when the Lua state is closed #slow", function()
    check_silent "os.exit(0, true)"
  end)
end)
