-- What help says about the names that a user of JGroups knows: protocols, attributes, message types
-- and the issues behind Neap's core mechanisms. All names are passed in lower case.

local dissect = require "neap.wire.dissect"
local keys = require "neap.base.keys"
local protocols = require "neap.stack.jgroups.protocols"
local reference = require "neap.stack.reference"

local jgroups = {}

--- The guide that has a REPL session for each mechanism.
jgroups.GUIDE = "examples/guides/22-mechanisms.md"

--- The mechanisms. `params` of `layer` control each, and `messages` are the types that it sends.
--- The layer `replaces` solves the same problem in the older way.
jgroups.MECHANISMS = {
  { issue = "JGRP-1389", title = "Synchronous sends", layer = "rsvp",
    params = { "resend", "ack_on" }, messages = keys.set { "beacon" },
    text = "A send with rsvp = true waits until all receivers have acked it, and flush_sent does "
      .. "so for all earlier messages. Meanwhile the sender sends beacons, which reveal a "
      .. "gap to a receiver that has lost the message. rsvp.ack_on selects when a receiver acks." },
  { issue = "JGRP-1742", title = "State transfer without BARRIER", layer = "state_transfer",
    params = { "mode" }, messages = keys.set { "digest" }, replaces = "barrier",
    text = "A state comes with a digest, which says what multicasts it includes. In mode barrier, "
      .. "the provider stops all delivery until its callbacks have returned, so one slow callback "
      .. "stalls the group. In mode applied, the digest counts only finished callbacks, and only "
      .. "the sender of a slow message has to wait." },
  { issue = "JGRP-1875", title = "Unicast resynchronization", layer = "unicast",
    params = { "sync" }, messages = keys.set { "send_first", "sync", "sync_ok", "sync_ack" },
    text = "A receiver that has lost its window asks the sender where to resume, and the sender "
      .. "then ignores older acks. It recognizes them by a timestamp (after send_first), or by "
      .. "their connection id (after the handshake sync, sync_ok, sync_ack)." },
  { issue = "JGRP-1904", title = "A lost last message", layer = "nakack",
    params = { "resend_last_seqno" }, messages = keys.set { "highest" }, replaces = "stable",
    text = "A receiver notices a loss when a later multicast arrives. If none follows, it must "
      .. "wait for a stability round, unless the idle sender announces its highest seqno." },
}

-- The message types that have another name in JGroups or in its issues.
local MESSAGES = { get_first_seqno = "send_first", send_first_seqno = "send_first",
  highest_seqno = "highest", stable_gossip = "vote", req_only = "beacon",
  i_am_not_dead = "not_dead", install_merge_view = "install_merge" }
local MESSAGE_LAYERS = { stable_gossip = "stable" } -- Where the type alone is ambiguous.

--- Removes the Java package from the name of a protocol, which an attribute may follow.
---@param name string
---@return string
function jgroups.strip_package(name)
  for _, package in ipairs { "org.jgroups.", "protocols.", "pbcast.", "dns.", "kubernetes." } do
    if name:sub(1, #package) == package then name = name:sub(#package + 1) end
  end
  return name
end

local function find_key(map, name)
  for _, key in ipairs(keys.sorted(map)) do
    if jgroups.strip_package(key:lower()) == name then return key end
  end
end

--- Lists the JGroups protocols that a layer implements.
---@param layer string
---@return string[] names
function jgroups.protocols_of(layer)
  local names = {}
  for _, name in ipairs(keys.sorted(protocols.SUPPORTED)) do
    if protocols.SUPPORTED[name].layer == layer then table.insert(names, name) end
  end
  return names
end

-- Returns the layer that is most like an unsupported protocol, such as MFC_NB or SYM_ENCRYPT.
local function closest_layer(name)
  local alternative = protocols.ALTERNATIVES[find_key(protocols.ALTERNATIVES, name)]
  if alternative then return protocols.SUPPORTED[alternative].layer end
  local stem = name:match "^([%l_]+)%d$" or name:match "sym_(encrypt)$"
  return stem and reference.layer(stem) and stem
end

--- Looks up a JGroups protocol.
---@param name string without its package
---@return string? sentence how Neap relates to it; nil if it is unknown
---@return string? layer
function jgroups.protocol(name)
  local full_name = find_key(protocols.SUPPORTED, name)
  local protocol = protocols.SUPPORTED[full_name]
  if protocol and protocol.layer then
    return ("%s of JGroups is the layer %s."):format(full_name, protocol.layer), protocol.layer
  elseif protocol then
    return ("%s of JGroups needs no layer: %s."):format(full_name,
      protocol.warning or "it acts within one process")
  end
  local missing, layer = "Neap does not implement " .. name:upper(), closest_layer(name)
  if layer then return ("%s; the closest layer is %s."):format(missing, layer), layer end
  local is_discovery = name:find "_ping%d?$" or name == "tcpgossip"
  if is_discovery then return ("%s; see %s."):format(missing, protocols.alternative "PING") end
  if find_key(protocols.REMOVED, name) then return missing .. ", which JGroups has removed." end
end

--- Looks up a JGroups attribute.
---@param name string
---@param layer? string consider only the protocols of this layer
---@return { protocol: string, layer: string, param: string|false }[] matches at most one per layer
function jgroups.attribute(name, layer)
  local matches, is_matched = {}, {}
  for _, protocol_name in ipairs(keys.sorted(protocols.SUPPORTED)) do
    local protocol = protocols.SUPPORTED[protocol_name]
    local owner = protocol.layer
    if owner and owner == (layer or owner) and not is_matched[owner] then
      local param = protocols.parameter(protocol, name)
      if param ~= nil then
        is_matched[owner] = true
        table.insert(matches, { protocol = protocol_name, layer = owner, param = param })
      end
    end
  end
  return matches
end

--- Looks up a message type by its name in Neap or in JGroups.
---@param name string
---@param layer? string consider only the headers of this layer
---@return string[] layers those that have it
---@return string type its name in Neap
---@return table? mechanism the one that it belongs to
function jgroups.message(name, layer)
  local wanted, layers = MESSAGES[name] or name, {}
  layer = layer or MESSAGE_LAYERS[name]
  for _, header in ipairs(dissect.layer_headers()) do
    for _, type_name in keys.each(header.type_names or {}) do -- any order: builds a set
      if type_name == wanted and header.name == (layer or header.name) then
        layers[header.name] = true
      end
    end
  end
  local found
  for _, mechanism in ipairs(jgroups.MECHANISMS) do
    if layers[mechanism.layer] and mechanism.messages[wanted] then found = mechanism end
  end
  return keys.sorted(layers), wanted, found
end

return jgroups
