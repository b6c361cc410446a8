-- A caller's timeout is a deadline. The default follows the progress of earlier messages only.

local group = require "support.group"
local neap = require "neap"
local raft = require "support.raft"

local LARGE = ("x"):rep(1e6) -- 8 s at 1 Mbit/s.

describe("behind a black hole, a call to a member that keeps sending", function()
  local DROPPED = ("x"):rep(1000)
  local g
  local function form(stack)
    g = group.new { stack = stack, names = { "ann", "bob" }, message = function() end }
    g.ann:serve(nil, function() end)
    g.sim:spawn(function()
      while g.bob:send("load", { to = "ann" }) do neap.sleep "1s" end
    end)
  end
  after_each(function() g:close() end)

  local function drop_large(from, to) g.sim:set { from = from, to = to, black_hole = "400B" } end

  local function assert_timeout(seconds, to, args)
    local elapsed, _, code, _, results = g:timed(function() return g.ann:call(to, nil, args) end)
    assert.equal("timeout", code)
    assert.near(seconds, elapsed / 1000, 1.1)
    local reported = tonumber(results.bob.detail:match "^bob did not answer within ([%d.]+)s$")
    assert.near(elapsed / 1000, reported, 0.1)
  end

  for _, case in ipairs { { "lan", 5, { "ann", "bob" } }, { "lan", 5 },
    { "tcp", 20, { "bob" } } } do
    local stack, request_seconds, to = unpack(case)
    local function check(name, f)
      it(("times out if %s is stuck (to %s on %s)"):format(name, to and #to or "all", stack),
        function() form(stack) f() end)
    end

    check("the request", function()
      g.bob:serve(nil, function() end)
      drop_large("ann", "bob")
      assert_timeout(request_seconds, to, DROPPED)
    end)

    check("the reply", function()
      g.bob:serve(nil, function() return DROPPED end)
      drop_large("bob", "ann")
      assert_timeout(25, to)
    end)

    check("a later unicast", function()
      g.bob:serve(nil, function()
        neap.sleep "2s"
        drop_large("ann", "bob")
        g.ann:send(DROPPED, { to = "bob" })
        neap.sleep "1h"
      end)
      assert_timeout(23, to)
    end)
  end
end)

describe("on a slow link,", function()
  local g
  after_each(function() g:close() end)

  local function form(stack)
    g = group.empty { stack = stack, with = { rsvp = { timeout = "2s" } }, mtu = "1472B" }
    g:form({ "ann", "bob" }):run "1s"
    g.sim:set { capacity = "125kB", queue = "32kB" }
  end

  local function send_large(count, to, from)
    for _ = 1, count do g.sim:spawn(function() g[from or "ann"]:send(LARGE, { to = to }) end) end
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
    it(("flush_sent behind %d MB fails at its deadline of %d ms #slow"):format(unpack(case)),
      function()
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

  it("flush_group fails at its deadline, and otherwise outlasts its default #slow", function()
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

  for _, case in ipairs { { "ann" }, { "bob" }, { "ann", "bob" }, { "bob", "ann" } } do
    local from, to = unpack(case)

    it(("group changes wait for data from %s to %s #slow"):format(from, to or "all"), function()
      form "total"
      send_large(4, to, from)
      assert(select(2, g:timed(function()
        return g.bob.stack:insert({ "delay" }, { above = "nakack", all = true })
      end)))
      assert(select(2, g:timed(function() return g.bob.stack:apply("total", { all = true }) end)))
    end)

    it(("a call to all waits for data from %s to %s #slow"):format(from, to or "all"), function()
      form "total"
      for _, name in ipairs { "ann", "bob" } do g[name]:serve("f", function() end) end
      send_large(3, to, from)
      assert(select(2, g:timed(function() return g.bob:call(nil, "f") end)))
    end)
  end

  for _, case in ipairs { { "lan" }, { "lan", "bob" }, { "tcp" }, { "tcp", "bob" }, { "total" } } do
    local stack, to = unpack(case)

    describe(("a call to %s on %s #slow"):format(to or "all", stack), function()
      local function call(service, args)
        g.ann:serve(nil, function() end)
        g.bob:serve(nil, service)
        return g:timed(function() return g.ann:call(to, nil, args) end)
      end
      before_each(function() form(stack) end)

      it("waits for earlier messages, its own fragments and then the service", function()
        send_large(8, to)
        assert(select(2, call(function() neap.sleep "3s" return "" end, LARGE:rep(2))))
      end)

      it("waits for a reply that delays the ack of its request", function()
        g.sim:set { from = "bob", to = "ann", capacity = "20kB" }
        assert(select(2, call(function() return LARGE end)))
      end)

      it("waits for a large reply and the messages ahead of it", function()
        send_large(4, "ann", "bob")
        assert(select(2, call(function() return LARGE:rep(2) end)))
      end)

      for _, load in ipairs { { "500ms", 10000 }, { "1ms", 120000 } } do
        it("fails if the service is stuck, despite messages every " .. load[1], function()
          for _, flow in ipairs { { g.ann, to }, { g.bob, "ann" } } do
            g.sim:spawn(function()
              repeat neap.sleep(load[1]) until not flow[1]:send(("x"):rep(9000), { to = flow[2] })
            end)
          end
          local elapsed, _, code = call(function() neap.sleep "1h" end)
          assert.equal("timeout", code)
          assert.is_true(elapsed >= 5000 and elapsed < load[2], elapsed)
        end)
      end
    end)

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

describe("raft on a slow link #slow", function()
  it("lets default timeouts follow the log", raft.test({ mtu = "1472B" },
    function(c, leader, follower)
      c.sim:set { capacity = "125kB", queue = "32kB" }
      local waits = {}
      for index, name in ipairs { leader, follower, follower } do
        waits[index] = c:spawn(function() return c[name]:send(LARGE, { rsvp = true }) end)
      end
      c:run "1s"
      for _, method in ipairs { "flush_sent", "read_barrier" } do
        table.insert(waits, c:spawn(function() return c[follower][method](c[follower]) end))
      end
      assert.equal("timeout", (select(2, c:write(leader, "x", "1s"))))
      c:run "90s"
      for _, results in ipairs(waits) do assert(results[1], results[2]) end
    end))
end)
