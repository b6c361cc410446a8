-- Total order: all members deliver multicasts in the same order, as replicated state machines
-- require. The first member of the view chooses the order. In a partition, each side has its own.

return extend("vsync", {
  "The vsync stack with total order: all members deliver multicasts in the same order.",

  before("flush", sequencer {}),
})
