-- Lua's garbage collector runs while C objects are in use (luv PR 654, LuaJIT issue 1017).
--
-- A connected channel must stay alive even if the application drops its reference. An unreachable
-- world must be collected with everything it owns, and exiting with open channels must be safe.

local build = require "support.build"
local group = require "support.group"
local neap = require "neap"

local function collect()
  collectgarbage()
  collectgarbage()
end

local function resident_kb()
  local file = assert(io.open("/proc/self/statm"))
  local resident = select(2, file:read("*n", "*n"))
  file:close()
  return resident * 4
end

describe("garbage collection", function()
  it("keeps a connected channel alive whose last reference was dropped #slow", function()
    local m, sim = group.together()
    local delivered = 0
    do
      local cho = sim:join("chat", { stack = group.MINIMAL, name = "cho" })
      cho:on("message", function() delivered = delivered + 1 end)
    end
    sim:run "5s"
    jit.flush() -- A trace may hold a closure of the simulation as a constant.
    collect()
    collect()
    m.ann:send "x"
    sim:run "1s"
    assert.equal(1, delivered)
    assert.equal(3, #m.ann:view().members)
  end)

  it("does not disturb traffic when it runs every 10 ms #slow", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" }, seed = 2, loss = 0.05 }
    sim:spawn(function()
      for i = 1, 200 do
        m.ann:send("message " .. i)
        if i % 10 == 0 then neap.sleep "10ms" end
      end
    end)
    for _ = 1, 25 do -- Few iterations, because a full collection is slow on a large heap.
      sim:run "10ms"
      collectgarbage()
    end
    sim:run "5s"
    assert.equal(200, #m.bodies.bob)
  end)

  it("closes an unreachable world and everything it owns #slow", function()
    -- Each world has open channels, a sleeping callback, a blocked send and a Lua layer that holds
    -- messages. On closing, the world asserts that everything was returned to its pools.
    local hoard = neap.layer "hoard" {
      doc = "Holds every received message forever.",
      up = function(self, batch)
        for m in batch:each() do self:hold(m) end
      end,
      open = function(self) self:after("1h", function() end) end,
    }
    local weak = setmetatable({}, { __mode = "v" })
    local function abandon_world(seed)
      local m, sim = group.together { names = { "ann", "bob", "cho" }, seed = seed }
      m.bob:on("message", function() neap.sleep "1h" end)
      sim:spawn(function()
        while m.ann:send(("x"):rep(50000)) do end
      end)
      local odd = neap.stack(function(s)
        return s.stack "odd" { "Test stack.", hoard {}, s.udp {} }
      end)
      local dee = sim:join("other", { stack = odd, name = "dee" })
      sim:run "1s"
      for i = 1, 20 do dee:send(i) end
      sim:run "1s"
      weak[seed] = sim.handle
    end
    for seed = 1, 5 do
      abandon_world(seed)
      collect()
    end
    jit.flush() -- A trace may hold a closure of the simulation as a constant.
    collect()
    collect()
    assert.is_nil(next(weak))
  end)

  it("collects a world that is referenced only by one of its own layers", function()
    local weak = setmetatable({}, { __mode = "v" })
    do
      local sim
      local cyclic = neap.layer "knowing" {
        doc = "Stores a reference to its simulation.",
        open = function(self) self.sim = sim end,
        up = function(self, batch)
          for m in batch:each() do self:pass_up(m) end
        end,
      }
      local stack = neap.stack(function(s)
        return s.stack "k" { "Test stack.", cyclic {}, s.udp {} }
      end)
      sim = neap.sim { seed = 1 }
      sim:join("g", { stack = stack, name = "ann" })
      sim:run "1s"
      weak.sim = sim
      require("neap.stack.classes").remove "knowing"
    end
    jit.flush() -- A trace may hold a closure of the simulation as a constant.
    collect()
    collect()
    assert.is_nil(weak.sim)
  end)

  it("is not needed to free a message after its callback has returned #slow", function()
    local m, sim = group.bare()
    m.bob:on("message", function() end)
    m.ann:on("message", function() end)
    sim:run "1ms"
    local body = ("x"):rep(60000)
    local function send(count)
      for i = 1, count do
        m.ann:send(body)
        if i % 50 == 0 then sim:run "1ms" end
      end
      sim:run "10ms"
    end
    send(1000)
    local before = resident_kb()
    send(20000)
    assert.is_true(resident_kb() - before < 20000, resident_kb() - before)
  end)

  it("lets a script exit cleanly with open channels and pending sends #slow", function()
    local text, code = build.script("h41.lua", [[
      local neap = require "neap"
      local group = require "support.group"
      local m, sim = group.together { names = { "a", "b", "c", "d", "e" } }
      for i = 1, 100 do m.a:send(i) end
      sim:run "1us"
      local real = require("neap.runtime.real").new()
    ]])
    assert.equal("", text)
    assert.equal(0, code)
  end)
end)
