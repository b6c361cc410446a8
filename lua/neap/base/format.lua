-- Text formatting: name lists, wrapped paragraphs, aligned columns and operation arguments.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local format = {}

local MAX_NAMES = 10 -- Longer lists are abbreviated, to fit on one line.
local ABBREVIATED_NAMES = 3
local WIDTH = 80
local GAP, INDENT = "  ", "      "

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

--- Returns the number of terminal columns that a line of UTF-8 takes.
---@param text string
---@return integer
function format.width(text)
  return text:find "[\128-\255]" and C.neap_bind_text_width(text, #text) or #text
end

--- Breaks long lines at spaces. A word that is longer than a line is not split.
---@param text string
---@param width integer maximum line length in terminal columns
---@param indent string prefix of continuation lines
---@return string
function format.wrap(text, width, indent)
  return (text:gsub("[^\n]+", function(line)
    if #line <= width then return nil end -- No character has more columns than bytes.
    local used = 0
    return (line:gsub("( *)([^ ]*)", function(gap, word)
      local is_full = used > #indent and used + #gap + format.width(word) > width
      used = (is_full and #indent or used + #gap) + format.width(word)
      if is_full then return word == "" and "" or "\n" .. indent .. word end
    end))
  end))
end

-- Returns the width of each column, with the gap before it. The last cell of a row may extend over
-- the following columns, so it does not count.
local function measure_columns(rows)
  local widths = {}
  for _, row in ipairs(rows) do
    for c = 1, #row - 1 do widths[c] = math.max(widths[c] or 0, #GAP + format.width(row[c])) end
  end
  return widths
end

-- Formats one row. A last cell that is too long wraps within its column if that has room, and
-- otherwise starts on a new line.
local function format_row(row, widths, width)
  local prefix, last = GAP, row[#row]
  for c = 1, #row - 1 do
    prefix = prefix .. row[c] .. (" "):rep(widths[c] - format.width(row[c]))
  end
  local start, longest_word = format.width(prefix), 0
  if start + format.width(last) <= width then return prefix .. last end
  for word in last:gmatch "%S+" do longest_word = math.max(longest_word, format.width(word)) end
  if #row == 1 or start < width * 0.6 and start + longest_word <= width then
    return format.wrap(prefix .. last, width, (" "):rep(start))
  end
  return format.wrap(last == "" and prefix or prefix .. "\n" .. INDENT .. last, width, INDENT)
end

-- Divides a table into parts that fit `width`, each of which repeats the first column. A last
-- column of more than half a line is text, which wraps and so needs no part of its own.
local function split_columns(rows, width)
  local widths, last_width = measure_columns(rows), 0
  for _, row in ipairs(rows) do
    if #row > #widths then last_width = math.max(last_width, #GAP + format.width(row[#row])) end
  end
  table.insert(widths, last_width <= width / 2 and last_width or 0)
  local parts, used = { {} }, widths[1]
  for r, row in ipairs(rows) do parts[1][r] = { row[1] } end
  for c = 2, #widths do
    if c > 2 and used + widths[c] > width then parts[#parts + 1], used = {}, widths[1] end
    used = used + widths[c]
    local part = parts[#parts]
    for r, row in ipairs(rows) do
      part[r] = part[r] or row[c] and { row[1] } or {}
      part[r][#part[r] + 1] = row[c]
    end
  end
  return parts
end

--- Formats a table with aligned columns, indented by two spaces. Columns that do not fit continue
--- in a further table below, which repeats the first column, and long text in the last cell of a
--- row wraps. Invisible characters are escaped, but a last cell may have several lines.
---@param rows string[][]
---@param width? integer maximum line length (default 80); only a single word can exceed it
---@return string
function format.columns(rows, width)
  width = width or WIDTH
  local escaped, tables = {}, {}
  for r, row in ipairs(rows) do
    escaped[r] = {}
    for c, cell in ipairs(row) do
      escaped[r][c] = c < #row and escape.line(cell) or escape.lines(cell)
    end
  end
  for index, part in ipairs(split_columns(escaped, width)) do
    local widths, lines = measure_columns(part), {}
    for _, row in ipairs(part) do
      lines[#lines + 1] = row[1] and format_row(row, widths, width):gsub("%f[ ] +%f[\n%z]", "")
    end
    tables[index] = table.concat(lines, "\n")
  end
  return table.concat(tables, "\n\n")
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
