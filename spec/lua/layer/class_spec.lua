-- Errors in a layer definition, reported by neap.layer or when a stack is validated.

local fails = require("support.expect").fails
local neap = require "neap"

local param = neap.param

describe("neap.layer", function()
  local function make(definition)
    return function() neap.layer "bad" (definition) end
  end

  it("rejects invalid definitions", function()
    fails("bad: unknown option 'upp'", make { doc = "x", upp = function() end })
    fails("the layer definition must have a 'doc'", make {})
    fails("'up' must be a function, got number", make { doc = "x", up = 5 })
    fails("cannot define both 'up' and 'each_up'",
      make { doc = "x", up = function() end, each_up = function() end })
    fails("bad.n: 'doc' must be a string",
      make { doc = "x", attrs = { param { "n", default = 1 } } })
    fails("'live' must be no, now, tick or timer",
      make { doc = "x", attrs = { param { "n", default = 1, live = "soon", doc = "x" } } })
    fails("attribute name 'hold' is reserved for a method",
      make { doc = "x", attrs = { param { "hold", default = 1, doc = "x" } } })
    fails("bad.n: default: duration 5 needs a unit",
      make { doc = "x", attrs = { param { "n", unit = "ns", default = 5, doc = "x" } } })
    fails("param 'n': option 'unit' must be a string, got number",
      param, { "n", default = 1, unit = 5, doc = "x" })
    fails("header 'id' must be an integer", make { doc = "x", headers = { id = 2100.5 } })
    fails("has unknown type 'u9'", make { doc = "x", headers = { id = 2100, { "a", "u9" } } })
    fails("is not an earlier field",
      make { doc = "x", headers = { id = 2100, { "a", "u8", when = { "b", 1 } } } })
    fails("attrs[1] must be created by neap.param", make { doc = "x", attrs = { { "n" } } })
    fails("operation 'hit' must be a table", make { doc = "x", ops = { hit = function() end } })
    fails("the name must be an identifier", neap.layer, "two words")
  end)

  it("reports the line of the definition, even in a tail call", function()
    local chunk = loadstring('\n\nreturn require("neap").layer "bad" { dok = "x" }', "@bad.lua")
    fails("bad.lua:3: bad: unknown option 'dok' (did you mean 'doc'?)", chunk)
  end)

  it("rejects a stack in which two layers use the same header id", function()
    local one = neap.layer "one" { doc = "x", headers = { id = 2101, { "a", "u8" } } }
    local two = neap.layer "two" { doc = "x", headers = { id = 2101, { "b", "u8" } } }
    local sim = neap.sim { seed = 1 }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", one {}, two {}, s.udp {} } end)
    fails("2101", sim.join, sim, "g", { stack = stack, name = "ann" })
  end)

  it("rejects a stack that does not provide a required guarantee", function()
    local needy = neap.layer "needy" { doc = "x", requires = "view" }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", needy {}, s.udp {} } end)
    local sim = neap.sim { seed = 1 }
    fails("needy requires 'view'", sim.join, sim, "g", { stack = stack, name = "ann" })
  end)

  it("blames a conflict on the line that sets the parameter, and names the remedy #slow", function()
    local build = require "support.build"
    local path = build.write("applied.lua",
      'return extend("total", { "S.",\n  state_transfer { mode = "applied" } })')
    assert.matches('applied.lua:2: state_transfer conflicts with .*; set mode = "flush" in ',
      (build.run(build.neap .. " check " .. path)))
  end)

  it("rejects a conflicting guarantee below it, at load and when a parameter changes", function()
    local wary = neap.layer "wary" { doc = "x", conflicts = "rsvp(mode=strict)",
      attrs = {
        neap.param { "mode", default = "lax", choices = "lax strict", live = "now", doc = "Mode." },
      } }
    local function stack(mode)
      return neap.stack(function(s)
        return s.extend("lan", { "S.", s.before("rsvp", wary { mode = mode }) })
      end)
    end
    local sim = neap.sim { seed = 1 }
    fails("wary conflicts with 'rsvp' (because mode = strict)", function()
      sim:join("g", { stack = stack "strict", name = "ann" })
    end)
    local ann = sim:join("g", { stack = stack "lax", name = "ann" })
    fails("which rsvp provides below it; reconfigure wary or remove rsvp", function()
      ann.stack.wary.mode = "strict"
    end)
    assert.equal("lax", ann.stack.wary.mode)
  end)
end)

describe("a parameter", function()
  it("may list its choices and words on several lines", function()
    local lines = neap.layer "lines" { doc = "x", attrs = {
      neap.param { "mode", default = "b", choices = "a\nb", live = "now", doc = "Mode." },
      neap.param { "size", default = 1, words = "none=0\n\tmany=9", live = "now", doc = "Size." },
    } }
    local ann = neap.sim { seed = 1 }:join("g", { name = "ann", stack = neap.stack(function(s)
      return s.extend("lan", { "S.", s.before("rsvp", lines {}) })
    end) })
    assert.equal("b", ann.stack.lines.mode)
    ann.stack.lines.mode, ann.stack.lines.size = "a", "many"
    assert.equal("a", ann.stack.lines.mode)
    assert.equal("many", tostring(ann.stack.lines.size))
  end)
end)

describe("a metric that is not a number", function()
  it("is reported with the layer's name once, and without a location", function()
    local unset = neap.layer "unset" { doc = "Sets its gauge to nil.",
      attrs = { neap.gauge { "highest", doc = "Highest seqno." } },
      each_down = function(self) self.highest = nil end }
    local sim = neap.sim {}
    fails("layer unset stopped its stack: the metric self.highest must be a non-negative number",
      function()
        local stack = function(s) return s.extend("bare", { s.before("udp", unset {}) }) end
        sim:join("g", { stack = stack }):send "x"
        sim:run "1s"
      end)
    sim:close()
  end)
end)
