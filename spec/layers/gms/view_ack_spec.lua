-- With view_ack = "rsvp", the coordinator also confirms each view with a synchronous send.

local PRIVATE = require "neap.runtime.private"
local build = require "support.build"
local group = require "support.group"
local neap = require "neap"

local NO_SUSPICION = { timeout = "1000s" } -- fd_all settings that prevent any suspicion.
local RSVP = { gms = { view_ack = "rsvp" } }

describe("gms with view_ack = rsvp", function()
  it("confirms promptly that all members, including joiners, have the view #slow", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, with = RSVP }
      local gms = g.ann.stack.gms
      local before = gms.views_acked
      g:join("dee", { with = RSVP })
      g.sim:run "2s"
      assert.equal(1, gms.views_acked - before)
      -- Installing the view takes one round trip, or more if the joiner must look up other members.
      assert(gms.install_time >= "2ms" and gms.install_time < "50ms", tostring(gms.install_time))
      assert.equal(0, gms.holds)
      g.dee:leave { wait = false }
      g.sim:run "2s"
      assert.equal(2, gms.views_acked - before)
      assert.equal(3, #g.cho:view().members)
      assert.is_false(gms.installing)
    end)
  end)

  it("continues after the timeout and lets an unresponsive member catch up later", function()
    local g = group.new { with = { fd_all = NO_SUSPICION, gms = { view_ack = "rsvp",
      view_ack_collection_timeout = "1s" } } }
    local gms = g.ann.stack.gms
    g.sim:pause "cho"
    g:join("dee", { with = RSVP })
    g.sim:run "500ms"
    assert.is_true(gms.installing)
    g.sim:run "1s"
    assert.is_false(gms.installing)
    assert.equal(1, gms.acks_missing)
    g:join("eve", { with = RSVP })
    g.sim:run "3s"
    assert.equal(5, #g.dee:view().members)
    g.sim:resume "cho"
    g.sim:run "3s"
    assert.equal(5, #g.cho:view().members)
    assert.equal(0, gms.holds)
  end)

  it("waits for the RSVP responses even when all view acks have arrived", function()
    local g = group.new { with = RSVP }
    local gms = g.ann.stack.gms
    local silent = g.sim:drop { from = "cho", to = "ann", layer = "rsvp", type = "response" }
    local acks, before = gms.acks_received, gms.views_acked
    g:join("dee", { with = RSVP })
    g.sim:run "500ms"
    assert.equal(3, gms.acks_received - acks)
    assert.is_true(gms.installing)
    g.sim:clear(silent)
    g.sim:run "800ms"
    assert.is_false(gms.installing)
    assert.equal(1, gms.views_acked - before)
  end)

  it("does not wait for the RSVP response of a suspected member", function()
    local g = group.new { with = RSVP }
    g.sim:pause "cho"
    g:join("dee", { with = RSVP })
    g.sim:run "300ms"
    assert.is_true(g.ann.stack.gms.installing)
    g.ann.stack.gms:suspect "cho"
    g.sim:run "10ms"
    assert.same({ "ann", "bob", "dee" }, g.dee:view().members)
  end)

  it("falls back to view acks when the view has a JGroups member", function()
    local g = group.new { with = RSVP }
    local gms = g.ann.stack.gms
    g.ann[PRIVATE].by_address[g.cho.address].protocol_version = 0 -- As if cho ran JGroups.
    local before, refused = gms.views_acked, g.ann.stack.rsvp.refused
    g:join "dee"
    g.sim:run "3s"
    assert.equal(refused + 1, g.ann.stack.rsvp.refused)
    assert.equal(1, gms.views_acked - before)
    assert.equal(4, #g.cho:view().members)
  end)

  it("can be switched at run time and applies from the next view", function()
    local g = group.new {}
    local gms, rsvp = g.ann.stack.gms, g.ann.stack.rsvp
    gms.view_ack = "rsvp"
    local before = rsvp.requests
    g:join "dee"
    g.sim:run "2s"
    assert.equal(1, rsvp.requests - before)
    gms.view_ack = "message"
    g:join "eve"
    g.sim:run "2s"
    assert.equal(1, rsvp.requests - before)
  end)

  it("is rejected in a stack without an rsvp layer", function()
    local stack = build.write("no_rsvp.lua",
      'return extend("lan", { "No RSVP layer.", remove "rsvp" })\n')
    local sim = neap.sim { seed = 1 }
    local ok, problem = pcall(sim.join, sim, "chat", { stack = stack, name = "ann", with = RSVP })
    assert.is_false(ok)
    assert.matches("rsvp", tostring(problem))
    local ann = sim:join("chat", { stack = stack, name = "ann" })
    sim:run "2s"
    ok, problem = pcall(function() ann.stack.gms.view_ack = "rsvp" end)
    assert.is_false(ok)
    assert.matches("rsvp", tostring(problem))
  end)

  it("converges on one view despite packet loss, a join and a crash", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = 0.2, jitter = "3ms",
        stack = "spec/support/fixtures/checked.lua",
        with = { gms = { view_ack = "rsvp" }, fd_all = { timeout = "4s", interval = "500ms" },
          nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" } } }
      g:join("dee", { with = RSVP, stack = "spec/support/fixtures/checked.lua" })
      g.sim:run "3s"
      g.sim:kill(seed % 3 == 0 and "ann" or "cho")
      g.sim:run "3s"
      g.sim:set { loss = 0, jitter = "0ms" }
      g.sim:run "20s"
      assert.equal(3, #g.bob:view().members)
      assert.equal(g.bob:view().id, g.dee:view().id)
      assert.same({}, g.sim:violations())
    end)
  end)
end)
