-- purge: why does a member keep what it has sent?
--
-- What was multicast is kept until every member of the view has reported it: in ack mode each
-- receiver does, in nak mode by the votes of `stable`.  What goes to one, until that one reports.

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local member = require "neap.why.member"
local quantity = require "neap.base.quantity"

local purge = {}

local time, set_to = Scene.time, Scene.set_to

-- Where votes are what frees, and nobody is behind, the next round will do.
local function by_votes(scene, channel, answer)
  local name = scene:layer(channel, "stable")
  if not name then
    return answer:add "nothing below it collects votes: the stack has no layer stable"
  end
  local interval, bytes = scene:read(channel, "stable", "interval"),
    scene:read(channel, "stable", "max_bytes")
  answer:add("%s.%s asks everybody: each %s or so (interval), and after %s (max_bytes); %s so far",
    channel.name, name, set_to(interval), set_to(bytes),
    set_to(scene:read(channel, "stable", "bytes_since_vote")))
  local view = channel:view()
  local coordinator = view and scene:member(view.coordinator, channel.cluster)
  for _, one in ipairs(coordinator and coordinator ~= channel and { channel, coordinator }
    or { channel }) do
    for _, line in ipairs(scene:inspect(one, "stable", "held_back_by")) do
      answer:add("%s says: %s", one.name, line)
    end
  end
  if coordinator ~= channel and not coordinator then
    answer:add("who has not voted only the coordinator knows, %s", view and view.coordinator or "?")
  end
  answer:attempt(("%s.%s:gossip_now()"):format(channel.name, name))
end

-- Is this member behind, as far as anybody can see?  In nak mode it may just not have been asked.
local function is_behind(scene, channel, row, last)
  local other = scene:member(row.member, channel.cluster)
  local its = other and scene:stream(other, channel.name)
  if not its then return other == nil and not scene.sim, nil end
  return its.applied < last, its.applied
end

-- The lowest report, which is what is freed up to, and how many have said more, but not all.
local function least(scene, channel)
  local lowest, more, rows = nil, 0, scene:inspect(channel, "nakack", "windows")
  for _, row in ipairs(rows) do
    if row.unacked and (not lowest or row.acked < lowest) then lowest = row.acked end
  end
  for _, row in ipairs(rows) do
    if row.unacked and row.acked > lowest then more = more + 1 end
  end
  return lowest, more
end

local function multicasts(scene, channel)
  local own = scene:stream(channel, channel.name)
  if not own or own.low == own.received then return end
  local answer = Answer.new(("%s keeps %s#%d..#%d (%s)"):format(channel.name, channel.name,
    own.low + 1, own.received, tostring(quantity.size(own.bytes))))
  local last, more = least(scene, channel)
  for _, row in ipairs((scene:inspect(channel, "nakack", "windows"))) do
    if row.unacked and row.acked == last then
      local behind, applied = is_behind(scene, channel, row, own.received)
      local findings = member.findings(scene, channel, row.member, own.received)
      if own.mode == "ack" or behind or #findings > 0 then answer:held_by(row.member) end
      answer:add("%s has reported #%d of #%d, and no more for %s%s", row.member, row.acked,
        own.received, time(quantity.ns(row.stalled_for)), applied == own.received
        and ("; it is done with #%d"):format(applied) or "")
      answer:found(findings)
    end
  end
  if more > 0 then answer:add("%d others have reported more, but not all of it", more) end
  if own.applied < own.received then
    answer:held_by(channel.name):found(member.findings(scene, channel, channel.name, own.received))
  end
  if own.mode == "nak" and #answer.who == 0 then by_votes(scene, channel, answer) end
  local who = #answer.who > 0 and Scene.names(answer.who)
    or "nobody: the next round of votes frees it"
  answer.sentence = ("%s; held back by %s"):format(answer.sentence, who)
  return answer
end

local function unicasts(scene, channel, answer)
  for _, row in ipairs((scene:inspect(channel, "unicast", "windows"))) do
    if row.send and row.send.low < row.send.high then
      local findings = member.findings(scene, channel, row.member)
      answer = answer or Answer.new(("%s keeps what it sent to %s"):format(channel.name, row.member))
      answer:held_by(row.member):add("#%d..#%d to %s (%s) are not reported", row.send.low + 1, row.send.high,
        row.member, tostring(quantity.size(row.send.bytes))):found(findings)
    end
  end
  return answer
end

function purge.explain(scene, channel)
  local answer = unicasts(scene, channel, multicasts(scene, channel))
  if answer then return answer end
  return Answer.new(("%s keeps nothing: all it sent is free"):format(channel.name), false)
end

return purge
