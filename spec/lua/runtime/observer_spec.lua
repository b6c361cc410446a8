-- The observers of a world, and the declaration of its fields.

local build = require "support.build"
local fs = require "neap.base.fs"
local neap = require "neap"

describe("an observer of a world", function()
  it("is told of each stage of a channel's life, until it is removed", function()
    local sim, calls, observer = neap.sim {}, {}, {}
    for _, event in ipairs { "open", "view", "send", "deliver", "close" } do
      observer["on_" .. event] = function(_, channel)
        calls[#calls + 1] = event .. " " .. channel.name
      end
    end
    local sim_observer = sim.world.observers.on_open[1]
    sim.world:add_observer(observer)
    local ann = sim:join("g", { stack = "lan", name = "ann", on = { message = function() end } })
    sim:run "3s"
    ann:send "x"
    sim:run "1s"
    ann:close()
    sim:run "1s"
    sim.world:remove_observer(observer)
    sim:join("g", { stack = "lan", name = "bob" })
    assert.same({ "open ann", "view ann", "send ann", "deliver ann", "close ann" }, calls)
    assert.same({ on_open = { sim_observer } }, sim.world.observers)
    sim:close()
  end)
end)

it("the worlds declare every field that another module sets in them #once", function()
  local source = fs.read_file "lua/neap/runtime/world.lua"
    .. fs.read_file "lua/neap/runtime/real.lua" .. fs.read_file "lua/neap/sim/world.lua"
  local assignments = build.run "grep -rhE --include='*.lua' 'world\\.[a-z_]+(,.*)? = ' lua/neap"
  assert.matches("world.repl_server = server", assignments, 1, true)
  for targets in assignments:gmatch "([^\n=]*) = [^\n]*" do
    for name in targets:gmatch "%f[%w_]world%.([%l_]+)[, ]?" do
      assert(source:find("@field " .. name .. "%f[^%w_]") or source:find("[ ,] " .. name .. " = ")
        or source:find("function World:" .. name .. "(", 1, true), name)
    end
  end
end)
