-- The Lua API on the stacks with virtual synchrony: blocking, channel:flush_group, and leaving.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"

local function try(channel, body, options)
  options = options or {}
  options.block = false
  return select(2, channel:send(body, options))
end

-- Starts a flush that waits for cho until sim:resume.
local function stall_flush(g)
  g.sim:pause "cho"
  g.sim:spawn(function() g.flushed = { g.ann:flush_group() } end)
  g.sim:run "100ms"
end

local function log_events(channel)
  local log = {}
  for _, name in ipairs { "block", "view", "unblock", "writable" } do
    channel:on(name, function() table.insert(log, name) end)
  end
  channel:on("message", function(msg) table.insert(log, msg.body) end)
  return log
end

for _, stack in ipairs { "vsync", "total" } do
  describe("a channel on " .. stack, function()
    local function new_group(options)
      options = options or {}
      options.stack = stack
      return group.new(options)
    end

    it("delivers earlier multicasts everywhere before a flush returns", group.seeds(function()
      local g = new_group { loss = 0.1 }
      local number = g.ann:view().number
      assert.is_true(g:call(function()
        for n = 1, 5 do g.bob:send(n) end
        assert(g.bob:flush_group())
        assert.equal("1 2 3 4 5", g:received "bob")
        assert(g.bob:view().number > number)
        assert.same({ "ann", "bob", "cho" }, g.bob:view().transitional)
        return true
      end))
      g:quiesce()
      assert.equal("1 2 3 4 5", g:received "cho")
    end))

    for _, source in ipairs { "a coroutine", "a callback" } do
      it(("begins a flush although the sends of %s wait for a paused member #slow"):format(source),
        function()
          local g = new_group { with = { nakack = { window_messages = 16 } } }
          local function send_many() for n = 1, 100 do g.bob:send(n) end end
          g.sim:pause "cho"
          if source == "a coroutine" then
            g.sim:spawn(send_many)
          else
            g.bob:on("message", function(msg) if msg.body == "go" then send_many() end end)
            g.bob:send "go"
          end
          g.sim:run "1s"
          local result = { g:call(function() return g.bob:flush_group { timeout = "1s" } end) }
          assert.same({ nil, "timeout", { missing = { "cho" } } }, result)
          g.sim:run "11s"
          assert.same({ "ann", "bob" }, g.bob:view().members)
        end)
    end

    it("does not wait for a slow application with more than one window of messages", function()
      local g = new_group()
      g.cho[PRIVATE].pointer.rx_limit = 20000
      g.cho:on("message", function() neap.sleep "1s" end)
      for _ = 1, 10 do
        for _, sender in ipairs { g.ann, g.bob } do sender:send(("x"):rep(1500)) end
        g.sim:run "10ms"
      end
      assert.is_true(g:call(function() return g.ann:flush_group { timeout = "100ms" } end))
      assert.same({ "ann", "bob", "cho" }, g.ann:view().members)
    end)

    it("leaves if its application lets too many views pile up #slow", function()
      local g, flushes, warning = new_group(), 0, nil
      g.cho:on("message", function() neap.sleep "1h" end)
      g.cho:on("warning", function(w) warning = warning or w.text end)
      g.ann:send "x"
      g:call(function()
        while #g.ann:view().members == 3 and flushes < 1100 do
          assert(g.ann:flush_group())
          flushes = flushes + 1
        end
      end)
      assert.is_true(flushes >= 1024 and flushes < 1100)
      assert.matches("1024 views are waiting", warning)
    end)

    it("tells the group when it leaves during its first flush", function()
      local g = new_group()
      g.sim:drop { layer = "flush", type = "report", to = "dan" }
      local dan = g.sim:join(g.ann.group, { stack = stack, name = "dan" })
      assert(g.sim:run_until(function() return dan.stack.flush:status().phase == "reporting" end))
      local requests = g.sim:delay { layer = "gms", type = "leave_req", by = "1us" }
      assert.is_true(g:call(function() return dan:leave() end))
      assert.is_true(g.sim:hits(requests) > 0)
    end)

    it("refuses sends that a leave would not wait for", function()
      local g = new_group()
      g.bob:send "1"
      g.bob:leave { wait = false }
      g.sim:run "1us"
      assert.equal("closed", try(g.bob, "2"))
      g.sim:run "1s"
      assert.equal("1", g:received "ann")
    end)

    it("completes every one of several concurrent flushes", function()
      local g, done = new_group(), 0
      for n = 1, 20 do
        g.sim:spawn(function()
          neap.sleep(n * 300 .. "us")
          assert(g.bob:flush_group())
          done = done + 1
        end)
      end
      g.sim:run "1s"
      assert.equal(20, done)
    end)

    it("blocks multicasts but not unicasts from block to the view", function()
      local g = new_group()
      local log = log_events(g.bob)
      stall_flush(g)
      assert.equal("would block", try(g.bob, "x"))
      assert.is_nil(try(g.bob, "unicast", { to = "ann" }))
      g.sim:run "100ms"
      assert.equal("unicast", g:received "ann")
      g.sim:resume "cho"
      g.sim:run "1s"
      assert.equal("block view unblock writable", table.concat(log, " "))
      assert.same({ true }, g.flushed)
    end)

    it("accepts a multicast in the view callback, after those that were queued", function()
      local g = new_group()
      g.bob:on("block", function() assert(g.bob:send "1") end)
      g.bob:on("view", function() assert.is_nil(try(g.bob, "3")) end)
      stall_flush(g)
      g.sim:spawn(function() assert(g.bob:send "2") end)
      g.sim:resume "cho"
      g.sim:run "1s"
      assert.equal("1 2 3", g:received "ann")
    end)

    it("blocks multicasts until the application has taken the last view", function()
      local g, codes, warning = new_group(), {}, nil
      g.bob:on("message", function() neap.sleep "10s" end)
      g.bob:on("view", function() table.insert(codes, try(g.bob, "x") or "sent") end)
      g.bob:on("warning", function(w) warning = w.text end)
      g.ann:send "1"
      for _ = 1, 2 do assert(g:call(function() return g.bob:flush_group() end)) end
      assert.equal("would block", try(g.bob, "x"))
      g.sim:run "11s"
      assert.same({ "would block", "sent" }, codes)
      assert.matches("the next view waits for this member", warning)
    end)

    it("delivers each multicast in the view in which it was accepted #slow", group.seeds(function()
      local count = 0
      local g = new_group { loss = 0.05, message = function(g, name, msg)
        assert.equal(msg.body, g[name]:view().id)
        count = count + 1
        if count % 7 == 0 then neap.sleep "5ms" end
      end }
      for _, name in ipairs(g.names) do
        g.sim:spawn(function()
          for n = 1, 100 do
            try(g[name], g[name]:view().id)
            if n % 25 == 0 then assert(g[name]:flush_group()) else neap.sleep "2ms" end
          end
        end)
      end
      g.sim:run "30s"
      assert(count > 30)
    end))

    it("names the members that hold up a flush", function()
      local g, warning = new_group(), nil
      g.bob:on("warning", function(w) warning = warning or w end)
      g.sim:pause "cho"
      assert.same({ nil, "timeout", { missing = { "cho" } } },
        { g:call(function() return g.bob:flush_group { timeout = "1s" } end) })
      g.sim:spawn(function() g.bob:send "x" end)
      g.sim:run "5100ms"
      assert.same({ peer = "cho",
        text = "multicasts have been blocked for 5 s by a flush that waits for cho" }, warning)
    end)

    it("names the coordinator if the flush does not begin", function()
      local g = new_group()
      g.sim:pause "ann"
      assert.same({ nil, "timeout", { missing = { "ann" } } },
        { g:call(function() return g.bob:flush_group { timeout = "1s" } end) })
    end)

    it("lists the members that come from the previous view", function()
      local g = new_group()
      g:join("dan", { stack = stack })
      local log = log_events(g.dan)
      g.sim:run "2s"
      assert.equal("block view unblock", table.concat(log, " "))
      assert.same({ "ann", "bob", "cho" }, g.ann:view().transitional)
      assert.same({ "dan" }, g.dan:view().transitional)
    end)

    it("refuses a flush in a callback", function()
      local g, result = new_group(), nil
      g.bob:on("message", function() result = { g.bob:flush_group() } end)
      g.ann:send "1"
      g.sim:run "1s"
      assert.equal("refused", result[2])
      assert.matches("cannot wait for a flush.*neap.spawn", result[3])
    end)

    it("explains why it refuses get_state in a view callback", function()
      local g, result = new_group(), nil
      g.bob:on("state", function() end)
      g.bob:on("view", function() result = { g.bob:get_state() } end)
      assert(g:call(function() return g.ann:flush_group() end))
      g.sim:run "1s"
      assert.equal("refused", result[2])
      assert.matches("ordered delivery, a callback cannot wait for get_state.*spawn", result[3])
    end)

    it("times out a callback's synchronous send that is still queued", function()
      local g, handle = new_group(), nil
      g.bob:on("block", function()
        handle = g.bob:send("x", { rsvp = true, wait = false, timeout = "1s" })
      end)
      stall_flush(g)
      local _, code, detail = g:call(function() return handle:wait() end)
      assert.same({ "timeout", false }, { code, detail.sent })
      g.sim:resume "cho"
      g.sim:run "1s"
      assert.equal("", g:received "ann")
    end)

    it("completes flush_sent during a flush", function()
      local g, result = new_group(), nil
      g.bob:send "1"
      stall_flush(g)
      g.sim:spawn(function() g.bob:send "2" end)
      g.sim:spawn(function() result = g.bob:flush_sent() end)
      g.sim:run "100ms"
      g.sim:resume "cho"
      g.sim:run "2s"
      assert.is_true(result)
      assert.equal("1 2", g:received "cho")
    end)

    for _, leaver in ipairs { "ann", "bob" } do
      it(("lets %s leave during a flush without losing queued sends"):format(leaver), function()
        local g, result = new_group(), nil
        g[leaver]:on("block", function()
          g[leaver]:on("block", nil)
          g[leaver]:send "2"
        end)
        g[leaver]:send "1"
        stall_flush(g)
        g.sim:spawn(function() result = { g[leaver]:leave() } end)
        g.sim:run "100ms"
        g.sim:resume "cho"
        g.sim:run "3s"
        assert.same({ true }, result)
        assert.same({ "1 2", 2 }, { g:received "cho", #g.cho:view().members })
      end)
    end

    it("sends what a callback has queued before it leaves", function()
      local g = new_group()
      g.bob:on("block", function()
        g.bob:on("block", nil)
        g.bob:send "bye"
        assert.same({ true }, { g.bob:leave() })
      end)
      assert(g:call(function() return g.ann:flush_group() end))
      g.sim:run "5s"
      assert.same({ "bye", false }, { g:received "cho", g.bob:is_open() })
    end)

    it("times out a flush behind a queued send on a stack with a Lua layer", function()
      local g = new_group()
      local watch = neap.layer "watch" { doc = "Passes all events.", event = function() end }
      g:call(function() g.bob.stack:insert(watch {}, { above = "rsvp" }) end)
      g.bob:on("block", function() g.bob:send "x" end)
      stall_flush(g)
      local _, code = g:call(function() return g.bob:flush_group { timeout = "1s" } end)
      assert.equal("timeout", code)
    end)

    it("leaves although a flush does not end", function()
      local g = new_group()
      stall_flush(g)
      local began = g.sim.world:now()
      assert.is_true((g:call(function() return g.bob:leave() end)))
      assert(g.sim.world:now() - began < 5e9)
    end)

    it("fails the flush and the blocked sends when it closes", function()
      local g, result = new_group(), nil
      stall_flush(g)
      g.sim:spawn(function() result = { g.ann:send "x" } end)
      g.sim:run "1ms"
      g.ann:close()
      g.sim:run "1ms"
      local closed = { nil, "closed", "the channel is closed" }
      assert.same({ closed, closed }, { g.flushed, result })
      assert.equal("closed", select(2, g:call(function() return g.ann:flush_group() end)))
    end)

    it("fails the flush when it rejoins, and sends again afterwards", function()
      local rejoins = neap.layer("rejoins_on_" .. stack) { doc = "Rejoins on a unicast.",
        each_down = function(self, m)
          if m.body == "rejoin" then self:event_up("rejoin", { reason = "asked to" }) end
          self:pass_down(m)
        end }
      local g, result = group.new { stack = neap.stack(function(s)
        return s.extend(stack, { "Test.", s.before("rsvp", rejoins {}) })
      end) }, nil
      stall_flush(g)
      g.sim:spawn(function() result = { g.bob:flush_group() } end)
      g.sim:run "1ms"
      assert(g.bob:send("rejoin", { to = "bob" }))
      g.sim:resume "cho"
      g.sim:run "1min"
      assert.same({ nil, "reset", "this member is rejoining the group under a new address" },
        result)
      assert.is_nil(try(g.bob, "1"))
      g.sim:run "1s"
      assert.equal("1", g:received "cho")
    end)

    it("serves calls to all members, also during a flush", function()
      local g, served, results = new_group(), {}, {}
      for _, name in ipairs(g.names) do
        g[name]:serve("who", function()
          served[name] = (served[name] or 0) + 1
          return g[name]:call("ann", "echo", name)
        end)
      end
      g.ann:serve("echo", function(text) return text end)
      stall_flush(g)
      for index, loopback in ipairs { true, false } do
        g.sim:spawn(function()
          results[index] = g.bob:call(nil, "who", nil, { loopback = loopback })
        end)
      end
      g.sim:resume "cho"
      g.sim:run "1s"
      assert.same({ ann = 2, bob = 1, cho = 2 }, served)
      assert.same({ "bob", "cho", 2 }, { results[1].bob.value, results[2].cho.value, #results[2] })
    end)

    it("carries a replicated map through a join and a crash", function()
      local sim, maps = neap.sim { seed = 1, latency = "1ms" }, {}
      for index, name in ipairs { "ann", "bob", "cho" } do
        sim:spawn(function()
          maps[index] = assert(neap.eventual_map("m", { stack = stack, name = name }))
          assert(maps[index]:put(name, tostring(index)))
        end)
        sim:run "3s"
      end
      sim:kill "ann"
      sim:spawn(function() assert(maps[2]:put("ann", "4")) end)
      sim:run "30s"
      for index = 2, 3 do
        assert.same({ "4", "2", "3" },
          { maps[index]:get "ann", maps[index]:get "bob", maps[index]:get "cho" })
      end
      sim:close()
    end)

    it("is replayed from a recording #slow", function()
      local path = os.tmpname()
      finally(function() os.remove(path) end)
      local sim, members = neap.sim { seed = 1, latency = "1ms", record = path }, {}
      for index = 1, 3 do
        members[index] = sim:join("g", { stack = stack, name = "m" .. index, on = {
          block = function()
            members[index]:send "blocked"
            neap.sleep "100ms"
          end,
          message = function() neap.sleep "10ms" end,
        } })
        sim:run "3s"
      end
      sim:spawn(function() for _ = 1, 3 do assert(members[2]:flush_group()) end end)
      sim:run "5s"
      sim:close()
      local player = replay.open(replay.read(path))
      assert.same({ "end", true }, { player:play(), player.same })
      player.sim:close()
    end)
  end)
end

describe("a send that a callback has queued", function()
  -- Returns a group in which bob sends "x" when the next flush begins, and logs his warnings.
  local function new_group(options)
    local g = group.new { stack = "vsync" }
    g.warnings = {}
    g.bob:on("warning", function(warning)
      if warning.text:find "not sent" then table.insert(g.warnings, warning.text) end
    end)
    g.bob:on("block", function()
      g.bob:on("block", nil)
      assert.is_true(g.bob:send("x", options))
    end)
    return g
  end

  local function insert_sequencer(g)
    assert(g:call(function()
      return g.ann.stack:insert("sequencer", { above = "flush", all = true })
    end))
    g.sim:run "1s"
  end

  for _, option in ipairs { "oob", "reliable" } do
    it(("is sent without its option %s if the stack gains total order #slow"):format(option),
      function()
      local g = new_group { [option] = option == "oob" }
      insert_sequencer(g)
      assert.same({ "x", {} }, { g:received "cho", g.warnings })
    end)
  end

  it("is reported if total order rules it out", function()
    local g = new_group { loopback = false }
    insert_sequencer(g)
    assert.same({ "send: 1 queued messages were not sent: with total order, a multicast is also "
      .. "delivered to its sender" }, g.warnings)
  end)

  it("is reported if the channel is closed", function()
    local g = new_group()
    stall_flush(g)
    g.bob:close()
    assert.same({ "send: 1 queued messages were not sent: the channel is closed" }, g.warnings)
  end)

  it("is reported by a leave that gives up", function()
    local g = new_group()
    stall_flush(g)
    local ok, code, detail = g:call(function() return g.bob:leave { timeout = "1s" } end)
    assert.same({ nil, "closed", { unsent = 1, missing = { "ann", "cho" } } }, { ok, code, detail })
    assert.same({ "leave: 1 queued messages were not sent" }, g.warnings)
  end)

  it("is reported if its destination leaves", function()
    local g = new_group()
    g.bob:on("message", function(msg)
      for _ = 1, msg.to and 12 or 0 do assert(g.bob:send(("x"):rep(200000), { to = "cho" })) end
    end)
    g.sim:pause "cho"
    for _ = 1, 2 do
      g.ann:send("go", { to = "bob" })
      g.sim:run "100ms"
    end
    g.sim:kill "cho"
    g.sim:run "1min"
    assert.matches("^send: %d+ queued messages were not sent: 'cho' has left", g.warnings[1])
  end)
end)

describe("a channel", function()
  it("refuses multicasts that cannot be totally ordered, but not such unicasts", function()
    local g = group.new { stack = "total" }
    for option, reason in pairs { oob = "out of band", reliable = "must be reliable",
      loopback = "delivered to its sender" } do
      local _, code, detail = g.ann:send("x", { [option] = option == "oob" })
      assert.equal("refused", code)
      assert.matches("with total order, a multicast .*" .. reason, detail)
      assert(g.ann:send("x", { to = "bob", [option] = option == "oob" }))
    end
  end)

  it("has the layer `flush` beside the method flush_group", function()
    local g = group.new { stack = "vsync" }
    g.ann.flush.timeout = "2s"
    assert.equal("2s", tostring(g.ann.stack.flush.timeout))
    assert(g:call(function() return g.ann:flush_group { timeout = "1s" } end))
    local readonly = require("neap.repl.readonly").wrap(g.ann)
    assert.same({ "idle", "idle" }, { g.ann.flush:status().phase, readonly.flush:status().phase })
    assert.error_matches(function() readonly:flush_group() end, "flush_group%(%) is not allowed")
    assert.error_matches(function() g.ann.flush_group() end, "must be called with a colon")
    assert.error_matches(function() g.ann:nakack() end, "nakack is a layer, not a method")
    g.ann:close()
    assert.equal("closed", select(2, g:call(function() return g.ann:flush_group() end)))
  end)

  it("refuses a flush without the flush layer, and has no transitional set", function()
    local g = group.new {}
    local _, code, detail = g:call(function() return g.ann:flush_group() end)
    assert.equal("refused", code)
    assert.matches("the stack has no flush layer", detail)
    assert.is_nil(g.ann:view().transitional)
  end)
end)
