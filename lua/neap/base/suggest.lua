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

local MIN_WORD = 3 -- Any shorter word is one slip away from many names.
local LONG_WORD = 5 -- In a shorter word, another letter often makes another word.

-- Tests whether one slip turns `meant` into `typed`: two letters are swapped, or a letter other
-- than the first is missing, added or wrong. Only a long word may have a wrong letter.
local function is_slip(typed, meant)
  local at, length = 1, #typed
  while at <= length and typed:byte(at) == meant:byte(at) do at = at + 1 end
  typed, meant = typed:sub(at), meant:sub(at)
  if typed == meant:sub(1, 2):reverse() .. meant:sub(3) then return true end
  if at == 1 or length < MIN_WORD then return false end
  if typed == meant:sub(2) or typed:sub(2) == meant then return true end
  return length >= LONG_WORD and typed:sub(2) == meant:sub(2)
end

--- Like nearest(), for a place where any word may be typed, such as the prompt. An unknown word is
--- then more often a guess than a misspelling, so only a single slip gets a suggestion.
---@param name string
---@param candidates string[]
---@return string suffix
function suggest.typo(name, candidates)
  local likely = {}
  for _, candidate in ipairs(candidates) do
    if is_slip(name:lower(), candidate:lower()) then table.insert(likely, candidate) end
  end
  return suggest.nearest(name, likely)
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
