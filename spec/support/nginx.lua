-- Runs Debian's nginx with a temporary prefix, on a host of support/netns.lua.
--
--     local server = nginx.start(net, "ann", { init = "require 'app'", handler = "ngx.say 'hi'" })
--     local body, status = server:get "/"
--
-- The workers use the modules of the build under test, and the files in the prefix.

local build = require "support.build"
local fs = require "neap.base.fs"
local lfs = require "lfs"
local netns = require "support.netns"

local nginx = {}

local PROGRAM, MODULES = "/usr/sbin/nginx", "/usr/lib/nginx/modules"

local CONFIG = [[
load_module $MODULES/ndk_http_module.so;
load_module $MODULES/ngx_http_lua_module.so;
daemon off;
user root;
worker_processes $workers;
pid nginx.pid;
error_log stderr;
$main
events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
  uwsgi_temp_path tmp; scgi_temp_path tmp;
  lua_package_path "$prefix/?.lua;$tree/lua/?.lua;$tree/lua/?/init.lua;$tree/spec/?.lua;;";
  lua_package_cpath "$lib/?.so;;";
  $cache
  $http
  init_worker_by_lua_block { $init }
  server {
    listen 8080 reuseport;
    location / { content_by_lua_block { $handler } }
    $server
  }
}
]]

local DEFAULTS = { workers = 1, http = "", init = "", handler = "", server = "", environment = "",
  cache = "lua_thread_cache_max_entries 0;",
  main = "env NEAP_INTERFACE; env NEAP_LOG; env XDG_RUNTIME_DIR; thread_pool neap threads=1;" }

--- Returns the reason why nginx cannot be tested here, or nil if it can.
function nginx.unavailable()
  local _, code = build.run(("test -x %s -a -e %s/ngx_http_lua_module.so && command -v wrk curl")
    :format(PROGRAM, MODULES))
  return code ~= 0 and "nginx, its module for Lua, wrk or curl is missing" or netns.unavailable()
end

local Server = {}
Server.__index = Server

--- Returns the error log.
function Server:log() return self.process:output() end

--- Lists the pids of the workers, including those that are shutting down.
function Server:workers()
  local pids, pid = {}, self.process.pid
  for child in build.read(("/proc/%d/task/%d/children"):format(pid, pid)):gmatch "%d+" do
    table.insert(pids, tonumber(child))
  end
  return pids
end

--- Sends a signal such as "HUP" to the master, or to the process `pid`.
function Server:signal(name, pid)
  build.run(("kill -%s %d"):format(name, pid or self.process.pid))
end

--- Makes a request. The status is 0 if there was no response.
---@param arguments? string for curl
---@return string body
---@return integer status
function Server:get(path, arguments)
  local text = self.net:run(self.host, ("curl -sm 30 -w ' %%{http_code}' %s '%s' || true")
    :format(arguments or "", self.url .. path))
  local body, status = text:match "^(.-)\n? (%d+)$"
  return body, tonumber(status)
end

--- Reloads, and waits until the old workers have exited.
function Server:reload()
  local old = self:workers()
  self:signal "HUP"
  self.net:await(30, function()
    for _, pid in ipairs(old) do
      if fs.type("/proc/" .. pid) then return false end
    end
    return true
  end, "the old workers did not exit")
end

--- Starts a server, and waits until it accepts connections. It ends with the network.
---@param options table Text for the places in CONFIG; `environment`, assignments for env(1); and
---  `files`, the contents of files in the prefix by name.
function nginx.start(net, host, options)
  local prefix = ("%s/nginx-%d"):format(net.dir, #net.processes)
  local values = setmetatable({ MODULES = MODULES, prefix = prefix, tree = lfs.currentdir(),
    lib = build.run("realpath " .. build.lib):match "[^\n]*" },
    { __index = function(_, name) return options[name] or DEFAULTS[name] end })
  assert(lfs.mkdir(prefix))
  assert(fs.write_file(prefix .. "/nginx.conf", (CONFIG:gsub("%$(%a+)", values))))
  for name, text in pairs(options.files or {}) do
    assert(fs.write_file(prefix .. "/" .. name, text))
  end
  return nginx.spawn(net, host, ("XDG_RUNTIME_DIR=%s NEAP_LOG=warning NEAP_INTERFACE=eth0 %s")
    :format(net.dir, values.environment), "-p " .. prefix)
end

--- Like nginx.start, for a prefix that has an nginx.conf already.
---@param environment string assignments for env(1)
---@param arguments string
function nginx.spawn(net, host, environment, arguments)
  local server = setmetatable({ net = net, host = host, url = ("http://%s:8080")
    :format(net:address(host)) }, Server)
  server.process = net:spawn(host, ("env -i %s %s -e stderr -c nginx.conf %s")
    :format(environment, PROGRAM, arguments))
  local kill = server.process.kill
  function server.process.kill(process) -- Workers outlive a master that is killed.
    if process:is_running() then
      process:pause()
      for _, pid in ipairs(server:workers()) do server:signal("KILL", pid) end
    end
    kill(process)
  end
  net:await(10, function() return net:run(host, "ss -Hltn sport = 8080") ~= "" end,
    "nginx did not start")
  return server
end

return nginx
