-- Explains why a state transfer has not completed, by checking the provider and the requester.

local Answer = require "neap.debug.why.answer"
local flush = require "neap.debug.why.flush"
local introspect = require "neap.runtime.introspect"
local member = require "neap.debug.why.member"
local quantity = require "neap.base.quantity"
local text = require "neap.debug.why.text"

local state = {}

local function check_provider(answer, snapshot, channel, name)
  local provider = snapshot:member(name, channel.group)
  if not provider and not snapshot.survey then return end
  answer:blame(name):add_findings(member.findings(snapshot, channel, name))
  if not provider then return end
  if not introspect.handler(provider, "state_request") then
    answer:add('%s has no "state_request" handler', name)
    answer:suggest('%s:on("state_request", function() return state end)', text.variable(name))
  end
  local status = snapshot:inspect(provider, "state_transfer", "status")
  if status.awaits_callbacks then
    answer:add("%s must first finish its callbacks for the messages before the flush", name)
  elseif status.requester and snapshot:read(provider, "state_transfer", "paused") then
    answer:add("%s delivers no multicasts until it has read its state for %s", name,
      status.requester)
  end
  local queued = snapshot:number(provider, "state_transfer", "queued")
  if queued > 0 then answer:add("%s has %s queued", name, text.count(queued, "state request")) end
end

local function check_flush(answer, snapshot, channel)
  answer:add "its request is waiting for a flush"
  for _, name in ipairs(snapshot:inspect(channel, "flush", "status").waiting_for or {}) do
    answer:blame(name):add("the flush is waiting for %s", name)
    answer:add_findings(member.findings(snapshot, channel, name))
  end
end

-- Returns true if the transfer may be queued behind unicasts that are arriving from the provider.
-- They do not hide a provider that hangs, because its own diagnosis shows that. A JGroups member
-- has none, so its unicasts count only behind a gap or within a large message, such as its state.
local function may_be_queued(snapshot, channel, status)
  local connection = snapshot:inspect(channel, "unicast", "windows"):get(status.provider)
  local window = connection and connection.receive
  if not window or status.from_jgroups and window.missing == 0
    and snapshot:number(channel, "frag", "partials") == 0 then
    return false
  end
  local idle = snapshot:idle_time(channel, connection.member_address, true, "received_at")
  return not member.is_stalled(idle, snapshot:round_trip(channel))
end

--- Explains what the channel's pending state request is waiting for.
---@return neap.Answer|nil answer nil if no transfer is in progress
function state.pending(snapshot, channel)
  local fetch = snapshot:state_fetch(channel)
  local status = snapshot:inspect(channel, "state_transfer", "status")
  if not fetch and not status.provider then return nil end
  local progress = fetch and (" (received so far: %s)"):format(quantity.size(fetch.bytes))
  fetch = fetch or {}
  local provider = status.provider or fetch.from
  local answer = Answer.problem("%s is waiting for state from %s%s", channel.name,
    provider or "another member", progress or "")
  if status.awaits_flush then
    check_flush(answer, snapshot, channel)
  elseif status.waiting_for then
    answer:blame(status.awaits_application and channel.name or provider)
    answer:add("%s", status.waiting_for)
  elseif status.awaits_application then
    answer:blame(channel.name):add("the transfer is waiting for %s's own application", channel.name)
  elseif status.provider_is_behind then
    answer:blame(provider):add("%s runs JGroups and lacks multicasts that %s has processed, so the "
      .. "request is repeated", provider, channel.name)
  elseif status.from_jgroups and not fetch.from then
    answer:blame(provider):add("%s runs JGroups, which sends its whole state in one message",
      provider)
    answer:suggest("check that the stack of %s has STATE_TRANSFER, and that getState returns there",
      provider)
  elseif provider then
    check_provider(answer, snapshot, channel, provider)
    if status.awaits_writer then
      answer:blame(provider):add('the "state_request" handler at %s has not finished', provider)
    end
  end
  local buffered = snapshot:number(channel, "state_transfer", "buffered")
    + snapshot:number(channel, "state_transfer", "deferred")
  if buffered > 0 then
    answer:add("%s holds %s until then, which delays synchronous sends", channel.name,
      text.count(buffered, "multicast"))
  end
  local views = snapshot:number(channel, "state_transfer", "deferred_views")
  if views > 0 then
    answer:add("%s holds %s until then, and cannot multicast", channel.name,
      text.count(views, "view"))
  end
  answer:add_findings(member.local_findings(snapshot, channel))
  local restarts = snapshot:number(channel, "state_transfer", "restarts")
  if restarts > 0 then answer:add("transfers have restarted %s", text.count(restarts, "time")) end
  if status.awaits_flush then
    answer.stuck = answer.cause ~= nil or flush.explain(snapshot, channel).stuck
  elseif status.stalled_for and not answer.cause and not status.provider_is_behind then
    answer.stuck = member.is_stalled(status.stalled_for.ns, snapshot:round_trip(channel))
    if answer.stuck and not status.awaits_writer and may_be_queued(snapshot, channel, status) then
      answer.stuck = false
      answer:add("unicasts from %s are arriving, and the state may be among or behind them",
        provider)
      local is_visible = snapshot.survey or snapshot:member(provider, channel.group)
      if not status.from_jgroups and not is_visible then
        answer:suggest('on(%q, "why") -- shows whether its state handler hangs', provider)
      end
    end
  end
  return answer
end

--- Explains why a member has not received the application state (why.no_state).
---@return neap.Answer answer
function state.explain(snapshot, channel)
  local answer = state.pending(snapshot, channel)
  if answer then return answer end
  if not snapshot:layer_name(channel, "state_transfer") then
    return Answer.problem("%s cannot fetch state: its stack has no state_transfer layer",
      channel.name):suggest 'join with stack = "state"'
  end
  answer = Answer.ok("%s has no state request in progress", channel.name)
  if not introspect.handler(channel, "state") then
    answer:add('it has no "state" handler')
    answer:suggest('%s:on("state", f)', text.variable(channel.name))
  end
  return answer
end

return state
