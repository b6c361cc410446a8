-- nearest: "did you mean".

local C = require "neap.base.cdef"
local ffi = require "ffi"

local suggest = {}

local text = ffi.new "char[64]"

-- " (did you mean 'word'?)", or "" when no word is near.
function suggest.nearest(wanted, words)
  if type(words) == "table" then words = table.concat(words, " ") end
  C.neap_bind_nearest(tostring(wanted), words, text, 64)
  return text[0] == 0 and "" or (" (did you mean '%s'?)"):format(ffi.string(text))
end

function suggest.choices(wanted, words)
  if type(words) == "table" then words = table.concat(words, " ") end
  local near = suggest.nearest(wanted, words)
  return near ~= "" and near or "; there are: " .. words
end

return suggest
