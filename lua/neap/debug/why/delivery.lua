-- Finds the messages that have been sent but not yet delivered to all their receivers.
--
-- For each stream, the sender's highest seqno is compared with the highest one that the receiver
-- has applied. A message counts as applied only when it is freed, so this covers losses as well as
-- messages that wait in a higher layer or for a callback. A member is "visible" if its
-- DeliveryReport is available. If only one end of a stream is visible, the sender's acks or the
-- receiver's gaps are used instead.
--
-- A receiver that lags is normal under load. It is stalled only if it has neither applied nor
-- acknowledged anything for a while.

local Answer = require "neap.debug.why.answer"
local departed = require "neap.debug.why.departed"
local flush = require "neap.debug.why.flush"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local delivery = {}

--- The send and receive windows of one member. Members send this report to each other, so it has
--- only plain data. Of a report from another process, use only the fields that survey.lua lists.
---@class DeliveryReport
---@field name string
---@field address string
---@field members string[] the addresses in its view
---@field names string[] the corresponding names
---@field nakack table<string, table> records of nakack:windows() by address
---@field unicast table<string, table> records of unicast:windows() by address
---@field departed table[] the result of departed.positions
---@field silent? table<string, table> by address, the records of fd_all:last_heard() for the
---  members that it has not heard lately
---@field lossy_for? table<string, table> by address, the `age` in ns of the loss from that member
---@field is_pacing? boolean its multicasts wait for congestion control, and the queue is draining
---@field blocked_by? string its multicasts wait for this member, which ignores congestion probes

--- Describes the windows of a local member.
---@return DeliveryReport report
function delivery.report(snapshot, channel)
  local view = channel:view() or { members = {}, addresses = {} }
  local report = { name = channel.name, address = channel.address, members = view.addresses,
    names = view.members, nakack = {}, unicast = {}, silent = {}, lossy_for = {},
    departed = departed.positions(snapshot, channel) }
  for _, class in ipairs { "nakack", "unicast" } do
    for _, window in ipairs(snapshot:inspect(channel, class, "windows")) do
      report[class][window.member_address] = window
      if ((window.receive or window).loss_percent or 0) > 0 then
        local age = snapshot:series_age(channel, "warning", function(record)
          return record.event == "lossy_link" and record.peer == window.member
        end)
        report.lossy_for[window.member_address] = { age = age }
      end
      if class == "nakack" and window.congestion and window.congestion.waiting then
        report.is_pacing = not window.congestion.silent_for
        report.blocked_by = window.congestion.silent_for and window.member
      end
    end
  end
  for _, heard in ipairs(snapshot:inspect(channel, "fd_all", "last_heard")) do
    local is_silent = heard.missing or member.is_stalled(heard.age.ns)
    report.silent[heard.member_address] = is_silent and heard or nil
  end
  return report
end

local function ns(duration) return duration and tonumber(duration.ns) end

-- Returns true if the next message to apply is missing. Only then does the window's `idle_for`
-- measure a stall; otherwise it includes the time for which the stream was quiet.
local function waits_for_gap(window)
  return window and window.missing > 0 and window.applied >= (window.low or 0)
end

-- The functions below return a "lag" if a receiver has not applied all messages of a stream:
--
--     first, last   the seqnos in question
--     window        the receiver's window, or nil if it has none or is not visible
--     age           time without progress in ns, or nil if that is unknown
--     path          the sender's congestion state for the receiver

local function multicast_lag(sender, address, receiver)
  local own, acks = sender.nakack[sender.address], sender.nakack[address] or {}
  if not own then return nil end
  local window = receiver and receiver.nakack[sender.address]
  local applied = window and window.applied or acks.acked or own.low
  if applied >= own.received then return nil end
  local lag = { first = applied + 1, last = own.received, window = window, path = acks.congestion }
  -- A member applies its own multicasts at once, unless a layer or callback holds them. Those are
  -- examined separately.
  if address == sender.address then return lag end
  -- Pacing explains why a receiver lacks the newest messages, but not why a gap stays open.
  local has_gap = waits_for_gap(window)
  if sender.is_pacing and not has_gap and not (lag.path or {}).silent_for then return lag end
  if has_gap then
    -- Use only the receiver's time, because acks for the messages before the gap can still arrive.
    lag.age = ns(window.idle_for)
  elseif window then
    -- Both ends are visible, and progress at either one counts.
    lag.age = math.min(ns(window.idle_for), ns(acks.stalled_for) or math.huge)
  else
    lag.age = member.overdue_for(own, acks)
  end
  return lag
end

local function unicast_lag(sender, address, receiver)
  local connection = sender.unicast[address] or {}
  local send = connection.send
  if not send then return nil end
  local window = receiver and (receiver.unicast[sender.address] or {}).receive
  if window and window.conn_id ~= send.conn_id then window = nil end
  local applied = window and window.applied > send.low and window.applied or send.low
  local last = send.high + (send.queued or 0)
  if applied >= last then return nil end
  local lag = { first = applied + 1, last = last, window = window, path = connection.congestion,
    is_unicast = true }
  local is_silent = (lag.path or {}).silent_for
  -- Messages that congestion control has queued are not late, unless the receiver ignores probes or
  -- has a gap. In nak mode acks are rare, so only the receiver's own window can show a stall.
  local can_show_stall = receiver or send.mode == "ack"
  if is_silent or not send.queued and can_show_stall or window and window.missing > 0 then
    lag.age = math.min(ns(send.stalled_for) or 0, window and ns(window.idle_for) or math.huge)
  end
  return lag
end

-- Uses only the receiver's window, which does not show the loss of a sender's last messages.
local function receiver_lag(window, is_unicast)
  if not window or window.missing == 0 and window.applied >= window.received then return nil end
  local last = window.applied + window.missing
  return { first = window.applied + 1, last = last > window.received and last or window.received,
    window = window, age = waits_for_gap(window) and ns(window.idle_for) or nil,
    is_unicast = is_unicast }
end

local function has_arrived(lag)
  return lag.window and lag.window.received >= lag.last and lag.window.missing == 0
end

local function describe(lag, from, to, is_visible)
  local range = text.seqnos(lag.first, lag.last)
  local state = is_visible and "not received" or "not acknowledged"
  if has_arrived(lag) then
    state = "received but not applied"
  elseif lag.window and lag.window.received >= lag.first then
    state = "not received all of"
  end
  return ("%s has %s %s"):format(to, state,
    lag.is_unicast and ("unicast %s from %s"):format(range, from) or from .. range)
end

-- `from` and `to` have a name and an address, and are DeliveryReports if the member is visible.
-- Returns nil if the stream is not stalled.
local function explain_lag(snapshot, lag, from, to, focus)
  local is_stalled = lag.age and member.is_stalled(lag.age, ns((lag.path or {}).rtt))
  -- In nak mode the sender expects no ack, so a stream to a dead receiver may never look stalled.
  -- On a real network, the query to that receiver would time out. In a simulation, ask the
  -- simulator.
  local is_dead = snapshot:stopped(to.name) == "killed"
  if not (is_stalled or is_dead) then return nil end
  local line = describe(lag, from.name, to.name, to.nakack ~= nil)
  if is_stalled then line = ("%s, with no progress for %s"):format(line, text.elapsed(lag.age)) end
  local answer = Answer.problem("%s", line)
  local sender, receiver = snapshot.by_address[from.address], snapshot.by_address[to.address]
  local held = not lag.is_unicast and flush.held_multicasts(snapshot, receiver)
  if held then
    answer:include(held)
  elseif has_arrived(lag) then
    answer:blame(to.name)
  elseif from.blocked_by and not lag.is_unicast then
    answer:blame(from.blocked_by):add("%s holds back multicasts until %s answers congestion probes",
      from.name, from.blocked_by)
  else
    answer:blame(focus == to.address and from.name or to.name)
  end
  local findings = sender and member.findings(snapshot, sender, to.name, nil, to.address)
    or member.surveyed(snapshot, to.name, to.address)
  answer:add_findings(findings)
  local has_cause = findings[1] or (from.faults or {})[1]
  -- For links.lua.
  answer.ends = { [from.name] = true, [to.name] = true }
  local is_unheard = from.nakack and (to.silent or {})[from.address] and not has_arrived(lag)
  if is_unheard and not (held or from.blocked_by and from.blocked_by ~= to.name or has_cause) then
    answer.silent_link = { from = from.name, to = to.name }
  end
  if sender and not lag.is_unicast then
    answer:suggest("why.message(%s, %s)", text.variable(from.name), text.seqno(lag.first))
  end
  return answer
end

--- Compares the windows of members.
---@param reports DeliveryReport[] the visible members
---@param focus? string an address; considers only the streams from and to that member
---@param earlier? table<string, DeliveryReport> by address, the reports of the local members from
---  before the others were queried. They stand for the senders of streams to other processes.
---  A sender's report must be older than the receiver's, or what it sent meanwhile would seem lost.
---@return neap.Answer[] answers one for each stream that is stalled
function delivery.compare(snapshot, reports, focus, earlier)
  local answers, visible = {}, {}
  for _, report in ipairs(reports) do visible[report.address] = report end
  local function add(lag, from, to)
    if lag then answers[#answers + 1] = explain_lag(snapshot, lag, from, to, focus) end
  end
  for _, report in ipairs(reports) do
    for index, address in ipairs(report.members) do
      if not focus or focus == address or focus == report.address then
        local other = visible[address]
        local peer = other or { name = report.names[index], address = address }
        local sender = earlier and not earlier[address] and earlier[report.address] or report
        local lag = multicast_lag(sender, address, other)
        -- A JGroups member acknowledges only in the periodic stability rounds, so a long time
        -- without an ack is no sign of a stall.
        local channel = lag and not other and snapshot.by_address[report.address]
        if channel and snapshot:is_jgroups(channel, address) then lag.age = nil end
        add(lag, report, peer)
        add(unicast_lag(sender, address, other), report, peer)
        if not other then
          add(receiver_lag(report.nakack[address]), peer, report)
          add(receiver_lag((report.unicast[address] or {}).receive, true), peer, report)
        end
      end
    end
  end
  return answers
end

return delivery
