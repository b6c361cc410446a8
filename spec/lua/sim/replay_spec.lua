-- replay: a run that was kept is played again without anything of the application, to the same
-- hash.  What its callbacks did has to come at the same places, or C would be given other calls.

local classes = require "neap.stack.classes"
local neap = require "neap"
local random = require "support.random"
local replay = require "neap.sim.replay"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee" }

local function file() return os.tmpname() end

local function again(entries, options)
  local player = replay.open(entries, options)
  local ok, problem = pcall(player.play, player)
  player.sim:close()
  if not ok then error(problem, 0) end
  assert.is_true(player.same, ("hash %s, kept was %s"):format(tostring(player.hash),
    tostring(player.wanted)))
  return player
end

-- Entries of a run, and what it ended with.
local function kept(story, ...)
  local sim = neap.sim { seed = 7, latency = "1ms", record = true }
  story(sim, ...)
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

-- ---- a story that a seed draws ------------------------------------------------------------------

local acts = {}

function acts.send(draw, m) m:send(draw:text(3), { oob = draw:below(4) == 0, block = false }) end
function acts.wait(draw, m)
  m:send(draw:text(2), { rsvp = "delivery", timeout = "300ms", wait = draw:below(2) == 0 })
end
function acts.toggle(draw, m)
  m.stack:set({ nakack = { retransmission = draw:below(2) == 0 and "ack" or "nak" } })
end
function acts.flush(_, m) m:flush_sent { timeout = "100ms" } end
function acts.nap(draw) neap.sleep(draw:below(30) .. "ms") end
function acts.all(_, m) m.stack:set({ stable = { interval = "5s" } }, { all = true }) end
function acts.to_bob(draw, m) m:send(draw:text(4), { to = "bob" }) end
function acts.op(_, m) m.stack.stable:gossip_now() end

local KINDS = { "send", "send", "wait", "toggle", "flush", "nap", "all", "to_bob", "op" }

local function act(draw, m)
  if m:is_open() and m:view() then acts[KINDS[draw:below(#KINDS) + 1]](draw, m) end
end

local function handlers(draw)
  local left = 6
  local function work(m)
    if left == 0 or draw:below(3) > 0 then return end
    left = left - 1
    if draw:below(2) == 0 then neap.sleep(draw:below(9) .. "ms") end
    act(draw, m)
    if draw:below(5) == 0 then error "for once" end
  end
  local own = {}
  return own, {
    [draw:below(3) == 0 and "batch" or "message"] = function() work(own[1]) end,
    view = function() if own[1] then act(draw, own[1]) end end,
    error = function() if own[1] and draw:below(2) == 0 then act(draw, own[1]) end end,
  }
end

local held = {
  function(sim) sim:held_drop(1) end,
  function(sim) sim:held_duplicate(1) end,
  function(sim) sim:held_delay(1, "7ms") end,
  function(sim) sim:held_edit(1, { body = "changed" }) end,
}

-- Time stands still in the middle of things, where more is done.
local function stop_and_go(draw, sim, m)
  sim:stop_when { member = NAMES[draw:below(#m) + 1], layer = "nakack", type = "msg",
    direction = draw:below(2) == 0 and "up" or "down", times = 2 }
  for _ = 1, 3 do
    sim:run "3ms"
    if sim:held() and draw:below(3) > 0 then held[draw:below(#held) + 1](sim) end
    if draw:below(2) == 0 then m[1]:send(draw:text(5), { block = false }) end
    for _ = 1, draw:below(4) do sim:step() end
    sim:run_until(function() return draw:below(9) == 0 end, "2ms")
  end
  sim:pause(m[1])
  sim:run "1ms"
  for _ = 1, draw:below(4) do sim:step(m[1]) end
  sim:resume(m[1])
end

local function drawn(seed)
  local draw = random.new(seed)
  local sim = neap.sim { seed = seed, latency = "1ms", jitter = "2ms", record = true,
    loss = draw:below(2) * 0.05 }
  local m = {}
  for index = 1, 2 + draw:below(3) do
    local own, on = handlers(draw)
    own[1] = join(sim, NAMES[index], on)
    m[index] = own[1]
  end
  sim:run "1s"
  for _ = 1, 6 do
    sim:spawn(function() for _ = 1, 3 do act(draw, m[draw:below(#m) + 1]) acts.nap(draw) end end)
  end
  sim:run(draw:below(40) .. "ms")
  if draw:below(2) == 0 then stop_and_go(draw, sim, m) end
  sim:cut { from = "ann", to = m[2] }
  m[1]:send "cut"
  sim:run "200ms"
  sim:heal()
  if draw:below(2) == 0 then sim:kill(m[#m]) end
  sim:settle()
  local entries = sim.world.recorder.entries
  sim:close()
  return entries
end

describe("a kept run", function()
  it("gives the same hash, whatever callbacks and coroutines do", function()
    seeds.each(10, function(seed)
      local entries = drawn(seed)
      assert.is_true(#entries > 20)
      local player = again(entries, { record = true })
      if seed % 3 == 0 then again(player.sim.world.recorder.entries) end
    end)
  end)

  it("is a swarm of members as well as any", function()
    local swarm = require "swarm.swarm"
    local made, sims = neap.sim, {}
    finally(function() neap.sim = made end)
    for _, seed in ipairs { 3, 12 } do
      local plan = swarm.plan(seed)
      plan.has.small_inboxes = false -- set behind the back of everybody
      neap.sim = function(options) -- luacheck: ignore
        options.record = true
        sims[#sims + 1] = made(options)
        return sims[#sims]
      end
      swarm.run(plan)
      neap.sim = made
      sims[#sims]:close()
      again(sims[#sims].world.recorder.entries)
    end
  end)

  it("is a file of one table a line, and the same from there", function()
    local path = file()
    local sim = neap.sim { seed = 3, latency = "1ms", record = path }
    local ann = pair(sim, { message = function() neap.sleep "2ms" end })
    ann:send "a \"quoted\" line\nand \0 bytes \255"
    sim:settle()
    local hash = sim:hash()
    sim:close()
    for line in io.lines(path) do
      assert.truthy(line:match "^%-%-" or line:match "^{ \".*}$", line)
    end
    local player = again(replay.read(path))
    assert.equal(hash, player.hash)
    os.remove(path)
  end)

  it("has the error that its program ended with", function()
    local path = file()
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

  it("has state transfers, calls and policies", function()
    local entries = kept(function(sim)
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
      neap.serve(bob, "twice", function(n)
        neap.sleep "3ms"
        return n * 2
      end)
      local answer, got
      sim:spawn(function() answer = assert(neap.call(ann, "bob", "twice", 21)) end)
      sim:spawn(function() got = bob:get_state { from = "zoe" } end)
      sim:run "1s"
      assert.equal(42, answer)
      assert.is_true(got)
    end)
    again(entries)
  end)

  it("says where a run goes another way", function()
    local entries = kept(function(sim)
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
    local ok, problem = pcall(again, entries)
    assert.is_false(ok)
    assert.truthy(problem:find "the run goes another way than it was kept, at 1%.0%d*s", problem)
    assert.truthy(problem:find 'entry %d+: { "send", "ann"', problem)
  end)

  it("stops at a time, and goes on from there", function()
    local entries = kept(function(sim)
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
    player.channels.ann:send "more" -- It lives on.
    player.sim:run "10ms"
    player.sim:close()
  end)

  it("is left by who does something else in it", function()
    local entries = kept(function(sim)
      local ann = pair(sim, {})
      for i = 1, 5 do
        ann:send(i)
        sim:run "10ms"
      end
    end)
    local player = replay.open(entries)
    player:play(1.015e9)
    player.channels.bob:send "me, too"
    assert.is_true(player.over)
    player.sim:run "20ms"
    assert.equal(2, player.channels.ann.nakack.sent)
    player.sim:close()
  end)

  it("can be kept where somebody went on from it", function()
    local entries = kept(function(sim)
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
    assert.equal(hash, again(more).hash)
  end)

  it("that ends in the middle plays as far as it goes", function()
    local entries = kept(function(sim)
      pair(sim, {}):send "x"
      sim:settle()
    end)
    entries[#entries] = nil
    local player = replay.open(entries)
    assert.equal("end", player:play())
    assert.is_nil(player.same)
    player.sim:close()
  end)

  it("brings its layers in Lua along", function()
    local path = file()
    local out = io.open(path, "w")
    out:write [[local neap = require "neap"
return neap.layer "kept_third" { doc = "Drops a third.", peer = function() return { n = 0 } end,
  each_up = function(self, m, p)
    p.n = p.n + 1
    if p.n % 3 > 0 then self:pass_up(m) end
  end }]]
    out:close()
    dofile(path)
    local entries = kept(function(sim)
      local ann = join(sim, "ann", {}, function(s)
        return s.extend("lan", { s.before("nakack", s.kept_third {}) })
      end)
      join(sim, "bob", {}, ann.stack and "lan")
      sim:run "1s"
      ann:send "x"
      sim:run "1s"
    end)
    os.remove(path)
    classes.remove "kept_third"
    again(entries)
    assert.truthy(classes.find "kept_third")
    classes.remove "kept_third"
  end)

  it("plays a layer as it was kept, with the code it was given while it ran", function()
    local path = file()
    local function write(condition)
      local out = io.open(path, "w")
      out:write(([[return require("neap").layer "kept_picky" { doc = "Drops some.",
        each_up = function(self, m) if %s then self:pass_up(m) end end }]]):format(condition))
      out:close()
    end
    local function with_it(s)
      return s.extend("lan", { s.before("nakack", s.kept_picky {}) })
    end
    write "true"
    dofile(path)
    local entries = kept(function(sim)
      local got = {}
      join(sim, "ann", { message = function(m) got[#got + 1] = m.body end }, with_it)
      local bob = join(sim, "bob", {})
      sim:run "5s"
      write "m.body ~= 'x'"
      assert.equal(1, require "neap.layer.reload" "kept_picky")
      bob:send "x"
      bob:send "y"
      sim:run "100ms"
      assert.same({ "y" }, got)
    end)
    write "not m.body"
    require "neap.layer.reload" "kept_picky"
    local heard = {}
    local hearing = { ann = { message = function(m) heard[#heard + 1] = m.body end } }
    local player = again(entries, { handlers = hearing })
    assert.same({ "kept_picky is as it was kept; it has changed since" }, player.notes)
    assert.same({ "y" }, heard)
    again(entries, { handlers = hearing, now = true })
    assert.same({ "y" }, heard) -- As it is now it drops all, which no packet shows.
    os.remove(path)
    classes.remove "kept_picky"
  end)

  it("says which layer is not there", function()
    local made = neap.layer "kept_typed" { doc = "Made by a script.",
      each_up = function(self, m) self:pass_up(m) end }
    local entries = kept(function(sim)
      join(sim, "ann", {}, function(s) return s.extend("lan", { s.before("nakack", made {}) }) end)
    end)
    again(entries)
    classes.remove "kept_typed"
    local ok, problem = pcall(again, entries)
    assert.is_false(ok)
    assert.truthy(problem:find("the layer kept_typed is not there: it was made in ", 1, true))
  end)

  it("begins before anybody comes, or not at all", function()
    local sim = neap.sim { seed = 1 }
    local path = file()
    assert.is_true(sim:record(path))
    sim:close()
    again(replay.read(path))
    os.remove(path)
    sim = neap.sim { seed = 1 }
    pair(sim, {})
    local ok, problem = pcall(sim.record, sim, path)
    assert.is_false(ok)
    assert.truthy(problem:find("a run is kept from its beginning", 1, true), problem)
    sim:close()
  end)

  it("that somebody edited is told at its line", function()
    local text
    local sim = neap.sim { seed = 1, latency = "1ms", record = true }
    join(sim, "ann", {}):send "x"
    sim:run "2s"
    text = sim.world.recorder:contents()
    sim:close()
    for change, why in pairs {
      [{ 'seed = 1', 'seed = "x"' }] = ":2: seed is a whole number",
      [{ '"udp"', '"upd"' }] = ":%d+: no layer called 'upd'",
      [{ '"udp"', 'true' }] = ":%d+: nobody has kept an entry like this",
      [{ 'body = "x"', 'body = 5' }] = ":%d+: nobody has kept an entry like this.*\n  { \"send\"",
      [{ 'body = "x"', 'to = "b"' }] = ":%d+: the run goes another way .*: b is no member\n.*send",
      [{ '"ann", cluster', 'cluster' }] = ":%d+: .*",
      [{ '{ "run", to = %d+ }', '{ "run" }' }] = "it goes on when it should have ended",
      [{ '"send"', '"sent"' }] = ":%d+: a kept run has no entry 'sent'",
    } do
      local ok, problem = pcall(function()
        return replay.open(replay.parse((text:gsub(change[1], change[2])), "a.run")):play()
      end)
      assert.is_false(ok, change[1])
      assert.truthy(problem:find("^a%.run:%d+: "), problem)
      assert.truthy(problem:find(why), problem)
    end
  end)

  it("is told from any other file", function()
    local path = file()
    for text, why in pairs {
      ["hello\n"] = ":1 is no entry of a kept run", ["{ \"run\" }\n"] = "is no kept run of Neap",
      ["{ \"neap run\", 99 }\n"] = "is a kept run of version 99; this is 1",
      ["{ os.exit(1) }\n"] = ":1 is no entry of a kept run",
      ["{ \"x\", (function() while true do end end)() }\n"] = ":1 is no entry of a kept run",
      ["{ 'x', '\"' .. f() .. '\"' }\n"] = ":1 is no entry of a kept run",
      ["{ \"neap run\", 1 }\n{ \"run\", to = {} }\n"] = ":2: to is {}, not a number from 0 on",
      ["{ \"neap run\", 1 }\n{ \"run\", to = 0/0 }\n"] = ":2: to is 0/0, not a number",
      ["{ \"neap run\", 1 }\n{ \"send\", \"ann\", at = 5 }\n"] = ":2: it has no place: after",
    } do
      local out = io.open(path, "w")
      out:write(text)
      out:close()
      local ok, problem = pcall(replay.read, path)
      assert.is_false(ok)
      assert.truthy(problem:find(why, 1, true), problem)
    end
    os.remove(path)
    local ok, problem = pcall(replay.read, "spec")
    assert.is_false(ok)
    assert.truthy(problem:find("no kept run: spec: Is a directory", 1, true), problem)
  end)
end)
