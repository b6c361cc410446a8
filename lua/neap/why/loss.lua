-- Names the links that lose packets, as their receivers measure it in csrc/reliable/repair.c.
--
-- Retransmission hides the loss from the application, so it does not count as a stall.

local Answer = require "neap.why.answer"
local text = require "neap.why.text"

local loss = {}

-- Returns the higher loss of the multicasts and unicasts from `address`, or 0.
local function percent_from(report, address)
  local multicasts = report.nakack[address] or {}
  local unicasts = (report.unicast[address] or {}).receive or {}
  return math.max(multicasts.loss_percent or 0, unicasts.loss_percent or 0)
end

local function describe(line)
  local amount = line.low == line.high and ("about %d%%"):format(line.low)
    or ("%d%% to %d%%"):format(line.low, line.high)
  return ("%s %s %s of the packets from %s"):format(text.names(line.receivers),
    line.receivers[2] and "lose" or "loses", amount, line.senders)
end

--- Describes the lossy links. Receivers that lose packets from the same senders share a line.
---@param reports DeliveryReport[] the visible members
---@param is_wanted fun(from: string, to: string): boolean selects links by their members' names
---@return neap.Answer|nil answer not `stuck`; nil if no link is lossy
function loss.compare(reports, is_wanted)
  local lines, by_senders = {}, {}
  for _, report in ipairs(reports) do
    local names, percents = {}, {}
    for index, address in ipairs(report.members) do
      local percent = percent_from(report, address)
      if percent > 0 and is_wanted(report.names[index], report.name) then
        table.insert(names, report.names[index])
        table.insert(percents, percent)
      end
    end
    if names[1] then
      local is_all = #names > 1 and #names == #report.members - 1
      local key = is_all and "all" or table.concat(names, "\0") .. "\0"
      if not by_senders[key] then
        by_senders[key] = { receivers = {}, low = math.huge, high = 0,
          senders = is_all and "all other members" or text.names(names) }
        table.insert(lines, by_senders[key])
      end
      local line = by_senders[key]
      table.insert(line.receivers, report.name)
      line.low = math.min(line.low, unpack(percents))
      line.high = math.max(line.high, unpack(percents))
    end
  end
  if not lines[1] then return nil end
  local answer = Answer.ok("%s", describe(lines[1]))
  for _, line in ipairs(lines) do
    answer:add_findings { { text = describe(line), cause = "loss", is_likely = true } }
  end
  return answer
end

return loss
