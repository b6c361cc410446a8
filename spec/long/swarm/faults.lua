-- Faults and reconfigurations injected into a swarm run, in addition to random network faults.
--
-- faults[kind](scenario, name) injects one fault at the named member, or does nothing if the
-- group is not in a suitable state. It runs in a coroutine and may yield.

local faults = {}

--- Pauses the member for less than the failure detection timeout.
function faults.pauses(scenario, name)
  scenario:pause(name, scenario.rng:pick { 20, 300, 2000, 5000 })
end

--- Crashes the member and, if the plan allows it, sometimes restarts it.
function faults.crashes(scenario, name)
  if not scenario:can_crash(name) or scenario.crashed >= scenario.plan.count / 2 then return end
  scenario:crash(name)
  if scenario.plan.has.restarts and scenario.rng:chance(0.5) then
    scenario:restart(name)
  end
end

-- Messages at which a member can be made to crash, as { layer, message types... }. An item without
-- types matches all messages of its layer.
local MESSAGES = {
  { "nakack", "msg", "xmit_req", "xmit_rsp", "highest", "ack", "mode", "purged" },
  { "unicast", "data", "ack", "send_first", "xmit_req", "close", "mode", "stable", "empty", "none",
    "sync", "sync_ok", "sync_ack", "epoch" },
  { "gms", "join_req", "join_rsp", "leave_req", "leave_rsp", "view", "view_ack", "get_digest",
    "digest_rsp", "get_view" },
  { "state_transfer", "request", "digest", "chunk", "end", "refuse", "stored",
    "chunk_ack", "cancel" },
  { "stable", "vote", "stability" },
  { "rsvp", "request", "beacon", "response" },
  { "mfc", "replenish", "request" },
  { "ufc", "replenish", "request" },
  { "ping", "request", "response" },
  { "verify_suspect", "are_you_dead", "not_dead" },
  { "settings" }, { "fd_all" }, { "frag" }, { "merge" },
}

-- Number of crash breakpoints set at a time. Only the first to trigger crashes a member.
local CRASH_POINTS = 12

-- Crashes a member that is stopped at a breakpoint, before or just after it handles the message.
local function crash_at_breakpoint(scenario, name)
  local crashed = scenario.rng:chance(0.5)
  if crashed then scenario:crash(name) end
  scenario:spawn_fault(function()
    scenario:sleep(0.001)
    if not crashed then
      if not scenario:can_crash(name) then return end
      scenario:crash(name)
    end
    if scenario.rng:chance(0.5) then scenario:restart(name) end
  end)
end

--- Sets breakpoints on random message types, and crashes the member that triggers one.
function faults.crash_points(scenario)
  local rng = scenario.rng
  scenario:clear_crash_points()
  for _ = 1, CRASH_POINTS do
    local kinds, remaining = rng:pick(MESSAGES), rng:between(1, 4)
    local layer, kind = kinds[1], kinds[rng:between(2, #kinds)]
    table.insert(scenario.crash_points, scenario:set_breakpoint(layer, kind, function(name)
      remaining = remaining - 1
      if remaining > 0 then return end
      scenario:clear_crash_points()
      if not scenario:can_crash(name) then return end
      scenario:on_fault("kills at a message", ("%s at %s %s"):format(name, layer, kind or ""))
      crash_at_breakpoint(scenario, name)
    end))
  end
end

--- Pauses the member until it is excluded, so that it has to merge. Once per run.
function faults.long_pauses(scenario, name)
  if scenario.long_paused then return end
  scenario.long_paused = true
  scenario:pause(name, 1500 * scenario.plan.failure_seconds)
end

--- Resets the TCP connections between the member and all others. This must exclude nobody.
function faults.tcp_resets(scenario, name)
  scenario:on_fault("TCP resets", name)
  for _, other in ipairs(scenario:alive()) do
    if other ~= name then scenario.sim:reset { from = name, to = other } end
  end
end

--- Makes the middleboxes forget the member's connections. This must exclude nobody. Once per run,
--- because a member whose every new connection dies is unreachable.
function faults.tcp_forgotten(scenario, name)
  if scenario.is_tcp_forgotten then return end
  scenario.is_tcp_forgotten = true
  scenario:on_fault("forgotten connections", name)
  for _, other in ipairs(scenario:alive()) do
    if other ~= name then
      scenario.sim:reset { from = name, to = other, silent = true }
      scenario.sim:reset { from = other, to = name, silent = true }
    end
  end
end

-- Keeps the current cuts for a multiple of the failure detection timeout.
local function hold_cuts(scenario, multiples)
  local multiple = scenario.rng:pick(multiples)
  scenario:count(multiple < 1 and "cuts shorter than the timeout" or "cuts longer than the timeout")
  scenario:sleep(multiple * scenario.plan.failure_seconds * 1000)
end

local SHORT = { 0.001, 0.01, 0.1, 0.5 }
-- Near the timeout only some members react, which leaves overlapping views.
local ANY_LENGTH = { 0.1, 0.9, 1.1, 1.25, 1.4, 1.5, 1.7, 2, 2.5 }

local MERGE_MESSAGES = { "merge_req", "merge_rsp", "install_merge" }

-- Waits for the next merge, and at one of its messages starts traffic and injects a fault.
local function disturb_merge(scenario)
  local rng = scenario.rng
  local kind, remaining, id, fault = rng:pick(MERGE_MESSAGES), rng:between(1, 3), nil, nil
  id = scenario:set_breakpoint("gms", kind, function(name)
    remaining = remaining - 1
    if remaining > 0 then return end
    scenario.sim:stop_clear(id)
    fault = rng:pick { "partition", "partition", "pause", "traffic",
      scenario:can_crash(name) and "kill" or nil }
    scenario:on_fault("during a merge, " .. fault, ("%s at %s"):format(name, kind))
    for _, sender in ipairs(scenario:alive()) do scenario:send_burst(sender) end
    if fault == "partition" then
      scenario:partition()
    elseif fault == "kill" then
      crash_at_breakpoint(scenario, name)
    elseif fault == "pause" then
      scenario:spawn_fault(function() scenario:pause(name, rng:pick { 300, 7000, 20000 }) end)
    end
  end)
  repeat scenario:sleep(200) until fault or scenario.recovering or scenario:common_view()
  if not fault then scenario.sim:stop_clear(id) end
  if fault == "partition" then
    hold_cuts(scenario, ANY_LENGTH)
    scenario:heal()
  end
end

--- Partitions the network. With the feature long_partitions, this can outlast the failure detection
--- timeout, and one partition can turn into another.
function faults.partitions(scenario)
  local rng, has = scenario.rng, scenario.plan.has
  local lengths = has.long_partitions and ANY_LENGTH or SHORT
  local links = scenario:partition()
  hold_cuts(scenario, lengths)
  if has.flapping and rng:chance(0.5) then
    scenario:count "partitions, flapping"
    for _ = 1, rng:between(2, 6) do
      scenario:heal()
      scenario:sleep(rng:pick { 5, 100, 1000, 4000 })
      if scenario.recovering then return end
      scenario:partition(links)
      hold_cuts(scenario, rng:pick { SHORT, SHORT, lengths })
    end
  elseif has.long_partitions and rng:chance(0.3) then
    if rng:chance(0.5) then scenario:heal() end
    scenario:partition()
    hold_cuts(scenario, lengths)
  end
  scenario:heal()
  if has.merge_points then disturb_merge(scenario) end
end

--- Makes the member exclude all others although they are reachable, which leaves overlapping views.
function faults.false_exclusions(scenario, name)
  if scenario.paused[name] or not scenario.channels[name]:view() then return end
  scenario.disrupted = true
  scenario:on_fault("false exclusions", name)
  scenario.sim:inject_view(name, { name })
  if scenario.plan.has.merge_points then disturb_merge(scenario) end
end

--- Takes the member's network interface down for a while, or filters its multicasts.
function faults.interfaces(scenario, name)
  local feature = scenario.rng:pick { "up", "multicast" }
  scenario.disrupted = true
  scenario:on_fault(feature == "up" and "interfaces down" or "interfaces without multicast", name)
  scenario.offline = name
  scenario.sim:interface(name, { [feature] = false })
  hold_cuts(scenario, ANY_LENGTH)
  scenario.sim:interface(name)
  scenario.offline = nil
  scenario:log("the interface of %s is restored", name)
end

local CHANGES = {
  nakack = {
    window_bytes = { "20KB", "200KB", "4MB" }, window_messages = { 16, 256, 16384 },
    xmit_interval = { "20ms", "500ms" }, max_xmit_req_size = { 64, 1024 },
    parity = { "auto", "on", "off" },
  },
  unicast = { window_bytes = { "10KB", "4MB" }, window_messages = { 8, 1024 } },
  mfc = { max_credits = { "10KB", "200KB", "auto" } },
  ufc = { max_credits = { "10KB", "200KB", "auto" } },
  frag = { frag_size = { "1KB", "20KB", "60KB" } },
  stable = { interval = { "1s", "20s" }, max_bytes = { "50KB", "2MB" } },
  rsvp = {
    ack_on = { "reception", "completion", "delivery" }, resend_interval = { "500ms", "2s" },
    resend = { "auto", "beacon", "payload", "off" },
  },
}

-- Picks a value that the plan's transport allows. A plan with `hosts` has no IP multicast.
local function pick_value(scenario, attribute, values)
  local value, plan = scenario.rng:pick(values), scenario.plan
  local lacks_multicast = plan.hosts or plan.transport == "tcp"
  if attribute == "parity" and value == "on" and lacks_multicast then return "auto" end
  return value
end

--- Changes one attribute of the member at run time.
function faults.changes(scenario, name)
  local layers = { "nakack", "unicast", "mfc", "ufc", "frag", "stable", "rsvp" }
  local layer = scenario.rng:pick(layers)
  local attributes = {}
  for attribute in pairs(CHANGES[layer]) do attributes[#attributes + 1] = attribute end
  table.sort(attributes)
  local attribute = scenario.rng:pick(attributes)
  scenario.channels[name].stack[layer][attribute] =
    pick_value(scenario, attribute, CHANGES[layer][attribute])
end

--- Makes the member leave gracefully. Once per run.
function faults.leaves(scenario, name)
  if #scenario:alive() <= 2 or scenario.left or scenario.paused[name] then return end
  if name == scenario.plan.survivor then return end
  scenario.left = true
  scenario:on_fault("leaves", name)
  scenario.gone[name] = true
  if scenario.addresses[name] then scenario.oracle:gone(scenario.addresses[name]) end
  scenario.channels[name]:leave()
end

local function other_mode(layer) return layer.retransmission == "nak" and "ack" or "nak" end

--- Switches nakack, unicast or both between nak and ack mode. Switches sometimes overlap.
function faults.toggles(scenario, name)
  local stack = scenario.channels[name].stack
  if not scenario.channels[name]:view() then return end
  local settings, which = {}, scenario.rng:between(1, 3)
  if which ~= 2 then settings.nakack = { retransmission = other_mode(stack.nakack) } end
  if which ~= 1 then settings.unicast = { retransmission = other_mode(stack.unicast) } end
  local function toggle()
    if not scenario.channels[name]:is_open() then return end -- It was killed since the spawn.
    if scenario:set(name, settings) then scenario:count "mode switches" end
  end
  if scenario.rng:chance(0.3) then scenario.sim:spawn(toggle) else toggle() end
end

local GROUP_CHANGES = {
  { "nakack", "retransmission", { "nak", "ack" } },
  { "unicast", "retransmission", { "nak", "ack" } },
  { "unicast", "sync", { "timestamp", "handshake" } },
  { "stable", "interval", { "1s", "20s" } },
  { "rsvp", "resend", { "auto", "beacon", "payload", "off" } },
  { "nakack", "parity", { "auto", "on", "off" } },
  { "nakack", "xmit_interval", { "100ms", "500ms" } },
}

--- Changes one or two attributes atomically on all members.
function faults.group_changes(scenario, name)
  if not scenario.channels[name]:view() then return end
  local settings = {}
  for _ = 1, scenario.rng:between(1, 2) do
    local layer, attribute, values = unpack(scenario.rng:pick(GROUP_CHANGES))
    settings[layer] = settings[layer] or {}
    settings[layer][attribute] = pick_value(scenario, attribute, values)
  end
  if scenario:set(name, settings, { all = true }) then
    scenario:count "group-wide changes"
  end
end

--- Expires a unicast connection. This must not affect delivery.
function faults.expiries(scenario, name)
  local view = scenario.channels[name]:view()
  if not view then return end
  scenario.channels[name].stack.unicast:expire(scenario.rng:pick(view.addresses))
end

--- Discards the send or receive state of a unicast connection. Messages in flight may be lost or
--- duplicated; later ones must be delivered once and in order.
function faults.table_losses(scenario, name)
  local channel = scenario.channels[name]
  local view = channel:view()
  if not view then return end
  local other = scenario.rng:pick(view.addresses)
  if other == channel.address then return end
  if scenario.rng:chance(0.5) then
    scenario.oracle:on_table_loss(other, channel.address, true)
    channel.stack.unicast:drop_receiver(other)
  else
    scenario.oracle:on_table_loss(channel.address, other)
    channel.stack.unicast:drop_sender(other)
  end
  scenario:on_fault("unicast connections discarded", name)
end

--- Starts a state transfer from a random or the default provider. Transfers may overlap.
function faults.states(scenario, name)
  local channel, rng = scenario.channels[name], scenario.rng
  local view = channel:view()
  if not view or scenario.paused[name] then return end
  channel.stack.state_transfer.mode = rng:pick(scenario.plan.state_modes)
  local options = { timeout = rng:pick { "100ms", "3s", 0 } }
  if rng:chance(0.3) then options.from = rng:pick(view.addresses) end
  scenario.sim:spawn(function()
    if channel:is_open() then scenario:fetch(name, options) end -- It can be killed first.
  end)
end

--- Makes the member send a message of up to 16 MB, as long as plan.large_bytes lasts.
function faults.large_messages(scenario, name)
  local plan = scenario.plan
  local left = math.min((plan.large_bytes - scenario.large_bytes) / plan.count, 16e6)
  if left < 300e3 or not scenario.channels[name]:view() then return end
  scenario.large_size = math.floor(math.max(300e3, left * scenario.rng:pick { 0.3, 0.6, 1 }))
  scenario.large_bytes = scenario.large_bytes + scenario.large_size * plan.count
  scenario:on_fault("large messages", ("%d B from %s"):format(scenario.large_size, name))
  scenario:send_burst(name)
end

return faults
