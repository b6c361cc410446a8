-- sim:follow: the timeline of one message, built from the packet log and the trace ring.

local fails = require("support.expect").fails
local follow = require "neap.debug.follow"
local neap = require "neap"

local function has(timeline, ...)
  local text, at = tostring(timeline), 1
  for _, expected in ipairs { ... } do
    local _, last = text:find(expected, at, true)
    assert(last, ("%q is missing or out of order in:\n%s"):format(expected, text))
    at = last
  end
end

-- Creates a group of ann, bob and cho. `first` is the seqno of ann's next multicast.
local function group(with)
  local sim = neap.sim { seed = 3, latency = "1ms", log = 1000 }
  local m = { sim = sim }
  for _, name in ipairs { "ann", "bob", "cho" } do
    m[name] = sim:join("g", { stack = "lan", name = name, with = with })
    m[name]:on("message", function(msg) m.last = m.hook and m.hook(name, msg) or m.last end)
  end
  sim:run "3s"
  follow.prepare(sim)
  m.first = m.ann.nakack.current_seqno + 1
  return m
end

describe("follow", function()
  it("shows loss, NAK, repair, arrival, delivery and stability", function()
    local m = group { stable = { interval = "1s" } }
    m.sim:drop { from = "ann", to = "cho", layer = "nakack", seqno = m.first, times = 1 }
    m.ann:send "hello"
    m.ann:send "second"
    m.sim:run "3s"
    local timeline = m.sim:follow { from = "ann", seqno = m.first }
    has(timeline, ('ann#%d, to all, 5 B: "hello"'):format(m.first),
      "3000.0  ann  sent\n", "ann  packet to bob, arrives at 3001.0",
      "ann  packet to cho, a rule dropped it", "ann  delivered", "bob  arrived", "bob  delivered",
      "cho  sent a NAK to ann, arrives at", "ann  repair to cho, arrives at", "cho  arrived",
      "cho  delivered", "announced to bob: up to #" .. m.first + 1,
      "stable: delivered by all members")
    has(m.sim:follow { from = m.ann, body = "second" }, ("ann#%d"):format(m.first + 1), "sent",
      "cho  delivered")
  end)

  it("does not mistake an ack with the same seqno for an arrival", function()
    local m = group()
    m.bob:send "from bob" -- Causes control messages from ann that also contain a seqno.
    m.sim:run "1s"
    m.ann:send "hello"
    m.sim:run "1s"
    local timeline = m.sim:follow { from = "ann", seqno = m.first }
    assert.equal("sent", timeline[1].text, tostring(timeline))
    has(timeline, "bob  arrived", "bob  delivered")
  end)

  it("shows acks for ack-mode multicasts and for unicasts", function()
    local m = group { nakack = { retransmission = "ack" } }
    m.ann:send "hello"
    m.ann:send("you", { to = "bob" })
    m.sim:run "1s"
    has(m.sim:follow { from = "ann", body = "hello" }, "sent",
      ("ann  received an ack from bob (up to #%d)"):format(m.first))
    local timeline = m.sim:follow { from = "ann", to = "bob", body = "you" }
    has(timeline, "to bob, 3 B", "sent", "packet to bob", "bob  arrived", "bob  delivered",
      "ann  received an ack from bob")
    assert.is_nil(tostring(timeline):find "cho")
  end)

  it("shows every fragment of a large message", function()
    local m = group { frag = { frag_size = "1000B" } }
    m.hook = function(name, msg)
      return name == "cho" and m.sim:follow(msg) or nil
    end
    m.sim:drop { from = "ann", to = "cho", layer = "frag", index = 2, times = 1 }
    m.ann:send(("x"):rep(2500))
    m.sim:run "1s"
    local timeline = m.sim:follow { from = "ann", seqno = m.first + 1 }
    has(timeline, ("in 3 fragments (#%d..%d)"):format(m.first, m.first + 2),
      "fragment 1 of 3", "sent", ("fragment 3 of 3 (#%d) packet to cho, a rule dropped it")
        :format(m.first + 2), "bob  delivered",
      ("cho  sent a NAK to ann for fragment 3 of 3 (#%d), arrives at"):format(m.first + 2),
      "repair to cho", "cho  delivered")
    -- m.last is a timeline that was requested from inside a message callback.
    has(m.last, "in 3 fragments", "cho  arrived")
  end)

  it("reports unknown messages and invalid arguments", function()
    local m = group()
    has(m.sim:follow { from = "ann", seqno = 99 }, "ann#99", "the message is not in the packet log")
    fails("follow: expected a message", m.sim.follow, m.sim, 5)
    fails("expected 'seqno' (a number) or 'body'", m.sim.follow, m.sim, { from = "ann" })
    fails('the packet log has no message from ann with the body "?"', m.sim.follow, m.sim,
      { from = "ann", body = "?" })
  end)
end)
