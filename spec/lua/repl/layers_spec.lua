-- Changing layers at the REPL.

local has = require("support.expect").has
local repl_session = require "support.repl_session"

describe("a layer at the REPL", function()
  local t
  after_each(function() t.sim:close() end)

  it("is written as in a stack file, listed by journal and reverted by undo", function()
    t = repl_session.new()
    has(t:eval 'bob.stack:insert(discard { up = 0.1 }, { above = "udp" })',
      "bob: inserted discard { up = 0.1 } above udp")
    assert.equal("0.1", t:eval "bob.discard.up")
    has(t:eval "journal(bob)", "inserted discard")
    has(t:eval "undo()", "bob, undo: removed discard")
    has(t:eval 'bob.stack:remove "udp"', "udp is the transport")
  end)

  it("is never the result of the fault command of the same name", function()
    t = repl_session.new()
    for _, input in ipairs { "delay { up = 0.5 }", "drop { when = 'body=x' }" } do
      has(t:eval(input), "no header has a field")
      assert.is_true(t:failed())
    end
    has(t:eval 'bob.stack:insert({ "drop", when = "body=x" }, { above = "udp" })', "inserted drop")
    assert.equal("1", t:eval 'drop { to = "bob", times = 1 }')
    has(t:eval 'bob.stack:insert(drop {}, { above = "udp" })', "id of a new fault rule")
  end)

  it("cannot be changed in a read-only session", function()
    t = repl_session.new(nil, { readonly = true })
    for _, call in ipairs { 'insert("drop", { above = "udp" })', 'remove "x"', 'replace("x")' } do
      has(t:eval("bob.stack:" .. call), "is not allowed")
    end
  end)
end)
