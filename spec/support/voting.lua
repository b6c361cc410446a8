-- Helpers for specs of the stable layer. The parameter `g` is a group from support/group.lua.

local voting = {}

--- Returns the number of multicasts in each member's send window, in the order of g.names.
function voting.stored(g)
  local list = {}
  for _, name in ipairs(g.names) do list[#list + 1] = g[name].stack.nakack.retained end
  return list
end

--- Returns true if every member's send window is empty.
function voting.all_purged(g)
  for _, count in ipairs(voting.stored(g)) do if count > 0 then return false end end
  return true
end

--- Returns stack overrides under which no stability round starts unless the spec triggers it.
--- Neither announcements nor congestion control ask for acks, so only rounds purge multicasts.
---@param stable? table further parameters of the stable layer
---@param other_layers? table overrides for other layers
function voting.quiet(stable, other_layers)
  local with = { nakack = { retransmission = "nak", resend_last_seqno_max_times = 2,
    congestion = "off" } }
  with.stable = { interval = "1h", max_bytes = "1GB" }
  for key, value in pairs(stable or {}) do with.stable[key] = value end
  for key, value in pairs(other_layers or {}) do with[key] = value end
  return with
end

--- Returns the sum of a metric of the `stable` layer over all members.
function voting.total(g, counter)
  local sum = 0
  for _, name in ipairs(g.names) do sum = sum + g[name].stack.stable[counter] end
  return sum
end

--- Returns the coordinator's channel.
function voting.coordinator(g)
  return g[g.ann:view().coordinator]
end

--- Returns the channel of a member that is not the coordinator.
function voting.other(g)
  return voting.coordinator(g) == g.ann and g.bob or g.ann
end

return voting
