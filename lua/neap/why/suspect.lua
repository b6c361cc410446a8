-- suspect: why is a member suspected, or put out; and if not, who heard it when?

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local member = require "neap.why.member"

local suspect = {}

local time, names, in_view = Scene.time, Scene.names, member.in_view
local DECISIONS = 3 -- of each member

-- What others decided about it, the last few, oldest first: { by, text }.
local function decisions(scene, watchers, name)
  local list = {}
  for _, channel in ipairs(watchers) do
    local texts = {}
    for _, line in ipairs(scene:inspect(channel, "gms", "decisions")) do
      if line.member == name then texts[#texts + 1] = line.action .. ": " .. line.reason end
    end
    for index = math.max(1, #texts - DECISIONS + 1), #texts do
      list[#list + 1] = { by = channel.name, text = texts[index] }
    end
  end
  return list
end

-- Why it was put out, as whoever suspected it said.
local function reason(said)
  for index = #said, 1, -1 do
    local text = said[index].text:match "^suspected: (.*)"
    if text then return text end
  end
  return said[1] and said[#said].text or "it left, or never came"
end

local function ages(scene, watchers, name, answer)
  local suspected = {}
  for _, channel in ipairs(watchers) do
    local age, is = scene:heard(channel, name)
    local trial = scene:number(channel, "verify_suspect", "pending_verifications")
    if age and in_view(channel, name) then
      answer:add("%s: %s%s", channel.name, member.heard(scene, channel, name), is and trial > 0
        and "; verify_suspect waits for its answer" or "")
    end
    if is and in_view(channel, name) then
      suspected[#suspected + 1] = channel.name
      suspected.age = math.max(suspected.age or 0, age)
    end
  end
  return suspected
end

-- watchers: the members that can be asked.
function suspect.explain(scene, watchers, name)
  if watchers[1] and not scene:layer(watchers[1], "gms") then
    return Answer.new("this stack has no membership (no layer gms): nobody is suspected", false)
  end
  local answer = Answer.new ""
  local suspected = ages(scene, watchers, name, answer)
  local out = {}
  for _, channel in ipairs(watchers) do
    if channel:view() and not in_view(channel, name) then out[#out + 1] = channel.name end
  end
  local said = decisions(scene, watchers, name)
  for _, decision in ipairs(said) do answer:add("%s decided: %s", decision.by, decision.text) end
  if #suspected > 0 then
    answer.sentence = ("%s is suspected by %s: silent for %s"):format(name, names(suspected),
      time(suspected.age))
  elseif #watchers > 0 and #out == #watchers then
    answer.sentence = ("%s is in the view of nobody: %s"):format(name, reason(said))
  else
    answer.sentence, answer.stuck = ("nobody suspects %s"):format(name), false
  end
  local findings = watchers[1] and member.findings(scene, watchers[1], name) or {}
  answer:found(findings).stuck = answer.stuck or member.are_wrong(findings)
  return answer:held_by(name)
end

return suspect
