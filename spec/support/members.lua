-- Simulated members that record the messages and views they receive, for specs of the Lua API.
--
--     local sim, m = members.new({ "ann", "bob" }, { seed = 7 }, "bare")
--     print(m.bob.received[1])

local neap = require "neap"

local members = {}

--- Opens one channel per name. Each records message bodies in `received` and views in `views`.
---@return table channels indexed by name
function members.join(sim, names, stack, with)
  local m = {}
  for _, name in ipairs(names) do
    local channel = assert(sim:join("spec", { stack = stack, name = name, with = with }))
    channel.received, channel.views = {}, {}
    channel:on("message", function(message) table.insert(channel.received, message.body) end)
    channel:on("view", function(view) table.insert(channel.views, view) end)
    m[name] = channel
  end
  return m
end

--- Creates a simulation from the neap.sim `options` and opens channels on `stack` (default "bare").
---@return table sim
---@return table channels indexed by name
function members.new(names, options, stack, with)
  local sim = neap.sim(options or { seed = 1 })
  return sim, members.join(sim, names, stack or "bare", with)
end

--- Like members.new, but defaults to a stack with membership and runs until all have joined.
function members.group(names, options, with, stack)
  local sim, m = members.new(names, options, stack or members.grouped(), with)
  for _ = 1, 60 do
    sim:run "500ms"
    local same = true
    for _, name in ipairs(names) do
      local view = m[name]:view()
      same = same and view and #view.members == #names
    end
    if same then return sim, m end
  end
  error("no common view after 30 virtual seconds, seed " .. sim.seed)
end

--- Returns a stack with membership and reliable delivery, but no flow control.
function members.grouped()
  return neap.stack(function(s)
    return s.stack "grouped" {
      "Reliable messages in a group with views.",
      s.gms { join_timeout = "1s" }, s.stable { max_bytes = "2MB" }, s.unicast {}, s.nakack {},
      s.verify_suspect {}, s.fd_all { timeout = "12s", interval = "2s" }, s.ping {}, s.udp {},
    }
  end)
end

return members
