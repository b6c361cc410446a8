-- sim:follow: the timeline of one message, built from the packet log and the trace ring.

local fails = require("support.expect").fails
local has = require("support.expect").has_in_order
local neap = require "neap"

-- Creates a group of ann, bob and cho. `first` is the seqno of ann's next multicast.
local function group(with, stack)
  local sim = neap.sim { seed = 3, latency = "1ms", log = 1000, follow = true }
  local m = { sim = sim }
  for _, name in ipairs { "ann", "bob", "cho" } do
    m[name] = sim:join("g", { stack = stack or "lan", name = name, with = with })
    m[name]:on("message", function(msg) m.last = m.hook and m.hook(name, msg) or m.last end)
  end
  sim:run "3s"
  m.first = m.ann.nakack.current_seqno + 1
  return m
end

describe("follow", function()
  it("accepts a message that was sent at the same time as an empty one #slow", function()
    local m = group()
    m.ann:send("", { to = "bob" })
    m.ann:send "hello"
    m.sim:run "1s"
    has(m.sim:follow { from = "ann", body = "hello" }, "ann  sent", "bob  delivered")
  end)

  it("shows loss, NAK, repair, arrival, delivery and stability #slow", function()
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

  it("shows acks for ack-mode multicasts and for unicasts #slow", function()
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

  it("shows every fragment of a large message #slow", function()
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

  it("finds a fragmented message by its body", function()
    local m = group { frag = { frag_size = "1000B" } }
    local start = ("x"):rep(2400)
    for _, ending in ipairs { "one", "two", "three" } do m.ann:send(start .. ending) end
    m.sim:run "1s"
    has(m.sim:follow { from = "ann", body = start .. "one" },
      ("in 3 fragments (#%d..%d)"):format(m.first, m.first + 2), "cho  delivered")
    local _, problem = pcall(m.sim.follow, m.sim, { from = "ann", body = start .. "six" })
    assert(problem:find "has no message" and #problem < 200, problem)
  end)

  it("does not mix up the messages of a member and its successor of the same name #slow", function()
    local m = group()
    m.cho:send "old"
    m.sim:run "1s"
    m.cho:close()
    m.sim:run "1s"
    local cho = m.sim:join("g", { stack = "lan", name = "cho", on = { message = function() end } })
    m.sim:run "1s"
    local restarted = m.sim:now()
    cho:send "filler" -- The predecessor has used its first seqno for a view.
    cho:send "new one"
    m.sim:run "1s"
    for _, query in ipairs { { seqno = 2 }, { body = "new one" }, { body = "old" } } do
      query.from = "cho"
      local timeline = m.sim:follow(query)
      has(timeline, "cho#2", query.body or "new one", "cho  sent", "ann  delivered")
      assert(not tostring(timeline):find "repair", tostring(timeline))
      for _, entry in ipairs(timeline) do
        assert(entry.time >= restarted == (query.body ~= "old"), tostring(timeline))
      end
    end
  end)

  it("shows that a layer of the sender holds a message, or has held it", function()
    local held = neap.layer "holder" { doc = "Keeps a message for 3 ms.",
      open = function(self) self.release = self:timer(function() self:pass_down(self.m) end) end,
      each_down = function(self, m)
        if m.body ~= "slow" then return self:pass_down(m) end
        self.m = self:hold(m)
        self.release:start "3ms"
      end }
    local m = group(nil, neap.stack(function(s)
      return s.extend("lan", { "lan with a hold.", s.before("nakack", held {}) })
    end))
    m.ann:send "slow"
    m.sim:run "1ms"
    has(m.sim:follow { from = "ann", body = "slow" }, "3000.0  ann  sent by the application",
      "not seen in any packet; last seen in layer holder")
    m.sim:run "1s"
    has(m.sim:follow { from = "ann", seqno = m.first }, "3000.0  ann  sent by the application",
      "3000.0  ann  held by layer holder for 3.0 ms", "3003.0  ann  sent", "bob  delivered")
  end)

  it("shows that a layer has recovered a message whose packet was lost", function()
    local redundant = neap.layer "redundant" { doc = "Sends each multicast again, wrapped.",
      headers = { id = 3000, { "copy", "flag", "The body is a wrapped multicast." } },
      each_down = function(self, m)
        if m.body ~= "twice" then return self:pass_down(m) end
        local copy = self:wrap(self:clone(m))
        self:put(copy, { copy = true })
        self:pass_down(m)
        self:pass_down(copy)
      end,
      each_up = function(self, m) self:pass_up(self:get(m) and self:unwrap(m) or m) end }
    local m = group(nil, neap.stack(function(s)
      return s.extend("lan", { "lan with redundancy.", s.after("nakack", redundant {}) })
    end))
    m.sim:drop { to = "bob", layer = "nakack", type = "msg", times = 1 }
    m.ann:send "twice"
    m.sim:run "1s"
    local timeline = m.sim:follow { from = "ann", body = "twice" }
    has(timeline, "bob  recovered by layer redundant, without its packet", "bob  delivered")
    assert(not tostring(timeline):find "cho  recovered", tostring(timeline))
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
