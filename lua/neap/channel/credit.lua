-- Says where a running value comes from, for stack:show.
--
-- A value from a stack file remembers its "file:line". The member's file of that name may since
-- have been edited, or the group may have applied another version of it, so the line is checked.
-- The file is only read as text, because another member can ask for this.

local attribute = require "neap.runtime.attribute"
local config = require "neap.stack.config"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local modules = require "neap.stack.modules"
local origin = require "neap.runtime.origin"
local scan = require "neap.stack.scan"
local sources = require "neap.channel.sources"

local credit = {}

--- Tests whether a line of a file that the member has loaded now gives a parameter its value.
---@param file LoadedDescription
---@param line integer
---@param layer table of the member's configuration
---@param parameter table from config.parameters
---@return boolean
local function gives_value(file, line, layer, parameter)
  local value, text = config.value(layer, parameter), fs.read_text(file.path) or ""
  if text == file.text and modules.are_unchanged(file) then
    local loaded = config.find(config.of_description(file), layer.name)
    local own = loaded and loaded.values[parameter.name]
    return own ~= nil and own.source == value.source and config.is_equal(own, value)
  end
  local first, last = scan.find_literal(text, line, layer, parameter.name)
  if not first then return false end
  local literal, parsed = text:sub(first, last), ffi.new "struct neap_value" --[[@as table]]
  local given = literal:match "^[\"'](.*).$" or tonumber(literal) or literal == "true"
  if attribute.parse(parameter.attr, given, parsed) then return false end
  return config.is_equal(value, { text = attribute.text(parameter.attr, parsed),
    secret_text = attribute.secret_text(parameter.attr, parsed) })
end

--- Like origin.describe, but names no line that says something else.
---@param channel neap.Channel
---@param layer table of the member's configuration
---@param parameter table from config.parameters
---@return string text
---@return string|nil source as in an Assignment
function credit.describe(channel, layer, parameter)
  local value = config.value(layer, parameter)
  local name, line = (value.origin == "file" and value.source or ""):match "^(.*):(%d+)$"
  if not name then return origin.describe(value), value.source end
  local is_loaded, is_applied = false, value.initial ~= nil
  for _, description in ipairs(sources.loaded(channel)) do
    for _, file in ipairs(sources.files_of(description)) do
      if file.path:match "[^/]*$" == name then
        if gives_value(file, tonumber(line) --[[@as integer]], layer, parameter) then
          return value.source, value.source
        end
        is_loaded = true
      end
    end
  end
  if not is_loaded then
    return value.source .. (is_applied and ", when it was applied" or ""), value.source
  end
  return ("%s, when it was %s"):format(name, is_applied and "applied" or "loaded"), name
end

return credit
