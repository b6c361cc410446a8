-- Parser for documentation comments in Lua source.
--
-- A block is a run of lines that start with three dashes. It holds a description in Markdown,
-- followed by annotations in the syntax of the Lua language server (LuaLS):
--
--     @param name[?] type text       @class name[: parent]
--     @return type [name text]       @field name[?] type text
--     @api name                      @alias name type
--     @overload type
--
-- A line without a tag continues the preceding annotation. Other tags are ignored, and so are
-- `[string]` keys, which only make the language server reject unknown names.
--
-- @api is specific to Neap. It marks a function as public and gives the name under which users
-- call it, such as "channel:send". The code after a block is not parsed, so generated functions
-- and callbacks can be documented too. Classes and aliases are public if they are named "neap.*".

local annotations = {}

---@class doc.Item a parameter, result or field described in a documentation comment
---@field name string
---@field type string
---@field text string
---@field optional boolean

---@class doc.Entry the parsed documentation of one public function or type
---@field kind "function"|"type"
---@field name string
---@field text string the description
---@field base? string the parent of a class, or the definition of an alias
---@field overload? string the type of another way to call the function
---@field params doc.Item[]
---@field returns doc.Item[]
---@field fields doc.Item[]

-- Splits an annotation into its leading type and the remaining text. The type ends at the first
-- space, except for spaces in brackets or quotes or after ":" or ",", as in `fun(a, b): string`.
local function split_type(text)
  local at = 1
  while text:find("^%S", at) do
    at = text:match("^%b()()", at) or text:match("^%b{}()", at) or text:match("^%b<>()", at)
      or text:match('^%b""()', at) or text:match("^[:,] ()", at) or at + 1
  end
  return text:sub(1, at - 1), text:match("^%s*(.*)", at)
end

local function parse_named(text)
  local name, optional, rest = text:match "^([^%s?]*)(%??)%s*(.*)"
  local type, description = split_type(rest)
  type = type:gsub(', %[string%]: "unknown option"', "")
  return { name = name, type = type, text = description, optional = optional == "?" }
end

local function parse_return(text)
  local type, rest = split_type(text)
  local name, description = rest:match "^([^%s#]*)[%s#]*(.*)"
  return { name = name, type = type, text = description, optional = false }
end

local ITEM_TAGS = {
  param = { list = "params", parse = parse_named },
  field = { list = "fields", parse = parse_named },
  ["return"] = { list = "returns", parse = parse_return },
}

-- Parses one documentation comment. Appends a doc.Entry to `entries` for each public function or
-- type that it names.
local function parse_block(lines, entries)
  local block, description, names, item = { params = {}, returns = {}, fields = {} }, {}, {}, nil
  for _, line in ipairs(lines) do
    local tag, rest = line:match "^@(%a+)%s*(.*)"
    if tag then item = nil end
    if ITEM_TAGS[tag] then
      item = ITEM_TAGS[tag].parse(rest)
      local is_hidden = tag == "field"
        and (item.name == "private" or item.name == "package" or item.name == "[string]")
      if not is_hidden then table.insert(block[ITEM_TAGS[tag].list], item) end
    elseif tag == "api" then
      block.kind, names[#names + 1] = "function", rest
    elseif tag == "overload" then
      block.overload = rest
    elseif (tag == "class" or tag == "alias") and rest:find "^neap%." then
      block.kind, names[#names + 1] = "type", rest:match "^[%w_.]+"
      block.base = rest:match(tag == "class" and "^[%w_.]+%s*:%s*(neap%.%w+)" or "^%S+%s+(.+)")
    elseif line:find '^| %b"" # ' then -- A value of an alias, with its meaning.
      description[#description + 1] = line:gsub('^| (%b"") #', "- `%1`:")
    elseif line:find "^|" and block.base then
      block.base = block.base .. line:gsub("^| ", "|")
    elseif item then
      item.text = (item.text .. " " .. line:match "^%s*(.*)"):match "^ ?(.*)"
    elseif not tag then
      description[#description + 1] = line:match "^ ?(.*)"
    end
  end
  local text = table.concat(description, "\n"):gsub("%s+$", "")
  for _, name in ipairs(names) do
    entries[#entries + 1] = { kind = block.kind, name = name, text = text, base = block.base,
      params = block.params, returns = block.returns, fields = block.fields,
      overload = block.overload }
  end
end

--- Extracts the public functions and types from Lua source.
---@param source string
---@return doc.Entry[] entries in source order
function annotations.parse(source)
  local entries, block = {}, {}
  for line in (source .. "\n\n"):gmatch "([^\n]*)\n" do
    local comment = line:match "^%s*%-%-%-(.*)"
    if comment and not comment:find "^%-" then
      block[#block + 1] = comment
    elseif block[1] then
      parse_block(block, entries)
      block = {}
    end
  end
  return entries
end

return annotations
