-- Stacks without views lose no message to the handshakes of encrypt, and accept no replay.

local group = require "support.group"
local neap = require "neap"

local BURST = 30
local ALL = group.sequence(BURST)

-- Without views, only layers can send unicasts.
local to_bob = neap.layer "to_bob" {
  doc = "Sends each message to bob only.",
  open = function(self) self:require_names() end,
  each_down = function(self, m)
    self:pass_down(self:put(self:new { to = "bob", body = m.body }, {}))
    self:free(m)
  end,
  headers = { id = 3001 },
  attrs = { neap.counter { "in_order", doc = "Number of messages received in order." } },
  each_up = function(self, m)
    if tonumber(m.body:sub(4)) == self.in_order + 1 then self.in_order = self.in_order + 1 end
    self:free(m)
  end,
}

-- Returns a simulation whose members record the numbers in the messages from each sender.
local function new_world(base, options, top)
  local stack = neap.stack(function(s)
    return s.extend(base, { s.encrypted {}, s.before("encrypt", s.check_sealed {}),
      s.udp { max_packet = "1400B" }, top and s.before("check_sealed", s.ping {}),
      top and s.before("ping", top {}) })
  end)
  options.log = 1000
  local w, received = { sim = neap.sim(options) }, {}
  function w.start(name)
    received[name] = { ann = {}, bob = {}, cho = {} }
    w[name] = w.sim:join("chat", { name = name, stack = stack, on = { message = function(m)
      table.insert(received[name][m.body:sub(1, 3)], tonumber(m.body:sub(4)))
    end } })
  end
  function w.send(name)
    for n = 1, BURST do assert(w[name]:send(name .. n .. (" "):rep(700))) end
  end
  function w.received(name, from) return table.concat(received[name][from], " ") end
  function w.close()
    assert.same({}, w.sim:violations())
    w.sim:close()
  end
  return w
end

describe("encrypt without views", function()
  for _, case in ipairs { { "bare", 1 }, { "bare", 300 }, { "teaching", 2, "3ms" } } do
    local base, latency, jitter = unpack(case)
    for _, wait in ipairs { 0, 2 * latency, 10000 } do
      it(("delivers a burst after %d ms on %s, at %d ms #slow"):format(wait, base, latency),
        function()
        local w = new_world(base, { latency = latency .. "ms", jitter = jitter })
        for _, name in ipairs { "ann", "bob", "cho" } do w.start(name) end
        if wait > 0 then w.sim:run(wait .. "ms") end
        w.send "ann"
        w.send "bob"
        w.sim:run "3s"
        assert.same({ ALL, ALL, ALL },
          { w.received("bob", "ann"), w.received("cho", "ann"), w.received("ann", "bob") })
        w.close()
      end)
    end
  end

  for _, wait in ipairs { 0, 10 } do
    it(("delivers a burst after %d ms to a near and a distant member"):format(wait), function()
      local w = new_world("bare", { latency = "1ms" })
      for _, name in ipairs { "ann", "bob", "cho" } do w.start(name) end
      w.sim:set { from = "ann", to = "cho", latency = "70ms" }
      w.sim:set { from = "cho", to = "ann", latency = "70ms" }
      if wait > 0 then w.sim:run(wait .. "ms") end
      w.send "ann"
      w.sim:run "100ms"
      assert.equal(ALL, w.received("bob", "ann"))
      w.sim:run "1s"
      assert.equal(ALL, w.received("cho", "ann"))
      w.close()
    end)
  end

  -- Returns a world in which ann has just sent a burst to bob, and neither has met anybody.
  local function burst_to_stranger(return_latency)
    local w = new_world("bare", { latency = "1ms" })
    w.start "ann"
    w.start "bob"
    w.sim:partition({ "ann" }, { "bob" })
    w.sim:run "10s"
    w.sim:heal()
    w.sim:set { from = "bob", to = "ann", latency = return_latency }
    w.send "ann"
    w.sim:run "10ms"
    return w
  end

  it("does not delay a burst long after the start", function()
    local w = burst_to_stranger "1ms"
    assert.equal(ALL, w.received("bob", "ann"))
    w.close()
  end)

  it("does not let copies of one packet displace the held ones #slow", function()
    local w = burst_to_stranger "2s"
    local recorded = ""
    for _, packet in ipairs(w.sim:log()) do
      if #packet.bytes > #recorded then recorded = packet.bytes end
    end
    for n = 1, 5e6 / #recorded do
      w.sim:inject { from = "eve", to = "bob", bytes = recorded }
      if n % 100 == 0 then w.sim:run "2ms" end
    end
    w.sim:run "3s"
    assert.equal(ALL, w.received("bob", "ann"))
    w.close()
  end)

  it("delivers the first unicasts", function()
    local w = new_world("bare", { latency = "1ms" }, to_bob)
    w.start "ann"
    w.start "bob"
    w.send "ann"
    w.sim:run "3s"
    assert.equal(BURST, w.bob.to_bob.in_order)
    w.close()
  end)

  it("delivers the first burst after a partition", function()
    local w = new_world("bare", { latency = "1ms" })
    for _, name in ipairs { "ann", "bob", "cho" } do w.start(name) end
    w.sim:partition({ "ann", "bob" }, { "cho" })
    w.sim:run "1s"
    w.sim:heal()
    w.send "ann"
    w.sim:run "1s"
    assert.equal(ALL, w.received("cho", "ann"))
    w.close()
  end)

  for _, delay in ipairs { "1ms", "2s" } do
    it("gives a restarted member no replay, if its challenges take " .. delay, function()
      local w = new_world("bare", { latency = "1ms" })
      w.start "ann"
      w.start "bob"
      w.sim:run "1s"
      w.send "ann"
      w.sim:run "2ms"
      w.sim:kill "bob"
      w.sim:set { from = "bob", to = "ann", latency = delay }
      w.start "bob"
      for _, packet in ipairs(w.sim:log()) do
        w.sim:inject { from = "eve", to = "bob", bytes = packet.bytes }
      end
      w.send "bob"
      w.sim:run(delay)
      w.sim:run(delay)
      w.send "ann"
      w.sim:run "10s"
      assert.same({ ALL, ALL }, { w.received("bob", "ann"), w.received("ann", "bob") })
      w.close()
    end)
  end
end)

describe("a leave without views", function()
  it("needs no handshake with a seed, without IP multicast", function()
    local sim, received = neap.sim(), nil
    local function stack(s)
      return s.stack "seeds" { "Unicasts only.", s.tcpping { initial_hosts = "10.0.0.1:7800" },
        s.encrypt {}, s.udp { multicast = false, bind_port = 7800 } }
    end
    sim:join("g", { name = "bob", stack = stack }):on("message", function(m) received = m.body end)
    local ann = sim:join("g", { name = "ann", stack = stack })
    sim:run "1s"
    sim:spawn(function() assert(ann:send "x" and ann:leave()) end)
    sim:run "1s"
    assert.equal("x", received)
    sim:close()
  end)

  for _, base in ipairs { "bare", "teaching" } do
    for _, encrypts in ipairs { false, true } do
      it(("first sends what %s has accepted, encrypted: %s"):format(base, encrypts), function()
        local sim, count = neap.sim(), 0
        local function stack(s) return s.extend(base, { encrypts and s.encrypted {} or nil }) end
        local ann = sim:join("g", { name = "ann", stack = stack })
        sim:join("g", { name = "bob", stack = stack }):on("message", function()
          count = count + 1
        end)
        sim:run "10ms"
        sim:spawn(function()
          for _ = 1, 1000 do assert(ann:send "x") end
          assert(ann:leave())
        end)
        sim:run "1s"
        assert.same({ 1000, false }, { count, ann:is_open() })
        sim:close()
      end)
    end
  end
end)
