-- Benchmarks of congestion control, failure detection and merging, through the public Lua API.
--
-- Members use the `lan` stack with its defaults, apart from the setting that a row compares.
-- spec/long/sweep measures goodput on constrained links.
--
-- The module returns a list of rows { name, measure, unavailable }. measure() returns a list of
-- figures { name, value }. unavailable(), if present, gives a reason to skip it.

local build = require "support.build"
local json = require "dkjson"
local neap = require "neap"
local netns = require "support.netns"

local NAMES = { "ann", "bob", "cho", "dee", "eve", "fay", "gil", "hal" }
local THREE = { unpack(NAMES, 1, 3) }
local BYTES_PER_MBIT = 125000

-- ann sends, to all members or only to cho.
local MULTICAST = { name = "multicast", layer = "nakack", receivers = { "bob", "cho" } }
local UNICAST = { name = "unicast", layer = "unicast", receivers = { "cho" }, to = "cho" }

local rows = {}

local function add_row(name, measure, unavailable)
  rows[#rows + 1] = { name = name, tags = "network", measure = measure, unavailable = unavailable }
end

-- Returns the median and the maximum of an odd number of values.
local function median_and_max(values)
  table.sort(values)
  return values[(#values + 1) / 2], values[#values]
end

-- Returns a rate in bytes per second as a percentage of `mbits` Mbit/s.
local function percent_of(mbits, rate) return 100 * rate / (mbits * BYTES_PER_MBIT) end

-- ---- Merging ------------------------------------------------------------------------------------

local function await_views(sim, channels, size_at)
  assert(sim:run_until(function()
    for index, channel in ipairs(channels) do
      local view = channel:view()
      if not view or #view.members ~= size_at(index) then return false end
    end
    return true
  end, "10min"), "the members did not reach the expected views")
end

-- Returns the virtual seconds that 8 members in `count` equal parts take to merge after healing.
local function merge_seconds(seed, count)
  local sim, channels, parts = neap.sim { seed = seed }, {}, {}
  for index, name in ipairs(NAMES) do
    channels[index] = sim:join("bench", { stack = "lan", name = name })
    await_views(sim, channels, function() return index end)
    local part = (index - 1) % count + 1
    parts[part] = parts[part] or {}
    table.insert(parts[part], name)
  end
  sim:partition(unpack(parts))
  await_views(sim, channels, function() return #NAMES / count end)
  sim:run(60 + seed .. "s") -- Let the timers reach their longest intervals, at varying phases.
  sim:heal()
  local healed = sim:now()
  await_views(sim, channels, function() return #NAMES end)
  local seconds = (sim:now() - healed) / 1e9
  sim:close()
  return seconds
end

for _, count in ipairs { 2, 4, 8 } do
  add_row(("merge 8 members, %d parts"):format(count), function()
    local times = {}
    for seed = 1, 21 do times[seed] = merge_seconds(seed, count) end
    local median, max = median_and_max(times)
    return { { "median_s", median }, { "max_s", max } }
  end)
end

-- ---- Real processes -----------------------------------------------------------------------------

-- Waits until the latest view of a process has `size` members, and returns when it was installed.
local function await_view(net, process, size)
  return net:await(60, function()
    local time, count = process:output():match "^.*view (%S+) (%d+)\n"
    return tonumber(count) == size and tonumber(time)
  end, ("no view of %d members"):format(size))
end

-- Starts three members and returns their processes by name. If `load` is given, ann sends messages
-- of load.size bytes to load.to. With `host`, all run on the loopback interface of that host.
local function start_group(net, with, load, host)
  local processes = {}
  with.udp = not host and { interface = "eth0" } or nil
  for index, name in ipairs(THREE) do
    local options = index == 1 and load or {}
    with.gms = index == 1 and { join_timeout = "50ms" } or nil -- Found the group without delay.
    options.with, options.members = with, #THREE
    processes[name] = net:spawn(host or name, ("%s run spec/bench/network_member.lua %s '%s'")
      :format(build.neap, name, json.encode(options)))
    await_view(net, processes[name], index)
  end
  for _, name in ipairs(THREE) do await_view(net, processes[name], #THREE) end
  return processes
end

-- Returns the bytes per second that a process delivered between two times.
local function rates(net, process, start, finish)
  local function sample_after(limit)
    return net:await(10, function()
      for time, delivered in process:output():gmatch "sample (%S+) (%d+)\n" do
        if tonumber(time) >= limit then
          return { time = tonumber(time), delivered = tonumber(delivered) }
        end
      end
    end, "no sample")
  end
  local first, last = sample_after(start), sample_after(finish)
  local seconds = last.time - first.time
  return (last.delivered - first.delivered) / seconds
end

-- Observes a flow for `seconds`, and then kills its processes. Returns the bytes per second
-- delivered at the slowest receiver.
local function observe(net, processes, flow, seconds)
  local start, delivered = netns.now(), math.huge
  netns.sleep(seconds)
  for _, name in ipairs(flow.receivers) do
    delivered = math.min(delivered, (rates(net, processes[name], start, start + seconds)))
  end
  for _, name in ipairs(THREE) do processes[name]:kill() end
  return delivered
end

local QUEUE_BYTES = { [10] = 64000, [100] = 128000 } -- By Mbit/s.

local function with_limited_receivers(mbits, f)
  return netns.with(THREE, function(net)
    for _, name in ipairs(MULTICAST.receivers) do net:limit(name, mbits, QUEUE_BYTES[mbits]) end
    return f(net)
  end)
end

local TCP_SECONDS = 4

local function iperf_unavailable()
  if select(2, build.run "command -v iperf3") ~= 0 then return "iperf3 is not installed" end
  return netns.unavailable()
end

-- Starts a CUBIC flow from ann to cho while ann's multicasts fill the link.
local function compete_with_tcp(net, mbits, tolerance)
  local server = net:spawn("cho", "iperf3 --server --one-off --forceflush")
  net:await(5, function() return server:output():find "listening" end, "no iperf3 server")
  local processes = start_group(net, { nakack = { loss_tolerance = tolerance } }, { size = 1000 })
  local client = net:spawn("ann", ("iperf3 --json --congestion cubic --client %s --time %d")
    :format(net:address "cho", TCP_SECONDS))
  local start = netns.now()
  -- The group outlives the TCP flow, which would otherwise have the link to itself at the end.
  net:await(30, function() return not client:is_running() end, "iperf3 did not finish")
  local result = json.decode(client:output())
  assert(not result.error, result.error)
  return {
    { "tcp_percent", percent_of(mbits, result["end"].sum_received.bits_per_second / 8) },
    { "neap_percent", percent_of(mbits, rates(net, processes.cho, start, netns.now())) },
  }
end

for _, mbits in ipairs { 10, 100 } do
  for _, tolerance in ipairs { 0.08, 0 } do
    add_row(("tcp %dMbit tolerance %g"):format(mbits, tolerance), function()
      return with_limited_receivers(mbits, function(net)
        return compete_with_tcp(net, mbits, tolerance)
      end)
    end, iperf_unavailable)
  end
end

-- Returns the milliseconds from SIGKILL until the last survivor has installed the new view.
local function exclusion_ms(net, victim)
  local processes = start_group(net, {})
  netns.sleep(0.2) -- Measure an established group rather than the end of a join.
  local killed, latest = netns.now(), 0
  processes[victim]:kill()
  processes[victim] = nil
  for _, process in pairs(processes) do latest = math.max(latest, await_view(net, process, 2)) end
  for _, process in pairs(processes) do process:kill() end
  return (latest - killed) * 1000
end

for index, role in ipairs { "coordinator", "member" } do
  add_row(("kill %s, new view"):format(role), function()
    local times = {}
    for run = 1, 5 do
      times[run] = netns.with(THREE, function(net) return exclusion_ms(net, NAMES[index]) end)
    end
    local median, max = median_and_max(times)
    return { { "median_ms", median }, { "max_ms", max } }
  end, netns.unavailable)
end

-- Single runs vary by more than the difference between the two settings, so many are needed.
local LOOPBACK_RUNS = 21

-- Alternates between the two settings and compares their median runs.
local function compare_on_loopback(net, flow, size)
  local results = { auto = {}, off = {} }
  for run = 1, LOOPBACK_RUNS do
    for _, congestion in ipairs { "auto", "off" } do
      local processes = start_group(net, { [flow.layer] = { congestion = congestion } },
        { size = size, to = flow.to }, "host")
      results[congestion][run] = observe(net, processes, flow, 0.6)
    end
  end
  local on, off = median_and_max(results.auto), median_and_max(results.off)
  return { { "on_MB_per_s", on / 1e6 }, { "off_MB_per_s", off / 1e6 },
    { "percent", 100 * on / off } }
end

for _, kilobytes in ipairs { 1, 100 } do
  for _, flow in ipairs { MULTICAST, UNICAST } do
    add_row(("loopback %dkB %s"):format(kilobytes, flow.name), function()
      return netns.with({ "host" }, function(net)
        return compare_on_loopback(net, flow, kilobytes * 1000)
      end)
    end, netns.unavailable)
  end
end

return rows
