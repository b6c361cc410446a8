-- Generates the Lua API reference (examples/reference/lua-api.md) from the entries that `neap help`
-- shows.

local api = require "neap.repl.help.api"
local keys = require "neap.base.keys"

local lua_api = {}

-- The sections of examples/reference/lua-api.md. Each has a title and the prefixes of the functions
-- that it contains, such as "sim" for sim:run.
local SECTIONS = {
  { title = "The neap module", "neap" },
  { title = "Inside another program", "run", "nginx", "member" },
  { title = "Channels", "channel", "handle" },
  { title = "Inspecting and reconfiguring a stack", "stack" },
  { title = "Replicated maps", "eventual_map", "linearizable_map" },
  { title = "Consensus", "replica", "lock", "election" },
  { title = "Stack files", "stackfile" },
  { title = "Writing a layer", "layer", "self", "batch", "timer", "receipts", "byte_counter" },
  { title = "Stores", "store" },
  { title = "Simulation", "sim", "trace" },
  { title = "Scenarios and replay", "scenario", "replay", "player" },
  { title = "Histories and linearizability", "history", "operation" },
  { title = "Diagnostics", "why", "remote" },
}

local types = {} -- by name
for _, entry in ipairs(api.entries()) do
  if entry.kind == "type" then types[entry.name] = entry end
end

-- Returns the anchor that GitHub generates for a heading.
local function anchor(heading)
  return "#" .. heading:lower():gsub("[^%w_ -]", ""):gsub(" ", "-")
end

local function type_markdown(type)
  local target = types[type:match "neap%.%w+"]
  return target and ("[`%s`](%s)"):format(type, anchor(target.name)) or "`" .. type .. "`"
end

local function item_markdown(item)
  local type = type_markdown(item.type) .. (item.optional and ", optional" or "")
  local label = item.name == "" and type or ("`%s` (%s)"):format(item.name, type)
  return "- " .. label .. (item.text == "" and "" or ": " .. item.text)
end

local function add_entry(out, entry)
  local function add_items(heading, items)
    local lines = {}
    for index, item in ipairs(items) do lines[index] = item_markdown(item) end
    if lines[1] then out[#out + 1] = heading .. "\n\n" .. table.concat(lines, "\n") end
  end
  out[#out + 1] = ("### `%s`\n\n%s"):format(api.signature(entry), entry.text)
  if entry.base then out[#out + 1] = "Based on " .. type_markdown(entry.base) .. "." end
  add_items("Parameters:", entry.params)
  add_items("Returns:", entry.returns)
  add_items("Fields:", entry.fields)
end

--- Generates the body of examples/reference/lua-api.md.
---@return string
function lua_api.markdown()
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

return lua_api
