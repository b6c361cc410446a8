-- Switching nakack between nak and ack mode at run time.

local group = require "support.group"
local nakack_group = require "support.nakack_group"
local neap = require "neap"

local new, nakack = nakack_group.new, nakack_group.layer

-- Sets a member's mode. Returns the elapsed milliseconds, followed by the results of `set`.
local function set_mode(g, name, mode)
  return g:timed(function() return g[name].stack:set { nakack = { retransmission = mode } } end)
end

describe("a nakack mode change", function()
  for _, mode in ipairs { "ack", "nak" } do
    it(("to %s returns after one round trip, when all have acked it"):format(mode), function()
      local other = mode == "ack" and "nak" or "ack"
      local g = new { with = { nakack = { retransmission = other } } }
      local elapsed, ok = set_mode(g, "ann", mode)
      assert.is_true(ok)
      assert.is_near(2, elapsed, 0.15) -- The members stagger their acks.
      assert.equal(0, nakack(g, "ann").mode_pending)
      assert.equal(mode, nakack(g, "bob"):windows():get("ann").mode)
      assert.equal(other, nakack(g, "bob"):windows():get("bob").mode)
      assert.equal(mode, tostring(nakack(g, "ann").retransmission))
    end)
  end

  it("to nak is refused if stability rounds are disabled", function()
    local off = { interval = 0, max_bytes = 0 }
    local g = new { with = { nakack = { retransmission = "ack" }, stable = off } }
    local _, ok, code, detail = set_mode(g, "ann", "nak")
    assert.same({ nil, "refused" }, { ok, code })
    assert(detail:find("nakack requires a higher layer to provide 'stable'", 1, true), detail)
    assert(detail:find("bob takes no part in stability rounds", 1, true), detail)
    assert.equal("ack", nakack(g, "ann").retransmission)
    assert.is_true(g.ann.stack:set { nakack = { retransmission = "nak", force = true } })
    assert.has_error(function() g.ann.stack.nakack.force = false end)
    g = new()
    _, code = g.ann.stack:set { stable = off }
    assert.equal("refused", code)
    assert(g.ann.stack:set { stable = off, nakack = { retransmission = "ack" } })
  end)

  it("to nak is refused while another member takes no part in stability rounds", function()
    local g = new { names = { "ann", "bob" }, with = { nakack = { retransmission = "ack" } } }
    g:join("cho", { with = {
      nakack = { retransmission = "ack" }, stable = { interval = 0, max_bytes = 0 },
    } })
    g.sim:run "3s"
    g.ann:send "1"
    g.sim:run "1s"
    local _, ok, code, detail = set_mode(g, "ann", "nak")
    assert.same({ nil, "refused" }, { ok, code })
    assert(detail:find("cho takes no part", 1, true) and not detail:find("bob", 1, true), detail)
    g.cho.stack.stable.interval = "1s"
    g.sim:run "1s"
    g.ann:send "2"
    g.sim:drop { from = "cho", to = "ann", layer = "nakack", type = "ack", times = 1 }
    g.sim:run "1s"
    assert.is_true(select(2, set_mode(g, "ann", "nak")))
  end)

  it("to nak needs no stability rounds if it is forced", function()
    local g = new { with = {
      nakack = { force = true, window_bytes = "64KB" },
      stable = { interval = 0, max_bytes = 0 },
    } }
    g:call(function()
      for _ = 1, 40 do assert(g.ann:send(("x"):rep(10000))) end
    end)
    g.sim:settle()
    assert.equal(40, #g.bodies.cho)
    assert.equal(0, nakack(g, "ann").retained)
  end)

  it("to the current mode returns immediately", function()
    local g = new()
    local elapsed, ok = set_mode(g, "ann", "nak")
    assert.is_true(ok)
    assert.equal(0, elapsed)
    assert.equal(0, nakack(g, "ann").mode_changes)
  end)

  it("does not lose, duplicate or reorder messages under load", function()
    group.each_seed(20, function(seed)
      local g = new {
        seed = seed, loss = seed % 4 * 0.06, reorder = seed % 3 * 0.1, jitter = "1ms",
        with = { nakack = { window_bytes = seed % 2 == 0 and "4KB" or "auto" } },
        message = function(g, name, msg)
          if msg.from == "ann" then table.insert(g.bodies[name], msg.body) end
        end,
      }
      local sets, failed = 0, 0
      g.sim:spawn(function()
        for i = 1, 600 do
          assert(g.ann:send(tostring(i)))
          if i % 4 == 0 then neap.sleep "1ms" end
        end
      end)
      g.sim:spawn(function()
        for i = 1, 12 do
          local ok = g.ann.stack:set { nakack = { retransmission = i % 2 == 1 and "ack" or "nak" } }
          sets = sets + 1
          if not ok then failed = failed + 1 end
          neap.sleep "10ms"
        end
      end)
      g.sim:run "10s"
      g:quiesce()
      assert.equal(12, sets)
      assert.equal(0, failed)
      for _, name in ipairs(g.names) do assert.equal(group.sequence(600), g:received(name)) end
      assert.equal(12, nakack(g, "ann").mode_changes)
      assert.equal(12, nakack(g, "bob").peer_mode_changes)
    end)
  end)

  it("completes although the MODE message is lost", function()
    local g = new()
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", epoch = 1, times = 2 }
    local elapsed, ok = set_mode(g, "ann", "ack")
    assert.is_true(ok)
    assert(elapsed < 50, elapsed)
  end)

  it("takes effect on timeout and lists the members that have not acked", function()
    local g = new { with = { nakack = { mode_timeout = "300ms" } } }
    g.sim:pause "cho"
    local elapsed, ok, code, detail = set_mode(g, "ann", "ack")
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.same({ "cho" }, detail.missing)
    assert.equal(300, elapsed)
    assert.equal(1, nakack(g, "ann").mode_pending)
    assert.equal("ack", tostring(nakack(g, "ann").retransmission))
    g.sim:resume "cho"
    g.sim:settle()
    assert.equal(0, nakack(g, "ann").mode_pending)
  end)

  it("completes when an unresponsive member is removed from the view", function()
    local g = new { with = { nakack = { mode_timeout = "60s" }, fd_all = { timeout = "3s" } } }
    g.sim:kill("cho", { silent = true })
    local elapsed, ok = set_mode(g, "ann", "ack")
    assert.is_true(ok)
    assert(elapsed > 1000 and elapsed < 15000, elapsed)
  end)

  it("completes together with the changes that overlap it", function()
    local g = new()
    local done = {}
    for i = 1, 4 do
      g.sim:spawn(function()
        done[i] = g.ann.stack:set { nakack = { retransmission = i % 2 == 1 and "ack" or "nak" } }
      end)
    end
    g.sim:run "10ms"
    assert.same({ true, true, true, true }, done)
    assert.equal(4, nakack(g, "ann").mode_changes)
    local window = nakack(g, "bob"):windows():get "ann"
    assert.same({ "nak", 4 }, { window.mode, window.epoch })
  end)

  it("by assignment does not wait, and mode_pending shows its progress", function()
    local g = new()
    nakack(g, "ann").retransmission = "ack"
    assert.equal(2, nakack(g, "ann").mode_pending)
    g.sim:run "3ms"
    assert.equal(0, nakack(g, "ann").mode_pending)
  end)

  for _, stack in ipairs { "lan", "total" } do
    it("does not wait for the receivers' applications on " .. stack, function()
      local is_blocked = true
      local g = group.new { stack = stack, message = function(_, name)
        while is_blocked and name == "cho" do neap.sleep "10ms" end
      end }
      g.bob:send "held"
      g:run "10ms"
      for _, mode in ipairs { "ack", "nak", "ack" } do
        local elapsed, ok = set_mode(g, "bob", mode)
        assert.is_true(ok and elapsed < 3)
        assert.equal(mode, nakack(g, "cho"):windows():get("bob").mode)
      end
      is_blocked = false
      g:run "20ms"
      assert.equal(0, nakack(g, "bob").retained)
    end)
  end

  it("turns the receivers' acks on and off", function()
    local g = new()
    local function acks(f)
      local before = nakack(g, "bob").acks_sent
      f()
      return nakack(g, "bob").acks_sent - before
    end
    local function load()
      for i = 1, 100 do
        g.ann:send(tostring(i))
        g.sim:run "2ms"
      end
    end
    assert.equal(0, acks(load))
    assert(nakack(g, "ann").retained >= 100)
    nakack(g, "ann").retransmission = "ack"
    g.sim:settle()
    assert.equal(0, nakack(g, "ann").retained)
    assert(acks(load) >= 20)
    g.sim:settle()
    assert.equal(0, nakack(g, "ann").retained)
    nakack(g, "ann").retransmission = "nak"
    g.sim:settle()
    assert.equal(0, acks(load))
  end)
end)

describe("a MODE message whose epoch is known from the join digest", function()
  it("is ignored", function()
    for _, first in ipairs { "nak", "ack" } do
      local other = first == "nak" and "ack" or "nak"
      local slow = true
      local g = new { with = { nakack = { retransmission = first } }, message = function(_, name)
        while slow and name == "ann" do neap.sleep "10ms" end
      end }
      g.ann:send "held" -- ann's callback blocks on this message, so her digest does not include it.
      g.sim:run "10ms"
      nakack(g, "ann").retransmission = other
      nakack(g, "ann").retransmission = first
      g:join("dee", { with = { nakack = { retransmission = first } } })
      g.sim:run "2s"
      assert.equal("held", g:received "dee")
      assert.equal(0, nakack(g, "dee").peer_mode_changes)
      assert.equal(first, nakack(g, "dee"):windows():get("ann").mode)
      slow = false
      g.sim:run "1s"
      assert.equal(0, nakack(g, "ann").mode_pending)
    end
  end)
end)

describe("a member that starts in ack mode", function()
  it("makes its mode known to existing and later members", function()
    local g = new { with = { nakack = { retransmission = "ack" } } }
    for _, pair in ipairs { { "cho", "ann" }, { "ann", "cho" } } do
      local window = nakack(g, pair[1]):windows():get(pair[2])
      assert.same({ "ack", 1 }, { window.mode, window.epoch })
    end
    assert.equal(0, nakack(g, "ann").mode_changes)
  end)

  it("sends no acks or announcements once everything is acked", group.seeds(function()
    local g = new { with = { nakack = { retransmission = "ack" } } }
    for i = 1, 50 do g.bob:send(tostring(i)) end
    g.sim:settle()
    local before = {}
    for _, name in ipairs(g.names) do
      before[name] = nakack(g, name).acks_sent + nakack(g, name).announcements_sent
    end
    g.sim:run "120s"
    for _, name in ipairs(g.names) do
      local now = nakack(g, name).acks_sent + nakack(g, name).announcements_sent
      assert.equal(before[name], now)
    end
  end))
end)
