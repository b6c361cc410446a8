-- Fetches JGroups with Maven and compiles the benchmark member for it, both into the build tree.

local build = require "support.build"

local VERSION = "5.5.6.Final"
local DIR = build.dir .. "/jgroups"
local JAR = ("%s/jgroups-%s.jar"):format(DIR, VERSION)

local jgroups = { WARMUP_SECONDS = 20 }

local function succeeds(command) return select(2, build.run(command)) == 0 end

local function prepare()
  if os.getenv "QUICK" then return "QUICK is set" end
  if not succeeds "command -v java && command -v javac" then return "no JDK is installed" end
  if not succeeds(("test -f '%s'"):format(JAR)) then
    if not succeeds "command -v mvn" then return "Maven is not installed" end
    if not succeeds(("mvn -B dependency:copy -Dartifact=org.jgroups:jgroups:%s "
      .. "-DoutputDirectory='%s'"):format(VERSION, DIR)) then
      return "Maven cannot fetch JGroups " .. VERSION
    end
  end
  local text, code = build.run(("javac -cp '%s' -d '%s' spec/bench/members/Member.java")
    :format(JAR, DIR))
  if code ~= 0 then return "javac failed: " .. text:match "[^\n]*" end
end

local outcome

--- Returns the reason why JGroups cannot run, or nil. The first call may need the network.
function jgroups.unavailable()
  outcome = outcome or { prepare() }
  return outcome[1]
end

local port = 45588

--- Returns the command for the members of a new group. Each group gets its own multicast port, so
--- that an idle group does not receive the traffic of another.
function jgroups.command()
  port = port + 1
  return ("java -cp '%s:%s' -Djava.net.preferIPv4Stack=true -Djgroups.bind_addr=127.0.0.1 "
    .. "-Djgroups.udp.mcast_port=%d %s Member"):format(JAR, DIR, port, os.getenv "JAVA_OPTS" or "")
end

return jgroups
