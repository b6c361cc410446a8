-- Joins a JGroups cluster that runs the udp.xml shipped with JGroups. NEAP_JGROUPS_VERSION is the
-- cluster's version, and NEAP_INTERFACE names the interface that reaches the cluster.
--
-- That configuration has no RSVP protocol, so this stack has no synchronous sends.

return extend("state", {
  "A member of a JGroups cluster that runs udp.xml.",

  remove "rsvp",
  ufc     { max_credits = "4MB" },
  mfc     { max_credits = "4MB" },
  unicast { protocol = "UNICAST3" },
  nakack  { protocol = "NAKACK2" },
  verify_suspect { timeout = "1.5s" },
  fd_all  { timeout = "40s" },
  udp     { group = "239.8.8.8:45588", version = env("NEAP_JGROUPS_VERSION", "5.5.6") },
})
