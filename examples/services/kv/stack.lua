-- The stack of the key-value store. NEAP_INTERFACE selects the network interface.

return extend("raft", {
  "The raft stack, with fixed ports for a firewall.",

  udp { group = "239.7.7.7:7600", bind_port = 7800 },
})
