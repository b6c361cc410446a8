-- Soak test: five processes on separate hosts (network namespaces, MTU 1500) under random faults.
--
--     neap run spec/long/soak/network.lua [STACK [SECONDS [SEED]]]
--
-- STACK is lan, tcp or secure. For tcp, the network drops all IP multicasts.
--
-- Each round applies a few faults together for a random time, and then lets the group recover for a
-- random time, which is often too short. In the end the members must share one view, their logs
-- must pass logs.lua, and none may have exceeded MAX_RSS. The seed fixes the faults but not the
-- timing. The logs are kept in the build directory.

package.path = "spec/?.lua;" .. package.path

local build = require "support.build"
local json = require "dkjson"
local keys = require "neap.base.keys"
local logs = require "long.soak.logs"
local netns = require "support.netns"
local partitions = require "long.swarm.partitions"

local HOSTS = { "ann", "bob", "cho", "dee", "eve", mtu = 1500 }
local MAX_RSS = 64e6
local RECOVERY_SECONDS = 90

local stack = arg[1] or "lan"
local seconds, seed = tonumber(arg[2]) or 600, tonumber(arg[3]) or os.time() % 1e6
local rng = require("long.swarm.rng").new(seed)
local members, violations, journal, fault_counts, peak_rss = {}, {}, {}, {}, 0

local function start(net, host)
  local addresses = {}
  for index, other in ipairs(HOSTS) do addresses[index] = net:address(other) .. ":7800" end
  -- Any line from the logger is a violation, and suspicions are logged as warnings.
  local variables = ("NEAP_LOG=error NEAP_INTERFACE=eth0 NEAP_HOSTS=%s NEAP_KEY_FILE=%s")
    :format(table.concat(addresses, ","), stack:find "secure" and net.dir .. "/key" or "")
  members[host] = net:spawn(host, ("env %s %s run spec/long/soak/member.lua %s %s %d %s/stop")
    :format(variables, build.neap, stack, host, seed + #net.processes, net.dir))
end

-- What each stack needs before the members start.
local PREPARATIONS = { lan = function() end }

function PREPARATIONS.tcp(net) net:drop_multicast() end

function PREPARATIONS.secure(net)
  net:run(HOSTS[1], ("%s keygen %s/key"):format(build.neap, net.dir))
end

-- Records the peak memory of a member, which must still be running.
local function inspect(host)
  peak_rss = math.max(peak_rss, members[host]:peak_rss() or error(host .. " has exited", 0))
end

local function note(text) journal[#journal + 1] = ("%.6f %s\n"):format(netns.now(), text) end

-- Each fault returns a description and, unless net:heal ends it, a function that does.
local FAULTS = {}

function FAULTS.partition(net)
  local links = partitions.draw(rng, HOSTS)
  for _, link in ipairs(links) do net:cut(link) end
  return partitions.describe(links)
end

function FAULTS.one_way_cut(net, host)
  local to
  repeat to = rng:pick(HOSTS) until to ~= host
  net:cut { from = host, to = to }
  return host .. ">" .. to
end

function FAULTS.loss(net)
  local probability = rng:pick { 0.01, 0.05, 0.2 }
  net:lose(probability)
  return probability
end

function FAULTS.rate_limit(net, host)
  local mbits = rng:pick { 1, 10, 100 }
  net:limit(host, mbits)
  return ("%s %d Mbit/s"):format(host, mbits), function() net:limit(host, false) end
end

function FAULTS.pause(_, host)
  local process = members[host]
  process:pause()
  return host, function() process:resume() end
end

function FAULTS.restart(net, host)
  inspect(host)
  members[host]:kill()
  if rng:chance(0.5) then return host .. " later", function() start(net, host) end end
  start(net, host)
  return host
end

-- Restarts are rare, so that some processes live long enough to reveal a leak.
local PROBABILITIES =
  { partition = 0.5, one_way_cut = 0.2, loss = 0.4, rate_limit = 0.4, pause = 0.2, restart = 0.2 }

local function run_round(net)
  local endings = {}
  for _, kind in ipairs(keys.sorted(FAULTS)) do
    if rng:chance(PROBABILITIES[kind]) then
      local description, ending = FAULTS[kind](net, rng:pick(HOSTS))
      note(kind .. " " .. description)
      endings[#endings + 1], fault_counts[kind] = ending, (fault_counts[kind] or 0) + 1
    end
  end
  netns.sleep(rng:pick { 0.5, 2, 5, 7, 9, 12 }) -- The members' failure timeout is 4 s.
  net:heal()
  for _, ending in ipairs(endings) do ending() end
  note "heal"
  netns.sleep(rng:pick { 0.2, 2, 4, 8 })
  for _, host in ipairs(HOSTS) do inspect(host) end
end

local function have_one_view()
  local id
  for _, host in ipairs(HOSTS) do
    local view = json.decode(members[host]:output():match "^.*%d view ({[^\n]*)\n" or "")
    if not view or #view.members ~= #HOSTS or id and view.id ~= id then return false end
    id = view.id
  end
  return true
end

-- Waits until the members have kept one view for longer than the failure timeout.
local function await_stable_view(net)
  local stable_seconds = 0
  net:await(RECOVERY_SECONDS, function()
    netns.sleep(1)
    stable_seconds = have_one_view() and stable_seconds + 1 or 0
    return stable_seconds > 7
  end, "the members did not settle on one view")
end

local function run(net)
  PREPARATIONS[stack](net)
  for _, host in ipairs(HOSTS) do start(net, host) end
  net:await(RECOVERY_SECONDS, have_one_view, "the group did not form")
  local deadline = netns.now() + seconds
  while netns.now() < deadline do run_round(net) end
  await_stable_view(net)
  assert(io.open(net.dir .. "/stop", "w")):close()
  for _, host in ipairs(HOSTS) do
    local function is_done() return members[host]:output():find(" done\n", 1, true) end
    net:await(RECOVERY_SECONDS, is_done, host .. " did not finish sending")
  end
  for _, host in ipairs(HOSTS) do inspect(host) end
end

local function describe_counts(counts)
  local texts = {}
  for index, key in ipairs(keys.sorted(counts)) do texts[index] = key .. " " .. counts[key] end
  return table.concat(texts, ", ")
end

io.stdout:setvbuf "line"
if not PREPARATIONS[stack] then
  io.stderr:write(("soak: STACK must be one of %s; got '%s'\n")
    :format(table.concat(keys.sorted(PREPARATIONS), ", "), stack))
  os.exit(2)
end
if netns.unavailable() then return print("network soak skipped: " .. netns.unavailable()) end
print(("network soak: stack %s, %d s, seed %d"):format(stack, seconds, seed))

local list, directory = {}, ("soak-%s-%d/"):format(stack, seed)
netns.with(HOSTS, function(net)
  local ok, problem = pcall(run, net)
  if not ok then table.insert(violations, problem:match "[^\n]*") end
  for index, process in ipairs(net.processes) do
    local host = process.host
    list[index] = { name = host, text = process:output(), killed = process ~= members[host] }
    build.write(("%s%d-%s.log"):format(directory, index, host), list[index].text)
  end
end)
build.write(directory .. "faults.log", table.concat(journal))

local found, counts = logs.check(list)
for _, violation in ipairs(found) do table.insert(violations, violation) end
if peak_rss > MAX_RSS then table.insert(violations, "a member exceeded the memory limit") end
print("faults: " .. describe_counts(fault_counts))
print("events: " .. describe_counts(counts))
print(("peak memory of a member: %.1f MB (at most %d)"):format(peak_rss / 1e6, MAX_RSS / 1e6))
for _, violation in ipairs(violations) do print(violation) end
print(("network soak %s; the logs are in %s/%s"):format(#violations == 0 and "passed" or "FAILED",
  build.scratch, directory))
os.exit(#violations == 0 and 0 or 1)
