-- Formats Lua values for the REPL.
--
-- Table keys are sorted, cycles are marked, lists of records are shown in columns and 64-bit
-- integers are exact. Large values are visibly truncated unless they are wrapped in show.full.
--
-- The only metamethods called are __tostring and __wrap, whose text is limited like a string. If
-- __tostring raises an error for a nested value, the error is shown in place of that value.

local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local to_text = require "neap.base.to_text"

local show = {}

local LIMITS = {
  depth = 4, -- levels of nested tables
  width = 80, -- characters per line
  entries = 200, -- entries shown per table
  keys = 2000, -- keys read and sorted per table; further keys are not shown
  values = 1000, -- values shown in total
  bytes = 4000, -- bytes shown of a quoted string
  text = 30000, -- bytes shown of a string outside a table; enough for the longest help text
}
local UNLIMITED = { depth = math.huge, width = 80, entries = math.huge, keys = math.huge,
  values = math.huge, bytes = math.huge, text = math.huge }

local function truncate(text, bytes)
  if #text <= bytes then return text end
  return ("%s... (%d bytes; full(...) shows all)"):format(text:sub(1, bytes), #text)
end

-- Lua blames the caller of a __tostring that is no Lua function. Returns the problem in that case.
local function call_problem(err)
  local problem = err:match "^[^\n]-to_text%.lua:%d+: ([^\n]*)"
  return problem and (problem:gsub("upvalue ", ""):gsub("'tostring'", "__tostring"))
end

local function text_of(value)
  local ok, text = pcall(to_text, value)
  if ok then return text end
  text = errors.text(text)
  return ("(__tostring of a %s failed: %s)"):format(type(value), call_problem(text) or text)
end

local function text_or_raise(value)
  local ok, text = errors.pcall(to_text, value)
  return ok and text or error(call_problem(text) or text, 0)
end

-- Returns up to `max` keys of `t`, sorted. Omits the array indexes 1 to `skip`, if given.
local function sorted_keys(t, skip, max)
  local list, texts = {}, {}
  for key in keys.each(t) do -- any order: sorted below
    if #list >= (max or math.huge) then break end
    if not (skip and type(key) == "number" and key >= 1 and key <= skip
      and key == math.floor(key)) then
      list[#list + 1] = key
      texts[key] = type(key) == "string" and key or text_of(key)
    end
  end
  table.sort(list, function(a, b)
    if (type(a) == "number") ~= (type(b) == "number") then return type(a) == "number" end
    if type(a) == "number" then return a < b end
    return texts[a] < texts[b]
  end)
  return list
end

-- Quotes a string. If it looks like binary data, also escapes the bytes above 127.
local function quoted(value, limits)
  local part = #value > limits.bytes and value:sub(1, limits.bytes) or value
  local text = ("%q"):format(part):gsub("\\\n", "\\n"):gsub("\r", "\\r")
  if part:find "[%z\1-\8\14-\31\127]" then
    text = text:gsub("[%z\1-\31\127-\255]", function(c) return ("\\%03d"):format(c:byte()) end)
  end
  if part == value then return text end
  return ("%s... (%d bytes; full(...) shows all)"):format(text, #value)
end

local function scalar(value, limits)
  if type(value) == "string" then return quoted(value, limits) end
  if quantity.is(value) then return quantity.short(value) end
  local text = text_of(value)
  local is_integer = ffi.istype("int64_t", value) or ffi.istype("uint64_t", value)
  return is_integer and text:match "^-?%d+" or truncate(text, limits.bytes)
end

local function key_text(key, limits)
  if keys.is_name(key) then return key end
  return "[" .. scalar(key, limits) .. "]"
end

local function meta_of(value)
  local meta = debug.getmetatable(value)
  return type(meta) == "table" and meta or nil
end

-- True if the value is printed without listing fields: it is not a table, or it has a __tostring.
local function is_scalar(value)
  local meta = meta_of(value)
  local kind = type(meta and rawget(meta, "__tostring"))
  return type(value) ~= "table" or kind == "function" or kind == "table" -- Others cannot be called.
end

-- ---- Lists of records ---------------------------------------------------------------------------

-- True if `list` can be printed in columns: it is an array of tables without nested tables, and its
-- first element has every key that the others have.
local function is_records(list)
  local first = rawget(list, 1)
  if type(first) ~= "table" or is_scalar(first) or next(first) == nil then return false end
  for key, row in keys.each(list) do -- any order: every element must pass the test
    if type(key) ~= "number" or type(row) ~= "table" or is_scalar(row) then return false end
    if key < 1 or key > #list or key % 1 ~= 0 or rawget(list, math.max(key - 1, 1)) == nil then
      return false
    end
    for name, value in keys.each(row) do -- any order of iteration gives the same result
      if not is_scalar(value) or rawget(first, name) == nil then return false end
    end
  end
  return true
end

-- Returns the column names in sorted order, but with "name" and "id" first.
local function column_names(list)
  local names = sorted_keys(rawget(list, 1))
  for c, name in ipairs(names) do
    if name == "name" or name == "id" then table.insert(names, 1, table.remove(names, c)) end
  end
  return names
end

local function columns(list, limits)
  local names, rows, count = column_names(list), {}, #list
  rows[1] = {}
  for c, name in ipairs(names) do rows[1][c] = truncate(text_of(name), limits.bytes) end
  for index = 1, math.min(count, limits.entries) do
    local cells = {}
    for c, name in ipairs(names) do
      local value = rawget(rawget(list, index), name)
      cells[c] = type(value) == "string" and not value:find "%c" and truncate(value, limits.bytes)
        or scalar(value, limits)
    end
    rows[#rows + 1] = cells
  end
  local text = format.columns(rows)
  if count <= limits.entries then return text end
  return ("%s\n  ... and %d more; full(...) shows all"):format(text, count - limits.entries)
end

-- ---- Nested tables ------------------------------------------------------------------------------

local render

-- Returns the formatted entries of a table. The last one is "..." if some were omitted.
local function entries(value, depth, state)
  local parts, n, limits = {}, 0, state.limits
  while rawget(value, n + 1) ~= nil and n < limits.entries and state.budget > 0 do
    n = n + 1
    parts[n] = render(rawget(value, n), depth + 1, state)
  end
  for _, key in ipairs(sorted_keys(value, n, limits.keys)) do
    if #parts >= limits.entries or state.budget <= 0 then
      parts[#parts + 1] = "..."
      break
    end
    local text = render(rawget(value, key), depth + 1, state)
    parts[#parts + 1] = key_text(key, limits) .. " = " .. text
  end
  return parts
end

function render(value, depth, state)
  -- Check explicitly for Ctrl-C and the time limit, which do not interrupt Neap's own code.
  -- Formatting a value without truncation can take very long.
  if state.limits == UNLIMITED and core.guard_interrupted() then error("interrupted", 0) end
  state.budget = state.budget - 1
  if is_scalar(value) then return scalar(value, state.limits) end
  if state.seen[value] then return "(cycle)" end
  if depth > state.limits.depth then return next(value) == nil and "{}" or "{...}" end
  state.seen[value] = true
  local parts = entries(value, depth, state)
  state.seen[value] = nil
  if #parts == 0 then return "{}" end
  local line = "{ " .. table.concat(parts, ", ") .. " }"
  if #line + depth * 2 <= state.limits.width and not line:find "\n" then return line end
  local pad = ("  "):rep(depth + 1)
  return "{\n" .. pad .. table.concat(parts, ",\n" .. pad) .. "\n" .. ("  "):rep(depth) .. "}"
end

-- ---- Interface ----------------------------------------------------------------------------------

local function is_object(value)
  return (type(value) == "table" or type(value) == "userdata") and is_scalar(value)
end

local function value_text(value, limits)
  if type(value) == "string" then
    if value:sub(-1) == "\n" then value = value:sub(1, -2) end
    return truncate(value, limits.text)
  end
  if not is_scalar(value) and is_records(value) then return columns(value, limits) end
  if is_object(value) and not quantity.is(value) then
    return truncate(text_or_raise(value), limits.text)
  end
  return render(value, 0, { seen = {}, limits = limits, budget = limits.values })
end

--- Formats one value. A top-level string is not quoted, because commands return text for display.
---@param value any
---@return string
function show.value(value) return value_text(value, LIMITS) end

--- Formats a value on one line, as it would appear in a table.
---@param value any
---@return string
function show.line(value)
  local text = render(value, 0, { seen = {}, limits = LIMITS, budget = LIMITS.values })
  return (text:gsub("\n *", " "))
end

--- Formats a message body. Escapes control characters, so that a sender cannot inject terminal
--- sequences or forge lines of output.
---@param body string|nil
---@param is_literal? boolean the field `literal` of its message
---@return string
function show.body(body, is_literal)
  local value = serialize.from_body(body, is_literal)
  if value ~= body then return show.line(value) end
  return body and body:find "%c" and quoted(body, LIMITS) or show.value(body)
end

--- Formats the line that announces a message delivered to the member `name`.
function show.message(name, from, msg)
  return escape.line(("%s < %s: %s"):format(name, from, show.body(msg.body, msg.literal)))
end

--- Formats the line that announces a neap.View installed at the member `name`.
function show.view(name, view)
  return escape.line(("%s   view %s { %s }%s"):format(name, view.id,
    table.concat(view.members, " "), format.view_parts(view)))
end

--- Formats the line that announces a state installed at the member `name`.
function show.state(name, state)
  return escape.line(("%s   state { %s }"):format(name, state))
end

--- Formats the line that announces a warning from the member `name`.
function show.warning(name, text) return escape.line(("%s   warning: %s"):format(name, text)) end

local function values_text(list, limits)
  local parts = {}
  for index = 1, list.n do
    local value = list[index]
    parts[index] = (type(value) == "string" and list.n > 1) and scalar(value, limits)
      or value_text(value, limits)
  end
  -- The reason of a failure can have one line per problem.
  local reason = list.n == 3 and list[1] == nil and list[3]
  if type(reason) == "string" and reason:find "\n" and not reason:find "[^%C\n]" then
    local lines = value_text(reason, limits):gsub("\n", "\n  ")
    return table.concat(parts, "\t", 1, 2) .. "\n  " .. lines
  end
  return table.concat(parts, "\t")
end

local Full = {} -- The metatable of a list of values that are printed without truncation.

function Full.__tostring(full) return values_text(full, UNLIMITED) end

--- Wraps values so that they are printed without truncation.
---@param ... any
---@return table wrapper
function show.full(...) return setmetatable({ n = select("#", ...), ... }, Full) end

--- Formats an argument of `print`. A string stays as it is; the text of an object is limited and
--- escaped like that of a result. Raises any error in its __tostring.
---@param value any
---@return string
function show.printed(value)
  if type(value) == "string" or type(value) == "number" then return tostring(value) end
  if not is_scalar(value) then return ("table: %p"):format(value) end
  local limits = meta_of(value) == Full and UNLIMITED or LIMITS
  return escape.lines(truncate(text_or_raise(value), limits.text))
end

--- Limits and escapes the text of an error.
---@param text string
---@return string
function show.error(text)
  return escape.lines(#text > LIMITS.text and text:sub(1, LIMITS.text) .. "..." or text)
end

--- Formats the values that a REPL input returned, separated by tabs.
---@param list table the values, with their count in `n`
---@param width? integer Of the terminal. The text of a single object is wrapped to fit, by its
---  metamethod __wrap if it has one.
---@return string
function show.results(list, width)
  local meta = width and list.n == 1 and is_object(list[1]) and meta_of(list[1])
  if meta and meta ~= Full then
    local wrap = rawget(meta, "__wrap")
    if wrap then return show.value(wrap(list[1], width)) end
    return format.wrap(show.value(list[1]), width, "    ")
  end
  if list.n == 1 and meta_of(list[1]) == Full then return tostring(list[1]) end
  return values_text(list, LIMITS)
end

return show
