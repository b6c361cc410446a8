-- Tests the order that `pairs` and `next` have in a process that simulates.

local Random = require "neap.sim.random"
local build = require "support.build"
local ffi = require "ffi"
local has = require("support.expect").has
local keys = require "neap.base.keys"
local order = require "neap.sim.order"

local ITERATORS = { pairs = order.pairs, next = function(t) return order.next, t end }

local function visited(t, iterate)
  local list = {}
  for key in (iterate or order.pairs)(t) do table.insert(list, key) end
  return list
end

local function random_key(random, range)
  local number = random:below(range)
  local choices = { number, -number / 4, "k" .. number, "k" .. number, number % 2 == 0 }
  return choices[random:below(#choices) + 1]
end

local function random_table(random, size)
  local t = {}
  for _ = 1, size do t[random_key(random, 2 * size)] = random:below(2) == 0 end
  return t
end

-- Traverses a table while it assigns to keys, clears them and starts other traversals.
local function check_traversal(t, random, iterate, depth)
  local remaining = keys.copy(t)
  local present = keys.sorted(t)
  for key, value in iterate(t) do
    if remaining[key] == nil or value ~= t[key] then error("wrong entry " .. tostring(key)) end
    remaining[key] = nil
    local action, other = random:below(12), present[random:below(#present) + 1]
    if action == 0 then t[key] = nil end
    if action == 1 then t[other], remaining[other] = nil, nil end
    if action == 2 and t[other] ~= nil then t[other] = key end
    if action <= 3 and (order.next(t) == nil) ~= (keys.next(t) == nil) then error "wrong end" end
    if depth == 0 and random:below(#present) == 0 then
      check_traversal(t, random, iterate, 1)
      for left in keys.each(remaining) do remaining[left] = t[left] ~= nil or nil end
    end
  end
  assert.same({}, remaining)
end

describe("the ordered pairs and next", function()
  after_each(function() order.set_permutation(nil) end)

  it("visit booleans, numbers and strings in ascending order", function()
    local t = { "x", "y", b = 1, a = false, B = 1, [true] = 1, [false] = 1, [-1] = 1, [1.5] = 1 }
    for _, iterate in pairs(ITERATORS) do
      assert.same({ false, true, -1, 1, 1.5, 2, "B", "a", "b" }, visited(t, iterate))
    end
    assert.same({ "b", 1 }, { order.next(t, "a") })
    assert.equal(1, select("#", order.next {}))
  end)

  it("follow keys.precedes while a table changes between traversals", function()
    for seed = 1, 20 do
      local random = Random.new(seed)
      local t = random_table(random, seed * seed / 4)
      for _ = 1, 10 do
        t[random_key(random, 200)], t[random_key(random, 200)] = 1, nil
        assert.equal(keys.sorted(t)[1], (order.next(t)))
        assert.same(keys.sorted(t), visited(t), "seed " .. seed)
      end
    end
  end)

  for name, iterate in pairs(ITERATORS) do
    it("visit each key once despite assignments and nested traversals, with " .. name .. " #slow",
      function()
      for seed = 1, 30 do
        local random = Random.new(seed)
        local t = random_table(random, seed * 10)
        check_traversal(random_table(random, seed % 8), random, iterate, 0)
        for _ = 1, 4 do
          for _ = 1, random:below(2) * 300 do -- Enough to use up the scans of a large table.
            t[random_key(random, 600)] = 1
            t[order.next(t)] = random:below(4) > 0 or nil
          end
          local ok, problem = pcall(check_traversal, t, random, iterate, 0)
          assert(ok, ("seed %d: %s"):format(seed, tostring(problem)))
        end
      end
    end)

    it("do so in any permuted order, with " .. name, function()
      for seed = 1, 100 do
        local random = Random.new(seed)
        order.set_permutation(function(list)
          for index = #list, 2, -1 do
            local other = random:below(index) + 1
            list[index], list[other] = list[other], list[index]
          end
        end)
        check_traversal(random_table(random, 8), random, iterate, 0)
      end
    end)
  end

  it("visit keys of other types, without calling their metamethods", function()
    local object = setmetatable({}, { __tostring = error, __lt = error })
    local null = ffi.cast("void *", 0)
    local t = { [object] = 1, [print] = 1, [null] = 1, [1LL] = 1, a = null }
    assert.equal(5, #visited(t))
    assert.equal("a", visited(t)[1])
  end)

  it("keep neither a table nor its keys alive", function()
    local weak = setmetatable({}, { __mode = "k" })
    local function fill()
      local t = {}
      t[{ t }], weak[t] = 1, 1
      visited(t)
      visited(weak)
    end
    fill()
    jit.flush()
    for _ = 1, 3 do collectgarbage() end
    assert.same({}, visited(weak))
  end)

  it("raise LuaJIT's errors", function()
    assert.error_matches(function() order.pairs(nil) end, "#1 to 'pairs' %(table expected, got nil")
    assert.error_matches(function() order.next "a" end, "#1 to 'next' %(table expected, got string")
    assert.error_matches(function() order.next({ a = 1 }, {}) end, "invalid key to 'next'")
  end)

  it("fill and drain a large table without quadratic time #slow", function()
    local t, count, started = {}, 0, os.clock()
    for number = 1, 20000 do
      t["k" .. number] = number
      if order.next(t) == nil then break end
    end
    while order.next(t) do
      t[order.next(t)], count = nil, count + 1
      for key in order.pairs(t) do -- luacheck: ignore 512
        t[key], count = nil, count + 1
        break
      end
    end
    assert.equal(20000, count)
    assert.is_true(os.clock() - started < 3) -- A scan for each call takes about a minute.
  end)

  it("ask a permutation for the order of a table, until that gains a key", function()
    local t, calls = { a = 1, b = 2, c = 3 }, {}
    visited(t)
    order.set_permutation(function(list)
      table.insert(calls, table.concat(list))
      list[1], list[3] = list[3], list[1]
    end)
    local first, second = visited(t), visited(t, ITERATORS.next)
    t.d = 4
    local third = visited(t)
    order.set_permutation(nil)
    assert.same({ "c", "b", "a" }, first)
    assert.same(first, second)
    assert.same({ "c", "b", "a", "d" }, third)
    assert.same({ "abc", "abcd" }, calls)
    assert.same({ "a", "b", "c", "d" }, visited(t))
  end)
end)

describe("a process", function()
  local LIST = [[
    local pairs, next = pairs, next
    local function list()
      local t, text = { h = 1, c = 1, f = 1, a = 1, e = 1, b = 1, g = 1, d = 1 }, ""
      for key in pairs(t) do text = text .. key end
      for key in next, t do text = text .. key end
      return text
    end
    for _ = 1, 200 do list() end
  ]]
  local SORTED = "abcdefghabcdefgh"
  local directory

  local function write(name, text)
    local file = assert(io.open(directory .. "/" .. name, "w"))
    file:write(text)
    file:close()
  end

  local function run(source)
    write("main.lua", source)
    return (build.run(("%s run %s/main.lua"):format(build.neap, directory)))
  end

  before_each(function() directory = build.temp_dir() end)
  after_each(function() os.execute("rm -r " .. directory) end)

  it("keeps LuaJIT's functions until it simulates, and in keys.each #slow", function()
    assert.equal("C\tC\ttrue\n", run [[
      local neap, keys = require "neap", require "neap.base.keys"
      neap.run(function() neap.sleep "1ms" end)
      local before = debug.getinfo(pairs).what
      neap.sim {}
      print(before, debug.getinfo((keys.each {})).what, next == require("neap.sim.order").next)
    ]])
  end)

  it("has the order in scripts, layers, stack files and programs #slow", function()
    for _, name in ipairs { "early", "required", "beside" } do
      write(name .. ".lua", LIST .. ([[
        return require("neap").layer "%s" { doc = "Lists keys.",
          open = function() print(list()) end }
      ]]):format(name))
    end
    write("stack.lua", LIST .. [[
      print(list())
      return stack "lists" { "Lists keys.", early {}, required {}, beside {}, ping {}, udp {} }
    ]])
    write("program.lua", LIST .. "print(list())")
    local output = run(LIST .. [[
      local neap, here = require "neap", arg[0]:match ".*/"
      dofile(here .. "early.lua")
      require "required"
      local sim = neap.sim {}
      print(list())
      sim:start("bob", here .. "program.lua")
      sim:run "10ms"
      sim:join("g", { stack = here .. "stack.lua" })
      sim:run "10ms"
    ]])
    local line = SORTED .. "\n"
    assert.equal(line .. "bob: " .. line .. "bob: (exited)\n" .. line:rep(4), output)
  end)

  it("has the order from the point at which it loads neap.scenario #slow", function()
    assert.equal(SORTED .. "\n", run(LIST .. 'require "neap.scenario"; print(list())'))
  end)

  it("finishes a loop in which it creates its first simulation #slow", function()
    assert.equal("36\n", run [[
      local sum = 0
      for _, n in next, { a = 1, b = 2, c = 3, d = 4, e = 5, f = 6, g = 7, h = 8 } do
        sum = sum + require("neap").sim { seed = n }.seed
      end
      print(sum)
    ]])
  end)

  it("has the order at a simulated REPL #slow", function()
    local input = "for k in pairs { f = 1, c = 1, a = 1, e = 1, b = 1, d = 1 } do io.write(k) end"
    has(build.run(("echo '%s' | %s repl"):format(input, build.neap)), "abcdef")
  end)
end)

it("pairs works if a script finds Neap's modules by another path #slow #once", function()
  local script = build.write("order/other_path.lua", [[
    package.path = "lua/?.lua;lua/?/init.lua;" .. package.path
    require("neap").sim {}
    for key in pairs { b = 1, a = 1 } do io.write(key) end
  ]])
  assert.same({ "ab", 0 }, { build.run(("%s run %s"):format(build.neap, script)) })
end)
