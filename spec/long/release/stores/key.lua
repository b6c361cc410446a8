-- Joins a group with the key file in the first argument.

local neap = require "neap"

neap.run(function()
  local with = { encrypt = { key_file = arg[1] } }
  neap.assert(neap.join("g", { name = "ann", stack = "secure", with = with })):leave()
end)
