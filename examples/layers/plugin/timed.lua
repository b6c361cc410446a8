-- A stack file uses a plug-in in the same way as a built-in layer.

return extend("lan", {
  "The lan stack with measurement of one-way latency.",

  before("udp", transit {}), -- Loads transit.so from the directory of this file.
})
