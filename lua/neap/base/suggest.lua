-- Spelling suggestions to append to error messages. The matching is done in C, so that C and Lua
-- make the same suggestions.

local C = require "neap.base.cdef"
local ffi = require "ffi"

local suggest = {}

local buffer = ffi.new "char[64]"

local function join(candidates)
  return type(candidates) == "table" and table.concat(candidates, " ") or candidates
end

--- Suggests the candidate that is most similar to an unknown name.
---@param name any
---@param candidates string[]|string a list, or names separated by spaces
---@return string suffix " (did you mean 'x'?)", or "" if no candidate is similar
function suggest.nearest(name, candidates)
  local similar = suggest.find(name, candidates)
  return similar and (" (did you mean '%s'?)"):format(similar) or ""
end

--- Returns the candidate that is most similar to `name`.
---@param name any
---@param candidates string[]|string
---@return string|nil similar nil if no candidate is similar enough
function suggest.find(name, candidates)
  C.neap_bind_suggest(tostring(name), join(candidates), buffer, ffi.sizeof(buffer))
  return buffer[0] ~= 0 and ffi.string(buffer) or nil
end

--- Like nearest(), but lists all candidates if none is similar. Use it for short lists.
---@param name any
---@param candidates string[]|string
---@return string suffix
function suggest.choices(name, candidates)
  local suffix = suggest.nearest(name, candidates)
  return suffix ~= "" and suffix or "; expected one of: " .. join(candidates)
end

return suggest
