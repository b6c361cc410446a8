-- Starts the benchmark member for JGroups.

local releases = require "support.jgroups"

local jgroups = { WARMUP_SECONDS = tonumber(os.getenv "WARMUP") or 20 }

local RAFT = "org.jgroups:jgroups-raft:1.1.4.Final" -- It needs JGroups 5.4.

local compiled = {} -- The class path and the problem, by class.

local function unavailable(class, version, library)
  if os.getenv "QUICK" then return "QUICK is set" end
  compiled[class] = compiled[class]
    or { releases.compile(version, ("spec/bench/members/%s.java"):format(class), library) }
  return compiled[class][2] and compiled[class][2]:match "[^\n]*"
end

--- Returns the reason why JGroups cannot run, or nil. The first call may need the network.
function jgroups.unavailable() return unavailable("Member", releases.VERSIONS[1]) end

--- The same for jgroups-raft.
function jgroups.raft_unavailable() return unavailable("Voter", releases.VERSIONS[2], RAFT) end

-- FD_SOCK2 listens 100 above the port of the transport.
local FIRST_PORT, PORTS_PER_GROUP = 10000, 200
local MEMBERS = 4
local port = FIRST_PORT

--- Returns the command for the members of a new group. Each group gets its own ports, so
--- that an idle group does not receive the traffic of another.
---@param net? table the network of hosts m1 to m4, if the members are not on loopback
---@param class? string
function jgroups.command(net, class)
  class = class or "Member"
  port = port + PORTS_PER_GROUP
  -- Members whose discovery times out can merge only if they know each other's addresses.
  local hosts = {}
  for rank = 1, MEMBERS do
    hosts[rank] = net and ("%s[%d]"):format(net:address("m" .. rank), port)
      or ("127.0.0.1[%d]"):format(port + rank - 1)
  end
  -- By default, each of up to 16 JVMs could take a quarter of the machine's memory. A heap of 1 GB
  -- would have regions of 1 MB, for which an array of 1 MB is "humongous" and slow to allocate.
  return ("java -Xmx1g -XX:G1HeapRegionSize=4m -cp '%s' -Djava.net.preferIPv4Stack=true "
    .. "-Djgroups.bind_addr=%s "
    .. "'-Djgroups.tcpping.initial_hosts=%s' -Dbench.tcp_port=%d -Djgroups.udp.mcast_port=%d %s %s")
    :format(compiled[class][1], net and "match-interface:eth0" or "127.0.0.1",
      table.concat(hosts, ","), port, port, os.getenv "JAVA_OPTS" or "", class)
end

return jgroups
