-- neap dissector: prints a dissector for Wireshark.

local generate = require "neap.wire.wireshark.generate"

local dissector = {}

--- Runs `neap dissector`, which prints a Wireshark dissector to standard output.
---@return integer status
function dissector.main()
  io.write(generate.dissector())
  return 0
end

return dissector
