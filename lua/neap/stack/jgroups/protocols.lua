-- The JGroups protocols that `neap import` accepts, and how their attributes map to parameters.
--
-- The names and defaults are those of all versions of JGroups that Neap can join.

local keys = require "neap.base.keys"
local netif = require "neap.base.netif"
local value = require "neap.stack.jgroups.value"

---@class import.Protocol
---@field layer? string the Neap layer; nil if the protocol can be left out
---@field warning? string what a member loses without the protocol
---@field protocol? string the value of the layer's parameter `protocol`
---@field params? table[] Each is `{ attribute, type, default, as = parameter }`. The parameter has
---  the attribute's name unless `as` is given. The JGroups default is listed if it must be set.
---  If that has changed, `old` is the default of the versions before `since`.
---  A parameter that needs a value has a `sample`, with which the rest of the stack is validated.
---@field convert? fun(element: import.Converter) handles what `params` cannot express
---@field ignored? string Attributes that do not change what other members may expect. "name.*"
---  stands for those of a component.
---@field only_with? table<string, string> attributes that Neap supports only with the given value

local protocols = {}

--- Attributes of every protocol, as in `ignored`.
protocols.COMMON = "after_creation_hook ergonomics level policies preview_warning stats"

-- ---- Addresses ----

-- As in JGroups, the addresses of the transport decide the IP version of all protocols.
local function ip_version(element)
  local transport = element.transport
  return value.convert("ip_version",
    value.concat { transport:text "bind_addr", value.constant ",", transport:text "mcast_addr" })
end

local function convert_group(element, ipv4, ipv6, port)
  local default = value.choose(ip_version(element), 6, ipv6, ipv4)
  element:set("group", value.concat { element:read("mcast_addr", "host", default),
    value.constant ":", element:read("mcast_port", "integer", port) })
end

-- The address is selected where the stack runs, not where it is imported.
local function convert_bind_addr(element)
  local rules = element:read("bind_addr", "address_rules", "non_loopback,loopback")
  if rules.is_constant and netif.is_ip(rules.default) then
    return element:set("bind_addr", rules)
  end
  if rules.is_constant then rules = value.env({ "NEAP_INTERFACE" }, rules) end
  local version = ip_version(element).code
  element:set("bind_addr", { code = ("find_address(%s%s)"):format(rules.code,
    version == "4" and "" or ", " .. version) })
end

-- ---- Transports ----

local TRANSPORT_IGNORED = [[
  async_executor.* bundler.* bundler_type diag.* local_transport.* local_transport_class
  log_discard_msgs log_discard_msgs_version logical_addr_cache_expiration
  logical_addr_cache_max_size logical_addr_cache_reaper_interval loopback_copy
  loopback_separate_thread message_processing_policy msg_processing_policy.* msg_stats.*
  receive_interfaces receive_on_all_interfaces rtt.*
  suppress_time_different_cluster_warnings suppress_time_different_version_warnings
  thread_naming_pattern thread_pool.* time_service_interval use_virtual_threads use_vthreads
  who_has_cache_timeout ]]

local UDP = {
  layer = "udp",
  convert = function(element)
    convert_group(element, "239.8.8.8", "[ff0e::8:8:8]", "7600")
    convert_bind_addr(element)
    element:set("version", value.constant(element.version))
  end,
  params = { { "bind_port", "integer" }, { "port_range", "integer" }, { "external_addr", "text" },
    { "external_port", "integer" }, { "ip_ttl", "integer" },
    { "ip_mcast", "boolean", as = "multicast" } },
  ignored = TRANSPORT_IGNORED .. [[
    disable_loopback mcast_receiver_threads mcast_recv_buf_size mcast_send_buf_size
    suppress_time_out_of_buffer_space tos ucast_receiver_threads ucast_recv_buf_size
    ucast_send_buf_size ]],
}

-- sock_conn_timeout is not connect_timeout: JGroups keeps it short because connecting blocks.
local TCP = {
  layer = "tcp",
  convert = function(element)
    convert_bind_addr(element)
    element:set("version", value.constant(element.version))
    element:set("send_queue", value.constant "32MB") -- See stacks/jgroups_tcp.lua.
  end,
  params = { { "bind_port", "integer", "0" }, { "port_range", "integer", "10" },
    { "external_addr", "text" }, { "external_port", "integer" } },
  only_with = { ["tls.enabled"] = "false", use_acks = "false" },
  ignored = TRANSPORT_IGNORED .. [[
    buffered_input_stream_size buffered_output_stream_size client_bind_addr client_bind_port
    conn_expire_time copy_on_partial_write defer_client_bind_addr enable_suspect_events linger
    log_accept_error log_details max_length max_send_buffers max_send_queue non_blocking_sends
    peer_addr_read_timeout reader_idle_time reaper_interval recv_buf_size send_buf_size
    sock_conn_timeout tcp_nodelay tls.* use_direct_memory use_lock_to_send ]],
}

-- ---- Discovery ----

local function discovery(protocol)
  protocol.params = protocol.params or {}
  table.insert(protocol.params, { "break_on_coord_rsp", "boolean" })
  protocol.ignored = (protocol.ignored or "") .. [[
    async_discovery async_discovery_use_separate_thread_per_request discovery_rsp_expiry_time
    max_members_in_discovery_request max_rank_to_reply num_discovery_runs return_entire_cache
    send_cache_on_join stagger_timeout use_disk_cache ]]
  return protocol
end

local TCPPING = discovery {
  layer = "tcpping",
  params = { { "initial_hosts", "text", sample = "" }, { "port_range", "integer", "1" } },
  only_with = { initial_hosts_file = "" },
  ignored = "max_dynamic_hosts",
}

local MPING = discovery {
  layer = "mping",
  convert = function(element) convert_group(element, "232.5.6.7", "[ff0e::5:6:7]", "7555") end,
  params = { { "ip_ttl", "integer" } },
  ignored = "bind_addr bind_interface receive_interfaces receive_on_all_interfaces "
    .. "send_interfaces send_on_all_interfaces",
}

local DNS_PING = discovery {
  layer = "dns_ping",
  -- JGroups contacts the ports that its transport would try.
  convert = function(element)
    element:set("port_range", element.transport:read("port_range", "integer", "10"))
  end,
  params = { { "dns_query", "text", sample = "example.org" }, { "dns_record_type", "upper" },
    { "dns_address", "text" },
    { "probe_transport_ports", "boolean" } },
  ignored = "dns_context_factory",
}

local FILE_PING = discovery {
  layer = "file_ping",
  params = { { "location", "text", "/tmp/jgroups" },
    { "remove_old_coords_on_view_change", "boolean" } },
  ignored = [[
    info_writer_max_writes_after_view info_writer_sleep_time num_read_loops read_sleep
    register_shutdown_hook remove_all_data_on_view_change update_store_on_view_change
    write_data_on_find ]],
}

-- ---- Reliability ----

local RETRANSMISSION_IGNORED = [[
  dynamic_buffers log_not_found_msgs max_batch_size max_xmit_req_size reuse_message_batches
  send_atomically xmit_table_max_compaction_time xmit_table_msgs_per_row xmit_table_num_rows
  xmit_table_resize_factor ]]

local function nakack(protocol, ...)
  return { layer = "nakack", protocol = protocol,
    params = { { "xmit_interval", "time" }, { "use_mcast_xmit", "boolean" }, ... },
    ignored = RETRANSMISSION_IGNORED .. [[
      ack_threshold become_server_queue_size discard_delivered_msgs log_discard_msgs
      max_rebroadcast_timeout resend_last_seqno resend_last_seqno_max_times
      suppress_time_non_member_warnings use_mcast_xmit_req xmit_from_random_member ]] }
end

-- JGroups drops messages beyond its window, so the send window must not be larger.
local NAKACK4 = nakack("NAKACK4",
  { "capacity", "integer", "16384", since = "5.5.0", old = "2048", as = "window_messages" })
function NAKACK4.convert(element) element:set("retransmission", value.constant "ack") end

local function unicast(protocol, ...)
  return { layer = "unicast", protocol = protocol,
    params = { { "xmit_interval", "time" }, { "max_retransmit_time", "time" }, ... },
    ignored = RETRANSMISSION_IGNORED .. "ack_threshold loopback sync_min_interval xmits_enabled" }
end

local function flow_control(layer)
  return { layer = layer, params = { { "max_credits", "size", "5M" },
    { "min_threshold", "real", "0.2", since = "5.3.11", old = "0.4" }, { "min_credits", "size" },
    { "max_block_time", "time", since = "5.3.11", old = "500" } } }
end

local function frag(protocol)
  return { layer = "frag", protocol = protocol, params = { { "frag_size", "size", "60K" } } }
end

local RSVP = {
  layer = "rsvp",
  convert = function(element)
    local on_delivery = element:read("ack_on_delivery", "boolean", "true")
    element:set("ack_on", value.choose(on_delivery, true, "delivery", "reception"))
  end,
  params = { { "timeout", "time" }, { "resend_interval", "time" } },
  ignored = "throw_exception_on_timeout",
}

local HEARTBEAT_PARAMS = { { "timeout", "time", "40s" }, { "interval", "time", "8s" } }

--- The accepted protocols, by their name within org.jgroups.protocols.
---@type table<string, import.Protocol>
protocols.SUPPORTED = {
  UDP = UDP, TCP = TCP, TCP_NIO2 = TCP,
  PING = discovery { layer = "ping" },
  TCPPING = TCPPING, MPING = MPING, ["dns.DNS_PING"] = DNS_PING, FILE_PING = FILE_PING,
  MERGE3 = { layer = "merge",
    params = { { "min_interval", "time", "1s" }, { "max_interval", "time", "10s" } },
    ignored = "check_interval max_participants_in_merge" },
  FD_SOCK2 = { layer = "fd_sock",
    params = { { "offset", "integer" }, { "port_range", "integer" },
      { "connect_timeout", "time" } },
    only_with = { min_port = "1024", max_port = "65536", external_port = "0" },
    ignored = "bind_addr client_bind_port external_addr linger suspect_msg_interval" },
  FD_SOCK = { warning = "Neap does not implement it. Only heartbeats then detect the crash of a "
    .. "Neap member or of the member that follows it in the view, and any crash while a Neap "
    .. "member is the coordinator" },
  FD_ALL = { layer = "fd_all", protocol = "FD_ALL", params = HEARTBEAT_PARAMS,
    ignored = "timeout_check_interval use_time_service" },
  FD_ALL2 = { layer = "fd_all", protocol = "FD_ALL2", params = HEARTBEAT_PARAMS },
  FD_ALL3 = { layer = "fd_all", params = HEARTBEAT_PARAMS },
  VERIFY_SUSPECT = { layer = "verify_suspect", protocol = "VERIFY_SUSPECT",
    params = { { "timeout", "time", "2s" } },
    ignored = "bind_addr num_msgs use_icmp use_mcast_rsps" },
  VERIFY_SUSPECT2 = { layer = "verify_suspect", params = { { "timeout", "time" } },
    ignored = "num_msgs use_mcast_rsps" },
  BARRIER = { layer = "barrier",
    params = { { "max_close_time", "time" }, { "flush_timeout", "time", as = "drain_timeout" } } },
  ["pbcast.NAKACK2"] = nakack "NAKACK2",
  NAKACK3 = nakack "NAKACK3",
  NAKACK4 = NAKACK4,
  UNICAST3 = unicast("UNICAST3", { "conn_expiry_timeout", "time" },
    { "conn_close_timeout", "time" }),
  UNICAST4 = unicast("UNICAST4",
    { "conn_expiry_timeout", "time", "10s", since = "5.5.0", old = "2m" },
    { "conn_close_timeout", "time", "10s", since = "5.5.0", old = "4m" },
    { "capacity", "integer", "2048", as = "window_messages" }),
  ["pbcast.STABLE"] = { layer = "stable", params = {
    { "desired_avg_gossip", "time", "20s", as = "interval" }, { "max_bytes", "size", "2M" } } },
  ["pbcast.GMS"] = { layer = "gms",
    params = { { "join_timeout", "time", "2s" }, { "max_join_attempts", "integer" },
      { "leave_timeout", "time" }, { "merge_timeout", "time" },
      { "view_ack_collection_timeout", "time" }, { "use_delta_views", "boolean" } },
    ignored = [[
      all_clients_retry_timeout log_collect_msgs log_view_warnings max_leave_attempts
      membership_change_policy num_prev_mbrs num_prev_views print_local_addr print_physical_addrs
      print_view_details use_flush_if_present ]] },
  MFC = flow_control "mfc", UFC = flow_control "ufc",
  FRAG2 = frag "FRAG2", FRAG3 = frag "FRAG3", FRAG4 = frag "FRAG4",
  RSVP = RSVP,
  ["pbcast.STATE_TRANSFER"] = { layer = "state_transfer" },
  FORK = { warning = "Neap members use only the main channel, and drop the messages of fork "
    .. "channels" },
}

-- These add no header and send no message. They measure, queue or drop within one JVM.
for name in ([[
  HDRS MAKE_BATCH NON_BLOCKING_SENDS RATE RATE_LIMITER RATE_LIMITER2 RED SIZE SIZE2 SNIFF SOS STATS
  THREAD_COUNT TIME TRACE UNBATCH UNBATCH_OOB ]]):gmatch "%S+" do
  protocols.SUPPORTED[name] = {}
end

--- Returns the parameter to which an attribute is converted.
---@param protocol import.Protocol
---@param attribute string
---@return string|false|nil parameter false if the attribute has none, and nil if it is unknown
function protocols.parameter(protocol, attribute)
  for _, param in ipairs(protocol.params or {}) do
    if param[1] == attribute then return param.as or attribute end
  end
  -- A conversion sets a parameter after reading the attributes that it comes from.
  local element, was_read, found = { version = "" }, false, nil
  element.transport = element
  function element.read(_, name, kind, default)
    was_read = was_read or name == attribute
    return type(default) == "string" and value.read(default, kind) or default
  end
  function element.text() return value.constant "" end
  function element.set(_, name) found = found or was_read and name end
  if protocol.convert then protocol.convert(element) end
  if found then return found end
  for name in (protocols.COMMON .. " " .. (protocol.ignored or "")):gmatch "[%w_]+" do
    if name == attribute:match "^[^.]*" then return false end
  end
  if protocol.only_with and protocol.only_with[attribute] then return false end
end

--- For some unsupported protocols, the one that the whole cluster could use instead. Even the
--- closest relatives, such as MFC_NB and MFC, have different protocol ids and ignore each other.
protocols.ALTERNATIVES = {
  FRAG = "FRAG2", MFC_NB = "MFC", UFC_NB = "UFC",
  ["pbcast.STATE"] = "pbcast.STATE_TRANSFER", ["pbcast.STATE_SOCK"] = "pbcast.STATE_TRANSFER",
  ["kubernetes.KUBE_PING"] = "dns.DNS_PING",
}

--- Returns what all members could use instead of an unsupported protocol, or nil.
---@param name string
function protocols.alternative(name)
  local is_discovery = name:find "PING%d?$" or name == "TCPGOSSIP"
  return protocols.ALTERNATIVES[name]
    or is_discovery and "TCPPING, dns.DNS_PING or FILE_PING" or nil
end

--- The set of common protocols that no version of JGroups which Neap can join has any more.
protocols.REMOVED = keys.set { "ENCRYPT", "FC", "FD", "FD_PING", "FD_SIMPLE", "MERGE2", "SCOPE",
  "TCP_NIO", "UNICAST", "UNICAST2", "VIEW_SYNC", "pbcast.NAKACK",
  "pbcast.STREAMING_STATE_TRANSFER" }

-- The attributes that no such version has any more, as "name" or "PROTOCOL:name". * is a wildcard.
local REMOVED_ATTRIBUTES = [[
  ack_batches_immediately always_send_physical_addr_* bundler_capacity bundler_num_spins
  bundler_wait_strategy cap diag_enable_* diagnostics_* discard_incompatible_packets drop_when_full
  enable_*bundling enable_batching enable_diagnostics flush_invoker_class force_sending_*
  handle_concurrent_startup ignore_dont_bundle ignore_synchronous_response install_view_locally_*
  internal_thread_pool.* max_block_times max_bundl* max_msg_batch_size message_processing_policy.*
  msg_counts_as_heartbeat no_bundler.* num_initial_* only_coords_run_* oob_thread_pool.*
  physical_addr_max_* print_stability_history_* remove_all_files_* resume_task_timeout
  send_queue_size send_stable_msgs_* singleton_name spawn_thread_* stability_delay thread_dump*
  thread_pool.queue_* thread_pool.*fork_join_pool timer* use_fibers use_ip_addrs use_send_queues
  view_bundling FD_ALL2:timeout_check_interval FILE_PING:interval PING:timeout TCP:bind_interface
  TCP:loopback UDP:bind_interface UDP:loopback ]]

--- Tests whether only versions of JGroups that Neap cannot join have an attribute.
---@param name string of a protocol
---@param attribute string
---@return boolean
function protocols.is_removed(name, attribute)
  if not (protocols.SUPPORTED[name] or {}).layer then return false end
  for entry in REMOVED_ATTRIBUTES:gmatch "%S+" do
    local pattern = entry:gsub("^[^:]*$", ":%0"):gsub("%.", "%%."):gsub("%*", ".*")
    if (name .. ":" .. attribute):find(pattern .. "$") then return true end
  end
  return false
end

return protocols
