-- twin: what specs of layers that are written twice, in C and in Lua, have in common.
--
--     local twin = twins.of("stable", 'interval = "20s"')     a stack: lan, with stable_lua for it
--     twin:specs { "stable_spec", "stable/held_spec" }        those of the C layer, asked of it

local build = require "support.build"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local group = require "support.group"
local seeds = require "support.seeds"

local SEEDS = 2 -- of the C layer's stories

local Twin = {}
Twin.__index = Twin

local twins = {}

function twins.of(layer, settings)
  return setmetatable({ layer = layer, stack = build.write(layer .. "_twin.lua", ([[
return extend("lan", {
  "As lan, with %s in Lua.",
  replace("%s", %s_lua { as = "%s", %s }),
})]]):format(layer, layer, layer, layer, settings)) }, Twin)
end

-- Runs the C layer's specs with the twin; busted's words come from `env`.
function Twin:specs(env, parts)
  env.describe("in Lua, #once", function()
    local each, stack = seeds.each, group.stack

    env.setup(function()
      group.stack = self.stack
      group.each_seed = function(_, f) each(SEEDS, f) end
    end)
    env.teardown(function() group.stack, group.each_seed = stack, each end)

    env.it("the layer is the twin", function()
      group.new { names = { "ann" } }
      assert(require("neap.layer").instances(self.layer .. "_lua")[1])
    end)

    for _, part in ipairs(parts) do
      setfenv(assert(loadfile("spec/layers/" .. part .. ".lua")), env)()
    end
  end)
end

-- Four members, with the one and with the other in turn; the first has kind 1 (C) or 2.
function Twin:mixed(first, options)
  local kinds = { "lan", self.stack }
  options.stack, options.names = kinds[first], { "ann" }
  local g = group.new(options)
  for index, name in ipairs { "bob", "cho", "dee" } do
    g:join(name, { stack = kinds[(first + index - 1) % 2 + 1], with = options.with,
      message = options.message })
    table.insert(g.names, name)
    g.sim:run "2s"
  end
  return g
end

-- What either puts on the wire in the same story, as text, with times: two lists of lines.
function Twin:wire(options, story)
  local told = {}
  for index, stack in ipairs { "lan", self.stack } do
    options.stack = stack
    local g, lines = group.new(options), {}
    core.sim_log_start(g.sim.handle, 1000)
    story(g)
    for _, row in ipairs(g.sim:log()) do
      for _, message in ipairs(dissect.packet(row.bytes).messages) do
        for _, head in ipairs(message.headers) do
          if head.name == self.layer then
            lines[#lines + 1] = ("%d %s>%s %s"):format(row.sent, row.from, row.to, row.text)
          end
        end
      end
    end
    told[index] = lines
    g.sim:close()
  end
  return told[1], told[2]
end

return twins
