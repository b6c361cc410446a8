-- Messages must leave a Lua layer in the order of its pass_up and pass_down calls, even though most
-- calls are deferred and carried out in batches. Also smoke-tests the Lua layer benchmark.

local build = require "support.build"
local neap = require "neap"
local random = require "support.random"

local counter = neap.counter

describe("a Lua layer", function()
  it("outputs messages in call order under a random mix of pass, hold, clone and free", function()
    for seed = 1, 20 do
      local r, held, passed_up, passed_down, dropped = random.new(seed), {}, {}, {}, 0
      local function pass(self, m)
        local body = m.body
        if r:below(4) > 0 then
          passed_up[#passed_up + 1] = body
          self:pass_up(m)
        else
          passed_down[#passed_down + 1] = body
          self:pass_down(m)
        end
      end
      local stir = neap.layer("stir" .. seed) {
        doc = "Applies a random action to each message.",
        requires = "multicast",
        optional = true,
        headers = { id = 2700 + seed, { "turned", "flag", "never set" } },
        up = function(self, batch)
          for m in batch:each() do
            local action = r:below(8)
            if m.internal or self:get(m) or m.from == "bob" then
              self:free(m)
            elseif action < 4 then
              pass(self, m)
            elseif action == 4 then
              dropped = dropped + 1
              -- Freeing is optional: a message that the handler does not pass on is freed for it.
              if r:below(2) == 0 then self:free(m) end
            elseif action == 5 then
              held[#held + 1] = self:hold(m)
            elseif action == 6 then
              held[#held + 1] = self:hold(m)
              while #held > 0 do pass(self, table.remove(held, 1 + r:below(#held))) end
            else
              local copy = self:clone(m)
              pass(self, m)
              pass(self, copy)
            end
          end
        end,
      }
      local below = neap.layer("below" .. seed) {
        doc = "Records the messages that the layer above sends back down.",
        attrs = { counter { "seen", doc = "Messages." } },
        down = function(self, batch)
          self.received = self.received or {}
          for m in batch:each() do
            if m.from ~= "bob" then
              self.received[#self.received + 1] = m.body
              passed_down.received = self.received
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
      local delivered = {}
      local ann = sim:join("g", { stack = bare, name = "ann" })
      sim:join("g", { stack = stack, name = "bob",
        on = { message = function(m) delivered[#delivered + 1] = m.body end } })
      sim:run "1ms"
      for i = 1, 100 do
        ann:send(tostring(i), { loopback = false })
        if i % 17 == 0 then sim:run "10ms" end
      end
      sim:settle()
      assert(#passed_up > 30 and #passed_down > 5 and dropped > 3)
      assert.same(passed_up, delivered)
      local received = passed_down.received
      passed_down.received = nil
      assert.same(passed_down, received)
      sim:close() -- Asserts that no message was leaked.
    end
  end)

  it("forwards all messages in the batch and per-message benchmarks #slow", function()
    for _, style in ipairs { "batch", "each" } do
      local command = ("%s run spec/bench/main.lua layer %s 3"):format(build.neap, style)
      local text, code = build.run(command)
      assert(code == 0, text)
    end
  end)
end)
