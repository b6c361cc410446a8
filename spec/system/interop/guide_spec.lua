-- Runs the examples of 21-jgroups.md that need Java, on two hosts.

local build = require "support.build"
local guide = require "support.guide"
local interop = require "system.interop.harness"
local jgroups = require "support.jgroups"
local netns = require "support.netns"

local ATTEMPTS = 3 -- A JVM that has just started may answer too late; see Cluster:admit.

local function run_guide(class_path)
  netns.with({ "jvm", "ann" }, function(net)
    net:run("jvm", "ip route add 224.0.0.0/4 dev eth0")
    local hosts = {
      prefix = function(host) return "nsenter --net=" .. net:path(host) end,
      normalize = function(text) return text end,
    }
    guide.run("examples/guides/21-jgroups.md", function(run) assert.equal(2, run.sessions) end,
      hosts, "export CLASSPATH=" .. build.quote(class_path))
  end)
end

interop.each("the guide", { configs = { "udp" }, roles = { "joiner" } }, function(setting)
  it("joins a Java member and calls it #short", function()
    local class_path =
      assert(jgroups.compile(setting.version, "spec/system/interop/members/InteropMember.java"))
    local jar = build.run("realpath " .. class_path:match "^[^:]+"):match "[^\n]+"
    for attempt = 1, ATTEMPTS do
      local ok, problem = pcall(run_guide, jar)
      if ok then break end
      local was_alone = problem:find('{ "me" }', 1, true)
      if not was_alone or attempt == ATTEMPTS then error(problem, 0) end
      interop.note "me repeated its discovery"
    end
  end)
end)
