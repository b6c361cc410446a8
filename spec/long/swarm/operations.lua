-- The part of a swarm run's workload that goes beyond single sends.

local operations = {}

--- Calls flush_sent, which confirms the last message of each of the member's streams. Yields.
function operations.flush_sent(scenario, name)
  local channel, oracle, last = scenario.channels[name], scenario.oracle, {}
  local view = channel:view()
  local to = scenario.rng:chance(0.3) and scenario.rng:pick(view.addresses) or nil
  for _, stream in ipairs(oracle.streams) do
    if stream.from == channel.address and (not to or stream.to == to) then
      last[#last + 1] = stream.sent[#stream.sent]
    end
  end
  scenario.waiting = scenario.waiting + 1
  local ok, result = channel:flush_sent { to = to }
  scenario.waiting = scenario.waiting - 1
  if not ok then return end
  scenario:count "confirmed, flush_sent"
  for _, entry in ipairs(last) do
    if not entry.refused then
      scenario.confirmations:check(name, entry, view, "completion", result)
    end
  end
end

return operations
