-- Founding a cluster, learners, and changing the voters.

local expect = require "support.expect"
local raft = require "support.raft"

local test = raft.test
local EMPTY, WITH_DAN = { empty = true }, { learners = { "dan" }, may_grow = true }

local function change(c, leader, operation, name)
  assert(c[leader].raft[operation](c[leader].raft, name))
  c:run "200ms"
  assert.is_false(c[leader].raft:status().changing)
end

local function last_index(c, name) return c[name].raft:status().last_index end

local function refusal(c, leader, operation, name)
  local _, code, detail = c[leader].raft[operation](c[leader].raft, name)
  assert.equal("refused", code)
  return detail
end

describe("founding a raft cluster", function()
  for _, list in ipairs { "", " , " } do
    it(("is refused with the list '%s', even for one voter"):format(list), test(EMPTY, function(c)
      c:start("ann", { raft = { voters = list } }):run "1s"
      assert.is_false(c:is_up "ann")
      expect.has(table.remove(c.errors), "no list of voters", "NEAP_VOTERS", "to ann for")
      c.sim:kill "ann"
      c:start("ann", { raft = { voters = "ann" } })
      assert(c:run "1ms":write("ann", "x=1", "400ms"))
    end))
  end

  for _, tcp in ipairs { false, true } do
    it("needs no list again once the directories have it" .. (tcp and ", over TCP" or "")
      .. " #slow",
      test({ learners = { "dan" }, tcp = tcp }, function(c, leader)
        assert(c:write(leader, "x=1"))
        c:run "100ms"
        for _, name in ipairs { "ann", "bob", "cho", "dan" } do
          c.sim:kill(name)
          c:start(name, { raft = { voters = "" } })
        end
        assert.equal(1, c:run "1ms":converge())
        assert.is_true(c:run "1s".dan.raft.ready)
        assert.is_false(c:has_warned "NEAP_VOTERS")
      end))
  end

  it("is not repeated by a voter that has lost its disk and its list", test({}, function(c)
    c.sim:wipe "cho"
    c:split { "cho" }
    assert.is_false(c:start("cho", { raft = { voters = "" } }):run "5s":is_up "cho")
    expect.has(table.remove(c.errors), "cho: ", "no list of voters")
  end))

  it("waits for all listed voters, and says so", test(EMPTY, function(c)
    c:start "ann":start "bob":run "1ms".ann:send "x=1"
    assert.equal("founding", c:run "11s".ann.raft.role)
    assert.is_true(c:has_warned "waiting for cho")
    assert.equal(1, c:start "cho":run "1s":converge())
  end))

  it("waits until all have accepted the same set", test(EMPTY, function(c)
    local rule = c:drop("hello", { from = "ann", to = "cho" })
    c:start "ann":start "bob":start "cho":run "3s"
    for _, name in ipairs(c.names) do assert.equal("founding", c[name].raft.role) end
    c.sim:clear(rule)
    c:leader()
  end))

  it("is refused if the lists of voters differ", test(EMPTY, function(c)
    c:start "ann":start "bob":start("cho", { raft = { voters = "ann,cho" } }):run "3s"
    assert.is_nil(c:find_leader())
    assert.is_true(c:has_warned "is ann,bob,cho here, but differs at cho")
    assert.is_true(c.ann.raft.foreign > 0)
  end))

  it("is not repeated by a majority that has lost its disks", test({}, function(c, leader, a, b)
    assert(c:write(leader, "x=1"))
    for _, name in ipairs { a, b } do
      c.sim:wipe(name)
      c.sim:restart(name)
    end
    assert.equal("timeout", (select(2, c:run "1ms":write(a, "x=2", "5s"))))
    assert.is_nil(c:find_leader())
  end))
end)

describe("a raft learner", function()
  it("campaigns if a voter with an older log needs its vote", test(WITH_DAN, function(c, old, a, b)
    assert(c:write(old, "x=1"))
    c.sim:set { latency = "10ms" }
    assert(c:run "100ms"[old].raft:add_voter "dan")
    c:run "15ms" -- The answers that the addition needs are on their way.
    local rule = c:drop("append", { from = old }) -- No other member gets its entry.
    assert.matches("dan", c:run "10ms":voters(old))
    c:split { old }
    c.sim:clear(rule)
    c:drop("append", { from = a, to = b })
    c:nominate(a)
    c:run_until("dan to get an entry of the next term", function()
      return c[a].raft.role == "leader" and last_index(c, "dan") == last_index(c, a)
    end, "500us")
    c.sim:kill(a)
    c:nominate(nil)
    c.sim:heal()
    assert(c:write(b, "x=2", "10s"))
    c:run "3s":converge { old, b, "dan" }
    assert.not_equal("dan", c:leader { old, b, "dan" })
  end))

  it("gets the log and may propose, but does not count", test(WITH_DAN, function(c, leader)
    assert(c:write("dan", "x=1"))
    assert.same({ 1, "learner" }, { c:converge(), c.dan.raft.role })
    c:split { leader, "dan" }
    assert.equal("timeout", (select(2, c:write("dan", "x=2", "3s"))))
  end))

  it("is forgotten after a long silence", test(WITH_DAN, function(c, leader)
    assert.equal(4, #c[leader].raft:status().members)
    c.sim:kill "dan"
    assert.equal(3, #c:run "11s"[leader].raft:status().members)
  end))
end)

describe("the voters of raft", function()
  local ANN_ALONE = { voters = { "ann" }, learners = { "bob" } }

  local function start_with(c, name, voters)
    if c:is_up(name) then c.sim:kill(name) end
    return c:start(name, { raft = { voters = voters } }):run "2s"
  end

  it("do not grow beyond the leader's list", test(ANN_ALONE, function(c)
    expect.has(refusal(c, "ann", "add_voter", "bob"), "NEAP_VOTERS", "lacks 'bob'", "restart")
    assert.has_error(function() c.ann.raft.voters = "ann,bob" end)
    expect.has(refusal(start_with(c, "ann", "ann,cho"), "ann", "add_voter", "bob"), "lacks 'bob'")
    assert.equal("ann", c:run "1s":voters "ann")
  end))

  it("grow from one with the longer list, and outlive it", test(ANN_ALONE, function(c)
    start_with(start_with(c, "ann", "ann,bob,cho"), "cho", "ann,bob,cho")
    assert.is_true(c:has_warned "lists ann,bob,cho; add the others with add_voter")
    assert.same({ "learner", false }, { c.cho.raft.role, c.cho.raft.ready })
    change(c, "ann", "add_voter", "bob")
    change(c, "ann", "add_voter", "cho")
    assert.is_true(c:has_warned(
      "bob: raft: the voters are ann,bob,cho, but NEAP_VOTERS (raft.voters) lists ann; update it"))
    c.sim:kill "ann"
    c.sim:restart "bob"
    assert(c:write("cho", "x=1"))
  end))

  it("are not founded again by a founder that is wiped and cut off", test(ANN_ALONE, function(c)
    start_with(start_with(c, "ann", "ann,bob,cho"), "cho", "ann,bob,cho")
    change(c, "ann", "add_voter", "bob")
    change(c, "ann", "add_voter", "cho")
    assert(c:write("ann", "x=1"))
    c.sim:wipe "ann"
    c.sim:partition({ "ann" }, { "bob", "cho" })
    assert.equal("founding", start_with(c, "ann", "ann,bob,cho"):run "15s".ann.raft.role)
    c.sim:heal()
    assert.same({ 1, "learner" }, { c:converge(), c.ann.raft.role })
  end))

  it("admit nobody by a leader's list that lacks a voter", test({ voters = { "ann" } }, function(c)
    start_with(start_with(c, "ann", "bob,cho"), "bob", "bob,cho")
    assert.equal("founding", c.bob.raft.role)
  end))

  it("may lose their leader, which becomes a learner", test({}, function(c, leader, a)
    change(c, leader, "remove_voter", leader)
    assert.equal("learner", c[leader].raft.role)
    assert(c:write(a, "x=1", "100ms"))
  end))

  it("change one at a time", test(WITH_DAN, function(c, leader, a)
    assert.is_true(c[leader].raft:add_voter "dan")
    assert.matches("another change is in progress", refusal(c, leader, "remove_voter", a))
  end))

  it("do not change again before a change is committed", test(WITH_DAN, function(c, leader, a, b)
    for _, name in ipairs { a, b, "dan" } do c:set_sync_time(name, "500ms") end
    assert.is_true(c[leader].raft:add_voter "dan")
    assert.matches("another change is in progress",
      refusal(c:run "200ms", leader, "remove_voter", a))
  end))

  it("admit only a learner that has caught up", test(WITH_DAN, function(c, leader)
    c:set_sync_time("dan", "4s")
    assert(c:write(leader, "x=1"))
    assert.matches("'dan' has not caught up", refusal(c:run "1100ms", leader, "add_voter", "dan"))
    assert.matches("no learner called 'eve'", refusal(c, leader, "add_voter", "eve"))
  end))

  it("keep a majority that responds", test({}, function(c, leader, a, b)
    c.sim:kill(a)
    assert.matches("no majority", refusal(c:run "2s", leader, "remove_voter", b))
    change(c, leader, "remove_voter", a)
  end))

  local function remove(c, leader, name)
    return c:call(function() return c[leader].raft:remove_voter(name) end)
  end

  for _, delay in ipairs { "0ms", "1ms", "800ms" } do
    it("do not count on one that crashed " .. delay .. " before a removal",
      test({}, function(c, leader, a, b)
        c.sim:kill(a)
        local ok, code, detail = remove(c:run(delay), leader, b)
        assert.same({ nil, "refused", "ann bob cho" }, { ok, code, c:voters(leader) })
        assert.matches(a .. "', which is not responding", detail)
        assert(c:write(b, "x=1", "100ms"))
        assert.is_true(remove(c, leader, a))
      end))
  end

  local function add(c, leader, name)
    return c:call(function() return c[leader].raft:add_voter(name) end)
  end

  for _, voters in ipairs { { "ann" }, { "ann", "bob", "cho" } } do
    for _, delay in ipairs { "0ms", "800ms" } do
      it(("do not add to %d a learner that crashed %s before"):format(#voters, delay),
        test({ voters = voters, learners = { "dan" }, may_grow = true }, function(c, leader)
          c.sim:kill "dan"
          local ok, code, detail = add(c:run(delay), leader, "dan")
          assert.same({ nil, "refused", table.concat(voters, " ") }, { ok, code, c:voters(leader) })
          assert.matches("no learner called 'dan' is responding", detail)
          assert(c:write(leader, "x=1", "100ms"))
          c.sim:restart "dan"
          assert.is_true(add(c:run "3s", leader, "dan"))
          assert.matches("dan", c:voters(leader))
        end))
    end
  end

  it("need a fresh majority for an addition, but not all", test(WITH_DAN, function(c, leader, a, b)
    c.sim:kill(a)
    c.sim:pause(b)
    assert.equal("refused", (select(2, add(c, leader, "dan"))))
    assert.equal("ann bob cho", c:voters(leader))
    c.sim:resume(b)
    assert.is_true(add(c, c:run "5s":leader { leader, b }, "dan"))
  end))

  it("report an addition to a caller that cannot wait", test(WITH_DAN, function(c, leader)
    local layer = c[leader].raft
    c.sim:pause "dan"
    assert.is_true(layer:add_voter "dan" and layer:status().changing)
    assert.equal("would block", (select(2, layer:add_voter_outcome "dan")))
    assert.matches("no learner", refusal(c:run "1100ms", leader, "add_voter_outcome", "dan"))
    assert.is_true(c:has_warned "not adding the voter 'dan'")
    c.sim:resume "dan"
    change(c:run "2s", leader, "add_voter", "dan")
    assert.is_true(layer:add_voter_outcome "dan")
  end))

  it("need a fresh majority of five, but not all",
    test({ voters = { "ann", "bob", "cho", "dan", "eve" } }, function(c, leader, a, b, d)
      c.sim:kill(a)
      c.sim:pause(b)
      assert.equal("refused", (select(2, remove(c, leader, d))))
      c.sim:resume(b)
      assert.is_true(remove(c:run "200ms", leader, d))
    end))

  for _, latency_ms in ipairs { 1, 300 } do
    it(("are removed after two round trips of %d ms"):format(2 * latency_ms),
      test({}, function(c, leader, a)
        c.sim:set { latency = latency_ms .. "ms" }
        local began = c:run "2s".sim:now()
        local results = c:spawn(function() return c[leader].raft:remove_voter(a) end)
        assert.is_nil(c:run(2 * latency_ms + 4 .. "ms"):voters(leader):find(a))
        c:run_until("the commit", function() return results.done end)
        assert.same({ true, false }, { results[1], c[leader].raft:status().changing })
        assert.is_true(c.sim:now() - began <= (4 * latency_ms + 10) * 1e6)
      end))
  end

  for _, operation in ipairs { "add_voter", "remove_voter" } do
    -- Starts the change, and runs until the answers that it needs are on their way.
    local function start_change(c, leader, voter)
      local layer, name = c[leader].raft, operation == "add_voter" and "dan" or voter
      c.sim:set { latency = "10ms" }
      local results = c:run "100ms":spawn(function() return layer[operation](layer, name) end)
      c:run "15ms"
      return results, function(at) return c[at].raft[operation .. "_outcome"](c[at].raft, name) end
    end

    it("report no success of " .. operation .. " if it is undone",
      test(WITH_DAN, function(c, old, a, b)
        local results, outcome = start_change(c, old, a)
        local rule = c:drop("append", { from = old })
        assert.not_equal("ann bob cho", c:run "10ms":voters(old))
        assert.equal("would block", (select(2, outcome(old))))
        c:split { old }
        c.sim:clear(rule)
        c:leader { a, b }
        c:run "2s".sim:heal()
        assert.equal("ann bob cho", c:run "2s":voters(old))
        assert.same({ true, nil, "reset" }, { results.done, results[1], results[2] })
        assert.matches("outcome is unknown", results[3])
      end))

    it("name the disks that keep " .. operation .. " from being committed #slow",
      test(WITH_DAN, function(c, leader, a, b)
        local results, outcome = start_change(c, leader, a)
        for _, name in ipairs { a, b, "dan" } do c:set_sync_time(name, "20s") end
        c:run "100ms"
        assert.equal("would block", (select(2, outcome(b))))
        c:run_until("the call to fail", function() return results.done end, "100ms", 15e9)
        assert.equal("reset", results[2])
        assert.matches("outcome is unknown.*'" .. b .. "'", results[3])
      end))
  end

  it("report the removal of the leader itself", test({}, function(c, leader, a, b)
    assert.is_true(remove(c, leader, leader))
    assert.is_nil(c:voters((c:leader { a, b })):find(leader))
  end))

  it("report a removal to a caller that cannot wait", test({}, function(c, leader, a, b)
    local layer = c[leader].raft
    c.sim:kill(a)
    assert.is_true(layer:remove_voter(b) and layer:status().changing)
    assert.equal("would block", (select(2, layer:remove_voter_outcome(b))))
    assert.matches("another change", refusal(c, leader, "remove_voter", a))
    assert.matches(a, refusal(c:run "1100ms", leader, "remove_voter_outcome", b))
    assert.is_true(c:has_warned("not removing the voter '" .. b))
    change(c, leader, "remove_voter", a)
    assert.is_true(layer:remove_voter_outcome(a))
  end))

  it("stay if the leader is cut off or stops during a removal", test({}, function(c, old, a, b)
    c:split { old }
    assert.matches(b .. "', which is not responding", (select(3, remove(c, old, a))))
    assert.equal("ann bob cho", c:voters(old))
    local leader = c:leader { a, b }
    c.sim:heal()
    c:run "1s".sim:pause(old)
    local results = c:spawn(function() return c[leader].raft:remove_voter(leader) end)
    c:run "10ms".sim:kill(leader)
    c:run "10ms"
    assert.same({ true, nil, "closed" }, { results.done, results[1], results[2] })
  end))

  it("exclude one with a new disk until it is replaced", test({}, function(c, leader, wiped, other)
    assert(c:write(leader, "x=1"))
    c.sim:wipe(wiped)
    c.sim:restart(wiped)
    assert.same({ 1, "learner" }, { c:run "2s":converge(), c[wiped].raft.role })
    assert.is_true(c:has_warned "remove it and add it again")
    c.sim:pause(other)
    assert.equal("timeout", (select(2, c:write(leader, "x=2", "300ms"))))
    c.sim:resume(other)
    assert.matches("remove it first", refusal(c:run "100ms", leader, "add_voter", wiped))
    change(c, leader, "remove_voter", wiped)
    change(c, leader, "add_voter", wiped)
    c.sim:kill(leader)
    assert(c:write(wiped, "x=3"))
  end))
end)
