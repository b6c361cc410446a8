-- Recording and replay. A replay must reach the recorded hash without the application's code, so
-- every call made by a callback or coroutine has to be repeated at the same point in the run.

local classes = require "neap.stack.classes"
local expect = require "support.expect"
local neap = require "neap"
local random = require "support.random"
local replay = require "neap.sim.replay"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee" }

-- Replays the entries and asserts that the hash matches. Returns the player.
local function assert_replays(entries, options)
  local player = replay.open(entries, options)
  local ok, problem = pcall(player.play, player)
  player.sim:close()
  if not ok then error(problem, 0) end
  assert.is_true(player.same, ("replayed hash %s, recorded %s"):format(tostring(player.hash),
    tostring(player.recorded_hash)))
  return player
end

-- Records the run that `script` performs and returns its entries.
local function record(script, ...)
  local sim = neap.sim { seed = 7, latency = "1ms", record = true }
  script(sim, ...)
  local entries = sim.world.recorder.entries
  sim:close()
  return entries
end

local function join(sim, name, on, stack)
  return sim:join("chat", { stack = stack or "lan", name = name, on = on })
end

local function pair(sim, on)
  local ann, bob = join(sim, "ann", on), join(sim, "bob", {})
  sim:run "1s"
  return ann, bob
end

-- ---- Randomized runs ----------------------------------------------------------------------------

local actions = {}

function actions.send(rng, m) m:send(rng:text(3), { oob = rng:below(4) == 0, block = false }) end
function actions.wait(rng, m)
  m:send(rng:text(2), { rsvp = "delivery", timeout = "300ms", wait = rng:below(2) == 0 })
end
function actions.toggle(rng, m)
  m.stack:set({ nakack = { retransmission = rng:below(2) == 0 and "ack" or "nak" } })
end
function actions.flush(_, m) m:flush_sent { timeout = "100ms" } end
function actions.nap(rng) neap.sleep(rng:below(30) .. "ms") end
function actions.all(_, m) m.stack:set({ stable = { interval = "5s" } }, { all = true }) end
function actions.to_bob(rng, m) m:send(rng:text(4), { to = "bob" }) end
function actions.op(_, m) m.stack.stable:gossip_now() end

local KINDS = { "send", "send", "wait", "toggle", "flush", "nap", "all", "to_bob", "op" }

local function act(rng, m)
  if m:is_open() and m:view() then actions[KINDS[rng:below(#KINDS) + 1]](rng, m) end
end

local function handlers(rng)
  local remaining = 6
  local function work(m)
    if remaining == 0 or rng:below(3) > 0 then return end
    remaining = remaining - 1
    if rng:below(2) == 0 then neap.sleep(rng:below(9) .. "ms") end
    act(rng, m)
    if rng:below(5) == 0 then error "deliberate callback error" end
  end
  local slot = {}
  return slot, {
    [rng:below(3) == 0 and "batch" or "message"] = function() work(slot[1]) end,
    view = function() if slot[1] then act(rng, slot[1]) end end,
    error = function() if slot[1] and rng:below(2) == 0 then act(rng, slot[1]) end end,
  }
end

local held_edits = {
  function(sim) sim:held_drop(1) end,
  function(sim) sim:held_duplicate(1) end,
  function(sim) sim:held_delay(1, "7ms") end,
  function(sim) sim:held_edit(1, { body = "changed" }) end,
}

-- Acts on the simulation while it is stopped at breakpoints and between single steps.
local function use_debugger(rng, sim, m)
  sim:stop_when { member = NAMES[rng:below(#m) + 1], layer = "nakack", type = "msg",
    direction = rng:below(2) == 0 and "up" or "down", times = 2 }
  for _ = 1, 3 do
    sim:run "3ms"
    if sim:held() and rng:below(3) > 0 then held_edits[rng:below(#held_edits) + 1](sim) end
    if rng:below(2) == 0 then m[1]:send(rng:text(5), { block = false }) end
    for _ = 1, rng:below(4) do sim:step() end
    sim:run_until(function() return rng:below(9) == 0 end, "2ms")
  end
  sim:pause(m[1])
  sim:run "1ms"
  for _ = 1, rng:below(4) do sim:step(m[1]) end
  sim:resume(m[1])
end

local function random_run(seed)
  local rng = random.new(seed)
  local sim = neap.sim { seed = seed, latency = "1ms", jitter = "2ms", record = true,
    loss = rng:below(2) * 0.05 }
  local m = {}
  for index = 1, 2 + rng:below(3) do
    local slot, on = handlers(rng)
    slot[1] = join(sim, NAMES[index], on)
    m[index] = slot[1]
  end
  sim:run "1s"
  for _ = 1, 6 do
    sim:spawn(function() for _ = 1, 3 do act(rng, m[rng:below(#m) + 1]) actions.nap(rng) end end)
  end
  sim:run(rng:below(40) .. "ms")
  if rng:below(2) == 0 then use_debugger(rng, sim, m) end
  sim:cut { from = "ann", to = m[2] }
  m[1]:send "cut"
  sim:run "200ms"
  sim:heal()
  sim:reset { from = "ann", to = m[2] }
  if rng:below(2) == 0 then sim:kill(m[#m], { silent = rng:below(2) == 0 }) end
  sim:settle()
  local entries = sim.world.recorder.entries
  sim:close()
  return entries
end

describe("a recording", function()
  it("of large packets has the same hash with a packet log #slow", function()
    local function run(log)
      local g = require("support.replicas").new { seed = 3, log = log }
      g:call(function()
        for n = 1, 16 do g.bob:linearizable_map "m":put("k", ("y"):rep(n % 2 * 6e4)) end
      end)
      return g.sim:hash()
    end
    assert.equal(run(), run(1000))
  end)

  it("replays random callback and coroutine activity to the same hash #slow", function()
    seeds.each(10, function(seed)
      local entries = random_run(seed)
      assert.is_true(#entries > 20)
      local player = assert_replays(entries, { record = true })
      if seed % 3 == 0 then assert_replays(player.sim.world.recorder.entries) end
    end)
  end)

  it("replays a swarm run #slow", function()
    local swarm = require "long.swarm.swarm"
    local layer, sims = neap.sim, {}
    finally(function() neap.sim = layer end)
    for _, seed in ipairs { 2, 12 } do
      local plan = swarm.plan(seed)
      -- Disable the swarm feature that shrinks the receive queues. It writes directly to a C
      -- struct, so it would be missing from the recording.
      plan.has.small_inboxes = false
      neap.sim = function(options) -- luacheck: ignore
        options.record = true
        sims[#sims + 1] = layer(options)
        return sims[#sims]
      end
      swarm.run(plan)
      neap.sim = layer
      sims[#sims]:close()
      assert_replays(sims[#sims].world.recorder.entries)
    end
  end)

  it("is written as one table per line and replays from the file", function()
    local path = os.tmpname()
    local sim = neap.sim { seed = 3, latency = "1ms", record = path }
    local ann = pair(sim, { message = function() neap.sleep "2ms" end })
    ann:send "a \"quoted\" line\nand \0 bytes \255"
    sim:settle()
    local hash = sim:hash()
    sim:close()
    for line in io.lines(path) do
      assert.truthy(line:match "^%-%-" or line:match "^{ \".*}$", line)
    end
    local player = assert_replays(replay.read(path))
    assert.equal(hash, player.hash)
    os.remove(path)
  end)

  it("has the network settings once if sim:record starts it", function()
    local path = os.tmpname()
    local sim = neap.sim { seed = 3, latency = "1ms" }
    sim:record(path)
    pair(sim)
    sim:close()
    assert_replays(replay.read(path))
    os.remove(path)
  end)

  it("contains the error that ended the run", function()
    local path = os.tmpname()
    local sim = neap.sim { seed = 3, latency = "1ms", record = path }
    local ann = pair(sim, { message = function() error "boom" end })
    ann:send "x"
    local ok, problem = pcall(sim.run, sim, "1s")
    assert.is_false(ok)
    assert.truthy(problem:find("boom", 1, true))
    local player = replay.open(replay.read(path))
    player:play()
    player.sim:close()
    assert.truthy(player.raised.text:find("boom", 1, true))
    assert.is_true(player.raised.time < 1.1e9)
    os.remove(path)
    sim:close()
  end)

  it("replays state transfers, RPCs and membership policies", function()
    local entries = record(function(sim)
      local state = {
        state = function() end,
        state_request = function() return ("x"):rep(50000) end, message = function() end,
        membership = function(change)
          table.sort(change.members)
          return change.members
        end,
      }
      local ann, bob = join(sim, "zoe", state, "state"), join(sim, "bob", state, "state")
      sim:run "5s"
      bob:serve("twice", function(n)
        neap.sleep "3ms"
        return n * 2
      end)
      local answer, received
      sim:spawn(function() answer = assert(ann:call("bob", "twice", 21)) end)
      ann:serve("nap", function() neap.sleep "20ms" end)
      bob:serve("nap", function() neap.sleep "50ms" end)
      sim:spawn(function() assert(ann:call(nil, "nap")) end)
      sim:run "5ms"
      sim:spawn(function() received = bob:get_state { from = "zoe" } end)
      sim:run "1s"
      assert.equal(42, answer)
      assert.is_true(received)
    end)
    assert_replays(entries)
  end)

  it("replays the deliveries that wait for a state transfer's abort handler", function()
    local function nap() neap.sleep "300ms" end
    assert_replays(record(function(sim)
      local on = { state = { chunk = nap, abort = nap }, message = function() end,
        state_request = function() return ("x"):rep(1e6) end }
      local ann, bob = join(sim, "ann", on, "state"), join(sim, "bob", on, "state")
      sim:run "1min" -- For the automatic fetch.
      sim:spawn(function() bob:get_state { from = "ann" } end)
      sim:run "50ms"
      bob:send("x", { rsvp = "delivery", wait = false })
      sim:spawn(function() ann:leave() end)
      sim:run "5s"
    end))
  end)

  it("repeats the option wait_for of a send", function()
    assert_replays(record(function(sim)
      local ann = pair(sim, { message = function() end })
      sim:pause "bob"
      ann:send("x", { rsvp = true, wait_for = 1, wait = false }) -- With "all", beacons follow.
      sim:run "5s"
    end))
  end)

  it("reports the entry at which the replay diverges", function()
    local entries = record(function(sim)
      local ann = pair(sim, { message = function(m) if m.body == "x" then error "no" end end,
        error = function() end })
      sim:spawn(function()
        neap.sleep "5ms"
        ann:send "x"
        neap.sleep "5ms"
        ann:send "y"
      end)
      sim:settle()
    end)
    for index, entry in ipairs(entries) do
      if entry.body == "x" then table.remove(entries, index) break end
    end
    local ok, problem = pcall(assert_replays, entries)
    assert.is_false(ok)
    assert.truthy(problem:find "replay diverged from the recording at 1%.%d+s", problem)
    assert.truthy(problem:find 'entry %d+: { "fail", "ann"', problem)
  end)

  it("can be played up to a time and then continued", function()
    local entries = record(function(sim)
      local ann = pair(sim, { message = function() end })
      for i = 1, 5 do
        ann:send(i)
        sim:run "10ms"
      end
      sim:settle()
    end)
    local player = replay.open(entries)
    assert.equal("time", player:play(1.025e9))
    assert.equal(1.025e9, player.sim:now())
    assert.equal(3, player.channels.ann.nakack.sent)
    player.sim:run "20ms"
    assert.equal(5, player.channels.ann.nakack.sent)
    assert.equal("end", player:play())
    assert.is_true(player.same)
    player.channels.ann:send "more" -- The simulation remains usable after the replay.
    player.sim:run "10ms"
    player.sim:close()
  end)

  it("stops playing when the simulation gets a new input", function()
    local entries = record(function(sim)
      local ann = pair(sim, {})
      for i = 1, 5 do
        ann:send(i)
        sim:run "10ms"
      end
    end)
    local player = replay.open(entries)
    player:play(1.015e9)
    player.channels.bob:send "me, too"
    assert.is_true(player.detached)
    player.sim:run "20ms"
    assert.equal(2, player.channels.ann.nakack.sent)
    player.sim:close()
  end)

  it("can be recorded again together with new inputs #slow", function()
    local entries = record(function(sim)
      local ann = pair(sim, { message = function() neap.sleep "2ms" end })
      for i = 1, 5 do
        ann:send(i)
        sim:run "10ms"
      end
    end)
    local player = replay.open(entries, { record = true })
    player:play(1.025e9)
    player.channels.bob:on("message", function(m)
      if m.body == "why" then player.channels.bob:send "because" end
    end)
    player.channels.ann:send "why"
    local cho = join(player.sim, "cho", {})
    player.sim:run "5s"
    cho:send "me, too"
    player.sim:settle()
    local hash, more = player.sim:hash(), player.sim.world.recorder.entries
    player.sim:close()
    assert.equal(hash, assert_replays(more).hash)
  end)

  it("plays to its last entry if it is incomplete", function()
    local entries = record(function(sim)
      pair(sim, {}):send "x"
      sim:settle()
    end)
    entries[#entries] = nil
    local player = replay.open(entries)
    assert.equal("end", player:play())
    assert.is_nil(player.same)
    player.sim:close()
  end)

  it("includes the source of its Lua layers", function()
    local path = os.tmpname()
    local out = io.open(path, "w")
    out:write [[local neap = require "neap"
return neap.layer "replay_third" { doc = "Drops a third.", peer = function() return { n = 0 } end,
  each_up = function(self, m, p)
    p.n = p.n + 1
    if p.n % 3 > 0 then self:pass_up(m) end
  end }]]
    out:close()
    dofile(path)
    local entries = record(function(sim)
      local ann = join(sim, "ann", {}, function(s)
        return s.extend("lan", { s.before("nakack", s.replay_third {}) })
      end)
      join(sim, "bob", {}, ann.stack and "lan")
      sim:run "1s"
      ann:send "x"
      sim:run "1s"
    end)
    os.remove(path)
    classes.remove "replay_third"
    assert_replays(entries, { trust = true })
    assert.truthy(classes.find "replay_third")
    classes.remove "replay_third"
  end)

  it("uses the recorded source of a layer, including reloads #slow", function()
    local path = os.tmpname()
    local function write(condition)
      local out = io.open(path, "w")
      out:write(([[return require("neap").layer "replay_picky" { doc = "Drops some.",
        each_up = function(self, m) if %s then self:pass_up(m) end end }]]):format(condition))
      out:close()
    end
    local function with_it(s)
      return s.extend("lan", { s.before("nakack", s.replay_picky {}) })
    end
    write "true"
    dofile(path)
    local entries = record(function(sim)
      local received = {}
      join(sim, "ann", { message = function(m) received[#received + 1] = m.body end }, with_it)
      local bob = join(sim, "bob", {})
      sim:run "5s"
      bob:send "x"
      sim:run "100ms"
      write "m.body ~= 'x'"
      assert.equal(1, require "neap.layer.reload" "replay_picky")
      bob:send "x"
      bob:send "y"
      sim:run "100ms"
      assert.same({ "x", "y" }, received)
    end)
    write "m.body ~= 'x' and m.body ~= 'y'"
    require "neap.layer.reload" "replay_picky"
    local delivered = {}
    local observers = { ann = { message = function(m) delivered[#delivered + 1] = m.body end } }
    assert.error_matches(function() replay.open(entries) end, "the source of layer 'replay_picky'")
    local player = assert_replays(entries, { handlers = observers, trust = true })
    assert.matches("^layer replay_picky: .* has changed, but the replay uses the recorded code",
      player.notes[1])
    assert.same({ "x", "y" }, delivered)
    assert_replays(entries, { handlers = observers, now = true })
    -- The second replay used the edited layer, which drops both messages, so it delivered nothing
    -- new. The hash still matches because the packets are the same.
    assert.same({ "x", "y" }, delivered)
    classes.remove "replay_picky"
    delivered = {}
    for _ = 1, 2 do -- A replayed reload must not reach the next replay, which has the same class.
      assert_replays(entries, { handlers = observers, trust = true })
    end
    assert.same({ "x", "y", "x", "y" }, delivered)
    os.remove(path)
    classes.remove "replay_picky"
  end)

  it("needs trust for a layer that a program defined", function()
    local layer = neap.layer "replay_typed" { doc = "Made by a script.",
      each_up = function(self, m) self:pass_up(m) end }
    local entries = record(function(sim)
      join(sim, "ann", {}, function(s) return s.extend("lan", { s.before("nakack", layer {}) }) end)
    end)
    assert_replays(entries)
    classes.remove "replay_typed"
    local _, problem = pcall(replay.open, entries)
    assert.matches("contains code.*layer 'replay_typed', from ", problem)
    for _, entry in ipairs(entries) do entry.closure = nil end
    _, problem = pcall(assert_replays, entries)
    assert.matches("layer 'replay_typed' is neither loaded nor .*; it was defined in ", problem)
  end)

  it("must be started before the first member joins", function()
    local sim = neap.sim { seed = 1 }
    local path = os.tmpname()
    assert.is_true(sim:record(path))
    sim:close()
    assert_replays(replay.read(path))
    os.remove(path)
    sim = neap.sim { seed = 1 }
    pair(sim, {})
    local ok, problem = pcall(sim.record, sim, path)
    assert.is_false(ok)
    assert.truthy(problem:find("record: the run has already started", 1, true), problem)
    sim:close()
  end)

  it("reports the file and line of a corrupted entry #slow", function()
    local text
    local sim = neap.sim { seed = 1, latency = "1ms", record = true }
    join(sim, "ann", {}):send "x"
    sim:run "2s"
    text = sim.world.recorder:contents()
    sim:close()
    for change, expected in pairs {
      [{ 'seed = 1', 'seed = "x"' }] = ":2: sim: option 'seed' must be a non%-negative integer",
      [{ '"udp"', '"upd"' }] = ":%d+: no layer called 'upd'",
      [{ '"udp"', 'true' }] = ":%d+: malformed recording entry",
      [{ 'body = "x"', 'body = 5' }] = ":%d+: malformed recording entry.*\n  { \"send\"",
      [{ 'body = "x"', 'to = "b"' }] = ":%d+: replay diverged .*: b is not a member\n.*send",
      [{ '"ann", file', 'file' }] = ":%d+: .*",
      [{ '{ "run", to = %d+ }', '{ "run" }' }] = "the run continues past the recorded end time",
      [{ '"send"', '"sent"' }] = ":%d+: unknown entry kind 'sent'",
    } do
      local ok, problem = pcall(function()
        return replay.open(replay.parse((text:gsub(change[1], change[2])), "a.run")):play()
      end)
      assert.is_false(ok, change[1])
      assert.truthy(problem:find("^a%.run:%d+: "), problem)
      assert.truthy(problem:find(expected), problem)
    end
  end)

  for _, case in ipairs {
    { "a later release", '"7.0.0"', "7.0.0" },
    { "another patch release", ('"%s1"'):format(neap.version), neap.version .. "1" },
    { "a release that wrote a format number", "1", "0.4 or older" },
    { "no release", "nil", "0.4 or older" },
  } do
    it("is refused if it is from " .. case[1], function()
      local header = ('{ "neap run", %s, seed = 1 }'):format(case[2])
      local text = header .. '\n{ "run", to = {} }\n' -- This entry may be valid in that release.
      local expected = ("is from Neap %s, but this is Neap %s; replay it with the release that "
        .. "wrote it, or record the run again"):format(case[3], neap.version)
      expect.fails("a.run " .. expected, replay.parse, text, "a.run")
      expect.fails(expected, replay.play, text)
      expect.fails(expected, replay.open, { loadstring("return " .. header)() })
    end)
  end

  it("is rejected if the file is malformed or contains code", function()
    local path = os.tmpname()
    local header = ('{ "neap run", %q }\n'):format(neap.version)
    for text, expected in pairs {
      ["hello\n"] = ":1 is not a valid recording entry",
      ["{ \"run\" }\n"] = "is not a Neap recording",
      ["-- Nothing.\n"] = "is not a Neap recording",
      ["{ os.exit(1) }\n"] = ":1 is not a valid recording entry",
      ["{ \"x\", (function() while true do end end)() }\n"] = ":1 is not a valid recording entry",
      ["{ 'x', '\"' .. f() .. '\"' }\n"] = ":1 is not a valid recording entry",
      [header .. '{ "run", to = {} }\n'] = ":2: field 'to' must be a non-negative number, got {}",
      [header .. '{ "run", to = 0/0 }\n'] = ":2: field 'to' must be a non-negative number, got 0/0",
      [header .. '{ "send", "ann", at = 5 }\n'] =
        ":2: an entry with 'at' or 'call' needs the field 'after'",
    } do
      local out = io.open(path, "w")
      out:write(text)
      out:close()
      local ok, problem = pcall(replay.read, path)
      assert.is_false(ok)
      assert.truthy(problem:find(expected, 1, true), problem)
    end
    os.remove(path)
    local ok, problem = pcall(replay.read, "spec")
    assert.is_false(ok)
    assert.truthy(problem:find("cannot read the recording: spec: Is a directory", 1, true), problem)
  end)
end)
