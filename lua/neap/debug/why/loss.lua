-- Tells `why` which network links lose messages. Each receiver measures the loss from each sender;
-- see "Measuring loss" in csrc/reliable/repair.c.
--
-- Retransmission hides the loss from the application, so a lossy link does not count as a stall.

local Answer = require "neap.debug.why.answer"

local loss = {}

local MAX_LINKS = 6 -- Links that are named; a lossy network has one for each pair of members.

-- Returns the percentage of the multicasts or of the unicasts from `address` that the member of
-- `report` loses, whichever is higher. Returns 0 if the link does not count as lossy.
local function percent_from(report, address)
  local multicasts = report.nakack[address] or {}
  local unicasts = (report.unicast[address] or {}).receive or {}
  return math.max(multicasts.loss_percent or 0, unicasts.loss_percent or 0)
end

--- Describes the lossy links, the worst first.
---@param reports DeliveryReport[] the visible members
---@param focus? string an address; considers only the links from and to that member
---@return neap.Answer|nil answer not `stuck`; nil if no link is lossy
function loss.describe_links(reports, focus)
  local links = {}
  for _, report in ipairs(reports) do
    for index, address in ipairs(report.members) do
      local percent = percent_from(report, address)
      if percent > 0 and (not focus or focus == address or focus == report.address) then
        local line = ("%s loses about %d%% of the messages from %s"):format(report.name, percent,
          report.names[index])
        table.insert(links, { text = line, percent = percent, cause = "loss", is_likely = true,
          age = ((report.lossy_for or {})[address] or {}).age })
      end
    end
  end
  if not links[1] then return nil end
  table.sort(links, function(a, b) return a.percent > b.percent end)
  for _, link in ipairs(links) do link.age = links[1].age end -- Keeps the worst first.
  local answer = Answer.ok("%s", links[1].text)
  answer:add_findings { unpack(links, 1, math.min(#links, MAX_LINKS)) }
  if #links > MAX_LINKS then answer:add("these are the worst of %d lossy links", #links) end
  return answer
end

return loss
