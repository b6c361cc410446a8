-- Lua layers: message handlers, headers, events, parameters and error handling.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

local param, gauge, counter = neap.param, neap.gauge, neap.counter

-- Starts two members whose stack is `layer` above udp.
local function start_pair(layer)
  local stack = neap.stack(function(s) return s.stack "test" { "S.", layer {}, s.udp {} } end)
  local m, sim = group.bare { stack = stack }
  sim:run "1ms"
  return sim, m
end

describe("a layer with a per-message handler", function()
  local third = neap.layer "third" {
    doc = "Drops every third message of each sender.",
    attrs = { param { "n", default = 3, min = 2, live = "now", doc = "Drop one in n." } },
    peer = function() return { seen = 0 } end,
    each_up = function(self, m, p)
      p.seen = p.seen + 1
      if p.seen % self.n ~= 0 then self:pass_up(m) end
    end,
  }

  it("is called once per message, with the state of its sender", function()
    local sim, m = start_pair(third)
    for i = 1, 7 do m.ann:send(i) end
    sim:settle()
    assert.equal("1 2 4 5 7", table.concat(m.bodies.bob, " "))
    m.bob.third.n = 2
    for i = 1, 4 do m.ann:send(i) end
    sim:settle()
    -- The layer has counted 7 messages already, so it drops the 8th and 10th: bodies 1 and 3.
    assert.equal("1 2 4 5 7 2 4", table.concat(m.bodies.bob, " "))
  end)

  it("frees the messages that it does not pass on", function()
    local sim, m = start_pair(third)
    for i = 1, 100 do m.ann:send(i) end
    sim:settle()
    assert.equal(67, #m.bodies.bob)
    sim:close() -- Asserts that no message was leaked.
  end)

  it("gets peer_gone with the state of a member that leaves the view", function()
    local gone = {}
    local watch = neap.layer "watch" {
      doc = "Records departed members.",
      requires = "view",
      peer = function(_, name) return { name = name } end,
      peer_gone = function(_, p) gone[#gone + 1] = p.name end,
      each_up = function(self, m) self:pass_up(m) end,
    }
    local stack = neap.stack(function(s)
      return s.extend(group.MINIMAL, { s.before("gms", watch {}) })
    end)
    local m, sim = group.together { names = { "ann", "bob", "cho" }, stack = stack }
    for _, name in ipairs { "ann", "bob", "cho" } do m[name]:send "x" end
    sim:run "1s"
    local last = m.ann:view().members[3]
    sim:kill(last)
    sim:run "40s"
    assert.same({ last, last }, gone) -- Each of the two survivors reported the crashed member once.
  end)
end)

describe("a layer with a batch handler", function()
  it("can reorder the messages of a batch", function()
    local reverser = neap.layer "turn" {
      doc = "Reverses each batch.",
      up = function(self, batch)
        local list = {}
        for m in batch:each() do list[#list + 1] = m end
        for index = #list, 1, -1 do self:pass_up(list[index]) end
      end,
    }
    local sim, m = start_pair(reverser)
    for i = 1, 3 do m.ann:send(i) end
    sim:settle()
    assert.equal("3 2 1", table.concat(m.bodies.bob, " "))
  end)

  it("handles messages in both directions", function()
    local directions = {}
    local both = neap.layer "both" {
      doc = "Logs every message.",
      down = function(self, batch)
        for m in batch:each() do
          directions[#directions + 1] = "down " .. m.body
          self:pass_down(m)
        end
      end,
      up = function(self, batch)
        for m in batch:each() do
          directions[#directions + 1] = "up " .. m.body
          self:pass_up(m)
        end
      end,
    }
    local sim, m = start_pair(both)
    m.ann:send "x"
    sim:settle()
    table.sort(directions)
    assert.same({ "down x", "up x", "up x" }, directions)
  end)

  it("holds messages and passes them later", function()
    local function pass(self)
      for _, m in ipairs(self.waiting_list) do self:pass_up(m) end
      self.waiting_list, self.held = {}, 0
    end
    local late = neap.layer "late" {
      doc = "Delays incoming messages.",
      attrs = {
        param { "delay", unit = "ns", default = "10ms", live = "now", doc = "Delivery delay." },
        gauge { "held", unit = "messages", doc = "Messages being delayed." },
      },
      open = function(self) self.waiting_list, self.release = {}, self:timer(pass) end,
      up = function(self, batch)
        for m in batch:each() do
          table.insert(self.waiting_list, self:hold(m))
          self.held = self.held + 1
        end
        self.release:no_later_than(self.delay)
      end,
      check = function(self) assert(#self.waiting_list == self.held) end,
    }
    local sim, m = start_pair(late)
    m.ann:send "x"
    sim:run "5ms"
    assert.same({}, m.bodies.bob)
    assert.equal(1, m.bob.late.held)
    sim:run "10ms"
    assert.same({ "x" }, m.bodies.bob)
    assert.equal(0, m.bob.late.held)
    m.ann:send "held when it closes"
    sim:run "5ms"
    sim:close()
  end)

  it("gets an error when it uses a message that it has passed on", function()
    local problems, stale = {}, nil
    local faulty = neap.layer "rude" {
      doc = "Uses messages after passing them on.",
      up = function(self, batch)
        for m in batch:each() do
          local before = stale
          if before then
            problems[#problems + 1] = select(2, pcall(function() return before.body end))
          end
          stale = m
          self:pass_up(m)
          problems[#problems + 1] = select(2, pcall(self.pass_up, self, m))
        end
      end,
    }
    local sim, m = start_pair(faulty)
    m.ann:send "x"
    sim:settle()
    m.ann:send "y"
    sim:settle()
    assert.is_true(#problems >= 3)
    for _, problem in ipairs(problems) do
      assert.truthy(problem:find("passed on", 1, true), problem)
    end
  end)
end)

describe("a layer's header", function()
  it("carries its fields to the receiver, omitting those whose condition is false", function()
    local headers = {}
    local counting = neap.layer "counting" {
      doc = "Numbers outgoing messages.",
      headers = {
        id = 2049,
        { "kind", "u8", "1 or 2" },
        { "seq", "clong", "seqno" },
        { "late", "flag", "always true" },
        { "extra", "i32", "present only if kind is 2", when = { "kind", 2 } },
      },
      open = function(self) self.last = 0 end,
      down = function(self, batch)
        for m in batch:each() do
          self.last = self.last + 1
          self:put(m, { kind = self.last, seq = 2 ^ 40 + self.last, late = true, extra = -7 })
          self:pass_down(m)
        end
      end,
      up = function(self, batch)
        for m in batch:each() do
          local h = self:get(m)
          headers[#headers + 1] =
            { h.kind, h.seq, h.late, h.extra, pcall(function() return h.nix end) }
          self:pass_up(m)
        end
      end,
    }
    local sim, m = start_pair(counting)
    m.ann:send("a", { loopback = false })
    m.ann:send("b", { loopback = false })
    sim:settle()
    local lines = {}
    for _, hdr in ipairs(headers) do lines[#lines + 1] = table.concat({ tostring(hdr[1]),
      ("%.0f"):format(hdr[2]), tostring(hdr[3]), tostring(hdr[4]) }, " ") end
    local text = table.concat(lines, "; ")
    assert.truthy(text:find("1 1099511627777 true 0", 1, true), text)
    assert.truthy(text:find("2 1099511627778 true -7", 1, true), text)
    assert.is_false(headers[1][5])
    assert.truthy(headers[1][6]:find("the header has no field 'nix'", 1, true))
  end)

  it("rejects an undeclared field", function()
    local typo = neap.layer "typo" {
      doc = "Writes a misspelled field.",
      headers = { id = 2990, { "seq", "clong" } },
      each_down = function(self, m)
        self:put(m, { sec = 1 })
        self:pass_down(m)
      end,
    }
    local sim, m = start_pair(typo)
    m.ann:send "x"
    fails("the header of typo has no field 'sec' (did you mean 'seq'?)", sim.settle, sim)
  end)

  it("is nil on a message that does not carry it", function()
    local seen
    local reader = neap.layer "reader" {
      doc = "Reads a header that it never writes.",
      headers = { id = 2050, { "seq", "clong", "seqno" } },
      up = function(self, batch)
        for m in batch:each() do
          seen = self:get(m) == nil
          self:pass_up(m)
        end
      end,
    }
    local sim, m = start_pair(reader)
    m.ann:send "x"
    sim:settle()
    assert.is_true(seen)
  end)

  it("can be matched by a simulator drop rule", function()
    local plain = neap.layer "plain" {
      doc = "Numbers outgoing messages.",
      headers = { id = 2051, { "seq", "clong", "seqno" } },
      open = function(self) self.last = 0 end,
      down = function(self, batch)
        for m in batch:each() do
          self.last = self.last + 1
          self:put(m, { seq = self.last })
          self:pass_down(m)
        end
      end,
    }
    local sim, m = start_pair(plain)
    sim:drop { layer = "plain", seq = 2, to = "bob" }
    for i = 1, 3 do m.ann:send(i) end
    sim:settle()
    assert.equal("1 3", table.concat(m.bodies.bob, " "))
  end)
end)

describe("a Lua layer", function()
  it("exchanges protocol messages that the application does not receive", function()
    local pongs = 0
    local ping = neap.layer "pinger" {
      doc = "Answers every message.",
      headers = { id = 2052, { "answer", "u8", "1" } },
      up = function(self, batch)
        for m in batch:each() do
          if self:get(m) then
            pongs = pongs + 1
          else
            local answer = self:new { to = m, body = "pong" }
            self:put(answer, { answer = 1 })
            self:pass_down(answer)
            self:pass_up(m)
          end
        end
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend(group.MINIMAL, { s.before("gms", ping {}) })
    end)
    local m, sim = group.together { stack = stack }
    m.ann:send("x", { loopback = false })
    sim:run "1s"
    assert.same({ "x" }, m.bodies.bob)
    assert.equal(1, pongs)
    assert.same({}, m.bodies.ann)
  end)

  it("receives view events and forwards them by default", function()
    local seen = {}
    local watch = neap.layer "events" {
      doc = "Records views and consumes suspicions.",
      event = function(_, event, up)
        if event.kind == "view" and up then
          seen[#seen + 1] = table.concat(event.view.members, " ")
        end
        if event.kind == "suspect" then return "stop" end
      end,
    }
    local stack = neap.stack(function(s)
      return s.extend(group.MINIMAL, { s.before("gms", watch {}) })
    end)
    local m = group.together { stack = stack }
    local view = table.concat(m.ann:view().members, " ")
    assert.equal(view, seen[#seen])
  end)

  it("sends events to the application", function()
    local warning
    local alarm = neap.layer "alarm" {
      doc = "Sends a warning for each message.",
      up = function(self, batch)
        for m in batch:each() do
          self:event_up("warning", { text = "overheated" })
          self:pass_up(m)
        end
      end,
    }
    local sim, m = start_pair(alarm)
    m.bob:on("warning", function(t) warning = t.text end)
    m.ann:send "x"
    sim:settle()
    assert.equal("overheated", warning)
  end)

  it("exposes operations that take arguments", function()
    local op = neap.layer "op" {
      doc = "Has one operation.",
      attrs = { counter { "hits", doc = "Total added by hit()." } },
      ops = {
        hit = { doc = "Counts.", run = function(self, by) self.hits = self.hits + (by or 1) end },
      },
    }
    local sim, m = start_pair(op)
    m.bob.op:hit()
    m.bob.op:hit(4)
    m.ann:send "x"
    sim:settle()
    assert.equal(5, m.bob.op.hits)
  end)

  it("validates parameter changes and is notified of them", function()
    local changes = {}
    local choosy = neap.layer "choosy" {
      doc = "Has a parameter of each type.",
      attrs = {
        param { "even", default = 2, live = "now", doc = "An even number." },
        param { "delay", unit = "ns", default = "5ms", live = "timer", doc = "A time." },
        param { "mode", default = "a", choices = "a b", live = "now", doc = "A choice." },
        param { "on", default = true, live = "now", doc = "A flag." },
        param { "ratio", default = 0.5, real = true, max = 1, live = "now", doc = "A real." },
        param { "label", default = "x", live = "now", doc = "A text." },
      },
      validate = function(_, name, value)
        if name == "even" and value % 2 == 1 then return "that is odd" end
      end,
      changed = function(self, name)
        changes[#changes + 1] = name .. "=" .. tostring(self[name])
      end,
    }
    local _, m = start_pair(choosy)
    m.bob.choosy.even = 4
    m.bob.choosy.delay = "7ms"
    m.bob.choosy.mode = "b"
    m.bob.choosy.on = false
    m.bob.choosy.ratio = 0.25
    m.bob.choosy.label = "y"
    assert.equal("even=4 delay=7ms mode=b on=false ratio=0.25 label=y", table.concat(changes, " "))
    assert.equal("7ms", tostring(m.bob.choosy.delay))
    assert.equal("b", m.bob.choosy.mode)
    assert.is_false(m.bob.choosy.on)
    assert.equal(0.25, m.bob.choosy.ratio)
    assert.equal("y", m.bob.choosy.label)
    fails("choosy.even: that is odd", function() m.bob.choosy.even = 5 end)
    fails("choosy.ratio", function() m.bob.choosy.ratio = 2 end)
    fails("choosy.mode", function() m.bob.choosy.mode = "c" end)
    assert.equal(4, m.bob.choosy.even)
  end)

  it("uses the simulator's clock and random numbers", function()
    local at, numbers = {}, {}
    local clock = neap.layer "clock" {
      doc = "Runs a timer three times.",
      open = function(self)
        local function tick(layer)
          at[#at + 1] = layer:now()
          numbers[#numbers + 1] = layer:random(1000)
          if #at < 3 then layer:after("1ms", tick) end
        end
        self:after("1ms", tick, { background = true })
      end,
    }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", clock {}, s.udp {} } end)
    local sim = neap.sim { seed = 1 }
    sim:join("g", { stack = stack, name = "ann" })
    sim:run "1s"
    assert.same({ 1e6, 2e6, 3e6 }, at)
    for _, number in ipairs(numbers) do assert.is_true(number >= 0 and number < 1000) end
  end)
end)

describe("an error in a Lua layer", function()
  local function bomb(name, what)
    return neap.layer(name) {
      doc = "Fails on the message 'boom'.",
      up = function(self, batch)
        for m in batch:each() do
          if m.body == "boom" then what() end
          self:pass_up(m)
        end
      end,
    }
  end

  it("stops only the stack in which it occurs", function()
    local function exploding() error "exploded" end
    local sim, m = start_pair(bomb("bomb", exploding))
    local texts = {}
    m.bob:on("error", function(text) texts[#texts + 1] = text end)
    m.ann:on("error", function() end)
    m.ann:send "before"
    sim:settle()
    m.bob:send("boom", { to = m.bob.address })
    sim:run "1s"
    m.ann:send "after"
    sim:run "1s"
    assert.same({ "before" }, m.bodies.bob)
    assert.same({ "before", "after" }, m.bodies.ann)
    assert.equal(1, #texts)
    assert.truthy(texts[1]:find("layer bomb stopped its stack: ", 1, true))
    assert.truthy(texts[1]:find("exploded", 1, true))
    assert.truthy(texts[1]:find("in function 'what'", 1, true)
      or texts[1]:find("exploding", 1, true), texts[1])
    sim:close()
  end)

  it("makes send fail and lets leave return", function()
    local sim, m = start_pair(bomb("bomb3", function() error "exploded" end))
    m.bob:on("error", function() end)
    local results = {}
    m.ann:send("boom", { loopback = false })
    sim:run "1s"
    results[1] = { m.bob:send "x" }
    sim:spawn(function() results[2] = m.bob:leave() end)
    sim:run "1s"
    assert.is_nil(results[1][1])
    assert.equal("closed", results[1][2])
    assert.truthy(results[1][3]:find("exploded", 1, true))
    assert.is_true(results[2])
    assert.is_false(m.bob:is_open())
  end)

  it("ends is_open, and can be inspected until the channel is closed", function()
    local sim, m = start_pair(bomb("bomb4", function() error "exploded" end))
    m.bob:on("error", function() end)
    m.ann:send("boom", { loopback = false })
    sim:run "1s"
    assert.is_false(m.bob:is_open())
    assert.equal("layer error", require "neap.why"(m.bob).cause)
    assert.matches("neap_udp_", neap.metrics.text(m.bob))
    local open_channels = #sim.world.open_channels
    m.bob:close()
    assert.equal(open_channels - 1, #sim.world.open_channels)
    fails("bob is closed", neap.metrics.text, m.bob)
    sim:close()
  end)

  it("ends a leave that waits for queued sends", function()
    neap.layer "fuse" { doc = "Fails on request.", ops = { light = { doc = "Fails soon.",
      run = function(self) self:after("10ms", function() error "exploded" end) end } } }
    local sim = neap.sim()
    local stack = neap.stack(function(s) return s.extend("lan", { s.before("udp", s.fuse {}) }) end)
    local ann, result = sim:join("g", { stack = stack, name = "ann" }), nil
    sim:join("g", { stack = stack, name = "bob" })
    sim:run "3s"
    sim:pause "bob"
    ann:on("error", function() end)
    ann:on("message", function() end)
    sim:spawn(function() while ann:send(("x"):rep(50000)) do end end)
    sim:run "200ms"
    sim:spawn(function() result = { ann:leave() } end)
    ann.fuse:light()
    sim:run "1s"
    assert.equal("closed", result[2])
    assert.equal(1, #sim.world.open_channels)
    sim:close()
  end)

  for _, wait in ipairs { true, false } do
    it("closes a channel that is leaving with wait = " .. tostring(wait), function()
      local is_armed, errors, sim = false, 0, neap.sim()
      local layer = neap.layer("leave_bomb_" .. tostring(wait)) { doc = "Fails once it is armed.",
        each_down = function(self, m) self:pass_down((assert(not is_armed and m, "exploded"))) end }
      local stack = neap.stack(function(s)
        return s.extend("lan", { s.before("udp", layer {}) })
      end)
      local ann = sim:join("g", { stack = stack, name = "ann" })
      sim:join("g", { stack = stack, name = "bob" })
      sim:run "3s"
      sim:pause "bob"
      ann:on("error", function() errors = errors + 1 end)
      is_armed = true
      sim:spawn(function() ann:leave { wait = wait } end)
      sim:run "10ms"
      assert.same({ 1, 1 }, { errors, #sim.world.open_channels })
      fails("ann is closed", neap.metrics.text, ann)
      is_armed = false
      sim:close()
    end)
  end

  it("is raised by sim:run if there is no error handler", function()
    local sim, m = start_pair(bomb("bomb2", function() error "exploded" end))
    m.ann:send("boom", { loopback = false })
    fails("layer bomb2 stopped its stack", sim.run, sim, "1s")
  end)

  it("suggests a timer if the layer calls neap.sleep", function()
    local sim, m = start_pair(bomb("sleeper", function() neap.sleep "1s" end))
    m.ann:send("boom", { loopback = false })
    fails("sleep: a layer callback must not block; start a timer with self:after(delay, f)",
      sim.run, sim, "1s")
  end)

  it("suggests a timer if the layer sleeps while a coroutine opens it", function()
    local slow = neap.layer "slow_open" { doc = "Sleeps.", open = function() neap.sleep "1s" end }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", slow {}, s.udp {} } end)
    local sim = neap.sim { seed = 1 }
    sim:spawn(function() neap.join("g", { stack = stack }) end)
    fails("sleep: a layer callback must not block", sim.run, sim, "1ms")
  end)

  it("refers to the methods of self if the layer calls neap.now", function()
    local sim, m = start_pair(bomb("clock_reader", function() neap.now() end))
    m.ann:send("boom", { loopback = false })
    fails("neap.now: not available in a layer callback; use the methods of self",
      sim.run, sim, "1s")
  end)

  it("makes the join fail if it occurs in open", function()
    local closed = neap.layer "closed" {
      doc = "Cannot open.",
      open = function() error "no key" end,
    }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", closed {}, s.udp {} } end)
    local sim = neap.sim { seed = 1 }
    local ok, code, detail = sim:join("g", { stack = stack, name = "ann" })
    assert.is_nil(ok)
    assert.equal("string", type(code))
    assert.matches("closed: cannot open: .*layer_spec.lua:%d+: no key$", detail)
  end)

  it("is reported if it occurs in close, even when the simulation is idle", function()
    local sim, m =
      start_pair(neap.layer "keeper" { doc = "Fails.", close = function() error "no" end })
    for _, name in ipairs { "ann", "bob" } do m[name]:close() end
    fails("layer keeper stopped its stack: ", sim.run, sim, "1ms")
  end)

  it("stops the stack if it occurs in check", function()
    local wrong = neap.layer "wrong" {
      doc = "Has an invariant that never holds.",
      check = function() error "two and two is five" end,
    }
    local stack = neap.stack(function(s) return s.stack "t" { "S.", wrong {}, s.udp {} } end)
    local m, sim = group.bare { names = { "ann" }, stack = stack }
    m.ann:send "x"
    fails("two and two is five", sim.run, sim, "1s")
  end)
end)
