-- Help texts for `neap help` and the REPL.
--
-- A topic can name a layer, a guarantee, a stack, an attribute, an operation or a part of the Lua
-- API, in any case. Everything with that name is shown. If nothing has the name, it may be that of
-- an event, a message type or something in JGroups. Otherwise the documentation is searched.

local api = require "neap.repl.help.api"
local attribute = require "neap.runtime.attribute"
local events = require "neap.runtime.events"
local format = require "neap.base.format"
local jgroups = require "neap.repl.help.jgroups"
local keys = require "neap.base.keys"
local loader = require "neap.stack.loader"
local reference = require "neap.stack.reference"
local stack = require "neap.stack"
local suggest = require "neap.base.suggest"

local help = {}

local MAX_LINES = 22 -- A screen of 24 lines also has to hold an introduction and the next prompt.

local function fits_screen(text, width)
  return select(2, format.wrap(text, width, "  "):gsub("\n", "")) < MAX_LINES
end

local function join(texts) return texts[1] and table.concat(texts, "\n\n") end

-- Throughout this file, `running` has the classes to describe instead of the registered ones.
local function layer_named(name, running)
  return reference.layer(name, running and running[name])
end

local function all_layers(running)
  local layers = {}
  for index, name in ipairs(reference.layer_names()) do
    layers[index] = layer_named(name, running)
  end
  return layers
end

local function title_of(layer)
  return ("%s - %s%s"):format(layer.name, layer.doc,
    layer.variant and ("\n(%s)"):format(layer.variant) or "")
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
  local lines, metrics, operations = { title_of(layer) }, {}, {}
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

-- Lists the parameters to show first: the common ones and the switches of `mechanism`, if given.
-- If there are none, it lists all.
local function main_parameters(layer, mechanism)
  local main, advanced = reference.parameters(layer)
  local is_switch = keys.set(mechanism and mechanism.params or {})
  for _, attr in ipairs(advanced) do
    if is_switch[attr.name] then table.insert(main, attr) end
  end
  return main[1] and main or advanced
end

-- Describes a layer on one screen.
local function summarize_layer(layer, width)
  local whole = describe_layer(layer, width)
  if fits_screen(whole, width) then return whole end
  local head, protocols = { title_of(layer) }, jgroups.protocols_of(layer.name)
  if layer.provides ~= "" then
    table.insert(head, "Provides: " .. reference.format_guarantees(layer.provides))
  end
  if protocols[1] then table.insert(head, "In JGroups: " .. table.concat(protocols, ", ")) end
  local topics, own_mechanism = {
    { layer.name .. ".all", "all parameters, metrics, operations and requirements" },
    { layer.name .. ".NAME", "one parameter, metric or operation" },
  }, nil
  for _, mechanism in ipairs(jgroups.MECHANISMS) do
    if mechanism.layer == layer.name then own_mechanism = mechanism end
    if mechanism.layer == layer.name or mechanism.replaces == layer.name then
      table.insert(topics, { mechanism.issue, (mechanism.title:gsub("^%u", string.lower)) })
    end
  end
  local text, heading = table.concat(head, "\n"), "\n\nMain parameters:"
  local foot = "\n\nFurther help topics:\n" .. format.columns(topics, width)
  for _, attr in ipairs(main_parameters(layer, own_mechanism)) do
    local entry = ("%s\n  %s = %s (%s)%s\n%s"):format(heading, attr.name,
      attr.default == "" and '""' or attr.default, attr.range,
      attr.live == "no" and "" or " [live]",
      format.wrap("      " .. reference.summary(attr), width, "      "))
    if not fits_screen(text .. entry .. foot, width) then break end
    text, heading = text .. entry, ""
  end
  return text .. foot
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
    if attr.name:lower() == name then return describe_attribute(layer, attr) end
  end
  for _, op in ipairs(layer.ops) do
    if op.name:lower() == name then
      return ("%s.%s() - %s"):format(layer.name, op.name, op.doc)
    end
  end
end

local function describe_guarantee(guarantee, layers, width)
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
  if guarantee.duties[1] then lines[#lines + 1] = "Duties of a provider:" end
  for _, duty in ipairs(guarantee.duties) do
    lines[#lines + 1] = format.wrap("  - " .. duty, width, "    ")
  end
  return table.concat(lines, "\n")
end

-- Returns the help text of a shipped stack or a stack file, or nil if it is unknown or invalid. A
-- file in ./stacks must not run merely because it has the name of a topic.
local function describe_stack(name)
  if not loader.is_shipped(name) and loader.path(name) ~= name then return nil end
  local problems, description = stack.problems(name)
  if #problems > 0 then return nil end
  local layers = keys.pluck(description.layers, "name")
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

-- ---- JGroups ------------------------------------------------------------------------------------

local function describe_mechanism(mechanism)
  local texts = { ("%s - %s. %s"):format(mechanism.issue, mechanism.title, mechanism.text) }
  texts[2] = describe_member(reference.layer(mechanism.layer), mechanism.params[1])
  texts[3] = ("A REPL session shows the problem and the cure: see %s in %s, in Neap's source.")
    :format(mechanism.issue, jgroups.GUIDE)
  return join(texts)
end

local function describe_issue(issue)
  local known = {}
  for index, mechanism in ipairs(jgroups.MECHANISMS) do
    if mechanism.issue == issue then return describe_mechanism(mechanism) end
    known[index] = mechanism.issue
  end
  return nil, ("no help for '%s'; there is help for %s"):format(issue, table.concat(known, ", "))
end

-- Returns the help for the parameters that are called `name` only in JGroups, and a sentence about
-- the attributes of that name that have no parameter. Either may be nil, and so may `layer`.
local function describe_jgroups_attribute(name, layer)
  local texts, without = {}, {}
  for _, match in ipairs(jgroups.attribute(name, layer)) do
    if not match.param then
      table.insert(without, match.protocol)
    elseif match.param ~= name then
      local param = describe_member(reference.layer(match.layer), match.param)
      table.insert(texts, ("%s.%s of JGroups is %s.%s.\n%s"):format(match.protocol, name,
        match.layer, match.param, param))
    end
  end
  return join(texts), without[1] and ("%s is an attribute of %s in JGroups, which `neap import` "
    .. "does not convert to a parameter."):format(name, table.concat(without, ", "))
end

local function describe_message(name, layer)
  local layers, type_name, mechanism = jgroups.message(name, layer)
  if not layers[1] then return nil end
  local text = ('%s - A message of %s, called type = "%s" in traces and fault rules.')
    :format(name, table.concat(layers, ", "), type_name)
  return join { text, mechanism and describe_mechanism(mechanism) }
end

-- ---- Lists and search ---------------------------------------------------------------------------

-- Returns the list for the topic "layers", "guarantees", "parameters" or "errors", or else nil.
local function describe_list(topic, width)
  local rows = {}
  if topic == "errors" or topic == "error_codes" then return api.describe("ErrorCode", width) end
  if topic == "parameters" then
    for index, param in ipairs(reference.common_parameters(reference.layer_names())) do
      rows[index] = { param.layer .. "." .. param.name, param.default, param.summary }
    end
    return "Common parameters:\n" .. format.columns(rows, width)
  end
  local items = topic == "layers" and all_layers()
    or topic == "guarantees" and reference.guarantees()
  if not items then return nil end
  for index, item in ipairs(items) do rows[index] = { item.name, item.doc } end
  return ("All %s:\n%s"):format(topic, format.columns(rows, width))
end

local function overview(width)
  return format.columns({
    { "commands, layers", "lists; also parameters, guarantees and errors" },
    { "nakack, lan, send", "a layer, parameter, stack, command or function" },
    { "NAKACK2, ip_mcast", "a protocol, attribute, message or issue of JGroups" },
  }, width)
end

-- Returns at most `room` characters of `text`: the sentence at position `at`, or the part near it.
local function excerpt(text, at, room)
  local before = text:sub(1, at - 1):match "[^\n]*$":gsub("^.*%. ", ""):gsub("^ +", "")
  if #before > room / 2 then before = before:sub(-math.floor(room / 3)):gsub("^%S*", "...") end
  local line = before .. text:match("^[^\n]*", at)
  return #line <= room and line or line:sub(1, room - #" ..."):gsub(" %S*$", "") .. " ..."
end

-- Lists the topics whose text contains `words`, on one line each. Returns nil if there are none.
local function search(words, width)
  if not words:find "^%a" then return nil end
  local pattern = "%f[%w_]" .. words:gsub("%p", "%%%0") .. "%f[^%w_]"
  local lines = { ("Topics that mention '%s':"):format(words) }
  local function consider(prefix, items)
    for _, item in ipairs(items) do
      local doc = item.doc:lower()
      local at = doc:find(pattern .. " %(") or doc:find(pattern) -- Prefers an option's definition.
      if at and item.visibility ~= "hidden" then
        local label = ("  %-22s  "):format(prefix .. item.name)
        table.insert(lines, label .. excerpt(item.doc, at, width - #label))
      end
    end
  end
  local layers = all_layers()
  consider("", layers)
  consider("", api.texts())
  for _, layer in ipairs(layers) do
    consider(layer.name .. ".", layer.attrs)
    consider(layer.name .. ".", layer.ops)
  end
  if #lines > MAX_LINES then lines[MAX_LINES] = ("  and %d more"):format(#lines - MAX_LINES + 1) end
  return lines[2] and table.concat(lines, "\n", 1, math.min(#lines, MAX_LINES))
end

-- ---- Topics -------------------------------------------------------------------------------------

-- Appends the `name` of each item to `names`, and returns `names`.
local function add_names(names, items)
  for _, item in ipairs(items) do names[#names + 1] = item.name end
  return names
end

-- Returns the layer that has the name `name` in Neap or in JGroups, or nil.
local function find_layer(name, running)
  local layer = layer_named(name, running) or layer_named(name:lower(), running)
  if layer then return layer end
  local _, implementation = jgroups.protocol(name:lower())
  return implementation and reference.layer(implementation)
end

-- Describes the topic LAYER.NAME.
local function describe_part(layer, name, width)
  local renamed, not_converted = describe_jgroups_attribute(name, layer.name)
  local text = describe_member(layer, name) or name == "all" and describe_layer(layer, width)
    or renamed or not_converted or describe_message(name, layer.name)
  if text then return text end
  return nil, ("layer %s has no attribute or operation '%s'%s"):format(layer.name, name,
    suggest.nearest(name, add_names(add_names({}, layer.attrs), layer.ops)))
end

-- Describes everything in Neap that has a name. `topic` is as typed, and `name` is normalized.
local function describe_name(topic, name, width, running)
  local texts, layers = {}, all_layers(running)
  local function add(text) texts[#texts + 1] = text end
  local named_layer = layer_named(topic, running) or layer_named(name, running)
  if named_layer then add(summarize_layer(named_layer, width)) end
  add(describe_list(name, width))
  for _, guarantee in ipairs(reference.guarantees()) do
    if guarantee.name:lower() == name then add(describe_guarantee(guarantee, layers, width)) end
  end
  add(describe_stack(topic) or loader.is_shipped(name) and describe_stack(name) or nil)
  for _, layer in ipairs(layers) do add(describe_member(layer, name)) end
  add(describe_jgroups_attribute(name))
  add(api.describe(topic:gsub("[ -]", "_"), width))
  add(describe_event(name, width))
  return join(texts)
end

local function describe_topic(topic, width, names_only, other_topics, running)
  local issue = topic:lower():gsub("^jgrp[ _-]?", ""):match "^%d+$"
  if issue then return describe_issue("JGRP-" .. issue) end
  local name = jgroups.strip_package(topic:lower()):gsub("[ -]", "_")
  local prefix, part = topic:sub(-#name):match "^([%w_]+)[.:]([%w_.-]+)$"
  local owner = prefix and find_layer(prefix, running)
  if owner then return describe_part(owner, name:sub(-#part), width) end
  -- A protocol such as pbcast.STATE is not the guarantee or the stack of that name, and FD_SOCK is
  -- not the layer.
  local protocol, layer = jgroups.protocol(name)
  local is_java_class = #name < #topic and (not reference.layer(name) or protocol and not layer)
  local text = not is_java_class and describe_name(topic, name, width, running)
  if text or names_only then return text or nil end
  if layer then return protocol .. "\n" .. summarize_layer(reference.layer(layer), width) end
  local texts = { protocol }
  texts[#texts + 1] = select(2, describe_jgroups_attribute(name))
  texts[#texts + 1] = describe_message(name)
  texts[#texts + 1] = search((part or topic):lower(), width)
  if texts[1] then return join(texts) end
  local known = add_names(add_names({}, all_layers()), reference.guarantees())
  for _, function_name in ipairs(api.names()) do known[#known + 1] = function_name end
  for _, other in ipairs(other_topics or {}) do known[#known + 1] = other end
  local hint = suggest.typo(part or name, known)
  return nil, ("no help for '%s'%s"):format(topic,
    hint ~= "" and hint or '; the topics "commands" and "layers" list what there is')
end

--- Returns the help text for a topic, such as "nakack", "stable.interval" or "channel:send".
---@param topic? string nil for a table of the kinds of topic
---@param width integer maximum line length
---@param names_only? boolean consider only Neap's own names, and return no error
---@param other_topics? string[] further names to suggest for a misspelled topic
---@param running? table<string, LayerClass> the classes of a member's layers, by their names
---@return string? text
---@return string? error if the topic is unknown
function help.text(topic, width, names_only, other_topics, running)
  if not topic then return overview(width) end
  local text, err = describe_topic(topic, width, names_only, other_topics, running)
  return text and format.wrap(text, width, "  "), err
end

return help
