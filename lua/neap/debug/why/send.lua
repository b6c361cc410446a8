-- Explains why a synchronous send has not completed and why new sends block.
--
-- For a synchronous send, rsvp lists the members whose acks are missing. For a blocked send, the
-- send gate (the limits that layers place on new sends) names the layer whose limit was reached,
-- and that layer's state names the slow receiver.

local Answer = require "neap.debug.why.answer"
local flush = require "neap.debug.why.flush"
local keys = require "neap.base.keys"
local member = require "neap.debug.why.member"
local quantity = require "neap.base.quantity"
local raft = require "neap.debug.why.raft"
local text = require "neap.debug.why.text"

local send = {}

-- Explains that loss above its tolerance limits the layer `class`. Returns nil if it does not. `to`
-- restricts this to one member's name or address.
local function explain_excess_loss(snapshot, channel, class, to)
  for _, window in ipairs(snapshot:inspect(channel, class, "windows")) do
    local is_selected = not to or to == window.member or to == window.member_address
    local warning = is_selected and window.congestion and window.congestion.excess_loss
    if warning then
      local answer = Answer.problem("%s sends slowly: %s", channel.name, warning)
      answer.cause = "loss"
      return answer:blame(window.member)
    end
  end
  return nil
end

-- Names the receiver for whose congestion window messages wait in the layer `class`, if any. `to`
-- restricts this to one member's name or address. Returns true if messages wait.
local function explain_congestion(answer, snapshot, channel, class, to)
  local has_backlog = false
  for _, window in ipairs(snapshot:inspect(channel, class, "windows")) do
    local is_selected = not to or to == window.member or to == window.member_address
    local path = is_selected and window.congestion or {}
    if path.silent_for then
      answer:blame(window.member):add("%s: %s has not answered congestion probes for %s", class,
        window.member, text.elapsed(path.silent_for))
    end
    if path.waiting then
      has_backlog = true
      answer:blame(window.member):add(
        "%s: %s for the congestion window of %s to %s%s (%s in flight, round trip %s)", class,
        path.waiting == 1 and "1 message waits" or ("%d messages wait"):format(path.waiting),
        quantity.size(path.window), window.member, to and "" or ", the slowest receiver",
        quantity.size(path.in_flight), path.rtt and text.elapsed(path.rtt) or "unknown")
    end
  end
  return has_backlog
end

-- Names the receiver that has been holding back the channel's multicasts, even if they do not block
-- at this moment. Returns nil if there is none.
local function explain_laggard(snapshot, channel)
  for _, window in ipairs(snapshot:inspect(channel, "nakack", "windows")) do
    if window.lag then
      local answer = Answer.problem("%s holds back the multicasts of %s: %s", window.member,
        channel.name, window.lag)
      answer:blame(window.member):add_findings(member.findings(snapshot, channel, window.member))
      answer:add_findings { { text = answer.summary, is_likely = true } }
      return answer
    end
  end
  return nil
end

-- Returns true if the channel's multicasts or unicasts are moving towards a member. The sender does
-- not see what is queued in the network or the kernel, so arrivals at a local receiver count too.
local function is_moving(snapshot, channel, address, is_unicast)
  local idle, receiver = snapshot:idle_time(channel, address, is_unicast, "sent_at"),
    snapshot.by_address[address]
  if receiver then
    idle = math.min(idle, snapshot:idle_time(receiver, channel.address, is_unicast, "received_at"))
  end
  return not member.is_stalled(idle, snapshot:round_trip(channel))
end

-- Returns true if what moves towards a member may be only later messages: the member has stopped
-- acknowledging, although the message of the synchronous send is too small to explain that.
local function is_passed_over(snapshot, channel, request, address)
  if request.fragments or not request.seqno then return false end
  local window = snapshot:inspect(channel, request.to and "unicast" or "nakack", "windows")
    :get(address) or {}
  local stalled_for = (request.to and window.send or window).stalled_for
  if not stalled_for then return true end
  -- In nak mode, old acks say nothing. Over UDP, a backlog would wait for the congestion window.
  local is_sent = not request.to and snapshot:transport(channel) == "udp"
    and not snapshot:reply(address) and snapshot:window(channel, channel.address).mode == "nak"
    and not explain_congestion(Answer.problem(), snapshot, channel, "nakack")
  if is_sent then return true end
  local first_unacked = (request.to and window.send.low or window.acked) + 1
  return first_unacked >= request.seqno
    and member.is_stalled(stalled_for.ns, snapshot:round_trip(channel))
end

local function has_stalled_gap(snapshot, channel, window)
  return window and window.missing > 0
    and member.is_stalled(window.idle_for.ns, snapshot:round_trip(channel))
end

-- Returns true if a member's window shows that the message of a synchronous send, or its ack, does
-- not arrive. The sender's own window cannot: in nak mode, its acks are a stability round old.
local function is_missing(snapshot, channel, request, address)
  local window = snapshot:receive_window(address, channel, request.to)
  if not (window and request.seqno) then return false end
  if window.applied < request.seqno then return has_stalled_gap(snapshot, channel, window) end
  local receiver = snapshot.by_address[address]
  if not receiver then return not request.fragments end -- Its reply has overtaken the ack.
  local acks = (snapshot:inspect(receiver, "unicast", "windows"):get(channel.address) or {}).send
  return acks and acks.stalled_for
    and member.is_stalled(acks.stalled_for.ns, snapshot:round_trip(channel))
end

-- Returns true if a synchronous send makes no progress towards the member at `address`.
local function is_stalled_at(snapshot, channel, request, address)
  -- What else holds up a local member shows in its findings.
  return not snapshot.by_address[address] and is_passed_over(snapshot, channel, request, address)
    or is_missing(snapshot, channel, request, address)
    or not is_moving(snapshot, channel, address, request.to)
end

-- Returns true if a synchronous send cannot get its acks from the members towards which it makes
-- progress. `faulty` is the set of indexes in `request.missing` at which a fault was found, and
-- `spare` is the number of missing acks that the send does not need.
local function is_stalled(snapshot, channel, request, faulty, spare)
  if not member.is_stalled(request.age.ns, snapshot:round_trip(channel)) then return false end
  local has_others, stalled = false, 0
  for index, address in ipairs(request.missing_addresses or {}) do
    local is_other = address ~= channel.address -- With total order, the own ack waits for others.
    has_others = has_others or is_other
    if faulty[index] or is_other and is_stalled_at(snapshot, channel, request, address) then
      stalled = stalled + 1
    end
  end
  return stalled > spare or not has_others
end

--- Explains a synchronous send that is waiting for acks.
---@param request table a record of rsvp:list_pending()
---@param is_brief? boolean omits when the members were last heard
---@return neap.Answer answer
function send.explain(snapshot, channel, request, is_brief)
  local spare = request.acks_missing and #request.missing - request.acks_missing or 0
  local answer = Answer.problem("waiting for %s%s to acknowledge %s%s, sent %s ago",
    spare > 0 and request.acks_missing .. " of " or "", text.names(request.missing),
    request.seqno and ("%s#%d"):format(channel.name, request.seqno)
      or "a message from " .. channel.name,
    request.to and " to " .. request.to or "", text.elapsed(request.age))
  -- All receivers get a multicast late if one holds it back, so the healthy ones are left out.
  local laggard = not request.to and #request.missing > 1 and explain_laggard(snapshot, channel)
  laggard = laggard and keys.set(request.missing)[laggard.responsible[1]] and laggard
  if laggard then answer:add_findings { { text = laggard.summary, is_likely = true } } end
  local faulty, faults = {}, 0
  for index, name in ipairs(request.missing) do
    local address = request.missing_addresses and request.missing_addresses[index]
    local findings = member.findings(snapshot, channel, name, not request.to and request.seqno,
      address)
    local held = not request.to
      and flush.held_multicasts(snapshot, snapshot:member(name, channel.group, address))
    local is_faulty = member.has_fault(findings) or held and held.stuck
    if is_faulty then faulty[index], faults = true, faults + 1 end
    local is_suspected = (snapshot:last_heard(channel, address or name) or {}).suspected
    if is_faulty or is_suspected or not laggard or name == laggard.responsible[1] then
      local heard = not is_brief and not snapshot:reply(address)
        and member.last_heard(snapshot, channel, address or name)
      if heard and #request.missing == 1 then
        answer.summary = answer.summary .. "; " .. heard
      elseif heard then
        answer:add("%s: %s", name, heard)
      end
      if held then answer:include(held) else answer:blame(name) end
      answer:add_findings(findings)
    end
  end
  if laggard then answer.cause = answer.cause or laggard.cause end
  if not request.to then answer:include(flush.held_multicasts(snapshot, channel)) end
  local class = request.to and "unicast" or "nakack"
  explain_congestion(answer, snapshot, channel, class, request.to)
  answer:include(explain_excess_loss(snapshot, channel, class, request.to))
  if request.ack_on then
    answer:add("the send requires acks on %s and %s", request.ack_on, request.expires_in
      and "times out in " .. text.elapsed(request.expires_in) or "has no timeout")
  else
    answer:add "the send is queued and has not reached the rsvp layer yet"
  end
  local has_fault = faults > spare
  answer.stuck = has_fault or is_stalled(snapshot, channel, request, faulty, spare)
  if not has_fault and snapshot.sim then
    answer:suggest 'sim:run "10ms" -- the message or its acks may still be in flight'
  end
  return answer
end

--- Explains a send that was started with `wait = false`, whether or not it has completed.
---@param handle table the value that channel:send returned
---@return neap.Answer answer
function send.explain_handle(snapshot, handle)
  local channel = handle.channel
  for _, request in ipairs(snapshot:pending_sends(channel)) do
    if snapshot:send_handle(channel, request.request_id) == handle then
      return send.explain(snapshot, channel, request)
    end
  end
  local proposal = not handle.result and raft.explain(snapshot, channel)
  if proposal then return proposal end
  if not handle.result then
    return send.explain(snapshot, channel,
      { missing = handle.missing, age = quantity.time(snapshot.world:now() - handle.started_at) })
  end
  if handle.result[1] then return Answer.ok "the send completed successfully" end
  if handle.result[2] == "too few" or handle.result[2] == "error" then
    return Answer.ok("the send failed: %s", tostring(handle.result[3]))
  end
  local answer = Answer.ok("the send failed: %s%s", handle.result[2],
    #handle.missing > 0 and "; no ack from " .. text.names(handle.missing) or "")
  for index, name in ipairs(handle.missing) do
    local address = handle.missing_addresses and handle.missing_addresses[index]
    answer:blame(name):add_findings(member.findings(snapshot, channel, name, nil, address))
  end
  return answer
end

local function explain_credits(answer, snapshot, channel, to, class)
  local lowest
  for _, credit in ipairs(snapshot:inspect(channel, class, "credits")) do
    local is_candidate = credit.remaining and (not to or credit.member_address == to)
    if is_candidate and (not lowest or credit.remaining < lowest.remaining) then lowest = credit end
  end
  if not lowest then return end

  local name, max_credits = lowest.member, snapshot:read(channel, class, "max_credits")
  answer:blame(name)
  answer:add("%s: %dB in credits left for %s (max_credits is %s)", class, lowest.remaining, name,
    max_credits)
  answer:add_findings(member.findings(snapshot, channel, name,
    not to and snapshot:number(channel, "nakack", "current_seqno"), lowest.member_address))
  -- Check for unequal max_credits. A receiver grants new credits only after consuming a fraction of
  -- its own max_credits, so a sender with a smaller max_credits may run out before then.
  local receiver = snapshot:member(name, channel.group, lowest.member_address)
  local receiver_max = receiver and snapshot:read(receiver, class, "max_credits")
  local is_remote = not receiver and not snapshot.sim and not snapshot:is_jgroups(channel, name)
  local is_explained = answer.cause or snapshot:read(channel, "nakack", "held_back_by") == name
  if is_remote and not is_explained then
    answer:suggest("diff(%s, %q) -- check that max_credits is the same",
      text.variable(channel.name), name)
  elseif receiver_max and receiver_max ~= max_credits then
    local line = ("%s.max_credits is %s at %s but %s at %s; unequal values can delay replenishment")
      :format(class, receiver_max, name, max_credits, channel.name)
    answer:add_findings { { text = line, is_likely = true } }
    answer:suggest('%s.%s.max_credits = "%s"', text.variable(name),
      snapshot:layer_name(receiver, class), max_credits)
  end
end

local function explain_multicast_window(answer, snapshot, channel)
  local own = snapshot:window(channel, channel.address)
  answer:add("nakack retains %s#%d..#%d (%s)", channel.name, own.low + 1, own.received,
    quantity.size(own.bytes))
  local merge_awaits = snapshot:inspect(channel, "gms", "status").merge_awaits
  if merge_awaits and #merge_awaits > 0 then
    answer:add("multicasts are limited during a merge, which waits for %s",
      text.names(merge_awaits))
  end
  local has_backlog = explain_congestion(answer, snapshot, channel, "nakack")
  local awaited, stalled = {}, {}
  for _, window in ipairs(snapshot:inspect(channel, "nakack", "windows")) do
    local path = window.congestion or {}
    -- No member can ack the multicasts that wait for the slowest one.
    if window.unacked and (not has_backlog or path.waiting or path.silent_for) then
      table.insert(awaited, window)
      local age = (path.silent_for or not has_backlog) and window.stalled_for
      if age and member.is_stalled(age.ns, (path.rtt or {}).ns) then
        table.insert(stalled, window)
      end
    end
  end
  for _, window in ipairs(stalled[1] and stalled or awaited) do
    answer:blame(window.member):add("%s", member.ack_progress(snapshot, channel, window))
    answer:add_findings(member.findings(snapshot, channel, window.member, own.received,
      window.member_address))
  end
end

local function explain_unicast_window(answer, snapshot, channel, to)
  local connection = snapshot:inspect(channel, "unicast", "windows"):get(to)
  local window = connection and connection.send
  if not window then return end
  local name = connection.member
  answer:add("unicast retains #%d..#%d to %s (%s)", window.low + 1, window.high, name,
    quantity.size(window.bytes))
  explain_congestion(answer, snapshot, channel, "unicast", to)
  answer:blame(name):add_findings(member.findings(snapshot, channel, name, nil, to))
end

-- For each built-in layer class that can block sends, the function that explains why it does.
local EXPLAINERS = { nakack = explain_multicast_window, unicast = explain_unicast_window,
  mfc = explain_credits, ufc = explain_credits }

-- Returns the names of the layers that block sending because they have no capacity left. A send can
-- also block because its message exceeds the remaining capacity; in that case, returns the layers
-- with less than half of their peak capacity free.
local function blocking_layers(gate)
  local exhausted, low = {}, {}
  for _, limit in ipairs(gate) do
    if limit.bytes == 0 or limit.messages == 0 then exhausted[#exhausted + 1] = limit.layer end
    if limit.bytes < limit.max_space / 2 then low[#low + 1] = limit.layer end
  end
  return #exhausted > 0 and exhausted or gate.wanted and low or {}
end

-- Explains why sends to the address `to` (nil for multicasts) block. Returns nil if they do not.
local function explain_gate(snapshot, channel, to, name)
  local gate = snapshot:gate(channel, to) or {}
  local layers = blocking_layers(gate)
  if #layers == 0 then return nil end
  local answer = Answer.problem("%s cannot %s: blocked by %s%s", channel.name,
    to and "send to " .. name or "multicast", text.names(layers),
    gate.wanted and "; a send is waiting" or "")
  for _, layer in ipairs(layers) do
    for class, explain in keys.each(EXPLAINERS) do -- any order: at most one class matches
      if snapshot:layer_name(channel, class) == layer then
        explain(answer, snapshot, channel, to, class)
      end
    end
  end
  local proposals = not to and raft.explain(snapshot, channel)
  if not to then answer:include(flush.held_multicasts(snapshot, channel)):include(proposals) end
  local queued = snapshot:queued_sends(channel, to)
  if queued > 1 then answer:add("%d sends are queued", queued) end
  -- Backpressure from a busy link is normal.
  if proposals and #layers == 1 and layers[1] == snapshot:layer_name(channel, "raft") then
    answer.stuck = proposals.stuck
    return answer
  end
  answer.stuck = answer.cause ~= nil or #answer.responsible == 0
  for _, awaited in ipairs(answer.responsible) do
    answer.stuck = answer.stuck
      or not is_moving(snapshot, channel, snapshot:address_of(channel, awaited), to)
  end
  return answer
end

-- Explains why a flush blocks the channel's multicasts. Returns nil if none does.
local function explain_flush(snapshot, channel)
  if not (channel:view() and snapshot:is_blocked(channel)) then return nil end
  local answer = Answer.problem("%s cannot multicast: blocked by a flush", channel.name)
  local cause = flush.running(snapshot, channel)
  if cause then
    answer.stuck = cause.stuck
    return answer:include(cause)
  end
  local findings = member.local_findings(snapshot, channel)
  answer.stuck = member.has_fault(findings)
  return answer:add("the flush has ended, but the new view waits for earlier callbacks at %s",
    channel.name):blame(channel.name):add_findings(findings)
end

--- Returns a diagnosis for each destination to which sends block, one if a receiver holds back the
--- multicasts, and one if the channel has reached its limit of pending synchronous sends
--- (rsvp.max_pending).
---@return neap.Answer[] answers empty if no send would block
function send.blockages(snapshot, channel)
  local answers = { explain_flush(snapshot, channel) or explain_gate(snapshot, channel) }
  answers[#answers + 1] = explain_laggard(snapshot, channel)
  for index, name in ipairs(member.view_members(channel)) do
    answers[#answers + 1] = explain_gate(snapshot, channel, channel:view().addresses[index], name)
  end
  answers[#answers + 1] = explain_excess_loss(snapshot, channel, "nakack")
  answers[#answers + 1] = explain_excess_loss(snapshot, channel, "unicast")
  local pending = snapshot:number(channel, "rsvp", "pending")
  local max_pending = snapshot:number(channel, "rsvp", "max_pending")
  if max_pending > 0 and pending >= max_pending then
    answers[#answers + 1] = Answer.problem("%s has reached rsvp.max_pending with %s", channel.name,
      text.count(pending, "synchronous send")):suggest("why(%s)", text.variable(channel.name))
  end
  return answers
end

--- Explains which layer and which receiver block the channel's sends (why.blocked).
---@return neap.Answer answer
function send.blocked(snapshot, channel)
  if not channel:view() then
    return Answer.problem("%s cannot send because it has not joined", channel.name)
      :suggest("why.not_joined(%s)", text.variable(channel.name))
  end
  local answers = send.blockages(snapshot, channel)
  if #answers > 0 then return Answer.merge(answers) end

  local answer, tightest = Answer.ok("%s is not blocked", channel.name), nil
  for _, limit in ipairs(snapshot:gate(channel) or {}) do
    if not tightest or limit.bytes < tightest.bytes then tightest = limit end
  end
  if tightest then
    answer:add("it can multicast %s before %s blocks", quantity.size(tightest.bytes),
      tightest.layer)
  end
  return answer
end

return send
