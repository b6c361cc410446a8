-- Useful voters: readiness, lag, spare voters, and the operations and answers that depend on them.

local expect = require "support.expect"
local neap = require "neap"
local raft = require "support.raft"
local why = require "neap.why"

local test = raft.test
local WITH_DAN = { learners = { "dan" }, may_grow = true }

local function keep_writing(c, name, interval)
  c:spawn(function()
    while c[name]:send "x=1" do neap.sleep(interval or "100ms") end
  end)
end

local function count_ready(c)
  local count = 0
  for _, name in ipairs(c.names) do
    if c:is_up(name) and c[name].raft.ready then count = count + 1 end
  end
  return count
end

local function assert_unready(c, name)
  assert(not c[name].raft.ready and c[name].raft.lag > 0, name .. " looks ready")
end

local function stays_unready(c, name, milliseconds)
  for _ = 1, milliseconds do assert_unready(c:run "1ms", name) end
end

describe("a raft member whose snapshot hangs", function()
  it("is not ready", test({}, function(c, leader, a)
    c[a]:on("state_request", function() neap.sleep "1h" end)
    c[a].raft.snapshot_bytes = "1B"
    keep_writing(c, leader, "500ms")
    assert.is_true(c:run "3s"[a].raft.ready)
    assert_unready(c:run "5s", a)
  end))
end)

describe("a raft voter with a new disk #slow", function()
  local function replace(c, leader, name)
    c.sim:wipe(name)
    c.sim:restart(name)
    stays_unready(c, name, 1200)
    assert.is_nil(tostring(why(c[leader])):find "not responding")
    assert.equal(0, c[leader].raft.spare_voters)
    assert(c[leader].raft:remove_voter(name))
    stays_unready(c, name, 200)
    expect.has(why(c[name]).summary, "until add_voter")
    assert(c[leader].raft:add_voter(name))
    c:run_until("the entry", function() return c:voters(leader):find(name) end, "10us")
    local rule = c:drop "ack"
    stays_unready(c, name, 200)
    assert.equal(0, c[leader].raft.spare_voters)
    c.sim:clear(rule)
    local layer = c:run "200ms"[name].raft
    assert.same({ true, 0, 1 }, { layer.ready, layer.lag, layer.spare_voters })
  end

  it("is not ready until its addition is committed", test({}, replace))

  it("is not ready even if it is not listed", test(WITH_DAN, function(c, leader)
    assert(c[leader].raft:add_voter "dan")
    replace(c:run "200ms", leader, "dan")
    assert(c[leader].raft:remove_voter "dan")
    assert.is_true(c:run "200ms".dan.raft.ready)
  end))
end)

describe("the health of raft", function()
  it("counts a dead voter in an idle cluster", test(WITH_DAN, function(c, _, a, b)
    assert.same({ 4, 1 }, { count_ready(c), c.dan.raft.spare_voters })
    c.sim:kill(a)
    assert.same({ 3, 0 }, { count_ready(c:run "1200ms"), c[b].raft.spare_voters })
    c.sim:restart(a)
    assert.same({ 4, 1 }, { count_ready(c:run "1s"), c[b].raft.spare_voters })
  end))

  it("lapses at a member that reaches nobody", test({}, function(c, leader)
    c:split { leader }
    assert_unready(c:run "1100ms", leader)
    assert.equal(0, c[leader].raft.spare_voters)
    c.sim:restart(leader)
    stays_unready(c, leader, 100)
  end))

  it("lasts through a transfer", test({}, function(c, leader, a)
    assert(c[leader].raft:transfer(a))
    for _ = 1, 100 do assert.equal(3, count_ready(c:run "1ms")) end
    assert.equal(a, (c:leader()))
  end))

  it("does not count on a hung disk", test({}, function(c, leader, hung, other)
    c:set_sync_time(hung, "1h")
    assert(c:write(leader, "x=1"))
    assert_unready(c:run "1200ms", hung)
    local layer = c[leader].raft
    assert.same({ 2, 0 }, { count_ready(c), layer.spare_voters })
    assert.is_true(c:has_warned "a sync has not finished" and c[hung].raft.sync_time.ns > 1e9)
    for _, text in ipairs { why(c[leader]).summary, why(c[hung]).summary,
      select(3, layer:remove_voter(other)), select(3, layer:transfer(hung)) } do
      assert.matches(hung .. ".* its disk is slow or hangs", text)
    end
    assert(layer:remove_voter(hung))
  end))

  for position, role in ipairs { "leader", "follower" } do
    it("notices without a write that the disk of a " .. role .. " hangs", test({}, function(c, ...)
      local leader, _, other = ...
      local hung, layer = select(position, ...), c[leader].raft
      c:set_sync_time(hung, "1h")
      assert_unready(c:run "9s", hung)
      assert.same({ 2, 0 }, { count_ready(c), layer.spare_voters })
      assert.matches(hung .. ".* its disk is slow or hangs", (select(3, layer:remove_voter(other))))
      assert(c:write(other, "x=1"))
    end))
  end

  it("counts on no idle disk whose sync is known to be overdue", test(WITH_DAN, function(c, leader)
    local _, hung, other = c:leader { "ann", "bob", "cho" }
    for _, name in ipairs { hung, "dan" } do c:set_sync_time(name, "1h") end
    c:run_until("two warnings", function() return #c.warnings == 2 end)
    local layer = c:run "300ms"[leader].raft
    assert.same({ nil, nil, 0 },
      { layer:remove_voter(other), (layer:add_voter "dan"), layer.spare_voters })
  end))

  it("notices the hung disk of a leader", test({}, function(c, leader, a)
    c:set_sync_time(leader, "1h")
    assert(c:write(a, "x=1"))
    assert_unready(c:run "4s", leader)
    assert.same({ 2, 0 }, { count_ready(c), c[a].raft.spare_voters })
    expect.has(tostring(why(c[leader])), "a sync of the disk at " .. leader)
  end))

  it("ends everywhere if a majority of the disks hangs", test({}, function(c, leader, a, b)
    for _, name in ipairs { a, b } do c:set_sync_time(name, "1h") end
    c[leader]:send "x=1"
    assert.equal(0, count_ready(c:run "6s"))
  end))

  it("keeps a majority ready if its disks are slow #slow", test({}, function(c, leader, a, b)
    for _, name in ipairs { a, b } do c:set_sync_time(name, "1500ms") end
    keep_writing(c, leader)
    for _ = 1, 200 do assert.is_true(count_ready(c:run "100ms") >= 2) end
  end))

  it("keeps a majority ready if all disks are very slow #slow", test({}, function(c, leader)
    c.sim:set { sync_time = "6s" }
    keep_writing(c, leader)
    c:run "10s" -- The first such sync looks like a hang.
    for _ = 1, 200 do assert.is_true(count_ready(c:run "200ms") >= 2) end
  end))

  it("lasts through a long snapshot", test({ raft = { snapshot_bytes = "1kB" },
    on = { state_request = function() neap.sleep "1min" end } }, function(c, leader)
    keep_writing(c, leader)
    assert.equal(3, count_ready(c:run "6s"))
    assert.is_true(c[leader].raft.lag > 20)
  end))

  it("waits for the application to replay the log", test({}, function(c, leader)
    assert(c:write(leader, "x=1"))
    c:start("dan", { on = { message = function() neap.sleep "500ms" end } })
    stays_unready(c, "dan", 500)
    assert.is_true(c:run "500ms".dan.raft.ready)
  end))

  it("admits a distant learner under load, within the current election_timeout #slow",
    test(WITH_DAN, function(c, leader)
      c.sim:set { from = leader, to = "dan", latency = "600ms" }
      c.sim:set { from = "dan", to = leader, latency = "600ms" }
      keep_writing(c, leader, "50ms")
      assert.matches("has not caught up", (select(3, c:run "8s"[leader].raft:add_voter "dan")))
      for _, name in ipairs(c.names) do c[name].raft.election_timeout = "4s" end
      assert(c:run "4s"[leader].raft:add_voter "dan")
    end))
end)
