-- A replica goes on applying entries while it writes a snapshot from frozen copies.

local encoding = require "neap.replication.replica_snapshot"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local replicas = require "support.replicas"

local LARGE = ("x"):rep(2e7) -- Encoding it takes 300 ms in a simulation.

-- Starts voters that take a snapshot only in `begin_snapshot`. A command is added to a list, and
-- `extend(machine, state, name)` may replace the functions and add to the state.
local function start(names, extend)
  local g = group.empty { checking = false }
  g.names, g.states, g.errors, g.begun = names, {}, {}, 0
  for _, name in ipairs(names) do
    g.sim:start(name, function()
      local states = g.states
      states[name] = { list = {} }
      local options = {
        with = { raft = { voters = table.concat(names, ","), snapshot_bytes = "1GB" } },
        on = { error = function(text) table.insert(g.errors, text) end, warning = function() end },
        apply = function(item)
          assert(item ~= "poison", "cannot digest it")
          table.insert(states[name].list, item)
          return #states[name].list
        end,
        snapshot = function() return states[name] end,
        restore = function(saved) states[name] = saved end,
      }
      if extend then extend(options, states[name], name) end
      local snapshot = options.snapshot
      function options.snapshot()
        g.begun = g.begun + 1
        return snapshot()
      end
      g[name] = neap.assert(neap.replicate("group", options))
    end)
  end
  g:run_until(function() return replicas.leader(g) end)
  return g:run "100ms"
end

local function set_interval(g, size)
  for _, name in ipairs(g.names) do g[name].channel.raft.snapshot_bytes = size end
end

local function begin_snapshot(g)
  local expected = g:run "100ms".begun + #g.names
  set_interval(g, "1B")
  g:run_until(function() return g.begun == expected end, "1ms")
  set_interval(g, "1GB")
end

local function taken(g, name) return g[name or "ann"].channel.raft.snapshots_taken end

local function finish_snapshot(g)
  for _, name in ipairs(g.names) do g:run_until(function() return taken(g, name) == 1 end) end
  g:run "100ms"
end

local function fill(g, count)
  g:call(function()
    for n = 1, count do
      neap.assert(g.ann:linearizable_map "large":put("key" .. 1000 + n, (1e4 + n .. ""):rep(2e4)))
    end
  end)
end

local function add_large(_, state) state.large = { LARGE } end

describe("the bytes and the hash of a snapshot", function()
  local function change_everything(replica)
    local large, small = replica:linearizable_map "large", replica:linearizable_map "small"
    local function change(map, key, value) -- Without waiting, so that all precede the last chunk.
      neap.spawn(function() assert(value and map:put(key, value) or map:remove(key)) end)
    end
    for _, n in ipairs { 1001, 1099, 1100 } do
      change(large, "key" .. n, "once")
      change(large, "key" .. n, "twice")
      change(large, "key" .. n .. "new", n)
    end
    for _, key in ipairs { "key1002", "key1097", "key1098", "key1100new" } do change(large, key) end
    change(large, "key1097", "again")
    change(small, "a")
    change(small, "b")
    change(replica:linearizable_map "later", "a", 1)
    assert(replica:set_quota "5GB" and replica:lock "other":acquire() and replica:submit "late")
    assert(replica.log:propose("release", nil, { "lock", "drop", "job", "first" }))
  end

  -- Returns the length, a checksum of the bytes, and the hash that the members compare.
  local function measure(state, during)
    local g = start({ "ann" }, function(machine)
      if state ~= nil then
        function machine.snapshot() return state end
        function machine.apply() if type(state) == "table" then state.late = true end end
      end
    end)
    fill(g, 100)
    g:call(function()
      local small = g.ann:linearizable_map "small"
      assert(small:put("a", { 1, x = 0.5 }) and small:put("b", false) and g.ann:set_quota "2GB")
      for _, id in ipairs { "first", "second" } do -- lock:acquire would choose a random id.
        assert(g.ann.log:propose("acquire", nil, { "lock", "claim", "job", id, 1e12, "ann" }))
      end
    end)
    local new_writer, writer, chunks = encoding.writer, nil, nil
    finally(function() encoding.writer = new_writer end)
    function encoding.writer(write, pause) -- The last one is that of the whole snapshot.
      local own = {}
      chunks, writer = own, new_writer(function(chunk)
        table.insert(own, chunk)
        write(chunk)
      end, pause)
      return writer
    end
    begin_snapshot(g)
    if during then
      g:call(function()
        during(g.ann)
        assert.equal(0, taken(g))
      end)
    end
    finish_snapshot(g)
    local bytes, checksum = table.concat(chunks), 0
    for at = 1, #bytes do checksum = (checksum * 257 + bytes:byte(at)) % 1000000007 end
    return ("%d %d %.0f"):format(#bytes, checksum, writer.hash)
  end

  local function cyclic_state()
    local state = { text = ("ab"):rep(1e5), shared = { 1, -2.5 }, [true] = {} }
    state.again, state[true].parent = state.shared, state
    return state
  end

  -- Release 0.3.0 has written these.
  for _, case in ipairs {
    { "plain tables #slow", function() end, "10004094 78129490 4180828387038911" },
    { "cyclic tables", cyclic_state, "10204131 272406505 3827095707124634" },
    { "a string #slow", function() return ("ab"):rep(1e5) end,
      "10204090 762399976 2315249455884611" },
  } do
    it("are those of release 0.3, whatever changes meanwhile, for " .. case[1] .. " #slow",
      function()
      assert.equal(case[3], measure(case[2](), change_everything))
    end)
  end

  it("are those of release 0.3 if nothing changes #slow", function()
    assert.equal("10204131 272406505 3827095707124634", measure(cyclic_state()))
  end)
end)

describe("a replica that writes a snapshot", function()
  for _, names in ipairs { { "ann" }, { "ann", "bob", "cho" } } do
    it(("keeps a lock while its maps and machine are used, with %d voters #slow"):format(#names),
      function()
        local g = start(names, add_large)
        local last, count = g[names[#names]], 0
        fill(g, 150)
        local lock = last:lock("job", { lease = "100ms" })
        g:call(function() neap.assert(lock:acquire()) end)
        begin_snapshot(g)
        g.sim:spawn(function()
          while taken(g) == 0 do
            assert.equal(count + 1, last:submit(count + 1))
            count = count + 1
          end
        end)
        while taken(g) == 0 do
          assert.is_true(g:timed(function() assert(last:linearizable_map "m":put("k", 1)) end) < 30)
        end
        g:run "3s"
        assert.is_true(lock:held() and count > 5)
        assert.is_true(#names == 1 or g.ann.channel.raft.compared_index > 0)
        g.sim:restart "ann"
        g:run "3s"
        assert.equal(1, g.ann.channel.raft.snapshots_installed)
        assert.equal(group.sequence(count), table.concat(g.states.ann.list, " "))
        assert.same({}, g.errors)
      end)
  end

  it("lets no read miss a command that another member has completed", function()
    local g = start({ "ann", "bob" }, function(machine, state, name)
      function machine.snapshot()
        if name == "ann" then neap.sleep "1s" end
        return state
      end
    end)
    local function count() return #g.states.ann.list end
    begin_snapshot(g)
    g:call(function()
      assert.equal(1, g.bob:submit "first")
      local _, code, detail = g.ann:read(count, { timeout = "100ms" })
      assert.equal("timeout", code)
      expect.has(detail, "ann", "encoding its state")
      assert.equal("timeout", (select(2, g.ann.channel:read_barrier { timeout = "100ms" })))
      assert.equal(0, g.ann:linearizable_map "m":size { timeout = "100ms" })
      _, code, detail = g.ann:submit("second", { timeout = "100ms" })
      assert.equal("unknown", code)
      expect.has(detail, "ann", "encoding its state")
      assert.same({ 0, 2 }, { g.ann:read(count, { stale = true }), g.ann:read(count) })
    end)
  end)

  local function slow(machine, state)
    function machine.snapshot()
      neap.sleep "5s"
      return state.broken or state
    end
  end

  it("bounds the commands that wait, and keeps their order #slow", function()
    local g = start({ "ann" }, slow)
    begin_snapshot(g)
    local command = LARGE:sub(1, 1e6)
    for n = 1, 80 do g.sim:spawn(function() assert.equal(n, g.ann:submit(command)) end) end
    local raft = g:run "4s".ann.channel.raft
    assert.is_true(raft.applied_index < raft.commit_index)
    assert.equal(80, #g:run "3s".states.ann.list)
  end)

  it("applies the commands that have waited for one that fails", function()
    local g = start({ "ann" }, slow)
    g.states.ann.broken = print
    begin_snapshot(g)
    assert.equal(1, (g:call(function() return g.ann:submit "first" end)))
    assert.equal(1, g:run "10ms".ann.channel.raft.snapshots_failed)
    g.states.ann.broken = nil
    g:call(function() return g.ann:submit "second" end)
    begin_snapshot(g)
    g:run_until(function() return taken(g) == 1 end)
  end)

  it("stops if a command that has waited raises an error", function()
    local g = start({ "ann" }, slow)
    begin_snapshot(g)
    local _, code, detail = g:call(function() return g.ann:submit "poison" end)
    assert.same({ "unknown", false, 1 }, { code, g.ann.channel:is_open(), #g.errors })
    expect.has(detail, "cannot apply entry", "cannot digest it")
  end)

  it("applies the waiting commands before it leaves, and has them after a restart", function()
    local g = start({ "ann" }, slow)
    begin_snapshot(g)
    g.sim:spawn(function()
      neap.sleep "100ms"
      g.ann:leave()
    end)
    assert.is_truthy((select(2, g:timed(function() return g.ann:submit "first" end))))
    assert.same({ "first" }, g.states.ann.list)
    g:run "6s".sim:restart "ann"
    assert.same({ { "first" }, {} }, { g:run "3s".states.ann.list, g.errors })
  end)

  it("installs the leader's snapshot after it has finished its own #slow", function()
    local g = start({ "ann", "bob", "cho" }, function(machine, _, name)
      local snapshot = machine.snapshot
      function machine.snapshot()
        if name == "cho" then neap.sleep "20s" end
        return snapshot()
      end
    end)
    begin_snapshot(g)
    g:call(function() return g.ann:submit "first" end)
    replicas.isolate(g:run "100ms", "cho")
    set_interval(g:run "5s", "1kB")
    fill(g, 40)
    g:call(function() return g.ann:submit "second" end)
    g.sim:heal()
    g:run_until(function() return g.cho.channel.raft.snapshots_installed == 1 end)
    assert.same({ { "first", "second" }, {} }, { g:run "1s".states.cho.list, g.errors })
  end)

  it("still compares states if entries come faster than snapshots are written #slow", function()
    local g = start({ "ann", "bob" }, function(machine, state, name)
      function machine.snapshot()
        neap.sleep(name == "ann" and "130ms" or "470ms")
        return state
      end
    end)
    set_interval(g, "1kB")
    local compared = 0
    for _ = 1, 3 do
      g:call(function()
        for _ = 1, 400 do
          assert(g.ann:linearizable_map "m":put("key", ("x"):rep(200)))
          neap.sleep "10ms"
        end
      end)
      assert.is_true(g.bob.channel.raft.compared_index > compared)
      compared = g.bob.channel.raft.compared_index
    end
    assert.same({}, g.errors)
  end)
end)

describe("a state machine that returns nil and a reason", function()
  local function fail() return nil, "no index" end

  it("from snapshot keeps its log", function()
    local g = start({ "ann" }, function(machine) machine.snapshot = fail end)
    g:call(function() return g.ann:submit "first" end)
    begin_snapshot(g)
    assert.same({ 0, 1 }, { taken(g), g.ann.channel.raft.snapshots_failed })
    expect.has(g.errors[1], "snapshot() has failed: no index")
    g.sim:restart "ann"
    assert.same({ "first" }, g:run "3s".states.ann.list)
  end)

  it("from restore stops the replica", function()
    local g = start({ "ann" }, function(machine) machine.restore = fail end)
    begin_snapshot(g)
    finish_snapshot(g)
    g.sim:restart "ann"
    assert.is_false(g:run "3s".ann.channel:is_open())
    expect.has(g.errors[1], "cannot restore a snapshot", "restore() has failed: no index")
  end)
end)
