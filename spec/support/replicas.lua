-- A simulated group of voters, each of which runs neap.replicate in its own process.
--
--     local g = replicas.new { seed = 3, program = function(replica, name) ... end }
--     g:call(function() return g.ann:linearizable_map "m":put("key", 1) end)
--
-- It is a group of support/group.lua, in which g[name] is the member's current replica. Each has a
-- counter as its state machine, which `g.counts[name]` shows. A command is a number to add.

local group = require "support.group"
local neap = require "neap"

local replicas = {}

--- Starts the members and runs until they have a leader.
---@param options table those of group.empty, and `names`, `program`, `raft` (parameters of the
---  layer) and `before_apply(name, command)`
function replicas.new(options)
  local g = group.empty(options)
  local raft = { voters = table.concat(options.names or { "ann", "bob", "cho" }, ",") }
  for key, value in pairs(options.raft or {}) do raft[key] = value end
  g.names, g.counts, g.errors = options.names or { "ann", "bob", "cho" }, {}, {}
  for _, name in ipairs(g.names) do
    g.sim:start(name, function()
      local counts = g.counts
      counts[name] = 0
      g[name] = neap.assert(neap.replicate("group", {
        with = { raft = raft },
        on = { error = function(text) table.insert(g.errors, text) end },
        apply = function(amount)
          if options.before_apply then options.before_apply(name, amount) end
          if counts[name] + amount < 0 then return nil, "negative" end
          counts[name] = counts[name] + amount
          return counts[name]
        end,
        snapshot = function() return { count = counts[name] } end,
        restore = function(state) counts[name] = state.count end,
      }))
      if options.program then options.program(g[name], name, g) end
    end)
  end
  g:run_until(function() return replicas.leader(g) end)
  return g
end

--- Returns the name of a member that is the leader of its raft layer, or nil.
function replicas.leader(g)
  for _, name in ipairs(g.names) do
    local channel = g[name] and g[name].channel
    if channel and channel:is_open() and channel.raft.role == "leader" then return name end
  end
end

--- Cuts a member off from all others.
function replicas.isolate(g, name)
  local others = {}
  for _, other in ipairs(g.names) do
    if other ~= name then table.insert(others, other) end
  end
  g.sim:partition({ name }, others)
end

return replicas
