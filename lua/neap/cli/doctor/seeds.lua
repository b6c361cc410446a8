-- Checks the source of a discovery layer, and whether the seeds that it finds can be reached.

local C = require "neap.base.cdef"
local count_of = require("neap.base.format").count
local errors = require "neap.base.errors"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local list_of = require("neap.debug.why.text").names
local neap = require "neap"
local netif = require "neap.base.netif"
local trial = require "neap.cli.doctor.trial"
local quantity = require "neap.base.quantity"

local seeds = {}

local CONNECT_TIMEOUT = 1.5e9 -- Allows for one retransmitted SYN.
local SLACK = 1e9 -- Time for the event loop to notice that a layer's own timeout has passed.
local MAX_DIRECTORIES = 16

-- ---- Running a source ----

local current -- `{ exam, seeds }` for the one source that is running

local recorder = neap.layer "seed_recorder" {
  doc = "Records the seeds of a discovery layer, and keeps it from sending.",
  down = function() end,
  event = function(_, event)
    if event.kind == "add_seed" then
      if not current.seeds[event.addr] then table.insert(current.seeds, event.addr) end
      current.seeds[event.addr] = true
      return "stop"
    end
    if event.kind ~= "get_physical_addr" then return end
    -- The transport below is on a free port, but seeds without a port use the configured one.
    local exam = current.exam
    event.addr, event.local_addr = exam.local_address, exam.local_address
    event.bind_port = tonumber(exam:get(exam.transport, "bind_port"))
    return "answer"
  end,
}

-- Lets a discovery layer look up its seeds once, and adds them to `found`. Returns its status,
-- with the `address` and the `channel_group` of the member as which it ran.
local function run_source(exam, source, found)
  current = { exam = exam, seeds = found }
  local channel, problem = trial.open { source, recorder {}, trial.on_free_port(exam.transport) }
  if not channel then return { problems = { problem } } end
  local layer = channel.stack[source.name]
  local function has_finished()
    local status = layer:status()
    local is_writing = source.class.name == "file_ping" and layer.observed_group == ""
      and layer.writes == 0
    return not status.awaiting_seeds and (status.problems[1] or not is_writing)
  end
  trial.await(quantity.ns(exam:get(source, "refresh_timeout") or 0) + SLACK, has_finished)
  local status = layer:status()
  status.address, status.channel_group = channel.address, channel.group
  channel:close()
  return status
end

-- ---- Directories ----

-- Removes the files whose names start with `prefix`, and the directory if it is then empty.
local function remove_files(path, prefix)
  for _, name in ipairs(fs.list(path)) do
    if name:sub(1, #prefix) == prefix then os.remove(path .. "/" .. name) end
  end
  os.remove(path)
end

local function read_group(exam, source, name, found)
  local status = run_source(exam, trial.with(source, { observed_group = name }), found)
  for _, problem in ipairs(status.problems) do
    exam:report("warning", "seeds", problem, "repair or delete the file")
  end
end

local function check_directory(exam, source, found)
  local location = exam:get(source, "location")
  if not fs.type(location) then
    return exam:report("warning", "seeds",
      location .. " does not exist, so a member would create it and find no other",
      ("mount the shared directory, or correct %s.location"):format(source.name))
  end
  local status = run_source(exam, source, {})
  -- Others can write here, so the directory could be a link to files that must stay.
  if status.address then remove_files(location .. "/" .. status.channel_group, status.address) end
  if status.problems[1] then
    return exam:report("problem", "seeds", status.problems[1],
      "let the user who runs the member read and write " .. location)
  end
  local names = {}
  for _, name in ipairs(fs.list(location)) do
    if fs.type(location .. "/" .. name) == "directory" and #names < MAX_DIRECTORIES then
      table.insert(names, name)
      read_group(exam, source, name, found)
    end
  end
  exam:report("ok", "seeds", ("%s is writable, and has %s"):format(location,
    names[1] and "the groups " .. list_of(names) or "no group"))
end

-- ---- Reaching the seeds ----

-- Returns `{ ip, is_local, addresses }` for each host.
local function hosts_of(exam, addresses)
  local hosts = {}
  for _, address in ipairs(addresses) do
    local ip = netif.ip_of(address)
    if not hosts[ip] then
      hosts[ip] = { ip = ip, is_local = ip == exam.ip or netif.scope(ip) == "loopback" }
      table.insert(hosts, hosts[ip])
    end
    table.insert(hosts[ip], address)
  end
  return hosts
end

local function parse_address(text)
  local addr = ffi.new "struct neap_addr"
  if not C.neap_addr_parse(assert(text), addr) then errors.raise("invalid address '%s'", text) end
  return addr
end

-- Returns `{ error, is_refused }` by address. `error` is nil if the address accepts a connection.
local function reach(exam, addresses)
  local results, from = {}, parse_address(exam.local_address)
  for first = 1, #addresses, C.NEAP_REACH_MAX do
    local count = math.min(C.NEAP_REACH_MAX, #addresses - first + 1)
    local addrs, errnos = ffi.new("struct neap_addr[?]", count), ffi.new("int[?]", count)
    for i = 0, count - 1 do addrs[i] = parse_address(addresses[first + i]) end
    C.neap_real_reach(from, addrs, errnos, count, CONNECT_TIMEOUT)
    for i = 0, count - 1 do
      results[addresses[first + i]] = { is_refused = errnos[i] == C.NEAP_BIND_ECONNREFUSED,
        error = errnos[i] ~= 0 and errors.strerror(errnos[i]) or nil }
    end
  end
  return results
end

local function check_connections(exam, addresses, hosts)
  local results, open, refusing, silent = reach(exam, addresses), {}, {}, {}
  for _, host in ipairs(hosts) do
    local is_open, failure = false, nil
    for _, address in ipairs(host) do
      local result = results[address]
      if not result.error then table.insert(open, address) end
      is_open = is_open or not result.error
      if result.error and not result.is_refused then
        failure = failure or ("cannot connect to %s: %s"):format(address, result.error)
      end
    end
    if not is_open then table.insert(failure and silent or refusing, failure or host.ip) end
  end
  if open[1] then exam:report("ok", "seeds", "connections are accepted at " .. list_of(open)) end
  if refusing[1] then
    exam:report("ok", "seeds", ("nothing listens at the seed ports of %s%s"):format(
      list_of(refusing), open[1] and "" or ", so a member would start a new group"))
  end
  for _, failure in ipairs(silent) do
    exam:report(open[1] and "warning" or "problem", "seeds", failure,
      "start that host, or allow these TCP ports in the firewalls")
  end
end

local function check_seeds(exam, source, addresses)
  local hosts, remote = hosts_of(exam, addresses), {}
  for _, host in ipairs(hosts) do
    if not host.is_local then table.insert(remote, host.ip) end
  end
  local own_layers = {} -- A layer in Lua may be a source of seeds.
  for _, layer in ipairs(exam.description.layers) do
    if layer.class.factory then table.insert(own_layers, layer.name) end
  end
  local is_loopback = netif.scope(exam.ip) == "loopback"
  if is_loopback and remote[1] then
    return exam:report("problem", "seeds",
      ("%s cannot be reached from the loopback interface"):format(list_of(remote)),
      "choose another interface, as described above")
  elseif remote[1] then
    exam:report("ok", "seeds", ("%s finds %s"):format(source.name, count_of(#remote, "other host"))
      .. ": " .. list_of(remote))
  elseif own_layers[1] then
    exam:report("ok", "seeds", ("%s has no seed on another host; not checked: any from %s")
      :format(source.name, list_of(own_layers)))
  elseif not is_loopback and source.class.name == "tcpping" then
    exam:report("warning", "seeds", "no seed is on another host",
      ("set NEAP_HOSTS for a shipped stack, or %s.initial_hosts"):format(source.name))
  end
  if exam.transport.class.name == "tcp" then check_connections(exam, addresses, hosts) end
end

local function check_mping(exam, mping)
  local status = run_source(exam, mping, {})
  if status.problems[1] then
    return exam:report("problem", "multicast", status.problems[1],
      ("choose another %s.group"):format(mping.name))
  end
  exam.multicast_layer, exam.group = mping, status.group
end

--- Checks the stack's tcpping, dns_ping or file_ping. For mping, it sets exam.group instead.
---@param exam doctor.Exam
function seeds.check(exam)
  if exam:layer "mping" then return check_mping(exam, exam:layer "mping") end
  local source, found = exam:layer "tcpping" or exam:layer "dns_ping" or exam:layer "file_ping", {}
  if not source then
    if exam.group then return end
    return exam:report("warning", "seeds", "not checked: the stack has neither IP multicast nor "
      .. "a built-in source of seeds", "unless it has its own source, use tcpping")
  end
  if source.class.name == "file_ping" then
    check_directory(exam, source, found)
  else
    for _, problem in ipairs(run_source(exam, source, found).problems) do
      exam:report("problem", "seeds", problem,
        ("check the parameters of %s, and the name server"):format(source.name))
    end
  end
  check_seeds(exam, source, found)
end

return seeds
