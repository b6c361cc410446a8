-- stack:insert, stack:remove and stack:replace at one member.

local build = require "support.build"
local counters = require "support.counters"
local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"
local seeds = require "support.seeds"

local LAN = "rsvp frag ufc mfc settings gms stable unicast nakack verify_suspect fd_all fd_sock "
  .. "merge ping udp"

local function layers(channel) return table.concat(channel.stack:layers(), " ") end

local function numbers(from, to)
  local list = {}
  for n = from, to do list[#list + 1] = tostring(n) end
  return list
end

local function send(channel, from, to)
  for n = from, to do assert(channel:send(tostring(n))) end
end

local function assert_refused(text, channel, method, ...)
  local before, journal = layers(channel), #channel.stack:journal()
  local ok, code, detail = channel.stack[method](channel.stack, ...)
  assert.same({ nil, "refused" }, { ok, code })
  assert.matches(text, detail, 1, true)
  assert.equal(before, layers(channel))
  assert.equal(journal, #channel.stack:journal())
end

describe("changing the layers of one member", function()
  local sim, ann, bob, got

  local function join(name, stack)
    local log = {}
    got[name] = log
    return assert(sim:join("edit", { name = name, stack = stack,
      on = { message = function(msg) log[#log + 1] = msg.body or "null" end } }))
  end

  local function stop()
    if not sim then return end
    local violations = sim:violations()
    sim:close()
    sim = nil
    assert.same({}, violations)
  end

  local function start(stack, seed)
    stop()
    seed = seed or 1
    sim, got = neap.sim { seed = seed, latency = "1ms", direct = seed % 2 == 0, record = true }, {}
    ann = join("ann", stack or "lan")
    sim:run "2s"
    bob = join("bob", stack or "lan")
    sim:run "2s"
  end

  before_each(function() start() end)
  after_each(stop)

  it("inserts a layer that takes effect at once, and removes it", function()
    assert(bob.stack:insert({ "discard", up = 1 }, { above = "udp" }))
    assert.equal(LAN:gsub("udp", "discard udp"), layers(bob))
    assert.equal(LAN, layers(ann))
    send(ann, 1, 3)
    sim:run "2s"
    assert.same({}, got.bob)
    assert.is_true(bob.discard.up == 1)
    assert(bob.stack:remove "discard")
    assert.equal(LAN, layers(bob))
    assert.is_nil(bob.discard)
    ann:send "4"
    sim:run "5s"
    assert.same(numbers(1, 4), got.bob)
  end)

  it("accepts a name, a table and a Lua layer, above or below another layer", function()
    local idle = neap.layer "edit_idle" { doc = "Passes everything on.",
      attrs = { neap.param { "level", doc = "Unused." } } }
    assert(ann.stack:insert("dupl", { below = "ping" }))
    assert(ann.stack:insert(idle, { above = "rsvp" }))
    assert(ann.stack:insert(idle { as = "second", level = 3 }, { below = "edit_idle" }))
    assert(ann.stack:replace("dupl", { "delay", up = "2ms", as = "slow" }))
    assert.equal("edit_idle second " .. LAN:gsub("udp", "slow udp"), layers(ann))
    assert.equal(3, ann.second.level)
  end)

  describe("refuses, and changes nothing,", function()
    it("for a layer with a wire header", function()
      assert_refused("a stack without flush runs; edit the stack file, stop all members", ann,
        "remove", "rsvp")
      assert_refused("fifo has a wire header", ann, "insert", "fifo", { above = "rsvp" })
      start "vsync"
      assert_refused("use all = true", ann, "insert", "sequencer", { above = "flush" })
      assert_refused("neither above flush nor a failure detector", ann, "remove", "mfc",
        { all = true, wait = false })
      assert_refused("it can only be inserted above flush", ann, "insert", "sequencer",
        { below = "flush", all = true, wait = false })
      assert_refused("flush cannot be changed", ann, "remove", "flush",
        { all = true, wait = false })
    end)

    it("for the transport, an unknown neighbor and a name that is taken", function()
      assert_refused("udp is the transport", ann, "remove", "udp")
      assert_refused("udp is the transport", ann, "replace", "udp", "drop")
      assert_refused("no layer can go below udp", ann, "insert", "drop", { below = "udp" })
      assert_refused("no layer called 'upd' (did you mean 'udp'?)", ann, "insert", "drop",
        { above = "upd" })
      assert_refused("two layers called 'ping'", ann, "insert", { "drop", as = "ping" },
        { above = "udp" })
    end)

    it("if a layer would lose a guarantee, judging by its current parameters", function()
      assert_refused("discard breaks 'mcast_reliable'", ann, "insert", "discard",
        { above = "nakack" })
      local source = neap.layer "edit_source" { doc = "Provides.", provides = "sealed" }
      local user = neap.layer "edit_user" { doc = "Requires.", requires = "sealed(strict=true)",
        attrs = { neap.param { "strict", default = false, live = "now", doc = "Require it." } } }
      assert(ann.stack:insert(source, { above = "udp" }))
      assert(ann.stack:insert(user, { above = "rsvp" }))
      ann.edit_user.strict = true
      assert_refused("edit_user requires 'sealed'", ann, "remove", "edit_source")
      ann.edit_user.strict = false
      assert(ann.stack:remove "edit_source")
    end)

    it("with one line for all that a layer breaks, which says where it can go", function()
      start "total"
      local _, _, reason = ann.stack:insert("discard", { above = "nakack" })
      assert.matches("^discard breaks [^\n]*; it can go below nakack or above [%w_]+$", reason)
      assert(ann.stack:insert("discard", { below = "nakack" }))
    end)

    it("beyond the maximum number of layers", function()
      for n = #ann.stack:layers() + 1, 32 do
        assert(ann.stack:insert({ "dupl", as = "d" .. n }, { above = "udp" }))
      end
      assert_refused("at most 32 layers", ann, "insert", "drop", { above = "udp" })
      send(ann, 1, 3)
      sim:run "1s"
      assert.same(numbers(1, 3), got.bob)
    end)

    it("while a breakpoint has stopped the stack", function()
      sim:stop_when { member = "bob", layer = "nakack", direction = "up", times = 1 }
      ann:send "1"
      sim:run "1s"
      assert_refused("stopped at a breakpoint", bob, "insert", "drop", { above = "udp" })
    end)
  end)

  it("keeps the old layer and its queued messages if the new one cannot open", function()
    assert(ann.stack:insert("check_view", { above = "rsvp" }))
    send(ann, 1, 3)
    local ok, _, detail = ann.stack:replace("check_view", { "drop", when = "layer=nonesuch" })
    assert.is_nil(ok)
    assert.matches("drop: cannot open", detail)
    assert.equal("check_view " .. LAN, layers(ann))
    assert.equal(1, #ann.stack:journal())
    sim:run "1s"
    assert.same(numbers(1, 3), got.bob)
  end)

  it("raises an error for invalid arguments", function()
    local function check(text, layer, options)
      assert.error_matches(function() ann.stack:insert(layer, options) end, text, nil, true)
    end
    check("no layer called 'dorp' (did you mean 'drop'?)", "dorp", { above = "udp" })
    check("discard.up", { "discard", up = 7 }, { above = "udp" })
    check("exactly one of the options", "drop")
    check("exactly one of the options", "drop", { above = "udp", below = "ping" })
    check("'timeout' requires all = true", "drop", { above = "udp", timeout = "1s" })
    check("must start with the layer's name", { up = 1 }, { above = "udp" })
    assert.error_matches(function() ann.stack.remove "drop" end, "with a colon")
    ann:close()
    assert.same({ nil, "closed", "the channel is closed" }, { ann.stack:remove "drop" })
  end)

  describe("passes on the messages held by", function()
    it("delay, in both directions", function()
      assert(ann.stack:insert({ "delay", down = "60s" }, { above = "rsvp" }))
      assert(bob.stack:insert({ "delay", up = "60s" }, { above = "rsvp" }))
      send(ann, 1, 3)
      sim:run "10ms"
      send(ann, 4, 5) -- These are still in the layer's mailbox.
      assert(ann.stack:remove "delay")
      sim:run "10ms"
      assert.equal(5, bob.delay.buffered_up)
      -- The released messages must not be delayed again by the replacement.
      assert(bob.stack:replace("delay", { "delay", up = "60s" }))
      sim:run "10ms"
      assert.same(numbers(1, 5), got.bob)
    end)

    it("shuffle", function()
      assert(bob.stack:insert({ "shuffle", up = 100, max_time = "60s" }, { above = "rsvp" }))
      send(ann, 1, 5)
      sim:run "10ms"
      assert.equal(5, bob.shuffle.buffered_up)
      assert(bob.stack:remove "shuffle")
      sim:run "10ms"
      table.sort(got.bob)
      assert.same(numbers(1, 5), got.bob)
    end)

    it("a closed barrier", function()
      assert(bob.stack:insert("barrier", { above = "gms" }))
      bob.barrier:close()
      send(ann, 1, 5)
      sim:run "10ms"
      assert.same({}, got.bob)
      assert(bob.stack:remove "barrier")
      sim:run "10ms"
      assert.same(numbers(1, 5), got.bob)
    end)

    it("a Lua layer, in order and without its own copies", function()
      local function keep(self, m)
        if m.body == "2" then return self:free(self:hold(m)) end
        self:hold(self:clone(m))
        self:hold(m)
      end
      local hoard = neap.layer "edit_hoard" { doc = "Holds.", each_up = keep, each_down = keep }
      assert(bob.stack:insert(hoard, { above = "rsvp" }))
      send(ann, 1, 4)
      bob:send("down", { to = "ann" })
      sim:run "10ms"
      assert.same({}, got.bob)
      assert(bob.stack:remove "edit_hoard")
      sim:run "10ms"
      assert.same({ "1", "3", "4" }, got.bob)
      assert.same({ "1", "2", "3", "4", "down" }, got.ann)
    end)

    it("a Lua layer that chooses them in `removing`", function()
      local latest = neap.layer "edit_latest" { doc = "Holds.",
        each_up = function(self, m) self.last = self:hold(m) end,
        removing = function(self) self:pass_up(self.last) end }
      assert(bob.stack:insert(latest, { above = "rsvp" }))
      send(ann, 1, 4)
      sim:run "10ms"
      assert(bob.stack:remove "edit_latest")
      sim:run "10ms"
      assert.same({ "4" }, got.bob)
    end)
  end)

  it("keeps a message that was delayed at a breakpoint on its way to a layer", function()
    assert(bob.stack:insert("dupl", { above = "rsvp" }))
    sim:stop_when { member = "bob", layer = "dupl", direction = "up", header = "nakack", times = 1 }
    send(ann, 1, 2)
    sim:run "1s"
    sim:held_delay(1, "1s")
    sim:held_delay(1, "60s")
    sim:run "10ms"
    assert(bob.stack:insert("check_view", { above = "dupl" })) -- This moves the mailboxes.
    sim:run "2s"
    assert.same({ "1" }, got.bob)
    assert(bob.stack:remove "dupl")
    sim:run "10ms"
    assert.same({ "1", "2" }, got.bob)
  end)

  it("gives a replacement the input that waits for the old layer", function()
    assert(ann.stack:insert("check_view", { above = "rsvp" }))
    send(ann, 1, 3)
    assert(ann.stack:replace("check_view", { "delay", down = "1s" }))
    sim:run "10ms"
    assert.equal(3, ann.delay.buffered_down)
  end)

  it("opens a layer with the current view, above and below gms", function()
    local seen = {}
    local look = neap.layer "edit_look" { doc = "Records the view.",
      open = function(self) seen[#seen + 1] = table.concat(self:view().members, " ") end }
    for index, name in ipairs { "rsvp", "gms", "stable", "udp" } do
      assert(bob.stack:insert(look { as = "look" .. index }, { above = name }))
    end
    assert.same({ "ann bob", "ann bob", "ann bob", "ann bob" }, seen)
  end)

  it("reports no false violation if the first view of a checker is a merge view", function()
    sim:partition({ "ann" }, { "bob" })
    sim:run "2min"
    assert(bob.stack:insert("check_view", { above = "rsvp" }))
    sim:heal()
    sim:run "1min"
    assert.same({ 1, 2 }, { bob.check_view.views, #bob:view().members })
    assert.same({}, sim:violations())
  end)

  it("lifts the send limit of a removed layer and wakes the sender", function()
    local stopper = neap.layer "edit_stopper" { doc = "Blocks sends.",
      open = function(self) self:set_send_limit(self:admitted()) end }
    for round = 1, 12 do -- More rounds than the gate has places for layers.
      assert(ann.stack:insert(stopper, { above = "rsvp" }))
      sim:spawn(function() ann:send(tostring(round)) end)
      sim:run "10ms"
      assert.equal(round - 1, #got.bob)
      assert(ann.stack:remove "edit_stopper")
      sim:run "10ms"
    end
    assert.same(numbers(1, 12), got.bob)
  end)

  it("ignores the timers, trackers and queries of a removed layer", function()
    local closed, late = false, 0
    local function count() if closed then late = late + 1 end end
    local busy = neap.layer "edit_busy" { doc = "Leaves work behind.", event = count,
      each_up = function(self, m)
        self:done(m, 1)
        self:pass_up(m)
      end,
      removing = function(self)
        self:after("1ms", count)
        self:event_down("get_digest", { query = true })
        self:event_up("get_digest", { query = true })
      end,
      close = function() closed = true end }
    local finished = 0
    bob:on("message", function()
      neap.sleep "1s"
      finished = finished + 1
    end)
    assert(bob.stack:insert(busy, { above = "gms" }))
    send(ann, 1, 2)
    sim:run "10ms"
    assert(bob.stack:remove "edit_busy")
    sim:run "5s"
    assert.same({ true, 0, 2 }, { closed, late, finished })
  end)

  it("journals a change, and undoes it with the parameters that the layer had", function()
    local _, entry = ann.stack:insert({ "delay", up = "5ms" }, { above = "udp" })
    assert.equal('inserted delay { up = "5ms" } above udp at ann', tostring(entry))
    ann.delay.down = "7ms"
    _, entry = ann.stack:replace("delay", { "dupl", as = "twice", up = 0.5 })
    assert.equal('replaced delay { up = "5ms", down = "7ms" } by dupl { as = "twice", up = 0.5 }',
      entry[1].text)
    assert(ann.stack:remove "twice")
    assert(ann.stack:undo())
    assert.equal(LAN:gsub("udp", "twice udp"), layers(ann))
    assert.equal(0.5, ann.twice.up)
    assert(ann.stack:undo())
    assert.equal("5ms 7ms", tostring(ann.delay.up) .. " " .. tostring(ann.delay.down))
    assert(ann.stack:undo())
    assert(ann.stack:undo())
    assert.equal(LAN, layers(ann))
    assert.equal("refused", select(2, ann.stack:undo()))
    assert.matches("above udp at ann %[undone%]", tostring(ann.stack:journal()[1]))
  end)

  it("keeps the layers and their latest parameters after a rejoin", function()
    local kick = neap.layer "edit_kick" { doc = "Makes the member rejoin.",
      ops = { now = { doc = "Rejoins.", run = function(self) self:event_up "rejoin" end } } }
    assert(bob.stack:insert(kick, { above = "rsvp" }))
    assert(bob.stack:insert("delay", { above = "udp" }))
    bob.delay.up = "9ms" -- This value belongs to the instance that is replaced.
    assert(bob.stack:replace("delay", { "delay", up = "2ms" }))
    bob.delay.down = "3ms"
    local before, address = layers(bob), bob.address
    bob.edit_kick:now()
    sim:run "10s"
    assert.not_equal(address, bob.address)
    assert.equal(before, layers(bob))
    assert.equal("2ms 3ms", tostring(bob.delay.up) .. " " .. tostring(bob.delay.down))
  end)

  it("is recorded and replayed", function()
    local third = dofile(build.write("edit_third.lua", [[
local neap = require "neap"
return neap.layer "edit_third" {
  doc = "Drops every third message.",
  open = function(self) self.count = 0 end,
  each_up = function(self, m)
    self.count = self.count + 1
    if self.count % 3 ~= 0 then self:pass_up(m) end
  end,
}
]]))
    assert(bob.stack:insert(third, { above = "udp" }))
    assert(ann.stack:insert({ "discard", down = 0.3 }, { below = "ping" }))
    send(ann, 1, 20)
    sim:run "1s"
    assert(ann.stack:replace("discard", { "delay", down = "3ms" }))
    assert(bob.stack:remove "edit_third")
    assert(bob.stack:undo())
    send(ann, 21, 40)
    sim:run "5s"
    require("neap.stack.classes").remove "edit_third"
    local player = replay.play(sim.world.recorder:contents(), { trust = true })
    assert.is_true(player.same)
    assert.equal(layers(bob), layers(player.channels.bob))
    assert.equal(tostring(bob.stack:journal()), tostring(player.channels.bob.stack:journal()))
    player.sim:close()
  end)

  it("loses nothing and reports no violation under load, while members come and go #slow",
    function()
    local pass = neap.layer "edit_pass" { doc = "Passes everything on in Lua.",
      each_up = function(self, m) self:pass_up(m) end,
      each_down = function(self, m) self:pass_down(m) end }
    local choices = {
      { { "discard", up = 0.1, down = 0.1 }, "udp" }, { { "dupl", up = 0.3 }, "udp" },
      { { "shuffle", up = 4, down = 3 }, "udp" }, { { "delay", up = "3ms", down = "2ms" }, "udp" },
      { pass {} }, { { "check_view" }, "rsvp" }, { { "check_settings" }, "settings" },
      { { "check_stable" }, "unicast" }, { { "check_total" }, "rsvp" },
      { { "check_sync" }, "rsvp" },
    }
    seeds.each(12, function(seed)
      local stack = ({ "lan", "vsync", "total" })[seed % 3 + 1]
      local count = stack == "lan" and #choices - 1 or #choices -- check_sync needs flush.
      start(stack, seed)
      math.randomseed(seed)
      assert(ann.stack:set({ stable = { interval = "100ms" } }, { all = true, wait = false }))
      local original, cho = ann.stack:layers(), nil
      sim:spawn(function()
        for n = 1, 600 do
          assert(ann:send(tostring(n)))
          if n % 3 == 0 then neap.sleep "10ms" end
        end
      end)
      for step = 1, 400 do
        local member, choice = math.random(2) == 1 and ann or bob, choices[math.random(count)]
        local name = choice[1].name or choice[1][1]
        if not member[name] then
          local above = choice[2] or original[math.random(#original)]
          assert(member.stack:insert(choice[1], { above = above }))
        elseif math.random(2) == 1 then
          assert(member.stack:replace(name, choice[1]))
        else
          assert(member.stack:remove(name))
        end
        if step == 100 then cho = join("cho", stack) end
        if step == 300 then cho:close() end
        sim:run(math.random(0, 10000) .. "us")
      end
      sim:run "60s"
      assert.same(numbers(1, 600), got.ann)
      assert.same(numbers(1, 600), got.bob)
    end)
  end)
end)

describe("changing layers during a state transfer", function()
  -- Starts a slow transfer to bob under load, and calls `change` every few milliseconds.
  local function transfer(seed, mode, change)
    local c = counters.new { seed = seed, names = { "ann", "bob", "cho" }, write_delay = "40ms",
      filler = 200000, delivery_delay = { bob = "1ms" },
      with = { stable = { interval = "20ms" }, state_transfer = { mode = mode } } }
    c:start_sender("ann", 300, "2ms")
    c:start_sender("cho", 300, "2ms")
    c.sim:run "20ms"
    local result = c:get "bob"
    c.sim:run(5 * seed .. "ms")
    for _ = 1, 60 do
      change(c.members)
      c.sim:run "13ms"
    end
    c:quiesce()
    c:check { "ann", "bob", "cho" }
    c.sim:close()
    return result
  end

  it("causes no false violation if they are checkers #slow", function()
    seeds.each(6, function(seed)
      local round = 0
      local result = transfer(seed, seed % 2 == 0 and "barrier" or "applied", function(members)
        round = round + 1
        if round > 8 then return end -- The last checkers see the end of the transfer.
        local stack = members[round % 3 == 0 and "ann" or "bob"].stack
        assert(stack:replace("check_state", "check_state"))
        assert(stack:replace("check_stable", "check_stable"))
      end)
      assert.is_truthy(result.ok)
    end)
  end)

  it("aborts the transfer, and loses or repeats nothing, if one is the closed barrier #slow",
    function()
    local aborts
    local result = transfer(3, "barrier", function(members)
      local bob = members.bob
      aborts = bob.state_transfer.aborts
      if bob.barrier and bob.state_transfer.buffered > 0 then
        assert.matches("requires 'barrier'", (select(3, bob.stack:remove "barrier")))
        bob.state_transfer.mode = "applied" -- The transfer in progress keeps its mode.
        assert(bob.stack:remove "barrier")
      end
    end)
    assert.equal(1, aborts)
    assert.is_truthy(result.ok) -- The next attempt needs no barrier.
  end)
end)

describe("a layer that all members change", function()
  local g
  before_each(function() g = group.synchronous { "ann", "bob", "cho" } end)
  after_each(function() g:close() end)

  local function at_all(method, ...)
    local arguments, result = { ... }, nil
    g.sim:spawn(function() result = { g.ann.stack[method](g.ann.stack, unpack(arguments)) } end)
    g:run_until(function() return result end)
    return unpack(result, 1, 3)
  end

  local function stamp(id, ...)
    return neap.layer("edit_stamp" .. id) { doc = "Has a header.", headers = { id = id, ... } }
  end

  it("reuses its header slot each time it returns #slow", function()
    for round = 1, 70 do -- More rounds than a stack has slots.
      g.bob:send(tostring(round))
      assert(at_all("insert", "check_frag", { above = "flush", all = true }))
      assert(at_all("undo"))
    end
    assert.equal(table.concat(numbers(1, 70), " "), (g:log("cho"):gsub(" ?%b{}", "")))
  end)

  it("is refused when messages have no space left for its header #slow", function()
    local inserted, detail = 0, nil
    while not detail do
      local layer = stamp(2200 + inserted, { "a", "i64", "A" }, { "b", "i64", "B" })
      detail = select(3, at_all("insert", layer, { above = "flush", all = true }))
      if not detail then assert(at_all "undo") end
      inserted = inserted + 1
    end
    assert.is_true(inserted >= 6)
    assert.matches("does not fit", detail)
  end)

  it("can be defined again, but not with other fields under the same ids #slow", function()
    for _ = 1, 2 do
      assert(at_all("insert", stamp(2300, { "a", "u32", "A" }), { above = "flush", all = true }))
      assert(at_all "undo")
    end
    local _, _, detail = at_all("insert", stamp(2300, { "b", "i64", "B" }),
      { above = "flush", all = true })
    assert.matches("differs from an earlier header", detail)
  end)

  it("cannot be undone after another member has changed it again", function()
    assert(at_all("insert", "sequencer", { above = "flush", all = true }))
    assert(g.bob.stack:replace("sequencer", "sequencer", { all = true, wait = false }))
    g:run "1s"
    assert.same({ nil, "refused", "bob has since replaced sequencer {} by sequencer {}" },
      { at_all "undo" })
  end)

  it("sends nothing to the application of a member that does not have it yet", function()
    local stand_in = neap.layer "edit_stand_in" { doc = "Suspects nobody.", provides = "suspicion" }
    g:close()
    g = group.synchronous({ "ann", "bob", "cho" }, { stack = neap.stack(function(s)
      return s.extend("vsync", { s.replace("fd_all", stand_in {}) })
    end) })
    g:drop_flush("ready", "cho", "bob")
    assert(g.ann.stack:insert({ "fd_all", interval = "100ms" },
      { above = "fd_sock", all = true, wait = false }))
    g:run "1s"
    assert.is_true(g.ann.fd_all ~= nil and g.bob.fd_all == nil)
    g.sim:kill "cho" -- This restarts bob's flush.
    g:drop_flush("report", "ann", "bob")
    g:run "2s"
    assert.is_nil(g.bob.fd_all)
    assert.equal("", (g:log("bob"):gsub(" ?%b{}", "")))
  end)

  it("lets the application send and fetch a state if it is a new state_transfer", function()
    assert(at_all("remove", "state_transfer", { all = true }))
    assert(at_all "undo")
    local state
    g.ann:on("state_request", function() return "the state" end)
    g.bob:on("state", function(text) state = text end)
    g.sim:spawn(function()
      assert(g.bob:send "after")
      assert(g.bob:get_state())
    end)
    g:run "5s"
    assert.matches("after", g:log "cho")
    assert.equal("the state", state)
  end)

  it("detects failures from the moment it is inserted", function()
    assert(at_all("remove", "fd_sock", { all = true }))
    assert(at_all("replace", "fd_all", { "fd_all", timeout = "3s", interval = "1s" },
      { all = true }))
    g.sim:pause "cho"
    g:run "10s"
    assert.same({ "ann", "bob" }, g:last_view("ann").members)
    assert(at_all("replace", "fd_all", { "fd_all", timeout = "600s" }, { all = true }))
    assert(at_all("insert", "fd_sock", { below = "fd_all", all = true }))
    g:run "2s"
    g.sim:kill "bob"
    g:run "10s"
    assert.same({ "ann" }, g:last_view("ann").members)
    assert.equal("", (g:log("ann"):gsub(" ?%b{}", "")))
  end)

  it("fails the pending synchronous sends if it is rsvp, whose successor works", function()
    local function send_rsvp(body)
      local result = {}
      g.sim:spawn(function() result.ok, result.code = g.ann:send(body, { rsvp = true }) end)
      g:run "100ms"
      return result
    end
    g.ann.rsvp.max_pending = 2
    for _ = 1, 3 do assert.is_truthy(send_rsvp("early").ok) end
    assert(g.ann.stack:insert({ "drop", when = "layer=rsvp from=bob", declare_breaks = false },
      { below = "rsvp" }))
    local pending = send_rsvp "unacked"
    assert.same({}, pending)
    assert(g.ann.stack:remove "drop")
    assert(at_all("replace", "rsvp", { "rsvp", max_pending = 2 }, { all = true }))
    assert.equal("reset", pending.code)
    assert.is_truthy(send_rsvp("late").ok)
  end)
end)
