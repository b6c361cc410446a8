-- Verification of suspicions: live suspects are cleared, and crashed ones are confirmed in batches.

local membership = require "support.membership"
local neap = require "neap"

local function verify(group, name) return group.channels[name].stack.verify_suspect end

-- Returns the nanoseconds from the first suspicion at ann until the survivors share a view.
local function time_to_exclude(group, survivors)
  local since
  repeat
    group:run "1ms"
    if verify(group, "ann").pending_verifications > 0 then since = since or group.sim:now() end
  until group:agrees(survivors)
  return group.sim:now() - since
end

describe("verify_suspect", function()
  it("confirms a suspicion after one to two timeouts (JGRP-1429)", function()
    for _, timeout in ipairs { "500ms", "1s", "3s" } do
      local group = membership.group {
        latency = "1ms", with = { verify_suspect = { timeout = timeout } },
      }
      local ns = timeout == "500ms" and 5e8 or timeout == "1s" and 1e9 or 3e9
      group:form { "ann", "bob", "cho" }:kill "bob"
      local time = time_to_exclude(group, { "ann", "cho" })
      assert.is_true(time >= ns and time <= 2 * ns + 1e7, ("%d ms"):format(time / 1e6))
      assert.equal(1, verify(group, "ann").confirmed)
      group:close()
    end
  end)

  it("clears a suspect that answers", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    -- Drop all traffic from bob to ann except verification responses. Without link messages,
    -- nobody vouches for bob or reports the link.
    group.sim:drop { layer = "fd_all", type = "report" }
    for _, layer in ipairs { "fd_all", "nakack", "stable", "ping" } do
      group.sim:drop { layer = layer, from = "bob", to = "ann" }
    end
    group:run "30s"
    assert.is_true(verify(group, "ann").unsuspected >= 3)
    assert.equal(0, verify(group, "ann").confirmed)
    assert.equal(verify(group, "ann").requests_sent, verify(group, "bob").responses_sent)
    assert.equal("ann|2 {ann bob cho}", group:view "ann")
    group:close()
  end)

  it("removes members that crash together in one view (JGRP-2556)", function()
    for _, interval in ipairs { "0ms", "300ms" } do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", "bob", "cho", "dee", "eve" }
      for _, name in ipairs { "bob", "cho", "dee" } do group:kill(name):run(interval) end
      group:wait({ "ann", "eve" }, 10e9)
      assert.equal(6, group:gms("ann").views)
      assert.equal(3, group:gms("ann").exclusions)
      group:close()
    end
  end)

  it("removes a member that crashes later in a separate view", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho", "dee" }
    group:kill("bob"):run("3s"):kill "cho"
    group:wait({ "ann", "dee" }, 12e9)
    assert.equal(6, group:gms("ann").views)
    group:close()
  end)

  it("stops verifying a suspect that is removed from the view", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    verify(group, "bob").timeout = "1min"
    group:kill "cho"
    repeat group:run "10ms" until verify(group, "bob").pending_verifications == 1
    group:wait({ "ann", "bob" }, 5e9)
    assert.equal(0, verify(group, "bob").pending_verifications)
    group:run "2min"
    assert.equal(0, verify(group, "bob").confirmed)
    group:close()
  end)

  it("does not confirm a suspect that responded during a local pause", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:pause "bob"
    repeat group:run "1ms" until verify(group, "ann").pending_verifications == 1
    group.sim:pause "ann"
    group.sim:resume "bob"
    group:run "20s" -- The timeout expires while bob's response waits in ann's receive buffer.
    group.sim:resume "ann"
    group:run("5s"):agree { "ann", "bob" }
    assert.equal(0, verify(group, "ann").confirmed)
    group:close()
  end)

  it("restarts verification after a local pause", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:pause "bob"
    repeat group:run "1ms" until verify(group, "ann").pending_verifications == 1
    group.sim:pause "ann"
    group:run "20s"
    group.sim:resume "ann"
    group.sim:resume "bob"
    group:run("5s"):agree { "ann", "bob" }
    assert.equal(1, verify(group, "ann").local_pauses)
    assert.equal(0, verify(group, "ann").confirmed)
    group:close()
  end)

  it("gives each suspect a full timeout and batches those of one timer period", function()
    local group = membership.group { latency = "1ms", with = { fd_all = { interval = "100ms" } } }
    group:form { "ann", "bob", "cho", "dee", "eve", "fay" }
    -- The suspicion of bob starts the verification timer. cho and dee are suspected during the
    -- timer's first period, and confirmed dead together at the end of its second.
    group:kill("bob"):run("300ms"):kill("cho"):run("400ms"):kill "dee"
    local since
    repeat
      group:run "1ms"
      if verify(group, "ann").pending_verifications == 3 then since = since or group.sim:now() end
    until group:gms("ann").exclusions == 3
    assert.is_true(group.sim:now() - since >= 1e9)
    assert.equal(8, group:gms("ann").views)
    group:close()
  end)

  it("ignores repeated suspicions and suspicions of the local member", function()
    local accuser = neap.layer "accuser" {
      doc = "Raises suspect events on demand.",
      provides = "suspicion",
      ops = {
        accuse = { doc = "Suspects the named member.", run = function(self, member)
          self:event_up("suspect", { peer = member })
        end },
      },
    }
    local group = membership.group { latency = "1ms", stack = neap.stack(function(s)
      return s.extend(membership.stack, { s.after("verify_suspect", accuser {}) })
    end) }
    group:form { "ann", "bob" }
    group.sim:cut { from = "bob", to = "ann" }
    for _ = 1, 3 do group.channels.ann.stack.accuser:accuse "bob" end
    group.channels.ann.stack.accuser:accuse "ann"
    group:run "40ms"
    assert.equal(1, verify(group, "ann").pending_verifications)
    assert.equal(1, verify(group, "ann").requests_sent)
    group:wait({ "ann" }, 3e9)
    group:close()
  end)

  it("sends 20 requests to a suspect", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group:kill "bob"
    group:wait({ "ann" }, 10e9)
    assert.equal(20, verify(group, "ann").requests_sent)
    group:close()
  end)

  it("prevents false exclusions at 20% packet loss", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", loss = 0.2 }
      group:form { "ann", "bob", "cho" }
      group:run "60s"
      for _, name in ipairs { "ann", "bob", "cho" } do
        assert.equal(0, group:gms(name).exclusions)
      end
      group:close()
    end)
  end)

  it("clears the suspects if the network recovers just before the timeout", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group:form { "ann", "bob", "cho" }
      local rule = group.sim:drop { to = "bob" }
      repeat group:run "10ms" until verify(group, "bob").pending_verifications == 2
      group:run "900ms"
      group.sim:clear(rule)
      group.sim:drop { from = "ann", to = "bob", layer = "fd_all", times = 1 }
      assert(group.channels.cho:send "hello")
      group:run "3s"
      assert.equal(0, verify(group, "bob").confirmed)
      assert.equal("ann|2 {ann bob cho}", group:view "bob")
      group:close()
    end)
  end)
end)
