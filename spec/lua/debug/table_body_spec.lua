-- The tools show a table that a message carries, and accept one wherever they take a body.

local C = require "neap.base.cdef"
local build = require "support.build"
local expect = require "support.expect"
local generate = require "neap.wire.wireshark.generate"
local neap = require "neap"
local group = require "support.group"
local quantity = require "neap.base.quantity"
local replay = require "neap.sim.replay"
local sample = require "support.fixtures.sample_report"
local scenario = require "neap.scenario"
local schedule = require "neap.sim.schedule"
local serialize = require "neap.base.serialize"
local wire_format = require "neap.wire.format"

local at, has = scenario.at, expect.has

local ORDER, TEXT = { item = "bolt", count = 12 }, "{count=12 item=bolt}"
local AT_REPL = '{ count = 12, item = "bolt" }'
local BYTES = serialize.to_body(ORDER)
local TIMED = { ttl = quantity.time(5e9) }

local LAYER = [[
return require("neap").layer "relay" {
  doc = "Carries a body in a header.", fixed_members = true, headers = { { "data", "body" } },
  each_down = function(self, m)
    self.last = m.body
    self:broadcast("data", { body = m.body })
  end,
  on = { data = function(self, from, h) self:pass_up(self:new { from = from, body = h.body }) end },
}
]]
local relay = assert(loadstring(LAYER))()
local function relay_stack(s) return s.stack "test" { "Test.", relay {}, s.ping {}, s.udp {} } end

local function repl(arguments, input)
  local output, status = build.run(("$LIMIT %s repl %s < %s"):format(build.neap, arguments,
    build.quote(build.write("tables/input.txt", input))))
  assert.equal(0, status, output)
  return output
end

describe("the text of a table", function()
  it("is one short line without control characters", function()
    assert.equal(TEXT, wire_format.table_body(BYTES))
    local long = {}
    for n = 1, 1000 do long[n] = n end
    for _, value in ipairs { long, { ("x"):rep(5000) }, { ["\n"] = "\27[2J", "\194\155\255" } } do
      local text = wire_format.table_body(serialize.to_body(value))
      assert.matches("^{[ -~]+}$", text)
      assert.is_true(#text < 100, text)
    end
  end)

  it("is absent for text, and for a malformed body, also in Wireshark", function()
    local source = generate.modules() .. 'return require "neap.wire.format"'
    local in_dissector = assert(loadstring(source))()
    for _, format in ipairs { wire_format, in_dissector } do
      local message = { type = "bytes", flags = 0, body = BYTES }
      assert.equal("bytes 33 " .. TEXT, format.body({}, message))
      message.flags = C.NEAP_LITERAL
      assert.matches("^bytes 33 c14c7561", format.body({}, message))
      for _, body in ipairs { "", "T0:", "\193Lua", "\193Luad1;", BYTES:sub(1, -2),
        BYTES .. "n" } do
        assert.is_nil(format.table_body(body))
      end
    end
  end)

  it("has the entries that a packet buffer has kept", function()
    local function shortened(value)
      local body = serialize.to_body(value)
      return wire_format.table_body(body:sub(1, 48) .. ("\0"):rep(#body - 48))
    end
    assert.equal("{a=1 b=2 ...}", shortened { a = 1, b = 2, c = ("x"):rep(100), d = 4 })
    assert.equal("{...}", shortened { ("x"):rep(100) })
  end)
end)

describe("a table as a message #once", function()
  it("appears at the REPL, in ladders, in follow and in a replay #slow", function()
    local path = build.write("tables/session.run", "")
    local output = repl("", ([[
      ann:send { item = "bolt", count = 12 }; run "10ms"
      ladder()
      follow { from = "ann", body = { count = 12, item = "bolt" } }
      record %q
    ]]):format(path))
    has(output, "bob < ann: " .. AT_REPL)
    has(output, "nakack msg seqno=1, 33 B " .. TEXT)
    has(output, "ann#1, to all, 33 B: " .. TEXT)
    has(build.run(("%s replay %s --repl --stop %s < %s"):format(build.neap, path,
      build.quote 'member = "bob", layer = "nakack", header = "nakack", type = "msg", from = "ann"',
      build.write("tables/input.txt", "run '10ms'\n"))), "bob < ann: " .. AT_REPL)
  end)

  it("is not what the tools make of a string with the same bytes #slow", function()
    local path = build.write("tables/literal.run", "")
    local output = repl("", ([[
      stop.when { member = "bob", layer = "app", direction = "up", times = 1 }
      ann:send "\193LuaT1:s5:countd12;"; run "10ms"
      held()
      run "10ms"
      ladder()
      follow { from = "ann", body = "\193LuaT1:s5:countd12;" }
      record %q
    ]]):format(path))
    assert.is_nil(output:find "count ?= ?12", output)
    assert.matches("bob < ann: [^\n]*LuaT1:s5:countd12;", output)
    assert.matches("ann#1, to all, 19 B: [^\n]*LuaT1:s5:countd12;", output)
    assert.matches("bob < ann: [^\n]*LuaT1:s5:countd12;",
      build.run(("%s replay %s --repl --stop %s < %s"):format(build.neap, path,
        build.quote 'member = "bob", layer = "nakack", type = "msg", from = "ann", times = 1',
        build.write("tables/input.txt", "run '1s'\n"))))
  end)

  it("appears among the held messages #slow", function()
    has(repl("", [[
      stop.when { member = "bob", layer = "app", direction = "up", times = 1 }
      ann:send { item = "bolt", count = 12 }; run "10ms"
      held()
    ]]), "  " .. TEXT .. "\n")
  end)

  it("appears in the messages that a layer holds", function()
    local holder = neap.layer "table_holder" { doc = "Keeps a message.",
      each_down = function(self, m) self.kept = self:hold(m) end }
    local sim = neap.sim {}
    local ann = sim:join("group", { name = "ann",
      stack = function(s) return s.stack "test" { "Test.", holder {}, s.udp {} } end })
    ann:send(ORDER)
    sim:run "10ms"
    assert.same(ORDER, ann.table_holder.kept.body)
    sim:close()
  end)

  it("appears in a report #slow", function()
    local sim, members = sample.group(sample.options { report = true })
    members.ann:send(ORDER)
    sim:run "10ms"
    has(require("dkjson").encode((sample.page_data(sim))), '"' .. TEXT .. '"')
    sim:close()
  end)

  it("appears in a header field, in a ladder", function()
    local sim = neap.sim { log = 100 }
    local with = { relay = { members = "ann bob" } }
    local ann = sim:join("group", { stack = relay_stack, name = "ann", with = with })
    sim:join("group", { stack = relay_stack, name = "bob", with = with })
    sim:run "1s"
    ann:send(ORDER)
    sim:run "10ms"
    has(sim:ladder(), "relay data body=" .. TEXT)
    sim:close()
  end)

  it("is printed as a table in manual mode, in a schedule that runs #slow", function()
    build.write("tables/relay.lua", LAYER)
    local stack = build.write("tables/stack.lua",
      'return stack "relay" { "A test.", relay {}, ping {}, udp {} }')
    local output = repl(stack .. " --manual",
      'ann:send { item = "bolt", count = 12 }\ndeliver(1)\nschedule()\n')
    has(output, "ann -> bob  data body=" .. TEXT)
    has(output, '{ "send", "ann", { count = 12, item = "bolt" } }')
    has(output, '{ body = { count = 12, item = "bolt" } }')
    local options = assert(loadstring("return { " .. output:match "manual = .*end," .. " }"))()
    options[1], options.stack, options.report = "tables", relay_stack, false
    function options.eventually(members) return (members.bob.received[1] or {}).count == 12 end
    assert.is_nil((scenario.try(options)))
  end)
end)

describe("a table as the body of a rule or filter", function()
  -- The fields `name`, 1 and 2 make it look like a channel and a range.
  local function order(size, first, last)
    return { first, 2, blob = ("x"):rep(size), name = "a\0b", z = { last, TIMED } }
  end

  for stack, size in pairs { lan = 0, secure = 3000, jgroups_udp_new = 130000 } do
    it(("selects only an equal message of %d bytes on %s #slow"):format(size, stack), function()
      local g, traced = group.new { stack = stack }, 0
      local body = order(size, 1, 1)
      local rules = { g.sim:drop { to = "bob", body = body, times = 1 },
        g.sim:delay { to = "cho", body = body, by = "1ms", times = 1 } }
      g.sim:trace { member = "bob", layer = "app", body = body,
        print = function() traced = traced + 1 end }
      g.sim:stop_when { member = "bob", layer = "nakack", body = body, times = 1 }
      -- Between them, these have every fragment of the wanted message.
      g.ann:send(order(size, 0, 1))
      g.ann:send(order(size, 1, 0))
      g.cho:send(order(size, 1, 0))
      assert.is_true(g.sim:run "1s")
      assert.same({ 0, 0, 0 }, { g.sim:hits(rules[1]), g.sim:hits(rules[2]), traced })
      g.ann:send(body)
      assert.equal("stopped", select(2, g.sim:run "2s"))
      g.sim:run "2s"
      assert.same({ 1, 1, 1 }, { g.sim:hits(rules[1]), g.sim:hits(rules[2]), traced })
      assert.equal(4, #g.bodies.bob)
    end)
  end

  it("is replayed, also if it has a duration or was refused", function()
    local sim, got = neap.sim { record = true }, {}
    local on = { message = function(msg) table.insert(got, msg.value) end }
    local ann = sim:join("group", { stack = "bare", name = "ann" })
    sim:join("group", { stack = "bare", name = "bob", on = on })
    for _, method in ipairs { "drop", "inject" } do
      expect.fails(method .. ": body.f: cannot serialize a function", sim[method], sim,
        { from = "ann", body = { f = print } })
      expect.fails("got function", sim[method], sim, { from = "ann", body = print })
    end
    expect.fails("drop: option 'body' must be a string or a table", sim.drop, sim, { body = 5 })
    expect.fails("'body' must be a string or a table", sim.trace, sim, { body = 5 })
    expect.fails("drop: a rule has no 'where'", sim.drop, sim, { where = print })
    sim:drop { to = "bob", body = TIMED, times = 1 }
    sim:stop_when { member = "bob", layer = "app", body = ORDER, times = 1 }
    has(sim:stops()[1].when, "body = " .. TEXT)
    ann:send(TIMED)
    sim:run "10ms"
    sim:inject { from = "ann", to = "bob", body = ORDER }
    sim:run "10ms"
    sim:held_edit(1, { body = { TIMED } })
    sim:inject { from = "ann", to = "bob", body = TIMED }
    sim:run "10ms"
    assert.same({ { TIMED }, TIMED }, got)
    local path = build.write("tables/rules.run", "")
    sim:record(path)
    local player = replay.open(replay.read(path))
    player:play()
    assert.same({ sim:hash(), 1 }, { player.sim:hash(), player.sim:hits(1) })
    player.sim:close()
    sim:close()
  end)

  it("is printed in a step that matches the same bytes again", function()
    for _, body in ipairs { ORDER, TIMED } do
      local step = assert(loadstring("return " .. schedule.text { "drop", { body = body } }))()
      assert.equal(serialize.to_body(body), serialize.to_body(step[2].body))
    end
  end)
end)

describe("a scenario with tables #once", function()
  local function fail(options)
    options[1], options.members, options.report = "tables", { "ann", "bob" }, false
    local failure = assert(scenario.try(options))
    os.remove(failure.recording)
    os.remove(failure.text:match "NEAP_CASE=(%S+)")
    return (failure.text:gsub("%s+", " ")), failure
  end

  it("lists them in `received`, and shows them in its story", function()
    local text = fail { stack = relay_stack, schedule = { at "0ms" { "send", "ann", ORDER } },
      never = function(members) return (members.bob.received[1] or {}).item == "bolt" end }
    has(text, "is asked to send " .. TEXT)
    has(text, "last=" .. TEXT)
    has(text, ("gets data body=%s from ann: passes up %s"):format(TEXT, TEXT))
  end)

  it("checks a workload #slow", function()
    has(fail { stack = relay_stack, workload = "broadcast", schedule = {
      { "send", "ann", ORDER }, { "send", "bob", { count = 12, item = "bolt" } } } },
      TEXT .. " is sent twice")
  end)

  it("shrinks to the sends that a condition expects #slow", function()
    local _, failure = fail { stack = "bare",
      schedule = { { "pause", "bob" }, { "send", "ann", { 1 } }, at "5ms" { "resume", "bob" },
        at "10ms" { "cut", { from = "ann", to = "bob" } }, at "20ms" { "send", "ann", { 2 } } },
      eventually = function(members) return #members.bob.received == 2 end }
    assert.equal(3, #failure.case.steps)
  end)

  it("expects their delivery", function()
    local sim, deliveries = neap.sim {}, require("neap.scenario.deliveries").new()
    local options = { stack = "lan", on = { message = function() end } }
    local members = {}
    for _, name in ipairs { "ann", "bob" } do
      options.name = name
      members[name] = sim:join("group", options)
      deliveries:on_join(members[name])
    end
    sim:run "3s"
    members.ann:send(ORDER)
    has(select(2, deliveries:first_missing()), "ann's multicast " .. TEXT)
    sim:close()
  end)

  it("prints steps that send the same bytes again", function()
    for _, value in ipairs { ORDER, TIMED, { 1, 2, [1.5] = 7LL, [true] = {} },
      { -1 / math.huge } } do
      local bytes = serialize.to_body(value)
      for _, body in ipairs { value, bytes } do
        local step = assert(loadstring("return " .. schedule.text { "send", "ann", body }))()
        local sim, got = neap.sim {}, nil
        local ann = sim:join("group", { stack = "bare", name = "ann",
          on = { message = function(msg) got = { msg.body, type(msg.value) } end } })
        assert(schedule.perform(step, { sim = sim, channels = { ann = ann }, crashed = {} }))
        sim:run "1s"
        assert.same({ bytes, type(body) }, got)
        sim:close()
      end
    end
  end)
end)
