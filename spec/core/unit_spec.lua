-- Runs the C unit tests in unit/, except those that belong to the subject of another spec.

local unit = require "support.unit"

local TESTS = {
  { "addr", "round-trips through text and the wire format, and is totally ordered" },
  { "congestion", "follows CUBIC, and tolerates only the configured loss" },
  { "digest", "round-trips through the codec and rejects truncated input" },
  { "events", "have a name and release their references; an error accumulates context" },
  { "fnv", "has the published values, which are sent and stored" },
  { "guarantee", "reports unmet, broken and unknown guarantees" },
  { "heap", "orders by key and then by id, through insertions and removals" },
  { "progress_timer", "expires one timeout after its start or the latest progress" },
  { "quantity", "round-trips exactly through text and explains parse errors" },
  { "receipt", "advances the applied seqno up to the first gap, for any release order" },
  { "rtt", "follows lasting changes and discounts stalls" },
  { "slab", "reuses large buffers up to a limit, and frees them when idle" },
  { "text", "stays within its buffer and suggests the closest name" },
  { "timer", "stops the timers of a closing layer or stack, and no others" },
  { "trace", "retains the most recent entries and formats them oldest first" },
  { "view", "computes ranks and the members that joined and left" },
  { "window", "matches a reference model, including across seqnos 2^31, 2^53, 2^63 and 2^64" },
}

for _, test in ipairs(TESTS) do
  it(table.concat(test, ": "), function() unit(test[1]) end)
end
