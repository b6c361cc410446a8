-- Calls during state transfers: each update takes effect once, and each request gets a reply.

local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

-- Returns a group whose service "add" appends to g.lists[name], after the time g.delays[name].
local function replicas(stack, mode)
  local g = group.new { stack = stack }
  g.lists, g.delays = {}, {}
  for _, name in ipairs(g.names) do
    g.lists[name], g.delays[name] = "", "100ms"
    g[name].state_transfer.mode = mode
    g[name]:on("state_request", function() return g.lists[name] end)
    g[name]:on("state", function(text) g.lists[name] = text end)
    g[name]:serve("echo", function(value) return value end)
    g[name]:serve("add", function(id, _, request)
      assert(request.from_address == g.bob.address and request.seqno > 0)
      assert(not request.replayed)
      if g.delays[name] then neap.sleep(g.delays[name]) end
      g.lists[name] = g.lists[name] .. ("<%d>"):format(id)
    end)
  end
  return g
end

local function fetch(g, timeout)
  return g:call(function() return g.cho:get_state { from = "ann", timeout = timeout } end)
end

for _, setting in ipairs { "state applied", "state barrier", "total flush", "tcp applied #slow",
  "tcp barrier #slow", "vsync applied #slow", "vsync barrier #slow", "vsync flush #slow" } do
  local stack, mode = setting:match "(%a+) (%a+)"

  describe("calls during a state transfer: " .. setting, function()
    for _, slow in ipairs { "ann", "cho" } do
      it("take effect once if they overlap, and are slower at " .. slow .. " #slow",
        group.seeds(function()
        local g, ended = replicas(stack, mode), 0
        g.delays[slow] = "300ms"
        for id = 1, 30 do
          g.sim:spawn(function()
            neap.sleep(id * 35 .. "ms")
            g.bob:call(nil, "add", id, { timeout = 0 })
            ended = ended + 1
          end)
        end
        g:run "400ms"
        assert(fetch(g))
        g:run "3s"
        assert.same({ 30, g.lists.bob, g.lists.bob }, { ended, g.lists.ann, g.lists.cho })
      end))

      it("name a stuck service, and release the group: " .. slow .. " #slow", function()
        local g = replicas(stack, mode)
        local cause = ("the service 'add' at %s has not finished"):format(slow)
        g.delays[slow], g[slow].state_transfer.drain_timeout = "1h", "30s"
        g:call(function() g.bob:call({ slow }, "add", 1, { timeout = "1s" }) end)
        for _, timeout in ipairs { "3s", 0 } do
          local explanation
          g.sim:spawn(function()
            neap.sleep "1s"
            neap.assert(g.bob:call(nil, "neap.look", "name", { timeout = "100ms" }))
            explanation = tostring(why.no_state(g.cho))
          end)
          local _, code, detail = fetch(g, timeout)
          assert.equal("timeout", code)
          assert.matches(cause, detail)
          assert.matches(cause, explanation)
          g:call(function() neap.assert(g.bob:call(nil, "echo", 1, { timeout = "100ms" })) end)
        end
        g:close()
      end)

      it("let an awaited service make a call at " .. slow .. " #slow", function()
        local g, answer = replicas(stack, mode), nil
        g[slow]:serve("nested", function()
          neap.sleep "100ms"
          g.bob:send("ahead of the reply", { to = slow })
          assert.matches("would wait for itself", select(3, g[slow]:get_state()))
          answer = g[slow]:call("bob", "echo", 7)
        end)
        g.sim:spawn(function() g.bob:call(slow, "nested") end)
        g:run "10ms"
        assert(fetch(g, "1s"))
        assert.equal(7, answer)
        g:close()
      end)
    end
  end)
end

describe("the plain sends of a service that a transfer awaits", function()
  for _, name in ipairs { "ann", "cho" } do
    it("wait only 1 s for a second flush at " .. name, function()
      local g = replicas("total", "flush")
      g[name]:serve("send", function()
        neap.sleep "300ms"
        return g[name]:send "x"
      end)
      g.sim:spawn(function() g.bob:call(name, "send") end)
      g.sim:spawn(function()
        neap.sleep "60ms"
        g.bob:flush_group()
      end)
      assert(fetch(g:run "10ms", "1500ms"))
      assert.matches("x", g:run "1s":received "bob")
      g:close()
    end)

    for stack, mode in ("total flush state applied"):gmatch "(%a+) (%a+)" do
      it(("do not wait for a full window at %s (%s) #slow"):format(name, stack), function()
        local g, sent, received, last = replicas(stack, mode), 0, 0, math.huge
        g.bob:on("message", function(msg)
          if received == 0 then neap.sleep "3s" end
          received = received + 1
          assert.equal(received, tonumber(msg.body))
        end)
        g[name]:serve("send", function()
          while sent < last do
            neap.assert(g[name]:send(sent + 1 .. (" "):rep(50000), { to = "bob" }))
            sent = sent + 1
          end
        end)
        g.sim:spawn(function() g.bob:call(name, "send") end)
        g:run "500ms"
        last = sent + 5
        assert(fetch(g, "1s"))
        g:run_until(function() return received == last end)
        g:close()
      end)
    end
  end
end)

describe("a state transfer in mode applied", function()
  it("answers a request that the state includes", function()
    local g, results = replicas("state", "applied"), nil
    g.delays = {}
    g.sim:set { from = "bob", to = "cho", latency = "100ms" }
    g.sim:spawn(function() results = select(4, g.bob:call(nil, "add", 1)) end)
    g:run "10ms"
    assert(fetch(g))
    g:run "1s"
    assert.same({ "skipped", "not run" }, { results.cho.code, results.cho.status })
    assert.equal("<1>", g.lists.cho)
    g:close()
  end)

  for _, name in ipairs { "ann", "cho" } do
    it("lets successive services use the whole group at " .. name .. " #slow", function()
      local g, answers = replicas("state", "applied"), 0
      g[name]:serve("nested", function()
        neap.sleep "100ms"
        neap.assert(g[name]:send("x", { rsvp = true }))
        return g[name]:call(name == "ann" and { "ann", "bob" } or nil, "echo", 1).bob.value
      end)
      g.sim:set { from = "ann", to = "cho", latency = "20ms" }
      g.sim:spawn(function()
        while true do answers = answers + neap.assert(g.bob:call(name, "nested")) end
      end)
      for pause = 10, 150, 20 do
        g:run(pause .. "ms")
        assert(fetch(g, "1s"))
      end
      assert(answers >= 7)
      g.sim:close()
    end)
  end

  it("does not run a request that the member has refused a second time", function()
    local g, runs = replicas("state", "applied"), 0
    g.sim:set { from = "bob", to = "ann", latency = "3s" }
    local results = select(4, g:call(function()
      return g.bob:call(nil, "late", 1, { timeout = "200ms" })
    end))
    g.cho:serve("late", function() runs = runs + 1 end)
    assert(fetch(g))
    g:run "1s"
    assert.same({ "refused", "unknown", 0 }, { results.cho.code, results.cho.status, runs })
    g:close()
  end)

  it("escapes control characters in the provider's reasons", function()
    local g = replicas("state", "applied")
    local state = g.ann:state_transfers()
    g.ann:on("state_request", function()
      state:send_event("state_stop", state.session.request_id, "no\27[2J\n")
    end)
    assert.equal([[no\x1b[2J\x0a]], (select(3, fetch(g))))
    g:close()
  end)

  it("waits until the provider has run the requests that the requester has", function()
    local g = replicas("state", "applied")
    g.delays = { cho = "1ms" }
    g.sim:set { from = "bob", to = "ann", latency = "4s" }
    g:call(function()
      for id = 1, 300 do
        g.bob:call(nil, "add", id, { mode = "majority" })
      end
    end)
    assert(fetch(g))
    g:run "1s"
    assert.same({ g.lists.bob, g.lists.bob }, { g.lists.ann, g.lists.cho })
    g:close()
  end)
end)

it("a joiner gets the reply of a member that is two views behind", function()
  local g, result = replicas("total", "flush"), nil
  g.cho:on("state", function() neap.sleep "3s" end)
  g.sim:spawn(function() assert(g.cho:get_state()) end)
  g:run "100ms"
  g.sim:spawn(function() g.bob:flush_group() end)
  g:run "100ms":join("dan", { stack = "total" }):run_until(function() return g.dan:view() end)
  assert.equal(3, #g.cho:view().members)
  g.sim:spawn(function() result = g.dan:call("cho", "echo", 7, { timeout = 0 }) end)
  g:run "10s"
  assert.equal(7, result)
  g:close()
end)

it("get_state fails if its provider leaves before the request reaches the layer", function()
  local g = replicas("state", "applied")
  local _, code = g:call(function()
    g.sim:inject_view("cho", { "cho" })
    return g.cho:get_state { from = "ann" }
  end)
  assert.equal("not a member", code)
  g:close()
end)

for index, hide in ipairs {
  function(self, m) return self:wrap(m) end,
  function(self, m) return self:new { body = self:pack(m), loopback = true } end,
} do
  it("a skipped request gets a reply if a layer has packed it, in way " .. index, function()
    local packer = neap.layer("packer" .. index) {
      doc = "Sends each multicast inside another.",
      headers = { id = 3420 + index },
      each_down = function(self, m) self:pass_down(m.to and m or self:put(hide(self, m), {})) end,
      each_up = function(self, m)
        if self:get(m) then self:unwrap(m) end
        self:pass_up(m)
      end,
    }
    local g, code = replicas(neap.stack(function(s)
      return s.extend("state", { s.before("state_transfer", packer {}) })
    end), "applied"), nil
    g.sim:set { from = "bob", to = "cho", latency = "30ms" }
    g.sim:spawn(function() code = select(2, g.bob:call(nil, "echo", 1)) end)
    assert(fetch(g:run "2ms"))
    g:run "1s"
    assert.equal("skipped", code)
    g:close()
  end)
end
