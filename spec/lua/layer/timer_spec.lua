-- The timers of Lua layers.

local build = require "support.build"
local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"
local reload = require "neap.layer.reload"

local layer_count = 0

local function stack_with(layer)
  return neap.stack(function(s) return s.stack "t" { "S.", layer {}, s.udp {} } end)
end

-- Starts a member whose layer runs `open`. Returns the simulation, the member and the layer's name.
local function start(open)
  layer_count = layer_count + 1
  local name = "timed" .. layer_count
  local sim = neap.sim { seed = 1 }
  local stack = stack_with(neap.layer(name) { doc = "A layer under test.", open = open })
  return sim, sim:join("g", { stack = stack, name = "ann" }), name
end

describe("the timers of a Lua layer", function()
  it("fire by time, then in the order of their start, unless they are cancelled", function()
    local fired, expected = {}, {}
    local sim = start(function(self)
      local timers = {}
      for n = 1, 3000 do
        timers[n] = self:after(3 - n % 3 .. "ms", function() fired[#fired + 1] = n end)
      end
      for n = 5, 3000, 5 do timers[n]:cancel() end
      timers[2]:start "1ms" -- A restart counts as a start.
    end)
    for _, first in ipairs { 5, 1, 3 } do
      for n = first, 3000, 3 do
        if n % 5 ~= 0 then expected[#expected + 1] = n end
      end
      if first == 5 then expected[#expected + 1] = 2 end
    end
    sim:run "1s"
    assert.same(expected, fired)
    sim:close()
  end)

  it("are independent of each other, whatever their function", function()
    local count, first = 0, nil
    local function ring() count = count + 1 end
    local sim = start(function(self)
      first = self:after("1ms", ring)
      self:after("1ms", ring)
      self:after("2ms", function()
        self:after("1ms", ring)
        self:after("1ms", ring)
        self:after("1ms", ring)
        first:cancel() -- It has fired, and another timer has taken its place.
      end)
    end)
    sim:run "1s"
    assert.equal(5, count)
    sim:close()
  end)

  it("add a random time below their jitter", function()
    local low, high = math.huge, 0
    local function note(self) low, high = math.min(low, self:now()), math.max(high, self:now()) end
    local sim = start(function(self)
      for _ = 1, 100 do
        self:timer(note):start("10ms", { jitter = "5ms" })
        self:after("10ms", note, { jitter = "5ms" })
      end
      assert.is_false(pcall(self.timer, self, note, { jitter = "5ms" }))
    end)
    sim:run "1s"
    assert.is_true(low >= 10e6 and low < 10.5e6, low)
    assert.is_true(high > 14.5e6 and high < 15e6, high)
    sim:close()
  end)

  it("are advanced but never postponed by no_later_than", function()
    local at, due, timer = {}, {}, nil
    local sim = start(function(self)
      timer = self:timer(function() at[#at + 1] = self:now() end)
      due[1] = timer:due() or false
      for n, delay in ipairs { "10ms", "20ms", "5ms" } do
        due[n + 1] = timer:no_later_than(delay):due()
      end
    end)
    sim:run "1s"
    assert.same({ false, 10e6, 10e6, 5e6 }, due)
    assert.same({ 5e6 }, at)
    assert.is_nil(timer:due())
    sim:close()
  end)

  it("keep a simulation from settling unless they are background", function()
    local fired = {}
    local sim = start(function(self)
      self:after("1s", function() fired[#fired + 1] = "foreground" end)
      self:after("1h", function() fired[#fired + 1] = "background" end, { background = true })
      self:after("2h", function() end):cancel()
    end)
    sim:settle()
    assert.same({ "foreground" }, fired)
    sim:close()
  end)

  it("fire in order after a pause", function()
    local fired = {}
    local sim = start(function(self)
      for n = 1, 20 do self:after(n .. "ms", function() fired[#fired + 1] = n end) end
    end)
    sim:pause "ann"
    sim:run "1s"
    assert.same({}, fired)
    sim:resume "ann"
    sim:run "1ms"
    for n = 1, 20 do assert.equal(n, fired[n]) end
    sim:close()
  end)

  it("are limited, and raise errors at the caller's line #slow", function()
    local layer
    local sim = start(function(self) layer = self end)
    local function nothing() end
    fails("timer_spec.lua", function() layer:after("1ms", "f") end)
    fails("backgrund", function() layer:timer(nothing, { backgrund = true }) end)
    fails("with a colon", function() layer:timer(nothing).cancel() end)
    fails("soon", function() layer:after("soon", nothing) end)
    local last
    for _ = 1, 100000 do last = layer:after("1h", nothing) end
    fails("100000 are running, which is the limit", function() layer:after("1h", nothing) end)
    last:cancel()
    layer:after("1h", nothing)
    sim:close()
  end)

  it("stop when the layer is removed", function()
    local fired, timer = 0, nil
    local ticker = neap.layer "removed_ticker" {
      doc = "A layer under test.",
      open = function(self)
        for _ = 1, 20 do timer = self:after("1s", function() fired = fired + 1 end) end
      end,
    }
    local m, sim = group.bare { names = { "ann" }, stack = stack_with(ticker) }
    assert(timer:due())
    assert(m.ann.stack:remove "removed_ticker")
    sim:run "2s"
    assert.equal(0, fired)
    assert.is_nil(timer:due())
    timer:cancel()
    fails("is closed", function() timer:start "1ms" end)
    sim:close()
  end)

  it("call the reloaded code, whether they were running or not", function()
    local function write(version)
      return build.write("reloaded_timers.lua", ([[
        local function ring(self) table.insert(self.rung, %d) end
        return require("neap").layer "reloaded_timers" {
          doc = "A layer under test.",
          open = function(self)
            self.rung, self.stopped = {}, self:timer(ring)
            self:after("1s", ring)
          end,
          ops = { start = { doc = "Starts the stopped timer.", run = function(self)
            self.stopped:start "1ms"
            return table.concat(self.rung, " ")
          end } },
        }]]):format(version))
    end
    local m, sim = group.bare { names = { "ann" }, stack = stack_with(dofile(write(1))) }
    for version = 2, 3 do
      write(version)
      reload "reloaded_timers"
    end
    m.ann.reloaded_timers:start()
    sim:run "2s"
    assert.equal("3 3", m.ann.reloaded_timers:start())
    sim:close()
  end)
end)
