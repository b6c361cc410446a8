-- guide: help as it stands at a prompt: 80 columns wide.

local aliases = require "neap.base.aliases"
local attrs = require "neap.channel.stack_proxy"
local format = require "neap.base.format"
local help = require "neap.doc.help"
local reference = require "neap.doc.reference"

local guide = {}

local WIDTH = 80
guide.width = WIDTH

-- How something is written, and what it does; a long one has two lines.
function guide.lines(rows)
  local lines, column = {}, 0
  for _, row in ipairs(rows) do
    if #row[1] <= 26 then column = math.max(column, #row[1]) end
  end
  local pad = (" "):rep(column + 4)
  for _, row in ipairs(rows) do
    if #row[1] <= column then
      lines[#lines + 1] = format.wrap(("  %s%s%s"):format(row[1], (" "):rep(column + 2 - #row[1]),
        row[2]), WIDTH, pad)
    else
      lines[#lines + 1] = "  " .. row[1]
      lines[#lines + 1] = format.wrap(pad .. row[2], WIDTH, pad)
    end
  end
  return table.concat(lines, "\n")
end

-- The name of the layer that is behind this value, or of the word; nil for anything else.
function guide.name_of(value)
  local meta = debug.getmetatable(value)
  return attrs.class_of(value) or type(meta) == "table" and rawget(meta, "word") or nil
end

-- What can be typed for an attribute or an operation.
local function typed(word)
  local layer, name = word:match "^([%w_]+)[.:]([%w_]+)$"
  local row = layer and reference.layer(layer)
  if not row then return nil end
  name = aliases.resolve(aliases.attributes[layer], name)
  for _, attr in ipairs(row.attrs) do
    if attr.name == name then return guide.example(row, attr) end
  end
  return nil
end

-- A line that reads an attribute of ann's, or sets it if it can be set.
function guide.example(layer, attr)
  local path = ("ann.%s.%s"):format(layer.name, attr.name)
  if attr.kind ~= "param" or attr.live == "no" then return path end
  local default = attr.default
  if attr.type == "bool" then default = default == "on" and "true" or "false"
  elseif not (tonumber(default) and attr.unit ~= "ns" and attr.unit ~= "bytes") then
    default = ("%q"):format(default)
  end
  return ("%s = %s"):format(path, default)
end

-- What the tables say of a word; nil, and what to say instead.
function guide.text(word)
  local text, problem = help.text(word, WIDTH)
  if not text then return nil, problem end
  local example = typed(word)
  if example then text = text .. "\nfor instance: " .. example end
  return format.wrap(text, WIDTH, "  ")
end

return guide
