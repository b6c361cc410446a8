-- Tests unicast without gms, below a layer with `fixed_members`.

local neap = require "neap"
local scenario = require "neap.scenario"
local why = require "neap.why"

local NAMES = { "ann", "bob", "cho" }

local function send_next(self, m)
  self.sent = self.sent + 1
  self:broadcast("number", { n = self.sent, life = self.life })
  if self.repeats and not m then self:after("3s", send_next, { background = true }) end
end

-- Broadcasts a number in `open` and for each request. `got` lists the numbers by sender.
local counter = neap.layer "counter" {
  doc = "A test.", fixed_members = true, headers = { { "number", "n", "life" } },
  attrs = { neap.param { "repeats", default = false, doc = "Also sends every 3 s." } },
  open = function(self)
    if self.repeats then self:after("3s", send_next) end
    self.sent, self.got, self.lives = 1, {}, {}
    for _, name in ipairs(self.members) do self.got[name] = {} end
    self:broadcast("number", { n = 1, life = self:now() })
    self.life = self:now()
  end,
  each_down = send_next,
  on = {
    number = function(self, from, fields)
      assert(fields.life >= (self.lives[from] or 0), "an old incarnation after a new one")
      if fields.life ~= self.lives[from] then self.got[from] = {} end
      self.lives[from] = fields.life
      local got = self.got[from]
      assert(fields.n > (got[#got] or 0), "a duplicate, or out of order")
      table.insert(got, fields.n)
    end,
  },
}

local function stack_of(unicast, edit, repeats)
  return neap.stack(function(s)
    local base = s.stack "links" { "A test.", counter { members = NAMES, repeats = repeats },
      s.unicast(unicast or {}), s.ping {}, s.udp {} }
    return edit and s.extend(base, { edit(s) }) or base
  end)
end

-- Returns a condition that applies `test` to each sender's layer and the numbers received from it.
local function on_all_links(test)
  return function(members)
    for from, sender in pairs(members) do
      for to, receiver in pairs(members) do
        if not test(sender.counter, receiver.counter.got[from]) then
          return false, from .. " to " .. to
        end
      end
    end
    return true
  end
end

describe("unicast with fixed members", function()
  local sim, warnings

  local function join(name, stack)
    return neap.assert(sim:join("g", { name = name, stack = stack or stack_of(),
      on = { warning = function(warning) table.insert(warnings, warning.text) end } }))
  end

  local function send(member, count)
    for _ = 1, count do assert(member:send "") end
  end

  before_each(function() sim, warnings = neap.sim { seed = 1 }, {} end)
  after_each(function() sim:close() end)

  it("names both remedies if nothing tells the members", function()
    local ok, problem = pcall(function()
      join("ann", neap.stack(function(s)
        return s.stack "alone" { "A test.", s.unicast {}, s.ping {}, s.udp {} }
      end))
    end)
    assert.is_false(ok)
    assert.matches("fixed_members = true.*gms", problem)
  end)

  it("keeps the messages for a member that starts late", function()
    local ann = join "ann"
    send(ann, 2)
    sim:settle()
    assert.matches("link to bob has 3 unicasts waiting", tostring(why(ann)))
    sim:run "20min"
    local bob = join "bob"
    sim:settle()
    assert.same({ 1, 2, 3 }, bob.stack.counter.got.ann)
    assert.same({}, warnings)
  end)

  it("loses nothing in a long partition #slow", function()
    local ann, bob = join "ann", join "bob"
    sim:run "100ms"
    sim:partition({ "ann" }, { "bob" })
    send(ann, 2)
    sim:settle()
    assert.matches("unicasts #%d+..#%d+ to bob", tostring(why(ann)))
    sim:run "30min"
    sim:heal()
    sim:run "1s"
    assert.same({ 1, 2, 3 }, bob.stack.counter.got.ann)
  end)

  it("resets the link to a silent member, and resumes when it returns", function()
    local stack = stack_of { window_messages = 10 }
    local ann, bob, cho = join("ann", stack), join("bob", stack), join("cho", stack)
    sim:run "100ms"
    sim:partition({ "ann", "cho" }, { "bob" })
    for _ = 1, 60 do
      send(ann, 1)
      sim:run "1s"
      assert.is_true(ann.stack.unicast.unacked <= 11)
    end
    assert.equal(61, #cho.stack.counter.got.ann)
    assert.is_true(ann.stack.unicast.resets >= 4)
    assert.matches("resetting the link to bob", warnings[1])
    sim:heal()
    send(ann, 1)
    sim:run "1s"
    assert.equal(62, table.remove(bob.stack.counter.got.ann))
  end)

  it("does not reset a live link for a burst", function()
    local stack = stack_of { window_messages = 10 }
    local ann, bob = join("ann", stack), join("bob", stack)
    send(ann, 500)
    sim:settle()
    assert.equal(501, #bob.stack.counter.got.ann)
  end)

  it("does not take a short pause for an outage, whatever xmit_interval is", function()
    local stack = stack_of { window_messages = 10, xmit_interval = "10ms" }
    local ann, bob = join("ann", stack), join("bob", stack)
    sim:run "2s"
    sim:pause "bob"
    send(ann, 50)
    sim:run "1s"
    send(ann, 1)
    sim:run "1ms"
    sim:resume "bob"
    sim:run "5s"
    assert.equal(52, #bob.stack.counter.got.ann)
  end)

  it("does not take its own pause for the silence of a member", function()
    local stack = stack_of { window_messages = 10 }
    local ann, bob = join("ann", stack), join("bob", stack)
    join("cho", stack)
    sim:run "2s"
    send(ann, 50)
    sim:run "500us"
    sim:pause "ann"
    sim:run "6s"
    sim:resume "ann"
    send(ann, 1)
    sim:settle()
    assert.equal(52, #bob.stack.counter.got.ann)
    assert.equal(0, ann.stack.unicast.resets)
  end)

  it("loses only what was in flight at a restart in a partition", function()
    local ann = join "ann"
    join "bob"
    sim:settle()
    sim:partition({ "ann" }, { "bob" })
    send(ann, 1)
    sim:run "1s"
    sim:kill "bob"
    local bob = join "bob"
    sim:run "1min"
    send(ann, 2)
    sim:run "1s"
    sim:heal()
    sim:run "2s"
    assert.same({ 3, 4 }, bob.stack.counter.got.ann)
    assert.equal(1, ann.stack.unicast.resets)
  end)

  it("accepts a C layer that provides only `view`", function()
    assert.same("view", require("neap.stack.reference").layer("gms").provides)
    join("ann", "lan")
  end)

  describe("and a layer that sends everything in its header", function()
    local bulk = neap.layer "bulk" {
      doc = "A test.", fixed_members = true, headers = { { "data", "text" } },
      open = function(self) self.count = 0 end,
      each_down = function(self, m)
        local count, size = m.body:match "(%d+) of (%d+)"
        for _ = 1, tonumber(count) do self:send("bob", "data", { text = ("x"):rep(size) }) end
      end,
      on = { data = function(self) self.count = self.count + 1 end },
    }

    local stack

    local function start(unicast)
      stack = neap.stack(function(s)
        return s.stack "bulk" { "A test.", bulk { members = NAMES }, s.unicast(unicast or {}),
          s.ping {}, s.udp {} }
      end)
      local ann, bob = join("ann", stack), join("bob", stack)
      sim:run "100ms"
      return ann, bob
    end

    for _, size in ipairs { 100, 1000 } do
      it("paces messages of " .. size .. " bytes on a slow path #slow", function()
        sim:close()
        sim = neap.sim { seed = 1, mtu = "1472B", capacity = "1MB", queue = "64kB" }
        local ann, bob = start()
        ann:send("2000 of " .. size)
        sim:settle()
        assert.equal(2000, bob.stack.bulk.count)
        assert.is_true(ann.stack.unicast.xmit_rsps_sent < 500, ann.stack.unicast.xmit_rsps_sent)
      end)
    end

    it("counts the headers in the backlog of a dead member", function()
      local ann = start { window_bytes = "100kB" }
      sim:kill "bob"
      ann:send "100 of 10000"
      sim:settle()
      assert.equal(0, ann.stack.unicast.resets)
      ann:send "1 of 1"
      sim:settle()
      assert.equal(1, ann.stack.unicast.resets)
    end)

    it("sends the new address what the pacer has held back", function()
      local ann = start()
      sim:kill "bob"
      ann:send "200 of 10000"
      sim:settle()
      local bob = join("bob", stack)
      sim:run "1s"
      assert.is_true(bob.stack.bulk.count > 100)
    end)

    it("resets a live link only at the maximum backlog #slow", function()
      local ann, bob = start()
      ann:send "300000 of 0"
      sim:run "30s"
      assert.equal(300000, bob.stack.bulk.count)
      ann:send "7000 of 59000"
      sim:run "30s"
      assert.equal(1, ann.stack.unicast.resets)
      assert.matches("resetting the link to bob", warnings[1])
    end)
  end)

  it("is not misled by the late packets of an incarnation that it never knew", function()
    local ann = join "ann"
    local rule = sim:delay { from = "bob", by = "2s" }
    join "bob"
    sim:run "10ms"
    sim:kill "bob"
    sim:clear(rule)
    local bob = join "bob"
    for _ = 1, 300 do
      send(ann, 1)
      sim:run "10ms"
    end
    assert.equal(301, #bob.stack.counter.got.ann)
    assert.equal(0, ann.stack.unicast.resets)
  end)

  it("loses nothing after a restart that it has not noticed", function()
    local ann = join "ann"
    join "bob"
    sim:settle()
    sim:partition({ "ann" }, { "bob" })
    sim:kill "bob"
    local bob = join "bob"
    sim:run "1s"
    send(ann, 2)
    sim:run "1s"
    sim:heal()
    sim:settle()
    assert.same({ 2, 3 }, bob.stack.counter.got.ann)
    assert.equal(0, ann.stack.unicast.resets)
  end)

  it("frees the state of old incarnations #slow", function()
    local ann = join "ann"
    for _ = 1, 30 do
      local bob = join "bob"
      sim:run "1s"
      send(ann, 1)
      sim:run "1s"
      assert.equal(ann.stack.counter.sent, table.remove(bob.stack.counter.got.ann))
      sim:kill "bob"
      sim:run "30s"
    end
    assert.is_true(#ann.stack.unicast:windows() < 10)
  end)

  it("has a checker that notices a lost message", function()
    local stack = require("neap.stack.checkers").add_to(stack_of())
    local ann = join("ann", stack)
    join("bob", stack)
    sim:run "100ms"
    sim:partition({ "ann" }, { "bob" })
    send(ann, 1)
    sim:run "1ms"
    ann.stack.unicast:drop_sender "bob"
    sim:heal()
    send(ann, 1)
    sim:settle()
    assert.same({}, sim:violations()) -- The loss was reported as a reset.

    local lossy = neap.layer "lossy" { doc = "A test.", provides = "ucast_fifo ucast_reliable",
      requires_above = "members", each_up = function(self, m)
        self.count = (self.count or 0) + (m.from == "cho" and 1 or 0)
        if self.count ~= 2 or m.from ~= "cho" then self:pass_up(m) end
      end }
    stack = stack_of(nil, function(s) return s.before("unicast", lossy {}) end)
    stack = require("neap.stack.checkers").add_to(stack)
    sim:close()
    sim = neap.sim { seed = 1 }
    join("bob", stack)
    send(join("cho", stack), 2)
    sim:settle()
    assert.matches("cho's unicast #3 was delivered after a gap", sim:violations()[1])
  end)

  local EDITS = { udp = false, tcp = function(s) return s.over_tcp {} end }
  for _, name in ipairs { "udp", "tcp" } do
    it("delivers everything once and in order over " .. name .. " #slow", function()
      scenario { "links", stack = stack_of(nil, EDITS[name]), seeds = 60, report = false,
        search = { faults = "loss duplicate reorder jitter drop delay isolate cut pause" },
        eventually = on_all_links(function(sender, got) return #got == sender.sent end) }
    end)

    it("works again after restarts over " .. name .. " #slow", function()
      scenario { "restarts", stack = stack_of(nil, EDITS[name], true), seeds = 60, report = false,
        search = { faults = "loss duplicate reorder drop delay isolate pause restart" },
        eventually = on_all_links(function(sender, got) return got[#got] == sender.sent end) }
    end)
  end
end)
