-- Slow disks, slow transfers of snapshots, and learners that come and go.

local neap = require "neap"
local raft = require "support.raft"

local test = raft.test
local THREE, FIVE = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan", "eve" }

local function await(c, what, seconds, condition)
  return c:run_until(what, condition, "100ms", seconds * 1e9)
end

-- Starts ten writes per second. Returns a table that counts their results.
local function keep_writing(c, name, size)
  local writes = { done = 0, failed = 0 }
  c.sim:spawn(function()
    for n = 1, math.huge do
      neap.spawn(function()
        local result = c[name]:send(n .. ("."):rep(size), { rsvp = true }) and "done" or "failed"
        writes[result] = writes[result] + 1
      end)
      neap.sleep "100ms"
    end
  end)
  return writes
end

for _, voters in ipairs { THREE, FIVE } do
  describe(#voters .. " voters with slow disks #slow", function()
    it("keep their leader until its disk hangs", test({ voters = voters }, function(c, leader, a)
      local term, writes = c[leader].raft.term, keep_writing(c, a, 500)
      c:run "1s".sim:set { sync_time = "4s" }
      c:run "60s"
      assert.same({ term, 0 }, { c[a].raft.term, writes.failed })
      assert.is_true(writes.done > 450)
      c:set_sync_time(leader, "1000s")
      await(c, "a new leader", 70, function() return (c:find_leader() or leader) ~= leader end)
    end))

    it("found a cluster, and replace its leader", test({ voters = voters, empty = true },
      function(c)
        local function find_leader() return c:find_leader() end
        c.sim:set { sync_time = "5s" }
        for _, name in ipairs(voters) do c:start(name) end
        c.sim:kill(await(c, "a leader", 90, find_leader), { silent = true })
        assert.is_true(c[await(c, "a new leader", 60, find_leader)].raft.term <= 5)
      end))
  end)
end

describe("disks that have recovered in an idle cluster #slow", function()
  local function after_slowness(f)
    return test({}, function(c, leader, ...)
      c.sim:set { sync_time = "8s" }
      c[leader]:send "x=1"
      c:run "1s".sim:set { sync_time = "1ms" }
      f(c:run "25s", leader, ...)
    end)
  end

  it("do not delay the handover from a hung one", after_slowness(function(c, leader, a)
    c:set_sync_time(leader, "1h")
    assert(c:write(a, "x=2"))
    assert.not_equal(leader, (c:run "2s":leader()))
  end))

  it("do not prolong a transfer that fails", after_slowness(function(c, leader, a, b)
    c.sim:kill(b)
    assert(c[leader].raft:transfer(b))
    assert(c:write(a, "x=2", "2s"))
  end))
end)

describe("a voter with a fast disk", function()
  it("is elected by one with a slow disk", test({}, function(c, leader, fast, slow)
    local term = c[leader].raft.term
    c:set_sync_time(slow, "5s")
    c.sim:kill(leader)
    c:nominate(fast)
    await(c, "a leader", 10, function() return c:find_leader() end)
    assert.equal(term + 1, c[fast].raft.term)
  end))
end)

for _, transport in ipairs { "UDP", "TCP" } do
  describe("a snapshot of 600 kB at 50 kB/s over " .. transport .. " #slow", function()
    local options = { tcp = transport == "TCP", mtu = "1472B", padding = 200000,
      raft = { snapshot_bytes = "1kB" } }

    local function begin_transfer(c, leader)
      for n = 1, 21 do assert(c:write(leader, n .. ("."):rep(50000))) end
      c:start "dan":run "1us"
      for _, name in ipairs(THREE) do
        c.sim:set { from = name, to = "dan", capacity = "50kB", queue = "16kB" }
      end
    end

    local OUTAGES = {
      ["a short outage"] = function(c) c:run "3s" end,
      ["the leader has forgotten the learner"] = function(c) c:run "15s" end,
      ["the leader has restarted"] = function(c, leader)
        c:nominate(leader)
        c.sim:restart(leader)
        c:run "3s"
      end,
    }
    for outage, wait in pairs(OUTAGES) do
      it("resumes after " .. outage, test(options, function(c, leader)
        begin_transfer(c, leader)
        c:run "10s":split { "dan" }
        wait(c, leader)
        assert.equal(0, c.dan.raft.snapshots_installed)
        c.sim:heal()
        await(c, "the snapshot", 11, function() return c.dan.raft.snapshots_installed == 1 end)
        assert.equal(21, c:converge())
      end))
    end

    it("is not continued with the bytes of another leader", test(options, function(c, leader)
      begin_transfer(c, leader)
      assert(c:run "5s"[leader].raft:transfer())
      assert.equal(21, c:converge())
    end))

    it("lets a learner catch up with writes of 35 kB/s", test(options, function(c, leader)
      begin_transfer(c, leader)
      keep_writing(c, leader, 3500)
      await(c, "dan", 200, function() return c.states[leader].count - c.states.dan.count < 5 end)
      assert.equal(1, c.dan.raft.snapshots_installed)
    end))
  end)
end

describe("short-lived learners #slow", function()
  it("may outnumber the tables of members and sessions", function()
    local COUNT, sim, delivered = 300, neap.sim { checking = false }, 0
    local function ignore() return "" end
    local function join(snapshot_bytes, on_message, name)
      local parameters = { voters = "ann", snapshot_bytes = snapshot_bytes, max_sessions = 2,
        heartbeat_interval = "250ms" }
      return neap.assert(neap.join("g", { name = name, stack = "raft", with = { raft = parameters },
        on = { message = on_message, state = ignore, state_request = ignore } }))
    end
    sim:set { sync_time = "100us" }
    sim:start("ann", function() join("1kB", ignore) end)
    sim:start("bob", function() -- Only bob keeps the whole log.
      join("16MB", function(msg)
        if tostring(msg.from) == msg.body then delivered = delivered + 1 end
      end)
    end)
    sim:run "1s"
    sim:start("jobs", function()
      for n = 1, COUNT do
        local channel = join("1kB", ignore, "job" .. n)
        neap.assert(channel:send("job" .. n, { rsvp = true, timeout = "2s" }))
        channel:close()
      end
    end)
    repeat sim:run "100ms" until delivered == COUNT or sim:now() > 25e9
    assert.equal(COUNT, delivered)
    sim:restart "bob"
    sim:run "1s"
    assert.equal(2 * COUNT, delivered)
    sim:close()
  end)
end)
