-- Finds the multicasts of former members that only some of the remaining members have received.
--
-- Only its sender retransmits a multicast, so such a loss is permanent unless the stack has the
-- flush layer. nakack remembers how far it got with each former member. These positions are
-- compared among the members that removed the sender in the same view. Others were separated from
-- them by a partition, across which multicasts are skipped by design.

local Answer = require "neap.debug.why.answer"
local text = require "neap.debug.why.text"

local departed = {}

--- Returns a local member's positions in the streams of former members: the records of
--- nakack:departed(), or none if the flush layer has made the remaining members agree.
---@return table[] records
function departed.positions(snapshot, channel)
  if snapshot:layer_name(channel, "flush") then return {} end
  return snapshot:inspect(channel, "nakack", "departed")
end

local function departure_id(position)
  return ("%s %s %s"):format(position.member_address, position.view_creator, position.view_number)
end

-- Returns the highest seqno that the member at `other` has and that at `own` surely lacks, or nil.
local function last_lacking(own, other)
  if other.highest > own.highest then return other.highest end
  if other.contiguous > own.contiguous then return own.contiguous + 1 end
end

-- Describes what a member lacks of a former member's multicasts, or returns nil.
local function describe_loss(report, own, survivors)
  for _, other in ipairs(survivors) do
    local last = last_lacking(own, other.position)
    if last then
      -- With out-of-band messages, either member can have gaps between the two positions.
      local first = other.position.contiguous >= last and own.contiguous == own.highest
        and own.contiguous + 1 or last
      return ("%s lacks %s%s, which %s has received"):format(report.name, own.member,
        text.seqnos(first, last), other.name)
    end
  end
end

--- Compares the members' positions in the streams of former members.
---@param reports DeliveryReport[] the visible members
---@param focus? string an address; considers only what that member lacks
---@return neap.Answer|nil answer nil if they agree; never `stuck`, because nothing is waiting
function departed.compare(reports, focus)
  local survivors = {} -- Lists of { name, position }, by departure_id.
  for _, report in ipairs(reports) do
    for _, position in ipairs(report.departed) do
      local id = departure_id(position)
      survivors[id] = survivors[id] or {}
      table.insert(survivors[id], { name = report.name, position = position })
    end
  end
  local answer
  for _, report in ipairs(reports) do
    for _, position in ipairs(report.departed) do
      local is_wanted = not focus or focus == report.address
      local loss = is_wanted and describe_loss(report, position, survivors[departure_id(position)])
      if loss then
        answer = answer or Answer.ok "some members lack multicasts of a former member"
        answer:add("%s", loss)
      end
    end
  end
  return answer and answer:add "no member retransmits the multicasts of one that has left the view"
    :add "seqnos also count views and fragments, so the applications may have missed nothing"
    :suggest "the stack vsync, on which the remaining members deliver the same multicasts"
end

return departed
