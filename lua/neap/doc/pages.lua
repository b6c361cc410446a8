-- The generated Markdown pages. Paths are relative to the root of the source tree, which must be
-- the working directory.

local api = require "neap.doc.api"
local attribute = require "neap.runtime.attribute"
local c_api = require "neap.doc.c_api"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local reference = require "neap.doc.reference"
local stack = require "neap.stack"

local pages = {}

local function code(text) return text == "" and "" or "`" .. text .. "`" end

-- Appends a Markdown table to a list of paragraphs, unless it has no rows.
local function add_table(out, headings, rows)
  if #rows == 0 then return end
  local function line(row)
    local cells = {}
    for index, text in ipairs(row) do cells[index] = text:gsub("|", "\\|"):gsub("\n", " ") end
    return "| " .. table.concat(cells, " | ") .. " |"
  end
  local lines = { line(headings), ("|---"):rep(#headings) .. "|" }
  for _, row in ipairs(rows) do lines[#lines + 1] = line(row) end
  out[#out + 1] = table.concat(lines, "\n")
end

-- Returns the comment at the top of a C or Lua file, without the comment markers.
local function file_comment(source)
  local comment = source:match "^/%*%s*(.-)%s*%*/"
  if comment then return (comment:gsub("\n %* ?", "\n")) end
  return (source:match("^%-%- ?(.-)\n\n"):gsub("\n%-%- ?", "\n"))
end

-- Returns the events that a C layer's source mentions, which are those it sends or handles.
local function event_names(name, path)
  local declarations = assert(fs.read_file "csrc/core/events.def"):lower()
  local directory, found = path:match("^(.*/" .. name .. ")/"), {}
  for _, file in ipairs(directory and fs.find(directory, "%.c$") or { path }) do
    for event in fs.read_file(file):lower():gmatch "neap_event[_(]%s*([%l_]+)" do
      if declarations:find("\n[%l_]+%(%s*" .. event .. ",") then found[code(event)] = true end
    end
  end
  return keys.sorted(found)
end

local function add_members(out, layer)
  local params, metrics, operations = {}, {}, {}
  for _, attr in ipairs(layer.attrs) do
    if attr.kind == "param" then
      params[#params + 1] = { code(attr.name), code(attr.default), attr.range, attr.live, attr.doc }
    else
      metrics[#metrics + 1] = { code(attr.name), attr.kind, attr.unit, attr.doc }
    end
  end
  for index, op in ipairs(layer.ops) do operations[index] = { code(op.name .. "()"), op.doc } end
  add_table(out, { "Parameter", "Default", "Values", "Live", "Description" }, params)
  add_table(out, { "Metric", "Kind", "Unit", "Description" }, metrics)
  add_table(out, { "Operation", "Description" }, operations)
end

local function add_layer(out, layer, path)
  local facts = {}
  local function add_fact(label, text)
    if text ~= "" then facts[#facts + 1] = ("- %s: %s"):format(label, text) end
  end
  local function link(file) return file and ("[`%s`](../../%s)"):format(file, file) or "" end
  for _, relation in ipairs(reference.RELATIONS) do
    add_fact(relation.label, reference.format_guarantees(layer[relation.field]))
  end
  add_fact("Events", table.concat(event_names(layer.name, path), ", "))
  add_fact("Source", link(path))
  add_fact("Tests", link(fs.find("spec/layers", "^" .. layer.name .. "_spec%.lua$")[1]))
  out[#out + 1] = ("## %s\n\n%s\n\n%s\n\n```text\n%s\n```"):format(layer.name, layer.doc,
    table.concat(facts, "\n"), file_comment(fs.read_file(path)))
  add_members(out, layer)
end

local function layer_reference()
  local sources = {} -- By layer name. Layers that were defined at run time have no entry.
  for _, name in ipairs(reference.layer_names()) do
    sources[name] = fs.find("csrc/layers", "^" .. name .. "%.c$")[1]
  end
  for _, path in ipairs(fs.find("lua/neap/layers", "%.lua$")) do
    sources[path:match "([%w_]+)%.lua$"] = path
  end
  local out, names, index, guarantees, modes = {}, keys.sorted(sources), {}, {}, {}
  for n, name in ipairs(names) do
    index[n] = { ("[%s](#%s)"):format(name, name), reference.layer(name).doc }
  end
  for n, guarantee in ipairs(reference.guarantees()) do
    guarantees[n] = { code(guarantee.name), guarantee.doc }
  end
  for n, mode in ipairs(keys.sorted(attribute.TAKES_EFFECT)) do
    modes[n] = { mode, attribute.TAKES_EFFECT[mode] }
  end
  add_table(out, { "Layer", "Description" }, index)
  out[#out + 1] = "Layers declare which of these guarantees they require, provide and break:"
  add_table(out, { "Guarantee", "Meaning" }, guarantees)
  out[#out + 1] = "The column Live says how a parameter can be changed while the stack is running:"
  add_table(out, { "Live", "New value" }, modes)
  for _, name in ipairs(names) do add_layer(out, reference.layer(name), sources[name]) end
  return table.concat(out, "\n\n")
end

local function stack_list()
  local out, rows = { "`neap show NAME` prints all parameters of a stack." }, {}
  for index, path in ipairs(fs.find("stacks", "%.lua$")) do
    local problems, description = stack.problems(path)
    if #problems > 0 then error(problems[1], 0) end
    local layers = {}
    for n, layer in ipairs(description.layers) do layers[n] = layer.name end
    rows[index] = { code(path:match "([^/]*)%.lua$"), description.sentence,
      table.concat(layers, " ") }
  end
  add_table(out, { "Stack", "Description", "Layers, from top to bottom" }, rows)
  return table.concat(out, "\n\n")
end

local function page(path, title, source, body)
  return { path = path,
    text = ("# %s\n\nGenerated by `neap doc` from %s. Do not edit.\n\n%s\n")
      :format(title, source, body) }
end

--- Generates all pages. Raises an error if a shipped stack is invalid.
---@return { path: string, text: string }[]
function pages.generate()
  return {
    page("csrc/API.md", "C API reference", "the comments in `neap.h`",
      c_api.markdown(assert(fs.read_file "csrc/neap.h"))),
    page("csrc/layers/REFERENCE.md", "Layer reference",
      "the layers' declarations and file comments", layer_reference()),
    page("lua/API.md", "Lua API reference", "the comments in `lua/neap/`", api.markdown()),
    page("stacks/README.md", "Stacks", "the stack files", stack_list()),
  }
end

return pages
