-- The public Lua API, as help text and as the Markdown reference (lua/API.md).
--
-- The entries are parsed from the documentation comments of the installed modules on first use,
-- so help always describes the code that is running. See annotations.lua for the syntax.

local annotations = require "neap.doc.annotations"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"

local api = {}

-- The sections of lua/API.md. Each has a title and the prefixes of the functions that it contains,
-- such as "sim" for sim:run.
local SECTIONS = {
  { title = "The neap module", "neap" },
  { title = "Inside another program", "run", "nginx", "member" },
  { title = "Channels", "channel", "handle" },
  { title = "Inspecting and reconfiguring a stack", "stack" },
  { title = "Replicated maps", "eventual_map" },
  { title = "Consensus", "replica", "linearizable_map", "lock", "election" },
  { title = "Stack files", "stackfile" },
  { title = "Writing a layer", "layer", "self", "batch", "timer", "receipts", "byte_counter" },
  { title = "Stores", "store" },
  { title = "Simulation", "sim", "trace" },
  { title = "Scenarios and replay", "scenario", "replay", "player" },
  { title = "Histories and linearizability", "history", "operation" },
  { title = "Diagnostics", "why", "remote" },
}

local entries, types -- Cache of the parsed documentation: a list of doc.Entry, and types by name.

--- Returns all public functions and types, in source order.
---@return doc.Entry[]
function api.entries()
  if entries then return entries end
  local found = {}
  types = {}
  for _, path in ipairs(fs.find(errors.source_prefix:sub(2, -2), "%.lua$")) do
    for _, entry in ipairs(annotations.parse(assert(fs.read_file(path)))) do
      found[#found + 1] = entry
      if entry.kind == "type" then types[entry.name] = entry end
    end
  end
  entries = found
  return entries
end

local function short_name(entry) return entry.name:match "[%w_]*$" end

local function signature(entry)
  if entry.kind == "type" then return entry.name end
  local names = {}
  for index, param in ipairs(entry.params) do
    names[index] = param.optional and "[" .. param.name .. "]" or param.name
  end
  return ("%s(%s)"):format(entry.name:gsub("^stackfile%.", ""), table.concat(names, ", "))
end

-- ---- Help text ----------------------------------------------------------------------------------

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
  local lines = { signature(entry) .. (entry.base and ": " .. entry.base or "") }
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
  local function has_field(entry)
    for _, field in ipairs(entry.fields) do
      if field.name == short then return true end
    end
  end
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

-- ---- Markdown -----------------------------------------------------------------------------------

-- Returns the anchor that GitHub generates for a heading.
local function anchor(heading)
  return "#" .. heading:lower():gsub("[^%w_ -]", ""):gsub(" ", "-")
end

local function type_markdown(type)
  local target = types[type:match "neap%.%w+"]
  return target and ("[`%s`](%s)"):format(type, anchor(target.name)) or "`" .. type .. "`"
end

local function add_entry(out, entry)
  local function add_items(heading, items)
    local lines = {}
    for index, item in ipairs(items) do
      lines[index] = "- " .. item_text { name = item.name:gsub(".+", "`%0`"), text = item.text,
        type = type_markdown(item.type) .. (item.optional and ", optional" or "") }
    end
    if lines[1] then out[#out + 1] = heading .. "\n\n" .. table.concat(lines, "\n") end
  end
  out[#out + 1] = ("### `%s`\n\n%s"):format(signature(entry), entry.text)
  if entry.base then out[#out + 1] = "Based on " .. type_markdown(entry.base) .. "." end
  add_items("Parameters:", entry.params)
  add_items("Returns:", entry.returns)
  add_items("Fields:", entry.fields)
end

--- Generates the body of lua/API.md.
---@return string
function api.markdown()
  local by_prefix, contents, out = {}, {}, {}
  for _, entry in ipairs(api.entries()) do
    if entry.kind == "function" then
      local prefix = entry.name:match "^[%w_]+"
      by_prefix[prefix] = by_prefix[prefix] or {}
      table.insert(by_prefix[prefix], entry)
    end
  end
  local function add_heading(title)
    contents[#contents + 1] = ("- [%s](%s)"):format(title, anchor(title))
    out[#out + 1] = "## " .. title
  end
  local function add_functions(prefixes)
    for _, prefix in ipairs(prefixes) do
      local functions = by_prefix[prefix] or {}
      table.sort(functions, function(a, b) return a.name < b.name end)
      for _, entry in ipairs(functions) do add_entry(out, entry) end
      by_prefix[prefix] = nil
    end
  end
  for _, section in ipairs(SECTIONS) do
    add_heading(section.title)
    add_functions(section)
  end
  if next(by_prefix) then
    add_heading "Other functions"
    add_functions(keys.sorted(by_prefix))
  end
  add_heading "Types"
  for _, name in ipairs(keys.sorted(types)) do add_entry(out, types[name]) end
  return table.concat(contents, "\n") .. "\n\n" .. table.concat(out, "\n\n")
end

return api
