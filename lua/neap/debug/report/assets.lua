-- Assembles a self-contained HTML page from the templates, styles and scripts in this directory.

local fs = require "neap.base.fs"
local json = require "neap.base.json"

local assets = {}

local DIRECTORY = debug.getinfo(1, "S").source:match "^@(.*/)" or "./"

local function read(name) return assert(fs.read_file(DIRECTORY .. name)) end

local function escape_html(text)
  return (text:gsub("[&<>\"']", function(c) return ("&#%d;"):format(c:byte()) end))
end

--- Fills in a template.
---@param template string name of an HTML file, which continues header.html
---@param scripts string[] names of JavaScript files, which are concatenated and share one scope
---@param title string
---@param data table embedded as JSON
---@return string html
function assets.page(template, scripts, title, data)
  local sources = {}
  for index, name in ipairs(scripts) do sources[index] = read(name) end
  return ((read "header.html" .. read(template)):gsub("{{(%w+)}}", {
    title = escape_html(title),
    style = read "style.css",
    script = "(() => {\n\"use strict\";\n" .. table.concat(sources, "\n") .. "})();",
    data = json.encode(data, 6),
  }))
end

return assets
