-- The checkers that the simulated REPL inserts.

local build = require "support.build"

local function repl(arguments, input)
  return (build.run(("%s repl %s < %s"):format(build.neap, arguments,
    build.write("checkers.txt", input))))
end

describe("the checkers of the simulated REPL", function()
  it("stop the simulation at a violation, unless they are turned off #slow", function()
    local input = 'for n = 1, 20 do ann:send("m" .. n) end\nrun "1s"\n'
    local stack = build.write("swallow_stack.lua", [[
local swallow = require("neap").layer "swallow" { doc = "Loses m3.",
  each_up = function(self, m) if m.body ~= "m3" then self:pass_up(m) end end }
return extend("lan", { before("nakack", swallow {}) })]])
    assert.matches("guarantee violated: %a+ check_order: ann's multicast #%d+ was delivered after "
      .. "a gap", repl(stack, input))
    assert.not_matches("violated", repl(stack .. " --no-checkers", input))
  end)

  it("find one cluster on the stack raft, whose voters are the first members #slow", function()
    assert.matches("the voters are ann, bob and cho", repl("raft", 'run "3s"\nwhy()\n'))
  end)

  it("print a violation that occurs while the group forms #slow", function()
    local stack = build.write("early_stack.lua", [[
local early = require("neap").layer "early" { doc = "Objects to views.",
  event = function(self, e) if e.kind == "view" then self:violation "a view" end end }
return extend("lan", { before("rsvp", early {}) })]])
    assert.matches("guarantee violated: %a+ early: a view", repl(stack, "now()\n"))
  end)

  it("change neither the packets nor what the commands show #slow", function()
    local input = [[
stack(ann)
trace { member = "bob", body = "hello" }
ann:send("hello", { rsvp = true })
ann.stack:insert(discard { up = 0.1 }, { above = "udp" })
dee = sim:join("chat", { stack = STACK, name = "dee" })
for n = 1, 20 do bob:send "same"; run "5ms" end
run "3s"
ann.stack:remove "discard"
ladder()
]]
    for _, stack in ipairs { "lan", "total" } do
      local text = input:gsub("STACK", ("%q"):format(stack))
      local checked = repl(stack .. " --loss 0.1", text)
      assert.matches("bob ann cho dee", checked)
      assert.equal(repl(stack .. " --loss 0.1 --no-checkers", text), checked)
    end
  end)

  it("leave time at 0 if the stack has no membership, and list changed parameters", function()
    assert.matches("^0\n.*  udp +offload=false\n", repl(build.write("bare_stack.lua",
      'return extend("bare", { udp { offload = false } })'), "sim:now()\nstack(ann)\n"))
  end)

  it("do not prevent the removal of a layer #slow", function()
    local input = 'ann.stack:remove("state_transfer", { all = true })\nrun "1s"\nstack(bob)\n'
    assert.equal(repl("vsync --no-checkers", input), repl("vsync", input))
  end)
end)
