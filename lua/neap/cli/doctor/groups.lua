-- Checks multicast, and describes the groups that are heard.

local C = require "neap.base.cdef"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local list_of = require("neap.debug.why.text").names
local netif = require "neap.base.netif"
local trial = require "neap.cli.doctor.trial"
local quantity = require "neap.base.quantity"
local reference = require "neap.stack.reference"
local stack = require "neap.stack"
local traffic = require "neap.cli.doctor.traffic"
local wire_format = require "neap.wire.format"

local groups = {}

local NEAP_STACKS = { "lan", "state", "vsync", "total", "raft", "bare", "teaching", "jgroups_udp" }
local JGROUPS_STACKS = { "jgroups_udp", "jgroups_udp_new" }
local LOOPBACK_TIMEOUT = 1e9 -- The local copy of a multicast never crosses the network.

-- Returns a udp layer on the examined address, whose multicasts do not leave this host.
local function udp_for(exam, address)
  return stack.describe(function(s)
    return s.stack "listener" { "", s.udp { group = address, bind_addr = exam.ip,
      interface = exam.interface.interface, ip_ttl = 0 } }
  end).layers[1]
end

-- Returns the multicast address of a shipped stack, or nil if its environment is invalid.
local function address_of(name)
  local problems, description = stack.problems(name)
  return not problems[1] and reference.setting(description.layers[#description.layers], "group")
    or nil
end

-- ---- Which stack fits ----

-- Lists the JGroups headers that a group has multicast, and for which a stack has no layer.
local function missing_protocols(description, group)
  local layers, accepted = { tp = true, correlator = true }, { [C.NEAP_P_CORRELATOR] = true }
  layers.fork, accepted[C.NEAP_P_FORK] = true, true -- Every stack drops forked messages.
  for _, layer in ipairs(description.layers) do layers[layer.class.name] = layer end
  for _, header in ipairs(dissect.layer_headers()) do accepted[header.protocol] = true end
  local nakack, missing = C["NEAP_P_" .. reference.setting(layers.nakack, "protocol")], {}
  for _, id in ipairs(keys.sorted(group.headers)) do
    local header = group.headers[id]
    if id < C.NEAP_EXT_HEADERS and
      (not (accepted[id] and layers[header]) or header == "nakack" and id ~= nakack) then
      table.insert(missing, header)
    end
  end
  return missing
end

-- An address does not show the layers above flush, so it does not tell vsync from total.
local function fitting_neap_stacks(group)
  local fitting = {}
  for _, name in ipairs(NEAP_STACKS) do
    local is_valid, prepared = pcall(stack.prepare, name)
    if is_valid and core.stack_hash(prepared.spec) == group.senders[1].stack_hash
      and not (name == "vsync" and group.headers[C.NEAP_EXT_SEQUENCER]) then
      table.insert(fitting, name)
    end
  end
  if not fitting[1] then return "no shipped stack fits" end
  return ("stack %s fits"):format(table.concat(fitting, " or "))
end

local function fitting_stacks(group, has_jgroups)
  if not has_jgroups and group.at ~= address_of(JGROUPS_STACKS[1]) then
    return fitting_neap_stacks(group)
  end
  local fitting, closest, fewest = {}, nil, nil
  for _, name in ipairs(JGROUPS_STACKS) do
    local problems, description = stack.problems(name)
    if problems[1] then return ("stack %s cannot be compared: %s"):format(name, problems[1]) end
    local missing = missing_protocols(description, group)
    if not missing[1] then table.insert(fitting, name) end
    if not fewest or #missing < #fewest then closest, fewest = name, missing end
  end
  if fitting[1] then return ("stack %s fits"):format(table.concat(fitting, " or ")) end
  return ("stack %s lacks the group's %s, so try neap import"):format(closest, list_of(fewest))
end

-- ---- Groups ----

local function senders_text(group)
  local names = {}
  for index, sender in ipairs(group.senders) do
    names[index] = sender.name and ("%s (%s)"):format(sender.name, sender.from) or sender.from
  end
  table.sort(names)
  return list_of(names)
end

local function minor_version(version) return version:match "^%d+%.%d+" end

local function report_named_group(exam, group)
  local has_neap, has_jgroups = false, false
  for _, sender in ipairs(group.senders) do
    has_neap, has_jgroups = has_neap or sender.is_neap, has_jgroups or not sender.is_neap
  end
  local kind = has_neap and has_jgroups and "JGroups and Neap" or has_neap and "Neap" or "JGroups"
  local details = group.version
    and ("wire version %s; %s"):format(group.version, fitting_stacks(group, has_jgroups))
    or "with mping"
  local text = ("'%s' at %s: %s, %s; heard %s"):format(group.name, group.at, kind, details,
    senders_text(group))
  local version = exam:get(exam.transport, "version")
  if version == "auto" then version = wire_format.version(C.NEAP_WIRE_VERSION) end
  local is_candidate = group.at == exam.group and has_jgroups and exam:layer "nakack"
  local missing = is_candidate and missing_protocols(exam.description, group) or {}
  if missing[1] then
    return exam:report("warning", "group", text,
      ("this stack cannot join it, because it lacks the group's %s"):format(list_of(missing)))
  end
  if group.at ~= exam.group or
    minor_version(group.version or version) == minor_version(version) then
    return exam:report("ok", "group", text)
  end
  exam:report("warning", "group", text,
    ("to join it, set %s.version = \"%s\""):format(exam.transport.name, group.version))
end

-- The name, the version and the kind of members are encrypted too.
local function report_sealed_group(exam, group)
  local is_relevant = exam.key_ids and group.at == exam.group
  local lacks_key = is_relevant and not exam.key_ids[group.key_id]
  local remark = lacks_key and ", which is not in the key file"
    or is_relevant and ", which is in the key file" or "; stack secure fits"
  exam:report(lacks_key and "warning" or "ok", "group",
    ("sealed packets at %s with key id %s%s; heard %s"):format(group.at, group.key_id, remark,
      senders_text(group)),
    lacks_key and "to join that group, copy the key file of one of its members" or nil)
end

local function report_incompatible_group(exam, group)
  exam:report("warning", "group",
    ("'%s' at %s: another version of Neap (protocol %d, not %d); heard %s")
      :format(group.name, group.at, group.protocol_version, C.NEAP_PROTOCOL_VERSION,
        senders_text(group)),
    "to join it, install the same version on all hosts")
end

local function report_group(exam, group)
  if group.protocol_version then return report_incompatible_group(exam, group) end
  if group.key_id then return report_sealed_group(exam, group) end
  if group.name then return report_named_group(exam, group) end
  exam:report(group.at == exam.group and "warning" or "ok", "group",
    ("packets at %s that Neap cannot decode, from %s"):format(group.at, senders_text(group)),
    group.at == exam.group and "unless they are of a JGroups cluster with other protocols, use "
      .. "another multicast address or port" or nil)
end

-- ---- Multicast ----

-- Multicasts one message that stays on this host. Returns what is wrong, or nil if it arrives.
local function test_loopback(listener)
  local udp = listener.udp
  local function has_failed() return udp.send_refused + udp.send_errors > 0 end
  listener:send "test"
  trial.await(LOOPBACK_TIMEOUT, function() return udp.dropped_own > 0 or has_failed() end)
  if has_failed() then return "this host refuses to send multicasts to %s" end
  if udp.dropped_own == 0 then return "this host drops multicasts to %s, even its own" end
end

local function check_multicast(exam, listener, heard)
  local has_local, remote = false, nil
  for _, group in ipairs(heard) do
    for _, sender in ipairs(group.at == exam.group and group.senders or {}) do
      local ip = netif.ip_of(sender.from)
      if ip == exam.ip then has_local = true else remote = ip end
    end
  end
  -- The packets of a local member prove as much as the test, which it would have to discard.
  local fault = not has_local and test_loopback(listener)
  local layer, is_loopback = exam.multicast_layer, netif.scope(exam.ip) == "loopback"
  if fault then
    exam:report("problem", "multicast", fault:format(exam.group),
      ("allow UDP port %s and IGMP in this host's firewall, or use the stack %s")
        :format(exam.group:match "%d+$", exam:tcp_stack()))
  elseif is_loopback then
    exam:report("ok", "multicast", exam.group .. " works within this host")
  elseif tonumber(exam:get(layer, "ip_ttl")) == 0 then
    exam:report("warning", "multicast", "multicasts do not leave this host, because the TTL is 0",
      ("raise %s.ip_ttl"):format(layer.name))
  elseif remote then
    exam:report("ok", "multicast", exam.group .. " works, and packets arrive from " .. remote)
  elseif not exam.interface.has_multicast then
    exam:report("warning", "multicast", exam.interface.interface .. " does not support multicast",
      "use the stack " .. exam:tcp_stack())
  else
    exam:report("ok", "multicast", exam.group .. " works within this host, but no other host was "
      .. "heard; if one has a member, the network may block multicast: use the stack "
      .. exam:tcp_stack())
  end
end

-- Returns the examined multicast address, if any, and those of the shipped stacks.
local function addresses_to_watch(exam)
  local addresses = { exam.group }
  for _, name in ipairs { "lan", JGROUPS_STACKS[1] } do
    local address = address_of(name)
    if address and address ~= exam.group and not exam.ip:find ":" then
      table.insert(addresses, address)
    end
  end
  return addresses
end

--- Listens for groups, checks multicast if the stack uses it, and reports each group.
---@param exam doctor.Exam
---@param duration number nanoseconds
function groups.check(exam, duration)
  local addresses, channels, listeners = addresses_to_watch(exam), {}, {}
  for _, address in ipairs(addresses) do
    local channel, problem = trial.open { udp_for(exam, address) }
    if channel then
      channels[address], listeners[address] = channel, address
      listeners[channel.udp:status().local_address] = address
    elseif address == exam.group then
      exam:report("problem", "multicast", problem, "choose another address or port")
    end
  end
  if not next(channels) then return end
  local heard = traffic.listen(listeners, duration)
  if channels[exam.group] then check_multicast(exam, channels[exam.group], heard) end
  for _, group in ipairs(heard) do report_group(exam, group) end
  if not heard[1] then
    exam:report("ok", "group", ("none heard at %s in %s; %s"):format(
      table.concat(addresses, " or "), tostring(quantity.time(duration)),
      exam.group and "to hear idle members too, use --listen 15s"
        or "groups without IP multicast cannot be heard"))
  end
  for _, address in ipairs(keys.sorted(channels)) do channels[address]:close() end
end

return groups
