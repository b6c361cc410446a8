-- A caller's timeout is a deadline. The default follows the progress of earlier messages only.

local group = require "support.group"
local neap = require "neap"

local LARGE = ("x"):rep(1e6) -- 8 s at 1 Mbit/s.

describe("on a slow link,", function()
  local g
  after_each(function() g:close() end)

  local function form(stack)
    g = group.empty { stack = stack, with = { rsvp = { timeout = "2s" } }, mtu = "1472B" }
    g:form({ "ann", "bob" }):run "1s"
    g.sim:set { capacity = "125kB", queue = "32kB" }
  end

  local function send_large(count, to)
    for _ = 1, count do g.sim:spawn(function() g.ann:send(LARGE, { to = to }) end) end
    g:run "10ms"
  end

  -- Returns the detail of a method of ann that must fail after exactly `ms`.
  local function time_out(method, ms)
    local elapsed, _, code, detail =
      g:timed(function() return g.ann[method](g.ann, { timeout = ms .. "ms" }) end)
    assert.equal("timeout", code)
    assert.near(ms, elapsed, 1)
    return detail
  end

  for _, case in ipairs { { 1, 1000 }, { 8, 1000 }, { 2, 12000 } } do
    it(("flush_sent behind %d MB fails at its deadline of %d ms"):format(unpack(case)), function()
      form "lan"
      send_large(case[1])
      assert.same({ "bob" }, time_out("flush_sent", case[2]).missing)
    end)
  end

  it("flush_sent fails at its deadline while a layer above rsvp holds a message", function()
    local held = {}
    local holder = neap.layer "deadline_holder" { doc = "Holds outgoing messages.",
      ops = { pass = { doc = "Passes one on.", run = function(self) self:pass_down(held[1]) end } },
      each_down = function(self, m) table.insert(held, self:hold(m)) end }
    form(neap.stack(function(s) return s.extend("lan", { s.before("rsvp", holder {}) }) end))
    g.ann:send "x"
    time_out("flush_sent", 1000)
    g.ann.deadline_holder:pass()
    g:run "1s"
    assert.equal(0, g.ann.rsvp.pending)
  end)

  it("flush_group fails at its deadline, and otherwise outlasts its default", function()
    form "vsync"
    g.sim:set { capacity = "25kB", queue = "8kB" }
    send_large(1)
    assert.same({ "bob" }, time_out("flush_group", 5000).missing)
    local elapsed, ok = g:timed(function() return g.ann:flush_group() end)
    assert.is_true(ok and elapsed > 30000)
  end)

  for _, stack in ipairs { "state", "total" } do
    it("get_state names the provider at its deadline on " .. stack, function()
      form(stack)
      g.bob:on("state_request", function() return LARGE end)
      g.ann:on("state", function() end)
      assert.matches("waiting for bob", time_out("get_state", 1000))
    end)
  end

  for _, case in ipairs { { "lan" }, { "lan", "bob" }, { "tcp" }, { "tcp", "bob" }, { "total" } } do
    local stack, to = unpack(case)

    describe(("a synchronous send to %s on %s #slow"):format(to or "all", stack), function()
      before_each(function() form(stack) end)

      it("waits for earlier messages and for its own fragments", function()
        send_large(2, to)
        local elapsed, ok = g:timed_send(LARGE, { rsvp = true, to = to })
        assert.is_true(ok and elapsed > 20000)
      end)

      for _, name in ipairs(to and { to } or { "ann", "bob" }) do
        it("waits while " .. name .. " processes earlier messages", function()
          g[name]:on("message", function() neap.sleep "200ms" end)
          for _ = 1, 40 do g.ann:send("x", { to = to }) end
          local elapsed, ok = g:timed_send("y", { rsvp = true, to = to })
          assert.is_true(ok and elapsed > 8000)
        end)

        it("is not prolonged by later messages if " .. name .. " is stuck", function()
          g[name]:on("message", function() neap.sleep "1h" end)
          g.sim:spawn(function()
            repeat neap.sleep "500ms" until not g.ann:send(("x"):rep(50000), { to = to })
          end)
          local elapsed, _, code, detail = g:timed_send("y", { rsvp = true, to = to })
          assert.same({ "timeout", { name } }, { code, detail.missing })
          assert.is_true(elapsed < 6000, elapsed)
        end)
      end
    end)
  end
end)
