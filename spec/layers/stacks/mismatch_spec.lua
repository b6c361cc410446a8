-- Members whose layers differ refuse each other, and say why. pairs_spec.lua tries all variants.

local dissect = require "neap.wire.dissect"
local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local has = expect.has

local function edited(base, edit)
  return neap.stack(function(s) return s.extend(base, { "A variant.", edit(s) }) end)
end

local function without(base, name)
  return edited(base, function(s) return s.remove(name) end)
end

-- Returns `base` with a layer that adds a header, directly above the layer `below`.
local function with_stamp(base, below, definition)
  definition = definition or {}
  definition.doc, definition.headers = "Stamps.", definition.headers or { { "stamp" } }
  definition.each_down = function(self, m) self:pass_down(self:put(m, {})) end
  local layer = neap.layer "stamp"(definition)
  return edited(base, function(s) return s.before(below, layer {}) end)
end

local function one_line(answer) return (tostring(answer):gsub("%s+", " ")) end

describe("members with different layers", function()
  local g
  after_each(function() g.sim:close() end)

  -- Asserts that bob cannot join ann, and that both explain it with `difference`.
  local function assert_refused(first, second, difference, network)
    g = group.empty { stack = first, latency = "1ms" }:form { "ann" }
    g.sim:set(network or {})
    local joined, code, detail =
      g:call(function() return neap.join("chat", { stack = second, name = "bob" }) end)
    assert.same({ nil, "refused" }, { joined, code })
    has(detail, difference)
    g:run "5s"
    has(table.concat(g.warnings, "\n"), "cannot share a group with bob", difference)
    has(one_line(why(g.ann)), difference)
    assert.same({ "ann" }, g.ann:view().members)
  end

  for _, stack in ipairs { "lan", "tcp", "secure" } do
    it("refuse a joiner without frag on " .. stack .. " #slow", function()
      assert_refused(stack, without(stack, "frag"), "incompatible stacks: bob lacks frag")
    end)
  end

  it("name the layers despite loss", function()
    assert_refused("lan", without("lan", "mfc"), "bob lacks mfc", { loss = 0.2 })
  end)

  it("refuse a joiner whose layers above flush differ", function()
    assert_refused("total", "vsync", "incompatible stacks: bob lacks sequencer")
  end)

  for _, base in ipairs { "lan", "vsync" } do
    it("refuse another version of a layer on " .. base, function()
      local old = with_stamp(base, "rsvp")
      assert_refused(old, with_stamp(base, "rsvp", { headers = { { "stamp", { "n", "u8" } } } }),
        "have different headers for stamp")
    end)

    it("refuse other fields under the same header id on " .. base, function()
      local function version(type)
        return with_stamp(base, "rsvp", { headers = { { "stamp", id = 3001, { "n", type } } } })
      end
      assert_refused(version "u8", version "u32", "have different headers for stamp")
    end)
  end

  it("name each of several joiners that the flush refuses at once", function()
    g = group.new { names = { "ann" }, stack = "total" }
    for _, name in ipairs { "bob", "cho" } do
      g.sim:spawn(function() neap.join("chat", { stack = "vsync", name = name }) end)
    end
    g:run "30s"
    has(table.concat(g.warnings, "\n"), "bob lacks sequencer", "cho lacks sequencer")
  end)

  it("answer repeated requests for the signature at a limited rate", function()
    g = group.bare { names = { "ann" }, log = 10 }
    g:join("bob", { stack = with_stamp("bare", "udp") }):send("bob", 1, 1):run "1s"
    local request, sent = g.sim:log()[#g.sim:log() - 1].bytes, g.bob.udp.packets_sent
    for _ = 1, 50 do g.sim:inject { from = "ann", to = "bob", bytes = request } end
    assert.equal(sent + 1, g:run("1s").bob.udp.packets_sent)
  end)

  it("refuse the same layers in another order", function()
    assert_refused(with_stamp("lan", "rsvp"), with_stamp("lan", "frag"), " has it below")
  end)

  it("let a joiner pass over a larger group with other layers", function()
    g = group.empty { stack = "lan" }
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:form({ "ann", "bob" }):join("cho", { stack = "state" }):run "2s"
    g.sim:heal()
    g:join("dee", { stack = "state" }):run "30s"
    g:agree { "ann", "bob" }
    g:agree { "cho", "dee" }
  end)

  it("warn once about each other while they stay apart", function()
    g = group.empty { stack = "lan" }
    g.sim:partition({ "ann" }, { "bob" })
    g:form({ "ann" }):join("bob", { stack = without("lan", "rsvp") }):run "2s"
    g.sim:heal()
    g:run "5min"
    table.sort(g.warnings)
    assert.same({ "udp: cannot share a group with ann: incompatible stacks: bob lacks rsvp",
      "udp: cannot share a group with bob: incompatible stacks: bob lacks rsvp" }, g.warnings)
    has(one_line(why(g.bob)), "bob lacks rsvp")
    assert.is_true(g.ann.udp.dropped_other_stack > 0)
  end)

  it("ignore each other without discovery, from the first message on", function()
    g = group.bare { names = { "ann" } }:join("bob", { stack = with_stamp("bare", "udp") })
    g:send("bob", 1, 3):send("ann", 4, 6):run "1s"
    assert.same({ "4 5 6", "1 2 3" }, { g:received "ann", g:received "bob" })
    has(table.concat(g.warnings, "\n"), "cannot share a group with bob", "ann lacks stamp")
  end)

  it("name a dropped header at a limited rate, even if the sender hears nothing", function()
    g = group.bare { names = { "ann" } }
    g:join("bob", { stack = edited("bare", function(s) return s.before("udp", s.fifo {}) end) })
    g.sim:drop { from = "ann", to = "bob" }
    for _ = 1, 15 do g:send("bob", 1, 10):run "1s" end
    assert.equal(2, #g.warnings)
    has(g.warnings[1], "udp: dropping messages from " .. g.bob.address, "(fifo)")
  end)

  it("do not deliver the messages of a subgroup whose layers above flush differ", function()
    g = group.empty { stack = without("vsync", "merge") }
    g.sim:partition({ "ann" }, { "bob" })
    g:form({ "ann" }):join("bob", { stack = with_stamp(g.stack, "rsvp") }):run "2s"
    g.sim:heal()
    g:send("bob", 1, 3, { reliable = false }):send("bob", 4, 6):run "5s"
    assert.equal("", g:received "ann")
  end)

  it("count a signature that is cut short", function()
    g = group.bare { names = { "ann" }, log = 10 }
    g:join("bob", { stack = with_stamp("bare", "udp") }):send("bob", 1, 1):run "1s"
    local packet = dissect.packet(g.sim:log()[#g.sim:log()].bytes)
    packet.messages[1].body = packet.messages[1].body:sub(1, -2)
    g.sim:inject { from = "bob", to = "ann", bytes = (dissect.encode(packet)) }
    assert.equal(1, g:run("1s").ann.udp.bad_value)
  end)
end)

describe("a member may lack", function()
  local g
  after_each(function() g:close() end)

  it("an optional layer, and does not deliver the layer's own messages", function()
    local stack = with_stamp("lan", "rsvp", { optional = true, on = { stamp = function() end },
      ops = { greet = { doc = "Greets.", run = function(self, body)
        self:broadcast("stamp", {}, { body = body })
      end } } })
    g = group.new { names = { "ann" } }:join("bob", { stack = stack }):run "2s"
    g.bob.stamp:greet "hello"
    g.bob.stamp:greet(("x"):rep(100000))
    g:send("bob", 1, 3):run "1s"
    assert.equal("1 2 3", g:received "ann")
    assert.same({}, g.warnings)
  end)

  it("an optional layer, or have it on the other side of the sequencer", function()
    local layer = neap.layer "greeter" { doc = "Greets.", optional = true,
      headers = { { "hello" } }, on = { hello = function() end },
      ops = { greet = { doc = "Greets.", run = function(self) self:broadcast("hello", {}) end } } }
    g = group.new { names = { "ann" }, stack = "total" }
    for _, case in ipairs { { "bob", "after" }, { "cho", "before" } } do
      local stack = edited("total", function(s) return s[case[2]]("sequencer", layer {}) end)
      g:join(case[1], { stack = stack }):run "2s"
    end
    g.bob.greeter:greet()
    g.cho.greeter:greet()
    for n, name in ipairs { "bob", "cho", "ann", "bob", "cho" } do g:send(name, n, n):run "10ms" end
    for _, name in ipairs { "ann", "bob", "cho" } do
      assert.equal(group.sequence(5), g:received(name))
    end
  end)

  it("an optional layer, whose multicasts stay behind the sender's earlier ones", function()
    local seen = {}
    local function note(self, word) seen[self] = (seen[self] or "") .. word .. " " end
    local layer = neap.layer "marker" { doc = "Marks.", optional = true, headers = { { "mark" } },
      on = { mark = function(self) note(self, "mark") end },
      each_up = function(self, m)
        if not m.to and m.body == "data" then note(self, "data") end
        self:pass_up(m)
      end,
      ops = { mark = { doc = "Marks.", run = function(self) self:broadcast("mark", {}) end } } }
    local stack = edited("total", function(s) return s.before("sequencer", layer {}) end)
    g = group.new { names = { "ann", "bob", "cho" }, stack = stack }
    g:join("dee", { stack = "total" }):run "2s"
    local rule = g.sim:drop { from = "ann", layer = "sequencer" }
    for _ = 1, 2 do
      assert(g.bob:send "data")
      g:run("1ms").bob.marker:mark()
      g:run "1ms"
    end
    g.sim:clear(rule)
    g:run "2s"
    local orders = {}
    for _, order in pairs(seen) do table.insert(orders, order) end
    local expected = "data mark data mark "
    assert.same({ expected, expected, expected }, orders)
    assert.equal(0, g.dee.sequencer.waiting)
  end)

  it("an optional layer, whose messages reach no application even without a header", function()
    local layer = neap.layer "greeter" { doc = "Greets.", optional = true,
      ops = { greet = { doc = "Greets.", run = function(self)
        self:pass_down(self:new { body = "0" })
      end } } }
    local stack = edited("total", function(s) return s.before("sequencer", layer {}) end)
    g = group.new { names = { "ann", "bob" }, stack = stack }
    g.bob.greeter:greet()
    assert.equal("1", g:run("1ms"):send("bob", 1, 1):run("1s"):received "ann")
  end)

  it("a checker with a header", function()
    g = group.new { names = { "ann" } }
    g:join("bob", { stack = edited("lan", function(s)
      return s.before("frag", s.check_frag {}), s.before("unicast", s.check_fifo {})
    end) }):run "2s"
    g:send("bob", 1, 3):run("1s"):send("ann", 4, 6):run "1s"
    assert.same({ group.sequence(6), group.sequence(6) }, { g:received "ann", g:received "bob" })
  end)

  for base, name in pairs { lan = "ann", state = "cho", tcp = "ann" } do
    it("fd_all, and is excluded only when it hangs, on " .. base .. " #slow", function()
      local detector = neap.layer "trusting" { doc = "Suspects nobody.", provides = "suspicion" }
      local stack = edited(base, function(s)
        return s.before("fd_all", detector {}), s.remove "fd_all"
      end)
      g = group.empty { stack = base }
      for _, each in ipairs { "ann", "bob", "cho" } do
        g:join(each, { stack = each == name and stack or nil }):run "2s"
      end
      g:run "5min"
      assert.equal(2, g.bob:view().number)
      assert.same({ 0, {} }, { g.bob.fd_all.suspects, g.warnings })
      g:kill(name):wait({ "bob", name == "ann" and "cho" or "ann" }, 15e9)
    end)
  end
end)
