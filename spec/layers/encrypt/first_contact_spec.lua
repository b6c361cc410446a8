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
      it(("delivers a burst after %d ms on %s, at %d ms"):format(wait, base, latency), function()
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
