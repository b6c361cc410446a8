-- Old versions of a Lua layer are freed, but not while anything refers to them.

local build = require "support.build"
local classes = require "neap.stack.classes"
local group = require "support.group"
local neap = require "neap"
local reload = require "neap.layer.reload"

local ROUNDS = 10
local SOURCE = [[
local neap, state = require "neap", {}
package.loaded.layer_versions[state] = true
return neap.layer "versioned" {
  doc = "Counts messages.",
  headers = %s,
  attrs = { neap.param { "label", default = "x", doc = "A text, which C has to free." } },
  each_down = function(self, m)
    state.count = (state.count or 0) + 1
    if %s then self:put(m, { n = 1 }) end
    self:pass_down(m)
  end,
}]]

describe("old versions of a Lua layer", function()
  local g, versions

  local function define(has_header)
    local text = SOURCE:format(has_header and '{ { "n", "u8" } }' or "nil", has_header or false)
    return dofile(build.write("layers/versioned.lua", text))
  end

  local function stack_with(layer)
    return neap.stack(function(s) return s.extend("lan", { "A.", s.before("rsvp", layer {}) }) end)
  end

  local function count_versions()
    jit.flush()
    for _ = 1, 3 do collectgarbage() end
    local count = 0
    for _ in pairs(versions) do count = count + 1 end
    return count
  end

  before_each(function()
    versions = setmetatable({}, { __mode = "k" })
    package.loaded.layer_versions = versions
  end)

  after_each(function()
    g:close()
    classes.remove "versioned"
    package.loaded.layer_versions = nil
  end)

  it("are freed after a removal, which can still be undone #slow", function()
    g = group.new {}
    for _ = 1, ROUNDS do
      assert(g.ann.stack:insert(define() { label = "y" }, { above = "frag" }))
      assert(g.ann.stack:remove "versioned")
    end
    define()
    g:run "1ms"
    assert.equal(1, count_versions())
    assert.equal("remove", g.ann.stack:journal()[2][1].op)
    assert(g.ann.stack:undo())
    assert.equal("y", g.ann.versioned.label)
  end)

  it("are freed after a group-wide replacement, while messages have their headers #slow", function()
    g = group.new { stack = "vsync", log = 2000 }
    g:call(function()
      assert(g.ann.stack:insert(define(true) {}, { above = "flush", all = true }))
      for _ = 1, ROUNDS do
        assert(g.ann:send "x")
        assert(g.ann.stack:replace("versioned", define(true) {}, { all = true }))
        collectgarbage()
      end
    end)
    g:run "1s"
    assert.equal(1, count_versions())
    assert.matches("versioned", g.sim:ladder { layer = "versioned" })
  end)

  it("are freed after a reload, except for the one that the stack was opened with", function()
    g = group.new { stack = stack_with(define(true)) }
    for _ = 1, ROUNDS do assert.equal(3, reload "versioned") end
    assert.equal(2, count_versions())
  end)

  it("are freed when their channels have closed, even before their last message #slow", function()
    g = group.new {}
    for _ = 1, ROUNDS do
      local channel = g.sim:join("other", { stack = stack_with(define(true)), name = "dee",
        on = { message = function() end } })
      g:run "3s"
      assert(channel:send "x")
      g:run "1ms"
      channel:close()
      collectgarbage()
    end
    g:run "1s"
    assert.equal(1, count_versions())
  end)

  it("are freed with their simulations #slow", function()
    g = group.new {}
    for _ = 1, ROUNDS do
      g:close()
      g = group.new { stack = stack_with(define(true)) }
    end
    assert.equal(1, count_versions())
  end)
end)
