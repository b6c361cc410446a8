-- The encoding and the versions of the entries of an eventual map.

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local Store = require "neap.replication.eventual_map_store"
local random = require "support.random"

local NOW = 5e15

local function new_store()
  return Store.new({ now = function() return NOW end }, function() end, error)
end

local function format(timestamp, writer, view, age, key, value)
  return ("%.0f %s %.0f %012.0f %d %d\n%s%s")
    :format(timestamp, writer, view, age, #key, value and #value or -1, key, value or "")
end

local function apply(store, text) return store:apply((store:decode(text, 0, #text))) end

describe("the store of an eventual map", function()
  it("decodes, stores and encodes entries of any size", function()
    local r, store = random.new(1), new_store()
    for timestamp = 2 ^ 52, 2 ^ 52 + 500 do
      local key, len = ("\0 \n"):rep(r:below(4)), r:below(3) ^ r:below(16)
      local value = r:below(4) > 0 and ("s%d:%s123456"):format(len, ("v"):rep(len)) or nil
      local text = format(timestamp, ("w"):rep(1 + r:below(40)), r:below(1e9), r:below(1e9), key,
        value)
      assert.is_true(apply(store, text))
      assert.equal("put" .. text, store:encode("put", store:find(key)))
    end
  end)

  it("ends a new value with the low bits of its timestamp", function()
    local store = new_store()
    local text = store:encode("", (store:new_entry("k", "ann", 3, "t", 1)))
    assert.equal(format(NOW / 1e3, "ann", 3, 0, "k", "t395000"), text)
  end)

  it("limits the age that it encodes to the width of that field", function()
    local store = new_store()
    assert.is_true(apply(store, format(7, "ann", 1, 1e15 - 1, "k", "t123456")))
    assert.equal(format(7, "ann", 1, 1e12 - 1, "k", "t123456"), store:encode("", store:find "k"))
  end)

  it("rejects a truncated or malformed entry", function()
    local store, text = new_store(), format(7, "ann", 1, 0, "key", "t123456")
    for len = 0, #text - 1 do assert.is_nil(store:decode(text, 0, len)) end
    for _, line in ipairs { " a 1 0 1 1", "7  1 0 1 1", "7 a\tb 1 0 1 1", "-7 a 1 0 1 1",
      "7 a 1 0 -1 1", "7 a 1 0 1 -", "7 a 1 0 1 1 ", "7 a 1e3 0 1 1", "7 a 1 0 4294967297 1",
      "7 a 1 0 1 4294967297", "7 a 1 1234567890123456 1 1", "9999999999999999 a 1 0 1 1",
      ("9"):rep(400) .. " a 1 0 1 1" } do
      assert.is_nil(store:decode(line .. "\nkt", 0, #line + 3), line)
    end
  end)

  it("applies updates with and without dots, and stays consistent after mutated ones", function()
    local r, store, victim = random.new(2), new_store(), new_store()
    function victim.on_malformed() end
    for _ = 1, 2000 do
      local key, writer = "k" .. r:below(3), "w" .. r:below(4)
      local value = r:below(3) > 0 and "t" or nil
      local entry, record = store:new_entry(key, writer, 1, value, #(value or ""), r:below(8) > 0)
      local covered = value and "" or Store.encode_dots(store.seen, writer)
      entry.covered.at, entry.covered.len = covered, #covered
      local text = store:encode("", entry, record)
      for decoded in store:each_decoded(text, 0) do store:apply(decoded) end
      assert((value ~= nil) == (store:find(key) ~= nil and store:find(key).value.len > 0))
      for decoded in victim:each_decoded(r:mutated(text), 0) do victim:apply(decoded) end
    end
    for _, original in ipairs { store, victim } do
      local copy = new_store()
      copy:merge_snapshot(original:snapshot(true))
      assert.same({ original.size, original:checksum() }, { copy.size, copy:checksum() })
    end
  end)

  it("keeps a set of dots as the fewest ranges", function()
    local r = random.new(3)
    for _ = 1, 100 do
      local set, model = ByteMap.new(), { {}, {} }
      for _ = 1, 20 do
        local run, first = 1 + r:below(2), 1 + r:below(40)
        local last, is_new = first + r:below(6), false
        for counter = first, last do
          is_new, model[run][counter] = is_new or not model[run][counter], true
        end
        assert.equal(is_new, C.neap_dots_add(set.map, { run, first, last }))
      end
      local ranges = 0
      for run, counters in ipairs(model) do
        for counter = 0, 50 do
          assert(C.neap_dots_has(set.map, run, counter) == (counters[counter] == true))
          if counters[counter] and not counters[counter - 1] then ranges = ranges + 1 end
        end
      end
      assert.equal(ranges, (set:size()))
    end
  end)

  it("orders versions by timestamp, and then by writer", function()
    local store = new_store()
    local function put(timestamp, writer)
      return apply(store, format(timestamp, writer, 1, 0, "k", "t123456"))
    end
    assert.same({ true, false, false, false, true, true, true },
      { put(5, "b"), put(5, "b"), put(4, "c"), put(5, "a"), put(5, "ba"), put(5, "\200"),
        put(6, "a") })
  end)
end)
