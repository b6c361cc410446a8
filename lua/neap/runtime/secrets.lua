-- Keeps the values of secret parameters out of recordings and the REPL's history.
--
-- In place of a secret, a recording has `{ variable = NAME }`, and a replay reads that environment
-- variable. It is the one that the value came from, or else NEAP_SECRET_1, NEAP_SECRET_2 and so on.

local errors = require "neap.base.errors"
local ffi = require "ffi"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local to_text = require "neap.base.to_text"

local secrets = {}

--- The fields of a struct neap_attr that this module reads.
---@class SecretsAttr: ffi.cdata*
---@field name ffi.cdata*
---@field secret boolean

local names = {} -- The set of the names of all secret parameters.

--- Notes the name of a secret parameter, for secrets.may_assign.
---@param name string
function secrets.declare(name) names[name] = true end

--- Tests whether Lua source has the name of a secret parameter, and later an equals sign.
---@param text string
---@return boolean
function secrets.may_assign(text)
  for name in keys.each(names) do -- any order: one match is enough
    if text:find("%f[%w_]" .. name .. "%f[^%w_].*=") then return true end
  end
  return false
end

--- Returns what a recording holds for the value of a parameter.
---@param known table<string,string> the recording's secrets by variable; gets the new one
---@param attr? SecretsAttr
---@param value any
---@param source? string where the value comes from, which may be a variable
---@return any
function secrets.hide(known, attr, value, source)
  if attr == nil or not attr.secret or value == nil or value == "" then return value end
  local text = to_text(value)
  if source and input.variable(source) == text then return { variable = source } end
  local number = 1
  while (known["NEAP_SECRET_" .. number] or text) ~= text do number = number + 1 end
  known["NEAP_SECRET_" .. number] = text
  return { variable = "NEAP_SECRET_" .. number }
end

--- Reverses secrets.hide, and raises an error if the variable is not set. A recording is untrusted,
--- so it cannot read the environment into a parameter that is not secret.
---@param known table<string,string> as for secrets.hide, in case the replay is recorded too
---@param attr? SecretsAttr
---@param value any
---@return any
function secrets.reveal(known, attr, value)
  if attr == nil or not attr.secret or type(value) ~= "table" then return value end
  known[value.variable] = input.variable(value.variable)
    or errors.raise("the recording leaves out the secret parameter '%s'; set the environment "
      .. "variable %s to its value", ffi.string(attr.name), value.variable)
  return known[value.variable]
end

return secrets
