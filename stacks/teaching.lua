-- A minimal stack for learning: ordering without retransmission. Set discard.up to drop messages,
-- and fifo skips each gap after gap_timeout.

return stack "teaching" {
  "Each sender's multicasts are delivered in order, but some may be lost.",

  fifo    { window = 64, gap_timeout = "20ms" },
  discard {},
  udp     { group = "239.7.7.7:7777", interface = env("NEAP_INTERFACE", "") },
}
