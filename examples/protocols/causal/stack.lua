-- For the REPL, which inserts the checker: neap repl examples/protocols/causal/stack.lua

return extend("lan", { "The lan stack with causal order.", before("rsvp", causal {}) })
