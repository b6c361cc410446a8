-- How many acks complete a synchronous multicast: the parameter and the option `wait_for`.

local build = require "support.build"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

local CHECKED = "spec/support/fixtures/checked.lua"
local FIVE = { "ann", "bob", "cho", "dee", "eve" }

local function new_group(options)
  options = options or {}
  options.stack, options.names = options.stack or CHECKED, options.names or FIVE
  return group.new(options)
end

-- Returns the path of a checked stack that has the layer `name` directly above rsvp.
local function stack_with(name)
  return build.write(name .. ".lua",
    ('return extend("%s", { before("rsvp", %s {}) })'):format(CHECKED, name))
end

local function sorted(names)
  local copy = { unpack(names) }
  table.sort(copy)
  return table.concat(copy, " ")
end

local function pause(g, ...)
  for _, name in ipairs { ... } do g.sim:pause(name) end
end

-- Starts a synchronous send at ann, and lets the members that run ack it.
local function start(g, options, body)
  options.rsvp, options.wait = options.rsvp or true, false
  local handle = assert(g.ann:send(body or "x", options))
  g:run "200ms"
  return handle
end

-- Returns "ok" or the error code of a send, which is "timeout" while it waits, and its details.
local function outcome(g, handle)
  local ok, result, detail = g:call(function() return handle:wait "1ns" end)
  return ok and "ok" or result, detail or result
end

local function send(g, options, body) return outcome(g, start(g, options, body)) end

describe("a multicast with wait_for", function()
  for _, stack in ipairs { "checked", "checked_vsync", "checked_total" } do
    it("succeeds with a majority, and still reaches the others, on " .. stack .. " #slow",
      function()
      for _, level in ipairs { "reception", "completion", "delivery" } do
        for _, body in ipairs { "x", ("x"):rep(150000) } do
          local g = new_group { stack = ("spec/support/fixtures/%s.lua"):format(stack) }
          pause(g, "dee", "eve")
          local handle = start(g, { rsvp = level, wait_for = "majority" }, body)
          assert.same({ "ok", { acked = { "ann", "bob", "cho" }, left = {} } },
            { outcome(g, handle) })
          g.sim:resume "dee"
          g.sim:resume "eve"
          g:run "3s"
          for _, name in ipairs(FIVE) do assert.equal(body, g:received(name)) end
          assert.same({ 0, 0 }, { g:total("rsvp", "pending"), g:total("rsvp", "pending_acks") })
          assert.same({}, g.sim:violations())
          g:close()
        end
      end
    end)
  end

  it("is repaired at a member that has lost it, although no beacon follows", function()
    local g = new_group()
    g.sim:drop { to = "eve", layer = "rsvp", type = "request", times = 1 }
    assert.equal("ok", (send(g, { wait_for = 2 })))
    g:run "5s"
    assert.same({ "x", 0 }, { g:received "eve", g.ann.rsvp.beacons_sent })
  end)

  it("tells the layers above who has acked, and not whom it has spared", function()
    local done
    neap.layer "watches_done" { doc = "Keeps the sizes of the lists in rsvp_done.",
      event = function(_, event)
        if event.kind == "rsvp_done" then done = { #event.acked, #event.members } end
      end }
    local g = new_group { stack = stack_with "watches_done" }
    send(g, { wait_for = 2 })
    assert.same({ 2, 0 }, done)
  end)

  it("needs more than half of an even view", function()
    local g = new_group { names = { "ann", "bob", "cho", "dee" } }
    pause(g, "cho", "dee")
    local handle = start(g, { wait_for = "majority" })
    assert.equal("timeout", (outcome(g, handle)))
    g.sim:resume "dee"
    g:run "200ms"
    assert.equal("ann bob dee", sorted(select(2, outcome(g, handle)).acked))
  end)

  it("gets no ack from its sender without loopback", function()
    local g = new_group()
    pause(g, "dee", "eve")
    assert.equal("timeout", (send(g, { wait_for = "majority", loopback = false })))
    assert.equal("too few", (send(g, { wait_for = 5, loopback = false })))
  end)

  it("fails at once if the view is too small, and is delivered all the same", function()
    local g = new_group()
    local began = g.sim:now()
    local _, code, detail, ended = g:call(function()
      local ok, code, detail = g.ann:send("x", { rsvp = true, wait_for = 6 })
      return ok, code, detail, neap.now()
    end)
    assert.same({ "too few", began }, { code, ended })
    assert.equal("wait_for is 6, but only 5 can acknowledge", tostring(detail))
    g:run "1s"
    assert.equal("x", g:received "eve")
  end)

  it("fails if its sender is cut off with one other member #slow", function()
    for _, wait_for in ipairs { 3, "majority" } do
      local g = new_group()
      g.sim:partition({ "ann", "bob" }, { "cho", "dee", "eve" })
      local handle = start(g, { wait_for = wait_for, timeout = 0 })
      g:run "1min"
      local code, detail = outcome(g, handle)
      assert.same({ "too few", "ann bob", "cho dee eve" },
        { code, sorted(detail.acked), sorted(detail.left) })
      -- This is not a quorum: the new view has a majority of its own.
      assert.equal(wait_for == 3 and "too few" or "ok", (send(g, { wait_for = wait_for })))
      g:close()
    end
  end)

  it("fails as soon as too few members remain, and lists all that have left", function()
    local g = new_group()
    pause(g, "bob", "cho", "dee", "eve")
    local handle = start(g, { wait_for = 5 })
    g.sim:inject_view("ann", { "ann", "bob", "cho" })
    g:run "10ms"
    assert.same({ "too few",
      { acked = { "ann" }, missing = { "bob", "cho" }, left = { "dee", "eve" } } },
      { outcome(g, handle) })
  end)

  it("does not count a suspect that release_on_suspect has released", function()
    local g = new_group { with = { rsvp = { release_on_suspect = true } } }
    pause(g, "eve")
    local handle = start(g, { wait_for = 5, timeout = 0 })
    g:run "1min"
    local code, detail = outcome(g, handle)
    assert.same({ "too few", { "eve" } }, { code, detail.left })
  end)

  it("counts the ack of a member that leaves afterwards", function()
    local g = new_group()
    pause(g, "cho", "dee", "eve")
    local handle = start(g, { wait_for = "majority" })
    g.sim:inject_view("ann", { "ann", "cho", "dee" })
    g:run "10ms"
    assert.equal("timeout", (outcome(g, handle))) -- Two would be a majority of this view.
    g.sim:resume "cho"
    g:run "200ms"
    assert.same({ "ok", { acked = { "ann", "bob", "cho" }, left = { "eve" } } },
      { outcome(g, handle) })
  end)

  it("needs a majority of the view in which it is sent, not that of the call", function()
    local g = new_group { stack = stack_with "delay" }
    pause(g, "cho", "dee", "eve")
    g.ann.delay.down = "500ms"
    local handle = start(g, { wait_for = "majority" })
    g.sim:inject_view("ann", { "ann", "bob", "cho" })
    g:run "1s"
    assert.same({ "ok", { acked = { "ann", "bob" }, left = { "dee", "eve" } } },
      { outcome(g, handle) })
    assert.same({}, g.sim:violations())
  end)

  it("does not take a late ack for that of a later send with the same id", function()
    local g = new_group { names = { "ann", "bob" }, with = { rsvp = { num_ids = 2 } } }
    g.sim:delay { from = "bob", layer = "rsvp", type = "response", by = "1s" }
    for _ = 1, 2 do assert.equal("ok", (send(g, { wait_for = 1 }))) end
    g.sim:drop { to = "bob", layer = "nakack" }
    local handle = start(g, { wait_for = 2 })
    g:run "2s"
    assert.equal("timeout", (outcome(g, handle)))
    assert(g.ann.rsvp.stale >= 2)
  end)

  it("rejects values and uses that make no sense", function()
    local g = new_group { names = { "ann", "bob" } }
    for _, value in ipairs { 0, -1, 1.5, 1025, "most", "2", true, false } do
      assert.error_matches(function() start(g, { wait_for = value }) end,
        "option 'wait_for' must be all, majority or an integer from 1 to 1024, got")
    end
    for _, options in ipairs { { wait_for = 1 }, { wait_for = "all", rsvp = true, to = "bob" } } do
      assert.error_matches(function() g.ann:send("x", options) end,
        "option 'wait_for' requires a multicast with option 'rsvp'")
    end
    assert.error_matches(function() g.ann.rsvp.wait_for = 0 end, "is outside 1")
    assert.error_matches(function() g.ann.rsvp.wait_for = "most" end, "majority")
  end)
end)

describe("the parameter rsvp.wait_for", function()
  it("can be set for the group, and yields to the option", function()
    local g = new_group()
    assert.equal("all", g.ann.rsvp.wait_for)
    local settings = { rsvp = { wait_for = 4 } }
    assert(g:call(function() return g.bob.stack:set(settings, { all = true }) end))
    assert.equal(4, g.ann.rsvp.wait_for)
    pause(g, "eve")
    assert.equal("ok", (send(g, {})))
    assert.equal("timeout", (send(g, { wait_for = "all" })))
  end)

  it("does not affect a send that is queued or in flight", function()
    local g = new_group { with = { rsvp = { max_pending = 1, timeout = "1s" } } }
    pause(g, "eve")
    local codes = {}
    for n = 1, 2 do
      local options = { rsvp = true, timeout = n .. "s" }
      g.sim:spawn(function() codes[n] = select(2, g.ann:send("x", options)) end)
    end
    g:run "100ms"
    g.ann.rsvp.wait_for = 1
    g:run "3s"
    assert.same({ "timeout", "timeout" }, codes)
  end)

  it("does not apply to unicasts or flush_sent", function()
    local g = new_group { with = { rsvp = { wait_for = 2 } } }
    assert.same({ "ok", { acked = { "bob" }, left = {} } }, { send(g, { to = "bob" }) })
    pause(g, "eve")
    assert.equal("ok", (send(g, {})))
    for _, timeout in ipairs { "1s", false } do
      g.ann.rsvp.timeout = "1s"
      local _, code, detail =
        g:call(function() return g.ann:flush_sent { timeout = timeout or nil } end)
      assert.same({ "timeout", { "eve" } }, { code, detail.missing })
    end
  end)

  it("does not apply to a request of a user's layer", function()
    local acks
    neap.layer "asks_for_acks" {
      doc = "Replaces each message with a synchronous multicast of its own.",
      headers = { { "replaced" } },
      each_down = function(self)
        self:event_down("rsvp_request", { request_id = 4e9, ack_on = 2, timeout = "5s" })
        self:pass_down(self:new { rsvp = true, request_id = 4e9, loopback = true })
      end,
      event = function(_, event)
        if event.kind ~= "rsvp_done" then return end
        acks = #event.acked
        return "stop"
      end,
    }
    local g = new_group { stack = function(s)
      return s.extend("lan", { s.before("rsvp", s.asks_for_acks {}), s.rsvp { wait_for = 1 } })
    end }
    g.ann:send "go"
    g.sim:run "1s"
    assert.equal(#FIVE, acks)
  end)

  it("does not apply to the confirmation of a view", function()
    local with = { rsvp = { wait_for = 1 }, gms = { view_ack = "rsvp" } }
    local g = new_group { names = { "ann", "bob", "cho" }, with = with }
    pause(g, "cho")
    g:join("dee", { stack = CHECKED, with = with })
    assert(g.sim:run_until(function() return g.ann.rsvp.pending > 0 end, "10s"))
    g:run "200ms"
    assert.same({ "cho", "dee" }, g.ann.rsvp:list_pending()[1].missing)
  end)

  it("hides the latency of one member in five, as effect() shows #slow", function()
    local function measure(names)
      local g = new_group { stack = "lan", names = names }
      if g.eve then g.sim:set { from = "ann", to = "eve", latency = "100ms" } end
      g.sim:spawn(function()
        while g.ann:send("x", { rsvp = true }) do neap.sleep "20ms" end
      end)
      g:run "5s"
      g.ann.rsvp.wait_for = "majority"
      g:run "5s"
      local effect = g.ann.stack:effect()
      g:close()
      return effect.rsvp_latency.before, effect.rsvp_latency.after
    end
    local without = measure { "ann", "bob", "cho", "dee" }
    local before, after = measure(FIVE)
    assert(before >= 100e6, before)
    assert(after <= 1.3 * without, after .. " instead of " .. without)
  end)
end)

describe("why", function()
  it("says how many acks a send lacks, and is not stuck on a member that it can spare", function()
    local g = new_group()
    pause(g, "dee", "eve")
    local answer = why(start(g, { wait_for = 4 }))
    assert.matches("waiting for 1 of dee and eve to acknowledge", tostring(answer))
    assert.is_true(answer.stuck)
    g.sim:resume "dee"
    g:run "200ms"
    local handle = g.ann:send("x", { rsvp = true, wait_for = 4, wait = false })
    g:run "100us"
    assert.is_false(why(handle).stuck)
    assert.matches("failed: wait_for is 6", tostring(why(start(g, { wait_for = 6 }))))
  end)
end)

describe("check_rsvp", function()
  -- Runs a send that needs three acks while only two members run, with a layer above rsvp that
  -- changes events with `alter`. Returns the violations.
  local function violations(name, alter)
    neap.layer(name) { doc = "Falsifies the events of rsvp.", event = alter }
    local g = new_group { stack = stack_with(name) }
    pause(g, "cho", "dee", "eve")
    start(g, { wait_for = "majority" })
    g.sim:inject_view("ann", { "ann", "bob" })
    g:run "100ms"
    return table.concat(g.sim:violations(), "\n")
  end

  it("reports a success that departures have completed", function()
    assert.matches("too few acks for wait_for: 2 in a view of 5", violations("forgives",
      function(self, event)
        if event.kind ~= "rsvp_done" then return end
        self:event_up("rsvp_done", { request_id = event.request_id, members = event.members,
          acked = event.acked })
        return "stop"
      end))
  end)

  it("reports a member that is listed as having acked, but lacks the message", function()
    assert.matches("succeeded, but cho has not received it", violations("invents_acks",
      function(self, event)
        if event.kind ~= "rsvp_done" then return end
        self:event_up("rsvp_done", { request_id = event.request_id, acked = event.members })
        return "stop"
      end))
  end)
end)
