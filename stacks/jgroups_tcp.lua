-- Joins a JGroups cluster that runs tcp.xml; see jgroups_udp.lua for the environment variables.
-- NEAP_HOSTS corresponds to jgroups.tcpping.initial_hosts, as in "db1[7800],db2[7800]".

return extend("tcp", {
  "A member of a JGroups cluster that runs tcp.xml.",

  remove "rsvp",
  ufc     { max_credits = "2MB" },
  mfc     { max_credits = "2MB" },
  gms     { join_timeout = "2s" },
  unicast { protocol = "UNICAST3" },
  nakack  { protocol = "NAKACK2" },
  verify_suspect { timeout = "1.5s" },
  fd_all  { timeout = "40s" },
  tcp     { version = env("NEAP_JGROUPS_VERSION", "5.5.6") },
})
