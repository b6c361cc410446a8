-- The encoding and the versions of the entries of an eventual map.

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
