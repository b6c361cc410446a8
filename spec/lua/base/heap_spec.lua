-- The timer heap: ordering and removal.

local heap = require "neap.base.heap"

-- Returns a deterministic generator of pseudo-random integers below a bound.
local function generator(seed)
  local state = seed
  return function(bound)
    state = (state * 48271) % 2147483647
    return state % bound
  end
end

local function drain(h)
  local list = {}
  while h[1] do
    local first = h[1]
    list[#list + 1] = first
    h:remove(first)
  end
  return list
end

describe("heap", function()
  it("orders entries by time, then by insertion order", function()
    for seed = 1, 50 do
      local h, random = heap(), generator(seed)
      for index = 1, 100 do h:add { at = random(20), index = index } end
      local list = drain(h)
      assert.equal(100, #list)
      for i = 2, #list do
        local a, b = list[i - 1], list[i]
        assert.is_true(a.at < b.at or (a.at == b.at and a.index < b.index))
      end
    end
  end)

  it("removes arbitrary entries and ignores a second removal", function()
    for seed = 1, 50 do
      local h, random, entries, removed = heap(), generator(seed), {}, {}
      for index = 1, 100 do
        entries[index] = { at = random(20), index = index }
        h:add(entries[index])
      end
      for _ = 1, 60 do
        local entry = entries[random(100) + 1]
        h:remove(entry)
        h:remove(entry)
        removed[entry] = true
      end
      local count = 0
      for _, entry in ipairs(entries) do count = count + (removed[entry] and 0 or 1) end
      local list = drain(h)
      assert.equal(count, #list)
      for i, entry in ipairs(list) do
        assert.is_nil(removed[entry])
        assert.is_true(i == 1 or list[i - 1].at <= entry.at)
      end
      assert.equal(0, h.count)
    end
  end)
end)
