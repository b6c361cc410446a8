-- Joins the group of a row (rows.lua), as a plain channel, a map or a replica.

local neap = require "neap"

local function stack_of(row)
  if row.stack == "links" then return "spec/support/stopping/links_stack.lua" end
  if row.work ~= "handover" then return row.stack end
  return neap.stack(function(s)
    local discovery = row.stack == "tcp" and "tcpping" or "ping"
    return s.extend(row.stack, { s.after(discovery, s.discard {}) })
  end)
end

local function parameters_of(row, name)
  if row.is_raft then
    -- To be sent a snapshot, bob joins late, so he cannot be an initial voter.
    local voters = row.caller == "on_state" and "ann,cho" or "ann,bob,cho"
    return { raft = { voters = voters, directory = row.directory .. "/" .. name,
      election_timeout = "300ms", heartbeat_interval = "50ms",
      snapshot_bytes = row.work == "snapshot" and "4kB" or nil } }
  end
  if not row.has_views then return {} end
  local with = { gms = { join_timeout = name == "ann" and "20ms" or "1s" } }
  if row.stack ~= "lan" then with.state_transfer = { window_bytes = "64kB", chunk_size = "8kB" } end
  if row.work == "handover" then with.merge = { min_interval = "100ms", max_interval = "200ms" } end
  return with
end

--- Returns the channel, and the map or the replica if the row has one.
---@param options table `on`, and further options of neap.eventual_map or neap.replicate
return function(row, name, options)
  options.name, options.stack, options.with = name, stack_of(row), parameters_of(row, name)
  if not row.has_map and row.way ~= "replica_leave" then
    return neap.assert(neap.join("stopping", options))
  end
  local block = neap.assert((row.has_map and neap.eventual_map or neap.replicate)("stopping",
    options))
  return block.channel, block
end
