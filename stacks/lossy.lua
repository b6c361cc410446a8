-- Injects message loss above the transport, to demonstrate and test retransmission.

return extend("lan", {
  "The lan stack, with one in ten incoming messages dropped at random.",

  before("udp", discard { up = 0.1 }),
  -- Otherwise congestion control would take this much loss for an overload.
  nakack { loss_tolerance = 0.3 },
  unicast { loss_tolerance = 0.3 },
})
