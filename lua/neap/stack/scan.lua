-- Examines Lua source without running it.

local scan = {}

-- Returns the position of the last character of the token or comment that starts at `first`.
local function token_end(text, first)
  local level = text:match("^%[(=*)%[", first) or text:match("^%-%-%[(=*)%[", first)
  if level then return select(2, text:find("]" .. level .. "]", first, true)) or #text end
  local quote = text:match("^[\"']", first)
  if quote then
    local special = "[\\" .. quote .. "]"
    local last = text:find(special, first + 1)
    while last and text:sub(last, last) ~= quote do last = text:find(special, last + 2) end
    return last or #text
  end
  local token = text:match("^(%d+%.)%s", first) or text:match("^::", first)
    or text:match("^[%w_\128-\255]+", first) or text:match("^%-%-[^\n]*", first)
    or text:match("^[=~<>]=", first) or text:match("^%.%.%.", first) or text:sub(first, first)
  return first + #token - 1
end

-- Returns the tokens of `text`, without comments, and their positions.
local function tokenize(text)
  local tokens, positions, first = {}, {}, text:find "%S"
  while first do
    local last = token_end(text, first)
    if not text:find("^%-%-", first) then
      table.insert(tokens, text:sub(first, last))
      table.insert(positions, first)
    end
    first = text:find("%S", last + 1)
  end
  return tokens, positions
end

--- Returns source without its comments and layout.
---@param text string
---@return string code
function scan.code(text) return table.concat(tokenize(text), " ") end

-- Returns source with spaces in place of its comments, so that all positions stay.
local function blank_comments(text)
  local tokens, positions = tokenize(text)
  local parts, after = {}, 1
  for index, token in ipairs(tokens) do
    parts[index] = text:sub(after, positions[index] - 1):gsub("[^\n]", " ") .. token
    after = positions[index] + #token
  end
  return table.concat(parts)
end

--- Finds the literal with which a layer that starts in a line of a stack file sets a parameter.
---@param text string
---@param line integer
---@param layer { name: string, class: string }
---@param name string of the parameter
---@return integer|nil first the position of the literal
---@return integer? last
function scan.find_literal(text, line, layer, name)
  local start = 1
  text = blank_comments(text)
  for _ = 2, line do start = (text:find("\n", start, true) or #text) + 1 end
  local first, fields = text:match("^[^\n]-%f[%w_]" .. layer.class .. " *()(%b{})", start)
  if not first or (fields:match '%f[%w_]as%s*=%s*.([%w_]+)' or layer.class) ~= layer.name then
    return nil
  end
  for _, literal in ipairs { '"[^"\\]*"', "'[^'\\]*'", "[%d.]+", "true", "false" } do
    local key = "%f[%w_]" .. name .. "%s*=%s*"
    local at, after = fields:match("^.*" .. key .. "()" .. literal .. "()%s*[,;}]")
    if at and select(2, fields:gsub(key, "")) == 1 then return first + at - 1, first + after - 2 end
  end
end

--- Finds the fields of table constructors that Lua drops: repeated names and nil. The rest of
--- a table is skipped after a function, whose assignments look like fields.
---@param text string source that compiles
---@return { name: string, line: integer, is_nil: boolean }[] fields
function scan.dropped_fields(text)
  local tokens, positions = tokenize(text)
  local fields, open_tables = {}, {}
  for index, token in ipairs(tokens) do
    local seen = open_tables[#open_tables]
    if token == "{" then
      table.insert(open_tables, {})
    elseif token == "}" then
      table.remove(open_tables)
    elseif seen and token == "function" then
      open_tables[#open_tables] = false
    elseif seen and tokens[index + 1] == "=" and token ~= "]" then
      local is_nil = tokens[index + 2] == "nil" and tokens[index + 3]:find "^[,;}]" ~= nil
      if seen[token] or is_nil then
        local _, newlines = text:sub(1, positions[index]):gsub("\n", "")
        table.insert(fields, { name = token, line = newlines + 1, is_nil = is_nil })
      end
      seen[token] = true
    end
  end
  return fields
end

-- By token: +1 opens a bracket or a block, and -1 closes one.
local NESTING = { ["("] = 1, ["["] = 1, ["{"] = 1, ["function"] = 1, ["do"] = 1, ["if"] = 1,
  ["repeat"] = 1, [")"] = -1, ["]"] = -1, ["}"] = -1, ["end"] = -1, ["until"] = -1 }
local IS_OPERATOR = { ["and"] = true, ["or"] = true, ["not"] = true }

-- Tests whether the token `word` starts a statement, or a part of one that has its own list.
local function starts_statement(previous, word)
  local follows_operand = previous:find "[%w_\128-\255)%]}\"']$" or previous == "..."
    or previous:find "^%d"
  if IS_OPERATOR[previous] or IS_OPERATOR[word] then return false end
  return word == ";" or word == "::" or follows_operand and word:find "^[%a_\128-\255]"
end

--- Tests whether source has an assignment with more values than targets, as in `x = 0,25`.
---@param text string source that compiles
---@return boolean
function scan.has_surplus_value(text)
  local outer, level, previous = {}, { count = 1 }, ""
  for _, token in ipairs((tokenize(text))) do
    if starts_statement(previous, token) then
      level.count, level.targets, level.is_loop = 1, nil, previous == "for"
    end
    if NESTING[token] == 1 then
      table.insert(outer, level)
      level = { count = 1, is_table = token == "{" }
    elseif NESTING[token] == -1 then
      level = table.remove(outer) or level
    elseif token == "=" and not (level.is_table or level.is_loop) then
      level.count, level.targets = 1, level.count
    elseif token == "," then
      level.count = level.count + 1
      if level.targets and level.count > level.targets then return true end
    end
    previous = token
  end
  return false
end

--- Tests whether source calls neap.layer with `name`, as a literal or through a variable.
---@param text string
---@param name string
---@return boolean
function scan.defines_layer(text, name)
  if not text:find "layer%s*[(\"']" then return false end
  local tokens = tokenize(text)
  local means_name = { ['"' .. name .. '"'] = true, ["'" .. name .. "'"] = true }
  for index, token in ipairs(tokens) do
    local second, third = tokens[index + 1], tokens[index + 2]
    if second == "=" and means_name[third] then means_name[token] = true end
    if token == "layer" and means_name[second == "(" and third or second] then return true end
  end
  return false
end

return scan
