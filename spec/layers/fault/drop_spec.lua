-- The drop layer: rule matching, rule management and error messages.

local group = require "support.group"
local neap = require "neap"

-- Returns the lan stack with drop inserted above the layer named `before`.
local function stack(before, with)
  return neap.stack(function(s)
    return s.extend("lan", { "Drops selected messages.", s.before(before, s.drop(with or {})) })
  end)
end

local function error_of(f, ...)
  local ok, text = pcall(f, ...)
  assert.is_false(ok)
  return text
end

describe("drop", function()
  it("drops nothing without a rule #slow", function()
    local g = group.new { stack = stack "udp" }
    for n = 1, 20 do g.ann:send(tostring(n)) end
    g.sim:settle()
    assert.equal(group.sequence(20), g:received "bob")
    assert.same({}, g.bob.stack.drop:list())
    assert.equal(0, g.bob.drop.dropped)
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("drops a message below nakack, which then retransmits it: " .. mode, function()
      group.each_seed(20, function(seed)
        local g = group.new { stack = stack "udp", seed = seed,
          with = { nakack = { retransmission = mode } } }
        local n = 1 + seed % 5
        assert.equal(1, g.bob.stack.drop:rule {
          layer = "nakack", from = "ann", body = tostring(n), direction = "up", times = 1 })
        g:call(function()
          for i = 1, 5 do
            g.ann:send(tostring(i))
            neap.sleep "1us"
          end
        end)
        g.sim:run "10s"
        assert.equal(group.sequence(5), g:received "bob")
        assert.equal(1, g.bob.drop.dropped)
        assert.equal(0, g.cho.drop.dropped)
      end)
    end)
  end

  it("matches header fields, type names, and members by name or address", function()
    local g = group.new { stack = stack "udp" }
    local drop = g.bob.stack.drop
    drop:rule { layer = "nakack", type = "msg", seqno = 1000000 }
    drop:rule { layer = "unicast", type = "data", from = g.ann.address, to = "bob", times = 2 }
    drop:rule { body = "x y\0\"", from = "cho" }
    g:call(function()
      g.ann:send("to bob", { to = "bob" })
      g.cho:send("x y\0\"", { to = "bob", reliable = false, oob = true })
      g.cho:send("x y", { reliable = false })
    end)
    g.sim:run "10s"
    table.sort(g.bodies.bob)
    assert.same({ "to bob", "x y" }, g.bodies.bob)
    assert.same({
      { id = 1, hits = 0, match = 'layer="nakack" seqno=1000000 type="msg"' },
      { id = 2, hits = 2,
        match = ('from="%s" layer="unicast" times=2 to="bob" type="data"'):format(g.ann.address) },
      { id = 3, hits = 1, match = 'body="x y\\x00\\"" from="cho"' },
    }, drop:list())
    assert.equal(3, g.bob.drop.dropped)
    assert.equal(3, g.bob.drop.rules)
  end)

  it("restricts a rule to one direction", function()
    for _, direction in ipairs { "up", "down" } do
      local g = group.new { stack = stack "udp" }
      g.bob.stack.drop:rule { body = "x", direction = direction }
      g:call(function()
        g.ann:send("x", { reliable = false })
        g.bob:send("x", { reliable = false, loopback = false })
      end)
      g.sim:run "1s"
      assert.equal(direction == "up" and "" or "x", g:received "bob")
      assert.equal(direction == "up" and "x x" or "x", g:received "ann")
    end
  end)

  it("selects by the type of a Neap header", function()
    local g = group.new { stack = stack "udp" }
    g.bob.stack.drop:rule { layer = "settings", type = "prepare", direction = "up", times = 1 }
    local prepares = g.sim:duplicate { layer = "settings", type = "prepare", times = 1 }
    g:call(function()
      assert(g.ann.stack:set({ stable = { interval = "7s" } }, { all = true }))
    end)
    assert.equal(1, g.sim:hits(prepares))
    assert.equal(1, g.bob.drop.dropped)
  end)

  it("clears one rule or all rules", function()
    local g = group.new { stack = stack "udp" }
    local drop = g.bob.stack.drop
    for _ = 1, 3 do drop:rule { layer = "nakack", body = "x" } end
    assert.is_true(drop:clear(2))
    assert.same({ nil, "refused", "cannot clear drop rule '2': no such rule id" },
      { drop:clear(2) })
    assert.equal(2, g.bob.drop.rules)
    assert.is_true(drop:clear())
    assert.same({}, drop:list())
    assert.equal(4, drop:rule {}) -- Rule ids are never reused.
    assert.same({ { id = 4, match = "", hits = 0 } }, drop:list())
  end)

  it("takes a rule from the `when` parameter, which can be changed at run time", function()
    -- The rule names no header type, so it also matches retransmissions.
    local rule = "layer=nakack body=lost direction=down"
    local g = group.new { stack = stack("udp", { when = rule }) }
    g.ann:send "lost"
    g.ann:send "found"
    g.sim:run "50ms"
    assert.equal("", g:received "bob") -- The second message waits for the first.
    assert.is_true(g.ann.drop.dropped >= 1)
    g.ann.stack.drop.when = ""
    g.sim:run "10s"
    assert.equal("lost found", g:received "bob")
  end)

  it("loses messages permanently above nakack and declares that it breaks reliability", function()
    local text = error_of(group.new, { stack = stack "stable" })
    assert.matches("drop breaks.* 'mcast_reliable' %(required by [^)]*gms", text)
    local g = group.new { stack = stack("rsvp", { when = "body=two direction=up" }) }
    for _, body in ipairs { "one", "two", "three" } do g.ann:send(body) end
    g.sim:settle()
    assert.equal("one three", g:received "bob")
  end)

  it("is accepted between dependent layers if declare_breaks is false", function()
    local g = group.new { stack = stack("stable", { declare_breaks = false }) }
    g.bob.stack.drop:rule { body = "two", direction = "up" }
    for _, body in ipairs { "one", "two", "three" } do g.ann:send(body) end
    g.sim:settle()
    assert.equal("one three", g:received "bob")
    assert.equal("one two three", g:received "cho")
  end)

  it("explains why a rule is invalid", function()
    local g = group.new { stack = stack "udp" }
    local drop = g.ann.stack.drop
    local function refused(rule)
      local ok, code, detail = drop:rule(rule)
      assert.is_nil(ok)
      assert.equal("config", code)
      return detail
    end
    local function contains(expected, text)
      assert.truthy(text:find(expected, 1, true), text)
    end
    contains("no layer called 'nakak' has a header (did you mean 'nakack'?)",
      refused { layer = "nakak" })
    contains("no header of nakack has a field 'seqn' (did you mean 'seqno'?)",
      refused { layer = "nakack", seqn = 1 })
    contains("rule key 'direction' must be 'up' or 'down', got left",
      refused { direction = "left" })
    contains("invalid rule term, expected name=value", refused "seqno")
    contains("unterminated quoted string", refused 'body="x')
    contains("invalid escape sequence", refused 'body="\\y"')
    contains("expected a space after the closing quote", refused 'body="x"y')
    contains("at most 32 name=value terms", refused(("x=1 "):rep(33)))
    contains("at most 511 bytes", refused(('body="%s"'):format(("x"):rep(600))))
    contains("a number of at least 1", error_of(function() drop.when = "times=0" end))
    local _, _, detail = g.sim:join("chat", { stack = stack("udp", { when = "seqn=1" }) })
    contains("drop: cannot open: when: no header has a field 'seqn' (did you mean 'seqno'?)",
      detail)
    for _ = 1, 32 do drop:rule {} end
    assert.same({ nil, "refused", "cannot add a drop rule: the limit of 32 rules is reached" },
      { drop:rule {} })
  end)
end)
