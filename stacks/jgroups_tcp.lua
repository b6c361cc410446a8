-- Joins a JGroups cluster that runs tcp.xml; see jgroups_udp.lua for the environment variables.
-- NEAP_HOSTS corresponds to jgroups.tcpping.initial_hosts, as in "db1[7800],db2[7800]".
--
-- tcp.xml has 10 MB of credits up to JGroups 5.5.0, and 2 MB from 5.5.1 on. A sender needs more
-- credits than a receiver collects before it returns them. This stack therefore has the larger
-- amount, and returns credits after every 1 MB, which is early enough for the smaller one.
--
-- Only credits limit the data in flight to JGroups, so the send queue has room for those of both
-- layers. The unicast window is large because JGroups may ack only twice a second.

return extend("tcp", {
  "A member of a JGroups cluster that runs tcp.xml.",

  remove "rsvp",
  ufc     { max_credits = "10MB", min_threshold = 0.9 },
  mfc     { max_credits = "10MB", min_threshold = 0.9 },
  gms     { join_timeout = "2s" },
  unicast { protocol = "UNICAST3", window_bytes = "32MB", window_messages = 65536 },
  nakack  { protocol = "NAKACK2" },
  verify_suspect { timeout = "1.5s" },
  fd_all  { timeout = "40s" },
  tcp     { version = env("NEAP_JGROUPS_VERSION", "5.5.6"), send_queue = "32MB" },
})
