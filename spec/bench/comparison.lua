-- Throughput of the C and Lua APIs, relative to the fastest stock configuration of JGroups.
--
-- Only one group of JVMs exists at a time, because all of them together would need too much memory.
-- The rows therefore do not use the rounds of main.lua. Each configuration has a turn, in which
-- Neap is also measured once, so that a change in the machine's speed affects both.

local group = require "bench.group"
local jgroups = require "bench.jgroups"
local netns = require "support.netns"

local CONFIGS = { "udp.xml", "udp-new.xml", "tcp.xml", "tcp-new.xml" }
local JGROUPS_RUNS, SECONDS = 3, 1

-- The workloads of one network share their JVMs. `min` has the targets of the ratios.
local NETWORKS = {
  { { name = "1kB loopback", size = 1000, min = { c = 2.5, lua = 1 } },
    { name = "100B loopback", size = 100, min = { c = 2.2, lua = 1.1 } } },
  { hosts = true, base = "tcp",
    { name = "1kB MTU 1500 TCP", size = 1000, min = { c = 3, lua = 1.6 } } },
}

local function median(values)
  table.sort(values)
  return (values[math.ceil(#values / 2)] + values[math.floor(#values / 2) + 1]) / 2
end

-- Appends the rates of one configuration's turn to `rates`, by configuration or program.
local function run_turn(network, workload, config, rates)
  local function run(program, seconds)
    return group.measure { program = program, config = program == "jgroups" and config or nil,
      size = workload.size, hosts = network.hosts, base = network.base, seconds = seconds }.rate
  end
  -- JVMs that were warmed with another size adapt to this one.
  if workload ~= network[1] then run("jgroups", jgroups.WARMUP_SECONDS / 5) end
  rates[config] = {}
  for index = 1, JGROUPS_RUNS do rates[config][index] = run("jgroups", SECONDS) end
  for _, program in ipairs { "c", "lua" } do table.insert(rates[program], run(program, SECONDS)) end
end

-- Returns the rates of all workloads of a network, by workload.
local function run_network(network)
  local rates = {}
  for _, workload in ipairs(network) do rates[workload] = { c = {}, lua = {} } end
  for _, config in ipairs(CONFIGS) do
    local ok, problem = pcall(function()
      for _, workload in ipairs(network) do run_turn(network, workload, config, rates[workload]) end
    end)
    group.close()
    if not ok then error(("in the turn of %s: %s"):format(config, problem), 0) end
  end
  return rates
end

local function figures_of(workload, rates)
  local figures, best = {}, CONFIGS[1]
  for _, config in ipairs(CONFIGS) do
    table.insert(figures, { config .. "_k/s", median(rates[config]) / 1000 })
    if median(rates[config]) > median(rates[best]) then best = config end
  end
  for _, api in ipairs { { "C", "c" }, { "Lua", "lua" } } do
    local name, program = unpack(api)
    local rate = median(rates[program])
    table.insert(figures, { name .. "_k/s", rate / 1000 })
    table.insert(figures,
      { name .. "_vs_" .. best, rate / median(rates[best]), min = workload.min[program] })
  end
  return figures
end

local rows = {}

for _, network in ipairs(NETWORKS) do
  local rates
  for _, workload in ipairs(network) do
    table.insert(rows, {
      name = "best JGroups, " .. workload.name, tags = "api comparison",
      unavailable = function()
        return jgroups.unavailable() or network.hosts and netns.unavailable()
      end,
      measure = function()
        rates = rates or run_network(network)
        return figures_of(workload, rates[workload])
      end,
    })
  end
end

return rows
