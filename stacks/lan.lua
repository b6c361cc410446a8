-- The default stack for a LAN. It binds to loopback unless NEAP_INTERFACE names an interface.

return stack "lan" {
  "Reliable FIFO messaging over UDP multicast, with views and synchronous sends.",

  rsvp     { timeout = "10s", ack_on = "delivery" },            -- Synchronous sends
  frag     {},                                                  -- Fragmentation
  ufc      {},                                                  -- Unicast flow control
  mfc      {},                                                  -- Multicast flow control
  settings {},                                                  -- Group-wide parameter changes
  gms      { join_timeout = "1s" },                             -- Membership and views
  stable   { interval = "20s", max_bytes = "2MB" },             -- Purging of delivered multicasts
  unicast  { retransmission = "ack" },                          -- Reliable unicast
  nakack   { retransmission = "nak", xmit_interval = "500ms" }, -- Reliable multicast
  verify_suspect {},                                            -- Verification of suspicions
  fd_all   { timeout = "8s" },                                  -- Failure detection by heartbeats
  fd_sock  {},                                                  -- Fast detection of crashes
  merge    {},                                                  -- Merging after a partition
  ping     {},                                                  -- Discovery
  udp      { group = "239.7.7.7:7600", interface = env("NEAP_INTERFACE", "") }, -- Transport
}
