-- Finds the reasons why one member makes no progress. All queries use this module once they have
-- determined which member they are waiting for.
--
-- The checks run from the most basic cause to the most specific: the process, the network, the
-- application, the layers, and finally the member's receive window and view. The "observer" is the
-- local channel that is waiting for the member. For a member in another process, the findings are
-- those of its reply to the snapshot's survey, if there is one.

local application = require "neap.debug.why.application"
local fault_rule = require "neap.runtime.fault_rule"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local quantity = require "neap.base.quantity"
local text = require "neap.debug.why.text"

--- One observation about a member.
---@class Finding
---@field text string
---@field try? string a suggested remedy
---@field cause? string as in neap.Answer; nil if the finding only describes progress
---@field is_likely? boolean it may explain a stall, but is listed after the definite faults
---@field age? number for how many ns the fault has lasted, or how long ago it has healed
---@field member? string the member that has the fault
---@field is_healed? boolean
---@field is_change? boolean it is a change of settings, which is listed among the healed faults

local member = {}

-- A wait is stalled after this long without progress, or after STALL_RTTS round trips if that is
-- longer. It allows for two retransmissions with the default settings.
local STALL_NS, STALL_RTTS = 1e9, 4

-- Thresholds for diagnosing a member. The values are guesses, not measurements.
local SLOW_CALLBACK_NS = 100e6 -- A callback or state handler counts as slow after this long.
local HIGH_LOSS = 0.3 -- From this loss probability on, retransmission causes noticeable delay.
local EXCLUSION_MARGIN = 1.2 -- Adds 20 % to the failure detection time for the view change.
local RECENT_JOIN_NS = 60e9 -- For this long after its join, a member may be fetching the state.
local RECENT_REJECTION_NS = 60e9 -- A misconfigured member sends a packet at least this often.

-- Explanations for the reasons that encrypt:status() reports. The argument of `text` is a key id.
local REJECTIONS = {
  plaintext = { text = "they are not encrypted",
    try = "use a stack with the encrypt layer at all members" },
  unknown_key = { text = "they are sealed with key %s, which it has not loaded",
    try = "give all members the same key file, then call encrypt:reload() or restart them" },
  bad_tag = { text = "they are forged, damaged or for another group with key %s",
    try = "check that all members use the same group name" },
}

-- Appends an observation about a member to `findings`. `cause` and `try` are as in a Finding.
local function add_fault(findings, cause, try, format, ...)
  findings[#findings + 1] = { text = format:format(...), try = try, cause = cause }
end

-- Like add_fault, for an observation that is only informative.
local function add(findings, try, format, ...) add_fault(findings, nil, try, format, ...) end

-- Like add, for something that may explain a stall but does not show that there is one.
local function add_likely(findings, try, format, ...)
  add(findings, try, format, ...)
  findings[#findings].is_likely = true
end

--- The remedy for a link that fails.
member.LINK_ADVICE = "check firewalls and routes; for multicasts, also IGMP snooping and udp.ip_ttl"

--- Describes a link that fails.
---@param missing string "packets", "multicasts" or "unicasts"
function member.describe_link(missing, from, to)
  return ("%s from %s do not reach %s"):format(missing, from, to)
end

local function check_interface(findings, snapshot, channel)
  local status = snapshot:transport_status(channel)
  if status.outage then
    add_fault(findings, "network",
      "restore the network interface; the member then recovers by itself", "%s has no network: %s",
      channel.name, status.outage)
  elseif status.multicast_blocked then
    local group = snapshot:read(channel, "udp", "group")
    add_fault(findings, "network",
      ("allow incoming UDP to %s in the host's firewall"):format(group),
      "%s receives no multicasts, not even its own", channel.name)
  elseif status.observed_address then
    add_fault(findings, "network",
      "set external_addr and external_port to an address that the gateway forwards",
      "%s cannot be reached at its advertised address %s; its packets arrive from %s", channel.name,
      status.physical_address, status.observed_address)
  end
end

-- Reports the connections of the channel's tcp layer that fail or are stalled: the one to the
-- named member, even if it is only backed up, or all if that is the channel itself.
local function check_connections(findings, snapshot, channel, name)
  for _, entry in ipairs(snapshot:inspect(channel, "tcp", "list_connections")) do
    local peer = entry.member or entry.advertised_by
    local is_relevant = peer and (name == channel.name or name == peer)
    local is_stalled = entry.blocked_for and member.is_stalled(entry.blocked_for.ns)
    if is_relevant and entry.error then
      local try = not snapshot.sim and "check that it is running, that firewalls allow TCP to that "
        .. "port, and its tcp.external_addr" or nil
      add_fault(findings, "network", try, "%s cannot connect to %s at %s: %s (for %s)",
        channel.name, peer, entry.address, entry.error, text.elapsed(entry.failing_for))
    elseif is_relevant and is_stalled or name == peer and entry.blocked_for then
      add_fault(findings, is_stalled and "network" or nil,
        is_stalled and ("check whether %s is paused or cut off"):format(peer) or nil,
        "the connection from %s to %s is backed up: %s wait, stalled for %s, %d packets dropped",
        channel.name, peer, tostring(quantity.size(entry.queued_bytes)),
        text.elapsed(entry.blocked_for), entry.dropped)
    end
    if is_relevant and entry.max_segment then
      add_fault(findings, "network", "check the MTU of the hosts and the path",
        "connections from %s to %s have kept stalling, as they do if large packets are dropped, so "
          .. "it sends segments of %d bytes", channel.name, peer, entry.max_segment)
    end
  end
end

-- Reports the packets that the channel has recently dropped because of encryption.
local function check_encryption(findings, snapshot, channel)
  -- A larger view shows that the settings are right, so the packets may be another group's.
  local is_alone = #member.view_members(channel) < 2
  if is_alone and snapshot:number(channel, snapshot:transport(channel), "bad_sealed") > 0 then
    add_fault(findings, "encryption", REJECTIONS.plaintext.try,
      "%s has dropped encrypted packets, and its stack has no encrypt layer", channel.name)
  end
  for _, rejected in ipairs(snapshot:inspect(channel, "encrypt", "status").rejected or {}) do
    local reason = REJECTIONS[rejected.reason]
    local is_fault = is_alone or rejected.reason ~= "bad_tag"
    if rejected.age.ns < RECENT_REJECTION_NS then
      add_fault(findings, is_fault and "encryption" or nil, reason.try,
        "%s drops packets from %s: %s", channel.name, rejected.from,
        reason.text:format(rejected.key_id))
    end
  end
end

-- Reports a JGroups member of the same cluster name that can never be in the channel's view.
local function check_outsider(findings, snapshot, channel)
  local status = snapshot:inspect(channel, "gms", "status")
  if not status.outsider or status.outsider_age.ns >= RECENT_REJECTION_NS then return end
  add_fault(findings, "incompatible member",
    "stop or reconfigure that JGroups member, or give it another cluster name",
    "%s drops the packets of a member with its group name: %s", channel.name, status.outsider)
end

-- Reports a Neap member of the same group name whose layers do not fit the channel's.
local function check_other_stack(findings, snapshot, channel)
  local status = snapshot:transport_status(channel)
  if not status.other_stack or status.other_stack_age.ns >= RECENT_REJECTION_NS then return end
  add_fault(findings, "incompatible member",
    "give all members the same layers; `neap check A B` compares two stacks",
    "%s refused a member %s ago: %s", channel.name, text.elapsed(status.other_stack_age),
    status.other_stack)
end

-- Reports the faults that the channel has found on the path to or from the named member, or on all
-- paths if that is the channel itself.
local function check_paths(findings, snapshot, channel, name)
  check_connections(findings, snapshot, channel, name)
  for _, path in ipairs(snapshot:inspect(channel, snapshot:transport(channel), "list_addresses")) do
    local is_relevant = name == channel.name or name == path.member
    if is_relevant and path.max_packet then
      add_fault(findings, "network",
        "correct the MTU of the hosts or the path, or set udp.max_packet",
        "large packets from %s do not reach %s (MTU mismatch), so it sends at most %d bytes",
        channel.name, path.member, path.max_packet)
    end
    local heard = is_relevant and snapshot:last_heard(channel, path.member) or {}
    local missing = heard.missing or path.multicast_blocked and "multicasts"
    if is_relevant and missing then
      add_fault(findings, "network", member.LINK_ADVICE, "%s",
        member.describe_link(missing, path.member, channel.name))
    end
  end
end

--- Reports the members to which the observer's fd_sock layer cannot connect.
---@param name? string considers only this member
---@return Finding[] findings
function member.missing_connections(snapshot, observer, name)
  local findings = {}
  for _, entry in ipairs(snapshot:inspect(observer, "fd_sock", "ring")) do
    if entry.state == "unreachable" and entry.member == (name or entry.member) then
      add(findings, nil, "at %s: no TCP connection to %s (fd_sock), so a crash is detected late",
        observer.name, entry.member)
    end
  end
  return findings
end

--- Describes when the observer's failure detector last heard from a member (name or address).
---@return string|nil text nil if the observer does not monitor that member
function member.last_heard(snapshot, observer, name)
  local heard = snapshot:last_heard(observer, name)
  if heard and heard.interval and not heard.suspected then
    return ("last heard %s ago (its heartbeat comes every %s; the coordinator monitors it)")
      :format(text.elapsed(heard.age), heard.interval)
  end
  return heard and ("last heard %s ago%s (fd_all.timeout is %s)"):format(text.elapsed(heard.age),
    heard.suspected and ", suspected" or "", snapshot:read(observer, "fd_all", "timeout"))
end

--- Returns the names in the channel's view, or an empty list if it has no view.
function member.view_members(channel)
  local view = channel:view()
  return view and view.members or {}
end

--- Returns true if the named member is in the channel's view.
function member.in_view(channel, name)
  for _, other in ipairs(member.view_members(channel)) do
    if other == name then return true end
  end
  return false
end

-- Returns an upper bound on the time to exclude a silent member, or nil without failure detection.
local function exclusion_time(snapshot, observer)
  local timeout = snapshot:number(observer, "fd_all", "timeout")
  if timeout == 0 then return nil end
  local interval = snapshot:number(observer, "fd_all", "interval") -- 0 for "auto"
  if interval == 0 or interval > timeout / 4 then interval = timeout / 4 end
  local total = timeout + interval + 2 * snapshot:number(observer, "verify_suspect", "timeout")
  return quantity.time(math.ceil(total * EXCLUSION_MARGIN / 1e9) * 1e9)
end

local function suggest_exclusion(snapshot, observer)
  local wait = snapshot.sim and exclusion_time(snapshot, observer)
  return wait and ('sim:run "%s" -- long enough to exclude it'):format(wait)
end

local function check_process(findings, snapshot, observer, name)
  local state = snapshot:stopped(name)
  if state == "paused" then
    add_fault(findings, "paused", ("sim:resume %q"):format(name),
      "%s is paused and processes no packets or timers", name)
    findings[#findings].age = 0 -- A member that stays paused is soon excluded.
  elseif state == "killed" and not member.in_view(observer, name) then
    add_fault(findings, "killed", ("join %q"):format(name), "%s was killed", name)
  elseif state == "killed" then
    add_fault(findings, "killed", suggest_exclusion(snapshot, observer),
      "%s was killed but is still in the view of %s", name, observer.name)
  end
end

--- Checks whether the simulated link between two named members is cut in either direction.
--- The text is the same for (a, b) and (b, a), so that a diagnosis lists each cut only once.
---@return Finding[] findings
function member.cuts(snapshot, a, b)
  if a > b then a, b = b, a end
  local findings, forward, backward = {}, snapshot:is_cut(a, b), snapshot:is_cut(b, a)
  if forward and backward then
    add_fault(findings, "cut", "sim:heal()", "the link between %s and %s is cut in both directions",
      a, b)
  elseif forward or backward then
    add_fault(findings, "cut", "sim:heal()",
      "the link from %s to %s is cut; the other direction works", forward and a or b,
      forward and b or a)
  end
  return findings
end

local function check_link(findings, snapshot, from, to)
  local loss = snapshot:loss(from, to)
  if loss >= HIGH_LOSS then
    add_fault(findings, "loss", ("sim:set { from = %q, to = %q, loss = 0 }"):format(from, to),
      "the link from %s to %s loses %.0f %% of its packets", from, to, loss * 100)
  end
  for _, rule in ipairs(snapshot:fault_rules(from, to)) do
    add_fault(findings, "fault rule", ("sim:clear(%d)"):format(rule.id),
      "fault rule %d, %s { %s }, matched %s", rule.id, rule.action, fault_rule.text(rule.match),
      text.count(rule.hits, "time"))
  end
end

local function check_callbacks(findings, snapshot, channel)
  for _, finding in ipairs(application.suspended(snapshot, channel, SLOW_CALLBACK_NS)) do
    table.insert(findings, finding)
  end
end

local function check_handler(findings, snapshot, channel)
  if introspect.handler(channel, "message") or introspect.handler(channel, "batch") then
    return
  end
  local count, bytes = 0, 0
  for _, inbox in ipairs(snapshot:inboxes(channel)) do
    count, bytes = count + inbox.count, bytes + inbox.bytes
  end
  if count == 0 then return end
  add_fault(findings, "no handler", ('%s:on("message", f)'):format(text.variable(channel.name)),
    "%s has no message handler: %s queued (%s)", channel.name, text.count(count, "message"),
    quantity.size(bytes))
end

-- Returns the command that clears the fault rule for which the REPL has inserted a layer, or nil.
local function suggest_clear(snapshot, channel, layer)
  local id = snapshot:live_rule(channel, layer)
  return id and ("clear(%d)"):format(id)
end

-- Reports the parameter `direction` of a discard layer if it is losing `messages`.
local function check_discard(findings, channel, layer, direction, messages)
  local loss, path = layer.read(direction), layer.name .. "." .. direction
  if loss == 0 or layer.read("dropped_" .. direction) == 0 then return end
  add_likely(findings, ("%s.%s = 0"):format(text.variable(channel.name), path),
    "layer %s of %s drops %g %% of %s (%s = %g)", layer.name, channel.name, loss * 100, messages,
    path, loss)
end

--- Reports the channel's drop, discard and delay layers that are interfering with its messages.
---@return Finding[] findings only a message that is lost for good counts as a fault
function member.injected_faults(snapshot, channel, findings)
  findings = findings or {}
  for _, layer in ipairs(snapshot:instances(channel, "drop")) do
    local dropped, has_rules = layer.read "dropped", layer.read "rules" > 0
    if dropped > 0 and (has_rules or not layer.is_repaired) then
      local try = suggest_clear(snapshot, channel, layer)
        or has_rules and ("%s.%s:clear()"):format(text.variable(channel.name), layer.name) or nil
      add_fault(findings, not layer.is_repaired and "fault rule" or nil, try,
        "layer %s of %s has dropped %s%s", layer.name, channel.name, text.count(dropped, "message"),
        layer.is_repaired and "" or ", which no layer retransmits")
      findings[#findings].is_likely = layer.is_repaired
    end
  end
  for _, layer in ipairs(snapshot:instances(channel, "discard")) do
    local from = layer.read "from"
    check_discard(findings, channel, layer, "up",
      from == "" and "its incoming messages" or "the messages from " .. from)
    check_discard(findings, channel, layer, "down", "its outgoing messages")
  end
  for _, layer in ipairs(snapshot:instances(channel, "delay")) do
    local held = layer.read "buffered_up" + layer.read "buffered_down"
    if held > 0 then
      add_likely(findings, suggest_clear(snapshot, channel, layer), "layer %s of %s holds %s",
        layer.name, channel.name, text.count(held, "message"))
    end
  end
  return findings
end

local function check_layers(findings, snapshot, channel)
  if snapshot:read(channel, "barrier", "closed") then
    local barrier = snapshot:layer_name(channel, "barrier")
    add_fault(findings, "held by layer",
      ("%s.%s:open()"):format(text.variable(channel.name), barrier),
      "the barrier of %s is closed and holds %s", channel.name,
      text.count(snapshot:number(channel, "barrier", "buffered"), "message"))
  end
  for _, layer in ipairs(snapshot:lua_layers(channel)) do
    local held, durable = layer.instance.held, layer.instance.durable
    if durable and durable.waiting > 0 then
      add_fault(findings, "held by layer", "if this lasts, check the disk of " .. channel.name,
        "layer %s of %s holds %s until the disk has synced its durable fields", layer.name,
        channel.name, text.count(durable.waiting, "message"))
    end
    if #held > 0 then
      add_fault(findings, "held by layer",
        ("trace { member = %q, layer = %q }"):format(channel.name, layer.name),
        "layer %s of %s holds %s, starting with %s", layer.name, channel.name,
        text.count(#held, "message"), text.message(held[1]))
    end
  end
end

local function check_window(findings, snapshot, channel, observer, expected_seqno)
  local sender, window = observer.name, snapshot:window(channel, observer.address)
  if not window then
    add(findings, nil, "%s has no receive window for %s", channel.name, sender)
  elseif window.unrecoverable then
    add_fault(findings, "purged",
      ("%s:close() -- then join again"):format(text.variable(channel.name)),
      "%s is missing %s#%d, which was purged and cannot be retransmitted", channel.name, sender,
      window.received + 1)
  elseif window.received < expected_seqno or window.missing > 0 then
    add(findings, nil, "%s needs %s#%d and has received %s%s", channel.name, sender, expected_seqno,
      window.received > 0 and ("up to #%d"):format(window.received) or "nothing from " .. sender,
      window.missing > 0 and (", with %d missing"):format(window.missing) or "")
  elseif window.applied < expected_seqno then
    add(findings, nil, "%s has received up to %s#%d but applied only up to #%d", channel.name,
      sender, window.received, window.applied)
  end
end

-- Only the two ends of a state transfer know about it. `channel` is nil for a remote member.
local function check_state_transfer(findings, snapshot, observer, name, channel)
  if not snapshot:layer_name(observer, "state_transfer") then return end
  local provider = channel and snapshot:inspect(channel, "state_transfer", "status").provider
    or snapshot:inspect(observer, "state_transfer", "status").requester == name and observer.name
  local arrival = snapshot:last_record(observer, "view", function(record)
    return record.event == "arrival" and record.peer == name
  end)
  -- The coordinator is the default provider, so it would know of a transfer.
  local may_be_fetching = not channel and arrival and arrival.age < RECENT_JOIN_NS
    and arrival.by ~= observer.name
  local advice = "wait for the transfer, or give synchronous sends a longer timeout"
  if channel and snapshot:read(channel, "state_transfer", "backpressure") then
    advice = "wait for the transfer, or raise state_transfer.max_buffered_bytes at " .. name
  end
  if provider then
    add_fault(findings, "state transfer", advice,
      "%s is fetching the state from %s and delivers no multicasts until it has it", name, provider)
  elseif channel and snapshot:read(channel, "state_transfer", "paused") then
    add_fault(findings, "state transfer", advice,
      "%s delivers no multicasts until it has read its state for %s", name,
      snapshot:inspect(channel, "state_transfer", "status").requester)
  elseif may_be_fetching then
    add(findings, nil,
      "%s joined recently; if it is still fetching the state, its acks wait for that", name)
  end
end

-- Returns the receiver for which congestion control queues the sender's multicasts. Returns nil
-- unless both it and the given one (a name or address) answer probes, so that the queue drains.
local function slowest_receiver(snapshot, sender, receiver)
  local target = snapshot:window(sender, receiver)
  if not target or not target.congestion or target.congestion.silent_for then return nil end
  for _, window in ipairs(snapshot:inspect(sender, "nakack", "windows")) do
    local path = window.congestion
    if path and path.waiting then return not path.silent_for and window.member or nil end
  end
  return nil
end

--- Returns for how many ns a receiver has owed a sender an answer, or nil if it owes none. In nak
--- mode, it does so only after a congestion probe or a request for acks.
---@param own table the sender's record in its nakack:windows()
---@param window table the receiver's record there
function member.overdue_for(own, window)
  local asked_for = own.mode == "ack" and window.stalled_for
    or (window.congestion or {}).silent_for or own.acks_requested_for
  if not (asked_for and window.stalled_for) then return nil end
  return math.min(tonumber(asked_for.ns), tonumber(window.stalled_for.ns))
end

--- Describes how far a receiver has acknowledged the multicasts of a sender.
---@param window table the receiver's record in the sender's nakack:windows()
---@return string text
function member.ack_progress(snapshot, sender, window)
  local line = ("%s has acknowledged up to #%d"):format(window.member, window.acked)
  if slowest_receiver(snapshot, sender, window.member_address) then return line end
  local age = member.overdue_for(snapshot:window(sender, sender.address), window)
  return ("%s, with no progress for %s"):format(line, text.elapsed(age or window.stalled_for or 0))
end

local function check_view(findings, observer, channel)
  local expected, actual = observer:view(), channel:view()
  if observer.raft then return end -- Each member is alone in its view.
  if not actual then
    add(findings, nil, "%s has no view yet", channel.name)
  elseif expected and expected.id ~= actual.id then
    add(findings, nil, "%s is in %s, but %s is in %s", observer.name, text.view(expected),
      channel.name, text.view(actual))
  end
end

--- Returns what the survey has shown about a member in another process.
---@param findings? Finding[] a list to append to
---@return Finding[] findings
function member.surveyed(snapshot, name, address, findings)
  findings = findings or {}
  local reply, code = snapshot:reply(address)
  for _, fault in ipairs(reply and reply.faults or {}) do table.insert(findings, fault) end
  if code == "timeout" then
    add_likely(findings, ("check the process and the network of %s"):format(name),
      "%s did not answer within %s: it is stopped, blocks its event loop or is cut off", name,
      inquiry.TIMEOUT)
    findings[#findings].cause, findings[#findings].age = "no response", 0
  end
  return findings
end

-- Describes a member in another process about which no survey has shown anything.
local function check_unseen(findings, snapshot, observer, name, address, is_jgroups)
  local heard = snapshot:last_heard(observer, address or name)
  local is_suspected = heard and heard.suspected
  if is_suspected then add_likely(findings, nil, "%s suspects %s", observer.name, name) end
  local decision = table.remove(snapshot:decisions(observer, name))
  local is_doubted = is_suspected or not member.in_view(observer, name)
  if is_doubted and decision and decision.action ~= "admitted" then
    add(findings, nil, "%s", text.decision(observer.name, decision))
  end
  if is_jgroups then
    add(findings, ("look at the log of %s, or take a thread dump of its JVM"):format(name),
      "%s is a JGroups member, so its state is not visible here", name)
  elseif (heard or member.in_view(observer, name)) and not is_suspected then
    -- During a flush, the failure detector already watches the members of the next view.
    add(findings, ('on(%q, "why") -- or run `neap repl --attach` on its host'):format(name),
      "%s runs in another process, so its state is not visible here", name)
  else
    add(findings, ("restart %s if it has stopped; otherwise check its network"):format(name),
      "%s cannot be queried from here", name)
  end
end

--- Checks for causes of a stall inside a member: a failed layer, a slow or missing message
--- callback, a slow state handler, or messages that a layer is holding back.
---@param findings? Finding[] a list to append to
---@return Finding[] findings
function member.local_findings(snapshot, channel, findings)
  findings = findings or {}
  local layer_error, layer = introspect.layer_error(channel)
  if layer_error then
    local cause = layer and "layer " .. layer or "the cause"
    add_fault(findings, "layer error",
      ("fix %s, then close %s and join again"):format(cause, channel.name), "%s has stopped: %s",
      channel.name, layer_error:match "^[^\n]*")
    return findings
  end
  check_interface(findings, snapshot, channel)
  check_encryption(findings, snapshot, channel)
  check_outsider(findings, snapshot, channel)
  check_other_stack(findings, snapshot, channel)
  check_callbacks(findings, snapshot, channel)
  check_handler(findings, snapshot, channel)
  check_layers(findings, snapshot, channel)
  return findings
end

--- Looks for reasons why a member makes no progress, in its process, links, callbacks and layers.
---@param observer table the channel that is waiting for the member
---@param name string the member; may be the observer itself
---@param expected_seqno? integer the observer's multicast that the member should have processed
---@param address? string selects one incarnation if the member has restarted under the same name
---@return Finding[] findings
function member.findings(snapshot, observer, name, expected_seqno, address)
  local findings = {}
  local is_observer = not address and name == observer.name and not introspect.is_closed(observer)
  local channel = is_observer and observer or snapshot:member(name, observer.group, address)
  local is_replaced = address and (snapshot:address_of(observer, name) or address) ~= address
  if not channel and (is_replaced or snapshot:member(name, observer.group)) then
    add_fault(findings, "restarted", suggest_exclusion(snapshot, observer),
      "%s (%s) is not the running member of that name; it has probably restarted", name, address)
    return findings
  end
  if is_replaced then add(findings, nil, "%s (%s) has a newer incarnation", name, address) end
  check_process(findings, snapshot, observer, name)
  check_paths(findings, snapshot, observer, name)
  if channel and channel ~= observer then
    check_paths(findings, snapshot, channel, observer.name)
  end
  if name ~= observer.name then
    for _, cut in ipairs(member.cuts(snapshot, observer.name, name)) do
      findings[#findings + 1] = cut
    end
    check_link(findings, snapshot, observer.name, name)
    check_link(findings, snapshot, name, observer.name)
  end
  if snapshot:stopped(name) == "killed" then return findings end

  local remote_address = not channel and (address or snapshot:address_of(observer, name))
  local reply, code = snapshot:reply(remote_address)
  local is_surveyed = reply or code == "timeout"
  if expected_seqno and reply then
    for _, finding in ipairs(reply.transfer) do table.insert(findings, finding) end
  elseif expected_seqno then
    check_state_transfer(findings, snapshot, observer, name, channel)
  end
  local slowest = expected_seqno and slowest_receiver(snapshot, observer, address or name)
  if slowest then
    add(findings, ("wait, or check the bandwidth from %s to %s"):format(observer.name, slowest),
      "%s is still transmitting; its multicasts wait for the network", observer.name)
    if not channel and not is_surveyed then return findings end -- No need to inspect the member.
  end
  local is_jgroups = not channel and snapshot:is_jgroups(observer, address or name)
  if channel ~= observer then
    member.injected_faults(snapshot, observer, findings)
    if channel then member.injected_faults(snapshot, channel, findings) end
  end
  if channel then
    member.local_findings(snapshot, channel, findings)
    if expected_seqno then
      check_window(findings, snapshot, channel, observer, expected_seqno)
    end
    if channel ~= observer then check_view(findings, observer, channel) end
  elseif is_surveyed and not is_jgroups then
    member.surveyed(snapshot, name, remote_address, findings)
  elseif snapshot.is_for_survey then
    return findings -- The member that asks examines the others itself.
  elseif snapshot.sim and not is_jgroups then
    add(findings, nil, "%s has closed its channel or never opened one", name)
  else
    check_unseen(findings, snapshot, observer, name, address, is_jgroups)
  end
  return findings
end

--- Returns what a member tells other processes about itself.
---@return Finding[] faults
---@return Finding[] transfer a state transfer, which is a fault only if a multicast waits for it
function member.own_findings(snapshot, channel)
  local faults, transfer = member.findings(snapshot, channel, channel.name), {}
  check_state_transfer(transfer, snapshot, channel, channel.name, channel)
  return member.injected_faults(snapshot, channel, faults), transfer
end

--- Completes a diagnosis that is stuck with the faults of the other members of the channel's view,
--- unless it has a cause that they cannot explain. The awaited member may be waiting for them.
---@param answer neap.Answer
---@return neap.Answer answer
function member.add_indirect_causes(answer, snapshot, channel)
  local view = channel:view()
  if not (view and answer.stuck) then return answer end
  if answer.cause and answer.cause ~= "state transfer" then return answer end
  for index, address in ipairs(view.addresses) do
    local other = snapshot.by_address[address]
    answer:add_findings(other and member.own_findings(snapshot, other)
      or member.surveyed(snapshot, view.members[index], address))
  end
  return answer
end

--- Returns true if a wait counts as stalled.
---@param idle_ns number the time without progress
---@param rtt_ns? number the round trip of the path in question
function member.is_stalled(idle_ns, rtt_ns)
  return idle_ns >= math.max(STALL_NS, STALL_RTTS * (rtt_ns or 0))
end

--- Returns true if any of the observations about a member is a fault, not just progress data.
---@param findings Finding[]
function member.has_fault(findings)
  for _, finding in ipairs(findings) do
    if finding.cause then return true end
  end
  return false
end

--- Returns the names of the other members of the channel's view, followed by those of the other
--- local channels of its group.
---@return string[] names without duplicates
function member.peers(snapshot, channel)
  local names, seen = {}, { [channel.name] = true }
  local function include(name)
    if not seen[name] then names[#names + 1] = name end
    seen[name] = true
  end
  for _, name in ipairs(member.view_members(channel)) do include(name) end
  for _, other in ipairs(snapshot.channels) do
    if other.group == channel.group then include(other.name) end
  end
  return names
end

return member
