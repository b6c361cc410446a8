-- For networks without IP multicast. It binds to loopback unless NEAP_INTERFACE names an interface.
--
-- NEAP_HOSTS lists hosts that may run members, as in "db1,db2,10.0.0.7:7850". The ten ports after
-- each are tried too. By default, members find each other on this host.

return extend("state", {
  "The state stack over TCP, without IP multicast.",

  over_tcp {},
})
