-- Compares a C layer with its reimplementation in Lua (its "twin"), named LAYER_lua.
--
--     local twin = twins.of("stable", 'interval = "20s"')
--     twin:specs(getfenv(1), { "stable/stable_spec" })

local build = require "support.build"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local group = require "support.group"
local seeds = require "support.seeds"

local SEEDS = 2 -- Seeds per test when a C layer's specs run against its Lua version.

local Twin = {}
Twin.__index = Twin

local twins = {}

--- Creates a variant of the lan stack in which the C layer `layer` is replaced by its Lua version,
--- which must already be loaded.
---@param settings string the layer's parameters, as Lua source
function twins.of(layer, settings)
  return setmetatable({ layer = layer, stack = build.write(layer .. "_twin.lua", ([[
return extend("lan", {
  "The lan stack with %s implemented in Lua.",
  replace("%s", %s_lua { as = "%s", %s }),
})]]):format(layer, layer, layer, layer, settings)) }, Twin)
end

--- Runs spec files from spec/layers against the Lua version of the layer. `env` is the caller's
--- busted environment.
function Twin:specs(env, files)
  env.describe("in Lua, #once", function()
    local each, stack = seeds.each, group.stack

    env.setup(function()
      group.stack = self.stack
      group.each_seed = function(_, f) each(SEEDS, f) end
    end)
    env.teardown(function() group.stack, group.each_seed = stack, each end)

    env.it("uses the Lua implementation of the layer", function()
      group.new { names = { "ann" } }
      assert(require("neap.layer").instances(self.layer .. "_lua")[1])
    end)

    for _, file in ipairs(files) do
      setfenv(assert(loadfile("spec/layers/" .. file .. ".lua")), env)()
    end
  end)
end

--- Creates four members that alternate between the implementations.
---@param first integer implementation of the first member: 1 for C, 2 for Lua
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

--- Runs scenario(g) with each implementation. Returns two timestamped logs of the layer's
--- messages, for C and for Lua.
function Twin:wire(options, scenario)
  local logs = {}
  for index, stack in ipairs { "lan", self.stack } do
    options.stack = stack
    local g, lines = group.new(options), {}
    core.sim_log_start(g.sim.handle, 1000)
    scenario(g)
    for _, entry in ipairs(g.sim:log()) do
      for _, message in ipairs(dissect.packet(entry.bytes).messages) do
        for _, header in ipairs(message.headers) do
          if header.name == self.layer then
            lines[#lines + 1] = ("%d %s>%s %s"):format(entry.sent, entry.from, entry.to, entry.text)
          end
        end
      end
    end
    logs[index] = lines
    g.sim:close()
  end
  return logs[1], logs[2]
end

return twins
