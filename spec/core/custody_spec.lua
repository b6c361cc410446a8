-- What the engine does for a layer that drops, clones, splits and delays messages, and the rules
-- that it checks. spec/long/conformance tries such layers at every position.

local expect = require "support.expect"
local group = require "support.group"
local neap = require "neap"

local layers_defined = 0

-- Returns a group on `base`, with a layer called "mine" directly above the layer `above`.
local function group_with(base, above, definition, options)
  layers_defined = layers_defined + 1
  definition.doc = "The layer under test."
  local layer = neap.layer("custody" .. layers_defined)(definition)
  options = options or {}
  options.stack = neap.stack(function(s)
    return s.extend(base, { s.before(above, layer { as = "mine" }) })
  end)
  return group.new(options)
end

local CHANGED = { { "changed" } } -- The header that a layer needs in order to change bodies.

local function is_comment(m) return (m.body or ""):sub(1, 1) == "#" end

local function filter(pass)
  return function(self, m) if not is_comment(m) then self[pass](self, m) end end
end

local function elapsed(g, f)
  local ok, code, ns = g:call(function()
    local start = neap.now()
    local ok, code = f()
    return ok, code, neap.now() - start
  end)
  return ok, code, ns / 1e6
end

local function slow(_, _, msg) if msg.body:find "slow" then neap.sleep "1s" end end

describe("a dropped message", function()
  for _, above in ipairs { "rsvp", "frag", "mfc", "settings", "unicast" } do
    for _, direction in ipairs { "down", "up" } do
      it(("frees its window and credits going %s above %s #slow"):format(direction, above),
        function()
        local definition = { ["each_" .. direction] = filter("pass_" .. direction) }
        local g = group_with("lan", above, definition,
          { with = { mfc = { max_credits = "20kB" }, ufc = { max_credits = "20kB" },
            nakack = { window_messages = 64 }, unicast = { window_messages = 64 } } })
        local comment = ("#"):rep(1000)
        local _, _, ms = elapsed(g, function()
          for _ = 1, 300 do
            g.ann:send(comment)
            g.ann:send(comment, { to = "bob" })
          end
          g.ann:send "end"
        end)
        g.sim:settle()
        assert.equal("end", g:received "bob")
        assert.is_true(ms < 1000, ms)
      end)
    end

    it("ends its synchronous send at once above " .. above .. " #slow", function()
      local g = group_with("lan", above, { each_down = filter "pass_down" })
      for _, to in ipairs { false, "bob" } do
        assert.same({ nil, "refused", 0 },
          { elapsed(g, function() return g.ann:send("#", { rsvp = true, to = to or nil }) end) })
      end
      g = group_with("lan", above, { each_up = filter "pass_up" })
      local _, code, ms = elapsed(g, function() return g.ann:send("#", { rsvp = true }) end)
      assert.same({ "error", 2 }, { code, math.floor(ms) })
    end)
  end

  it("returns its credits if it has the layer's own header", function()
    local g = group_with("lan", "settings", {
      headers = { id = 3132 },
      each_down = function(self, m) self:pass_down(self:put(m, {})) end,
      each_up = filter "pass_up",
    }, { with = { mfc = { max_credits = "20kB" } } })
    local _, _, ms = elapsed(g, function() for _ = 1, 300 do g.ann:send(("#"):rep(1000)) end end)
    assert.is_true(ms < 1000, ms)
  end)

  it("returns its credits if the layer answers it with a shorter clone", function()
    local g = group_with("lan", "settings", {
      headers = { id = 3133 },
      each_up = function(self, m)
        if self:get(m) then return end
        if not is_comment(m) then return self:pass_up(m) end
        self:pass_down(self:put(self:clone(m, { to = m.from_address, body = "no" }), {}))
      end,
    }, { with = { mfc = { max_credits = "20kB" } } })
    local _, _, ms = elapsed(g, function() for _ = 1, 300 do g.ann:send(("#"):rep(1000)) end end)
    assert.is_true(ms < 1000, ms)
  end)

  it("ends its synchronous send if the layer turns it around", function()
    local g = group_with("lan", "rsvp", { each_down = function(self, m) self:pass_up(m) end })
    assert.same({ nil, "refused", 0 },
      { elapsed(g, function() return g.ann:send("1", { rsvp = true }) end) })
  end)

  it("does not weaken flow control", function()
    local g = group_with("lan", "settings", { each_down = filter "pass_down" },
      { with = { mfc = { max_credits = "20kB" } } })
    g:call(function() for _ = 1, 300 do g.ann:send(("#"):rep(1000)) end end)
    g.sim:pause "bob"
    local sent = 0
    g.sim:spawn(function()
      while g.ann:send(("x"):rep(1000)) do sent = sent + 1 end
    end)
    g.sim:run "6s"
    assert.equal(20, sent)
  end)
end)

describe("a message that a layer below flow control admits", function()
  it("does not use up the application's credits", function()
    local g = group_with("lan", "settings", {
      headers = { id = 3130 },
      each_down = function(self, m)
        local extra = not m.to and self:put(self:new { body = ("e"):rep(1000) }, {})
        if extra and self:admit(extra) then self:pass_down(extra) end
        self:pass_down(m)
      end,
      each_up = function(self, m) if not self:get(m) then self:pass_up(m) end end,
    }, { with = { mfc = { max_credits = "20kB" } } })
    g:call(function()
      for _ = 1, 100 do
        g.ann:send "x"
        neap.sleep "1ms"
      end
    end)
    g.sim:settle()
    assert.equal(100, #g.bodies.bob)
  end)
end)

describe("a received message counts as processed", function()
  local WAYS = {
    ["a clone"] = function(self, m) self:pass_up(self:clone(m)) end,
    ["a clone that is passed up later"] = function(self, m)
      local copy = self:hold(self:clone(m))
      self:after("1ms", function() self:pass_up(copy) end)
    end,
    ["the last of its pieces"] = function(self, m)
      for _, body in ipairs { "first", m.body } do self:pass_up(self:clone(m, { body = body })) end
    end,
    ["a new message in its place"] = function(self, m)
      self:pass_up(self:new { from = m, body = m.body })
    end,
    ["it, although the layer keeps a clone"] = function(self, m)
      self:hold(self:clone(m))
      self:pass_up(m)
    end,
    ["a clone, although the layer keeps the original"] = function(self, m)
      self:pass_up(self:clone(self:hold(m)))
    end,
  }
  for name, way in pairs(WAYS) do
    it("when the application has processed " .. name .. " #slow", function()
      local g = group_with("lan", "rsvp", { each_up = way, headers = CHANGED }, { message = slow })
      local ok, _, ms = elapsed(g, function() return g.ann:send("slow", { rsvp = "delivery" }) end)
      assert.is_true(ok and ms > 1000 and ms < 1010, ms)
    end)
  end
end)

describe("a received message that a layer sends back", function()
  it("does not disturb the streams of its new sender", function()
    local g = group_with("lan", "rsvp", { headers = { id = 3134 }, each_up = function(self, m)
      if self:get(m) then return end
      if not is_comment(m) or m.from_address == self:address() then return self:pass_up(m) end
      self:pass_down(self:put(self:mark(m, { to = m.from_address, from = self:address() }), {}))
    end })
    g.ann:send "#"
    g.sim:settle()
    g.bob:send("1", { to = "ann" })
    g.sim:settle()
    g.bob:send "2"
    g.sim:settle()
    assert.equal("# 1 2", g:received "ann")
  end)
end)

describe("a message in an envelope", function()
  it("is confirmed when the application has processed it", function()
    local g = group_with("lan", "rsvp", {
      headers = { id = 3135 },
      each_down = function(self, m)
        self:pass_down(self:put(self:new { from = m, body = self:pack(m), loopback = true }, {}))
      end,
      each_up = function(self, m) self:pass_up(self:unpack(m.body, { from = m.from_address })) end,
    }, { message = slow })
    local ok, _, ms = elapsed(g, function() return g.ann:send("slow", { rsvp = "delivery" }) end)
    assert.is_true(ok and ms > 1000 and ms < 1010, ms)
  end)
end)

describe("a held message", function()
  local function delay(pass, time)
    return function(self, m)
      self:hold(m)
      self:after(time, function() self[pass](self, m) end)
    end
  end

  it("is covered by a later flush_sent and leave", function()
    local g = group_with("lan", "rsvp", { each_down = delay("pass_down", "3s") })
    assert.equal("1", g:call(function()
      g.ann:send "1"
      assert(g.ann:flush_sent())
      neap.sleep "1ms"
      return g:received "bob"
    end))
    g:call(function()
      g.ann:send("2", { to = "bob" })
      g.ann:leave()
    end)
    assert.equal("1 2", g:received "bob")
  end)

  it("does not keep a synchronous send from timing out", function()
    local g = group_with("lan", "rsvp", { each_down = delay("pass_down", "3s") })
    assert.same({ nil, "timeout", 1000 },
      { elapsed(g, function() return g.ann:send("1", { rsvp = true, timeout = "1s" }) end) })
  end)

  for _, direction in ipairs { "up", "down" } do
    it(("stays in its view on the way %s"):format(direction), function()
      local g = group_with("vsync", "rsvp",
        { ["each_" .. direction] = delay("pass_" .. direction, "300ms") })
      local at_view
      g.bob:on("view", function() at_view = g:received "bob" end)
      g.ann:send "1"
      g.sim:run "10ms"
      g.sim:kill "cho"
      g.sim:run "3s"
      assert.equal("1", at_view)
    end)
  end

  it("is not overtaken by the protocol messages of a higher layer", function()
    local hold = delay("pass_down", "15ms")
    local g = group_with("total", "frag", { each_down = function(self, m)
      if m.internal then self:pass_down(m) else hold(self, m) end
    end })
    g:call(function()
      for n = 1, 4 do
        g.ann:send(tostring(n))
        neap.sleep "7ms"
      end
    end)
    g.sim:run "100ms"
    assert.equal("1 2 3 4", g:received "bob")
  end)

  it("stays in its view with all its pieces", function()
    local g = group_with("vsync", "rsvp", { headers = CHANGED, each_down = function(self, m)
      if m.internal then return self:pass_down(m) end
      self:hold(m)
      self:after("300ms", function()
        for _, body in ipairs { "a", "b" } do self:pass_down(self:clone(m, { body = body })) end
        self:free(m)
      end)
    end })
    local at_view
    g.bob:on("view", function() at_view = g:received "bob" end)
    g.ann:send "1"
    g.sim:run "10ms"
    g.sim:kill "cho"
    g.sim:run "3s"
    assert.equal("a b", at_view)
  end)

  it("does not hold up a synchronous send that the layer passes on", function()
    local hold = delay("pass_down", "3s")
    local g = group_with("lan", "rsvp", { each_down = function(self, m)
      if m.to then self:pass_down(m) else hold(self, m) end
    end })
    g.ann:send "1"
    g.sim:spawn(function() g.ann:flush_sent() end)
    g.sim:run "1ms"
    local ok, _, ms = elapsed(g, function() return g.ann:send("2", { to = "bob", rsvp = true }) end)
    assert.is_true(ok and ms < 10, ms)
  end)

  it("continues when its layer is removed, if it or a clone is all that is left of it", function()
    local g = group_with("lan", "rsvp", { each_up = function(self, m)
      if m.body == "passed" then self:pass_up(self:clone(m)) end
      self:hold(m.body == "cloned" and self:clone(m) or m)
    end })
    for _, body in ipairs { "passed", "cloned", "held" } do g.ann:send(body) end
    g.sim:run "10ms"
    assert(g.bob.stack:remove "mine")
    g.sim:run "10ms"
    assert.equal("passed cloned held", g:received "bob")
  end)

  it("keeps an event waiting as long as the layer makes progress", function()
    local g = group_with("lan", "rsvp", { each_down = function(self, m)
      self:hold(m)
      self:after(3 * tonumber(m.body) .. "s", function() self:pass_down(m) end)
    end })
    local ok, _, ms = elapsed(g, function()
      for n = 1, 4 do g.ann:send(tostring(n)) end
      return g.ann:flush_sent()
    end)
    assert.is_true(ok and ms > 12000, ms)
  end)

  it("releases the events behind it when its layer is removed", function()
    local g = group_with("lan", "rsvp", { each_down = function(self, m) self:hold(m) end,
      removing = function() end })
    g.ann:send "1"
    local confirmed
    g.sim:spawn(function() confirmed = g.ann:flush_sent() end)
    g.sim:run "1s"
    assert.is_nil(confirmed)
    assert(g.ann.stack:remove "mine")
    g.sim:run "10ms"
    assert.is_true(confirmed)
  end)
end)

describe("a query that a layer forwards with pass_event", function()
  it("returns to its sender", function()
    local g = group_with("vsync", "rsvp", { event = function(self) self:pass_event() end })
    assert.is_true((g:call(function() return g.ann:flush_group() end)))
  end)
end)

describe("a state transfer", function()
  -- bob fetches the state of ann, who does not receive the multicasts that cho sends meanwhile.
  local function replay(above, protocol_body, is_careful)
    local g = group_with("state", above, {
      headers = { id = 3131 },
      open = function(self) self.seen = 0 end,
      each_down = function(self, m)
        if m.body == "1" then self:pass_down(self:put(self:new { body = protocol_body }, {})) end
        self:pass_down(m)
      end,
      each_up = function(self, m)
        if not self:get(m) then return self:pass_up(m) end
        if not (is_careful and m.replayed) then self.seen = self.seen + 1 end
      end,
    })
    g.ann:on("state_request", function() return "" end)
    g.bob:on("state", function() end)
    g.sim:drop { from = "cho", to = "ann", layer = "nakack" }
    g.sim:set { from = "ann", to = "bob", latency = "50ms" }
    g.cho:send "1"
    assert.is_true((g:call(function() return g.bob:get_state { from = "ann" } end)))
    assert.equal("1", g:run("10ms"):received "bob")
    return g.bob.mine.seen
  end

  for _, above in ipairs { "state_transfer", "frag", "unicast" } do
    it("repeats no protocol message without a body above " .. above .. " #slow", function()
      assert.equal(1, replay(above, nil, false))
    end)

    it("marks the other protocol messages above " .. above .. " #slow", function()
      assert.equal(1, replay(above, "body", true))
      if above == "state_transfer" then return end -- It has the original, and drops the copy.
      expect.fails("layer mine", replay, above, "body", false)
      expect.fails("without testing whether it is replayed", replay, above, "body", false)
    end)
  end
end)

describe("the simulator names a layer that", function()
  local function fails(expected, g, body)
    g.ann:send(body or "#")
    local ok, problem = pcall(g.call, g, function()
      neap.sleep "10ms"
      if expected:find "the event" then g.ann:flush_group() end
    end)
    assert.is_false(ok)
    expect.has(problem, "layer mine")
    expect.has(problem, expected)
  end

  it("holds a multicast beyond the end of its view", function()
    fails("has kept the event end_of_view waiting too long, by holding an incoming message",
      group_with("vsync", "rsvp", { each_up = function(self, m) self:hold(m) end }))
    fails("has kept the event prepare_flush waiting too long, by holding an outgoing message",
      group_with("vsync", "rsvp", { each_down = function(self, m) self:hold(self:clone(m)) end }))
  end)

  it("drops a fragment", function()
    fails("dropped a fragment", group_with("lan", "ufc", { each_down = filter "pass_down" }),
      "#" .. ("x"):rep(100000))
  end)

  for _, base in ipairs { "lan", "tcp" } do
    it("makes a fragment too large for a packet of " .. base .. " #slow", function()
      local function pad(self, m)
        self:pass_down(is_comment(m) and self:set_body(m, m.body .. ("p"):rep(66000)) or m)
      end
      for _, above in ipairs { "ufc", base == "lan" and "udp" or "tcp" } do
        local definition = { each_down = pad, headers = CHANGED }
        fails("has made a message too large", group_with(base, above, definition))
      end
    end)
  end

  it("adds too large a header to a fragment, and no other layer", function()
    local function adding(name, id, size)
      return neap.layer("adds_" .. name) { doc = "Adds a header.",
        headers = { id = id, { "text", "bytes" } },
        each_down = function(self, m)
          self:pass_down(m.len > 1000 and self:put(m, { text = ("h"):rep(size) }) or m)
        end } { as = name }
    end
    local stack = neap.stack(function(s)
      return s.extend("lan", { s.before("rsvp", adding("upper", 3000, 10)),
        s.before("frag", adding("mine", 3001, 20000)), s.before("udp", adding("lower", 3002, 10)) })
    end)
    fails("has made a message too large", group.new { stack = stack }, ("x"):rep(100000))
  end)

  -- Returns a group on lan with two layers below frag: "other" above "mine", unless `is_swapped`.
  local function group_with_pair(other, mine, is_swapped)
    local function layer(name, each_down)
      layers_defined = layers_defined + 1
      return neap.layer("custody" .. layers_defined) { doc = "Enlarges messages.",
        headers = CHANGED, each_down = each_down } { as = name }
    end
    return group.new { stack = neap.stack(function(s)
      return s.extend("lan", { s.before(is_swapped and "udp" or "ufc", layer("other", other)),
        s.before("mfc", layer("mine", mine)) })
    end) }
  end

  local function enlarging(size)
    return function(self, m)
      self:pass_down(m.len > 50000 and self:set_body(m, m.body .. ("p"):rep(size)) or m)
    end
  end

  it("enlarges a fragment, and not one that has sent a large message before", function()
    local g = group_with_pair(function(self, m)
      if m.body == "1" then self:pass_down(self:new { body = ("g"):rep(10000) }) end
      self:pass_down(m)
    end, enlarging(8000))
    g.ann:send "1"
    fails("has made a message too large", g:run "1s", ("x"):rep(60000))
  end)

  it("enlarges a fragment, and not one that adds a few bytes before or after it", function()
    for _, is_swapped in ipairs { false, true } do
      local g = group_with_pair(enlarging(10), enlarging(8000), is_swapped)
      fails("has made a message too large", g, ("x"):rep(60000))
    end
  end)

  it("enlarges a fragment only if no other layer is as much to blame", function()
    for _, size in ipairs { 3000, 8000 } do
      local g = group_with_pair(enlarging(size), enlarging(size + 1))
      g.ann:send(("x"):rep(60000))
      assert.is_true(g:run("10ms").ann.udp.dropped_too_big > 0)
    end
  end)

  it("sends too large a message only if that is retransmitted", function()
    local definition = { headers = CHANGED, each_down = function(self, m)
      if m.body == "#" then self:pass_down(self:new { body = ("p"):rep(70000) }) end
      self:pass_down(m)
    end }
    local g = group_with("lan", "udp", definition)
    g.ann:send "#"
    assert.equal(1, g:run("1s").ann.udp.dropped_too_big)
    fails("has made a message too large", group_with("lan", "ufc", definition))
  end)

  it("drops a message that flush or sequencer counts", function()
    fails("that flush counts", group_with("vsync", "frag", { each_down = filter "pass_down" }))
    fails("that flush counts", group_with("vsync", "gms", { each_up = filter "pass_up" }))
    fails("that sequencer counts", group_with("total", "flush", { each_up = filter "pass_up" }))
  end)

  it("passes up a multicast of its own below state_transfer", function()
    fails("state_transfer needs the original sender and seqno",
      group_with("state", "frag", { each_up = function(self, m)
        self:pass_up(is_comment(m) and self:mark(m, { from = self:address() }) or m)
      end }))
  end)

  it("only warns of it without checking, and lets the waiting events go", function()
    local g = group_with("vsync", "rsvp", { each_up = function(self, m) self:hold(m) end })
    local warnings = {}
    g.sim.world.pointer.checking = false
    g.bob:on("warning", function(warning) table.insert(warnings, warning.text) end)
    g.ann:send "x"
    assert.is_true((g:call(function() return g.ann:flush_group { timeout = "20s" } end)))
    g.sim:run "1s"
    expect.has(table.concat(warnings, "\n"), "mine: has kept the event end_of_view waiting")
  end)
end)
