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
    assert.matches("link to bob is not established; it has 3 unicasts", tostring(why(ann)))
    sim:run "20min"
    local bob = join "bob"
    sim:settle()
    assert.same({ 1, 2, 3 }, bob.stack.counter.got.ann)
    assert.same({}, warnings)
  end)

  it("loses nothing in a long partition", function()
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
  end)

  it("frees the state of old incarnations", function()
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
