-- Lua layers run while the application sends from a JIT-compiled loop (LuaJIT issue 699).
--
-- LuaJIT does not allow a compiled FFI call to re-enter Lua. Functions that can run a layer must
-- therefore use the Lua C API instead. Results must not depend on JIT or collector settings.

local build = require "support.build"
local core = require "neap.core"
local group = require "support.group"
local neap = require "neap"

local counting = neap.layer "h36" {
  doc = "Numbers outgoing messages and checks the order of incoming ones.",
  attrs = {
    neap.counter { "passed_up", unit = "messages", doc = "Messages passed up." },
    neap.counter { "passed_down", unit = "messages", doc = "Messages passed down." },
  },
  headers = { id = 2060, { "seq", "clong", "Sequence number." } },
  peer = function() return { last = 0 } end,
  down = function(self, batch)
    for m in batch:each() do
      self.passed_down = self.passed_down + 1
      self:put(m, { seq = self.passed_down })
      self:pass_down(m)
    end
  end,
  up = function(self, batch)
    for m in batch:each() do
      local p, header = self:peer_state(m), self:get(m)
      assert(header.seq == p.last + 1, "received a seqno out of order")
      p.last = header.seq
      self.passed_up = self.passed_up + 1
      self:pass_up(m)
    end
  end,
}

-- Sends `count` messages. Returns a fingerprint of the run and the number of messages delivered.
local function run_scenario(count)
  local stack = neap.stack(function(s)
    return s.stack "h36" { "Test stack.", counting {}, s.fifo {}, s.udp {} }
  end)
  local m, sim = group.bare { stack = stack }
  local delivered, sum = 0, 0
  m.bob:on("message", function(msg)
    delivered = delivered + 1
    sum = (sum * 31 + #msg.body + msg.seqno) % 2147483647
  end)
  sim:run "1ms"
  local spawned = 0
  for i = 1, count do
    m.ann:send("m" .. i % 100, { loopback = false })
    if i % 64 == 0 then
      sim:run "1ms"
      neap.sim { seed = i } -- Create garbage that has a finalizer.
      sim:spawn(function() spawned = spawned + 1 end)
    end
  end
  sim:settle()
  local up, down = m.bob.h36.passed_up, m.ann.h36.passed_down
  return ("%d %d %d %d %s"):format(delivered, sum, up, down, sim:hash()), delivered
end

describe("the Lua binding under the JIT compiler", function()
  it("gives the same results with aggressive collection and with the JIT off #slow", function()
    local expected, delivered = run_scenario(2000)
    assert.equal(2000, delivered)
    local pause, step = collectgarbage("setpause", 100), collectgarbage("setstepmul", 1000)
    local ok, actual = pcall(run_scenario, 2000)
    collectgarbage("setpause", pause)
    collectgarbage("setstepmul", step)
    assert.is_true(ok, actual)
    assert.equal(expected, actual)
    if jit.status() then
      jit.off()
      ok, actual = pcall(run_scenario, 2000)
      jit.on()
      assert.is_true(ok, actual)
      assert.equal(expected, actual)
    end
  end)

  it("delivers 200000 messages sent from a hot loop #slow", function()
    local _, delivered = run_scenario(200000)
    assert.equal(200000, delivered)
  end)

  it("declares no FFI function that runs a turn or returns uint32_t", function()
    local declared = core.cdef()
    for _, forbidden in ipairs { "step", "turn", "open", "close", "set", "op" } do
      for name in declared:gmatch "neap_bind_(%w+)%s*%(" do
        assert.is_true(name ~= forbidden, name)
      end
    end
    assert.is_nil(declared:match "uint32_t neap_[%w_]+ ?%(")
    assert.is_nil(declared:match "unsigned neap_[%w_]+ ?%(")
  end)

  it("aborts if an FFI call would re-enter Lua #slow", function()
    local text, code = build.script("h36.lua", [[
      local C, ffi = require "neap.base.cdef", require "ffi"
      local neap, group = require "neap", require "support.group"
      local plain = neap.layer "plain" {
        doc = "Passes messages up unchanged.",
        up = function(self, batch)
          for m in batch:each() do self:pass_up(m) end
        end,
      }
      local stack = neap.stack(function(s)
        return s.stack "h36" { "Test stack.", plain {}, s.udp {} }
      end)
      local m, sim = group.bare { names = { "ann" }, stack = stack }
      local channel = m.ann[require "neap.runtime.private"].pointer
      C.neap_bind_layer_end_turn(C.neap_bind_layer_of(channel, "plain"))
    ]])
    assert.truthy(text:find("assertion failed: L && !l->running", 1, true), text)
    assert.equal(134, code)
  end)

  it("refuses to run a world that is in the middle of a turn", function()
    local sim
    local reentrant = neap.layer "h36_rude" {
      doc = "Tries to step its own world from a handler.",
      up = function(self, batch)
        for m in batch:each() do
          local ok, problem = pcall(core.step, sim.handle, 1)
          assert(not ok and problem:find("while layers are running", 1, true), problem)
          self:pass_up(m)
        end
      end,
    }
    local stack = neap.stack(function(s)
      return s.stack "h36" { "Test stack.", reentrant {}, s.udp {} }
    end)
    local m
    m, sim = group.bare { stack = stack }
    sim:run "1ms"
    m.ann:send "x"
    sim:settle()
    assert.same({ "x" }, m.bodies.bob)
  end)
end)
