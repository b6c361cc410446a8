-- The advice of `why` names only commands that exist in the setting, and that apply.

local Snapshot = require "neap.debug.why.snapshot"
local commands = require "neap.repl.commands"
local fs = require "neap.base.fs"
local group = require "support.group"
local lfs = require "lfs"
local member = require "neap.debug.why.member"
local neap = require "neap"
local reference = require "neap.stack.reference"
local repl_session = require "support.repl_session"
local session = require "neap.repl.session"
local why = require "neap.why"

-- Returns a simulated REPL whose members take their messages.
local function new_session()
  local t = repl_session.new()
  t:eval 'for _, m in ipairs { ann, bob, cho } do m:on("message", function() end) end'
  return t
end

-- Types an answer's suggestions into a simulated REPL, and returns them.
local function follow_advice(t, answer)
  for _, input in ipairs(answer.try) do
    local output = t:eval(input)
    assert(not t:failed(), input .. "\n" .. output)
  end
  return answer.try
end

describe("the advice of why", function()
  it("does not mention rules for a delay layer of the stack #slow", function()
    local t = new_session()
    assert(t.members.ann.stack:insert({ "delay", up = "40ms" }, { above = "udp" }))
    t:eval 'bob:send "x"; run "10ms"'
    local answer = why(nil, t.members.ann)
    assert.matches("layer delay of ann holds", tostring(answer))
    assert.same({}, answer.try)
    t:close()
  end)

  it("clears a drop layer of the stack, if that still has rules", function()
    local t = new_session()
    assert(t.members.ann.stack:insert({ "drop", as = "lossy", when = "body=x",
      declare_breaks = false }, { above = "rsvp" }))
    t:eval 'bob:send "x"; run "10ms"'
    assert.equal("fault rule", why(nil, t.members.ann).cause)
    assert.same({ "ann.lossy:clear()" }, follow_advice(t, why(nil, t.members.ann)))
    assert.equal(0, t.members.ann.lossy.rules)
    assert.same({}, why(nil, t.members.ann).try)
    t:close()
  end)

  it("clears the live rule that has inserted a layer", function()
    local g = group.new {}
    -- A session that is not told of the simulation treats the members as live ones.
    local live = session.new { world = g.sim.world, print = function() end }
    commands.register(live)
    session.run(live, "drop { to = bob, body = 'x' }; delay { to = bob, body = 'y', by = '1s' }")
    g.ann:send "x"
    g.cho:send "y"
    g.sim:run "10ms"
    local findings = member.injected_faults(Snapshot.of(g.sim.world), g.bob)
    assert.same({ "clear(1)", "clear(2)" }, { findings[1].try, findings[2].try })
    for _, finding in ipairs(findings) do session.run(live, finding.try) end
    assert.same(g.ann.stack:layers(), g.bob.stack:layers())
  end)

  it("can be typed if a member's name is not an identifier", function()
    local t = repl_session.new { "ann", "host-1" }
    t:eval 'ann:on("message", print); ann:send "x"; run "10ms"; f = print'
    assert.same({ '_G["host-1"]:on("message", f)' }, follow_advice(t, why(t.members["host-1"])))
    t:close()
  end)

  it("rejoins a closed member only if its name is free", function()
    local t = new_session()
    t.sim:kill "bob"
    assert.same({ 'join "bob"' }, follow_advice(t, why(t.members.bob)))
    assert.same({}, why(t.members.bob).try)
    t:close()
  end)

  it("has no command of the simulator for a closed live member #real", function()
    neap.run(function()
      local ann = neap.assert(neap.join("advice-" .. require("neap.core").pid(),
        { stack = "lan", name = "ann" }))
      ann:close()
      assert.same({ "join again with neap.join" }, why(ann).try)
    end)
  end)

  it("does not look for other processes in a simulation", function()
    local g = group.new {}
    g.sim:run "1s"
    g.sim:kill("cho", { silent = true })
    assert.not_matches("why%.group", tostring(why(nil, g.ann)))
  end)

  it("names only attributes and operations that the layers have #once", function()
    local unknown = {}
    local function check(class, name)
      local layer = reference.layer(class)
      if not layer then return end
      for _, list in ipairs { layer.attrs, layer.ops } do
        for _, item in ipairs(list) do
          if item.name == name then return end
        end
      end
      unknown[#unknown + 1] = class .. "." .. name
    end
    for file in lfs.dir "lua/neap/debug/why" do
      local source = file:find "%.lua$" and fs.read_file("lua/neap/debug/why/" .. file) or ""
      for literal in source:gsub("%-%- [^\n\"]*\n", "\n"):gmatch '"([^"\n]*)"' do
        for class, name in (" " .. literal):gmatch "[ (]([%l_]+)[.:]([%l_]+)" do
          check(class, name)
        end
      end
    end
    assert.same({}, unknown)
  end)
end)
