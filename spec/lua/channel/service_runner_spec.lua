-- Requests whose services share a coroutine do not affect each other.

local group = require "support.group"
local neap = require "neap"
local random = require "support.random"
local seeds = require "support.seeds"

describe("the coroutine of a service", function()
  local g, sim, used
  before_each(function()
    g, sim = group.together { names = { "ann", "bob" } }
    used = {}
    local actions = {
      answer = function(id) return id end,
      raise = function() error("boom", 0) end,
      fail = function(id) return nil, "sold out", id end,
      unsendable = function() return print end,
      yield = function(id)
        neap.sleep "3ms"
        return id
      end,
      late = function(id)
        neap.sleep "300ms"
        return id
      end,
      nested = function(id) return (g.bob:call("bob", "act", { "answer", id })) end,
      stuck = function() coroutine.yield() end,
    }
    g.bob:serve("act", function(args, from, request)
      table.insert(used, (coroutine.running()))
      assert(request.from_address == g[from].address)
      return actions[args[1]](args[2])
    end)
  end)
  after_each(function() sim:close() end)

  local function call(action, id)
    local value, code, detail = g.ann:call("bob", "act", { action, id }, { timeout = "100ms" })
    return value or code == "sold out" and -detail or code
  end

  local function call_in_turn(...)
    local actions, results = { ... }, {}
    sim:spawn(function()
      for id, action in ipairs(actions) do results[id] = call(action, id) end
    end)
    sim:run "1s"
    return results
  end

  it("serves the next request only if the service has returned without yielding", function()
    assert.same({ 1, -2, "error", 4, 5, 6 },
      call_in_turn("answer", "fail", "raise", "answer", "yield", "answer"))
    local is_shared = {}
    for index = 2, #used do is_shared[index - 1] = used[index] == used[index - 1] end
    assert.same({ true, true, false, true, false }, is_shared)
  end)

  it("runs nothing if the application resumes it between requests", function()
    assert.same({ 1 }, call_in_turn "answer")
    assert(coroutine.resume(used[1]))
    assert.same({ 1, 2 }, call_in_turn("answer", "answer"))
    assert.equal(3, #used)
  end)

  it("is not affected by a service that replaces or removes itself, or closes", function()
    local function replace(next_service)
      return function(args)
        g.bob:serve("act", next_service)
        return args[2]
      end
    end
    g.bob:serve("act", replace(replace(nil)))
    assert.same({ 1, 2, "refused" }, call_in_turn("answer", "answer", "answer"))
    g.bob:serve("act", function() g.bob:close() end)
    local results = call_in_turn("answer", "answer")
    assert.same({ "string", "string" }, { type(results[1]), type(results[2]) })
  end)

  it("gives each request its own outcome, whatever the others do", function()
    local actions = { "answer", "answer", "raise", "fail", "unsendable", "yield", "late", "nested",
      "stuck" }
    seeds.each(3, function(seed)
      local r, expected, results = random.new(seed), {}, {}
      for id = 1, 200 do
        local action = actions[r:below(#actions) + 1]
        expected[id] = ({ raise = "error", unsendable = "error", fail = -id, late = "timeout",
          stuck = "timeout" })[action] or id
        sim:spawn(function()
          neap.sleep(r:below(20) .. "ms")
          results[id] = call(action, id)
        end)
      end
      sim:run "1s"
      assert.same(expected, results)
    end)
  end)
end)
