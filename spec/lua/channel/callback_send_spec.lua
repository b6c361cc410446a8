-- Sends of a message callback into a full window.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

local PADDING = ("x"):rep(20000)

describe("a message callback that sends into a full window", function()
  local g, counts
  before_each(function()
    g, counts = group.new { stack = "lan", checking = false }, { ann = 0, bob = 0, cho = 0 }
  end)
  after_each(function() g:close() end)

  -- Makes a member check the order of the numbered messages, and pass "go" to `on_go`.
  local function receive(name, on_go, delay)
    g[name]:on("message", function(msg)
      if msg.body == "go" then return on_go() end
      counts[name] = counts[name] + 1
      assert.equal(counts[name], tonumber(msg.body:match "^%d+"))
      if delay then neap.sleep(delay) end
    end)
  end

  local function burst(name, count, to)
    return function()
      for n = 1, count do assert.is_true(g[name]:send(n .. PADDING, { to = to })) end
    end
  end

  for _, to in ipairs { false, "cho" } do
    it(("passes the backpressure on its %s to the first sender #slow"):format(
      to and "unicasts" or "multicasts"), function()
      local sent, max_lead, max_outbox = 0, 0, 0
      receive("cho", nil, "10ms")
      g.ann:on("message", function() end)
      g.bob:on("message", function(msg)
        if msg.from == "ann" then assert(g.bob:send(msg.body, { to = to or nil })) end
        max_outbox = math.max(max_outbox, g.bob[PRIVATE].sender.outbox_bytes)
      end)
      g.sim:spawn(function()
        while sent < 2000 do
          sent = sent + 1
          assert(g.ann:send(sent .. PADDING, { to = "bob" }))
          max_lead = math.max(max_lead, sent - counts.cho)
        end
      end)
      g:run "30s"
      assert.same({ 2000, 0 }, { counts.cho, max_outbox })
      assert(max_lead < 500, max_lead)
    end)
  end

  it("queues if the window waits for the callback itself #slow", function()
    for _, name in ipairs(g.names) do receive(name, burst(name, 300)) end
    g.bob:send("go", { to = "bob" })
    g:run "5s"
    assert.same({ ann = 300, bob = 300, cho = 300 }, counts)
  end)

  it("queues if two members wait for each other #slow", function()
    receive("ann", burst("ann", 300, "bob"))
    receive("bob", burst("bob", 300, "ann"))
    g.ann:send("go", { to = "bob" })
    g.bob:send("go", { to = "ann" })
    g:run "5s"
    assert.same({ ann = 300, bob = 300, cho = 0 }, counts)
  end)

  it("queues where it cannot yield", function()
    receive("ann")
    receive("bob", function() string.gsub("x", "x", burst("bob", 300, "ann")) end)
    g.ann:send("go", { to = "bob" })
    assert.equal(300, g:run "5s" and counts.ann)
  end)

  it("outlasts an outage with a full outbox #slow", function()
    receive("cho")
    receive("bob", burst("bob", 4000, "cho"))
    g.sim:pause "cho"
    g.ann:send("go", { to = "bob" })
    g:run "6s".sim:resume "cho"
    assert.equal(4000, g:run "30s" and counts.cho)
  end)

  it("raises at the memory limit, and loses nothing that it has accepted #slow", function()
    local problem, accepted = nil, 0
    g.cho:on("message", nil)
    receive("bob", function()
      problem = select(2, pcall(function()
        while assert(g.bob:send(accepted + 1 .. PADDING, { to = "cho" })) do
          accepted = accepted + 1
        end
      end))
    end)
    g.ann:send("go", { to = "bob" })
    g:run "1min"
    assert.matches("callback_send_spec.lua:%d+: send: callbacks have queued 64 MiB, which is the "
      .. "limit; they wait for cho", problem)
    receive("cho")
    assert.equal(accepted, g:run "1min" and counts.cho)
  end)

  it("returns at once with block = false", function()
    local code
    receive("ann")
    receive("bob", function()
      for n = 1, 300 do
        code = code or select(2, g.bob:send(n .. PADDING, { to = "ann", block = false }))
      end
    end)
    g.ann:send("go", { to = "bob" })
    assert.equal("would block", g:run "10ms" and code)
  end)
end)
