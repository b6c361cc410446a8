-- A session with several groups, in which ann and bob are in both, and dee only in "presence".

local has = require("support.expect").has_all
local repl_session = require "support.repl_session"

describe("a REPL with several groups", function()
  local t, presence

  local function refused(input)
    has(t:eval(input), "is in the groups chat presence", 'use "chat"')
    assert.is_true(t:failed(), input)
  end

  before_each(function()
    t, presence = repl_session.new { "ann", "bob" }, {}
    for _, name in ipairs { "ann", "bob", "dee" } do
      presence[name] = assert(t.sim:join("presence", { stack = "state", name = name }))
    end
    t.sim:run "3s"
  end)

  after_each(function() t:close() end)

  it("reads them all, each under a heading", function()
    for _, input in ipairs { "status()", "timeline()", "why()", "stack(ann)", 'all "view.id"',
      "ann:view()", "view 'bob'", "nakack", "ann.stack:layers()" } do
      local output = t:eval(input)
      assert.matches("^Group chat\n.+\n\nGroup presence\n.+", output, 1, false, input)
      assert.is_false(t:failed(), output)
    end
    assert.equal("5", t:eval "#status()")
  end)

  it("gives a plain value if the groups agree, or only one has it", function()
    presence.ann:expose("online", function() return { count = 3 } end)
    assert.equal("20s", t:eval "stable.interval")
    assert.equal("false", t:eval "why().stuck")
    assert.equal("3", t:eval "online.count")
    assert.equal("3", t:eval "ann.online.count")
    assert.equal("presence", t:eval "dee.group")
    presence.bob.stack.stable.interval = "7s"
    assert.equal("Group chat\n20s\n\nGroup presence\n7s", t:eval "bob.stable.interval")
  end)

  it("never takes the values of several groups for an empty list", function()
    assert.equal("Group chat\n2\n\nGroup presence\n3", t:eval "#view().members")
    refused "for _ in ipairs(view().members) do end"
  end)

  it("says that the chosen group has closed", function()
    t:eval "use 'presence'"
    for _, channel in pairs(presence) do channel:close() end
    has(t:eval "why()", "group 'presence' has no open channel here")
  end)

  it("shows the error of one group beside the result of the other", function()
    has(t:eval "ann.stack.state_transfer", "Group chat\n", "no layer", "Group presence\nstate_tr")
    has(t:eval "ann.nakack.sentt", "did you mean 'sent'")
    assert.is_true(t:failed())
  end)

  it("refuses a change, and names the groups", function()
    for _, input in ipairs { "stable.interval = '1s'", "ann.stable.interval = '1s'", "undo()",
      "set { stable { interval = '1s' } }", "apply 'lan'", "apply(ann, 'lan')", "tune()", "keep(1)",
      "ann:send 'x'", "ann.stack:set { stable = { interval = '1s' } }", "ann:leave()", "use 'bob'",
      "save '/dev/null'" } do
      refused(input)
    end
    assert.same({ 0, 0 }, { #t.members.ann.stack:journal(), #presence.ann.stack:journal() })
  end)

  it("reads and changes only the group that `use` has chosen", function()
    assert.equal("using group presence", t:eval "use 'presence'")
    t:eval "stable.interval = '1s'"
    assert.equal("1s", tostring(presence.bob.stack.stable.interval))
    assert.equal("20s", tostring(t.members.bob.stack.stable.interval))
    assert.equal("3\t\"presence\"", t:eval "#status(), ann.group")
    t:eval "use 'bob'"
    assert.equal("presence/bob", t.session.prompt_name())
    t:eval "use()"
    assert.equal("presence", t.session.prompt_name())
    t:eval "use()"
    refused "undo()"
  end)

  it("takes the group of a member that is in only one", function()
    t:eval "dee.stack:set({ stable = { interval = '1s' } }, { all = true })"
    assert.equal("1s", tostring(presence.bob.stack.stable.interval))
    t:eval "undo(dee)"
    assert.equal("20s", tostring(presence.bob.stack.stable.interval))
    t:eval "use 'dee'"
    assert.equal("presence/dee", t.session.prompt_name())
  end)

  it("explains a name that is no group, or no member", function()
    has(t:eval "use { group = 'presnce' }", "unknown group 'presnce'", "presence")
    has(t:eval "why 'presence'", 'presence is a group, not a member; use "presence"')
    has(t:eval "view 'de'", "unknown member 'de'")
  end)

  it("needs no choice once the other group has closed", function()
    for _, channel in pairs(presence) do channel:close() end
    t:eval "stable.interval = '1s'"
    assert.equal("1s", tostring(t.members.bob.stack.stable.interval))
  end)
end)
