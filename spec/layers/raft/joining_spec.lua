-- Which cluster a member with empty storage joins, and members whose storage has gone back in time.
-- system/raft_installations_spec.lua covers equal names and labels.

local expect = require "support.expect"
local neap = require "neap"
local raft = require "support.raft"
local why = require "neap.why"

local test = raft.test

local function start(c, name, voters) return c:start(name, { raft = { voters = voters } }) end

local function change(c, leader, operation, name)
  c:run_until(operation, function() return c[leader].raft[operation](c[leader].raft, name) end)
  c:run_until("the change", function() return not c[leader].raft:status().changing end)
end

local function count_warnings(c, text)
  return select(2, table.concat(c.warnings, "\n"):gsub(text, ""))
end

describe("a raft member with empty storage", function()
  it("is refused with a list that the leader lacks, and told so", test({}, function(c, leader)
    start(c, "dan", "ann,bob,cho,dan"):run "3s"
    local cluster, status = c[leader].raft:status(), c.dan.raft:status()
    assert.same({ "founding", 0, 3 }, { status.role, status.last_index, #cluster.members })
    assert.is_true(c[leader].raft.foreign > 1)
    assert.equal(1, count_warnings(c, "not admitting dan"))
    assert.equal(1, count_warnings(c, "to ann,bob,cho instead of ann,bob,cho,dan"))
    expect.has(tostring(why(c.dan)), cluster.cluster, "with NEAP_VOTERS=ann,bob,cho")
  end))

  for transport, hosts in pairs { udp = false, tcp = "ann,bob,cho,dan,eve" } do
    it("founds its own cluster beside another, over " .. transport,
      test({ tcp = transport == "tcp", hosts = hosts or nil }, function(c)
        c.is_unchecked = true -- check_raft knows only one cluster per group.
        start(c, "dan", "dan,eve"):run "3s"
        start(c, "eve", "dan,eve"):run "1ms"
        assert(c:write("dan", "x=1"))
        assert.same({ 1, 0 }, { c:converge { "dan", "eve" }, c:converge { "ann", "bob", "cho" } })
      end))
  end

  it("founds no second cluster with the others of an old list",
    test({ voters = { "ann", "bob" }, learners = { "dan" }, may_grow = true }, function(c)
      local leader, a = c:leader()
      assert(c:write(leader, "x=1"))
      change(c, leader, "add_voter", "dan")
      for _, name in ipairs { leader, a } do c.sim:kill(name) end
      for _, name in ipairs { leader, a } do
        c:run "3s".sim:wipe(name)
        c.sim:restart(name)
      end
      assert.same({ "founding", "founding" }, { c:run "5s".ann.raft.role, c.bob.raft.role })
    end))

  it("founds no second cluster beside a learner", test({ learners = { "dan" } }, function(c, leader)
    assert(c:write(leader, "x=1"))
    local voters = { "ann", "bob", "cho" }
    for _, name in ipairs(voters) do c.sim:wipe(name) end
    for _, name in ipairs(voters) do c.sim:restart(name) end
    c:run "5s"
    for _, name in ipairs(voters) do assert.equal("founding", c[name].raft.role) end
    for _, text in ipairs { tostring(why(c.ann)), table.concat(c.warnings, "\n") } do
      expect.has(text, "keep the directories of dan", "neap help recover")
    end
  end))

  it("does not found again a cluster that has grown from it alone",
    test({ voters = { "ann" }, learners = { "bob", "cho" }, may_grow = true }, function(c)
      change(c, "ann", "add_voter", "bob")
      change(c, "ann", "add_voter", "cho")
      assert(c:write("ann", "x=1"))
      c.sim:wipe "ann"
      c.sim:restart "ann"
      assert.equal(1, c:run "1ms":converge())
      assert.same({ "learner", false }, { c.ann.raft.role, c.ann.raft.ready })
    end))

  for _, list in ipairs { "cho", "cho,dan" } do
    it(("founds nothing with the list '%s' once a cluster has named it as a voter"):format(list),
      test({}, function(c)
        assert(c:write("ann", "x=1"))
        c.sim:wipe "cho"
        start(start(c, "cho", list), "dan", "cho,dan"):run "5s"
        expect.has(tostring(why(c.cho)), "has named it as a voter", "NEAP_VOTERS=ann,bob,cho")
        assert.is_true(c:has_warned "has named 'cho' as a voter")
        c:split { "cho", "dan" }
        assert.equal("founding", c:run "12s".cho.raft.role)
        c.sim:kill "cho"
        start(c, "cho", list):run "3s"
        assert.same({ "founding", "founding" }, { c.cho.raft.role, c.dan.raft.role })
        expect.has(tostring(why(c.cho)), c.ann.raft:status().cluster, "NEAP_CLUSTER_LABEL")
        c.sim:heal()
        c.sim:kill "cho"
        assert.equal(1, c:start "cho":run "1ms":converge { "ann", "cho" })
        assert.is_nil(c.cho.raft:status().named_by)
      end))
  end

  it("waits for the answer of a member that it has heard", test({}, function(c)
    c.sim:wipe "cho"
    local rule = c:drop("cluster", { to = "cho" })
    assert.equal("founding", start(c, "cho", "cho"):run "2s".cho.raft.role)
    c.sim:clear(rule)
    assert.is_string(c:run "1s".cho.raft:status().named_by)
  end))

  it("waits for that answer although another cluster has answered", test({}, function(c)
    c.is_unchecked = true
    start(c, "eve", "eve"):run "5s"
    c.sim:wipe "cho"
    for _, name in ipairs { "ann", "bob" } do c:drop("cluster", { from = name, to = "cho" }) end
    assert.equal("founding", start(c, "cho", "cho"):run "2s".cho.raft.role)
  end))

  it("waits for that answer together with another founder", test({}, function(c, _, a, b)
    for _, name in ipairs { a, b } do c.sim:wipe(name) end
    c:drop "cluster"
    for _, name in ipairs { a, b } do start(c, name, a .. "," .. b) end
    assert.same({ "founding", "founding" }, { c:run "2s"[a].raft.role, c[b].raft.role })
  end))

  it("founds in the end if a member that it has heard does not answer",
    test({ empty = true }, function(c)
      c.sim:drop { layer = "raft" }
      start(start(c, "ann", "ann"), "bob", "ann"):run "4s"
      assert.equal("leader", c.ann.raft.role)
    end))

  it("founds nothing with another voter that has lost its disk", test({}, function(c, _, a, b)
    for _, name in ipairs { a, b } do c.sim:wipe(name) end
    for _, name in ipairs { a, b } do start(c, name, a .. "," .. b) end
    assert.same({ "founding", "founding" }, { c:run "5s"[a].raft.role, c[b].raft.role })
  end))

  it("withdraws from a set of founders if a cluster names it", test({}, function(c)
    c.is_unchecked = true
    c.sim:wipe "cho"
    start(start(c, "cho", "cho,dan"), "dan", "cho,dan"):split { "cho", "dan" }
    -- cho learns dan's storage id and accepts the set, but does not hear that dan has accepted it.
    local rule = c:drop("hello", { from = "cho", to = "dan" })
    c:run "1s".sim:clear(rule)
    rule = c.sim:drop { layer = "raft", from = "dan", to = "cho" }
    assert.is_string(c:run "1s".dan.raft:status().cluster)
    c.sim:heal()
    c:run "3s".sim:clear(rule)
    assert.is_nil(c:run "5s":find_leader { "cho", "dan" })
  end))

  it("is told of the cluster that resembles its list, not of a stray one", test({}, function(c)
    c.is_unchecked = true
    start(c, "eve", "eve"):run "5s"
    assert.equal("leader", c.eve.raft.role)
    start(c, "dan", "ann,bob,cho,dan")
    for _ = 1, 20 do expect.has(tostring(why(c:run "150ms".dan)), "NEAP_VOTERS=ann,bob,cho") end
    assert.equal(1, count_warnings(c, "to ann,bob,cho instead of ann,bob,cho,dan"))
    assert.equal(0, count_warnings(c, "to eve instead"))
  end))

  it("joins with any earlier list, after snapshots and restarts",
    test({ learners = { "dan" }, may_grow = true, raft = { snapshot_bytes = "1B" } }, function(c)
      local leader, a, b = c:leader()
      change(c, leader, "add_voter", "dan")
      change(c, leader, "remove_voter", a)
      for _ = 1, 4 do assert(c:write(leader, ("."):rep(500))) end
      c:run "100ms".sim:kill(leader)
      for _, name in ipairs { b, "dan" } do c.sim:restart(name) end
      start(c, "eve", "cho,bob,ann")
      start(c, "fay", "dan,ann,bob,cho")
      start(c, "gus", table.concat({ leader, b, "dan" }, ","))
      assert.equal(4, c:run "1ms":converge())
      assert.is_false(c:has_warned "not joining" or c:has_warned "has no data")
    end))

  it("joins with the founding list when later ones are forgotten #slow",
    test({ voters = { "ann" }, may_grow = true }, function(c)
      for name = 100, 227 do
        c:start(tostring(name))
        change(c, "ann", "add_voter", tostring(name))
        change(c, "ann", "remove_voter", tostring(name))
        c.sim:kill(tostring(name))
      end
      start(c, "bob", "ann,100")
      start(c, "cho", "ann,101"):start "dan":run "1s"
      assert.same({ "", "ann", "ann" }, { c.bob.raft.leader, c.cho.raft.leader, c.dan.raft.leader })
    end))

  it("asks again at the next heartbeat if the answer is lost", test({}, function(c, leader)
    local rule = c:drop "cluster"
    c:start "dan":run_until("a HELLO", function() return c[leader].raft:status().members[4] end)
    c:run "5ms".sim:clear(rule)
    assert.equal(leader, c:run "120ms".dan.raft.leader)
  end))

  it("ignores a leader that admitted it with another list", test({}, function(c)
    local rule = c:drop("append", { to = "dan" })
    c:start "dan":run "300ms".sim:kill "dan"
    c.sim:clear(rule)
    assert.equal("founding", start(c, "dan", "dan,eve"):run "2s".dan.raft.role)
  end))

  it("gives up a set of founders if its list changes", test({ empty = true }, function(c)
    c:drop("hello", { to = "cho" })
    c:start "ann":start "bob":start "cho":run "1s"
    for _, name in ipairs { "ann", "bob", "cho" } do c.sim:kill(name) end
    for _, name in ipairs { "ann", "bob" } do start(c, name, "ann,bob") end
    assert(c:run "1ms":write("ann", "x=1"))
  end))

  it("says that a survivor may hold the last copy", test({}, function(c, leader, a)
    for _, name in ipairs { leader, a } do
      c.sim:wipe(name)
      c.sim:restart(name)
    end
    c:run "13s"
    for _, text in ipairs { tostring(why(c[a])), table.concat(c.warnings, "\n") } do
      expect.has(text, "keep the directories", "last copy")
      assert.is_nil(text:find "empty" or text:find "to found")
    end
  end))
end)

describe("a raft voter with an older copy of its storage", function()
  -- Restarts a member, and calls edit(store) before it joins.
  local function restart(c, name, edit)
    c.sim:kill(name)
    c:start(name, { prepare = function()
      local store = assert(neap.open_store "raft")
      edit(store)
      assert(store:sync())
      store:close()
    end }):run "500ms"
  end

  -- Returns a function that restores the present storage of a member.
  local function back_up(c, name)
    local copy = {}
    restart(c, name, function(store)
      for key, value in store:each() do table.insert(copy, { key, value }) end
    end)
    return function()
      restart(c, name, function(store)
        store:remove_range("a", "z")
        for _, row in ipairs(copy) do store:put(row[1], row[2]) end
      end)
    end
  end

  for _, size in ipairs { "16MB", "1B" } do
    it("is named, and does not count until it is replaced, with snapshots after " .. size,
      test({ raft = { snapshot_bytes = size } }, function(c, leader, old, other)
        local restore = back_up(c, old)
        for _ = 1, 5 do assert(c:write(old, ("."):rep(500))) end
        for _ = 1, 2 do
          c:run "100ms"
          restore()
          assert.same({ 5, "learner" }, { c:converge(), c[old].raft.role })
        end
        assert.equal(1, count_warnings(c, leader .. ": raft: " .. old .. " lacks entries"))
        assert.is_true(c[leader].raft.rewinds < 10)
        for _, name in ipairs { leader, old } do
          expect.has(tostring(why(c[name])), old .. " has lost entries", "remove_voter")
        end
        c.sim:pause(other)
        assert.equal("timeout", (select(2, c:write(leader, "x=2", "300ms"))))
        c.sim:resume(other)
        restart(c, old, function() end)
        assert(c[leader].raft:transfer(other))
        expect.has(tostring(why(c:run "3s"[other])), old .. " has lost entries")
        change(c, other, "remove_voter", old)
        change(c, other, "add_voter", old)
        assert.is_false(why(c:run "100ms"[other]).stuck)
        c.sim:kill(other)
        assert(c:write(old, "x=3"))
      end))
  end

  it("is noticed if its log is longer, but differs", test({}, function(c, old, a, b)
    assert(c:write(old, "x=0"))
    c:split { old }
    for n = 1, 20 do c[old]:send("x=" .. n) end
    local leader = c:leader { a, b }
    local restore = back_up(c, old)
    c.sim:heal()
    c:run "1s":converge()
    assert.is_false(c:has_warned "lacks entries")
    restore()
    assert.is_true(c:has_warned(leader .. ": raft: " .. old .. " lacks entries"))
    c:converge()
  end))

  it("is not suspected after power failures and stray packets", test({}, function(c, leader, a)
    c.sim:set { duplicate = 0.3, reorder = 0.3, jitter = "30ms", sync_time = "10ms" }
    for n = 1, 100 do
      c:run "20ms"[leader]:send("x=" .. n)
      if n % 20 == 0 then c.sim:restart(a, { silent = true }) end
    end
    assert.equal(100, c:run "2s":converge())
    assert.is_false(c:has_warned "lacks entries")
  end))
end)
