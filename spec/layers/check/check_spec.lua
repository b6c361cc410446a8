-- The check_* layers report nothing for a correct stack and detect deliberately faulty layers.

local C = require "neap.base.cdef"
local bit = require "bit"
local build = require "support.build"
local ffi = require "ffi"
local group = require "support.group"
local neap = require "neap"

local CHECKED = "spec/support/fixtures/checked.lua"

-- Defines a layer that violates a guarantee without declaring it.
local function faulty_layer(name, up)
  return neap.layer(name) { doc = "Mishandles incoming messages.", attrs = {}, each_up = up }
end

local function on_body(body, act)
  return function(self, m)
    if m.body == body then act(self, m) else self:pass_up(m) end
  end
end

faulty_layer("loses", on_body("lost", function() end))
faulty_layer("confirms", function(self, m)
  C.neap_msg_mark_processed(m.m)
  if m.body ~= "lost" then self:pass_up(m) end
end)
faulty_layer("repeats", on_body("twice", function(self, m)
  self:pass_up(self:clone(m))
  self:pass_up(m)
end))
faulty_layer("alters", on_body("other", function(self, m)
  ffi.cast("uint8_t *", m.m.body)[0] = 0
  self:pass_up(m)
end))
faulty_layer("shortens", on_body("less", function(self, m)
  m.m.len = 1
  self:pass_up(m)
end))
faulty_layer("empties", on_body("", function(self, m)
  m.m.marks = bit.bor(m.m.marks, 1) -- Sets NEAP_NULL_BODY.
  self:pass_up(m)
end))
-- This faulty layer lets the message be freed, and passes up a new one afterwards. The message then
-- counts as processed by the application while its callback is still running.
faulty_layer("hurries", on_body("slow", function(self, m)
  local bytes, from = self:pack(m), m.from_address
  self:after("1us", function() self:pass_up(self:unpack(bytes, { from = from })) end)
end))
faulty_layer("swaps", on_body("late", function(self, m)
  if self.kept then
    self:pass_up(m)
    self:pass_up(self.kept)
  end
  self.kept = not self.kept and self:hold(m) or nil
end))

neap.layer "forgets" {
  doc = "Drops hold events.",
  attrs = {},
  event = function(_, event) return event.kind == "hold" and "stop" or nil end,
}

-- Defines a faulty layer that drops `stored` events, which report that a message has entered a
-- receive window. With `in_order_only`, it drops only those that have in_order set.
local function stored_filter(name, in_order_only)
  return neap.layer(name) {
    doc = "Drops stored events.", attrs = {}, each_up = on_body("lost", function() end),
    event = function(_, event)
      if event.kind == "stored" and (event.in_order or not in_order_only) then return "stop" end
    end,
  }
end
stored_filter "hides"
stored_filter("hides_order", true)

-- A correct layer. Its extra event moves a merge digest and the view into different sweeps.
neap.layer "interleaves" {
  doc = "Sends an event ahead of each merge digest.",
  attrs = {},
  event = function(self, event)
    if event.kind == "merge_digest" then self:event_down "request_acks" end
  end,
}

-- Writes a variant of checked.lua with a faulty layer above `before`. Returns its path.
local function stack_with(layer_name, before)
  return build.write(layer_name .. ".lua",
    ('return extend("%s", { "Faulty stack.", before("%s", %s {}) })\n'):format(CHECKED, before,
      layer_name))
end

local function violations_of(stack, body, options)
  local g = group.new { stack = stack }
  g.ann:send(body, options)
  g.sim:run "1s"
  g.ann:send("after", options)
  g.sim:run "1s"
  return table.concat(g.sim:violations(), "\n")
end

describe("checker layers", function()
  it("report no violation for a correct stack on a faulty network #slow", function()
    group.each_seed(20, function(seed)
      local g = group.new {
        seed = seed, stack = CHECKED, loss = 0.1, reorder = 0.1, duplicate = 0.1, jitter = "2ms",
        with = { nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" },
          stable = { interval = "100ms" } },
        message = function(_, _, msg) if #msg.body % 5 == 0 then neap.sleep "50ms" end end,
      }
      for i = 1, 60 do
        g.sim:spawn(function()
          neap.sleep(("%dms"):format(i * 20))
          local from = g.names[i % 3 + 1]
          g[from]:send(("x"):rep(i % 10 == 0 and 150000 or i), {
            to = i % 4 == 0 and g.names[i % 2 + 1] or nil, oob = i % 7 == 0,
            rsvp = i % 5 == 0 and (i % 2 == 0 and "completion" or "delivery") or nil,
          })
        end)
      end
      g.sim:run "30s"
      for _, name in ipairs(g.names) do g[name].stack.check_fifo:check_complete() end
      assert.same({}, g.sim:violations())
      for _, name in ipairs(g.names) do
        for _, layer in ipairs { "check_fifo", "check_frag" } do
          assert(g[name].stack[layer].marked > 0)
          assert(g[name].stack[layer].checked > 0)
        end
        assert(g[name].stack.check_stable.entries_checked > 0)
        assert.equal(0, g[name].stack.check_stable.unapplied)
        assert(g[name].stack.check_view.views > 0)
      end
      assert(g.ann.stack.check_rsvp.targets_checked > 0)
    end)
  end)

  it("accept a gap that a merge digest skips before the merge view reaches them", function()
    local stack = stack_with("interleaves", "check_fifo")
    group.each_seed(20, function(seed)
      local sim, channels, seen = neap.sim { seed = seed, latency = "1ms" }, {}, {}
      for _, name in ipairs { "ann", "bob" } do
        channels[name] = sim:join("g", { stack = stack, name = name, on = name == "ann" and {
          message = function(msg) seen[#seen + 1] = msg.body end,
          view = function(view) if view.merged then seen[#seen + 1] = "merge view" end end,
        } or nil })
        sim:run "2s"
      end
      channels.bob:send "first"
      sim:run "1s"
      sim:drop { from = "bob", to = "ann", layer = "nakack", body = "skipped" }
      sim:delay { layer = "gms", type = "merge_rsp", by = "100ms" }
      sim:inject_view("bob", { "bob" })
      channels.bob:send "skipped"
      -- ann has not excluded bob, so she buffers the multicast that follows his digest entry.
      assert(sim:run_until(function() return channels.bob.stack.nakack.holds > 0 end, "1min"))
      channels.bob:send "buffered"
      sim:run "5s"
      assert.same({ "first", "merge view", "buffered" }, seen)
      assert.same({}, sim:violations())
      sim:close()
    end)
  end)

  it("detect a lost message #slow", function()
    local stack = stack_with("loses", "check_stable")
    assert.matches("ann's multicast #%d+ was delivered after a gap, expected #%d+",
      violations_of(stack, "lost"))
    assert.matches("ann's unicast #%d+ was delivered after a gap, expected #%d+",
      violations_of(stack, "lost", { to = "bob" }))
    local g = group.new { stack = stack }
    g.ann:send "first"
    g.sim:run "1s"
    g.ann:send "lost"
    g.sim:run "1s"
    assert.same({}, g.sim:violations())
    g.ann.stack.check_fifo:check_complete()
    assert.matches("ann sent %d+ multicasts, but #%d+ was never delivered", g.sim:violations()[1])
  end)

  it("detect the loss of the last unicast", function()
    local g = group.new { stack = stack_with("loses", "check_stable") }
    g.ann:send("first", { to = "bob" })
    g.sim:run "1s"
    g.ann:send("lost", { to = "bob" })
    g.sim:run "1s"
    assert.same({}, g.sim:violations())
    g.ann.stack.check_fifo:check_complete()
    assert.matches("ann sent %d+ unicasts, but #%d+ was never delivered", g.sim:violations()[1])
  end)

  it("detect a modified payload #slow", function()
    assert.matches("payload of 4 bytes from ann was delivered with 1 bytes",
      violations_of(stack_with("shortens", "frag"), "less"))
    assert.matches("payload of 5 bytes from ann has a wrong checksum",
      violations_of(stack_with("alters", "frag"), "other"))
    assert.matches("ann sent an empty payload", violations_of(stack_with("empties", "frag"), ""))
  end)

  it("detect a duplicate", function()
    local stack = stack_with("repeats", "check_stable")
    assert.matches("ann's multicast #%d+ is a duplicate or out of order",
      violations_of(stack, "twice"))
    assert.matches("ann's OOB multicast #%d+ was delivered twice",
      violations_of(stack, "twice", { oob = true }))
  end)

  it("detect reordered messages", function()
    local g = group.new { stack = stack_with("swaps", "check_stable"), names = { "ann", "bob" } }
    for _, body in ipairs { "first", "late", "late" } do g.ann:send(body) end
    g.sim:run "1s"
    local text = table.concat(g.sim:violations(), "\n")
    assert.matches("bob check_fifo: ann's multicast #%d+ was delivered after a gap, expected #%d+",
      text)
    assert.matches("bob check_fifo: ann's multicast #%d+ is a duplicate or out of order", text)
  end)

  it("detect a synchronous send that succeeds without delivery", function()
    local g = group.new { stack = stack_with("confirms", "rsvp") }
    assert.is_true((g:call(function() return g.ann:send("lost", { rsvp = "delivery" }) end)))
    assert.matches("send 1 succeeded, but %a+ has not received it",
      table.concat(g.sim:violations(), "\n"))
  end)

  it("detect a synchronous send that succeeds although its handler has failed", function()
    local g = group.new { stack = stack_with("confirms", "rsvp") }
    g.bob:on("message", function() error "cannot store it" end)
    g.bob:on("error", function() end)
    assert.is_true((g:call(function() return g.ann:send("x", { rsvp = "delivery" }) end)))
    assert.matches("send 1 succeeded, but bob has not handled it",
      table.concat(g.sim:violations(), "\n"))
  end)

  it("detect a message that was acked on completion but is never delivered", function()
    local g = group.new { stack = stack_with("loses", "rsvp") }
    assert.is_true((g:call(function() return g.ann:send("lost", { rsvp = "completion" }) end)))
    assert.same({}, g.sim:violations())
    -- The checker layer allows an acked message to remain undelivered for 2 s. Wait longer, so that
    -- it reports a violation.
    g.sim:run "3s"
    assert.matches("send 1 succeeded, but %a+ is still missing earlier messages",
      table.concat(g.sim:violations(), "\n"))
  end)

  it("detect an ack for a message that is not stored, or is stored after a gap", function()
    for layer_name, ack_on in pairs { hides = "reception", hides_order = "completion" } do
      local g = group.new { stack = stack_with(layer_name, "rsvp") }
      local gap = g.sim:drop { from = "ann", to = "bob", layer = "nakack", body = "1" }
      g.ann:send "1"
      local handle = g.ann:send("lost", { rsvp = ack_on, wait = false })
      g.sim:run "20ms"
      g.sim:clear(gap)
      g.sim:run "2s"
      assert.same({}, handle.missing)
      assert.matches("send 1 succeeded, but bob has not received it",
        table.concat(g.sim:violations(), "\n"))
    end
  end)

  it("detect a synchronous send that succeeds while the callback is running", function()
    local g = group.new { stack = stack_with("hurries", "rsvp"), message = function(_, _, msg)
      if msg.body == "slow" then neap.sleep "5s" end
    end }
    assert.is_true((g:call(function() return g.ann:send("slow", { rsvp = "delivery" }) end)))
    assert.matches("send 1 succeeded, but %a+ is still processing it",
      table.concat(g.sim:violations(), "\n"))
  end)

  -- Makes dee join while view acks are dropped. The join stays unconfirmed, so the group must
  -- retain the multicasts that dee needs. All members then send and run stability rounds. Returns
  -- the violations that the checker layers report.
  local function run_with_hold(stack, mode)
    local with = { nakack = { retransmission = mode },
      stable = { interval = "50ms", max_bytes = "1GB" } }
    local g = group.new { stack = stack, with = with }
    local first = g.ann:view().coordinator
    g.sim:drop { to = first, layer = "gms", type = "view_ack" }
    g:join("dee", { stack = stack, with = with })
    g.sim:run "500ms"
    assert.equal(1, g[first].stack.check_stable.holds)
    for i = 1, 10 do
      for _, name in ipairs(g.names) do g[name]:send(tostring(i)) end
    end
    g.sim:run "2s"
    assert(g.ann.stack.check_stable.purges_checked > 0)
    return table.concat(g.sim:violations(), "\n")
  end

  it("detect a purge of messages that a hold protects #slow", function()
    for _, mode in ipairs { "nak", "ack" } do assert.equal("", run_with_hold(CHECKED, mode)) end
    assert.matches(
      "check_stable: %a+'s multicasts are purged up to #%d+, "
        .. "but %a+ asked to retain them from #%d+",
      run_with_hold(stack_with("forgets", "unicast"), "ack"))
  end)

  it("exempt a multicast that a state transfer buffers and releases in one turn", function()
    local g = group.new {
      stack = "spec/support/fixtures/checked_state.lua", with = { stable = { interval = "100ms" } },
      message = function(_, name) if name == "cho" then neap.sleep "20s" end end,
    }
    g.bob:on("state_request", function() neap.sleep "60s" end)
    g.cho:on("state", function() end)
    g.sim:spawn(function() g.cho:get_state { from = "bob" } end)
    g.sim:run "100ms"
    -- The view that aborts the transfer waits behind the multicast, so cho gets both at once.
    local gap = g.sim:drop { from = "ann", to = "cho" }
    local purged = g.ann.nakack.highest_purged
    g.ann:send "slow"
    g.sim:run "10ms"
    g.sim:kill "bob"
    g.sim:run "3s"
    assert.is_true(g.cho.state_transfer.fetching)
    g.sim:drop { from = "ann", to = "cho", layer = "unicast" } -- The second copy of the view.
    g.sim:clear(gap)
    g.sim:run "5s"
    assert.equal(1, g.cho.state_transfer.aborts)
    assert.equal(1, g.cho.stack.check_stable.unapplied)
    assert(g.ann.nakack.highest_purged > purged)
    assert.same({}, g.sim:violations())
  end)

  it("detect different member lists for one view id", function()
    local g = group.new { stack = CHECKED }
    g.sim:inject_view("bob", { "bob" })
    g.sim:inject_view("cho", { "bob", "cho" })
    g.sim:run "10ms"
    assert.matches("check_view: view bob|%d+ has a different member list at another member",
      g.sim:violations()[1])
  end)
end)
