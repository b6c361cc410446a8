-- How both kinds of map keep their entries, and the quota of a replica's maps.

local ByteMap = require "neap.replication.byte_map"
local encoding = require "neap.replication.replica_snapshot"
local expect = require "support.expect"
local group = require "support.group"
local keys = require "neap.base.keys"
local neap = require "neap"
local random = require "support.random"
local replicas = require "support.replicas"

local function similar(n) return ("x"):rep(1500) .. 1e6 + n .. ("x"):rep(500) end

local function heap_bytes()
  jit.flush() -- Compiled code counts too, and its size varies from run to run by megabytes.
  for _ = 1, 2 do collectgarbage() end
  return collectgarbage "count" * 1024
end

describe("a byte map", function()
  it("agrees with a table", function()
    local r, map, model = random.new(1), ByteMap.new(), {}
    for _ = 1, 3000 do
      local key = string.char(r:below(4) * 85):rep(r:below(4)) .. ("\0"):rep(r:below(20))
      assert(map:get(key) == (model[key] or false))
      model[key] = r:below(3) > 0 and ("v"):rep(r:below(9)) or nil
      map:set(key, model[key])
    end
    local list, bytes = {}, 0
    for key, value in map:each "" do list[#list + 1], bytes = key, bytes + #key + #value end
    assert.same(keys.sorted(model), list)
    assert.same({ #list, bytes }, { map:size() })
  end)

  it("can change during an iteration", function()
    local map, seen = ByteMap.new(), ""
    for key in ("abcdef"):gmatch "." do map:set(key, "") end
    for key in map:each "" do
      seen = seen .. key
      map:set(key, key == "a" and "other")
      map:set("c", nil)
      if key == "e" then map:clear() end
    end
    assert.equal("abde", seen)
  end)

  it("has a frozen copy that no change affects", function()
    local r, map = random.new(1), ByteMap.new(1)
    local function change()
      local suffix = r:below(10) -- Comparisons ignore it, but the copy must keep it.
      map:set(r:below(40) .. suffix, r:below(3) > 0 and ("v"):rep(r:below(9)))
    end
    for round = 1, 300 do
      local expected, found = {}, {}
      for key, value in map:each "" do table.insert(expected, key .. "=" .. value) end
      local each_entry = map:freeze()
      for _ = 1, r:below(30) do change() end
      for key, value in each_entry do
        table.insert(found, key .. "=" .. value)
        for _ = 1, r:below(round % 20 + 1) do change() end
      end
      map:thaw()
      assert.same(expected, found)
    end
  end)
end)

describe("neap.eventual_map", function()
  local function with_map(f)
    local g = group.empty {}
    g:call(function()
      f(neap.assert(neap.eventual_map("map", { stack = "state", name = "ann" })))
    end)
  end

  it("keeps values out of the Lua heap #slow", function()
    with_map(function(map)
      local before = heap_bytes()
      for n = 1, 2000 do neap.assert(map:put("key" .. n, similar(n), { rsvp = true })) end
      assert.is_true(heap_bytes() - before < 2e6)
      assert.equal(similar(7), map:get "key7")
    end)
  end)
end)

describe("the maps of a replica", function()
  local function with_replica(f)
    local g = replicas.new { names = { "ann" } }
    g:call(function() f(g.ann, g.ann:linearizable_map "m") end)
    return g
  end

  it("keep keys and values out of the Lua heap #slow", function()
    with_replica(function(_, map)
      local before = heap_bytes()
      for n = 1, 2000 do neap.assert(map:put(similar(n), similar(n))) end
      assert.is_true(heap_bytes() - before < 2e6)
      assert.equal(similar(7), map:get(similar(7)))
    end)
  end)

  it("keep names and keys apart, and in order", function()
    with_replica(function(replica, map)
      local list = { "", "\0", "a", "a\0", "a0", "ab", "\255" }
      for _, key in ipairs(list) do map:put(key, false) end
      replica:linearizable_map "ma":put("b", 1)
      assert.same(list, map:keys())
      assert.same({ #list, false }, { map:size(), map:get "ab" })
      assert.same({}, replica:linearizable_map "":keys())
    end)
  end)

  it("have equal snapshots for equal contents", function()
    local function hash_after(order)
      local writer = encoding.writer(function() end, function() end)
      with_replica(function(replica, map)
        for key in order:gmatch "." do map:put(key, { key }) end
        local other = replica:linearizable_map(order)
        other:watch(function() end)
        assert(other:put("key", 1) and other:remove "key")
        replica.log.machines.map:freeze()(writer)
      end)
      return writer:finish()
    end
    assert.equal(hash_after "abc", hash_after "cbab")
    assert.not_equal(hash_after "abc", hash_after "abd")
  end)

  it("are freed when their process dies", function()
    for _, silent in ipairs { true, false } do
      local g = with_replica(function(_, map) map:put("key", 1) end)
      local entries = g.ann.log.machines.map.entries
      g.sim:kill("ann", { silent = silent })
      g:run "1ms"
      assert.same({ 0, 0 }, { entries:size() })
    end
  end)

  it("can reach their quota, but not exceed it", function()
    with_replica(function(replica, map)
      assert.same({ bytes = 0, quota = 1e9 }, replica:usage())
      map:put("", true)
      local bytes = replica:usage().bytes
      assert.is_true(bytes > 100)
      assert(map:remove "" and replica:set_quota(bytes - 1))
      assert.equal("over quota", (select(2, map:put("", true))))
      assert(replica:set_quota(bytes) and map:put("", true))
      assert(replica:set_quota(0) and map:put("other", true))
    end)
  end)

  it("refuse only growth above their quota", function()
    with_replica(function(replica, map)
      assert(map:put("a", "long") and replica:set_quota "1B")
      local _, code, detail = map:cas("a", "long", "longer")
      assert.equal("over quota", code)
      assert.matches("use %d+ bytes of their quota of 1, .* 2 more; .*set_quota", detail)
      assert.equal("mismatch", (select(2, map:cas("a", nil, "longer"))))
      assert(map:cas("a", "long", "same") and map:put("a", "s") and map:remove "a")
      assert(map:remove "a" and replica:lock "lock":acquire() and replica:submit(1))
      assert.equal(0, replica:usage().bytes)
    end)
  end)

  it("have one quota at all members, also after a snapshot", function()
    local g = replicas.new { raft = { snapshot_bytes = "1kB" } }
    local usage = g:call(function()
      g.ann:set_quota "2kB"
      for n = 1, 50 do g.bob:linearizable_map("m" .. n):put("key", ("x"):rep(100)) end
      return g.bob:usage()
    end)
    assert.is_true(usage.bytes <= 2000 and g.cho.channel.raft.snapshots_taken > 0)
    g.sim:restart "cho"
    g:run "10ms"
    assert.same(usage, (g:call(function() return g.cho:usage() end)))
  end)

  it("say how to set the quota", function()
    with_replica(function(replica, map)
      for _, guess in ipairs {
        function() neap.replicate("other", { quota = "1MB" }) end,
        function() replica:linearizable_map("m", { quota = "1MB" }) end,
        function() replica.quota = "1MB" end,
        function() map.quota = "1MB" end,
        function() replica:set_quota() end,
        function() replica:set_quota(-1) end,
      } do
        expect.has(select(2, pcall(guess)), "set_quota")
      end
    end)
  end)
end)
