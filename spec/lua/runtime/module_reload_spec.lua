-- Neap's modules are loaded several times in one process (busted issues 369, 496 and 630).
--
-- Test runners clear package.loaded between files, but FFI types and their metatables can be
-- defined only once. Reloading must succeed, and objects from earlier loads must keep working.

local build = require "support.build"

local function reload()
  for name in pairs(package.loaded) do
    if name:match "^neap" then package.loaded[name] = nil end
  end
  return require "neap"
end

-- Sends one message through a Lua layer. Returns the delivered body and the hash of the run.
local function run_scenario(neap)
  local once = neap.layer "once" {
    doc = "Adds a header on the way down and checks it on the way up.",
    headers = { id = 2070, { "seq", "clong", "Always 7." } },
    down = function(self, batch)
      for m in batch:each() do
        self:put(m, { seq = 7 })
        self:pass_down(m)
      end
    end,
    up = function(self, batch)
      for m in batch:each() do
        assert(self:get(m).seq == 7)
        self:pass_up(m)
      end
    end,
  }
  local stack = neap.stack(function(s)
    return s.stack "h40" { "Test stack.", once {}, s.fifo {}, s.udp {} }
  end)
  local sim = neap.sim { seed = 1, latency = "1ms" }
  local ann = sim:join("g", { stack = stack, name = "ann" })
  local received
  ann:on("message", function(msg) received = msg.body end)
  sim:run "1ms"
  ann:send "x"
  sim:settle()
  assert(tostring(ann.fifo.gap_timeout * 2) == "100ms")
  return received, sim:hash()
end

describe("reloading the modules", function()
  it("gives the same run after every reload #slow", function()
    local received, hash = run_scenario(reload())
    assert.equal("x", received)
    for _ = 1, 20 do
      local new_received, new_hash = run_scenario(reload())
      assert.equal("x", new_received)
      assert.equal(hash, new_hash)
    end
  end)

  it("does not take the next of a simulation for LuaJIT's own", function()
    reload().sim { seed = 1 }:close()
    reload()
    assert.equal("C", debug.getinfo(require("neap.base.keys").next, "S").what)
  end)

  it("keeps objects of the first load working after the second #slow", function()
    local first = reload()
    local sim = first.sim { seed = 1, latency = "1ms" }
    local ann = sim:join("g", { stack = "bare", name = "ann" })
    local received
    ann:on("message", function(msg) received = msg.body end)
    sim:run "1ms"
    run_scenario(reload())
    ann:send "x"
    sim:settle()
    assert.equal("x", received)
  end)

  it("works in a process without busted's FFI patches, which exits cleanly #slow", function()
    local text, code = build.script("h40.lua", [[
      for round = 1, 5 do
        for name in pairs(package.loaded) do
          if name:match "^neap" then package.loaded[name] = nil end
        end
        local build = require "support.build"
        local neap = require "neap"
        local sim = neap.sim { seed = 1, latency = "1ms" }
        local ann = sim:join("g", { stack = "teaching", name = "ann" })
        local received
        ann:on("message", function(msg) received = msg.from_address .. msg.body end)
        sim:run "1ms"
        ann:send "x"
        sim:settle()
        assert(received:match "x$")
        assert(tostring(ann.fifo.gap_timeout + "10ms") == "30ms")
        local layer = neap.layer "again" {
          doc = "x", headers = { id = 2071, { "seq", "clong", "x" } },
        }
      end
      print "fine"
    ]])
    assert.equal("fine\n", text)
    assert.equal(0, code)
  end)

  it("works under busted --repeat and --shuffle #slow", function()
    -- The case that is left out measures memory, and takes a second each time.
    local text, code = build.run(("luajit $(command -v busted) --ignore-lua --repeat=20 --shuffle "
      .. "--filter-out='is freed' --cpath='%s' spec/lua/base/quantity_spec.lua")
      :format(package.cpath))
    assert(code == 0, text)
  end)
end)
