-- Lua layers and plug-ins in the place of built-in layers: what the engine derives for them, what
-- they declare, and the examples in examples/layers/replacements.

local build = require "support.build"
local classes = require "neap.stack.classes"
local expect = require "support.expect"
local fs = require "neap.base.fs"
local group = require "support.group"
local neap = require "neap"
local scenario = require "neap.scenario"
local seeds = require "support.seeds"
local stacks = require "neap.stack"

local EXAMPLES = "examples/layers/replacements/"
local go_back_n = dofile(EXAMPLES .. "go_back_n.lua")
local ack_all = dofile(EXAMPLES .. "ack_all.lua")
local pieces = dofile(EXAMPLES .. "pieces.lua")

-- The body takes 8 s. The timeouts are 5 s for a call, and 2 s for synchronous sends and flushes.
local BODY, SLOW_LINK = ("x"):rep(400000), { capacity = "50kB", queue = "32kB" }

local function define(name, definition)
  definition.doc = "A layer under test."
  return neap.layer(name)(definition)
end

local function replacing(replaced, layer, base)
  return neap.stack(function(s) return s.extend(base or "lan", { s.replace(replaced, layer) }) end)
end

local function new_group(stack, options)
  options = options or {}
  local with = options.with or {}
  with.rsvp = { timeout = "2s" }
  local g = group.new { stack = stack, names = options.names or { "ann", "bob" }, with = with,
    mtu = options.mtu or "9000B" }
  for _, name in ipairs(g.names) do
    g[name]:serve("store", function() return true end)
    g[name]:serve("fetch", function() return BODY end)
    g[name]:serve("hang", function() neap.sleep "600s" end)
  end
  g.sim:set(options.link or SLOW_LINK)
  return g
end

local function outlasts_timeout(g, operation)
  local ms, ok, code = g:timed(function() return operation(g.ann) end)
  assert(ok, ("%s after %d ms"):format(code, ms))
  assert(ms > 5000, ms)
end

local function times_out(g, operation)
  local ms, _, code = g:timed(function() return operation(g.ann) end)
  assert.equal("timeout", code)
  assert(ms < 15000, ms)
end

-- Keeps further messages waiting at ann for most of the time, at 40 kB/s.
local function start_traffic(g, to)
  g.sim:spawn(function()
    while g.ann:send(("t"):rep(20000), { to = to }) do neap.sleep "500ms" end
  end)
end

local function send(ann) return ann:send(BODY, { to = "bob", rsvp = true }) end
local function multicast(ann) return ann:send(BODY, { rsvp = true }) end
local function upload(ann) return ann:call("bob", "store", BODY) end
local function download(ann) return ann:call("bob", "fetch") end

local function after_send(to, method)
  return function(ann)
    assert(ann:send(BODY, { to = to }))
    return ann[method](ann)
  end
end

local function check_unicasts(stack, options)
  local g = new_group(stack, options)
  for _, operation in ipairs { send, upload, download, after_send("bob", "flush_sent") } do
    outlasts_timeout(g, operation)
  end
  start_traffic(g, "bob")
  times_out(g, function(ann) return ann:call("bob", "hang") end)
  g:close()
end

-- Returns a provider of ucast_reliable with a window of one, for a network without loss.
--   packs       It keeps self:pack(m) instead of the message, and calls self:note_acked.
--   answers(p)  It sends `sent`, and answers get_send_status if this is true for its state p.
local function stop_and_wait(name, options)
  local function transmit(self, p)
    local kept = p.unacked[p.acked + 1]
    if not kept then return end
    local m = options.packs and self:unpack(kept, { to = p.address }) or self:clone(kept)
    self:pass_down(self:put(m, {}, "data"))
  end
  return define(name, { requires = "unicast", provides = "ucast_reliable ucast_fifo",
    headers = { { "data" }, { "ack" } },
    peer = function() return { highest = 1000, acked = 1000, acked_at = 0, unacked = {} } end,
    each_down = function(self, m, p)
      if not (p and m.reliable) then return self:pass_down(m) end
      p.highest, p.address = p.highest + 1, m.to_address
      if options.answers and m.rsvp then
        self:event_up("sent", { msg = m, peer = p.address, seqno = p.highest })
      end
      p.unacked[p.highest] = options.packs and self:pack(m) or self:hold(m)
      if p.highest == p.acked + 1 then transmit(self, p) end
    end,
    each_up = function(self, m, p)
      if self:get(m, "data") then self:pass_down(self:put(self:new { to = m }, {}, "ack")) end
      if not self:get(m, "ack") then return self:pass_up(m) end
      p.acked, p.acked_at = p.acked + 1, self:now()
      if not options.packs then self:free(p.unacked[p.acked]) end
      if options.packs and p.acked < p.highest then self:note_acked(m) end
      p.unacked[p.acked] = nil
      transmit(self, p)
    end,
    event = function(self, e)
      local p = e.kind == "get_send_status" and e.address and self:peer_state(e.address)
      if not (p and options.answers and options.answers(p)) then return end
      e.highest_sent = p.highest
      e.laggards = p.acked < p.highest
        and { { address = e.address, seqno = p.acked, stalled_for = self:now() - p.acked_at } }
        or {}
      return "answer"
    end,
  }) {}
end

local function always() return true end

describe("a replacement for unicast", function()
  it("lets sends and calls outlast a slow link, but not an unanswered call #slow", function()
    check_unicasts(replacing("unicast", go_back_n {}))
  end)

  it("does so with other packet sizes and link rates #slow", function()
    for _, options in ipairs { { mtu = "1472B" }, { mtu = "12kB", link = { capacity = "70kB" } },
      { mtu = "3kB", link = { capacity = "20kB", latency = "100ms" } } } do
      check_unicasts(replacing("unicast", go_back_n {}), options)
    end
  end)

  it("does so as a plug-in #slow", function()
    local path = build.write("replacement/stop_and_wait.so", "")
    local text, code = build.run(("LD_PRELOAD= cc -fPIC -shared -Icsrc -o %s "
      .. "spec/support/fixtures/reliable_plugin.c"):format(path))
    assert(code == 0, text)
    check_unicasts(replacing("unicast", stacks.layer(classes.plugin(path), {})))
  end)

  it("does so by explicit calls if it keeps only packed messages #slow", function()
    local layer = stop_and_wait("packer", { packs = true, answers = always })
    check_unicasts(replacing("unicast", layer))
  end)

  it("does so after a member has left and returned #slow", function()
    local g = new_group(replacing("unicast", go_back_n {}))
    g.sim:spawn(function() g.ann:send(BODY, { to = "bob" }) end)
    g:run("1s").sim:partition({ "ann" }, { "bob" })
    g:run "2min"
    g.sim:heal()
    g:wait({ "ann", "bob" }, 120e9)
    outlasts_timeout(g, send)
    outlasts_timeout(g, download)
    g:leave("bob"):run "2min" -- The new bob can get the slot of the old one.
    g:join("bob", { stack = replacing("unicast", go_back_n {}) }):wait({ "ann", "bob" }, 60e9)
    outlasts_timeout(g, send)
    g:close()
  end)

  it("lets a send and a call time out when its link stalls", function()
    for _, operation in ipairs { send, download } do
      local g = new_group(replacing("unicast", go_back_n {}))
      g.sim:spawn(function()
        neap.sleep "1s"
        g.sim:drop { layer = "go_back_n" }
      end)
      times_out(g, operation)
      g:close()
    end
  end)

  it("is refused below rsvp if a beacon could overtake a lost message", function()
    local acked = dofile "examples/layers/acked/acked.lua"
    local problems = stacks.problems(function(s)
      return s.extend(group.MINIMAL, { s.before("gms", s.rsvp {}), s.replace("unicast", acked {}) })
    end)
    assert.matches("rsvp requires 'ucast_fifo'", problems[1])
  end)

  it("does not count the acks of later messages for one that is stuck", function()
    -- The layer does not keep the order. It may claim to, because rsvp sends no beacons here.
    local source = assert(fs.read_file "examples/layers/acked/acked.lua")
    local acked = assert(loadstring((source:gsub('"ucast_reliable', "%0 ucast_fifo"))))()
    local g = new_group(neap.stack(function(s)
      return s.extend(group.MINIMAL,
        { s.before("gms", s.rsvp { resend = "off" }),
          s.replace("unicast", acked { interval = "1s" }) })
    end))
    g.sim:drop { body = "stuck" }
    g.sim:spawn(function()
      while g.ann:send("a", { to = "bob" }) and g.ann:send("b", { to = "bob" }) do
        neap.sleep "100ms"
      end
    end)
    times_out(g, function(ann) return ann:send("stuck", { to = "bob", rsvp = true }) end)
    g:close()
  end)

  it("gets one `sent` event per synchronous send, its own if it reports #slow", function()
    local seqnos
    local listener = define("listener", { event = function(_, e)
      if e.kind == "sent" and e.msg.body == "x" then table.insert(seqnos, e.seqno > 1000) end
    end })
    local times_asked = 0
    local function after_first_query()
      times_asked = times_asked + 1
      return times_asked > 1
    end
    for index, answers in ipairs { false, always, after_first_query } do
      local layer = stop_and_wait("reporter" .. index, { answers = answers })
      local g = new_group(neap.stack(function(s)
        return s.extend("lan", { s.replace("unicast", layer), s.after("rsvp", listener {}) })
      end))
      seqnos = {}
      for _ = 1, 2 do
        assert(g:call(function() return g.ann:send("x", { to = "bob", rsvp = true }) end))
      end
      assert.same({ answers ~= false, answers ~= false }, seqnos)
      g:close()
    end
  end)
end)

describe("a replacement for nakack", function()
  local THREE = { "ann", "bob", "cho" }

  it("lets a synchronous multicast, flush_sent and a leave outlast a slow link #slow", function()
    local g = new_group(replacing("nakack", ack_all {}))
    outlasts_timeout(g, multicast)
    outlasts_timeout(g, after_send(nil, "flush_sent"))
    g.sim:set { capacity = "12kB" } -- A leave gives up after 25 s without progress.
    outlasts_timeout(g, after_send(nil, "leave"))
    assert.equal(3, #g.bodies.bob)
    assert.equal(3, #g.bodies.ann)
    g:close()
  end)

  it("need not report anything if it frees a multicast when all have received it #slow", function()
    local source = assert(fs.read_file(EXAMPLES .. "ack_all.lua"))
    for _, edit in ipairs { { '"ack_all"', '"plain_acks"' }, { "self:note_acked%b()", "" },
      { 'self:event_up%("sent", %b{}%)', "" }, { "on.get_send_status", "on.unused" },
      { "low, t.applied", "low, t.received" },
      { "purgeable%(self, self.own%)", "self.highest" } } do
      local count
      source, count = source:gsub(unpack(edit))
      assert.equal(1, count, edit[1])
    end
    local g = new_group(replacing("nakack", assert(loadstring(source))() {}))
    outlasts_timeout(g, multicast)
    outlasts_timeout(g, after_send(nil, "flush_sent"))
    g.bob:on("message", function() neap.sleep "600s" end)
    start_traffic(g)
    times_out(g, function(ann) return ann:send("x", { rsvp = true }) end)
    g:close()
  end)

  it("lets a multicast time out at a stuck member, although later ones arrive", function()
    local g = new_group(replacing("nakack", ack_all {}))
    g.bob:on("message", function() neap.sleep "600s" end)
    start_traffic(g)
    times_out(g, function(ann) return ann:send("x", { rsvp = true }) end)
    g:close()
  end)

  it("lets a flush wait for multicasts on a slow link #slow", function()
    local g = new_group(replacing("nakack", ack_all {}, "vsync"),
      { names = THREE, with = { flush = { timeout = "2s" } } })
    assert(g.ann:send(BODY))
    g:run("100ms"):leave("cho"):wait_idle { "ann", "bob" }
    assert.same({ BODY }, g.bodies.bob)
    for _, view in ipairs(g.views.bob) do assert.is_not.same({ "ann" }, view.left) end
    g:close()
  end)

  it("lets flush free its copies", function()
    local g = new_group(replacing("nakack", ack_all {}, "vsync"))
    g:send("ann", 1, 20):run "10s"
    assert.equal(0, g:total("flush", "retained"))
    g:close()
  end)

  it("replays the multicasts that a fetched state lacks, also in an idle group", function()
    local stack = replacing("nakack", ack_all {}, "state")
    local g = new_group(stack, { names = THREE })
    g.bob:on("state_request", function() return "state" end)
    local rule = g.sim:drop { from = "cho", to = "bob", layer = "ack_all" }
    g:send("cho", 1, 1):run "1s"
    g:join("dee", { stack = stack }):run "2s"
    g.dee:on("state", function() end)
    assert.equal("", g:received "dee")
    assert(g:call(function() return g.dee:get_state { from = "bob" } end))
    g.sim:clear(rule)
    assert.equal("1", g:run("1s"):received "dee")
    g:close()
  end)
end)

describe("a member's own multicast", function()
  local function provider(name, provides)
    return define(name, { provides = provides,
      attrs = { neap.param { "enabled", default = true, live = "now", doc = "Provides it." } },
      each_down = function(self, m)
        if self.enabled and m.loopback and not m.to then self:pass_up(self:clone(m)) end
        self:pass_down(m)
      end })
  end

  local function arrives_once(g, body)
    g.bodies.ann[1] = nil
    g.ann:send(body)
    assert.equal(body, g:run("10ms"):received "ann")
  end

  it("arrives once, whether a provider of mcast_reliable is there, inserted or removed", function()
    local layer = provider("own_copy", "mcast_reliable(enabled=true)")
    local g = group.bare { stack = group.stack_with(layer {}, "top", neap.stack(function(s)
      return s.stack "two" { "A test.", define("top", {}) {}, s.udp {} }
    end)) }
    arrives_once(g, "provided")
    g.ann.stack.own_copy.enabled = false
    arrives_once(g, "disabled")
    g.ann.stack.own_copy.enabled = true
    assert(g.ann.stack:remove "own_copy")
    arrives_once(g, "removed")
    assert(g.ann.stack:insert(layer {}, { above = "udp" }))
    arrives_once(g, "inserted")
    g:close()
  end)

  it("comes from the transport if a guarantee only has a similar name", function()
    neap.guarantee "semi_mcast_reliable" { doc = "A test." }
    local layer = define("similar", { provides = "semi_mcast_reliable" })
    local g = group.bare { stack = neap.stack(function(s)
      return s.stack "similar" { "A test.", layer {}, s.udp {} }
    end) }
    arrives_once(g, "x")
    g:close()
  end)
end)

describe("max_body", function()
  local function accepts(g, bytes)
    local ok, code = g.ann:send(("x"):rep(bytes), { to = "bob", block = false })
    assert(ok or code == "too big", code)
    return ok == true
  end

  it("lets a replacement for frag send large bodies, also over a slow link #slow", function()
    local g = new_group(replacing("frag", pieces {}))
    outlasts_timeout(g, send)
    assert.same({ BODY }, g.bodies.bob)
    assert.is_false(accepts(g, 16e6 + 1))
    g:close()
  end)

  it("stays that of the transport if a provider of frag declares none", function()
    local g = new_group(replacing("frag", define("undeclared", { provides = "frag" }) {}))
    assert.same({ true, false }, { accepts(g, 20000), accepts(g, 70000) })
    g:close()
  end)

  it("is that of the highest layer, as parameters and layers change", function()
    local g = new_group "lan"
    local stack = g.ann.stack
    local low_limit = define("low_limit", { provides = "frag", max_body = "10B" })
    assert(stack:insert(low_limit {}, { above = "udp" }))
    assert.is_true(accepts(g, 11))
    assert(stack:insert(define("high_limit", { provides = "frag", max_body = "limit", attrs = {
      neap.param { "limit", unit = "bytes", default = "100B", live = "now", doc = "The limit." },
    } }) {}, { above = "frag" }))
    assert.same({ true, false }, { accepts(g, 100), accepts(g, 101) })
    stack.high_limit.limit, stack.frag.max_message = "200B", "300B"
    assert.same({ true, false }, { accepts(g, 200), accepts(g, 201) })
    assert(stack:remove "low_limit")
    assert(stack:remove "high_limit")
    assert.same({ true, false }, { accepts(g, 300), accepts(g, 301) })
    g:close()
  end)

  it("must be a size or the name of a size parameter", function()
    for _, value in ipairs { "1GB", 0, "limit", true } do
      expect.fails("'max_body' must be a size", define, "unlimited",
        { provides = "frag", max_body = value })
    end
  end)

  it("is refused for a layer that does not split bodies", function()
    expect.fails("only a provider of frag or consensus", define, "cap", { max_body = "1MB" })
  end)
end)

describe("the note methods", function()
  local function run(f)
    local result
    local function each_up(self, m) result = { pcall(f, self, m) } end
    local layer = define("noter", { each_up = each_up })
    local g = group.bare { stack = neap.stack(function(s)
      return s.stack "notes" { "A test.", layer {}, s.udp {} }
    end) }
    g:run("1s").ann:send("x", { loopback = false })
    g:run "10ms"
    return g, unpack(result)
  end

  it("write what the other layers read", function()
    local peer
    local g, ok, problem = run(function(self, m)
      peer = m.m.from
      self:note_alive(m)
      self:note_received(m, true)
      self:note_acked(m)
      self:note_round_trip(m, 5, 7)
    end)
    assert(ok, problem)
    assert.same({ true, true, false, false, true }, { peer.alive_at > 0,
      peer.mcast_progress.received_at > 0, peer.mcast_progress.sent_at > 0,
      peer.ucast_progress.received_at > 0, peer.ucast_progress.sent_at > 0 })
    assert.same({ 5, 7, 7 },
      { tonumber(peer.base_rtt), tonumber(peer.base_reply_time), tonumber(peer.reply_time) })
    g:close()
  end)

  it("reject an unknown member and arguments of the wrong type", function()
    for expected, f in pairs {
      ["unknown member"] = function(self) self:note_alive "zed" end,
      ["is_multicast must be a boolean"] = function(self, m) self:note_acked(m, "unicast") end,
      ["base_rtt must be"] = function(self, m) self:note_round_trip(m, -1) end,
    } do
      local g, _, problem = run(f)
      expect.has(problem, expected)
      g:close()
    end
  end)
end)

describe("the documentation", function()
  it("shows go_back_n as it is in the examples", function()
    local guide = assert(fs.read_file "examples/guides/20-variants.md")
    assert.truthy(guide:find(assert(fs.read_file(EXAMPLES .. "go_back_n.lua")), 1, true))
  end)

  it("lists the duties of a guarantee's provider #slow", function()
    expect.has_in_order(build.run(build.neap .. " help frag"), "Duties of a provider:", "max_body")
  end)
end)

describe("scenario.conformance #once #slow", function()
  for replaced, layer in pairs { unicast = go_back_n, nakack = ack_all, frag = pieces } do
    it("accepts the example that replaces " .. replaced, function()
      local result = scenario.conformance { layer {}, replaces = replaced, seeds = seeds.count(3),
        stacks = { "bare", "lan", "state", "total", "tcp" } }
      assert.same({ 4, 1 }, { #result.passed, #result.rejected })
    end)
  end

  it("finds a reliable layer whose progress is hidden", function()
    local source = assert(fs.read_file(EXAMPLES .. "go_back_n.lua"))
    local hidden = source:gsub('"go_back_n"', '"hiding"'):gsub('if e.kind ~= "view"', [[
      e.highest_sent, e.laggards = 1, {}
      if e.kind == "get_send_status" and e.peer then return "answer" end
      %0]])
    expect.fails("slow call failed: timeout", scenario.conformance,
      { assert(loadstring(hidden))() {}, replaces = "unicast", stacks = { "lan" } })
  end)
end)
