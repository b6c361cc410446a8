-- LuaJIT never collects an entry of a table with weak keys whose value leads back to its key. Each
-- case builds such a cycle through one of those tables, and checks that it is collected.

local group = require "support.group"
local neap = require "neap"
local remote = require "neap.debug.remote"
local time_slice = require "neap.base.time_slice"

local function collect()
  jit.flush() -- A trace may hold a closure as a constant.
  for _ = 1, 6 do collectgarbage() end
end

local function wait_for_ever(_) neap.sleep "1h" end

describe("a closed simulation is collected", function()
  for title, use in pairs {
    ["with a running trace"] = function(sim) sim:trace { print = function() end } end,
    ["with a suspended coroutine that has an error handler"] = function(sim)
      sim.world:spawn(wait_for_ever, function() return sim end)
    end,
    ["with a suspended task of time_slice"] = function(sim)
      sim:spawn(function() time_slice.run(sim.world, wait_for_ever) end)
    end,
    ["with a handler that holds an inspection proxy"] = function(_, m)
      local bob = remote.member(m.ann, "bob")
      m.ann:on("message", function() return bob end)
    end,
    ["with a handler that holds a read-only proxy"] = function(_, m)
      local proxy = require("neap.repl.readonly").wrap(m.ann)
      m.ann:on("message", function() return proxy end)
    end,
  } do
    it(title .. " #slow", function()
      local weak = setmetatable({}, { __mode = "v" })
      local function simulate()
        local m, sim = group.together()
        use(sim, m)
        sim:run "1s"
        weak.world = sim.world
        sim:close()
      end
      simulate()
      collect()
      assert.is_true(weak.world == nil)
    end)
  end
end)

describe("a channel that rejoins", function()
  it("lets go of the coroutines that have delivered its messages", function()
    local g, weak = group.new { names = { "ann", "bob" } }, setmetatable({}, { __mode = "k" })
    g.bob:on("message", function(msg) weak[coroutine.running()] = msg.body == "x" or nil end)
    g.ann:send "x"
    g:run "1s"
    assert.is_not_nil(next(weak))
    assert(g.bob.stack:insert(require "support.fixtures.restart", { above = "gms" }))
    g.bob.restart:now()
    g:run "20s"
    g.ann:send "y" -- The statistics of a handler keep its latest call.
    g:run "1s"
    collect()
    assert.is_nil(next(weak))
    g:close()
  end)
end)
