-- A busted helper that gives every stack the variants in NEAP_VARIANTS instead of their originals.

local classes = require "neap.stack.classes"

for path in os.getenv("NEAP_VARIANTS"):gmatch "%S+" do
  local variant = classes.plugin(path)
  classes.find(variant.name).class = variant.class
end

local sim = require("neap").sim {}
local channel = sim:join("g", { stack = "state", name = "ann" })
assert(select(3, channel.stack:remove "stable"):find "is a variant", "the originals are running")
sim:close()
