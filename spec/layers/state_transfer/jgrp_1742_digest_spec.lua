-- The digest that accompanies a state must describe what the application has applied (JGRP-1742).
--
-- If it counted a message whose callback is still running, the requester would skip an update that
-- the state lacks. If the state included a message after the digest, the requester would apply that
-- twice. The seqnos are those of the examples in the issue.

local group = require "support.group"
local neap = require "neap"

-- Creates a group in which dee has the handlers `on`. dee is the coordinator, so views use up none
-- of the seqnos of ann, bob and cho.
local function new_group(on)
  local sim = neap.sim { seed = 1, latency = "1ms" }
  local m = { sim = sim }
  for _, name in ipairs { "dee", "ann", "bob", "cho" } do
    m[name] = sim:join("digest", { stack = "state", name = name,
      on = name == "dee" and on or { message = function() end } })
    sim:run "2s"
  end
  return m
end

-- Returns the highest seqnos that dee's application has finished processing, for the senders ann
-- (A), bob (B) and cho (C).
local function applied(m)
  local positions = m.dee.stack:applied()
  return { A = positions.ann, B = positions.bob, C = positions.cho }
end

local function send_messages(channel, count)
  for i = 1, count do channel:send(tostring(i)) end
end

-- The provider takes the digest after processing 5 messages, and 3 more arrive before it has read
-- the application state.
local function check_late_read(seed, mode)
  local state, fresh, replayed = 0, {}, {}
  local sim = neap.sim { seed = seed, latency = "1ms", jitter = "1ms" }
  local with = { state_transfer = { mode = mode } }
  sim:join("state", { stack = "state", name = "dee", with = with, on = {
    message = function() state = state + 1 end,
    state_request = function()
      neap.sleep "50ms"
      return tostring(state)
    end,
  } })
  sim:run "2s"
  local bob = sim:join("state", { stack = "state", name = "bob", with = with })
  sim:run "2s"
  local cho = sim:join("state", { stack = "state", name = "cho", with = with, on = {
    message = function(msg)
      table.insert(msg.replayed and replayed or fresh, msg.seqno)
    end,
    state = function(text)
      state, fresh, replayed = text, {}, {}
    end,
  } })
  sim:run "2s"
  send_messages(bob, 5)
  sim:run "100ms"
  sim:spawn(function() assert(cho:get_state { from = "dee", timeout = "5s" }) end)
  sim:run "20ms"
  send_messages(bob, 3)
  sim:run "1s"
  assert.equal("5", state)
  assert.same({}, replayed)
  assert.same({ 6, 7, 8 }, fresh)
  send_messages(bob, 1)
  sim:run "1s"
  assert.same({ 6, 7, 8, 9 }, fresh)
  sim:close()
end

describe("the digest for state transfer (JGRP-1742)", function()
  it("counts a batch only after its callback has returned, separately for each sender", function()
    local batch_range
    local m = new_group { batch = function(list)
      if list[1].from == "bob" and list[1].seqno == 3 then
        batch_range = { list[1].seqno, list[#list].seqno }
        neap.sleep "100ms"
      end
    end }
    send_messages(m.ann, 10)
    send_messages(m.bob, 2)
    send_messages(m.cho, 16)
    m.sim:run "50ms"
    assert.same({ A = 10, B = 2, C = 16 }, applied(m))
    send_messages(m.bob, 8)
    m.sim:run "20ms"
    assert.same({ 3, 10 }, batch_range)
    assert.same({ A = 10, B = 2, C = 16 }, applied(m))
    send_messages(m.cho, 1)
    m.sim:run "20ms"
    assert.same({ A = 10, B = 2, C = 17 }, applied(m))
    m.sim:run "100ms"
    assert.same({ A = 10, B = 10, C = 17 }, applied(m))
  end)

  it("counts each message when its message callback has returned", function()
    local m = new_group { message = function(msg)
      if msg.from == "bob" and msg.seqno >= 3 then neap.sleep "10ms" end
    end }
    send_messages(m.bob, 2)
    send_messages(m.cho, 16)
    m.sim:run "50ms"
    send_messages(m.bob, 8)
    m.sim:run "36ms"
    assert.same({ A = 0, B = 5, C = 16 }, applied(m))
    m.sim:run "100ms"
    assert.same({ A = 0, B = 10, C = 16 }, applied(m))
  end)

  it("counts an OOB message only after all earlier messages are applied", function()
    local fresh = {}
    local m = new_group { message = function(msg)
      if msg.from == "bob" then fresh[#fresh + 1] = msg.seqno end
    end }
    send_messages(m.bob, 5)
    m.sim:run "50ms"
    m.sim:drop { from = "bob", to = "dee", layer = "nakack", type = "msg", seqno = 6, times = 1 }
    m.bob:send "6"
    m.bob:send("7", { oob = true })
    m.bob:send("8", { oob = true })
    m.sim:run "2ms"
    assert.equal("1 2 3 4 5 7 8", table.concat(fresh, " "))
    assert.equal(5, applied(m).B)
    m.sim:run "100ms"
    assert.equal("1 2 3 4 5 7 8 6", table.concat(fresh, " "))
    assert.equal(8, applied(m).B)
  end)

  for _, mode in ipairs { "barrier", "applied" } do
    it("describes the state even if that is read later, mode " .. mode, function()
      group.each_seed(20, function(seed) check_late_read(seed, mode) end)
    end)
  end

  it("excludes messages held by a closed barrier, which views and stability rounds still pass",
    group.modes(function()
    local options = { stack = "state", with = { stable = { interval = "100ms" } } }
    local g = group.new(options)
    local rounds = g.ann.stable.rounds
    g.ann.barrier:close()
    g.bob:send "held"
    g:join("dee", options)
    g.sim:run "3s"
    assert.equal(4, #g.ann:view().members)
    assert.equal("dee", g.ann:view().members[4])
    assert.is_true(g.ann.barrier.closed)
    assert.equal("", g:received "ann")
    assert(g.ann.stable.rounds > rounds, "no stability round ran while the barrier was closed")
    local low = g.bob.nakack.highest_purged
    g.ann.barrier:open()
    g.sim:run "3s"
    assert.equal("held", g:received "ann")
    assert(g.bob.nakack.highest_purged > low, "the held message was not purged after delivery")
  end))
end)
