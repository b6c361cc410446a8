-- change: what was set and others have not followed, and states that do not come.

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local member = require "neap.why.member"
local quantity = require "neap.base.quantity"

local change = {}

local time, names = Scene.time, Scene.names

-- ---- a mode -------------------------------------------------------------------------------------

-- Who has not reported the toggle of this member's multicasts.
local function followers(scene, channel)
  local own, list = scene:stream(channel, channel.name), {}
  for _, row in ipairs((scene:inspect(channel, "nakack", "windows"))) do
    if own and own.mode_change_seqno and row.member ~= channel.name and row.acked < own.mode_change_seqno then
      list[#list + 1] = row
    end
  end
  return list, own
end

local function of_multicasts(scene, channel)
  if scene:number(channel, "nakack", "mode_pending") == 0 then return end
  local list, own = followers(scene, channel)
  local answer = Answer.new ""
  for _, row in ipairs(list) do
    answer:held_by(row.member):add("%s has reported #%d, and no more for %s", row.member, row.acked,
      row.stalled_for and time(quantity.ns(row.stalled_for)) or "0 s")
    answer:found(member.findings(scene, channel, row.member, own.mode_change_seqno))
  end
  answer.sentence = ("%s.nakack is in %s mode since #%d, and %s %s not followed"):format(
    channel.name, own.mode, own.mode_change_seqno or 0, names(answer.who), #answer.who == 1 and "has"
    or "have")
  return answer
end

local function of_unicasts(scene, channel)
  if scene:number(channel, "unicast", "mode_pending") == 0 then return end
  local answer = Answer.new ""
  for _, line in ipairs(scene:inspect(channel, "unicast", "windows")) do
    local name = line.send and line.send.changing_mode and line.member
    if name then answer:held_by(name):found(member.findings(scene, channel, name)) end
  end
  answer.sentence = ("a change of %s.unicast.retransmission waits for %s"):format(channel.name,
    names(answer.who))
  return answer
end

-- ---- the whole group ----------------------------------------------------------------------------

local function of_group(scene, channel)
  local pending = scene:number(channel, "settings", "pending")
  if pending == 0 then return end
  local view = channel:view()
  local chief = view and view.coordinator
  local answer = Answer.new(("%s has asked the group for %d change%s; %s asks everybody")
    :format(channel.name, pending, pending == 1 and "" or "s", chief or "?"))
  local coordinator = chief and scene:member(chief, channel.cluster)
  local missing = coordinator and scene:number(coordinator, "settings", "missing_responses") or 0
  if missing > 0 then answer:add("%d members have not answered it", missing) end
  for _, name in ipairs(view and view.members or {}) do
    local findings = coordinator and member.findings(scene, coordinator, name) or {}
    if #findings > 0 then answer:held_by(name):found(findings) end
  end
  return answer
end

-- Changes of this member that are under way; a list of answers.
function change.pending(scene, channel)
  local list = {}
  for _, of in ipairs { of_multicasts, of_unicasts, of_group } do
    local answer = of(scene, channel)
    if answer then list[#list + 1] = answer end
  end
  return list
end

-- ---- a state ------------------------------------------------------------------------------------

-- What the giver is at.
local function giver(scene, channel, name, answer)
  local other = name and scene:member(name, channel.cluster)
  if not other then return end
  answer:held_by(name):found(member.findings(scene, channel, name))
  if not Scene.inside(other).handlers.state_request then
    answer:add("%s has no handler for \"state_request\"", name)
    answer:attempt(("%s:on(\"state_request\", function() return text end)"):format(name))
  end
  local queued = scene:number(other, "state_transfer", "queued")
  if queued > 0 then answer:add("%d members stand in line at %s", queued, name) end
end

-- Why no state comes to this member: nil when none was asked for.
function change.state(scene, channel)
  local fetch = Scene.inside(channel).state.fetch
  if not fetch then return end
  local view = channel:view()
  local from = fetch.from or view and view.coordinator ~= channel.name and view.coordinator
  local answer = Answer.new(("%s waits for a state from %s; %s so far"):format(channel.name,
    from or "another member", tostring(quantity.size(fetch.bytes or 0))))
  giver(scene, channel, from or nil, answer)
  answer:found(member.inside(scene, channel))
  local restarts = scene:number(channel, "state_transfer", "restarts")
  if restarts > 0 then answer:add("it has begun %d times anew", restarts) end
  return answer
end

function change.no_state(scene, channel)
  local answer = change.state(scene, channel)
  if answer then return answer end
  if not scene:layer(channel, "state_transfer") then
    return Answer.new(("%s cannot get a state: its stack has no layer state_transfer"):format(
      channel.name)):attempt("stack = \"state\"")
  end
  answer = Answer.new(("%s asks for no state"):format(channel.name), false)
  if not Scene.inside(channel).handlers.state then
    answer:add("it has no handler for one"):attempt(("%s:on(\"state\", f)"):format(channel.name))
  end
  return answer
end

return change
