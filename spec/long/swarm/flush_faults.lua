-- Faults and requests that a swarm run on the vsync or total stack adds to those of faults.lua.
--
-- flush_faults[kind](scenario, name) runs in a coroutine and may yield.

local flush_faults = {}

-- Calls a function that must return once the faults have ended. Returns true if it succeeded.
local function call(scenario, name, what, timeout, f)
  local ok, code, detail = scenario:invoke(name, what, timeout, f)
  if not ok and not scenario.EXPECTED_ERRORS[code] then
    scenario.oracle:fail("%s: unexpected error at %s: %s (%s)", what, name, tostring(code),
      tostring(detail))
  end
  return ok
end

--- Calls channel:flush_group, which must lead to a new view. Flushes may overlap.
function flush_faults.flushes(scenario, name)
  local channel = scenario.channels[name]
  if not channel:view() then return end
  local options = { timeout = scenario.rng:pick { "5ms", "3s", "2min" } }
  scenario.sim:spawn(function()
    if not channel:is_open() then return end
    local before = channel.stack.flush:status().installed
    local function flush() return channel:flush_group(options) end
    if not call(scenario, name, "flush_group", options.timeout, flush) then return end
    scenario:count "explicit flushes"
    if channel:is_open() and channel.stack.flush:status().installed == before then
      scenario.oracle:fail("flush: the call at %s returned before a new view", name)
    end
  end)
end

--- Inserts the sequencer at all members, or removes it. Changes may overlap.
function flush_faults.sequencer_changes(scenario, name)
  local channel = scenario.channels[name]
  if not channel:view() then return end
  local options = { all = true, timeout = scenario.rng:pick { "5ms", "10s", "1min" } }
  scenario.sim:spawn(function()
    if not channel:is_open() then return end
    local stack = channel.stack
    local method = scenario:has_layer(name, "sequencer") and "remove" or "insert"
    options.above = method == "insert" and "flush" or nil
    local function change() return stack[method](stack, "sequencer", options) end
    if call(scenario, name, method, options.timeout, change) then
      scenario:count("layer changes, group-wide " .. method)
    end
  end)
end

-- Layers without a header, and the layers above which they can go; nil stands for any.
local LOCAL_LAYERS = {
  { "passing" }, { "counting" }, { "check_sync", "state_transfer" },
  { "check_total", "state_transfer" }, { "delay", "transport", { up = "3ms", down = "1ms" } },
}

-- A stack can have 32 layers. This leaves room for a sequencer and for a replacement.
local MAX_LAYERS = 30

--- Inserts, replaces or removes a layer without a header at the member alone.
function flush_faults.local_layer_changes(scenario, name)
  local plan, rng, stack = scenario.plan, scenario.rng, scenario.channels[name].stack
  local layer, above, settings = unpack(rng:pick(LOCAL_LAYERS))
  above = above or rng:pick(stack:layers())
  if above == "transport" or above == plan.transport then above = plan.lowest_layer end
  local definition, method = { layer }, "insert"
  for key, value in pairs(settings or {}) do definition[key] = value end
  local arguments = { definition, { above = above } }
  if scenario:has_layer(name, layer) then
    method = rng:pick { "remove", "replace" }
    arguments = { layer, method == "replace" and definition or nil }
  end
  if method == "insert" and #stack:layers() >= MAX_LAYERS then return end
  local ok, code, detail = stack[method](stack, unpack(arguments))
  if not ok then
    if tostring(detail):find "try again" or tostring(detail):find "breakpoint" then return end
    return scenario.oracle:fail("%s: %s at %s: %s (%s)", method, layer, name, code, detail)
  end
  scenario:on_fault("layer changes, local " .. method, ("%s at %s"):format(layer, name))
end

-- Drops the member's packets to some of the others, but not to all. Returns a function that ends
-- this. Only the member's death may follow, because the group would take it for a partition.
local function mute_partly(scenario, name)
  local others, rules = {}, {}
  for _, other in ipairs(scenario:alive()) do
    if other ~= name then others[#others + 1] = other end
  end
  for index = 1, scenario.rng:between(1, #others - 1) do
    local other = table.remove(others, scenario.rng:between(1, #others))
    rules[index] = scenario.sim:drop { from = name, to = other }
  end
  return function()
    for _, rule in ipairs(rules) do scenario.sim:clear(rule) end
  end
end

-- Crashes the member after `ms` milliseconds, or at once if that is nil, and usually restarts it.
local function crash(scenario, name, ms, unmute)
  local channel = scenario.channels[name]
  if not ms then scenario:crash(name) end
  scenario:spawn_fault(function()
    scenario:sleep(ms or 0)
    local is_due = ms and scenario.channels[name] == channel and scenario:is_alive(name)
    if is_due then scenario:crash(name) end
    if unmute then
      scenario:sleep(0.5)
      unmute()
    end
    if (is_due or not ms) and scenario.rng:chance(0.8) then scenario:restart(name) end
  end)
end

--- Crashes a member whose last multicasts reach only some of the others, who must forward them.
function flush_faults.partial_crashes(scenario, name)
  if not scenario:can_crash(name) or scenario.paused[name] then return end
  scenario:on_fault("kills with multicasts that reach only some", name)
  local unmute = mute_partly(scenario, name)
  scenario:send_burst(name)
  scenario:send_burst(name)
  crash(scenario, name, scenario.rng:pick { 0.5, 5, 50 }, unmute)
end

-- The messages at which faults strike, each with the fault or request that causes it to be sent.
-- FETCH and FORWARD are listed twice, because their cause does not always lead to them.
local POINTS = {
  { "flush", "report" }, { "flush", "ready" }, { "flush", "request", "flushes" },
  { "flush", "fetch", "partial_crashes" }, { "flush", "forward", "partial_crashes" },
  { "flush", "fetch", "partial_crashes" }, { "flush", "forward", "partial_crashes" },
  { "flush", "stable", "traffic" }, { "flush", "quiesced", "sequencer_changes" },
  { "sequencer", "order", "traffic" }, { "sequencer", "order", "partial_crashes" },
}

local MOMENTS = { "before sending", "after sending", "after sending to some", "before receiving",
  "after receiving" }

local function strike(scenario, name, kind, moment)
  local rng = scenario.rng
  if scenario.plan.has.long_partitions and not scenario.is_cut and rng:chance(0.5) then
    scenario:on_fault("partitions at " .. kind:upper(), name)
    scenario.is_cut = true
    scenario:partition()
    return scenario:spawn_fault(function()
      scenario:sleep(rng:pick { 0.5, 1.5, 2.5 } * scenario.plan.failure_seconds * 1000)
      scenario:heal()
      scenario.is_cut = false
    end)
  end
  if not scenario:can_crash(name) then return end
  scenario:on_fault(("kills at %s, %s"):format(kind:upper(), moment), name)
  scenario:count("kills at " .. kind:upper())
  crash(scenario, name, moment:find "^after" and 0.001 or nil,
    moment == "after sending to some" and mute_partly(scenario, name) or nil)
end

--- Provokes a message of the flush or sequencer layer. Crashes a member that sends or receives it,
--- or partitions the network at that moment.
function flush_faults.flush_points(scenario, name)
  local rng, sim = scenario.rng, scenario.sim
  local layer, kind, cause = unpack(rng:pick(POINTS))
  if not scenario:has_layer(name, layer) then return end
  if cause == "sequencer_changes" and not scenario.plan.has[cause] then return end
  local moment, remaining = rng:pick(MOMENTS), rng:between(1, cause and 1 or 4)
  local is_sent = moment:find "sending"
  local id = sim:stop_when { header = layer, type = kind,
    layer = is_sent and scenario.plan.transport or layer, direction = is_sent and "down" or "up" }
  scenario.breakpoints[id] = function(member)
    remaining = remaining - 1
    if remaining > 0 then return end
    sim:stop_clear(id)
    if not scenario.recovering then strike(scenario, member, kind, moment) end
  end
  for _, sender in ipairs(scenario:alive()) do scenario:send_burst(sender) end
  cause = cause or rng:pick { "flushes", "partial_crashes",
    scenario.plan.has.sequencer_changes and "sequencer_changes" or nil }
  if cause ~= "traffic" then flush_faults[cause](scenario, name) end
  for _ = 1, 10 * scenario.plan.failure_seconds do
    if remaining <= 0 or scenario.recovering then break end
    scenario:sleep(200)
  end
  if remaining > 0 then sim:stop_clear(id) end
end

return flush_faults
