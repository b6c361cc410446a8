-- Deprecated names of the application API, the simulator, scenarios and the REPL still work.

local aliases = require "neap.base.aliases"
local build = require "support.build"
local neap = require "neap"
local repl_session = require "support.repl_session"
local scenario = require "neap.scenario"

describe("a deprecated name", function()
  it("loads the module that replaced it", function()
    for old, new in pairs(aliases.modules) do -- any order: independent checks
      assert.equal(require(new), require(old))
    end
  end)

  it("is translated in a copy of an option table, where the new name wins", function()
    local given = { old = false, other = 1 }
    assert.same({ new = false, other = 1 }, aliases.translate({ old = "new" }, given))
    assert.same({ old = false, other = 1 }, given)
    assert.same({ new = 2 }, aliases.translate({ old = "new" }, { old = 1, new = 2 }))
  end)

  it("selects a simulator method or option", function()
    local sim = neap.sim { keep = true }
    sim:join("group", { stack = "lan", name = "ann" })
    sim:run "1s"
    assert.is_true(sim:keep "/dev/null")
    assert.same(sim:position(), sim:place())
    assert.same({}, sim:complaints())
    assert.is_number((sim:stop_when { complaint = true }))
    sim:trace({ own = true, print = function() end }):stop()
    sim:close()
  end)

  it("registers a channel event handler", function()
    local sim, warnings = neap.sim {}, {}
    local ann = sim:join("group", { stack = "lan", name = "ann",
      on = { trouble = function(warning) warnings[#warnings + 1] = warning.text end } })
    sim:run "5s"
    -- Provoke a warning: ann has no message handler, so she never acks her own RSVP multicast.
    ann:send("x", { rsvp = true, wait = false, timeout = "1s" })
    sim:run "2s"
    assert.matches("handler", table.concat(warnings))
    sim:close()
  end)

  it("works in a scenario", function()
    scenario { "bob receives a multicast", seeds = 1, report = false, lasts = "1ms",
      schedule = function(draw) return { { "send", "ann", tostring(draw:yes(1)) } } end,
      eventually = function(members) return members.bob.got[1] == "true" end }
  end)

  it("runs a REPL command", function()
    assert.matches("neap replay /dev/null", repl_session.new({ "ann" }):eval 'keep "/dev/null"')
  end)

  it("enables the REPL server #real", function()
    local path = os.tmpname()
    finally(function() os.remove(path) end)
    assert(require("neap.base.fs").write_file(path, [[
      require("neap").run(function()
        print(require("neap.runtime.world").current().repl_server ~= nil)
      end, { prompt = arg[1] and true })]]))
    local function output(command) return (build.run(command:format(build.neap, path))) end
    assert.equal("false\n", output "%s run %s")
    assert.equal("true\n", output "%s run %s option")
    assert.equal("true\n", output "%s run --prompt %s")
    assert.equal("true\n", output "NEAP_PROMPT=1 %s run %s")
  end)

  it("reads a field of a stop location or held message", function()
    local g = require("support.group").new()
    g.sim:stop_when { member = "bob", body = "x" }
    g.ann:send "x"
    g.sim:run "1s"
    assert.equal(1, g.sim:stopped().place)
    assert.is_false(g.sim:held()[1].own)
    assert.is_true(g.sim:stopped().inside)
  end)

  it("reads a field of a message, a diagnosis or a timed-out change", function()
    local g, flags, detail = require("support.group").new(), nil, nil
    g.bob:on("message", function(m) flags = { m.own, m.internal } end)
    g.ann:send "x"
    g.sim:pause "cho"
    g.sim:spawn(function()
      local values = { stable = { interval = "5s" } }
      detail = select(3, g.ann.stack:set(values, { all = true, timeout = "1s" }))
    end)
    g.sim:run "2s"
    assert.same({ false, false }, flags)
    assert.is_false(detail.made)
    local answer = require "neap.why"(nil, g.ann)
    assert.same({ "cho" }, answer.who)
    assert.matches("cho is paused", answer.sentence)
  end)
end)
