-- Inspecting and editing the messages that wait in a layer's input queue (mailbox) at a breakpoint.

local fails = require("support.expect").fails
local group = require "support.group"
local run_to = require "support.run_to"

-- Sets a breakpoint, has ann send five messages, and runs until the breakpoint is hit.
local function stop_at(when)
  local g = group.new()
  g.sim:stop_when(when)
  for i = 1, 5 do g.ann:send(tostring(i)) end
  assert.is_nil(g.sim:run "2s")
  return g
end

local function run_without_stop(g)
  assert.is_true(g.sim:run "2s")
end

-- Returns a group stopped at a breakpoint, with five messages queued for bob's nakack layer.
local function hold_five()
  local g = stop_at { member = "bob", layer = "nakack", direction = "up", header = "nakack",
    times = 1 }
  assert.equal(5, #g.sim:held())
  return g
end

describe("a held message", function()
  it("is listed with its decoded headers #slow", function()
    local held = hold_five().sim:held()
    assert.equal("3", held[3].body)
    assert.equal(5, held[3].nakack.seqno)
    assert.truthy(tostring(held):find('  1  ann -> all  nakack msg seqno=3, tp cluster=chat '
      .. 'flag=normal  "1"', 1, true), tostring(held))
    assert.is_nil(group.new().sim:held())
  end)

  it("can be dropped, duplicated and delayed", function()
    local g = hold_five()
    local hash = g.sim:hash()
    g.sim:held_drop(2)
    g.sim:held_duplicate(3)
    g.sim:held_delay(1, "30ms")
    assert.truthy(g.sim:hash() ~= hash)
    local seqnos = {}
    for index, m in ipairs(g.sim:held()) do seqnos[index] = m.nakack.seqno end
    assert.equal("5 6 6 7", table.concat(seqnos, " "))
    fails("no held message at index 9 (the batch has 4)", g.sim.held_drop, g.sim, 9)
    run_without_stop(g) -- bob requests retransmission of the first two messages.
    assert.equal("1 2 3 4 5", g:received "bob")
    fails("no messages are held", g.sim.held_drop, g.sim, 1)
  end)

  it("reaches the application late or twice if changed above the top layer", function()
    local g = stop_at { member = "bob", layer = "app", body = "3", times = 1 }
    g.sim:held_delay(3, "30ms")
    g.sim:held_duplicate(1)
    g.sim:run "29ms"
    assert.equal("1 1 2 4 5", g:received "bob")
    g.sim:run "2ms"
    assert.equal("1 1 2 4 5 3", g:received "bob")
    local other = stop_at { member = "bob", layer = "app", body = "3", times = 1 }
    other.sim:held_delay(3, "1s")
    other.sim:run "1ms"
    other.sim:kill "bob" -- The delayed message must be freed with the stack.
    other.sim:run "2s"
    other.sim:close()
  end)

  it("is retransmitted even if the whole batch is dropped", function()
    local g = hold_five()
    for _ = 1, 5 do g.sim:held_drop(1) end
    assert.equal(0, #g.sim:held())
    run_without_stop(g)
    assert.equal("1 2 3 4 5", g:received "bob")
  end)

  it("can have its body and header fields edited at one member only", function()
    local g = hold_five()
    g.sim:held_edit(2, { body = "two, by hand" })
    g.sim:held_edit(5, { nakack = { seqno = 8 } })
    fails("the new value requires header fields", g.sim.held_edit, g.sim, 1,
      { nakack = { type = "xmit_req" } })
    fails("no field 'seqn' in the header of nakack (did you mean 'seqno'?)", g.sim.held_edit,
      g.sim, 1, { nakack = { seqn = 6 } })
    fails("the held message has no header of layer rsvp",
      g.sim.held_edit, g.sim, 1, { rsvp = { id = 6 } })
    g.ann:send "6"
    run_without_stop(g)
    assert.equal("1 two, by hand 3 4 5 5", g:received "bob")
    assert.equal("1 2 3 4 5 6", g:received "cho")
  end)

  it("can be edited on the way down without changing the sender's copy", function()
    local g = stop_at { member = "ann", layer = "udp", direction = "down", header = "nakack",
      type = "msg", times = 1 }
    g.sim:held_edit(1, { body = "changed" })
    g.sim:held_drop(2)
    run_without_stop(g)
    assert.equal("changed 2 3 4 5", g:received "bob")
    assert.equal("1 2 3 4 5", g:received "ann")
  end)

  it("has its edits recorded and replayed to the same hash #slow", function()
    local replay = require "neap.sim.replay"
    local path = os.tmpname()
    local sim = require("neap").sim { seed = 4, latency = "1ms", record = path }
    local ann = sim:join("g", { stack = "lan", name = "ann" })
    sim:join("g", { stack = "lan", name = "bob" })
    sim:run "3s"
    ann:send "one"
    sim:stop_when { member = "bob", layer = "nakack", header = "nakack", direction = "up" }
    assert.is_nil(sim:run "1s")
    sim:held_edit(1, { body = "another" })
    sim:step()
    sim:pause "bob"
    sim:stop_clear()
    sim:run_until(function() return sim:now() > 3.5e9 end)
    sim:step "bob"
    sim:resume "bob"
    sim:run "1s"
    local hash = sim:hash()
    sim:close()
    local player = replay.open(replay.read(path))
    assert.equal("end", player:play())
    assert.equal(hash, player.hash)
    assert.is_true(player.same)
    player.sim:close()
    player = replay.open(replay.read(path)) -- Replay once more by single-stepping.
    for _ = 1, 10000 do
      if player.detached then break end
      player.sim:step()
    end
    assert.is_true(player.same)
    player.sim:close()
    os.remove(path)
  end)

  it("gives the same run when edited identically at the same position", function()
    local hashes, position = {}, nil
    for n = 1, 3 do
      local g = group.new()
      if n == 1 then
        g.sim:stop_when { member = "bob", layer = "nakack", header = "nakack", times = 1 }
      end
      for i = 1, 5 do g.ann:send(tostring(i)) end
      if n == 1 then g.sim:run "1s" else run_to(g.sim, position) end
      position = position or g.sim:position()
      if n < 3 then
        g.sim:held_edit(3, { body = "x", nakack = { seqno = 3 } })
        g.sim:held_delay(4, "7ms")
      end
      g.sim:run_until(function() return g.sim:now() >= 10e9 end)
      hashes[n] = g.sim:hash()
    end
    assert.equal(hashes[1], hashes[2])
    assert.truthy(hashes[3] ~= hashes[1])
  end)
end)
