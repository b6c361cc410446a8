-- Failing disks, unusable storage, foreign members and failing applications. voters_spec.lua covers
-- wiped voters and differing lists, and long/fuzz/raft_spec.lua malformed and forged packets.

local neap = require "neap"
local raft = require "support.raft"

local test = raft.test

local function take_errors(c)
  local text = table.concat(c.errors, "\n")
  c.errors = {}
  return text
end

describe("a raft member", function()
  for _, operation in ipairs { "write", "sync" } do
    it("stops when a " .. operation .. " fails, and loses nothing #slow",
      test({}, function(c, leader, a)
      for count, name in ipairs { a, leader } do
        c.sim:fail_disk(name, operation)
        assert(c:write(name == a and leader or a, "x=" .. count))
        assert.is_false(c:run "100ms":is_up(name))
        assert.matches("raft has stopped: its storage has failed", take_errors(c))
        c.sim:restart(name)
        assert.equal(count, c:run "1ms":converge())
      end
    end))
  end

  it("does not confirm an entry that it cannot sync", test({ voters = { "ann" } }, function(c)
    assert(c:write("ann", "x=1"))
    c.sim:fail_disk "ann"
    local ok, _, detail = c:write("ann", "x=2")
    assert.same({ nil, true, "1" }, { ok, detail.unknown, c.states.ann.values.x })
    assert.matches("its storage has failed", take_errors(c))
  end))

  it("stops at an entry whose callback raises", test({}, function(c, leader)
    local count = 0
    c:start("dan", { on = { message = function(msg)
      count = count + 1
      assert(msg.body ~= "x=2", "cannot apply")
    end } })
    for n = 1, 3 do c[leader]:send("x=" .. n) end
    assert.same({ false, 2 }, { c:run "1s":is_up "dan", count })
    assert.matches("cannot apply", take_errors(c))
  end))

  it("refuses the storage of another group", test({}, function(c)
    c.group = "other"
    c.sim:restart "ann"
    assert.is_false(c:run "1ms":is_up "ann")
    assert.matches("belongs to 'ann' in the group 'g', not to 'ann' in 'other'", take_errors(c))
  end))

  it("refuses a store that is open", test({ empty = true }, function(c)
    local store
    c:start("ann", { prepare = function() store = assert(neap.open_store "raft") end }):run "1ms"
    assert.matches("open", take_errors(c))
    store:close()
  end))

  it("ignores another cluster in its group", test({ voters = { "ann" } }, function(c)
    c:start("bob", { raft = { voters = "bob" } })
    c:split { "ann" }
    assert(c:write("ann", "x=1"))
    c:run "1s".sim:heal()
    c.sim:restart "bob"
    c:run "1s"
    assert.same({ "leader", "leader", 0 }, { c.ann.raft.role, c.bob.raft.role, c.states.bob.count })
    assert.is_true(c.ann.raft.foreign > 0 and c:has_warned "ignoring bob, which belongs to cluster")
    c.is_unchecked = true -- check_raft knows only one cluster per group.
  end))

  it("does not deliver a multicast that bypasses the log", test({}, function(c)
    c.sim:inject { from = "ann", body = "x=1" }
    assert.same({ 0, 1 }, { c:run "10ms":converge(), c.bob.raft.foreign })
  end))
end)

describe("a layer above raft", function()
  it("is rejected if it has a header", function()
    local problems = require("neap.stack").problems(function(s)
      return s.extend("raft", { s.before("raft", s.fifo {}) })
    end)
    assert.matches("fifo has a header, .* move it below raft", table.concat(problems))
  end)
end)

describe("a raft store", function()
  local function last_of(store, kind) return store:last(kind, kind .. "\255") end
  local function shorten(kind)
    return function(store)
      local key, value = last_of(store, kind)
      store:put(key, value:sub(1, -2))
    end
  end

  for _, damage in ipairs {
    { "no hard state", function(store) store:remove "h" end },
    { "a short hard state", shorten "h" },
    { "another version", function(store) store:put("h", "\99" .. store:get "h":sub(2)) end },
    { "a short row", shorten "l" },
    { "a missing row", function(store) store:remove((store:first "l")) end },
    { "no log", function(store) store:remove_range("l", "m") end },
    { "a short snapshot", shorten "s" },
    { "no snapshot", function(store) store:remove_range("s", "t") end },
  } do
    it("is refused with " .. damage[1], test({ empty = true, voters = { "ann" },
      raft = { snapshot_bytes = "1kB" } }, function(c)
      c:start("ann", { prepare = function()
        if not c.ann then return end
        local store = assert(neap.open_store "raft")
        damage[2](store)
        assert(store:sync())
        store:close()
      end }):leader()
      for n = 1, 10 do assert(c:write("ann", n .. ("."):rep(300))) end
      c:run "50ms".sim:restart "ann"
      assert.is_false(c:run "50ms":is_up "ann")
      assert.matches("the storage is corrupt or from another version", take_errors(c))
    end))
  end
end)
