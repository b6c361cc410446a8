-- The checks of `neap doctor` that concern the local host: the interface, ports, MTU, socket
-- buffers and keys. Most use a "trial", which opens a few layers of the stack on the real network
-- without joining a group (trial.lua). `exam` holds the state of the run and collects the findings.

local C = require "neap.base.cdef"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local netif = require "neap.base.netif"
local trial = require "neap.cli.doctor.trial"
local quantity = require "neap.base.quantity"
local stack = require "neap.stack"

local host = {}

local ETHERNET_MTU = 1500
-- How long to wait for a layer's warning, in ns. One comes within a few turns of the event loop. A
-- good key file causes none, so that wait usually lasts its full time and is kept short.
local WARNING_TIMEOUT, KEY_WARNING_TIMEOUT = 1e9, 50e6

local function size_text(bytes) return tostring(quantity.size(bytes)) end

local function other_interfaces(ip)
  local names, seen = {}, {}
  for _, entry in ipairs(netif.addresses()) do
    if entry.has_carrier and netif.scope(entry.ip) ~= "loopback" and entry.ip ~= ip and
      not seen[entry.interface] then
      seen[entry.interface] = true
      table.insert(names, entry.interface)
    end
  end
  return names[1] and table.concat(names, ", ") or "none is up"
end

local function interface_advice(exam)
  return ("set NEAP_INTERFACE for a shipped stack, or %s.interface, to an interface that reaches "
    .. "the other hosts (%s)"):format(exam.transport.name, other_interfaces(exam.ip))
end

local function find_interface(ip)
  for _, entry in ipairs(netif.addresses()) do
    -- The loopback interface accepts all of 127.0.0.0/8 but lists only one address.
    if entry.ip == ip or ip:find "^127%." and entry.ip:find "^127%." then return entry end
  end
end

--- Opens the transport on a free port, and describes it in `exam`.
---@param exam doctor.Exam
---@return boolean ok false if the transport cannot be opened
function host.open_transport(exam)
  local channel, problem = trial.open { trial.on_free_port(exam.transport) }
  if not channel then
    exam:report("problem", "interface", problem, interface_advice(exam))
    return false
  end
  exam.channel, exam.trial = channel, channel.stack[exam.transport.name]
  exam.local_address = exam.trial:status().local_address
  exam.ip = netif.ip_of(exam.local_address)
  exam.interface = find_interface(exam.ip)
  if exam.interface then return true end
  exam:report("problem", "interface", exam.ip .. " has disappeared", "run this command again")
  channel:close()
  return false
end

---@param exam doctor.Exam
function host.check_interface(exam)
  local text, scope = ("%s, address %s"):format(exam.interface.interface, exam.ip),
    netif.scope(exam.ip)
  if scope == "loopback" then
    exam:report("warning", "interface", text .. ": only members on this host can be reached",
      interface_advice(exam))
  elseif not exam.interface.has_carrier then
    exam:report("problem", "interface", text .. ": the link has no carrier",
      "check the cable or the peer of this interface, or " .. interface_advice(exam))
  elseif scope == "link_local" then
    exam:report("warning", "interface", text .. ": the address is link-local, and not routed",
      "give the interface an address, for example through DHCP")
  else
    exam:report("ok", "interface", text)
  end
  local external = exam:get(exam.transport, "external_addr")
  if external ~= "" then
    exam:report("ok", "interface", ("advertised as %s; not checked: the gateway must forward the "
      .. "ports of %s and fd_sock"):format(external, exam.transport.name))
  end
end

--- Reports the environment variables that are set and that the shipped stacks would read, but that
--- have no effect on the stack under examination.
---@param exam doctor.Exam
function host.check_environment(exam)
  local interface, hosts = input.variable "NEAP_INTERFACE" or "", input.variable "NEAP_HOSTS" or ""
  if interface ~= "" and interface ~= exam.interface.interface and
    interface ~= exam:get(exam.transport, "interface") then
    exam:report("warning", "interface", "NEAP_INTERFACE is set, but the stack does not use it",
      ("set %s.interface = env \"NEAP_INTERFACE\", or unset it"):format(exam.transport.name))
  end
  if hosts ~= "" and not exam:layer "tcpping" then
    exam:report("warning", "seeds", "NEAP_HOSTS is set, but the stack has no tcpping layer",
      ("use the stack %s, or unset it"):format(exam:tcp_stack()))
  end
  if stack.ignores_key_file(exam.description) then
    exam:report("problem", "keys", stack.KEY_FILE_IGNORED,
      "use the stack secure or secure_tcp, add encrypt to this one, or unset the variable")
  end
end

local function port_range(first, extra)
  return extra > 0 and ("%d-%d"):format(first, first + extra) or tostring(first)
end

local function check_fd_sock_port(exam, layer, warnings)
  trial.await(WARNING_TIMEOUT, function() return layer.local_port > 0 or warnings[1] end)
  if layer.local_port > 0 then
    return exam:report("ok", "ports", "fd_sock can listen on TCP port " .. layer.local_port)
  end
  exam:report("problem", "ports", warnings[1] or "fd_sock cannot listen",
    "stop the program that uses these ports (see ss -tlpn), or change fd_sock.offset or "
    .. "fd_sock.port_range at all members")
end

--- Binds the ports that a member would, and releases them at once.
---@param exam doctor.Exam
function host.check_ports(exam)
  local transport, fd_sock = exam.transport, exam:layer "fd_sock"
  local protocol, first = transport.class.name:upper(), tonumber(exam:get(transport, "bind_port"))
  local range = port_range(first, tonumber(exam:get(transport, "port_range")))
  local channel, warnings = trial.open(fd_sock
    and { trial.mute { as = "top" }, fd_sock, trial.mute {}, transport } or { transport })
  if not channel then
    return exam:report("problem", "ports",
      ("a new member cannot bind %s port %s: %s"):format(protocol, range, warnings),
      ("unless that is your member, stop the program (see ss -%slpn); to run several members, "
        .. "raise %s.port_range"):format(protocol:sub(1, 1):lower(), transport.name))
  end
  local port = channel.stack[transport.name].local_port
  exam:report("ok", "ports", first == 0
    and ("any free %s port; behind a firewall, set %s.bind_port"):format(protocol, transport.name)
    or ("%s port %d is the first free one of %s"):format(protocol, port, range))
  if fd_sock then check_fd_sock_port(exam, channel.stack[fd_sock.name], warnings) end
  channel:close()
end

--- Compares the packet size of udp with the MTU.
---@param exam doctor.Exam
function host.check_mtu(exam)
  local mtu, packet = exam.interface.mtu, exam.trial.effective_max_packet.bytes
  local headers = exam.ip:find ":" and C.NEAP_UDP6_HEADERS or C.NEAP_UDP4_HEADERS
  local text = ("%d, packets of up to %d bytes"):format(mtu, packet)
  local advice = ("set %s.max_packet = \"%%s\""):format(exam.transport.name)
  if packet + headers > mtu then
    exam:report("warning", "mtu", text .. ": IP must fragment them, which multiplies losses",
      advice:format "auto")
  elseif packet + headers > ETHERNET_MTU and netif.scope(exam.ip) ~= "loopback" then
    exam:report("ok", "mtu", ("%s; unless all switches and hosts accept these, %s")
      :format(text, advice:format(ETHERNET_MTU - headers .. "B")))
  else
    exam:report("ok", "mtu", text)
  end
end

local function check_buffer(exam, direction, sysctl)
  local requested = exam.trial[direction .. "_buffer"].bytes
  -- Linux reports twice the size, to account for its own overhead; see socket(7).
  local granted = math.floor(exam.trial[("effective_%s_buffer"):format(direction)].bytes / 2)
  local limit = tonumber(fs.read_file("/proc/sys/" .. sysctl:gsub("%.", "/")) or "") or granted
  local text = ("%s buffer of %s"):format(direction, size_text(granted))
  local advice = ("sysctl -w %s=%d"):format(sysctl, requested)
  if granted < requested then
    exam:report("warning", "buffers", ("%s instead of %s, because %s is %d: throughput is lower")
      :format(text, size_text(requested), sysctl, limit), advice)
  elseif limit < requested then
    exam:report("ok", "buffers",
      ("%s; a member without CAP_NET_ADMIN needs %s"):format(text, advice))
  else
    exam:report("ok", "buffers", text)
  end
end

--- Compares the socket buffers of udp with those that it has requested.
---@param exam doctor.Exam
function host.check_buffers(exam)
  check_buffer(exam, "receive", "net.core.rmem_max")
  check_buffer(exam, "send", "net.core.wmem_max")
end

--- Loads the key file, and sets exam.key_ids. Only the ids of the keys reach Lua.
---@param exam doctor.Exam
---@param encrypt table the layer in the stack description
function host.check_keys(exam, encrypt)
  local transport = trial.on_free_port(exam.transport)
  -- With multicast, encrypt would receive the packets of real groups, and warn that it cannot
  -- decrypt them.
  if transport.class.name == "udp" then transport = trial.with(transport, { multicast = false }) end
  local channel, warnings = trial.open { encrypt, transport }
  if not channel then
    return exam:report("problem", "keys", warnings,
      "copy the key file of another member, or create the first one with `neap keygen FILE`")
  end
  trial.await(KEY_WARNING_TIMEOUT, function() return warnings[1] end)
  local path, ids = exam:get(encrypt, "key_file"), channel.stack[encrypt.name]:status().keys
  exam.key_ids = keys.set(ids)
  exam:report("ok", "keys", ("%s has the key ids %s"):format(path, table.concat(ids, ", ")))
  for _, warning in ipairs(warnings) do exam:report("warning", "keys", warning) end
  channel:close()
end

return host
