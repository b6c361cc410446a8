-- neap.replicate: the state machine, maps, locks and elections, one fault at a time.

local PRIVATE = require "neap.runtime.private"
local buffer = require "string.buffer"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local replicas = require "support.replicas"

local SMALL_LOG = { snapshot_bytes = "1kB" }

local function case(title, options, f)
  it(title .. " #slow", function()
    group.each_seed(3, function(seed)
      options.seed = seed
      f(replicas.new(options))
    end)
  end)
end

-- Writes enough to make the members that can be reached cut their logs.
local function fill_log(g, name)
  g:call(function()
    for n = 1, 50 do
      neap.assert(g[name]:linearizable_map "filler":put("key", ("x"):rep(100) .. n))
    end
  end)
end

-- The leader keeps what it has sent for retransmission, whether or not it is still in its log.
local function fill_streams(g)
  g:call(function()
    for _ = 1, 400 do neap.assert(g.ann:linearizable_map "other":put("key", ("x"):rep(100))) end
  end)
end

local function restart_all(g)
  for _, name in ipairs(g.names) do g.sim:kill(name, { silent = true }) end
  for _, name in ipairs(g.names) do g.sim:restart(name) end
  g:run "10ms"
end

describe("a replicated state machine", function()
  case("returns the results of apply to the member that has submitted", {}, function(g)
    assert.equal(2, (g:call(function() return g.ann:submit(2) end)))
    assert.same({ nil, "negative" }, { g:call(function() return g.bob:submit(-3) end) })
    assert.equal(2, (g:call(function() return g.cho:read(function() return g.counts.cho end) end)))
  end)

  it("returns tables as they were when the command was applied", function()
    local sim, class, results = neap.sim {}, {}, {}
    sim:start("ann", function()
      local account = { balance = 0 }
      account.self = account
      local replica = neap.assert(neap.replicate("g", { with = { raft = { voters = "ann" } },
        snapshot = function() return account end, restore = function(state) account = state end,
        apply = function(amount)
          account.balance = account.balance + amount
          return account, setmetatable({ account }, class)
        end }))
      for n = 1, 3 do neap.spawn(function() results[n] = { replica:submit(10) } end) end
    end)
    sim:run "10s"
    for n = 1, 3 do
      local account, wrapper = unpack(results[n])
      assert.equal(10 * n, account.balance)
      assert.equal(account, account.self)
      assert.equal(account, wrapper[1])
      assert.equal(class, getmetatable(wrapper))
    end
  end)

  case("does not take a replayed result for that of a new command", {}, function(g)
    g:call(function() return g.ann:submit(1) end)
    restart_all(g)
    assert.equal(11, (g:call(function() return g.ann:submit(10) end)))
  end)

  case("survives a power failure, from a snapshot", { raft = SMALL_LOG }, function(g)
    g:call(function()
      return g.ann:submit(7) and g.ann:linearizable_map "m":put("key", { 1, 2 })
    end)
    fill_log(g, "ann")
    assert.is_true(g.bob.channel.raft.snapshots_taken > 0)
    restart_all(g)
    assert.equal(8, (g:call(function() return g.bob:submit(1) end)))
    assert.same({ 1, 2 }, (g:call(function() return g.cho:linearizable_map "m":get "key" end)))
  end)

  case("says that an outcome is unknown, and which voters are missing", {}, function(g)
    g:call(function() return g.ann:submit(0) end)
    replicas.isolate(g, "ann")
    local _, code, detail = g:call(function() return g.ann:submit(1, { timeout = "4s" }) end)
    assert.same({ "unknown", "no leader; no answer from bob, cho" }, { code, detail })
    assert.equal("timeout", (select(2, g:call(function() return g.ann:read(error) end))))
    assert.same({ nil, "timeout", detail }, { g:call(function() return g.ann:submit(10) end) })
    g.sim:heal()
    assert.equal(3, (g:call(function() return g.ann:submit(2) end)))
  end)

  -- Returns the detail with which a write at `name` times out.
  local function time_out(g, name)
    return (select(3, g:call(function() return g[name]:submit(1, { timeout = "730ms" }) end)))
  end

  local function leader_and_followers(g)
    local names = { replicas.leader(g) }
    for _, name in ipairs(g.names) do names[#names + 1] = name ~= names[1] and name or nil end
    return unpack(names)
  end

  case("names only the leader if the link to it is cut", {}, function(g)
    local leader, follower = leader_and_followers(g)
    g.sim:partition({ leader }, { follower })
    g:run "3s"
    assert.equal("no leader; no answer from " .. leader, time_out(g, follower))
  end)

  case("says that leaders do not last", {}, function(g)
    g.sim:drop { layer = "raft", type = "ack" }
    g:run "10s"
    for _ = 1, 10 do
      local detail = time_out(g, "ann")
      assert(detail:find "^no leader" or detail:find "^no working leader for ", detail)
    end
  end)

  case("blames apply only if a write waits for it",
    { before_apply = function(_, amount) neap.sleep(amount == 2 and "20ms" or "10s") end },
    function(g)
      local leader, follower, other = leader_and_followers(g)
      g.sim:cut { from = follower, to = leader }
      for _ = 1, 50 do g.sim:spawn(function() g[other]:submit(2) end) end
      expect.has(time_out(g, follower), "no answer from the leader " .. leader)
      g:run "1s"
      expect.has(time_out(g, other), "does apply or watch wait?")
    end)

  case("refuses a write or a lock's name that no entry can hold", {}, function(g)
    local text, map = ("x"):rep(2 ^ 20), g.ann:linearizable_map "m"
    assert.equal("too big", (select(2, g:call(function() return g.ann:submit(text) end))))
    assert.equal("too big", (select(2, g:call(function() return map:put("key", text) end))))
    assert.error_matches(function() g.ann:lock(text) end, "lock: the name exceeds")
  end)

  case("blames its own member for a watch function that waits", {}, function(g)
    local map = g.ann:linearizable_map "m"
    map:watch(function() neap.sleep "2s" end)
    local _, _, detail = g:call(function() return map:put("key", 1, { timeout = "1s" }) end)
    assert.matches("entries that it has not applied", detail)
  end)

  local is_broken
  local function fail_at_bob(name, amount)
    if is_broken and name == "bob" and amount == 2 then error "out of paper" end
  end
  case("stops a replica whose apply raises", { before_apply = fail_at_bob }, function(g)
    is_broken = true
    local _, code, detail = g:call(function() return g.bob:submit(2) end)
    assert.equal("unknown", code)
    expect.has(detail, "out of paper")
    assert.equal(5, (g:call(function() return g.ann:submit(3) end)))
    assert.equal(1, #g.errors)
    assert.matches("^bob: the replica has stopped, because it cannot apply entry %d", g.errors[1])
    assert.same({ 0, false }, { g.counts.bob, g.bob.channel:is_open() })
    assert.equal("closed", (select(2, g.bob:read(error, { stale = true }))))
    is_broken = false
    g.sim:restart "bob"
    g:run_until(function() return g.counts.bob == 5 end)
  end)

  case("ignores a message that is not a command", {}, function(g)
    g.ann.channel:send "hello"
    g.ann.channel:send(nil)
    assert.equal(1, (g:call(function() return g.ann:submit(1) end)))
  end)

  -- In compiled code, an error of string.buffer overwrites the slot of the Lua stack at which the
  -- last C function had its top. Here that is among the variables of `handle`.
  it("stops at a malformed command, and leaves its callers' variables alone", function()
    local command = "\0R1" .. buffer.encode { { "map", "set_quota", 1e9 }, "", 0 }
    for _, malformed in ipairs { command:sub(1, -2), command .. "\0" } do
      jit.flush()
      local g, damage = replicas.new { names = { "ann" } }, nil
      local handlers = g.ann.channel[PRIVATE].handlers
      local on_message = handlers.message
      local function handle(msg, a, b, c, d, e, f)
        on_message(msg)
        damage = damage or a or b or c or d or e or f
      end
      function handlers.message(msg)
        os.time()
        handle(msg)
      end
      jit.off(handle)
      jit.off(handlers.message)
      g:call(function()
        for _ = 1, 2000 do g.ann.channel:send(command) end
        g.ann.channel:send(malformed)
        assert.is_nil((g.ann:submit(1)))
      end)
      assert.is_nil(damage)
      assert.matches("the replica has stopped, because it cannot apply entry", g.errors[1])
    end
  end)

  it("stops a member that lacks the state machine", function()
    local g = replicas.new { names = { "ann" } }
    g.sim:start("bob", function()
      neap.replicate("group", { with = { raft = { voters = "ann" } } })
    end)
    g.sim:spawn(function() g.ann:submit(1) end)
    expect.has(select(2, pcall(g.run, g, "5s")), "got no 'apply' here")
  end)

  it("rejects wrong arguments", function()
    local g = replicas.new { names = { "ann" } }
    for text, f in pairs {
      ["must be given together"] = function() neap.replicate("g", { apply = print }) end,
      ["must contain the raft layer"] = function() neap.replicate("g", { stack = "lan" }) end,
      ["is reserved"] = function() neap.replicate("g", { on = { message = print } }) end,
      ["reserved by neap.replicate"] = function() g.ann.channel:on("state", print) end,
      ["already has a replica"] = function() neap.replicate(g.ann.channel) end,
      ["command.f: cannot serialize"] = function() g.ann:submit { f = print } end,
      ["key must be a string"] = function() g.ann:linearizable_map "m":put(1, 1) end,
      ["use remove"] = function() g.ann:linearizable_map "m":put "key" end,
      ["at least 100ms"] = function() g.ann:lock("l", { lease = "1ms" }) end,
      ["already held"] = function()
        local lock = g.ann:lock "l"
        return lock:acquire(), lock:acquire()
      end,
    } do
      expect.has(select(2, g:call(function() return pcall(f) end)), text)
    end
  end)

  it("needs a name outside a simulation, or each run would start anew #real #once", function()
    neap.run(function()
      expect.has(select(2, pcall(neap.replicate, "g")), "raft needs the option 'name'")
    end)
  end)
end)

describe("a linearizable map", function()
  case("compares and sets, by content", {}, function(g)
    g:call(function()
      local ann, bob = g.ann:linearizable_map "m", g.bob:linearizable_map "m"
      assert.is_true(ann:cas("key", nil, { a = 1, b = 2 }))
      assert.same({ nil, "mismatch", "'key' has another value", { a = 1, b = 2 } },
        { bob:cas("key", nil, 1) })
      bob:get "key".a = 5
      assert.is_true(bob:cas("key", { b = 2, a = 1 }, false))
      assert.is_false(ann:get "key")
      assert.same({ { "key" }, 1, 0 },
        { ann:keys(), ann:size(), g.ann:linearizable_map "other":size() })
      assert.is_true(ann:cas("key", false, nil))
      assert.same({ nil, "mismatch", "'key' has another value" }, { bob:cas("key", false, 1) })
      assert.same({ 0 }, { bob:size(), bob:get "key" })
    end)
  end)

  case("serves only stale reads without a majority", {}, function(g)
    local old = replicas.leader(g)
    local other = old == "ann" and "bob" or "ann"
    g:call(function() return g[old]:linearizable_map "m":put("key", "old") end)
    g.sim:pause(old)
    g:call(function() neap.assert(g[other]:linearizable_map "m":put("key", "new")) end)
    replicas.isolate(g, old)
    g.sim:resume(old)
    assert.equal("old", g[old]:linearizable_map "m":get("key", { stale = true }))
    local _, code = g:call(function() return g[old]:linearizable_map "m":get "key" end)
    assert.equal("timeout", code)
  end)

  case("reports present keys, changes, and the effect of a snapshot", { raft = SMALL_LOG },
    function(g)
      local map, seen = g.ann:linearizable_map "m", {}
      g:call(function()
        return map:put("a", 1), map:put("b", 1), g.cho:linearizable_map "m":size()
      end)
      g.cho:linearizable_map "m":watch(function(...)
        table.insert(seen, ("%s=%s<%s"):format(...))
      end)
      g:call(function()
        return map:put("c", 1), map:put("c", 1), g.cho:linearizable_map "m":size()
      end)
      replicas.isolate(g, "cho")
      fill_streams(g)
      g:call(function() return map:remove "a", map:put("b", 2), map:put("b", 3) end)
      fill_log(g, "ann")
      g:run "5s"
      fill_log(g, "ann")
      g.sim:heal()
      g:call(function() return g.cho:linearizable_map "m":size() end)
      assert.equal("a=1<nil b=1<nil c=1<nil a=nil<1 b=3<1", table.concat(seen, " "))
    end)

  case("reports a watcher that waits for the log, and continues", {}, function(g)
    local map = g.ann:linearizable_map "m"
    map:watch(function() map:put("other", 1) end)
    assert.is_true((g:call(function() return map:put("key", 1) end)))
    expect.has(g.errors[1], "use neap.spawn")
    assert.equal(1, (g:call(function() return map:size() end)))
  end)

  it("reports a watcher that waits for the log while a snapshot is restored #slow", function()
    local g = replicas.new { raft = SMALL_LOG }
    local map = g.cho:linearizable_map "filler"
    replicas.isolate(g, "cho")
    fill_streams(g)
    fill_log(g, "ann")
    map:watch(function() map:get "key" end)
    g.sim:heal()
    assert.equal(1, (g:call(function() return map:size() end)))
    assert.equal(1, g.cho.channel.raft.snapshots_installed)
    expect.has(g.errors[1], "use neap.spawn")
  end)

  it("keeps removed keys removed after a long partition #slow", function()
    local g = replicas.new { raft = { heartbeat_interval = "250ms", snapshot_bytes = "100kB" } }
    local map = g.ann:linearizable_map "m"
    local function for_all_keys(f)
      local left = 3000
      for n = 1, left do
        g.sim:spawn(function() left = neap.assert(f("key" .. n)) and left - 1 end)
      end
      g:run_until(function() return left == 0 end)
    end
    for_all_keys(function(key) return map:put(key, "valid") end)
    assert.equal(3000, (g:call(function() return g.cho:linearizable_map "m":size() end)))
    replicas.isolate(g, "cho")
    for_all_keys(function(key) return map:remove(key) end)
    g:run "15min"
    g.sim:heal()
    for _, name in ipairs(g.names) do
      assert.equal(0, (g:call(function() return g[name]:linearizable_map "m":size() end)))
    end
  end)
end)

describe("a lock", function()
  -- Makes a member contend for the lock. Returns the lock, and a table with the times of events.
  local function contend(g, name, options)
    local times = {}
    local lock = g[name]:lock("l", { on_lost = function() times.lost = g.sim:now() end })
    g.sim:spawn(function()
      times.result = { lock:acquire(options) }
      times.acquired = times.result[1] and g.sim:now()
    end)
    g:run "500ms"
    return lock, times
  end

  -- Returns the thousands of Lua instructions that the members run while a holder renews `count`
  -- locks and elections, and then while these expire one after the other.
  local function count_work(count)
    local g, work = replicas.new { seed = 1 }, {}
    local leader = g.ann.channel.raft.leader
    local holder = leader == "ann" and "bob" or "ann"
    for n = 1, count do
      g.sim:spawn(function()
        neap.sleep(neap.duration(n * 2500 / count, "ms"))
        if n % 2 == 0 then g[holder]:lock("l" .. n):acquire() else g[holder]:election("l" .. n) end
      end)
    end
    g:run "3s"
    for phase, time in ipairs { "3s", "12s" } do
      assert.equal(holder, (g[leader]:lock("l" .. count):holder()))
      if phase == 2 then g.sim:kill(holder) end
      work[phase] = 0
      debug.sethook(function() work[phase] = work[phase] + 1 end, "", 1000)
      g:run(time)
      debug.sethook()
    end
    for n = 1, count do assert.is_nil(g[leader]:lock("l" .. n):holder()) end
    return work
  end

  it("is renewed and expires with work that hardly depends on the other locks #slow", function()
    local was_on = jit.status()
    finally(function() if was_on then jit.on() end end)
    jit.off() -- Compiled code calls no hook.
    jit.flush()
    local few, many = count_work(100), count_work(800)
    for phase = 1, 2 do assert(many[phase] < 11 * few[phase], many[phase] / few[phase]) end
  end)

  case("is released as soon as there is a leader again", {}, function(g)
    local lock = g.ann:lock("l", { lease = "10min" })
    assert(g:call(function() return lock:acquire() end))
    replicas.isolate(g, "ann")
    g:run "3s"
    assert.equal("unknown", (select(2, g:call(function() return lock:release() end))))
    g:run "12s"
    g.sim:heal()
    assert(g:call(function() return g.bob:lock "l":acquire { timeout = "5s" } end))
  end)

  case("is renewed, and passed on in the order of the requests", {}, function(g)
    local first, times = contend(g, "cho")
    local second, third = contend(g, "ann"), contend(g, "ann")
    g:run "35s"
    assert.same({ true, false, false }, { first:held(), second:held(), third:held() })
    assert.same({ "cho", first.token }, { third:holder() })
    g:call(function() return first:release() end)
    assert.same({ false, true, false }, { first:held(), second:held(), third:held() })
    assert.is_true(second.token > first.token and not times.lost)
  end)

  for _, role in ipairs { "leader", "follower" } do
    case("is lost before it is granted again, if a " .. role .. " is cut off", {}, function(g)
      local leader = replicas.leader(g)
      local follower = leader == "ann" and "bob" or "ann"
      local holder = role == "leader" and leader or follower
      local other = role == "leader" and follower or leader
      g.sim:drift(holder, 0.9)
      g.sim:drift(other, 1.1)
      local lock, old = contend(g, holder)
      local _, new = contend(g, other)
      local since = g.sim:now()
      replicas.isolate(g, holder)
      g:run_until(function()
        assert.is_false(lock:held() and new.acquired ~= nil)
        return new.acquired
      end)
      assert.is_true(old.lost < new.acquired and new.acquired < since + 14e9)
      g.sim:heal()
      g:run "5s"
      assert.is_false(lock:held())
    end)
  end

  case("is not held by a member that resumes after a long pause", {}, function(g)
    local lock, old = contend(g, "ann")
    local _, new = contend(g, "bob")
    g.sim:pause "ann"
    g:run_until(function() return new.acquired end)
    assert.same({ false }, { lock:held(), old.lost })
    g.sim:resume "ann"
    g:run_until(function() return old.lost end, "1ms", 5)
  end)

  case("stays with its holder when the leader crashes", {}, function(g)
    local leader = replicas.leader(g)
    local lock, times = contend(g, leader == "ann" and "bob" or "ann")
    g:run "1900ms":kill(leader):run "30s"
    assert.same({ true }, { lock:held(), times.lost })
  end)

  local function watch_leader(replica) replica.channel:on("leader", function() end) end
  case("expires if the application has a leader handler", { program = watch_leader }, function(g)
    local leader = replicas.leader(g)
    local holder = leader == "ann" and "bob" or "ann"
    contend(g, holder)
    local _, new = contend(g, leader)
    g:kill(holder):run "12s"
    assert.is_not_nil(new.acquired)
  end)

  it("expires while writers keep the leader's channel full #slow", function()
    local g = replicas.new {}
    local leader = replicas.leader(g)
    local holder = leader == "ann" and "bob" or "ann"
    local lock = g[holder]:lock("l", { lease = "300ms" })
    g:call(function() return lock:acquire() end)
    g.sim:set { latency = "50ms" }
    replicas.isolate(g, holder)
    local map, value = g[leader]:linearizable_map "m", ("x"):rep(900000)
    for _ = 1, 5 do
      g.sim:spawn(function() while map:put("key", value, { timeout = 0 }) do end end)
    end
    g:run_until(function() return not g[leader]:lock "l":holder() end, "10ms", 600)
  end)

  case("stays with its holder if each renewal takes half of the lease", {}, function(g)
    local lock = g[replicas.leader(g)]:lock("l", { lease = "1s" })
    g.sim:set { latency = "240ms" }
    g:call(function() return lock:acquire() end)
    g:run "5s"
    assert.is_true(lock:held())
  end)

  for _, after in ipairs { "1s", "1200ms", "1400ms" } do
    case("stays with a holder that got it after " .. after .. " of such renewals", {}, function(g)
      local leader = g[replicas.leader(g)]
      local first, second = leader:lock("l", { lease = "1s" }), leader:lock("l", { lease = "1s" })
      g.sim:set { latency = "240ms" }
      g:call(function() return first:acquire() end)
      g.sim:spawn(function() second:acquire() end)
      g:run(after):call(function() return first:release() end)
      g:run "5s"
      assert.is_true(second:held())
    end)
  end

  for _, role in ipairs { "leader", "follower" } do
    case("stays with its holder while a " .. role .. " overloads a slow link #slow", {},
      function(g)
      local leader = replicas.leader(g)
      local follower = leader == "ann" and "bob" or "ann"
      local writer = role == "leader" and leader or follower
      g.sim:set { mtu = "1472B", latency = "50ms", capacity = "125kB", queue = "64kB" }
      local locks, value, count = { g[leader]:lock "a", g[follower]:lock "b" }, ("x"):rep(10000), 0
      g:run "3s":call(function() return locks[1]:acquire() and locks[2]:acquire() end)
      for _ = 1, 300 do
        g.sim:spawn(function()
          if g[writer]:linearizable_map "m":put("key", value, { timeout = 0 }) then
            count = count + 1
          end
        end)
      end
      g:run "20s"
      assert.same({ true, true }, { locks[1]:held(), locks[2]:held() })
      assert.is_true(count > 150)
    end)
  end

  case("is free at once if a waiter with blocked writes has given up", {}, function(g)
    local leader = replicas.leader(g)
    local follower = leader == "ann" and "bob" or "ann"
    g.sim:set { mtu = "1472B", latency = "50ms", capacity = "125kB", queue = "64kB" }
    local lock, value = g[leader]:lock "a", ("x"):rep(10000)
    g:run "3s":call(function() return lock:acquire() end)
    for _ = 1, 300 do
      g.sim:spawn(function()
        g[follower]:linearizable_map "m":put("key", value, { timeout = 0 })
      end)
    end
    assert.is_nil((g:call(function() return g[follower]:lock "a":acquire { timeout = "3s" } end)))
    assert(g:call(function() return lock:release() and lock:acquire { timeout = "5s" } end))
  end)

  case("ignores an expiry that a renewal has overtaken", {}, function(g)
    local lock = contend(g, "ann")
    g:run "3s"
    g.bob.log:post { "lock", "drop", "l", lock.attempt.id, lock.token }
    g:run "1s"
    assert.is_true(lock:held())
  end)

  case("is released at once by a member that leaves", {}, function(g)
    local lock, old = contend(g, "ann")
    local _, new = contend(g, "bob")
    local _, waiting = contend(g, "ann")
    local since = g.sim:now()
    g:call(function() return g.ann.channel:leave() end)
    g:run_until(function() return new.acquired end)
    assert.is_true(old.lost < new.acquired and new.acquired < since + 1e8 and not lock:held())
    assert.equal("closed", waiting.result[2])
  end)

  case("is lost when the channel closes", {}, function(g)
    local lock, times = contend(g, "ann")
    g.ann.channel:close()
    assert.is_false(lock:held())
    g:run_until(function() return times.lost end, "1ms", 5)
  end)

  case("withdraws a request that times out, and names the holder", {}, function(g)
    local lock = contend(g, "ann")
    local _, times = contend(g, "bob", { timeout = "300ms" })
    assert.same({ nil, "timeout", "ann holds 'l'" }, times.result)
    g:call(function() return lock:release() end)
    assert.is_nil(lock:holder())
  end)

  case("expires after a power failure, and has a higher token", { raft = SMALL_LOG }, function(g)
    local before = contend(g, "ann")
    fill_log(g, "bob")
    restart_all(g)
    local since = g.sim:now()
    local after, times = contend(g, "ann")
    g:run_until(function() return times.acquired end)
    assert.is_true(after.token > before.token and times.acquired > since + 10e9)
  end)
end)

describe("an election", function()
  local function stand(replica, name, g)
    g.elections, g.terms = g.elections or {}, g.terms or {}
    g.elections[name] = replica:election("e", { lease = "4s", on_elected = function()
      table.insert(g.terms, name)
      if g.is_broken then error "cannot lead" end
    end })
  end

  case("replaces a leader that is cut off or resigns", { program = stand }, function(g)
    local function await_term(count)
      local name = g:run_until(function() return g.terms[count] end)
      assert.same({ true, name }, { g.elections[name]:is_leader(), (g.elections[name]:leader()) })
      return name
    end
    local first = await_term(1)
    replicas.isolate(g, first)
    local second = await_term(2)
    assert.is_false(g.elections[first]:is_leader())
    g.sim:heal()
    g:call(function() return g.elections[second]:resign() end)
    local third = await_term(3)
    g:call(function() return g.elections[third]:resign() end)
    g:run "10s"
    assert.equal(4, #g.terms)
    assert.is_true(g.elections[first]:is_leader())
  end)

  case("withdraws a candidate whose on_elected raises", { program = stand }, function(g)
    local first = g:run_until(function() return g.terms[1] end)
    g.is_broken = true
    g:call(function() return g.elections[first]:resign() end)
    g:run "10s"
    assert.same({ 3, 2 }, { #g.terms, #g.errors, (g.elections.ann:leader()) })
  end)
end)
