-- Every operation, from every kind of callback, into a full window of the same and of another
-- group. The operation ends within its limit, and what it has accepted arrives once and in order.
--
-- The callbacks are bob's, in the group "own". In the target group, zoe handles nothing until the
-- operation has returned. ann and dee provoke the callbacks.

local PRIVATE = require "neap.runtime.private"
local keys = require "neap.base.keys"
local neap = require "neap"
local seeds = require "support.seeds"

local PADDING = (" "):rep(4000)
local SLACK = 0.5 -- In seconds, as are the limits.
local DRAIN_TIMEOUT = 5 -- For get_state; the default would only take longer to simulate.
local STALL = 1 -- After which a callback's send is queued.

-- ---- Operations ---------------------------------------------------------------------------------

-- `limit` is the documented time without progress. An asynchronous operation has none, and must
-- succeed. `sends` is the number of its messages.
local OPERATIONS = {
  multicast = { sends = 1, run = function(t) return t.target:send "1" end },
  unicast = { sends = 1, to = "zoe",
    run = function(t) return t.target:send("1", { to = "zoe" }) end },
  send_batch = { sends = 3, run = function(t) return t.target:send_batch { "1", "2", "3" } end },
  put = { sends = 1, run = function(t) return t.map:put("1", true) end },
  send_without_wait = { sends = 1,
    run = function(t) return t.target:send("1", { rsvp = true, wait = false, timeout = 0 }) end },
  synchronous_send = { limit = 10,
    run = function(t) return t.target:send("1", { rsvp = true }) end },
  flush_sent = { limit = 10, run = function(t) return t.target:flush_sent() end },
  call = { limit = 5, run = function(t) return t.target:call("zoe", "echo", true) end },
  flush_group = { limit = 30, run = function(t) return t.target:flush_group() end },
  get_state = { limit = DRAIN_TIMEOUT + 1, -- With ordered delivery, a flush comes first.
    run = function(t) return t.target:get_state { from = "zoe" } end },
  leave = { limit = 2 * 25, run = function(t) return t.target:leave() end },
}

-- ---- Callbacks ----------------------------------------------------------------------------------

local function join(t, group, name, on)
  local options = { stack = t.stack, name = name, on = on or {}, with = {
    gms = { join_timeout = "50ms" }, mfc = { max_credits = "20kB" }, ufc = { max_credits = "20kB" },
    state_transfer = { drain_timeout = t.name == "get_state" and DRAIN_TIMEOUT .. "s" or nil },
  } }
  if t.map_group == group then
    local map = neap.assert(neap.eventual_map(group, options))
    return map.channel, map
  end
  options.on.message = options.on.message or function() end
  local channel = neap.assert(neap.join(group, options))
  channel:on("state", function() end)
  neap.assert(channel:get_state { from = name })
  channel:on("state_request", function() return "state" end)
  channel:serve("echo", function(value) return value end)
  return channel
end

-- Sends until the window is full.
local function fill(t, channel, to)
  for _ = 1, 1000 do
    local ok, code
    local id = "fill" .. #t.accepted
    if t.map and channel == t.map.channel and to ~= "ann" then
      ok, code = t.map:put(id, PADDING, { block = false })
    else
      ok, code = channel:send(id .. PADDING, { to = to, block = false })
    end
    if not ok then return assert.equal("would block", code) end
    if to == t.operation.to then table.insert(t.accepted, id) end
  end
  error "the window did not fill"
end

local function on_new_member(event)
  return function(t, f)
    t.bob:on(event, function(change)
      f()
      return event == "membership" and change.members or nil
    end)
    neap.spawn(join, t, "own", "dee")
  end
end

local function on_state_step(step)
  return function(t, f)
    local receiver = { chunk = function() if step == "abort" then return nil, "rejected" end end }
    receiver[step] = step ~= "progress" and f or nil
    t.bob:on("state", receiver)
    t.bob:on("error", function(text) assert.matches("has failed: rejected", text) end)
    neap.spawn(t.bob.get_state, t.bob, { from = "ann", progress = step == "progress" and f or nil })
  end
end

local function warn(t) t.bob[PRIVATE].dispatcher:warn { text = "provoked" } end

-- Each function makes bob call `f` from a callback.
local CALLBACKS = {}
for _, event in ipairs { "view", "block", "unblock", "membership", "decision" } do
  CALLBACKS[event] = on_new_member(event)
end
for _, step in ipairs { "begin", "chunk", "commit", "abort", "progress" } do
  CALLBACKS[step] = on_state_step(step)
end

function CALLBACKS.message(t, f)
  t.bob:on("message", f)
  neap.assert(t.ann:send("go", { to = "bob" }))
end

function CALLBACKS.batch(t, f)
  t.bob:on("message", nil)
  t.bob:on("batch", f)
  neap.assert(t.ann:send("go", { to = "bob" }))
end

function CALLBACKS.service(t, f)
  t.bob:serve("go", f)
  neap.spawn(t.ann.call, t.ann, "bob", "go")
end

function CALLBACKS.state(t, f)
  t.bob:on("state", f)
  neap.spawn(t.bob.get_state, t.bob, { from = "ann" })
end

function CALLBACKS.state_request(t, f)
  t.bob:on("state_request", function() return f() or "state" end)
  neap.spawn(t.ann.get_state, t.ann, { from = "bob" })
end

function CALLBACKS.writable(t, f)
  t.bob:on("writable", function(to) return to == "ann" and f() end)
  fill(t, t.bob, "ann")
end

function CALLBACKS.warning(t, f)
  t.bob:on("warning", f)
  warn(t)
end

function CALLBACKS.error(t, f)
  t.bob:on("warning", function(warning) assert(warning.text ~= "provoked", "provoked") end)
  t.bob:on("error", function(text) return assert(text:find "provoked", text) and f() end)
  warn(t)
end

function CALLBACKS.leader(_, f)
  neap.assert(neap.join("log", { stack = "raft", name = "bob", on = { leader = f },
    with = { raft = { voters = "bob" } } }))
end

local IS_ORDERED = keys.set { "message", "batch", "view", "block", "unblock" }
local IS_RESERVED_BY_MAP = keys.set { "message", "batch", "state", "state_request", "begin",
  "chunk", "commit", "abort", "progress", "view" }

-- ---- One case -----------------------------------------------------------------------------------

local function await(what, condition)
  for _ = 1, 1200 do
    if condition() then return end
    neap.sleep "100ms"
  end
  error("timed out waiting for " .. what)
end

local function form_groups(t)
  local bob_map
  t.bob, bob_map = join(t, "own", "bob")
  t.ann = join(t, "own", "ann")
  t.target, t.map = t.bob, bob_map
  if t.group ~= "own" then t.target, t.map = join(t, t.group, "bob") end
  local function receive(id) table.insert(t.received, id) end
  local function on_message(msg)
    while not t.is_open do neap.sleep "500ms" end
    receive(msg.body:match "^%S+")
  end
  local zoe_map
  t.zoe, zoe_map = join(t, t.group, "zoe", { message = not t.map and on_message or nil })
  await("the end of the flush", function()
    return not t.target.flush or t.target.flush:status().phase == "idle"
  end)
  if not zoe_map then return end
  neap.assert(zoe_map:put("ready", true, { rsvp = true })) -- The end of her fetch lifts a hold.
  zoe_map:watch(function(key) return key ~= "ready" and receive(key) end)
  t.zoe[PRIVATE].dispatcher:hold(true) -- The handlers of a map never yield.
end

local function check_outcome(t, outcome)
  local operation, took = t.operation, outcome.took
  local has_returned, ok, code, detail = unpack(outcome, 1, 4)
  if not has_returned then -- Only a membership policy cannot yield.
    assert(t.callback == "membership" and operation.limit, ok)
    return assert.matches("may yield", ok)
  end
  if operation.limit then
    assert(ok or code == "timeout" or code == "refused", ("%s: %s"):format(code, detail))
    assert(ok or detail, "a failure has no detail")
    return assert(took <= operation.limit + SLACK, ("it took %.1f s"):format(took))
  end
  assert(ok, ("%s: %s"):format(code, detail))
  local is_at_once = t.stack == "total" and t.group == "own" and IS_ORDERED[t.callback]
  assert(took <= (is_at_once and 0 or STALL + SLACK), ("it took %.1f s"):format(took))
end

local function drive(t)
  form_groups(t)
  t.sim:set { loss = t.sim.seed > 1 and 0.01 or 0 }
  local operation, outcome, has_begun = t.operation, nil, false
  local to = (operation.to or t.name == "call") and "zoe" or nil
  fill(t, t.target, to)
  CALLBACKS[t.callback](t, function()
    if has_begun then return end
    has_begun = true
    fill(t, t.target, to) -- A new view may have granted credits.
    local began = t.sim:now()
    outcome = { pcall(operation.run, t) }
    outcome.took = (t.sim:now() - began) / 1e9
  end)
  await("the callback", function() return has_begun end)
  await("the operation", function() return outcome end)
  check_outcome(t, outcome)
  if not operation.sends then return end
  assert.same({}, t.received)
  t.is_open = true
  t.zoe[PRIVATE].dispatcher:hold(false)
  for index = 1, operation.sends do table.insert(t.accepted, tostring(index)) end
  await("the messages", function() return #t.received >= #t.accepted end)
  neap.assert(t.target:flush_sent()) -- A duplicate would have arrived by then.
  assert.same(t.accepted, t.received)
end

local function run_case(stack, group, callback, name, seed)
  local t = { stack = stack, group = group, callback = callback, name = name, accepted = {},
    received = {}, operation = OPERATIONS[name], map_group = name == "put" and group }
  local sim, is_done = neap.sim { seed = seed, checking = seed > 1 }, false
  t.sim = sim
  sim:spawn(function()
    drive(t)
    is_done = true
  end)
  local ok, problem = pcall(function()
    for _ = 1, 4000 do
      if not is_done then sim:run "100ms" end
    end
    assert(is_done, "the case has not ended")
  end)
  sim:close()
  if ok then return nil end
  return ("%s from %s into the %s group on %s: %s"):format(name, callback, group, stack,
    tostring(problem))
end

local function is_possible(stack, group, callback, name)
  if stack ~= "total" and (callback == "block" or callback == "unblock") then return false end
  if group ~= "own" then return true end
  -- Only a raft stack has a leader, and it has no flow control of this kind.
  return callback ~= "leader" and not (name == "put" and IS_RESERVED_BY_MAP[callback])
end

local function run_cases(stack, group, seed)
  local failures = {}
  for _, callback in ipairs(keys.sorted(CALLBACKS)) do
    for _, name in ipairs(keys.sorted(OPERATIONS)) do
      if is_possible(stack, group, callback, name) then
        failures[#failures + 1] = run_case(stack, group, callback, name, seed)
      end
    end
  end
  assert(not failures[1], table.concat(failures, "\n"))
end

describe("a callback that meets a full window", function()
  it("queues a multicast of a state handler after a second", function()
    assert.is_nil(run_case("state", "own", "chunk", "multicast", 1))
  end)

  it("queues a unicast of an ordered handler to another group", function()
    assert.is_nil(run_case("total", "other", "message", "unicast", 1))
  end)

  for _, stack in ipairs { "state", "total" } do
    for _, group in ipairs { "own", "other" } do
      it(("ends every operation in the %s group on %s #slow"):format(group, stack), function()
        run_cases(stack, group, 1)
      end)

      it(("does so with loss in the %s group on %s #slow #heavy"):format(group, stack), function()
        seeds.each(3, function(seed) run_cases(stack, group, seed + 1) end)
      end)
    end
  end
end)
