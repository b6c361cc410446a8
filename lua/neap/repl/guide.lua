-- Formats help for the REPL: wraps it to 80 columns and adds sample input for attributes.

local attribute = require "neap.runtime.attribute"
local format = require "neap.base.format"
local help = require "neap.repl.help"
local reference = require "neap.stack.reference"
local stack_proxy = require "neap.channel.stack_proxy"

local guide = {}

local WIDTH = 80
local SYNOPSIS_MAX = 26 -- A longer command synopsis is printed above its description.

--- Formats a two-column list.
---@param entries table[] pairs of synopsis and description
---@return string
function guide.lines(entries)
  local lines, column = {}, 0
  for _, entry in ipairs(entries) do
    if #entry[1] <= SYNOPSIS_MAX then column = math.max(column, #entry[1]) end
  end
  local pad = (" "):rep(column + 4)
  for _, entry in ipairs(entries) do
    if #entry[1] <= column then
      local gap = (" "):rep(column + 2 - #entry[1])
      lines[#lines + 1] = format.wrap("  " .. entry[1] .. gap .. entry[2], WIDTH, pad)
    else
      lines[#lines + 1] = "  " .. entry[1]
      lines[#lines + 1] = format.wrap(pad .. entry[2], WIDTH, pad)
    end
  end
  return table.concat(lines, "\n")
end

--- Returns the help topic of a layer object or command.
---@param value table
---@return string|nil topic nil for any other table
function guide.name_of(value)
  local meta = debug.getmetatable(value)
  return stack_proxy.class_of(value) or type(meta) == "table" and rawget(meta, "help_topic") or nil
end

-- Returns an example of REPL input for a help topic of the form "layer.attribute", or else nil.
local function example_for(topic, running)
  local layer, name = topic:lower():match "^([%w_]+)[.:]([%w_]+)$"
  local entry = layer and reference.layer(layer, running and running[layer])
  if not entry then return nil end
  for _, attr in ipairs(entry.attrs) do
    if attr.name == name then return guide.example(entry, attr) end
  end
  return nil
end

--- Returns example REPL input for an attribute: an assignment of its default value, or only its
--- name if it cannot be changed at run time.
---@param layer table a result of reference.layer
---@param attr table one of `layer.attrs`
---@return string
function guide.example(layer, attr)
  local path = ("ann.%s.%s"):format(layer.name, attr.name)
  if attr.kind ~= "param" or attr.live == "no" then return path end
  local default = attr.default
  if default == attribute.MASK then return path .. ' = "..."' end
  if attr.type == "bool" then default = default == "on" and "true" or "false"
  elseif not (tonumber(default) and attr.unit ~= "ns" and attr.unit ~= "bytes") then
    default = ("%q"):format(default)
  end
  return ("%s = %s"):format(path, default)
end

--- Returns the reference documentation of a topic.
---@param topic? string nil for a table of the kinds of topic
---@param names_only? boolean as for help.text
---@param other_topics? string[] further names to suggest for a misspelled topic
---@param running? table<string, LayerClass> as for help.text
---@return string|nil text
---@return string? error if the topic is unknown
function guide.text(topic, names_only, other_topics, running)
  local text, err = help.text(topic, WIDTH, names_only, other_topics, running)
  if not text then return nil, err end
  local example = topic and example_for(topic, running)
  if example then text = text .. "\nExample: " .. example end
  return format.wrap(text, WIDTH, "  ")
end

return guide
