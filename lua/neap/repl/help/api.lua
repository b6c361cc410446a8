-- The public Lua API, as help text.
--
-- The entries are parsed from the documentation comments of the installed modules on first use,
-- so help always describes the code that is running. See annotations.lua for the syntax.

local annotations = require "neap.repl.help.annotations"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local time_slice = require "neap.base.time_slice"

local api = {}

local entries, types -- Cache of the parsed documentation: a list of doc.Entry, and types by name.

--- Returns all public functions and types, in source order.
---@return doc.Entry[]
function api.entries()
  if entries then return entries end
  local found, found_types = {}, {}
  for _, path in ipairs(fs.find(errors.source_prefix:sub(2, -2), "%.lua$")) do
    time_slice.pause()
    for _, entry in ipairs(annotations.parse(assert(fs.read_file(path)))) do
      found[#found + 1] = entry
      if entry.kind == "type" then found_types[entry.name] = entry end
    end
  end
  entries, types = found, found_types
  return entries
end

local function short_name(entry) return entry.name:match "[%w_]*$" end

--- Returns the heading of an entry, such as "sim:run([duration])".
---@param entry doc.Entry
---@return string
function api.signature(entry)
  if entry.kind == "type" then return entry.name end
  local names = {}
  for index, param in ipairs(entry.params) do
    names[index] = param.optional and "[" .. param.name .. "]" or param.name
  end
  return ("%s(%s)"):format(entry.name:gsub("^stackfile%.", ""), table.concat(names, ", "))
end

-- Joins the lines of each paragraph so that it can be wrapped again. Examples, list items and
-- table rows keep their own lines.
local function unwrap(text)
  local lines = {}
  for line in (text .. "\n"):gmatch "([^\n]*)\n" do
    local previous = lines[#lines] or ""
    if previous:find "^[^%s|]" and line:find "^ ? ?[^%s|*-]" then
      lines[#lines] = previous .. " " .. line:match "%S.*"
    else
      lines[#lines + 1] = line
    end
  end
  return lines
end

local function item_text(item)
  local label = item.name == "" and item.type or ("%s (%s)"):format(item.name, item.type)
  return item.text == "" and label or label .. ": " .. item.text
end

local function entry_text(entry, width)
  local lines = { api.signature(entry) .. (entry.base and ": " .. entry.base or "") }
  local function add_item(item, indent)
    lines[#lines + 1] = format.wrap(indent .. item_text(item), width, indent .. "    ")
  end
  local function add_items(heading, items)
    if items[1] then lines[#lines + 1] = "  " .. heading end
    for _, item in ipairs(items) do
      add_item(item, "    ")
      -- If a parameter is an options table, list its fields beneath it.
      local options = items == entry.params and types[item.type:match "neap%.%w+Options"]
      for _, field in ipairs(options and options.fields or {}) do add_item(field, "      ") end
    end
  end
  for _, line in ipairs(unwrap(entry.text)) do
    lines[#lines + 1] = line == "" and "" or format.wrap("  " .. line, width, "  ")
  end
  add_items("Parameters:", entry.params)
  add_items("Returns:", entry.returns)
  add_items("Fields:", entry.fields)
  return table.concat(lines, "\n")
end

-- Returns the help text of every function and type that `matches` accepts, or nil if there is none.
local function describe_all(matches, width)
  local texts = {}
  for _, entry in ipairs(api.entries()) do
    if matches(entry) then texts[#texts + 1] = entry_text(entry, width) end
  end
  return texts[1] and table.concat(texts, "\n\n")
end

--- Returns the help text of the functions and types called `name`. Without an exact match, the part
--- before "." or ":" is ignored, so "send" and "ann:send" both find "channel:send". Failing that,
--- a name such as "msg.body" finds the types that have this field.
---@param name string
---@param width integer maximum line length
---@return string? text
function api.describe(name, width)
  local short = name:match("[%w_]*$"):lower()
  local function has_field(entry) return keys.find_named(entry.fields, short) ~= nil end
  local function is_exact(entry) return entry.name == name end
  local function is_same(entry) return entry.name:lower() == name:lower() end
  local function has_short_name(entry) return short_name(entry):lower() == short end
  local function is_method(entry)
    local has_own_name = entry.name:find "^self:" or entry.name:find "^member:"
    return has_short_name(entry) and not has_own_name
  end
  return name:find "[.:]" and (describe_all(is_exact, width) or describe_all(is_same, width))
    or name:find ":" and describe_all(is_method, width)
    or describe_all(has_short_name, width)
    or name:find "%." and describe_all(has_field, width) or nil
end

--- Returns the help text of each function and type, unwrapped, for a text search.
---@return { name: string, doc: string }[]
function api.texts()
  local texts = {}
  for _, entry in ipairs(api.entries()) do
    time_slice.pause()
    -- Skip the *Options types: their fields are shown with the function that takes them.
    if not entry.name:find "Options$" then
      table.insert(texts, { name = entry.name, doc = entry_text(entry, math.huge) })
    end
  end
  return texts
end

--- Returns the unqualified names of all public functions, such as "send" for channel:send.
---@return string[] names sorted, without duplicates
function api.names()
  local names = {}
  for _, entry in ipairs(api.entries()) do
    if entry.kind == "function" then names[short_name(entry)] = true end
  end
  return keys.sorted(names)
end

return api
