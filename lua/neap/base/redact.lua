-- Keeps secrets out of errors about text that has not been understood.
--
-- Only the declaration of a parameter says whether its value is secret. In text that cannot be
-- parsed, any word may be such a value, so an error gives its place instead of quoting it.

local escape = require "neap.base.escape"
local fs = require "neap.base.fs"

local redact = {}

local HARMLESS_TOKENS = { ["<eof>"] = true, ["{"] = true, ["}"] = true, [","] = true, ["="] = true }
local MAX_COLUMN = 1000 -- Bounds the work for a file that is one long line.

-- Tests whether `text` ends where Lua expects a value, without an earlier error.
local function expects_value(text)
  local _, problem = load(text .. " 0", "=", "t")
  return not problem or problem:find "near '<eof>'$" and not problem:find "unfinished"
end

-- Returns the last name that is given a value in line `number`, before the first syntax error.
local function last_assigned_name(text, number)
  local start, found = 1, nil
  for _ = 2, number do start = (text:find("\n", start, true) or #text) + 1 end
  local line = text:match("^[^\n]*", start):sub(1, MAX_COLUMN)
  for name, length in line:gmatch "%f[%w_]([%a_][%w_]*)%s*=()%f[^=]" do
    if expects_value(text:sub(1, start + length - 2)) then found = name end
  end
  return found
end

--- Replaces the token that a syntax error quotes with the name of the parameter before it.
---@param problem string from load or loadfile
---@param text string the source
---@return string problem
function redact.syntax_error(problem, text)
  local message, token = problem:match "^(.-:%d+: .-) near '(.*)'$"
  if not message then return problem end
  if HARMLESS_TOKENS[token] and not message:find "unfinished string$" then return problem end
  local name = last_assigned_name(text, tonumber(message:match ":(%d+): ") or 1)
  return name and ("%s after '%s ='"):format(message, name) or message
end

--- Removes the names that a run-time error quotes, which may be a secret without its quotes.
---@param problem string
---@return string problem
function redact.runtime_error(problem)
  if not problem:find "attempt to " then return problem end
  return (problem:gsub(" global '[^']*'", " a global"):gsub(" field '[^']*'", " a field")
    :gsub(" method '[^']*'", " a method"))
end

--- Like redact.syntax_error, for an error of loadfile. It also explains a wrong encoding.
---@param problem string
---@param path string
---@return string problem
function redact.file_error(problem, path)
  local text = fs.type(path) == "file" and fs.read_text(path) or ""
  return escape.lines(fs.encoding_error(path) or redact.syntax_error(tostring(problem), text))
end

--- Shortens a text that should be a name, such as "auth.password", to the part that can be one.
---@param text string
---@return string name ends in "..." if there was more
function redact.name(text)
  local name, rest = text:match "^([%w_./-]*)(.*)$"
  return rest == "" and name or name .. "..."
end

return redact
