-- The digest of a stack file, by which the members of a group tell their files apart.
--
-- It covers the layers and the values that the user's files give them, including those from modules
-- and extended files. It is therefore the same for any name, layout, comments and line endings. It
-- leaves out secrets, whatever depends on the host, and the values of the shipped stacks, which can
-- change with the release.

local C = require "neap.base.cdef"
local bit = require "bit"
local host = require "neap.stack.host"
local stacks = require "neap.stack"
local to_text = require "neap.base.to_text"

local digest = {}

---@type table<LoadedDescription, string>
local known = setmetatable({}, { __mode = "k" })

--- Returns the text for a setting in the digest, or nil if it is left out.
---@param layer table an element of a description's `layers`
---@param setting table one of its `settings`
---@param is_dependent table<string, boolean> from host.find_dependent
---@return string|nil
local function text_of(layer, setting, is_dependent)
  local attr = C.neap_attr_find(layer.class.class, setting.name)
  if setting.is_shipped or attr == nil or attr.secret then return nil end
  if setting.code then return setting.code end
  if setting.origin or is_dependent[layer.name .. "." .. setting.name] then return nil end
  return to_text(setting.value)
end

--- Returns the digest of a stack as 8 hexadecimal digits. The first call runs the stack's file
--- again if that reads environment variables.
---@param description LoadedDescription its join option `with` and hidden checkers do not count
---@return string
function digest.of(description)
  local inner = description.unchecked or description.is_override and description.base
  if inner then return digest.of(inner) end
  if known[description] then return known[description] end
  local is_dependent, lines = host.find_dependent(description, stacks.describe), {}
  for _, layer in ipairs(description.layers) do
    local words = {}
    for _, setting in ipairs(layer.settings) do
      local text = text_of(layer, setting, is_dependent)
      if text then table.insert(words, setting.name .. "=" .. text) end
    end
    table.sort(words)
    if not is_dependent[layer.name] then
      table.insert(lines, table.concat({ layer.name, layer.class.name, unpack(words) }, " "))
    end
  end
  local text = table.concat(lines, "\n")
  known[description] = bit.tohex(C.neap_bind_fnv64(text, #text), 8)
  return known[description]
end

return digest
