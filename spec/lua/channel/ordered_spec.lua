-- Ordered delivery in the Lua API, on "lan" with a layer that only asks for it.

local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"

local function stack_with(guarantee)
  local layer = neap.layer("asks_" .. guarantee) { doc = "Does nothing.", provides = guarantee }
  return neap.stack(function(s)
    return s.extend("lan", { "Test.", s.before("rsvp", layer {}) })
  end)
end

local ORDERED = stack_with "ordered"

-- Returns a group in which cho logs the start and end of its callbacks in g.log, and calls
-- f(g, body) in between.
local function new_group(f, options)
  options = options or {}
  options.stack = options.stack or ORDERED
  local g = group.new(options)
  g.log = {}
  local function logged(text)
    table.insert(g.log, text)
    f(g, text)
    table.insert(g.log, ".")
  end
  g.cho:on("message", function(msg) logged(msg.body) end)
  g.cho:on("view", function(view) logged("view" .. #view.members) end)
  return g
end

local function send(g, name, body, options)
  assert(g[name]:send(body, options))
  g.sim:run "10ms"
end

local function sleeps_at(wanted, time)
  return function(_, text) if text == wanted then neap.sleep(time) end end
end

local function log_of(g) return table.concat(g.log, " ") end

describe("ordered delivery", function()
  for _, guarantee in ipairs { "ordered", "causal", "total", "sync" } do
    it("makes senders and views wait for a callback if a layer provides " .. guarantee .. " #slow",
      function()
      local g = new_group(sleeps_at("1", "5s"),
        { stack = guarantee == "ordered" and ORDERED or stack_with(guarantee) })
      send(g, "ann", "1")
      send(g, "bob", "2")
      send(g, "ann", "3", { to = "cho" })
      g.bob:leave { wait = false }
      g.sim:run "2s"
      send(g, "ann", "4")
      assert.equal("1", log_of(g))
      assert.same({ 2, 3 }, { #g.ann:view().members, #g.cho:view().members })
      g.sim:run "5s"
      assert.equal("1 . 2 . 3 . view2 . 4 .", log_of(g))
      assert.equal(g.ann:view().id, g.cho:view().id)
    end)
  end

  it("makes messages wait for a view callback", function()
    local g = new_group(sleeps_at("view4", "5s"))
    g:join("dan", { stack = ORDERED })
    g.sim:run "2s"
    send(g, "ann", "1")
    assert.equal("view4", log_of(g))
    g.sim:run "5s"
    assert.equal("view4 . 1 .", log_of(g))
  end)

  it("keeps a view behind messages that have no handler, and warns", function()
    local g = new_group(function() end)
    local warning
    g.cho:on("warning", function(w) warning = w.text end)
    g.cho:on("message", nil)
    send(g, "ann", "1")
    g.bob:leave { wait = false }
    g.sim:run "12s"
    assert.equal("", log_of(g))
    assert.matches("messages at cho have held up a view for 10 s", warning)
    g.cho:on("batch", function(list) table.insert(g.log, list[1].body) end)
    g.sim:run "1ms"
    assert.equal("1 view2 .", log_of(g))
  end)

  it("discards a deferred view with the messages before it when the channel closes", function()
    local g = new_group(sleeps_at("1", "5s"))
    send(g, "ann", "1")
    send(g, "bob", "2")
    g.bob:leave { wait = false }
    g.sim:run "2s"
    g.cho:close()
    g.sim:run "10s"
    assert.equal("1 .", log_of(g))
  end)

  it("completes the waits of other coroutines while a callback is suspended", function()
    local g = new_group(sleeps_at("1", "1min"))
    send(g, "ann", "1")
    send(g, "bob", "2")
    assert(g:call(function() return g.cho:send("x", { to = "ann", rsvp = true }) end))
    assert(g:call(function() return g.cho:flush_sent() end))
    assert.equal("1", log_of(g))
  end)

  it("passes a reply to the callback that holds up the messages before it", function()
    local g = new_group(function(g, text)
      if text == "1" then table.insert(g.log, (g.cho:call("bob", "ask"))) end
    end)
    g.bob:serve("ask", function()
      g.bob:send("2", { to = "cho" })
      neap.sleep "10ms"
      g.ann:send("3", { to = "cho" })
      neap.sleep "10ms"
      return "reply"
    end)
    send(g, "ann", "1")
    g.sim:run "1s"
    assert.equal("1 reply . 2 . 3 .", log_of(g))
  end)

  it("ends a callback's call to a member that leaves, although the view is deferred", function()
    local g = new_group(function(g, text)
      if text ~= "1" then return end
      table.insert(g.log, (select(2, g.cho:call("bob", "ask", nil, { timeout = "1h" }))))
    end)
    g.bob:serve("ask", function() g.bob:leave() end)
    send(g, "ann", "1")
    g.sim:run "5s"
    assert.equal("1 left . view2 .", log_of(g))
  end)

  it("drains the deferred messages when the barrier closes", function()
    local g = new_group(function() neap.sleep "1s" end, { stack = neap.stack(function(s)
      return s.extend("state", { "Test.", s.before("rsvp", s.asks_ordered {}) })
    end) })
    send(g, "ann", "1")
    send(g, "bob", "2")
    send(g, "ann", "3")
    g.cho.barrier:close()
    g.sim:run "2500ms"
    assert.is_false(g.cho.barrier.drained)
    g.sim:run "1s"
    assert.is_true(g.cho.barrier.drained)
    assert.equal("1 . 2 . 3 .", log_of(g))
  end)

  it("begins only when the callbacks from before a change of layers have returned", function()
    local g = new_group(function(_, text) neap.sleep(text == "1" and "5s" or "1s") end,
      { stack = "lan" })
    send(g, "ann", "1")
    send(g, "bob", "2")
    send(g, "bob", "3")
    assert(g.cho.stack:insert("asks_ordered", { above = "rsvp" }))
    send(g, "bob", "4")
    send(g, "ann", "5")
    g.sim:run "10s"
    assert.equal("1 2 . 3 . . 4 . 5 .", log_of(g))
  end)

  it("ends only when the messages that arrived before a change of layers are done", function()
    local g = new_group(function() neap.sleep "1s" end)
    send(g, "ann", "1")
    send(g, "bob", "2")
    assert(g.cho.stack:remove "asks_ordered")
    send(g, "ann", "3")
    send(g, "bob", "4")
    g.sim:run "10s"
    assert.equal("1 . 2 . 3 4 . .", log_of(g))
  end)

  it("refuses the waits of a callback that may need later deliveries", function()
    local results = {}
    local g = new_group(function(g, text)
      if text == "x" then return end
      local cho = g.cho
      for _, f in ipairs {
        function() return cho:send("x", { rsvp = true, to = "ann" }) end,
        function() return cho:send("x", { rsvp = true, to = "ann", wait = false }):wait() end,
        function() return cho:flush_sent() end,
        function() return cho:call(nil, "ask") end,
        function() return cho:call("cho", "ask") end,
        function() return cho:call("ann", "ask", nil, { timeout = 0 }) end,
      } do table.insert(results, { f() }) end
    end)
    send(g, "ann", "1")
    g.bob:leave { wait = false }
    g.sim:run "2s"
    assert.equal(12, #results)
    for _, result in ipairs(results) do
      assert.equal("refused", result[2])
      assert.matches("a callback cannot wait for .*; use neap.spawn", result[3])
    end
  end)

  it("queues a callback's blocked sends up to a limit, in order with later ones #slow", function()
    local sent, problem, handle = 0, nil, nil
    local padding = ("x"):rep(100000)
    local g = new_group(function(g, text)
      if text ~= "go" then return end
      problem = select(2, pcall(function()
        while true do
          sent = sent + 1
          local result = assert(g.cho:send(sent .. padding, { rsvp = sent == 500, wait = false }))
          if sent == 500 then handle = result end
        end
      end))
    end, { with = { mfc = { max_credits = "2MB" } } })
    g.ann:send "go"
    g.sim:run_until(function() return problem end, "1s")
    assert.equal("go .", log_of(g))
    assert.matches("send: callbacks have queued 64 MiB, which is the limit", problem)
    assert(sent > 670 and sent < 700, sent)
    assert(g:call(function() return g.cho:send(sent .. padding) end))
    assert(g:call(function() return handle:wait() end))
    g:quiesce()
    assert.equal(sent + 1, #g.bodies.bob)
    for n = 1, sent do assert.equal(n .. padding, g.bodies.bob[n + 1]) end
  end)

  it("is replayed from a recording #slow", function()
    local path = os.tmpname()
    finally(function() os.remove(path) end)
    local sim = neap.sim { seed = 1, latency = "1ms", loss = 0.05, record = path }
    local members = {}
    for index = 1, 4 do
      members[index] = sim:join("g", { stack = ORDERED, name = "m" .. index, on = {
        view = function()
          neap.sleep "300ms"
          members[index]:send "view"
        end,
        message = function(msg)
          if msg.body ~= "view" then return end
          neap.sleep "400ms"
          members[index]:send("seen", { rsvp = true, wait = false })
        end,
      } })
      sim:run "1s"
    end
    sim:run "20s"
    sim:close()
    local player = replay.open(replay.read(path))
    assert.equal("end", player:play())
    assert.is_true(player.same)
    player.sim:close()
  end)
end)
