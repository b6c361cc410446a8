-- Batch sends, access to a body without a copy, and the cost of the data path in Lua.

local build = require "support.build"
local fails = require("support.expect").fails
local ffi = require "ffi"
local group = require "support.group"
local neap = require "neap"

local function numbered(count, size)
  local bodies = {}
  for index = 1, count do bodies[index] = ("%-8d"):format(index) .. ("x"):rep(size) end
  return bodies
end

describe("send_batch", function()
  local sim, m
  before_each(function() m, sim = group.together { names = { "ann", "bob", "cho" } } end)
  after_each(function() sim:close() end)

  it("delivers each body as a message, in order with other sends", function()
    m.ann:send "1"
    assert.is_true(m.ann:send_batch { "2", "", "4" })
    assert.is_true(m.ann:send_batch {})
    m.ann:send "5"
    sim:settle()
    for _, name in ipairs(m.names) do assert.same({ "1", "2", "", "4", "5" }, m.bodies[name]) end
  end)

  it("applies its options to every message", function()
    m.ann:send_batch({ "a", "b" }, { to = "bob" })
    sim:settle()
    m.ann:send_batch({ "c", "d" }, { loopback = false })
    sim:settle()
    assert.same({}, m.bodies.ann)
    assert.same({ "a", "b", "c", "d" }, m.bodies.bob)
    assert.same({ "c", "d" }, m.bodies.cho)
  end)

  it("yields until a batch that exceeds the send window has been accepted #slow", function()
    local bodies, result = numbered(400, 60000), nil
    sim:spawn(function() result = m.ann:send_batch(bodies) end)
    sim:run "30s"
    assert.is_true(result)
    assert.same(bodies, m.bodies.bob)
  end)

  it("reports how many messages were sent before it would block", function()
    local bodies = numbered(400, 60000)
    local ok, code, _, sent = m.ann:send_batch(bodies, { block = false })
    assert.same({ nil, "would block" }, { ok, code })
    assert.is_true(sent > 0)
    sim:run "10s"
    assert.same({ unpack(bodies, 1, sent) }, m.bodies.bob)
  end)

  it("does not overtake sends that are waiting", function()
    sim:spawn(function() m.ann:send_batch(numbered(400, 60000)) end)
    local result
    sim:spawn(function() result = { m.ann:send_batch({ "" }, { block = false }) } end)
    sim:run "30s"
    local detail = "too many messages or requests are pending; try again later"
    assert.same({ nil, "would block", detail, 0 }, result)
  end)

  it("fails if the destination leaves while it waits", function()
    local result
    sim:pause "bob"
    sim:spawn(function() result = { m.ann:send_batch(numbered(400, 60000), { to = "bob" }) } end)
    sim:run "60s"
    assert.same({ "not a member", "'bob' has left the view" }, { result[2], result[3] })
    assert.is_true(result[4] > 0 and result[4] < 400)
  end)

  it("sends nothing if an argument is invalid", function()
    fails("body 2 must be a string or a table, got number", m.ann.send_batch, m.ann, { "a", 1 })
    fails("send_batch: bodies.2.f: cannot serialize a function",
      m.ann.send_batch, m.ann, { {}, { f = print } })
    fails("expected a list of strings or tables, got string", m.ann.send_batch, m.ann, "a")
    fails("send_batch: unknown option 'rsvp'", m.ann.send_batch, m.ann, { "a" }, { rsvp = true })
    sim:settle()
    assert.same({}, m.bodies.bob)
  end)
end)

describe("msg.data", function()
  it("points to the unsigned bytes of the body, and is nil without a body", function()
    local m, sim = group.together()
    local seen, kept = {}, nil
    m.bob:on("message", function(msg)
      kept = msg
      seen[#seen + 1] = msg.data and { ffi.string(msg.data, msg.len), msg.len > 0 and msg.data[0] }
        or "none"
    end)
    m.ann:send "\255\0z"
    m.ann:send ""
    m.ann:send(nil)
    sim:settle()
    assert.same({ { "\255\0z", 255 }, { "", false }, "none" }, seen)
    fails("this message is no longer valid", function() return kept.data end)
    sim:close()
  end)
end)

describe("a loop that sends #real #slow", function()
  local COUNT = 3000 -- Several bursts, but far less than the send window.

  -- Calls f(channel, received) in a group of one, and returns the bodies that were delivered.
  local function run_alone(f)
    local received = {}
    neap.run(function()
      local channel = neap.assert(neap.join("burst", { stack = "lan", name = "ann",
        with = { gms = { join_timeout = "10ms" } },
        on = { message = function(msg) table.insert(received, tonumber(msg.body)) end } }))
      f(channel, received)
      neap.assert(channel:send("end", { rsvp = true }))
      channel:close()
    end)
    return received
  end

  local function assert_consecutive(received, count)
    assert.equal(count, #received)
    for index, number in ipairs(received) do assert.equal(index, number) end
  end

  it("lets its messages be delivered before the send window is full", function()
    assert_consecutive(run_alone(function(channel, received)
      for index = 1, COUNT do assert(channel:send(index)) end
      assert.is_true(#received > 0)
    end), COUNT)
    assert_consecutive(run_alone(function(channel, received)
      assert(channel:send_batch(numbered(COUNT, 0)))
      assert.is_true(#received > 0)
    end), COUNT)
  end)

  it("does not yield with block = false", function()
    run_alone(function(channel, received)
      for index = 1, COUNT do assert(channel:send(index, { block = false })) end
      assert.equal(0, #received)
    end)
  end)

  for _, block in ipairs { true, false } do
    it(("is not overtaken by a send with block = %s, nor makes it fail"):format(block), function()
      local last, interleaved = 0, 0
      local received = run_alone(function(channel)
        neap.spawn(function() -- This first runs while the loop below is paused.
          last, interleaved = last + 1, last
          assert(channel:send(last, { block = block }))
        end)
        for _ = 1, COUNT do
          last = last + 1
          assert(channel:send(last))
        end
      end)
      assert.is_true(interleaved > 0 and interleaved < COUNT)
      assert_consecutive(received, COUNT + 1)
    end)
  end
end)

-- A separate process keeps the other specs from filling the JIT compiler's blacklists and caches.
describe("the Lua data path #real #slow #once", function()
  for _, mode in ipairs { "multicast", "unicast", "batch", "total" } do
    it(("allocates no Lua object per message (%s)"):format(mode), function()
      local output =
        build.run(build.neap .. " run spec/support/fixtures/garbage_per_message.lua " .. mode)
      -- The smallest object, a boxed pointer, has 24 bytes. The rest is the work per event loop
      -- iteration.
      assert.is_true(tonumber(output) < 8, output)
    end)
  end

  -- The switches of coroutines in a call are always interpreted, and are 3 % of its bytecodes.
  for workload, limit in pairs { call = 0.06, table = 0.02 } do
    it(("runs as compiled code (%s)"):format(workload), function()
      local output
      for _ = 1, 3 do -- LuaJIT selects its traces with some randomness.
        output = build.run(("%s run spec/support/fixtures/interpreted_share.lua %s")
          :format(build.neap, workload))
        if (tonumber(output) or 1) < limit then break end
      end
      assert.is_true((tonumber(output) or 1) < limit, output)
    end)
  end
end)
