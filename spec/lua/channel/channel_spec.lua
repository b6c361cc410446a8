-- The channel API: message objects, callbacks, views, joining, leaving and closing.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

-- Runs f in a coroutine, advances virtual time by 30 seconds, and returns f's results.
local function in_sim(sim, f)
  local result
  sim:spawn(function() result = { f() } end)
  sim:run "30s"
  assert(result, "the coroutine did not finish within 30s")
  return unpack(result)
end

describe("a message", function()
  local sim, m
  before_each(function() m, sim = group.together { names = { "ann", "bob", "cho" } } end)

  it("exposes its sender, destination, body and flags", function()
    local seen = {}
    m.bob:on("message", function(msg)
      seen[#seen + 1] = {
        from = msg.from, to = msg.to, body = msg.body, oob = msg.oob, seqno = msg.seqno,
        from_address = msg.from_address, replayed = msg.replayed,
      }
    end)
    m.ann:send "all"
    m.ann:send("one", { to = "bob", oob = true })
    m.ann:send(nil)
    m.ann:send ""
    m.ann:send(5)
    sim:settle()
    local function with_body(body)
      for _, message in ipairs(seen) do
        if message.body == body then return message end
      end
    end
    assert.equal(5, #seen)
    assert.equal("ann", with_body("all").from)
    assert.equal(m.ann.address, with_body("all").from_address)
    assert.is_nil(with_body("all").to)
    assert.is_false(with_body("all").oob)
    assert.is_false(with_body("all").replayed)
    assert.equal("number", type(with_body("all").seqno))
    assert.equal("bob", with_body("one").to)
    assert.is_true(with_body("one").oob)
    assert.is_nil(with_body(nil).body)
    assert.equal("", with_body("").body)
    assert.equal("5", with_body("5").body)
  end)

  it("becomes invalid when its callback returns", function()
    local kept
    m.bob:on("message", function(msg) kept = msg end)
    m.ann:send "x"
    sim:settle()
    fails("no longer valid", function() return kept.body end)
    fails("no longer valid", function() return kept.from end)
    assert.equal("a message that is no longer valid", tostring(kept))
  end)

  it("stays valid while its callback is suspended", function()
    local body
    m.bob:on("message", function(msg)
      neap.sleep "1s"
      body = msg.body
    end)
    m.ann:send "x"
    sim:run "2s"
    assert.equal("x", body)
  end)

  it("rejects assignments and unknown fields", function()
    local problems = {}
    m.bob:on("message", function(msg)
      problems[1] = select(2, pcall(function() msg.body = "y" end))
      problems[2] = select(2, pcall(function() return msg.bodi end))
    end)
    m.ann:send "x"
    sim:settle()
    assert.truthy(problems[1]:find("messages are read-only", 1, true))
    assert.truthy(problems[2]:find("no field 'bodi'", 1, true))
  end)
end)

describe("callbacks", function()
  local sim, m
  before_each(function() m, sim = group.together { names = { "ann", "bob", "cho" } } end)

  it("run one at a time per sender, so a suspended callback blocks only that sender", function()
    local log = {}
    m.cho:on("message", function(msg)
      local body = msg.body
      if body == "slow" then neap.sleep "1s" end
      log[#log + 1] = body
    end)
    m.ann:send "slow"
    m.ann:send "after slow"
    sim:run "10ms"
    m.bob:send "other"
    sim:run "100ms"
    assert.same({ "other" }, log)
    sim:run "2s"
    assert.same({ "other", "slow", "after slow" }, log)
  end)

  it("receive a view while a message callback is suspended", function()
    local log = {}
    m.ann:on("message", function(msg)
      log[#log + 1] = msg.body
      if msg.body == "slow" then neap.sleep "60s" end
    end)
    m.ann:on("view", function(view) log[#log + 1] = #view.members end)
    m.bob:send "slow"
    sim:run "10ms"
    sim:kill("cho", { silent = true })
    sim:run "30s"
    assert.same({ "slow", 2 }, log)
  end)

  it("receive messages that arrive together as one batch", function()
    m.bob:on("message", nil)
    local batches = {}
    m.bob:on("batch", function(list)
      local bodies = {}
      for index, msg in ipairs(list) do bodies[index] = msg.body end
      batches[#batches + 1] = table.concat(bodies, " ")
    end)
    for i = 1, 5 do m.ann:send("m" .. i) end
    sim:settle()
    assert.equal("m1 m2 m3 m4 m5", table.concat(batches, " "))
    assert.is_true(#batches < 5)
  end)

  it("cannot keep a message valid by removing it from the batch", function()
    local kept
    m.bob:on("message", nil)
    m.bob:on("batch", function(list) kept = table.remove(list, 1) end)
    m.ann:send "x"
    sim:settle()
    fails("no longer valid", function() return kept.body end)
  end)

  it("cannot be set for both 'message' and 'batch'", function()
    fails("mutually exclusive; 'message' is already set", m.bob.on, m.bob, "batch", function() end)
  end)

  it("receive the messages queued before they were set", function()
    local pair, sim2 = group.together()
    pair.bob:on("message", nil)
    for i = 1, 10 do pair.ann:send(i) end
    sim2:settle()
    local received = {}
    pair.bob:on("message", function(msg) received[#received + 1] = msg.body end)
    sim2:run "1ms"
    assert.equal("1 2 3 4 5 6 7 8 9 10", table.concat(received, " "))
  end)

  it("require a known event name and a function", function()
    fails("unknown event 'mesage' (did you mean 'message'?)", m.ann.on, m.ann, "mesage",
      print)
    fails("handler must be a function", m.ann.on, m.ann, "view", 5)
  end)
end)

describe("a view", function()
  it("lists the members in order, and those that joined and left", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" } }
    local view = m.ann:view()
    local last = m.views.bob[#m.views.bob]
    assert.equal(view.id, last.id)
    assert.same(view.members, last.members)
    assert.equal(view.members[1], view.coordinator)
    assert.equal(view.coordinator .. "|" .. view.id:match "|(%d+)$", view.id)
    assert.equal(3, #view.addresses)
    assert.is_false(view.merged)
    assert.is_true(#last.joined >= 1)
    local victim = view.members[3]
    sim:kill(victim, { silent = true })
    sim:run "40s"
    local survivor = view.members[1]
    assert.same({ victim }, m[survivor]:view().left)
    assert.same({}, m[survivor]:view().joined)
  end)
end)

describe("closing a channel", function()
  local sim, m
  before_each(function() m, sim = group.together { names = { "ann", "bob", "cho" } } end)

  it("with leave removes the member from the view", function()
    assert.is_true(in_sim(sim, function() return m.bob:leave() end))
    assert.equal(2, #m.ann:view().members)
    assert.same({ "bob" }, m.ann:view().left)
    assert.same({ nil, "closed", "the channel is closed" }, { m.bob:send "x" })
    assert.is_true(in_sim(sim, function() return m.bob:leave() end))
  end)

  it("with close is immediate and idempotent", function()
    assert.is_true(m.bob:close())
    assert.is_true(m.bob:close())
    assert.is_false(m.bob:is_open())
    assert.same({ nil, "closed", "the channel is closed" }, { m.bob:send "x" })
    sim:run "60s"
    assert.equal(2, #m.ann:view().members)
    assert.same({ nil, "closed", "the channel is closed" }, { m.bob:send("x", { to = "ann" }) })
    assert.same({ nil, "closed", "the channel is closed" },
      { m.bob:send("x", { to = m.ann.address }) })
    fails("bob is closed", function() return m.bob.nakack.buffered end)
  end)

  it("wakes blocked senders with 'closed'", function()
    local results = {}
    sim:spawn(function()
      for _ = 1, 300 do
        local ok, code = m.ann:send(("x"):rep(60000))
        if not ok then
          results[#results + 1] = code
          break
        end
      end
    end)
    sim:run "1us"
    m.ann:close()
    sim:run "1ms"
    assert.same({ "closed" }, results)
  end)

  it("requires method call syntax, and a coroutine if leave has to wait", function()
    fails("leave may yield and must be called inside sim:spawn", m.ann.leave, m.ann)
    for _, method in ipairs { "on", "view", "send", "flush_sent", "leave", "close", "is_open" } do
      for _, bad in ipairs { "x", 5, {} } do
        local function misuse() m.ann[method](bad) end
        local line = debug.getinfo(misuse, "S").linedefined
        fails(("channel_spec.lua:%d: %s must be called with a colon"):format(line, method), misuse)
      end
    end
    assert.is_true(m.ann:leave { wait = false })
    sim:run "5s"
    assert.equal(2, #m.bob:view().members)
  end)
end)

describe("get_state", function()
  it("is refused if the stack has no state_transfer layer", function()
    local m = group.together()
    assert.same({ nil, "refused", "the stack has no state_transfer layer" },
      { m.ann:get_state { from = "bob" } })
  end)
end)

describe("join", function()
  local sim
  before_each(function() sim = neap.sim { seed = 1 } end)

  it("validates the group name and options", function()
    fails("join: unknown option 'stak' (did you mean 'stack'?)", sim.join, sim, "g",
      { stak = "lan" })
    fails("join: option 'stack' is required", sim.join, sim, "g", {})
    fails("the group name must be a string", sim.join, sim, "", { stack = "bare" })
    fails("option 'name' must be a string", sim.join, sim, "g", { stack = "bare", name = 5 })
  end)

  it("creates no member if a handler is invalid", function()
    fails("unknown event 'mesage'", sim.join, sim, "g",
      { stack = "bare", name = "ann", on = { mesage = print } })
    fails("handler must be a function", sim.join, sim, "g",
      { stack = "bare", name = "ann", on = { view = 5 } })
    fails("mutually exclusive", sim.join, sim, "g",
      { stack = "bare", name = "ann", on = { message = print, batch = print } })
    fails("pause: unknown member 'ann'", sim.pause, sim, "ann")
  end)

  it("installs the handlers in `on` before the first view", function()
    local views = 0
    sim:join("g", { stack = "bare", on = { view = function() views = views + 1 end } })
    sim:run "1ms"
    assert.equal(1, views)
  end)

  it("waits for the first view when called in a coroutine", function()
    local view
    sim:spawn(function()
      local ann = assert(neap.join("g", { stack = "lan", name = "ann" }))
      view = ann:view()
      assert.equal("ann", ann.name)
    end)
    sim:run "10s"
    assert.same({ "ann" }, view.members)
  end)

  it("generates distinct default member names", function()
    local a, b = sim:join("g", { stack = "bare" }), sim:join("g", { stack = "bare" })
    assert.is_true(a.name ~= b.name)
  end)
end)
