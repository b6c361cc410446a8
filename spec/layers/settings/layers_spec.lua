-- Group-wide changes of layers happen at all members or at none, and every message is received by
-- the same version of the stack that sent it.

local build = require "support.build"
local classes = require "neap.stack.classes"
local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"
local generator = require "support.random"
local seeds = require "support.seeds"
local settings_group = require "support.settings_group"
local why = require "neap.why"

local ALL, ABOVE_FLUSH = { all = true }, { above = "flush", all = true }
local START = { all = true, wait = false }
local START_ABOVE_FLUSH = { above = "flush", all = true, wait = false }
local FOUR = { "ann", "bob", "cho", "dee" }

-- Marks every message with `key`, and reports a violation if one arrives with another key or none.
local wrap = neap.layer "wrap" {
  doc = "Checks that sender and receiver have the same key.",
  headers = { id = 2101, { "key", "u32", "the sender's key" } },
  attrs = {
    neap.param { "key", default = 0, doc = "Must be the same at sender and receiver." },
    neap.param { "level", default = 0, live = "now", doc = "Set by the group." },
    neap.counter { "checked", doc = "Messages received." },
  },
  each_down = function(self, m) self:pass_down(self:put(m, { key = self.key })) end,
  each_up = function(self, m)
    local hdr = self:get(m)
    if not hdr or hdr.key ~= self.key then
      self:violation("key %d received a message with key %s", self.key, hdr and hdr.key or "none")
    end
    self.checked = self.checked + 1
    self:remove_header(m)
    self:pass_up(m)
  end,
}

local function chat(self)
  local view = self:view()
  if view and self.enabled then
    self.sent = self.sent + 1
    self:pass_down(self:put(self:new {}, { n = self.sent }))
    self:pass_down(self:put(self:new { reliable = false }, { n = 0 }))
    self:pass_down(self:put(self:new { to = view.coordinator, oob = true }, { n = 0 }))
  end
  self:after("700us", chat, { background = true })
end

-- Keeps sending during a flush, when the application is blocked.
neap.layer "chatty" {
  doc = "Sends messages of every kind from a timer.",
  headers = { id = 2102, { "n", "u32", "number of a reliable multicast, or 0" } },
  attrs = {
    neap.param { "enabled", default = false, live = "now", doc = "Whether to send." },
    neap.counter { "sent", doc = "Rounds of messages." },
    neap.counter { "multicasts", doc = "Reliable multicasts received." },
  },
  open = function(self) self:after("700us", chat, { background = true }) end,
  each_up = function(self, m, sender)
    local hdr = self:get(m)
    if not hdr then return self:pass_up(m) end
    if hdr.n == 0 then return end
    if hdr.n ~= (sender.last or 0) + 1 then self:violation("%d after %s", hdr.n, sender.last) end
    sender.last, self.multicasts = hdr.n, self.multicasts + 1
  end,
}

local function stack_with(changes)
  return neap.stack(function(s)
    local list = { "vsync with a checker of the settings and a fast failure detector.",
      s.before("settings", s.check_settings {}), s.fd_all { timeout = "3s", interval = "500ms" } }
    for _, change in ipairs(changes and changes(s) or {}) do list[#list + 1] = change end
    return s.extend("vsync", list)
  end)
end

local VSYNC = stack_with()
local TOTAL = stack_with(function(s) return { s.before("flush", s.sequencer {}) } end)

local function new_group(options)
  options.stack = options.stack or VSYNC
  return settings_group.group(options)
end

local function change(g, name, method, ...)
  local arguments = { ... }
  return g:call(function() return g[name].stack[method](g[name].stack, unpack(arguments)) end)
end

-- Returns the names of a member's layers above flush.
local function upper(channel)
  return (table.concat(channel.stack:layers(), " "):match "^(.-) ?flush")
end

local PLAIN, ORDERED = "state_transfer rsvp", "state_transfer rsvp sequencer"

-- Asserts that the live members have the same layers and settings. Returns the upper layers.
local function common_layers(g)
  local alive = settings_group.alive(g)
  for _, name in ipairs(alive) do
    assert.same(g[alive[1]].stack:layers(), g[name].stack:layers())
  end
  settings_group.assert_consistent(g)
  return upper(g[alive[1]])
end

local function add_member(g, name, stack)
  table.insert(g.names, name)
  g:join(name, { stack = stack or VSYNC })
end

local function finish_traffic(g)
  g.sim:run "5s"
  g:quiesce()
  settings_group.assert_delivered(g)
end

local function count_unicasts(g, name)
  return select(2, g:received(name):gsub(" one ", ""))
end

describe("a group-wide change of layers", function()
  it("is in effect at every member when the call returns #slow", function()
    local g = new_group {}
    g:call(function()
      local ok, entry = assert(g.bob.stack:insert("sequencer", ABOVE_FLUSH))
      for _, name in ipairs(g.names) do assert.equal(ORDERED, upper(g[name])) end
      assert.same({ true, "bob", true, 1 }, { ok, entry.by, entry.all, entry.epoch })
    end)
    assert.equal(ORDERED, common_layers(g))
    assert.equal(1, g.cho.settings:group().layers_epoch)
    assert.matches("by bob  inserted .* at all members$", tostring(g.cho.stack:journal()))
  end)

  it("works in a group of one", function()
    local g = new_group { names = { "ann" } }
    assert(change(g, "ann", "insert", "sequencer", ABOVE_FLUSH))
    assert.equal(ORDERED, common_layers(g))
  end)

  it("loses and repeats nothing under load and loss #slow", group.modes(function()
    local g = new_group { loss = 0.1, reorder = 0.1, duplicate = 0.05 }
    settings_group.traffic(g, 600, "2ms")
    g.sim:run "20ms"
    assert(change(g, "bob", "insert", "sequencer", ABOVE_FLUSH))
    assert(change(g, "cho", "insert", wrap { key = 1 }, { above = "rsvp", all = true }))
    assert(change(g, "ann", "replace", "wrap", wrap { key = 2 }, ALL))
    assert.is_true(g.ann.wrap.checked > 0)
    assert(change(g, "ann", "remove", "sequencer", ALL))
    assert(change(g, "bob", "remove", "wrap", ALL))
    finish_traffic(g)
    assert.equal(PLAIN, common_layers(g))
    for _, name in ipairs(g.names) do assert.equal(600, count_unicasts(g, name)) end
  end))

  it("gives the messages sent after inserting sequencer one order #slow", group.seeds(function()
    local g = new_group { jitter = "3ms" }
    settings_group.traffic(g, 200, "1ms")
    g.sim:run "20ms"
    assert(change(g, "bob", "insert", "sequencer", ABOVE_FLUSH))
    finish_traffic(g)
    local function multicasts(name, first, last)
      local list = {}
      for _, body in ipairs(g.bodies[name]) do
        if body:find " all " then list[#list + 1] = body end
      end
      return table.concat(list, ",", first, last)
    end
    assert.not_equal(multicasts("ann", 1, 50), multicasts("bob", 1, 50))
    assert.equal(multicasts("ann", 400), multicasts("bob", 400))
    assert.equal(multicasts("ann", 400), multicasts("cho", 400))
  end))

  it("passes what an upper layer sends during the flush through the new layers #slow",
    group.seeds(function()
      local g = new_group { loss = 0.05, jitter = "2ms",
        stack = stack_with(function(s) return { s.before("rsvp", s.chatty {}) } end) }
      for _, name in ipairs(g.names) do g[name].chatty.enabled = true end
      assert(change(g, "bob", "insert", wrap { key = 1 }, { below = "chatty", all = true }))
      assert(change(g, "cho", "replace", "wrap", wrap { key = 2 }, ALL))
      assert(change(g, "ann", "remove", "wrap", ALL))
      assert(change(g, "ann", "insert", wrap { key = 3 }, ABOVE_FLUSH))
      for _, name in ipairs(g.names) do g[name].chatty.enabled = false end
      g.sim:set { loss = 0 }
      g.sim:run "3s"
      assert.same({}, g.sim:violations())
      local sent = g.ann.chatty.sent + g.bob.chatty.sent + g.cho.chatty.sent
      for _, name in ipairs(g.names) do assert.equal(sent, g[name].chatty.multicasts) end
    end))

  it("waits for a backlog of unicasts for as long as it makes progress", function()
    local g, received = new_group { with = { flush = { timeout = "1s" } } }, 0
    g.cho:on("message", function() received = received + 1 end)
    for n = 1, 5 do
      g.sim:delay { from = "bob", to = "cho", body = "m" .. n, by = n * 400 .. "ms" }
      g.bob:send("m" .. n, { to = "cho" })
    end
    assert(change(g, "ann", "insert", "sequencer", ABOVE_FLUSH))
    assert.equal(5, received)
    assert.equal(0, g.cho.stack.flush.timeouts)
  end)

  it("does not blame a member that waits for the report of a crashed one", function()
    local g = new_group { with = { flush = { timeout = "1s" } } }
    g.sim:drop { layer = "flush", type = "report", from = "bob", to = "cho" }
    g.ann.stack:insert("sequencer", START_ABOVE_FLUSH)
    assert(g.sim:run_until(function() return g.ann.stack.flush:status().phase == "quiescing" end))
    g.sim:kill("bob", { silent = true })
    local excluded = {}
    g.ann:on("view", function(view) table.insert(excluded, table.concat(view.left, " ")) end)
    g.sim:run "10s"
    assert.same({ "bob" }, excluded)
  end)

  it("excludes nobody while another member receives a long backlog of unicasts #slow", function()
    local g, received = new_group { with = { flush = { timeout = "1s" } } }, 0
    g.cho:on("message", function() received = received + 1 end)
    for n = 1, 12 do
      g.sim:delay { from = "bob", to = "cho", body = "m" .. n, by = n * 400 .. "ms" }
      g.bob:send("m" .. n, { to = "cho" })
    end
    assert(change(g, "ann", "insert", "sequencer", ABOVE_FLUSH))
    assert.equal(12, received)
    for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.flush.timeouts) end
  end)

  it("does not deliver the beacons of a replaced rsvp layer", function()
    local g, bodies = new_group {}, {}
    g.cho:on("message", function(msg) table.insert(bodies, msg.body or "no body") end)
    g.bob:send "x"
    g.ann.stack:replace("rsvp", "rsvp", START)
    assert(g.sim:run_until(function() return g.bob.stack.flush:status().phase == "reporting" end))
    g.sim:spawn(function() g.bob:flush_sent() end)
    g.sim:run "20s"
    assert.same({ "x" }, bodies)
  end)

  it("ignores a malformed layout in a report", function()
    local g = new_group {}
    g.sim:stop_when { member = "ann", layer = "frag", direction = "down", header = "flush",
      times = 1 }
    g.sim:spawn(function() g.flushed = g.bob:flush_group() end)
    assert.equal("stopped", select(2, g.sim:run "1s"))
    g.sim:held_edit(1, { body = g.sim:held()[1].body:sub(1, -2) .. "?" })
    g.sim:run "1s"
    assert.is_true(g.flushed)
    assert.same({ "ann", "bob", "cho" }, g.ann:view().members)
  end)

  for name, text in pairs { removals = ("abcdef.g\n"):rep(450),
    duplicates = ("rsvp.timeout=3s\n"):rep(2) } do
    it("ignores a settings table with " .. name, function()
      local g = new_group {}
      g.sim:stop_when { member = "cho", layer = "settings", direction = "up", header = "settings",
        times = 1 }
      local request = g.ann.stack:set({ rsvp = { timeout = "3s" } }, START)
      assert.equal("stopped", select(2, g.sim:run "1s"))
      g.sim:held_edit(1, { body = text })
      g.sim:run "10s"
      assert.same({ 1, true }, { g.cho.settings.malformed, (request:wait()) })
    end)
  end

  it("waits for a unicast of the old layers that has to be retransmitted #slow", function()
    local g = new_group {}
    assert(change(g, "ann", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    local rule = g.sim:drop { from = "bob", to = "cho", body = "late" }
    g.bob:send("late", { to = "cho" })
    local request = g.ann.stack:replace("wrap", wrap { key = 2 }, START)
    g.sim:run "1s"
    assert.same({ "bob" }, { unpack(g.cho.stack.flush:status().waiting_for) })
    assert.equal(1, g.ann.wrap.key)
    assert.same({ nil, "would block" },
      { unpack({ g.ann:send("x", { to = "bob", block = false }) }, 1, 2) })
    local answer = tostring(why.settings(g.ann))
    assert.matches("the change of layers is committed", answer, 1, true)
    assert.matches("cho .* waiting for the last unicasts that bob sent", answer)
    g.sim:clear(rule)
    assert(g:call(function() return request:wait() end))
    assert.equal("late", g:received "cho")
    common_layers(g)
  end)

  it("drops an unreliable message of the old layers", function()
    local g = new_group {}
    assert(change(g, "ann", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    g.sim:delay { from = "bob", to = "cho", body = "old", by = "1s" }
    g.bob:send("old", { reliable = false })
    g.sim:run "5ms"
    assert(change(g, "ann", "replace", "wrap", wrap { key = 2 }, ALL))
    g.bob:send("new", { reliable = false })
    g.sim:run "2s"
    assert.same({ "new", 1 }, { g:received "cho", g.cho.stack.flush.dropped_other_layers })
    common_layers(g)
  end)

  for _, ack_on in ipairs { "reception", "completion", "delivery" } do
    it("keeps no rsvp record of a dropped unicast that asks for an ack on " .. ack_on .. " #slow",
      function()
      for _, oob in ipairs { false, true } do
        local g = new_group {}
        local function await_members(count)
          for _ = 1, 600 do
            if #g.bob:view().members == count then return end
            g.sim:run "100ms"
          end
          error(("bob has no view of %d members"):format(count))
        end
        local rule = g.sim:drop { from = "cho", to = "bob", body = "old" }
        local handle = g.cho:send("old",
          { to = "bob", rsvp = ack_on, oob = oob, wait = false, timeout = "300s" })
        g.sim:partition({ "ann", "bob" }, { "cho" })
        await_members(2)
        assert(change(g, "ann", "insert", wrap { key = 1 }, ABOVE_FLUSH))
        g.sim:heal()
        await_members(3)
        g.sim:clear(rule)
        g.sim:run "30s"
        assert.equal("", g:received "bob")
        assert.is_true(g.bob.stack.flush.dropped_other_layers > 0)
        assert.equal(0, g.bob.stack.rsvp.pending_acks)
        assert.is_not_true(g:call(function() return handle:wait() end))
        common_layers(g)
        g.sim:close()
      end
    end)
  end

  it("completes synchronous sends that span it #slow", group.seeds(function()
    local g, done = new_group { loss = 0.05 }, 0
    for _, to in ipairs { false, "ann" } do
      g.sim:spawn(function()
        for _ = 1, 40 do
          assert(g.bob:send("x", { rsvp = true, to = to or nil }))
          done = done + 1
        end
      end)
    end
    assert(change(g, "cho", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    assert(change(g, "cho", "remove", "wrap", ALL))
    g.sim:run "30s"
    assert.equal(80, done)
    common_layers(g)
  end))

  local function during_state_transfer(seed, ...)
    local mode = ({ "flush", "applied", "barrier" })[seed % 3 + 1]
    local g, result = new_group { seed = seed, with = { state_transfer = { mode = mode } } }, nil
    local state = ("s"):rep(2e7)
    g.ann:on("state_request", function() return state end)
    g.cho:on("state", function(received) assert.equal(state, received) end)
    settings_group.traffic(g, 100, "1ms")
    g.sim:spawn(function() result = { g.cho:get_state { from = "ann" } } end)
    g.sim:run(seed .. "ms")
    assert(change(g, "bob", ...))
    g.sim:run "30s"
    assert.is_table(result)
    g.ann:send "last"
    g.sim:run "1s"
    for _, name in ipairs(g.names) do assert.matches("last$", g:received(name)) end
    assert.equal(#g.bodies.bob, #g.bodies.ann)
    common_layers(g)
    return unpack(result)
  end

  it("does not disturb a state transfer #slow", function()
    seeds.each(12, function(seed)
      assert(during_state_transfer(seed, "insert", wrap {}, ABOVE_FLUSH))
    end)
  end)

  it("ends a state transfer whose layer it removes #slow", function()
    seeds.each(12, function(seed)
      local ok, _, reason = during_state_transfer(seed, "remove", "state_transfer", ALL)
      -- A closed barrier delays the change itself until the transfer has ended.
      local outlasts = ok and seed % 3 == 2
      assert(outlasts or reason == "the state transfer layer was removed", reason)
    end)
  end)

  it("changes failure detectors and fault injectors #slow", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", { "discard", up = 0.125 },
      { above = "udp", all = true }))
    assert.equal(0.125, g.cho.discard.up)
    assert(change(g, "bob", "remove", "discard", ALL))
    assert(change(g, "bob", "remove", "fd_sock", ALL))
    assert(change(g, "bob", "replace", "fd_all",
      { "fd_all", timeout = "1s", interval = "200ms" }, ALL))
    g.sim:run "10s"
    assert.equal(3, #g.ann:view().members)
    g.sim:kill("cho", { silent = true })
    g.sim:run "2900ms"
    assert.same({ "ann", "bob" }, g.ann:view().members)
  end)

  it("leaves the layers that a member has added locally in place", function()
    local g = new_group {}
    local pass = neap.layer "passes" { doc = "Passes everything on." }
    assert(g.ann.stack:insert(pass { as = "at_ann" }, { above = "flush" }))
    assert(g.bob.stack:insert(pass { as = "at_bob" }, { above = "rsvp" }))
    assert(change(g, "cho", "insert", wrap {}, { below = "rsvp", all = true }))
    assert.equal("state_transfer rsvp wrap at_ann", upper(g.ann))
    assert.equal("state_transfer at_bob rsvp wrap", upper(g.bob))
    assert.equal("state_transfer rsvp wrap", upper(g.cho))
  end)

  for _, case in ipairs {
    { { above = "rsvp" }, "state_transfer passes rsvp wrap" },
    { { below = "flush" }, "state_transfer rsvp wrap" },
    { { above = "flush" }, "state_transfer rsvp wrap passes" },
  } do
    local position, expected = unpack(case)
    it("is not misled by a local layer of the same name " .. table.concat({ next(position) }, " ")
      .. " #slow",
      function()
        local g = new_group {}
        local pass = neap.layer "passes" { doc = "Passes everything on." }
        assert(g.ann.stack:insert(pass {}, { above = "flush" }))
        assert(g.bob.stack:insert(pass {}, position))
        assert(change(g, "ann", "insert", wrap {}, { below = "rsvp", all = true }))
        assert.equal("state_transfer rsvp wrap passes", upper(g.ann))
        assert.equal(expected, upper(g.bob))
      end)
  end

  it("can be undone #slow", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    assert(change(g, "bob", "replace", "wrap", "sequencer", ALL))
    assert(change(g, "bob", "remove", "rsvp", ALL))
    assert.equal("state_transfer sequencer", common_layers(g))
    assert.equal("refused", select(2, change(g, "cho", "undo")))
    for _, expected in ipairs { ORDERED, PLAIN .. " wrap", PLAIN } do
      assert(change(g, "bob", "undo"))
      assert.equal(expected, common_layers(g))
      if expected:find "wrap" then assert.equal(1, g.cho.wrap.key) end
    end
    assert.equal("refused", select(2, change(g, "bob", "undo")))
  end)

  it("can be repeated without limit, with new names #slow", function()
    local g = new_group {}
    settings_group.traffic(g, 500, "10ms")
    assert(change(g, "ann", "remove", "state_transfer", ALL))
    g:call(function()
      for n = 1, 300 do
        local stack, name = g[g.names[n % 3 + 1]].stack, "a_rather_long_name_" .. n
        assert(stack:insert(wrap { as = name, key = n }, ABOVE_FLUSH))
        assert(stack:remove(name, ALL))
      end
    end)
    finish_traffic(g)
    add_member(g, "dee")
    settings_group.await_view(g)
    assert.equal("rsvp", common_layers(g))
  end)

  it("is replayed from a recording #slow", function()
    local sim = neap.sim { seed = 1, record = true, loss = 0.05 }
    local ann = sim:join("chat", { stack = "vsync", name = "ann" })
    sim:join("chat", { stack = "vsync", name = "bob" })
    sim:run "10s"
    sim:spawn(function()
      assert(ann.stack:insert(wrap { key = 4 }, ABOVE_FLUSH))
      assert(ann:send "x")
      assert(ann.stack:undo())
    end)
    sim:run "5s"
    assert.equal(2, ann.settings.epoch)
    local player = replay.play(sim.world.recorder:contents())
    assert.is_true(player.same)
    assert.equal(2, player.channels.bob.settings.epoch)
    player.sim:close()
  end)
end)

describe("a group-wide change of layers is refused", function()
  local function assert_refused(g, text, ok, code, reason)
    assert.same({ nil, "refused" }, { ok, code })
    assert.matches(text, reason, 1, true)
    g.sim:run "1s"
    for _, name in ipairs(g.names) do
      assert.same({ 0, 0 }, { g[name].settings.epoch, #g[name].stack:journal() })
    end
  end

  it("without flush", function()
    local g = new_group { stack = "lan" }
    assert_refused(g, "requires the flush layer",
      change(g, "bob", "insert", "discard", { above = "udp", all = true }))
  end)

  it("for a layer below flush that has a header", function()
    local g = new_group {}
    assert_refused(g, "mfc cannot be changed", change(g, "bob", "remove", "mfc", ALL))
  end)

  it("for a layer with a header above state_transfer", function()
    local g = new_group {}
    assert_refused(g, "cannot be changed above state_transfer",
      change(g, "bob", "insert", wrap {}, { above = "state_transfer", all = true }))
  end)

  it("with the name of a member whose stack would be invalid", function()
    local needs_order = neap.layer "needs_order" { doc = "Needs total order.", requires = "total" }
    local g = new_group { stack = TOTAL, names = { "ann", "bob" } }
    add_member(g, "cho", neap.stack(function(s)
      return s.extend(TOTAL, { s.before("rsvp", needs_order {}) })
    end))
    settings_group.await_view(g)
    assert_refused(g, "cho: needs_order", change(g, "bob", "remove", "sequencer", ALL))
    assert.equal(ORDERED, upper(g.ann))
  end)

  it("if the request is malformed", function()
    local forger = neap.layer "forger" { doc = "Sends requests.",
      ops = { ask = { doc = "Requests an edit.", run = function(self, text)
        self:event_down("settings_request",
          { request_id = 1e6, is_edit = true, msg = self:new { body = text } })
      end } } }
    local stack = stack_with(function(s) return { s.before("rsvp", forger {}) } end)
    local g = new_group { stack = stack }
    local requests = { "\n", "above", "above\tflush\n", "move\trsvp\n", "remove\tnonesuch\n",
      "remove\trsvp\n-\tx\n", "above\tflush\n+\n", "above\tflush\n+\tx\tsequencer\n",
      "above\tflush\n+\tx\tsequencer\t\t0", "above\tflush\n+\tx\t../x\t\t0\n",
      "above\tflush\n+\tx\tsequencer\t\t0\tno_value\n", "below\tudp\n+\tx\tdrop\t\t0\n",
      "above\tflush\n+\tx\tsequencer\t\t0\tnonesuch=1\n", "remove\tudp\n", "remove\tflush\n",
      "above\tudp\n+\tx\tdiscard\t\t0" .. ("\tup=0"):rep(200) .. "\n", ("x"):rep(3000) }
    for _, text in ipairs(requests) do
      g.bob.forger:ask(text)
      g.sim:run "100ms"
    end
    assert.same({ #requests, 0 }, { g.ann.settings.refused, g.ann.settings.epoch })
  end)

  -- The members of a simulation share their classes, so these cases change the class after the
  -- request has been made.
  local function define(version)
    local text = ("-- %d\nreturn require('neap').layer 'versioned' { doc = 'Passes.' }")
    return dofile(build.write(("versioned%d.lua"):format(version), text:format(version)))
  end

  it("if a member has another source for a Lua layer", function()
    local g = new_group {}
    local request = g.bob.stack:insert(define(1) {}, START_ABOVE_FLUSH)
    define(2)
    assert_refused(g, "cho: the source of layer 'versioned' differs",
      g:call(function() return request:wait() end))
  end)

  it("if a member has not loaded the layer", function()
    local g = new_group {}
    local request = g.bob.stack:insert(define(1) {}, START_ABOVE_FLUSH)
    classes.remove "versioned"
    assert_refused(g, "cho: no layer called 'versioned' is loaded",
      g:call(function() return request:wait() end))
  end)
end)

describe("concurrent changes", function()
  it("are applied one after the other, unless they conflict #slow", group.seeds(function()
    local g, results = new_group { names = FOUR, loss = 0.05 }, {}
    settings_group.traffic(g, 100, "2ms")
    local function start(name, method, ...)
      g.sim:spawn(function(...)
        local ok, code, reason = g[name].stack[method](g[name].stack, ...)
        results[#results + 1] = ok and "ok" or code .. ": " .. tostring(reason)
      end, ...)
    end
    start("ann", "insert", wrap { key = 1 }, { above = "rsvp", all = true })
    start("bob", "insert", "sequencer", ABOVE_FLUSH)
    start("cho", "insert", "sequencer", ABOVE_FLUSH)
    start("dee", "set", { stable = { interval = "7s" } }, ALL)
    finish_traffic(g)
    table.sort(results)
    assert.same({ "ok", "ok", "ok", "refused: the stack already has a layer called 'sequencer'" },
      results)
    assert.equal("state_transfer wrap rsvp sequencer", common_layers(g))
  end))

  it("exclude a local change between the vote and the flush", function()
    local g = new_group {}
    g.sim:delay { from = "cho", layer = "settings", type = "vote", by = "100ms" }
    g.ann.stack:insert("sequencer", START_ABOVE_FLUSH)
    g.sim:run "50ms"
    local ok, code, reason = g.bob.stack:insert("discard", { above = "udp" })
    assert.same({ nil, "refused" }, { ok, code })
    assert.matches("group-wide change of layers is in progress", reason, 1, true)
    g.sim:run "1s"
    assert(g.bob.stack:insert("discard", { above = "udp" }))
  end)
end)

describe("a crash during a change of layers", function()
  local function crash_during_change(seed, requester, victim)
    local g = new_group { seed = seed, names = FOUR, loss = seed % 4 == 0 and 0.1 or 0 }
    assert(change(g, "ann", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    settings_group.traffic(g, 30, "1ms")
    local request = g[requester].stack:replace("wrap", wrap { key = 2 }, START)
    g.sim:run(seed * 500 .. "us") -- The change takes 11 ms, and each message 1 ms.
    settings_group.kill(g, victim)
    settings_group.await_view(g)
    finish_traffic(g)
    local alive = settings_group.alive(g)
    local key = g[alive[1]].wrap.key
    assert.equal(3, #alive)
    for _, name in ipairs(alive) do assert.equal(key, g[name].wrap.key) end
    if requester ~= victim then
      local ok, code, detail = g:call(function() return request:wait() end)
      assert.equal(key == 2, ok or code == "timeout" and detail.committed, code)
    end
    assert(change(g, alive[2], "remove", "wrap", ALL))
    assert.equal(PLAIN, common_layers(g))
    return key
  end

  local function at_each_message(requester, victim)
    local outcomes = {}
    seeds.all(24, function(seed) outcomes[crash_during_change(seed, requester, victim)] = true end)
    assert.same({ true, true }, outcomes)
  end

  it("of the requester #slow", function() at_each_message("bob", "bob") end)
  it("of a requesting coordinator #slow", function() at_each_message("ann", "ann") end)
  it("of the coordinator #slow", function() at_each_message("cho", "ann") end)
  it("of the requester's predecessor #slow", function() at_each_message("bob", "ann") end)
  it("of another member #slow", function() at_each_message("bob", "dee") end)

  it("completes it if only one survivor has the COMMIT", function()
    local g = new_group { names = FOUR }
    for _, name in ipairs { "bob", "cho" } do g.sim:drop { from = "ann", to = name, type = "commit",
      layer = "settings" } end
    local request = g.cho.stack:insert("sequencer", START_ABOVE_FLUSH)
    while g.dee.settings.epoch == 0 do g.sim:run "100us" end
    settings_group.kill(g, "ann")
    assert(g:call(function() return request:wait() end))
    settings_group.await_view(g)
    assert.equal(ORDERED, common_layers(g))
  end)

  it("completes it at a member that missed the last READY", function()
    local g = new_group { names = FOUR }
    g.sim:drop { from = "dee", to = "cho", layer = "flush", type = "ready" }
    g.bob.stack:insert(wrap { key = 1 }, START_ABOVE_FLUSH)
    g.sim:run "100ms"
    assert.same({ PLAIN .. " wrap", PLAIN }, { upper(g.bob), upper(g.cho) })
    g.bob:send "multicast"
    g.bob:send("unicast", { to = "cho" })
    settings_group.kill(g, "dee")
    settings_group.await_view(g)
    assert.same({ 1, 2 }, { g.cho.stack.flush.late_installs, #g.bodies.cho })
    assert.equal(PLAIN .. " wrap", common_layers(g))
  end)
end)

describe("a member that hangs during a change of layers", function()
  local function hang(options)
    local g = new_group { stack = "vsync" }
    local request = g.bob.stack:insert("sequencer", options)
    g.sim:run_until(function() return g.cho.stack.flush:status().phase == "reporting" end, "5s")
    g.sim:run "1us"
    g.sim:pause "cho"
    return g, request
  end

  it("is excluded after flush.timeout", function()
    local g = hang(START_ABOVE_FLUSH)
    g.sim:run "20s"
    assert.same({ "ann", "bob" }, g.ann:view().members)
    assert.equal(ORDERED, upper(g.bob))
  end)

  it("is the only one that the requester's timeout names", function()
    local g, request = hang { above = "flush", all = true, wait = false, timeout = "1s" }
    local _, code, detail = g:call(function() return request:wait() end)
    assert.same({ "timeout", { "cho" }, true }, { code, detail.missing, detail.committed })
  end)
end)

describe("a joiner", function()
  it("gets the group's layers before its first view, under load #slow", group.seeds(function()
    local g = new_group { loss = 0.05 }
    assert(change(g, "bob", "insert", wrap { key = 5 }, ABOVE_FLUSH))
    assert(change(g, "bob", "insert", "sequencer", { below = "rsvp", all = true }))
    assert(change(g, "bob", "remove", "state_transfer", ALL))
    settings_group.traffic(g, 400, "10ms")
    add_member(g, "dee")
    local first
    g.dee:on("view", function() first = first or upper(g.dee) end)
    settings_group.await_view(g)
    assert.equal("rsvp sequencer wrap", first)
    assert(g:call(function() return g.dee:send("x", { to = "ann", rsvp = true }) end))
    assert.is_true(g.dee.wrap.checked > 0)
    assert.equal(first, common_layers(g))
  end))

  it("can arrive at any point of a change", function()
    seeds.each(24, function(seed)
      local g = new_group { seed = seed }
      local request = g.bob.stack:insert(wrap { key = 1 }, START_ABOVE_FLUSH)
      g.sim:run(seed * 400 .. "us")
      add_member(g, "dee")
      local ok = g:call(function() return request:wait() end)
      settings_group.await_view(g)
      assert.equal(ok and PLAIN .. " wrap" or PLAIN, common_layers(g))
      assert.equal(4, #settings_group.alive(g))
    end)
  end)

  it("may have a stack file that already reflects a change #slow", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", "sequencer", ABOVE_FLUSH))
    add_member(g, "dee", TOTAL)
    settings_group.await_view(g)
    assert.equal(ORDERED, common_layers(g))
    assert(change(g, "bob", "remove", "sequencer", ALL))
    add_member(g, "eve", TOTAL)
    settings_group.await_view(g)
    assert.same({ PLAIN, 5 }, { common_layers(g), #settings_group.alive(g) })
  end)

  it("that rejoins keeps the layers, and follows the changes that it has missed #slow", function()
    local kick = neap.layer "kick" { doc = "Makes the member rejoin.",
      ops = { now = { doc = "Rejoins.", run = function(self) self:event_up "rejoin" end } } }
    local g = new_group {}
    assert(change(g, "bob", "insert", kick {}, ABOVE_FLUSH))
    assert(change(g, "bob", "insert", "sequencer", ABOVE_FLUSH))
    local address = g.cho.address
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g.cho.kick:now()
    g.sim:run "10s"
    assert.not_equal(address, g.cho.address)
    assert.equal(PLAIN .. " kick sequencer", upper(g.cho))
    assert(change(g, "bob", "replace", "sequencer", wrap {}, ALL))
    g.sim:heal()
    settings_group.await_view(g)
    assert.equal(PLAIN .. " kick wrap", common_layers(g))
  end)

  it("that rejoins does not impose the layers that it has changed alone", function()
    local kick = neap.layer "kick" { doc = "Makes the member rejoin.",
      ops = { now = { doc = "Rejoins.", run = function(self) self:event_up "rejoin" end } } }
    local g = new_group {}
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g.sim:run "20s"
    assert(change(g, "cho", "insert", kick {}, ABOVE_FLUSH))
    g.sim:heal()
    g.cho.kick:now()
    g.sim:run "10s"
    settings_group.await_view(g)
    assert.equal(PLAIN, common_layers(g))
  end)

  local function assert_join_fails(g, stack, text)
    local joiner, views = g.sim:join("chat", { stack = stack, name = "dee" }), 0
    joiner:on("view", function() views = views + 1 end)
    settings_group.traffic(g, 100, "5ms")
    g.sim:run "1s"
    assert.same({ false, 0 }, { joiner:is_open(), views })
    assert.matches(text, tostring(why.not_joined(joiner)), 1, true)
    assert.same(g.names, g.ann:view().members)
    finish_traffic(g)
  end

  it("fails if it has a layer with a header that the group lacks #slow", function()
    assert_join_fails(new_group {}, TOTAL, "incompatible stacks: the group lacks sequencer")
  end)

  it("fails if it lacks such a layer, also after unrelated changes #slow", function()
    local g = new_group { stack = TOTAL }
    assert(change(g, "bob", "insert", wrap {}, ABOVE_FLUSH))
    assert_join_fails(g, VSYNC, "incompatible stacks: dee lacks sequencer")
  end)

  it("fails if it has not loaded one of the group's layers #slow", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", neap.layer "rare" { doc = "Passes." } {}, ABOVE_FLUSH))
    classes.remove "rare"
    assert_join_fails(g, VSYNC, "no layer called 'rare' is loaded")
  end)
end)

describe("a member whose new layer does not open", function()
  for _, victim in ipairs { "ann", "cho" } do
    it("leaves with an error, and the others continue: " .. victim .. " #slow", function()
      local g, warnings = new_group {}, {}
      local fragile = neap.layer "fragile" { doc = "Fails to open at one member.",
        open = function(self) assert(self:name_of(self:address()) ~= victim, "no device") end }
      g[victim]:on("warning", function(warning) warnings[#warnings + 1] = warning.text end)
      settings_group.traffic(g, 100, "1ms")
      g.gone[victim] = true
      assert(change(g, "bob", "insert", fragile {}, ABOVE_FLUSH))
      g.sim:run "1s"
      assert.is_false(g[victim]:is_open())
      assert.matches("cannot run the group's stack: fragile: cannot open", warnings[1], 1, true)
      assert.equal(2, #g.bob:view().members)
      finish_traffic(g)
      assert.equal(PLAIN .. " fragile", common_layers(g))
    end)
  end
end)

describe("a merge", function()
  local function split(options)
    options.names = FOUR
    local first = options.first
    options.first = nil
    local g = new_group(options)
    if first then g[first].stack.gms.merge_priority = 1 end
    g.sim:partition({ "ann", "bob" }, { "cho", "dee" })
    g.sim:run "20s"
    return g
  end

  local function merge(g)
    for _, name in ipairs(g.names) do
      g.sim:spawn(function()
        while #g[name]:view().members < 4 do
          g[name]:send "during"
          neap.sleep "5ms"
        end
      end)
    end
    g.sim:heal()
    settings_group.await_view(g)
    for _, name in ipairs(g.names) do
      local to = name == "ann" and "dee" or "ann"
      assert(g:call(function() return g[name]:send("after", { rsvp = true }) end))
      assert(g:call(function() return g[name]:send("after", { rsvp = true, to = to }) end))
    end
    assert.equal(4, #settings_group.alive(g))
    return common_layers(g)
  end

  it("spreads the change of the first part #slow", group.seeds(function()
    local g = split { loss = 0.02, first = "dee" }
    assert(change(g, "dee", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    for _, interval in ipairs { "7s", "8s" } do
      assert(change(g, "ann", "set", { stable = { interval = interval } }, ALL))
    end
    assert.equal(PLAIN .. " wrap", merge(g))
    assert(change(g, "bob", "remove", "wrap", ALL))
    assert.equal(PLAIN, common_layers(g))
  end))

  for _, changes in ipairs { 0, 1, 3 } do
    it(("reverts the two changes of the other part, if the first has %d #slow"):format(changes),
      group.seeds(function()
        local g = split { with = { rsvp = { timeout = "9s" } }, first = "dee" }
        assert(change(g, "ann", "remove", "rsvp", ALL))
        assert(change(g, "ann", "insert", "sequencer", ABOVE_FLUSH))
        if changes > 0 then assert(change(g, "dee", "insert", wrap { key = 1 }, ABOVE_FLUSH)) end
        for key = 2, changes do
          assert(change(g, "dee", "replace", "wrap", wrap { key = key }, ALL))
        end
        assert.equal(changes > 0 and PLAIN .. " wrap" or PLAIN, merge(g))
        assert.equal("9s", tostring(g.bob.rsvp.timeout))
        if changes > 0 then assert.equal(changes, g.bob.wrap.key) end
        assert(change(g, "bob", "insert", "sequencer", ABOVE_FLUSH))
        assert.matches("sequencer$", common_layers(g))
      end))
  end

  -- Isolates cho. The members in `unable` get a setting that rules out a sequencer.
  local function isolate_cho(unable)
    local g = new_group {}
    for _, name in ipairs(unable) do g[name].stack.state_transfer.mode = "applied" end
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g.sim:run "20s"
    return g
  end

  it("does not impose the layers of an isolated member", group.seeds(function()
    local g = isolate_cho { "ann", "bob" }
    assert(change(g, "cho", "insert", "sequencer", ABOVE_FLUSH))
    g.sim:heal()
    g.sim:run "2min"
    for _, name in ipairs(g.names) do assert.is_true(g[name]:is_open(), name) end
    assert.same({ 3, PLAIN }, { #g.ann:view().members, common_layers(g) })
  end))

  it("logs the whole reason at a member that cannot run the first part's layers", function()
    local g, errors = isolate_cho { "cho" }, {}
    finally(function() neap.log.configure { level = false, sink = false } end)
    neap.log.configure { level = "error", sink = function(_, r) errors[#errors + 1] = r end }
    assert(change(g, "ann", "insert", "sequencer", ABOVE_FLUSH))
    g.sim:heal()
    g.sim:run "2min"
    assert.same({ { "cho" }, { "ann", "bob" } }, { g.cho:view().members, g.ann:view().members })
    assert.same({ 1, "layers_refused", "cho" }, { #errors, errors[1].event, errors[1].member })
    assert.matches("state_transfer conflicts.*remove sequencer$", errors[1].text)
  end)

  it("chooses one of two changes with the same epoch #slow", group.seeds(function()
    local g = split {}
    assert(change(g, "ann", "insert", wrap { key = 1 }, ABOVE_FLUSH))
    assert(change(g, "dee", "insert", wrap { key = 2 }, { above = "rsvp", all = true }))
    merge(g)
    assert.equal(g.ann.wrap.key, g.dee.wrap.key)
  end))
end)

describe("random changes of layers, with partitions, joins and crashes #slow", function()
  local function random_change(g, random, key)
    local alive = settings_group.alive(g)
    local stack = g[alive[random(#alive)]].stack
    local name = ({ "wrap", "sequencer" })[random(2)]
    local new = name == "wrap" and wrap { key = key } or name
    if not table.concat(stack:layers(), " "):find(name) then
      local below_rsvp = { below = "rsvp", all = true, wait = false }
      stack:insert(new, ({ START_ABOVE_FLUSH, below_rsvp })[random(2)])
    elseif random(2) == 1 then
      stack:replace(name, new, START)
    else
      stack:remove(name, START)
    end
  end

  it("end with the same layers at all members", function()
    seeds.each(20, function(seed)
      local g, numbers = new_group { seed = seed, names = { unpack(FOUR) }, loss = 0.03 },
        generator.new(seed)
      local function random(count) return numbers:below(count) + 1 end
      settings_group.traffic(g, 2000, "20ms")
      for step = 1, 40 do
        random_change(g, random, step)
        g.sim:run(random(12000) .. "us")
        local alive, fault = settings_group.alive(g), random(12)
        if fault == 1 then
          g.sim:partition({ unpack(alive, 1, 2) }, { unpack(alive, 3) })
          g.sim:run "6s"
        elseif fault == 2 and #alive > 3 then
          settings_group.kill(g, alive[random(#alive)])
        elseif fault == 3 and #alive < 6 then
          add_member(g, "joiner" .. step)
        elseif fault <= 5 then
          g.sim:heal()
          g.sim:run(random(4000) .. "ms")
        end
      end
      g.sim:heal()
      g:quiesce()
      for _, name in ipairs(g.names) do assert(g.gone[name] or g[name]:is_open(), name) end
      settings_group.await_view(g)
      local alive = settings_group.alive(g)
      for _, name in ipairs(alive) do assert.equal(upper(g[alive[1]]), upper(g[name])) end
      assert(change(g, alive[2], "remove", "rsvp", ALL))
      common_layers(g)
    end)
  end)
end)

describe("the group settings of a layer", function()
  it("reach a joiner that gets the layer from the group, without a warning", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", wrap { level = 1 }, ABOVE_FLUSH))
    assert(change(g, "bob", "set", { wrap = { level = 2 } }, ALL))
    add_member(g, "dee")
    settings_group.await_view(g)
    common_layers(g)
    assert.same({ 2, 0 }, { g.dee.wrap.level, g.dee.settings.apply_failures })
  end)

  it("end when it is replaced or removed #slow", function()
    local g = new_group {}
    assert(change(g, "bob", "insert", wrap {}, ABOVE_FLUSH))
    assert(change(g, "bob", "set", { wrap = { level = 2 }, stable = { interval = "7s" } }, ALL))
    assert(change(g, "bob", "replace", "wrap", wrap { level = 3 }, ALL))
    assert.equal("stable.interval=7s\n", settings_group.assert_consistent(g))
    assert.equal(3, g.cho.wrap.level)
    assert(change(g, "bob", "set", { wrap = { level = 4 } }, ALL))
    assert(change(g, "bob", "remove", "wrap", ALL))
    assert.equal("stable.interval=7s\n", settings_group.assert_consistent(g))
    assert.equal(0, g.cho.settings.apply_failures)
  end)
end)
