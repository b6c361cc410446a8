-- A join completes only when the member has the group settings.

local group = require "support.group"
local neap = require "neap"

local MS = 1e6

-- Returns a group of ann, bob and cho that has changed stable.interval to 5s.
local function tuned_group(seed, stack)
  local g = group.new { seed = seed, stack = stack, latency = "1ms" }
  assert(g:call(function()
    return g.bob.stack:set({ stable = { interval = "5s" } }, { all = true })
  end))
  return g
end

-- Starts a join. The result gets the `intervals` that each callback has seen, and the `bodies`.
local function start_join(g, name, stack)
  local joiner = { intervals = {}, bodies = {} }
  local function note() joiner.intervals[tostring(joiner.channel.stable.interval)] = true end
  joiner.channel = assert(g.sim:join("chat", { stack = stack, name = name, on = {
    view = note, block = note,
    message = function(msg)
      note()
      table.insert(joiner.bodies, msg.body)
    end,
  } }))
  return joiner
end

local function assert_joins_tuned(g, joiner)
  g:run_until(function() return joiner.channel:view() end)
  assert.same({ ["5s"] = true }, joiner.intervals)
end

local function await_admission(g, name)
  g:run_until(function() return table.concat(g.ann:view().members, " "):find(name) end, "1ms")
  g:run "5ms"
end

-- Makes the coordinator refuse a joiner's probe.
local unrecognized_probe = neap.layer "unrecognized_probe" {
  doc = "Changes the text of the probes of the settings layer.",
  headers = { { "changed" } },
  each_down = function(self, m)
    if m.body == "join" then self:set_body(m, "?") end
    self:pass_down(m)
  end,
}

describe("a joiner", function()
  for _, stack in ipairs { "lan", "state", "tcp", "secure", "vsync", "total" } do
    it("runs no callback with the values of its file, under loss on " .. stack .. " #slow",
      function()
      group.each_seed(10, function(seed)
        local g = tuned_group(seed, stack)
        g.sim:set { loss = 0.1 }
        g.sim:spawn(function()
          for n = 1, 300 do
            g.ann:send(tostring(n))
            neap.sleep "2ms"
          end
        end)
        assert_joins_tuned(g, start_join(g, "dee", stack))
      end)
    end)
  end

  for _, stack in ipairs { "lan", "total" } do
    for how, remove in pairs { crashes = "kill", leaves = "leave" } do
      it(("gets the settings if the coordinator %s, on %s #slow"):format(how, stack), function()
        group.each_seed(5, function(seed)
          local g = tuned_group(seed, stack)
          g.sim:drop { from = "ann", to = "dee", layer = "settings" }
          local dee = start_join(g, "dee", stack)
          await_admission(g, "dee")
          assert.is_nil(dee.channel:view())
          g[remove](g, "ann")
          assert_joins_tuned(g, dee)
        end)
      end)
    end
  end

  it("gets them from a later joiner if it becomes coordinator", group.seeds(function()
    local g = tuned_group(nil, "lan")
    g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local dee = start_join(g, "dee", "lan")
    await_admission(g, "dee")
    assert_joins_tuned(g, start_join(g, "eve", "lan"))
    g:kill "ann":kill "bob":kill "cho"
    assert_joins_tuned(g, dee)
  end))

  it("keeps the messages that arrive meanwhile, and refuses to send", group.seeds(function()
    local g = tuned_group(nil, "lan")
    local rule = g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local dee = start_join(g, "dee", "lan")
    await_admission(g, "dee")
    g:send("bob", 1, 20)
    g:run "1s"
    assert.same({}, dee.bodies)
    assert.equal("not joined", select(2, dee.channel:send "early"))
    assert.matches("waiting for the group settings from ann",
      tostring(require "neap.why".not_joined(dee.channel)))
    g.sim:clear(rule)
    assert_joins_tuned(g, dee)
    g:run "100ms"
    assert.equal(group.sequence(20), table.concat(dee.bodies, " "))
  end))

  it("keeps each sender's order among those messages if its handler yields", group.seeds(function()
    local g, received = tuned_group(nil, "lan"), { bob = {}, cho = {} }
    local rule = g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local dee = start_join(g, "dee", "lan")
    dee.channel:on("message", function(msg)
      table.insert(received[msg.from], msg.body)
      neap.sleep "100ms"
    end)
    await_admission(g, "dee")
    for n = 1, 10 do
      g:send("bob", n, n)
      g:send("cho", n, n)
      g:run "5ms"
    end
    g.sim:clear(rule)
    g:run_until(function() return dee.channel:view() end)
    g:send("bob", 11, 11)
    g:send("cho", 11, 11)
    g:run "3s"
    assert.equal(group.sequence(11), table.concat(received.bob, " "))
    assert.equal(group.sequence(11), table.concat(received.cho, " "))
  end))

  it("fails, and names the coordinator, if the settings never arrive", group.seeds(function()
    local g = tuned_group(nil, "lan")
    g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local channel, code, detail = g:call(function()
      return neap.join("chat", { stack = "lan", name = "dee" })
    end)
    assert.same({ nil, "timeout", "ann has not sent the group settings within 29 s" },
      { channel, code, detail })
  end))

  it("joins again if it cannot reach the coordinator any more #slow", function()
    local g = tuned_group(nil, "lan")
    g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local dee = g.sim:join("chat", { stack = "lan", name = "dee" })
    g:run_until(function() return #g.ann:view().members == 4 end)
    g:run "100ms".sim:cut { from = "ann", to = "dee" }
    -- dee keeps hearing the older members, which cannot tell it that it has been excluded.
    for _, name in ipairs { "bob", "cho" } do g.sim:cut { from = "dee", to = name } end
    g:run "40s"
    assert.is_true(dee:is_open())
  end)

  it("leaves gracefully while it waits", group.seeds(function()
    local stack = neap.stack(function(s) return s.extend("lan", { s.remove "fd_sock" }) end)
    local g = tuned_group(nil, stack) -- It would take seconds to notice a crash.
    g.sim:drop { from = "ann", to = "dee", layer = "settings" }
    local dee = start_join(g, "dee", stack)
    await_admission(g, "dee")
    g:call(function() return dee.channel:leave() end)
    g:wait({ "ann", "bob", "cho" }, 100 * MS)
  end))

  it("does not take a refusal of its probe for the settings", function()
    local stack = group.stack_with(unrecognized_probe {}, "gms", "lan")
    local g = group.new { stack = stack, names = { "ann" } }
    local channel, code = g:call(function()
      return neap.join("chat", { stack = stack, name = "dee" })
    end)
    assert.same({ nil, "timeout" }, { channel, code })
    assert.is_true(g.ann.settings.refused > 0)
  end)

  it("waits one round trip, even if another member is silent", group.seeds(function()
    local g = group.new { latency = "1ms" }
    g.sim:drop { from = "cho", layer = "settings" }
    local dee = start_join(g, "dee", "lan")
    g:run_until(function() return dee.channel.gms:status().state == "member" end, "100us")
    g:run "2100us"
    assert.is_table(dee.channel:view())
    assert.equal(0, g.ann.settings.refused + g.ann.settings.requests_received)
  end))

  it("has the changes that it missed when it rejoins", group.seeds(function()
    local stack = group.stack_with(require "support.fixtures.restart" {}, "gms", "lan")
    local g = tuned_group(nil, stack)
    local address, interval = g.cho.address, nil
    g.cho:on("view", function() interval = interval or tostring(g.cho.stable.interval) end)
    g.sim:drop { to = "cho", layer = "settings", type = "commit" }
    g.sim:spawn(function() g.ann.stack:set({ stable = { interval = "7s" } }, { all = true }) end)
    g:run "100ms"
    g.cho.stack.restart:now()
    g:run_until(function() return interval end)
    assert.not_equal(address, g.cho.address)
    assert.equal("7s", interval)
  end))
end)
