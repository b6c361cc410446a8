-- Starts the benchmark member for JGroups.

local releases = require "support.jgroups"

local jgroups = { WARMUP_SECONDS = tonumber(os.getenv "WARMUP") or 20 }

local class_path, problem

--- Returns the reason why JGroups cannot run, or nil. The first call may need the network.
function jgroups.unavailable()
  if os.getenv "QUICK" then return "QUICK is set" end
  if not class_path and not problem then
    class_path, problem = releases.compile(releases.VERSIONS[1], "spec/bench/members/Member.java")
  end
  return problem and problem:match "[^\n]*"
end

local port = 45588

--- Returns the command for the members of a new group. Each group gets its own multicast port, so
--- that an idle group does not receive the traffic of another.
---@param first_host? string the address of the first member, if each has a host of its own
function jgroups.command(first_host)
  port = port + 1
  return ("java -cp '%s' -Djava.net.preferIPv4Stack=true -Djgroups.bind_addr=%s "
    .. "'-Djgroups.tcpping.initial_hosts=%s[7800]' -Djgroups.udp.mcast_port=%d %s Member")
    :format(class_path, first_host and "match-interface:eth0" or "127.0.0.1",
      first_host or "127.0.0.1", port, os.getenv "JAVA_OPTS" or "")
end

return jgroups
