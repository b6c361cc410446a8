-- Converts a JGroups XML configuration to the source of a stack file.
--
-- Every protocol and attribute becomes a layer or parameter, is named in a comment, or is an error.
-- The result is validated like any stack, but problems are reported at the lines of the XML file.

local C = require "neap.base.cdef"
local classes = require "neap.stack.classes"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local protocols = require "neap.stack.jgroups.protocols"
local reference = require "neap.stack.reference"
local stack = require "neap.stack"
local suggest = require "neap.base.suggest"
local value = require "neap.stack.jgroups.value"
local wire_format = require "neap.wire.format"
local xml = require "neap.cli.import.xml"

local import = {}

local WIDTH = 100

local function wire_version(version)
  local major, minor, micro = version:match "^(%d+)%.(%d+)%.(%d+)$"
  return (major * 32 + minor) * 64 + micro
end

local OLDEST = wire_format.version(C.NEAP_OLDEST_VERSION)
local DEFAULT_VERSION = wire_format.version(C.NEAP_WIRE_VERSION)
local VERSIONS = ("Neap can join only JGroups 5, from %s on"):format(OLDEST)
local REMOVED = "%s: %s exists only in old versions of JGroups; " .. VERSIONS

local function default_of(layer_name, parameter)
  local attr = keys.find_named(reference.layer(layer_name).attrs, parameter)
  return attr and attr.default
end

-- ---- One protocol ----

--- The conversion of one XML element to a layer.
---@class import.Converter
---@field version string the JGroups version
---@field transport import.Converter that of the first element
local Converter = {}
Converter.__index = Converter

function Converter:fail(at, text, ...)
  table.insert(self.errors, ("%s: %s" .. text):format(at, self.name, ...))
end

--- Converts an attribute and marks it as handled.
---@param name string
---@param kind string as for value.read
---@param default? string|import.Value text in JGroups' syntax, or an expression
---@return import.Value? value the default if the attribute is absent or invalid
function Converter:read(name, kind, default)
  local attribute = xml.attribute(self.element, name)
  if type(default) == "string" then default = assert(value.read(default, kind)) end
  self.handled[name] = true
  if not attribute then return default end
  self.read_at = self.read_at or attribute.at
  local result, problem = value.read(attribute.text, kind, default)
  if not problem then return result end
  self:fail(attribute.at, ".%s: %s", name, problem)
  return default
end

--- Returns the text of an attribute, without marking it as handled.
---@param name string
---@return import.Value text empty if the attribute is absent or invalid
function Converter:text(name)
  local attribute, empty = xml.attribute(self.element, name), value.constant ""
  return attribute and value.read(attribute.text, "text", empty) or empty
end

--- Sets a parameter of the layer. Its errors are reported at the first attribute that has been
--- read since the previous call.
---@param name string
---@param expression import.Value
function Converter:set(name, expression)
  table.insert(self.settings,
    { name = name, value = expression, at = self.read_at or self.element.at })
  self.read_at = nil
end

local function convert_param(self, param)
  local name, kind, default = unpack(param, 1, 3)
  if param.since and wire_version(self.version) < wire_version(param.since) then
    default = param.old
  end
  if not (default or xml.attribute(self.element, name)) then return end
  if not default and not param.sample then
    local own = default_of(self.layer, param.as or name)
    default = value.constant(tonumber(own) or own)
  end
  local expression = self:read(name, kind, default)
  if expression and expression.default == nil then expression.default = param.sample end
  if expression then self:set(param.as or name, expression) end
end

-- Checks an attribute that Neap supports only with the value `expected`.
local function check_only_with(self, name, expected)
  local attribute = xml.attribute(self.element, name)
  if not attribute then return end
  local text = (value.default_text(attribute.text) or ""):lower()
  if text ~= "" and text ~= expected then
    self:fail(attribute.at, ": %s=\"%s\" is not supported", name, attribute.text)
  elseif attribute.text:find("${", 1, true) then
    table.insert(self.warnings, ('%s: warning: %s: %s="%s" is supported only if its value is "%s"')
      :format(attribute.at, self.name, name, attribute.text, expected))
  end
end

-- Divides the attributes that have not become parameters into `ignored` and `unknown`.
local function list_remaining(self, protocol)
  local known = { protocols.COMMON, protocol.ignored }
  for _, name in ipairs(keys.sorted(protocol.only_with or {})) do table.insert(known, name) end
  known = " " .. table.concat(known, " "):gsub("%s+", " ") .. " "
  for _, attribute in ipairs(self.element.attributes) do
    local name = attribute.name
    if known:find(" " .. name:gsub("%..*", ".*") .. " ", 1, true) or name:find "^xmlns" then
      table.insert(self.ignored, name)
    elseif name == "id" then
      self:fail(attribute.at, ": a custom protocol id is not supported")
    elseif not self.handled[name] then
      local candidates = keys.sorted(self.handled)
      for _, param in ipairs(protocol.params or {}) do table.insert(candidates, param[1]) end
      table.insert(self.unknown, name)
      table.insert(self.warnings, ("%s: warning: %s: unknown attribute '%s' is not imported%s")
        :format(attribute.at, self.name, name, suggest.nearest(name, candidates)))
    end
  end
end

local function convert_element(self)
  local protocol = protocols.SUPPORTED[self.name]
  if not protocol then
    local alternative = protocols.alternative(self.name)
    return self:fail(self.element.at, " is not supported%s", alternative
      and (" (Neap can join if all members use %s instead, and JGroups %s or later)")
        :format(alternative, OLDEST) or "")
  end
  if protocol.warning then
    table.insert(self.warnings,
      ("%s: warning: %s: %s"):format(self.element.at, self.name, protocol.warning))
  end
  self.layer = protocol.layer
  if not self.layer then return end
  if protocol.protocol then self:set("protocol", value.constant(protocol.protocol)) end
  if protocol.convert then protocol.convert(self) end
  for _, param in ipairs(protocol.params or {}) do convert_param(self, param) end
  for _, name in ipairs(keys.sorted(protocol.only_with or {})) do
    check_only_with(self, name, protocol.only_with[name])
  end
  for _, child in ipairs(self.element.children) do
    self:fail(child.at, ": the nested element <%s> is not supported", child.name)
  end
  list_remaining(self, protocol)
end

-- ---- The stack ----

-- Returns the converters that have a layer, from top to bottom. BARRIER sends nothing, so it can
-- move to where Neap needs it. So can RSVP, below a STATE_TRANSFER that it follows, because neither
-- handles the other's messages. `settings` is added because the other Neap members may have it.
local function layers_of(converters)
  local layers, barrier = {}, nil
  for _, converter in ipairs(converters) do
    if converter.layer == "barrier" and not barrier then
      barrier = converter
    elseif converter.layer then
      local is_late = converter.layer == "rsvp" and (layers[1] or {}).layer == "state_transfer"
      table.insert(layers, is_late and 2 or 1, converter)
    end
  end
  for index, gms in ipairs(layers) do
    if gms.layer == "gms" then
      if barrier then table.insert(layers, index, barrier) end
      table.insert(layers, index, { layer = "settings", element = gms.element, settings = {} })
      return layers
    end
  end
  if barrier then table.insert(layers, 1, barrier) end -- Validation reports that it needs gms.
  return layers
end

-- Returns a problem if there is a GMS but no layer that can make it exclude a member.
local function find_detection_problem(layers)
  local by_name = {}
  for _, converter in ipairs(layers) do by_name[converter.layer] = converter end
  local has_detection = by_name.fd_all or by_name.fd_sock and by_name.verify_suspect
  if has_detection or not by_name.gms then return nil end
  return ("%s: %s needs failure detection below it: FD_ALL3, or FD_SOCK2 with VERIFY_SUSPECT2")
    :format(by_name.gms.element.at, by_name.gms.name)
end

-- Returns the problems that the stack has if no environment variable is set.
local function validate(path, layers)
  local description = stack.describe(function(s) return s.stack "imported" { "" } end)
  description.at = path
  for index, converter in ipairs(layers) do
    local layer = stack.layer(classes.find(converter.layer), {})
    layer.at = converter.element.at
    for _, setting in ipairs(converter.settings) do
      if setting.value.default ~= nil then
        table.insert(layer.settings,
          { name = setting.name, value = setting.value.default, at = setting.at })
      end
    end
    description.layers[index] = layer
  end
  return (stack.problems(description))
end

-- ---- The cluster ----

local function series_of(version) return version:match "^%d+%.%d+" end

local function is_joinable(version)
  return version:find "^5%." and wire_version(version) >= C.NEAP_OLDEST_VERSION
end

-- Returns what a file says about its version, such as "5.4.8" or only "5.4", and where. The
-- attribute `version` counts for more than the name of the schema, which is seldom updated.
local function find_declared_version(config, warnings)
  local schema = xml.attribute(config, "xsi:schemaLocation")
  local series = (schema and schema.text or ""):lower():match "jgroups%-(%d+%.%d+)[.%d]*%.xsd"
  local attribute = xml.attribute(config, "version")
  if not attribute then return series, schema and schema.at end
  local text = (value.read(attribute.text, "text") or {}).default or ""
  local version = text:match "^%d+%.%d+%.%d+" or text:match "^%d+%.%d+"
  if not version then
    table.insert(warnings, ("%s: warning: cannot tell the version from '%s'; give the cluster's "
      .. "version with --jgroups"):format(attribute.at, attribute.text))
    return series, schema and schema.at
  end
  if series and series ~= series_of(version) then
    table.insert(warnings, ("%s: warning: the schema is that of JGroups %s, but the file declares "
      .. "%s, which counts"):format(schema.at, series, version))
  end
  return version, attribute.at
end

-- Returns the cluster's version, or nil and an error if that cannot be joined, whatever its
-- protocols. `version` is the one that the user has given, if any.
local function choose_version(config, elements, version, warnings)
  if version and not is_joinable(version) then
    return nil, ("a cluster that runs JGroups %s cannot be joined: %s"):format(version, VERSIONS)
  end
  for _, element in ipairs(elements) do
    local name = xml.protocol_name(element.name)
    if protocols.REMOVED[name] then return nil, REMOVED:format(element.at, element.name) end
    for _, attribute in ipairs(element.attributes) do
      if protocols.is_removed(name, attribute.name) then
        return nil, REMOVED:format(attribute.at, name .. "." .. attribute.name)
      end
    end
  end
  if version then return version end
  local declared, at = find_declared_version(config, warnings)
  if not declared or declared == series_of(DEFAULT_VERSION) then return DEFAULT_VERSION end
  local named, is_series = "the file is for JGroups " .. declared, declared == series_of(declared)
  if not is_joinable(is_series and declared .. ".63" or declared) then
    return nil, ("%s: %s; %s. If the cluster runs such a version, give it with --jgroups")
      :format(at, named, VERSIONS)
  end
  if not is_series then return declared end
  table.insert(warnings, ("%s: warning: %s, but the stack is for %s; give the cluster's version "
    .. "with --jgroups"):format(at, named, DEFAULT_VERSION))
  return DEFAULT_VERSION
end

-- Returns the <subsystem> element of a WildFly configuration, or nil.
local function find_subsystem(root)
  local queue = { root }
  for _, element in ipairs(queue) do
    if element.name == "subsystem" then return element end
    for _, child in ipairs(element.children) do table.insert(queue, child) end
  end
end

-- Returns the protocols in a file and the cluster's version, or nil, nil and an error.
local function read_protocols(path, version, warnings)
  local root, problem = xml.read(path)
  if not root then return nil, nil, problem end
  local subsystem, elements = find_subsystem(root), nil
  if subsystem then
    problem = subsystem.at .. ": this is a WildFly subsystem, which cannot be imported: its "
      .. "addresses and defaults are defined elsewhere. Do not join the channel of WildFly's own "
      .. "services. For an application's channel, write its protocols as a JGroups <config> file"
  elseif root.name == "infinispan" then
    problem = root.at .. ": this is an Infinispan configuration, which cannot be imported. Do not "
      .. "join the cluster of Infinispan nodes, which a Neap member stalls. For a plain JGroups "
      .. "channel, import its <config> file"
  else
    elements, problem = xml.protocols(root, path)
  end
  if not problem then version, problem = choose_version(root, elements, version, warnings) end
  return not problem and elements or nil, version, problem
end

-- ---- Output ----

-- Breaks a long setting before its calls, except within strings, where quotes have a backslash.
local function wrap_code(code)
  if #code + #"    ," <= WIDTH then return code end
  return (code:gsub(' %.%. [%l_]+%("', "\n     %0"):gsub(', (%(?from_jgroups%(")', ",\n      %1"))
end

local function layer_source(converter)
  local fields = {}
  for index, setting in ipairs(converter.settings) do
    fields[index] = ("%s = %s"):format(setting.name, setting.value.code)
  end
  if not fields[1] then return ("  %s {},"):format(converter.layer) end
  local line = ("  %s { %s },"):format(converter.layer, table.concat(fields, ", "))
  if #line <= WIDTH then return line end
  for index, field in ipairs(fields) do fields[index] = wrap_code(field) end
  return ("  %s {\n    %s,\n  },"):format(converter.layer, table.concat(fields, ",\n    "))
end

local function add_comment(lines, title, entries)
  if not entries[1] then return end
  table.insert(lines, "--\n-- " .. title)
  for _, entry in ipairs(entries) do
    table.insert(lines, format.wrap("--   " .. entry, WIDTH, "--     "))
  end
end

local function stack_source(path, version, converters, layers)
  local file = escape.line(path:match "[^/]*$")
  local skipped, lacking, ignored, unknown = {}, {}, {}, {}
  for _, converter in ipairs(converters) do
    local function add(list, names)
      if names[1] then table.insert(list, converter.name .. ": " .. table.concat(names, ", ")) end
    end
    if not converter.layer then
      local has_effect = protocols.SUPPORTED[converter.name].warning ~= nil
      table.insert(has_effect and lacking or skipped, converter.name)
    end
    add(ignored, converter.ignored)
    add(unknown, converter.unknown)
  end
  local lines = { ("-- Imported from %s by `neap import`."):format(file) }
  add_comment(lines, "Protocols that act only inside a JVM, and are left out:", skipped)
  add_comment(lines, "Protocols that Neap lacks, and can join the cluster without:", lacking)
  add_comment(lines, "Settings that affect only a JVM or its own tuning, and are left out:",
    ignored)
  add_comment(lines, "Unknown attributes, which are left out but may matter:", unknown)
  local name = file:gsub("%.[xX][mM][lL]$", ""):gsub("%W", "_")
  table.insert(lines, ("\nreturn stack %q {\n  %q,\n"):format(name,
    ("Joins a JGroups %s cluster that runs %s."):format(series_of(version), file)))
  for _, layer in ipairs(layers) do table.insert(lines, layer_source(layer)) end
  return table.concat(lines, "\n") .. "\n}\n"
end

--- Converts a configuration.
---@param path string the XML file
---@param given? string the cluster's JGroups version, such as "5.4.12"
---@return string? source nil if there are errors
---@return string[] messages the warnings, then all errors; each starts with its file and line
function import.convert(path, given)
  local converters, errors, messages = {}, {}, {}
  local elements, version, problem = read_protocols(path, given, messages)
  if not elements then
    table.insert(messages, problem)
    return nil, messages
  end
  for index, element in ipairs(elements) do
    converters[index] = setmetatable({ element = element, errors = errors, warnings = messages,
      name = xml.protocol_name(element.name), version = version, settings = {}, handled = {},
      ignored = {}, unknown = {} }, Converter)
    converters[index].transport = converters[1]
    convert_element(converters[index])
  end
  local layers = layers_of(converters)
  errors[1] = errors[1] or find_detection_problem(layers)
  if not errors[1] then errors = validate(path, layers) end
  for _, text in ipairs(errors) do table.insert(messages, text) end
  return not errors[1] and stack_source(path, version, converters, layers) or nil, messages
end

return import
