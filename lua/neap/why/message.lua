-- message: where is a multicast of this member: with whom, on its way, lost where and sent again?

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local member = require "neap.why.member"

local message = {}

local PACKETS = 12 -- of the network's log that are told, the last ones

-- What one member has of it; true: its callback has returned.
local function at_member(scene, channel, name, seqno, answer)
  local other = scene:member(name, channel.cluster)
  local row = other and scene:stream(other, channel.name)
  local report = scene:stream(channel, name)
  if row and row.applied >= seqno then return true end
  answer:held_by(name)
  if row and row.received >= seqno and row.missing == 0 then
    answer:add("%s has it, and is done with #%d", name, row.applied)
  elseif row then
    answer:add("%s lacks it, or one before it: it has %s, %d missing", name, row.received > 0
      and "up to #" .. row.received or "nothing", math.max(row.missing, seqno - row.received))
  elseif not scene.sim and name ~= channel.name and report and report.acked >= seqno then
    return true
  else
    answer:add("%s has not reported it", name)
  end
  answer:found(member.findings(scene, channel, name))
end

-- What became of the packets that carried it.
local function packets(scene, channel, seqno, answer)
  local lines = {}
  for _, row in ipairs(scene.sim and scene.sim:log() or {}) do
    local first = row.text:find(("nakack msg seqno=%d%%f[%%D]"):format(seqno))
    local again = row.text:find(("nakack xmit_rsp seqno=%d%%f[%%D]"):format(seqno))
    local other = (row.from == channel.name or again) and row.to ~= row.from
    if (first or again) and other then
      local lost = row.lost and (row.lost:find "^lost" and row.lost or "lost, " .. row.lost)
      lines[#lines + 1] = ("at %.1f ms from %s to %s%s%s"):format(row.sent / 1e6, row.from,
        row.to, again and ", again" or "", lost and ": " .. lost or "")
    end
  end
  for index = math.max(1, #lines - PACKETS + 1), #lines do answer:add("%s", lines[index]) end
end

function message.explain(scene, channel, seqno)
  local own, view = scene:stream(channel, channel.name), channel:view()
  if not own or not view then
    return Answer.new(own and channel.name .. " has sent nothing: it has no view"
      or "this stack does not number multicasts (no layer nakack)", false)
  end
  if seqno > own.received then
    return Answer.new(("%s has sent no #%d so far: its last is #%d"):format(channel.name, seqno,
      own.received), false)
  end
  local answer = Answer.new ""
  for _, name in ipairs(view.members) do at_member(scene, channel, name, seqno, answer) end
  answer.stuck = #answer.who > 0
  answer.sentence = ("%s#%d: %s"):format(channel.name, seqno, #answer.who == 0
    and "everybody is done with it" or Scene.names(answer.who) .. (#answer.who == 1 and " is" or
    " are") .. " not done with it")
  answer:add("%s", seqno <= own.low and channel.name .. " has freed it: all have reported it"
    or channel.name .. " keeps it, and sends it again to who asks")
  packets(scene, channel, seqno, answer)
  return answer
end

return message
