-- The delivery guarantees of nakack: exactly once, FIFO order except for OOB messages, and no gaps
-- for joiners. The other specs in this directory cover individual mechanisms.

local group = require "support.group"
local nakack_group = require "support.nakack_group"
local seeds = require "support.seeds"

local new, nakack = nakack_group.new, nakack_group.layer

local MODES = { "nak", "ack" }

local function numbers(first, last)
  local list = {}
  for i = first, last do list[#list + 1] = tostring(i) end
  return table.concat(list, " ")
end

-- Returns the highest seqno that the member has sent.
local function seqno_of(g, name) return nakack(g, name).current_seqno end

describe("nakack", function()
  for _, mode in ipairs(MODES) do
    it(("delivers exactly once and in order on a faulty network, in %s mode #slow"):format(mode),
      function()
        group.each_seed(20, function(seed)
          local g = new {
            seed = seed, loss = seed % 4 * 0.07, duplicate = seed % 3 * 0.1,
            reorder = seed % 5 * 0.05, jitter = "2ms",
            with = { nakack = { retransmission = mode } },
            message = function(g, name, msg)
              local list = g.bodies[name][msg.from] or {}
              g.bodies[name][msg.from] = list
              list[#list + 1] = msg.body
            end,
          }
          for i = 1, 120, 3 do
            for _, name in ipairs(g.names) do g:send(name, i, i + 2) end
            g.sim:run "1ms"
          end
          g:quiesce()
          for _, to in ipairs(g.names) do
            for _, from in ipairs(g.names) do
              assert.equal(numbers(1, 120), table.concat(g.bodies[to][from], " "))
            end
            assert.equal(0, nakack(g, to).buffered)
            assert.equal(0, nakack(g, to).malformed)
          end
        end)
      end)
  end

  it("delivers OOB messages immediately and regular ones in order (JGRP-379)", function()
    local g = new()
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", body = "3", times = 2 }
    for i = 1, 5 do g.ann:send(tostring(i), { oob = i == 4 }) end
    g.sim:run "1200us"
    assert.equal("1 2 4", g:received "bob")
    assert.equal("1 2 3 4 5", g:received "cho")
    g.sim:settle()
    assert.equal("1 2 4 3 5", g:received "bob")
  end)

  it("delivers a duplicated OOB message only once", function()
    group.each_seed(20, function(seed)
      local g = new { seed = seed, loss = 0.15, duplicate = 0.3, reorder = 0.2 }
      for i = 1, 100 do
        g.ann:send(tostring(i), { oob = i % 3 == 0 })
        if i % 7 == 0 then g.sim:run "1ms" end
      end
      g:quiesce()
      for _, name in ipairs { "bob", "cho" } do
        local seen, regular = {}, 0
        for _, body in ipairs(g.bodies[name]) do
          local i = tonumber(body)
          assert.is_nil(seen[i])
          seen[i] = true
          if i % 3 ~= 0 then
            assert(i > regular)
            regular = i
          end
        end
        assert.equal(100, #g.bodies[name])
      end
    end)
  end)

  it("delivers a multicast to its sender unless loopback is false", function()
    for _, mode in ipairs(MODES) do
      local g = new { with = { nakack = { retransmission = mode } } }
      for i = 1, 200 do g.ann:send(tostring(i), { loopback = i % 2 == 0, oob = i % 5 == 0 }) end
      g.sim:settle()
      assert.equal(100, #g.bodies.ann)
      assert.equal(200, #g.bodies.bob)
      if mode == "ack" then assert.equal(0, nakack(g, "ann").retained) end
    end
  end)

  it("neither numbers nor retransmits unreliable messages", function()
    local g = new()
    local before = seqno_of(g, "ann")
    g.sim:drop { from = "ann", to = "bob", body = "2", times = 1 }
    for i = 1, 3 do g.ann:send(tostring(i), { reliable = false }) end
    g.sim:run "5s"
    assert.equal("1 3", g:received "bob")
    assert.equal("1 2 3", g:received "ann")
    assert.equal(before, seqno_of(g, "ann"))
    assert.equal(0, nakack(g, "bob").xmit_reqs_sent)
  end)

  it("drops duplicates", function()
    local g = new { duplicate = 1 }
    g:send("ann", 1, 50)
    g.sim:settle()
    assert.equal(numbers(1, 50), g:received "bob")
    assert(nakack(g, "bob").duplicates >= 50)
    assert.equal(0, nakack(g, "bob").xmit_reqs_sent)
  end)

  it("counts and drops messages from non-members", function()
    local g = new()
    g.sim:drop { layer = "gms", type = "excluded" }
    g.sim:inject_view("bob", { "ann", "bob" })
    g.sim:run "1ms"
    g:send("cho", 1, 3)
    g:send("ann", 4, 4)
    g.sim:run "20ms"
    assert.equal("4", g:received "bob")
    assert.equal(3, nakack(g, "bob").dropped_non_member)
  end)

  it("keeps a multicast that overtakes the view that admits its sender", function()
    local g = new()
    g.sim:delay { to = "bob", layer = "gms", type = "view", by = "5ms" }
    g.sim:drop { layer = "nakack", type = "xmit_rsp", from = "dee" }
    g:join "dee"
    assert(g.sim:run_until(function() return g.dee:view() end, "10s"))
    g:send("dee", 1, 1)
    assert(g.sim:run_until(function() return nakack(g, "bob").buffered_early > 0 end, "1s"))
    assert.equal(3, #g.bob:view().members)
    g.sim:run "1s"
    assert.equal("1", g:received "bob")
    assert.equal(0, nakack(g, "bob").dropped_non_member)
  end)

  it("delivers each stream without gaps to a member that joins under load #slow", function()
    for _, mode in ipairs(MODES) do
      group.each_seed(20, function(seed)
        local g = new {
          seed = seed, loss = 0.05, jitter = "1ms", with = { nakack = { retransmission = mode } },
          message = function(g, name, msg)
            local list = g.bodies[name][msg.from] or {}
            g.bodies[name][msg.from] = list
            list[#list + 1] = tonumber(msg.body)
          end,
        }
        for i = 1, 150 do
          for _, name in ipairs { "ann", "bob", "cho" } do g:send(name, i, i) end
          if i == 30 then
            g:join("dee", { with = { nakack = { retransmission = mode } },
              message = function(_, _, msg)
                local list = g.bodies.dee[msg.from] or {}
                g.bodies.dee[msg.from] = list
                list[#list + 1] = tonumber(msg.body)
              end })
          end
          g.sim:run "20ms"
        end
        g:quiesce()
        for _, from in ipairs { "ann", "bob", "cho" } do
          local list = g.bodies.dee[from]
          for k = 2, #list do assert.equal(list[k - 1] + 1, list[k]) end
          assert.equal(150, list[#list])
        end
      end)
    end
  end)

  it("queues a limited number of messages before the first view and recovers the rest #slow",
    function()
    local max_queued, dropped = 0, 0
    seeds.all(20, function(seed)
      local with = { nakack = { become_server_queue_size = seed % 2 == 0 and 50 or 2 } }
      local g = group.new { names = { "ann" }, seed = seed, with = with }
      g:join("bob", { with = with })
      for i = 1, 200 do
        g:send("ann", i, i)
        g.sim:run "500us"
        max_queued = math.max(max_queued, nakack(g, "bob").buffered_early)
        assert(nakack(g, "bob").buffered_early <= with.nakack.become_server_queue_size)
      end
      g.sim:run "3s"
      local list = g.bodies.bob
      for k = 2, #list do assert.equal(tonumber(list[k - 1]) + 1, tonumber(list[k])) end
      assert.equal("200", list[#list])
      dropped = dropped + nakack(g, "bob").dropped_early
      assert.equal(0, nakack(g, "bob").buffered_early)
      g.sim:close()
    end)
    assert(max_queued > 2 and dropped > 0)
  end)

  it("retains the messages after a join digest until all members have the view", function()
    -- bob does not know yet that dee has joined, so he could purge messages that dee needs. The
    -- coordinator prevents this by not declaring those messages stable during the join.
    for _, mode in ipairs(MODES) do
      local with = { nakack = { retransmission = mode }, stable = { max_bytes = "1KB" } }
      local g = new { with = with }
      local warnings = 0
      g.sim:drop { from = "ann", to = "bob", layer = "gms", type = "view" }
      g:join("dee", { with = with })
      g.dee:on("warning", function() warnings = warnings + 1 end)
      g.sim:cut { from = "bob", to = "dee" }
      for i = 1, 50 do
        g:send("bob", i, i)
        g.sim:run "10ms"
      end
      g.sim:heal()
      for id = 1, 50 do g.sim:clear(id) end
      g:send("bob", 51, 51)
      g.sim:run "10s"
      assert.equal(0, warnings)
      local list = g.bodies.dee
      assert.equal("51", list[#list])
      for k = 2, #list do assert.equal(tonumber(list[k - 1]) + 1, tonumber(list[k])) end
      assert.equal(0, nakack(g, "dee").buffered)
    end
  end)

  it("does not warn a leaving member of messages that were purged after its removal", function()
    local g = group.new { with = { nakack = { retransmission = "ack" } } }
    g.sim:drop { from = "bob", to = "cho", layer = "nakack", body = "1" }
    g.sim:delay { to = "cho", layer = "gms", by = "500ms" }
    g:leave("cho"):run "50ms"
    local rule = g.sim:drop { from = "cho", layer = "nakack", type = "xmit_req" }
    g:send("bob", 1, 3)
    g:run("200ms").sim:clear(rule)
    g:run "200ms"
    assert.is_true(g.cho.nakack.purge_notices_received > 0)
    assert.same({}, g.warnings)
    g:close()
  end)

  it("warns and stops sending NAKs if a missing message was purged", group.modes(function(mode)
    local g = new { with = { stable = { interval = mode == "nak" and "100ms" or "20s" } } }
    local warnings = {}
    g.bob:on("warning", function(text) warnings[#warnings + 1] = text end)
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", body = "2", times = 1 }
    g.sim:drop { layer = "gms", type = "excluded" } -- bob must not notice his exclusion.
    g.sim:drop { layer = "merge" }
    for _, name in ipairs { "ann", "cho" } do -- Exclude bob, so that ann purges without him.
      g.sim:inject_view(name, { "ann", "cho" })
    end
    local rule = g.sim:drop { from = "bob", to = "ann", layer = "nakack", type = "xmit_req" }
    g:send("ann", 1, 3)
    g.sim:run "500ms"
    g.sim:clear(rule)
    g.sim:run "1s"
    assert.equal("1", g:received "bob")
    assert.equal(1, #warnings)
    assert(tostring(warnings[1].text or warnings[1]):find "ann has already purged seqnos")
    assert.equal(1, nakack(g, "bob").purge_notices_received)
    assert.is_true(nakack(g, "bob"):windows():get("ann").unrecoverable)
    local naks_sent = nakack(g, "bob").xmit_reqs_sent
    g.sim:run "1s"
    assert.equal(naks_sent, nakack(g, "bob").xmit_reqs_sent)
  end))

  it("lists each member's stream in the windows operation", function()
    local g = new { with = { nakack = { retransmission = "ack" } } }
    g:send("ann", 1, 3)
    g.sim:settle()
    local seqno = seqno_of(g, "ann")
    local sender = nakack(g, "ann"):windows():get "ann"
    assert.same({ seqno, seqno, seqno }, { sender.low, sender.applied, sender.received })
    local receiver = nakack(g, "bob"):windows():get "ann"
    assert.same({ seqno, seqno }, { receiver.low, receiver.applied })
    assert.same({ receiver }, nakack(g, "bob"):windows "ann")
  end)

  it("formats its parameters and rejects invalid values", function()
    local g = new()
    local layer = nakack(g, "ann")
    assert.equal("500ms", tostring(layer.xmit_interval))
    assert.equal("auto", tostring(layer.window_bytes))
    assert.has_error(function() layer.xmit_interval = "2min" end)
    assert.has_error(function() layer.retransmission = "maybe" end)
    layer.gap_delay = "tick"
    assert.equal("tick", tostring(layer.gap_delay))
  end)
end)
