-- Tests `on`, self:send, self:broadcast, `fixed_members` and `durable` of Lua layers.

local expect = require "support.expect"
local neap = require "neap"
local scenario = require "neap.scenario"
local why = require "neap.why"

local fails, has = expect.fails, expect.has
local sim, log, layers, problems

local function note(self, from, fields)
  table.insert(log, ("%s>%s:%d"):format(from, self:name_of(self:address()), fields.n))
end

local function define(changes)
  local definition = { doc = "A test.", fixed_members = true,
    headers = { { "note", { "n", "clong" } } }, on = { note = note },
    open = function(self) layers[self:name_of(self:address())] = self end,
    ops = { call = { doc = "Calls f.", run = function(self, f) return f(self) end } } }
  for key, value in pairs(changes or {}) do definition[key] = value or nil end
  return neap.layer "subject"(definition)
end

local function stack_of(layer, members)
  return neap.stack(function(s)
    return s.stack "test" { "A test.", layer { members = members }, s.ping {}, s.udp {} }
  end)
end

local function join(name, stack, group)
  local function report(problem) table.insert(problems, problem.text or tostring(problem)) end
  return neap.assert(sim:join(group or "g", { name = name, stack = stack, on = { error = report,
    warning = report, message = function(m) table.insert(log, name .. ":" .. m.body) end } }))
end

local function pair(changes)
  local layer = define(changes)
  local ann = join("ann", stack_of(layer, { "bob", "ann" }))
  local bob = join("bob", stack_of(layer, "ann, bob"))
  sim:run "1s"
  return ann, bob, layer
end

local function run(time)
  sim:run(time)
  return table.concat(log, " ")
end

describe("a protocol layer", function()
  before_each(function()
    sim, log, layers, problems = neap.sim { latency = "1ms", sync_time = "50ms" }, {}, {}, {}
  end)
  after_each(function() sim:close() end)

  it("rejects an inconsistent definition", function()
    fails("did you mean 'note'", define, { on = { note = note, nots = note } })
    fails("on.note must be a function", define, { on = {} })
    fails("'on' needs named headers", define, { headers = false })
    fails("fixed_members defines self.name", define, { attrs = { neap.gauge { "name" } } })
    fails("initial values by name", define, { durable = { "term" } })
    fails("self.members is set by Neap", define, { durable = { members = {} } })
    fails("durable.f: cannot serialize a function", define, { durable = { f = print } })
    fails("durable.t has a metatable", define, { durable = { t = setmetatable({}, {}) } })
  end)

  it("rejects invalid members, and a stack without discovery", function()
    local layer = define()
    fails("subject.members is empty", join, "ann", stack_of(layer))
    fails("has 'ann' twice", join, "ann", stack_of(layer, "ann,ann"))
    fails("lacks this member, 'ann'", join, "ann", stack_of(layer, "bob"))
    fails("discovery", join, "ann", function(s) return s.stack "x" { "X.", layer {}, s.udp {} } end)
  end)

  it("orders the members alike everywhere", function()
    pair()
    for rank, name in ipairs { "ann", "bob" } do
      local self = layers[name]
      assert.same({ { "ann", "bob" }, name, 2, rank, 2 },
        { self.members, self.name, self.majority, self:rank(), self:rank "bob" })
      assert.is_nil(self:rank "eve" or self:rank(nil))
    end
  end)

  it("broadcasts from `open`, also to itself and to a member that starts later", function()
    pair { open = function(self) self:broadcast("note", { n = self:rank() }) end }
    table.sort(log)
    assert.same({ "ann>ann:1", "ann>bob:1", "bob>ann:2", "bob>bob:2" }, log)
  end)

  it("suggests the member, kind or field that was meant", function()
    pair()
    local self = layers.ann
    fails("send: unknown member 'bobb' (did you mean 'bob'?)", self.send, self, "bobb", "note")
    fails("did you mean 'note'", self.broadcast, self, "nots")
    fails("no field 'nn'", self.send, self, "bob", "note", { nn = 1 })
  end)

  it("gives `up` only the other messages, and handles its own even if `up` stops", function()
    local ann = pair { up = function(_, batch)
      local iterator, state = batch:each()
      local m = iterator(state)
      if m then table.insert(log, m.body) end
    end }
    ann.subject:call(function(self)
      self:send("bob", "note", { n = 1 })
      self:pass_down(self:new { to = "bob", body = "plain" })
      self:send("bob", "note", { n = 2 })
    end)
    assert.equal("ann>bob:1 plain ann>bob:2", run "1s")
  end)

  it("drops the messages of a member that is not listed", function()
    local _, _, layer = pair()
    join("eve", stack_of(layer, "ann,eve")).subject:call(function(self) self:broadcast "note" end)
    assert.equal("eve>eve:0", run "1s")
    has(problems[1], "'eve', which is not in 'members' (1 so far)")
  end)

  for _, id in ipairs { false, 3000 } do
    it("drops the messages of a member with another list, with id " .. tostring(id), function()
      local layer = define { headers = { { "note", "n", id = id or nil } } }
      join("ann", stack_of(layer, "ann,bob"))
      join("bob", stack_of(layer, "ann,bob,cho")).subject:call(function(self)
        for n = 1, 7 do self:send("ann", "note", { n = n }) end
      end)
      assert.equal("", run "1s")
      assert.equal(3, #problems, table.concat(problems, "\n"))
      has(problems[3], "subject: dropped a message from 'bob', whose 'members' differ")
    end)
  end

  for _, on in ipairs { false, { note = note } } do
    it("that is optional ignores other headers" .. (on and ", with `on`" or ""), function()
      local channel
      for _, name in ipairs { "ann", "bob" } do
        local fields = name == "ann" and { { "v", "view" }, { "a", "addr" }, "n" } or {}
        local layer = define { fixed_members = false, on = on, optional = true,
          headers = { { "note", unpack(fields) } } }
        channel = join(name, function(s) return s.extend("lan", { s.before("frag", layer {}) }) end)
        sim:run "3s"
      end
      sim:trace { print = function() end }
      channel.subject:call(function(self)
        self:send("ann", "note")
        self:send("ann", "note", {}, { body = ("x"):rep(100000) })
      end)
      channel:send("later", { to = "ann" })
      assert.equal("ann:later", run "1s")
      assert.same({}, problems)
    end)
  end

  it("works with views", function()
    local layer = define { fixed_members = false, durable = { x = 0 } }
    local function stack(s) return s.extend("lan", { s.before("gms", layer {}) }) end
    local ann = join("ann", stack)
    sim:run "3s"
    join("bob", stack)
    sim:run "3s"
    ann.subject:call(function(self) self:broadcast("note", { n = self:rank() }) end)
    assert.equal("ann>ann:1 ann>bob:1", run "1s")
    fails("did you mean 'bob'", layers.ann.send, layers.ann, "bobb", "note")
  end)

  it("loses no message of another layer when it is removed during a sync", function()
    local layer = define { fixed_members = false, on = false, headers = false, durable = { x = 0 } }
    local ann = join("ann", stack_of(layer))
    ann.subject:call(function(self)
      self.x = 1
      self:pass_up(self:new { body = "own" })
    end)
    ann:send "waits"
    assert.equal("", run "5ms")
    neap.assert(ann.stack:remove "subject")
    assert.equal("ann:waits", run "1s")
  end)

  it("uses the new handlers after a reload, but refuses other durable fields", function()
    local reload = require "neap.layer.reload"
    local ann = pair()
    local world = require("neap.runtime.introspect").world(ann)
    reload.adopt(world, define { on = { note = function() log[1] = "new" end } }.class)
    ann.subject:call(function(self) self:send("bob", "note") end)
    assert.equal("new", run "1s")
    fails("the durable fields of", reload.adopt, world, define { durable = { x = 0 } }.class)
  end)

  it("gets its members from a scenario, which ends in spite of heartbeats", function()
    local function beat(self)
      table.insert(self.log, self:now())
      self:broadcast "note"
      self:after("100ms", beat)
    end
    local layer = define { open = beat, durable = { log = {} } }
    scenario { "heartbeats", seeds = 1, members = { "x", "y" }, schedule = {},
      stack = stack_of(layer), stacks = { y = stack_of(layer) },
      eventually = { heard = function() return table.concat(log):find "y>x" end } }
  end)

  describe("with durable fields", function()
    local function durable_pair() return pair { durable = { x = 0, t = { a = { 1 }, b = 2 } } } end

    it("keeps those of each group apart", function()
      local stack, long = stack_of(define { durable = { x = 0 } }, "ann"), ("g"):rep(62)
      for round = 0, 1 do
        for _, group in ipairs { "a/b", "a b", long .. "1", long .. "2" } do
          local ann = join("ann", stack, group)
          assert.equal(round, layers.ann.x)
          ann.subject:call(function(self) self.x = self.x + 1 end)
          sim:run "200ms"
          ann:close()
        end
      end
    end)

    it("lets no view change overtake the messages that wait #slow", function()
      local function count(method)
        return function(self, m)
          self.n = self.n + 1
          self[method](self, m)
        end
      end
      local layer = neap.layer "subject" { doc = "A test.", durable = { n = 0 },
        each_up = count "pass_up", each_down = count "pass_down" }
      assert.same({}, scenario.conformance { layer {}, stacks = { "vsync" } }.rejected)
    end)

    it("holds all output, in order, until a change is durable", function()
      local ann = durable_pair()
      ann.subject:call(function(self)
        local fields = { n = 1 }
        self:send("bob", "note", fields)
        self:pass_up(self:new { body = "up" })
        self:warn "an event does not release them"
        fields.n, self.t.a[1] = 7, 7
      end)
      ann:send "later"
      assert.equal("", run "10ms")
      has(tostring(why(ann)), "holds 3 messages until the disk has synced")
      assert.equal("ann:up ann:later ann>bob:1 bob:later", run "1s")
      assert.same({ 1 }, layers.bob.t.a)
      ann:send "at once"
      has(run "5ms", "at once")
    end)

    it("makes sim:settle wait for output behind the sync of a heartbeat", function()
      local ann = durable_pair()
      layers.ann:after("1ms", function(self) self.x = 1 end, { background = true })
      sim:run "5ms"
      ann:send "x"
      sim:settle()
      assert.same({ "ann:x", "bob:x" }, log)
    end)

    it("restores every kind of change, also without a message", function()
      durable_pair()
      for _, change in ipairs {
        function(self) self.t.a[2] = { false } end,
        function(self) self.t.b, self.t[("k"):rep(300)] = nil, 2ULL ^ 63 end,
        function(self) self.t.a[2][1] = nil end,
        function(self) self.x, self.t = self.t, false end,
        function(self) self.x, self.t = nil, { [false] = 1, 0.1 } end,
        function(self) self.t = {} end,
      } do
        local old = layers.ann
        old:after("1ms", change)
        sim:run "200ms"
        sim:restart("ann", { silent = true })
        sim:run "10ms"
        assert.is_false(old == layers.ann)
        assert.same({ old.x, old.t }, { layers.ann.x, layers.ann.t })
      end
    end)

    it("stores the fields of a received header", function()
      local ann = pair { durable = { last = false },
        on = { note = function(self, _, fields) self.last = fields end } }
      ann.subject:call(function(self) self:send("bob", "note", { n = 7 }) end)
      sim:run "1s"
      sim:restart "bob"
      sim:run "1s"
      assert.equal(7, layers.bob.last.n)
    end)

    it("keeps all changes of a callback or none in a crash", function()
      durable_pair()
      local lost = 0
      for n = 1, 20 do
        layers.ann:after("1ms", function(self) self.x, self.t.b = n, n + 2 end)
        sim:run "5ms"
        sim:restart("ann", { silent = true })
        sim:run "5ms"
        assert.equal(layers.ann.x + 2, layers.ann.t.b)
        if layers.ann.x ~= n then lost = lost + 1 end
      end
      assert.is_true(lost > 0 and lost < 20)
    end)

    for _, case in ipairs {
      { "No space left", 1, fault = "write" }, { "Input/output error", 1, fault = "sync" },
      { "self.x.f: cannot serialize a function", { f = print } },
      { "self.x.log[1] has a metatable", { log = { setmetatable({}, {}) } } },
      { "wait for the disk", 1, count = 100001, tag = " #slow" },
    } do
      it("stops and sends nothing after: " .. case[1] .. (case.tag or ""), function()
        durable_pair()
        if case.fault then sim:fail_disk("ann", case.fault) end
        layers.ann:after("1ms", function(self)
          for _ = 1, case.count or 1 do self:send("bob", "note") end
          self.x = case[2]
        end)
        assert.equal("", run "1s")
        has(table.concat(problems), case[1])
      end)
    end
  end)
end)
