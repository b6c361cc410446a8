-- Test cases and helpers shared by the two flow control layers, ufc and mfc.
--
--     for _, case in ipairs(credits.cases "ufc") do it(case.title, case.run) end

local assert = require "luassert"
local group = require "support.group"
local neap = require "neap"

local credits = { body = ("x"):rep(10000) }
local BODY = credits.body
local LOST_BODY = ("?"):rep(#BODY)

neap.layer "losing_credits" {
  doc = "Makes LOST_BODY unreliable after it has cost credits, so that they are lost with it.",
  down = function(self, batch)
    for m in batch:each() do
      if m.body == LOST_BODY then self:mark(m, { reliable = false }) end
      self:pass_down(m)
    end
  end,
}

local LOSING = neap.stack(function(s)
  return s.extend("lan", { s.after("mfc", s.losing_credits {}) })
end)

--- Creates a group whose retransmission windows are so large that only credits limit a sender.
local function members(layer, options)
  options = options or {}
  options.with = options.with or {}
  for _, carrier in ipairs { "unicast", "nakack" } do
    local settings = options.with[carrier] or {}
    settings.window_bytes, settings.window_messages = "32MB", 65536
    options.with[carrier] = settings
  end
  options.with[layer] = options.with[layer] or {}
  options.with[layer].max_credits = options.with[layer].max_credits or "100KB"
  return group.new(options)
end

--- Sends from ann until a send would block. Returns the number of messages accepted.
local function fill(g, to, body)
  local sent = 0
  while g.ann:send(body or BODY, { to = to, block = false }) do
    sent = sent + 1
    assert(sent < 100000, "flow control never blocked the sender")
  end
  return sent
end

--- Blocks a member's message callback. Returns a function release(count) that lets `count`
--- callbacks finish (default: all).
local function hold(g, name)
  local free = 0
  g[name]:on("message", function(msg)
    while free == 0 do neap.sleep "1ms" end
    free = free - 1
    table.insert(g.bodies[name], msg.body)
  end)
  return function(count) free = count or 1e9 end
end

-- Sets the retransmission mode of unicast and nakack in the stack overrides `with`.
local function modes(with, mode)
  with.unicast, with.nakack = { retransmission = mode }, { retransmission = mode }
  return with
end

credits.members, credits.fill, credits.hold = members, fill, hold

--- Returns the test cases for `layer` ("ufc" or "mfc") as a list of { title, run }.
function credits.cases(layer)
  local to = layer == "ufc" and "bob" or nil
  local cases = {}
  local function case(title, run) cases[#cases + 1] = { title = title, run = run } end

  case("blocks after max_credits and resumes as the receiver consumes messages", function()
    local g = members(layer)
    local release = hold(g, "bob")
    assert.equal(10, fill(g, to))
    g.sim:run "1s"
    assert.equal(0, fill(g, to)) -- The messages have arrived but are not consumed yet.
    assert.equal(100000, g.bob.stack[layer].unapplied_bytes.bytes)
    release(1)
    g.sim:run "100ms"
    assert.equal(0, fill(g, to)) -- Credits are replenished only once an eighth is consumed.
    release(1)
    g.sim:run "100ms"
    assert.equal(2, fill(g, to))
    release()
    g.sim:settle()
    assert.equal(12, #g.bodies.bob)
    assert.equal(0, g.bob.stack[layer].unapplied_bytes.bytes)
  end)

  case("resumes a blocked send when credits arrive", function()
    local g = members(layer, { loss = 0.1 })
    local done = 0
    g.sim:spawn(function()
      for _ = 1, 100 do
        assert(g.ann:send(BODY, { to = to }))
        done = done + 1
      end
    end)
    g.sim:settle()
    assert.equal(100, done)
    assert.equal(100, #g.bodies.bob)
    assert.is_true(g.ann.stack[layer].blocked > 0)
    assert.equal(0, g.ann.stack[layer].credit_requests_sent)
  end)

  case("charges no credits for empty messages or unicasts to oneself", function()
    local g = members(layer)
    hold(g, "bob")
    for _ = 1, 1000 do assert(g.ann:send("", { to = to, block = false })) end
    if layer == "ufc" then
      for _ = 1, 100 do assert(g.ann:send(BODY, { to = "ann", block = false })) end
    end
    assert.equal(10, fill(g, to))
  end)

  case("accepts a message larger than max_credits and replenishes its credits", function()
    group.each_seed(20, function(seed)
      local g = members(layer, { seed = seed, loss = seed % 3 == 0 and 0.05 or 0,
        with = modes({}, seed % 2 == 0 and "nak" or "ack") })
      g:call(function()
        for _ = 1, 5 do assert(g.ann:send(("x"):rep(1000000), { to = to })) end
      end)
      g:quiesce()
      assert.equal(5, #g.bodies.bob)
      local bound = fill(g, to)
      assert.is_true(bound >= 4 and bound <= 10, tostring(bound))
    end)
  end)

  case("fails a blocked send when the channel closes", function()
    local g = members(layer)
    hold(g, "bob")
    fill(g, to)
    local ended
    g.sim:spawn(function() ended = { g.ann:send(BODY, { to = to }) } end)
    g.sim:run "1s"
    assert.is_nil(ended)
    g.ann:close()
    g.sim:run "1ms"
    assert.same({ nil, "closed", "the channel is closed" }, ended)
  end)

  case("unblocks the sender when a view excludes the slow member", function()
    local g = members(layer, { with = { fd_all = { timeout = "4s", interval = "1s" } } })
    g.sim:pause "cho"
    fill(g, layer == "ufc" and "cho" or nil)
    local ok, code, at
    g.sim:spawn(function()
      ok, code = g.ann:send(BODY, { to = layer == "ufc" and "cho" or nil })
      at = g.sim:now()
    end)
    g.sim:run "1s"
    assert.is_nil(at)
    g.sim:kill("cho", { silent = true })
    local view
    g.ann:on("view", function() view = g.sim:now() end)
    g.sim:run "20s"
    assert.equal(2, #g.ann:view().members)
    assert.is_true(at - view < 100e6)
    if layer == "ufc" then
      assert.is_nil(ok)
      assert.truthy(code == "not a member" or code == "left", tostring(code))
    else
      assert.is_true(ok)
    end
    assert.is_true(fill(g, to) > 0)
  end)

  case("needs no credit requests for any message size", function()
    for _, size in ipairs { 20000, 33334, 49999, 50001, 66000, 99999, 150000 } do
      local g = members(layer, { with = { frag = { frag_size = "7KB" } } })
      g:call(function()
        for _ = 1, 20 do assert(g.ann:send(("x"):rep(size), { to = to })) end
      end)
      g.sim:settle()
      assert.equal(20, #g.bodies.bob)
      assert.equal(0, g.ann.stack[layer].credit_requests_sent, size)
    end
  end)

  case("recovers lost credits after max_block_time", function()
    local g = members(layer, { stack = LOSING, with = { [layer] = { max_block_time = "2s" } } })
    g.sim:cut { from = "ann", to = "bob" }
    for _ = 1, 10 do g.ann:send(LOST_BODY, { to = to, block = false }) end
    g.sim:run "5ms"
    g.sim:heal()
    local at
    local since = g.sim:now()
    g.sim:spawn(function()
      assert(g.ann:send(BODY, { to = to }))
      at = (g.sim:now() - since) / 1e9
    end)
    g.sim:run "1900ms"
    assert.is_nil(at)
    g.sim:run "1s"
    assert.is_true(at >= 2 and at < 2.1)
    assert.is_true(g.ann.stack[layer].credit_requests_sent >= 1)
    g.sim:settle()
    assert.is_true(fill(g, to) >= 5)
  end)

  case("grants no requested credits for messages that are not consumed yet", function()
    local g = members(layer, { with = { [layer] = { max_block_time = "1s" } } })
    hold(g, "bob")
    fill(g, to)
    g.sim:run "10s"
    assert.is_true(g.bob.stack[layer].credit_requests_received > 0)
    assert.equal(0, fill(g, to))
    assert.equal(100000, g.bob.stack[layer].unapplied_bytes.bytes)
  end)

  case("applies an increase or decrease of max_credits immediately", function()
    local g = members(layer)
    local release = hold(g, "bob")
    assert.equal(10, fill(g, to))
    local sent = false
    g.sim:spawn(function() sent = g.ann:send(BODY, { to = to }) end)
    g.sim:run "100ms"
    assert.is_false(sent)
    for _, name in ipairs(g.names) do g[name].stack[layer].max_credits = "200KB" end
    g.sim:run "1ms"
    assert.is_true(sent)
    assert.equal(9, fill(g, to))
    for _, name in ipairs(g.names) do g[name].stack[layer].max_credits = "50KB" end
    release()
    g.sim:settle()
    assert.equal(20, #g.bodies.bob)
    local now = fill(g, to)
    assert.is_true(now >= 2 and now <= 5, tostring(now))
  end)

  case("starts a joiner with full credits", function()
    local g = members(layer)
    hold(g, "bob")
    fill(g, to)
    g:join("dee", { with = { [layer] = { max_credits = "100KB" } } })
    g.sim:run "2s"
    assert.equal(4, #g.ann:view().members)
    if layer == "ufc" then assert.equal(10, fill(g, "dee")) end
    assert.equal(0, fill(g, to)) -- bob's callback is still blocked.
    assert.is_true(g.ann.stack[layer]:credits():get("dee").remaining >= 0)
  end)

  case("bounds the bytes queued for a slow application", function()
    group.each_seed(5, function(seed)
      local g = members(layer, { seed = seed, loss = 0.1 })
      g.bob:on("message", function(msg)
        neap.sleep "3ms"
        table.insert(g.bodies.bob, msg.body)
      end)
      for _, from in ipairs { "ann", "cho" } do
        g.sim:spawn(function()
          for _ = 1, 60 do assert(g[from]:send(BODY, { to = to })) end
        end)
      end
      for _ = 1, 600 do
        g.sim:run "1ms"
        -- Each sender has its credits, and as many again for messages buffered behind a gap.
        assert.is_true(g.bob.stack[layer].unapplied_bytes.bytes <= 2 * 200000)
      end
      g.sim:settle()
      assert.equal(120, #g.bodies.bob)
    end)
  end)

  for _, mode in ipairs { "nak", "ack" } do
    case("recovers from permanent loss of credits and credit requests: " .. mode, function()
      local stack = neap.stack(function(s)
        return s.extend("lan",
          { "Drops credit messages.", s.before("gms", s.drop {
          declare_breaks = false,
          when = "layer=" .. layer .. " direction=up probability=0.4" }) })
      end)
      group.each_seed(20, function(seed)
        local g = members(layer, { seed = seed, stack = stack, with = modes(
          { [layer] = { max_credits = "100KB", max_block_time = "100ms" } }, mode) })
        g:call(function()
          for _ = 1, 60 do assert(g.ann:send(BODY, { to = to })) end
        end)
        g.sim:run "10s"
        assert.equal(60, #g.bodies.bob)
        assert.is_true(g.ann.drop.dropped + g.bob.drop.dropped > 0)
      end)
    end)

    case("does not starve other senders while one sender's callback blocks: " .. mode, function()
      group.each_seed(20, function(seed)
        local g = members(layer, { seed = seed, loss = 0.05, with = modes({}, mode) })
        local received = { ann = 0, cho = 0 }
        g.bob:on("message", function(msg)
          received[msg.from] = received[msg.from] + 1
          if msg.from == "ann" then neap.sleep "1h" end
        end)
        g.sim:spawn(function()
          while g.ann:is_open() do g.ann:send(BODY, { to = to }) end
        end)
        g:call(function()
          for _ = 1, 60 do assert(g.cho:send(BODY, { to = to })) end
        end)
        g.sim:run "5s"
        assert.same({ ann = 1, cho = 60 }, received)
      end)
    end)

    case("does not starve senders when the receiver replies to every message: " .. mode, function()
      group.each_seed(20, function(seed)
        local g = members(layer, { seed = seed, loss = 0.05, with = modes({}, mode) })
        local received = { ann = 0, bob = 0, cho = 0 }
        g.bob:on("message", function(msg) -- Replies to every message from another member.
          received[msg.from] = received[msg.from] + 1
          if msg.from ~= "bob" then g.bob:send(BODY, { to = to and msg.from }) end
        end)
        for _, from in ipairs { "ann", "cho" } do
          g.sim:spawn(function()
            for _ = 1, 60 do assert(g[from]:send(BODY, { to = to })) end
          end)
        end
        g.sim:run "20s"
        assert.equal(60, received.ann)
        assert.equal(60, received.cho)
      end)
    end)

    case("blocks only the traffic addressed to a paused receiver: " .. mode, function()
      group.each_seed(20, function(seed)
        local g = members(layer, { seed = seed, with = modes(
          { fd_all = { timeout = "5s", interval = "1s" } }, mode) })
        g.sim:pause "bob"
        local freed
        g.sim:spawn(function()
          for n = 1, 30 do
            local ok = g.ann:send(BODY, { to = to })
            if n > 15 then freed = { ok = ok, at = g.sim:now() } end
          end
        end)
        g.sim:run "1s"
        assert.is_nil(freed)
        g:call(function() -- Unicasts between the other members still flow.
          for _ = 1, 60 do assert(g.ann:send(BODY, { to = "cho" })) end
          for _ = 1, 60 do assert(g.cho:send(BODY, { to = "ann" })) end
        end)
        local view
        g.ann:on("view", function() view = view or g.sim:now() end)
        g.sim:run "20s"
        assert.is_true(freed.at >= view)
        assert.equal(layer == "mfc" or nil, freed.ok)
      end)
    end)
  end

  case("restores full credits on unblock() and caps later replenishments", function()
    local g = members(layer)
    local release = hold(g, "bob")
    fill(g, to)
    g.sim:run "10ms"
    assert.equal(0, g.ann.stack[layer]:credits():get("bob").remaining)
    g.ann.stack[layer]:unblock()
    assert.equal(100000, g.ann.stack[layer]:credits():get("bob").remaining)
    release()
    g.sim:settle()
    assert.equal(100000, g.ann.stack[layer]:credits():get("bob").remaining)
    assert.equal(10, fill(g, to))
  end)
  return cases
end

return credits
