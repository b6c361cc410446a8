-- Locates one multicast: which members have received and processed it, whether the sender still
-- retains it, and, in a simulation with a packet log, what happened to the packets that carried it.

local Answer = require "neap.debug.why.answer"
local dissect = require "neap.wire.dissect"
local flush = require "neap.debug.why.flush"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local message = {}

local MAX_PACKETS = 12 -- Most packets listed in a diagnosis, to leave room for other evidence.
local KINDS = { msg = "sent", xmit_rsp = "retransmitted" } -- By the type of the nakack header.
local PARITY = "first parity for its block"

-- Checks whether member `name` has finished processing the sender's multicast `seqno`. If not, adds
-- that member's progress and the likely causes to the diagnosis `answer`, and returns true.
local function check_receiver(answer, snapshot, sender, name, address, seqno)
  local receiver = snapshot:member(name, sender.group, address)
  local window = snapshot:receive_window(address, sender)
  local held
  if not window then
    local acks = snapshot:window(sender, address)
    if not snapshot.sim and acks and acks.acked >= seqno then return end
    answer:add("%s has not acknowledged it", name)
  elseif window.applied >= seqno then
    return
  elseif window.received >= seqno and window.missing == 0 then
    answer:add("%s has received it but applied only up to #%d", name, window.applied)
    held = flush.held_multicasts(snapshot, receiver)
  else
    answer:add("%s is missing it or an earlier message (highest received: #%d, missing: %d)", name,
      window.received, math.max(window.missing, seqno - window.received))
  end
  if held then answer:include(held) else answer:blame(name) end
  answer:add_findings(member.findings(snapshot, sender, name, nil, address))
  return true
end

-- A state transfer acknowledges the multicasts that it buffers, so nakack counts them as applied.
-- If member `name` may be buffering some, adds that to `answer` and returns true.
local function check_buffered(answer, snapshot, sender, name, address)
  local receiver, reply = snapshot:member(name, sender.group, address), snapshot:reply(address)
  local transfer = reply and reply.transfer or {}
  if receiver and snapshot:number(receiver, "state_transfer", "buffered")
    + snapshot:number(receiver, "state_transfer", "deferred") > 0 then
    transfer = select(2, member.own_findings(snapshot, receiver))
  end
  if not transfer[1] then return false end
  answer:blame(name):add_findings(transfer)
  return true
end

-- Returns how a logged packet carries the sender's multicast, such as "sent", or nil.
local function transmission_kind(packet, sender, seqno)
  local bundle = dissect.packet(packet.plaintext or packet.bytes)
  for _, decoded in ipairs(bundle.messages) do
    local is_own = (decoded.src or bundle.src) == sender.address
    for _, header in ipairs(is_own and decoded.headers or {}) do
      local kind = header.name == "nakack" and header.fields.seqno == seqno
        and KINDS[header.type_name]
      if kind then return kind end
      if header.name == "nakack" and header.type_name == "parity" and header.fields.first <= seqno
        and seqno <= header.fields.last then
        return PARITY
      end
    end
  end
end

local function add_packets(answer, sim, sender, seqno)
  local lines, awaits_parity = {}, {}
  for _, packet in ipairs(sim:log()) do
    local kind = packet.to ~= packet.from and transmission_kind(packet, sender, seqno)
    if kind and (kind ~= PARITY or awaits_parity[packet.to]) then
      awaits_parity[packet.to] = kind ~= PARITY and packet.lost
      lines[#lines + 1] = ("%s from %s to %s at %.1f ms%s"):format(kind, packet.from, packet.to,
        packet.sent / 1e6, packet.lost and ", did not arrive: " .. packet.lost or "")
    end
  end
  for index = math.max(1, #lines - MAX_PACKETS + 1), #lines do answer:add("%s", lines[index]) end
end

--- Reports which members have received and processed a multicast (why.message).
---@param seqno integer one of the channel's multicasts
---@return neap.Answer answer
function message.explain(snapshot, channel, seqno)
  local sender = channel.name
  if not snapshot:layer_name(channel, "nakack") then
    return Answer.ok("multicasts of %s have no seqnos: its stack has no nakack layer", sender)
  end
  local own, view = snapshot:window(channel, channel.address), channel:view()
  if not (own and view) then return Answer.ok("%s has sent nothing: it has no view", sender) end
  if seqno > own.received then
    return Answer.ok("%s has not sent #%d yet; its highest seqno is %d", sender, seqno,
      own.received)
  end

  local answer, behind, buffering = Answer.problem(), {}, {}
  for index, name in ipairs(view.members) do
    if check_receiver(answer, snapshot, channel, name, view.addresses[index], seqno) then
      behind[#behind + 1] = name
    elseif check_buffered(answer, snapshot, channel, name, view.addresses[index]) then
      table.insert(buffering, name)
    end
  end
  answer.stuck = #behind > 0
  answer.summary = ("%s#%d has %s"):format(sender, seqno, answer.stuck
    and "not been applied by " .. text.names(behind) or "been applied by all members")
  if buffering[1] and not answer.stuck then
    answer.stuck = true
    answer.summary = ("%s#%d may still be buffered by a state transfer at %s")
      :format(sender, seqno, text.names(buffering))
  end
  answer:add(seqno <= own.low and "%s has purged it because all members acknowledged it"
    or "%s retains it for retransmission", sender)
  if snapshot.sim then add_packets(answer, snapshot.sim, channel, seqno) end
  return answer
end

return message
