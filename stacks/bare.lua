-- The transport alone. Use it as a base for prototypes, or to observe the raw network.

return stack "bare" {
  "Plain UDP: messages may be lost, duplicated or reordered.",

  udp { group = "239.7.7.7:7600", interface = env("NEAP_INTERFACE", "") },
}
