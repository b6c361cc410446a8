-- Plans for swarm runs without IP multicast, and with encryption: make long WHAT=swarm STACKS=tcp
-- or secure.
--
-- A plan starts from one of swarm.lua or flush.lua, and so has the same faults and checks. It
-- replaces the transport and the discovery layer, and may add `encrypt`. Members bind fixed ports,
-- so a restarted member has the physical address of its predecessor. Meanwhile, a process of
-- another installation may have it.

local Rng = require "long.swarm.rng"
local encryption = require "long.swarm.encryption"
local faults = require "long.swarm.faults"
local flush = require "long.swarm.flush"
local neap = require "neap"
local swarm = require "long.swarm.swarm"

local transports = {}

local PORT, MAP_PORT = 7800, 7850
local FLUSH_PROBABILITY, MIDDLEBOX_PROBABILITY = 0.25, 0.4

-- Each kind of seed list returns a function that decides whether member i lists member j.
local SEED_LISTS = {}

function SEED_LISTS.full() return function() return true end end

-- Of any two members, only one lists the other. Any survivors can still find each other.
function SEED_LISTS.one_sided(plan, rng)
  local lists = {}
  for i = 1, plan.count do
    lists[i] = { [i] = true }
    for j = 1, i - 1 do
      lists[i][j] = rng:chance(0.5)
      lists[j][i] = not lists[i][j]
    end
  end
  return function(i, j) return lists[i][j] end
end

-- All members list the same one or two. The others can meet only through them, so one must stay
-- alive, and the members on the far side of a lasting partition might never meet.
function SEED_LISTS.few(plan, rng)
  local first, second = rng:between(1, plan.count), rng:between(1, 2 * plan.count)
  plan.survivor, plan.has.lasting_partition = swarm.NAMES[first], false
  return function(_, j) return j == first or j == second end
end

-- Returns the initial_hosts of each member, with "%d" in place of the ports.
local function draw_hosts(plan, rng, kind)
  local is_listed, hosts = SEED_LISTS[kind](plan, rng), {}
  for i = 1, plan.count do
    local list = {}
    for j = 1, plan.count do
      if is_listed(i, j) then list[#list + 1] = swarm.address_of(j) .. "[%d]" end
    end
    hosts[swarm.NAMES[i]] = table.concat(list, ",")
  end
  return hosts
end

-- Returns `base` with the transport and encryption of the plan.
local function convert(plan, base, port, key_file)
  return neap.stack(function(s)
    local edits = {}
    if plan.key_file then
      table.insert(edits, s.before("udp", s.encrypt { key_file = key_file }))
      table.insert(edits, s.before("encrypt", s.check_sealed {}))
    end
    if plan.hosts then table.insert(edits, s.replace("ping", s.tcpping { port_range = 0 })) end
    if plan.transport == "tcp" then
      table.insert(edits, s.replace("udp", s.tcp { bind_port = port }))
    elseif plan.hosts then
      table.insert(edits, s.udp { multicast = false, bind_port = port })
    end
    return s.extend(base, edits)
  end)
end

local function copy(t)
  local result = {}
  for key, value in pairs(t) do result[key] = value end
  return result
end

local function remove_multicast(plan, rng)
  local kind = rng:pick { "full", "one_sided", "few" }
  plan.hosts = draw_hosts(plan, rng, kind)
  table.insert(plan.variants, "seed lists " .. kind)
  plan.map_with_of = {}
  for name, hosts in pairs(plan.hosts) do
    local with = copy(plan.with_of[name])
    with.tcpping, with.ping = copy(with.ping or {}), nil
    with.tcpping.initial_hosts = hosts:gsub("%%d", PORT)
    plan.with_of[name] = with
    plan.map_with_of[name] = { tcpping = { initial_hosts = (hosts:gsub("%%d", MAP_PORT)) } }
  end
end

-- Puts a firewall or a proxy on all links. It forgets idle connections, such as those of fd_sock
-- and those between subgroups, and once also busy ones.
local function add_middlebox(plan, rng)
  plan.net.middlebox = rng:pick { "firewall", "proxy" }
  plan.net.middlebox_timeout = rng:pick { "4s", "15s", "1min" }
  plan.has.tcp_forgotten = true
  table.insert(plan.faults, { kind = "tcp_forgotten", inject = faults.tcp_forgotten })
  table.insert(plan.variants, "middlebox " .. plan.net.middlebox)
end

-- Crashes a member, and lends its address to another installation of the same group. That needs a
-- label only if the address is a configured seed.
local function reuse_address(scenario, name)
  if not scenario:can_crash(name) or scenario.crashed >= scenario.plan.count / 2 then return end
  local plan, sim, address = scenario.plan, scenario.sim, nil
  for index, other in ipairs(swarm.NAMES) do
    if other == name then address = swarm.address_of(index) end
  end
  local group, host = "swarm", "stranger-" .. name
  for other, hosts in pairs(plan.hosts) do
    if other ~= name and hosts:find(address .. "[", 1, true) then group = "swarm@other" end
  end
  scenario:crash(name)
  scenario:sleep(scenario.rng:pick { 1, 500, 5000 })
  scenario:on_fault(group == "swarm" and "addresses reused" or "addresses reused, with a label",
    name)
  sim:interface(host, { address = address })
  local stranger = assert(sim:join(group, { name = host, stack = plan.stranger_stack, on = {
    warning = function() end,
    view = function(view)
      if #view.members > 1 then scenario.oracle:fail("merge: %s has joined the group", host) end
    end } }))
  scenario:sleep(scenario.rng:pick { 3000, 15000 })
  stranger:close()
  if plan.has.restarts and scenario.rng:chance(0.5) then scenario:restart(name) end
end

local function add_address_reuse(plan, rng, base)
  plan.has.reused_addresses = rng:chance(0.4)
  table.insert(plan.faults, { kind = "reused_addresses", inject = reuse_address })
  if plan.has.reused_addresses then table.insert(plan.kinds, "reused_addresses") end
  plan.stranger_stack = convert(plan, base, PORT)
end

-- `networks` lists the ways to connect the members, each as often as it should be drawn.
local function new_plan(seed, offset, networks, is_secure)
  local rng = Rng.new(seed + offset + 0.375)
  local has_flush = rng:chance(FLUSH_PROBABILITY)
  local plan = (has_flush and flush or swarm).plan(seed + offset)
  local network = rng:pick(networks)
  plan.seed, plan.transport = seed, network:match "^%a+"
  plan.variants = { "transport " .. network, has_flush and "stacks with flush" or nil }
  if network ~= "udp" then remove_multicast(plan, rng) end
  -- Over TCP, a firewall that blocks TCP is a partition.
  plan.drops_packets = plan.drops_packets or plan.transport == "tcp" and plan.has.firewalls
  local middlebox_rng = Rng.new(seed + offset + 0.4375)
  if middlebox_rng:chance(MIDDLEBOX_PROBABILITY) then add_middlebox(plan, middlebox_rng) end
  if is_secure then encryption.add(plan, rng) end
  if plan.hosts and not is_secure then
    add_address_reuse(plan, rng, has_flush and "vsync" or "state")
  end
  -- No layer may be inserted between encrypt and the transport.
  plan.lowest_layer = is_secure and "encrypt" or plan.transport
  plan.stack = convert(plan, plan.stack, PORT, plan.key_file)
  plan.map_stack = plan.map_stack and convert(plan, plan.map_stack, MAP_PORT)
  return plan
end

--- Returns the plan for a seed of STACKS=tcp.
function transports.tcp_plan(seed)
  return new_plan(seed, 2e6, { "tcp", "tcp", "tcp", "udp without multicast" })
end

--- Returns the plan for a seed of STACKS=secure.
function transports.secure_plan(seed)
  return new_plan(seed, 4e6, { "udp", "udp", "udp without multicast", "tcp", "tcp" }, true)
end

return transports
