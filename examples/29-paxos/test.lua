-- Returns the scenario for Paxos with a given mistake. It has no schedule, so it searches for
-- faults, and the members propose "m1", "m2" and so on at random times.

local paxos = dofile(debug.getinfo(1, "S").source:match "^@(.-)[^/]*$" .. "paxos.lua")

-- The first value that was delivered in each simulation. A restart empties `received`.
local chosen = setmetatable({}, { __mode = "k" })

return function(mistake)
  return {
    "Paxos",
    stack = function(s) return s.stack "paxos" { "Paxos.", paxos {}, s.ping {}, s.udp {} } end,
    with = { paxos = { mistake = mistake } },
    never = { ["two values are chosen"] = function(members, sim)
      for _, member in pairs(members) do
        local value = member.received[1]
        chosen[sim] = chosen[sim] or value
        if value and value ~= chosen[sim] then return true, { chosen[sim], value } end
      end
    end },
    eventually = { ["every proposer decides"] = function(members)
      for _, member in pairs(members) do
        if member.paxos.phase ~= "idle" and member.paxos.phase ~= "decided" then return false end
      end
      return true
    end },
    watch = { "paxos.phase", "paxos.ballot", "paxos.promised", "paxos.accepted", "paxos.value",
      decided = function(member) return member.received[1] end },
  }
end
