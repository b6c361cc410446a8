-- Unreliable messages cost nothing once they are lost, and a slow receiver of them slows nobody.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"
local prometheus = require "support.prometheus"

local SAMPLE = ("x"):rep(1250)
local SMALL_CREDITS = { mfc = { max_credits = "50kB" }, ufc = { max_credits = "50kB" } }

local function metric(channel, name)
  local series = ('neap_channel_%s{group="chat",member="%s"}'):format(name, channel.name)
  return prometheus.parse(neap.metrics.text(channel))[series]
end

-- Creates a group that counts deliveries in g.counts. bob sleeps for each unreliable message.
local function new_group(stack, with, delay)
  local counts = {}
  local g = group.new { stack = stack, with = with, mtu = "1472B", message = function(_, name, msg)
    local kind = msg.reliable and "reliable" or "unreliable"
    counts[name][kind] = counts[name][kind] + 1
    if delay and name == "bob" and not msg.reliable then neap.sleep(delay) end
  end }
  for _, name in ipairs(g.names) do counts[name] = { reliable = 0, unreliable = 0 } end
  g.counts = counts
  return g
end

-- Starts to send `count` messages at intervals. Returns a table with the number `sent` so far, and
-- the seconds that the `longest` send has taken.
local function stream(g, name, count, interval, body, options)
  local result = { sent = 0, longest = 0 }
  g.sim:spawn(function()
    for _ = 1, count do
      local started = neap.now()
      neap.assert(g[name]:send(body, options))
      result.longest = math.max(result.longest, (neap.now() - started) / 1e9)
      result.sent = result.sent + 1
      neap.sleep(interval)
    end
  end)
  return result
end

describe("lost unreliable messages", function()
  for _, case in ipairs { { "lan" }, { "lan", "bob" }, { "vsync" }, { "total", "bob" },
    { "jgroups_udp" } } do
    local stack, to = unpack(case)
    it(("cost no credits as %s on %s #slow"):format(to and "unicasts" or "multicasts", stack),
      function()
      local g = new_group(stack, SMALL_CREDITS)
      g.sim:cut { from = "ann", to = "bob" }
      local sends = stream(g, "ann", 30, "1ms", SAMPLE:rep(4), { to = to, reliable = false })
      g:run "100ms"
      assert.same({ sent = 30, longest = 0 }, sends)
    end)
  end

  it("cost no credits if a layer has made them unreliable", function()
    neap.layer "unreliable_sender" {
      doc = "Sends every message unreliably.",
      down = function(self, batch)
        for m in batch:each() do
          self:mark(m, { reliable = false })
          self:pass_down(m)
        end
      end,
    }
    local g = new_group(neap.stack(function(s)
      return s.extend("lan", { s.before("frag", s.unreliable_sender {}) })
    end), SMALL_CREDITS)
    g.sim:cut { from = "ann", to = "bob" }
    local sends = stream(g, "ann", 100, "1ms", SAMPLE)
    g:run "200ms"
    assert.same({ sent = 100, longest = 0 }, sends)
  end)

  it("leave no fragments behind", function()
    local g = new_group "lan"
    g.sim:set { loss = 0.3 }
    stream(g, "ann", 5, "1ms", SAMPLE:rep(20), { reliable = false, oob = true })
    g:run "100ms"
    g.sim:set { loss = 0 }
    assert.equal(5, g.bob.stack.frag.partials)
    g:run "21s"
    assert.equal(0, g.bob.stack.frag.partials)
  end)
end)

describe("an unreliable multicast over TCP", function()
  it("arrives once at a member that has the address of a crashed one", function()
    local g = new_group "tcp"
    g:kill("cho"):join("cho", { stack = "tcp" }):run "300ms"
    assert.equal(4, #g.ann:view().members)
    stream(g, "ann", 1, "1ms", "x", { reliable = false })
    assert.equal("x", g:run("100ms"):received "cho")
  end)
end)

describe("a slow receiver of unreliable messages", function()
  it("keeps space for reliable ones, and counts what it drops", function()
    local g = new_group("lan", SMALL_CREDITS, "1min")
    g.bob[PRIVATE].pointer.rx_limit = 100000
    local sends = stream(g, "ann", 200, "1ms", SAMPLE, { reliable = false })
    g:run "300ms"
    assert.same({ sent = 200, longest = 0 }, sends)
    assert.equal(200, g.counts.cho.unreliable)
    local queued = metric(g.bob, "undelivered_bytes")
    assert.is_true(queued > 100000 and queued < 102000)
    assert.equal(200, 1 + queued / (#SAMPLE + 256) + metric(g.bob, "dropped_messages_total"))
    stream(g, "cho", 100, "1ms", SAMPLE)
    g:run "200ms"
    assert.equal(100, g.counts.bob.reliable)
  end)

  it("gets all of a burst if no reliable message waits", function()
    local g = new_group("lan", nil, "100ms")
    stream(g, "ann", 50, "1ms", "x", { reliable = false })
    g:run "6s"
    assert.equal(50, g.counts.bob.unreliable)
  end)

  it("gets all of a burst while the callback for another sender is busy", function()
    local count = 0
    local g = group.new { message = function(_, name, msg)
      if name ~= "bob" then return end
      if not msg.reliable then count = count + 1 end
      neap.sleep(msg.reliable and "5s" or "100ms")
    end }
    g:send("cho", 1, 3)
    stream(g, "ann", 50, "1ms", "x", { reliable = false })
    g:run "6s"
    assert.equal(50, count)
  end)

  for _, case in ipairs { { "lan", "ann" }, { "vsync", "cho" }, { "total", "cho", "bob" } } do
    local stack, sender, to = unpack(case)
    it(("does not delay the reliable messages of %s for long on %s #slow"):format(sender, stack),
      function()
        local g = new_group(stack, nil, "100ms")
        stream(g, "ann", 300, "10ms", "x", { to = to, reliable = false })
        g:run "2s"
        local sends = stream(g, sender, 3, "1ms", "y", { rsvp = "delivery" })
        g:run "40s"
        assert.equal(3, sends.sent)
        assert.is_true(sends.longest < 2.5, sends.longest)
        assert.equal(300, g.counts.bob.unreliable + metric(g.bob, "dropped_messages_total"))
      end)
  end

  it("does not delay a view for long", function()
    local g = new_group("vsync", nil, "100ms")
    for _, name in ipairs { "ann", "cho" } do
      stream(g, name, 300, "10ms", "x", { reliable = false })
    end
    g:run("4s"):join("dee", { stack = "vsync" }):wait({ "ann", "bob", "cho", "dee" }, 3e9)
    local sends = stream(g, "bob", 1, "1ms", "y")
    g:run "2s"
    assert.equal(1, sends.sent)
  end)

  it("gets the state although it drops messages that the transfer waits for", function()
    local g = new_group("state", nil, "400ms")
    g.ann:on("state_request", function() return "state" end)
    g.bob:on("state", function() end)
    stream(g, "cho", 10, "1ms", "x", { reliable = false })
    g:run("50ms").cho:send("y", { to = "bob" })
    g:run "50ms"
    assert.is_true(g:call(function() return (g.bob:get_state { timeout = "5s" }) end) ~= nil)
    assert.is_true(metric(g.bob, "dropped_messages_total") > 0)
  end)

  it("on a slow TCP link slows no other traffic #slow", function()
    local g = new_group("tcp", { tcp = { send_queue = "1MB" } })
    g.sim:set { from = "ann", to = "bob", capacity = "250kB" }
    local samples = stream(g, "ann", 4000, "5ms", SAMPLE:rep(5), { reliable = false })
    local reliable = stream(g, "ann", 400, "50ms", SAMPLE:rep(2))
    g:run "10s"
    local confirmed = stream(g, "ann", 3, "100ms", "y", { rsvp = true })
    g:run "11s"
    assert.same({ sent = 4000, longest = 0 }, samples)
    assert.same({ sent = 400, longest = 0 }, reliable)
    assert.equal(3, confirmed.sent)
    assert.is_true(confirmed.longest < 2, confirmed.longest)
    assert.same({ reliable = 403, unreliable = 4000 }, g.counts.cho)
    assert.is_true(g.ann.stack.tcp.send_dropped > 0)
    g:run "2s"
    assert.equal(403, g.counts.bob.reliable)
  end)
end)
