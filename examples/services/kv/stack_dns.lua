-- The stack of the key-value store where there is no IP multicast, as in Kubernetes. KV_PEERS is a
-- DNS name that lists the nodes, and NEAP_KEY_FILE has the keys.

return extend("raft", {
  "The raft stack over TCP, encrypted, with discovery through DNS.",

  over_tcp { bind_port = 7800, port_range = 0 },
  encrypted {},
  replace("tcpping", dns_ping { dns_query = env("KV_PEERS", "localhost"), port_range = 0 }),
})
