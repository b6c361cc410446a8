-- Real hosts for specs and benchmarks: one network namespace each, connected by a bridge.
--
--       ann          bob          cho       eth0: 10.77.0.1/24, 10.77.0.2/24, ...
--        |            |            |
--      --p1-----------p2-----------p3--     a bridge in its own namespace, which applies the faults
--
--     if netns.unavailable() then pending(netns.unavailable()) return end
--     netns.with({ "ann", "bob", mtu = 1500 }, function(net)
--       local ann = net:spawn("ann", build.neap .. " run member.lua")
--       net:partition({ "ann" }, { "bob" })
--       net:await(5, function() return ann:output():find "alone" end, "ann is not alone")
--     end)
--
-- The namespaces have no names, and spawned processes die with this one, so even a run that is
-- killed leaves nothing running. Only root can create them.

local build = require "support.build"
local ffi = require "ffi"
local namespace = require "support.namespace"

-- The aliases avoid conflicts with the declarations of other specs in the same process.
ffi.cdef [[
int netns_kill(int pid, int signal) asm("kill");
int netns_usleep(unsigned microseconds) asm("usleep");
int netns_clock_gettime(int clock, long *time) asm("clock_gettime");
]]

local SIGKILL, SIGTERM, SIGCONT, SIGSTOP = 9, 15, 18, 19
local CLOCK_MONOTONIC = 1
local POLL_SECONDS = 0.02
local BRIDGE = "_bridge" -- Takes the place of a host name for the namespace of the bridge.

local netns = {}

--- Returns the time in seconds on a monotonic clock that all processes share.
function netns.now()
  local time = ffi.new "long[2]"
  ffi.C.netns_clock_gettime(CLOCK_MONOTONIC, time)
  return tonumber(time[0]) + tonumber(time[1]) / 1e9
end

--- Blocks this process for `seconds`.
function netns.sleep(seconds) ffi.C.netns_usleep(seconds * 1e6) end

-- ---- Processes ----------------------------------------------------------------------------------

local Process = {}
Process.__index = Process

--- Returns what the process has written to stdout and stderr so far.
function Process:output() return build.without_luajit_warning(build.read(self.log)) end

--- Returns true until the process has exited.
function Process:is_running()
  return self.pipe ~= nil and not build.read(("/proc/%d/status"):format(self.pid)):find "State:%s+Z"
end

--- Returns the status, as in waitpid(2), of a process that has exited by itself. 0 means success.
function Process:exit_status()
  return tonumber(build.read(("/proc/%d/stat"):format(self.pid)):match "(%d+)%s*$")
end

--- Returns the peak resident memory in bytes, or nil if the process has exited.
function Process:peak_rss()
  local kib = self.pipe and build.read(("/proc/%d/status"):format(self.pid)):match "VmHWM:%s+(%d+)"
  return kib and kib * 1024
end

local function signal(process, number)
  if process.pipe then ffi.C.netns_kill(process.pid, number) end
end

--- Suspends the process with SIGSTOP, and waits until all its threads have stopped.
function Process:pause()
  signal(self, SIGSTOP)
  local running = ("grep -Ls '^State:.[TZ]' /proc/%d/task/*/status"):format(self.pid)
  for _ = 1, 500 do
    if not self.pipe or not build.run(running):find "status" then return end
    netns.sleep(POLL_SECONDS)
  end
  error("process " .. self.pid .. " did not stop")
end

--- Lets a paused process continue.
function Process:resume() signal(self, SIGCONT) end

--- Sends SIGTERM, without waiting.
function Process:terminate() signal(self, SIGTERM) end

--- Sends SIGKILL and waits for the process to exit. May be called more than once.
function Process:kill()
  signal(self, SIGKILL)
  if self.pipe then self.pipe:close() end
  self.pipe = nil
end

-- ---- Hosts --------------------------------------------------------------------------------------

local Net = {}
Net.__index = Net

--- The name by which Net:run reaches the namespace of the bridge.
Net.BRIDGE = BRIDGE

--- Returns the IPv4 address of a host.
function Net:address(host) return "10.77.0." .. self.index[host] end

--- Returns the path of a host's namespace, for `nsenter --net=` and support/processes.lua.
function Net:path(host) return namespace.path(self.namespaces[host]) end

--- Runs a shell script on a host and returns its output. Raises an error if a command fails.
function Net:run(host, script)
  local text, code = build.run(("unset LD_PRELOAD; nsenter --net=%s sh -ec '%s'")
    :format(self:path(host), (script:gsub("'", "'\\''"))))
  if code ~= 0 then error(("%s: `%s` failed: %s"):format(host, script, text), 0) end
  return text
end

--- Starts a program on a host, without waiting for it.
---@param command string the program and its arguments, in shell syntax
---@return table process has `pid`, `host`, `log` (the path of its output) and the methods above
function Net:spawn(host, command)
  local log = ("%s/%d-%s.log"):format(self.dir, #self.processes + 1, host)
  local pipe = assert(io.popen(
    (": >%s; echo $$; exec setpriv --pdeathsig KILL nsenter --net=%s %s >%s 2>&1 </dev/null")
    :format(log, self:path(host), command, log)))
  local process = { host = host, log = log, pipe = pipe, pid = tonumber(pipe:read "*l") }
  table.insert(self.processes, setmetatable(process, Process))
  return process
end

--- Polls until condition() returns a true value, and returns that value. After `seconds`, raises
--- `failure` with the last output of every process.
function Net:await(seconds, condition, failure)
  local deadline = netns.now() + seconds
  repeat
    local result = condition()
    if result then return result end
    netns.sleep(POLL_SECONDS)
  until netns.now() > deadline
  local lines = { ("%s within %g s"):format(failure, seconds) }
  for _, process in ipairs(self.processes) do
    lines[#lines + 1] = process.host .. ":\n" .. process:output():sub(-2000)
  end
  error(table.concat(lines, "\n"), 2)
end

--- Creates a host's eth0 and connects it to the bridge. Call it again after deleting the interface.
function Net:connect(host)
  local port = "p" .. self.index[host]
  self:run(BRIDGE, ("ip link add %s mtu %d master br0 up promisc on "
    .. "type veth peer name eth0 mtu %d netns %s")
    :format(port, self.mtu, self.mtu, self:path(host)))
  self:run(host, table.concat({
    -- Without duplicate address detection, IPv6 addresses are usable at once.
    "echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad || true",
    ("ip addr add %s/24 dev eth0"):format(self:address(host)),
    -- Segment before the bridge, so that faults apply to single frames, as on a wire.
    "ip link set eth0 gso_max_segs 1 up",
    "ip link set lo up",
  }, "\n"))
  -- The kernel reports the carrier asynchronously, and the bridge forwards nothing until then.
  self:await(5, function()
    return self:run(host, "ip link show eth0"):find "state UP"
      and self:run(BRIDGE, "ip -d link show " .. port):find "state forwarding"
  end, "the link of " .. host .. " did not come up")
end

-- ---- Faults -------------------------------------------------------------------------------------

local CHAIN = "table bridge faults { chain forward { type filter hook forward priority 0; %s }; }"

-- Returns a rule that drops the frames from link.from to link.to that match an nft expression.
local function drop_rule(net, link, expression)
  return ("%s %s %s drop; "):format(link.from and "iifname p" .. net.index[link.from] or "",
    link.to and "oifname p" .. net.index[link.to] or "", expression or "")
end

local function add_rules(net, rules) net:run(BRIDGE, ("nft '%s'"):format(CHAIN:format(rules))) end

--- Drops frames in one direction, until Net:heal.
---@param link table `from` and `to` are hosts, and default to all. `matching` is an optional nft
---  expression, such as "ip length > 1400" or "ip protocol tcp".
function Net:cut(link) add_rules(self, drop_rule(self, link, link.matching)) end

--- Cuts all links between hosts of different lists, until Net:heal.
function Net:partition(...)
  local rules = {}
  for _, side in ipairs { ... } do
    for _, other in ipairs { ... } do
      for _, from in ipairs(side ~= other and side or {}) do
        for _, to in ipairs(other) do
          rules[#rules + 1] = drop_rule(self, { from = from, to = to })
        end
      end
    end
  end
  add_rules(self, table.concat(rules))
end

--- Drops each IP frame with the given probability, until Net:heal.
---@param link? table `from` and `to`, as for Net:cut
function Net:lose(probability, link)
  local expression = ("ether type != arp numgen random mod 10000 < %.0f"):format(probability * 1e4)
  add_rules(self, drop_rule(self, link or {}, expression))
end

--- Makes the bridge stop forwarding multicasts for good, as in most cloud networks. Broadcasts such
--- as ARP still pass.
function Net:drop_multicast()
  for _, index in pairs(self.index) do
    self:run(BRIDGE, ("bridge link set dev p%d mcast_flood off"):format(index))
  end
end

--- Removes all cuts, partitions and loss. Rate limits remain.
function Net:heal() self:run(BRIDGE, "nft flush ruleset") end

--- Limits the traffic towards a host with a token bucket filter, which all senders share.
---@param mbits number|false the rate in Mbit/s, or false to remove the limit
---@param queue? integer size of the drop-tail queue in bytes (default 64000)
function Net:limit(host, mbits, queue)
  local root = ("dev %s%d root"):format(self.delayed[host] and "near" or "p", self.index[host])
  if not mbits then return self:run(BRIDGE, "tc qdisc del " .. root) end
  -- A bucket of 1 ms keeps the link busy when the kernel's timer is late.
  local burst = math.max(2 * self.mtu, mbits * 125)
  self:run(BRIDGE, ("tc qdisc replace %s tbf rate %gmbit burst %d limit %d")
    :format(root, mbits, burst, queue or 64000))
end

--- Delays a host's link in both directions, for good. It needs no netem in the kernel, but the
--- programs wirefilter and vde_switch. Call it before Net:limit.
---
---     br0 -- near ==wirefilter== far -- second bridge -- p2 -- host
---
--- The second bridge applies the host's faults, so a lost frame has used its share of a limit.
---@param delay number one-way delay in ms
---@param jitter number maximum of a random extra delay in ms, which does not reorder frames
function Net:delay(host, delay, jitter)
  local index = self.index[host]
  local hub = ("%s/hub%d"):format(self.dir, index)
  self:run(BRIDGE, (([[
    ip link add br# up promisc on type bridge mcast_snooping 0
    ip tuntap add near# mode tap; ip link set near# master br0 txqueuelen 10000 up
    ip tuntap add far# mode tap; ip link set far# master br# txqueuelen 10000 up
    ip link set p# master br#]]):gsub("#", index)))
  -- Both programs exit at the end of their input, which a FIFO that they can write never reaches.
  local function start(command)
    self:spawn(BRIDGE, ("sh -c 'exec %s <>%s.input'"):format(command, hub))
  end
  self:run(BRIDGE, ("mkfifo %s.input"):format(hub))
  start(("vde_switch --hub --tap far%d --sock %s"):format(index, hub))
  self:await(5, function() return select(2, build.run("test -S " .. hub .. "/ctl")) == 0 end,
    "vde_switch did not start")
  start(("wirefilter -v %s:tap://near%d -d %g+%g"):format(hub, index, delay + jitter / 2,
    jitter / 2))
  self:await(5, function()
    return self:run(BRIDGE, "ip -d link show near" .. index):find "state forwarding"
      and self:run(BRIDGE, "ip -d link show far" .. index):find "state forwarding"
  end, "wirefilter did not start")
  self.delayed[host] = true
end

-- ---- Lifecycle ----------------------------------------------------------------------------------

--- Kills the processes, and removes the namespaces and the directory `net.dir`.
function Net:close()
  for _, process in ipairs(self.processes) do process:kill() end
  for _, handle in pairs(self.namespaces) do handle:close() end
  self.namespaces = {}
  build.run("rm -rf " .. self.dir)
end

--- Creates a network, which the caller closes. Raises an error on failure.
---@param hosts table a list of names, and optionally `mtu` (default 1500)
---@return table net has the methods above, and a temporary directory in `dir`
function netns.new(hosts)
  local bridge = namespace.create() or error("creating network namespaces is not permitted", 0)
  local net = setmetatable({ mtu = hosts.mtu or 1500, namespaces = { [BRIDGE] = bridge },
    index = {}, delayed = {}, processes = {}, dir = build.temp_dir() }, Net)
  local ok, problem = pcall(function()
    -- br_netfilter, if it is loaded, would pass bridged frames through the IP layer.
    -- A promiscuous bridge forwards copies of the frames. The originals would count against the
    -- sender's socket while queued, which throttles it in a way that no real switch does.
    net:run(BRIDGE, "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables || true\n"
      .. "ip link add br0 up promisc on type bridge mcast_snooping 0")
    for index, host in ipairs(hosts) do
      net.index[host], net.namespaces[host] = index, assert(namespace.create())
      net:connect(host)
    end
  end)
  if ok then return net end
  net:close()
  error(problem, 0)
end

--- Calls f(net) with a new network, and closes it even if f raises an error. Returns f's result.
function netns.with(hosts, f)
  local net = netns.new(hosts)
  local ok, result = xpcall(f, debug.traceback, net)
  net:close()
  if not ok then error(result, 0) end
  return result
end

local trial -- The cached results of the trial in netns.unavailable.

--- Returns the reason why this machine cannot create such a network, or nil if it can.
function netns.unavailable()
  trial = trial or { pcall(netns.with, { "trial" }, function(net)
    net:run("trial", "setpriv --pdeathsig KILL true")
    net:lose(0.5)
    net:limit("trial", 10)
  end) }
  if not trial[1] then return "no network namespaces: " .. trial[2]:match "[^\n]*" end
end

--- Observes a process for `seconds`, and returns the fraction of one core that it has used.
function netns.cpu_share(pid, seconds)
  local function cpu_seconds() -- From the utime and stime fields of proc(5).
    return tonumber((build.run(("awk '{ print $14 + $15 }' /proc/%d/stat"):format(pid)))) / 100
  end
  local before = cpu_seconds()
  netns.sleep(seconds)
  return (cpu_seconds() - before) / seconds
end

return netns
