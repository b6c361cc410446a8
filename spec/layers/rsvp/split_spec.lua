-- Synchronous sends through a Lua layer that sends each message in two pieces.

local group = require "support.group"
local neap = require "neap"

local function piece(self, m, is_last)
  local body = is_last and m.body:sub(3) or m.body:sub(1, 2)
  return self:put(self:clone(m, { body = body }), { last = is_last })
end

local function send_both(self, m)
  self:pass_down(piece(self, m, false))
  self:pass_down(piece(self, m, true))
end

local function send_slowly(self, m)
  local last = self:hold(piece(self, m, true))
  self:pass_down(piece(self, m, false))
  self:after("2500ms", function() self:pass_down(last) end)
end

local function send_rest_as_new(self, m)
  local last = self:new { body = m.body:sub(3), to = m.to_address, loopback = false }
  self:put(last, { last = true })
  self:pass_down(self:put(self:set_body(m, m.body:sub(1, 2)), { last = false }))
  self:pass_down(last)
end

local function pass_up_first(self, m, peer, is_last)
  if is_last then return self:pass_up(self:set_body(peer.first, peer.first.body .. m.body)) end
  peer.first = self:hold(m)
end

local function pass_up_last(self, m, peer, is_last)
  if is_last then return self:pass_up(self:set_body(m, peer.start .. m.body)) end
  peer.start = m.body
end

local function define(name, id, send, receive, breaks)
  return neap.layer(name) {
    doc = "Sends a message in two pieces.",
    breaks = breaks,
    headers = { id = id, { "last", "flag" } },
    peer = function() return {} end,
    each_down = function(self, m)
      if m.internal or m.len < 5 then self:pass_down(m) else send(self, m) end
    end,
    each_up = function(self, m, peer)
      local header = self:get(m)
      if header then receive(self, m, peer, header.last) else self:pass_up(m) end
    end,
  }
end

local SPLITTERS = {
  { "holds_first", send_both, pass_up_first, "digest" },
  { "keeps_text", send_both, pass_up_last },
  { "paces", send_slowly, pass_up_first, "digest" },
  { "creates_rest", send_rest_as_new, pass_up_first },
}

local function new_group(layer, above)
  local stack = neap.stack(function(s) return s.extend("lan", { s.before(above, layer {}) }) end)
  return group.new { names = { "ann", "bob" }, stack = stack }
end

local function start_send(g, level, options)
  options.rsvp, options.wait, options.loopback, options.timeout = level, false, false, "60s"
  return assert(g.ann:send("whole", options))
end

local function finish(g, handle) return g:call(function() return handle:wait() end) end

describe("a synchronous send of a split message", function()
  for index, splitter in ipairs(SPLITTERS) do
    local name = splitter[1]
    local layer = define(name, 3400 + index, unpack(splitter, 2))
    for _, above in ipairs { "rsvp", "frag" } do
      it(("waits for the last piece of %s above %s #slow"):format(name, above), function()
        local g = new_group(layer, above)
        for _, level in ipairs { "reception", "completion", "delivery" } do
          for _, options in ipairs { {}, { to = "bob" } } do
            local rule = g.sim:drop { to = "bob", layer = name, last = true }
            local handle = start_send(g, level, options)
            g:run "3s"
            assert.same({ "bob" }, handle.missing, level)
            g.sim:clear(rule)
            assert.is_true((finish(g, handle)))
            assert.equal("whole", table.remove(g.bodies.bob))
          end
        end
      end)
    end

    it("waits for the handler behind " .. name, function()
      local g, is_done = new_group(layer, "rsvp"), false
      g.bob:on("message", function()
        neap.sleep "3s"
        is_done = true
      end)
      assert.is_true((finish(g, start_send(g, "delivery", {}))))
      assert.is_true(is_done)
    end)

    it("fails only for delivery if the handler behind " .. name .. " raises an error", function()
      for _, above in ipairs { "rsvp", "frag" } do
        local g = new_group(layer, above)
        g.bob:on("message", function() error "cannot store it" end)
        g.bob:on("error", function() end)
        assert.equal("error", (select(2, finish(g, start_send(g, "delivery", {})))))
        assert.is_true((finish(g, start_send(g, "reception", {}))))
      end
    end)
  end

  it("waits for the rest of a first piece that is as long as the body", function()
    local function pad(self, m)
      self:pass_down(self:set_body(piece(self, m, false), "12345"))
      self:pass_down(piece(self, m, true))
    end
    local g = new_group(define("pads", 3412, pad, pass_up_first), "rsvp")
    g.sim:drop { to = "bob", layer = "pads", last = true }
    local handle = start_send(g, "reception", {})
    g:run "3s"
    assert.same({ "bob" }, handle.missing)
  end)

  it("warns if the receiver frees the first piece before the last is sent", function()
    local g, text = new_group(define("frees", 3413, send_slowly, pass_up_last), "rsvp"), nil
    g.ann:on("warning", function(warning) text = warning.text end)
    start_send(g, "delivery", {})
    g:run "3s"
    assert.matches("must hold the first piece", text)
  end)

  it("waits for the last fragment if frag is above rsvp", function()
    local g = group.new { names = { "ann", "bob" }, stack = neap.stack(function(s)
      return s.extend("lan", { s.remove "rsvp", s.after("frag", s.rsvp {}) })
    end) }
    local rule = g.sim:drop { to = "bob", layer = "frag", index = 1 }
    local handle = g.ann:send(("x"):rep(100000), { rsvp = "reception", wait = false })
    g:run "3s"
    assert.same({ "bob" }, handle.missing)
    g.sim:clear(rule)
    assert.is_true((finish(g, handle)))
  end)

  it("waits for earlier messages too, for completion out of band", function()
    local g = new_group(define("out_of_band", 3410, send_both, pass_up_first), "rsvp")
    local rule = g.sim:drop { to = "bob", body = "lost" }
    g.ann:send "lost"
    local handle = start_send(g, "completion", { oob = true })
    g:run "3s"
    assert.same({ "whole", { "bob" } }, { g:received "bob", handle.missing })
    g.sim:clear(rule)
    assert.is_true((finish(g, handle)))
  end)

  it("is not assumed of a layer that only shortens bodies", function()
    local function shorten(self, m) self:pass_down(self:clone(m, { body = "short" })) end
    local g = new_group(define("shortens", 3411, shorten), "rsvp")
    g.bob:on("message", function() neap.sleep "1h" end)
    assert.is_true((g:call(function() return g.ann:send("longer", { rsvp = "reception" }) end)))
  end)
end)
