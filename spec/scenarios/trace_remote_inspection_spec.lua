-- H47: tracing the tracer.  A prompt at ann looks at bob over the group, while all moves on all
-- layers of all members are traced: for 60 s, with 1000 messages a second.

local group = require "support.group"
local neap = require "neap"
local session = require "neap.repl.session"
local commands = require "neap.repl.commands"

local RATE, SECONDS = 1000, 60

-- A prompt that has ann alone, as in a process of hers: what it says of bob it has to ask him.
local function prompt_at_ann(g, lines)
  local s = session.new { world = g.sim.world, print = function(text)
    lines[#lines + 1] = text
  end }
  commands.register(s)
  s.sequential, s.order = true, { "ann" }
  s.members = setmetatable({ ann = g.ann }, { __newindex = function() end })
  s.names = function() return { "ann" } end
  return function(text) session.run(s, text) end, s.env
end

local function memory(g)
  collectgarbage()
  collectgarbage()
  return collectgarbage "count" * 1024 + tonumber(g.sim.world.pointer.slab_out) * 65536
end

describe("everything traced while a prompt looks at others (H47) #once", function()
  it("shows no more than it may, nothing of its own, and disturbs nobody", function()
    local got, lines = { ann = 0, bob = 0, cho = 0 }, {}
    local g = group.new { message = function(_, name) got[name] = got[name] + 1 end }
    local enter, env = prompt_at_ann(g, lines)
    g.sim.world.pointer.checking = false -- Layers would walk their windows after each turn.
    enter "everything = trace { count = 200, time = '61s' }"
    enter "function at_bob(own) return trace { member = 'bob', to = 'bob', layer = 'app', \z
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
    local half = memory(g)
    g.sim:run "35s"

    assert.same({ SECONDS, 0, SECONDS }, { env.answers, env.plain.shown, env.named.shown })
    assert.equal(202, #lines)
    assert.matches("200 events; the rest are only counted", lines[201])
    assert.matches(("%d more suppressed"):format(env.everything.more), lines[202])
    assert.is_true(env.everything.more > RATE * SECONDS * 5)
    assert.is_true(memory(g) < half + 1e6) -- The rows of 30 s would be many times that.
    for _, name in ipairs(g.names) do
      assert.equal(RATE * SECONDS, got[name])
      assert.equal("ann|2", g[name]:view().id)
      assert.equal(0, g[name].stack.fd_all.suspected)
    end
    g.sim:close()
  end)
end)
