-- Faults and reconfigurations injected into a swarm run, in addition to random network faults.
--
-- faults[kind](scenario, name) injects one fault at the named member, or does nothing if the
-- group is not in a suitable state. It runs in a coroutine and may yield.

local faults = {}

--- Pauses the member for less than the failure detection timeout.
function faults.pauses(scenario, name)
  if scenario.paused[name] or not scenario:common_view() then return end
  scenario.paused[name] = true
  scenario.sim:pause(name)
  scenario:sleep(scenario.rng:pick { 20, 300, 2000, 5000 })
  if scenario:is_alive(name) then scenario.sim:resume(name) end
  scenario.paused[name] = nil
end

--- Crashes the member and, if the plan allows it, sometimes restarts it.
function faults.crashes(scenario, name)
  if not scenario:can_crash(name) or scenario.crashed >= scenario.plan.count / 2 then return end
  scenario:crash(name)
  if scenario.plan.has.restarts and scenario.rng:chance(0.5) then
    scenario:restart(name, scenario.rng)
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
  { "settings" }, { "fd_all" }, { "frag" },
}

-- Number of crash breakpoints set at a time. Only the first to trigger crashes a member.
local CRASH_POINTS = 12

--- Sets breakpoints on random message types. The member that triggers one crashes just before or
--- just after it sends or receives that message.
function faults.crash_points(scenario)
  local crash_rng = scenario.plan.crash_rng
  if scenario.recovering or not scenario:common_view() then return end
  scenario:clear_crash_points()
  for _ = 1, CRASH_POINTS do
    local kinds = crash_rng:pick(MESSAGES)
    local layer, on_send = kinds[1], crash_rng:chance(0.5)
    if layer ~= "state_transfer" or scenario.plan.has.states then
      local breakpoint = scenario.sim:stop_when { header = layer,
        type = #kinds > 1 and kinds[crash_rng:between(2, #kinds)] or nil,
        layer = on_send and "udp" or layer, direction = on_send and "down" or "up" }
      scenario.crash_points[breakpoint] = { left = crash_rng:between(1, 4),
        after = crash_rng:chance(0.5) }
    end
  end
end

--- Pauses the member until it is excluded, so that it rejoins with a new address. Once per run.
function faults.long_pauses(scenario, name)
  if scenario.paused[name] or #scenario:alive() <= 2 or scenario.long_paused
    or not scenario:common_view() then
    return
  end
  scenario.long_paused, scenario.paused[name] = true, true
  scenario.sim:pause(name)
  scenario:sleep(18000)
  if scenario:is_alive(name) then scenario.sim:resume(name) end
  scenario.paused[name] = nil
end

--- Partitions the network, too briefly for any member to be excluded. Skipped during a join,
--- because an isolated joiner would start a second group that might never merge.
function faults.partitions(scenario)
  if not scenario:common_view() then return end
  scenario.partitioned = true
  local sides = { {}, {} }
  for _, name in ipairs(scenario:alive()) do table.insert(scenario.rng:pick(sides), name) end
  scenario.sim:partition(sides[1], sides[2])
  scenario:sleep(scenario.rng:pick { 10, 100, 1000 })
  scenario.sim:heal()
  scenario.partitioned = false
  scenario:sleep(3000)
end

local CHANGES = {
  nakack = {
    window_bytes = { "20KB", "200KB", "4MB" }, window_messages = { 16, 256, 16384 },
    xmit_interval = { "20ms", "500ms" }, max_xmit_req_size = { 64, 1024 },
  },
  unicast = { window_bytes = { "10KB", "4MB" }, window_messages = { 8, 1024 } },
  mfc = { max_credits = { "10KB", "200KB", "4MB" } },
  ufc = { max_credits = { "10KB", "200KB", "4MB" } },
  frag = { frag_size = { "1KB", "20KB", "60KB" } },
  stable = { interval = { "1s", "20s" }, max_bytes = { "50KB", "2MB" } },
  rsvp = {
    ack_on = { "reception", "completion", "delivery" }, resend_interval = { "500ms", "2s" },
    resend = { "auto", "beacon", "payload", "off" },
  },
}

--- Changes one attribute of the member at run time.
function faults.changes(scenario, name)
  local layers = { "nakack", "unicast", "mfc", "ufc", "frag", "stable", "rsvp" }
  local layer = scenario.rng:pick(layers)
  local attributes = {}
  for attribute in pairs(CHANGES[layer]) do attributes[#attributes + 1] = attribute end
  table.sort(attributes)
  local attribute = scenario.rng:pick(attributes)
  scenario.channels[name].stack[layer][attribute] = scenario.rng:pick(CHANGES[layer][attribute])
end

--- Makes the member leave gracefully. Once per run.
function faults.leaves(scenario, name)
  if #scenario:alive() <= 2 or scenario.left or scenario.paused[name] then return end
  scenario.left = true
  scenario.gone[name] = true
  if scenario.addresses[name] then scenario.oracle:gone(scenario.addresses[name]) end
  scenario.channels[name]:leave()
end

local function other_mode(layer) return layer.retransmission == "nak" and "ack" or "nak" end

-- Calls stack:set and records a violation if it fails with an unexpected error code.
local function set(scenario, name, settings, options)
  local ok, code, detail = scenario.channels[name].stack:set(settings, options)
  if not ok and code ~= "timeout" and not scenario.EXPECTED_ERRORS[code] then
    scenario.oracle:fail("set: unexpected error at %s: %s (%s)", name, tostring(code),
      tostring(detail))
  end
  return ok
end

--- Switches nakack, unicast or both between nak and ack mode. Switches sometimes overlap.
function faults.toggles(scenario, name)
  local stack = scenario.channels[name].stack
  if not scenario.channels[name]:view() then return end
  local settings, which = {}, scenario.rng:between(1, 3)
  if which ~= 2 then settings.nakack = { retransmission = other_mode(stack.nakack) } end
  if which ~= 1 then settings.unicast = { retransmission = other_mode(stack.unicast) } end
  local function toggle()
    if set(scenario, name, settings) then scenario.toggled = scenario.toggled + 1 end
  end
  if scenario.rng:chance(0.3) then scenario.sim:spawn(toggle) else toggle() end
end

local GROUP_CHANGES = {
  { "nakack", "retransmission", { "nak", "ack" } },
  { "unicast", "retransmission", { "nak", "ack" } },
  { "unicast", "sync", { "timestamp", "handshake" } },
  { "stable", "interval", { "1s", "20s" } },
  { "rsvp", "resend", { "auto", "beacon", "payload", "off" } },
  { "nakack", "xmit_interval", { "100ms", "500ms" } },
}

--- Changes one or two attributes atomically on all members.
function faults.group_changes(scenario, name)
  if not scenario.channels[name]:view() then return end
  local settings = {}
  for _ = 1, scenario.rng:between(1, 2) do
    local layer, attribute, values = unpack(scenario.rng:pick(GROUP_CHANGES))
    settings[layer] = settings[layer] or {}
    settings[layer][attribute] = scenario.rng:pick(values)
  end
  if set(scenario, name, settings, { all = true }) then
    scenario.group_sets = scenario.group_sets + 1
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
    scenario.oracle:on_table_loss(other, channel.address)
    channel.stack.unicast:drop_receiver(other)
  else
    scenario.oracle:on_table_loss(channel.address, other)
    channel.stack.unicast:drop_sender(other)
  end
  scenario.tables_lost = scenario.tables_lost + 1
end

--- Starts a state transfer from a random or the default provider. Transfers may overlap.
function faults.states(scenario, name)
  local channel, rng = scenario.channels[name], scenario.rng
  local view = channel:view()
  if not view or scenario.paused[name] then return end
  channel.stack.state_transfer.mode = rng:pick { "applied", "barrier" }
  local options = { timeout = rng:pick { "100ms", "3s", 0 } }
  if rng:chance(0.3) then options.from = rng:pick(view.addresses) end
  scenario.sim:spawn(function() scenario:fetch(name, options) end)
end

return faults
