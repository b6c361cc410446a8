-- Replicas compare their states at snapshots.

local neap = require "neap"
local raft = require "support.raft"
local scenario = require "neap.scenario"
local seeds = require "support.seeds"
local why = require "neap.why"

local FIVE = { "ann", "bob", "cho", "dan", "eve" }

-- Starts a member with a counter. `c.uncompared[name]` takes effect at its next restart.
local function start(c, name)
  table.insert(c.names, name)
  c.sim:start(name, function()
    local state = { count = 0 }
    c.states[name] = state
    state.replica = neap.assert(neap.replicate("g", {
      with = { raft = c.parameters }, compare = not c.uncompared[name],
      on = { warning = function() end,
        error = function(text) table.insert(c.errors, name .. ": " .. text) end },
      apply = function() state.count = state.count + 1 end,
      snapshot = function() return { state.count, state.extra } end,
      restore = function(saved) state.count, state.extra = saved[1], saved[2] end,
    }))
    c[name] = state.replica.channel
  end)
end

local function test(voters, f)
  return function()
    seeds.each(2, function(seed)
      local c = raft.empty { seed = seed, voters = { unpack(FIVE, 1, voters) },
        raft = { snapshot_bytes = "1kB" } }
      c.uncompared = {}
      for index = 1, voters do start(c, FIVE[index]) end
      f(c, c:leader())
      c:close()
    end)
  end
end

local function fill(c, name, count, size)
  c:call(function()
    for _ = 1, count or 8 do c.states[name].replica:submit(("."):rep(size or 300)) end
  end)
  c:run "300ms"
end

local function refusing(c)
  local names = {}
  for _, name in ipairs(c.names) do
    local _, code = c.states[name].replica:read(function() end, { stale = true })
    if code == "refused" then table.insert(names, name) end
  end
  return table.concat(names, " ")
end

-- Asserts that each running member has reported `pattern`, and forgets the errors.
local function expect_reports(c, pattern)
  for _, name in ipairs(c.names) do
    if c:is_up(name) then
      assert.matches(name .. ": replicate: the replicas differ at index %d+; " .. pattern,
        table.concat(c.errors, "\n"))
    end
  end
  c.errors = {}
end

local function outvote(c, name, writer)
  c.states[name].extra = "wrong"
  fill(c, writer)
  expect_reports(c, "outvoted: " .. name .. "; majority: %a+, %a+")
  assert.equal(name, refusing(c))
end

describe("an outvoted replica", function()
  it("is reported once, refuses requests and keeps voting", test(3, function(c, leader, a, b)
    local replica, lost = c.states[a].replica, false
    local lock = replica:lock("l", { on_lost = function() lost = true end })
    assert(c:call(function() return lock:acquire() end))
    outvote(c, a, leader)
    assert.same({ false, true, 1, 1, 0 },
      { lock:held(), lost, c[b].raft.diverged, c[a].raft.outvoted, c[b].raft.outvoted })
    c:call(function()
      local began = neap.now()
      assert.equal("refused", (select(2, replica:submit "x")))
      assert.is_true(neap.now() > began) -- Or a loop that retries would never yield.
      assert.equal("refused", (select(2, replica:linearizable_map "m":get "k")))
      assert.equal("refused", (select(2, lock:acquire())))
    end)
    assert.same({ "diverged", { a } }, { why(c[b]).cause, why(c[a]).responsible })
    assert.matches("differs", select(3, c[leader].raft:transfer(a)))
    c.sim:kill(leader)
    fill(c, b)
    assert.same({ 16, a, b }, { c:run "3s".states[b].count, refusing(c), (c:leader()) })
  end))

  it("is not ready, and does not count for a removal", test(3, function(c, leader, a, b)
    outvote(c, a, leader)
    assert.same({ false, true }, { c[a].raft.ready, c[b].raft.ready })
    assert.matches(a .. "', which has a state that differs",
      select(3, c[leader].raft:remove_voter(b)))
    assert(c[leader].raft:remove_voter(a))
  end))

  it("does not prevent the replacement of a lost voter", test(3, function(c, leader, a, b)
    outvote(c, a, leader)
    c.sim:wipe(b)
    c.sim:restart(b)
    local layer = c:run "2s"[leader].raft
    assert.matches(b .. "', which runs with new storage", select(3, layer:remove_voter(a)))
    assert(layer:remove_voter(b))
    assert(c:run "2s"[leader].raft:add_voter(b))
    assert.same({ a, true }, { refusing(c:run "1s"), c[b].raft.ready })
    assert.is_nil(c.states[b].extra)
    c.errors = {}
  end))

  it("does not become the majority by removals", test(5, function(c, leader, a, b, d, e)
    c.states[a].extra, c.states[b].extra = "wrong", "wrong"
    fill(c, leader)
    c.sim:kill(e)
    assert(c:run "2s"[leader].raft:remove_voter(e))
    c:run "1s":set_sync_time(d, "1h")
    fill(c, leader, 1)
    assert.matches("right state", select(3, c:run "2s"[leader].raft:remove_voter(d)))
    c:split { b } -- Its state would count again when it returns.
    assert.matches("right state", select(3, c:run "2s"[leader].raft:remove_voter(d)))
    c.errors = {}
  end))

  it("serves again once it agrees", test(3, function(c, leader, a)
    local election = c.states[a].replica:election "e"
    outvote(c, a, leader)
    assert.is_false(election:is_leader())
    c.states[a].extra = nil
    fill(c, leader)
    assert.same({ 0, true }, { c:run "3s"[leader].raft.diverged, election:is_leader() })
  end))

  it("still refuses after a restart, unless the check is off", test(3, function(c, leader, a)
    outvote(c, a, leader)
    c:split { a }
    c.sim:restart(a)
    assert.equal(a, refusing(c:run "10ms"))
    assert.matches(a .. " refuses requests", table.remove(c.errors))
    c.uncompared[a] = true
    c.sim:restart(a)
    c.sim:heal()
    fill(c, leader)
    assert.same({ "", 0 }, { refusing(c:run "3s"), c[leader].raft.diverged })
  end))

  it("is repaired by the leader's snapshot", test(3, function(c, leader, a)
    outvote(c, a, leader)
    c:split { a }
    fill(c, leader, 30, 5000)
    c.sim:heal()
    assert.same({ "", 0 }, { refusing(c:run "3s"), c[leader].raft.diverged })
    assert.is_nil(c.states[a].extra)
  end))

  it("is repaired by replacing it", test(3, function(c, leader, a)
    outvote(c, a, leader)
    c.sim:wipe(a)
    c.sim:restart(a)
    assert(c:run "2s"[leader].raft:remove_voter(a))
    assert(c:run "2s"[leader].raft:add_voter(a))
    assert.same({ "", 0 }, { refusing(c:run "1s"), c[leader].raft.diverged })
    c.errors = {} -- The new process has heard of the old voter.
  end))

  it("hands over the leader's role, and sends no snapshot", test(3, function(c, leader, a, b)
    outvote(c, leader, a)
    assert.not_equal(leader, (c:leader()))
    c.sim:kill(b)
    fill(c, a, 30, 5000)
    c.sim:kill(a)
    c.sim:restart(b)
    assert.same({ leader }, { c:run "5s":find_leader(), c.states[b].extra })
    for _, name in ipairs { leader, b } do
      assert.matches(leader .. " sends no snapshot to " .. b, tostring(why(c[name])))
    end
    c.sim:restart(a)
    assert.same({ 38 }, { c:run "5s".states[b].count, c.states[b].extra })
    c.errors = {}
  end))

  it("sends its snapshot once the check is off", test(3, function(c, leader, a, b)
    outvote(c, leader, a)
    c.sim:kill(b)
    fill(c, a, 30, 5000)
    c.sim:kill(a)
    c.uncompared[leader] = true
    for _, name in ipairs { leader, b } do c.sim:restart(name) end
    assert.same({ 38, "wrong" }, { c:run "5s".states[b].count, c.states[b].extra })
    c.errors = {}
  end))
end)

describe("the comparison of replicas #slow", function()
  for voters = 2, 3 do
    it(("only reports %d different states"):format(voters), test(voters, function(c, leader)
      for _, name in ipairs(c.names) do c.states[name].extra = name end
      fill(c, leader)
      expect_reports(c, "without a majority: %a+" .. (", %a+"):rep(voters - 1) .. ";")
      fill(c, leader)
      assert.same({ "", voters }, { refusing(c), c.ann.raft.diverged })
    end))
  end

  it("judges learners, but does not count them", test(1, function(c)
    for _, name in ipairs { "dan", "eve" } do
      start(c, name)
      c:run "500ms".states[name].extra = "wrong"
    end
    fill(c, "ann")
    expect_reports(c, "outvoted: dan, eve; majority: ann;")
    assert.equal("dan eve", refusing(c))
  end))

  it("keeps a leader in the minority from gaining voters", test(5, function(c, leader, a, _, d, e)
    c:run "300ms":split { d, e }
    c.states[leader].extra = "wrong"
    fill(c, a, 30, 5000)
    assert.equal("", refusing(c))
    c.sim:heal()
    fill(c:run "3s", a)
    expect_reports(c, "outvoted: " .. leader .. ";")
  end))

  it("survives unequal intervals, failures and restarts", test(3, function(c, leader, a, b)
    c.states[b].extra = print
    fill(c, leader)
    assert.matches("function", c.errors[1])
    c.errors = {}
    c.sim:restart(b)
    c:run "1s"
    c[leader].raft.snapshot_bytes, c[b].raft.snapshot_bytes = "1B", "3kB"
    c.states[a].extra = ("x"):rep(9000)
    fill(c, leader, 60)
    expect_reports(c, "outvoted: " .. a)
    assert.is_true(c[a].raft.compared_index > 40)
    assert.is_true(c[b].raft.snapshots_taken < 10 and c[leader].raft.snapshots_taken > 50)
    local before = { c[leader].raft.commit_index, c[leader].raft.snapshots_taken }
    assert.same(before, { c:run "3s"[leader].raft.commit_index, c[leader].raft.snapshots_taken })
  end))

  it("judges a member whose hashes come late", test(3, function(c, leader, a)
    local rule = c:drop("hashes", { from = a })
    c.states[a].extra = "wrong"
    fill(c, leader, 20)
    assert.equal("", refusing(c))
    c.sim:clear(rule)
    expect_reports(c:run "1200ms", "outvoted: " .. a)
  end))

  it("fails a scenario", function()
    local _, problem = pcall(scenario, { "differ", stack = "raft", seeds = 1,
      with = { raft = { snapshot_bytes = "1kB" } },
      program = function(channel)
        local replica = neap.replicate(channel, { apply = function() end, restore = function() end,
          snapshot = function() return channel.name end })
        replica:submit(("."):rep(2000))
      end })
    assert.matches("the replicas differ", tostring(problem))
  end)
end)
