-- Finds the links of a real network that fail in one direction. A link has failed if its sender is
-- known to be alive, and yet nothing arrives. fd_all establishes that only after a few seconds, and
-- a survey can show it sooner.

local Answer = require "neap.debug.why.answer"
local member = require "neap.debug.why.member"

local links = {}

local NO_ANSWER = "packets from %s do not reach %s, or it is overloaded: it does not answer, but "
  .. "its own packets arrive; why() in its process tells which"

--- An answer of delivery.compare.
---@class StreamStall: neap.Answer
---@field ends? table<string, true> the names of its sender and its receiver
---@field silent_link? { from: string, to: string } set if only the link can explain it

--- A link that fails.
---@class FailedLink: Finding
---@field from string
---@field to string

-- Returns a member that has kept receiving the multicasts of one that did not answer, while the
-- asking member heard nothing of it. A crash can also take the last one, so it needs two more.
local function find_witness(survey, failure)
  local address, own = failure.address, survey.earlier[failure.channel.address]
  local window = own.silent[address] and own.nakack[address]
  for _, report in ipairs(window and survey.reports or {}) do
    local other = report.silent and not report.silent[address] and report.nakack[address]
    if other and other.received >= window.received + 2 then return report.name end
  end
end

---@param stalls StreamStall[]
---@param reports DeliveryReport[]
---@return FailedLink[]
local function find(snapshot, survey, reports, stalls)
  local list, is_listed = {}, {}
  local function add(from, to, line)
    if is_listed[from .. "\0" .. to] then return end
    is_listed[from .. "\0" .. to] = true
    table.insert(list, { from = from, to = to, text = line, cause = "network",
      try = member.LINK_ADVICE })
  end
  for _, report in ipairs(reports) do
    for index, address in ipairs(report.members) do
      local from, missing = report.names[index], ((report.silent or {})[address] or {}).missing
      if missing then add(from, report.name, member.describe_link(missing, from, report.name)) end
    end
  end
  for _, stall in ipairs(stalls) do
    local link = stall.silent_link
    if link then add(link.from, link.to, member.describe_link("packets", link.from, link.to)) end
  end
  for _, failure in ipairs(survey.failures) do
    local own, other = failure.channel.name, failure.name
    local heard = failure.code == "timeout"
      and snapshot:last_heard(failure.channel, failure.address)
    if heard and member.is_stalled(heard.age.ns) then
      local witness = find_witness(survey, failure)
      if witness then
        add(other, own, ("packets from %s probably do not reach %s: they do reach %s")
          :format(other, own, witness))
      end
    elseif heard and not is_listed[other .. "\0" .. own] then
      add(own, other, NO_ANSWER:format(own, other))
    end
  end
  return list
end

--- Describes the failed links, and removes the stalls of single streams that they explain.
---@param survey Survey
---@param reports DeliveryReport[]
---@param stalls StreamStall[] has those of delivery.compare; it is changed
---@param focus? string a name; considers only the links from and to that member
---@return neap.Answer|nil answer
function links.explain(snapshot, survey, reports, stalls, focus)
  local answer
  for _, link in ipairs(snapshot.sim and {} or find(snapshot, survey, reports, stalls)) do
    if not focus or focus == link.from or focus == link.to then
      answer = (answer or Answer.problem("%s", link.text)):add_findings { link }
      answer:blame(link.to):blame(link.from)
      for index = #stalls, 1, -1 do
        local ends = stalls[index].ends or {}
        if ends[link.from] and ends[link.to] then table.remove(stalls, index) end
      end
    end
  end
  return answer
end

return links
