-- Helpers for specs of merging. They extend a group of support/membership.lua, which runs a stack
-- with checkers.
--
--     local group = merging.group { "ann", "bob", "cho", seed = 3 }
--     merging.split(group, { "ann" }, { "bob", "cho" })
--     merging.heal(group)
--     merging.parts(group, "ann")   ->  "bob cho | ann"

local membership = require "support.membership"

local merging = {}

--- The value of merge.max_interval in these groups, in nanoseconds.
merging.INTERVAL = 2e9

--- Opens a channel that records its messages in group.received[name][sender].
function merging.join(group, name)
  local received = {}
  group.received[name] = received
  table.insert(group.names, name)
  group:join(name, { message = function(msg)
    received[msg.from] = received[msg.from] or {}
    table.insert(received[msg.from], msg.body)
  end })
  repeat group:run "10ms" until group.channels[name]:view()
end

--- Forms a group of the members listed in `options`, which may also set `seed`, `mode` and `with`.
function merging.group(options)
  local with = {
    fd_all = { timeout = "3s", interval = "500ms" },
    merge = { max_interval = "2s", max_backoff = 0 },
    nakack = { retransmission = options.mode },
  }
  for layer, settings in pairs(options.with or {}) do with[layer] = settings end
  local group = membership.group {
    seed = options.seed, latency = "1ms", jitter = "1ms", with = with,
    stack = "spec/fixtures/checked.lua",
  }
  group.names, group.received = {}, {}
  for _, name in ipairs(options) do merging.join(group, name) end
  return group:run "100ms"
end

--- Runs in steps of 1 ms until `condition` returns a true value, and returns that value.
function merging.await(group, condition)
  for _ = 1, 30000 do
    local result = condition()
    if result then return result end
    group:run "1ms"
  end
  error("the condition was not met within 30 s:\n" .. table.concat(group.history, "\n"), 2)
end

--- Partitions the network into the given lists of members, and waits until each has its own view.
function merging.split(group, ...)
  group.sim:partition(...)
  for _, side in ipairs { ... } do group:wait(side, 120e9) end
end

--- Heals the network and waits until all members have one view.
function merging.heal(group)
  group.sim:heal()
  group:wait(group.names, 2 * merging.INTERVAL)
end

--- Heals the network and stalls the merge after its requests. Returns the leader's name and the
--- rule that drops the responses.
function merging.stall(group)
  local rule = group.sim:drop { layer = "gms", type = "merge_rsp" }
  group.sim:heal()
  local leader = merging.await(group, function()
    for _, name in ipairs(group.names) do
      if group.channels[name].stack.merge.merges_requested > 0 then return name end
    end
  end)
  group:run "20ms"
  return leader, rule
end

--- Returns the names of all members except one.
function merging.others(group, except)
  local names = {}
  for _, name in ipairs(group.names) do
    if name ~= except then names[#names + 1] = name end
  end
  return names
end

--- Returns the parts of a member's view as text.
function merging.parts(group, name)
  local parts = {}
  for i, part in ipairs(group.channels[name]:view().parts) do
    parts[i] = table.concat(part.members, " ")
  end
  return table.concat(parts, " | ")
end

--- Makes each member send `count` multicasts, and as many unicasts to the others in its view.
function merging.send(group, names, tag, count)
  for _, name in ipairs(names) do
    local channel = group.channels[name]
    group.sim:spawn(function()
      for n = 1, count do
        assert(channel:send(("%s multicast %d"):format(tag, n)))
        for _, to in ipairs(channel:view().members) do
          if to ~= name then assert(channel:send(("%s unicast %d"):format(tag, n), { to = to })) end
        end
      end
    end)
  end
  group:run "200ms"
end

--- Checks that new messages between the members arrive once and in order, and that their view is
--- stable. Closes the group.
function merging.finish(group, names)
  names = names or group.names
  local view = group:view(names[1])
  merging.send(group, names, "last", 10)
  group:run("12s"):agree(names)
  assert(group:view(names[1]) == view, table.concat(group.history, "\n"))
  for _, to in ipairs(names) do
    for _, from in ipairs(names) do
      local count = { multicast = 0, unicast = from == to and 10 or 0 }
      for _, body in ipairs(group.received[to][from] or {}) do
        local kind, n = body:match "^last (%a+) (%d+)$"
        if kind then
          count[kind] = count[kind] + 1
          assert(tonumber(n) == count[kind], ("%s got '%s' out of order"):format(to, body))
        end
      end
      assert(count.multicast == 10 and count.unicast == 10, to .. " lacks messages from " .. from)
    end
  end
  local violations = group.sim:violations()
  assert(#violations == 0, violations[1])
  group:close()
end

return merging
