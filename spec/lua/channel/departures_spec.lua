-- The result of a synchronous send lists the members that leave between its call and its end.

local group = require "support.group"
local neap = require "neap"

local BODY = ("x"):rep(10000)
local RSVP = { rsvp = true, timeout = 0 }

local function new_group(stack)
  return group.together { names = { "ann", "bob", "cho" }, with = { fd_all = { timeout = "3s" } },
    stack = stack }
end

local function sorted(names)
  names = { unpack(names or {}) }
  table.sort(names)
  return table.concat(names, " ")
end

local function await(sim, f)
  local result
  sim:spawn(function() result = { f() } end)
  sim:run_until(function() return result end, "5min")
  assert(result, "the call has not returned")
  return unpack(result, 1, table.maxn(result))
end

-- Each function makes the next synchronous multicast of a cut-off member wait.
local OBSTACLES = {
  credits = function(ann)
    for _ = 1, 1000 do
      ann:send(BODY, { block = false })
      neap.sleep "100us"
    end
    assert.equal("would block", select(2, ann:send(BODY, { block = false })))
  end,
  ["rsvp.max_pending"] = function(ann)
    ann.rsvp.max_pending = 1
    assert(ann:send("first", { rsvp = true, wait = false, timeout = 0 }))
  end,
  ["a flush"] = function(ann, sim)
    sim:heal()
    sim:drop { layer = "flush", to = "ann" }
    assert.is_nil((ann:flush_group { timeout = "100ms" }))
    sim:partition({ "ann" }, { "bob", "cho" })
    assert.is_nil((ann:send("x", { block = false })))
  end,
}

local CALLS = {
  send = function(ann) return ann:send(BODY, RSVP) end,
  ["wait = false"] = function(ann)
    return assert(ann:send(BODY, { rsvp = true, timeout = 0, wait = false })):wait()
  end,
  flush_sent = function(ann) return ann:flush_sent { timeout = 0 } end,
}

describe("the result of a synchronous send", function()
  for _, stack in ipairs { "lan", "tcp", "vsync", "total" } do
    for obstacle, block in pairs(OBSTACLES) do
      local has_flush = stack == "vsync" or stack == "total"
      for call, run in pairs((has_flush or obstacle ~= "a flush") and CALLS or {}) do
        it(("lists those that left during a wait for %s (%s, %s) #slow")
          :format(obstacle, stack, call),
          function()
            local m, sim = new_group(stack)
            sim:partition({ "ann" }, { "bob", "cho" })
            local ok, result = await(sim, function()
              block(m.ann, sim)
              assert.equal(3, #m.ann:view().members)
              return run(m.ann)
            end)
            assert.same({ true, "bob cho" }, { ok, sorted(result.left) })
            sim:close()
          end)
      end
    end
  end

  -- Uses up ann's only RSVP slot until the returned function is called.
  local function occupy_slot(sim, m)
    local is_held = true
    m.bob:on("message", function(msg)
      while is_held and msg.body == "first" do neap.sleep "100ms" end
    end)
    m.ann.rsvp.max_pending = 1
    assert(m.ann:send("first", { to = "bob", rsvp = true, wait = false, timeout = 0 }))
    sim:run "10ms"
    return function() is_held = false end
  end

  it("lists a member that left and was merged back during the wait", function()
    local m, sim = new_group "lan"
    local release = occupy_slot(sim, m)
    sim:spawn(function()
      sim:partition({ "ann", "bob" }, { "cho" })
      neap.sleep "20s"
      sim:heal()
      repeat neap.sleep "1s" until m.ann:view().merged
      release()
    end)
    local ok, result = await(sim, function() return CALLS.send(m.ann) end)
    local all = { "ann", "bob", "cho" }
    assert.same({ true, { acked = all, left = { "cho" }, split = { "cho" } } }, { ok, result })
    assert.same({ true, { acked = all, left = {} } },
      { await(sim, function() return CALLS.send(m.ann) end) })
    sim:close()
  end)

  it("lists those that left before it timed out in the queue", function()
    local m, sim = new_group "lan"
    occupy_slot(sim, m)
    sim:kill "cho"
    local _, code, result = await(sim, function()
      return m.ann:send("x", { rsvp = true, timeout = "20s" })
    end)
    assert.same({ "timeout", "ann bob", "cho", false },
      { code, sorted(result.missing), sorted(result.left), result.sent })
    sim:close()
  end)

  it("lists those that left before handle:wait timed out or the channel closed", function()
    local m, sim = new_group "lan"
    occupy_slot(sim, m)
    m.ann.rsvp.max_pending = 2
    sim:kill "cho"
    local handle = m.ann:send("first", { rsvp = true, wait = false, timeout = 0 })
    local so_far = { acked = { "ann" }, missing = { "bob" }, left = { "cho" } }
    assert.same({ nil, "timeout", so_far }, { await(sim, function() return handle:wait "20s" end) })
    m.ann:close()
    assert.same({ nil, "closed", so_far }, { handle:wait() })
    sim:close()
  end)

  for _, stack in ipairs { "vsync", "total" } do
    it(("lists those of a callback's view that have left (%s)"):format(stack), function()
      local m, sim = new_group(stack)
      local handle
      m.ann:on("message", function(msg)
        if msg.body ~= "slow" then return end
        repeat neap.sleep "100ms" until m.ann.gms.members == 2
        assert.equal(3, #m.ann:view().members)
        handle = m.ann:send("x", { rsvp = true, wait = false })
      end)
      m.bob:send "slow"
      sim:run "100ms"
      sim:kill "cho"
      sim:run_until(function() return handle end, "1min")
      local ok, result = await(sim, function() return handle:wait() end)
      result.acked = sorted(result.acked)
      assert.same({ true, { acked = "ann bob", left = { "cho" } } }, { ok, result })
      sim:close()
    end)
  end

  it("lists those that left while a layer above rsvp held the message", function()
    local m, sim = new_group(neap.stack(function(s)
      return s.extend("lan", { s.before("rsvp", s.delay {}) })
    end))
    m.ann.delay.down = "20s"
    local unicast = m.ann:send("x", { to = "cho", rsvp = true, wait = false, timeout = 0 })
    sim:kill "cho"
    assert.same({ true, { acked = { "ann", "bob" }, left = { "cho" } } },
      { await(sim, function() return CALLS.send(m.ann) end) })
    assert.same({ nil, "left", { acked = {}, left = { "cho" }, missing = {} } },
      { await(sim, function() return unicast:wait() end) })
    sim:close()
  end)

  it("omits a member that left after it had acknowledged", function()
    local m, sim = new_group "lan"
    local release = occupy_slot(sim, m)
    m.ann.rsvp.max_pending = 2
    local handle = m.ann:send("first", { rsvp = true, wait = false, timeout = 0 })
    sim:run "1s"
    sim:kill "cho"
    sim:run "20s"
    release()
    assert.same({ true, { acked = { "ann", "cho", "bob" }, left = {} } },
      { await(sim, function() return handle:wait() end) })
    sim:close()
  end)
end)
