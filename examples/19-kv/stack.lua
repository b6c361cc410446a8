-- The stack of the key-value store. NEAP_INTERFACE selects the network interface.
---@diagnostic disable: undefined-global

return extend("state", {
  "The state stack, with fixed ports for a firewall.",

  rsvp { timeout = "15s" }, -- A write waits long enough for a failed host to be excluded.
  udp  { group = "239.7.7.7:7600", bind_port = 7800 },
})
