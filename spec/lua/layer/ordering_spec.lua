-- What layers in Lua pass on goes in the order of their calls, though most of it is moved later.

local build = require "support.build"
local neap = require "neap"
local random = require "support.random"

local counter = neap.counter

describe("a layer in Lua", function()
  it("passes on in the order of its calls, whatever it does to messages", function()
    for seed = 1, 20 do
      local r, aside, rising, falling, kept = random.new(seed), {}, {}, {}, 0
      local function pass(self, m)
        local list = m.body
        if r:below(4) > 0 then
          rising[#rising + 1] = list
          self:pass_up(m)
        else
          falling[#falling + 1] = list
          self:pass_down(m)
        end
      end
      local stir = neap.layer("stir" .. seed) {
        doc = "Does anything.",
        requires = "multicast",
        headers = { id = 2700 + seed, { "turned", "flag", "it came up before" } },
        up = function(self, batch)
          for m in batch:each() do
            local what = r:below(8)
            if m.own or self:get(m) or m.from == "bob" then
              self:free(m)
            elseif what < 4 then
              pass(self, m)
            elseif what == 4 then
              kept = kept + 1
              if r:below(2) == 0 then self:free(m) end -- Or leaves it.
            elseif what == 5 then
              aside[#aside + 1] = self:hold(m)
            elseif what == 6 then
              aside[#aside + 1] = self:hold(m)
              while #aside > 0 do pass(self, table.remove(aside, 1 + r:below(#aside))) end
            else
              local more = self:clone(m)
              pass(self, m)
              pass(self, more)
            end
          end
        end,
      }
      local below = neap.layer("below" .. seed) {
        doc = "Remembers what comes down from stir.",
        attrs = { counter { "seen", doc = "Messages." } },
        down = function(self, batch)
          self.came = self.came or {}
          for m in batch:each() do
            if m.from ~= "bob" then
              self.came[#self.came + 1] = m.body
              falling.came = self.came
              self:free(m)
            else
              self:pass_down(m)
            end
          end
        end,
      }
      local stack = neap.stack(function(s)
        return s.stack "test" { "S.", stir {}, below {}, s.udp {} }
      end)
      local bare = neap.stack(function(s) return s.stack "bare" { "S.", s.udp {} } end)
      local sim = neap.sim { seed = seed, latency = "1ms" }
      local got = {}
      local ann = sim:join("g", { stack = bare, name = "ann" })
      sim:join("g", { stack = stack, name = "bob",
        on = { message = function(m) got[#got + 1] = m.body end } })
      sim:run "1ms"
      for i = 1, 100 do
        ann:send(tostring(i), { loopback = false })
        if i % 17 == 0 then sim:run "10ms" end
      end
      sim:settle()
      assert(#rising > 30 and #falling > 5 and kept > 3)
      assert.same(rising, got)
      local came = falling.came
      falling.came = nil
      assert.same(falling, came)
      sim:close() -- asserts that nothing is lost
    end
  end)

  it("passes everything in both forms that make bench measures", function()
    for _, form in ipairs { "batch", "each" } do
      local text, code = build.run(("%s run spec/bench/main.lua layer %s 3"):format(build.neap, form))
      assert(code == 0, text)
    end
  end)
end)
