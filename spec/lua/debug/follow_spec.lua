-- follow: the life of one message, from the packets and the moves that are remembered.

local fails = require("support.expect").fails
local follow = require "neap.debug.follow"
local neap = require "neap"

local function has(story, ...)
  local text, at = tostring(story), 1
  for _, expected in ipairs { ... } do
    local _, last = text:find(expected, at, true)
    assert(last, ("no %q, in this order, in:\n%s"):format(expected, text))
    at = last
  end
end

-- ann, bob and cho in one view; what ann sends next is #1.
local function group(with)
  local sim = neap.sim { seed = 3, latency = "1ms", log = 1000 }
  local m = { sim = sim }
  for _, name in ipairs { "ann", "bob", "cho" } do
    m[name] = sim:join("g", { stack = "lan", name = name, with = with })
    m[name]:on("message", function(msg) m.last = m.keep and m.keep(name, msg) or m.last end)
  end
  sim:run "3s"
  follow.prepare(sim)
  m.first = m.ann.nakack.current_seqno + 1
  return m
end

describe("follow", function()
  it("tells of loss, request and repair, of arrival, delivery and stability", function()
    local m = group { stable = { interval = "1s" } }
    m.sim:drop { from = "ann", to = "cho", layer = "nakack", seqno = m.first, times = 1 }
    m.ann:send "hello"
    m.ann:send "second"
    m.sim:run "3s"
    local story = m.sim:follow { from = "ann", seqno = m.first }
    has(story, ('ann#%d, to all, 5 B: "hello"'):format(m.first),
      "3000.0  ann  sent\n", "ann  packet to bob, arrives at 3001.0",
      "ann  packet to cho, a rule dropped it", "ann  delivered", "bob  arrived", "bob  delivered",
      "cho  asked ann for it, arrives at", "ann  repair to cho, arrives at", "cho  arrived",
      "cho  delivered", "announced to bob: up to #" .. m.first + 1,
      "heard that everybody has it: stable")
    has(m.sim:follow { from = m.ann, body = "second" }, ("ann#%d"):format(m.first + 1), "sent",
      "cho  delivered")
  end)

  it("takes no ack with the same number for an arrival", function()
    local m = group()
    m.bob:send "of bob" -- ann reports it as #1, and votes
    m.sim:run "1s"
    m.ann:send "hello"
    m.sim:run "1s"
    local story = m.sim:follow { from = "ann", seqno = m.first }
    assert.equal("sent", story[1].text, tostring(story))
    has(story, "bob  arrived", "bob  delivered")
  end)

  it("tells of acks, in ack mode and between two", function()
    local m = group { nakack = { retransmission = "ack" } }
    m.ann:send "hello"
    m.ann:send("you", { to = "bob" })
    m.sim:run "1s"
    has(m.sim:follow { from = "ann", body = "hello" }, "sent",
      ("ann  heard that bob has it (ack #%d)"):format(m.first))
    local story = m.sim:follow { from = "ann", to = "bob", body = "you" }
    has(story, "to bob, 3 B", "sent", "packet to bob", "bob  arrived", "bob  delivered",
      "ann  heard that bob has it")
    assert.is_nil(tostring(story):find "cho")
  end)

  it("tells of each piece of a long message", function()
    local m = group { frag = { frag_size = "1000B" } }
    m.keep = function(name, msg)
      return name == "cho" and m.sim:follow(msg) or nil
    end
    m.sim:drop { from = "ann", to = "cho", layer = "frag", index = 2, times = 1 }
    m.ann:send(("x"):rep(2500))
    m.sim:run "1s"
    local story = m.sim:follow { from = "ann", seqno = m.first + 1 }
    has(story, ("in 3 pieces (#%d..%d)"):format(m.first, m.first + 2),
      "piece 1 of 3", "sent", ("piece 3 of 3 (#%d) packet to cho, a rule dropped it")
        :format(m.first + 2), "bob  delivered",
      ("cho  asked ann for piece 3 of 3 (#%d), arrives at"):format(m.first + 2),
      "repair to cho", "cho  delivered")
    has(m.last, "in 3 pieces", "cho  arrived") -- In the callback itself.
  end)

  it("says what it cannot tell", function()
    local m = group()
    has(m.sim:follow { from = "ann", seqno = 99 }, "ann#99", "nothing of it is remembered")
    fails("follow takes a message", m.sim.follow, m.sim, 5)
    fails("which one?", m.sim.follow, m.sim, { from = "ann" })
    fails("no packet that is remembered has such a body", m.sim.follow, m.sim,
      { from = "ann", body = "?" })
  end)
end)
