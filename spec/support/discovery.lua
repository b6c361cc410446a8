-- Simulated groups without IP multicast, for the specs of the discovery layers.

local group = require "support.group"
local neap = require "neap"

local discovery = {}

--- Returns a stack with membership, the discovery layer `name` and a transport without multicast.
---@param options? table `transport` is "udp" (default) or "tcp", and `bind_addr` its parameter.
---  `above` is a layer to put above the discovery layer.
function discovery.stack(name, params, options)
  options = options or {}
  return neap.stack(function(s)
    local transport = { bind_port = 7800, bind_addr = options.bind_addr }
    if options.transport ~= "tcp" then transport.multicast = false end
    return s.extend(group.MINIMAL, {
      s.replace("ping", s[name](params)),
      s.replace("udp", s[options.transport or "udp"](transport)),
      options.above and s.after("merge", options.above),
    })
  end)
end

--- Returns a group of support.group that runs such a stack. `options` also has those of
--- group.empty.
function discovery.group(name, params, options)
  options = setmetatable({ stack = discovery.stack(name, params, options) }, { __index = options })
  local g = group.empty(options)
  g.transport = options.transport or "udp"
  return g
end

--- Returns the number of other members whose physical address `name` has in its transport.
function discovery.known_addresses(g, name)
  local stack = g[name].stack
  return #stack[g.transport]:list_addresses()
end

return discovery
