-- Tracing is enabled on the layers that carry the debugger's own traffic (Erlang/OTP issue 6265).
--
-- A REPL at ann inspects bob over the group while everything is traced for 60 s at 1000 messages
-- per second. Inspection traffic must be traced only on request, output and memory must stay
-- bounded, and no member may be suspected.

local group = require "support.group"
local neap = require "neap"
local session = require "neap.repl.session"
local commands = require "neap.repl.commands"

local RATE, SECONDS = 1000, 60

-- Creates a REPL session whose only local member is ann, so that inspecting bob needs the network.
-- Output is appended to `lines`. Returns a function that runs a command, and the REPL environment.
local function repl_at_ann(g, lines)
  local s = session.new { world = g.sim.world, print = function(text)
    lines[#lines + 1] = text
  end }
  commands.register(s)
  s.env.sim = g.sim
  local fixed = { __newindex = function() end }
  s.sequential, s.order = true, setmetatable({ "ann" }, fixed)
  s.members = setmetatable({ ann = g.ann }, fixed)
  s.names = function() return { "ann" } end
  return function(text) session.run(s, text) end, s.env
end

local function memory(g)
  collectgarbage()
  collectgarbage()
  return collectgarbage "count" * 1024 + tonumber(g.sim.world.pointer.slabs_in_use) * 65536
end

describe("tracing everything during remote inspection #once", function()
  it("shows the inspection's own traffic only on request", function()
    local g = group.new {}
    local enter, env = repl_at_ann(g, {})
    enter "function at_bob(own) return sim:trace { member = 'bob', to = 'bob', layer = 'app', \z
      internal = own, print = function() end } end"
    enter "plain, named = at_bob(false), at_bob(true)"
    enter "answer = on('bob', 'view.id')"
    g.sim:run "1s"
    assert.same({ "ann|2", 0, 1 }, { env.answer, env.plain.shown, env.named.shown })
    g.sim:close()
  end)

  it("limits its output, hides internal traffic and does not disturb the group #slow", function()
    local received, lines = { ann = 0, bob = 0, cho = 0 }, {}
    local g = group.new { message = function(_, name) received[name] = received[name] + 1 end }
    local enter, env = repl_at_ann(g, lines)
    -- Disable the layers' invariant checks, which are too slow for this much traffic.
    g.sim.world.pointer.checking = false
    enter "everything = trace { count = 200, time = '61s' }"
    enter "function at_bob(own) return sim:trace { member = 'bob', to = 'bob', layer = 'app', \z
      internal = own, count = 1000, time = '61s', print = function() end } end"
    enter "plain, named, answers = at_bob(false), at_bob(true), 0"
    enter(("for _ = 1, %d do if on('bob', 'view.id') == 'ann|2' then answers = answers + 1 end \z
      neap.sleep '990ms' end"):format(SECONDS))
    g.sim:spawn(function()
      for n = 1, RATE * SECONDS do
        assert(g.ann:send(tostring(n), { block = false }))
        if n % 5 == 0 then neap.sleep "5ms" end
      end
    end)
    g.sim:run "30s"
    local halfway = memory(g)
    g.sim:run "35s"

    assert.same({ SECONDS, 0, SECONDS }, { env.answers, env.plain.shown, env.named.shown })
    assert.equal(202, #lines)
    assert.matches("200 events; the rest are only counted", lines[201])
    assert.matches(("%d more suppressed"):format(env.everything.more), lines[202])
    assert.is_true(env.everything.more > RATE * SECONDS * 5)
    -- Retaining 30 s of trace events would need many megabytes.
    assert.is_true(memory(g) < halfway + 1e6)
    for _, name in ipairs(g.names) do
      assert.equal(RATE * SECONDS, received[name])
      assert.equal("ann|2", g[name]:view().id)
      assert.equal(0, g[name].stack.fd_all.suspected)
    end
    g.sim:close()
  end)
end)
