-- Total order: all members deliver multicasts in the same order, as replicated state machines
-- require. The first member of the view chooses the order. In a partition, each side has its own.

return extend("vsync", {
  "The vsync stack with total order: all members deliver multicasts in the same order.",

  before("flush", sequencer {}),
  -- A member that lacks the order holds up to one send window per sender, at about 2 kB of memory
  -- for even the smallest message. This keeps four senders below 64 MB.
  nakack { window_messages = 4096 },
})
