-- The group settings keep the entries of departed members only while there is room.

local group = require "support.group"
local neap = require "neap"

local LONG = ("x"):rep(250)

neap.layer "labelled" {
  doc = "Has parameters that fill the group settings quickly.",
  attrs = {
    neap.param { "label", default = "", live = "now", doc = "Any text." },
    neap.param { "note", default = "", live = "now", doc = "Any text." },
  },
}

local function succeed(g, f) assert(g:call(function() return neap.assert(f()) end)) end

local function set(g, values, options)
  succeed(g, function() return g.ann.stack:set({ labelled = values }, options) end)
end

local function pod(index) return ("pod-%03d"):format(index) end

-- Returns a group whose settings are full. Of their members, only bob, the oldest, is left.
local function full_group(base, pods, label)
  local stack = neap.stack(function(s)
    return s.extend(base, { s.before("settings", s.labelled {}),
      s.before("settings", s.check_settings {}), s.fd_all { timeout = "3s", interval = "500ms" } })
  end)
  local g = group.empty { stack = stack, checking = false }:form { "ann", "bob" }
  set(g, { label = "bob's" }, { members = { "bob" } })
  for index = 1, pods do
    g:join(pod(index)):wait({ "ann", "bob", pod(index) }, 10e9)
    set(g, { label = label }, { members = { pod(index) } })
    g:leave(pod(index)):wait({ "ann", "bob" }, 10e9)
  end
  return g, stack
end

describe("group settings that are full of departed members", function()
  it("lose only the oldest entries of those members", function()
    local g = full_group("lan", 20, LONG)
    set(g, { note = LONG }, { all = true })
    g:join(pod(1)):join(pod(19)):run "5s"
    assert.same({ "bob's", "", LONG },
      { g.bob.labelled.label, g[pod(1)].labelled.label, g[pod(19)].labelled.label })
    g:close()
  end)

  it("allow changes of layers, and a merge #slow", function()
    local g = full_group("vsync", 20, LONG)
    g.ann.gms.merge_priority = 1
    g.sim:partition({ "ann" }, { "bob" })
    g:run "20s"
    succeed(g, function()
      return g.ann.stack:insert({ "labelled", as = "other", label = LONG, note = LONG },
        { above = "labelled", all = true })
    end)
    set(g, { note = LONG }, { all = true })
    g.sim:heal()
    g:wait({ "ann", "bob" }, 60e9)
    g:run "2s"
    assert.same({ LONG, LONG }, { g.bob.other.label, g.bob.labelled.note })
    assert.same({}, g.sim:violations())
    g:close()
  end)

  it("allow an undo of a change that has removed entries #slow", function()
    -- Some of these lengths leave no room in the request for the line that removes the new value.
    for length = 236, 244 do
      local g = full_group("lan", 17, ("x"):rep(length))
      for _, values in ipairs { { note = LONG }, { label = "common" } } do
        set(g, values, { all = true })
        succeed(g, function() return g.ann.stack:undo() end)
        assert.same({ "bob's", "" }, { g.bob.labelled.label, g.bob.labelled.note })
      end
      g:close()
    end
  end)

  it("allow an apply, and its undo #slow", function()
    local g, stack = full_group("lan", 20, LONG)
    succeed(g, function() return g.ann.stack:apply(stack, { all = true }) end)
    assert.equal("", g.bob.labelled.label)
    succeed(g, function() return g.ann.stack:undo() end)
    assert.equal("bob's", g.bob.labelled.label)
    g:close()
  end)
end)
