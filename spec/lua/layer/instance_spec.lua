-- rights: what a layer in Lua can do beside passing messages: all that a layer in C can.

local fails = require("support.expect").fails
local members = require "support.members"
local neap = require "neap"

local param, counter = neap.param, neap.counter

-- Members over the wire with these layers, top first.
local function over(layers, options, names)
  local stack = neap.stack(function(s)
    local list = { "S." }
    for _, layer in ipairs(layers) do list[#list + 1] = layer {} end
    list[#list + 1] = s.udp {}
    return s.stack "test" (list)
  end)
  local sim, m = members.new(names or { "ann", "bob" }, options, stack)
  sim:run "1ms"
  return sim, m
end

-- A group with views and this layer below gms.
local function grouped(layer, names, above)
  local stack = neap.stack(function(s)
    return s.extend(members.grouped(), { s.before(above or "gms", layer {}) })
  end)
  return members.group(names or { "ann", "bob" }, nil, nil, stack)
end

-- A layer that only has what the spec gives it.
local numbers = 0
local function layer(definition)
  numbers = numbers + 1
  definition.doc = "For the spec."
  return neap.layer("right" .. numbers) (definition)
end

describe("events of a layer in Lua", function()
  it("carry digests: a question is answered, and asked", function()
    local told, own
    local asks = layer {
      requires = "digest",
      event = function(self, e)
        if e.kind == "view" and not self.asked then
          self.asked = true
          self:event_down("digest_get", { query = true })
        elseif e.kind == "digest_get" and e.answered and e.own then
          told, own = e.digest, e.by
          return "stop"
        end
      end,
    }
    local _, m = grouped(asks)
    assert.equal(asks.name, own)
    assert.is_true(#told >= 1)
    local known = false
    for _, row in ipairs(told) do
      known = known or row.address == m.ann.address or row.address == m.bob.address
      assert.is_true(row.delivered <= row.received)
    end
    assert.is_true(known)
  end)

  it("are refused where others could not go by them", function()
    local problems = {}
    local function try(self, kind, fields)
      problems[#problems + 1] = select(2, pcall(self.event_down, self, kind, fields))
    end
    local wrong = layer {
      open = function(self)
        try(self, "view", {})
        try(self, "applied", {})
        try(self, "stable", {})
        try(self, "digest_get", {})
        try(self, "vacant", { query = true })
        try(self, "digest_set", { digest = { { address = self:address(), delivered = 2,
          received = 1 } } })
        try(self, "nix", {})
        problems[#problems + 1] = select(2, pcall(self.pass_event, self))
        local run = self:receipts(self:address(), 5)
        problems[#problems + 1] = select(2, pcall(run.note, run, 5))
        run:mark(6)
        problems[#problems + 1] = select(2, pcall(run.note, run, 6))
        problems[#problems + 1] = select(2, pcall(run.note, run, 5e6))
        run:close()
      end,
    }
    over { wrong }
    for index, text in ipairs { "for those who make a view", "for those who make a run of receipts",
      "'stable' has to have: digest", "is a question: { query = true }",
      "'vacant' has to have: peer", "received not below", "no event called 'nix'",
      "inside the handler of an event", "#5 is no seqno to come", "#6 is no seqno to come",
      "#5000000 is no seqno to come: applied is #6" } do
      assert.truthy(problems[index]:find(text, 1, true), problems[index])
    end
  end)

  it("are answered with numbers, texts and rows", function()
    local got
    local function ask_soon(self)
      self:after("1ms", function(it) it:event_down("held_back", { query = true }) end)
    end
    local below = layer {
      event = function(self, e, up)
        if e.kind == "held_back" and not up then
          e.number, e.text = 2 ^ 40, "because"
          e.found = { { address = self:address(), bits = 1 } }
          return "answer"
        end
      end,
    }
    local above = layer {
      open = ask_soon,
      event = function(_, e)
        if e.kind == "held_back" and e.answered then
          got = { e.number, e.text, #e.found, e.found[1].bits, e.none }
          return "stop"
        end
      end,
    }
    local sim = over { above, below }
    sim:run "10ms"
    assert.same({ 2 ^ 40, "because", 1, 1, false }, got)
    local nobody
    local alone = layer {
      open = ask_soon,
      event = function(_, e) if e.kind == "held_back" then nobody = e.none end end,
    }
    sim = over { alone }
    sim:run "10ms"
    assert.is_true(nobody)
  end)

  it("show a message that is theirs", function()
    local problem, body
    local watch = layer {
      event = function(self, e)
        if e.kind == "stored" and e.msg then
          body = body or e.msg.body
          problem = select(2, pcall(self.pass_up, self, e.msg))
          self.kept = e.msg
        end
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend("lan", { "S.", s.after("rsvp", watch {}) })
    end)
    local sim, m = members.group({ "ann", "bob" }, nil, nil, stack)
    local ok
    sim:spawn(function() ok = m.ann:send("tagged", { rsvp = true }) end)
    sim:run "1s"
    assert.is_true(ok)
    assert.equal("tagged", body)
    assert.truthy(problem:find("belongs to the event: clone it", 1, true), problem)
  end)
end)

describe("a layer in Lua", function()
  it("hears when a message is done with, and all that was made of it", function()
    local finished = {}
    local marks = layer {
      each_up = function(self, m)
        self:done(m, 100 + m.len, 7)
        self:pass_up(m)
      end,
      event = function(_, e)
        if e.kind == "finished" then
          finished[#finished + 1] = ("%s %d %d"):format(e.address, e.number, e.time)
          return "stop"
        end
      end,
    }
    local sim, m = over { marks }
    m.bob:on("message", function(msg) if msg.body == "xx" then neap.sleep "1s" end end)
    m.ann:send("xx", { loopback = false })
    m.ann:send("x", { loopback = false })
    sim:run "500ms"
    assert.same({}, finished)
    sim:run "1s"
    local ann = m.ann.address
    assert.same({ ann .. " 102 7", ann .. " 101 7" }, finished)
  end)

  it("gives receipts, and hears how far they came back", function()
    local applied = {}
    local counts = layer {
      headers = { id = 2810, { "seq", "clong" } },
      attrs = { counter { "again", doc = "Refused a second receipt." } },
      peer = function(self, name) return { run = self:receipts(name), name = name } end,
      open = function(self) self.next = 0 end,
      each_down = function(self, m)
        self.next = self.next + 1
        self:put(m, { seq = self.next })
        self:pass_down(m)
      end,
      each_up = function(self, m, p)
        p.run:attach(m, self:get(m).seq)
        if not pcall(p.run.give, p.run, m, 5) then self.again = self.again + 1 end
        self:pass_up(m)
      end,
      event = function(_, e)
        if e.kind ~= "applied" then return end
        applied[#applied + 1] = e.run:applied()
        return "stop"
      end,
      peer_gone = function(_, p) p.run:close() end,
    }
    local sim, m = over { counts }
    m.bob:on("message", function(msg) if msg.body == "2" then neap.sleep "1s" end end)
    for i = 1, 3 do m.ann:send(tostring(i), { loopback = false }) end
    sim:run "500ms"
    assert.equal(1, applied[#applied])
    sim:run "1s"
    assert.equal(3, applied[#applied])
    assert.equal(3, m.bob[counts.name].again)
    sim:close()
  end)

  it("counts bytes that the application is done with, and starts receipts over", function()
    local bytes, early, late = {}, nil, nil
    local counts = layer {
      peer = function(self, name)
        return { tally = self:byte_counter(name), run = self:receipts(name, 5) }
      end,
      open = function(self) self.next = 5 end,
      each_up = function(self, m, p)
        p.tally:attach(m)
        assert(not pcall(p.tally.give, p.tally, m))
        self.next = self.next + 1
        p.run:attach(m, self.next)
        early = p.run:reset(0)
        self:pass_up(m)
      end,
      event = function(_, e)
        if e.kind ~= "tallied" then return end
        bytes[#bytes + 1] = e.run:bytes()
        return "stop"
      end,
      peer_gone = function(_, p)
        p.tally:close()
        p.run:close()
      end,
      ops = { again = { doc = "Starts over.", run = function(self)
        for p in self:peers() do late = p.run:reset(2) and p.run:applied() end
      end } },
    }
    local sim, m = over { counts }
    for i = 1, 3 do
      m.ann:send(("x"):rep(i * 100), { loopback = false })
      sim:run "1ms"
    end
    assert.equal(600, bytes[#bytes])
    assert.is_false(early)
    m.bob[counts.name]:again()
    assert.equal(2, late)
    sim:close()
  end)

  it("is not called for batches that it says pass it unseen", function()
    local calls = { up = 0, down = 0 }
    local blind = layer {
      bypass = "up_mcast down_ucast",
      headers = { id = 2830, { "n", "u8" } },
      up = function(self, batch)
        for m in batch:each() do
          calls.up = calls.up + 1
          self:pass_up(m)
        end
      end,
      down = function(self, batch)
        for m in batch:each() do
          calls.down = calls.down + 1
          if m.body == "seen" then self:put(m, { n = 1 }) end
          self:pass_down(m)
        end
      end,
    }
    local sim, m = over({ blind }, { seed = 1, direct = true })
    m.ann:send("x", { loopback = false })
    sim:settle()
    assert.same({ up = 0, down = 1 }, calls)
    m.ann:send("seen", { loopback = false })
    sim:settle()
    assert.same({ up = 1, down = 2 }, calls)
    assert.same({ "x", "seen" }, m.bob.got)
    fails("bypass says up_mcast", layer, { bypass = "rising" })
  end)

  it("bounds what may be sent, and says so itself to what it makes", function()
    local gate = layer {
      open = function(self) self:set_send_limit(1000, 3) end,
      ops = {
        more = { doc = "Room for one more.", run = function(self)
          local bytes, count = self:admitted()
          self:set_send_limit(bytes + 1000, count + 1)
          return count
        end },
        room = { doc = "What is left.", run = function(self) return { self:send_space() } end },
        own = { doc = "Admits one of its own.", run = function(self)
          local m = self:new { body = "own" }
          local ok = self:admit(m)
          self:free(m)
          return ok
        end },
        space = { doc = "Of the application.", run = function(self) return self:rx_space() end },
      },
    }
    local sim, m = over { gate }
    for _ = 1, 3 do assert.is_true(m.ann:send "x") end
    assert.equal("would block", (select(2, m.ann:send "x")))
    local named = m.ann[gate.name]
    assert.same({ 997, 0 }, named:room())
    assert.is_false(named:own())
    local writable = false
    m.ann:on("writable", function() writable = true end)
    assert.equal(3, named:more())
    sim:run "1ms"
    assert.is_true(writable)
    assert.is_true(named:own())
    assert.equal("would block", (select(2, m.ann:send "x")))
    assert.is_true(named:space() > 1e6)
  end)

  it("knows members by name and address, inside the view and outside, and may keep them", function()
    local seen, gone = {}, {}
    local knows = layer {
      peer = function(_, name) return { name = name } end,
      peer_gone = function(_, p) gone[#gone + 1] = p.name end,
      ops = {
        look = { doc = "Looks.", run = function(self, who, address)
          return { self:rank(who), self:rank(address), self:name_of(address), self:rank "zoe" }
        end },
        keep = { doc = "Keeps.", run = function(self, who)
          seen.state = self:state_of(who, true)
          self:hold_member(who)
        end },
        release = { doc = "Lets go.", run = function(self, who)
          seen.same = self:state_of(who) == seen.state
          self:release_member(who)
        end },
      },
    }
    local sim, m = grouped(knows, { "ann", "bob", "cho" })
    local members_now = m.ann:view().members
    local last = members_now[3]
    local address = m[last].address
    local named = m[members_now[1]][knows.name]
    assert.same({ 3, 3, last }, named:look(last, address))
    fails("nobody called 'zoe'", named.keep, named, "zoe")
    named:keep(last)
    sim:kill(last)
    sim:run "60s"
    assert.equal(2, #m[members_now[1]]:view().members)
    assert.same({}, gone)
    named:release(address)
    sim:run "1s"
    assert.is_true(seen.same)
    assert.same({ last }, gone)
  end)

  it("moves a timer nearer, and knows when it is due", function()
    local at, due
    local function ring(self) at = self:now() end
    local timer = layer {
      open = function(self)
        self:after("10ms", ring)
        self:no_later_than("20ms", ring)
        due = { self:due(ring) }
        self:no_later_than("5ms", ring)
        due[2] = self:due(ring)
        due[3] = self:due(function() end) == nil
      end,
    }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", timer {}, s.udp {} } end)
    local sim = neap.sim { seed = 1 }
    sim:join("g", { stack = stack, name = "ann" })
    sim:run "1s"
    assert.same({ 10e6, 5e6, true }, due)
    assert.equal(5e6, at)
  end)

  it("sees in `may` what else is to be set", function()
    local pair = layer {
      attrs = { param { "low", default = 1, max = 100, live = "now", doc = "Not above high." },
        param { "high", default = 10, max = 100, live = "now", doc = "Not below low." },
        param { "pause", unit = "ns", default = "1s", min = "1ms", or_zero = true, live = "now",
          doc = "0: none." } },
      validate = function(self)
        if self:pending_value "low" > self:pending_value "high" then return "low would be above high" end
      end,
    }
    local _, m = over { pair }
    fails("low would be above high", function() m.ann[pair.name].low = 20 end)
    assert(m.ann.stack:set { [pair.name] = { low = 20, high = 30 } })
    assert.equal(20, m.ann[pair.name].low)
    m.ann[pair.name].pause = 0
    fails("pause", function() m.ann[pair.name].pause = "1us" end)
  end)

  it("asks others before an operation that tells what they answered", function()
    local asks = layer {
      ops = { who = { doc = "Tells.", run = function(self) return self.answer end },
        other = { doc = "Tells nothing.", run = function(self) return self.asked_for end } },
      prepare_op = function(self, op)
        self.asked_for = op
        if op == "who" then self:event_down("digest_get", { query = true }) end
      end,
      event = function(self, e)
        if e.kind == "digest_get" and e.own and e.answered then
          self.answer = #e.digest
          return "stop"
        end
      end,
    }
    local _, m = grouped(asks)
    assert.equal(2, m.ann[asks.name]:who())
    assert.equal("other", m.ann[asks.name]:other())
  end)

  it("sees all members as a checker, and complains", function()
    local check = layer {
      open = function(self) self.seen = 0 end,
      each_up = function(self, m)
        self.seen = self.seen + 1
        self:pass_up(m)
      end,
      ops = { compare = { doc = "Have all seen as many?", run = function(self)
        for other, name in self:others() do
          if other.seen ~= self.seen then
            self:violation("%s has seen %d, not %d", name, other.seen, self.seen)
          end
        end
      end } },
    }
    local sim, m = over({ check }, { seed = 1, latency = "1ms" }, { "ann", "bob", "cho" })
    over({ check }, nil, { "zoe" }) -- Another world is none of its business.
    m.ann:send "x"
    sim:run "10ms"
    m.ann[check.name]:compare()
    assert.same({}, sim:violations())
    sim:drop { to = "cho" }
    m.ann:send "x"
    sim:run "10ms"
    m.ann[check.name]:compare()
    local lines = sim:violations()
    assert.equal(1, #lines)
    assert.truthy(lines[1]:find("^ann " .. check.name .. ": cho has seen 1, not 2, at 0.02"),
      lines[1])
  end)

  it("sends clones to whom it likes, as whom it likes, and tells trouble", function()
    local relay = layer {
      headers = { id = 2820, { "hop", "u8" } },
      each_up = function(self, m)
        if self:get(m) or m.own or m.from == "bob" then return self:pass_up(m) end
        local back = self:clone(m, { to = m, oob = true })
        self:put(back, { hop = 1 })
        self:pass_down(back)
        self:pass_up(self:clone(m, { from = self:address() }))
        self:warn("relayed", m.from_address)
      end,
    }
    local sim, m = grouped(relay)
    local from, oob, trouble = {}, nil, nil
    m.bob:on("message", function(msg) from[#from + 1] = msg.from end)
    m.ann:on("message", function(msg) oob = oob or msg.oob end)
    m.bob:on("warning", function(t) trouble = t.peer .. " " .. t.text end)
    m.ann:send("x", { loopback = false })
    sim:run "1s"
    assert.same({ "bob" }, from)
    assert.is_true(oob)
    assert.equal("ann " .. relay.name .. ": relayed", trouble)
  end)
end)
