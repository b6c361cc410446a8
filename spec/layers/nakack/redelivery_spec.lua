-- After a state is installed, nakack redelivers the multicasts that are newer than
-- that state. A transfer that fails must leave delivery unaffected.

local counters = require "support.counters"
local neap = require "neap"
local seeds = require "support.seeds"

local ALL = { "ann", "bob", "cho" }

-- Joins three members whose state requests take a minute. Returns the channels and a table
-- received[member][sender] = { regular = labels in order, oob = delivery count by label }.
local function join_members(sim, with, cho_delay)
  local members, received = {}, {}
  for _, name in ipairs(ALL) do
    received[name] = {}
    members[name] = sim:join("replay", {
      stack = "spec/support/fixtures/checked_state.lua", name = name, with = with,
      on = {
        message = function(msg)
          local log = received[name][msg.from] or { regular = {}, oob = {} }
          received[name][msg.from] = log
          local label = msg.body:match "^[^ ]+"
          if msg.oob then
            log.oob[label] = (log.oob[label] or 0) + 1
          else
            table.insert(log.regular, label)
          end
          if name == "cho" then neap.sleep(cho_delay) end
        end,
        state_request = function() neap.sleep "1min" return "" end,
        state = function() error "unexpected state: every transfer should have timed out" end,
      },
    })
    members[name]:state_transfers():keep()
    sim:run "2s"
  end
  return members, received
end

-- Sends `count` messages. Every third is OOB and every fifth is large enough to be fragmented.
local function start_sender(sim, member, name, count)
  sim:spawn(function()
    for i = 1, count do
      local body = ("%s%d "):format(name, i) .. ("x"):rep(i % 5 == 0 and 9000 or 0)
      assert(member:send(body, { oob = i % 3 == 0 }))
      neap.sleep "2ms"
    end
  end)
end

local function assert_exactly_once(received, name, count)
  for _, member in ipairs(ALL) do
    local log, regular = received[member][name], {}
    for i = 1, count do
      local label = name .. i
      if i % 3 == 0 then
        assert(log.oob[label] == 1, ("%s got %s %s times"):format(member, label, log.oob[label]))
      else
        regular[#regular + 1] = label
      end
    end
    assert.same(regular, log.regular)
  end
end

describe("nakack redelivery", function()
  for _, mode in ipairs { "applied", "barrier" } do
    it("delivers each message once if the transfer times out, mode " .. mode .. " #slow", function()
      seeds.each(20, function(seed)
        local sim = neap.sim { seed = seed, latency = "1ms" }
        local members, received = join_members(sim, { frag = { frag_size = "1kB" },
          state_transfer = { mode = mode },
          nakack = { retransmission = seed % 2 == 0 and "nak" or "ack" } }, "1ms")
        sim:set { loss = 0.1, jitter = "2ms" }
        for _, name in ipairs(ALL) do start_sender(sim, members[name], name, 40) end
        sim:run(seed .. "ms")
        sim:spawn(function()
          for i = 1, 5 do
            local _, code = members.cho:get_state { from = "bob", timeout = (i * 7) .. "ms" }
            assert.equal("timeout", code)
          end
        end)
        sim:run "1s"
        sim:set { loss = 0, jitter = "0ms" }
        sim:run "5s"
        sim:settle()
        for _, name in ipairs(ALL) do assert_exactly_once(received, name, 40) end
        assert.same({}, sim:violations())
        assert.equal(0, tonumber(members.cho.nakack.buffered))
        assert.equal(0, tonumber(members.cho.frag.partials))
        sim:close()
      end)
    end)

    it("applies fragmented and in-progress messages exactly once, mode " .. mode .. " #slow",
      function()
        local redelivered = 0
        seeds.each(20, function(seed)
          local c = counters.new { seed = seed, names = ALL,
            delivery_delay = { ann = "4ms", cho = "2ms" },
            faults = { loss = 0.05, jitter = "2ms" },
            with = { state_transfer = { mode = mode }, frag = { frag_size = "1kB" } } }
          for _, name in ipairs(ALL) do
            c:start_sender(name, 40, "3ms",
              function(i) return ("x"):rep(i % 4 == 0 and 9000 or 0) end)
          end
          c.sim:run "60ms"
          local rule = c.sim:drop { to = "cho", layer = "nakack", type = "xmit_rsp",
            probability = 0.5 }
          local result = c:get("cho", { from = "ann", timeout = "30s" })
          c.sim:run "200ms"
          c.sim:clear(rule)
          c:quiesce "5s"
          assert(result.ok, result.code)
          c:check(ALL)
          redelivered = redelivered + tonumber(c.members.cho.gms.replayed)
            + tonumber(c.members.cho.nakack.repaired)
        end)
        assert(redelivered > 0)
      end)
  end

  it("waits for a state that covers an OOB message delivered beyond a gap #slow", function()
    for _, mode in ipairs { "applied", "barrier" } do
      local sim = neap.sim { latency = "1ms" }
      local members, applied = {}, {}
      for _, name in ipairs(ALL) do
        applied[name] = {}
        members[name] = sim:join("replay", { stack = "spec/support/fixtures/checked_state.lua",
          name = name, with = { state_transfer = { mode = mode } },
          on = {
            message = function(msg) table.insert(applied[name], msg.body) end,
            state_request = function() return table.concat(applied[name], " ") end,
            state = function(text)
              applied[name] = {}
              for body in text:gmatch "%S+" do table.insert(applied[name], body) end
            end,
          } })
        sim:run "2s"
      end
      members.bob:send "first"
      sim:run "100ms"
      local lost = sim:drop { from = "bob", layer = "nakack", seqno = 2 }
      local late = sim:drop { from = "bob", to = "ann", layer = "nakack", seqno = 3 }
      members.bob:send "second"
      members.bob:send("third", { oob = true })
      sim:run "20ms"
      assert.same({ "first", "third" }, applied.cho)
      local ok
      sim:spawn(function() ok = members.cho:get_state { from = "ann", timeout = "5s" } end)
      sim:run "20ms"
      assert.is_nil(ok)
      sim:clear(lost)
      sim:clear(late)
      sim:run "5s"
      sim:settle()
      assert(ok)
      assert.equal(3, #applied.cho)
      assert.same(applied.ann, applied.cho)
      assert.same({}, sim:violations())
    end
  end)

  it("delivers a message once if only some fragments arrived before the transfer", function()
    for _, mode in ipairs { "applied", "barrier" } do
      local c = counters.new { names = ALL,
        with = { state_transfer = { mode = mode }, frag = { frag_size = "1kB" } } }
      local rule = c.sim:drop { from = "bob", layer = "frag", index = 5 }
      c:start_sender("bob", 1, "1ms", function() return ("x"):rep(9000) end)
      c.sim:run "50ms"
      local result = c:get("cho", { from = "ann", timeout = "10s" })
      c.sim:run "50ms"
      assert(result.ok, result.code)
      c.sim:clear(rule)
      c:quiesce "1s"
      assert.equal(1, c.states.cho.bob.n)
      assert.equal(0, tonumber(c.members.cho.frag.partials))
      c:check(ALL)
    end
  end)

  it("does not flag messages as replayed if the state cannot contain them", function()
    for _, mode in ipairs { "applied", "barrier" } do
      local c = counters.new { names = ALL, with = { state_transfer = { mode = mode } } }
      c:start_sender("bob", 10, "1ms")
      c.sim:run "50ms"
      local rule = c.sim:drop { from = "bob", to = "cho", layer = "nakack" }
      c:start_sender("bob", 30, "1ms")
      c.sim:run "50ms"
      c:join "dee" -- It starts after the multicasts that ann has, and cho lacks.
      c.sim:run "1s"
      local result = c:get("dee", { from = "cho", timeout = "10s" })
      c.sim:run "50ms"
      assert(result.ok, result.code)
      c.sim:clear(rule)
      c:quiesce "1s"
      assert.equal(40, c.states.dee.bob.n)
      assert.equal(0, c.replayed)
      c:check { "ann", "bob", "cho", "dee" }
    end
  end)

  it("gives a joiner the large multicasts that its state lacks before new ones #slow", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, filler = 1, write_delay = "100ms",
        with = { frag = { frag_size = "1kB" } } }
      local lag = c.sim:drop { from = "bob", to = "cho", layer = "nakack" }
      c:start_sender("bob", 150, "10ms", function() return ("x"):rep(4000) end)
      c.sim:run "200ms"
      c:join "dee"
      assert(c.sim:run_until(function() return c.members.dee:view() end, "5s"))
      c.sim:set { loss = 0.2 }
      local result = c:get("dee", { from = "cho" })
      c.sim:run "2s"
      c.sim:clear(lag)
      c:quiesce()
      assert(result.ok, result.detail)
      c:check { "ann", "bob", "cho", "dee" }
    end)
  end)

  it("counts a redelivered message in digests only after it is applied again", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" },
        delivery_delay = { ann = "10ms", cho = "15ms" },
        with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" } } }
      c:start_sender("bob", 10, "1ms")
      c.sim:run "60ms"
      local first, second = c:get("cho", { from = "ann", timeout = "10s" }), {}
      for _ = 1, 100 do
        second = first.ok and c:get("dee", { from = "cho", timeout = "10s" }) or second
        c.sim:run "10ms"
        if second.ok then break end
      end
      c:quiesce "1s"
      assert(first.ok and second.ok)
      c:check { "ann", "bob", "cho", "dee" }
    end)
  end)

  it("counts redelivered messages beyond max_buffered_bytes only when they are applied", function()
    local c = counters.new { names = ALL, delivery_delay = { dee = "15ms" },
      with = { state_transfer = { max_buffered_bytes = "64kB" } } }
    c.sim:drop { from = "bob", to = "cho", layer = "nakack" } -- The state lacks all messages.
    c:start_sender("bob", 10, "1ms", function() return ("x"):rep(30000) end)
    c.sim:run "60ms"
    c:join "dee"
    c.sim:run "1s"
    local result = c:get("dee", { from = "cho", timeout = "10s" })
    assert(c.sim:run_until(function() return result.ok end, "5s"))
    local function applied() return c.members.dee.nakack:windows():get("bob").applied end
    c.sim:run "70ms"
    assert.same({ 4, 4 }, { c.states.dee.bob.n, applied() })
    c.sim:run "100ms"
    assert.same({ 10, 10 }, { c.states.dee.bob.n, applied() })
  end)

  it("does not count running callbacks as applied after a failed transfer", function()
    seeds.each(20, function(seed)
      local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" },
        delivery_delay = { ann = "20ms", cho = "50ms" }, filler = 100000, write_delay = "30ms" }
      c:get("cho", { from = "cho" }) -- It has had the state from the start.
      c:start_sender("bob", 20, "2ms")
      c.sim:run "70ms"
      c:get("cho", { from = "ann", timeout = "20ms" })
      c.sim:run "30ms"
      local result
      -- Retry, because cho refuses to provide its state until its application has processed every
      -- message that cho has acked.
      for _ = 1, 200 do
        result = c:get("dee", { from = "cho", timeout = "1min" })
        c.sim:run "10ms"
        if result.code ~= "refused" then break end
      end
      c:quiesce()
      assert(result.ok, result.detail)
      c:check { "ann", "bob", "cho", "dee" }
    end)
  end)

  for _, ending in ipairs { "leaves", "crashes" } do
    it(("applies once what a member sends that joins and %s during the read #slow"):format(ending),
      function()
        for _, mode in ipairs { "applied", "barrier" } do
          local c = counters.new { write_delay = "2s", with = { state_transfer = { mode = mode } } }
          local result = c:get("bob", { from = "ann" })
          c.sim:run "10ms"
          c:join "cho"
          c.sim:run "300ms"
          c:start_sender("cho", 5, "1ms")
          c.sim:run "100ms"
          if ending == "crashes" then c.sim:kill "cho" end
          if ending == "leaves" then c.members.cho:leave { wait = false } end
          c:quiesce "10s"
          assert(result.ok, result.detail)
          assert.same({ 5, 5 }, { c.states.ann.cho.n, c.states.bob.cho.n })
          c:check { "ann", "bob" }
        end
      end)
  end

  it("restarts the transfer if the messages to redeliver were purged #slow", function()
    local c = counters.new { names = ALL, delivery_delay = { ann = "3ms" },
      with = { state_transfer = { hold_timeout = "50ms" }, stable = { interval = "20ms" },
        nakack = { retransmission = "ack" } } }
    for _, name in ipairs(ALL) do c:start_sender(name, 60, "2ms") end
    c.sim:run "80ms"
    local rule = c.sim:drop { from = "bob", to = "cho", layer = "nakack", type = "xmit_rsp" }
    local refusal = c.sim:drop { from = "ann", to = "cho", layer = "state_transfer",
      type = "refuse" }
    local result = c:get("cho", { timeout = "1min" })
    -- After hold_timeout, ann lets the group purge the multicasts that cho still needs. Her REFUSE
    -- message, which would tell cho to restart the transfer, is dropped.
    c.sim:run "1s"
    assert(c.sim:hits(refusal) > 0)
    c.sim:clear(rule)
    c.sim:clear(refusal)
    c:quiesce()
    assert(result.ok, result.code)
    c:check(ALL)
  end)
end)

describe("a member that joins in the middle of a fragmented message", function()
  it("discards the remaining fragments, whether regular or OOB", function()
    seeds.each(20, function(seed)
      local c = counters.new { seed = seed, names = { "bob", "ann" },
        with = { frag = { frag_size = "1kB" },
          nakack = { retransmission = seed % 2 == 0 and "nak" or "ack" } } }
      local rule = c.sim:drop { from = "ann", layer = "frag", index = 5 }
      c.sim:spawn(function()
        c.members.ann:send(("x"):rep(20000), { oob = seed % 4 < 2 })
      end)
      -- bob lacks one fragment of ann's message. He discards and so acks those that he has, which
      -- gives him the digest that a JGroups coordinator would have.
      c.sim:run "20ms"
      c.members.bob.frag:clear()
      c.sim:run "1ms"
      c:join "cho"
      c.sim:run "300ms"
      assert(c.members.cho:view())
      c.sim:clear(rule)
      c.sim:run "5s"
      c.members.bob.frag:clear()
      c:quiesce()
      assert(c.members.cho.frag.abandoned > 0ULL)
      assert.equal(0, tonumber(c.members.cho.frag.partials))
      assert.equal(0, tonumber(c.members.ann.nakack.retained))
    end)
  end)
end)
