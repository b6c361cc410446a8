-- check_sync and check_total report nothing for a correct stack and detect faulty layers.

local INSTANCE = require("neap.layer.instance").INSTANCE
local checkers = require "neap.stack.checkers"
local group = require "support.group"
local neap = require "neap"

-- Defines a layer that mishandles the multicasts with a given body, at the members named in `at`.
local function faulty_layer(name, body, act, event)
  neap.layer(name) {
    doc = "Mishandles incoming multicasts.",
    attrs = { neap.param { "at", default = "cho", doc = "The faulty members." } },
    each_up = function(self, m)
      local is_faulty = self.at:find(self:name_of(self:address()), 1, true)
      if is_faulty and m.body:find(body) then act(self, m) else self:pass_up(m) end
    end,
    event = event,
  }
end

local function keep(self, m) self.kept = self:hold(m) end

local function release(self)
  if self.kept then self:pass_up(self.kept) end
  self.kept = nil
end

faulty_layer("sync_loses", "lost", function() end)
faulty_layer("sync_repeats", "twice", function(self, m)
  self:pass_up(self:clone(m))
  self:pass_up(m)
end)
-- Keeps only the bytes, because the end of the view would wait for a held message.
faulty_layer("sync_postpones", "late", function(self, m)
  self.bytes, self.from = self:pack(m), m.from_address
end, function(self, event)
  if event.kind ~= "unblock" or not self.bytes then return end
  self:pass_up(self:unpack(self.bytes, { from = self.from }))
  self.bytes = nil
end)
faulty_layer("sync_swaps", "swap", function(self, m)
  if not self.kept then return keep(self, m) end
  self:pass_up(m)
  release(self)
end)

-- Leaves only the coordinator in the transitional set of the first view after the message "now".
faulty_layer("sync_miscounts", "now", function(self, m)
  self.is_armed = true
  self:pass_up(m)
end, function(self, event)
  if event.kind ~= "view" or not self.is_armed then return end
  self[INSTANCE].c.layer.view.transitional_count = 1 -- The public view is read-only.
end)

-- Returns `base` with all checkers, and with `layer` directly above the layer `above`.
local function stack_with(base, layer, options, above)
  return neap.stack(function(s)
    return s.extend(checkers.add_to(base), { "A faulty stack.",
      s.before(above or "state_transfer", s[layer](options or {})) })
  end)
end

local function violations(g, checker)
  local texts = {}
  for _, text in ipairs(g.sim:violations()) do
    if text:find(checker, 1, true) then texts[#texts + 1] = text end
  end
  return table.concat(texts, "\n")
end

local function send(g, ...)
  local steps = { ... }
  for index = 1, #steps, 2 do
    g[steps[index]]:send(steps[index + 1])
    g.sim:run "100ms"
  end
end

local function change_view(g, stack)
  g:join("dee", { stack = stack })
  g.sim:run "3s"
end

describe("the checkers of a stack with virtual synchrony", function()
  it("are at the top, and only in such stacks #slow", function()
    local function top(name)
      local layers = checkers.add_to(name).layers
      return layers[1].name .. " " .. layers[2].name
    end
    assert.equal("check_total check_sync", top "vsync")
    assert.equal("check_total check_sync", top "total")
    assert.equal("check_state state_transfer", top "state")
  end)

  for _, name in ipairs { "vsync", "total" } do
    it("report nothing under loss, slow callbacks and a crash on " .. name .. " #slow",
      group.seeds(function()
      local g = group.new { stack = checkers.add_to(name), loss = 0.1, jitter = "2ms",
        names = { "ann", "bob", "cho", "dee" },
        message = function(_, _, msg) if #msg.body % 5 == 0 then neap.sleep "5ms" end end }
      for index = 1, 90 do
        local from = g[g.names[index % 4 + 1]]
        if index == 50 then g.sim:kill "ann" end
        local loopback = name == "total" or index % 7 > 0
        g.sim:spawn(function()
          if not from:is_open() then return end
          from:send(("x"):rep(index % 20 == 0 and 70000 or index % 11), { loopback = loopback })
        end)
        g.sim:run "1ms"
      end
      g:quiesce()
      assert.same({}, g.sim:violations())
      local compared = 0
      for _, survivor in ipairs { "bob", "cho", "dee" } do
        assert(g[survivor].stack.check_sync.checked > 60)
        compared = compared + g[survivor].stack.check_total.compared
      end
      assert(g.bob.stack.check_sync.views_compared + g.cho.stack.check_sync.views_compared > 0)
      assert.equal(name == "total", compared > 60)
    end))
  end

  it("accept different endings of a view on the two sides of a partition #slow",
    group.seeds(function()
    local g = group.new { stack = checkers.add_to "total" }
    g.sim:drop { layer = "sequencer", type = "order", from = "ann" }
    send(g, "cho", "c", "bob", "b")
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g.sim:run "2min"
    assert.equal("c b", g:received "ann")
    assert.equal("b c", g:received "bob")
    assert.same({}, g.sim:violations())
  end))

  it("accept several messages that a layer has sent in one multicast #slow", function()
    local pairing = neap.layer "pairing" {
      doc = "Sends two messages of one byte in one.",
      headers = { { "changed" } },
      each_down = function(self, m)
        if not self.first then
          self.first = m.body
          return
        end
        self:pass_down(self:set_body(m, self.first .. m.body))
        self.first = nil
      end,
      each_up = function(self, m)
        for body in m.body:gmatch "." do self:pass_up(self:clone(m, { body = body })) end
      end,
    }
    local g = group.new { stack = checkers.add_to(neap.stack(function(s)
      return s.extend("total", { s.before("rsvp", pairing {}) })
    end)) }
    send(g, "ann", "1", "ann", "2", "bob", "3", "bob", "4")
    assert.equal("1 2 3 4", g:received "cho")
    assert.same({}, g.sim:violations())
  end)

  it("can be replaced at one member while it delivers #slow", group.seeds(function()
    local g = group.new { stack = checkers.add_to "total" }
    send(g, "ann", "1", "bob", "2", "ann", "3")
    for _, checker in ipairs { "check_sync", "check_total" } do
      assert(g.ann.stack:replace(checker, checker))
    end
    send(g, "ann", "4", "bob", "5")
    change_view(g, checkers.add_to "total")
    send(g, "ann", "6")
    assert.equal(1, g.ann.stack.check_sync.checked)
    assert.equal(3, g.ann.stack.check_total.delivered)
    assert.same({}, g.sim:violations())
  end))

  it("accept an ack for a multicast that waits for its turn, but not its loss #slow", function()
    local g = group.new { stack = stack_with("total", "sync_loses", nil, "rsvp") }
    local function send_acked(body)
      assert(g:call(function() return g.bob:send(body, { rsvp = "completion" }) end))
      g.sim:run "5s"
    end
    local rule = g.sim:drop { layer = "sequencer", type = "order", to = "cho" }
    send_acked "1"
    assert.equal("", g:received "cho")
    g.sim:clear(rule)
    g:quiesce()
    assert.same({}, g.sim:violations())
    send_acked "lost"
    assert.matches("cho is still missing earlier messages", violations(g, "check_rsvp"))
  end)

  it("leave no record of a synchronous multicast without loopback #slow", group.seeds(function()
    local g = group.new { stack = checkers.add_to "vsync" }
    assert(g:call(function() return g.ann:send("1", { rsvp = "reception", loopback = false }) end))
    assert.equal(0, g.ann.stack.rsvp.pending_acks)
    assert.same({}, g.sim:violations())
  end))
end)

describe("check_sync", function()
  local function run(layer, options, above, ...)
    local stack = stack_with("vsync", layer, options, above)
    local g = group.new { stack = stack }
    send(g, ...)
    change_view(g, stack)
    send(g, "bob", "swap in the next view", "bob", "next")
    return violations(g, "check_sync")
  end

  it("detects a gap, a duplicate and reordering within a stream #slow", group.seeds(function()
    assert.matches("cho .*ann's multicast #2 of view ann|2 was delivered after a gap, expected #1",
      run("sync_loses", nil, nil, "ann", "lost", "ann", "2"))
    assert.matches("cho .*ann's multicast #1 of view ann|2 is a duplicate or out of order",
      run("sync_repeats", nil, nil, "ann", "twice"))
    assert.matches("cho .*ann's multicast #1 of view ann|2 is a duplicate or out of order",
      run("sync_swaps", nil, nil, "ann", "swap 1", "ann", "swap 2"))
  end))

  it("detects that members deliver different multicasts in a view #slow", group.seeds(function()
    assert.matches("delivered %d multicasts from ann between the views ann|2 and ann|3, but",
      run("sync_loses", nil, nil, "ann", "1", "ann", "lost"))
  end))

  it("detects that a sender does not deliver its own multicast #slow", group.seeds(function()
    assert.matches("^ann check_sync: left view ann|2 without delivering its own multicast #1",
      run("sync_loses", { at = "ann bob cho" }, nil, "ann", "lost"))
  end))

  it("detects delivery in a later view #slow", group.seeds(function()
    assert.matches("cho .*delivered a multicast in view ann|3 that ann did not send in that view",
      run("sync_postpones", nil, nil, "ann", "late"))
  end))

  it("detects faults between itself and the application #slow", group.seeds(function()
    assert.matches("cho .*is a duplicate or out of order",
      run("sync_swaps", nil, "check_total", "ann", "swap 1", "ann", "swap 2"))
    local stack = stack_with("vsync", "sync_swaps", nil, "check_total")
    local g = group.new { stack = stack }
    g.sim.world.pointer.checking = false -- The view then ends, although the layer holds a message.
    send(g, "ann", "swap")
    change_view(g, stack)
    g.sim:run "3s"
    send(g, "bob", "swap in the next view")
    assert.matches("cho .*processed a multicast of view ann|3 before all those of view ann|2",
      violations(g, "check_sync"))
  end))

  it("detects a wrong transitional set #slow", group.seeds(function()
    local text = run("sync_miscounts", { at = "ann bob cho" }, nil, "ann", "now")
    assert.matches("view ann|3 is wrong about whether .* they come from the same view", text)
    assert.matches("comes to view ann|3 from another view .* there was no partition", text)
  end))

  it("compares the survivors' deliveries from a crashed sender #slow", group.seeds(function()
    local g = group.new { stack = stack_with("vsync", "sync_loses") }
    send(g, "ann", "lost")
    g.sim:kill "ann"
    g.sim:run "10s"
    assert.matches("multicasts from ann between the views ann|2 and bob|3",
      violations(g, "check_sync"))
  end))

  it("keeps checking a stream that is longer than its log #once #slow", function()
    local g = group.new { stack = stack_with("vsync", "sync_loses"), message = function() end,
      with = { nakack = { retransmission = "ack" } } }
    for index = 1, 17000 do
      g.ann:send(tostring(index))
      if index % 100 == 0 then g.sim:run "100ms" end
    end
    assert.equal(17000, g.cho.stack.check_sync.checked)
    assert.same({}, g.sim:violations())
    send(g, "ann", "lost", "ann", "last")
    assert.matches("#17002 of view ann|2 was delivered after a gap", violations(g, "check_sync"))
  end)
end)

describe("check_total", function()
  local CONFLICT = [[check_total: %a+'s multicast "swap %d" %(seqno %d+%) was delivered after ]]
    .. [[%a+'s multicast "swap %d" %(seqno %d+%), but before it at]]

  it("detects different orders, also between itself and the application #slow",
    group.seeds(function()
    for _, above in ipairs { "state_transfer", "check_total" } do
      local g = group.new { stack = stack_with("total", "sync_swaps", nil, above) }
      send(g, "ann", "swap 1", "bob", "swap 2")
      assert.matches(CONFLICT, violations(g, "check_total"))
      assert.equal("", violations(g, "check_sync"))
    end
  end))

  it("detects different endings of a view at members that stay together #slow",
    group.seeds(function()
    local g = group.new { stack = stack_with("total", "sync_swaps") }
    g.sim:drop { layer = "sequencer", type = "order", from = "ann" }
    send(g, "bob", "swap 1", "cho", "swap 2")
    g.sim:kill "ann"
    g.sim:run "10s"
    assert.equal("swap 2 swap 1", g:received "cho")
    assert.matches(CONFLICT, violations(g, "check_total"))
  end))

  it("follows the insertion and removal of a sequencer #slow", group.seeds(function()
    local g = group.new { stack = stack_with("vsync", "sync_swaps") }
    local stack = g.bob.stack
    assert(g:call(function() return stack:insert("sequencer", { above = "flush", all = true }) end))
    send(g, "ann", "swap 1", "bob", "swap 2")
    local reported = violations(g, "check_total")
    assert.matches(CONFLICT, reported)
    assert(g:call(function() return stack:remove("sequencer", { all = true }) end))
    send(g, "ann", "swap 3", "bob", "swap 4")
    assert.equal(reported, violations(g, "check_total"))
  end))

  it("is idle without total order", group.seeds(function()
    local g = group.new { stack = stack_with("vsync", "sync_swaps") }
    send(g, "ann", "swap 1", "bob", "swap 2")
    assert.equal("swap 2 swap 1", g:received "cho")
    assert.same({}, g.sim:violations())
  end))
end)
