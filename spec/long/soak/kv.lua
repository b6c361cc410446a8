-- Soak test: the key-value store of examples/services/kv, on hosts in network namespaces, must give
-- a linearizable history under partitions, one-way cuts, SIGSTOP and SIGKILL. It needs root.
--
--     neap run spec/long/soak/kv.lua NODES SECONDS [SEED [HISTORY]]
--
-- Each round applies every kind of fault once, in a random order, until the time is up. After
-- each fault is repaired, operations must succeed again. The history is kept if the test fails, or
-- if HISTORY names a file for it. The nodes must also take and install snapshots, and log no error,
-- such as a difference between their states.

package.path = "spec/?.lua;" .. package.path

local build = require "support.build"
local fs = require "neap.base.fs"
local netns = require "support.netns"

local COUNT, SECONDS = tonumber(arg[1]), tonumber(arg[2])
assert(COUNT and SECONDS, "usage: neap run spec/long/soak/kv.lua NODES SECONDS [SEED [HISTORY]]")
local SEED, HISTORY = tonumber(arg[3]) or os.time(), arg[4] or os.tmpname()
local PATIENCE = 60 -- Seconds to wait for a condition.
local MAX_FAULT = math.min(6, SECONDS / 5) -- Seconds. A long run outlasts the election timeout.

local names, nodes, net, clients = {}, {}, nil, nil
for index = 1, COUNT do names[index] = "kv" .. index end

local function start(name)
  nodes[name] = net:spawn(name, ("env ASAN_OPTIONS=detect_leaks=0 NEAP_LOG=info NEAP_INTERFACE=eth0"
    .. " NEAP_VOTERS=%s NEAP_DATA_DIR=%s/%s KV_NAME=%s KV_ADDRESS=%s %s run %s")
    :format(table.concat(names, ","), net.dir, name, name, net:address(name), build.neap,
      net.dir .. "/kv/main.lua"))
end

local function shuffled(list)
  list = { unpack(list) }
  for index = #list, 2, -1 do
    local other = math.random(index)
    list[index], list[other] = list[other], list[index]
  end
  return list
end

-- Returns 0 if the node does not answer.
local function metric(name, key)
  local text = net:run("client", ("curl -s -m 1 http://%s:8080/metrics || true")
    :format(net:address(name)))
  return tonumber(text:match("\n" .. key .. "%S* (%d+)") or 0)
end

-- Sums a counter over all processes, including the last values seen at those that have been killed.
local function total(key)
  for _, name in ipairs(names) do
    nodes[name][key] = math.max(nodes[name][key] or 0, metric(name, "neap_raft_" .. key))
  end
  local sum = 0
  for _, process in ipairs(net.processes) do sum = sum + (process[key] or 0) end
  return sum
end

-- Returns a random minority of the nodes, and the others. Half of the time, the leader is in it.
local function split()
  local order, size = shuffled(names), math.random(math.floor((COUNT - 1) / 2))
  for index, name in ipairs(math.random(2) == 1 and order or {}) do
    if metric(name, "kv_leader") == 1 then order[1], order[index] = name, order[1] end
  end
  return { unpack(order, 1, size) }, { unpack(order, size + 1) }
end

local function kill(list)
  for _, name in ipairs(list) do nodes[name]:pause() end -- No node sees another one die.
  for _, name in ipairs(list) do nodes[name]:kill() end
end

-- Each fault gets the results of split.
local FAULTS = {
  { "partition", function(few, others) net:partition(few, others) end },
  { "bridge", function(few, others) net:partition(few, { unpack(others, 2) }) end },
  { "one-way cut", function(few, others)
    local is_outbound = math.random(2) == 1
    for _, other in ipairs(others) do
      net:cut { from = is_outbound and few[1] or other, to = is_outbound and other or few[1] }
    end
  end },
  { "pause", function(few)
    for _, name in ipairs(few) do nodes[name]:pause() end
  end },
  { "kill", kill },
  { "kill all", function() kill(names) end },
}

local function repair()
  net:heal()
  for _, name in ipairs(names) do
    local node = nodes[name]
    assert(not node.pipe or node:is_running(), name .. " has exited:\n" .. node:output())
    if node.pipe then node:resume() else start(name) end
  end
end

local function succeeded() return tonumber(clients:output():match ".*ok (%d+)\n" or 0) end

local function await_progress()
  local target = succeeded() + 60
  net:await(PATIENCE, function() return succeeded() >= target end, "the operations did not resume")
end

-- Copies the example, with a log so short that the faults also meet snapshots.
local function install()
  net:run("client", ("cp -r examples/services/kv %s/kv"):format(net.dir))
  assert(fs.write_file(net.dir .. "/kv/stack.lua", (build.read "examples/services/kv/stack.lua"
    :gsub("\n}%)", '\n  raft { snapshot_bytes = "2kB" },%0'))))
end

local function run()
  install()
  local addresses = {}
  for index, name in ipairs(names) do
    addresses[index] = net:address(name)
    start(name)
  end
  clients = net:spawn("client", ("%s run spec/support/fixtures/kv_clients.lua %s %d %s")
    :format(build.neap, HISTORY, SEED, table.concat(addresses, " ")))
  await_progress()
  local started, faults = netns.now(), 0
  local taken, installed
  repeat
    for _, fault in ipairs(shuffled(FAULTS)) do
      local few, others = split()
      fault[2](few, others)
      netns.sleep(MAX_FAULT * (0.2 + 0.8 * math.random()))
      repair()
      local repaired = netns.now()
      await_progress()
      faults = faults + 1
      print(("%6.1f s  %-12s %-8s resumed after %.1f s, %d operations"):format(repaired - started,
        fault[1], fault[1] == "kill all" and "" or table.concat(few, " "), netns.now() - repaired,
        succeeded()))
      taken, installed = total "snapshots_taken", total "snapshots_installed"
    end
  until netns.now() - started >= SECONDS
  repair()
  clients:terminate()
  net:await(PATIENCE, function() return clients:output():find "done\n" end, "a key is unreadable")
  assert(not clients:output():find "unexpected", clients:output():match "unexpected[^\n]*")
  for _, process in ipairs(net.processes) do
    for line in process:output():gmatch "[^\n]+" do
      assert(not line:find "^%S+ error ", process.host .. " has logged: " .. line)
    end
  end
  print(("%d snapshots taken, %d installed"):format(taken, installed))
  assert(taken > 0 and installed > 0, "the faults have not met snapshots")
  return faults
end

io.stdout:setvbuf "line"
math.randomseed(SEED)
assert(io.open(HISTORY, "w")):close()
print(("%d nodes, seed %d, history in %s"):format(COUNT, SEED, HISTORY))
local faults = netns.with({ "client", unpack(names) }, function(created)
  net = created
  return run()
end)
local verdict, status = build.run(("%s history %s"):format(build.neap, HISTORY))
io.write(faults, " faults: ", verdict)
if status == 0 and not arg[4] then os.remove(HISTORY) end
os.exit(status)
