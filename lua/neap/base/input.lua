-- What users type: environment variables, lists and text files. The rules are in
-- csrc/base/input.c, so that C and Lua read the same.

local C = require "neap.base.cdef"
local escape = require "neap.base.escape"
local ffi = require "ffi"

local input = {}

local size = ffi.new "size_t[1]"

--- Removes the white space, which includes CR, around a text.
---@param text string
---@return string
function input.trim(text)
  size[0] = #text
  local start = C.neap_input_trim(text, size) - ffi.cast("const char *", text)
  return text:sub(start + 1, start + tonumber(size[0]))
end

--- Returns an environment variable without the white space around it.
---@param name string
---@return string|nil value nil if the variable is unset or blank
function input.variable(name)
  local value = input.trim(os.getenv(name) or "")
  return value ~= "" and value or nil
end

--- Splits a list at commas and white space.
---@param text string
---@return string[] items
function input.list(text)
  local items, start = {}, ffi.cast("const char *", text)
  local at = ffi.new("const char *[1]", start)
  while C.neap_input_next_item(at, size) ~= nil do
    local last = at[0] - start
    items[#items + 1] = text:sub(last - tonumber(size[0]) + 1, last)
  end
  return items
end

--- Explains an undefined name in Lua source, if it comes from pasted text. LuaJIT takes all
--- characters beyond ASCII for letters. The name is not quoted, because it may be a secret.
---@param name string
---@return string|nil problem
function input.explain_pasted(name)
  if C.neap_input_has_quotes(name) then
    return 'a string has typographic quotes; retype them as "'
  end
  local invisible = escape.line(name):match "\\u{%x+}"
  return invisible and ("the line has the invisible character %s; retype it"):format(invisible)
end

--- Turns the bytes of a file into text, without a byte order mark and with "\n" for CRLF or CR.
---@param bytes string
---@return string|nil text
---@return string? problem if the file is not in UTF-8
function input.text(bytes)
  local problem = C.neap_input_find_text(bytes, #bytes, size)
  if problem ~= nil then return nil, ffi.string(problem) end
  return (bytes:sub(tonumber(size[0]) + 1):gsub("\r\n?", "\n"))
end

return input
