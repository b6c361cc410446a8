-- A flood of one socket must not starve the other sockets, timers and watchers of a process.
--
-- The flooder shares a core with its victim, which therefore never finds the flooded socket empty.
-- The packets give the victim's application no work, so its event loop has no reason to return.

local build = require "support.build"
local netns = require "support.netns"

-- Each process is a member of a UDP group and of a TCP group. Bob tests ann in both.
local MEMBER = [[
local neap = require "neap"
local name, uses_luv = arg[1], arg[2] == "luv"
local on = { message = function() neap.sleep "1ms" end } -- An ack thus depends on a timer.
io.stdout:setvbuf "line"
local function join(group, stack, with)
  with.gms = { join_timeout = name == "ann" and "100ms" or "10s" }
  return neap.assert(neap.join(group, { stack = stack, name = name, with = with, on = on }))
end
neap.run(function()
  local channels = { join("udp", "lan", { udp = { group = "239.7.7.8:7601" } }),
    join("tcp", "tcp", { tcp = { bind_port = 7800 } }) }
  if name == "ann" then
    join("victim", "lan", { udp = { bind_port = 7700 } })
    join("victim", "tcp", { tcp = { bind_port = 7750 }, tcpping = { initial_hosts = "" } })
    if uses_luv then require("luv").new_timer():start(10, 10, function() print "luv timer" end) end
    return print "ready"
  end
  for _, channel in ipairs(channels) do
    assert(#channel:view().members == 2, "bob has founded a group")
    for _ = 1, 20 do -- A starved loop still polls now and then, but not often enough for these.
      neap.assert(channel:send("unicast", { to = "ann", rsvp = true }))
      neap.assert(channel:send("multicast", { rsvp = true }))
    end
  end
  for _, channel in ipairs(channels) do channel:close() end
end)
]]

local FLOODER = [[
local neap, uv = require "neap", require "luv"
local kind, host, port, body = arg[1], arg[2], tonumber(arg[3]), ("x"):rep(arg[5] or 1000)
io.stdout:setvbuf "line"
if kind == "group" then -- Valid packets of another group.
  neap.run(function()
    local channel = neap.assert(neap.join("other", { stack = "lan",
      with = { gms = { join_timeout = "100ms" } }, on = { message = function() end } }))
    print "flooding"
    while true do channel:send(body) end
  end)
elseif kind == "udp" then
  local socket = uv.new_udp()
  assert(socket:bind(arg[4], 0))
  assert(socket:set_multicast_interface(arg[4]))
  print "flooding"
  while true do socket:try_send(body, host, port) end
else
  local function connect()
    local socket = uv.new_tcp()
    socket:connect(host, port, function()
      socket:write(body:rep(100), function() socket:close(connect) end)
    end)
  end
  uv.new_signal():start("sigpipe", function() end)
  for _ = 1, 8 do connect() end
  print "flooding"
  uv.run()
end
]]

local FLOODS = {
  { "the multicasts of another group", "group" },
  { "malformed multicasts", "udp 239.7.7.7 7600 HOST" },
  { "malformed unicasts", "udp HOST 7700 HOST" },
  { "malformed unicasts of the largest size", "udp HOST 7700 HOST 65000" },
  { "TCP connections with malformed data", "tcp HOST 7750" },
  { "malformed multicasts, under luv's event loop", "udp 239.7.7.7 7600 HOST", loop = "luv" },
}

local function count(process, line) return select(2, process:output():gsub(line .. "\n", "")) end

local function check(net, flood)
  local host, core = net:address "ann", build.run("taskset -cp $$"):match "(%d+)%s*$"
  local env = ("env NEAP_INTERFACE=eth0 NEAP_HOSTS=%s XDG_RUNTIME_DIR=%s "):format(host, net.dir)
  local pinned = ("taskset -c %s %s%s run "):format(core, env, build.neap)
  local member = build.write("starvation/member.lua", MEMBER)
  local function succeeds(at, command)
    local process = net:spawn(at, command)
    net:await(30, function() return not process:is_running() end, command .. " did not end")
    assert.equal(0, process:exit_status(), process:output())
    return process:output()
  end

  local ann = net:spawn("ann",
    ("%s--repl --metrics=127.0.0.1:9100 %s ann %s"):format(pinned, member, flood.loop or ""))
  net:await(20, function() return count(ann, "ready") > 0 end, "ann is not ready")
  local flooder = net:spawn("ann", ("%s%s %s"):format(pinned,
    build.write("starvation/flooder.lua", FLOODER), (flood[2]:gsub("HOST", host))))
  net:await(20, function() return count(flooder, "flooding") > 0 end, "the flood has not started")

  local ticks = count(ann, "luv timer")
  succeeds("bob", ("%s%s run %s bob"):format(env, build.neap, member))
  assert.matches("neap_", succeeds("ann", "env LD_PRELOAD= curl -s http://127.0.0.1:9100/metrics"))
  assert.matches("42",
    succeeds("ann", ([[%ssh -c 'echo "6 * 7" | %s repl --attach']]):format(env, build.neap)))
  net:await(10, function() return not flood.loop or count(ann, "luv timer") > ticks end,
    "luv's timer has not fired")
  ann:terminate()
  net:await(20, function() return not ann:is_running() end, "ann ignores SIGTERM")
  assert.is_true(flooder:is_running(), flooder:output())
end

describe("a process that is flooded #real #slow #serial", function()
  for _, flood in ipairs(FLOODS) do
    it("serves its other sockets, timers and signals during " .. flood[1], function()
      if netns.unavailable() then return pending(netns.unavailable()) end
      netns.with({ "ann", "bob" }, function(net) check(net, flood) end)
    end)
  end
end)
