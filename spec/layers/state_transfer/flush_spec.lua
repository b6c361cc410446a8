-- State transfer on stacks with virtual synchrony: mode flush, and the other modes over `flush`.

local C = require "neap.base.cdef"
local bit = require "bit"
local build = require "support.build"
local counters = require "support.counters"
local neap = require "neap"
local random = require "support.random"

local VSYNC = "spec/support/fixtures/checked_vsync.lua"
local TOTAL = "spec/support/fixtures/checked_total.lua"
local NAMES = { "ann", "bob", "cho", "dee" }

-- Returns a group of four whose state takes about `options.write_delay` times five to read.
local function new(options)
  options.stack, options.names = options.stack or VSYNC, options.names or NAMES
  options.filler = options.filler or 200000
  options.with = options.with or {}
  options.with.fd_all = { timeout = "2s", interval = "300ms" }
  options.warning = function() end
  return counters.new(options)
end

local function await(c, condition) assert(c.sim:run_until(condition, "2min"), "timed out") end

local function finish(c, result)
  await(c, function() return result.at end)
  assert(result.ok, tostring(result.code) .. ": " .. tostring(result.detail))
  return result
end

local function await_reading(c, name)
  await(c, function() return c.members[name].state_transfer.bytes_received > 0 end)
end

local function check_exact(c, names)
  c:quiesce()
  c:check(names)
  assert.equal(0, c.replayed)
  for _, name in ipairs(names) do
    local layer = c.members[name].state_transfer
    assert(not layer.paused and not layer.providing and not layer.fetching, name)
    assert.equal(0, layer.skipped)
  end
end

-- Replaces the handlers of a member by ones that append to the returned list.
local function record(c, name)
  local log, channel = {}, c.members[name]
  channel:on("message", function(msg) log[#log + 1] = msg.body end)
  channel:on("view", function(view) log[#log + 1] = "view" .. #view.members end)
  channel:on("block", function() log[#log + 1] = "block" end)
  channel:on("unblock", function() log[#log + 1] = "unblock" end)
  channel:on("state", function() log[#log + 1] = "state" end)
  return log
end

describe("state transfer in mode flush", function()
  for name, stack in pairs { vsync = VSYNC, total = TOTAL } do
    it("is exact although all handlers yield, on " .. name .. " #slow", function()
      counters.each_seed(10, function(seed)
        local c = new { seed = seed, stack = stack, write_delay = "20ms", faults = { loss = 0.05 },
          delivery_delay = { ann = "3ms", eve = "4ms" } }
        for _, sender in ipairs(NAMES) do c:start_sender(sender, 300, "10ms") end
        c.sim:run "200ms"
        local eve = c:join("eve", { now = true })
        await(c, function() return next(c.states.eve) end)
        c:start_sender("eve", 100, "5ms")
        assert.equal("ann", finish(c, c:get "eve").from)
        assert.equal(0, c.members.ann.barrier.closes + eve.barrier.closes)
        check_exact(c, { "ann", "bob", "cho", "dee", "eve" })
        assert.equal(300, c.states.eve.bob.n)
        assert.equal(2, c.members.ann.stack.check_state.states_sent)
        c.sim:close()
      end)
    end)

    it("serves several requesters at once, on " .. name .. " #slow", function()
      counters.each_seed(10, function(seed)
        local c, results = new { seed = seed, stack = stack, write_delay = "20ms" }, {}
        c:start_sender("ann", 200, "5ms")
        c:start_sender("bob", 200, "5ms")
        for index = 2, 4 do -- Depending on the seed, the requests share a view or do not.
          c.states[NAMES[index]].stale = { n = 1, last = 1 }
          results[#results + 1] = c:get(NAMES[index])
          c.sim:run((seed - 1) * 15 .. "ms")
        end
        for _, result in ipairs(results) do assert.equal("ann", finish(c, result).from) end
        check_exact(c, NAMES)
        assert.equal(0, c.aborts)
        c.sim:close()
      end)
    end)

    it("flushes again if the provider crashes at any time, on " .. name .. " #slow", function()
      counters.each_seed(20, function(seed)
        local c = new { seed = seed, stack = stack, write_delay = "20ms" }
        for _, sender in ipairs(NAMES) do c:start_sender(sender, 100, "5ms") end
        c.states.dee.stale = { n = 1, last = 1 }
        local result = c:get "dee"
        c.sim:run(seed % 2 == 1 and seed % 7 .. "ms" or seed * 4 .. "ms")
        c.sim:kill("ann", { silent = seed % 3 == 0 })
        assert.equal("bob", finish(c, result).from)
        check_exact(c, { "bob", "cho", "dee" })
        c.sim:close()
      end)
    end)
  end

  it("keeps multicasts and views in order, and the gate closed until the last view #slow",
    function()
    local c = new { write_delay = "500ms" }
    local logs = { ann = record(c, "ann"), dee = record(c, "dee") }
    local result = c:get "dee"
    await_reading(c, "dee")
    c.members.bob:send "one"
    c.sim:run "50ms"
    c.sim:kill "cho"
    await(c, function() return #c.members.bob:view().members == 3 end)
    c.sim:run "50ms"
    c.members.bob:send "two"
    c.sim:run "50ms"
    assert.equal(2, c.members.dee.state_transfer.deferred)
    assert.equal(1, c.members.dee.state_transfer.deferred_views)
    local flushed
    c.sim:spawn(function() flushed = c.members.dee:flush_group() and #logs.dee end)
    finish(c, result)
    c.sim:run "1s"
    assert.equal("block view4 unblock block one view3 two view3 unblock",
      table.concat(logs.ann, " "))
    assert.equal("block view4 unblock block state one view3 two view3 unblock",
      table.concat(logs.dee, " "))
    assert(flushed >= 9, "flush returned before its view was delivered")
    assert.same({}, c.sim:violations())
  end)

  it("tells a layer above about the end of a view only after its deferred multicasts #slow",
    function()
    local log = {}
    neap.layer "logs_end" { doc = "Logs multicasts and the end of each view.", attrs = {},
      each_up = function(self, m)
        log[#log + 1] = m.body
        self:pass_up(m)
      end,
      event = function(_, event)
        if event.kind == "end_of_view" then log[#log + 1] = "end" end
      end }
    local c = new { write_delay = "500ms", stacks = { dee = build.write("logs_end.lua",
      ('return extend("%s", { "Logs.", before("check_total", logs_end {}) })'):format(VSYNC)) } }
    local result = c:get "dee"
    await_reading(c, "dee")
    log = {}
    c.sim:spawn(function()
      c.members.bob:send "one"
      c.members.bob:flush_group()
      c.members.bob:send "two"
    end)
    finish(c, result)
    check_exact(c, NAMES)
    assert.equal("one end two", table.concat(log, " "))
  end)

  it("resumes the provider once the state is read, before it is sent #slow", function()
    local c = new { with = { state_transfer = { window_bytes = "2kB", chunk_size = "1kB" } } }
    c:start_sender("bob", 100, "5ms")
    local result = c:get "dee"
    await_reading(c, "dee")
    c.sim:run "50ms"
    assert(c.members.ann.state_transfer.providing and not c.members.ann.state_transfer.paused)
    assert(c.states.ann.bob.n > c.states.dee.bob.n + 5)
    finish(c, result)
    check_exact(c, NAMES)
  end)

  it("lets a state handler call another member", function()
    local c = new { filler = 0 }
    local ann = c.members.ann
    c.members.bob:serve("ask", function() return "|" end)
    ann:on("state_request", function() return (assert(ann:call("bob", "ask"))) end)
    finish(c, c:get "dee")
  end)

  it("continues through a merge with other members #slow", function()
    counters.each_seed(5, function(seed)
      local c = new { seed = seed, write_delay = "8s" }
      c.sim:partition({ "ann", "bob", "dee" }, { "cho" })
      c.sim:run "10s"
      c:start_sender("bob", 300, "100ms")
      local result = c:get "dee"
      await_reading(c, "dee")
      c.sim:heal()
      await(c, function() return #c.members.bob:view().members == 4 end)
      assert.is_nil(result.at)
      finish(c, result)
      check_exact(c, { "ann", "bob", "dee" })
      assert.equal(0, c.members.dee.state_transfer.restarts)
      assert(c.members.dee:view().merged)
      c.sim:close()
    end)
  end)

  it("starts again after a merge if only the provider has noticed the partition #slow", function()
    local c = new { write_delay = "2s" }
    local result = c:get "dee"
    await_reading(c, "dee")
    c.sim:pause "dee"
    await(c, function() return #c.members.ann:view().members == 3 end)
    assert(not c.members.ann.state_transfer.paused)
    c:start_sender("bob", 300, "100ms")
    local resumed = c.sim:now() / 1e6
    c.sim:resume "dee"
    assert(finish(c, result).at - resumed < 40000, "the requester waited for stall_timeout")
    check_exact(c, NAMES)
  end)

  it("resumes both members if the request is cancelled at any time", function()
    counters.each_seed(12, function(seed)
      local c = new { seed = seed, write_delay = "1s" }
      c:start_sender("bob", 100, "5ms")
      local result = c:get("dee", { timeout = seed % 2 == 1 and seed .. "ms" or seed .. "00ms" })
      await(c, function() return result.at end)
      assert.equal("timeout", result.code)
      c.sim:run "50ms"
      assert(not c.members.ann.state_transfer.paused and not c.members.dee.state_transfer.paused)
      c.sim:spawn(function() c.members.bob:flush_group() end)
      c.sim:run "50ms"
      assert(not c.members.ann.state_transfer.providing)
      check_exact(c, NAMES)
      c.sim:close()
    end)
  end)

  it("turns to the next member if the provider refuses", function()
    local c = new {}
    c.members.ann:on("state_request", nil)
    c:start_sender("cho", 100, "1ms")
    assert.equal("bob", finish(c, c:get "dee").from)
    check_exact(c, NAMES)
  end)

  it("does not deadlock two members that ask each other", function()
    local c = new {}
    local first, second = c:get("ann", { from = "bob" }), c:get("bob", { from = "ann" })
    c.sim:run "1s"
    assert.same({ "refused", "refused" }, { first.code, second.code })
    check_exact(c, NAMES)
  end)

  it("does not let a stalled requester keep the provider paused", function()
    local c = new { write_delay = "1ms",
      with = { state_transfer = { stall_timeout = "1s", window_bytes = "10kB" } } }
    c.members.dee:on("state", { chunk = function() neap.sleep "1min" end })
    c:get("dee", { from = "ann" })
    await_reading(c, "dee")
    assert(c.members.ann.state_transfer.paused)
    c.sim:run "2s"
    assert(not c.members.ann.state_transfer.paused and not c.members.dee.state_transfer.paused)
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("blocks senders instead of deferring without limit, and still flushes, " .. mode .. " #slow",
      function()
        local c = new { write_delay = "3s", with = { nakack = { retransmission = mode } } }
        local result = c:get "dee"
        await_reading(c, "dee")
        c:start_sender("bob", 600, "1ms", function() return ("x"):rep(50000) end)
        c.sim:run "5s"
        assert(c.sent.bob < 400, c.sent.bob)
        assert.equal(c.sent.bob, c.members.dee.state_transfer.deferred)
        c.sim:kill "cho"
        c.sim:run "1s"
        assert.equal(3, #c.members.bob:view().members)
        assert.is_nil(result.at)
        finish(c, result)
        check_exact(c, { "ann", "bob", "dee" })
        assert.equal(600, c.states.dee.bob.n)
      end)
  end

  it("starts again instead of deferring views without limit #slow", function()
    local c = new { write_delay = "5s" }
    local result, most = c:get "dee", 0
    await_reading(c, "dee")
    c.sim:spawn(function()
      for _ = 1, 300 do
        assert(c.members.bob:flush_group())
        most = math.max(most, c.members.dee.state_transfer.deferred_views)
      end
    end)
    finish(c, result)
    assert.equal(256, most)
    check_exact(c, NAMES)
  end)

  it("needs the flush layer, and is the only mode with total order", function()
    local function refusal(stack, mode)
      local ann = counters.new { names = { "ann" }, stack = stack }.members.ann
      local ok, a, b, detail = pcall(ann.stack.set, ann.stack, { state_transfer = { mode = mode } })
      assert(not (ok and a) and ann.state_transfer.mode ~= mode)
      return ("%s %s %s"):format(a, b, detail)
    end
    assert.matches("sync", refusal("state", "flush"))
    assert.matches("total", refusal("total", "applied"))
    assert.matches("total", refusal("total", "barrier"))
  end)
end)

describe("state transfer over the flush layer", function()
  for _, mode in ipairs { "applied", "barrier" } do
    it("includes the forwarded multicasts of a crashed sender, mode " .. mode .. " #slow",
      function()
      local c = new { delivery_delay = { ann = "100ms" },
        with = { state_transfer = { mode = mode } } }
      c.sim:cut { from = "cho", to = "ann" }
      c:start_sender("cho", 10, "1ms")
      c.sim:run "20ms"
      c.sim:kill "cho"
      await(c, function() return #c.members.dee:view().members == 3 end)
      finish(c, c:get("dee", { from = "ann" }))
      c:quiesce()
      c:check { "ann", "bob", "dee" }
      assert.equal(10, c.states.dee.cho.n)
    end)

    it("delivers the old view's multicasts first if a flush meets the commit, " .. mode .. " #slow",
      function()
      local c = new { filler = 0, write_delay = "50ms",
        with = { state_transfer = { mode = mode } } }
      local log, committing = record(c, "dee"), false
      c.members.dee:on("state", function()
        committing = true
        neap.sleep "1s"
        log[#log + 1] = "state"
      end)
      local result = c:get "dee"
      c.sim:run "20ms"
      c.members.bob:send "one"
      await(c, function() return committing end)
      c.sim:kill "cho"
      finish(c, result)
      c.sim:run "1s"
      assert.equal("block state one view3 unblock", table.concat(log, " "))
      assert.same({}, c.sim:violations())
    end)
  end

  it("does not replay a multicast of another view", function()
    neap.layer "replays_old" { doc = "Replays an old multicast.", attrs = {},
      each_up = function(self, m)
        if m.body == "new" then self:pass_up(self.kept) end
        if m.body == "old" then
          self.kept = self:hold(self:clone(m))
          self.kept.m.marks = bit.bor(m.m.marks, C.NEAP_REPLAYED)
        end
        self:pass_up(m)
      end }
    local c = new { names = { "ann" }, stack = build.write("replays_old.lua",
      'return extend("vsync", { "Faulty stack.", before("frag", replays_old {}) })') }
    local log = record(c, "ann")
    c.sim:spawn(function()
      c.members.ann:send "old"
      c.members.ann:flush_group()
      c.members.ann:send "new"
    end)
    c.sim:run "1s"
    assert.equal("old block view1 unblock new", table.concat(log, " "))
  end)

  for name, stack in pairs { vsync = VSYNC, total = TOTAL } do
    it("ends with equal states under random modes, flushes and crashes, on " .. name .. " #slow",
      function()
        counters.each_seed(40, function(seed)
          local rng = random.new(seed)
          local function pick(count) return 1 + rng:below(count) end
          local modes = stack == TOTAL and { "flush" } or { "applied", "barrier", "flush" }
          local live = { "ann", "bob", "cho", "dee", "eve" }
          local c = new { seed = seed, stack = stack, names = { unpack(live) }, filler = 60000,
            write_delay = seed % 3 > 0 and "15ms" or nil, faults = { loss = seed % 4 * 0.03 },
            delivery_delay = { [live[pick(5)]] = "2ms" },
            with = { nakack = { retransmission = seed % 8 < 4 and "nak" or "ack" } } }
          local results = {}
          for _, sender in ipairs(live) do c:start_sender(sender, 200, "10ms") end
          for _ = 1, 40 do
            local index, action = pick(#live), pick(20)
            local channel = c.members[live[index]]
            if action == 1 and #live > 3 then
              c.sim:kill(table.remove(live, index))
            elseif action <= 5 then
              c.sim:spawn(function() channel:flush_group() end)
            elseif action <= 14 then
              assert(channel.stack:set { state_transfer = { mode = modes[pick(#modes)] } })
              table.insert(results, { channel, c:get(live[index]) })
            end
            c.sim:run(pick(80) .. "ms")
          end
          c:quiesce "10s"
          c:check(live)
          assert(next(c.received), "no state was transferred")
          for _, entry in ipairs(results) do
            local result = entry[2]
            assert(result.ok or result.code == "refused" or not entry[1]:is_open(), result.detail)
          end
          c.sim:close()
        end)
      end)
  end
end)
