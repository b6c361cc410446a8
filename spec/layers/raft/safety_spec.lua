-- Written schedules for the safety rules of Raft, most of which random faults rarely reach.
-- check_raft verifies each of them too. Sections are those of Ongaro's dissertation.

local raft = require "support.raft"
local replicas = require "support.replicas"

local test = raft.test
local FIVE = { voters = { "ann", "bob", "cho", "dan", "eve" } }
local LARGE = ("."):rep(150000) -- It needs several packets.

local function last_index(c, name) return c[name].raft:status().last_index end

describe("a raft voter", function()
  it("votes once in a term, also after a restart #slow", test({}, function(c)
    c.sim:partition({ "ann" }, { "cho" })
    c:drop("prevote", { from = "bob" })
    local hello = c:drop("hello", { to = "bob" })
    local of_ann, of_cho = c:drop("vote", { from = "ann" }), c:drop("vote", { from = "cho" })
    for _, name in ipairs(c.names) do c.sim:restart(name) end
    c:run "300ms".sim:clear(hello)
    c:run "250ms" -- bob stores the term before it votes.
    assert.same({ "candidate", "candidate" }, { c.ann.raft.role, c.cho.raft.role })
    assert.same({ c.bob.raft.term, c.bob.raft.term }, { c.ann.raft.term, c.cho.raft.term })
    c:drop("append", { from = "cho" })
    c.sim:clear(of_cho)
    assert.equal("cho", (c:leader()))
    c.sim:restart("bob", { silent = true })
    c.sim:clear(of_ann)
    assert.equal("candidate", c:run "300ms".ann.raft.role)
  end))

  it("stores its vote before it sends it", test({}, function(c, leader, candidate, voter)
    c:set_sync_time(voter, "800ms")
    c:nominate(candidate)
    c.sim:kill(leader)
    c:run_until("a candidate", function() return c[candidate].raft.role == "candidate" end)
    assert.is_nil(c:run "200ms":find_leader())
    assert.equal(candidate, (c:leader()))
  end))

  it("rejects a candidate with a shorter log", test({}, function(c, leader, laggard, other)
    c:split { laggard }
    assert(c:write(leader, "x=1"))
    c.sim:kill(leader)
    c.sim:heal()
    c:nominate(laggard)
    assert.is_nil(c:run "5s":find_leader())
    c:elect(other)
    assert.equal(1, c:converge())
  end))

  it("ignores the appends of an earlier term #slow", test({}, function(c, old, a, b)
    assert(c:write(old, "x=1"))
    c:run "500ms" -- In an idle stream, the next message waits for no earlier one.
    c.sim:delay { from = old, layer = "raft", type = "append", by = "4s" }
    c[old]:send "x=stale"
    c:run "10ms".sim:kill(old)
    c:leader { a, b }
    assert(c:write(a, "x=2"))
    for _ = 1, 2500 do
      c:run "2ms"
      assert.equal(c[a].raft:status().leader, c[b].raft:status().leader)
    end
    assert.same({ 2, "2" }, { c:converge(), c.states[b].values.x })
  end))
end)

describe("an uncommitted suffix of a raft log", function()
  -- Leaves `old` with a longer log than the others, whose end they have replaced.
  local function diverge(c, old, a, b)
    assert(c:write(old, "x=1" .. LARGE))
    c:split { old }
    for _ = 1, 10 do
      c[old]:send "x=stale"
      c:run "20ms"
    end
    c:leader { a, b }
    assert(c:write(a, "x=2"))
    c.sim:restart(old) -- It forgets its proposals, and what was committed.
  end

  it("is replaced, in the store too", test({}, function(c, old, a, b)
    diverge(c, old, a, b)
    c:run "1ms".sim:heal()
    assert.equal(2, c:converge())
    c:run "100ms".sim:restart(old)
    assert.same({ 2, last_index(c, a) }, { c:run "1ms":converge(), last_index(c, old) })
  end))

  it("does not win an election by its length", test({}, function(c, old, a, b)
    diverge(c, old, a, b)
    c.sim:kill((c:leader()))
    c:nominate(old)
    c.sim:heal()
    assert.is_nil(c:run "5s":find_leader())
  end))

  it("counts for nothing in later terms", test(FIVE, function(c, a, b, next_leader, d, e)
    assert(c:write(b, "x=1"))
    c:split { a, b }
    for _ = 1, 10 do c[b]:send "x=2" end
    c:run "100ms":elect(next_leader)
    c:split { b }
    c:run "500ms".sim:kill(next_leader)
    local rule = c:drop("append", { from = a, to = e })
    c:elect(a)
    local commit = c[a].raft.commit_index
    assert.equal(commit, c:run "200ms"[a].raft.commit_index) -- Only a and d have the new entry.
    c.sim:clear(rule)
    assert(c:write(d, "x=3"))
    c.sim:heal()
    assert.equal(12, c:run "3s":converge())
    assert.equal("follower", c[b].raft.role) -- It is not taken for a voter that has lost entries.
  end))

  it("takes its change of voters with it", test({}, function(c, old, a, b)
    c.sim:set { latency = "10ms" }
    assert.is_true(c[old].raft:remove_voter(a))
    c:run "15ms" -- The answers that the removal needs are on their way.
    local rule = c:drop("append", { from = old })
    assert.is_nil(c:run "10ms":voters(old):find(a))
    c:split { old }
    c.sim:clear(rule)
    c:leader { a, b }
    c.sim:heal()
    c:converge()
    assert.equal("ann bob cho", c:voters(old))
  end))
end)

describe("a raft leader", function()
  for _, whose in ipairs { "its own", "a follower's" } do
    it("does not count an entry before " .. whose .. " sync", test({}, function(c, leader, a, b)
      assert(c:write(leader, "x=1"))
      c:run "50ms":split { b }
      c:set_sync_time(whose == "its own" and leader or a, "800ms")
      assert.equal("timeout", (select(2, c:write(leader, "x=2", "200ms"))))
      assert.equal(2, c:run "2s":converge { leader, a })
    end))
  end

  it("does not commit an entry of an earlier term by counting (3.6.2)", test({},
    function(c, a, b, rival)
      assert(c:write(a, "x=1"))
      local base = last_index(c, a)
      c:run "50ms":split { a }
      c[a]:send "x=2"
      c[a]:send(LARGE)
      c:drop("append", { from = rival })
      c:elect(rival) -- Only the rival has its first entry.
      c:run "50ms":split { rival }
      for index = base + 1, last_index(c, a) - 1 do
        c:drop("append", { from = a, index = index })
      end
      c:elect(a)
      c:run "300ms"
      assert.is_true(last_index(c, b) > base and last_index(c, b) < last_index(c, a))
      assert.equal("1", c.states[a].values.x)
      c:split { a }
      c:elect(rival) -- It may still replace what a and b have.
    end))

  it("serves no read and no change of voters before its first commit", test({},
    function(c, old, new, other)
      assert(c:write(old, "x=1"))
      c:run "50ms":drop("append", { from = old, commit = last_index(c, old) + 1 })
      assert(c:write(old, "x=2"))
      c.sim:kill(old)
      c:elect(new)
      c:set_sync_time(other, "600ms")
      local read = c:spawn(function() return c[new]:read_barrier(), c.states[new].values.x end)
      assert.equal("1", c:run "100ms".states[new].values.x)
      assert.matches("has not committed", (select(3, c[new].raft:remove_voter(old))))
      c:run "2s"
      assert.same({ true, "2", done = true }, read)
    end))

  it("serves no read without a majority", test({}, function(c, leader)
    c:split { leader }
    local _, code = c:call(function() return c[leader]:read_barrier { timeout = "3s" } end)
    assert.equal("timeout", code)
  end))
end)

describe("a read barrier", function()
  it("does not use the answer to an earlier one", test({}, function(c, leader, reader)
    assert(c:write(leader, "x=1"))
    local rule = c:run "50ms":drop("append", { to = reader })
    c.sim:delay { layer = "raft", type = "read_ok", by = "300ms" }
    local function read() return c[reader]:read_barrier(), c.states[reader].values.x end
    local first = c:spawn(read)
    assert(c:run "150ms":write(leader, "x=2"))
    local second = c:spawn(read)
    c:run "500ms"
    assert.same({ { true, "1", done = true }, {} }, { first, second })
    c.sim:clear(rule)
    c:run "1s"
    assert.same({ true, "2", done = true }, second)
  end))
end)

describe("a lock on raft", function()
  -- Gives a follower the lock, for which the leader then waits. Calls f(g, holder, first, second).
  local function contended(f)
    return function()
      local g = replicas.new { seed = 1 }
      local leader = replicas.leader(g)
      local holder = leader == "ann" and "bob" or "ann"
      local first, second = g[holder]:lock "l", g[leader]:lock "l"
      g:call(function() return first:acquire() end)
      g.sim:spawn(function() second:acquire() end)
      f(g:run "1s", holder, first, second)
      g.sim:close()
    end
  end

  it("is not held longer for a late answer", contended(function(g, holder, first, second)
    g[holder].channel.raft.election_timeout = "5s"
    g:run "100ms".sim:delay { to = holder, layer = "raft", type = "append", by = "3500ms" }
    g:run "12s"
    assert.is_true(first:held())
    g.sim:drop { from = holder, layer = "raft", type = "propose" }
    g:run_until(function() return second:held() end)
    assert.is_false(first:held())
  end))

  it("is not held once its release is sent", contended(function(g, holder, first, second)
    g.sim:drop { to = holder, layer = "raft", type = "append" }
    g.sim:spawn(function() first:release() end)
    g:run "100ms"
    assert.same({ false, true }, { first:held(), second:held() })
  end))

  it("has the index of its grant as its token", contended(function(g, holder, first, second)
    g:call(function() return first:release() end)
    g:run "10ms"
    assert.equal(g[holder].channel.raft.commit_index, second.token)
  end))
end)

describe("a sync", function()
  it("does not cover the entries that are appended while it runs", raft.test({ voters = { "ann" } },
    function(c)
      assert(c:write("ann", "y=0")) -- Opens the session.
      c:set_sync_time("ann", "100ms")
      c.ann:send "x=1"
      c:run "10ms"
      c.ann:send "x=2"
      c:run_until("the first entry", function() return c.states.ann.values.x end)
      assert.equal("1", c.states.ann.values.x)
      c:converge()
    end))
end)
