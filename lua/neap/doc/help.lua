-- Help texts for `neap help` and the REPL.
--
-- A topic can name a layer, a guarantee, a stack, an attribute, an operation or a part of the Lua
-- API. Everything with that name is shown. If nothing has the name, it may be that of an event.
-- Otherwise the text of the API documentation is searched.

local api = require "neap.doc.api"
local attribute = require "neap.runtime.attribute"
local events = require "neap.runtime.events"
local format = require "neap.base.format"
local loader = require "neap.stack.loader"
local reference = require "neap.doc.reference"
local stack = require "neap.stack"
local suggest = require "neap.base.suggest"

local help = {}

local function all_layers()
  local layers = {}
  for index, name in ipairs(reference.layer_names()) do layers[index] = reference.layer(name) end
  return layers
end

local function parameter_rows(attrs)
  local rows = {}
  for index, attr in ipairs(attrs) do
    local live = attr.live == "no" and "" or ("[live: %s]"):format(attr.live)
    rows[index] = { attr.name, ("%s (%s)"):format(attr.default, attr.range), live, attr.doc }
  end
  return rows
end

local function describe_layer(layer, width)
  local lines, metrics, operations = { ("%s - %s"):format(layer.name, layer.doc) }, {}, {}
  local function add_section(title, rows)
    if rows[1] then lines[#lines + 1] = ("\n%s:\n%s"):format(title, format.columns(rows, width)) end
  end
  for _, relation in ipairs(reference.RELATIONS) do
    local guarantees = reference.format_guarantees(layer[relation.field])
    if guarantees ~= "" then lines[#lines + 1] = relation.label .. ": " .. guarantees end
  end
  for _, attr in ipairs(layer.attrs) do
    if attr.kind ~= "param" then table.insert(metrics, { attr.name, attr.kind, attr.doc }) end
  end
  for index, op in ipairs(layer.ops) do operations[index] = { op.name .. "()", op.doc } end
  local common, advanced = reference.parameters(layer)
  add_section("Common parameters", parameter_rows(common))
  add_section(common[1] and "Advanced parameters" or "Parameters", parameter_rows(advanced))
  add_section("Metrics", metrics)
  add_section("Operations", operations)
  return table.concat(lines, "\n")
end

local function describe_attribute(layer, attr)
  local title = ("%s.%s - %s"):format(layer.name, attr.name, attr.doc)
  if attr.kind ~= "param" then
    local unit = attr.unit ~= "" and ", in " .. attr.unit or ""
    return ("%s\nRead-only %s%s."):format(title, attr.kind, unit)
  end
  local live = attr.live == "no" and "Cannot be changed at run time."
    or ("Can be changed at run time (%s)."):format(attribute.TAKES_EFFECT[attr.live])
  return ("%s\nDefault: %s. Values: %s.\n%s"):format(title,
    attr.default == "" and "empty" or attr.default, attr.range, live)
end

-- Returns the help text of the layer's attribute or operation called `name`, or nil if none exists.
local function describe_member(layer, name)
  for _, attr in ipairs(layer.attrs) do
    if attr.name == name then return describe_attribute(layer, attr) end
  end
  for _, op in ipairs(layer.ops) do
    if op.name == name then return ("%s.%s() - %s"):format(layer.name, op.name, op.doc) end
  end
end

local function describe_guarantee(guarantee, layers)
  local lines = { ("%s - %s"):format(guarantee.name, guarantee.doc) }
  for _, relation in ipairs(reference.RELATIONS) do
    local names = {}
    for _, layer in ipairs(layers) do
      if reference.has_guarantee(layer[relation.field], guarantee.name) then
        names[#names + 1] = layer.name
      end
    end
    if relation.field == "provides" and #names == 0 then names[1] = "no layer" end
    if #names > 0 then lines[#lines + 1] = relation.inverse .. ": " .. table.concat(names, " ") end
  end
  if guarantee.checker then lines[#lines + 1] = "Checked by: " .. guarantee.checker end
  return table.concat(lines, "\n")
end

-- Returns the help text of a shipped stack or a stack file, or nil if it is unknown or invalid. A
-- file in ./stacks must not run merely because it has the name of a topic.
local function describe_stack(name)
  if not loader.is_shipped(name) and loader.path(name) ~= name then return nil end
  local problems, description = stack.problems(name)
  if #problems > 0 then return nil end
  local layers = {}
  for index, layer in ipairs(description.layers) do layers[index] = layer.name end
  return ("stack %s - %s\nLayers: %s\n`neap show %s` prints all its parameters."):format(name,
    description.summary, table.concat(layers, " "), name)
end

-- Returns the help text of the event `name`, or nil if it is unknown.
local function describe_event(name, width)
  local event, rows = events.describe(name), {}
  if not event then return nil end
  for _, field in ipairs(event.fields) do
    local role = field.result and ", result" or field.optional and ", optional" or ""
    table.insert(rows, { field.name, field.type .. role, field.doc })
  end
  return ("event %s - %s\nDirection: %s%s.%s"):format(name, event.doc, event.direction,
    event.query and " (query)" or "", rows[1] and "\n\n" .. format.columns(rows, width) or "")
end

local function overview(width)
  local function list(items)
    local rows = {}
    for index, item in ipairs(items) do rows[index] = { item.name, item.doc } end
    return format.columns(rows, width)
  end
  local common = {}
  for index, param in ipairs(reference.common_parameters(reference.layer_names())) do
    common[index] = { param.layer .. "." .. param.name, param.default, param.summary }
  end
  return table.concat({
    "Common parameters (neap help LAYER.PARAMETER):", format.columns(common, width),
    "Layers (neap help LAYER, neap help LAYER.ATTRIBUTE):", list(all_layers()),
    "Guarantees:", list(reference.guarantees()),
    "For a Lua function, give its name, as in `neap help send`. lua/API.md lists them all.",
  }, "\n\n")
end

-- Appends the `name` of each item to `names`, and returns `names`.
local function add_names(names, items)
  for _, item in ipairs(items) do names[#names + 1] = item.name end
  return names
end

local function describe_topic(topic, width, names_only, other_topics)
  local prefix, name = topic:match "^([%w_]+)[.:]([%w_]+)$"
  local owner = prefix and reference.layer(prefix)
  if owner then
    local text = describe_member(owner, name)
    if text then return text end
    return nil, ("layer %s has no attribute or operation '%s'%s"):format(prefix, name,
      suggest.nearest(name, add_names(add_names({}, owner.attrs), owner.ops)))
  end
  name = name or topic
  local named_layer = reference.layer(topic)
  local texts, layers, guarantees = {}, all_layers(), reference.guarantees()
  local function add(text) texts[#texts + 1] = text end
  if named_layer then add(describe_layer(named_layer, width)) end
  for _, guarantee in ipairs(guarantees) do
    if guarantee.name == topic then add(describe_guarantee(guarantee, layers)) end
  end
  add(describe_stack(topic))
  for _, layer in ipairs(layers) do add(describe_member(layer, topic)) end
  add(api.describe(topic, width))
  if #texts == 0 then add(describe_event(topic, width)) end
  if #texts == 0 and not names_only then add(api.search(name, width)) end
  if #texts > 0 then return table.concat(texts, "\n\n") end
  local known = add_names(add_names({}, layers), guarantees)
  for _, function_name in ipairs(api.names()) do known[#known + 1] = function_name end
  for _, other in ipairs(other_topics or {}) do known[#known + 1] = other end
  return nil, ("no help for '%s'%s"):format(topic, suggest.nearest(name, known))
end

--- Returns the help text for a topic, such as "nakack", "stable.interval" or "channel:send".
---@param topic? string nil for an overview
---@param width integer maximum line length
---@param names_only? boolean do not fall back to searching the text of the API documentation
---@param other_topics? string[] further names to suggest for a misspelled topic
---@return string? text
---@return string? error if the topic is unknown
function help.text(topic, width, names_only, other_topics)
  if not topic then return overview(width) end
  local text, err = describe_topic(topic, width, names_only, other_topics)
  return text and format.wrap(text, width, "  "), err
end

return help
