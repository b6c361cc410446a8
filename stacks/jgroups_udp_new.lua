-- Joins a JGroups cluster that runs udp-new.xml; see jgroups_udp.lua for the environment variables.
--
-- That configuration has acks and fixed windows in place of stability rounds and credits. JGroups
-- drops messages beyond its windows, so the send windows here have the same capacities.

return extend("jgroups_udp", {
  "A member of a JGroups cluster that runs udp-new.xml.",

  remove "ufc",
  remove "mfc",
  remove "stable",
  unicast { protocol = "UNICAST4", window_messages = 2048 },
  nakack  { protocol = "NAKACK4", retransmission = "ack", window_messages = 6000 },
})
