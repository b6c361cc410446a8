-- teaching: order without repair.  What discard swallows is gone; what arrives is in order.

return stack "teaching" {
  "One sender's messages arrive in the order they were sent; some may be missing.",

  fifo    { window = 64, gap_timeout = "20ms" },
  discard {},
  udp     { group = "239.7.7.7:7777" },
}
