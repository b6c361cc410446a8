-- Neap in nginx: the latency of an RSVP from a request, and the resources of a worker.

local build = require "support.build"
local netns = require "support.netns"
local nginx = require "support.nginx"

local HOSTS, WORKERS = { "ann", "bob" }, 2

-- /rsvp returns the median of `count` sends in ms, each of which finds the group idle.
local APP = [[
local core, neap = require "neap.core", require "neap"
local member = require("neap.nginx").start(function()
  return neap.join("bench", { stack = "lan", on = { message = function(msg) return msg.body end } })
end)
local routes = {}
function routes.size() return member:await(function(channel) return #channel:view().members end) end
function routes.rsvp(count)
  local times = {}
  for index = 1, count do
    ngx.sleep(0.002)
    local start = core.monotonic_clock()
    neap.assert(member:send("key" .. index, { rsvp = true }))
    times[index] = (core.monotonic_clock() - start) / 1e6
  end
  table.sort(times)
  return times[math.ceil(count / 2)]
end
function routes.send(count)
  local threads = {}
  for index = 1, 20 do
    threads[index] = ngx.thread.spawn(function()
      for _ = 1, count / 20 do neap.assert(member:send(("%99d."):format(math.random(2 ^ 30)))) end
    end)
  end
  for _, thread in ipairs(threads) do assert(ngx.thread.wait(thread)) end
  return neap.assert(member:send("last", { rsvp = true })) and count
end
return function() ngx.say((routes[ngx.var.uri:sub(2)](tonumber(ngx.var.args)))) end
]]

local function get(server, path)
  return tonumber((server:get(path))) or error(path .. " failed:\n" .. server:log(), 0)
end

-- Returns the largest resident size of a server's workers, in MB.
local function resident_mb(server)
  local largest = 0
  for _, pid in ipairs(server:workers()) do
    local kilobytes = build.read("/proc/" .. pid .. "/status"):match "VmRSS:%s*(%d+)"
    largest = math.max(largest, kilobytes / 1e3)
  end
  return largest
end

-- Unlike /proc/PID/stat, schedstat counts nanoseconds.
local function cpu_seconds(pid)
  local command = "awk '{ sum += $1 } END { print sum / 1e9 }' /proc/%d/task/*/schedstat"
  return tonumber((build.run(command:format(pid))))
end

local function idle_percent(pid, seconds)
  local before = cpu_seconds(pid)
  netns.sleep(seconds)
  return 100 * (cpu_seconds(pid) - before) / seconds
end

local function measure(share)
  share = share or 1
  return netns.with(HOSTS, function(net)
    local servers = {}
    for index, host in ipairs(HOSTS) do
      servers[index] = nginx.start(net, host, { workers = WORKERS, files = { ["app.lua"] = APP },
        init = "require 'app'", handler = "require 'app'()" })
    end
    local server = servers[1]
    net:await(30, function() return get(server, "/size") == #HOSTS * WORKERS end, "no full view")
    local rsvp_ms = get(server, "/rsvp?" .. 2000 * share)
    local idle = idle_percent(server:workers()[1], 20 * share)
    local sizes = {} -- The first million messages let the heaps and windows reach their size.
    for round = 1, 20 do
      get(server, "/send?" .. 100000 * share)
      sizes[round] = resident_mb(server)
    end
    return { { "rsvp_ms", rsvp_ms }, { "idle_percent", idle },
      { "MB_after_100k", sizes[1] }, { "MB_after_1M", sizes[10] }, { "MB_after_2M", sizes[20] } }
  end)
end

return { { name = "nginx, 2 hosts with 2 workers", tags = "hosts", measure = measure,
  unavailable = nginx.unavailable } }
