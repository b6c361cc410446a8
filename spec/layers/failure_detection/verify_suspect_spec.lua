-- Verification of suspicions: live suspects are cleared, and crashed ones are confirmed in batches.

local group = require "support.group"
local neap = require "neap"

local function verify(g, name) return g[name].stack.verify_suspect end

-- Returns the nanoseconds from the first suspicion at ann until the survivors share a view.
local function time_to_exclude(g, survivors)
  local since
  repeat
    g:run "1ms"
    if verify(g, "ann").pending_verifications > 0 then since = since or g.sim:now() end
  until g:agrees(survivors)
  return g.sim:now() - since
end

describe("verify_suspect", function()
  it("confirms a suspicion after one to two timeouts (JGRP-1429) #slow", function()
    for _, timeout in ipairs { "500ms", "1s", "3s" } do
      local g = group.empty {
        latency = "1ms", with = { verify_suspect = { timeout = timeout } },
      }
      local ns = timeout == "500ms" and 5e8 or timeout == "1s" and 1e9 or 3e9
      g:form { "ann", "bob", "cho" }:kill "bob"
      local time = time_to_exclude(g, { "ann", "cho" })
      assert.is_true(time >= ns and time <= 2 * ns + 1e7, ("%d ms"):format(time / 1e6))
      assert.equal(1, verify(g, "ann").confirmed)
      g:close()
    end
  end)

  it("clears a suspect that answers", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    -- Drop all traffic from bob to ann except verification responses. Without link messages,
    -- nobody vouches for bob or reports the link.
    g.sim:drop { layer = "fd_all", type = "report" }
    for _, layer in ipairs { "fd_all", "nakack", "stable", "ping" } do
      g.sim:drop { layer = layer, from = "bob", to = "ann" }
    end
    g:run "30s"
    assert.is_true(verify(g, "ann").unsuspected >= 3)
    assert.equal(0, verify(g, "ann").confirmed)
    assert.equal(verify(g, "ann").requests_sent, verify(g, "bob").responses_sent)
    assert.equal("ann|2 {ann bob cho}", g:view "ann")
    g:close()
  end)

  it("removes members that crash together in one view (JGRP-2556)", function()
    for _, interval in ipairs { "0ms", "300ms" } do
      local g = group.empty():form { "ann", "bob", "cho", "dee", "eve" }
      for _, name in ipairs { "bob", "cho", "dee" } do g:kill(name):run(interval) end
      g:wait({ "ann", "eve" }, 10e9)
      assert.equal(6, g:gms("ann").views)
      assert.equal(3, g:gms("ann").exclusions)
      g:close()
    end
  end)

  it("removes a member that crashes later in a separate view", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    g:kill("bob"):run("3s"):kill "cho"
    g:wait({ "ann", "dee" }, 12e9)
    assert.equal(6, g:gms("ann").views)
    g:close()
  end)

  it("stops verifying a suspect that is removed from the view", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    verify(g, "bob").timeout = "1min"
    g:kill "cho"
    repeat g:run "10ms" until verify(g, "bob").pending_verifications == 1
    g:wait({ "ann", "bob" }, 5e9)
    assert.equal(0, verify(g, "bob").pending_verifications)
    g:run "2min"
    assert.equal(0, verify(g, "bob").confirmed)
    g:close()
  end)

  it("does not confirm a suspect that responded during a local pause", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:pause "bob"
    repeat g:run "1ms" until verify(g, "ann").pending_verifications == 1
    g.sim:pause "ann"
    g.sim:resume "bob"
    g:run "20s" -- The timeout expires while bob's response waits in ann's receive buffer.
    g.sim:resume "ann"
    g:run("5s"):agree { "ann", "bob" }
    assert.equal(0, verify(g, "ann").confirmed)
    g:close()
  end)

  it("restarts verification after a local pause", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:pause "bob"
    repeat g:run "1ms" until verify(g, "ann").pending_verifications == 1
    g.sim:pause "ann"
    g:run "20s"
    g.sim:resume "ann"
    g.sim:resume "bob"
    g:run("5s"):agree { "ann", "bob" }
    assert.equal(1, verify(g, "ann").local_pauses)
    assert.equal(0, verify(g, "ann").confirmed)
    g:close()
  end)

  it("gives each suspect a full timeout and batches those of one timer period", function()
    local g = group.empty { with = { fd_all = { interval = "100ms" } } }
    g:form { "ann", "bob", "cho", "dee", "eve", "fay" }
    -- The suspicion of bob starts the verification timer. cho and dee are suspected during the
    -- timer's first period, and confirmed dead together at the end of its second.
    g:kill("bob"):run("300ms"):kill("cho"):run("400ms"):kill "dee"
    local since
    repeat
      g:run "1ms"
      if verify(g, "ann").pending_verifications == 3 then since = since or g.sim:now() end
    until g:gms("ann").exclusions == 3
    assert.is_true(g.sim:now() - since >= 1e9)
    assert.equal(8, g:gms("ann").views)
    g:close()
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
    local g = group.empty { stack = neap.stack(function(s)
      return s.extend(group.MINIMAL, { s.after("verify_suspect", accuser {}) })
    end) }
    g:form { "ann", "bob" }
    g.sim:cut { from = "bob", to = "ann" }
    for _ = 1, 3 do g.ann.stack.accuser:accuse "bob" end
    g.ann.stack.accuser:accuse "ann"
    g:run "40ms"
    assert.equal(1, verify(g, "ann").pending_verifications)
    assert.equal(1, verify(g, "ann").requests_sent)
    g:wait({ "ann" }, 3e9)
    g:close()
  end)

  it("sends 20 requests to a suspect", function()
    local g = group.empty():form { "ann", "bob" }
    g:kill "bob"
    g:wait({ "ann" }, 10e9)
    assert.equal(20, verify(g, "ann").requests_sent)
    g:close()
  end)

  local REFUSER = group.stack_with(neap.layer "refuser" {
    doc = "Reports a closed port on demand.",
    ops = { refuse = { doc = "Reports the named member.", run = function(self, member)
      self:event_up("port_refused", { peer = member })
    end } },
  } {}, "verify_suspect")
  local function refuse(g) g.ann.stack.refuser:refuse "bob" end

  it("withdraws a requested suspicion that a refusal has confirmed", function()
    local stack = group.stack_with(neap.layer "requester" {
      doc = "Asks for a verification on demand.",
      ops = { verify = { doc = "Asks for it.", run = function(self, member)
        self:event_down("verify_member", { peer = member, reason = "test" })
      end } },
    } {}, "gms", REFUSER)
    local g = group.empty { stack = stack }:form { "ann", "bob", "cho" }
    local rule = g.sim:drop { layer = "verify_suspect" }
    g.bob.stack.requester:verify "cho"
    for _ = 1, 2 do g:run("10ms").bob.stack.refuser:refuse "cho" end
    g:run("10ms").sim:clear(rule)
    assert.equal(1, verify(g, "bob").confirmed_port_closed)
    g:run("2s"):leave "ann"
    assert.same({ "bob", "cho" }, g:run("500ms"):last_view("bob").members)
    g:close()
  end)

  it("keeps a member whose port refuses while its heartbeats arrive", function()
    local g = group.empty { stack = REFUSER, with = { fd_all = { timeout = "20s" } } }
    g:form { "ann", "bob", "cho" }:run "10s"
    local rule = g.sim:drop { from = "ann", to = "bob" }
    for _ = 1, 16 do refuse(g:run "500ms") end
    assert.equal(1, verify(g, "ann").pending_verifications)
    g.sim:clear(rule)
    assert.equal("ann|2 {ann bob cho}", g:run("10s"):view "ann")
    g:close()
  end)

  it("keeps a paused member after a single refusal", function()
    local g = group.empty { stack = REFUSER, with = { fd_all = { timeout = "8s" } } }
    g:form { "ann", "bob" }
    g.sim:pause "bob"
    refuse(g:run "10ms")
    assert.equal(1, verify(g:run "6s", "ann").pending_verifications)
    g.sim:resume "bob"
    assert.equal("ann|1 {ann bob}", g:run("10s"):view "ann")
    g:close()
  end)

  it("prevents false exclusions at 20% packet loss", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed, loss = 0.2 }:form { "ann", "bob", "cho" }
      g:run "60s"
      for _, name in ipairs { "ann", "bob", "cho" } do
        assert.equal(0, g:gms(name).exclusions)
      end
    end)
  end)

  it("clears the suspects if the network recovers just before the timeout", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed }:form { "ann", "bob", "cho" }
      local rule = g.sim:drop { to = "bob" }
      repeat g:run "10ms" until verify(g, "bob").pending_verifications == 2
      g:run "900ms"
      g.sim:clear(rule)
      g.sim:drop { from = "ann", to = "bob", layer = "fd_all", times = 1 }
      assert(g.cho:send "hello")
      g:run "3s"
      assert.equal(0, verify(g, "bob").confirmed)
      assert.equal("ann|2 {ann bob cho}", g:view "bob")
    end)
  end)
end)
