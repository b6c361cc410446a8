-- Elections, PreVote, stepping down and the transfer of leadership.

local neap = require "neap"
local raft = require "support.raft"

local test = raft.test

-- Returns the milliseconds until a write at `name` succeeds.
local function time_write(c, name)
  local since = c.sim:now()
  assert(c:write(name, "x=timed"))
  return (c.sim:now() - since) / 1e6
end

describe("a raft cluster", function()
  it("tells each member the term and its leader #slow", test({ empty = true }, function(c)
    local seen = {}
    for _, name in ipairs { "ann", "bob", "cho" } do
      c:start(name, { on = { leader = function(term, leader) seen[name] = { term, leader } end } })
    end
    local leader, follower = c:leader()
    local expected = { c:run "100ms"[leader].raft.term, leader }
    assert.same({ ann = expected, bob = expected, cho = expected }, seen)
    c:split { follower }
    c:run "3s"
    assert.same({ expected[1] }, seen[follower])
  end))

  it("resumes within 200 ms of the leader's crash", test({}, function(c, leader, follower)
    c.sim:kill(leader)
    assert.is_true(time_write(c, follower) < 200)
  end))

  it("resumes within 3 s of the leader's silence", test({}, function(c, leader, follower)
    c.sim:kill(leader, { silent = true })
    assert.is_true(time_write(c, follower) < 3000)
  end))

  it("resumes at once when the leader leaves", test({}, function(c, leader, follower)
    local rule = c:drop "prevote" -- The successor needs none.
    c[leader]:leave { wait = false }
    assert.is_true(time_write(c, follower) < 40)
    c:run "50ms"
    assert.same({ false, 0 }, { c:is_up(leader), c.sim:hits(rule) })
  end))

  for label, options in pairs { ["three voters"] = {}, ["voters over TCP"] = { tcp = true },
    ["voters and a learner"] = { learners = { "dan" } },
    ["five voters"] = { voters = { "ann", "bob", "cho", "dan", "eve" } } } do
    for _, latency in ipairs { "500us", "20ms" } do
      it(("lets %s send and leave together, at a latency of %s #slow"):format(label, latency),
        test(options, function(c)
          c.sim:set { latency = latency }
          c:run "1s"
          local leaves = {}
          for _, name in ipairs(c.names) do
            leaves[name] = c:spawn(function()
              assert(c[name]:send("x=" .. name))
              return c[name]:leave()
            end)
          end
          c:run "900ms"
          for _, name in ipairs(c.names) do
            assert.same({ true, done = true }, leaves[name], name)
          end
        end))
    end
  end

  it("serves while its leaving leader waits for a silent member", test({}, function(c, leader, a, b)
    c.sim:kill(b, { silent = true })
    local leave = c:spawn(function() return c[leader]:leave() end)
    assert.is_true(time_write(c:run "100ms", a) < 40)
    c:run "1300ms"
    assert.same({ true, done = true }, leave)
  end))

  it("lets its leader leave under a steady load #slow", test({}, function(c, leader, a)
    c:spawn(function()
      while c:is_up(leader) do
        assert(c[a]:send "x=1")
        neap.sleep "500us"
      end
    end)
    local leave = c:run "50ms":spawn(function() return c[leader]:leave() end)
    c:run "1100ms"
    assert.same({ true, done = true }, leave)
    assert.is_true(time_write(c, a) < 40)
  end))

  for _, latency in ipairs { "110ms", "300ms" } do
    local options = { empty = true, voters = { "ann", "bob", "cho", "dan" } }
    it("elects a leader at a latency of " .. latency, test(options, function(c)
      c.sim:set { latency = latency }
      for _, name in ipairs(options.voters) do c:start(name) end
      local leader = c:run_until("a leader", function() return c:find_leader() end, "100ms")
      assert.is_true(c[leader].raft.term <= 8)
    end))
  end

  it("keeps its term when a member returns", test({}, function(c, leader, follower)
    local term = c[leader].raft.term
    c:split { follower }
    c:run "5s".sim:heal()
    c:run "1s"
    assert.same({ term, leader }, { c[follower].raft.term, c[follower].raft.leader })
  end))

  it("keeps a leader that only one member cannot hear", test({}, function(c, leader, follower)
    local term = c[leader].raft.term
    c.sim:partition({ leader }, { follower })
    c:run "6s"
    assert.same({ term, "leader" }, { c[leader].raft.term, c[leader].raft.role })
  end))

  it("replaces a leader that can send but not receive", test({}, function(c, leader, a, b)
    c.sim:cut { from = a, to = leader }
    c.sim:cut { from = b, to = leader }
    assert.is_true(time_write(c, a) < 4000)
    assert.not_equal("leader", c[leader].raft.role)
  end))

  it("keeps its leader if all members pause together", test({}, function(c, leader)
    local term = c[leader].raft.term
    for _, name in ipairs(c.names) do c.sim:pause(name) end
    c:run "5s"
    for _, name in ipairs(c.names) do c.sim:resume(name) end
    assert.same({ term, "leader" }, { c:run "3s"[leader].raft.term, c[leader].raft.role })
  end))

  it("has no leader in half of its voters", test({ voters = { "ann", "bob", "cho", "dan" } },
    function(c, leader, follower)
      c:split { leader, follower }
      assert.equal("timeout", (select(2, c:write(leader, "x=1", "5s"))))
      assert.is_nil(c:find_leader())
    end))

  it("replaces a leader whose disk hangs", test({}, function(c, leader, follower)
    c:set_sync_time(leader, "20s")
    assert.is_true(time_write(c, follower) < 100)
    assert.not_equal(leader, (c:run "2s":leader()))
  end))
end)

describe("raft:transfer", function()
  it("passes the role on, and loses no proposal", test({}, function(c, leader, _, successor)
    for n = 1, 20 do c[leader]:send("x=" .. n) end
    assert.is_true(c[leader].raft:transfer(successor))
    assert.equal(successor, (c:run "100ms":leader()))
    assert.equal(20, c:converge())
  end))

  it("is given up if the successor does not answer", test({}, function(c, leader, successor)
    c.sim:pause(successor)
    assert.is_true(c[leader].raft:transfer(successor))
    assert.is_true(time_write(c, leader) < 1200)
    assert.equal(leader, (c:leader()))
    assert.matches("is not responding", (select(3, c[leader].raft:transfer(successor))))
  end))

  it("is refused at a follower, and to a learner", test({ learners = { "dan" } },
    function(c, leader, follower)
      assert.matches("only the leader, " .. leader, (select(3, c[follower].raft:transfer())))
      assert.matches("'dan' is not a voter", (select(3, c[leader].raft:transfer "dan")))
    end))
end)
