-- Step 2 of packet_log.merge: finds out whose receptions each vantage records.
--
-- Most captures have no directions. If such a capture was taken at a host, its packets from that
-- host are sends, and those to it are receptions. A capture that was taken elsewhere, at a switch
-- for example, has neither and only shows that its packets were on the way.

local keys = require "neap.base.keys"
local observations = require "neap.debug.packet_log.observations"

local receivers = {}

local ALL, OTHERS = observations.ALL, observations.OTHERS
-- The share of a capture's unicasts in which its host takes part. It is less than 1 because a
-- switch floods a few frames for other hosts while it learns their ports.
local MIN_OWN_SHARE = 0.99

local function host_of(endpoint) return endpoint:match "^(.*):" or endpoint end

-- Returns the hosts, at most two, that take part in nearly all unicasts of a capture. A loopback
-- address identifies no host.
local function candidate_hosts(vantage)
  local counts, total = {}, 0
  for _, observation in ipairs(vantage.observations) do
    if observation.flow.to ~= ALL then
      local from, to = host_of(observation.record.from), host_of(observation.record.to)
      total, counts[from] = total + 1, (counts[from] or 0) + 1
      if to ~= from then counts[to] = (counts[to] or 0) + 1 end
    end
  end
  local hosts = {}
  for _, host in ipairs(keys.sorted(counts)) do
    local is_loopback = host:find "^127%." or host == "[::1]"
    if counts[host] >= MIN_OWN_SHARE * total and not is_loopback then hosts[#hosts + 1] = host end
  end
  return hosts
end

-- Decides at which of two hosts a capture was taken, or returns nil. Its lead over another vantage
-- is greater for the packets of its own host. Comparing the leads of consecutive packets cancels
-- the offset between the clocks.
local function nearer_host(vantage, a, b)
  local votes, latest = { [a] = 0, [b] = 0 }, {}
  for _, observation in ipairs(vantage.observations) do
    local host = host_of(observation.record.from)
    if votes[host] and observation.flow.is_unique then
      for _, other in ipairs(observation.flow.observations) do
        local previous, lead = latest[other.vantage], other.time - observation.time
        if previous and previous.host ~= host and lead ~= previous.lead then
          local nearer = lead > previous.lead and host or previous.host
          votes[nearer] = votes[nearer] + 1
        end
        latest[other.vantage] = { host = host, lead = lead }
      end
    end
  end
  if votes[a] == votes[b] then return nil end
  return votes[a] > votes[b] and a or b
end

local function find_host(vantage)
  local hosts = candidate_hosts(vantage)
  if hosts[2] then return nearer_host(vantage, hosts[1], hosts[2]) end
  return hosts[1]
end

-- Returns the direction of an observation's record, or else the one that follows from `host`.
local function direction_of(observation, host)
  local record = observation.record
  if not host then return record.direction end
  if host_of(record.from) == host then return "sent" end
  if observation.flow.to == ALL or host_of(record.to) == host then return "received" end
end

-- Sets `is_send` and `receiver` in a vantage's observations. Returns the members that it observes.
local function set_directions(vantage, host)
  local hosted, has_receptions = {}, false
  for _, observation in ipairs(vantage.observations) do
    local direction, flow = direction_of(observation, host), observation.flow
    if direction == "sent" then
      observation.is_send, hosted[flow.from] = true, true
    elseif direction == "received" then
      observation.receiver = vantage.member or flow.to
      hosted[flow.to], has_receptions = true, true
    end
  end
  if vantage.member then return { vantage.member } end
  if not has_receptions then return {} end
  hosted[ALL], hosted[OTHERS], hosted[""] = nil, nil, nil
  return keys.sorted(hosted)
end

--- Sets `members` in each vantage, and `is_send` and `receiver` in its observations.
---@param vantages debug.Vantage[]
---@return table<string, debug.Vantage> vantage_of by member; its own buffer precedes a capture
function receivers.find(vantages)
  local vantage_of = {}
  for _, vantage in ipairs(vantages) do
    local host -- With a single capture, there is no other host's view to compare it with.
    if #vantages > 1 and not vantage.has_directions then host = find_host(vantage) end
    vantage.members = set_directions(vantage, host)
    for _, name in ipairs(vantage.members) do
      if vantage.member or not vantage_of[name] then vantage_of[name] = vantage end
    end
  end
  return vantage_of
end

return receivers
