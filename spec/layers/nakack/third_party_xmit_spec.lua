-- With xmit_from_random_member, members retain copies of other senders' multicasts until they are
-- stable, and retransmit them on request.

local group = require "support.group"
local neap = require "neap"

local discarding_stack = neap.stack(function(s)
  return s.extend("lan", { "Drops between fd_all and nakack.", s.after("nakack", s.discard {}) })
end)

local FIVE = { "ann", "bob", "cho", "dee", "eve" }

local function new(options, settings)
  settings = settings or {}
  settings.xmit_from_random_member = true
  options.names = options.names or FIVE
  options.with = { nakack = settings, stable = options.stable }
  local g = group.new(options)
  g.sim:run "1s"
  return g
end

local function send(g, name, first, last)
  for i = first, last do assert(g[name]:send(tostring(i))) end
end

local function nakack(g, name) return g[name].stack.nakack end

local function sum(g, counter)
  local total = 0
  for _, name in ipairs(g.names) do total = total + nakack(g, name)[counter] end
  return total
end

describe("nakack with xmit_from_random_member", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("repairs a gap while the sender is unreachable, in %s mode"):format(mode), function()
      group.each_seed(20, function(seed)
        local g = new({ seed = seed }, { retransmission = mode })
        g.sim:drop { from = "ann", to = "bob", layer = "nakack", body = "2", times = 1 }
        g.ann:send("1")
        g.ann:send("2", { oob = seed % 2 == 0 })
        g.ann:send("3")
        g.sim:run "1200us"
        g.sim:cut { from = "ann", to = "bob" }
        g.sim:run "2s"
        assert.equal("1 2 3", g:received "bob")
        assert(sum(g, "xmit_rsps_third_party") >= 1)
        g.sim:close()
      end)
    end)

    it(("delivers every stream completely under loss, in %s mode"):format(mode), function()
      group.each_seed(20, function(seed)
        local g = new({
          seed = seed, loss = 0.1, duplicate = 0.05, reorder = 0.05,
          message = function(g, name, msg)
            g.bodies[name][msg.from] = (g.bodies[name][msg.from] or "") .. msg.body .. " "
          end,
        }, { retransmission = mode })
        for i = 1, 60, 4 do
          for _, name in ipairs { "ann", "bob" } do send(g, name, i, i + 3) end
          g.sim:run "1ms"
        end
        g:quiesce()
        for _, to in ipairs(FIVE) do
          for _, from in ipairs { "ann", "bob" } do
            assert.equal(group.sequence(60) .. " ", g.bodies[to][from])
          end
        end
        assert(sum(g, "xmit_rsps_third_party") > 0)
        g.sim:close()
      end)
    end)

    it(("frees the copies once they are stable, in %s mode"):format(mode), function()
      local g = new({ stable = { interval = "2s" } }, { retransmission = mode })
      send(g, "ann", 1, 20)
      g.sim:run "50ms"
      assert(nakack(g, "bob").third_party_copies >= 20)
      g.sim:run "20s"
      for _, name in ipairs(FIVE) do assert.equal(0, nakack(g, name).third_party_copies) end
    end)
  end

  it("does not keep a crashed sender in the view by retransmitting its messages", function()
    group.each_seed(20, function(seed)
      local g = new { seed = seed, stack = discarding_stack }
      g.sim:drop { from = "eve", to = "ann", layer = "nakack", body = "1" }
      send(g, "eve", 1, 2)
      g.sim:run "1200us"
      g.sim:kill("eve", { silent = true })
      -- ann drops every retransmission, so she keeps sending NAKs.
      g.ann.stack:set { discard = { from = "eve", up = 1 } }
      g.sim:run "1min"
      assert.same({ "ann", "bob", "cho", "dee" }, g.ann:view().members)
      assert(g.ann.discard.dropped_up > 0)
      g.sim:close()
    end)
  end)

  it("stops asking other members once the stream no longer advances", function()
    group.each_seed(20, function(seed)
      local g = new { seed = seed }
      g.sim:drop { to = "ann", layer = "nakack", body = "1" }
      send(g, "eve", 1, 2)
      g.sim:run "6s" -- Longer than THIRD_PARTY_XMIT_TIMEOUT.
      local answers, naks = sum(g, "xmit_rsps_third_party"), nakack(g, "ann").xmit_reqs_sent
      assert(answers > 0)
      g.sim:run "10s"
      assert(nakack(g, "ann").xmit_reqs_sent > naks)
      assert.equal(answers, sum(g, "xmit_rsps_third_party"))
      g.sim:close()
    end)
  end)

  it("retains at most one window of copies per sender between stability rounds", function()
    local g = new({ stable = { interval = "1h", max_bytes = 0 } },
      { retransmission = "ack", window_messages = 16 })
    g:call(function()
      for i = 1, 200 do assert(g.ann:send(tostring(i))) end
    end)
    g.sim:run "1s"
    assert.equal(group.sequence(200), g:received "cho")
    assert.equal(16, nakack(g, "ann").current_seqno - nakack(g, "cho"):windows():get("ann").low)
  end)

  it("frees the copies when disabled and retains new ones when enabled again", function()
    local g = new { stable = { interval = "1h", max_bytes = 0 } }
    send(g, "ann", 1, 20)
    g.sim:run "50ms"
    assert(nakack(g, "bob").third_party_copies >= 20)
    nakack(g, "bob").xmit_from_random_member = false
    g.sim:run "1ms"
    assert.equal(0, nakack(g, "bob").third_party_copies)
    nakack(g, "bob").xmit_from_random_member = true
    send(g, "ann", 21, 25)
    g.sim:run "50ms"
    assert.equal(5, nakack(g, "bob").third_party_copies)
    assert.equal(group.sequence(25), g:received "bob")
  end)

  it("is rejected if stability rounds are disabled", function()
    assert.has_error(function()
      group.new { names = { "ann" }, with = {
        nakack = { xmit_from_random_member = true, retransmission = "ack" },
        stable = { interval = 0, max_bytes = 0 },
      } }
    end)
  end)
end)
