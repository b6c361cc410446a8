-- Calls from an application's finalizer, in which LuaJIT runs existing traces but records no new
-- ones. See keys.each for how that made table loops spin forever.

local build = require "support.build"

-- Runs `code` in a new process and returns its output. The code can use:
--
--     ann                 the only member of a simulated group
--     compile_loops()     compiles the loops of the shared table helpers, for integer keys
--     in_finalizer(f)     calls f from a finalizer
local function run(code)
  local path = build.write("finalizer.lua", [[
    local Options = require "neap.base.options"
    local keys = require "neap.base.keys"
    local sim, m = require("support.members").group { "ann" }
    local ann = m.ann
    local function compile_loops()
      local list = {}
      for index = 1, 300 do list[index] = index end
      jit.flush()
      for _ = 1, 3 do
        keys.copy(list)
        keys.sorted(list)
        Options.check("spec", list, { ["*"] = "any" })
      end
    end
    local function in_finalizer(f)
      getmetatable(newproxy(true)).__gc = f
      collectgarbage()
    end
  ]] .. code .. " sim:close()")
  return (build.run(("LUA_PATH='spec/?.lua;;' timeout -s KILL 20 %s run %s")
    :format(build.neap, path)))
end

describe("a finalizer, after Neap's loops were compiled for other tables, #once", function()
  it("gets 'would block' from a blocked send", function()
    assert.equal("would block\n", run [[
      repeat until not ann:send(("x"):rep(1000))
      compile_loops()
      in_finalizer(function() print((select(2, ann:send(("x"):rep(1000))))) end)
    ]])
  end)

  it("can send with options", function()
    assert.equal("true\n", run [[
      compile_loops()
      in_finalizer(function() print(ann:send("x", { oob = true })) end)
    ]])
  end)
end)
