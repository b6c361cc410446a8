-- send: why does a send not return, and why is there no room for one?

local Answer = require "neap.why.answer"
local Scene = require "neap.why.snapshot"
local member = require "neap.why.member"
local quantity = require "neap.base.quantity"

local send = {}

local ON_ITS_WAY = 1e9 -- ns; a send that waits for longer is stuck, whatever it waits for

local time, names, set_to = Scene.time, Scene.names, Scene.set_to

-- ---- a synchronous send -------------------------------------------------------------------------

-- "bob: has not acknowledged ann#6 for 1.0 s"; a list of names.
local function sentence(scene, channel, row)
  local of = row.seqno and ("%s#%d"):format(channel.name, row.seqno) or "a send of " .. channel.name
  if row.to then of = of .. " to " .. row.to end
  local text = ("waits for %s: %s not acknowledged %s for %s"):format(names(row.missing),
    #row.missing == 1 and "has" or "have", of, time(row.age))
  local heard = #row.missing == 1 and member.heard(scene, channel, row.missing[1])
  return heard and text .. "; " .. heard or text
end

-- row: as Scene:waiting gives it.
function send.explain(scene, channel, row)
  local answer = Answer.new(sentence(scene, channel, row))
  local wrong = false
  for _, name in ipairs(row.missing) do
    local heard = #row.missing > 1 and member.heard(scene, channel, name)
    if heard then answer:add("%s: %s", name, heard) end
    local findings = member.findings(scene, channel, name, not row.to and row.seqno or nil)
    wrong = wrong or member.are_wrong(findings)
    answer:held_by(name):found(findings)
  end
  answer:add("it wants %s%s", row.ack_on, row.expires_in and (", for %s more"):format(time(row.expires_in))
    or ", without a time limit")
  answer.stuck = wrong or row.age.ns >= ON_ITS_WAY
  if not wrong and scene.sim then
    answer:attempt "sim:run \"10ms\" (what it waits for is on its way)"
  end
  return answer
end

-- The ticket of a handle that is under way.
local function row_of(scene, channel, handle)
  for _, row in ipairs(scene:waiting(channel)) do
    if Scene.inside(channel).pending_sends[row.request_id] == handle then return row end
  end
end

-- A handle: what send gave with { wait = false }.
function send.handle(scene, channel, handle)
  local row = row_of(scene, channel, handle)
  if row then return send.explain(scene, channel, row) end
  if not handle.result then
    return send.explain(scene, channel, { missing = handle.missing,
      age = quantity.time(scene.world:now() - handle.began), ack_on = "its place in a turn" })
  end
  if handle.result[1] then return Answer.new("it has ended well", false) end
  local answer = Answer.new(("it has ended: %s, missing %s"):format(tostring(handle.result[2]),
    names(handle.missing)), false)
  for _, name in ipairs(handle.missing) do
    answer:held_by(name):found(member.findings(scene, channel, name))
  end
  return answer
end

-- ---- room ---------------------------------------------------------------------------------------

-- All members may have the same credits, or one gives them back later than others need them.
local function unequal(scene, channel, name, class)
  local other = scene:member(name, channel.cluster)
  local mine = scene:read(channel, class, "max_credits")
  local its = other and scene:read(other, class, "max_credits")
  if not its or its == mine then return end
  return { text = ("%s.%s.max_credits is %s, %s's is %s: all should have the same, or credits come "
      .. "back late"):format(name, class, set_to(its), channel.name, set_to(mine)),
    try = ("%s.%s.max_credits = %q"):format(name, class, tostring(mine)) }
end

-- Whose credits are used up most.
local function least_credits(scene, channel, class)
  local least, who
  for _, line in ipairs(scene:inspect(channel, class, "credits")) do
    local name, left = line.member, line.remaining
    left = tonumber(left)
    if left and (not least or left < least) then least, who = left, name end
  end
  return who, least
end

local function by_credits(scene, channel, answer, class, to)
  local name, left = to, nil
  if not to then name, left = least_credits(scene, channel, class) end
  if not name then return end
  answer:add("%s: %s%s", class, left and ("%d B of %s left towards "):format(left,
    set_to(scene:read(channel, class, "max_credits"))) or "no credits left towards ", name)
  if not scene:member(name, channel.cluster) then
    answer:attempt(("diff(%s, %q): credits of another size come back late"):format(channel.name,
      name))
  end
  local odd = unequal(scene, channel, name, class)
  answer:held_by(name):found(odd and { odd } or {}):found(member.findings(scene, channel, name,
    not to and scene:number(channel, "nakack", "current_seqno") or nil))
end

local function by_window(scene, channel, answer)
  local own = scene:stream(channel, channel.name)
  answer:add("nakack keeps %s#%d..#%d (%s)", channel.name, own.low + 1, own.received,
    tostring(quantity.size(own.bytes)))
  for _, row in ipairs(scene:inspect(channel, "nakack", "windows")) do
    if row.unacked then
      answer:held_by(row.member)
      answer:add("%s has reported #%d, and no more for %s", row.member, row.acked,
        time(quantity.ns(row.stalled_for)))
      answer:found(member.findings(scene, channel, row.member, own.received))
    end
  end
end

local function by_connection(scene, channel, answer, to)
  local rows = scene:inspect(channel, "unicast", "windows")
  local row = (rows:get(to) or {}).send
  if not row then return end
  answer:held_by(to)
  answer:add("unicast keeps #%d..#%d to %s (%s)", row.low + 1, row.high, to,
    tostring(quantity.size(row.bytes)))
  answer:found(member.findings(scene, channel, to))
end

-- Who has no room: those with nothing, else those with less than half of what they had at best,
-- for which a message larger than the room waits.
local function owners(gate)
  local empty, low = {}, {}
  for _, owner in ipairs(gate) do
    if owner.bytes == 0 or owner.messages == 0 then empty[#empty + 1] = owner end
    if owner.bytes < owner.best / 2 then low[#low + 1] = owner end
  end
  return #empty > 0 and empty or gate.wanted and low or {}
end

-- Why sends to `to` (nil: all) find no room; nil when they do.
local function blocked(scene, channel, to)
  local gate = scene:gate(channel, to)
  local tight = gate and owners(gate) or {}
  if #tight == 0 then return end
  local layers = {}
  for index, owner in ipairs(tight) do layers[index] = owner.layer end
  local answer = Answer.new(("%s cannot send to %s: no room in %s%s"):format(channel.name,
    to or "all", names(layers), gate.wanted and "; a send waits" or ""))
  for _, owner in ipairs(tight) do
    local class = owner.layer
    if class == scene:layer(channel, "nakack") then by_window(scene, channel, answer)
    elseif class == scene:layer(channel, "unicast") then by_connection(scene, channel, answer, to)
    elseif class == scene:layer(channel, "mfc") then by_credits(scene, channel, answer, "mfc", to)
    elseif class == scene:layer(channel, "ufc") then by_credits(scene, channel, answer, "ufc", to)
    end
  end
  return answer
end

-- Sends that stand in line in Lua, to all or to one.
local function standing(channel, class)
  local queue = Scene.inside(channel).sender.queues[class]
  return queue and math.max(queue.last - queue.first + 1, 0) or 0
end

-- There is room: how much, and whose is the least.
local function roomy(scene, channel)
  local gate = scene:gate(channel)
  local least
  for _, owner in ipairs(gate or {}) do
    if not least or owner.bytes < least.bytes then least = owner end
  end
  local answer = Answer.new(("nothing blocks %s"):format(channel.name), false)
  if least then
    answer:add("room for %s to all, then %s would wait", tostring(quantity.size(least.bytes)),
      least.layer)
  end
  return answer
end

-- Everything that turns sends of this member away; a list of answers.
function send.blocks(scene, channel)
  local list, view = {}, channel:view()
  for _, to in ipairs { false, unpack(view and view.members or {}) } do
    local answer = blocked(scene, channel, to or nil)
    if answer then
      local index = to and Scene.inside(channel).sender:peer(to)
      local waiting = standing(channel, not to and "all" or require("neap.runtime.message").address(index))
      if waiting > 1 then answer:add("%d sends stand in line", waiting) end
      list[#list + 1] = answer
    end
  end
  local pending, most = scene:number(channel, "rsvp", "pending"),
    scene:number(channel, "rsvp", "max_pending")
  if most > 0 and pending >= most then
    list[#list + 1] = Answer.new(("%s has %d synchronous sends under way, as many as "
      .. "rsvp.max_pending allows"):format(channel.name, pending))
      :attempt(("why(%s)"):format(channel.name))
  end
  return list
end

function send.blocked(scene, channel)
  if not channel:view() then
    return Answer.new(("%s has not joined: nothing can be sent"):format(channel.name))
      :attempt(("why.not_joined(%s)"):format(channel.name))
  end
  local list = send.blocks(scene, channel)
  if #list == 0 then return roomy(scene, channel) end
  local answer = list[1]
  for index = 2, #list do
    answer:add("%s", list[index].sentence):found {}
    for _, name in ipairs(list[index].who) do answer:held_by(name) end
    for _, line in ipairs(list[index].evidence) do answer:add("%s", line) end
    for _, try in ipairs(list[index].try) do answer:attempt(try) end
  end
  return answer
end

return send
