-- Returns the scenario for two-phase commit with a given mistake. It has no schedule, so it
-- searches for faults. The layer itself reports a transaction that has two outcomes.

local commit = dofile(debug.getinfo(1, "S").source:match "^@(.-)[^/]*$" .. "commit.lua")

return function(mistake)
  return {
    "Two-phase commit", model = "asynchronous",
    stack = function(s) return s.stack "commit" { "2PC.", commit {}, s.ping {}, s.udp {} } end,
    with = { commit = { mistake = mistake } },
    search = { -- No "crash": the protocol blocks for as long as a member is down.
      faults = "loss duplicate reorder jitter isolate minority cut pause restart drop delay",
    },
    eventually = { ["all members commit the same transactions"] = function(members)
      local count = select(2, next(members)).commit.committed
      for _, member in pairs(members) do
        if member.commit.in_doubt > 0 or member.commit.committed ~= count then return false end
      end
      return true
    end },
  }
end
