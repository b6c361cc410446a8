-- why: what holds a group up, in a sentence, with the evidence and what to try.
--
--     local why = require "neap.why"
--     print(why(handle))                a synchronous send: for whom it waits
--     print(why(ann))                   everything that holds up this member
--     print(why.blocked(ann))           why there is no room for a send
--     print(why.not_purged(ann))        why what was sent is kept
--     print(why.message(ann, 6))        where ann's multicast #6 is
--     print(why.suspected("bob", ann))  who suspects bob, or put it out, and why
--     print(why.not_joined(ann))        why it has no view, or one without the others
--     print(why.settings(ann))          why a change has not settled
--     print(why.no_state(ann))          why no state comes
--     print(why(nil, ann))              everything that can be seen from where ann is
--
-- An answer is answer.lua's.  In a simulation the truth is looked at, of every member; of a live
-- group what this member itself knows.  Nothing is sent and nothing waits: a run is the same
-- whether one asked or not.

local Answer = require "neap.why.answer"
local Handle = require "neap.channel.pending_send"
local PRIVATE = require "neap.runtime.private"
local Scene = require "neap.why.snapshot"
local change = require "neap.why.change"
local join = require "neap.why.join"
local member = require "neap.why.member"
local message = require "neap.why.message"
local errors = require "neap.base.errors"
local purge = require "neap.why.purge"
local send = require "neap.why.send"
local suspect = require "neap.why.suspect"

local why = {}

local KEPT_LONG = 0.5 -- of the window: then what is kept is worth a word

-- ---- what is asked about ------------------------------------------------------------------------

local function is_channel(value)
  return type(value) == "table" and rawget(value, PRIVATE) ~= nil
end

local function channel_of(value, question)
  if is_channel(value) then return value end
  errors.raise("%s takes a member: %s(ann)", question, question)
end

-- Where a member is looked at that has closed its channel.
local function closed(channel)
  local inside = Scene.inside(channel)
  if not inside.closed and inside.pointer.stack ~= nil then return end
  local answer = Answer.new(("%s is closed"):format(channel.name))
  local scene = Scene.of(inside.world)
  if scene:fate(channel.name) == "killed" then answer:add "it was killed" end
  return answer:attempt(("join %q"):format(channel.name))
end

local function ask(question, f)
  why[question] = function(value, detail)
    local channel = channel_of(value, "why." .. question)
    return closed(channel) or f(Scene.of(Scene.inside(channel).world), channel, detail)
  end
end

ask("blocked", send.blocked)
ask("not_purged", purge.explain)
ask("not_joined", join.explain)
ask("no_state", change.no_state)

ask("settings", function(scene, channel)
  local list = change.pending(scene, channel)
  return list[1] or Answer.new(("nothing that %s set waits for others"):format(channel.name), false)
end)

-- seqno: of one of its multicasts.
ask("message", function(scene, channel, seqno)
  if type(seqno) ~= "number" or seqno < 1 or seqno > 2 ^ 53 or seqno % 1 ~= 0 then
    errors.raise("why.message takes a member and a seqno: why.message(ann, 6)")
  end
  return message.explain(scene, channel, seqno)
end)

-- name: of a member, or itself; at: any channel of its group.
function why.suspected(name, at)
  if is_channel(name) then name, at = name.name, at or name end
  if type(name) ~= "string" then
    errors.raise("why.suspected takes a name, and a member to ask: why.suspected(\"bob\", ann)")
  end
  local channel = channel_of(at, "why.suspected")
  local scene, watchers = Scene.of(Scene.inside(channel).world), {}
  for _, other in ipairs(scene.channels) do
    if other.cluster == channel.cluster and other.name ~= name and not scene:fate(other.name) then
      watchers[#watchers + 1] = other
    end
  end
  return suspect.explain(scene, watchers, name)
end

-- ---- everything ---------------------------------------------------------------------------------

-- What only its fill says: the window is half full, or a hold lasts.
local function kept_long(scene, channel)
  local used, room = scene:number(channel, "nakack", "retained_bytes"),
    scene:number(channel, "nakack", "effective_window_bytes")
  if room == 0 or used < room * KEPT_LONG then return end
  return purge.explain(scene, channel)
end

-- All that holds this member up; a list of answers.
local function troubles(scene, channel)
  local list = {}
  local function add(answer)
    if answer and answer.stuck then list[#list + 1] = answer end
  end
  if Scene.inside(channel).layer_error or not channel:view() then add(join.explain(scene, channel)) end
  for _, row in ipairs(scene:waiting(channel)) do add(send.explain(scene, channel, row)) end
  local blocks = send.blocks(scene, channel)
  for _, answer in ipairs(blocks) do add(answer) end
  for _, answer in ipairs(change.pending(scene, channel)) do add(answer) end
  add(change.state(scene, channel))
  if #blocks == 0 then add(kept_long(scene, channel)) end
  return list
end

-- Is a line of the evidence this, with or without what follows from it?
local function said(answer, text)
  for _, line in ipairs(answer.evidence) do
    if line:sub(1, #text) == text then return true end
  end
  return false
end

-- What is wrong with members themselves: { text, try }, each once.
local function wrongs(scene, answer)
  for _, channel in ipairs(scene.channels) do
    local fate = scene:fate(channel.name)
    local findings = fate and member.findings(scene, channel, channel.name)
      or member.inside(scene, channel)
    for _, finding in ipairs(findings) do answer:held_by(channel.name):found { finding } end
    if not fate and channel:view() and not join.is_in(scene, channel) then
      local apart = join.explain(scene, channel)
      answer:add("%s", apart.sentence):attempt(("why.not_joined(%s)"):format(channel.name))
    end
    for _, name in ipairs(member.others(scene, channel)) do
      local _, is = scene:heard(channel, name)
      if is then
        answer:held_by(name):add("%s suspects %s", channel.name, name)
        answer:attempt(("why.suspected %q"):format(name))
      end
      local cut = ("the way from %s to %s is cut"):format(channel.name, name)
      if scene:is_cut(channel.name, name) and not said(answer, cut) then
        answer:add("%s", cut):attempt "sim:heal()"
      end
    end
  end
  for _, line in ipairs(scene.sim and scene.sim:violations() or {}) do
    answer:add("a checker complains: %s", line):attempt "ladder()"
  end
end

local function together(list, answer)
  for index, one in ipairs(list) do
    if index == 1 then answer.sentence = one.sentence else answer:add("%s", one.sentence) end
    for _, name in ipairs(one.who) do answer:held_by(name) end
    for _, line in ipairs(one.evidence) do answer:add("%s", line) end
    for _, try in ipairs(one.try) do answer:attempt(try) end
  end
  return answer
end

local function of_member(channel)
  local gone = closed(channel)
  if gone then return gone end
  local scene = Scene.of(Scene.inside(channel).world)
  local answer = together(troubles(scene, channel), Answer.new "")
  local own = scene:fate(channel.name) and member.findings(scene, channel, channel.name)
    or member.inside(scene, channel)
  for _, finding in ipairs(own) do
    answer:found { finding }
  end
  if answer.sentence == "" and #own > 0 then answer.sentence = table.remove(answer.evidence, 1) end
  if answer.sentence ~= "" then return answer end
  return Answer.new(("nothing holds %s up"):format(channel.name), false)
end

local function everything(world)
  local scene, list = Scene.of(world), {}
  for _, channel in ipairs(scene.channels) do
    for _, answer in ipairs(troubles(scene, channel)) do list[#list + 1] = answer end
  end
  local answer = together(list, Answer.new "")
  wrongs(scene, answer)
  if answer.sentence == "" and #answer.evidence > 0 then
    answer.sentence = table.remove(answer.evidence, 1)
  end
  if answer.sentence ~= "" then return answer end
  return Answer.new("nothing is stuck", false)
end

-- A handle, a member, or nil: everything that can be seen from `at`.
local function whatever(_, value, at)
  if getmetatable(value) == Handle then return send.handle(
    Scene.of(value.world), value.channel, value) end
  if is_channel(value) then return of_member(value) end
  if value ~= nil then
    errors.raise("why takes a member, or a send that is under way: why(ann), why(send)")
  end
  return everything(Scene.inside(channel_of(at, "why")).world)
end

return setmetatable(why, { __call = whatever })
