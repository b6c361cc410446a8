-- Taking, sending and installing snapshots.

local neap = require "neap"
local raft = require "support.raft"

local test = raft.test
local SMALL_LOG = { snapshot_bytes = "1kB" }

local function fill(c, name, count, size)
  for n = 1, count do assert(c:write(name, "fill=" .. n .. ("."):rep(size or 300))) end
end

-- The leader keeps what it has sent for retransmission, whether or not it is still in its log.
local function fill_streams(c, name) fill(c, name, 20, 5000) end

describe("a raft snapshot", function()
  it("replaces the start of the log at a restart #slow",
    test({ raft = SMALL_LOG }, function(c, leader, a)
    for round = 1, 4 do
      fill(c, leader, 5)
      c:run "50ms".sim:restart(a)
      assert.equal(5 * round, c:run "1ms":converge())
      assert.equal(1, c[a].raft.snapshots_installed)
      assert.is_true(c[a].check_raft.delivered < 5)
    end
  end))

  it("includes the first parts of a proposal", test({ raft = SMALL_LOG }, function(c, leader, a)
    fill(c, leader, 1, 17000)
    c:run "50ms".sim:restart(a)
    assert.same({ 1, 1 }, { c:run "1ms":converge(), c[a].check_raft.delivered })
  end))

  it("reaches a follower in chunks despite losses", test({ raft = SMALL_LOG, padding = 60000 },
    function(c, leader, laggard)
      c:split { laggard }
      fill(c, leader, 12, 60000)
      c.sim:heal()
      c.sim:set { duplicate = 0.3, reorder = 0.3 }
      c:drop("snapshot", { probability = 0.3 })
      assert.same({ 12, 1 }, { c:converge(), c[laggard].raft.snapshots_installed })
    end))

  it("is begun again for a follower that restarts", test({ raft = SMALL_LOG, padding = 60000 },
    function(c, leader, laggard)
      c:split { laggard }
      fill_streams(c, leader)
      fill(c, leader, 12, 60000)
      local rule = c:drop "snapshot"
      c.sim:heal()
      c:run "500ms" -- The transfer is about to begin.
      c.sim:set { from = leader, to = laggard, capacity = "100kB", queue = "1MB" }
      c.sim:clear(rule)
      assert.equal(0, c:run "1200ms"[laggard].raft.snapshots_installed)
      rule = c:drop "reject"
      c.sim:restart(laggard)
      c:run "3s".sim:clear(rule) -- The leader has gone on with later chunks.
      assert.same({ 32, 0 }, { c:converge(), c[laggard].raft.malformed })
    end))

  it("is begun again by a new leader", test({ raft = SMALL_LOG, padding = 60000 },
    function(c, leader, laggard)
      c:split { laggard }
      fill(c, leader, 12, 60000)
      c.sim:heal()
      c.sim:set { from = leader, to = laggard, capacity = "200kB" }
      c:run "500ms".sim:kill(leader)
      assert.equal(0, c[laggard].raft.snapshots_installed)
      assert.equal(12, c:converge())
    end))

  it("makes the outcome of a proposal that it overtakes unknown", test({ raft = SMALL_LOG },
    function(c, leader, proposer)
      assert(c:write(proposer, "x=1"))
      c.sim:cut { from = leader, to = proposer }
      fill_streams(c, leader)
      local send = c:spawn(function() return c[proposer]:send("x=2", { rsvp = true }) end)
      fill(c, leader, 20)
      c.sim:heal()
      assert.equal(42, c:converge())
      assert.same({ "reset", true }, { send[2], send[3].unknown })
    end))

  it("belongs to one index if the handlers yield", test({ empty = true, voters = { "ann" },
    raft = SMALL_LOG }, function(c)
    c:start("ann", { on = {
      message = function()
        neap.sleep "5ms"
        c.states.ann.count = c.states.ann.count + 1
      end,
      state_request = function()
        neap.sleep "50ms"
        return (" %d 0"):format(c.states.ann.count)
      end,
    } })
    c:leader()
    for n = 1, 20 do c.ann:send(n .. ("."):rep(300)) end
    c:run "1s".sim:restart "ann"
    assert.same({ 20, 1 }, { c:run "1ms":converge(), c.ann.raft.snapshots_installed })
  end))

  it("delays no entry once the handler has returned #slow", test({ voters = { "ann" },
    raft = SMALL_LOG, padding = 4e6 }, function(c)
    c.sim:set { sync_time = "100ms" } -- The snapshot then takes three syncs.
    for n = 1, 20 do c.ann:send(n .. ("."):rep(300)) end
    while c.states.ann.count < 20 do c:run "1ms" end
    assert.equal(0, c.ann.raft.snapshots_taken)
    c:run "2s".sim:restart "ann"
    assert.same({ 20, 1 }, { c:run "1ms":converge(), c.ann.raft.snapshots_installed })
  end))

  it("removes what it replaces in steps, also after a restart #slow", test({ empty = true,
    voters = { "ann" }, raft = { snapshot_bytes = "16MiB" }, padding = 4e6 }, function(c)
    local megabytes -- By the first letter of the keys.
    c:start("ann", { prepare = function()
      local store = assert(neap.open_store "raft")
      megabytes = { h = 0, l = 0, s = 0 }
      for key, value in store:each() do
        megabytes[key:sub(1, 1)] = megabytes[key:sub(1, 1)] + #value / 1e6
      end
      store:close()
    end })
    c:leader()
    local function restart_after_snapshot(count, time)
      fill(c, "ann", 16, 1e6)
      c:spawn(function() c.ann:send(("."):rep(1e6)) end)
      while c.ann.raft.snapshots_taken < count do c:run "100us" end
      c:run(time).sim:restart "ann"
      c:run "1ms":leader()
    end
    c.sim:set { sync_time = "10ms" }
    fill(c, "ann", 17, 1e6)
    restart_after_snapshot(2, "25ms") -- One to four steps have begun, of eight.
    assert.is_true(megabytes.l > 18 and megabytes.l < 33, megabytes.l)
    restart_after_snapshot(1, "1s")
    assert.same({ 12, 17 }, { math.floor(megabytes.s), math.floor(megabytes.l) })
    assert.equal(51, c:converge())
  end))

  it("ends no barrier while it is half installed", test({ raft = SMALL_LOG }, function(c, leader)
    local is_installing
    c:start("dan", { on = { state = function()
      is_installing = true
      neap.sleep "1s"
      is_installing = false
    end } })
    assert(c:run "300ms":write("dan", "x=1"))
    local rule = c:run "50ms":drop("append", { to = "dan" })
    local reports = c:drop("report", { from = "dan" })
    c.sim:delay { layer = "raft", type = "read_ok", by = "800ms" }
    local read = c:spawn(function() return c.dan:read_barrier(), is_installing end)
    c:run "10ms"
    fill_streams(c, leader)
    fill(c, leader, 20)
    c.sim:clear(rule)
    c.sim:clear(reports)
    c:run "2s"
    assert.same({ true, false, done = true }, read)
  end))

  it("is missed with a warning if there is no handler", test({ raft = SMALL_LOG,
    on = { state_request = false } }, function(c, leader)
    fill(c, leader, 10)
    assert.equal(10, c:converge())
    assert.is_true(c:has_warned "cannot take a snapshot, so the log keeps growing")
  end))

  it("is not stored if the handler returns nil and a reason", test({ voters = { "ann" },
    raft = SMALL_LOG, on = { state_request = function() return nil, "no index" end } }, function(c)
    fill(c, "ann", 20)
    assert.same({ 0, true }, { c.ann.raft.snapshots_taken, c.ann.raft.snapshots_failed > 0 })
    assert.matches("no index", c.errors[1])
    c.sim:restart "ann"
    assert.equal(20, c:run "1s":converge())
    c.errors = {}
  end))

  it("stops a member whose handler returns nil and a reason", test({ raft = SMALL_LOG },
    function(c, leader)
      local function fail() return nil, "no index" end
      fill(c, leader, 20)
      for index, handler in ipairs { fail, { chunk = fail }, { commit = fail } } do
        local name = ({ "dan", "eve", "fay" })[index]
        c:start(name, { on = { state = handler } }):run "1s"
        assert.same({ false, 0 }, { c:is_up(name), c.states[name].count })
        assert.matches("no index", c.errors[1])
        c.errors = {}
      end
    end))

  it("stops a member that cannot install it", test({ raft = SMALL_LOG }, function(c, leader)
    fill(c, leader, 20)
    c:start("dan", { on = { state = function() error "cannot parse" end } }):run "1s"
    assert.same({ false, 0 }, { c:is_up "dan", c.states.dan.count })
    assert.matches("cannot parse", c.errors[1])
    c.errors = {}
  end))
end)
