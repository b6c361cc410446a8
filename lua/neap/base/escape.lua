-- Shows the invisible characters in a user's text as escapes, such as \r, \x1b and \u{200B}. The
-- rule is neap_text_add_printable in csrc/base/text.c, so that C and Lua show the same.

local C = require "neap.base.cdef"
local ffi = require "ffi"

-- Errors use this module, and must work even if the application reuses the names of these globals.
local select, type, unpack = select, type, unpack

local escape = {}

local MAX_GROWTH = 4 -- A byte becomes at most "\xff".

local function escape_run(run, max_bytes)
  local size = (max_bytes or MAX_GROWTH * #run) + 1
  local buffer = ffi.new("char[?]", size)
  C.neap_text_add_printable(ffi.new("struct neap_text", buffer, size), run, #run)
  return ffi.string(buffer)
end

--- Escapes control and format characters, unusual spaces, and bytes that are not valid UTF-8.
---@param text string
---@return string line
function escape.line(text) return (text:gsub("[^ -~]+", escape_run)) end

--- Like escape.line, but stops before the result would exceed `max_bytes`.
---@type fun(text: string, max_bytes: integer): string
escape.prefix = escape_run

--- Like escape.line, but keeps newlines and tabs.
---@param text string
---@return string lines
function escape.lines(text) return (text:gsub("[^ -~\n\t]+", escape_run)) end

--- Like string.format, for a message. A value that stands in quotes, as in '%s' and %q, is escaped
--- as one line, and the others may have several.
---@param template string
---@param ... any
---@return string message
function escape.format(template, ...)
  local values, index = { ... }, 0
  template = template:gsub("()(%%[-+ #%d.]*)(.)", function(at, flags, conversion)
    if conversion == "%" then return nil end
    index = index + 1
    if type(values[index]) ~= "string" then return nil end
    if conversion == "q" then
      values[index] = escape.line((values[index]:gsub('["\\]', "\\%0")))
      return '"' .. flags .. 's"'
    end
    if template:sub(at - 1, at - 1):find "['\"]" then values[index] = escape.line(values[index]) end
  end)
  return escape.lines(template:format(unpack(values, 1, select("#", ...))))
end

return escape
