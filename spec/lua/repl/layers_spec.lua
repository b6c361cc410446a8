-- Changing layers at the REPL.

local has = require("support.expect").has
local repl_session = require "support.repl_session"

describe("a layer at the REPL", function()
  local t
  after_each(function() t.sim:close() end)

  it("is written as in a stack file, listed by journal and reverted by undo", function()
    t = repl_session.new()
    has(t:eval 'bob.stack:insert(discard { up = 0.1 }, { above = "udp" })',
      "inserted discard { up = 0.1 } above udp at bob")
    assert.equal("0.1", t:eval "bob.discard.up")
    has(t:eval "journal(bob)", "inserted discard")
    has(t:eval "undo()", 'removed discard { up = "0.1" } at bob')
    has(t:eval 'bob.stack:remove "udp"', "udp is the transport")
  end)

  it("may have the name of a fault command", function()
    t = repl_session.new()
    has(t:eval "drop { when = 'body=x' }", "nothing has changed yet")
    for _, name in ipairs { "ann", "bob", "cho" } do
      t:eval(name .. '.stack:insert(delay { up = "1ms" }, { above = "udp" })')
    end
    has(t:eval 'bob.stack:insert(drop {}, { above = "udp" })', "inserted drop")
    t:eval "empty = delay {}"
    has(t:eval "empty", "pass delay { ... } to set")
    assert.equal("no rules", t:eval "rules()")
    assert.equal("1ms", t:eval "delay.up")
    assert.equal("delay.up: 1ms -> 2ms at ann bob cho", t:eval 'delay.up = "2ms"')
    assert.equal("1", t:eval 'delay { to = "bob", by = "5ms" }')
  end)

  it("cannot be changed in a read-only session", function()
    t = repl_session.new(nil, { readonly = true })
    for _, call in ipairs { 'insert("drop", { above = "udp" })', 'remove "x"', 'replace("x")' } do
      has(t:eval("bob.stack:" .. call), "is not allowed")
    end
  end)
end)
