-- A simulated group whose members already share one view. Most layer specs start from it.
--
--     local g = group.new { seed = 3, loss = 0.1, with = { stable = { interval = "1s" } } }
--     g.ann:send "1"; g.sim:settle(); g:received "bob"   ->  "1"

local neap = require "neap"
local seeds = require "support.seeds"

local group = { stack = "lan" }

local Group = {}
Group.__index = Group

local NETWORK = { "latency", "jitter", "loss", "duplicate", "reorder", "capacity", "queue",
  "bottleneck", "black_hole", "multicast_black_hole" }

-- Returns a copy of the stack overrides `with` in which `retransmission` defaults to `mode`.
local function in_mode(mode, with)
  local result = {}
  for layer, settings in pairs(with or {}) do result[layer] = settings end
  for _, layer in ipairs { "nakack", "unicast" } do
    local settings = { retransmission = mode }
    for key, value in pairs(result[layer] or {}) do settings[key] = value end
    result[layer] = settings
  end
  return result
end

-- The seed and mode that group.seeds is running, and the simulations it must close afterwards.
local current = { worlds = {} }

--- Joins the members one by one on a reliable network, then enables the requested network faults.
---@param options? table `names` (default: ann, bob, cho), `seed`, `direct`, `mtu`, `log`, the
---  keys in NETWORK, and the options of Group:join
---@return table g has `sim`, `names`, `bodies` (received, by member) and each channel by name
function group.new(options)
  options = options or {}
  local g = setmetatable({ names = options.names or { "ann", "bob", "cho" }, bodies = {} }, Group)
  local seed = options.seed or current.seed or 1
  -- With even seeds, messages skip the layers that ignore them (`direct`), as they do outside the
  -- simulator. With odd seeds they visit every layer.
  local direct = options.direct
  if direct == nil then direct = seed % 2 == 0 end
  g.sim = neap.sim {
    seed = seed, latency = options.latency or "1ms", direct = direct, mtu = options.mtu,
    log = options.log,
  }
  if current.seed then table.insert(current.worlds, g.sim) end
  for _, name in ipairs(g.names) do
    g:join(name, options)
    g.sim:run "2s"
  end
  for _, name in ipairs(g.names) do
    if #g[name]:view().members ~= #g.names then
      error("the members did not reach a common view\n" .. table.concat(g.sim:violations(), "\n"))
    end
  end
  local faults = {}
  for _, key in ipairs(NETWORK) do faults[key] = options[key] end
  g.sim:set(faults)
  return g
end

--- Opens a channel as self[name]. The join completes as the simulation runs.
---@param options? table `stack`, `with`, and `message(g, name, msg)` to replace the handler that
---  records bodies
function Group:join(name, options)
  options = options or {}
  local list = {}
  self.bodies[name] = list
  self[name] = self.sim:join("chat", {
    stack = options.stack or group.stack, name = name,
    with = current.mode and in_mode(current.mode, options.with) or options.with,
  })
  self[name]:on("message", options.message and function(msg) options.message(self, name, msg) end
    or function(msg) list[#list + 1] = msg.body end)
end

--- Returns the bodies delivered to a member, separated by spaces.
function Group:received(name)
  return table.concat(self.bodies[name], " ")
end

--- Stops loss, duplication and reordering, and runs until all gaps are repaired. This includes a
--- stability round, which in nak mode is the last resort for detecting a lost last message.
function Group:quiesce()
  self.sim:set { loss = 0, duplicate = 0, reorder = 0 }
  self.sim:run "1min"
  self.sim:settle()
end

--- Runs the simulation until f, called in a coroutine, returns. Returns the results of f.
function Group:call(f)
  local result
  self.sim:spawn(function() result = { n = 0, f() } end)
  for _ = 1, 1000 do
    if result then return unpack(result, 1, 8) end
    self.sim:run "100ms"
  end
  error "Group:call: the function did not return within 100 s of virtual time"
end

group.each_seed = seeds.each

--- Returns a test body that calls f(mode) for 20 seeds. Groups created by f default to the current
--- seed and to the retransmission mode `mode`, if given, and are closed afterwards.
--
--     it("heals", group.seeds(function() local g = group.new {} ... end))
function group.seeds(f, mode)
  return function()
    group.each_seed(20, function(seed)
      current = { seed = seed, mode = mode, worlds = {} }
      local run = current
      local ok, err = xpcall(f, debug.traceback, mode)
      current = { worlds = {} }
      if not ok then error((mode and mode .. " mode: " or "") .. tostring(err), 0) end
      for _, world in ipairs(run.worlds) do world:close() end
    end)
  end
end

--- Like group.seeds, but runs f with nakack and unicast in nak mode and then in ack mode.
function group.modes(f)
  local nak, ack = group.seeds(f, "nak"), group.seeds(f, "ack")
  return function()
    nak()
    ack()
  end
end

--- Returns the string "1 2 3 ... count", for comparison with Group:received.
function group.sequence(count)
  local list = {}
  for i = 1, count do list[i] = tostring(i) end
  return table.concat(list, " ")
end

return group
