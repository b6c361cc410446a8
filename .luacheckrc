std = "luajit"
max_line_length = 100
self = false
files["spec"] = { std = "+busted" }
files["examples/layers/plugin/timed.lua"] = { ignore = { "113" } } -- a stack file
files["examples/services/kv/stack*.lua"] = { ignore = { "113" } }
files["examples/protocols/causal/stack.lua"] = { ignore = { "113" } }
files["examples/layers/flow-control/stack.lua"] = { ignore = { "113" } }
files["stacks"] = { ignore = { "113" } } -- layer names are looked up by the loader
files["lua/neap/wire/wireshark/tree.lua"] = { -- globals that Wireshark defines
  read_globals = { "Proto", "ProtoField", "ProtoExpert", "DissectorTable", "Int64", "UInt64",
    "base", "expert", "DESEGMENT_ONE_MORE_SEGMENT" },
}
