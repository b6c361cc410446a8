-- How the messages of a Lua layer become packets, and how they appear to settle and trace.

local group = require "support.group"
local neap = require "neap"
local repl_session = require "support.repl_session"

local function with_layer(layer, below)
  return neap.stack(function(s) return s.extend("lan", { "Test.", s.before(below, layer) }) end)
end

describe("a background token", function()
  local function forward(self)
    local ring = self:view().addresses
    local successor = ring[self:rank(self:address()) % #ring + 1]
    self.passes = self.passes + 1
    self:pass_down(self:put(self:new { to = successor, background = true }, {}))
  end

  local ring = neap.layer "ring" {
    doc = "Passes a token around the view.",
    headers = { id = 3470 },
    attrs = { neap.param { "delay", unit = "ns", default = "2ms", doc = "Time at each member." },
      neap.counter { "passes", doc = "Tokens sent." } },
    ops = { start = { doc = "Creates a token.", run = forward } },
    each_up = function(self, m)
      if not self:get(m) then return self:pass_up(m) end
      self:after(self.delay, forward, { background = true })
    end,
  }

  -- With some of these times, the token always arrives together with an ack, or shares its packet.
  for _, names in ipairs { { "ann", "bob" }, { "ann", "bob", "cho" } } do
    for _, hold in ipairs { "0ms", "1ms", "2ms", "5ms" } do
      it(("lets %d members settle if each holds it for %s #slow"):format(#names, hold), function()
        local g = group.new { names = names, latency = "1ms",
          stack = with_layer(ring { delay = hold }, "rsvp") }
        finally(function() g.sim:close() end)
        g.ann.ring:start()
        for n = 1, 20 do
          for _, from in ipairs(names) do
            for _, to in ipairs(names) do g[from]:send(tostring(n), { to = to }) end
          end
          g.sim:run "1ms"
        end
        g.sim:run "500ms"
        local now = g.sim:now()
        g.sim:settle()
        assert.is_true(g.sim:now() - now < 50e6)
        assert.is_true(g.bob.ring.passes > 20)
      end)
    end
  end
end)

describe("a layer that adds a parity message", function()
  local parity = neap.layer "parity" {
    doc = "Follows each multicast with a message of its own.",
    headers = { { "data", id = 3471 }, { "check", id = 3472 } },
    attrs = { neap.param { "bundle", default = true, doc = "The option of the added message." } },
    each_down = function(self, m)
      if m.to or m.internal then return self:pass_down(m) end
      self:pass_down(self:put(m, {}, "data"))
      self:pass_down(self:put(self:new { bundle = self.bundle }, {}, "check"))
    end,
    each_up = function(self, m) if not self:get(m, "check") then self:pass_up(m) end end,
  }

  local function start(bundle, below)
    local g = group.new { names = { "ann", "bob" }, log = 1000,
      stack = with_layer(parity { bundle = bundle }, below) }
    finally(function() g.sim:close() end)
    return g
  end

  for _, below in ipairs { "rsvp", "udp" } do
    it("sends it in a packet of its own with bundle = false, above " .. below, function()
      local g, sizes = start(false, below), {}
      for n = 1, 3 do g.ann:send(tostring(n)) end
      g.sim:run "10ms"
      for _, packet in ipairs(g.sim:log()) do
        if packet.to == "bob" and packet.text:find "parity" then
          sizes[#sizes + 1] = #packet.messages
        end
      end
      assert.same({ 1, 1, 1, 1, 1, 1 }, sizes)
    end)
  end

  it("is traced with its output, and with a line for each kind of message", function()
    local g, lines = start(true, "udp"), {}
    g.sim:trace { layer = "parity", header = "parity", print = function(_, event)
      lines[#lines + 1] = ("%s %s %s"):format(event.member, event.kind, event.label)
    end }
    g.ann:send "x"
    g.sim:run "10ms"
    assert.same({ "ann pass down parity data", "ann pass down parity check", "bob up parity data",
      "bob up parity check", "bob pass up parity data" }, lines)
  end)
end)

describe("self:mark", function()
  it("does not change the message that a reliable layer retransmits", function()
    local seen = {}
    local marker = neap.layer "marker" {
      doc = "Sets a flag on outgoing messages.",
      each_down = function(self, m)
        if m.body ~= "x" then return self:pass_down(m) end
        seen[#seen + 1] = m.oob
        self:mark(m, { oob = true })
        if #seen > 1 then self:pass_down(m) end
      end,
    }
    local g = group.new { names = { "ann", "bob" }, stack = with_layer(marker {}, "udp") }
    finally(function() g.sim:close() end)
    g.ann:send("x", { to = "bob" })
    g.sim:settle()
    assert.same({ false, false }, seen)
  end)
end)

describe("an address from the network", function()
  -- A JGroups ExtendedUUID, and an IP address without a host.
  local ADDRESSES = { "raw:00000c" .. ("11"):rep(16) .. "0001" .. ("63" .. ("41"):rep(99)):rep(2),
    "*:7800" }

  it("can be sent on in any field", function()
    local received
    local echo = neap.layer "echo" {
      doc = "Returns a header to its sender.",
      headers = { id = 3473, { "is_reply", "flag" }, { "one", "addr" }, { "omitted", "addr" },
        { "all", "list", of = "addr" }, { "members", "addrs" }, { "host", "ip_opt" },
        { "ranges", "list", of = "seq2" } },
      each_up = function(self, m)
        local h = self:get(m)
        if not h then return self:pass_up(m) end
        if h.is_reply then received = h return end
        h.is_reply = true
        self:pass_down(self:set_body(self:put(self:new { to = m }, h), "moves the header's data"))
      end,
    }
    local g = group.new { names = { "ann", "bob" }, stack = with_layer(echo {}, "udp") }
    finally(function() g.sim:close() end)
    for _, address in ipairs(ADDRESSES) do
      local header = { one = address, all = { address }, members = { address }, host = "*:1",
        ranges = { { 1, -2 } } } -- The decoder returns an item from 2^63 as a negative number.
      g.sim:inject { from = "ann", to = "bob", echo = header }
      g.sim:run "10ms"
      header.is_reply = true
      assert.same(header, received)
    end
  end)

  it("does not stop the SWIM example", function()
    local swim = dofile "examples/protocols/swim/swim.lua"
    local g = group.new { names = { "ann", "bob" },
      stack = neap.stack(function(s) return s.extend("lan", { s.replace("fd_all", swim {}) }) end) }
    finally(function() g.sim:close() end)
    for _, address in ipairs(ADDRESSES) do
      for _, kind in ipairs { "ping", "ping_req", "ack" } do
        g.sim:inject { from = "ann", to = "bob",
          swim = { type = kind, origin = address, target = "ann", suspects = { [address] = 3 } } }
      end
    end
    g.ann:send "alive"
    g.sim:run "10ms"
    assert.equal("alive", g:received "bob")
  end)
end)

describe("the REPL", function()
  it("advances time with the methods of sim, as the layer guide does", function()
    local t = repl_session.new { "ann", "bob" }
    finally(function() t:close() end)
    local start = t.sim:now()
    assert.equal("true", (t:eval "sim:run '1s'"))
    assert.equal(1e9, t.sim:now() - start)
    assert.equal("true", (t:eval "sim:settle()"))
  end)
end)
