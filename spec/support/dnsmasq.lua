-- A real DNS server on a host of support/netns.lua.
--
--     local dns = dnsmasq.start(net, "ann", {
--       hosts = { ["group.test"] = { net:address "ann", net:address "bob" } },
--       srv = { ["_neap._tcp.group.test"] = { "ann.test:7800" } },
--     })
--     -- dns_ping { dns_query = "group.test", dns_address = dns.address }
--
-- Other names do not exist. The server ends when the network is closed.

local build = require "support.build"
local keys = require "neap.base.keys"

local PORT = 5353

local dnsmasq = {}

local function program()
  local text, code = build.run "PATH=$PATH:/usr/sbin:/sbin; command -v dnsmasq"
  return code == 0 and text:match "[^\n]+" or nil
end

--- Returns the reason why dnsmasq cannot be started, or nil if it can.
function dnsmasq.unavailable()
  if not program() then return "dnsmasq is not installed (Debian: dnsmasq-base)" end
end

--- Starts a server, and waits until it listens. To change its records, kill it and start another.
---@param records table `hosts` maps names to lists of IP addresses, and `srv` to lists of
---  "target:port". `forward` maps domains to the addresses of their servers. `port` is the server's
---  port (default 5353).
---@return table process of net:spawn, which logs each query. Its `address` is "ip:port".
function dnsmasq.start(net, host, records)
  local port = records.port or PORT
  local words = { assert(program()), "--no-daemon --conf-file=/dev/null --no-resolv --no-hosts",
    "--log-queries --log-facility=- '--local=/#/' --port=" .. port }
  for name, addresses in keys.each(records.hosts or {}) do
    for _, address in ipairs(addresses) do
      words[#words + 1] = ("--host-record=%s,%s"):format(name, address)
    end
  end
  for name, targets in keys.each(records.srv or {}) do
    for _, target in ipairs(targets) do
      words[#words + 1] = ("--srv-host=%s,%s"):format(name, (target:gsub(":", ",")))
    end
  end
  for domain, server in keys.each(records.forward or {}) do
    words[#words + 1] = ("--server=/%s/%s"):format(domain, server)
  end
  -- dnsmasq does not start with the sanitizer runtime preloaded.
  local process = net:spawn(host, "env -u LD_PRELOAD " .. table.concat(words, " "))
  net:await(20, function() return process:output():find "started" end, "dnsmasq did not start")
  process.address = ("%s:%d"):format(net:address(host), port)
  return process
end

return dnsmasq
