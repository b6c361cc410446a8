-- The digest of a stack file, by which the members of a group tell their files apart.
--
-- It covers the code of the file, of the files that it extends and of their modules, without
-- comments and layout. Of a shipped stack only the name counts, because its values can change with
-- the release. A stack from a function has no text, and the text of one with a secret must not be
-- hashed for others, so their layers and values count instead.

local C = require "neap.base.cdef"
local bit = require "bit"
local require_lazily = require "neap.base.lazy"
local to_text = require "neap.base.to_text"

---@module "neap.stack.scan"
local scan = require_lazily "neap.stack.scan"

local digest = {}

--- Lists the layers of a stack, and the values that are neither secret nor from the environment.
---@param description LoadedDescription
---@return string[] words
---@return boolean has_secret
local function list_values(description)
  local words, has_secret = {}, false
  for _, layer in ipairs(description.layers) do
    table.insert(words, layer.name .. ":" .. layer.class.name)
    for _, setting in ipairs(layer.settings) do
      local attr = C.neap_attr_find(layer.class.class, setting.name)
      if attr == nil or attr.secret then
        has_secret = true
      elseif setting.code or not setting.origin then
        table.insert(words, setting.name .. "=" .. (setting.code or to_text(setting.value)))
      end
    end
  end
  return words, has_secret
end

--- Lists the code of the files from which a stack comes. Returns nil if a part is in none.
---@param description LoadedDescription
---@return string[]|nil
local function list_code(description)
  local parts = {}
  local part = description ---@type LoadedDescription|nil
  while part do
    if part.is_shipped then
      table.insert(parts, part.source)
      break
    end
    if part.source and not part.text then return nil end
    table.insert(parts, scan.code(part.text or ""))
    for _, text in ipairs(part.modules or {}) do table.insert(parts, scan.code(text)) end
    part = part.base
  end
  return description.source and parts or nil
end

--- Returns the digest of a stack as 8 hexadecimal digits.
---@param description LoadedDescription its join option `with` and hidden checkers do not count
---@return string
function digest.of(description)
  local inner = description.unchecked or description.is_override and description.base
  if inner then return digest.of(inner) end
  local values, has_secret = list_values(description)
  local text = table.concat(not has_secret and list_code(description) or values, "\n")
  return bit.tohex(C.neap_bind_fnv64(text, #text), 8)
end

return digest
