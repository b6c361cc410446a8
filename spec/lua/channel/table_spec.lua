-- Tables as the bodies of messages: channel:send with a table, and msg.value.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

local ORDER = { item = "bolt", count = 12, price = 3.25, tags = { "a", "b" }, [true] = false }

-- Returns a list that gets the value of each message of a channel.
local function collect(channel)
  local values = {}
  channel:on("message", function(msg) table.insert(values, msg.value) end)
  return values
end

local function malformed_values(channel)
  return tonumber(neap.metrics.text(channel):match "malformed_values_total%b{} (%d+)")
end

describe("a table as a message", function()
  it("is sent with every option, and in a batch", function()
    local g = group.new { names = { "ann", "bob" } }
    local values, sent = collect(g.bob), {}
    g.sim:spawn(function()
      for index, options in ipairs { {}, { to = "bob" }, { oob = true }, { reliable = false },
        { loopback = false }, { block = false }, { rsvp = true, timeout = "1s", wait_for = 2 },
        { rsvp = "delivery", wait = false } } do
        sent[index] = { index, order = ORDER }
        assert(g.ann:send(sent[index], options))
        neap.sleep "100ms"
      end
      local batch = { ORDER, "text", {} }
      assert(g.ann:send_batch(batch))
      for _, body in ipairs(batch) do table.insert(sent, body) end
    end)
    g.sim:run "5s"
    assert.equal(11, #values)
    assert.same(sent, values)
  end)

  for _, stack in ipairs { "lan", "tcp", "total" } do
    it("survives fragmentation and loss on " .. stack, function()
      local g = group.new { names = { "ann", "bob" }, stack = stack, loss = 0.05 }
      local values, large = collect(g.bob), { ORDER, ("x"):rep(200000), 7LL }
      assert(g.ann:send(large))
      g.sim:run "20s"
      assert.same({ large }, values)
    end)
  end

  it("is an entry of a raft log", function()
    local sim, with = neap.sim(), { raft = { voters = "ann" } }
    local ann = sim:join("g", { stack = "raft", name = "ann", with = with })
    local values = collect(ann)
    sim:spawn(function() assert(ann:send(ORDER, { rsvp = true })) end)
    sim:run "10s"
    assert.same({ ORDER }, values)
  end)

  it("is copied when it is sent, even if the send has to wait", function()
    local g = group.new { names = { "ann", "bob" }, with = { nakack = { window_bytes = "2KB" } } }
    local values, value = collect(g.bob), { padding = ("x"):rep(1000) }
    local began, ended = g.sim:now(), nil
    for number = 1, 10 do
      g.sim:spawn(function()
        value.number = number
        assert(g.ann:send(value))
        ended = g.sim:now()
      end)
    end
    g.sim:run "10s"
    assert.is_true(ended > began)
    for number = 1, 10 do assert.equal(number, values[number].number) end
  end)

  it("has its bytes in msg.body, and is forwarded as msg.value", function()
    local m, sim = group.together()
    local values, shown = collect(m.ann), nil
    m.bob:on("message", function(msg)
      assert.equal("\193LuaT1:s5:countd12;", msg.body)
      assert.are_not.equal(msg.value, msg.value)
      shown = tostring(msg)
      m.bob:send(msg.value, { to = "ann" })
      m.bob:send(msg.body, { to = "ann" })
    end)
    m.ann:send({ count = 12 }, { to = "bob" })
    sim:settle()
    assert.same({ { count = 12 }, "\193LuaT1:s5:countd12;" }, values)
    assert.equal("ann -> bob: {count=12}", shown)
  end)

  it("is refused without options if it looks like them", function()
    local m, sim = group.together()
    local values = collect(m.bob)
    for key, body in pairs { to = { to = "bob", text = "x" }, rsvp = { "x", rsvp = false } } do
      local problem = "the body has a field '" .. key .. "', but options are a second argument"
      assert.error_matches(function() m.ann:send(body) end, "send: " .. problem)
      assert.error_matches(function() m.ann:send_batch { "x", body } end, problem)
    end
    assert(m.ann:send({ to = "bob" }, {}))
    assert(m.ann:send_batch({ { rsvp = true } }, {}))
    sim:settle()
    assert.same({ { to = "bob" }, { rsvp = true } }, values)
  end)

  it("is not mistaken for a string, or for no body", function()
    local m, sim = group.together()
    local seen = {}
    m.bob:on("message", function(msg) table.insert(seen, { msg.value }) end)
    m.ann:send_batch { "", "T0:", "\193Lu", "\193LuxT0:" }
    m.ann:send(nil)
    m.ann:send(12)
    sim:settle()
    assert.same({ { "" }, { "T0:" }, { "\193Lu" }, { "\193LuxT0:" }, {}, { "12" } }, seen)
  end)

  it("raises at the sender if a call could not carry it", function()
    local m, sim = group.together()
    fails("send: body.on.1: cannot serialize a function", m.ann.send, m.ann, { on = { print } })
    fails("send: body.1: serialized size exceeds", m.ann.send, m.ann, { ("x"):rep(1e6) })
    sim:settle()
    assert.same({}, m.bodies.bob)
  end)

  it("raises in the handler if it is malformed, and is counted", function()
    local damage = neap.layer "damage" { doc = "Makes strings pass for tables.",
      headers = { { "damaged" } }, each_down = function(self, m)
        self:pass_down(m.body and self:set_body(m, (m.body:gsub("^\193Luas", ""))) or m)
      end }
    local m, sim = group.together { stack = group.stack_with(damage {}, "gms") }
    local values, problems = collect(m.bob), {}
    m.bob:on("error", function(text) table.insert(problems, text) end)
    m.ann:send_batch { "\193Lua", "\193LuaT2:tt", "\193LuaT0:x", "\193Luas1:x", { "intact" } }
    sim:settle()
    assert.same({ { "intact" } }, values)
    assert.equal(4, #problems)
    assert.matches("table_spec.lua:%d+: msg.value: the table from ann is malformed", problems[1])
    assert.same({ 0, 4 }, { malformed_values(m.ann), malformed_values(m.bob) })
  end)
end)
