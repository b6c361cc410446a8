-- Deprecated names and their replacements.
--
-- Every public name that was renamed after release 0.1 is listed here as `old = "new"`. The old
-- names keep working for one release. They do not appear in help, completion or listings. This
-- module depends only on keys.lua, so any other module may use it.
--
-- The exception is match rules, which are parsed in C. Their deprecated names are in
-- csrc/schema/protocols.c and csrc/layers/fault/selector.c.

local keys = require "neap.base.keys"

local aliases = {}

-- Renamed module paths. `require` accepts an old path only after this file has been loaded.
aliases.modules = {
  ["neap.follow"] = "neap.debug.follow",
  ["neap.ladder"] = "neap.debug.ladder",
  ["neap.look"] = "neap.debug.remote",
  ["neap.replay"] = "neap.sim.replay",
}

-- Renamed parameters and metrics, grouped by layer name.
aliases.attributes = {
  barrier = {
    again = "duplicates", closings = "closes", held = "buffered_bytes", held_messages = "buffered",
    hold_bytes = "max_buffered_bytes", late = "drain_timeouts", opened_itself = "forced_opens",
    pushed_back = "backpressure_events", waited = "delayed",
  },
  check_fifo = {
    compared = "checked",
  },
  check_frag = {
    compared = "checked",
  },
  check_rsvp = {
    ended = "requests_checked", watched = "targets_checked",
  },
  check_settings = {
    ends = "changes_checked", tables = "tables_checked",
  },
  check_stable = {
    busy = "unapplied", compared = "entries_checked", freed = "purges_checked", promises = "holds",
    watched = "delivered",
  },
  check_state = {
    busy = "unapplied", given = "states_sent", taken = "states_received", watched = "delivered",
  },
  delay = {
    drawn = "randomize", early = "released_early", held_down = "buffered_down",
    held_up = "buffered_up", honest = "declare_breaks", queue = "max_queued",
  },
  drop = {
    hits = "dropped", honest = "declare_breaks",
  },
  dupl = {
    doubled_down = "copies_down", doubled_up = "copies_up", honest = "declare_breaks",
  },
  fd_all = {
    heartbeats_spared = "heartbeats_suppressed", pauses = "local_pauses",
    strangers = "non_members_seen",
  },
  fifo = {
    held = "buffered", patience = "gap_timeout",
  },
  frag = {
    bad = "malformed", encoded = "serialized", joined = "reassembled",
    pieces_received = "frags_received", pieces_sent = "frags_sent", size = "effective_frag_size",
    split = "fragmented", twice = "duplicates",
  },
  gms = {
    acks = "acks_received", decided = "decisions_logged", deltas_sent = "delta_views_sent",
    early_dropped = "dropped_early", foreign = "dropped_non_member", installs = "views_acked",
    joiners = "pending_joins",
    ordered = "policy_successes", outside = "dropped_sender_left", requests = "join_requests",
    retries = "join_retries", told = "exclusion_notices_sent",
    unknown_reference = "delta_view_misses", unnamed = "name_timeouts", voids = "hold_timeouts",
  },
  mfc = {
    bad = "malformed", replenishes_received = "credit_responses_received",
    replenishes_sent = "credit_responses_sent", requests_received = "credit_requests_received",
    requests_sent = "credit_requests_sent", waiting = "unapplied_bytes",
  },
  nakack = {
    acks_foreign = "acks_non_member", copies = "third_party_copies", current_low = "highest_purged",
    dropped_far = "dropped_out_of_window", dropped_full = "dropped_backpressure",
    early = "buffered_early", needless = "spurious_xmits", pace_bound = "in_flight_limit",
    pace_bytes = "max_in_flight_bytes", purged_received = "purge_notices_received",
    purged_sent = "purge_notices_sent", stable_wanted = "stability_requests",
    strangers = "dropped_non_member", toggles = "mode_changes",
    toggles_followed = "peer_mode_changes", toggles_settled = "mode_changes_completed",
    waiting = "buffered", window_bound = "effective_window_bytes", window_stored = "retained",
    window_used = "retained_bytes", xmit_asked = "xmit_seqnos_requested",
    xmit_rsps_others = "xmit_rsps_third_party", xmit_spared = "xmit_suppressed",
  },
  ping = {
    early = "ended_early", foreign = "dropped_wrong_cluster", late = "late_responses",
    searches = "discoveries", stopped = "local_pauses",
  },
  rsvp = {
    answers_received = "acks_received", answers_sent = "acks_sent",
    asked_again = "ack_loss_notices", beacons_answered = "beacons_acked", ended = "completed",
    ids = "num_ids", owed = "pending_acks",
  },
  settings = {
    asked = "requests_received", checked = "validated", count = "entries", late = "timeouts",
    made = "commits", missing = "missing_responses", queue_max = "max_queued", repeated = "xmits",
    told = "statuses_received", unable = "apply_failures",
  },
  shuffle = {
    held_down = "buffered_down", held_up = "buffered_up", honest = "declare_breaks",
    rounds = "batches", wait = "max_time",
  },
  stable = {
    bytes = "bytes_since_vote", expired = "hold_timeouts", hold_max = "hold_timeout",
    ignored = "dropped_suspended", incomplete = "votes_skipped", missing = "missing_votes",
    repeated = "duplicate_votes", spacing = "min_interval", stabilities = "stability_received",
    suspend_max = "max_suspend_time", wanted = "stability_requests",
  },
  state_transfer = {
    asked = "requests_sent", bytes_in = "bytes_received", bytes_out = "bytes_sent",
    close_timeout = "drain_timeout", given = "states_sent", giving = "providing",
    got = "states_received", held = "buffered_bytes", held_messages = "buffered",
    hold_bytes = "max_buffered_bytes", pushed_back = "backpressure_events", unfit = "stale",
    voids = "hold_timeouts", window = "window_bytes",
  },
  udp = {
    asked = "address_lookups", bind = "bind_addr", crowded = "dropped_peer_limit",
    homeless = "dropped_no_address", looped = "looped_back", own = "dropped_own",
    packet_limit = "effective_max_packet", places = "cached_addresses", port = "bind_port",
    port_number = "local_port", probes = "probes_ignored",
    receive_granted = "effective_receive_buffer", send_granted = "effective_send_buffer",
    single = "single_message_packets", too_big = "dropped_too_big", ttl = "ip_ttl",
  },
  unicast = {
    bad = "malformed", closed = "send_connections_closed", early = "buffered_early",
    early_dropped = "dropped_early", early_max = "max_buffered_early",
    far = "dropped_out_of_window", first_conn = "first_conn_id", first_stamp = "first_timestamp",
    firsts_answered = "first_seqno_rsps_sent", firsts_received = "first_seqno_reqs_received",
    firsts_sent = "first_seqno_reqs_sent", forgotten = "receive_connections_closed",
    full = "dropped_backpressure", looped = "looped_back", moved = "window_skips",
    receivers = "receive_connections", requests_received = "xmit_reqs_received",
    requests_sent = "xmit_reqs_sent", senders = "send_connections", toggles = "mode_changes",
    toggles_followed = "peer_mode_changes", toggles_settled = "mode_changes_completed",
    twice = "duplicates", waiting = "buffered", xmits = "xmit_rsps_sent",
  },
  verify_suspect = {
    again = "local_pauses", answered = "responses_sent", asked = "requests_sent",
    cleared = "unsuspected", trials = "pending_verifications", vacant = "confirmed_port_closed",
  },
}
aliases.attributes.fifo_lua = aliases.attributes.fifo
aliases.attributes.ufc = aliases.attributes.mfc

-- Renamed layer operations, grouped by layer name.
aliases.operations = {
  check_fifo = { settled = "check_complete" },
  fd_all = { ages = "last_heard" },
  gms = { doing = "status" },
  ping = { known = "list_members" },
  rsvp = { waiting = "list_pending" },
  udp = { where = "list_addresses" },
  unicast = { forget = "drop_receiver", lose = "drop_sender" },
}

-- Renamed keys of the table that is passed to neap.layer, and of the declarations in it.
-- Each entry maps the old name to the current name.
aliases.layer_keys = {
  ask = "prepare_op",
  falling_all = "down_mcast",
  falling_one = "down_ucast",
  gives = "provides",
  hears = "requires_above",
  looks = "readonly",
  may = "validate",
  needs = "requires",
  rising_all = "up_mcast",
  rising_one = "up_ucast",
  still = "end_turn",
  ticket = "request_id",
  unseen = "bypass",
}

-- Renamed methods of `self` in a Lua layer.
aliases.layer_methods = {
  asks = "set_rsvp_limit",
  complain = "violation",
  give = "attach",
  horizon = "set_send_limit",
  keep_member = "hold_member",
  note = "mark",
  room = "send_space",
  tally = "byte_counter",
  trouble = "warn",
  will_be = "pending_value",
}

-- Renamed fields of a message.
aliases.message_fields = {
  own = "internal",
  ticket = "request_id",
}

-- Renamed kinds of the events that layers exchange.
aliases.layer_events = {
  acked = "rsvp_ack",
  agree = "settings_request",
  agreed = "settings_done",
  ask = "rsvp_request",
  barrier_close = "close_barrier",
  barrier_open = "open_barrier",
  begun = "connection_opened",
  behind = "backlog",
  digest_abort = "abort_digest",
  digest_commit = "commit_digest",
  digest_get = "get_digest",
  digest_merge = "merge_digest",
  digest_overwrite = "overwrite_digest",
  digest_set = "set_digest",
  digest_stored = "replay_caught_up",
  discover = "find_members",
  done = "rsvp_done",
  failed = "connect_failed",
  finished = "msg_consumed",
  found = "members_found",
  held_back = "get_laggards",
  leave = "disconnect",
  left = "disconnected",
  locate = "resolve_peer",
  mode_changed = "xmit_mode_changed",
  named = "peer_resolved",
  order = "order_view",
  ordered = "view_ordered",
  place = "add_physical_addr",
  policy = "set_policy",
  reset = "connection_reset",
  rewound = "replay_begin",
  self_place = "get_physical_addr",
  settings = "settings_changed",
  settled = "reconfig_done",
  stable_resume = "resume_stable",
  stable_suspend = "suspend_stable",
  stable_wanted = "request_stable",
  tail = "get_xmit_mode",
  tallied = "bytes_consumed",
  thaw = "resume_delivery",
  trouble = "warning",
  view_wanted = "fetch_view",
  wanted = "send_blocked",
}

-- Renamed fields of layer events, grouped by the current name of the event.
aliases.event_fields = {
  all = { by = "origin", none = "unhandled", ticket = "request_id" },
  add_physical_addr = { place = "addr" },
  applied = { run = "receipts" },
  backlog = { number = "bytes" },
  barrier_closed = { number = "barrier_id" },
  bytes_consumed = { run = "counter" },
  close_barrier = { number = "barrier_id", time = "timeout", flag = "suspend_delivery" },
  connect_failed = { text = "reason" },
  drain = { number = "barrier_id", flag = "suspend_delivery" },
  drained = { number = "barrier_id" },
  find_members = { time = "timeout" },
  flush_sent = { time = "timeout" },
  get_digest = { flag = "can_provide_state", number = "query_id" },
  get_laggards = { number = "highest_sent", found = "members" },
  get_physical_addr = { place = "addr" },
  get_xmit_mode = { number = "query_id", flag = "uses_acks" },
  hold = { number = "hold_id" },
  members_found = { found = "members" },
  msg_consumed = { number = "tag", time = "seqno" },
  open_barrier = { number = "barrier_id" },
  order_view = { number = "proposal_id" },
  overwrite_digest = { flag = "replay" },
  reconfig_done = { found = "missing", text = "layer" },
  rejoin = { text = "reason" },
  release = { number = "hold_id" },
  resume_stable = { number = "suspension_id" },
  rsvp_ack = { time = "elapsed" },
  rsvp_done = { found = "members" },
  rsvp_request = { number = "ack_on", time = "timeout" },
  sent = { number = "seqno", code = "conn_id" },
  set_policy = { flag = "enabled" },
  settings_changed = { number = "epoch", place = "creator" },
  settings_done = { number = "epoch", flag = "all_applied", msg = "detail" },
  settings_request = { time = "timeout", flag = "is_undo" },
  stored = { number = "seqno", code = "conn_id", flag = "in_order", fresh = "is_new" },
  suspect = { text = "reason" },
  suspend_stable = { number = "suspension_id", time = "timeout" },
  sync = { number = "sync_id", time = "timeout" },
  synced = { number = "sync_id", found = "members" },
  unsuspect = { text = "reason" },
  view_ordered = { number = "proposal_id", msg = "ranks" },
  xmit_mode_changed = { flag = "uses_acks" },
}

-- Renamed fields of the per-member records that some layer events carry.
aliases.event_member_fields = { number = "seqno", time = "stalled_for" }

-- Older recordings identify state transfer events by number. This maps the numbers to names.
aliases.state_opcodes = {
  "get_state", "state_cancel", "state_consumed", "state_installed", "state_begin", "state_chunk",
  "state_end", "state_aborted", "state_failed", "state_request", "state_read_begin",
  "state_read_end", "state_write", "state_write_end", "state_refuse", "state_credit", "state_stop",
  "state_ready",
}

-- Renamed event names for channel:on.
aliases.channel_events = {
  trouble = "warning",
}

-- Renamed fields of the channels in a test scenario, as old name = current name.
aliases.channel_fields = {
  got = "received",
}

-- Renamed fields of result tables, grouped by the function that returns the table.
aliases.result_fields = {
  held = { own = "internal" },
  scenario = { what = "subject" },
  send = { by_own_setting = "ignored_ack_on" },
  set = { made = "committed" },
  why = { sentence = "summary", who = "responsible" },
  stopped = { inside = "mid_turn", why = "reason", move = "kind", place = "index", what = "label" },
  trace = { move = "kind", what = "label" },
}

-- Renamed causes of packet loss (the keys of sim:counts().lost), as old name = current name.
aliases.loss_causes = {
  ["lost at a cut"] = "link cut",
  ["lost by chance"] = "random loss",
  ["nobody there"] = "port unreachable",
}

-- For each function that takes an option table: its deprecated keys, mapped to the current ones.
aliases.options = {
  run = { prompt = "repl" },
  scenario = { lasts = "holds_for" },
  sim = { keep = "record" },
  stop_when = { complaint = "violation" },
  trace = { own = "internal" },
}

-- Renamed functions and methods, as old name = current name, grouped by module or class.
aliases.methods = {
  random = { yes = "chance" },
  sim = { complaints = "violations", keep = "record", place = "position" },
}

-- Renamed REPL commands, as old name = current name.
aliases.repl_commands = {
  keep = "record",
}

-- Renamed command-line flags, as old name = current name.
aliases.flags = {
  ["--prompt"] = "--repl",
}

-- Renamed environment variables, as old name = current name.
aliases.environment = {
  NEAP_PROMPT = "NEAP_REPL",
}

--- Returns the current name for a name that may be deprecated.
---@param renames? table<string, string> a section of this module, such as aliases.attributes.udp
---@param name any
---@return any name the replacement, or `name` itself if it is not deprecated
function aliases.resolve(renames, name)
  return renames and renames[name] or name
end

--- Replaces the deprecated keys of a table. If both keys are present, the new one wins.
---@param renames? table<string, string> a section of this module
---@param given any not modified
---@return any translated a copy, or `given` itself if it is not a table or has no deprecated key
function aliases.translate(renames, given)
  if not renames or type(given) ~= "table" then return given end
  local result = given
  for old, new in keys.each(renames) do -- any order: the keys are independent
    if rawget(given, old) ~= nil then
      if result == given then
        result = {}
        for key, value in keys.each(given) do result[key] = value end -- any order: a copy
      end
      if result[new] == nil then result[new] = given[old] end
      result[old] = nil
    end
  end
  return result
end

--- Makes the deprecated names readable in a table, without adding keys to it.
---@param renames table<string, string> a section of this module
---@param t table must have no metatable
---@return table t
function aliases.install(renames, t)
  return setmetatable(t, { __index = function(_, name) return rawget(t, renames[name]) end })
end

--- Reads an environment variable, falling back to its deprecated name.
---@param name string the current name
---@return string|nil value
function aliases.getenv(name)
  for old, new in keys.each(aliases.environment) do -- any order: at most one entry matches
    if new == name then return os.getenv(name) or os.getenv(old) end
  end
  return os.getenv(name)
end

for old, new in keys.each(aliases.modules) do -- any order: the modules are independent
  package.preload[old] = function() return require(new) end
end

return aliases
