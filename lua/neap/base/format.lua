-- Text formatting: name lists, wrapped paragraphs, aligned columns and operation arguments.

local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local format = {}

local MAX_NAMES = 10 -- Longer lists are abbreviated, to fit on one line.
local ABBREVIATED_NAMES = 3

--- Joins names with spaces, abbreviating a long list to "ann bob cho and 197 more".
---@param names string[]
---@return string
function format.names(names)
  if #names <= MAX_NAMES then return table.concat(names, " ") end
  return ("%s and %d more"):format(table.concat(names, " ", 1, ABBREVIATED_NAMES),
    #names - ABBREVIATED_NAMES)
end

--- Formats a count with a regular noun, such as "1 message" or "2 messages".
---@param count integer
---@param noun string singular
---@return string text
function format.count(count, noun)
  return ("%d %s%s"):format(count, noun, count == 1 and "" or "s")
end

--- Breaks long lines at spaces. A word that is longer than a line is not split.
---@param text string
---@param width integer maximum line length in bytes
---@param indent string prefix of continuation lines
---@return string
function format.wrap(text, width, indent)
  local lines = {}
  for line in (text .. "\n"):gmatch "([^\n]*)\n" do
    while #line > width do
      local at = width + 1
      while at > #indent + 1 and line:sub(at, at) ~= " " do at = at - 1 end
      if at <= #indent + 1 then at = line:find(" ", width, true) or #line + 1 end
      lines[#lines + 1] = line:sub(1, at - 1):gsub("%s+$", "")
      line = indent .. line:sub(at):gsub("^%s+", "")
      if line == indent then break end
    end
    if line ~= indent or line == "" then lines[#lines + 1] = line end
  end
  return table.concat(lines, "\n")
end

local function count_characters(text) return select(2, text:gsub("[^\128-\191]", "")) end

--- Formats a table with aligned columns, indented by two spaces. Invisible characters are escaped,
--- but a last cell may have several lines.
---@param rows string[][]
---@param width? integer wrap the last column at this line length. If the other columns take most
---  of the line, a last cell that does not fit starts on a new line.
---@return string
function format.columns(rows, width)
  local widths, last_start = {}, 3
  for _, row in ipairs(rows) do
    for c = 1, #row - 1 do
      widths[c] = math.max(widths[c] or 0, count_characters(escape.line(row[c])))
    end
  end
  for _, column in ipairs(widths) do last_start = last_start + column + 2 end
  local lines = {}
  for _, row in ipairs(rows) do
    local cells = { " " }
    for c = 1, #row - 1 do
      local cell = escape.line(row[c])
      cells[#cells + 1] = cell .. (" "):rep(widths[c] - count_characters(cell) + 1)
    end
    local prefix, last = table.concat(cells, " "), escape.lines(row[#row])
    if not width or #prefix + 1 + #last <= width then
      lines[#lines + 1] = prefix .. " " .. last
    elseif last_start < width * 0.6 then
      lines[#lines + 1] = format.wrap(prefix .. " " .. last, width, (" "):rep(last_start - 1))
    else
      lines[#lines + 1] = prefix:gsub("%s+$", "")
      lines[#lines + 1] = format.wrap("      " .. last, width, "      ")
    end
  end
  return table.concat(lines, "\n")
end

--- Makes untrusted text safe to print on one line of a terminal; see escape.line.
---@param text string for example a name from the network
---@param max_bytes? integer longer text is cut to this length first, and ends in "..."
---@return string
function format.printable(text, max_bytes)
  if max_bytes and #text > max_bytes then text = text:sub(1, max_bytes) .. "..." end
  return escape.line(text)
end

--- Quotes a word of a shell command, if that is necessary.
---@param text string
---@return string word
function format.shell_word(text)
  if text:find "^[%w_./:=,+@%%-]+$" then return text end
  return "'" .. text:gsub("'", [['\'']]) .. "'"
end

local function escape_byte(char)
  if char == '"' or char == "\\" then return "\\" .. char end
  return ("\\x%02x"):format(char:byte())
end

local function format_value(name, value)
  if type(value) == "boolean" or type(value) == "number" then return to_text(value) end
  if quantity.is(value) then value = tostring(value) end
  if type(value) ~= "string" then
    errors.raise("field '%s' must be a string, number, boolean, duration or size, got %s", name,
      type(value))
  end
  return '"' .. value:gsub('[%z\1-\31"\\]', escape_byte) .. '"'
end

--- Formats a table in the `name=value` syntax that layer operations and message matchers parse.
--- Raises a usage error for a key or value that the syntax cannot express.
---
---     { layer = "nakack", seqno = 5, body = "x y" }  -->  body="x y" layer="nakack" seqno=5
---@param fields table<string, any>
---@return string
function format.arguments(fields)
  local parts = {}
  for index, name in ipairs(keys.sorted(fields)) do
    if type(name) ~= "string" or not name:match "^[%w_]+$" then
      errors.raise("invalid field name '%s': expected a string of letters, digits and underscores",
        tostring(name))
    end
    parts[index] = name .. "=" .. format_value(name, fields[name])
  end
  return table.concat(parts, " ")
end

--- Returns ", merged from { ann bob } { cho }" for a merged neap.View, and "" for any other.
function format.view_parts(view)
  local text = view.merged and ", merged from" or ""
  for _, part in ipairs(view.parts) do
    text = ("%s { %s }"):format(text, format.names(part.members))
  end
  return text
end

return format
