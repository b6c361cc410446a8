-- Starts the benchmark member for JGroups.

local releases = require "support.jgroups"

local jgroups = { WARMUP_SECONDS = 20 }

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
function jgroups.command()
  port = port + 1
  return ("java -cp '%s' -Djava.net.preferIPv4Stack=true -Djgroups.bind_addr=127.0.0.1 "
    .. "-Djgroups.udp.mcast_port=%d %s Member")
    :format(class_path, port, os.getenv "JAVA_OPTS" or "")
end

return jgroups
